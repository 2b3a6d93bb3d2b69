-- The pause of all recovery. See lifecycle/pauses.py for its rows and its lock.

-- Returns one row that says whether the recovery of a source's letters is paused, and when it was last resumed.
-- Takes no locks.
CREATE FUNCTION deadletters_get_recovery_pause(p_source text) RETURNS TABLE (is_paused boolean, resumed_at timestamptz)
LANGUAGE sql STABLE AS $$
    SELECT bool_or(p.until IS NULL) IS TRUE, max(p.until) FROM queues_pauses p
     WHERE p.source = 'recovery' AND p.value IN ('', p_source)
$$;
