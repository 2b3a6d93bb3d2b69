-- Record a page view and return the end of the user's previous visit.
--
-- Arguments: p_visitor is the user's primary key. A view after more than p_gap of inactivity starts a new visit.
-- Returns: previous_at, which is NULL on the first visit. If a lock is unavailable for 500 ms, nothing is recorded
--   and is_known is false.
-- Locks: the user's row. If a concurrent request by the same user holds it, that request records the view.
CREATE FUNCTION deadletters_record_visit(
    p_visitor text, p_page text, p_gap interval, p_now timestamptz DEFAULT clock_timestamp(),
    OUT previous_at timestamptz, OUT is_known boolean
) LANGUAGE plpgsql SET lock_timeout = '500ms' AS $$
DECLARE
    -- Not %ROWTYPE: resolving it would lock the table before the exception handler is active.
    v_id bigint;
    v_seen_at timestamptz;
    v_previous_at timestamptz;
BEGIN
    is_known := true;
    SELECT v.id, v.seen_at, v.previous_at INTO v_id, v_seen_at, v_previous_at
      FROM deadletters_last_visits v WHERE v.visitor_id = p_visitor AND v.page = p_page;
    IF NOT FOUND THEN
        INSERT INTO deadletters_last_visits (visitor_id, page, seen_at)
        VALUES (p_visitor, p_page, p_now) ON CONFLICT DO NOTHING;
        RETURN;
    END IF;
    previous_at := CASE WHEN v_seen_at < p_now - p_gap THEN v_seen_at ELSE v_previous_at END;
    PERFORM 1 FROM deadletters_last_visits v WHERE v.id = v_id AND v.seen_at = v_seen_at FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE deadletters_last_visits v SET previous_at = deadletters_record_visit.previous_at, seen_at = p_now
         WHERE v.id = v_id;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    previous_at := NULL;
    is_known := false;
END
$$;
