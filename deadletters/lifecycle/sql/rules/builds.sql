-- Answer questions about builds: whether a build has been deployed or replaced, and whether it includes the fix for a
-- group.
--
-- The table deadletters_generations has one row for each source, service and build name. Its source '' stands for this
-- project's own workers. A name alone is ambiguous, because two sources can both call a build "1.2". The names '' and
-- 'unversioned' mean that the build is unknown.
--
-- These functions take no locks.

-- Returns when a source's oldest worker was first seen, or NULL if the source has no workers.
--
-- Callers use this instead of EXISTS because it reads only one index entry. For a source without workers, EXISTS would
-- scan the whole table if another source has most of the rows.
CREATE FUNCTION deadletters_workers_since(p_source text) RETURNS timestamptz
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (SELECT w.first_seen_at FROM deadletters_source_workers w WHERE w.source = p_source ORDER BY 1 LIMIT 1);
END $$;

-- Returns true if a source *follows the project*, which means that this project's builds handle the source's letters.
-- All of these must be true:
--   - The source is not another service (a remote source).
--   - The source has no workers of its own.
--   - If the source has any builds, its latest build is also a build of this project.
CREATE FUNCTION deadletters_follows_project(p_source text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)
       AND deadletters_workers_since(p_source) IS NULL
       AND (SELECT EXISTS (SELECT FROM deadletters_generations p WHERE p.source = '' AND p.build = b.build)
              FROM deadletters_generations b WHERE b.source = p_source ORDER BY b.last_seen_at DESC LIMIT 1) IS NOT FALSE
$$;

-- Returns true if p_build has been deployed on the workers that handle p_source's letters. A build counts as deployed
-- once all live workers have reported that build or a later one. See Generation.deployed_at.
--
-- p_build can be a build of p_source itself. It can also be a build of this project, if p_source follows the project
-- (see above), or still did so when the build was first seen.
CREATE FUNCTION deadletters_has_deployed(p_source text, p_build text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM deadletters_generations b
                    WHERE b.build = p_build AND b.deployed_at IS NOT NULL
                      AND (b.source = p_source OR b.source = '' AND (
                           deadletters_follows_project(p_source)
                           -- A connector that had no workers of its own when the build was first seen.
                           OR NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)
                              AND b.first_seen_at < deadletters_workers_since(p_source))))
$$;

-- Returns true if every service of p_source that ran p_build has since run another deployed build. A rollback to an
-- older build counts too.
CREATE FUNCTION deadletters_is_replaced(p_build text, p_source text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(EXISTS (SELECT FROM deadletters_generations o
                             WHERE o.source = b.source AND o.service = b.service AND o.last_seen_at > b.last_seen_at
                               AND o.deployed_at IS NOT NULL)) IS TRUE
      FROM deadletters_generations b WHERE b.build = p_build AND b.source = p_source
$$;

-- Returns true if a message first became a dead letter too long ago for a retry after a deploy.
--
-- p_max_age_days: the setting DEPLOY_RETRY_DAYS. NULL means that there is no limit.
CREATE FUNCTION deadletters_is_too_old(p_first_dead_lettered_at timestamptz, p_max_age_days integer, p_now timestamptz)
RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (p_first_dead_lettered_at < p_now - p_max_age_days * interval '24 hours') IS TRUE
$$;

-- Returns true if the build p_build of p_source includes the fix that was made in the build p_fix. One of these must be
-- true:
--   - p_build is p_fix itself.
--   - p_fix has been deployed, and p_build was first seen after p_fix in the same service.
--   - p_fix has been deployed, and p_build has a name but no row. A build of this project can fail before it has been
--     registered, so such a build counts as the newest.
CREATE FUNCTION deadletters_includes_fix(p_source text, p_build text, p_fix text) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT p_build = p_fix OR p_build NOT IN ('', 'unversioned') AND deadletters_has_deployed(p_source, p_fix) AND (
        -- If p_build has no row, bool_or is NULL, and coalesce gives true.
        SELECT coalesce(bool_or(EXISTS (SELECT FROM deadletters_generations f
                                         WHERE (f.service, f.build, f.source) = (b.service, p_fix, b.source)
                                           AND f.first_seen_at < b.first_seen_at)), true)
          FROM deadletters_generations b
         WHERE b.build = p_build
           AND (b.source = p_source
                -- This project's builds count too, unless the source is another service.
                OR b.source = '' AND NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)))
$$;

-- Returns true if the fix for the group p_group applies to the source p_source. p_build is the name of the build that
-- has the fix.
--
-- An operator gives only the build's name, and two sources can use the same name. So the function looks at the group's
-- failures on builds without the fix. If they all came from other sources, the fix is for those sources, and the result
-- is false. A group of 10,000 letters or more is too large to check, and gives true.
CREATE FUNCTION deadletters_build_concerns_source(p_group uuid, p_build text, p_source text) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    -- The group has no letters of other sources.
    IF NOT EXISTS (SELECT FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
                    WHERE f.group_id = p_group AND c.source_table <> p_source AND c.n > 0) THEN
        RETURN true;
    END IF;
    RETURN (
        WITH letters AS (
            -- is_native: the letter comes from this project's own queues, and was not imported.
            SELECT l.dead_letter_id, l.source_table, l.origin IS NULL AS is_native
              FROM deadletters_group_fingerprints f
              JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
             WHERE f.group_id = p_group LIMIT 10000
        ), builds AS MATERIALIZED (
            -- Every build on which one of those letters has failed.
            SELECT DISTINCT l.source_table, l.is_native,
                   unnest(ARRAY(SELECT o.generation FROM deadletters_occurrences o
                                 WHERE o.dead_letter_id = l.dead_letter_id)) AS build
              FROM letters l
        )
        -- Did one of the failures without the fix happen in p_source? A native letter's failure counts too if p_source
        -- follows the project. If there are no failures without the fix, bool_or is NULL, which counts as true.
        SELECT (SELECT count(*) FROM letters) = 10000
               OR bool_or(b.source_table = p_source OR b.is_native AND deadletters_follows_project(p_source)) IS NOT FALSE
          FROM builds b WHERE NOT deadletters_includes_fix(b.source_table, b.build, p_build));
END $$;
