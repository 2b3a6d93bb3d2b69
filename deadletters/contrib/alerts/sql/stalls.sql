-- Finding the lanes of {{work}} whose messages fail or wait for a worker. incidents/lanes.py decides which lanes
-- to report.
--
-- A queue can have millions of messages, so the first function takes a sample, and the second summarizes that sample.
-- docs/sql.md explains the terms, the placeholders and the planner workarounds, such as "version > 0".

-- Returns a sample of the messages that could run next: messages without a stream, and the first runnable message of
-- each stream. Locks nothing.
--
-- Of a lane's messages that are due by p_until, the sample has the p_limit that are due first and the p_limit that are
-- due last. The last ones matter because a retry goes to the back of its lane. In a backlog, only they show failures.
--
-- p_until: the latest time at which a retry with the default backoff can be due.
-- is_running: the message, or its stream, has a lease that has not expired.
CREATE FUNCTION queues_list_next_{{work}}(p_queue text, p_lanes text[], p_now timestamptz, p_until timestamptz, p_limit integer)
RETURNS TABLE (message_id uuid, is_running boolean) LANGUAGE plpgsql STABLE{{planned}} AS $$
BEGIN
    -- Part 1: messages without a stream.
    RETURN QUERY
    SELECT ends.id, (ends.lease_expiry > p_now) IS TRUE FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
           -- The placeholder has_unordered is false for a table in which every message has a stream.
           WITH unordered AS NOT MATERIALIZED (
               SELECT w.{{id}} AS id, w.lease_expiry, {{lane}} AS lane, w.scheduled_for, w.position FROM {{work}} w
                WHERE {{has_unordered}} AND w.stream_id IS NULL AND w.processed_at IS NULL
                  AND ({{lane}}, w.scheduled_for) >= (l.name, '-infinity') AND ({{lane}}, w.scheduled_for) <= (l.name, p_until))
           (SELECT * FROM unordered ORDER BY lane, scheduled_for, position LIMIT p_limit)
           UNION
           (SELECT * FROM unordered ORDER BY lane DESC, scheduled_for DESC, position DESC LIMIT p_limit)) ends;

    -- Part 2: the first runnable message of each stream. The streams are sampled in the same way.
    RETURN QUERY
    WITH streams AS (
        SELECT ends.stream_id FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
               WITH in_lane AS NOT MATERIALIZED (
                   SELECT s.stream_id, s.due_at FROM wh_streams s
                    WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= p_until AND s.version > 0)
               (SELECT * FROM in_lane ORDER BY due_at LIMIT p_limit)
               UNION ALL
               (SELECT * FROM in_lane ORDER BY due_at DESC LIMIT p_limit)) ends
        -- Add the streams that no drainer has seen yet. Such a stream has no lane, or is only in wh_arrivals.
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
              -- Leave out the messages that wait behind a dead letter (held_by).
              AND w.position <= (SELECT queues_last_runnable_{{work}}(p_queue, n.stream_id, s.held_by))
            ORDER BY w.position LIMIT 1) head
     WHERE head.scheduled_for <= p_until;

    -- Part 3: retries that are due after p_until, because their handler sets its own backoff. Only inbox handlers can.
    -- A sample by due time could miss them among the many messages that are merely scheduled for later. So this sample
    -- is by failing_since: in each lane, the p_limit that began to fail first, and the p_limit that began last.
    IF '{{work}}' = 'wh_inbox' THEN
        RETURN QUERY
        SELECT ends.id, false FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
               -- "cycle > 0" is always true. It selects the partial index of the retrying messages.
               WITH retrying AS NOT MATERIALIZED (
                   SELECT w.{{id}} AS id, w.failing_since, w.backoff_since, w.scheduled_for FROM {{work}} w
                    WHERE {{lane}} = l.name AND w.failing_since IS NOT NULL AND w.processed_at IS NULL AND w.cycle > 0)
               (SELECT * FROM retrying ORDER BY failing_since LIMIT p_limit)
               UNION
               (SELECT * FROM retrying ORDER BY failing_since DESC LIMIT p_limit)) ends
         -- backoff_since is set only if the handler has its own backoff. Parts 1 and 2 cover the earlier due times.
         WHERE ends.backoff_since IS NOT NULL AND ends.scheduled_for > p_until;
    END IF;
END $$;

-- Summarizes the sample of queues_list_next_{{work}}. Returns one row for each lane and state. Failing messages are
-- further grouped by their failure reason and error class. Locks nothing.
--
-- Messages that are merely scheduled for later are left out. A message that was recovered from a dead letter is
-- included only while it runs, because its letter already tracks it.
--
-- Arguments:
--   p_skipped         Lanes to leave out.
--   p_until, p_limit  The bounds of the sample. p_limit also limits the number of lanes.
--   p_failed_by       A failing message is listed in failed_ids only if it began to fail by this time.
--   p_id_limit        Limits failed_ids. With 50, it has the group's 50 oldest and 50 newest failed messages.
--
-- Columns, for each group of messages:
--   state        'unreachable' (the destination's circuit breaker has recorded failures), 'failing', 'running' or
--                'waiting' (due, but not claimed).
--   message_id   The oldest message.
--   since        The earliest of three times: when the oldest message began to fail (from the delivery log), the
--                group's first scheduled_for, and p_now.
--   due_at       When the first message can run, or NULL if one is running.
--   last_due_at  For a failing group, an estimate of when a worker last attempted one of its messages. For any other
--                group, the earliest due time.
--   failed_ids   The IDs of unreachable or failing messages, by position. The two ends may overlap.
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
    -- Return early if this queue has no lanes to inspect and no new streams. A new stream has only a row in
    -- wh_arrivals, or has no lane yet.
    IF v_lanes = '{}' AND NOT EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue) AND NOT EXISTS (
        SELECT FROM wh_streams s WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= p_now AND s.version > 0
    ) THEN
        RETURN;  -- The usual case. Planning the query would take longer than the rest of the check.
    END IF;
    RETURN QUERY
    WITH messages AS MATERIALIZED (  -- Otherwise the grouping would sort whole tracebacks.
        SELECT n.*, w.position, w.cycle, w.scheduled_for, w.failure_reason, w.failing_since, w.backoff_since, {{lane}}::text AS lane,
               split_part(substr(w.error, 1, 200), ':', 1) AS error_class,  -- A stored error begins with its class.
               -- While its destination's circuit breaker (c) is not closed, a message also waits for retry_at.
               greatest(w.scheduled_for, CASE WHEN c.state <> 'closed' THEN c.retry_at END) AS due_at,
               -- The message's state, or NULL to leave it out. A recovered message counts only while it runs.
               CASE WHEN w.dead_letter_id IS NOT NULL THEN CASE WHEN n.is_running THEN 'running' END
                    -- The destination is failing, and this message is affected. Either it has had an attempt that was
                    -- not its own fault (releases), or it is due and waits for the circuit to close.
                    WHEN c.failures > 0 AND (w.releases > 0 OR c.state <> 'closed' AND w.scheduled_for <= p_now)
                        THEN 'unreachable'
                    -- attempts - delays - releases is the number of failed attempts. A waiting message is 'failing'
                    -- after one. A running message needs two, so that its first retry still counts as 'running'.
                    WHEN w.failing_since IS NOT NULL AND w.attempts - w.delays - w.releases > n.is_running::integer THEN 'failing'
                    WHEN n.is_running THEN 'running'
                    WHEN w.scheduled_for <= p_now THEN 'waiting' END AS state
          FROM queues_list_next_{{work}}(p_queue, v_lanes, p_now, p_until, p_limit) n
         CROSS JOIN LATERAL (SELECT * FROM {{work}} w WHERE w.{{id}} = n.message_id LIMIT 1) w
          LEFT JOIN queues_circuits c ON '{{work}}' = 'wh_outbox' AND c.name = {{lane}}
    ), kinds AS (  -- One row for each lane and state, and for failing messages also for each reason and error class.
        SELECT m.lane, m.state, CASE WHEN m.state = 'failing' THEN m.failure_reason END AS failure_reason,
               (array_agg(m.message_id ORDER BY m.position))[1] AS message_id, (array_agg(m.cycle ORDER BY m.position))[1] AS cycle,
               min(m.scheduled_for) AS scheduled_for, CASE WHEN NOT bool_or(m.is_running) THEN min(m.due_at) END AS due_at,
               -- The default backoff is short, so a retry's due time is close to its last attempt. A handler's own
               -- backoff can last hours, so use the time of the last failure (backoff_since) where it is set.
               CASE WHEN m.state = 'failing' THEN max(coalesce(m.backoff_since, m.due_at)) ELSE min(m.due_at) END AS last_due_at,
               array_agg(m.message_id ORDER BY m.position)
                   FILTER (WHERE m.state = 'unreachable' OR m.state = 'failing' AND m.failing_since <= p_failed_by) AS failed_ids
          FROM messages m
         -- p_skipped is applied again, because the sample includes new streams of any lane.
         WHERE m.state IS NOT NULL AND m.lane <> ALL (p_skipped)
         GROUP BY 1, 2, 3, CASE WHEN m.state = 'failing' THEN m.error_class END
    )
    SELECT k.lane, k.state, k.message_id,
           least(queues_get_failing_since('{{work}}', k.message_id, k.cycle), k.scheduled_for, p_now), k.due_at, k.last_due_at,
           coalesce(k.failed_ids[:p_id_limit] || k.failed_ids[cardinality(k.failed_ids) - p_id_limit + 1:], '{}')
      FROM kinds k ORDER BY 1, 4;
END $$;
