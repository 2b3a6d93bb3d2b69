-- Operator actions on the messages of {{work}}: stopping a message, running it now, and locking messages.
--
-- A drainer leases a message that has a stream through the stream's row in wh_streams, and any other message on its own
-- row. These functions therefore lock the stream first, and check both leases.
--
-- Some functions have a local variable named p_queue, because the placeholder in_queue refers to that name.
-- docs/sql.md explains the terms, the placeholders and the lock order.

-- Locks a message's stream so that it cannot be claimed or released, creating the wh_streams row if necessary.
-- Returns that row, or no row if the message does not exist or has no stream.
--
-- The upsert takes the lock. It also raises version, which makes drainers look up the stream's next message again.
CREATE FUNCTION queues_lock_stream_{{work}}(p_message uuid) RETURNS SETOF wh_streams LANGUAGE sql AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT {{queue}}, w.stream_id, clock_timestamp() FROM {{work}} w
     WHERE w.{{id}} = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

-- Locks the unclaimed messages among p_messages, and their streams. Returns the IDs of those messages.
--
-- A message also counts as claimed if its stream is leased. Claimed rows are filtered out before any lock is requested,
-- because the transaction of a running handler may have locked them. The upsert locks each stream, and creates its row
-- if that is missing.
-- Lock order: streams in key order, then messages in ID order.
CREATE FUNCTION queues_lock_unclaimed_{{work}}(p_messages uuid[]) RETURNS uuid[] LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_unclaimed uuid[];
BEGIN
    WITH messages AS MATERIALIZED (
        SELECT w.{{id}} AS id, {{queue}} AS queue, w.stream_id FROM {{work}} w WHERE w.{{id}} = ANY (p_messages)
    ), locked AS (
        INSERT INTO wh_streams AS s (queue, stream_id, due_at)
        SELECT DISTINCT m.queue, m.stream_id, v_now FROM messages m
         WHERE m.stream_id IS NOT NULL
           -- Skip leased streams. ON CONFLICT checks again, in case a drainer has claimed the stream meanwhile.
           AND (SELECT c.lease_expiry > v_now FROM wh_streams c WHERE c.queue = m.queue AND c.stream_id = m.stream_id) IS NOT TRUE
         ORDER BY 1, 2
            ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1 WHERE (s.lease_expiry > v_now) IS NOT TRUE
        RETURNING s.queue, s.stream_id
    )
    SELECT array_agg(m.id) INTO v_unclaimed FROM messages m
     WHERE m.stream_id IS NULL OR (m.queue, m.stream_id) IN (SELECT * FROM locked);
    RETURN ARRAY(
        SELECT w.{{id}} FROM {{work}} w
         WHERE w.{{id}} = ANY (v_unclaimed) AND w.processed_at IS NULL AND (w.lease_expiry > v_now) IS NOT TRUE
         ORDER BY w.{{id}} FOR UPDATE);
END $$;

-- Stops a message by setting its due time to p_until, which callers set to queues_never(). Later messages in its stream
-- wait for it. The message no longer counts as retrying, because failing_since is cleared.
--
-- An active lease on the message or its stream is revoked; see queues_revoke_token. A running handler continues, but
-- its transaction is rolled back when it finishes, and the attempt is not counted. A non-atomic handler cannot be rolled
-- back, so if it is allowed only one attempt, that attempt does count.
--
-- An expired lease is left in place, so that the next claim counts the lost attempt.
--
-- Returns:
--   'stopped'  The message was stopped, and had no active lease.
--   'revoked'  The message was stopped, and a lease was revoked.
--   'already'  The message had been stopped before.
--   NULL       The message does not exist.
-- Lock order: the stream, then its messages.
CREATE FUNCTION queues_stop_{{work}}(p_message uuid, p_until timestamptz) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_due timestamptz;
    v_lease timestamptz;
    v_started uuid[];
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_{{work}}(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, coalesce(v_stream.lease_expiry, w.lease_expiry) INTO v_due, v_lease FROM {{work}} w
     WHERE w.{{id}} = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_due >= p_until THEN
        RETURN 'already';
    ELSIF v_lease IS NULL OR v_lease <= v_now THEN
        UPDATE {{work}} w SET scheduled_for = p_until, failing_since = NULL WHERE w.{{id}} = p_message;
        RETURN 'stopped';
    END IF;

    -- The lease is active, so revoke it.
    UPDATE wh_streams s SET lease_token = queues_revoke_token(s.lease_token)
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id;
    -- Find the stream's messages that have a recorded start. They are always near its head, so 1,000 rows are enough.
    v_started := ARRAY(
        SELECT f.message_id FROM (
            SELECT w.{{id}} AS message_id, w.started_at FROM {{work}} w
             WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL{{in_queue}}
             ORDER BY w.position LIMIT 1000) f
         WHERE f.started_at IS NOT NULL);
    -- A recorded start has already counted an attempt (see outcomes.sql). Starts are recorded in two cases:
    -- - The message runs alone because a worker has crashed with it before. It then has suspect = true or the reason
    --   LEASE_EXPIRED. Add 1 to releases, so that the attempt does not count.
    -- - A non-atomic handler makes its only attempt. That attempt cannot be rolled back, so it stays counted, and
    --   LEASE_EXPIRED marks it as interrupted.
    UPDATE {{work}} w
       SET releases = w.releases + ((w.suspect OR w.failure_reason = {{FailureReason.LEASE_EXPIRED}}) IS TRUE)::integer,
           failure_reason = CASE WHEN w.suspect THEN w.failure_reason ELSE {{FailureReason.LEASE_EXPIRED}} END,
           started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.{{id}} = p_message OR w.{{id}} = ANY (v_started));
    UPDATE {{work}} w SET scheduled_for = p_until, failing_since = NULL, lease_token = queues_revoke_token(w.lease_token)
     WHERE w.{{id}} = p_message;
    RETURN 'revoked';
END $$;

-- Makes a stopped or delayed message due immediately, without changing its attempt count. It also sets priority, which
-- makes the drainer log the message's success, because an operator is waiting for the result.
--
-- Returns 'due', 'waiting' (already due), 'in_flight' (being processed), or NULL if not found.
-- Lock order: the stream, then the message.
CREATE FUNCTION queues_run_now_{{work}}(p_message uuid) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_row record;
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_{{work}}(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, w.lease_expiry, w.position INTO v_row FROM {{work}} w
     WHERE w.{{id}} = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    -- A running message has its own lease, or is the first message of a leased stream. The lease of a stopped message
    -- has been revoked, so that message becomes due, and runs once the lease has ended.
    ELSIF v_row.scheduled_for < queues_never() AND (v_row.lease_expiry > v_now OR v_stream.lease_expiry > v_now AND NOT EXISTS (
          SELECT FROM {{work}} w
           WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL{{in_queue}}
             AND w.position < v_row.position)) THEN
        RETURN 'in_flight';
    END IF;
    -- The message is not running. Make its stream due, and then the message itself.
    UPDATE wh_streams s SET due_at = v_now
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id AND s.due_at > v_now;
    UPDATE {{work}} w SET scheduled_for = least(w.scheduled_for, v_now), priority = 1 WHERE w.{{id}} = p_message;
    RETURN CASE WHEN v_row.scheduled_for > v_now THEN 'due' ELSE 'waiting' END;
END $$;
