-- Select the letters to retry after a deploy, and register this project's builds.
--
-- Each build has a row in deadletters_generations (see rules/builds.sql).
--
-- Start reading at deadletters_build_retry_candidates. Only deadletters_register_generations takes locks.

-- Returns true if a build retry has already had its chance to send a letter since the build was last deployed.
--
-- Such a letter is not selected again, for two reasons. If a run stops because its canaries have failed, its other
-- letters should wait for the next deploy. And a letter that cannot be sent must not start one run after another.
--
-- p_letter, p_row_version: the letter's id and current row_version.
-- p_build: the id of the build's row.
CREATE FUNCTION deadletters_was_offered(p_letter uuid, p_row_version integer, p_build bigint) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = p_letter OFFSET 0) i
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_runs r WHERE r.run_id = i.run_id LIMIT 1) r
          JOIN deadletters_generations b ON b.id = p_build AND (b.build, b.source) = (r.generation, r.generation_source)
         WHERE r.kind = 'build_retry'
           -- i is the letter's item in the run r. The letter has had its chance if the run was stopped, the item was
           -- not skipped, or the recovery was cancelled ('withdrawn').
           AND (r.stop_reason <> '' OR i.state <> 'skipped' OR i.reason = 'withdrawn'
                -- After any other skip, the letter gets another chance if its stream was blocked, or if the letter has
                -- changed since. So the skip counts only if neither is true.
                OR i.reason <> 'stream_blocked' AND i.row_version = p_row_version)
           -- The service has run no other build since the run was created.
           AND NOT EXISTS (SELECT FROM deadletters_generations o
                            WHERE o.source = b.source AND o.service = b.service AND o.id <> b.id
                              AND o.last_seen_at > r.created_at));
END $$;

-- Returns true if retrying a letter on p_build would run different code from that of its latest failure.
--
-- p_failed_on, p_failed_at: the build name and time of that failure. The caller has checked that p_failed_on is not the
--     name of p_build.
CREATE FUNCTION deadletters_has_build_changed(
    p_build deadletters_generations, p_failed_on text, p_failed_at timestamptz, p_now timestamptz
) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_services text[];
BEGIN
    -- The usual case: the letter failed before p_build was deployed.
    IF p_failed_at < coalesce(p_build.deployed_at, p_now) THEN
        RETURN true;
    END IF;
    IF p_failed_on IN ('', 'unversioned') THEN  -- The failure may have happened on p_build itself.
        RETURN false;
    END IF;
    -- The letter failed after the deploy, but on another build. Find the services that have run that other build.
    v_services := ARRAY(SELECT g.service FROM deadletters_generations g WHERE g.source = p_build.source AND g.build = p_failed_on);
    IF v_services = '{}' OR p_build.service = ANY (v_services) THEN  -- A rollback, or a late failure of an old worker.
        RETURN true;
    END IF;
    -- The letter failed in another service that handles the same message type. That counts as a change only after this
    -- sequence: the letter fails, p_build's service runs another build, and that service then returns to p_build.
    RETURN EXISTS (SELECT FROM deadletters_generations g
                    WHERE g.source = p_build.source AND g.service = p_build.service AND g.id <> p_build.id
                      AND g.last_seen_at > p_failed_at);
END $$;

-- Returns the letters that are eligible for a retry on the build named p_build. All of these must be true:
--   - The letter is open, or is held only because it has used all of its policy's recoveries. No operator has held the
--     letter or its group.
--   - No warning blocks it, and any follow-up tasks, such as the rest of a chain, have automatic policies.
--   - It has not been retried on this build, and the build has changed since its latest failure.
--   - If the letter has ever failed on this build, the cause was an outage, which says nothing about the build's code.
--   - It is not older than p_max_age_days; see deadletters_is_too_old.
--   - The build handles its type or perspective. An outbox letter has no handler, so it belongs to the service whose
--     build dead-lettered it, or to any service if that build is unknown.
--   - Its policy retries after a deploy. Such a retry does not count against the policy's limit.
--
-- p_source: '' for a build of this project, which retries the letters of the built-in queues. Otherwise the source
--     whose workers run the build, and whose imported letters are retried.
-- p_policies: policies to simulate instead of the stored ones, or NULL. See rules/policies.sql.
-- The result can_start is true if no other letter of the same stream has to be sent first.
--
-- PostgreSQL inlines this function. The caller must select one group or letter, or else set a timeout.
-- "recovery_status + 0" stops the planner from scanning all open letters instead of a group's.
CREATE FUNCTION deadletters_build_retry_candidates(
    p_build text, p_source text, p_max_age_days integer, p_now timestamptz, p_policies jsonb DEFAULT NULL
) RETURNS TABLE (dead_letter_id uuid, group_id uuid, can_start boolean) LANGUAGE sql STABLE AS $$
    SELECT l.dead_letter_id, f.group_id,
           l.stream_id IS NULL OR deadletters_get_earlier_letter(l.dead_letter_id) IS NULL
                                  AND NOT EXISTS (SELECT FROM deadletters_blocking_letter(l))
      FROM deadletters_group_fingerprints f
      JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
     CROSS JOIN LATERAL deadletters_get_facts(l) AS letter(facts)
     WHERE l.recovery_status + 0 IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
       AND l.generation IS DISTINCT FROM p_build AND NOT l.retried_on_generations @> ARRAY[p_build]
       -- A source's build retries only that source's letters.
       AND p_source IN ('', l.source_table)
       AND NOT deadletters_is_too_old(l.first_dead_lettered_at, p_max_age_days, p_now)
       -- The remaining conditions are costly, so they come last. b is the build's row.
       AND (SELECT true FROM deadletters_generations b
             WHERE b.build = p_build AND b.source = p_source
               AND CASE
                   -- Does the build handle this letter? An imported letter needs a destination, and a source with
                   -- workers.
                   WHEN l.origin IS NOT NULL THEN l.destination IS NOT NULL AND deadletters_workers_since(p_source) IS NOT NULL
                   WHEN l.source_table = 'wh_perspective_events' THEN b.perspectives @> ARRAY[l.perspective_name]
                   -- An outbox letter must have failed on an unknown build, or on a build of b's service.
                   WHEN l.source_table = 'wh_outbox' THEN
                       NOT EXISTS (SELECT FROM deadletters_generations o WHERE o.build = l.generation AND o.source = '')
                       OR EXISTS (SELECT FROM deadletters_generations o
                                   WHERE o.build = l.generation AND o.service = b.service AND o.source = '')
                   ELSE b.types @> ARRAY[l.message_type] END
               AND CASE
                   -- Does the policy retry the letter, and may it be sent? The CASE fixes the order of these checks.
                   WHEN (SELECT p.retries_after_deploy FROM deadletters_evaluate_policy(letter.facts, p_policies) p)
                        AND NOT deadletters_was_offered(l.dead_letter_id, l.row_version, b.id)
                   THEN deadletters_has_build_changed(b, l.generation, l.dead_lettered_at, p_now)
                        AND NOT EXISTS (SELECT FROM deadletters_occurrences e
                                         WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_build
                                           AND e.failure_reason NOT IN ({{outage_reasons}}))
                        -- A deploy overrides only the restriction 'exhausted', which means that the policy's limit has
                        -- been reached.
                        AND (SELECT nullif(r.restriction, 'exhausted')
                               FROM deadletters_get_restriction(l.dead_letter_id, p_now, p_policies) r) IS NULL END
             LIMIT 1)
$$;

-- Returns the letters of a group that are eligible for a retry on a build. Takes no locks.
CREATE FUNCTION deadletters_build_retry_letters(
    p_group uuid, p_build text, p_source text, p_max_age_days integer, p_now timestamptz
) RETURNS SETOF uuid LANGUAGE sql STABLE AS $$
    SELECT c.dead_letter_id FROM deadletters_build_retry_candidates(p_build, p_source, p_max_age_days, p_now) c
     WHERE c.group_id = p_group
$$;

-- Returns the next p_limit groups after the id p_after, in id order. The result is_due is true if the group needs a
-- build retry: one of its letters is eligible and can start, and no such run is under way.
--
-- See deadletters_build_retry_candidates for the other arguments. JIT is off because compiling takes longer than the
-- query.
CREATE FUNCTION deadletters_build_retry_groups(
    p_build text, p_source text, p_max_age_days integer, p_after uuid, p_limit integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (group_id uuid, is_due boolean) LANGUAGE sql STABLE SET jit = off AS $$
    SELECT g.group_id,
           -- No build retry of this group and build is under way. The test of the kind is redundant, but lets the
           -- planner use a partial index.
           NOT EXISTS (SELECT FROM deadletters_recovery_runs r
                        WHERE r.group_id = g.group_id AND r.generation = p_build AND r.kind = 'build_retry'
                          AND r.generation_source = p_source
                          -- A run that was stopped before it selected its letters (no snapshot_at) also prevents a new
                          -- run. It has no items, so deadletters_was_offered cannot find it.
                          AND (r.finished_at IS NULL OR r.state = 'stopped' AND r.snapshot_at IS NULL))
           AND EXISTS (SELECT FROM deadletters_build_retry_candidates(p_build, p_source, p_max_age_days, p_now) c
                        WHERE c.group_id = g.group_id AND c.can_start OFFSET 0)
      FROM (SELECT group_id FROM deadletters_failure_groups WHERE group_id > p_after ORDER BY group_id LIMIT p_limit) g
     ORDER BY g.group_id
$$;

-- Creates a row for each of this project's builds. An existing row gets a new last_seen_at, and any new types and
-- perspectives.
--
-- p_builds: array of {service, build, types, perspectives}.
-- Returns their ids. Locks: the builds, ordered by service and name.
CREATE FUNCTION deadletters_register_generations(p_builds jsonb, p_now timestamptz DEFAULT clock_timestamp())
RETURNS TABLE (id bigint) LANGUAGE sql AS $$
    INSERT INTO deadletters_generations AS k (service, build, types, perspectives, first_seen_at, last_seen_at)
    SELECT b.service, b.build, b.types, b.perspectives, p_now, p_now
      FROM jsonb_to_recordset(p_builds) AS b(service text, build text, types text[], perspectives text[])
     ORDER BY b.service, b.build
    ON CONFLICT (service, build, source) DO UPDATE
       SET last_seen_at = greatest(k.last_seen_at, excluded.last_seen_at),
           types = ARRAY(SELECT unnest(k.types) UNION SELECT unnest(excluded.types) ORDER BY 1),
           perspectives = ARRAY(SELECT unnest(k.perspectives) UNION SELECT unnest(excluded.perspectives) ORDER BY 1)
    RETURNING k.id
$$;
