-- The event store: appending events and queueing them for perspectives.

-- Returns the stream_id under which a perspective queues an event of the stream p_stream_id.
--
-- A sequential perspective applies all events one at a time, so it queues them in one shared stream with a fixed ID.
-- Any other perspective keeps the event's own stream.
CREATE FUNCTION queues_queue_stream(p_is_sequential boolean, p_stream_id uuid) RETURNS uuid
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN p_is_sequential THEN {{all_streams}} ELSE p_stream_id END
$$;

-- Queues each inserted event for the perspectives that subscribe to its type, in the order of their positions.
--
-- "appended" is the trigger's transition table, which holds the inserted events.
--
-- An event's version is its number in its stream, and its position orders it among the events of all streams.
-- The previous version must already exist: committed, or inserted by the same transaction. If it does not, the trigger
-- rejects the event, because a perspective could apply version 2 first, and then never apply version 1.
--
-- Sequential scans are off because the session caches the plan, which may have been made for an empty event store.
CREATE FUNCTION queues_enqueue_perspective_events() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    v_early record;
    v_event_id uuid;
    v_was_reordered boolean := false;
BEGIN
    -- Find an event that is out of order: its previous version is missing, or has a later position. A missing version
    -- is an error, so that case sorts first.
    -- OFFSET 0 keeps the subquery separate, so that previous_position is looked up only once for each event.
    SELECT e.stream_id, e.version, e.previous_position INTO v_early
      FROM (SELECT a.stream_id, a.version, a.position, (
                   SELECT p.position FROM wh_event_store p
                    WHERE p.stream_id = a.stream_id AND p.version = a.version - 1) AS previous_position
              FROM appended a WHERE a.version > 1 OFFSET 0) e
     WHERE (e.previous_position < e.position) IS NOT TRUE
     ORDER BY e.previous_position NULLS FIRST
     LIMIT 1;
    IF FOUND AND v_early.previous_position IS NULL THEN
        RAISE check_violation USING
            MESSAGE = format('cannot append version %s to stream %s: version %s is missing or not committed',
                             v_early.version, v_early.stream_id, v_early.version - 1),
            HINT = 'Append the events of a stream in order, starting at version 1.';
    ELSIF FOUND THEN
        -- The INSERT listed a stream's versions out of order. Give the events new positions, in version order.
        v_was_reordered := true;
        FOR v_event_id IN SELECT a.event_id FROM appended a ORDER BY a.version, a.position LOOP
            UPDATE wh_event_store e SET position = DEFAULT WHERE e.event_id = v_event_id;
        END LOOP;
    END IF;
    -- Queue the events. "appended" still has the old positions, so reordered events are sorted by version instead.
    INSERT INTO wh_perspective_events (event_work_id, stream_id, perspective_name, event_id, envelope_bytes)
    SELECT gen_random_uuid(), queues_queue_stream(p.is_sequential, e.stream_id), s.perspective_name, e.event_id,
           coalesce(e.envelope_bytes, pg_column_size(e.event_data))
      FROM appended e
      JOIN queues_perspective_subscriptions s ON s.event_type = e.event_type
      LEFT JOIN queues_perspectives p ON p.key = s.perspective_name
     -- A retired perspective is no longer used, and gets no events.
     WHERE p.stage IS DISTINCT FROM 'retired'
     ORDER BY CASE WHEN v_was_reordered THEN e.version END, e.position
    ON CONFLICT (stream_id, perspective_name, event_id) DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER queues_enqueue_perspective_events AFTER INSERT ON wh_event_store
    REFERENCING NEW TABLE AS appended FOR EACH STATEMENT
    WHEN (current_setting('queues.loading', true) IS DISTINCT FROM 'on')  -- Skipped during loaddata.
    EXECUTE FUNCTION queues_enqueue_perspective_events();

-- Appends one event to a stream.
--
-- p_expected: the version that the stream must be at (0 for a new stream), or NULL to skip the check.
-- Returns (result, version):
--   'appended'      the version of the new event
--   'present'       the version of the event that already has this id
--   'conflict'      the stream's current version, which differs from p_expected
--   'other_stream'  0; the id belongs to an event of another stream
-- Locks: waits on the unique index for a concurrent append to the stream, then retries with the next version.
CREATE FUNCTION queues_append_event(
    p_event_id uuid, p_stream_id uuid, p_event_type text, p_event_data jsonb, p_metadata jsonb DEFAULT '{}',
    p_envelope_raw bytea DEFAULT NULL, p_envelope_bytes integer DEFAULT NULL, p_expected integer DEFAULT NULL
) RETURNS TABLE (result text, version integer) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_event wh_event_store;
    v_version integer;
BEGIN
    LOOP
        SELECT * INTO v_event FROM wh_event_store e WHERE e.event_id = p_event_id;
        IF FOUND AND v_event.stream_id = p_stream_id THEN
            RETURN QUERY SELECT 'present', v_event.version;
            RETURN;
        ELSIF FOUND THEN
            RETURN QUERY SELECT 'other_stream', 0;
            RETURN;
        END IF;
        SELECT coalesce(max(e.version), 0) INTO v_version FROM wh_event_store e WHERE e.stream_id = p_stream_id;
        -- If p_expected is NULL, so is the comparison, and the check is skipped.
        IF p_expected <> v_version THEN
            RETURN QUERY SELECT 'conflict', v_version;
            RETURN;
        END IF;
        INSERT INTO wh_event_store (event_id, stream_id, event_type, event_data, metadata, version, envelope_raw,
                                    envelope_bytes)
        VALUES (p_event_id, p_stream_id, p_event_type, p_event_data, p_metadata, v_version + 1, p_envelope_raw,
                p_envelope_bytes)
        ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN QUERY SELECT 'appended', v_version + 1;
            RETURN;
        END IF;
        -- A concurrent append has taken this version or this ID. Start again.
    END LOOP;
END $$;
