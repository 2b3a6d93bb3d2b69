-- wh_streams.lane caches the lane of a stream's next message. An arrival or an unblocking can change that message, so
-- the cache is cleared, and the next poll fills it again. A leased stream gets its new lane when it is released.
CREATE FUNCTION queues_clear_stream_lane() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.lane := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER queues_clear_stream_lane BEFORE UPDATE OF version, held_by ON wh_streams
    FOR EACH ROW WHEN (NEW.lease_token IS NULL) EXECUTE FUNCTION queues_clear_stream_lane();
