-- Recover dead letters, in this order: lock them, check them, queue their messages and mark them as recovering. Once a
-- handler has succeeded, deadletters_settle_recovered marks its letter as recovered.
--
-- Start reading at deadletters_recover_batch. ../__init__.py explains the placeholders, the lock order and the planner
-- workarounds.

-- Returns dead letters to their queues, at their original positions and with their attempts reset. Deduplication
-- does not apply. An edited payload is sent under the message id of its version.
--
-- A letter that is locked, or that the database rejects, is reported and does not affect the others.
--
-- p_requests: array of objects in stream order, with these keys. Only the first is required.
--     dead_letter_id: the letter.
--     item_id, run_id: the run item that sends the letter, and its run.
--     cycle, row_version: the values that the letter must still have.
--     include_held: send the letter even if it is held.
--     confirmed_at: when a user started the run.
--     destination: the destination that was chosen for the run, if any.
-- p_actor: the name to record as the sender.
-- p_kind: the RunKind: 'manual', 'schedule' or 'build_retry' (a retry after a deploy).
-- p_generation: for a build retry, the only build that may handle the messages.
-- Returns one row per request. outcome is 'sent' or a rejection; error_code is a SQLSTATE.
-- Locks: letters in id order, the advisory lock of the recovery pauses (shared), the new messages, then occurrences.
CREATE FUNCTION deadletters_recover_batch(
    p_requests jsonb, p_actor text, p_kind text DEFAULT 'manual', p_generation text DEFAULT NULL,
    p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (dead_letter_id uuid, item_id uuid, source text, outcome text, error_code text)
LANGUAGE plpgsql SET lock_timeout = '2s' AS $$
#variable_conflict use_column
DECLARE
    v_ids uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_requests) AS r(dead_letter_id uuid));
    v_request jsonb;
BEGIN
    PERFORM queues_pause_if_restored();
    BEGIN
        -- First try the whole batch at once. Any error rolls this block back.
        PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) ORDER BY l.dead_letter_id FOR UPDATE;
        RETURN QUERY SELECT *, NULL::text FROM deadletters_requeue(p_requests, p_actor, p_kind, p_generation, p_now);
        RETURN;
    EXCEPTION WHEN OTHERS THEN
        NULL;  -- Retried below, one letter at a time.
    END;

    -- If a whole table is locked, for example by a migration, no letter is at fault. Fail so that the caller retries.
    LOCK TABLE wh_dead_letters, deadletters_occurrences, wh_inbox, wh_outbox, wh_perspective_events
        IN ROW EXCLUSIVE MODE;
    SET LOCAL lock_timeout = '20ms';  -- Until this function returns.
    FOR v_request IN SELECT jsonb_array_elements(p_requests) LOOP
        BEGIN
            PERFORM 1 FROM wh_dead_letters l
             WHERE l.dead_letter_id = (v_request ->> 'dead_letter_id')::uuid FOR UPDATE NOWAIT;
            RETURN QUERY SELECT *, NULL::text
              FROM deadletters_requeue(jsonb_build_array(v_request), p_actor, p_kind, p_generation, p_now);
        EXCEPTION
            WHEN insufficient_resources OR system_error OR transaction_rollback OR invalid_transaction_state THEN
                RAISE;  -- Not caused by this letter.
            WHEN OTHERS THEN
                -- 55P03 is lock_not_available.
                RETURN QUERY SELECT (v_request ->> 'dead_letter_id')::uuid, (v_request ->> 'item_id')::uuid, NULL::text,
                                    CASE SQLSTATE WHEN '55P03' THEN 'locked' ELSE 'broken' END, SQLSTATE;
        END;
    END LOOP;
END $$;

-- Recovers one letter, even if it is held. This is a shortcut for deadletters_recover_batch, and takes the same locks.
-- It is internal: its caller checks the permission, has the operator confirm a hold or a warning, and audits the change.
--
-- p_actor: the name to record as the sender. p_scheduled: recover as the schedule does, instead of as an operator.
-- Returns 'sent' or the reason why the letter was not sent, or NULL if the letter does not exist.
CREATE FUNCTION deadletters_recover_letter(
    p_dead_letter_id uuid, p_actor text, p_scheduled boolean DEFAULT false,
    p_now timestamptz DEFAULT clock_timestamp()
) RETURNS text LANGUAGE sql AS $$
    SELECT nullif(r.outcome, 'gone')
      FROM deadletters_recover_batch(
           jsonb_build_array(jsonb_build_object('dead_letter_id', p_dead_letter_id, 'include_held', true)), p_actor,
           CASE WHEN p_scheduled THEN 'schedule' ELSE 'manual' END, NULL, p_now) r
$$;

-- Requeues letters that the caller has locked. Any error fails the whole call.
-- See deadletters_recover_batch for the arguments and the result.
CREATE FUNCTION deadletters_requeue(p_requests jsonb, p_actor text, p_kind text, p_generation text, p_now timestamptz)
RETURNS TABLE (dead_letter_id uuid, item_id uuid, source text, outcome text) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_checked jsonb;
    v_eligible jsonb;
    v_sources text[];
    v_sent uuid[] := '{}';
BEGIN
    -- Pausing recovery takes this lock too. A new pause therefore waits for this transaction, and can then cancel the
    -- recoveries that this transaction has queued.
    PERFORM pg_advisory_xact_lock_shared(hashtext('deadletters.recovery_pauses'));
    -- 1. Check the requests.
    SELECT jsonb_agg(c), jsonb_agg(c) FILTER (WHERE c.rejection IS NULL),
           array_agg(DISTINCT c.source) FILTER (WHERE c.rejection IS NULL)
      INTO v_checked, v_eligible, v_sources FROM deadletters_check_requests(p_requests, p_kind, p_now) c;

    -- 2. Insert the messages of the eligible letters into their queues.
    IF 'wh_inbox' = ANY (v_sources) THEN
        v_sent := ARRAY(SELECT deadletters_emit_wh_inbox(v_eligible, p_generation, p_now));
        -- A letter with the source 'broker' was rejected on receipt, and has never been in the inbox. In the queue's
        -- statistics, count its message as new (`sent`) instead of as put back (`returned`).
        INSERT INTO queues_counter_deltas (source, sent, returned)
        SELECT 'wh_inbox', count(*), -count(*) FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_sent) AND l.source_table = 'broker' HAVING count(*) > 0;
    END IF;
    IF 'wh_outbox' = ANY (v_sources) THEN
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_wh_outbox(v_eligible, p_generation, p_now));
    END IF;
    IF 'wh_perspective_events' = ANY (v_sources) THEN
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_wh_perspective_events(v_eligible, p_generation, p_now));
    END IF;
    -- Imported letters leave through the outbox. A batch belongs to one run, so the first request has the destination
    -- that was chosen for all of them.
    IF 'connector' = ANY (v_sources) THEN
        IF p_requests -> 0 ->> 'destination' <> '' THEN
            PERFORM deadletters_choose_destination(v_eligible, p_requests -> 0 ->> 'destination');
        END IF;
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_redeliveries(v_eligible, p_generation, p_now));
    END IF;

    -- 3. Mark the letters. A recovery that leaves through the outbox also gets a token; see receipts.sql.
    PERFORM deadletters_mark_recovering(v_sent, v_eligible, p_actor, p_kind, p_generation, p_now);
    IF v_sources && '{connector, wh_outbox}' THEN
        PERFORM deadletters_issue_tokens(v_sent, p_now);
    END IF;

    RETURN QUERY
    -- An eligible letter that was not sent already had a message in the queue, which is a 'conflict'.
    SELECT c.dead_letter_id, c.item_id, CASE c.source WHEN 'connector' THEN 'wh_outbox' ELSE c.source END,
           coalesce(c.rejection, CASE WHEN c.dead_letter_id = ANY (v_sent) THEN 'sent' ELSE 'conflict' END)
      FROM jsonb_to_recordset(v_checked) AS c(dead_letter_id uuid, item_id uuid, source text, rejection text);
END $$;

-- Checks the requests of deadletters_recover_batch. Takes no locks.
--
-- Returns one row for each request:
--     message_id: the id for the message. An edited payload has its own id.
--     original_id: the message's first id if that differs, or NULL.
--     source: the table of the queue to send the message to, or 'connector' for an imported letter.
--     rejection: why the letter may not be sent, or NULL. See rules/rejections.sql.
CREATE FUNCTION deadletters_check_requests(p_requests jsonb, p_kind text, p_now timestamptz)
RETURNS TABLE (dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text, rejection text)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_requested uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_requests) AS r(dead_letter_id uuid));
BEGIN
    RETURN QUERY
    SELECT r.dead_letter_id, r.item_id, coalesce(edit.message_id, l.source_id) AS message_id,
           CASE WHEN edit.message_id IS NULL THEN l.original_id ELSE edit.original_id END AS original_id,
           CASE WHEN l.origin IS NOT NULL THEN 'connector'
                WHEN l.source_table = 'broker' THEN 'wh_inbox' ELSE l.source_table::text END AS source,
           CASE
           WHEN l.dead_letter_id IS NULL THEN 'gone'
           WHEN letter_check.rejection IS NOT NULL THEN letter_check.rejection
           WHEN (SELECT p.is_paused FROM deadletters_get_recovery_pause(l.source_table) p) THEN 'recovery_paused'
           -- An imported letter needs only a destination: its own, or the run's. The later checks do not apply to it.
           WHEN l.origin IS NOT NULL THEN CASE WHEN coalesce(l.destination, r.destination, '') = '' THEN 'no_destination' END
           WHEN l.source_table NOT IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
               THEN 'unsupported'
           -- A run skips a letter whose stream is blocked by a letter outside this batch.
           WHEN r.item_id IS NOT NULL AND l.stream_id IS NOT NULL AND EXISTS (
                SELECT FROM deadletters_blocking_letter(l.letter) AS blocker WHERE blocker <> ALL (v_requested))
               THEN 'stream_blocked'
           -- Another letter already has the edited message's id.
           WHEN edit.message_id <> l.source_id AND EXISTS (
                SELECT FROM wh_dead_letters o
                 WHERE o.source_id = edit.message_id AND o.source_table = l.source_table)
               THEN 'conflict'
           END AS rejection
      FROM jsonb_to_recordset(p_requests) AS r(
           dead_letter_id uuid, item_id uuid, run_id uuid, cycle integer, row_version integer, include_held boolean,
           destination text, confirmed_at timestamptz)
      LEFT JOIN LATERAL (
           -- Copying the whole row is slow, and only letters with a stream need it.
           SELECT d.*, CASE WHEN d.stream_id IS NOT NULL THEN d END AS letter
             FROM wh_dead_letters d WHERE d.dead_letter_id = r.dead_letter_id LIMIT 1) l ON true
      LEFT JOIN LATERAL deadletters_get_rejection(
           p_letter => r.dead_letter_id, p_cycle => r.cycle, p_row_version => r.row_version, p_include_held => r.include_held,
           p_confirmed_at => r.confirmed_at, p_kind => p_kind, p_run => r.run_id, p_now => p_now
           ) letter_check ON true
      LEFT JOIN LATERAL (
           -- For an edited letter: the message id of its current payload version. Version 1 is the original.
           SELECT v.message_id, nullif(original.message_id, v.message_id) AS original_id
             FROM deadletters_payload_versions v
             JOIN deadletters_payload_versions original
               ON original.dead_letter_id = v.dead_letter_id AND original.version = 1
            WHERE v.dead_letter_id = l.dead_letter_id AND v.version = l.edited_version LIMIT 1) edit
           -- `edit` is NULL for an imported letter. That letter keeps its source id, by which later failures find it.
           ON l.edited_version IS NOT NULL AND l.origin IS NULL;
END $$;

-- Marks the letters p_sent as recovering, and records the send on their latest occurrences. The caller has locked the
-- letters.
--
-- recoveries_total counts every recovery. recovery_attempts counts only those that count against the policy's limit.
-- v_counted has the letters of the second kind: those that the schedule sends, unless an operator asked for "Retry
-- now".
--
-- p_messages: rows of deadletters_check_requests.
CREATE FUNCTION deadletters_mark_recovering(
    p_sent uuid[], p_messages jsonb, p_actor text, p_kind text, p_generation text, p_now timestamptz
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_counted uuid[] := ARRAY(
        SELECT e.dead_letter_id FROM jsonb_to_recordset(p_messages) AS e(dead_letter_id uuid)
         WHERE p_kind = 'schedule'
           AND (SELECT l.operator_disposition FROM wh_dead_letters l WHERE l.dead_letter_id = e.dead_letter_id)
               <> {{Disposition.RETRY_NOW}});
BEGIN
    UPDATE wh_dead_letters l
       SET recovery_status = {{RecoveryStatus.RECOVERING}}, last_event = 'send', recoveries_total = l.recoveries_total + 1,
           last_recovery_at = p_now,
           recovery_attempts = l.recovery_attempts + (l.dead_letter_id = ANY (v_counted))::integer,
           next_recovery_at = NULL, redelivered_at = NULL, row_version = l.row_version + 1,
           current_item_id = e.item_id, source_id = e.message_id, original_id = e.original_id,
           retried_on_generations = CASE WHEN p_kind = 'build_retry' AND NOT l.retried_on_generations @> ARRAY[p_generation]
               THEN l.retried_on_generations || p_generation ELSE l.retried_on_generations END,
           -- "Retry now" applies only once.
           operator_disposition = CASE l.operator_disposition WHEN {{Disposition.RETRY_NOW}} THEN {{Disposition.NONE}}
                                       ELSE l.operator_disposition END
      FROM jsonb_to_recordset(p_messages) AS e(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid)
     WHERE l.dead_letter_id = ANY (p_sent) AND l.dead_letter_id = e.dead_letter_id;
    UPDATE deadletters_occurrences o
       SET recovery_sent_at = p_now, recovery_actor = p_actor, outcome = NULL, recovery_ended_at = NULL,
           is_recovery_counted = o.dead_letter_id = ANY (v_counted),
           -- Record the policy only if the recovery is automatic.
           recovery_policy_id = CASE WHEN o.dead_letter_id = ANY (v_counted) OR p_kind = 'build_retry' THEN (
               SELECT p.policy_id FROM wh_dead_letters l, deadletters_evaluate_policy(deadletters_get_facts(l)) p
                WHERE l.dead_letter_id = o.dead_letter_id) END,
           recovery_item_id = (SELECT l.current_item_id FROM wh_dead_letters l
                                WHERE l.dead_letter_id = o.dead_letter_id)
     WHERE o.id = ANY (deadletters_latest_occurrences(p_sent));
END $$;

-- Returns the id of each letter's latest occurrence.
CREATE FUNCTION deadletters_latest_occurrences(p_letters uuid[]) RETURNS bigint[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT latest.id FROM unnest(p_letters) AS letter(id)
         CROSS JOIN LATERAL (
               SELECT o.id FROM deadletters_occurrences o
                WHERE o.dead_letter_id = letter.id ORDER BY o.number DESC LIMIT 1) latest);
END $$;

-- Locks letters in id order. Each recovered message needs this, and planning a plain query on this table would take
-- longer than running it.
CREATE FUNCTION deadletters_lock_letters(p_letters uuid[]) RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    PERFORM FROM (SELECT id FROM unnest(p_letters) AS id ORDER BY id) wanted
      CROSS JOIN LATERAL (SELECT FROM wh_dead_letters l WHERE l.dead_letter_id = wanted.id LIMIT 1 FOR UPDATE) l;
END $$;

-- Marks letters and their run items as recovered. Called in the transaction that records a handler's success.
--
-- p_skip_reasons: {letter id: reason} for messages whose handler was not called. These are not recovered: the
--     reason is recorded, and the letter is held for review (or given up, if an operator asked for that).
-- Returns the number of items ended. An item ends even if its letter was deleted.
-- Locks: letters in id order, then occurrences and items.
CREATE FUNCTION deadletters_settle_recovered(
    p_dead_letters uuid[], p_skip_reasons jsonb DEFAULT '{}', p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    v_letter uuid;
    v_item uuid;
    v_number integer;
    v_skip_reason text;
    v_count integer := 0;
BEGIN
    -- Drainers usually pass one letter, and statements on a single key can reuse their plans. Sequential scans are off
    -- so that a plan that was cached for empty tables does not read them in full later.
    FOR v_letter IN SELECT unnest(p_dead_letters) ORDER BY 1 LOOP
        v_skip_reason := p_skip_reasons ->> v_letter::text;
        SELECT l.current_item_id, l.occurrence_count INTO v_item, v_number
          FROM wh_dead_letters l WHERE l.dead_letter_id = v_letter FOR NO KEY UPDATE;
        IF v_skip_reason IS NULL THEN
            PERFORM deadletters_apply_event(ARRAY[v_letter], 'succeed', p_now);
        ELSE
            PERFORM deadletters_apply_event(ARRAY[v_letter], 'skip', p_now, 'inspect');
        END IF;
        UPDATE deadletters_occurrences o
           -- This outcome can be late, so it also replaces a timeout or an unconfirmed redelivery.
           SET outcome = CASE WHEN v_skip_reason IS NULL THEN 'recovered' ELSE 'skipped' END,
               skip_reason = v_skip_reason, recovery_ended_at = p_now
         WHERE o.dead_letter_id = v_letter AND o.number = v_number
           AND o.recovery_sent_at IS NOT NULL AND (o.outcome IS NULL OR o.outcome IN ('timed_out', 'redelivered'));
        -- End the sent item. An item that has timed out or is unconfirmed is updated only if it is the letter's latest.
        -- IS TRUE keeps the planner from scanning a partial index on the state, instead of looking up the letter's
        -- items.
        UPDATE deadletters_recovery_items i
           SET state = CASE WHEN v_skip_reason IS NULL THEN 'recovered' ELSE 'skipped' END,
               reason = coalesce(v_skip_reason, ''), ended_at = p_now, delayed_until = NULL
         WHERE i.dead_letter_id = v_letter
           AND (i.state = 'sent' OR i.state IN ('timed_out', 'redelivered') AND i.item_id = v_item) IS TRUE;
        v_count := v_count + FOUND::integer;
    END LOOP;
    RETURN v_count;
END $$;
