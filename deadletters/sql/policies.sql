-- Policy lookup and cooldowns. These mirror get_policy and cooldown_after in policies/rules.py. They take no locks.

-- Returns the policy for the cause and reason, else the policy for the cause alone, else NULL.
-- A missing cause is inferred from the reason: 6 is an expired lease.
CREATE FUNCTION deadletters_get_policy(p_cause text, p_reason integer) RETURNS deadletters_recovery_policies
LANGUAGE sql STABLE AS $$
    SELECT p.*
      FROM deadletters_recovery_policies p
     WHERE p.cause = coalesce(nullif(p_cause, ''), CASE p_reason WHEN 6 THEN 'worker_lost' ELSE 'attempts_exhausted' END)
       AND (p.failure_reason = p_reason OR p.failure_reason IS NULL)
     ORDER BY p.failure_reason NULLS LAST
     LIMIT 1
$$;

-- Returns the wait before the next automatic recovery. The cooldown doubles with each of the p_attempts earlier
-- recoveries, up to one day. p_jitter, in [0, 1), scales it to 50-100%.
CREATE FUNCTION deadletters_cooldown_after(
    p_cooldown_seconds integer, p_attempts integer, p_jitter double precision DEFAULT random()
) RETURNS interval LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT least(p_cooldown_seconds * 2.0::double precision ^ least(p_attempts, 60), 86400)
           * (0.5 + p_jitter / 2) * interval '1 second'
$$;
