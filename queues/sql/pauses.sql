-- Pauses, with which an operator stops drainers from claiming some of the messages.

-- Returns true if an outbox destination is urgent (see core/destinations.py). An app may redefine this function.
CREATE FUNCTION queues_is_urgent(p_destination text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT false
$$;

-- Returns the active pauses that apply to a lane. Locks nothing.
--
-- p_source: the table, such as 'wh_inbox'.
-- p_lane: the name of the lane.
--
-- A pause applies if it names the lane, or if it covers the whole table (kind = 'source'). However, a pause of the
-- whole outbox does not apply to urgent destinations.
CREATE FUNCTION queues_list_pauses(p_source text, p_lane text, p_now timestamptz) RETURNS TABLE (pause_id bigint)
LANGUAGE sql STABLE AS $$
    SELECT p.id FROM queues_pauses p
     WHERE p.source = p_source AND (p.until IS NULL OR p.until > p_now)
       AND (p.value = p_lane
            OR p.kind = 'source' AND (p_source = 'wh_outbox' AND queues_is_urgent(p_lane)) IS NOT TRUE)
$$;
