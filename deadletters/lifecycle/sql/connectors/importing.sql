-- Import the failures that connectors report (deadletters_import), and queue the messages that send those letters back
-- to their source (deadletters_emit_redeliveries). connectors/receipts.sql records the outcome of such a recovery.
--
-- Terms:
--   - A *report* is a connector's description of one failure.
--   - A message is *dequeued* once it has left its queue for good, so that the broker will not deliver it again.
--
-- These keys of `origin` are used here:
--     side: 'worker' if a worker made the report, as opposed to a broker's connector.
--     imported_from: the worker or queue from which the report came.
--     digest: a hash by which copies of the same message are recognised.
--     route: the facts that decide to which queue the letter is sent; see deadletters_choose_destination.
--     sightings: which of the letter's failures the worker and the broker have each reported.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds.

-- Adds the warnings p_new of a report to a letter's warnings p_old, and returns the result without duplicates.
--
-- A warning is a JSON object with these keys, which rules/warnings.sql describes further:
--     code, text: its type and wording.
--     delivery: the delivery of the message that it is about, if any. Duplicates have the same code, text and delivery.
--     failed_at: when that delivery failed. Only for 'in_flight', the warning that the message may still be queued.
--     since: when the letter gained the warning, or when the warning's timeout last started.
--     has_receipts: the source confirms successful recoveries. Kept only if every duplicate says so.
--
-- To bound the size, the warnings after the first 20 are combined into one for each code. A combined warning names no
-- delivery, so a later report about a delivery cannot clear it.
CREATE FUNCTION deadletters_merge_warnings(p_old jsonb, p_new jsonb, p_now timestamptz) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    WITH distinct_warnings AS (
        SELECT w.code, w.text, w.delivery, bool_and(w.has_receipts IS TRUE) AS has_receipts,
               max(coalesce(w.failed_at, p_now)) FILTER (WHERE w.code = 'in_flight') AS failed_at,
               -- A warning of the class 'wait' blocks automatic recovery until a timeout, which each report restarts.
               -- Any other warning keeps its first time.
               CASE WHEN w.code IN (SELECT r.code FROM (VALUES {{warning_rules}}) AS r(code, class) WHERE r.class = 'wait')
                    THEN max(coalesce(w.since, p_now)) ELSE min(coalesce(w.since, p_now)) END AS since,
               row_number() OVER (ORDER BY min(e.number)) AS number
          FROM jsonb_array_elements(coalesce(p_old, '[]') || coalesce(p_new, '[]')) WITH ORDINALITY AS e(value, number),
               jsonb_to_record(e.value) AS w(
                   code text, text text, delivery text, failed_at timestamptz, since timestamptz, has_receipts boolean)
         GROUP BY 1, 2, 3
    )
    SELECT jsonb_agg(jsonb_strip_nulls(to_jsonb(w) - 'number') ORDER BY w.number)
      FROM (SELECT code, min(text) AS text, CASE WHEN count(*) = 1 THEN min(delivery) END AS delivery,
                   max(failed_at) AS failed_at, max(since) AS since, nullif(bool_and(has_receipts), false) AS has_receipts,
                   min(number) AS number
              -- Warnings 1 to 20 each form a group of their own. The later ones share the number 21.
              FROM distinct_warnings d GROUP BY code, least(d.number, 21)) w
$$;

-- Sets dequeued_at on the token of each report whose message the broker will not deliver again.
--
-- p_reports: see p_messages of deadletters_import.
-- Locks: the tokens.
CREATE FUNCTION deadletters_dequeue_tokens(p_reports jsonb, p_now timestamptz) RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    UPDATE deadletters_recovery_tokens t SET dequeued_at = greatest(t.dequeued_at, coalesce(r.reported_at, p_now))
      FROM jsonb_to_recordset(p_reports) AS r(token_id bigint, is_dequeued boolean, reported_at timestamptz)
     WHERE t.id = r.token_id AND r.is_dequeued;
END $$;

-- Returns p_envelope with its key `decoded` set to p_decoded, which is the body as a worker has decoded it into JSON
-- text. Returns p_envelope unchanged if p_decoded is NULL.
CREATE FUNCTION deadletters_set_decoded(p_envelope jsonb, p_decoded text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN p_decoded IS NULL THEN p_envelope ELSE p_envelope || jsonb_build_object('decoded', p_decoded) END
$$;

-- Returns the metadata keys `parameters` and `hidden_arguments` for a letter that gets another report. Either key is
-- omitted if it is unknown. common/calls.py describes them.
--
-- `parameters` has the names of the task's parameters, which decide the arguments that are masked. The letter keeps its
-- first names, because a later build's names may not fit the body and would then unmask it.
--
-- `hidden_arguments` says which arguments the task's sender has hidden from logs. If the letter and the report
-- disagree, the result is "args kwargs", which hides all arguments.
--
-- p_old, p_new: the metadata of the letter and of the report.
-- p_is_same_type: false if the report is about a task that replaced the letter's task. Its names are then ignored.
CREATE FUNCTION deadletters_merge_parameters(p_old jsonb, p_new jsonb, p_is_same_type boolean) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'parameters', coalesce(p_old -> 'parameters', CASE WHEN p_is_same_type THEN p_new -> 'parameters' END),
               'hidden_arguments', CASE WHEN p_old -> 'hidden_arguments' <> p_new -> 'hidden_arguments' THEN '"args kwargs"'
                                        ELSE coalesce(p_old -> 'hidden_arguments', p_new -> 'hidden_arguments') END))
$$;

-- Returns p_metadata with the header deadletters-workflow-sent copied from the metadata p_other, if p_other has it. The
-- header stops a recovery from sending the task's workflow again; see client/messaging/workflows.py.
--
-- Either argument can store its headers as an object, or as a "$pairs" list of [name, value]; see common/typed_json.py.
CREATE FUNCTION deadletters_merge_workflow_sent(p_metadata jsonb, p_other jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    -- task_id is the header's value in p_other. The three cases are: there is nothing to add, the header is appended to
    -- the list, or it is set in the object.
    SELECT CASE WHEN task_id IS NULL OR p_metadata #> '{headers, $pairs}' @> jsonb_build_array(pair) THEN p_metadata
                WHEN p_metadata -> 'headers' ? '$pairs' THEN jsonb_insert(p_metadata, '{headers, $pairs, -1}', pair, true)
                ELSE jsonb_set(p_metadata, '{headers, deadletters-workflow-sent}', task_id) END
      FROM coalesce(p_other #> '{headers, deadletters-workflow-sent}', jsonb_path_query_first(
               p_other, 'strict $.headers."$pairs"[*] ? (@[0] == "deadletters-workflow-sent")[1]', silent => true)) AS task_id,
           jsonb_build_array('deadletters-workflow-sent', task_id) AS pair
$$;

-- Returns {"worker": ...} if p_origin belongs to a report from a Celery worker, and otherwise an empty object.
CREATE FUNCTION deadletters_get_worker(p_origin jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'worker', CASE WHEN p_origin ->> 'side' = 'worker' THEN p_origin -> 'imported_from' END))
$$;

-- Returns the ids of the imported letters, of any source, that have one of the message ids p_source_ids. The id from
-- before an edit of the payload (original_id) matches too. Each lookup reads at most 100 letters.
--
-- ">= AND <=" with ORDER BY stands for "=". It forces the use of the right index; see deadletters_find_letters.
CREATE FUNCTION deadletters_find_imported(p_source_ids uuid[]) RETURNS TABLE (dead_letter_id uuid)
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           (SELECT l.dead_letter_id, l.origin FROM wh_dead_letters l WHERE l.source_id >= s.id AND l.source_id <= s.id
             ORDER BY l.source_id, l.source_table LIMIT 100)
           UNION ALL
           (SELECT l.dead_letter_id, l.origin FROM wh_dead_letters l WHERE l.original_id >= s.id AND l.original_id <= s.id
             ORDER BY l.original_id LIMIT 100)) l
     WHERE l.origin IS NOT NULL;
END $$;

-- Creates a letter for each new imported message, and reopens the letters of the others.
--
-- A reopened letter keeps its body and any route. It also keeps its warnings, because most of them stay true, and gains
-- those of the new failure.
--
-- p_connector: the name of the connector.
-- p_messages: array of objects, at most one per letter, built by connectors/importing/rows.py. Most keys are values for
--     the letter's columns. These are not:
--     is_new: the letter does not exist yet.
--     keeps_message: a reopened letter also keeps its original headers and destination.
--     token_id, token_cycle: the token by which the letter was matched, if any.
--     ends_recovery: the report proves that the recovery of token_id has failed.
--     item_id, recovered_number: the run item that sent the message, and the occurrence that it was recovering.
--     failed_at: the time of the failure according to the source. It becomes the letter's dead_lettered_at.
--     reported_at: the time of the failure on the consumer's own clock. NULL in a broker's report, because a broker's
--         time can be that of an earlier failure. It is used for last_failed_at and dequeued_at.
--     is_dequeued: the broker will not deliver the message again.
-- p_bodies: the bytes of each message, in the same order.
-- Locks: as deadletters_record_failures. The caller has locked the existing letters.
CREATE FUNCTION deadletters_import(
    p_connector text, p_messages jsonb, p_bodies bytea[], p_now timestamptz DEFAULT clock_timestamp()
) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    -- {letter id: the time of its first automatic recovery}, for the new letters that a policy will recover.
    v_due_times jsonb := deadletters_get_first_due_times(
        p_messages, jsonb_build_object('source_table', p_connector, 'cause', 'imported'), p_now);
    v_failures jsonb;
BEGIN
    -- 1. Record each failure on the token that it carried, or else on the letter's latest token. The token's failed_at
    --    is set if the recovery itself has failed. If the failure may be that of another copy of the message,
    --    copy_failed_at is set instead.
    UPDATE deadletters_recovery_tokens t
       SET failed_at = greatest(t.failed_at, CASE WHEN f.ends_recovery THEN f.failed_at END),
           copy_failed_at = greatest(t.copy_failed_at, CASE WHEN f.ends_recovery IS NOT TRUE THEN f.failed_at END)
      FROM (SELECT token.id, m.ends_recovery,
                   -- RabbitMQ reports the time of the first failure for later failures too. So trust m.failed_at
                   -- only if it is later than the letter's first failure.
                   CASE WHEN m.failed_at > l.first_dead_lettered_at THEN m.failed_at ELSE p_now END AS failed_at
              FROM jsonb_to_recordset(p_messages) AS m(
                   dead_letter_id uuid, is_new boolean, token_id bigint, ends_recovery boolean, failed_at timestamptz)
             CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
             CROSS JOIN LATERAL (
                   SELECT coalesce(m.token_id, max(t.id + 0)) AS id FROM deadletters_recovery_tokens t
                    WHERE t.dead_letter_id = m.dead_letter_id) token
             WHERE NOT m.is_new) f
     WHERE t.id = f.id;
    PERFORM deadletters_dequeue_tokens(p_messages, p_now);
    -- 2. Cancel any recovery of these letters that is still waiting in the outbox.
    PERFORM deadletters_withdraw_unsent(array_agg(m.dead_letter_id), p_now)
       FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid, is_new boolean) WHERE NOT m.is_new HAVING count(*) > 0;

    -- 3. Insert the new letters ("created"), and update the existing ones ("reopened").
    WITH messages AS MATERIALIZED (
        SELECT m.*, least(m.failed_at, p_now) AS dead_lettered_at, jsonb_build_object('imported_at', p_now) AS stamp,
               -- The letter's dequeued_at is about the original message, which has no token. For the message of a
               -- recovery, step 1 has set dequeued_at on the token.
               CASE WHEN m.is_dequeued AND m.token_id IS NULL THEN coalesce(m.reported_at, p_now) END AS dequeued_at,
               -- `sends` is a new letter's initial recovery_attempts. The message may be a recovery that has lost its
               -- token, so the letter inherits the count of earlier letters with the same digest. A periodic call
               -- starts at 0, because it comes from Celery beat and not from a recovery.
               CASE WHEN m.is_new AND NOT m.origin ? 'is_periodic'
                    THEN deadletters_get_inherited_count(p_connector, m.origin ->> 'digest', p_now) ELSE 0 END AS sends
          FROM ROWS FROM (jsonb_to_recordset(p_messages) AS (
               dead_letter_id uuid, source_id uuid, import_key uuid, is_new boolean, token_cycle integer,
               keeps_message boolean, message_type text, destination text, stream_id uuid,
               event_data text, decoded text, metadata jsonb, origin jsonb, item_id uuid, recovered_number integer,
               failure_reason integer, error_text text, failure_detail jsonb, failed_at timestamptz, attempts integer,
               generation text, fingerprint text, fingerprint_version smallint, source_reason text,
               warnings jsonb, reported_at timestamptz, is_dequeued boolean, token_id bigint, error_class text, error_code text,
               diagnostics jsonb), unnest(p_bodies)) AS m(
               dead_letter_id, source_id, import_key, is_new, token_cycle, keeps_message, message_type,
               destination, stream_id, event_data, decoded, metadata, origin, item_id, recovered_number, failure_reason,
               error_text, failure_detail, failed_at, attempts, generation, fingerprint, fingerprint_version, source_reason,
               warnings, reported_at, is_dequeued, token_id, error_class, error_code, diagnostics, body)
    ), created AS (
        INSERT INTO wh_dead_letters (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, origin, failure_reason, error_text, error_line, failure_detail, cause,
               attempts_when_dlq, delays_when_dlq, dead_lettered_at, first_dead_lettered_at, generation,
               error_fingerprint, error_fingerprint_version, source_reason, recovery_attempts, next_recovery_at,
               warnings, last_failed_at, dequeued_at, error_class, error_code, diagnostics)
        SELECT m.dead_letter_id, p_connector, m.source_id, m.stream_id, m.message_type, m.destination,
               deadletters_set_decoded(jsonb_build_object('event_data', m.event_data::jsonb), m.decoded),
               m.metadata, m.body, octet_length(m.body), m.origin || m.stamp, m.failure_reason, m.error_text,
               deadletters_error_line(m.error_text), m.failure_detail, 'imported', m.attempts, 0, m.dead_lettered_at,
               m.dead_lettered_at, m.generation,
               m.fingerprint, m.fingerprint_version, m.source_reason, m.sends,
               -- next_recovery_at: v_due_times has only the first delay. For a letter that has inherited sends,
               -- deadletters_record_failures computes the time.
               CASE WHEN m.sends = 0 THEN (v_due_times ->> m.dead_letter_id::text)::timestamptz END,
               CASE WHEN m.warnings IS NOT NULL THEN deadletters_merge_warnings(NULL, m.warnings, p_now) END,
               coalesce(m.reported_at, p_now), m.dequeued_at, m.error_class, m.error_code, m.diagnostics
          FROM messages m
         WHERE m.is_new
    ), reopened AS (
        UPDATE wh_dead_letters l
           SET envelope = deadletters_set_decoded(l.envelope, m.decoded),
               -- Take the report's metadata, or the letter's if keeps_message is set. In both cases, merge in the
               -- other's workflow header and parameter names.
               metadata = CASE WHEN NOT m.keeps_message THEN deadletters_merge_workflow_sent(m.metadata, l.metadata)
                               ELSE deadletters_merge_workflow_sent(l.metadata, m.metadata) END
                          || deadletters_merge_parameters(l.metadata, m.metadata, l.message_type = m.message_type),
               -- Start with the new or the old origin. Add the time of the import, and the report's worker and
               -- sightings (see deadletters_pair_sightings). The letter's own route is always kept.
               origin = CASE WHEN NOT m.keeps_message THEN m.origin ELSE l.origin END || m.stamp
                        || deadletters_get_worker(m.origin)
                        || CASE WHEN m.origin ? 'sightings' THEN jsonb_build_object('sightings', m.origin -> 'sightings')
                                ELSE '{}' END
                        || CASE WHEN l.origin ? 'route' THEN jsonb_build_object('route', l.origin -> 'route') ELSE '{}' END,
               -- A letter without an origin is recovered through the outbox, so the connector's warnings do not apply.
               warnings = CASE WHEN m.warnings IS NULL OR l.origin IS NULL THEN l.warnings
                               ELSE deadletters_merge_warnings(l.warnings, m.warnings, p_now) END,
               last_failed_at = greatest(coalesce(l.last_failed_at, l.dead_lettered_at), coalesce(m.reported_at, p_now)),
               dequeued_at = greatest(l.dequeued_at, m.dequeued_at),
               destination = CASE WHEN m.keeps_message OR l.origin ? 'route' THEN l.destination
                                  ELSE coalesce(m.destination, l.destination) END,
               failure_reason = m.failure_reason, source_reason = m.source_reason, error_text = m.error_text,
               error_line = deadletters_error_line(m.error_text), error_class = m.error_class, error_code = m.error_code,
               failure_detail = m.failure_detail, diagnostics = m.diagnostics,
               cause = 'imported', attempts_when_dlq = m.attempts, delays_when_dlq = 0, generation = m.generation,
               -- Use p_now if the reported time is too old to be this failure's, as RabbitMQ's can be.
               dead_lettered_at = CASE WHEN m.dead_lettered_at > greatest(l.dead_lettered_at, l.last_recovery_at)
                                       THEN m.dead_lettered_at ELSE p_now END,
               dead_lettered_by = NULL, error_fingerprint = m.fingerprint,
               error_fingerprint_version = m.fingerprint_version, fingerprint_checked_at = NULL,
               -- When the outbox records a send, deadletters_settle_redelivered sets redelivered_at. If the failure
               -- arrives before that, add 1 to the cycle here. That function then leaves the letter's status alone.
               cycle = l.cycle + (l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.redelivered_at IS NULL)::integer,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
               (recovery_status, hold_reason) = (SELECT * FROM deadletters_get_state_after_failure(
                   l.recovery_status, l.hold_reason, m.source_reason)),
               last_event = 'fail', recovered_at = NULL, next_recovery_at = NULL
          FROM messages m
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM messages WHERE NOT is_new))
           AND l.dead_letter_id = m.dead_letter_id
        RETURNING l.dead_letter_id, m.is_new, m.failure_detail, m.import_key, m.token_cycle, m.item_id, m.recovered_number
    )
    SELECT jsonb_agg(f) INTO v_failures
      FROM (SELECT * FROM reopened
            UNION ALL
            SELECT dead_letter_id, is_new, failure_detail, import_key, token_cycle, NULL, NULL FROM messages WHERE is_new) f;
    PERFORM deadletters_record_failures(v_failures, p_now);
    -- 4. Reports can arrive out of order. Mark a letter as recovered again if it has a receipt for a later success.
    --    deadletters_closes_letter checks that the letter has not failed or been changed by an operator since.
    PERFORM deadletters_apply_event(array_agg(m.dead_letter_id), 'succeed', p_now)
       FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid, is_new boolean)
      WHERE CASE WHEN NOT m.is_new THEN EXISTS (
            SELECT FROM deadletters_recovery_tokens t
             WHERE t.dead_letter_id = m.dead_letter_id AND t.succeeded_at IS NOT NULL AND deadletters_closes_letter(t) OFFSET 0) END
     HAVING count(*) > 0;
END $$;

-- Records the second report of failures that are already stored. A Celery task that is rejected into a dead-letter
-- queue is reported twice, by the worker and by the broker's connector, in either order. See
-- connectors/importing/sightings.py.
--
-- A worker's report replaces the stored error, because a broker knows no traceback. The policies are then applied
-- again, which is the only way in which the letter's status can change here.
--
-- p_reports: like p_messages of deadletters_import, with two more keys:
--     is_from_worker: true for the worker's report, and false for the broker's.
--     number: the number of the occurrence that the first report has stored.
-- Locks: occurrences, subjects, then items. The caller has locked the letters.
CREATE FUNCTION deadletters_pair_sightings(p_reports jsonb, p_now timestamptz DEFAULT clock_timestamp())
RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    v_ids uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_reports) AS r(dead_letter_id uuid));
    v_errors jsonb := jsonb_path_query_array(p_reports, '$[*] ? (@.is_from_worker == true)');
BEGIN
    -- 1. Merge the report's details into the letter.
    UPDATE wh_dead_letters l
       SET origin = l.origin || jsonb_build_object('sightings', r.origin -> 'sightings')
                    || deadletters_get_worker(r.origin),
           warnings = deadletters_merge_warnings(l.warnings, r.warnings, p_now),
           last_failed_at = greatest(coalesce(l.last_failed_at, l.dead_lettered_at), r.reported_at),
           -- As in deadletters_import, only the original message, which has no token, sets the letter's dequeued_at.
           dequeued_at = greatest(
               l.dequeued_at, CASE WHEN r.is_dequeued AND r.token_id IS NULL THEN coalesce(r.reported_at, p_now) END),
           metadata = l.metadata || deadletters_merge_parameters(l.metadata, r.metadata, l.message_type = r.message_type),
           envelope = deadletters_set_decoded(l.envelope, r.decoded),
           -- Add 1 to row_version, so that a page which an operator has already loaded counts as stale, if:
           --   - The warnings have changed. An operator must see a new warning before recovering.
           --   - The masking may have changed, which renumbers the masks in the payload editor. It depends on
           --     `parameters`, on `hidden_arguments`, and on whether a worker has reported the task as unregistered.
           --   - The decoded body has changed.
           row_version = l.row_version + (deadletters_merge_warnings(l.warnings, r.warnings, p_now)
                                              IS DISTINCT FROM deadletters_merge_warnings(l.warnings, NULL, p_now)
                                          OR (r.metadata ? 'parameters' AND NOT l.metadata ? 'parameters')
                                          OR (r.metadata ? 'hidden_arguments' AND NOT l.metadata ? 'hidden_arguments')
                                          OR r.source_reason IS NOT DISTINCT FROM 'unregistered_task'
                                          OR deadletters_set_decoded(l.envelope, r.decoded) <> l.envelope)::integer
      FROM jsonb_to_recordset(p_reports) AS r(
           dead_letter_id uuid, origin jsonb, decoded text, metadata jsonb, message_type text, warnings jsonb,
           reported_at timestamptz, is_dequeued boolean, token_id bigint, source_reason text)
     WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = r.dead_letter_id;
    PERFORM deadletters_dequeue_tokens(p_reports, p_now);

    -- 2. Store a worker's error on the occurrence, and also on the letter if that occurrence is its latest.
    WITH errors AS MATERIALIZED (
        SELECT * FROM jsonb_to_recordset(v_errors) AS r(
               dead_letter_id uuid, number integer, failure_reason integer, source_reason text, error_text text,
               failure_detail jsonb, attempts integer, generation text, fingerprint text, fingerprint_version smallint,
               error_class text, error_code text, diagnostics jsonb)
    ), occurrences AS (
        UPDATE deadletters_occurrences o
           SET failure_reason = r.failure_reason, error_text = r.error_text, failure_detail = r.failure_detail,
               attempts = r.attempts, generation = r.generation, error_fingerprint = r.fingerprint,
               error_fingerprint_version = r.fingerprint_version, replaced_fingerprint = o.error_fingerprint,
               source_reason = r.source_reason
          FROM errors r
         WHERE o.dead_letter_id = ANY (v_ids) AND o.dead_letter_id = r.dead_letter_id AND o.number = r.number
    )
    UPDATE wh_dead_letters l
       SET failure_reason = r.failure_reason, error_text = r.error_text, error_line = deadletters_error_line(r.error_text),
           failure_detail = r.failure_detail, attempts_when_dlq = r.attempts, generation = r.generation,
           error_fingerprint = r.fingerprint, error_fingerprint_version = r.fingerprint_version,
           source_reason = r.source_reason, error_class = r.error_class, error_code = r.error_code, diagnostics = r.diagnostics
      FROM errors r
     WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = r.dead_letter_id AND l.occurrence_count = r.number;
    PERFORM deadletters_write_subjects(v_errors);
    PERFORM deadletters_apply_policies(v_ids, p_now);

    -- 3. The outcome of the preceding recovery was based on the broker's error. Compute it again from the worker's
    --    error. The outcome is stored on the preceding occurrence, b, and on the run's item.
    WITH judged AS (
        UPDATE deadletters_occurrences b
           SET outcome = CASE WHEN deadletters_failed_again(b, 'imported', r.error_text, r.fingerprint, r.fingerprint_version)
                              THEN 'failed_again' ELSE 'failed_differently' END
          FROM jsonb_to_recordset(v_errors) AS r(
               dead_letter_id uuid, number integer, error_text text, fingerprint text, fingerprint_version smallint)
         WHERE b.dead_letter_id = ANY (v_ids) AND b.dead_letter_id = r.dead_letter_id AND b.number = r.number - 1
           AND b.outcome IN ('failed_again', 'failed_differently')
        RETURNING b.recovery_item_id, b.outcome
    )
    UPDATE deadletters_recovery_items i SET state = j.outcome
      FROM judged j WHERE i.item_id = j.recovery_item_id AND i.state IN ('failed_again', 'failed_differently');
END $$;

-- Returns true if a letter that is sent to the RabbitMQ queue p_destination would keep its original routing key.
--
-- The key is kept unless it is just a queue name: either p_destination, or the letter's destination at its import.
-- The result is false for a Celery task, and can be NULL if no routing key is known.
CREATE FUNCTION deadletters_keeps_routing_key(p_metadata jsonb, p_origin jsonb, p_destination text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_origin ->> 'message_format' IS DISTINCT FROM 'celery'
           -- The original key is in the message's properties. Failing that, use the key in the route, unless it is just
           -- the name of the queue from which the letter was imported.
           AND coalesce(p_metadata #>> '{properties, routing_keys, 0}',
                        nullif(p_origin #>> '{route, routing_key}', p_origin ->> 'imported_from'))
               NOT IN (p_destination, coalesce(p_origin #>> '{route, imported}', p_destination))
$$;

-- Returns true if a letter's Celery task may have positional arguments whose names are unknown. Masking needs the names
-- to recognise secrets. They are stored in the metadata as `parameters`, such as "user, password, *rest". The patterns
-- below stop at a ";", after which come the names of other tasks; see common/calls.py.
--
-- The first two WHEN branches save reading the body of most letters. The function has no subquery, so that PostgreSQL
-- inlines it.
CREATE FUNCTION deadletters_has_unnamed_arguments(p_metadata jsonb, p_origin jsonb, p_envelope jsonb) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_origin ->> 'message_format' IS DISTINCT FROM 'celery' THEN false
                -- The names are known, and there is no "*", as in "user, password".
                WHEN p_metadata ->> 'parameters' ~ '^[^;*]+(;|$)' THEN false
                -- The body lists its positional arguments, as its first element (Celery's protocol 2) or as `args`
                -- (protocol 1). Are there more of them than names before the "*"?
                WHEN jsonb_typeof(coalesce(p_envelope #> '{event_data, 0}', p_envelope #> '{event_data, args}')) = 'array'
                THEN jsonb_array_length(coalesce(p_envelope #> '{event_data, 0}', p_envelope #> '{event_data, args}'))
                     > cardinality(string_to_array(
                           rtrim(substring(coalesce(p_metadata ->> 'parameters', '') FROM '^[^;*]*'), ', '), ','))
                -- The arguments cannot be counted, so assume that a task with a "*" has unnamed ones.
                ELSE coalesce(p_metadata ->> 'parameters' ~ '^[^;]*[*]', false) END
$$;

-- Gives letters the destination that an operator has chosen for their run.
--
-- The choice is also stored as `chosen` in the letter's route (Route in connectors/base.py). If the letter has no
-- route, one is created. It saves the old destination under two keys: `failed_in` (the queue where the message failed)
-- and `imported` (the destination at the time of the import).
--
-- p_messages: array of {dead_letter_id}, the letters to be sent. The caller has locked the letters.
CREATE FUNCTION deadletters_choose_destination(p_messages jsonb, p_destination text) RETURNS void
LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    UPDATE wh_dead_letters l
       SET destination = p_destination,
           origin = jsonb_set(l.origin, '{route}', coalesce(l.origin -> 'route', jsonb_strip_nulls(
                        jsonb_build_object('failed_in', l.destination, 'imported', l.destination)))
                    || jsonb_build_object('chosen', p_destination))
     WHERE l.dead_letter_id = ANY (ARRAY(
           SELECT m.dead_letter_id FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid)));
END $$;

-- Inserts an outbox message for each imported letter, which sends the letter back through its connector. The body stays
-- in the letter. The message of a remote source waits for a worker of that source; see connectors/remote.sql.
--
-- The message's stream keeps two drainers from reordering the letters. The first rule that fits chooses the stream:
--   - The message of a remote source gets no stream, and neither does a task with an ETA (see below).
--   - A letter with its own stream keeps that stream.
--   - A task that a worker has reported gets no stream, because workers run tasks in parallel.
--   - The other letters that a run sends to one destination share a stream.
--
-- A task with an ETA (a scheduled time) stays in the outbox until then, and differs in three ways:
--   - Its created_at is the ETA, because waiting times are measured from created_at.
--   - It gets no stream, because it would hold up the stream's later messages.
--   - If the ETA is more than OUTCOME_TIMEOUT away, any build may claim it, because p_generation may be gone by then.
--
-- p_messages: array of {dead_letter_id, item_id, source}. Only those whose source is 'connector' are used.
-- p_generation: the build, for a retry after a deploy. If a worker of the remote source runs that build, only such
--     workers may claim the message.
-- Returns the ids of the letters. The caller has locked them.
CREATE FUNCTION deadletters_emit_redeliveries(p_messages jsonb, p_generation text, p_now timestamptz) RETURNS SETOF uuid
LANGUAGE sql AS $$
    INSERT INTO wh_outbox (message_id, message_type, destination, event_data, stream_id, cycle, max_attempts,
                           created_at, scheduled_for, dead_letter_id, recovery_item_id, only_generation)
    SELECT gen_random_uuid(), l.message_type, coalesce('{{remote_prefix}}' || remote.name, 'connector:' || l.source_table),
           jsonb_strip_nulls(jsonb_build_object(
               'dead_letter_id', l.dead_letter_id, 'destination', l.destination,
               -- For a remote source, also pass on the broker that the letter's report has named.
               'broker', CASE WHEN remote.name IS NOT NULL THEN l.metadata #>> '{properties, deadletters, broker}' END)),
           -- stream_id
           CASE WHEN remote.name IS NULL AND task.eta IS NULL THEN coalesce(
                l.stream_id,
                CASE WHEN l.origin ->> 'side' IS DISTINCT FROM 'worker' THEN md5(item.run_id || l.destination)::uuid END) END,
           l.cycle + 1,
           -- max_attempts: a canary gets one attempt, unless its source is remote.
           CASE WHEN item.is_canary AND remote.name IS NULL THEN 1 ELSE 3 END,
           coalesce(task.eta, p_now), coalesce(task.eta, p_now), l.dead_letter_id, s.item_id,
           -- only_generation
           CASE WHEN p_generation IS NOT NULL AND (task.eta > p_now + {{outcome_timeout}}) IS NOT TRUE
                 AND remote.name = ANY (ARRAY(SELECT DISTINCT k.source FROM deadletters_source_workers k WHERE k.build = p_generation))
                THEN p_generation END
      FROM jsonb_to_recordset(p_messages) AS s(dead_letter_id uuid, item_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     CROSS JOIN LATERAL (SELECT deadletters_get_eta(l.dead_letter_id, l.metadata, l.origin, l.envelope, p_now) AS eta OFFSET 0) task
      LEFT JOIN deadletters_remote_sources remote ON remote.name = l.source_table
     WHERE s.source = 'connector'
     ORDER BY item.position
    RETURNING dead_letter_id
$$;
