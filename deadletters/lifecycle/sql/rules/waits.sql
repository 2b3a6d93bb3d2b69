-- Find the letters that stand for all others of a group. triage/groups/queries/waits.py describes the kinds and the
-- arguments. These functions take no locks.
--
-- Only wh_dead_letters_waits returns letters in order of their kind. If sorting were enabled, statistics from before a
-- burst would let the planner read the whole group through another index, once for each kind.

-- Returns each kind of unfinished letters in p_groups, with one index lookup for each.
CREATE FUNCTION deadletters_list_wait_kinds(p_groups uuid[], p_source text, p_prefix text, p_max_kinds integer)
RETURNS TABLE (group_id uuid, fingerprint varchar, version smallint, key text, source text)
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH letters AS NOT MATERIALIZED (
        SELECT error_fingerprint AS fingerprint, error_fingerprint_version AS version, {{wait_key}} AS key, source_table AS source
          FROM wh_dead_letters
         WHERE message_type >= ''
           AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})
    )
    SELECT f.group_id, f.fingerprint, f.version, k.key, k.source
      FROM deadletters_group_fingerprints f
     CROSS JOIN LATERAL (
           WITH RECURSIVE scan AS (
               (SELECT * FROM letters l
                 WHERE l.fingerprint = f.fingerprint AND l.version = f.version AND l.key >= p_prefix
                 ORDER BY l.key LIMIT 1)
               UNION ALL
               SELECT n.* FROM scan s CROSS JOIN LATERAL (
                      SELECT * FROM letters l
                       WHERE l.fingerprint = f.fingerprint AND l.version = f.version AND l.key > s.key
                       ORDER BY l.key LIMIT 1) n
                WHERE starts_with(s.key, p_prefix))
           SELECT * FROM scan LIMIT p_max_kinds) k
     WHERE f.group_id = ANY (p_groups) AND starts_with(k.key, p_prefix) AND p_source IN ('', k.source);
END $$;

-- Returns the newest letters and the oldest letter of each kind in p_groups. is_partial: the kind may have more letters.
CREATE FUNCTION deadletters_sample_waits(
    p_groups uuid[], p_source text, p_prefix text, p_sample_size integer, p_max_kinds integer, p_max_type_length integer
) RETURNS TABLE (
    group_id uuid, source text, dead_letter_id uuid, dead_lettered_at timestamptz, message_type text, is_partial boolean
) LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH kinds AS MATERIALIZED (
        SELECT * FROM deadletters_list_wait_kinds(p_groups, p_source, p_prefix, p_max_kinds)
    ), share AS (
        SELECT greatest(p_sample_size / greatest(count(*), 1) - 1, 1) AS size FROM kinds
    )
    SELECT k.group_id, k.source, sample.*
      FROM kinds k
     CROSS JOIN LATERAL (
           -- With an equality for the key, the planner could read all of the group's letters in order of time.
           WITH alike AS NOT MATERIALIZED (
               SELECT {{wait_key}} AS key, dead_letter_id, dead_lettered_at, left(message_type, p_max_type_length) AS message_type
                 FROM wh_dead_letters
                WHERE error_fingerprint = k.fingerprint AND error_fingerprint_version = k.version
                  AND {{wait_key}} BETWEEN k.key AND k.key AND message_type >= ''
                  AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}}))
           -- The oldest letter is among the newest only if those are all.
           SELECT dead_letter_id, dead_lettered_at, message_type, count(*) OVER () > (SELECT size FROM share)
             FROM ((SELECT * FROM alike ORDER BY key DESC, dead_lettered_at DESC LIMIT (SELECT size FROM share))
                   UNION
                   (SELECT * FROM alike ORDER BY key, dead_lettered_at LIMIT 1)) ends) sample;
END $$;
