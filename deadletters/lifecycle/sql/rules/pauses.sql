-- Read whether an operator has paused recovery, for one source or for all. lifecycle/pauses.py describes the pauses.

-- Returns one row that says whether the recovery of p_source's letters is paused, and when it was last resumed (NULL if
-- never). Takes no locks.
--
-- In queues_pauses, source = 'recovery' marks a pause of recovery. `value` is the letters' source, or '' for every
-- source. `until` is NULL while the pause lasts.
CREATE FUNCTION deadletters_get_recovery_pause(p_source text) RETURNS TABLE (is_paused boolean, resumed_at timestamptz)
LANGUAGE sql STABLE AS $$
    SELECT bool_or(p.until IS NULL) IS TRUE, max(p.until) FROM queues_pauses p
     WHERE p.source = 'recovery' AND p.value IN ('', p_source)
$$;
