-- Track a recovery that is under way: what it is doing, when its message is due, and when it times out. The functions
-- cover three subjects: ETAs, the progress and deadline of a recovery, and the retries that consumers report.
--
-- The timeouts of a recovery start only at its ETA. A function takes no locks unless its comment lists them.

-- Returns the ETA of a letter's Celery message if that ETA is valid and after p_now, and otherwise NULL. A time without
-- a zone is UTC. The ETA of a Celery retry is ignored, because it is only a backoff, which a recovery resets.
--
-- p_metadata, p_envelope: the letter's columns. common/typed_json.py explains the "$pairs" form of the headers.
CREATE FUNCTION deadletters_read_eta(p_letter uuid, p_metadata jsonb, p_envelope jsonb, p_now timestamptz) RETURNS timestamptz
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_fields jsonb := p_metadata -> 'headers';
    v_text text;
    v_eta timestamptz;
BEGIN
    -- The headers may be stored as a list of [name, value] pairs. Turn the three that matter back into an object.
    IF jsonb_typeof(v_fields -> '$pairs') = 'array' THEN
        SELECT jsonb_object_agg(pair ->> 0, pair -> 1) INTO v_fields
          FROM jsonb_array_elements(v_fields -> '$pairs') AS pair WHERE pair ->> 0 IN ('task', 'eta', 'retries');
    END IF;
    -- Celery's protocol 2 has the three fields in the headers. Without a task or eta header, the message uses
    -- protocol 1, which has them in the body.
    IF (v_fields ?| '{task, eta}') IS NOT TRUE THEN
        v_fields := p_envelope -> 'event_data';
    END IF;
    -- The client also copies the ETA of a protocol 1 message to the message's properties.
    v_text := coalesce(v_fields ->> 'eta', p_metadata #>> '{properties, deadletters, eta}');
    -- Ignore an ETA that does not start with a date in the years 2000 to 8999, and the ETA of a retry.
    IF v_text IS NULL OR v_text !~ '^[2-8]\d{3}-\d\d-\d\d' OR v_fields ->> 'retries' <> '0' THEN
        RETURN NULL;
    END IF;
    BEGIN
        -- After the 10 characters of the date, Z, + or - starts a time zone.
        v_eta := CASE WHEN substr(v_text, 11) ~ '[Z+-]' THEN v_text::timestamptz ELSE v_text::timestamp AT TIME ZONE 'UTC' END;
    EXCEPTION WHEN data_exception THEN
        RETURN NULL;
    END;
    IF v_eta <= p_now THEN
        RETURN NULL;
    END IF;
    -- The ETA no longer applies once an operator has made the task run early. The token of that recovery has a due
    -- time, and has already failed, succeeded or been retried.
    PERFORM FROM deadletters_recovery_tokens t
      WHERE t.dead_letter_id = p_letter AND t.due_at IS NOT NULL AND num_nonnulls(t.failed_at, t.confirmed_at, t.retry_error) > 0;
    RETURN CASE WHEN NOT FOUND THEN v_eta END;
END $$;

-- Returns the future time for which the sender has scheduled a letter's task, or NULL. This is a cheap filter in front
-- of deadletters_read_eta. PostgreSQL inlines it, which saves a function call for most letters.
--
-- The JSON path selects the Celery messages that may have an ETA:
--   - The eta header is not null.
--   - There is no eta header and no task header (Celery's protocol 1, or headers that are stored as "$pairs").
--   - There is no eta header, but the properties have an ETA.
CREATE FUNCTION deadletters_get_eta(p_letter uuid, p_metadata jsonb, p_origin jsonb, p_envelope jsonb, p_now timestamptz)
RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN p_origin ->> 'message_format' = 'celery' AND p_metadata @? '$ ? (
                     @.headers.eta != null || !exists(@.headers.eta) && (
                     !exists(@.headers.task) || exists(@.properties.deadletters.eta)))'
                THEN deadletters_read_eta(p_letter, p_metadata, p_envelope, p_now) END
$$;

-- Returns the token of a letter's latest recovery, or no row. "id + 0" keeps the planner from scanning the primary key
-- backwards.
CREATE FUNCTION deadletters_get_latest_token(p_letter uuid) RETURNS SETOF deadletters_recovery_tokens
LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_recovery_tokens t WHERE t.dead_letter_id = p_letter ORDER BY t.id + 0 DESC LIMIT 1
$$;

-- Returns how long a source's broker may keep a message that a killed worker had taken. Returns NULL if the broker
-- redelivers such a message at once.
--
-- The result is the longest timeout that any worker has reported. Workers that have gone count too, because the killed
-- worker may be among them.
CREATE FUNCTION deadletters_get_visibility_timeout(p_source text) RETURNS interval
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (SELECT nullif(w.visibility_timeout, 0) * interval '1 second' FROM deadletters_source_workers w
             WHERE w.source = p_source ORDER BY w.visibility_timeout DESC LIMIT 1);
END $$;

-- Returns when a letter's recovery stops waiting for its receipt, or NULL if its message has not been published.
-- redelivered_at is the time of that publication.
--
-- The result is the later of two deadlines:
--   - The normal deadline is p_timeout after the message was published or due, whichever is later. In a run, the item's
--     deadline replaces it.
--   - The second deadline exists if the broker has a visibility timeout (see above). It is that much later than the
--     normal deadline outside a run. A worker could take the message at the last moment and then be killed. The broker
--     would redeliver the message only after the visibility timeout.
CREATE FUNCTION deadletters_get_receipt_deadline(p_letter wh_dead_letters, p_timeout interval) RETURNS timestamptz
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_deadline timestamptz;
BEGIN
    IF p_letter.redelivered_at IS NULL THEN
        RETURN NULL;
    END IF;
    v_deadline := p_timeout + greatest(
        p_letter.redelivered_at, (SELECT t.due_at FROM deadletters_get_latest_token(p_letter.dead_letter_id) t));
    RETURN greatest(
        coalesce((SELECT i.deadline_at FROM deadletters_recovery_items i WHERE i.item_id = p_letter.current_item_id), v_deadline),
        v_deadline + deadletters_get_visibility_timeout(p_letter.source_table));
END $$;

-- Returns one row that describes the recovery of a recovering letter:
--     decision: 'queued', 'sent' or 'retrying'. See Decision in models/decisions.py.
--     due_at: the time of the next attempt. For 'sent', it is the deadline for a receipt, if there is one.
--     error: the error of the last attempt, not masked.
CREATE FUNCTION deadletters_get_progress(p_letter uuid, p_now timestamptz)
RETURNS TABLE (decision text, due_at timestamptz, error text) LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_token deadletters_recovery_tokens;
    v_message record;
BEGIN
    SELECT * INTO v_token FROM deadletters_get_latest_token(p_letter);
    -- The recovery's message, if it is still in one of our queues. is_idle means that no worker has taken it.
    SELECT * INTO v_message FROM deadletters_queued_message(p_letter) LIMIT 1;
    -- The consumer has reported a failed attempt, and will try again.
    IF v_token.retry_error IS NOT NULL THEN
        RETURN QUERY SELECT 'retrying', v_token.due_at, v_token.retry_error;
    -- The message waits for its ETA.
    ELSIF v_token.due_at > p_now THEN
        RETURN QUERY SELECT 'queued', v_token.due_at, NULL;
    -- An attempt to handle or publish the message in our own queue has failed.
    ELSIF v_message.error IS NOT NULL AND v_token.sent_at IS NULL THEN
        RETURN QUERY SELECT 'retrying', v_message.scheduled_for, v_message.error;
    -- A worker has taken the message, or the message has left our queue or has been published.
    ELSIF v_message.is_idle IS NOT TRUE OR v_token.sent_at IS NOT NULL THEN
        RETURN QUERY SELECT 'sent', deadletters_get_receipt_deadline(l, {{outcome_timeout}}), NULL
                       FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter;
    -- The message has been tried, and postponed without an error.
    ELSIF v_message.attempts > 0 AND v_message.scheduled_for > p_now THEN
        RETURN QUERY SELECT 'queued', v_message.scheduled_for, NULL;
    -- The message waits for its turn.
    ELSE
        RETURN QUERY SELECT 'queued', NULL::timestamptz, NULL;
    END IF;
END $$;

-- Returns the time that a run allows for an outcome.
CREATE FUNCTION deadletters_get_run_timeout(p_run uuid) RETURNS interval LANGUAGE sql STABLE AS $$
    SELECT coalesce((r.plan ->> 'deadline_seconds')::integer * interval '1 second', {{outcome_timeout}})
      FROM deadletters_recovery_runs r WHERE r.run_id = p_run
$$;

-- Makes the recoveries of p_letters that wait for an ETA due at once. Returns the number of such recoveries.
--
-- Locks: messages, tokens, then items. The caller has locked the letters.
CREATE FUNCTION deadletters_ignore_etas(p_letters uuid[], p_now timestamptz DEFAULT clock_timestamp()) RETURNS integer
LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_token deadletters_recovery_tokens;
    v_count integer := 0;
BEGIN
    FOR v_token IN
        SELECT t.* FROM unnest(p_letters) AS letter(id), deadletters_get_latest_token(letter.id) t
         WHERE t.due_at > p_now AND t.sent_at IS NULL
    LOOP
        -- A recovery waits for its ETA in the outbox. Skip the recovery if its message is no longer pending there.
        UPDATE wh_outbox SET scheduled_for = p_now, created_at = p_now
         WHERE dead_letter_id = v_token.dead_letter_id AND processed_at IS NULL;
        CONTINUE WHEN NOT FOUND;
        UPDATE deadletters_recovery_tokens SET due_at = p_now WHERE id = v_token.id;
        -- Bring the item's deadline forward by as much as the due time, so that its timeout keeps its length.
        UPDATE deadletters_recovery_items SET delayed_until = NULL, deadline_at = p_now + (deadline_at - v_token.due_at)
         WHERE item_id = v_token.item_id;
        v_count := v_count + 1;
    END LOOP;
    RETURN v_count;
END $$;

-- Records reports that a consumer has failed to handle a recovered message, and will try again. If there are several
-- reports for one token, the report with the latest due time counts.
--
-- A report proves that the message has arrived. So the recovery continues, even if it had timed out. Step 2 lists the
-- conditions.
--
-- p_retries: array of {token_id, due_at, error, awaits_receipt}. due_at is the time of the consumer's next attempt.
--     awaits_receipt is true if the source sends receipts. If it is false, only the token changes.
-- Locks: letters in id order, then tokens, occurrences and items.
CREATE FUNCTION deadletters_record_retries(p_retries jsonb, p_now timestamptz DEFAULT clock_timestamp()) RETURNS void
LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_tokens bigint[] := ARRAY(SELECT r.token_id FROM jsonb_to_recordset(p_retries) AS r(token_id bigint));
    v_letters uuid[] := ARRAY(SELECT t.dead_letter_id FROM deadletters_recovery_tokens t WHERE t.id = ANY (v_tokens));
    v_retry record;
    v_token deadletters_recovery_tokens;
BEGIN
    PERFORM FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters) ORDER BY l.dead_letter_id FOR UPDATE;
    FOR v_retry IN
        -- A report can postpone the due time by at most MAX_RETRY_DELAY, counted from the start of today.
        SELECT r.token_id, least(r.due_at, date_trunc('day', p_now) + {{max_retry_delay}}) AS due_at, r.error, r.awaits_receipt
          FROM jsonb_to_recordset(p_retries) AS r(token_id bigint, due_at timestamptz, error text, awaits_receipt boolean)
    LOOP
        -- 1. Save the report on the token, if it is the first report or is due later than the saved one. The error's
        --    text breaks a tie.
        UPDATE deadletters_recovery_tokens t
           SET due_at = v_retry.due_at, retry_error = v_retry.error, sent_at = coalesce(t.sent_at, p_now)
         WHERE t.id = v_retry.token_id AND (t.retry_error IS NULL OR (v_retry.due_at, v_retry.error) > (t.due_at, t.retry_error))
        RETURNING * INTO v_token;
        -- The other steps need a newly saved report, for a recovery that is still waiting for its receipt.
        CONTINUE WHEN NOT (FOUND AND v_retry.awaits_receipt AND deadletters_awaits_outcome(v_token));

        -- 2. Continue this recovery if all of these are true:
        --      - The letter is recovering, or is held because its recovery has timed out.
        --      - The letter has neither failed nor been edited since the token was issued.
        --      - This is the letter's latest recovery.
        UPDATE wh_dead_letters l SET cycle = v_token.cycle, redelivered_at = coalesce(l.redelivered_at, v_token.sent_at)
         WHERE l.dead_letter_id = v_token.dead_letter_id
           AND (l.recovery_status = {{RecoveryStatus.RECOVERING}} OR l.hold_reason = 'no_outcome') IS TRUE
           AND (l.occurrence_count, l.edited_version) IS NOT DISTINCT FROM (v_token.occurrence_number, v_token.edited_version)
           AND v_token.id = (SELECT t.id FROM deadletters_get_latest_token(v_token.dead_letter_id) t);
        IF NOT FOUND THEN
            -- This recovery cannot continue, but the consumer is still retrying its message. Any newer recovery of the
            -- letter would repeat that work, so cancel it. Leave it alone if an operator has reopened the letter since
            -- this token was issued, because the operator then wants the work to be repeated.
            PERFORM deadletters_withdraw_cancelled(deadletters_apply_event(ARRAY(
                SELECT l.dead_letter_id FROM wh_dead_letters l
                 WHERE l.dead_letter_id = v_token.dead_letter_id
                   AND NOT deadletters_predates_reopening(v_token.issued_at, l.reopened_at)), 'cancel', p_now), p_now);
            PERFORM deadletters_apply_policies(ARRAY[v_token.dead_letter_id], p_now);  -- The letter may have a new warning.
            CONTINUE;
        END IF;

        -- 3. The recovery is under way, so clear any refusal or outcome that has been recorded for it.
        PERFORM deadletters_apply_event(ARRAY[v_token.dead_letter_id], 'retry', p_now);
        UPDATE deadletters_recovery_tokens SET refusal_code = NULL, refusal_text = NULL
         WHERE id = v_token.id AND refusal_code IS NOT NULL;
        UPDATE deadletters_occurrences o SET outcome = NULL, recovery_ended_at = NULL
         WHERE o.dead_letter_id = v_token.dead_letter_id AND o.number = v_token.occurrence_number AND o.outcome IS NOT NULL;

        -- 4. If the recovery belongs to a run, that run now waits for the next attempt.
        UPDATE deadletters_recovery_items i
           SET deadline_at = greatest(v_token.due_at, i.sent_at) + deadletters_get_run_timeout(i.run_id)
         WHERE i.item_id = v_token.item_id AND i.deadline_at IS NOT NULL;
        -- Mark the item as sent and retrying, even if it had ended. Two reasons for ending are final: an operator has
        -- stopped the wait ('wait_ended'), or the recovery has failed as another letter ('other_letter').
        UPDATE deadletters_recovery_items i
           SET state = 'sent', reason = '', ended_at = NULL, is_retrying = true, delayed_until = greatest(v_token.due_at, i.sent_at)
         WHERE i.item_id = v_token.item_id AND num_nulls(i.sent_at, i.deadline_at) = 0 AND i.reason NOT IN ('wait_ended', 'other_letter');
    END LOOP;
END $$;
