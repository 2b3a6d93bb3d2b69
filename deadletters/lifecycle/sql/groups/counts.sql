-- Keep exact counts of letters for each group and subject, without making writers wait for each other.
-- deadletters_count_updated also refuses an illegal change of a letter's status, because it reads the same rows.
--
-- 1. Triggers insert deltas in the writer's transaction, so no two writers update the same row.
-- 2. The roll-up (roll_up.sql) adds the deltas to the counts and deletes them.
-- 3. Readers sum the counts and the pending deltas in one statement, as the views at the end do.
--
-- In a group's delta, n is the change in the number of letters, and occurrence_count is the change in the number of
-- failures, which the trend charts show.
--
-- Letters are counted by fingerprint, and a group has one or more fingerprints. is_scheduled says that the letters have
-- a next_recovery_at. `generation` is the build on which they failed.
--
-- A fixture has its own counts, so loading one sets `deadletters.counted` to disable the insert triggers.
--
-- The triggers read their statement's rows from the transition tables old_rows and new_rows, which have no statistics.
-- A LIMIT in a lateral subquery, even one as large as 10000, is there to force an index lookup.

-- Trigger: inserts the deltas for new letters, each of which adds one letter and one failure.
CREATE FUNCTION deadletters_count_inserted() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition,
                                          is_scheduled, n, occurrence_count, minute, generation, seen_at)
    SELECT w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
           w.operator_disposition, w.next_recovery_at IS NOT NULL, count(*), count(*),
           date_trunc('minute', w.dead_lettered_at, 'UTC'), left(w.generation, 200), max(w.dead_lettered_at)
      FROM new_rows w
     GROUP BY 1, 2, 3, 4, 5, 6, 9, 10;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_count_inserted AFTER INSERT ON wh_dead_letters
    REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT
    WHEN (current_setting('deadletters.counted', true) IS DISTINCT FROM 'on')
    EXECUTE FUNCTION deadletters_count_inserted();

-- Trigger: checks that each change of status is allowed, and inserts the deltas that move updated letters from their
-- old counts to their new ones.
--
-- JIT is off because the planner overestimates an unanalyzed subjects table, and would spend a second compiling.
CREATE FUNCTION deadletters_count_updated() RETURNS trigger LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM new_rows) THEN  -- Dead-lettering always runs an UPDATE, which usually matches no rows.
        RETURN NULL;
    END IF;
    -- Check each distinct change of status once. The event is NULL if the UPDATE did not change last_event.
    PERFORM deadletters_check_transition(change.from_status, change.event, change.to_status)
       FROM (SELECT DISTINCT o.recovery_status, nullif(w.last_event, o.last_event), w.recovery_status
               FROM old_rows o FULL JOIN new_rows w USING (dead_letter_id)  -- A full join is never a nested loop.
              WHERE o.recovery_status IS DISTINCT FROM w.recovery_status) AS change(from_status, event, to_status)
      -- A row that has no partner in the full join is not a change of status.
      WHERE num_nulls(change.from_status, change.to_status) = 0;
    WITH changed AS (
        -- The letters in which a counted column has changed. "refingerprinted" means that the same failure has a new
        -- fingerprint.
        SELECT w.dead_letter_id, w.dead_lettered_at, w.generation,
               w.occurrence_count > o.occurrence_count AS failed_again,
               w.occurrence_count = o.occurrence_count AND (w.error_fingerprint, w.error_fingerprint_version)
                   <> (o.error_fingerprint, o.error_fingerprint_version) AS refingerprinted,
               o.error_fingerprint AS old_fingerprint, o.error_fingerprint_version AS old_version,
               o.source_table AS old_source, o.recovery_status AS old_status,
               o.operator_disposition AS old_disposition, o.generation AS old_generation,
               o.next_recovery_at IS NOT NULL AS was_scheduled, w.next_recovery_at IS NOT NULL AS is_scheduled,
               w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
               w.operator_disposition
          FROM old_rows o JOIN new_rows w ON w.dead_letter_id = o.dead_letter_id
         WHERE (o.error_fingerprint, o.error_fingerprint_version, o.source_table, o.recovery_status,
                o.operator_disposition, o.next_recovery_at IS NULL, o.occurrence_count)
               IS DISTINCT FROM
               (w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
                w.operator_disposition, w.next_recovery_at IS NULL, w.occurrence_count)
    ), adjustments AS (
        -- Subtract each letter from its old count.
        SELECT c.old_fingerprint AS fingerprint, c.old_version AS version, c.old_source AS source_table,
               c.old_status AS recovery_status, c.old_disposition AS operator_disposition, c.was_scheduled AS is_scheduled,
               -1 AS n, 0 AS occurrence_count, NULL::timestamptz AS minute, '' AS generation, NULL::timestamptz AS seen_at
          FROM changed c
        UNION ALL
        -- Add it to its new count.
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, c.is_scheduled, 1, 0, NULL, '', NULL
          FROM changed c
        UNION ALL
        -- Add a new or refingerprinted failure to the trend.
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, c.is_scheduled, 0, 1, date_trunc('minute', c.dead_lettered_at, 'UTC'),
               left(c.generation, 200), c.dead_lettered_at
          FROM changed c WHERE c.failed_again OR c.refingerprinted
        UNION ALL
        -- Subtract a refingerprinted failure from the old fingerprint's trend.
        SELECT c.old_fingerprint, c.old_version, c.old_source, c.old_status, c.old_disposition, c.was_scheduled, 0, -1,
               date_trunc('minute', c.dead_lettered_at, 'UTC'), left(c.old_generation, 200), NULL
          FROM changed c WHERE c.refingerprinted
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition,
                                              is_scheduled, n, occurrence_count, minute, generation, seen_at)
        SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, sum(n),
               sum(occurrence_count), minute, generation, max(seen_at)
          FROM adjustments
         GROUP BY 1, 2, 3, 4, 5, 6, 9, 10
        HAVING sum(n) <> 0 OR sum(occurrence_count) <> 0
    )
    -- If the status has changed, also move the letter between the counts of each of its subjects. A new failure
    -- gets a delta even if no count changes, because the delta carries its time.
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT s.subject_key, min(s.type), min(s.id), v.status, sum(v.n), max(c.dead_lettered_at)
      FROM changed c
     CROSS JOIN LATERAL (
           SELECT b.subject_key, b.type, b.id FROM deadletters_subjects b
            WHERE b.dead_letter_id = c.dead_letter_id LIMIT 10000) s
     CROSS JOIN LATERAL (VALUES (c.old_status, -1), (c.recovery_status, 1)) AS v(status, n)
     WHERE c.old_status <> c.recovery_status OR c.failed_again
     GROUP BY s.subject_key, v.status
    HAVING sum(v.n) <> 0 OR bool_or(c.failed_again);
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_count_updated AFTER UPDATE ON wh_dead_letters
    REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION deadletters_count_updated();

-- Trigger: subtracts deleted letters from the counts, and deletes their occurrences and subjects. Those tables have no
-- foreign key to the letters, because checking it would account for a third of the cost of dead-lettering a message.
CREATE FUNCTION deadletters_count_deleted() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, n)
    SELECT r.error_fingerprint, r.error_fingerprint_version, r.source_table, r.recovery_status,
           r.operator_disposition, r.next_recovery_at IS NOT NULL, -count(*)
      FROM old_rows r
     GROUP BY 1, 2, 3, 4, 5, 6;
    WITH deleted_subjects AS (
        DELETE FROM deadletters_subjects s
         WHERE s.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r))
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    )
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT a.subject_key, min(a.type), min(a.id), r.recovery_status, -count(*), max(r.dead_lettered_at)
      FROM deleted_subjects a JOIN old_rows r ON r.dead_letter_id = a.dead_letter_id
     GROUP BY a.subject_key, r.recovery_status;
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r));
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_count_deleted AFTER DELETE ON wh_dead_letters
    REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION deadletters_count_deleted();

-- Trigger: inserts the deltas for inserted or deleted subjects, under their letter's current status. Subjects are never
-- updated.
--
-- Locks: the letters FOR SHARE in id order, so that their status cannot change before the commit.
CREATE FUNCTION deadletters_count_subjects() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT c.subject_key, min(c.type), min(c.id), l.recovery_status,
           CASE TG_OP WHEN 'INSERT' THEN count(*) ELSE -count(*) END, max(l.dead_lettered_at)
      FROM (SELECT * FROM changed_rows ORDER BY dead_letter_id) c
     CROSS JOIN LATERAL (
           SELECT b.recovery_status, b.dead_lettered_at FROM wh_dead_letters b
            WHERE b.dead_letter_id = c.dead_letter_id LIMIT 1 FOR SHARE) l
     GROUP BY c.subject_key, l.recovery_status;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_subjects_inserted AFTER INSERT ON deadletters_subjects
    REFERENCING NEW TABLE AS changed_rows FOR EACH STATEMENT
    WHEN (current_setting('deadletters.counted', true) IS DISTINCT FROM 'on')
    EXECUTE FUNCTION deadletters_count_subjects();
CREATE TRIGGER deadletters_subjects_deleted AFTER DELETE ON deadletters_subjects
    REFERENCING OLD TABLE AS changed_rows FOR EACH STATEMENT EXECUTE FUNCTION deadletters_count_subjects();

-- The rows of the group counts together with the pending deltas. Sum n to get a number of letters, because a single row
-- may be only a delta.
CREATE VIEW deadletters_group_counters AS
    SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, n
      FROM deadletters_group_counts
    UNION ALL
    SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, n::bigint
      FROM deadletters_group_deltas;

-- Exact letter counts per fingerprint, source, status and disposition, including pending deltas.
CREATE VIEW deadletters_group_totals AS
    SELECT fingerprint, version, source_table, recovery_status, operator_disposition, sum(n)::bigint AS n
      FROM deadletters_group_counters GROUP BY 1, 2, 3, 4, 5;
