-- Invalidates wh_streams.lane, which caches the lane of a stream's next message. Drainers use that column to find the
-- streams of one lane.
--
-- The next message can change when a message arrives (version changes), or when a dead letter blocks or unblocks the
-- stream (held_by changes). This trigger then clears the lane, and queues_admit_streams in claim.sql looks it up again.
-- A leased stream is skipped, because it gets its new lane when the lease ends.
CREATE FUNCTION queues_clear_stream_lane() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.lane := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER queues_clear_stream_lane BEFORE UPDATE OF version, held_by ON wh_streams
    FOR EACH ROW WHEN (NEW.lease_token IS NULL) EXECUTE FUNCTION queues_clear_stream_lane();
