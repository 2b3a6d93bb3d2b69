-- Finding the lanes of {{work}} whose messages fail or wait. deadletters/alerts/incidents decides which to report.

-- Returns the messages of a queue that could run next: unordered ones, and the first of each stream that no letter
-- blocks. Of each lane, it reads the p_limit that have been due longest, and the last p_limit that are due by p_until.
-- A retry goes to the back of its lane, so in a backlog only the latter show a failure.
--
-- A handler's own backoff can end after p_until, among any number of scheduled messages. Such messages are found among
-- the p_limit of their lane that began to fail first, and the p_limit that began last. Locks nothing.
CREATE FUNCTION queues_list_next_{{work}}(p_queue text, p_lanes text[], p_now timestamptz, p_until timestamptz, p_limit integer)
RETURNS TABLE (message_id uuid, is_running boolean) LANGUAGE plpgsql STABLE{{planned}} AS $$
BEGIN
    RETURN QUERY
    SELECT ends.id, (ends.lease_expiry > p_now) IS TRUE FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
           -- The placeholder has_unordered is a constant. It saves the scan of a table in which every message has a stream.
           WITH unordered AS NOT MATERIALIZED (
               SELECT w.{{id}} AS id, w.lease_expiry, {{lane}} AS lane, w.scheduled_for, w.position FROM {{work}} w
                WHERE {{has_unordered}} AND w.stream_id IS NULL AND w.processed_at IS NULL
                  AND ({{lane}}, w.scheduled_for) >= (l.name, '-infinity') AND ({{lane}}, w.scheduled_for) <= (l.name, p_until))
           (SELECT * FROM unordered ORDER BY lane, scheduled_for, position LIMIT p_limit)
           UNION
           (SELECT * FROM unordered ORDER BY lane DESC, scheduled_for DESC, position DESC LIMIT p_limit)) ends;

    RETURN QUERY
    WITH streams AS (
        SELECT ends.stream_id FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
               WITH in_lane AS NOT MATERIALIZED (
                   SELECT s.stream_id, s.due_at FROM wh_streams s
                    WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= p_until AND s.version > 0)
               (SELECT * FROM in_lane ORDER BY due_at LIMIT p_limit)
               UNION ALL
               (SELECT * FROM in_lane ORDER BY due_at DESC LIMIT p_limit)) ends
        -- A stream has no lane until a drainer has seen it.
        UNION (SELECT s.stream_id FROM wh_streams s
                WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= p_now AND s.version > 0
                ORDER BY s.lane, s.due_at LIMIT p_limit)
        UNION (SELECT a.stream_id FROM wh_arrivals a WHERE a.queue = p_queue ORDER BY a.id LIMIT p_limit)
    )
    SELECT head.id, (s.lease_expiry > p_now) IS TRUE
      FROM streams n
      LEFT JOIN LATERAL (SELECT * FROM wh_streams s WHERE s.queue = p_queue AND s.stream_id = n.stream_id LIMIT 1) s ON true
     CROSS JOIN LATERAL (
           SELECT w.{{id}} AS id, w.scheduled_for FROM {{work}} w
            WHERE w.stream_id = n.stream_id AND w.processed_at IS NULL{{in_queue}}
              AND w.position <= (SELECT queues_last_runnable_{{work}}(p_queue, n.stream_id, s.held_by))
            ORDER BY w.position LIMIT 1) head
     WHERE head.scheduled_for <= p_until;

    IF '{{work}}' = 'wh_inbox' THEN  -- Only its handlers can set a backoff.
        RETURN QUERY
        SELECT ends.id, false FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
               -- "cycle > 0" is always true. It selects the partial index of the retrying messages.
               WITH retrying AS NOT MATERIALIZED (
                   SELECT w.{{id}} AS id, w.failing_since, w.backoff_since, w.scheduled_for FROM {{work}} w
                    WHERE {{lane}} = l.name AND w.failing_since IS NOT NULL AND w.processed_at IS NULL AND w.cycle > 0)
               (SELECT * FROM retrying ORDER BY failing_since LIMIT p_limit)
               UNION
               (SELECT * FROM retrying ORDER BY failing_since DESC LIMIT p_limit)) ends
         WHERE ends.backoff_since IS NOT NULL AND ends.scheduled_for > p_until;
    END IF;
END $$;

-- Sums up the messages of queues_list_next_{{work}} by lane and state, and by error if they are failing. Scheduled
-- messages are left out. So are recovered ones that are not running, because their letters tell what becomes of them.
--
-- p_skipped: lanes to leave out.
-- state: 'unreachable' if the destination's circuit has seen it fail, 'failing', 'running' or 'waiting'.
-- message_id: the oldest of the messages. since: when it began to fail, if the log tells, or when the first became due.
-- due_at: when the first can run, or NULL if one is running. last_due_at: the same, but for the last if they are failing.
-- That time shows how recent the last attempt was, so a message in its handler's own backoff gives its last failure.
-- failed_ids: the first and the last p_id_limit of the messages that are unreachable, or began to fail by p_failed_by.
-- Locks nothing.
CREATE FUNCTION queues_inspect_lanes_{{work}}(
    p_queue text, p_skipped text[], p_now timestamptz, p_until timestamptz, p_limit integer,
    p_failed_by timestamptz, p_id_limit integer
) RETURNS TABLE (
    lane text, state text, message_id uuid, since timestamptz, due_at timestamptz, last_due_at timestamptz, failed_ids uuid[]
) LANGUAGE plpgsql STABLE{{planned}} AS $$
#variable_conflict use_column
DECLARE
    v_lanes text[] := ARRAY(SELECT queues_list_lanes_{{work}}(p_queue, '', p_limit) EXCEPT SELECT unnest(p_skipped));
BEGIN
    -- These conditions only save time. Without those on the queue, a new stream of any queue would run the query below.
    IF v_lanes = '{}' AND NOT EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue) AND NOT EXISTS (
        SELECT FROM wh_streams s WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= p_now AND s.version > 0
    ) THEN
        RETURN;  -- The usual case. Planning the query would take longer than the rest of the check.
    END IF;
    RETURN QUERY
    WITH messages AS MATERIALIZED (  -- Otherwise the grouping would sort whole tracebacks.
        SELECT n.*, w.position, w.cycle, w.scheduled_for, w.failure_reason, w.failing_since, w.backoff_since, {{lane}}::text AS lane,
               split_part(substr(w.error, 1, 200), ':', 1) AS error_class,  -- A stored error begins with its class.
               greatest(w.scheduled_for, CASE WHEN c.state <> 'closed' THEN c.retry_at END) AS due_at,
               CASE WHEN w.dead_letter_id IS NOT NULL THEN CASE WHEN n.is_running THEN 'running' END
                    WHEN c.failures > 0 AND (w.releases > 0 OR c.state <> 'closed' AND w.scheduled_for <= p_now)
                        THEN 'unreachable'
                    -- A slow retry after a single failure is running.
                    WHEN w.failing_since IS NOT NULL AND w.attempts - w.delays - w.releases > n.is_running::integer THEN 'failing'
                    WHEN n.is_running THEN 'running'
                    WHEN w.scheduled_for <= p_now THEN 'waiting' END AS state
          FROM queues_list_next_{{work}}(p_queue, v_lanes, p_now, p_until, p_limit) n
         CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = n.message_id LIMIT 1) w
          LEFT JOIN queues_circuits c ON '{{work}}' = 'wh_outbox' AND c.name = {{lane}}
    ), kinds AS (
        SELECT m.lane, m.state, CASE WHEN m.state = 'failing' THEN m.failure_reason END AS failure_reason,
               (array_agg(m.message_id ORDER BY m.position))[1] AS message_id, (array_agg(m.cycle ORDER BY m.position))[1] AS cycle,
               min(m.scheduled_for) AS scheduled_for, CASE WHEN NOT bool_or(m.is_running) THEN min(m.due_at) END AS due_at,
               CASE WHEN m.state = 'failing' THEN max(coalesce(m.backoff_since, m.due_at)) ELSE min(m.due_at) END AS last_due_at,
               array_agg(m.message_id ORDER BY m.position)
                   FILTER (WHERE m.state = 'unreachable' OR m.state = 'failing' AND m.failing_since <= p_failed_by) AS failed_ids
          FROM messages m
         WHERE m.state IS NOT NULL AND m.lane <> ALL (p_skipped)
         GROUP BY 1, 2, 3, CASE WHEN m.state = 'failing' THEN m.error_class END
    )
    SELECT k.lane, k.state, k.message_id,
           least(queues_get_failing_since('{{work}}', k.message_id, k.cycle), k.scheduled_for, p_now), k.due_at, k.last_due_at,
           coalesce(k.failed_ids[:p_id_limit] || k.failed_ids[cardinality(k.failed_ids) - p_id_limit + 1:], '{}')
      FROM kinds k ORDER BY 1, 4;
END $$;
