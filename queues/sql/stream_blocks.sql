-- How far a stream may run while dead letters block it.
--
-- A stream's messages run in the order of their positions. When one becomes a dead letter, a row in
-- queues_stream_blocks can make the later messages wait. A recovery requeues the letter's message, and the block is
-- removed once that message succeeds.

-- Returns the highest position in a stream of {{work}} that may be claimed. Takes no locks.
--
-- - If the stream is not blocked, there is no limit, and the result is the largest bigint.
-- - If some blocking letters are not requeued yet, the stream stops just before the first of these.
-- - If all blocking letters are requeued, the stream runs up to and including the last of them.
--
-- For example, with letters at positions 5 and 9, the result is 4. It is 8 once the first letter is requeued, and 9
-- once both are.
--
-- Only the first 100 blocks are read, which bounds the work. Later blocks are reached as the earlier ones are removed.
--
-- p_held_by: the stream's held_by, which is its earliest blocking letter, or NULL if the stream is not blocked.
CREATE FUNCTION queues_last_runnable_{{work}}(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF p_held_by IS NULL THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (
        SELECT coalesce(
               -- Just before the first letter that is not requeued. If there is none, the last requeued letter.
               min(b.position - 1) FILTER (WHERE requeued.position IS NULL),
               max(requeued.position),
               -- Another SQL client may have set held_by without adding a row to queues_stream_blocks.
               (SELECT w.position FROM {{work}} w WHERE w.dead_letter_id = p_held_by AND w.processed_at IS NULL LIMIT 1))
          FROM (SELECT * FROM queues_stream_blocks
                 WHERE queue = p_queue AND stream_id = p_stream_id ORDER BY position LIMIT 100) b
          LEFT JOIN LATERAL (
               SELECT w.position FROM {{work}} w
                WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true);
END $$;

-- The next two functions define which messages are *due* for pages, statistics and alerts. A message is due if its own
-- time has come, and its position is above neither of their results. They take no locks.

-- Returns the position after which a stream's messages wait for a dead letter, or NULL if the stream is not blocked.
CREATE FUNCTION queues_blocked_after_{{work}}(p_queue text, p_stream_id uuid) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT{{by_key}} AS $$
BEGIN
    RETURN (SELECT coalesce(queues_last_runnable_{{work}}(p_queue, p_stream_id, s.held_by), -9223372036854775807)
              FROM wh_streams s WHERE s.queue = p_queue AND s.stream_id = p_stream_id AND s.held_by IS NOT NULL);
END $$;

-- Returns the position of a stream's first message whose time has not come, or NULL if its first 100 have none.
CREATE FUNCTION queues_delayed_after_{{work}}(p_queue text, p_stream_id uuid, p_now timestamptz) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (SELECT min(head.position) FROM (
                SELECT w.position, w.scheduled_for FROM {{work}} w
                 WHERE w.stream_id = p_stream_id AND w.processed_at IS NULL{{in_queue}}
                 ORDER BY w.position LIMIT 100) head
             WHERE head.scheduled_for > p_now);
END $$;

-- Returns the streams of one queue in which messages wait behind a dead letter, with the number of those messages.
-- A blocked stream in which nothing waits is left out. Takes no locks.
--
-- p_max_streams: the most streams to return. Those with the lowest ids are chosen, so that two calls agree.
-- p_max_messages: the count of a stream stops here.
CREATE FUNCTION queues_count_blocked_{{work}}(p_queue text, p_max_streams integer, p_max_messages integer)
RETURNS TABLE (stream_id uuid, waiting bigint)
LANGUAGE plpgsql STABLE STRICT{{planned}} AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT s.stream_id, behind.waiting
      -- Most blocked streams are empty, and the join drops them without a function call. OFFSET 0 keeps it first.
      FROM (SELECT s.stream_id, queues_blocked_after_{{work}}(p_queue, s.stream_id) AS blocked_after FROM wh_streams s
             WHERE s.queue = p_queue AND s.held_by IS NOT NULL
               AND EXISTS (SELECT FROM {{work}} w WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL{{in_queue}})
             ORDER BY s.stream_id OFFSET 0) s
     CROSS JOIN LATERAL (
           SELECT count(*) AS waiting FROM (
               SELECT FROM {{work}} w
                WHERE w.stream_id = s.stream_id AND w.position > s.blocked_after AND w.processed_at IS NULL{{in_queue}}
                ORDER BY w.position LIMIT p_max_messages) later) behind
     WHERE behind.waiting > 0
     LIMIT p_max_streams;
END $$;
