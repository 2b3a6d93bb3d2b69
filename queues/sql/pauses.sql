-- Which messages a pause covers.

-- Returns the active pauses that cover a lane of a source. Locks nothing.
--
-- A pause of the whole outbox leaves out notifications, because a forgotten pause would otherwise hide every failure.
CREATE FUNCTION queues_list_pauses(p_source text, p_lane text, p_now timestamptz) RETURNS TABLE (pause_id bigint)
LANGUAGE sql STABLE AS $$
    SELECT p.id FROM queues_pauses p
     WHERE p.source = p_source AND (p.until IS NULL OR p.until > p_now)
       AND (p.value = p_lane
            OR p.kind = 'source' AND (p_source = 'wh_outbox' AND starts_with(p_lane, {{alert_prefix}})) IS NOT TRUE)
$$;
