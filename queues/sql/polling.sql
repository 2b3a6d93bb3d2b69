-- The periodic poll, which finds out whether {{work}} has due messages, so that a worker must be woken.

-- Returns the lanes of a queue from which a drainer could claim now.
--
-- is_overdue: the lane has work that has been due for at least p_grace.
-- A row whose lane is NULL means that streams have new messages, and that no drainer has looked up their lane yet.
--
-- Paused lanes and destinations with an open circuit breaker are left out. These filters must never be stricter than
-- those of queues_claim_limit_{{work}}, or polls would miss messages that can run.
-- Locks: those of queues_pause_if_restored.
CREATE FUNCTION queues_waiting_lanes_{{work}}(p_queue text, p_grace interval)
RETURNS TABLE (lane text, is_overdue boolean) LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    -- '' starts at the first lane. 100000 is only a bound on the work: any further lanes are not polled.
    v_lanes text[] := ARRAY(
        SELECT l.name FROM queues_list_lanes_{{work}}(p_queue, '', 100000) AS l(name)
         WHERE NOT EXISTS (SELECT FROM queues_list_pauses('{{work}}', l.name, v_now))
           AND NOT EXISTS (
               SELECT FROM queues_circuits c
                WHERE '{{work}}' = 'wh_outbox' AND c.name = l.name AND c.state <> 'closed' AND c.retry_at > v_now));
BEGIN
    PERFORM queues_pause_if_restored();  -- Otherwise an idle queue would be paused only at its next message.
    RETURN QUERY
    SELECT DISTINCT due.lane, EXISTS (SELECT FROM queues_due_lanes_{{work}}(p_queue, ARRAY[due.lane], p_grace))
      FROM queues_due_lanes_{{work}}(p_queue, v_lanes, interval '0') due
    UNION ALL
    -- wh_arrivals announces new messages of streams. "version > 0" is always true, and enables a partial index.
    SELECT NULL, false
     WHERE EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue)
        OR EXISTS (
           SELECT FROM wh_streams s
            WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0
              AND s.lease_token IS NULL);
END $$;
