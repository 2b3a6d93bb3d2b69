-- Queue the messages that call dead-letter hooks. The table queues_dead_letter_subscriptions lists the types that have
-- a hook.

-- Queues an inbox message of type `dead_letter:<message type>` for each letter whose type has a dead-letter hook.
--
-- The message id is derived from the letter id and its occurrence number, so each occurrence is queued once. The
-- payload is {dead_letter_id, source, message_id, type, perspective, stream_id, cause, reason, attempts,
-- occurrence_count, generation, failure}. It does not include the failed message's body, which stays in the letter.
--
-- Arguments: p_letters are the letter ids.
-- Returns: the number of messages queued.
-- Locks: only the inserted rows, in letter id order. The caller has locked the letters.
CREATE FUNCTION deadletters_enqueue_hooks(p_letters uuid[]) RETURNS integer LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_queued integer;
BEGIN
    INSERT INTO wh_inbox (message_id, message_type, event_data, metadata, envelope_bytes)
    SELECT deadletters_hook_id(l.dead_letter_id, l.occurrence_count), 'dead_letter:' || l.message_type,
           t.payload, '{}', octet_length(t.payload::text)
      FROM unnest(p_letters) AS p(id)
     CROSS JOIN LATERAL (
           SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p.id LIMIT 1) l
      JOIN queues_dead_letter_subscriptions s ON s.message_type = l.message_type
     CROSS JOIN LATERAL (SELECT jsonb_build_object(
               'dead_letter_id', l.dead_letter_id, 'source', l.source_table,
               -- Without an edit, original_id is the id that a sender has reused. See deadletters_create_letters_wh_inbox.
               'message_id', coalesce(CASE WHEN l.edited_version IS NULL THEN l.original_id END, l.source_id),
               'type', l.message_type, 'perspective', l.perspective_name,
               'stream_id', deadletters_get_own_stream(l.dead_letter_id, l.stream_id),
               'cause', l.cause, 'reason', l.failure_reason, 'attempts', l.attempts_when_dlq,
               'occurrence_count', l.occurrence_count, 'generation', l.generation,
               'failure', deadletters_hook_failure(l.error_text, l.failure_detail)) AS payload) t
     ORDER BY l.dead_letter_id
    ON CONFLICT (message_id) DO NOTHING;
    GET DIAGNOSTICS v_queued = ROW_COUNT;
    RETURN v_queued;
END $$;

-- Returns the `failure` key of a hook's payload: {text, subjects, detail}, or NULL if no error was recorded. `subjects`
-- and `detail` are optional. Takes no locks.
--
-- Other SQL clients can store failures that a handler could not decode. So the text is truncated to 50,000 characters,
-- and a notice replaces p_detail if it exceeds 500,000 bytes, is nested 40 levels deep, or has a number beyond 1e1000.
CREATE FUNCTION deadletters_hook_failure(p_text text, p_detail jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN p_text IS NULL AND p_detail IS NULL THEN NULL
                ELSE CASE
                    WHEN p_detail IS NULL OR jsonb_typeof(p_detail) <> 'object' THEN '{}'
                    WHEN octet_length(p_detail::text) > 500000 OR jsonb_path_exists(p_detail, '$.**{40}')
                      OR jsonb_path_exists(p_detail, '$.** ? (@ > 1e1000 || @ < -1e1000)')
                    THEN '{"detail": {"… detail": "omitted: too large or too deeply nested; see the dead letter"}}'
                    ELSE p_detail
                END || jsonb_build_object('text', left(p_text, 50000)) END
$$;

-- Returns the id of the hook message for an occurrence of a letter.
CREATE FUNCTION deadletters_hook_id(p_letter uuid, p_number integer) RETURNS uuid LANGUAGE sql STABLE AS $$
    SELECT md5('occurrence ' || p_number || ' of ' || p_letter)::uuid
$$;
