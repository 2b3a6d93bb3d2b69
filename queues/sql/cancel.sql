-- Deletes an inbox message that no worker has claimed or attempted, and forgets its ID. Returns false for any other
-- message, and then keeps no lock.
--
-- The caller's transaction may stay open for a long time, so it must hold no lock that a drainer waits for. Drainers
-- skip a locked message, but they would wait for a locked stream. The stream is therefore neither locked nor read.
-- Instead, every claim sets the message's instance_id, and the lock on that one row decides a race.
--
-- The delete trigger counts the message as removed. The count of sent messages is not reduced, because Prometheus
-- would mistake that for a restart of the counter.
-- Lock order: the deduplication ID, then the message, as when a message is sent.
CREATE FUNCTION queues_cancel(p_message uuid) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_stream uuid;
BEGIN
    PERFORM FROM wh_message_deduplication d WHERE d.message_id = p_message FOR UPDATE;
    DELETE FROM wh_inbox w
     WHERE w.message_id = p_message
       -- As a condition that no partial index matches, this leaves the primary key as the only plan.
       AND (w.processed_at IS NULL AND w.scheduled_for < queues_never()) IS TRUE
       AND w.instance_id IS NULL AND w.attempts = 0
       AND w.dead_letter_id IS NULL AND NOT starts_with(w.message_type, {{hook_prefix}})
    RETURNING w.stream_id INTO STRICT v_stream;
    -- This comes last, because another transaction may have cancelled the message and sent it again during the wait.
    DELETE FROM wh_message_deduplication d WHERE d.message_id = p_message;

    -- Until the commit, drainers can still schedule the stream for this message. An arrival makes them look again.
    IF v_stream IS NOT NULL THEN
        INSERT INTO wh_arrivals (queue, stream_id) VALUES ('wh_inbox', v_stream);
    END IF;
    RETURN true;
EXCEPTION WHEN no_data_found THEN
    -- The exception releases the locks. A DELETE that has waited for a claim locks the row even though it skips it.
    RETURN false;
END $$;
