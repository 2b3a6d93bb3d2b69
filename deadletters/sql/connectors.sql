-- Import the letters of connectors, queue their redelivery and record its outcome.
--
-- An imported letter has an origin, and its source_table is the name of its connector.

-- Returns the ids of a connector's letters with the given source ids.
-- The range condition forces the unique index; see deadletters_find_letters_wh_inbox.
CREATE FUNCTION deadletters_find_imported_letters(p_connector text, p_source_ids uuid[]) RETURNS SETOF uuid
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, p_connector)
              AND (l.source_id, l.source_table) <= (s.id, p_connector)
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

-- Creates and reopens letters, with their occurrences, subjects and hook messages.
--
-- A reopened letter keeps its body. If it was matched by a token, it also keeps its original headers and destination.
--
-- p_messages: array of objects, at most one per letter, built by connectors/storage.py. token_cycle is set if the
--     letter was matched by a token.
-- p_bodies: the bytes of each message, in the same order.
-- Locks: occurrences and items. The caller has locked the existing letters.
CREATE FUNCTION deadletters_import(
    p_connector text, p_messages jsonb, p_bodies bytea[], p_now timestamptz DEFAULT clock_timestamp()
) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    v_letters uuid[];
    v_reopened jsonb;
BEGIN
    WITH messages AS MATERIALIZED (
        SELECT m.*, least(m.failed_at, p_now) AS dead_lettered_at,
               p.is_automatic AND (m.destination IS NOT NULL OR m.token_cycle IS NOT NULL) AS is_automatic,
               p.max_recoveries, p.cooldown_seconds,
               CASE p.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status
          FROM ROWS FROM (jsonb_to_recordset(p_messages) AS (
               dead_letter_id uuid, source_id uuid, import_key uuid, is_new boolean, token_cycle integer,
               message_type text, destination text, stream_id uuid, event_data text, metadata jsonb, origin jsonb,
               failure_reason integer, error_text text, failure_detail jsonb, failed_at timestamptz, attempts integer,
               generation text, fingerprint text, fingerprint_version smallint), unnest(p_bodies)) AS m(
               dead_letter_id, source_id, import_key, is_new, token_cycle, message_type, destination, stream_id,
               event_data, metadata, origin, failure_reason, error_text, failure_detail, failed_at, attempts,
               generation, fingerprint, fingerprint_version, body)
          LEFT JOIN LATERAL (
               SELECT * FROM deadletters_recovery_policies p
                WHERE p.cause = 'imported' AND (p.failure_reason = m.failure_reason OR p.failure_reason IS NULL)
                ORDER BY p.failure_reason NULLS LAST LIMIT 1) p ON true
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, origin, failure_reason, error_text, error_line, failure_detail, cause,
               attempts_when_dlq, delays_when_dlq, dead_lettered_at, first_dead_lettered_at, generation,
               error_fingerprint, error_fingerprint_version, recovery_status, next_recovery_at)
        SELECT m.dead_letter_id, p_connector, m.source_id, m.stream_id, m.message_type, m.destination,
               jsonb_build_object('event_data', m.event_data::jsonb), m.metadata, m.body, octet_length(m.body),
               m.origin, m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail,
               'imported', m.attempts, 0, m.dead_lettered_at, m.dead_lettered_at, m.generation, m.fingerprint,
               m.fingerprint_version,
               CASE WHEN m.is_automatic AND m.max_recoveries = 0 THEN m.exhausted_status ELSE 0 END,
               CASE WHEN m.is_automatic AND m.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(m.cooldown_seconds, 0) END
          FROM messages m
         WHERE m.is_new
        RETURNING l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, l.cycle, l.current_item_id
    ), reopened AS (
        UPDATE wh_dead_letters l
           SET metadata = CASE WHEN m.token_cycle IS NULL THEN m.metadata ELSE l.metadata END,
               origin = CASE WHEN m.token_cycle IS NULL THEN m.origin ELSE l.origin END,
               destination = CASE WHEN m.token_cycle IS NULL THEN coalesce(m.destination, l.destination)
                                  ELSE l.destination END,
               failure_reason = m.failure_reason, error_text = m.error_text,
               error_line = deadletters_error_line(m.error_text), failure_detail = m.failure_detail,
               cause = 'imported', attempts_when_dlq = m.attempts, generation = m.generation,
               -- RabbitMQ repeats the time of the first failure.
               dead_lettered_at = CASE WHEN m.dead_lettered_at > greatest(l.dead_lettered_at, l.last_recovery_at)
                                       THEN m.dead_lettered_at ELSE p_now END,
               dead_lettered_by = NULL, error_fingerprint = m.fingerprint,
               error_fingerprint_version = m.fingerprint_version, fingerprint_checked_at = NULL,
               -- The message can return before the outbox has recorded its redelivery, which then changes nothing.
               cycle = l.cycle + (l.recovery_status = {{RecoveryStatus.RECOVERING}} AND l.redelivered_at IS NULL)::integer,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN m.is_automatic AND l.recovery_attempts >= m.max_recoveries
                             THEN m.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = {{Disposition.RETRY_NOW}} THEN p_now
                   WHEN l.operator_disposition = {{Disposition.NONE}} AND m.is_automatic AND l.recovery_attempts < m.max_recoveries
                   THEN p_now + deadletters_cooldown_after(m.cooldown_seconds, l.recovery_attempts) END
          FROM messages m
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM messages WHERE NOT is_new))
           AND l.dead_letter_id = m.dead_letter_id
        RETURNING l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, l.cycle, l.current_item_id
    ), letters AS (
        SELECT * FROM created UNION ALL SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (
               dead_letter_id, number, dead_lettered_at, generation, cycle, cause, failure_reason, error_text,
               failure_detail, error_fingerprint, error_fingerprint_version, attempts, import_key)
        SELECT l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, m.generation, least(m.token_cycle, l.cycle),
               'imported', m.failure_reason, m.error_text, m.failure_detail, m.fingerprint, m.fingerprint_version,
               m.attempts, m.import_key
          FROM letters l JOIN messages m USING (dead_letter_id)
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
        SELECT m.dead_letter_id, min(s.number), s.type, s.id, deadletters_subject_key(s.type, s.id)
          FROM messages m
         CROSS JOIN LATERAL ROWS FROM (jsonb_to_recordset(m.failure_detail -> 'subjects') AS (type text, id text))
               WITH ORDINALITY AS s(type, id, number)
         WHERE m.is_new
         GROUP BY m.dead_letter_id, s.type, s.id
    )
    SELECT array_agg(l.dead_letter_id),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', l.current_item_id)) FILTER (WHERE l.occurrence_count > 1)
      INTO v_letters, v_reopened FROM letters l;

    IF v_reopened IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_reopened);
        PERFORM deadletters_record_failed_recoveries(v_reopened, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions) THEN
        PERFORM deadletters_enqueue_hooks(v_letters);
    END IF;
END $$;

-- Inserts an outbox message that redelivers each imported letter through its connector. The body stays in the letter.
--
-- p_messages: as for deadletters_emit_wh_outbox. Only those whose source is 'connector' are used.
-- Returns the ids of the letters. The caller has locked them.
CREATE FUNCTION deadletters_emit_redeliveries(p_messages jsonb, p_now timestamptz) RETURNS SETOF uuid
LANGUAGE sql AS $$
    INSERT INTO wh_outbox (message_id, message_type, destination, event_data, stream_id, cycle, max_attempts,
                           scheduled_for, dead_letter_id, recovery_item_id)
    SELECT gen_random_uuid(), l.message_type, 'connector:' || l.source_table,
           jsonb_build_object('dead_letter_id', l.dead_letter_id, 'destination', l.destination), l.stream_id,
           l.cycle + 1, CASE WHEN item.is_canary THEN 1 ELSE 3 END, p_now, l.dead_letter_id, s.item_id
      FROM jsonb_to_recordset(p_messages) AS s(dead_letter_id uuid, item_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     WHERE s.source = 'connector'
     ORDER BY item.position
    RETURNING dead_letter_id
$$;

-- Records that another system has accepted a recovered message. Nothing changes if a receipt or a new failure of
-- that cycle has already arrived.
--
-- p_awaits_receipt: leave the letter in recovery until its receipt arrives, instead of marking it as redelivered.
-- Returns the number of items ended. Locks: the letter, then its occurrence and item.
CREATE FUNCTION deadletters_settle_redelivered(
    p_letter uuid, p_cycle integer, p_awaits_receipt boolean, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    v_item uuid;
    v_number integer;
BEGIN
    UPDATE wh_dead_letters l
       SET recovery_status = CASE WHEN p_awaits_receipt THEN l.recovery_status ELSE {{RecoveryStatus.REDELIVERED}} END,
           redelivered_at = p_now, cycle = p_cycle, next_recovery_at = NULL, row_version = l.row_version + 1
     -- "IS TRUE" hides the conditions from the planner, which might prefer a partial index to the primary key.
     WHERE l.dead_letter_id = p_letter
       AND (l.cycle < p_cycle AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}) IS TRUE
    RETURNING l.current_item_id, l.occurrence_count INTO v_item, v_number;
    IF NOT FOUND OR p_awaits_receipt THEN
        RETURN 0;
    END IF;
    UPDATE deadletters_occurrences o SET outcome = 'redelivered', recovery_ended_at = p_now
     WHERE o.dead_letter_id = p_letter AND o.number = v_number
       AND o.recovery_sent_at IS NOT NULL AND (o.outcome IS NULL OR o.outcome = 'timed_out');
    UPDATE deadletters_recovery_items i SET state = 'redelivered', reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = v_item AND (i.state IN ('sent', 'timed_out')) IS TRUE;
    RETURN FOUND::integer;
END $$;
