-- Cancel recoveries whose messages are still in their queues. Start reading at deadletters_withdraw_unsent.
--
-- Two lifecycle events are involved. 'cancel' only marks a letter whose recovery is no longer wanted. 'withdraw'
-- follows once the message has been removed from its queue, and makes the letter open or held again.
--
-- The caller must lock the letters that a function changes, except where the function's "Locks" lists the letters.

-- Returns the queued message of a letter's recovery, from whichever queue has it, or no row. Takes no locks.
--
-- attempts: the attempts that count towards the message's limit.
-- is_idle: no drainer or worker has the message. It is also false after a worker has crashed or lost its lease while it
--     had the message, because that worker might still handle it.
CREATE FUNCTION deadletters_queued_message(p_letter uuid)
RETURNS TABLE (cycle integer, attempts integer, scheduled_for timestamptz, error text, is_idle boolean) LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_queued_message_wh_inbox(p_letter)
    UNION ALL
    SELECT * FROM deadletters_queued_message_wh_outbox(p_letter)
    UNION ALL
    SELECT * FROM deadletters_queued_message_wh_perspective_events(p_letter)
$$;

-- Returns the ids of the recovering letters in p_letters whose recovery can safely be cancelled: the message is idle in
-- its queue, and there is no sign that it has reached another system. Takes no locks.
CREATE FUNCTION deadletters_find_unsent(p_letters uuid[]) RETURNS uuid[] LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM wh_dead_letters l
         CROSS JOIN LATERAL (SELECT * FROM deadletters_queued_message(l.dead_letter_id) LIMIT 1) m
          LEFT JOIN LATERAL deadletters_get_token(l.dead_letter_id, m.cycle) t ON true
         WHERE l.dead_letter_id = ANY (p_letters) AND (l.recovery_status = {{RecoveryStatus.RECOVERING}}) IS TRUE
           AND m.is_idle AND num_nonnulls(t.sent_at, t.failed_at, t.confirmed_at, t.refused_at) = 0);
END $$;

-- Deletes the unleased messages of letters from all queues, and returns the ids of those letters.
-- Locks: streams, then messages, skipping locked ones.
CREATE FUNCTION deadletters_delete_messages(p_letters uuid[], p_now timestamptz) RETURNS uuid[] LANGUAGE sql STRICT AS $$
    SELECT deadletters_delete_messages_wh_inbox(p_letters, p_now) || deadletters_delete_messages_wh_outbox(p_letters, p_now)
           || deadletters_delete_messages_wh_perspective_events(p_letters, p_now)
$$;

-- Withdraws the recoveries of p_letters that deadletters_find_unsent accepts, and returns the ids of those letters.
--
-- Each letter returns to any hold that it had. If its message was never attempted, the recovery is also *refunded*: it
-- no longer counts against the policy's limit, or as the letter's retry on a build. If the message was waiting between
-- two attempts, the recovery still counts, and stays in the letter's history.
--
-- p_reason: the reason with which the letters' items are skipped.
-- p_refunds_all: also refund the recoveries whose message has had an attempt.
-- Locks: streams, messages, then occurrences and items.
CREATE FUNCTION deadletters_withdraw_unsent(
    p_letters uuid[], p_now timestamptz, p_reason text DEFAULT 'changed', p_refunds_all boolean DEFAULT false
) RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_letters uuid[] := deadletters_find_unsent(p_letters);
    v_tried uuid[];
    v_untried uuid[];
    v_items uuid[];
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN v_letters;
    END IF;
    -- 1. Delete the messages, and divide their letters into those that have had an attempt and those that have not.
    v_tried := ARRAY(SELECT id FROM unnest(v_letters) AS id
                      WHERE (SELECT max(m.attempts) FROM deadletters_queued_message(id) m) > 0);
    v_letters := deadletters_delete_messages(v_letters, p_now);
    v_untried := ARRAY(SELECT unnest(v_letters) EXCEPT SELECT unnest(v_tried));
    v_tried := ARRAY(SELECT unnest(v_letters) INTERSECT SELECT unnest(v_tried));
    v_items := ARRAY(SELECT l.current_item_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters));

    -- 2. Refund the recoveries.
    --      - recoveries_total counts all recoveries. It is reduced only if the message was never attempted.
    --      - recovery_attempts counts against the policy's limit. It is reduced if this recovery was counted there.
    --      - retried_on_generations loses the run's build, if this recovery was a retry after a deploy.
    UPDATE wh_dead_letters l
       SET recoveries_total = greatest(l.recoveries_total - (l.dead_letter_id = ANY (v_untried))::integer, 0), current_item_id = NULL,
           recovery_attempts = greatest(l.recovery_attempts - (
               SELECT count(*) FROM deadletters_occurrences o
                WHERE o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count AND o.is_recovery_counted), 0),
           retried_on_generations = array_remove(l.retried_on_generations, (
               SELECT r.generation FROM deadletters_recovery_runs r
                WHERE r.run_id = (SELECT i.run_id FROM deadletters_recovery_items i WHERE i.item_id = l.current_item_id)))
     WHERE l.dead_letter_id = ANY (CASE WHEN p_refunds_all THEN v_letters ELSE v_untried END);
    -- An attempted message has used up its cycle number. If there was no attempt, the next recovery reuses the number.
    UPDATE wh_dead_letters l SET cycle = l.cycle + 1 WHERE l.dead_letter_id = ANY (v_tried);

    -- 3. Update the history. If the message was never attempted, erase the recovery from its occurrence. NOT EXISTS
    --    spares an occurrence that already had another recovery which was sent, failed or refused. A late outcome may
    --    still arrive for that other recovery.
    UPDATE deadletters_occurrences o SET recovery_sent_at = NULL, recovery_actor = NULL, recovery_item_id = NULL,
                                         outcome = NULL, recovery_ended_at = NULL
     WHERE o.id = ANY (deadletters_latest_occurrences(v_untried))
       AND NOT EXISTS (SELECT FROM deadletters_recovery_tokens t
                        WHERE t.dead_letter_id = o.dead_letter_id AND t.occurrence_number = o.number
                          AND num_nonnulls(t.sent_at, t.failed_at, t.refusal_code) > 0 OFFSET 0);
    -- Mark the recoveries that were not erased as withdrawn, and skip the items.
    UPDATE deadletters_occurrences o SET outcome = 'withdrawn', recovery_ended_at = p_now
     WHERE o.id = ANY (deadletters_latest_occurrences(v_letters)) AND o.recovery_sent_at IS NOT NULL;
    UPDATE deadletters_recovery_items
       SET state = 'skipped', reason = p_reason, sent_at = NULL, delayed_until = NULL, ended_at = p_now
     WHERE item_id = ANY (v_items) AND (state IN ('sent', 'timed_out')) IS TRUE;

    PERFORM deadletters_apply_event(v_letters, 'withdraw', p_now);
    RETURN v_letters;
END $$;

-- Withdraws the recoveries of p_letters that are marked as cancelled, and returns the ids of those letters.
--
-- A recovery that was cancelled too late can still be withdrawn if its message returns to the queue, for example
-- because a worker could not publish it. Locks: as deadletters_withdraw_unsent.
CREATE FUNCTION deadletters_withdraw_cancelled(p_letters uuid[], p_now timestamptz DEFAULT clock_timestamp())
RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    RETURN deadletters_withdraw_unsent(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (p_letters) AND l.last_event = 'cancel'
    ), p_now, 'withdrawn');
END $$;

-- Returns the ids of the letters whose automatic recovery is queued, but should no longer be sent. That is the case if
-- deadletters_is_still_wanted says so, or if an earlier letter of the same stream is open or held. Takes no locks.
--
-- p_is_enabled: the recovery schedule is enabled. If it is not, no automatic recovery is wanted.
CREATE FUNCTION deadletters_find_unwanted(p_is_enabled boolean, p_now timestamptz DEFAULT clock_timestamp())
RETURNS uuid[] LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM wh_dead_letters l
         CROSS JOIN LATERAL (
               SELECT r.kind, r.generation, r.scope, o.is_recovery_counted
                 FROM deadletters_occurrences o
                 LEFT JOIN deadletters_recovery_runs r
                   ON r.run_id = (SELECT i.run_id FROM deadletters_recovery_items i WHERE i.item_id = l.current_item_id)
                WHERE o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count LIMIT 1) sender
         -- No other system has accepted the message yet, and the recovery is not already cancelled.
         WHERE l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.redelivered_at IS NULL AND l.last_event <> 'cancel'
           -- Check only the recoveries that a policy (is_recovery_counted) or a deploy has sent.
           AND CASE WHEN sender.is_recovery_counted OR sender.kind = 'build_retry'
                    THEN NOT (p_is_enabled AND deadletters_is_still_wanted(l.dead_letter_id, sender.generation, sender.scope, p_now))
                         OR l.stream_id IS NOT NULL AND deadletters_get_earlier_letter(l.dead_letter_id) IS NOT NULL END);
END $$;

-- Returns the items of withdrawn recoveries to the state 'waiting', so that their runs send them again. Locks: the
-- items.
CREATE FUNCTION deadletters_reset_items(p_items uuid[]) RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    -- Copy the letter's current cycle and row_version, so that the run does not skip the letter as changed.
    --
    -- sent_at is set to the time of the withdrawn send. A run that edits payloads before it sends them can tell from
    -- this that it has already edited the letter.
    UPDATE deadletters_recovery_items i
       SET (cycle, row_version, sent_at) = (
               SELECT l.cycle, l.row_version, l.last_recovery_at FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id),
           state = 'waiting', reason = '', deadline_at = NULL, ended_at = NULL
     WHERE i.item_id = ANY (p_items);
END $$;

-- Withdraws the queued recoveries of a run that must not send for a while, and makes their items wait again.
--
-- Returns the ids of their letters. Locks: letters in id order, streams, messages, then occurrences and items. The
-- caller has locked the run.
CREATE FUNCTION deadletters_withdraw_items(p_run uuid, p_now timestamptz DEFAULT clock_timestamp()) RETURNS uuid[]
LANGUAGE plpgsql AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (deadletters_find_unsent(ARRAY(
               SELECT i.dead_letter_id FROM deadletters_recovery_items i
                WHERE i.run_id = p_run AND i.state IN ('sent', 'timed_out')
                  AND i.item_id = (SELECT c.current_item_id FROM wh_dead_letters c WHERE c.dead_letter_id = i.dead_letter_id))))
           AND l.last_event <> 'cancel'
         ORDER BY l.dead_letter_id FOR UPDATE);
BEGIN
    v_letters := deadletters_withdraw_unsent(v_letters, p_now, 'withdrawn');
    PERFORM deadletters_reset_items(ARRAY(
        SELECT i.item_id FROM deadletters_recovery_items i WHERE i.run_id = p_run AND i.dead_letter_id = ANY (v_letters)));
    RETURN v_letters;
END $$;

-- Withdraws and refunds the recoveries of p_letters that are still queued although recovery is paused for their source.
--
-- A message is *postponed* if an operator has stopped it, or its handler has delayed it. Its letter is then held,
-- because a run would send the letter at once after the pause, and so undo the stop or delay.
--
-- Returns one row for each withdrawn letter, which says how to resume it after the pause:
--     is_waiting: the letter's run or policy will send it again.
--     needs_run: an operator sent the letter, and it needs a new run because no existing run will send it again. This
--         is false if the operator chose how to pass the task's arguments (by name or by position), because a new run
--         would not repeat that choice.
--     actor: who sent the recovery.
--     is_due: the recovery had an ETA, which has passed or which an operator has overridden.
-- Locks: letters, skipping locked ones, then as deadletters_withdraw_unsent.
CREATE FUNCTION deadletters_withdraw_paused(p_letters uuid[], p_now timestamptz DEFAULT clock_timestamp())
RETURNS TABLE (dead_letter_id uuid, source text, is_waiting boolean, needs_run boolean, actor text, is_due boolean)
LANGUAGE plpgsql{{by_key}} AS $$
#variable_conflict use_column
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (p_letters) AND (l.recovery_status = {{RecoveryStatus.RECOVERING}}) IS TRUE
           AND l.last_event <> 'cancel' AND (SELECT p.is_paused FROM deadletters_get_recovery_pause(l.source_table) p)
           FOR UPDATE SKIP LOCKED);
    v_sends jsonb;
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN;
    END IF;
    -- 1. Note in v_sends how each recovery was sent, because withdrawing it erases that.
    --      item_id: the item, but only if its run will send the letter again after the pause.
    --      is_automatic: a policy or a deploy sent the recovery.
    --      has_call_choice: an operator chose how to pass the task's arguments.
    SELECT jsonb_agg(s) INTO v_sends FROM (
        SELECT l.dead_letter_id, l.source_table AS source, (t.due_at <= p_now) IS TRUE AS is_due, m.is_postponed,
               CASE WHEN i.can_wait AND NOT m.is_postponed THEN i.item_id END AS item_id,
               (o.is_recovery_counted OR i.kind = 'build_retry') IS TRUE AS is_automatic,
               (t.by_name OR t.by_position) IS TRUE AS has_call_choice,
               coalesce(deadletters_recovered_by(l.dead_letter_id) ->> 'user', '') AS actor
          FROM wh_dead_letters l
         CROSS JOIN LATERAL (
               -- is_postponed: a stopped message is scheduled for the far future. A delayed message is not due
               -- yet, and has had an attempt but no error.
               SELECT (m.scheduled_for >= {{stopped_until}} OR m.scheduled_for > p_now AND m.attempts > 0 AND m.error IS NULL)
                      IS TRUE AS is_postponed
                 FROM deadletters_queued_message(l.dead_letter_id) m LIMIT 1) m
          LEFT JOIN LATERAL deadletters_get_latest_token(l.dead_letter_id) t ON true
          LEFT JOIN LATERAL (
               SELECT o.is_recovery_counted FROM deadletters_occurrences o
                WHERE o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count LIMIT 1) o ON true
          LEFT JOIN LATERAL (
               -- can_wait: the item has no outcome, and its run has neither ended nor been told to stop. A run that the
               -- scheduler has started must also be a policy's run (has_gate), rather than a run for "Retry now".
               SELECT i.item_id, r.kind, i.state IN ('sent', 'timed_out') AND r.finished_at IS NULL AND r.stop_reason = ''
                                         AND (r.kind <> 'schedule' OR r.has_gate) AS can_wait
                 FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                WHERE i.item_id = l.current_item_id LIMIT 1) i ON true
         WHERE l.dead_letter_id = ANY (v_letters)) s;

    -- 2. Withdraw the recoveries, make their items wait again, and hold the letters of postponed messages.
    v_letters := deadletters_withdraw_unsent(v_letters, p_now, 'withdrawn', p_refunds_all => true);
    PERFORM deadletters_reset_items(ARRAY(
        SELECT s.item_id FROM jsonb_to_recordset(v_sends) AS s(dead_letter_id uuid, item_id uuid)
         WHERE s.dead_letter_id = ANY (v_letters)));
    PERFORM deadletters_apply_event(ARRAY(
        SELECT s.dead_letter_id FROM jsonb_to_recordset(v_sends) AS s(dead_letter_id uuid, is_postponed boolean)
         WHERE s.dead_letter_id = ANY (v_letters) AND s.is_postponed), 'hold', p_now, 'inspect');
    RETURN QUERY
    SELECT s.dead_letter_id, s.source,
           -- is_waiting: the item waits again, or the pause is what keeps the policy from sending the letter.
           s.item_id IS NOT NULL OR s.is_automatic AND EXISTS (
               SELECT FROM deadletters_decide(ARRAY[s.dead_letter_id], p_now) d WHERE d.decision = 'recovery_paused'),
           -- needs_run: no item waits, the recovery was manual, and a new run would lose no postponement or choice.
           s.item_id IS NULL AND NOT (s.is_automatic OR s.is_postponed OR s.has_call_choice), s.actor, s.is_due
      FROM jsonb_to_recordset(v_sends) AS s(
           dead_letter_id uuid, source text, item_id uuid, actor text, is_due boolean, is_automatic boolean, is_postponed boolean,
           has_call_choice boolean)
     WHERE s.dead_letter_id = ANY (v_letters);
END $$;
