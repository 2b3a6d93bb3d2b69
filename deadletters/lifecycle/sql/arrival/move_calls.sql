-- The public functions that dead-letter messages, and the steps that follow the creation of any letter.
--
--   - deadletters_move_batch and move_to_dead_letters, at the end, call the function in move.sql for a message's table.
--   - deadletters_record_failures finishes new and reopened letters, wherever they come from. The functions above it
--     are mostly its steps.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds. A function takes no locks
-- unless its comment lists them.

-- Appends a message's stored error to p_error, unless the stored error is empty or the same.
CREATE FUNCTION deadletters_join_errors(p_error text, p_stored_error text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN nullif(p_stored_error, '') IS NULL OR p_stored_error = p_error THEN p_error
                WHEN p_error IS NULL THEN p_stored_error
                ELSE p_error || E'\nlast error: ' || p_stored_error END
$$;

-- Returns true if a new failure has the same cause and fingerprint as the occurrence p_previous.
--
-- If the fingerprints have different versions, both errors are hashed again with version 1. The result is false for
-- the causes 'no_handler' and 'unreadable', with which the message never reached its handler.
CREATE FUNCTION deadletters_failed_again(
    p_previous deadletters_occurrences, p_cause text, p_error text, p_fingerprint varchar, p_version smallint
) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_cause = p_previous.cause AND p_cause NOT IN ('no_handler', 'unreadable')
       AND CASE WHEN p_version = p_previous.error_fingerprint_version
                THEN p_fingerprint = p_previous.error_fingerprint
                ELSE deadletters_error_fingerprint(p_error)
                     IS NOT DISTINCT FROM deadletters_error_fingerprint(p_previous.error_text) END
$$;

-- Returns the ids of the letters of p_source whose messages have the ids p_source_ids.
--
-- Each lookup is an ordered range scan with sorting disabled, which only the unique index on the source id can provide.
-- With an equality, outdated statistics or a bloated index could make the planner scan another index and filter its
-- rows.
CREATE FUNCTION deadletters_find_letters(p_source text, p_source_ids uuid[]) RETURNS TABLE (dead_letter_id uuid)
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, p_source) AND (l.source_id, l.source_table) <= (s.id, p_source)
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

-- Returns the message ids among p_source_ids that have an unrecovered letter of p_source, as its current or original id.
--
-- Every send with a chosen id calls this function, so both lookups are forced to use their index, as above.
CREATE FUNCTION deadletters_find_unrecovered(p_source text, p_source_ids uuid[])
RETURNS TABLE (message_id uuid, message_type text) LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN QUERY
    SELECT s.id, l.message_type::text FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           (SELECT l.source_table, l.recovery_status, l.message_type FROM wh_dead_letters l
             WHERE l.source_id >= s.id AND l.source_id <= s.id ORDER BY l.source_id, l.source_table LIMIT 100)
           UNION ALL
           (SELECT l.source_table, l.recovery_status, l.message_type FROM wh_dead_letters l
             WHERE l.original_id >= s.id AND l.original_id <= s.id ORDER BY l.original_id LIMIT 100)) l
     WHERE l.source_table = p_source AND l.recovery_status <> {{RecoveryStatus.RECOVERED}};
END $$;

-- Returns the ids of the letters in p_failures that deadletters_apply_policies may have to change. This saves deciding
-- every letter of a large batch.
--
-- A new letter is inserted with its first recovery already scheduled, so it usually needs no change. To check that:
--   1. Divide the new letters into sets that get the same decision: those with the same fingerprint, ETA and wait key.
--      Each reopened letter is a set of its own.
--   2. Decide only the first letter of each set. If that letter would change, return the whole set.
-- A set of one letter is returned without a check.
CREATE FUNCTION deadletters_find_undecided(p_failures jsonb, p_now timestamptz) RETURNS uuid[]
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT unnest(similar_letters.ids)
          FROM (SELECT array_agg(f.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, is_new boolean)
                 CROSS JOIN LATERAL (
                       SELECT error_fingerprint, error_fingerprint_version, {{wait_key}} AS key,
                              deadletters_get_eta(dead_letter_id, metadata, origin, envelope, p_now) AS eta
                         FROM wh_dead_letters WHERE dead_letter_id = f.dead_letter_id LIMIT 1) l
                 GROUP BY l.error_fingerprint, l.error_fingerprint_version, l.key, l.eta,
                          CASE WHEN NOT f.is_new THEN f.dead_letter_id END) similar_letters
         WHERE CASE WHEN cardinality(similar_letters.ids) = 1 THEN true
                    -- `changes` is NULL if applying the policies would leave the set's first letter as it is.
                    ELSE (SELECT d.changes IS NOT NULL
                            FROM deadletters_decide(similar_letters.ids[1:1], p_now, p_is_saving => true) d) END);
END $$;

-- Copies the latest failure of each letter into a new occurrence. p_failures: see deadletters_record_failures.
CREATE FUNCTION deadletters_write_occurrences(p_failures jsonb) RETURNS void
LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    INSERT INTO deadletters_occurrences (
           dead_letter_id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason,
           error_text, failure_detail, error_fingerprint, error_fingerprint_version, attempts, delays,
           last_reported_error, import_key, source_reason)
    SELECT l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, l.dead_lettered_by, l.generation,
           -- A failure can be reported late, after another recovery has advanced the letter's cycle. token_cycle is
           -- then the cycle that failed. least() ignores it if it is NULL.
           least(f.token_cycle, l.cycle), l.cause, l.failure_reason, l.error_text, l.failure_detail, l.error_fingerprint,
           l.error_fingerprint_version, l.attempts_when_dlq, l.delays_when_dlq, f.last_reported_error, f.import_key,
           l.source_reason
      FROM jsonb_to_recordset(p_failures) AS f(
           dead_letter_id uuid, last_reported_error text, import_key uuid, token_cycle integer)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = f.dead_letter_id LIMIT 1) l;
END $$;

-- Records that the recoveries of letters have failed, as 'failed_again' (with the same error) or 'failed_differently'.
--
-- The outcome is stored in two places: on the run's item, and on the occurrence that was recovered. Each has its own
-- query, which compares the new occurrence ("latest") with an earlier one ("previous"). The two queries can choose
-- different earlier occurrences, as in this history of an imported letter:
--     Occurrence 1: the message fails, and a recovery is sent.
--     Occurrence 2: another copy of the message fails.
--     Occurrence 3: the recovery fails.
-- The item's outcome compares 3 with 2. The outcome that is stored on occurrence 1 compares 3 with 1.
--
-- p_reopened: array of {dead_letter_id, item_id, import_key, recovered_number}; see deadletters_record_failures.
-- Locks: occurrences, then items. The caller has locked the letters.
CREATE FUNCTION deadletters_record_failed_recoveries(p_reopened jsonb, p_now timestamptz)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_item_outcomes jsonb;
BEGIN
    -- 1. Compute the outcome of each item. Here, "previous" is always the occurrence just before the latest. If it has
    --    been purged, the new failure is compared with the fingerprint that the item has stored. As in
    --    deadletters_failed_again, the causes 'no_handler' and 'unreadable' never count as the same failure.
    SELECT jsonb_agg(jsonb_build_object('item_id', m.item_id, 'state', CASE
               WHEN CASE WHEN previous.id IS NULL
                         THEN latest.cause NOT IN ('no_handler', 'unreadable')
                              AND (latest.error_fingerprint, latest.error_fingerprint_version)
                                  = (i.fingerprint, i.fingerprint_version)
                         ELSE deadletters_failed_again(
                              previous, latest.cause, latest.error_text, latest.error_fingerprint,
                              latest.error_fingerprint_version) END
               THEN 'failed_again' ELSE 'failed_differently' END))
      INTO v_item_outcomes
      FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, item_id uuid)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = m.item_id LIMIT 1) i
     CROSS JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count LIMIT 1) latest
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count - 1 LIMIT 1) previous ON true;

    -- 2. Store the outcome on the occurrence that was recovered, whether or not a run sent it. For a message of the
    --    built-in queues, "previous" is the occurrence just before the latest. For an imported failure, which has an
    --    import_key, it is the occurrence recovered_number.
    UPDATE deadletters_occurrences e
       SET outcome = v.outcome, recovery_ended_at = p_now
      FROM (SELECT previous.id,
                   CASE WHEN deadletters_failed_again(
                              previous, latest.cause, latest.error_text, latest.error_fingerprint,
                              latest.error_fingerprint_version)
                        THEN 'failed_again' ELSE 'failed_differently' END AS outcome
              FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, import_key uuid, recovered_number integer)
             CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id
                      AND e.number = CASE WHEN m.import_key IS NULL THEN l.occurrence_count - 1 ELSE m.recovered_number END
                    LIMIT 1) previous
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count LIMIT 1) latest
             -- The occurrence must have had a recovery, and its outcome must be NULL or one of these four.
             WHERE previous.recovery_sent_at IS NOT NULL
               AND coalesce(previous.outcome, 'timed_out') IN ('timed_out', 'redelivered', 'refused', 'withdrawn')) v
     WHERE e.id = v.id;
    -- 3. Store the outcomes of step 1 on the items.
    IF v_item_outcomes IS NOT NULL THEN
        PERFORM deadletters_end_recovery_items(v_item_outcomes, p_now);
    END IF;
END $$;

-- Completes letters that have just been created or reopened: applies holds and policies, saves the occurrences
-- and subjects, ends the recoveries that failed, and queues the hooks. Every way of dead-lettering calls this function.
--
-- p_failures: array of objects, one per letter, with these keys. Only the first two are required.
--     dead_letter_id, is_new: the letter, and whether it was created.
--     failure_detail: the letter's failure detail, from which the subjects are taken.
--     item_id: the run item that sent the message.
--     last_reported_error, import_key: stored in the occurrence.
--     recovered_number: with an import_key, the occurrence whose recovery has failed, if any.
--     token_cycle: the cycle in which the message failed, if that may be earlier than the letter's.
-- Locks: the streams of given-up letters, then subjects, occurrences, items and beat entries. The caller has locked the
-- letters.
CREATE FUNCTION deadletters_record_failures(p_failures jsonb, p_now timestamptz) RETURNS void
LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_letters uuid[];
    v_recoveries jsonb;
BEGIN
    -- v_recoveries has the failures that may end a recovery: the letter already existed, or a run sent the message.
    SELECT array_agg(f.dead_letter_id), jsonb_agg(f) FILTER (WHERE NOT f.is_new OR f.item_id IS NOT NULL)
      INTO v_letters, v_recoveries
      FROM jsonb_to_recordset(p_failures) AS f(
           dead_letter_id uuid, is_new boolean, item_id uuid, import_key uuid, recovered_number integer);
    PERFORM deadletters_apply_policies(deadletters_find_undecided(p_failures, p_now), p_now);
    PERFORM deadletters_write_occurrences(p_failures);
    PERFORM deadletters_write_subjects(p_failures);
    IF v_recoveries IS NOT NULL THEN
        PERFORM deadletters_record_failed_recoveries(v_recoveries, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions) THEN
        PERFORM deadletters_enqueue_hooks(v_letters);
    END IF;
    PERFORM deadletters_record_failed_runs(v_letters);
END $$;

-- Dead-letters messages of the table p_source_table, by calling that table's function in move.sql. That function
-- describes the other arguments, the result and the locks. Raises invalid_parameter_value for an unknown table.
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

-- Dead-letters one message. The first seven arguments match those of the function with the same name in Whizbang, a
-- .NET library.
--
-- The message's stored error is appended to p_error_text, and its stored detail is used if p_failure_detail is NULL.
-- Returns the id of the letter, which is an existing one if the message has been dead-lettered before. Returns NULL
-- if the message is gone or another instance has leased it.
-- Locks: as deadletters_move_batch.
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
