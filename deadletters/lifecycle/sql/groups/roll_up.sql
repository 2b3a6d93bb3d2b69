-- The roll-up: add the pending deltas to the counts of groups and subjects, and create and update the groups.
--
-- Triggers insert a delta for each change of the letters (see counts.sql). In a delta, n is the change in the number of
-- letters, occurrence_count is the change in the number of failures, and `generation` is the build on which they failed.
-- Letters are counted by fingerprint, and a group has one or more fingerprints.
--
-- A LIMIT in a lateral subquery, even one as large as 10000, is there to force an index lookup.

-- For groups that have regressed (failed again after being resolved), records when each source first failed in the
-- current regression.
--
-- p_failures: array of {source_table, fingerprint, version, last}, where `last` is the latest failure in this roll-up.
-- Locks: none beyond those of the roll-up.
CREATE FUNCTION deadletters_mark_regressed_sources(p_failures jsonb) RETURNS void LANGUAGE sql AS $$
    UPDATE deadletters_fingerprint_sources s SET regressed_at = e.last
      FROM jsonb_to_recordset(p_failures) AS e(source_table text, fingerprint varchar, version smallint, last timestamptz)
      JOIN deadletters_group_fingerprints f USING (fingerprint, version)
      JOIN deadletters_failure_groups g USING (group_id)
     WHERE (s.source_table, s.fingerprint, s.version) = (e.source_table, e.fingerprint, e.version)
       -- g.state_at is when the regression began. The source has failed since then, and is not yet marked for it.
       AND g.state = 'regressed' AND e.last >= g.state_at AND (s.regressed_at IS NULL OR s.regressed_at < g.state_at)
$$;

-- Applies up to p_limit deltas to the group counts and trends, and creates a group for each new fingerprint. It also
-- marks groups as regressed. A group regresses if a letter fails after the group was resolved, or fails on a build that
-- should include the group's fix.
--
-- p_min_version: fingerprints of a lower version are counted, but get no group. This lets the caller leave out the
--     fingerprints that Python is about to replace.
--
-- Returns the number of deltas applied, or 0 if another roll-up or a regrouping is in progress.
-- Locks: a transaction-level advisory lock, the counts in key order, then the groups.
CREATE FUNCTION deadletters_roll_up_groups(p_limit integer, p_min_version integer) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_applied integer;
    v_summaries jsonb;
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_groups')) THEN
        RETURN 0;
    END IF;
    -- 1. Delete the oldest deltas, and add them to each table of counts and trends. v_summaries gets a summary for
    --    each fingerprint and source, which the later steps use.
    WITH deltas AS (
        -- A range, because "id IN (...)" becomes a quadratic nested loop while the statistics say that the table is
        -- empty.
        DELETE FROM deadletters_group_deltas
         WHERE id <= (SELECT max(id) FROM (SELECT id FROM deadletters_group_deltas ORDER BY id LIMIT p_limit) batch)
        RETURNING *, date_trunc('hour', minute, 'UTC') AS hour
    ), update_counts AS (
        INSERT INTO deadletters_group_counts AS c (
               fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, n)
        SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, sum(n)
          FROM deltas GROUP BY 1, 2, 3, 4, 5, 6 HAVING sum(n) <> 0 ORDER BY 1, 2, 3, 4, 5, 6
        ON CONFLICT (fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled)
        DO UPDATE SET n = c.n + excluded.n
    ), register_builds AS (
        -- Record the builds on which imported letters have failed. For a source that has no known workers, a failure is
        -- the only evidence that its build has been deployed, so the failure also sets deployed_at.
        INSERT INTO deadletters_generations AS b (source, service, build, first_seen_at, last_seen_at, deployed_at)
        SELECT source_table, source_table, generation, min(seen_at), max(seen_at),
               CASE WHEN deadletters_workers_since(source_table) IS NULL THEN min(seen_at) END
          FROM deltas
         WHERE occurrence_count > 0 AND generation <> ''
           AND source_table NOT IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
         GROUP BY 1, 3 ORDER BY 1, 3
        ON CONFLICT (service, build, source) DO UPDATE
           SET first_seen_at = least(b.first_seen_at, excluded.first_seen_at),
               last_seen_at = greatest(b.last_seen_at, excluded.last_seen_at),
               deployed_at = least(b.deployed_at, excluded.deployed_at)
    ), update_source_counts AS (
        INSERT INTO deadletters_source_counts AS c (source_table, recovery_status, operator_disposition, n)
        SELECT source_table, recovery_status, operator_disposition, sum(n)
          FROM deltas GROUP BY 1, 2, 3 HAVING sum(n) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (source_table, recovery_status, operator_disposition)
        DO UPDATE SET n = c.n + excluded.n
    ), update_hourly_totals AS (
        INSERT INTO deadletters_hourly_totals AS h (hour, generation, source_table, occurrence_count)
        SELECT hour, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2, 3 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (hour, generation, source_table)
        DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), update_minute_totals AS (
        -- Counts by minute are kept for 25 hours (MINUTE_RETENTION), so older deltas are left out here and below.
        INSERT INTO deadletters_minute_totals AS m (minute, generation, source_table, occurrence_count)
        SELECT minute, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE minute >= now() - interval '25 hours'
         GROUP BY 1, 2, 3 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (minute, generation, source_table)
        DO UPDATE SET occurrence_count = m.occurrence_count + excluded.occurrence_count
    ), update_group_minutes AS (
        INSERT INTO deadletters_group_minutes AS m (fingerprint, version, minute, generation, source_table, occurrence_count)
        SELECT fingerprint, version, minute, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 AND minute >= now() - interval '25 hours'
         GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5
        ON CONFLICT (fingerprint, version, minute, generation, source_table)
        DO UPDATE SET occurrence_count = m.occurrence_count + excluded.occurrence_count
    ), update_group_hours AS (
        INSERT INTO deadletters_group_hours AS h (fingerprint, version, hour, generation, source_table, occurrence_count)
        SELECT fingerprint, version, hour, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5
        ON CONFLICT (fingerprint, version, hour, generation, source_table)
        DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), per_source AS (
        -- The summary: the first and last failure, the last failure on each build, and the number of deltas. The times
        -- are NULL if no delta adds a failure.
        SELECT fingerprint, version, source_table, min(seen_at) AS first, max(seen_at) AS last,
               jsonb_object_agg(generation, seen_at ORDER BY seen_at) FILTER (WHERE occurrence_count > 0) AS last_seen_by_build,
               count(*) AS changes
          FROM deltas GROUP BY 1, 2, 3
    ), update_fingerprint_sources AS (
        INSERT INTO deadletters_fingerprint_sources AS s (source_table, fingerprint, version, first_seen_at, last_seen_at)
        SELECT source_table, fingerprint, version, first, last FROM per_source WHERE last IS NOT NULL ORDER BY 1, 2, 3
        ON CONFLICT (source_table, fingerprint, version)
        DO UPDATE SET first_seen_at = least(s.first_seen_at, excluded.first_seen_at),
                      last_seen_at = greatest(s.last_seen_at, excluded.last_seen_at)
    )
    SELECT jsonb_agg(to_jsonb(s)), sum(s.changes) INTO v_summaries, v_applied FROM per_source s;

    -- 2. Create a group for each fingerprint that has none, with the newest letter as its sample.
    WITH ungrouped AS (
        SELECT gen_random_uuid() AS group_id, e.fingerprint, e.version, e.first, e.last, l.*
          FROM (SELECT fingerprint, version, min(first) AS first, max(last) AS last
                  FROM jsonb_to_recordset(v_summaries) AS e(fingerprint varchar, version smallint, first timestamptz,
                       last timestamptz)
                 GROUP BY 1, 2) e
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.message_type, l.error_line, l.dead_lettered_at
                 FROM wh_dead_letters l
                WHERE l.error_fingerprint = e.fingerprint AND l.error_fingerprint_version = e.version
                ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT 1) l
         WHERE e.version >= p_min_version
           AND NOT EXISTS (SELECT FROM deadletters_group_fingerprints f
                            WHERE f.fingerprint = e.fingerprint AND f.version = e.version)
    ), new_groups AS (
        INSERT INTO deadletters_failure_groups (group_id, message_type, sample_letter_id, sample_line, first_seen_at, last_seen_at)
        SELECT group_id, message_type, dead_letter_id, error_line, coalesce(first, dead_lettered_at),
               coalesce(last, dead_lettered_at)
          FROM ungrouped
    )
    INSERT INTO deadletters_group_fingerprints (fingerprint, version, group_id) SELECT fingerprint, version, group_id FROM ungrouped;

    -- 3. Update each affected group's times, state and totals.
    WITH failures AS (
        -- One row for each summary of step 1. state_at is when the group was marked as resolved or fixed, and
        -- last_unexpected is the last failure that this state should have prevented, or NULL.
        SELECT f.group_id, e.first, e.last, g.state_at, CASE g.state
               WHEN 'resolved' THEN e.last
               -- A failure counts only if its build includes the fix, and the fix is meant for the failure's source.
               WHEN 'fixed' THEN (
                   SELECT max(b.seen_at::timestamptz) FROM jsonb_each_text(e.last_seen_by_build) b(build, seen_at)
                    WHERE CASE WHEN deadletters_includes_fix(e.source_table, b.build, g.fixed_in_generation)
                               THEN deadletters_build_concerns_source(f.group_id, g.fixed_in_generation, e.source_table)
                          END)
               END AS last_unexpected
          FROM jsonb_to_recordset(v_summaries) AS e(fingerprint varchar, version smallint, source_table text,
               first timestamptz, last timestamptz, last_seen_by_build jsonb)
          JOIN deadletters_group_fingerprints f ON f.fingerprint = e.fingerprint AND f.version = e.version
          JOIN deadletters_failure_groups g ON g.group_id = f.group_id
    ), news AS (
        -- One row for each group. regressed_at is NULL unless the group has regressed.
        SELECT group_id, min(first) AS first, max(last) AS last,
               min(last) FILTER (WHERE last_unexpected > state_at) AS regressed_at
          FROM failures GROUP BY group_id
    )
    UPDATE deadletters_failure_groups g
       SET last_seen_at = greatest(g.last_seen_at, news.last), first_seen_at = least(g.first_seen_at, news.first),
           letters = totals.letters, open_letters = totals.open, is_finished = totals.unfinished = 0,
           state = CASE WHEN news.regressed_at IS NULL THEN g.state ELSE 'regressed' END,
           state_at = coalesce(news.regressed_at, g.state_at),
           -- The failures after regressed_after belong to the regression. A delta stores only the time of the last
           -- failure in its minute, so the regression may have begun up to a minute before news.first.
           regressed_after = CASE WHEN news.regressed_at IS NULL THEN g.regressed_after
                                  ELSE greatest(g.state_at, news.first - interval '1 minute') END,
           row_version = g.row_version + CASE WHEN news.regressed_at IS NULL THEN 0 ELSE 1 END
      FROM news
     CROSS JOIN LATERAL (
           SELECT coalesce(sum(c.n), 0) AS letters,
                  coalesce(sum(c.n) FILTER (WHERE c.recovery_status = {{RecoveryStatus.PENDING}}), 0) AS open,
                  count(*) FILTER (WHERE c.n > 0 AND c.recovery_status IN (
                      {{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})) AS unfinished
             FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (
                  SELECT c.n, c.recovery_status FROM deadletters_group_counts c
                   WHERE c.fingerprint = f.fingerprint AND c.version = f.version LIMIT 10000) c
            WHERE f.group_id = news.group_id) totals
     WHERE g.group_id = news.group_id;

    -- 4. Note which sources have regressed, and replace the samples whose letters have been deleted.
    PERFORM deadletters_mark_regressed_sources(v_summaries);
    PERFORM deadletters_replace_samples(ARRAY(
        SELECT f.group_id FROM jsonb_to_recordset(v_summaries) AS e(fingerprint varchar, version smallint)
          JOIN deadletters_group_fingerprints f USING (fingerprint, version)));
    RETURN coalesce(v_applied, 0);
END $$;

-- Deletes the counts and deltas of the subjects in p_keys that have no letters left. Those rows contain the subject's
-- id, which must not outlive its letters.
--
-- One statement both checks the subjects and deletes the rows. It therefore cannot delete the delta of a letter that
-- arrives after the check.
--
-- Locks: the advisory lock of the roll-up, then the counts. It does nothing if a roll-up is in progress.
CREATE FUNCTION deadletters_forget_subjects(p_keys uuid[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(p_keys) > 0 AND pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_subjects')) THEN
        WITH unused AS MATERIALIZED (
            SELECT array_agg(k.key) AS keys FROM unnest(p_keys) AS k(key)
             WHERE NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = k.key OFFSET 0)
        ), deltas AS (
            DELETE FROM deadletters_subject_deltas d WHERE d.subject_key IN (SELECT unnest(keys) FROM unused)
        )
        DELETE FROM deadletters_subject_counts c WHERE c.subject_key = ANY ((SELECT keys FROM unused)::uuid[]);
    END IF;
END $$;

-- Applies up to p_limit deltas to the subject counts.
--
-- Returns the number of deltas applied, or 0 if another roll-up is in progress.
-- Locks: a transaction-level advisory lock, then the counts in key order.
CREATE FUNCTION deadletters_roll_up_subjects(p_limit integer) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_applied integer;
    v_emptied uuid[];
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_subjects')) THEN
        RETURN 0;
    END IF;
    WITH deltas AS (
        -- A range, because "id IN (...)" becomes a quadratic nested loop while the statistics say that the table is
        -- empty.
        DELETE FROM deadletters_subject_deltas
         WHERE id <= (SELECT max(id) FROM (SELECT id FROM deadletters_subject_deltas ORDER BY id LIMIT p_limit) batch)
        RETURNING *
    ), update_counts AS (
        INSERT INTO deadletters_subject_counts AS c (subject_key, recovery_status, type, id, n, last_seen_at)
        SELECT subject_key, recovery_status, min(subject_type), min(subject_id), sum(n), max(seen_at)
          FROM deltas GROUP BY 1, 2 ORDER BY 1, 2  -- Deltas that add up to 0 can still have a later failure.
        ON CONFLICT (subject_key, recovery_status)
        DO UPDATE SET n = c.n + excluded.n, last_seen_at = greatest(c.last_seen_at, excluded.last_seen_at)
        RETURNING c.subject_key, c.n
    )
    SELECT count(*), ARRAY(SELECT subject_key FROM update_counts WHERE n = 0) INTO v_applied, v_emptied FROM deltas;
    -- A subject with a count that has dropped to 0 may have no letters left.
    PERFORM deadletters_forget_subjects(v_emptied);
    RETURN v_applied;
END $$;
