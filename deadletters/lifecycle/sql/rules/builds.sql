-- Which builds concern which letters. A group can have letters from several sources, and two sources can both call a
-- build "1.2". In deadletters_generations, the source '' stands for this project's own workers.

-- Returns when a source's oldest worker was first seen, or NULL if it has none. This is asked for each letter, and reads
-- one index entry. EXISTS would scan the table for a source without workers if another has most of them. Takes no locks.
CREATE FUNCTION deadletters_workers_since(p_source text) RETURNS timestamptz
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (SELECT w.first_seen_at FROM deadletters_source_workers w WHERE w.source = p_source ORDER BY 1 LIMIT 1);
END $$;

-- Returns true if a source's letters are handled by this project's builds. That is so unless the source has workers of
-- its own, or its latest build is one that this project never had. Takes no locks.
CREATE FUNCTION deadletters_follows_project(p_source text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)
       AND deadletters_workers_since(p_source) IS NULL
       AND (SELECT EXISTS (SELECT FROM deadletters_generations p WHERE p.source = '' AND p.build = b.build)
              FROM deadletters_generations b WHERE b.source = p_source ORDER BY b.last_seen_at DESC LIMIT 1) IS NOT FALSE
$$;

-- Returns true if a build has been deployed where a source's letters are handled. A connector followed the project
-- before it had workers, so the project's builds of that time count too. See Generation.deployed_at. Takes no locks.
CREATE FUNCTION deadletters_has_deployed(p_source text, p_build text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM deadletters_generations b
                    WHERE b.build = p_build AND b.deployed_at IS NOT NULL
                      AND (b.source = p_source OR b.source = '' AND (
                           deadletters_follows_project(p_source)
                           OR NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)
                              AND b.first_seen_at < deadletters_workers_since(p_source))))
$$;

-- Returns true if each service that has run a build has since run another deployed one, which may be older. Takes no locks.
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

-- Returns true if a source's build p_build is p_fix, or was first seen after p_fix in the same service.
--
-- A build of this project can fail before it has been registered, and is then the newest. Takes no locks.
CREATE FUNCTION deadletters_includes_fix(p_source text, p_build text, p_fix text) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT p_build = p_fix OR p_build NOT IN ('', 'unversioned') AND deadletters_has_deployed(p_source, p_fix) AND (
        SELECT coalesce(bool_or(EXISTS (SELECT FROM deadletters_generations f
                                         WHERE (f.service, f.build, f.source) = (b.service, p_fix, b.source)
                                           AND f.first_seen_at < b.first_seen_at)), true)
          FROM deadletters_generations b
         WHERE b.build = p_build
           AND (b.source = p_source
                OR b.source = '' AND NOT EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = p_source)))
$$;

-- A group is resolved in a build by name only. Returns true if that name can mean a build of p_source.
--
-- It cannot if only other sources have failed on a build before it, because the fix is then about them. In a
-- group with too many letters to tell, returns true. Takes no locks.
CREATE FUNCTION deadletters_build_concerns_source(p_group uuid, p_build text, p_source text) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
                    WHERE f.group_id = p_group AND c.source_table <> p_source AND c.n > 0) THEN
        RETURN true;
    END IF;
    RETURN (
        WITH letters AS (
            SELECT l.dead_letter_id, l.source_table, l.origin IS NULL AS is_native
              FROM deadletters_group_fingerprints f
              JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
             WHERE f.group_id = p_group LIMIT 10000
        ), builds AS MATERIALIZED (
            SELECT DISTINCT l.source_table, l.is_native,
                   unnest(ARRAY(SELECT o.generation FROM deadletters_occurrences o
                                 WHERE o.dead_letter_id = l.dead_letter_id)) AS build
              FROM letters l
        )
        SELECT (SELECT count(*) FROM letters) = 10000
               OR bool_or(b.source_table = p_source OR b.is_native AND deadletters_follows_project(p_source)) IS NOT FALSE
          FROM builds b WHERE NOT deadletters_includes_fix(b.source_table, b.build, p_build));
END $$;
