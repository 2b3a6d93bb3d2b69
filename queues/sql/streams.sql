-- Creating, blocking and unblocking streams. Each stream has a row in wh_streams. Drainers claim the stream once its
-- due_at has passed.
--
-- Senders do not write wh_streams. A trigger adds an arrival, a row of wh_arrivals, which a drainer later admits by
-- creating or waking the stream.
--
-- A dead letter can block its stream, so that the later messages wait. Each blocking letter has a row in
-- queues_stream_blocks, and wh_streams.held_by names the earliest of them. A stream's blocks change only while its
-- wh_streams row is locked.
--
-- docs/sql.md explains the terms, the placeholders, the lock order and the planner workarounds.

-- Returns the due time that means "never", for stopped messages and blocked streams. It is a date in the year 9000,
-- because many clients cannot represent 'infinity'.
CREATE FUNCTION queues_never() RETURNS timestamptz LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT timestamptz '9000-01-01 00:00:00+00'
$$;

-- Returns the token that replaces p_token when its lease is revoked.
--
-- A revoked lease no longer lets its drainer record a result, but it still keeps other drainers away, because the
-- handler may be running. The drainer renews it until that handler has ended, and then releases it. Tokens are random
-- UUIDs, whose version digit is never 0, so a revoked token is one that this function leaves unchanged.
CREATE FUNCTION queues_revoke_token(p_token uuid) RETURNS uuid LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT overlay(p_token::text PLACING '0' FROM 15)::uuid
$$;

-- Consumes the oldest p_limit arrivals of a queue, and creates their streams or makes them due.
--
-- A blocked stream with nothing to run has the due time queues_never(). A new message leaves that time unchanged,
-- because it must wait behind the dead letter anyway. A recovered message, whose arrival has a dead_letter_id, does
-- make the stream due.
--
-- Returns the number of arrivals consumed.
-- Locks: arrivals (skipping locked ones), then streams in id order.
CREATE FUNCTION queues_admit_arrivals(p_queue text, p_limit integer, p_now timestamptz DEFAULT clock_timestamp())
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_streams uuid[];
    v_recovering_streams uuid[];
    v_count integer;
BEGIN
    WITH oldest AS (
        SELECT id FROM wh_arrivals WHERE queue = p_queue ORDER BY id LIMIT p_limit FOR UPDATE SKIP LOCKED
    ), consumed AS (
        DELETE FROM wh_arrivals a USING oldest o WHERE a.id = o.id RETURNING a.stream_id, a.dead_letter_id
    )
    SELECT array_agg(DISTINCT stream_id), array_agg(stream_id) FILTER (WHERE dead_letter_id IS NOT NULL), count(*)
      INTO v_streams, v_recovering_streams, v_count FROM consumed;

    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT p_queue, id, p_now FROM unnest(v_streams) AS id ORDER BY id
    ON CONFLICT (queue, stream_id) DO UPDATE
       SET version = s.version + 1,
           -- Make the stream due if it is not blocked, may still have a message to run, or has received a recovery.
           due_at = CASE WHEN s.held_by IS NULL OR s.due_at < queues_never() OR s.stream_id = ANY (v_recovering_streams)
                         THEN least(s.due_at, p_now) ELSE s.due_at END;
    RETURN v_count;
END $$;

-- Blocks streams at the positions of dead-lettered messages. Earlier messages can still run.
--
-- p_streams: array of {queue, stream_id, held_by, position}, where held_by is the letter's id.
-- p_revoke: revoke the leases on these streams, because they may cover later messages.
-- Locks: streams in key order.
CREATE FUNCTION queues_block_streams(p_streams jsonb, p_revoke boolean) RETURNS void LANGUAGE sql AS $$
    -- Create or lock the streams.
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT n.queue, n.stream_id, clock_timestamp()
      FROM jsonb_to_recordset(p_streams) AS n(queue text, stream_id uuid)
     GROUP BY 1, 2 ORDER BY 1, 2
    ON CONFLICT (queue, stream_id) DO UPDATE SET lease_token = queues_revoke_token(s.lease_token) WHERE p_revoke;

    INSERT INTO queues_stream_blocks (dead_letter_id, queue, stream_id, position)
    SELECT * FROM jsonb_to_recordset(p_streams) AS n(held_by uuid, queue text, stream_id uuid, "position" bigint)
    ON CONFLICT (dead_letter_id) DO UPDATE SET position = excluded.position;

    -- Point held_by at the earliest block of each stream.
    UPDATE wh_streams s
       SET held_by = (SELECT b.dead_letter_id FROM queues_stream_blocks b
                       WHERE b.queue = s.queue AND b.stream_id = s.stream_id ORDER BY b.position LIMIT 1)
      FROM jsonb_to_recordset(p_streams) AS n(queue text, stream_id uuid)
     WHERE s.queue = n.queue AND s.stream_id = n.stream_id;
$$;

-- Removes the blocks of letters that were recovered, given up or purged. A stream stays blocked by its other letters.
--
-- p_streams: array of {queue, stream_id, held_by}, where held_by is the letter's id.
-- Returns the number of blocks removed.
-- Locks: blocked streams in key order.
--
-- A caller may have set force_custom_plan, which would plan the statements again for each block. "auto" undoes that.
-- Sequential scans are off so that a plan that was cached for empty tables still looks up each row by key.
CREATE FUNCTION queues_unblock_streams(p_streams jsonb, p_now timestamptz DEFAULT clock_timestamp()) RETURNS integer
LANGUAGE plpgsql SET plan_cache_mode = auto SET enable_seqscan = off AS $$
DECLARE
    v_block record;
    v_first_letter uuid;
    v_count integer := 0;
BEGIN
    FOR v_block IN
        SELECT * FROM jsonb_to_recordset(p_streams) AS r(queue text, stream_id uuid, held_by uuid) ORDER BY 1, 2
    LOOP
        SELECT s.held_by INTO v_first_letter FROM wh_streams s
         WHERE s.queue = v_block.queue AND s.stream_id = v_block.stream_id AND s.held_by IS NOT NULL FOR UPDATE;
        CONTINUE WHEN NOT FOUND;
        DELETE FROM queues_stream_blocks b WHERE b.dead_letter_id = v_block.held_by;
        -- Skip a letter that was not blocking this stream: it had no row in queues_stream_blocks, and the stream's
        -- held_by names another letter. held_by can name a letter without a row, if another SQL client has set it.
        CONTINUE WHEN NOT FOUND AND v_first_letter <> v_block.held_by;
        -- Point held_by at the earliest remaining block, if any, and have drainers check the stream now.
        UPDATE wh_streams s
           SET held_by = (SELECT b.dead_letter_id FROM queues_stream_blocks b
                           WHERE b.queue = s.queue AND b.stream_id = s.stream_id ORDER BY b.position LIMIT 1),
               due_at = p_now, version = s.version + 1
         WHERE s.queue = v_block.queue AND s.stream_id = v_block.stream_id;
        v_count := v_count + 1;
    END LOOP;
    RETURN v_count;
END $$;

-- Removes all blocks of one stream. Returns false if the stream was not blocked. Locks the stream.
CREATE FUNCTION queues_unblock_stream(p_queue text, p_stream_id uuid, p_now timestamptz DEFAULT clock_timestamp())
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    UPDATE wh_streams s SET held_by = NULL, due_at = p_now, version = s.version + 1
     WHERE s.queue = p_queue AND s.stream_id = p_stream_id AND s.held_by IS NOT NULL;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    DELETE FROM queues_stream_blocks b WHERE b.queue = p_queue AND b.stream_id = p_stream_id;
    RETURN true;
END $$;
