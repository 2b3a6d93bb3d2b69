-- Replace the sample of a failure group after the sample letter has been deleted (purged).
--
-- A group copies its title and example error from its sample letter. That text must not outlive the letter. Start
-- reading at deadletters_replace_samples.

-- Returns the text that replaces the sample of a group that has no letters left.
CREATE FUNCTION deadletters_purged_sample() RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT 'The sample letter was purged'
$$;

-- Returns the title for a group that has no letters left: the exception type in p_title, or else neutral text.
--
-- The regular expression matches a title such as "KeyError" or "HTTPError [503]". However, the error "Ann: no such
-- user" has the title "Ann", which is not a type. So the name is kept only if it ends in Error or Exception, or if the
-- group has a code location (p_location) from a stack trace.
CREATE FUNCTION deadletters_purged_title(p_title text, p_location text)
RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN t.name ~ '(Error|Exception)$' OR (t.name IS NOT NULL AND p_location <> '') THEN t.name
                ELSE deadletters_purged_sample() END
      FROM substring(p_title FROM '^([A-Z][\w$]+)(?: \[.*\])?$') AS t(name)
$$;

-- Replaces the sample of each group in p_groups whose sample letter no longer exists. The new sample is the group's
-- newest letter, or neutral text if it has no letters.
--
-- A group that has been merged into another leaves an alias row, whose `snapshot` is a JSON copy of the old group. If
-- the copy's sample letter is deleted, the copy gets the neutral text, and never a new sample.
--
-- Locks: the groups and their aliases. It skips locked ones, because other writers lock groups before letters, and
-- waiting could deadlock. The skipped rows are handled later, by the roll-up (roll_up.sql) or by the cleanup task.
CREATE FUNCTION deadletters_replace_samples(p_groups uuid[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- 1. The groups. s is the new sample letter, and is all NULL if the group has no letters.
    WITH outdated AS (
        SELECT g.group_id FROM deadletters_failure_groups g
         WHERE g.group_id = ANY (p_groups)
           -- Include a group that already shows the neutral text, so that it gets a sample if it has letters again.
           AND (g.sample_letter_id IS NOT NULL OR g.sample_line = deadletters_purged_sample())
           AND NOT EXISTS (SELECT FROM wh_dead_letters l WHERE l.dead_letter_id = g.sample_letter_id OFFSET 0)
           FOR NO KEY UPDATE SKIP LOCKED
    )
    UPDATE deadletters_failure_groups g
       SET sample_letter_id = s.dead_letter_id, message_type = coalesce(s.message_type, g.message_type),
           sample_line = CASE WHEN s.dead_letter_id IS NULL THEN deadletters_purged_sample() END,
           title = CASE WHEN s.dead_letter_id IS NULL THEN deadletters_purged_title(g.title, g.location)
                        ELSE '' END,  -- The roll-up derives it from the new sample.
           pattern = '', sample_message = ''
      FROM outdated o
      LEFT JOIN LATERAL (
           -- Find the newest letter of each of the group's fingerprints, and choose one of them.
           SELECT l.* FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (
                  SELECT l.dead_letter_id, l.message_type, l.dead_lettered_at FROM wh_dead_letters l
                   WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
                   ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT 1) l
            WHERE f.group_id = o.group_id
            -- Prefer the group's own fingerprints to those of the groups that were merged into it.
            ORDER BY EXISTS (SELECT FROM deadletters_group_aliases a
                              WHERE a.group_id = o.group_id AND a.snapshot -> 'fingerprints'
                                    @> jsonb_build_array(jsonb_build_array(f.fingerprint, f.version))),
                     l.dead_lettered_at DESC
            LIMIT 1) s ON true
     WHERE g.group_id = o.group_id AND g.sample_letter_id IS DISTINCT FROM s.dead_letter_id;

    -- 2. The aliases. The snapshot's key 'group' is a string from Django's JSON serializer, so it must be parsed first.
    --    It has the form [{"fields": {...}, ...}]. See groups/merging.py.
    WITH outdated AS (
        SELECT a.alias, f.fields
          FROM deadletters_group_aliases a
         CROSS JOIN LATERAL (SELECT (a.snapshot ->> 'group')::jsonb #> '{0,fields}' AS fields) f
         WHERE a.group_id = ANY (p_groups) AND f.fields ->> 'sample_letter_id' IS NOT NULL
           AND NOT EXISTS (SELECT FROM wh_dead_letters l
                            WHERE l.dead_letter_id = (f.fields ->> 'sample_letter_id')::uuid OFFSET 0)
           FOR NO KEY UPDATE OF a SKIP LOCKED
    )
    UPDATE deadletters_group_aliases a
       SET snapshot = a.snapshot || jsonb_build_object('group', jsonb_set(
               (a.snapshot ->> 'group')::jsonb, '{0,fields}', o.fields || jsonb_build_object(
                   'sample_letter_id', NULL, 'sample_line', deadletters_purged_sample(), 'pattern', '',
                   'sample_message', '', 'search_text', NULL,
                   'title', deadletters_purged_title(o.fields ->> 'title', o.fields ->> 'location')))::text)
      FROM outdated o
     WHERE a.alias = o.alias;
END $$;
