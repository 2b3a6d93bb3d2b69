-- Counts the messages of {{work}} by state. Scans the whole table, and takes no row locks.
--
-- Each message has the first of these states that applies:
--   processed  A drainer from another library has marked it as processed, instead of deleting it.
--   stopped    An operator has stopped it, which sets its due time to queues_never().
--   in_flight  A drainer has leased it. Of a leased stream, only the next message counts.
--   retrying   An attempt has failed.
--   blocked    It waits behind a dead letter of its stream.
--   delayed    It is due in the future, or behind a message of its stream that is.
--   waiting    It is due.
--
-- oldest is the earliest due time of the waiting or retrying messages that are already due, or NULL if there are none.
CREATE FUNCTION queues_count_{{work}}(p_now timestamptz DEFAULT statement_timestamp()) RETURNS TABLE (
    waiting bigint, retrying bigint, delayed bigint, blocked bigint, stopped bigint, in_flight bigint, processed bigint,
    oldest timestamptz
) LANGUAGE sql STABLE AS $$
    -- The alias p_queue is the name that the placeholder in_queue refers to.
    WITH streams AS MATERIALIZED (
        SELECT p_queue, found.stream_id,
               CASE WHEN s.held_by IS NOT NULL THEN queues_blocked_after_{{work}}(p_queue, found.stream_id) END AS blocked_after,
               CASE WHEN found.is_postponed THEN queues_delayed_after_{{work}}(p_queue, found.stream_id, p_now) END AS delayed_after
          FROM (SELECT {{queue}} AS p_queue, w.stream_id, max(w.scheduled_for) > p_now AS is_postponed
                  FROM {{work}} w WHERE w.stream_id IS NOT NULL GROUP BY 1, 2) found
          LEFT JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = found.stream_id
    ), leased AS (
        SELECT s.queue AS p_queue, s.stream_id FROM wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = '{{work}}'
    ), heads AS (
        -- The next message of each leased stream, unless it waits behind a dead letter.
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.{{id}} AS id, w.position FROM {{work}} w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL{{in_queue}}
                ORDER BY w.position LIMIT 1) h
         WHERE (h.position > queues_blocked_after_{{work}}(p_queue, l.stream_id)) IS NOT TRUE
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'retrying'),
           count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'blocked'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind IN ('waiting', 'retrying') AND r.scheduled_for <= p_now)
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.scheduled_for >= queues_never() THEN 'stopped'
                       -- It has its own lease, or it is the next message of a leased stream and is due.
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.failing_since IS NOT NULL THEN 'retrying'
                       WHEN w.position > s.blocked_after THEN 'blocked'
                       WHEN w.scheduled_for > p_now OR w.position > s.delayed_after THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM {{work}} w
              LEFT JOIN streams s ON s.p_queue = {{queue}} AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.{{id}}) r
$$;
