-- Returns the highest position in a stream of {{work}} that may be claimed.
--
-- A blocked stream runs up to its first blocking letter that has not been requeued. If all have been requeued, it
-- runs through the last of them, and later messages wait for that one to succeed. At most 100 blocks are examined.
--
-- p_held_by: the stream's held_by; NULL if it is not blocked. Takes no locks.
CREATE FUNCTION queues_last_runnable_{{work}}(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF p_held_by IS NULL THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (
        SELECT coalesce(
               min(b.position - 1) FILTER (WHERE requeued.position IS NULL),
               max(requeued.position),
               -- An external writer may have set held_by without adding a block.
               (SELECT w.position FROM {{work}} w WHERE w.dead_letter_id = p_held_by AND w.processed_at IS NULL LIMIT 1))
          FROM (SELECT * FROM queues_stream_blocks
                 WHERE queue = p_queue AND stream_id = p_stream_id ORDER BY position LIMIT 100) b
          LEFT JOIN LATERAL (
               SELECT w.position FROM {{work}} w
                WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true);
END $$;
