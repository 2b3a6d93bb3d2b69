-- End the recoveries that cannot finish by themselves. Each case has its own function:
--
--     deadletters_withdraw_blocked_items  The message is stuck behind another letter of its stream.
--     deadletters_sweep_cancelled         The recovery was cancelled while a drainer had its message.
--     deadletters_end_overdue_items       A run's deadline for the outcome has passed.
--     deadletters_end_wait                An operator has told a run to stop waiting.
--     deadletters_time_out_unclaimed      No drainer has taken the message.
--     deadletters_hold_lost_letters       The message has disappeared from its queue.
--     deadletters_time_out_receipts       The consumer has not confirmed the message with a receipt.
--
-- These functions leave any letter that another transaction has locked for their next call.

-- Withdraws up to p_limit sent items whose stream is blocked by another letter, usually one that has just failed again.
-- The items end in the state 'skipped'. See deadletters_withdraw_unsent.
--
-- p_run: the run to check, or NULL for all. Returns the number of items.
-- Locks: letters, streams, messages, then occurrences and items.
CREATE FUNCTION deadletters_withdraw_blocked_items(
    p_limit integer, p_run uuid DEFAULT NULL, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan SET jit = off AS $$
DECLARE
    v_streams uuid[];
BEGIN
    -- A cheap check first, because this function is called often. Find the streams of sent items that are blocked by a
    -- letter that is not being recovered.
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.held_by IS NOT NULL
           AND s.stream_id IN (SELECT i.stream_id FROM deadletters_recovery_items i
                                WHERE i.state = 'sent' AND (p_run IS NULL OR i.run_id = p_run))
           AND (SELECT l.recovery_status FROM wh_dead_letters l WHERE l.dead_letter_id = s.held_by)
               IS DISTINCT FROM {{RecoveryStatus.RECOVERING}});
    IF cardinality(v_streams) = 0 THEN
        RETURN 0;
    END IF;
    RETURN cardinality(deadletters_withdraw_unsent(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (ARRAY(
               SELECT i.dead_letter_id FROM deadletters_recovery_items i
                WHERE i.state = 'sent' AND (p_run IS NULL OR i.run_id = p_run) AND i.stream_id = ANY (v_streams)))
           AND l.recovery_status = {{RecoveryStatus.RECOVERING}} AND EXISTS (SELECT FROM deadletters_blocking_letter(l))
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now, 'stream_blocked'));
END $$;

-- Withdraws up to p_limit recoveries that were cancelled while a drainer had their message, and whose message is back
-- in its queue. Returns their number.
--
-- Locks: letters, streams, messages, then occurrences and items.
CREATE FUNCTION deadletters_sweep_cancelled(p_limit integer) RETURNS integer LANGUAGE sql AS $$
    SELECT cardinality(deadletters_withdraw_cancelled(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY ((SELECT deadletters_find_unsent(array_agg(c.dead_letter_id)) FROM wh_dead_letters c
                                         WHERE c.recovery_status = {{RecoveryStatus.RECOVERING}} AND c.last_event = 'cancel')::uuid[])
         LIMIT p_limit FOR UPDATE SKIP LOCKED)))
$$;

-- Records a timeout on the latest occurrence and the sent item of each letter. p_reason becomes the item's reason.
--
-- Locks: occurrences, then items. The caller has locked the letters.
CREATE FUNCTION deadletters_record_timeouts(p_letters uuid[], p_reason text, p_now timestamptz) RETURNS void
LANGUAGE sql AS $$
    UPDATE deadletters_occurrences SET outcome = 'timed_out', recovery_ended_at = p_now
     WHERE id = ANY (deadletters_latest_occurrences(p_letters)) AND recovery_sent_at IS NOT NULL AND outcome IS NULL;
    UPDATE deadletters_recovery_items SET state = 'timed_out', reason = p_reason, ended_at = p_now, delayed_until = NULL
     WHERE dead_letter_id = ANY (p_letters) AND state = 'sent';
$$;

-- Skips the waiting items that are in the same run and stream as a sent item of p_letters. Call it before those sent
-- items time out.
--
-- Locks: items.
CREATE FUNCTION deadletters_skip_successors(p_letters uuid[], p_now timestamptz) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE deadletters_recovery_items i SET state = 'skipped', ended_at = p_now, reason = 'predecessor_timed_out'
     WHERE i.state = 'waiting' AND i.stream_id IS NOT NULL AND (i.run_id, i.stream_id) IN (
           SELECT overdue.run_id, overdue.stream_id FROM deadletters_recovery_items overdue
            WHERE overdue.dead_letter_id = ANY (p_letters) AND overdue.state = 'sent');
END $$;

-- Locks a letter, if it still exists. Returns false, without waiting, if another transaction has locked it.
--
-- Call it only on rows that are already chosen. Next to other conditions, the planner could evaluate this call first,
-- and lock letters that those conditions reject.
CREATE FUNCTION deadletters_try_lock_letter(p_letter uuid) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    PERFORM FROM wh_dead_letters WHERE dead_letter_id = p_letter FOR UPDATE SKIP LOCKED;
    RETURN FOUND OR NOT EXISTS (SELECT FROM wh_dead_letters WHERE dead_letter_id = p_letter);
END $$;

-- Times out up to p_limit items that are past their deadline, and skips the unsent items of the same streams.
-- The messages stay queued, and a late outcome is still recorded.
--
-- Returns the number of items timed out. Locks: letters, the overdue items, messages, then other items and occurrences.
CREATE FUNCTION deadletters_end_overdue_items(p_limit integer, p_now timestamptz DEFAULT clock_timestamp())
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        WITH overdue AS MATERIALIZED (
            SELECT item_id, dead_letter_id FROM deadletters_recovery_items WHERE state = 'sent' AND deadline_at <= p_now)
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.item_id = ANY (ARRAY(
               SELECT o.item_id FROM overdue o WHERE deadletters_try_lock_letter(o.dead_letter_id) LIMIT p_limit))
           AND i.state = 'sent' AND i.deadline_at <= p_now
           FOR UPDATE SKIP LOCKED);
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN 0;
    END IF;
    -- A retry after a deploy reserves its messages for one build (only_generation). Let any build take them now.
    UPDATE wh_inbox SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    UPDATE wh_outbox SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    UPDATE wh_perspective_events SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    PERFORM deadletters_skip_successors(v_letters, p_now);
    PERFORM deadletters_record_timeouts(v_letters, '', p_now);
    RETURN cardinality(v_letters);
END $$;

-- Times out the recoveries of letters that have no queued message. The letters are held for an operator, or given up if
-- an operator asked for that.
--
-- p_reason: the reason to store on their items.
-- Returns the number of letters. Locks: tokens, streams, then occurrences and items. The caller has locked the letters.
CREATE FUNCTION deadletters_hold_timed_out(p_letters uuid[], p_now timestamptz, p_reason text DEFAULT 'message_lost')
RETURNS integer LANGUAGE sql AS $$
    -- An imported letter (origin) may have been sent although no send is recorded (redelivered_at). A drainer may have
    -- crashed just after handing the message to a connector. So mark the token as sent. The letter's cycle does not
    -- include this send yet, so the token has the next cycle.
    UPDATE deadletters_recovery_tokens SET sent_at = p_now
     WHERE id = ANY (ARRAY(
           SELECT t.id FROM wh_dead_letters l, deadletters_get_token(l.dead_letter_id, l.cycle + 1) t
            WHERE l.dead_letter_id = ANY (p_letters) AND l.redelivered_at IS NULL AND l.origin IS NOT NULL));
    SELECT deadletters_apply_event(p_letters, 'time_out', p_now, 'no_outcome');
    SELECT deadletters_record_timeouts(p_letters, p_reason, p_now);
    SELECT cardinality(p_letters);
$$;

-- Times out up to p_limit items of a run, oldest first, because an operator asked for that. Only the items that were
-- sent at or before the time p_sent_by are affected.
--
-- Queued messages stay queued. Letters that wait for a receipt are held. A late outcome is still recorded.
--
-- Returns the number of items. Locks: letters, streams, then items and occurrences. The caller has locked the run.
CREATE FUNCTION deadletters_end_wait(
    p_run uuid, p_sent_by timestamptz, p_limit integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.run_id = p_run AND i.state = 'sent' AND i.sent_at <= p_sent_by ORDER BY i.sent_at LIMIT p_limit);
BEGIN
    -- Keep the letters that can be locked, and then those whose item can be locked and is still sent.
    v_letters := ARRAY(SELECT id FROM unnest(v_letters) AS id WHERE deadletters_try_lock_letter(id));
    v_letters := ARRAY(
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.run_id = p_run AND i.state = 'sent' AND i.dead_letter_id = ANY (v_letters)
           FOR UPDATE SKIP LOCKED);
    PERFORM deadletters_skip_successors(v_letters, p_now);
    -- Hold the letters that wait for a receipt: another system has accepted their message (redelivered_at).
    PERFORM deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters) AND l.recovery_status = {{RecoveryStatus.RECOVERING}}
           AND l.redelivered_at IS NOT NULL), p_now, 'wait_ended');
    PERFORM deadletters_record_timeouts(v_letters, 'wait_ended', p_now);
    RETURN cardinality(v_letters);
END $$;

-- Times out up to p_limit recoveries whose message has waited longer than p_timeout for a drainer, and removes those
-- messages from their queues. In a run, p_timeout starts when the item times out.
--
-- If the message has certainly not reached another system, the letter's policy decides what happens next. The recovery
-- still counts against the policy's limit. If the message may have reached another system, the letter is held.
--
-- Returns the number of letters. Locks: letters, streams, messages, then occurrences.
CREATE FUNCTION deadletters_time_out_unclaimed(
    p_limit integer, p_timeout interval, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_cutoff timestamptz := p_now - p_timeout;
    v_letters uuid[] := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.last_recovery_at < v_cutoff
           -- If the message has an ETA, the timeout starts at that time.
           AND NOT EXISTS (SELECT FROM deadletters_get_latest_token(l.dead_letter_id) t WHERE t.due_at >= v_cutoff)
           -- The message is still queued, and is due. If it has had an attempt, the timeout starts again when its next
           -- attempt is due.
           AND EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id) m
                        WHERE m.scheduled_for <= CASE m.attempts WHEN 0 THEN p_now ELSE v_cutoff END)
           -- In a run, the item must have ended more than p_timeout ago.
           AND NOT EXISTS (SELECT FROM deadletters_recovery_items i
                            WHERE i.item_id = l.current_item_id AND (i.state = 'sent' OR i.ended_at >= v_cutoff))
         LIMIT p_limit FOR UPDATE SKIP LOCKED);
    v_unsent uuid[] := deadletters_find_unsent(v_letters);
BEGIN
    -- Keep only the letters whose message could be deleted. The unsent ones return to their policy, and the rest are
    -- held.
    v_letters := deadletters_delete_messages(v_letters, p_now);
    v_unsent := ARRAY(SELECT unnest(v_letters) INTERSECT SELECT unnest(v_unsent));
    PERFORM deadletters_record_timeouts(v_unsent, 'message_lost', p_now);
    PERFORM deadletters_apply_event(v_unsent, 'withdraw', p_now);
    PERFORM deadletters_hold_timed_out(ARRAY(SELECT unnest(v_letters) EXCEPT SELECT unnest(v_unsent)), p_now);
    RETURN cardinality(v_letters);
END $$;

-- Times out up to p_limit recoveries that are older than p_grace and whose message has disappeared from its queue.
--
-- Returns the number of letters. Locks: letters, streams, then occurrences and items.
CREATE FUNCTION deadletters_hold_lost_letters(
    p_limit integer, p_grace interval, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE sql AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.last_recovery_at < p_now - p_grace
           -- A message that another system has accepted (redelivered_at) has left its queue normally.
           AND l.redelivered_at IS NULL AND NOT EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id))
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now)
$$;

-- Times out up to p_limit recoveries whose message another system has accepted, but whose receipt is overdue. See
-- deadletters_get_receipt_deadline for p_timeout. A late receipt is still recorded.
--
-- Returns the number of letters. Locks: letters, streams, then occurrences and items.
CREATE FUNCTION deadletters_time_out_receipts(
    p_limit integer, p_timeout interval, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE sql AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.redelivered_at IS NOT NULL
           AND deadletters_get_receipt_deadline(l, p_timeout) <= p_now
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now, 'no_receipt')
$$;
