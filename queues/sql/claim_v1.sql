-- Lanes of {{work}} that cannot be claimed from, and until when that need not be asked again.
CREATE FUNCTION blocked_{{work}}(p_now timestamptz) RETURNS TABLE (lane text, until timestamptz)
LANGUAGE sql STABLE AS $$
    SELECT p.value, least(p.until, p_now + interval '30 seconds')
      FROM source_pauses p
     WHERE p.source = '{{work}}' AND p.kind <> 'source' AND (p.until IS NULL OR p.until > p_now)
    UNION ALL
    SELECT d.name, greatest(d.retry_at, p_now + interval '1 second')
      FROM destination_circuits d
     WHERE '{{work}}' = 'wh_outbox' AND d.state <> 'closed'
$$;

-- Says whether a row without a stream is due in a lane.
--
-- A lane is a range of one index, compared and ordered by all its columns, so that no other index fits: one by due
-- time alone would be read through the rows of every other lane.
CREATE FUNCTION is_lane_due_{{work}}(p_lane text, p_now timestamptz DEFAULT clock_timestamp()) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT coalesce((
        SELECT true FROM {{work}} w
         WHERE w.stream_id IS NULL AND w.processed_at IS NULL
           AND ({{lane}}, w.scheduled_for) >= (p_lane, '-infinity') AND ({{lane}}, w.scheduled_for) <= (p_lane, p_now)
         ORDER BY {{lane}}, w.scheduled_for, w.position LIMIT 1), false)
$$;

-- Lanes in which rows without a stream wait, in order from p_after on (NULL = the first), p_limit at most; `is_due`:
-- one of the rows is. One step in the index for each lane, however many rows wait in it.
CREATE FUNCTION due_lanes_{{work}}(p_after text, p_limit integer, p_now timestamptz DEFAULT clock_timestamp())
RETURNS TABLE (lane text, is_due boolean) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE lanes AS (
        (SELECT {{lane}}::text AS lane, 1 AS number FROM {{work}} w
          WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND {{lane}} >= coalesce(p_after, '')
          ORDER BY {{lane}} LIMIT 1)
        UNION ALL
        SELECT n.lane, l.number + 1 FROM lanes l CROSS JOIN LATERAL (
               SELECT {{lane}}::text AS lane FROM {{work}} w
                WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND {{lane}} > l.lane
                ORDER BY {{lane}} LIMIT 1) n
         WHERE l.number < p_limit
    )
    SELECT l.lane, is_lane_due_{{work}}(l.lane, p_now)
      FROM lanes l
     ORDER BY l.lane
$$;

-- Lets go of streams held under p_token: an empty one is deleted, another is due when its first row is, and a held
-- one when the row of the letter that holds it is. One whose first row may not run now (paused, a circuit, for
-- another build) is looked at again after a while, lest it crowd the others out of each claim.
-- Locks: stream rows in stream_id order. The rows are read after the lock, by a second snapshot.
CREATE FUNCTION release_streams_{{work}}(p_queue text, p_token uuid, p_streams uuid[]) RETURNS void
LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_held uuid[];
BEGIN
    IF cardinality(p_streams) = 0 THEN
        RETURN;
    END IF;
    SELECT array_agg(h.stream_id) INTO v_held FROM (
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id FOR UPDATE
    ) h;
    IF v_held IS NULL THEN
        RETURN;
    END IF;
    WITH blocked AS MATERIALIZED (
        SELECT b.lane, max(b.until) AS until FROM blocked_{{work}}(clock_timestamp()) b GROUP BY b.lane
    ), heads AS (
        SELECT s.stream_id, s.version, s.held_by, greatest(
               h.scheduled_for, b.until,
               CASE WHEN h.only_generation IS NOT NULL THEN clock_timestamp() + interval '5 seconds' END) AS due_at
          FROM wh_streams s
          LEFT JOIN LATERAL (
               (SELECT w.scheduled_for, w.only_generation, {{lane}} AS lane FROM {{work}} w
                 WHERE s.held_by IS NULL AND w.stream_id = s.stream_id AND w.processed_at IS NULL{{in_queue}}
                 ORDER BY w.position LIMIT 1)
               UNION ALL
               (SELECT w.scheduled_for, w.only_generation, {{lane}} FROM {{work}} w
                 WHERE w.dead_letter_id = s.held_by AND w.stream_id = s.stream_id AND w.processed_at IS NULL{{in_queue}}
                 LIMIT 1)) h ON true
          LEFT JOIN blocked b ON b.lane = h.lane
         WHERE s.queue = p_queue AND s.stream_id = ANY (v_held)
    ), emptied AS (
        DELETE FROM wh_streams s USING heads h
         WHERE s.queue = p_queue AND s.stream_id = ANY (v_held) AND s.stream_id = h.stream_id AND h.due_at IS NULL AND h.held_by IS NULL
           AND s.version = h.version
    )
    UPDATE wh_streams s
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, due_at = coalesce(h.due_at, never())
      FROM heads h
     WHERE s.queue = p_queue AND s.stream_id = ANY (v_held) AND s.stream_id = h.stream_id AND (h.due_at IS NOT NULL OR h.held_by IS NOT NULL);
END $$;

-- Gives back what of a batch was not run: nothing is counted. Rows that are gone or taken over are left alone.
CREATE FUNCTION release_{{work}}(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
LANGUAGE plpgsql{{planned}} AS $$
BEGIN
    PERFORM release_streams_{{work}}(p_queue, p_token, p_streams);
    UPDATE {{work}} w SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.{{id}} = ANY (p_messages) AND w.lease_token = p_token;
END $$;

-- Says whether every message and stream is still held under p_token, and locks them: streams by id, then rows
-- by position. False = the claim is lost; the caller rolls its whole group back.
CREATE FUNCTION fence_{{work}}(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS boolean
LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_streams integer;
    v_rows integer;
BEGIN
    SELECT count(*) INTO v_streams FROM (
        SELECT 1 FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id FOR UPDATE) held;
    SELECT count(*) INTO v_rows FROM (
        SELECT 1 FROM {{work}} w
         WHERE w.{{id}} = ANY (p_messages) AND (w.stream_id = ANY (p_streams) OR w.lease_token = p_token)
         ORDER BY w.position FOR UPDATE) held;
    RETURN v_streams = cardinality(p_streams) AND v_rows = cardinality(p_messages);
END $$;

-- Extends the leases held under p_token to p_lease from now. Rows that a recording holds are skipped: they
-- need no lease any more. Returns how many leases were extended.
CREATE FUNCTION renew_{{work}}(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval)
RETURNS integer LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_streams integer;
    v_rows integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id IN (
           SELECT h.stream_id FROM wh_streams h
            WHERE h.queue = p_queue AND h.stream_id = ANY (p_streams) AND h.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE {{work}} w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.{{id}} IN (
           SELECT h.{{id}} FROM {{work}} h
            WHERE h.{{id}} = ANY (p_messages) AND h.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_rows = ROW_COUNT;
    RETURN v_streams + v_rows;
END $$;
