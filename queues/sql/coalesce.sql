-- The SQL behind the handler option `coalesce`, with which one run serves a burst of equal messages.

-- Returns the headers in a message's metadata, without those whose lower-case name matches p_ignored.
CREATE FUNCTION queues_compared_headers(p_metadata jsonb, p_ignored text) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN jsonb_typeof(p_metadata -> 'headers') = 'object'  -- An SQL client can store any JSON value.
                THEN (SELECT jsonb_object_agg(key, value) FROM jsonb_each(p_metadata -> 'headers') WHERE lower(key) !~ p_ignored)
                ELSE p_metadata -> 'headers' END
$$;

-- Returns the runs of beat entries that an inbox message stands for, or NULL. The function is volatile, so that it sees
-- the changes that queues_coalesce has made in the same statement.
CREATE FUNCTION queues_get_runs(p_message uuid) RETURNS jsonb LANGUAGE plpgsql VOLATILE{{by_key}} AS $$
BEGIN
    RETURN (SELECT w.metadata -> 'schedules' FROM wh_inbox w WHERE w.message_id = p_message);
END $$;

-- Deletes the messages directly behind p_message in its stream that have the same type, payload, unset fields and
-- headers. Returns their number, which is 0 if the stream is no longer leased with p_token.
--
-- A message that is not due yet is deleted only if it was sent with no longer a delay than p_message. So a debounced
-- burst is merged, but a message for tomorrow still runs tomorrow.
--
-- p_message takes over the newest run of each beat entry among them, so that its outcome counts for all those entries.
--
-- The caller must commit before it calls the handler of p_message. Each deleted message has been committed by then, so
-- the handler sees the data of its sender. A message that commits later stays, and gets a later run.
--
-- The loop ends at the first message that has been attempted or is a recovery, that an operator or a dead letter holds
-- back, or that another transaction has locked, such as cancel(). Skipping it would change the stream's order.
--
-- p_limit: the most messages to delete.
-- p_ignored_headers: see queues_compared_headers.
-- p_is_logged: add a 'superseded' entry to the delivery log for each. The delete trigger counts them as removed.
-- Locks: the stream (shared), so that no other drainer can take it over, then messages. It never waits for a message.
CREATE FUNCTION queues_coalesce(
    p_token uuid, p_message uuid, p_limit integer, p_ignored_headers text, p_is_logged boolean, p_instance uuid,
    p_generation text
) RETURNS integer LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_first wh_inbox;
    v_headers jsonb;
    v_blocking_letter uuid;
    v_candidate uuid;
    v_superseded uuid[] := '{}';
    v_runs jsonb;
BEGIN
    SELECT * INTO v_first FROM wh_inbox w WHERE w.message_id = p_message;
    SELECT s.held_by INTO v_blocking_letter FROM wh_streams s
     WHERE s.queue = 'wh_inbox' AND s.stream_id = v_first.stream_id AND (s.lease_token = p_token) IS TRUE
       FOR SHARE;
    IF NOT FOUND THEN
        RETURN 0;
    END IF;

    v_headers := queues_compared_headers(v_first.metadata, p_ignored_headers);
    FOR v_candidate IN
        SELECT w.message_id FROM wh_inbox w
         WHERE w.stream_id = v_first.stream_id AND w.processed_at IS NULL AND w.position > v_first.position
           AND w.position <= (SELECT queues_last_runnable_wh_inbox('wh_inbox', v_first.stream_id, v_blocking_letter))
         ORDER BY w.position LIMIT p_limit
    LOOP
        PERFORM FROM wh_inbox w
          WHERE w.message_id = v_candidate
            -- IS TRUE hides these conditions from the other indexes, so that the planner must use the primary key.
            AND (w.message_type = v_first.message_type AND w.event_data = v_first.event_data
                 -- If jsonb cannot hold a payload exactly, event_data is only a placeholder.
                 AND w.envelope_raw IS NOT DISTINCT FROM v_first.envelope_raw
                 AND w.metadata -> 'unset' IS NOT DISTINCT FROM v_first.metadata -> 'unset'
                 AND w.scope IS NOT DISTINCT FROM v_first.scope
                 AND queues_compared_headers(w.metadata, p_ignored_headers) IS NOT DISTINCT FROM v_headers
                 AND (w.scheduled_for <= clock_timestamp() OR w.metadata -> 'delay_seconds' <= v_first.metadata -> 'delay_seconds')
                 AND w.attempts = 0 AND w.dead_letter_id IS NULL AND w.scheduled_for < queues_never()) IS TRUE
            FOR UPDATE SKIP LOCKED;
        EXIT WHEN NOT FOUND;
        v_superseded := v_superseded || v_candidate;
    END LOOP;
    IF cardinality(v_superseded) = 0 THEN
        RETURN 0;
    END IF;

    WITH deleted AS (
        DELETE FROM wh_inbox w WHERE w.message_id = ANY (v_superseded) RETURNING w.metadata -> 'schedules' AS runs
    )
    SELECT jsonb_agg(runs) FILTER (WHERE runs IS NOT NULL) INTO v_runs FROM deleted;
    IF v_runs IS NOT NULL AND jsonb_typeof(v_first.metadata) = 'object' THEN
        -- Each sent_at is in UTC and has the same length, so its text sorts as the time does.
        UPDATE wh_inbox w SET metadata = w.metadata || jsonb_build_object('schedules', ARRAY(
               SELECT DISTINCT ON (run - 'sent_at') run
                 FROM jsonb_path_query(v_runs || jsonb_build_array(w.metadata -> 'schedules'),
                                       '$[*][*] ? (@.type() == "object")') AS run
                ORDER BY run - 'sent_at', (run ->> 'sent_at') COLLATE "C" DESC))
         WHERE w.message_id = p_message;
    END IF;
    IF p_is_logged THEN
        PERFORM queues_append_delivery_log(jsonb_agg(entry))
           FROM (SELECT 'wh_inbox' AS source, id AS message_id, v_first.message_type AS message_type, 0 AS attempt,
                        'superseded' AS outcome, p_instance AS worker, p_generation AS generation
                   FROM unnest(v_superseded) AS id) entry;
    END IF;
    RETURN cardinality(v_superseded);
END $$;
