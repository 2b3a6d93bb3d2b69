-- What keeps automation from sending a letter, whatever its policy says. These functions take no locks.
--
-- "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.

-- Returns whether a group's mute applies at p_now to each of p_sources. The first two arguments are the group's
-- muted_until and muted_sources. A mute does not affect recovery.
CREATE FUNCTION deadletters_is_muted(p_until timestamptz, p_muted_sources text[], p_sources text[], p_now timestamptz)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_until > p_now) IS TRUE AND (p_muted_sources IS NULL OR p_sources <@ p_muted_sources)
$$;

-- Returns what blocks the automatic recovery of a letter, apart from its policy. A group's hold counts at once, before
-- it has been copied to the letter. No row if the letter does not exist.
--
-- restriction: the first of these that applies, or NULL. "Retry now" overrides only 5 and 6.
--     1. 'given_up': an operator has given up the letter.
--     2. 'held': an operator has held the letter or its group.
--     3. A HoldReason other than 'exhausted': the system holds the letter.
--     4. 'in_flight' or 'has_warnings': the letter has a warning. See deadletters_get_warning_restriction.
--     5. 'linked_task': the letter's task is linked to another task, which no policy recovers.
--     6. 'awaits_group': the letter's fingerprint is new, and may yet inherit the hold of a group.
--     7. 'exhausted': the system holds the letter because automatic recovery has ended. This comes last, because it
--        is the only restriction that a build retry overrides, and so must not hide another.
-- hold_reason: that of a held letter. It is 'inspect' if another system has held the letter without a reason.
-- own_disposition: the letter's disposition, unless that is a hold copied from a group.
-- holding_group: the group whose hold applies.
--
-- The joins compute one value each, which the CASE then ranks:
--     own.disposition: the result own_disposition.
--     group_hold.group_id: the result holding_group.
--     system_hold.reason: the result hold_reason.
--     by_warning.restriction: restriction 4, or NULL.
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
           -- Versions 1 and 2 are SQL_VERSION and CAUSE_VERSION (contents/errors/fingerprints.py). A fingerprint of a later
           -- version can inherit a hold from the fingerprints that it replaces. Its site is NULL until
           -- triage/groups/refingerprint.py has looked for those. If no group is held, there is no hold to wait for.
           WHEN l.error_fingerprint_version > 2
                AND EXISTS (SELECT FROM deadletters_failure_groups h WHERE h.operator_disposition = {{Disposition.HOLD_INDEFINITELY}})
                AND (SELECT f.site FROM deadletters_group_fingerprints f
                      WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) IS NULL
               THEN 'awaits_group'
           ELSE system_hold.reason  -- 'exhausted', or no restriction.
           END,
           system_hold.reason, own.disposition, g.group_id, group_hold.group_id,
           deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[l.source_table], p_now)
      FROM wh_dead_letters l
     CROSS JOIN LATERAL (
           SELECT CASE WHEN l.recovery_status <> {{RecoveryStatus.HELD}} THEN NULL
                       WHEN l.hold_reason = ANY ({{hold_reasons}}) THEN l.hold_reason
                       WHEN l.operator_disposition <> {{Disposition.HOLD_INDEFINITELY}} THEN 'inspect' END AS reason) system_hold
     CROSS JOIN LATERAL (
           SELECT CASE WHEN deadletters_may_have_warnings(l)
                       THEN deadletters_get_warning_restriction(
                            l.dead_letter_id, p_now,
                            -- Only a stored warning can have the class 'repeat', so other letters skip this call.
                            l.warnings IS NOT NULL AND deadletters_may_repeat(l.dead_letter_id, p_policies))
                  END AS restriction) by_warning
      LEFT JOIN LATERAL (
           -- The hold of a user with limited permissions covers only the letters of their sources. NULL held_sources means all.
           SELECT g.group_id, g.muted_until, g.muted_sources,
                  CASE WHEN (l.source_table = ANY (g.held_sources)) IS NOT FALSE THEN g.held_at END AS held_at
             FROM deadletters_failure_groups g
            WHERE g.group_id = (SELECT f.group_id FROM deadletters_group_fingerprints f
                                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version)
            LIMIT 1) g ON true
     CROSS JOIN LATERAL (
           SELECT CASE WHEN l.held_by_group IS NOT NULL AND l.operator_disposition = {{Disposition.HOLD_INDEFINITELY}}
                       THEN {{Disposition.NONE}} ELSE l.operator_disposition END AS disposition) own
     CROSS JOIN LATERAL (
           SELECT CASE
                  -- An operator's decision about the letter itself takes precedence.
                  WHEN own.disposition <> {{Disposition.NONE}} THEN NULL
                  -- A copied hold stays with the letter if it fails with another error.
                  WHEN l.held_by_group IS NOT NULL AND (
                       SELECT h.held_at FROM deadletters_failure_groups h WHERE h.group_id = l.held_by_group) IS NOT NULL
                      THEN l.held_by_group
                  -- Releasing a single letter overrides its group's hold until the letter fails again. Reopening
                  -- also sets decided_at, but copies the hold, so that the case above applies.
                  WHEN l.decided_at >= greatest(g.held_at, l.dead_lettered_at) THEN NULL
                  WHEN g.held_at IS NOT NULL THEN g.group_id
                  END AS group_id) group_hold
     WHERE l.dead_letter_id = p_letter
     LIMIT 1
$$;

-- Returns the first letter of a letter's stream that is open or held, if that is an earlier one; else NULL.
--
-- A message that an operator has removed from its queue counts only while it blocks the stream. Otherwise the stream
-- has continued without it, and nobody may ever mean to recover it. The two kinds are looked up separately, so that
-- neither lookup has to skip any number of removed messages.
CREATE FUNCTION deadletters_get_earlier_letter(p_letter uuid) RETURNS uuid
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (
        SELECT first.dead_letter_id
          FROM (SELECT *, {{queue_position}} AS position FROM wh_dead_letters WHERE dead_letter_id = p_letter LIMIT 1) l
         CROSS JOIN LATERAL (
               -- The stream's first open or held letter that no operator has removed from the queue.
               (SELECT {{queue_position}} AS position, first_dead_lettered_at, dead_letter_id FROM wh_dead_letters
                 WHERE stream_id = nullif(l.stream_id, '00000000-0000-0000-0000-000000000000')
                   AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
                   AND (cause <> 'operator' OR cause IS NULL)  -- Matches the index.
                   AND source_table = l.source_table AND perspective_name IS NOT DISTINCT FROM l.perspective_name
                 ORDER BY 1, 2, 3 LIMIT 1)
               UNION ALL
               -- The first open or held letter that blocks the stream, whatever its cause.
               (SELECT blocker.* FROM queues_stream_blocks b
                 CROSS JOIN LATERAL (
                       SELECT {{queue_position}}, first_dead_lettered_at, dead_letter_id FROM wh_dead_letters
                        WHERE dead_letter_id = b.dead_letter_id  -- "+ 0" keeps the planner from using an index of the status.
                          AND recovery_status + 0 IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) LIMIT 1) blocker
                 WHERE b.queue = concat_ws(':', l.source_table, l.perspective_name) AND b.stream_id = l.stream_id
                 ORDER BY b.position LIMIT 1)
                ORDER BY 1, 2, 3 LIMIT 1) first
         WHERE (first.position, first.first_dead_lettered_at, first.dead_letter_id)
               < (l.position, l.first_dead_lettered_at, l.dead_letter_id));
END $$;

-- Returns whether a policy's recovery, or a retry on p_build, is still wanted. The order of a stream is not checked.
--
-- p_build: NULL for a policy's recovery, which recovery_attempts already includes.
-- p_scope: for a retry on p_build, the scope of its run. A letter can reach the scope's age limit while the run waits.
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
                   -- The recovery is within the limit. A manual letter has none, and fails this test.
                   l.recovery_attempts <= p.max_recoveries
                   -- The policy's run is not paused.
                   AND NOT EXISTS (SELECT FROM deadletters_get_gate(r.group_id, l.source_table) g WHERE g.is_paused)
                   -- The first delay has passed. This matters only while a changed policy has yet to reach every letter,
                   -- which is the work of an update job without a group.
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
