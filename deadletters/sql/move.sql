-- Performs the writes of deadletters_move_{{work}} in one statement. The caller has taken the locks.
--
-- p_message_ids: the source ids in p_moves.
-- p_stream_leased: the messages whose stream is leased with p_lease_token or, without a token, by another instance.
-- p_existing: array of {source_id, dead_letter_id, recoveries_used} for the messages that reopen a letter.
-- p_letters: the locked letters. p_used_ids: ids that a new letter cannot have.
--
-- Returns, each NULL if it is empty:
--     moved_ids, letter_ids: the moved messages and their letters, in the same order.
--     types: their distinct message types.
--     blocks, unblocks: the arguments for queues_block_streams and queues_unblock_streams.
--     failed_again: the argument for deadletters_record_failed_recoveries.
--
-- A session caches the plan, possibly while the tables are empty, so every lookup uses an array of keys.
-- This function writes its own count deltas, and sets `deadletters.counted` to disable the insert triggers.
CREATE FUNCTION deadletters_write_moves_{{work}}(
    p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamptz,
    p_message_ids uuid[], p_stream_leased uuid[], p_existing jsonb, p_letters uuid[], p_used_ids uuid[],
    OUT moved_ids uuid[], OUT letter_ids uuid[], OUT types text[], OUT blocks jsonb, OUT unblocks jsonb,
    OUT failed_again jsonb
) LANGUAGE plpgsql
SET plan_cache_mode = auto SET enable_seqscan = off SET enable_nestloop = off SET enable_mergejoin = off
SET jit = off AS $$
#variable_conflict use_column
DECLARE
    v_is_incomplete boolean;
BEGIN
    PERFORM set_config('deadletters.counted', 'on', true);
    WITH moves AS (
        SELECT m.*, o.dead_letter_id AS existing_id, o.recoveries_used,
               CASE WHEN p.id IS NULL THEN c.is_automatic ELSE p.is_automatic END AS is_automatic,
               CASE WHEN p.id IS NULL THEN c.max_recoveries ELSE p.max_recoveries END AS max_recoveries,
               CASE WHEN p.id IS NULL THEN c.cooldown_seconds ELSE p.cooldown_seconds END AS cooldown_seconds,
               CASE WHEN p.id IS NULL THEN c.exhausted_action ELSE p.exhausted_action END AS exhausted_action
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, blocks_stream boolean)
          -- Equivalent to deadletters_get_policy, which would be planned again for each row.
          LEFT JOIN deadletters_recovery_policies p
            ON p.cause = coalesce(m.cause, 'operator') AND p.failure_reason = m.failure_reason
          LEFT JOIN deadletters_recovery_policies c
            ON c.cause = coalesce(m.cause, 'operator') AND c.failure_reason IS NULL
          LEFT JOIN jsonb_to_recordset(p_existing) AS o(source_id uuid, dead_letter_id uuid, recoveries_used integer)
            ON o.source_id = m.source_id
    ), deleted AS (
        DELETE FROM {{work}} w USING moves m
         WHERE w.{{id}} = ANY (p_message_ids) AND w.{{id}} = m.source_id
           AND CASE WHEN p_lease_token IS NOT NULL
                    THEN w.lease_token IS NOT DISTINCT FROM p_lease_token OR w.{{id}} = ANY (p_stream_leased)
                    ELSE p_force OR NOT (
                        coalesce(w.lease_expiry > p_now, false) AND w.instance_id IS DISTINCT FROM p_instance_id
                        OR w.{{id}} = ANY (p_stream_leased))
                    END
        RETURNING w.*, m.dead_letter_id AS proposed_id, m.failure_reason AS final_reason,
                  CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                       ELSE m.error_text END AS final_error,
                  coalesce(nullif(m.failure_detail, 'null'::jsonb),
                           CASE WHEN m.include_stored_error THEN w.failure_detail END) AS final_detail,
                  coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS final_attempts,
                  m.last_reported_error, m.fingerprint, m.fingerprint_version,
                  -- By default, a message taken from a blocked stream blocks it too.
                  coalesce(m.blocks_stream, {{blocks_stream}} OR (SELECT s.held_by FROM wh_streams s
                           WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id) IS NOT NULL) AS blocks_stream,
                  coalesce(m.is_automatic, false) AS is_automatic, m.max_recoveries, m.cooldown_seconds,
                  CASE m.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status,
                  m.existing_id, m.recoveries_used
    ), insert_counter_deltas AS (
        INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
        SELECT '{{work}}', count(*), -count(*) FROM deleted HAVING count(*) > 0
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
               envelope, metadata, envelope_raw, envelope_bytes, failure_reason, error_text, error_line,
               failure_detail, cause, attempts_when_dlq, delays_when_dlq, cycle, dead_lettered_at,
               first_dead_lettered_at, dead_lettered_by, generation, error_fingerprint, error_fingerprint_version,
               source_row, recovery_status, next_recovery_at)
        SELECT CASE WHEN g.dead_letter_id IS NOT NULL AND g.dead_letter_id <> ALL (p_used_ids) THEN g.dead_letter_id
                    WHEN g.proposed_id IS NOT NULL AND g.proposed_id <> ALL (p_used_ids) THEN g.proposed_id
                    ELSE gen_random_uuid() END,
               '{{work}}', g.{{id}}, g.stream_id, {{message_type}}, {{destination}}, {{perspective_name}}, {{envelope}},
               {{metadata}}, {{envelope_raw}}, g.envelope_bytes, g.final_reason, g.final_error,
               deadletters_error_line(g.final_error), g.final_detail, g.cause, g.final_attempts, g.delays, g.cycle,
               p_now, p_now, p_instance_id, p_generation, g.fingerprint, g.fingerprint_version,
               {{snapshot}},
               CASE WHEN g.is_automatic AND g.max_recoveries = 0 THEN g.exhausted_status ELSE 0 END,
               CASE WHEN g.is_automatic AND g.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, 0) END
          FROM deleted g{{from_event}}
         WHERE g.existing_id IS NULL
        RETURNING l.dead_letter_id, l.source_id, l.error_fingerprint, l.error_fingerprint_version, l.recovery_status,
                  l.message_type
    ), reopened AS (
        UPDATE wh_dead_letters l
           -- The outbox row of an imported letter only refers to it, so the letter keeps its message.
           SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
                envelope_raw, envelope_bytes) = (
                   SELECT '{{work}}', g.{{id}}, g.stream_id, {{message_type}}, {{destination}}, {{perspective_name}},
                          {{envelope}}, {{metadata}}, {{envelope_raw}}, g.envelope_bytes
                    WHERE l.origin IS NULL
                   UNION ALL
                   SELECT l.source_table, l.source_id, l.stream_id, l.message_type, l.destination, l.perspective_name,
                          l.envelope, l.metadata, l.envelope_raw, l.envelope_bytes
                    WHERE l.origin IS NOT NULL),
               failure_reason = g.final_reason,
               error_text = g.final_error, error_line = deadletters_error_line(g.final_error),
               failure_detail = g.final_detail, cause = g.cause, attempts_when_dlq = g.final_attempts,
               delays_when_dlq = g.delays, cycle = g.cycle, dead_lettered_at = p_now, dead_lettered_by = p_instance_id,
               generation = p_generation, error_fingerprint = g.fingerprint,
               error_fingerprint_version = g.fingerprint_version, fingerprint_checked_at = NULL,
               -- A canary was limited to one attempt; the letter keeps the message's own limit.
               source_row = CASE WHEN l.origin IS NULL THEN {{snapshot}} || CASE WHEN g.recovery_item_id IS NULL
                   THEN '{}' ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END END,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_attempts = g.recoveries_used,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN g.is_automatic AND g.recoveries_used >= g.max_recoveries
                             THEN g.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = 1 THEN p_now
                   WHEN l.operator_disposition = 0 AND g.is_automatic AND g.recoveries_used < g.max_recoveries
                   THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, g.recoveries_used) END
          FROM deleted g{{from_event}}
         WHERE l.dead_letter_id = ANY (p_letters) AND l.dead_letter_id = g.existing_id
        RETURNING l.dead_letter_id, g.{{id}}, l.occurrence_count, l.error_fingerprint, l.error_fingerprint_version,
                  l.recovery_status, l.message_type
    ), letters AS (
        SELECT f.dead_letter_id, f.source_id, 1 AS occurrence_count, f.error_fingerprint, f.error_fingerprint_version,
               f.recovery_status, f.message_type
          FROM created f
        UNION ALL
        SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (dead_letter_id, number, dead_lettered_at, dead_lettered_by,
               generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail,
               error_fingerprint, error_fingerprint_version, attempts, delays)
        SELECT l.dead_letter_id, l.occurrence_count, p_now, p_instance_id, p_generation, g.cycle, g.cause,
               g.final_reason, g.final_error, g.last_reported_error, g.final_detail, l.error_fingerprint,
               l.error_fingerprint_version, g.final_attempts, g.delays
          FROM letters l JOIN deleted g ON g.{{id}} = l.source_id
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects AS s (dead_letter_id, position, type, id, subject_key)
        SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
          FROM (SELECT f.dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                       deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
                  FROM created f
                  JOIN deleted g ON g.{{id}} = f.source_id
                 CROSS JOIN LATERAL jsonb_array_elements(
                       CASE WHEN jsonb_typeof(g.final_detail -> 'subjects') = 'array'
                            THEN g.final_detail -> 'subjects' ELSE '[]'::jsonb END)
                       WITH ORDINALITY AS s(subject, number)
                 WHERE s.number <= 1000) k
         WHERE k.key IS NOT NULL
         GROUP BY k.dead_letter_id, k.key
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status,
               operator_disposition, n, occurrence_count, minute, generation, seen_at)
        SELECT f.error_fingerprint, f.error_fingerprint_version, '{{work}}', f.recovery_status, 0, count(*), count(*),
               date_trunc('minute', p_now, 'UTC'), left(p_generation, 200), p_now
          FROM created f
         GROUP BY 1, 2, 4
    ), insert_subject_deltas AS (
        INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
        SELECT a.subject_key, min(a.type), min(a.id), f.recovery_status, count(*), p_now
          FROM insert_subjects a JOIN created f ON f.dead_letter_id = a.dead_letter_id
         GROUP BY a.subject_key, f.recovery_status
    )
    SELECT array_agg(l.source_id), array_agg(l.dead_letter_id), array_agg(DISTINCT l.message_type),
           -- A recovered message does not block its stream again if an operator has unblocked it.
           jsonb_agg(jsonb_build_object('queue', {{queue}}, 'stream_id', w.stream_id, 'position', w.position,
                                        'held_by', l.dead_letter_id))
               FILTER (WHERE w.blocks_stream AND w.stream_id IS NOT NULL AND w.dead_letter_id IS NULL
                         AND l.recovery_status <> 4),
           jsonb_agg(jsonb_build_object('queue', {{queue}}, 'stream_id', w.stream_id, 'held_by', l.dead_letter_id))
               FILTER (WHERE w.stream_id IS NOT NULL AND l.recovery_status = 4),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', w.recovery_item_id))
               FILTER (WHERE l.occurrence_count > 1 OR w.recovery_item_id IS NOT NULL),
           count(*) <> (SELECT count(*) FROM deleted)
      INTO moved_ids, letter_ids, types, blocks, unblocks, failed_again, v_is_incomplete
      FROM letters l JOIN deleted w ON w.{{id}} = l.source_id;
    PERFORM set_config('deadletters.counted', 'off', true);
    IF v_is_incomplete THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

-- Returns the letters of the given messages.
--
-- Each lookup is an ordered range scan with sorting disabled. That forces the unique index on the source id,
-- whatever the statistics say and however bloated the index is.
CREATE FUNCTION deadletters_find_letters_{{work}}(p_message_ids uuid[])
RETURNS TABLE (source_id uuid, dead_letter_id uuid)
LANGUAGE plpgsql{{planned}} SET enable_sort = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT s.id, l.dead_letter_id FROM unnest(p_message_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, '{{work}}')
              AND (l.source_id, l.source_table) <= (s.id, '{{work}}')
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

-- Dead-letters messages of {{work}} in the caller's transaction. Each message is replaced by a letter with its
-- occurrence, subjects (the first 1,000, without duplicates) and count deltas. A message that already has a letter
-- reopens it, which ends any recovery as failed. The letter's policy sets its status and next recovery, unless an
-- operator has set a disposition.
--
-- p_moves: array of objects with these keys:
--     source_id, failure_reason, error_text, failure_detail, cause, last_reported_error, fingerprint,
--     fingerprint_version: the message and its failure.
--     dead_letter_id: the id for a new letter. Another is generated if it is in use.
--     attempts: the total number of attempts. Defaults to the row's.
--     include_stored_error: add the error and detail that the row has stored.
--     blocks_stream: block the message's stream. Defaults to {{blocks_stream}}, or true if it is already blocked.
-- p_lease_token: move only the messages that are leased with this token, directly or through their stream.
-- p_force: without a token, also move messages that another instance has leased.
--
-- Returns the ids of each moved message and its letter. A message that is gone or leased elsewhere is omitted.
-- Raises unique_violation, and moves nothing, if a concurrent transaction has used one of the letter ids.
-- Locks: letters in id order, then the streams to block, then messages, then occurrences and items.
--
-- A lookup by letter id must not repeat the condition of a partial index, or the planner may choose that index.
CREATE FUNCTION deadletters_move_{{work}}(
    p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamptz
) RETURNS TABLE (source_id uuid, dead_letter_id uuid) LANGUAGE plpgsql{{planned}} AS $$
#variable_conflict use_column
DECLARE
    v_message_ids uuid[];
    v_stream_leased uuid[];
    v_existing jsonb := '[]';
    v_used_ids uuid[] := '{}';
    v_proposed_ids uuid[];
    v_may_block boolean;
    v_letters uuid[];
    v_moved_ids uuid[];
    v_letter_ids uuid[];
    v_types text[];
    v_blocks jsonb;
    v_unblocks jsonb;
    v_failed_again jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id), bool_or(m.blocks_stream IS NOT FALSE)
      INTO v_message_ids, v_proposed_ids, v_may_block
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid, blocks_stream boolean);
    v_letters := ARRAY(
        SELECT w.dead_letter_id FROM {{work}} w WHERE w.{{id}} = ANY (v_message_ids) AND w.dead_letter_id IS NOT NULL
        UNION
        SELECT l.dead_letter_id FROM deadletters_find_letters_{{work}}(v_message_ids) l
        UNION
        SELECT l.dead_letter_id FROM unnest(v_proposed_ids) AS g(id)
         CROSS JOIN LATERAL (SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = g.id LIMIT 1) l);
    IF cardinality(v_letters) > 0 THEN
        PERFORM 1 FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters)
         ORDER BY l.dead_letter_id
           FOR UPDATE;
        -- A message reopens the letter that it was recovered from, or else the letter with its id. The count of
        -- automatic recoveries restarts on a build that the letter has not been tried on.
        SELECT coalesce(jsonb_agg(jsonb_build_object(
                   'source_id', w.{{id}}, 'dead_letter_id', l.dead_letter_id,
                   'recoveries_used', CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
                                     SELECT FROM deadletters_occurrences e
                                      WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation)
                                 THEN l.recovery_attempts ELSE 0 END)), '[]')
          INTO v_existing
          FROM {{work}} w
          LEFT JOIN LATERAL (
               SELECT d.dead_letter_id FROM wh_dead_letters d
                WHERE d.dead_letter_id = w.dead_letter_id LIMIT 1) a ON true
          LEFT JOIN deadletters_find_letters_{{work}}(v_message_ids) b ON b.source_id = w.{{id}}
         CROSS JOIN LATERAL (
               SELECT d.* FROM wh_dead_letters d
                WHERE d.dead_letter_id = coalesce(a.dead_letter_id, b.dead_letter_id) LIMIT 1) l
         WHERE w.{{id}} = ANY (v_message_ids);
        v_used_ids := ARRAY(SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters));
    END IF;
    v_stream_leased := ARRAY(
        SELECT w.{{id}} FROM {{work}} w
         CROSS JOIN LATERAL (
               SELECT s.lease_token, s.lease_expiry, s.instance_id FROM wh_streams s
                WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id LIMIT 1) s
         WHERE w.{{id}} = ANY (v_message_ids) AND w.stream_id IS NOT NULL
           AND CASE WHEN p_lease_token IS NOT NULL THEN s.lease_token = p_lease_token
                    ELSE s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id END);
    IF v_may_block THEN
        PERFORM 1 FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
           JOIN {{work}} w ON w.{{id}} = m.source_id AND w.{{id}} = ANY (v_message_ids)
           JOIN wh_streams s ON s.queue = {{queue}} AND s.stream_id = w.stream_id
          WHERE coalesce(m.blocks_stream, {{blocks_stream}} OR s.held_by IS NOT NULL)
          ORDER BY s.queue, s.stream_id
            FOR UPDATE OF s;
    END IF;

    SELECT t.moved_ids, t.letter_ids, t.types, t.blocks, t.unblocks, t.failed_again
      INTO v_moved_ids, v_letter_ids, v_types, v_blocks, v_unblocks, v_failed_again
      FROM deadletters_write_moves_{{work}}(p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now,
           v_message_ids, v_stream_leased, v_existing, v_letters, v_used_ids) t;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_block_streams(v_blocks, p_lease_token);
    END IF;
    IF v_unblocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_unblocks, p_now);
    END IF;
    IF v_failed_again IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_failed_again);
        PERFORM deadletters_record_failed_recoveries(v_failed_again, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions s WHERE s.message_type = ANY (v_types)) THEN
        PERFORM deadletters_enqueue_hooks(v_letter_ids);
    END IF;
    RETURN QUERY SELECT m.source_id, m.dead_letter_id
      FROM unnest(v_moved_ids, v_letter_ids) AS m(source_id, dead_letter_id);
END $$;
