-- Handle the letters of perspectives. Such a letter stands for an event that the perspective has not applied.
--
-- Two triggers record those events in queues_dead_events (queues.models.DeadEvent). They ignore a perspective name of
-- more than 200 characters, which comes from another system and has no queue. The first trigger is off while a fixture
-- is loaded, which sets `deadletters.counted`.
--
-- The other functions find a letter's event and stream, and move letters when a perspective's events are reordered.

-- Trigger: when a perspective's letter is created or fails again, records that the perspective lacks the letter's
-- event.
CREATE FUNCTION deadletters_record_dead_event() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO queues_dead_events (perspective_name, event_id)
    SELECT NEW.perspective_name, e.event_id FROM wh_event_store e WHERE e.event_id = deadletters_get_event_id(NEW)
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_record_dead_event AFTER INSERT OR UPDATE OF occurrence_count ON wh_dead_letters FOR EACH ROW
    WHEN (length(NEW.perspective_name) <= 200 AND NEW.source_table = 'wh_perspective_events'
          AND NEW.recovery_status <> {{RecoveryStatus.RECOVERED}}
          AND current_setting('deadletters.counted', true) IS DISTINCT FROM 'on')  -- Skipped during loaddata.
    EXECUTE FUNCTION deadletters_record_dead_event();

-- Trigger: when a perspective's letter is given up, records that the perspective lacks the letter's event.
--
-- The row in queues_dead_events usually exists already. But retiring a perspective deletes its rows, and an operator
-- can later reopen the letter and give it up again. This trigger then restores the row.
--
-- No row is added if the perspective is back in use, and has since queued the event (is_queued) or has applied the
-- event's stream up to that event or beyond it (is_passed).
CREATE FUNCTION deadletters_record_given_up_event() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO queues_dead_events (perspective_name, event_id)
    SELECT NEW.perspective_name, e.event_id FROM wh_event_store e
     CROSS JOIN LATERAL queues_list_events(NEW.perspective_name, e.event_type, e.position - 1, e.position, 1) facts
     WHERE e.event_id = deadletters_get_event_id(NEW) AND NOT (facts.is_queued OR facts.is_passed)
        ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_record_given_up_event AFTER UPDATE OF recovery_status ON wh_dead_letters FOR EACH ROW
    WHEN (length(NEW.perspective_name) <= 200 AND NEW.source_table = 'wh_perspective_events'
          AND NEW.recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}} AND OLD.recovery_status <> NEW.recovery_status)
    EXECUTE FUNCTION deadletters_record_given_up_event();

-- Returns the ID of a letter's event, or NULL if another system has written the letter without a valid one.
CREATE FUNCTION deadletters_get_event_id(p_letter wh_dead_letters) RETURNS uuid LANGUAGE sql IMMUTABLE AS $$
    SELECT substring(coalesce(p_letter.source_row ->> 'event_id', p_letter.envelope ->> 'event_id')
                     FROM '(?i)^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$')::uuid
$$;

-- Returns the id of the stream to which a letter's message was originally sent. Takes no locks.
--
-- p_letter, p_stream: the letter's id and stream_id. The result is normally p_stream. However, a sequential perspective
--     keeps all events in one order, by queueing them under the one stream id ALL_STREAMS. For its letters, the real
--     stream is read from the event store.
CREATE FUNCTION deadletters_get_own_stream(p_letter uuid, p_stream uuid) RETURNS uuid LANGUAGE plpgsql STABLE AS $$
BEGIN
    -- queues_queue_stream(true, ...) returns ALL_STREAMS.
    IF p_stream IS DISTINCT FROM queues_queue_stream(true, p_stream) THEN
        RETURN p_stream;
    END IF;
    RETURN coalesce((SELECT e.stream_id FROM wh_event_store e WHERE e.event_id = (
        SELECT deadletters_get_event_id(l) FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter)), p_stream);
END $$;

-- Repositions up to p_limit unrecovered letters of the perspective p_key in its queue, along with their stream blocks.
--
-- This is a step of a catch-up. A letter's event must run in order with the catch-up's events, so the letter gets the
-- stream and the position that the catch-up would have given its event. queues_reorder_events does the same for the
-- events that are still queued.
--
-- Returns true if more letters may remain.
-- Locks: the letters in id order, then their streams. The caller has locked the perspective.
CREATE FUNCTION deadletters_reorder_events(p_key text, p_limit integer) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_places jsonb;
    v_ids uuid[];
    v_old_blocks jsonb;
    v_new_blocks jsonb;
BEGIN
    -- 1. Find the letters that are not yet in their place. v_places maps each letter's id to its new stream and
    --    position.
    SELECT jsonb_object_agg(m.dead_letter_id, m.place), array_agg(m.dead_letter_id) INTO v_places, v_ids FROM (
        SELECT l.dead_letter_id, e.place
          FROM wh_dead_letters l
          JOIN queues_perspectives p ON p.key = p_key
         CROSS JOIN LATERAL (
               SELECT jsonb_build_object('stream_id', queues_queue_stream(p.is_sequential, e.stream_id),
                                         'position', queues_catch_up_position(e.position)) AS place
                 FROM wh_event_store e
                -- end_position is the last event that the catch-up covers. Later events keep their place.
                WHERE e.event_id = deadletters_get_event_id(l) AND e.position <= p.end_position LIMIT 1) e
         WHERE l.source_table = 'wh_perspective_events' AND l.perspective_name = p_key
           AND left(l.perspective_name, 200) = p_key  -- Matches the index.
           -- A letter is already in its place if its snapshot (source_row) has the new stream and position.
           AND l.recovery_status <> {{RecoveryStatus.RECOVERED}} AND (l.source_row @> e.place) IS NOT TRUE
         LIMIT p_limit) m;
    IF v_ids IS NULL THEN
        RETURN false;
    END IF;

    -- 2. Move the letters.
    PERFORM FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) ORDER BY l.dead_letter_id FOR UPDATE;
    UPDATE wh_dead_letters l
       SET stream_id = (v_places -> l.dead_letter_id::text ->> 'stream_id')::uuid,
           source_row = coalesce(l.source_row, '{}') || (v_places -> l.dead_letter_id::text)
     WHERE l.dead_letter_id = ANY (v_ids);

    -- 3. Replace each of their stream blocks with a block at the new place.
    SELECT jsonb_agg(b), jsonb_agg(to_jsonb(b) || (v_places -> b.held_by::text)) INTO v_old_blocks, v_new_blocks
      FROM (SELECT queue, stream_id, dead_letter_id AS held_by FROM queues_stream_blocks
             WHERE dead_letter_id = ANY (v_ids)) b;
    PERFORM queues_unblock_streams(v_old_blocks);
    PERFORM queues_block_streams(v_new_blocks, p_revoke => true);
    RETURN cardinality(v_ids) = p_limit;
END $$;
