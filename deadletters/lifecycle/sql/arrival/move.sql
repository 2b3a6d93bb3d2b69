-- Dead-letter the messages of {{work}}. Start reading at deadletters_move_{{work}}, at the end, which calls each step.
--
-- A "move" is a JSON object that names one message and describes its failure. To "reopen" a letter is to record a new
-- failure on the existing letter of a message, instead of creating a second letter.
--
-- Triggers finish the work; docs/sql.md lists them. When a letter is inserted, they give it a fingerprint if needed,
-- count it, add its search entry, record a perspective's missing event, and note it for the alert rules. When a letter
-- is reopened, they also check its change of status. Deleting the message updates the counters of its queue.
--
-- Names that recur:
--   - source_id is a message's id. An *instance* (instance_id) is a worker.
--   - In queries, m is a move, w or g is the message's row in the queue, and l is a letter.
--   - A message has a dead_letter_id only if a recovery has queued it. That is the letter being recovered.
--   - A letter has an `origin` only if it was imported from another system.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds.
-- A connection may cache a plan while the tables are empty, and a plain join would then read a whole table for each
-- move. So every row is looked up by its key: either with "= ANY (array)" or with "LATERAL (... LIMIT 1)".

-- Locks the existing letters that matter to a batch of moves:
--   - The letters that the messages were recovered from, or that have the same message ids. These may be reopened.
--   - The letters whose ids are in p_proposed_ids. The caller proposes those ids for new letters, but they are taken.
--
-- Returns the ids of the locked letters. Locks: letters in id order.
CREATE FUNCTION deadletters_lock_letters_{{work}}(p_message_ids uuid[], p_proposed_ids uuid[]) RETURNS uuid[]
LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM (SELECT w.dead_letter_id FROM {{work}} w WHERE w.{{id}} = ANY (p_message_ids)
                UNION
                SELECT f.dead_letter_id FROM deadletters_find_letters('{{work}}', p_message_ids) f
                UNION
                SELECT unnest(p_proposed_ids)
                ORDER BY 1) AS candidate(id)
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = candidate.id LIMIT 1 FOR UPDATE) l);
END $$;

-- Locks the streams that the moves will block, and returns the ids of the messages whose letters will block them.
--
-- Locks: those streams in key order.
CREATE FUNCTION deadletters_lock_streams_{{work}}(p_moves jsonb) RETURNS uuid[]
LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_blocking uuid[] := '{}';
    v_message record;
BEGIN
    FOR v_message IN
        SELECT m.source_id, w.queue, w.stream_id
          FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
         CROSS JOIN LATERAL (
               SELECT {{queue}} AS queue, w.stream_id, w.dead_letter_id FROM {{work}} w WHERE w.{{id}} = m.source_id LIMIT 1) w
         WHERE m.blocks_stream IS NOT FALSE AND w.stream_id IS NOT NULL
           -- Leave out the temporary stream that a run gives to imported letters without one. That stream only keeps
           -- them in order, and is never blocked. See deadletters_emit_redeliveries.
           AND (SELECT l.origin IS NOT NULL AND l.stream_id IS NULL FROM wh_dead_letters l
                 WHERE l.dead_letter_id = w.dead_letter_id) IS NOT TRUE
         ORDER BY w.queue, w.stream_id
    LOOP
        PERFORM FROM wh_streams s WHERE s.queue = v_message.queue AND s.stream_id = v_message.stream_id FOR UPDATE;
        v_blocking := v_blocking || v_message.source_id;
    END LOOP;
    RETURN v_blocking;
END $$;

-- Locks the messages that the caller may move, and returns their ids. See deadletters_move_{{work}} for the arguments.
--
-- Locks: those messages in id order.
CREATE FUNCTION deadletters_lock_messages_{{work}}(
    p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamptz
) RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT w.{{id}} FROM {{work}} w
          LEFT JOIN LATERAL (
               SELECT * FROM wh_streams s WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id LIMIT 1) s ON true
         WHERE w.{{id}} = ANY (p_message_ids)
           -- The caller may move the message in these cases:
           --   - With p_lease_token: the message or its stream is leased with that token.
           --   - Without it: p_force is set, or no other instance has an unexpired lease on the message or its stream.
           --     IS NOT TRUE covers the NULL that results if there is no lease at all.
           AND CASE WHEN p_lease_token IS NOT NULL THEN p_lease_token IN (w.lease_token, s.lease_token)
                    ELSE p_force OR (w.lease_expiry > p_now AND w.instance_id IS DISTINCT FROM p_instance_id
                                     OR s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id)
                                    IS NOT TRUE END
         ORDER BY w.{{id}}
           FOR UPDATE OF w);
END $$;

-- Returns one move for each of the locked messages p_message_ids, with its defaults filled in and its letter chosen.
-- Takes no locks.
--
-- The letter is the first of these that is available:
--     1. The existing letter that the message was recovered from.
--     2. The existing letter with the same message id, unless a sender has reused that id for another message.
--     3. A new letter with the id of the purged letter that the message was recovered from.
--     4. A new letter with the proposed id, if that id is free.
--     5. A new letter with a random id.
--
-- p_letters: the result of deadletters_lock_letters_{{work}}.
-- The returned "completed moves" have these additional keys:
--     is_new: the letter does not exist yet.
--     is_id_taken: the letter of another message has this message's id.
--     item_id: the run item that sent the message, if any.
--     message_type: the letter's message type.
--     marks: keys to add to the letter's source_row.
CREATE FUNCTION deadletters_complete_moves_{{work}}(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) RETURNS jsonb
LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    RETURN (SELECT to_jsonb(array_agg(completed)) FROM (
        SELECT DISTINCT ON (m.source_id)
               m.source_id, m.failure_reason, m.source_reason, m.last_reported_error, m.fingerprint, m.fingerprint_version,
               coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS attempts, m.error_class, m.error_code,
               m.is_held IS TRUE AS is_held, m.diagnostics,
               CASE WHEN m.is_unordered AND w.stream_id IS NOT NULL THEN '{"is_unordered": true}' ELSE '{}' END::jsonb
               || CASE WHEN m.is_coalescing THEN '{"is_coalescing": true}' ELSE '{}' END::jsonb AS marks,
               CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                    ELSE m.error_text END AS error_text,
               -- w.failure_detail is from earlier attempts, and m.failure_detail from this failure. Merging keeps
               -- this failure's detail, and adds the earlier subjects to it.
               CASE WHEN w.failure_detail IS NULL THEN m.failure_detail
                    WHEN m.failure_detail IS NULL AND m.include_stored_error THEN w.failure_detail
                    ELSE queues_merge_details(w.failure_detail, m.failure_detail, true) END AS failure_detail,
               w.recovery_item_id AS item_id, existing.id IS NULL AS is_new, w.letter_type AS message_type,
               namesake.is_same IS FALSE AS is_id_taken,  -- is_same is NULL if no letter has the id.
               -- Choose the letter. `existing` is cases 1 and 2 above, and the other arguments are cases 3 to 5.
               coalesce(existing.id, w.dead_letter_id,
                        CASE WHEN m.dead_letter_id <> ALL (p_letters) THEN m.dead_letter_id END,
                        gen_random_uuid()) AS dead_letter_id
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, source_reason text, error_class text, error_code text, is_held boolean,
               is_unordered boolean, is_coalescing boolean, diagnostics jsonb)
         CROSS JOIN LATERAL (
               SELECT g.*, {{message_type}} AS letter_type FROM {{work}} g{{from_event}}
                WHERE g.{{id}} = m.source_id LIMIT 1) w
          LEFT JOIN LATERAL (
               SELECT l.dead_letter_id, {{is_same_message}} AS is_same
                 FROM wh_dead_letters l
                WHERE l.dead_letter_id = (SELECT * FROM deadletters_find_letters('{{work}}', ARRAY[m.source_id]))
                  -- Skip the lookup if no letter was locked, or in case 1.
                  AND cardinality(p_letters) > 0 AND (w.dead_letter_id = ANY (p_letters)) IS NOT TRUE
                LIMIT 1) namesake ON true
         CROSS JOIN LATERAL (
               -- Cases 1 and 2. A purged letter is not in p_letters.
               SELECT CASE WHEN w.dead_letter_id = ANY (p_letters) THEN w.dead_letter_id
                           WHEN namesake.is_same THEN namesake.dead_letter_id END AS id) existing
         WHERE m.source_id IN (SELECT unnest(p_message_ids))) completed);
END $$;

-- Inserts the new letters of completed moves.
--
-- If a message's id is taken, its letter keeps that id as original_id. It gets a new message id, as an edited payload
-- does, so that a consumer does not discard its recovery as a duplicate of the other message.
--
-- p_moves: the result of deadletters_complete_moves_{{work}}.
-- p_instance_id, p_generation: the worker and the build that dead-letter the messages.
-- The caller has locked the messages.
CREATE FUNCTION deadletters_create_letters_{{work}}(
    p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamptz
) RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    -- {letter id: the time of its first automatic recovery}, for the letters that a policy will recover.
    v_due_times jsonb := deadletters_get_first_due_times(p_moves, jsonb_build_object('source_table', '{{work}}'), p_now);
BEGIN
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, original_id, stream_id, message_type, destination, perspective_name,
           envelope, metadata, envelope_raw, envelope_bytes, source_row, cycle, delays_when_dlq,
           failure_reason, error_text, error_line, failure_detail, diagnostics, cause, attempts_when_dlq,
           error_fingerprint, error_fingerprint_version, dead_lettered_at, first_dead_lettered_at, dead_lettered_by,
           generation, source_reason, next_recovery_at, error_class, error_code, recovery_status, operator_disposition)
    SELECT m.dead_letter_id, '{{work}}', CASE WHEN m.is_id_taken THEN gen_random_uuid() ELSE m.source_id END,
           CASE WHEN m.is_id_taken THEN m.source_id END, g.stream_id, {{message_type}}, {{destination}}, {{perspective_name}},
           {{envelope}}, {{metadata}}, {{envelope_raw}}, g.envelope_bytes, {{snapshot}} || m.marks, g.cycle, g.delays,
           m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail, m.diagnostics, m.cause, m.attempts,
           m.fingerprint, m.fingerprint_version, p_now, p_now, p_instance_id,
           p_generation, m.source_reason, CASE WHEN NOT m.is_held THEN (v_due_times ->> m.dead_letter_id::text)::timestamptz END,
           m.error_class, m.error_code, CASE WHEN m.is_held THEN {{RecoveryStatus.HELD}} ELSE {{RecoveryStatus.PENDING}} END,
           CASE WHEN m.is_held THEN {{Disposition.HOLD_INDEFINITELY}} ELSE {{Disposition.NONE}} END
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, is_new boolean, is_id_taken boolean, source_id uuid, failure_reason integer, error_text text,
           failure_detail jsonb, cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text, error_class text, error_code text, is_held boolean, marks jsonb, diagnostics jsonb)
     CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = m.source_id LIMIT 1) g{{from_event}}
     WHERE m.is_new;
END $$;

-- Opens the existing letters of completed moves again, with their new failure. The caller has locked the letters.
-- A letter keeps its payload, which only deadletters_save_payload changes.
--
-- Raises unique_violation if two messages belong to the same letter.
--
-- The planner settings leave only a hash join between the letters and the moves. The planner does not know the size of
-- the batch, and a nested loop would compare every letter with every move.
CREATE FUNCTION deadletters_reopen_letters_{{work}}(
    p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamptz
) RETURNS void LANGUAGE plpgsql{{by_key}} SET enable_nestloop = off SET enable_mergejoin = off AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_moves) AS m(dead_letter_id uuid, is_new boolean)
         WHERE NOT m.is_new);
    v_count integer;
BEGIN
    UPDATE wh_dead_letters l
       SET (source_table, source_id, stream_id, message_type, destination, perspective_name, metadata, source_row) = (
               SELECT '{{work}}', m.source_id, g.stream_id, {{message_type}}, {{destination}}, {{perspective_name}},
                      {{metadata}},
                      -- A run limits its test letters (canaries) to one attempt. So if a run sent the message, keep the
                      -- max_attempts of the earlier snapshot.
                      {{snapshot}} || m.marks
                      || CASE WHEN g.recovery_item_id IS NULL THEN '{}'
                              ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END),
           failure_reason = m.failure_reason, error_text = m.error_text, error_line = deadletters_error_line(m.error_text),
           source_reason = m.source_reason, error_class = m.error_class, error_code = m.error_code, diagnostics = m.diagnostics,
           failure_detail = m.failure_detail, cause = m.cause, attempts_when_dlq = m.attempts, delays_when_dlq = g.delays,
           error_fingerprint = m.fingerprint, error_fingerprint_version = m.fingerprint_version,
           fingerprint_checked_at = NULL, cycle = g.cycle, dead_lettered_by = p_instance_id,
           dead_lettered_at = p_now,
           generation = p_generation, occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
           (recovery_status, hold_reason) = (
               SELECT * FROM deadletters_get_state_after_failure(l.recovery_status, l.hold_reason, m.source_reason)),
           last_event = 'fail', recovered_at = NULL, next_recovery_at = NULL
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb, diagnostics jsonb,
           cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text, error_class text, error_code text, marks jsonb)
     CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = m.source_id LIMIT 1) g{{from_event}}
     WHERE l.dead_letter_id = ANY (v_letters) AND l.dead_letter_id = m.dead_letter_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    IF v_count <> cardinality(v_letters) THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

-- Blocks the streams of the messages in p_blocking, with two exceptions:
--   - A message that a recovery has queued (it has a dead_letter_id). Either its letter still blocks the stream, or an
--     operator has removed that block.
--   - A message whose letter has been given up.
--
-- p_moves: completed moves. The caller has locked the streams.
CREATE FUNCTION deadletters_block_streams_{{work}}(p_moves jsonb, p_blocking uuid[]) RETURNS void
LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    PERFORM queues_block_streams(jsonb_agg(jsonb_build_object(
                'queue', {{queue}}, 'stream_id', w.stream_id, 'position', w.position, 'held_by', m.dead_letter_id)),
            p_revoke => false)
       FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid)
      CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = m.source_id LIMIT 1) w
      CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
      WHERE m.source_id = ANY (p_blocking) AND w.dead_letter_id IS NULL
        AND l.recovery_status <> {{RecoveryStatus.PERMANENTLY_FAILED}};
END $$;

-- Handles the outbox rows that were sending imported letters back to their source. Such a row only refers to its
-- letter, so its failure does not reopen the letter. It ends the recovery as refused instead; see deadletters_refuse.
--
-- Returns {message id: letter id} for these rows. The caller has locked the messages and their letters.
CREATE FUNCTION deadletters_refuse_{{work}}(p_moves jsonb, p_message_ids uuid[], p_now timestamptz) RETURNS jsonb
LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_letters jsonb;
    v_refusals jsonb;
BEGIN
    SELECT jsonb_object_agg(m.source_id, w.dead_letter_id), jsonb_agg(jsonb_build_object(
               'token_id', t.id, 'code', coalesce(m.cause, 'operator'),
               'text', coalesce(nullif(m.summary, ''), nullif(m.error_text, ''), 'No reason was recorded.')))
      INTO v_letters, v_refusals
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, cause text, summary text, error_text text)
     CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = m.source_id LIMIT 1) w
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = w.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL deadletters_get_token(w.dead_letter_id, w.cycle) t ON true
     WHERE m.source_id = ANY (p_message_ids) AND l.origin IS NOT NULL;
    IF v_refusals IS NOT NULL THEN
        PERFORM deadletters_refuse(v_refusals, false, p_now);
    END IF;
    RETURN coalesce(v_letters, '{}');
END $$;

-- Dead-letters messages of {{work}} in the caller's transaction. Each message is deleted from the queue, and:
--   - A message without a letter gets a new letter.
--   - A message that has a letter reopens it, which ends any recovery as failed.
--   - An outbox row that was sending an imported letter counts as a refusal instead; see deadletters_refuse_{{work}}.
--
-- p_moves: array of objects with these keys:
--     source_id, failure_reason, error_text, failure_detail, cause, last_reported_error, fingerprint,
--     fingerprint_version, source_reason, error_class, error_code, diagnostics: the message and its failure.
--     summary: the error without its traceback. Used only as the text of a refusal, in step 2.
--     dead_letter_id: the id for a new letter. Another is generated if it is in use.
--     attempts: the total number of attempts. Defaults to the message's `attempts` column.
--     include_stored_error: also use the error and detail that earlier attempts have stored on the message.
--     is_held: a new letter starts as held by an operator.
--     blocks_stream: block the message's stream. Defaults to true.
--     is_unordered: saved in the letter's source_row. See deadletters_get_earlier_letter.
--     is_coalescing: saved there too. See recovery/duplicates.py.
-- p_lease_token: move only the messages that are leased with this token, directly or through their stream.
-- p_force: without a token, also move messages that another instance has leased.
--
-- Returns the ids of each moved message and its letter. A message that is gone or leased elsewhere is omitted.
-- Raises unique_violation, and moves nothing, if a concurrent transaction has used one of the letter ids.
-- Locks: letters in id order, then the streams to block, then messages, then as deadletters_record_failures.
CREATE FUNCTION deadletters_move_{{work}}(
    p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamptz
) RETURNS TABLE (source_id uuid, dead_letter_id uuid) LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_message_ids uuid[];
    v_proposed_ids uuid[];
    v_letters uuid[];
    v_blocking uuid[];
    v_refused jsonb := '{}';
    v_moves jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id) INTO v_message_ids, v_proposed_ids
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid);
    -- 1. Take the locks, and keep only the messages that the caller may move. v_letters has the existing letters.
    --    It is empty if every message is failing for the first time, and then nothing can be refused or reopened.
    v_letters := deadletters_lock_letters_{{work}}(v_message_ids, v_proposed_ids);
    v_blocking := deadletters_lock_streams_{{work}}(p_moves);
    v_message_ids := deadletters_lock_messages_{{work}}(v_message_ids, p_instance_id, p_lease_token, p_force, p_now);
    IF cardinality(v_message_ids) = 0 THEN
        RETURN;
    END IF;

    -- 2. Record the failure of an outbox row that was sending an imported letter as a refusal.
    IF '{{work}}' = 'wh_outbox' AND cardinality(v_letters) > 0 THEN
        v_refused := deadletters_refuse_{{work}}(p_moves, v_message_ids, p_now);
    END IF;
    -- 3. Create or reopen a letter for each other message, and block its stream if necessary.
    v_moves := coalesce(deadletters_complete_moves_{{work}}(
        p_moves, ARRAY(SELECT id FROM unnest(v_message_ids) AS id WHERE NOT v_refused ? id::text), v_letters), '[]');
    PERFORM deadletters_create_letters_{{work}}(v_moves, p_instance_id, p_generation, p_now);
    IF cardinality(v_letters) > 0 THEN
        PERFORM deadletters_reopen_letters_{{work}}(v_moves, p_instance_id, p_generation, p_now);
    END IF;
    PERFORM deadletters_record_failures(v_moves, p_now);
    IF cardinality(v_blocking) > 0 THEN
        PERFORM deadletters_block_streams_{{work}}(v_moves, v_blocking);
    END IF;

    -- 4. Delete the messages from the queue. Another drainer may be running one of them, or have it in its claim, so
    --    revoke the lease of its stream. Only an inbox message shows whether it has been claimed.
    IF p_lease_token IS NULL THEN
        UPDATE wh_streams s SET lease_token = queues_revoke_token(s.lease_token)
          FROM {{work}} w
         WHERE w.{{id}} = ANY (v_message_ids) AND s.queue = {{queue}} AND s.stream_id = w.stream_id
           AND s.lease_token IS NOT NULL AND (w.instance_id IS NOT NULL OR '{{work}}' <> 'wh_inbox');
    END IF;
    DELETE FROM {{work}} w WHERE w.{{id}} = ANY (v_message_ids);
    -- The delete trigger has counted the messages as removed. Count them as dead-lettered instead.
    INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
    VALUES ('{{work}}', cardinality(v_message_ids), -cardinality(v_message_ids));
    RETURN QUERY SELECT * FROM jsonb_to_recordset(v_moves) AS m(source_id uuid, dead_letter_id uuid)
                 UNION ALL SELECT key::uuid, value::uuid FROM jsonb_each_text(v_refused);
END $$;
