-- Find the *restriction* of a letter: anything that blocks its automatic recovery whatever its policy says, such as a
-- hold or a warning. The main function is deadletters_get_restriction. Other functions check a group's mute, and
-- whether a recovery that automation has already chosen is still wanted.
--
-- "Retry now" is an operator's request that the scheduler send a letter without waiting for its policy.
--
-- A letter can be held in three ways:
--     Own hold: an operator has held this letter. Its operator_disposition (the operator's decision about the letter)
--         is HOLD_INDEFINITELY.
--     Group hold: an operator has held the letter's group. The hold applies at once, and is later *copied* to each
--         letter, by setting operator_disposition to HOLD_INDEFINITELY and held_by_group to the group.
--     System hold: Deadletters has held the letter. Its status is HELD, and its hold_reason says why.
--
-- These functions take no locks. ../__init__.py explains the placeholders and the planner workarounds.

-- Returns true if a group is muted at p_now for all of p_sources. A mute silences alerts, and does not affect recovery.
--
-- p_until, p_muted_sources: the group's muted_until and muted_sources. NULL p_muted_sources means every source.
CREATE FUNCTION deadletters_is_muted(p_until timestamptz, p_muted_sources text[], p_sources text[], p_now timestamptz)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_until > p_now) IS TRUE AND (p_muted_sources IS NULL OR p_sources <@ p_muted_sources)
$$;

-- Returns one row with a letter's restriction and the facts behind it, or no row if the letter does not exist.
--
-- p_policies: policies to simulate instead of the stored ones, or NULL. See policies.sql.
--
-- The result `restriction` is the first of these that applies, or NULL. "Retry now" overrides only 5 and 6.
--     1. 'given_up': an operator has given up the letter.
--     2. 'held': the letter has its own hold or a group hold.
--     3. The reason of a system hold, for any reason other than 'exhausted'.
--     4. 'in_flight' or 'has_warnings': the letter has a warning. See warnings.sql.
--     5. 'linked_task': the letter's task starts another task, such as the next step of a chain, which no policy
--        recovers.
--     6. 'awaits_group': the letter's fingerprint is new, and may yet inherit the hold of a group.
--     7. 'exhausted': the system holds the letter because automatic recovery has reached its limit. This is the only
--        restriction that a retry after a deploy overrides, so it comes last and cannot hide another.
--
-- The other results are:
--     hold_reason: the reason of the system hold, or NULL.
--     own_disposition: the letter's operator_disposition, or NONE if that is only a copy of a group hold.
--     group_id, is_muted: the letter's group, and whether it is muted for the letter's source.
--     holding_group: the group whose hold applies to the letter, or NULL.
--
-- Read the joins (a) to (e) first. Each computes one fact, and the CASE at the top picks the restriction from those
-- facts.
CREATE FUNCTION deadletters_get_restriction(p_letter uuid, p_now timestamptz, p_policies jsonb DEFAULT NULL)
RETURNS TABLE (restriction text, hold_reason text, own_disposition integer, group_id uuid, holding_group uuid, is_muted boolean)
LANGUAGE sql STABLE AS $$
    SELECT CASE
           WHEN own.disposition = {{Disposition.MARK_PERMANENTLY_FAILED}} THEN 'given_up'
           WHEN own.disposition = {{Disposition.HOLD_INDEFINITELY}} OR group_hold.group_id IS NOT NULL THEN 'held'
           WHEN system_hold.reason <> 'exhausted' THEN system_hold.reason
           -- From here on, system_hold.reason is either 'exhausted' or NULL.
           WHEN by_warning.restriction IS NOT NULL THEN by_warning.restriction
           -- "Retry now" skips 5 and 6, which leaves 'exhausted' or no restriction.
           WHEN own.disposition = {{Disposition.RETRY_NOW}} THEN system_hold.reason
           WHEN l.origin ? 'linked_tasks'
                AND cardinality(deadletters_get_manual_links(l.dead_letter_id, p_policies)) > 0 THEN 'linked_task'
           -- A fingerprint that Python has computed (version 3 or later) can inherit a hold from the older fingerprints
           -- that it replaces. Its column `site` is NULL until groups/refingerprint.py has checked for such a
           -- hold. If any group is held, the letter waits for that check, and until all letters have been regrouped.
           WHEN l.error_fingerprint_version > 2
                AND EXISTS (SELECT FROM deadletters_failure_groups h WHERE h.operator_disposition = {{Disposition.HOLD_INDEFINITELY}})
                AND ((SELECT f.site FROM deadletters_group_fingerprints f
                       WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) IS NULL
                     OR (SELECT deadletters_is_regrouping()))
               THEN 'awaits_group'
           ELSE system_hold.reason  -- 'exhausted', or no restriction.
           END,
           system_hold.reason, own.disposition, g.group_id, group_hold.group_id,
           deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[l.source_table], p_now)
      FROM wh_dead_letters l
     CROSS JOIN LATERAL (
           -- (a) system_hold: why the system holds the letter. A held letter with neither a known reason nor an
           -- operator's hold was written by another program, and gets the reason 'inspect'.
           SELECT CASE WHEN l.recovery_status <> {{RecoveryStatus.HELD}} THEN NULL
                       WHEN l.hold_reason = ANY ({{hold_reasons}}) THEN l.hold_reason
                       WHEN l.operator_disposition <> {{Disposition.HOLD_INDEFINITELY}} THEN 'inspect' END AS reason) system_hold
     CROSS JOIN LATERAL (
           -- (b) by_warning: the restriction that follows from the letter's warnings, if any.
           SELECT CASE WHEN deadletters_may_have_warnings(l)
                       THEN deadletters_get_warning_restriction(
                            l.dead_letter_id, p_now,
                            -- Whether the policy accepts repeating work. Only a warning that is stored in l.warnings
                            -- can depend on this, so other letters skip the call.
                            l.warnings IS NOT NULL AND deadletters_may_repeat(l.dead_letter_id, p_policies))
                  END AS restriction) by_warning
      LEFT JOIN LATERAL (
           -- (c) g: the letter's group. held_at is NULL unless the group's hold covers the letter's source. The hold of
           -- a user with limited permissions covers only their sources, and NULL held_sources means every source.
           SELECT g.group_id, g.muted_until, g.muted_sources,
                  CASE WHEN (l.source_table = ANY (g.held_sources)) IS NOT FALSE THEN g.held_at END AS held_at
             FROM deadletters_failure_groups g
            WHERE g.group_id = (SELECT f.group_id FROM deadletters_group_fingerprints f
                                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version)
            LIMIT 1) g ON true
     CROSS JOIN LATERAL (
           -- (d) own: the operator's decision about this letter, ignoring a copied group hold.
           SELECT CASE WHEN l.held_by_group IS NOT NULL AND l.operator_disposition = {{Disposition.HOLD_INDEFINITELY}}
                       THEN {{Disposition.NONE}} ELSE l.operator_disposition END AS disposition) own
     CROSS JOIN LATERAL (
           -- (e) group_hold: the group whose hold applies, or NULL.
           SELECT CASE
                  -- An operator's decision about the letter itself takes precedence over any group hold.
                  WHEN own.disposition <> {{Disposition.NONE}} THEN NULL
                  -- A copied hold applies while that group is held, even if a new error has moved the letter to another
                  -- group.
                  WHEN l.held_by_group IS NOT NULL AND (
                       SELECT h.held_at FROM deadletters_failure_groups h WHERE h.group_id = l.held_by_group) IS NOT NULL
                      THEN l.held_by_group
                  -- An operator released the letter (decided_at) after both the group's hold and the latest failure.
                  -- Reopening also sets decided_at, but it copies the group's hold, so the previous case matches first.
                  WHEN l.decided_at >= greatest(g.held_at, l.dead_lettered_at) THEN NULL
                  WHEN g.held_at IS NOT NULL THEN g.group_id
                  END AS group_id) group_hold
     WHERE l.dead_letter_id = p_letter
     LIMIT 1
$$;

-- Returns true if automation still wants a recovery that it has already chosen or queued. A hold, a changed policy or
-- another deploy may have intervened since. The order of a stream is not checked.
--
-- p_build: the build, for a retry after a deploy. NULL for a policy's recovery, which must already be counted in the
--     letter's recovery_attempts.
-- p_scope: for a retry after a deploy, the `scope` of its run. The scope limits the age of letters, and a letter can
--     become too old while the run waits.
CREATE FUNCTION deadletters_is_still_wanted(p_letter uuid, p_build text, p_scope jsonb, p_now timestamptz) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l, deadletters_get_restriction(p_letter, p_now) r,
               deadletters_evaluate_policy(deadletters_get_facts(l)) p
         WHERE l.dead_letter_id = p_letter
           AND nullif(r.restriction, 'exhausted') IS NULL  -- The letter has no restriction, or only 'exhausted'.
           AND CASE
               -- A policy's recovery.
               WHEN p_build IS NULL THEN
                   -- The recovery is within the policy's limit. If the policy has become manual, max_recoveries is
                   -- NULL, and this test fails.
                   l.recovery_attempts <= p.max_recoveries
                   -- The policy's run is not paused.
                   AND NOT EXISTS (SELECT FROM deadletters_get_gate(r.group_id, l.source_table) g WHERE g.is_paused)
                   -- If a policy has just changed, the first delay must have passed, because it may now be longer.
                   -- An update job without a group exists until such a change has reached every letter.
                   AND (greatest(l.dead_lettered_at, (l.origin ->> 'imported_at')::timestamptz)
                            + p.first_delay_seconds * interval '1 second' <= p_now
                        OR NOT EXISTS (SELECT FROM deadletters_policy_update_jobs j WHERE j.group_id IS NULL))
               -- A retry on p_build.
               ELSE
                   p.retries_after_deploy
                   AND NOT deadletters_is_too_old(
                       l.first_dead_lettered_at, (p_scope #>> '{build_retry,max_age_days}')::integer, p_now)
                   -- No other build has replaced p_build. The source '' stands for the built-in queues.
                   AND NOT deadletters_is_replaced(p_build, CASE WHEN l.origin IS NULL THEN '' ELSE l.source_table END)
               END);
END $$;
