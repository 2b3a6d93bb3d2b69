-- Triggers for the queue table {{work}}. They keep the streams and counters up to date, so that any client can
-- insert, reschedule or delete messages with plain SQL.
--
-- These triggers do not change a stream's row in wh_streams. They record an arrival instead. They count messages by
-- appending to queues_counter_deltas (see counters.sql).
--
-- docs/sql.md explains the terms, the placeholders, the lock order and the planner workarounds.

-- A NULL due time means now. Replacing it here keeps the claim query a simple index range.
CREATE FUNCTION queues_default_due_time_{{work}}() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;
CREATE TRIGGER queues_default_due_time_{{work}} BEFORE INSERT OR UPDATE OF scheduled_for ON {{work}}
    FOR EACH ROW WHEN (NEW.scheduled_for IS NULL) EXECUTE FUNCTION queues_default_due_time_{{work}}();

-- On insert: records an arrival for each stream, and counts the messages. A message with a dead_letter_id comes from a
-- recovery, and counts as returned instead of sent. One trigger does both jobs, because each additional trigger slows
-- down single-row inserts.
CREATE FUNCTION queues_after_insert_{{work}}() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT {{queue}}, w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT '{{work}}', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- Not during loaddata.
    RETURN NULL;
END $$;
CREATE TRIGGER queues_after_insert_{{work}} AFTER INSERT ON {{work}}
    REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION queues_after_insert_{{work}}();

-- On delete: updates the counters, and records an arrival if drainers must check the message's stream again. A stream
-- is not claimed until its first message is due, so deleting a delayed message can make the stream due earlier.
--
-- Sequential scans are off because a plan that was cached while wh_streams was empty would read that whole table for
-- each deleted message.
CREATE FUNCTION queues_after_delete_{{work}}() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    v_count bigint;
    v_in_streams bigint;
    v_succeeded bigint := 0;
BEGIN
    SELECT count(*), count(w.stream_id) INTO v_count, v_in_streams FROM deleted w;
    IF current_setting('queues.succeeding', true) = '{{work}}' THEN  -- Set by queues_record_{{work}}.
        v_succeeded := v_count;
    END IF;
    IF v_count > 0 THEN
        INSERT INTO queues_counter_deltas (source, succeeded, removed) VALUES ('{{work}}', v_succeeded, v_count - v_succeeded);
    END IF;
    IF v_in_streams = 0 THEN
        RETURN NULL;
    END IF;
    INSERT INTO wh_arrivals (queue, stream_id)
    SELECT DISTINCT {{queue}}, w.stream_id FROM deleted w
     -- Record an arrival if the message was delayed, or if its stream is not leased.
     WHERE w.stream_id IS NOT NULL AND (w.scheduled_for > clock_timestamp() OR (
           -- The stream's next message may be in a different lane than the deleted message, so a drainer must check
           -- the stream again. For a leased stream, that happens anyway when the lease ends.
           SELECT s.lease_token IS NULL FROM wh_streams s WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id));
    RETURN NULL;
END $$;
CREATE TRIGGER queues_after_delete_{{work}} AFTER DELETE ON {{work}}
    REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION queues_after_delete_{{work}}();

-- When a message of a stream becomes due earlier: records an arrival, so that drainers check the stream again.
CREATE FUNCTION queues_after_reschedule_{{work}}() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT {{queue}}, w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;
CREATE TRIGGER queues_after_reschedule_{{work}} AFTER UPDATE OF scheduled_for ON {{work}} FOR EACH ROW
    WHEN (NEW.scheduled_for < OLD.scheduled_for AND NEW.stream_id IS NOT NULL) EXECUTE FUNCTION queues_after_reschedule_{{work}}();

-- On truncate: counts the rows as removed.
CREATE TRIGGER queues_before_truncate_{{work}} BEFORE TRUNCATE ON {{work}}
    FOR EACH STATEMENT EXECUTE FUNCTION queues_count_truncated_work();
