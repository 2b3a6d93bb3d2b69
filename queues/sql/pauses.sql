-- Makes streams due that were deferred by a pause or an open circuit.
--
-- p_queues: queue names in wh_streams. p_until: the latest due time to reset; NULL means 30 seconds from now.
-- p_limit: the maximum number of streams. Returns the number of streams updated.
-- Locks: stream rows in key order, skipping locked ones.
CREATE FUNCTION queues_recheck_streams(
    p_queues text[], p_until timestamptz, p_limit integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_streams integer;
BEGIN
    UPDATE wh_streams s SET due_at = p_now
      FROM (SELECT p.queue, p.stream_id FROM wh_streams p
             WHERE p.queue = ANY (p_queues) AND p.version > 0 AND p.due_at > p_now
               AND p.due_at <= coalesce(p_until, p_now + interval '30 seconds') AND p.held_by IS NULL
             ORDER BY p.queue, p.stream_id
             LIMIT p_limit
               FOR UPDATE SKIP LOCKED) postponed
     WHERE s.queue = postponed.queue AND s.stream_id = postponed.stream_id;
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    RETURN v_streams;
END $$;
