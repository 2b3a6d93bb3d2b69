-- The SQL behind queues.cancel(), with which a sender withdraws a message before it runs.

-- Deletes an inbox message that no worker has claimed or attempted, and returns true. The message's ID is also deleted
-- from wh_message_deduplication, so that the ID can be sent again.
--
-- Returns false, and keeps no lock, if the message is missing, claimed (instance_id), attempted, stopped by an
-- operator, recovered from a dead letter, or a call of a dead-letter hook.
--
-- The caller's transaction may stay open for a long time, so it must hold no lock that a drainer waits for. Drainers
-- skip a locked message, but they would wait for a locked stream. This function therefore neither locks nor reads the
-- stream. Instead, every claim sets instance_id on the message's own row. Whoever locks that row first wins: either
-- the claim skips the message, or this function sees instance_id and returns false.
--
-- The delete trigger counts the message as removed. The count of sent messages is not reduced, because Prometheus
-- would mistake that for a restart of the counter.
-- Lock order: the row in wh_message_deduplication, then the message. Sending a message uses the same order.
CREATE FUNCTION queues_cancel(p_message uuid) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_stream uuid;
BEGIN
    PERFORM FROM wh_message_deduplication d WHERE d.message_id = p_message FOR UPDATE;
    DELETE FROM wh_inbox w
     WHERE w.message_id = p_message
       -- IS TRUE hides this condition from the partial indexes, so that the planner must use the primary key.
       -- A due time of queues_never() means that an operator has stopped the message.
       AND (w.processed_at IS NULL AND w.scheduled_for < queues_never()) IS TRUE
       AND w.instance_id IS NULL AND w.attempts = 0
       AND w.dead_letter_id IS NULL AND NOT starts_with(w.message_type, {{hook_prefix}})
    RETURNING w.stream_id INTO STRICT v_stream;
    -- Delete the ID only now, after the message. While this function waited for a lock above, another transaction may
    -- have cancelled the message and sent it again. That creates a new row for the ID, which must be deleted too.
    DELETE FROM wh_message_deduplication d WHERE d.message_id = p_message;

    -- Until this transaction commits, drainers still see the message, and may give its due time to the stream. A row in
    -- wh_arrivals makes them check the stream again afterwards.
    IF v_stream IS NOT NULL THEN
        INSERT INTO wh_arrivals (queue, stream_id) VALUES ('wh_inbox', v_stream);
    END IF;
    RETURN true;
EXCEPTION WHEN no_data_found THEN
    -- INTO STRICT raises this if no message was deleted. The DELETE may still have locked the message: it waits for a
    -- concurrent claim, locks the row, and then finds that the row no longer matches. An exception releases that lock,
    -- which a plain RETURN would keep.
    RETURN false;
END $$;
