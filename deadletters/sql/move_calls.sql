-- The public functions that dead-letter messages, and the helpers that move.sql shares between the sources.
--
-- "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.

-- Appends a message's stored error to the caller's, unless it is empty or the same.
CREATE FUNCTION deadletters_join_errors(p_error text, p_stored_error text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN nullif(p_stored_error, '') IS NULL OR p_stored_error = p_error THEN p_error
                WHEN p_error IS NULL THEN p_stored_error
                ELSE p_error || E'\nlast error: ' || p_stored_error END
$$;

-- Returns true if a failure has the same cause and fingerprint as the previous occurrence. Fingerprints of different
-- versions are recomputed first. A message that never reached its handler always counts as failing differently.
CREATE FUNCTION deadletters_failed_again(
    p_previous deadletters_occurrences, p_cause text, p_error text, p_fingerprint varchar, p_version smallint
) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_cause = p_previous.cause AND p_cause NOT IN ('no_handler', 'unreadable')
       AND CASE WHEN p_version = p_previous.error_fingerprint_version
                THEN p_fingerprint = p_previous.error_fingerprint
                ELSE deadletters_error_fingerprint(p_error)
                     IS NOT DISTINCT FROM deadletters_error_fingerprint(p_previous.error_text) END
$$;

-- Replaces the subjects of reopened letters with the first 1,000 of their latest failure, without duplicates.
-- If that failure has no subjects, the letter keeps its earlier ones.
--
-- p_reopened: array of {dead_letter_id, occurrence_count}. First occurrences are ignored.
-- Locks: the subjects. The caller has locked the letters.
CREATE FUNCTION deadletters_write_subjects(p_reopened jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer)
         CROSS JOIN LATERAL (
               SELECT l.failure_detail FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
         WHERE m.occurrence_count > 1 AND jsonb_path_exists(l.failure_detail, '$.subjects[*]'));
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN;
    END IF;
    DELETE FROM deadletters_subjects s WHERE s.dead_letter_id = ANY (v_letters);
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
      FROM (SELECT m.id AS dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                   deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
              FROM unnest(v_letters) AS m(id)
             CROSS JOIN LATERAL (
                   SELECT l.failure_detail -> 'subjects' AS subjects FROM wh_dead_letters l
                    WHERE l.dead_letter_id = m.id LIMIT 1) l
             CROSS JOIN LATERAL jsonb_array_elements(
                   CASE WHEN jsonb_typeof(l.subjects) = 'array' THEN l.subjects ELSE '[]'::jsonb END)
                   WITH ORDINALITY AS s(subject, number)
             WHERE s.number <= 1000) k
     WHERE k.key IS NOT NULL
     GROUP BY k.dead_letter_id, k.key;
END $$;

-- Records "failed again" or "failed differently" on the previous occurrence and the run item of reopened letters.
-- This replaces an earlier timeout or unconfirmed redelivery. If the previous occurrence has been purged, the
-- failure is compared with the fingerprint in the item.
--
-- p_reopened: array of {dead_letter_id, occurrence_count, item_id}. item_id is the item that sent the message, if any.
-- In the queries, b is the occurrence before the recovery and n is the new occurrence.
-- Locks: occurrences, then items. The caller has locked the letters.
CREATE FUNCTION deadletters_record_failed_recoveries(p_reopened jsonb, p_now timestamptz)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_item_outcomes jsonb;
BEGIN
    SELECT jsonb_agg(jsonb_build_object('item_id', m.item_id, 'state', CASE
               WHEN CASE WHEN b.id IS NULL
                         THEN n.cause NOT IN ('no_handler', 'unreadable')
                              AND (n.error_fingerprint, n.error_fingerprint_version)
                                  = (i.fingerprint, i.fingerprint_version)
                         ELSE deadletters_failed_again(b, n.cause, n.error_text, n.error_fingerprint,
                                                       n.error_fingerprint_version) END
               THEN 'failed_again' ELSE 'failed_differently' END))
      INTO v_item_outcomes
      FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer, item_id uuid)
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = m.item_id LIMIT 1) i
     CROSS JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count LIMIT 1) n
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count - 1 LIMIT 1) b ON true;

    UPDATE deadletters_occurrences e
       SET outcome = v.outcome, recovery_ended_at = p_now
      FROM (SELECT b.id, CASE WHEN deadletters_failed_again(b, n.cause, n.error_text, n.error_fingerprint,
                                                            n.error_fingerprint_version)
                              THEN 'failed_again' ELSE 'failed_differently' END AS outcome
              FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer)
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count - 1 LIMIT 1) b
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count LIMIT 1) n
             WHERE b.recovery_sent_at IS NOT NULL
               AND coalesce(b.outcome, 'timed_out') IN ('timed_out', 'redelivered')) v
     WHERE e.id = v.id;
    IF v_item_outcomes IS NOT NULL THEN
        PERFORM deadletters_end_recovery_items(v_item_outcomes, p_now);
    END IF;
END $$;

-- Dead-letters messages of one source; see deadletters_move_wh_inbox. Raises for an unknown source table.
CREATE FUNCTION deadletters_move_batch(
    p_source_table text, p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid DEFAULT NULL,
    p_force boolean DEFAULT false, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (source_id uuid, dead_letter_id uuid) LANGUAGE plpgsql AS $$
BEGIN
    CASE p_source_table
    WHEN 'wh_inbox' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_inbox(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    WHEN 'wh_outbox' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_outbox(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    WHEN 'wh_perspective_events' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_perspective_events(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    ELSE
        RAISE EXCEPTION 'unknown source table %', coalesce(quote_literal(p_source_table), 'NULL')
            USING ERRCODE = 'invalid_parameter_value',
                  HINT = 'Known: wh_inbox, wh_outbox, wh_perspective_events.';
    END CASE;
END $$;

-- Dead-letters one message. The first seven arguments match those of Whizbang's function of the same name.
--
-- The message's stored error is appended to p_error_text, and its stored detail is used if p_failure_detail is NULL.
-- Returns the id of the letter, which is an existing one if the message has been dead-lettered before. Returns NULL
-- if the message is gone or another instance has leased it.
CREATE FUNCTION move_to_dead_letters(
    p_dead_letter_id uuid, p_source_table text, p_source_id uuid, p_failure_reason integer, p_error_text text,
    p_instance_id uuid, p_generation text, p_failure_detail jsonb DEFAULT NULL,
    p_cause text DEFAULT 'attempts_exhausted', p_lease_token uuid DEFAULT NULL, p_force boolean DEFAULT false
) RETURNS uuid LANGUAGE sql AS $$
    SELECT dead_letter_id FROM deadletters_move_batch(
        p_source_table,
        jsonb_build_array(jsonb_build_object(
            'dead_letter_id', p_dead_letter_id, 'source_id', p_source_id, 'failure_reason', p_failure_reason,
            'error_text', p_error_text, 'failure_detail', p_failure_detail, 'cause', p_cause,
            'include_stored_error', true)),
        p_instance_id, p_generation, p_lease_token, p_force)
$$;
