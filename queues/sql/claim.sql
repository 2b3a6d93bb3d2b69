-- Finding, claiming, renewing and releasing messages of {{work}}.
--
-- A drainer claims messages from one lane at a time. In this table, the lane is {{lanes}}. If the drainer stops
-- renewing its lease, another drainer takes over.
--
-- A stream's messages are leased together, through the stream's row in wh_streams. An unordered message is leased on
-- its own row.
--
-- A drainer uses this file in these steps:
--   1. queues_poll prepares the streams that have new messages, and finds the lanes that have work.
--   2. queues_claim_unordered or queues_claim_streams leases messages. Start reading at the first of these.
--   3. queues_renew extends the lease, and queues_release ends it. Results are recorded in outcomes.sql.
--
-- If a lease expires, its drainer is presumed to have crashed. The next claim takes the messages over, and first
-- accounts for the lost attempt with queues_log_expired and queues_count_expired. An operator can also revoke a lease,
-- by stopping a message (see controls.sql and queues_revoke_token).
--
-- The columns of a message that record a claim are:
--   lease_token, lease_expiry  The lease of an unordered message. Expiry clears neither column, so a token on a
--                              claimable row means that a lease has expired. wh_streams has the same two columns.
--   instance_id                The process that claimed the message. It remains after a lease expires or is revoked.
--   started_at                 When the handler started. It is normally NULL. A start is recorded only after an earlier
--                              crash, or for a non-atomic handler that is allowed one attempt (see outcomes.sql).
--
-- A row with processed_at is finished, so the queries here skip it.
--
-- Common arguments:
--   p_queue       The queue's name in wh_streams. Each perspective is a queue of its own.
--   p_token       The ID of the lease.
--   p_lease       The duration of the lease.
--   p_instance    The ID of the drainer's process.
--   p_generation  The drainer's build. A message with only_generation is reserved for that build.
--
-- docs/sql.md explains the placeholders, the lock order and the planner workarounds. Two workarounds recur here:
-- - Lanes are compared as row ranges, such as (lane, scheduled_for) >= (...). Only the lane index fits such a
--   condition. With outdated statistics, the planner could otherwise choose an index that reads the rows of every lane.
-- - "version > 0" is always true. The index wh_streams_due is partial on this condition, so only queries that repeat it
--   can use that index. Lookups of one stream leave the condition out, so that they must use the stream's key.

-- The columns that a claim returns. The drainer loads the payloads separately.
-- was_started: an earlier attempt recorded its start, but no result.
CREATE VIEW queues_claimed_{{work}} AS
SELECT w.{{id}} AS message_id, w.position, w.stream_id, {{type}} AS message_type, {{lane}} AS lane,
       w.scheduled_for, w.attempts, w.delays, w.releases, w.cycle, w.suspect,
       coalesce(w.failure_reason, {{FailureReason.UNKNOWN}}) AS failure_reason,
       w.max_attempts, w.max_delays, w.dead_letter_id,
       {{bytes}} AS body_bytes, w.started_at IS NOT NULL AS was_started,
       w.stream_id IS NOT NULL AND {{is_periodic}} AS is_periodic, w.priority IS NOT NULL AS is_expedited
  FROM {{work}} w;

-- Ends the lease on streams that the caller has locked, and gives each stream the lane and due time of its next
-- message. There are two cases for a stream with nothing to run:
-- - If a dead letter blocks it (held_by), it gets the due time queues_never().
-- - Otherwise it is empty, and its row is deleted. A later message creates the row again.
--
-- p_generation: if given, a stream whose next message is reserved for another build becomes due p_postponement from
-- now, so that it does not stay ahead of the streams that this build can run.
CREATE FUNCTION queues_reschedule_streams_{{work}}(
    p_queue text, p_streams uuid[], p_generation text DEFAULT NULL, p_postponement interval DEFAULT '0'
) RETURNS void LANGUAGE plpgsql{{planned}} AS $$
BEGIN
    IF cardinality(p_streams) = 0 THEN
        RETURN;
    END IF;
    -- Both writes repeat "= ANY (p_streams)", so that their joins cannot read every stream of the queue.
    -- heads has each stream's next message, or NULLs if it has none that may run. queues_last_runnable excludes the
    -- messages that wait behind a dead letter.
    WITH heads AS (
        SELECT s.stream_id, h.lane, h.due_at, h.lane IS NULL AND s.held_by IS NULL AS is_finished
          FROM wh_streams s
          LEFT JOIN LATERAL (
               SELECT {{lane}} AS lane,
                      CASE WHEN w.only_generation <> p_generation THEN greatest(w.scheduled_for, clock_timestamp() + p_postponement)
                           ELSE w.scheduled_for END AS due_at
                 FROM {{work}} w
                WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL{{in_queue}}
                  AND w.position <= (SELECT queues_last_runnable_{{work}}(p_queue, s.stream_id, s.held_by))
                ORDER BY w.position
                LIMIT 1) h ON true
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams)
    ), deleted AS (
        DELETE FROM wh_streams s USING heads h
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND h.is_finished
    )
    UPDATE wh_streams s
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL,
           lane = h.lane, due_at = coalesce(h.due_at, queues_never())
      FROM heads h
     WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND NOT h.is_finished;
END $$;

-- Makes the streams that have new messages claimable. Returns true if more may remain.
--
-- It has two steps, each of which handles up to p_limit rows:
-- 1. Consume arrivals, the rows of wh_arrivals that announce new messages, and create or wake their streams.
-- 2. Find the due streams whose lane is not known yet, and set it to the lane of their next message.
-- Locks: arrivals, then streams.
CREATE FUNCTION queues_admit_streams_{{work}}(p_queue text, p_limit integer) RETURNS boolean
LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_arrivals integer := 0;
    v_streams uuid[];
BEGIN
    IF EXISTS (SELECT FROM wh_arrivals WHERE queue = p_queue) THEN
        v_arrivals := queues_admit_arrivals(p_queue, p_limit, v_now);
    END IF;
    -- The lane is always NULL here. Ordering by it matches wh_streams_due, which avoids sorting all the due streams.
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0 AND s.lease_token IS NULL
         ORDER BY s.lane, s.due_at
         LIMIT p_limit
           FOR UPDATE SKIP LOCKED);
    PERFORM queues_reschedule_streams_{{work}}(p_queue, v_streams);
    RETURN v_arrivals = p_limit OR cardinality(v_streams) = p_limit;
END $$;

-- Returns up to p_limit lanes that contain messages, in order, starting at p_start. Locks nothing.
--
-- The recursive queries are skip scans, with one index lookup per lane. SELECT DISTINCT would read every message.
CREATE FUNCTION queues_list_lanes_{{work}}(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
LANGUAGE sql STABLE{{planned}} AS $$
    WITH RECURSIVE unordered(lane) AS (
        (SELECT {{lane}}::text FROM {{work}} w
          WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND {{lane}} >= p_start
          ORDER BY {{lane}} LIMIT 1)
        UNION ALL
        SELECT following.lane FROM unordered previous CROSS JOIN LATERAL (
               SELECT {{lane}}::text AS lane FROM {{work}} w
                WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND {{lane}} > previous.lane
                ORDER BY {{lane}} LIMIT 1) following
    ), streams(lane) AS (
        (SELECT s.lane FROM wh_streams s
          WHERE s.queue = p_queue AND s.version > 0 AND s.lane >= p_start
          ORDER BY s.lane LIMIT 1)
        UNION ALL
        SELECT following.lane FROM streams previous CROSS JOIN LATERAL (
               SELECT s.lane FROM wh_streams s
                WHERE s.queue = p_queue AND s.version > 0 AND s.lane > previous.lane
                ORDER BY s.lane LIMIT 1) following
    )
    (SELECT lane FROM unordered LIMIT p_limit) UNION (SELECT lane FROM streams LIMIT p_limit)
    ORDER BY lane LIMIT p_limit
$$;

-- Returns those of p_lanes that have unclaimed messages which have been due for at least p_overdue. Locks nothing.
--
-- kind is 'streams' or 'unordered', and says which claim function to call. A lane that has both kinds gets two rows.
-- The placeholder has_unordered is false for a table in which every message has a stream.
CREATE FUNCTION queues_due_lanes_{{work}}(p_queue text, p_lanes text[], p_overdue interval)
RETURNS TABLE (lane text, kind text) LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    RETURN QUERY
    SELECT l.name, due.kind FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
        (SELECT 'streams' AS kind FROM wh_streams s
          WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= v_now - p_overdue AND s.version > 0
            AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
          ORDER BY s.due_at LIMIT 1)
        UNION ALL
        (SELECT 'unordered' FROM {{work}} w
          WHERE {{has_unordered}} AND w.stream_id IS NULL AND w.processed_at IS NULL
            AND ({{lane}}, w.scheduled_for) >= (l.name, '-infinity')
            AND ({{lane}}, w.scheduled_for) <= (l.name, v_now - p_overdue)
            AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
          ORDER BY {{lane}}, w.scheduled_for, w.position LIMIT 1)) due;
END $$;

-- Admits up to p_limit streams, and then finds the due lanes. Returns at least one row, whose lane may be NULL.
--
-- If p_lanes is NULL, the lanes are a page of queues_list_lanes, and next_start is the start of the next page, if any.
-- has_more is the result of queues_admit_streams, which also takes the only locks.
CREATE FUNCTION queues_poll_{{work}}(p_queue text, p_limit integer, p_lanes text[], p_start text, p_page_size integer)
RETURNS TABLE (has_more boolean, next_start text, lane text, kind text) LANGUAGE plpgsql AS $$
BEGIN
    has_more := queues_admit_streams_{{work}}(p_queue, p_limit);
    IF p_lanes IS NULL THEN
        p_lanes := ARRAY(SELECT queues_list_lanes_{{work}}(p_queue, p_start, p_page_size));
        next_start := p_lanes[p_page_size];
    END IF;
    RETURN QUERY SELECT has_more, next_start, due.lane, due.kind FROM queues_due_lanes_{{work}}(p_queue, p_lanes, '0') due;
    IF NOT FOUND THEN
        RETURN NEXT;
    END IF;
END $$;

-- Returns how many messages may be claimed from a lane, which is normally p_limit.
--
-- Returns 0 if the lane is paused, its destination's circuit breaker is open, or its perspective is not running.
-- Returns 1 if an open circuit is due for a trial message. No other drainer then gets a trial for p_lease.
-- Locks: the circuit (outbox), or the advisory lock queues_claim_lock (perspectives). If either lock is
-- unavailable, the function returns 0 instead of waiting.
CREATE FUNCTION queues_claim_limit_{{work}}(p_lane text, p_limit integer, p_lease interval) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    PERFORM queues_pause_if_restored();
    IF EXISTS (SELECT FROM queues_list_pauses('{{work}}', p_lane, v_now)) THEN
        RETURN 0;
    END IF;
    IF '{{work}}' = 'wh_perspective_events' THEN
        -- Claims share this lock. It is refused while another transaction is stopping the perspective.
        IF NOT pg_try_advisory_xact_lock_shared(queues_claim_lock(p_lane)) THEN
            RETURN 0;
        ELSIF EXISTS (SELECT FROM queues_perspectives p WHERE p.key = p_lane AND p.stage <> 'running') THEN
            RETURN 0;
        END IF;
    END IF;
    -- Only outbox destinations have circuit breakers. A closed circuit lets all messages through.
    IF '{{work}}' <> 'wh_outbox' OR NOT EXISTS (SELECT FROM queues_circuits WHERE name = p_lane AND state <> 'closed') THEN
        RETURN p_limit;
    END IF;
    -- The circuit is not closed. Take the trial if it is due: the result is 1 if this drainer got it, and 0 if not.
    UPDATE queues_circuits SET state = 'half_open', retry_at = v_now + p_lease, changed_at = v_now
     WHERE id = (SELECT id FROM queues_circuits
                  WHERE name = p_lane AND state <> 'closed' AND retry_at <= v_now
                    FOR UPDATE SKIP LOCKED);
    RETURN FOUND::integer;
END $$;

-- Returns the drainers whose expired leases must not be taken over yet, because PostgreSQL has just restarted.
--
-- Drainers could not renew their leases while the server was down, and may still have results to record. So a drainer
-- that has sent no heartbeat since the restart keeps its messages until p_lease after the restart.
CREATE FUNCTION queues_absent_drainers_{{work}}(p_lease interval) RETURNS uuid[] LANGUAGE plpgsql AS $$
BEGIN
    IF clock_timestamp() >= pg_postmaster_start_time() + p_lease THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT instance_id FROM wh_service_instances WHERE last_heartbeat_at < pg_postmaster_start_time());
END $$;

-- Logs a 'worker_lost' attempt in the delivery log for messages whose lease has expired. Call this before
-- queues_count_expired_{{work}}, which changes the columns that are read here.
--
-- There are three cases, depending on what the database knows about the attempt:
-- - The message has started_at. Its handler was running, and the entry says so.
-- - It has no started_at, and has not been through a crash. The entry says that the attempt may not have started,
--   because the drainer notes such a start only in its crash journal, a file on its own host.
-- - It has no started_at, but has been through a crash: it is marked as a suspect, or its failure reason is
--   LEASE_EXPIRED. Every start of such a message is recorded, so its handler did not run. The message gets no entry.
--
-- p_log_mode: the DELIVERY_LOG setting. With 'off', only messages that were recovered from a dead letter are logged.
-- Locks nothing.
CREATE FUNCTION queues_log_expired_{{work}}(p_queue text, p_messages uuid[], p_log_mode text) RETURNS void
LANGUAGE plpgsql STRICT{{planned}} AS $$
BEGIN
    PERFORM queues_append_delivery_log(jsonb_agg(entry))
       FROM (SELECT '{{work}}' AS source, w.{{id}} AS message_id, {{type}} AS message_type, w.cycle,
                    'worker_lost' AS outcome,
                    -- attempts already includes an attempt whose start was recorded.
                    w.attempts + (w.started_at IS NULL)::integer AS attempt, w.started_at,
                    CASE WHEN w.started_at IS NULL
                         THEN 'The worker stopped responding after it had claimed this message. The attempt may not have started.'
                         ELSE 'The worker stopped responding while it was handling this message.' END AS failure_message,
                    coalesce(s.instance_id, w.instance_id) AS worker, i.metadata ->> 'generation' AS generation
               FROM {{work}} w
               LEFT JOIN LATERAL (
                    SELECT s.instance_id FROM wh_streams s WHERE s.queue = p_queue AND s.stream_id = w.stream_id LIMIT 1) s ON true
               LEFT JOIN wh_service_instances i ON i.instance_id = coalesce(s.instance_id, w.instance_id)
              WHERE w.{{id}} = ANY (p_messages)
                AND (p_log_mode <> 'off' OR w.dead_letter_id IS NOT NULL)
                -- Keep the first two cases above: the handler was running, or it may have been.
                AND (w.started_at IS NOT NULL
                     OR NOT w.suspect AND w.failure_reason IS DISTINCT FROM {{FailureReason.LEASE_EXPIRED}})) entry
     HAVING count(*) > 0;
END $$;

-- Counts the attempts of messages whose lease has expired. Their drainer is gone, and nobody has read its crash
-- journal, so only started_at tells whether a message was running:
--
-- - With started_at, the message was running, and its attempt is already counted. It gets the failure reason
--   LEASE_EXPIRED, which marks a crash.
-- - Without started_at, the message may or may not have been running. It becomes a suspect: its next attempt runs
--   alone, so that another crash can be traced to it. A new suspect also gets one provisional attempt, which counts
--   towards max_attempts only if the message crashes again.
CREATE FUNCTION queues_count_expired_{{work}}(p_messages uuid[]) RETURNS void LANGUAGE sql STRICT{{planned}} AS $$
    UPDATE {{work}} w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failing_since = coalesce(w.failing_since, w.started_at),
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE {{FailureReason.LEASE_EXPIRED}} END
     WHERE w.{{id}} = ANY (p_messages)
$$;

-- Keeps a sender from cancelling inbox messages whose previous claim was revoked or has expired. Their handler may have
-- run under that claim.
--
-- queues_cancel refuses a message that has an instance_id or an attempt. The instance_id may not last, because
-- releasing the new claim clears it. So each message without attempts gets one attempt as a lasting mark. The attempt
-- is refunded (releases + 1), so it does not count towards max_attempts.
-- The caller has locked the messages.
CREATE FUNCTION queues_count_lost_claims_{{work}}(p_messages uuid[]) RETURNS void LANGUAGE sql STRICT{{planned}} AS $$
    UPDATE {{work}} w SET attempts = w.attempts + 1, releases = w.releases + 1
     WHERE w.{{id}} = ANY (p_messages) AND w.attempts = 0
$$;

-- Claims up to p_limit unordered messages of a lane for p_lease, and returns them, oldest first.
--
-- p_generation: messages that are reserved for another build are skipped.
-- p_overdue: only messages that have been due for at least this long are claimed.
-- p_after_due, p_after_position: start after the message with this due time and position. This skips the index entries
--     of deleted messages, which remain until the next vacuum.
-- p_log_mode: see queues_log_expired_{{work}}.
-- Locks: the circuit, then messages. Locked rows are skipped.
CREATE FUNCTION queues_claim_unordered_{{work}}(
    p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text,
    p_overdue interval, p_after_due timestamptz DEFAULT '-infinity', p_after_position bigint DEFAULT 0,
    p_log_mode text DEFAULT NULL
) RETURNS SETOF queues_claimed_{{work}} LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_{{work}}(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_{{work}}(p_lease);
    v_is_cancellable constant boolean := '{{work}}' = 'wh_inbox';
    v_messages uuid[];
    v_expired uuid[];
    v_claimed_before uuid[];
BEGIN
    -- Lock the due messages. v_expired has those whose lease has expired without being revoked. v_claimed_before has the
    -- inbox messages whose previous claim has expired or was revoked.
    SELECT array_agg(due.message_id), array_agg(due.message_id) FILTER (WHERE due.is_expired),
           array_agg(due.message_id) FILTER (WHERE v_is_cancellable AND due.was_claimed)
      INTO v_messages, v_expired, v_claimed_before
      FROM (SELECT w.{{id}} AS message_id, w.lease_token <> queues_revoke_token(w.lease_token) AS is_expired,
                   w.instance_id IS NOT NULL AS was_claimed
              FROM {{work}} w
             WHERE w.stream_id IS NULL AND w.processed_at IS NULL
               -- In this lane, after the starting point, and due.
               AND ({{lane}}, w.scheduled_for, w.position) > (p_lane, p_after_due, p_after_position)
               AND ({{lane}}, w.scheduled_for) <= (p_lane, v_now - p_overdue)
               -- Not leased, or the lease has expired and its drainer is not excused by a restart of PostgreSQL.
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now AND (w.instance_id = ANY (v_absent)) IS NOT TRUE)
               AND (w.only_generation IS NULL OR w.only_generation = p_generation)
             ORDER BY {{lane}}, w.scheduled_for, w.position
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED) due;
    IF v_messages IS NULL THEN
        RETURN;
    END IF;

    IF v_expired IS NOT NULL THEN
        PERFORM queues_log_expired_{{work}}(p_queue, v_expired, p_log_mode);
        PERFORM queues_count_expired_{{work}}(v_expired);
    END IF;
    IF v_claimed_before IS NOT NULL THEN
        PERFORM queues_count_lost_claims_{{work}}(v_claimed_before);
    END IF;
    -- Return the messages before the UPDATE clears started_at, from which the view derives was_started.
    -- "(SELECT v_messages)" hides the array from the planner, which would otherwise estimate each element separately.
    RETURN QUERY
    SELECT * FROM queues_claimed_{{work}} c
     WHERE c.message_id = ANY ((SELECT v_messages)::uuid[])
     ORDER BY c.scheduled_for, c.position;
    UPDATE {{work}} w
       SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance, started_at = NULL
     WHERE w.{{id}} = ANY ((SELECT v_messages)::uuid[]);
END $$;

-- Claims streams whose next message is in a lane, and returns up to p_limit of their messages in position order. Each
-- stream contributes up to p_per_stream consecutive messages of the lane. For the other arguments, see
-- queues_claim_unordered_{{work}}.
--
-- p_skipped_types: for a perspective, the event types that only another build applies, or NULL. A stream whose next
--     event has such a type is left to that build for a minute after it became due. After that, this build
--     claims and releases it, so that the skipped streams do not pile up at the front of the queue.
--
-- One statement locks the streams, and a second reads their messages with a new snapshot. This avoids a race that a
-- single statement would have:
-- 1. The statement takes its snapshot.
-- 2. A recovery commits a message at its old position, at the front of the stream.
-- 3. The statement locks the stream, but cannot see that message. It claims the later messages out of order.
--
-- Inbox messages can be cancelled, so they are also locked, and marked with p_instance. See queues_cancel.
-- Locks: the circuit, then streams, then messages. Locked rows are skipped.
CREATE FUNCTION queues_claim_streams_{{work}}(
    p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text,
    p_overdue interval, p_per_stream integer, p_skipped_types text[] DEFAULT NULL, p_log_mode text DEFAULT NULL
) RETURNS SETOF queues_claimed_{{work}} LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_{{work}}(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_{{work}}(p_lease);
    v_is_cancellable constant boolean := '{{work}}' = 'wh_inbox';
    v_examined integer := 0;
    v_candidates uuid[];
    v_postponed uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
    v_claimed_before uuid[];
BEGIN
    -- A due stream may have no message that can run, for example because its first message was delayed after the stream
    -- became due. Each round therefore takes some due streams, and reschedules those that have nothing to run. The loop
    -- ends as soon as a round has found a message.
    -- After 1,000 streams the claim returns nothing, and the next claim continues with the streams behind them.
    WHILE v_messages IS NULL LOOP
        IF v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               -- Not leased, or the lease has expired and its drainer is not excused by a restart of PostgreSQL.
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now AND (s.instance_id = ANY (v_absent)) IS NOT TRUE)
               AND (p_skipped_types IS NULL OR s.due_at <= v_now - interval '1 minute'
                    OR (queues_next_event_type(p_lane, s.stream_id) = ANY (p_skipped_types)) IS NOT TRUE)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- Decide which messages of the candidate streams can run. Read the query from the inside out:
        -- 1. head reads the first messages of each stream.
        -- 2. m marks those that can run. If the third of five is delayed or locked, only the first two can.
        -- 3. The outer query collects the results in five arrays.
        --
        -- v_messages and v_streams: the messages that can run, and their streams.
        SELECT array_agg(m.message_id) FILTER (WHERE m.can_run), array_agg(DISTINCT s.stream_id) FILTER (WHERE m.can_run),
               -- v_expired: the first message of each stream whose lease has expired. Only that message can have been
               -- running. In the inbox, it must also have been claimed, because cancel() may have locked the row of an
               -- unclaimed message.
               array_agg(m.message_id) FILTER (
                   WHERE s.lease_token <> queues_revoke_token(s.lease_token) AND m.number = 1
                     AND (m.was_claimed OR NOT v_is_cancellable)),
               -- v_claimed_before: the inbox messages of v_messages whose previous claim was revoked or has expired.
               array_agg(m.message_id) FILTER (WHERE v_is_cancellable AND m.can_run AND m.was_claimed),
               -- v_postponed: the streams whose first message is ready, but is locked by another transaction.
               array_agg(s.stream_id) FILTER (WHERE m.number = 1 AND m.is_ready AND NOT m.can_run)
          INTO v_messages, v_streams, v_expired, v_claimed_before, v_postponed
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, head.is_stopped, head.is_ready, head.was_claimed, row_number() OVER earlier AS number,
                      -- can_run: this message and all before it are ready. An inbox message must also be locked here.
                      -- The EXISTS takes that lock, and is false if another transaction, such as cancel(), has it.
                      bool_and(head.is_ready AND (NOT v_is_cancellable OR EXISTS (
                          SELECT FROM {{work}} w WHERE w.{{id}} = head.message_id FOR UPDATE SKIP LOCKED
                      ))) OVER earlier AS can_run
                 FROM (SELECT w.{{id}} AS message_id, w.position, w.scheduled_for >= queues_never() AS is_stopped,
                              -- was_claimed: an earlier claim of this inbox message ended without a result or release.
                              w.instance_id IS NOT NULL AS was_claimed,
                              -- is_ready: the message is in this lane, is due, and is not reserved for another build.
                              {{lane}} = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS is_ready
                         FROM {{work}} w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL{{in_queue}}
                          AND w.position <= (SELECT queues_last_runnable_{{work}}(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        -- The candidates share v_limit equally.
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         -- is_stopped: an operator has stopped the message. It cannot run, but it may belong in v_expired.
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND (m.is_ready OR m.is_stopped);

        IF v_expired IS NOT NULL THEN
            PERFORM queues_log_expired_{{work}}(p_queue, v_expired, p_log_mode);
            PERFORM queues_count_expired_{{work}}(v_expired);
        END IF;
        -- Reschedule the candidates that have nothing to run. The first few that are reserved for another build stay
        -- due, so that its workers are woken. The others are postponed, or every claim would examine them all again.
        PERFORM queues_reschedule_streams_{{work}}(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation,
            CASE WHEN v_examined <= 5 THEN interval '0' ELSE interval '5 seconds' END);
        -- Postpone each stream whose first message is locked, so that it does not stay ahead of those that can run.
        IF v_postponed IS NOT NULL THEN
            UPDATE wh_streams s SET due_at = greatest(s.due_at, v_now + interval '1 second')
             WHERE s.queue = p_queue AND s.stream_id = ANY (v_postponed);
        END IF;
    END LOOP;

    IF v_claimed_before IS NOT NULL THEN
        PERFORM queues_count_lost_claims_{{work}}(v_claimed_before);
    END IF;
    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    RETURN QUERY
    SELECT * FROM queues_claimed_{{work}} c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    -- The lease is on the streams, so a message's own row is written only if needed: to protect an inbox message from
    -- cancel(), or to clear an old start. This comes last, because the view derives was_started from started_at.
    UPDATE {{work}} w SET started_at = NULL, instance_id = p_instance
     WHERE w.{{id}} = ANY ((SELECT v_messages)::uuid[]) AND (v_is_cancellable OR w.started_at IS NOT NULL);
END $$;

-- Returns those of p_messages that are leased with p_token, directly or through their stream. Locks nothing.
CREATE FUNCTION queues_leased_messages_{{work}}(p_queue text, p_token uuid, p_messages uuid[])
RETURNS SETOF queues_claimed_{{work}} LANGUAGE sql STABLE AS $$
    SELECT c.* FROM queues_claimed_{{work}} c
      JOIN {{work}} w ON w.{{id}} = c.message_id
      LEFT JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

-- Locks those of p_streams that are leased with p_token or p_other_token, in ID order, and returns them.
--
-- The lateral subquery looks up each stream by key. A plain join could read every stream of the queue.
CREATE FUNCTION queues_lock_streams_{{work}}(p_queue text, p_token uuid, p_streams uuid[], p_other_token uuid DEFAULT NULL)
RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT s.stream_id FROM (SELECT DISTINCT id FROM unnest(p_streams) AS id ORDER BY id) wanted
         CROSS JOIN LATERAL (
               SELECT s.stream_id FROM wh_streams s
                WHERE s.queue = p_queue AND s.stream_id = wanted.id AND s.lease_token IN (p_token, p_other_token)
                  FOR UPDATE) s);
END $$;

-- Releases messages and streams without counting an attempt, even if the lease has been revoked. Rows that are no longer
-- leased with p_token do not change.
--
-- A claim sets instance_id on the messages, which prevents cancel(). After a revocation, that column stays, because the
-- handler may have run without leaving a result.
-- Locks: streams, then messages.
CREATE FUNCTION queues_release_{{work}}(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_revoked uuid := queues_revoke_token(p_token);
    v_streams uuid[] := queues_lock_streams_{{work}}(p_queue, p_token, p_streams, v_revoked);
    v_unrevoked uuid[];
BEGIN
    IF cardinality(v_streams) > 0 AND cardinality(p_messages) > 0 THEN
        v_unrevoked := queues_lock_streams_{{work}}(p_queue, p_token, v_streams);
        UPDATE {{work}} w SET instance_id = NULL
         WHERE w.{{id}} = ANY (p_messages) AND w.stream_id = ANY (v_unrevoked) AND w.instance_id IS NOT NULL;
    END IF;
    PERFORM queues_reschedule_streams_{{work}}(p_queue, v_streams);
    -- Release the unordered messages.
    UPDATE {{work}} w
       SET lease_token = NULL, lease_expiry = NULL, started_at = NULL,
           instance_id = CASE WHEN w.lease_token = v_revoked THEN w.instance_id END
     WHERE w.{{id}} = ANY (p_messages) AND w.lease_token IN (p_token, v_revoked);
END $$;

-- Extends the lease to p_lease from now, even if it has been revoked, and returns the number of streams and messages
-- renewed. Locked rows are skipped, because their result is being recorded.
--
-- "= ANY (ARRAY(...))" runs each locking subquery once. With IN, a nested loop could repeat it for every row.
CREATE FUNCTION queues_renew_{{work}}(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval)
RETURNS integer LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_revoked uuid := queues_revoke_token(p_token);
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id = ANY (ARRAY(
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token IN (p_token, v_revoked)
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE {{work}} w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.{{id}} = ANY (ARRAY(
           SELECT leased.{{id}} FROM {{work}} leased
            WHERE leased.{{id}} = ANY (p_messages) AND leased.lease_token IN (p_token, v_revoked)
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;
