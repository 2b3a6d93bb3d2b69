-- Create letters for messages that the inbox rejected on receipt from a broker. These messages never had a row in a
-- queue, so move.sql cannot dead-letter them.

-- Creates letters with the source `broker` for messages that the inbox rejected on receipt.
--
-- p_letters: array of {dead_letter_id, source_id, stream_id, message_type, destination, event_data, metadata,
--     failure_reason, error_text, failure_detail, cause, fingerprint, fingerprint_version, error_class, error_code}.
--     event_data and metadata are JSON text.
-- p_bodies: the exact bytes of each message, in the same order.
-- p_instance_id, p_generation: the worker and the build that rejected the messages.
-- Returns the number of letters created. A message that already has a letter is ignored. If a letter with another body
-- has its id, the message gets a new id, as in deadletters_create_letters_wh_inbox.
-- Locks: as deadletters_record_failures.
CREATE FUNCTION deadletters_store_broker_letters(
    p_letters jsonb, p_bodies bytea[], p_instance_id uuid, p_generation text,
    p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_created jsonb;
BEGIN
    -- WITH ORDINALITY numbers the objects of p_letters, so that n.number selects each message's bytes in p_bodies.
    WITH letters AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, original_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, failure_reason, error_text, error_line, failure_detail, cause, attempts_when_dlq,
               delays_when_dlq, dead_lettered_at, first_dead_lettered_at, dead_lettered_by, generation,
               error_fingerprint, error_fingerprint_version, error_class, error_code)
        SELECT n.dead_letter_id, 'broker', coalesce(taken.new_id, n.source_id),
               CASE WHEN taken.new_id IS NOT NULL THEN n.source_id END, n.stream_id, n.message_type, n.destination,
               jsonb_build_object('event_data', n.event_data::jsonb, 'metadata', n.metadata::jsonb),
               n.metadata::jsonb, p_bodies[n.number], octet_length(p_bodies[n.number]), n.failure_reason,
               n.error_text, deadletters_error_line(n.error_text), n.failure_detail, n.cause, 0, 0, p_now, p_now,
               p_instance_id, p_generation, n.fingerprint, n.fingerprint_version, n.error_class, n.error_code
          FROM ROWS FROM (jsonb_to_recordset(p_letters) AS (
               dead_letter_id uuid, source_id uuid, stream_id uuid, message_type text, destination text,
               event_data text, metadata text, failure_reason integer, error_text text, cause text, fingerprint text,
               fingerprint_version smallint, failure_detail jsonb, error_class text, error_code text)) WITH ORDINALITY AS n(
               dead_letter_id, source_id, stream_id, message_type, destination, event_data, metadata, failure_reason,
               error_text, cause, fingerprint, fingerprint_version, failure_detail, error_class, error_code, number)
          LEFT JOIN LATERAL (
               SELECT gen_random_uuid() AS new_id FROM wh_dead_letters d
                WHERE d.dead_letter_id = (SELECT * FROM deadletters_find_letters('broker', ARRAY[n.source_id]))
                  AND d.envelope_raw IS DISTINCT FROM p_bodies[n.number] LIMIT 1) taken ON true
         ORDER BY n.number
        ON CONFLICT (source_id, source_table) DO NOTHING
        RETURNING l.dead_letter_id, true AS is_new, l.failure_detail
    )
    SELECT coalesce(jsonb_agg(l), '[]') INTO v_created FROM letters l;
    PERFORM deadletters_record_failures(v_created, p_now);
    RETURN jsonb_array_length(v_created);
END $$;
