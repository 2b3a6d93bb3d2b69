-- Purge letters. The function deadletters_purge does the work. The views before it find the letters that a legal hold
-- protects from deletion. In this file, "held" always means under a legal hold.

-- The fingerprints of the groups under a legal hold. If a held group has been merged into another, its alias row names
-- that other group, and the hold covers all of that group's fingerprints.
CREATE VIEW deadletters_held_fingerprints AS
    SELECT f.fingerprint, f.version, h.id AS hold_id FROM deadletters_legal_holds h
      LEFT JOIN deadletters_group_aliases a ON a.alias = h.group_id
      JOIN deadletters_group_fingerprints f ON f.group_id = coalesce(a.group_id, h.group_id)
     WHERE h.lifted_at IS NULL;

-- The legal holds that cover each letter: on the letter itself, the group of any of its failures, or one of its subjects.
-- A pair can appear repeatedly. is_secret: the hold names a subject whose ID is masked in the letter.
CREATE VIEW deadletters_letter_holds AS
    SELECT h.dead_letter_id, h.id AS hold_id, false AS is_secret FROM deadletters_legal_holds h
     WHERE h.lifted_at IS NULL AND h.dead_letter_id IS NOT NULL
    UNION ALL
    SELECT l.dead_letter_id, f.hold_id, false FROM wh_dead_letters l
      JOIN deadletters_held_fingerprints f ON f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version
    UNION ALL
    -- An occurrence has a replaced_fingerprint if a second report of that failure has replaced its error.
    SELECT o.dead_letter_id, f.hold_id, false FROM deadletters_occurrences o
      JOIN deadletters_held_fingerprints f ON f.fingerprint IN (o.error_fingerprint, o.replaced_fingerprint)
    UNION ALL
    SELECT s.dead_letter_id, h.hold_id, s.secret_id IS NOT NULL FROM deadletters_subjects s
      JOIN (SELECT h.id AS hold_id, h.subject_type AS type, unnest(deadletters_list_stored_ids(h.subject_id)) AS id
              FROM deadletters_legal_holds h WHERE h.lifted_at IS NULL AND h.subject_type IS NOT NULL) h
        ON h.type = s.type AND h.id = coalesce(s.secret_id, s.id);

-- The letters under a legal hold. A letter can appear repeatedly.
CREATE VIEW deadletters_legally_held AS SELECT h.dead_letter_id FROM deadletters_letter_holds h;

-- The letters of which a failure has named more subjects than were stored. The key is MISSING_SUBJECTS_KEY
-- (common/failures/failure.py). A list that several attempts have filled may have overflowed too (queues_merge_details).
-- A letter can appear repeatedly.
CREATE VIEW deadletters_lacking_subjects AS
    SELECT o.dead_letter_id FROM deadletters_occurrences o
     WHERE o.failure_detail -> 'detail' ? '… subjects'
        OR o.failure_detail ? 'other_subject_count' AND o.failure_detail -> 'subjects' -> 99 IS NOT NULL;

-- The letters that are not yet known to be under a legal hold, but may turn out to be. They must not be purged yet.
CREATE VIEW deadletters_possibly_held AS
    -- subjects_version says which version of the subject rules last read the letter. Here the current rules have not
    -- read it yet, or have not stored all of its subjects (see subjects/versions.py). A missing subject could be of a
    -- type that has a legal hold.
    SELECT e.dead_letter_id FROM deadletters_search_entries e
     WHERE e.subjects_version <> (
           SELECT deadletters_rules_version(max(s.digest), max(s.subject_types)) FROM deadletters_subject_settings s)
       AND EXISTS (SELECT FROM deadletters_legal_holds h WHERE h.lifted_at IS NULL AND h.subject_type IN (
           SELECT r.subject_type FROM deadletters_subject_rules r
           UNION ALL
           SELECT unnest(s.subject_types) FROM deadletters_subject_settings s))
    UNION ALL
    -- Any subject could be among those that were not stored.
    SELECT m.dead_letter_id FROM deadletters_lacking_subjects m
     WHERE EXISTS (SELECT FROM deadletters_legal_holds h WHERE h.lifted_at IS NULL AND h.subject_type IS NOT NULL)
    UNION ALL
    -- Python is about to recompute the letter's fingerprint with a newer version of the algorithm. That may move the
    -- letter to a held group, if any held fingerprint has a newer version than the letter's.
    SELECT l.dead_letter_id FROM wh_dead_letters l
     WHERE deadletters_is_outdated(l.error_fingerprint_version, l.fingerprint_checked_at, l.error_text)
       AND EXISTS (SELECT FROM deadletters_held_fingerprints f WHERE f.version > l.error_fingerprint_version)
    UNION ALL
    -- A held group has a retired fingerprint, so regrouping may move a letter with one of Python's fingerprints (version
    -- 3 or later) into that group. Keep the letter until all letters have been regrouped, and Python has checked its
    -- fingerprint and set the column `site`.
    SELECT l.dead_letter_id FROM wh_dead_letters l
     WHERE l.error_fingerprint_version > 2
       AND EXISTS (SELECT FROM deadletters_held_fingerprints f WHERE f.version IN ({{retired_versions}}))
       AND ((SELECT deadletters_is_regrouping())
            OR (SELECT f.site FROM deadletters_group_fingerprints f
                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) IS NULL);

-- Permanently deletes letters with their occurrences, subjects, payload versions and notes. When a subject loses its
-- last letter, its notes and counts are deleted too. A group whose sample letter is purged gets another sample. Audit
-- entries are kept, and deduplication records expire on their own schedule.
--
-- Arguments: p_dead_letters are the letter ids. With p_unblock_streams, a letter that blocks a stream is purged and the
--   stream is unblocked; otherwise that letter is skipped.
-- Returns: one row per id. The outcome is 'purged', or the reason for skipping the letter: 'recovering', 'legal_hold',
--   'rules_pending' (see deadletters_possibly_held), 'blocks_stream' or 'gone'.
-- Locks, in order: the legal holds and subject rules (so that none is added meanwhile), the letters by id, their
--     streams, their dependent rows, the notes on their subjects by id, the counts of those subjects, and groups.
--     A group that is already locked is skipped.
CREATE FUNCTION deadletters_purge(
    p_dead_letters uuid[], p_unblock_streams boolean DEFAULT false, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (dead_letter_id uuid, outcome text) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_purged uuid[];
    v_outcomes jsonb;
    v_blocks jsonb;
    v_subject_keys uuid[];
    v_queued_keys uuid[];
BEGIN
    LOCK TABLE deadletters_legal_holds, deadletters_subject_rules IN SHARE MODE;
    PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (p_dead_letters) ORDER BY l.dead_letter_id FOR UPDATE;

    -- 1. Find the streams that these letters block. Several letters can block one stream: held_by is the earliest, and
    --    queues_stream_blocks has a row for each. Recovering letters are left out, because they are never purged.
    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'queue', s.queue, 'stream_id', s.stream_id, 'held_by', l.dead_letter_id) ORDER BY s.queue, s.stream_id), '[]')
      INTO v_blocks
      FROM wh_dead_letters l
      JOIN wh_streams s ON s.queue = concat_ws(':', l.source_table, l.perspective_name) AND s.stream_id = l.stream_id
           AND (s.held_by = l.dead_letter_id
                OR EXISTS (SELECT FROM queues_stream_blocks b WHERE b.dead_letter_id = l.dead_letter_id))
     WHERE l.dead_letter_id = ANY (p_dead_letters) AND l.recovery_status <> {{RecoveryStatus.RECOVERING}};

    -- 2. Decide the outcome for each letter.
    WITH on_legal_hold AS (
        SELECT DISTINCT h.dead_letter_id FROM deadletters_legally_held h WHERE h.dead_letter_id = ANY (p_dead_letters)
    )
    SELECT jsonb_object_agg(d.id, CASE
               WHEN l.dead_letter_id IS NULL THEN 'gone'
               WHEN l.recovery_status = {{RecoveryStatus.RECOVERING}} THEN 'recovering'
               WHEN k.dead_letter_id IS NOT NULL THEN 'legal_hold'
               WHEN d.id IN (SELECT p.dead_letter_id FROM deadletters_possibly_held p
                              WHERE p.dead_letter_id = ANY (p_dead_letters)) THEN 'rules_pending'
               -- w has the letters that step 1 found to block a stream.
               WHEN w.id IS NOT NULL AND NOT p_unblock_streams THEN 'blocks_stream'
               ELSE 'purged' END)
      INTO v_outcomes
      FROM (SELECT DISTINCT unnest(p_dead_letters) AS id) d
      LEFT JOIN wh_dead_letters l ON l.dead_letter_id = d.id
      LEFT JOIN on_legal_hold k ON k.dead_letter_id = d.id
      LEFT JOIN (SELECT DISTINCT (h ->> 'held_by')::uuid AS id FROM jsonb_array_elements(v_blocks) AS h) w ON w.id = d.id;
    v_purged := ARRAY(SELECT o.key::uuid FROM jsonb_each_text(coalesce(v_outcomes, '{}')) AS o
                       WHERE o.value = 'purged' ORDER BY o.key::uuid);

    -- 3. Unblock the streams of the letters to purge, and delete those letters with their dependent rows.
    PERFORM queues_unblock_streams(
        (SELECT jsonb_agg(h) FROM jsonb_array_elements(v_blocks) AS h WHERE (h ->> 'held_by')::uuid = ANY (v_purged)),
        p_now);
    -- A subject keeps its notes while the failure of a queued message names it. Find those subjects for step 4. The
    -- CASE searches the queues only for subjects that have notes.
    v_queued_keys := ARRAY(
        SELECT s.subject_key FROM deadletters_subjects s,
               LATERAL jsonb_build_array(jsonb_build_object('type', s.type, 'id', s.id)) AS subject
         WHERE s.dead_letter_id = ANY (v_purged) AND CASE
               WHEN EXISTS (SELECT FROM deadletters_notes n WHERE n.subject_key = s.subject_key) THEN EXISTS (
                    SELECT FROM (SELECT failure_detail FROM wh_inbox UNION ALL SELECT failure_detail FROM wh_outbox
                                 UNION ALL SELECT failure_detail FROM wh_perspective_events) w
                     WHERE w.failure_detail IS NOT NULL AND w.failure_detail -> 'subjects' @> subject) END);
    WITH deleted AS (DELETE FROM deadletters_subjects s WHERE s.dead_letter_id = ANY (v_purged) RETURNING s.subject_key)
    SELECT array_agg(DISTINCT d.subject_key) INTO v_subject_keys FROM deleted d;
    DELETE FROM deadletters_notes n WHERE n.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_payload_versions p WHERE p.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_recovery_tokens t WHERE t.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (v_purged);
    -- A recovery run keeps its row (item) for a purged letter. Clear call_id, which is a hash of the task's arguments.
    UPDATE deadletters_recovery_items i SET call_id = NULL WHERE i.dead_letter_id = ANY (v_purged) AND i.call_id IS NOT NULL;
    DELETE FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_purged);

    -- 4. Clean up the subjects and groups. If two transactions purge a subject's last letters, the lock on its notes
    --    makes the second transaction see that no letter is left.
    PERFORM 1 FROM deadletters_notes n WHERE n.subject_key = ANY (v_subject_keys) ORDER BY n.id FOR UPDATE;
    DELETE FROM deadletters_notes n
     WHERE n.subject_key = ANY (v_subject_keys) AND n.subject_key <> ALL (v_queued_keys)
       AND NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = n.subject_key);
    PERFORM deadletters_forget_subjects(v_subject_keys);
    -- Replace the samples that came from purged letters. The second SELECT finds those of merged groups, which are
    -- saved as JSON in their aliases. See samples.sql.
    PERFORM deadletters_replace_samples(ARRAY(
        SELECT g.group_id FROM deadletters_failure_groups g WHERE g.sample_letter_id = ANY (v_purged)
        UNION
        SELECT a.group_id FROM deadletters_group_aliases a
         WHERE ((a.snapshot ->> 'group')::jsonb #>> '{0,fields,sample_letter_id}')::uuid = ANY (v_purged)));
    RETURN QUERY SELECT o.key::uuid, o.value FROM jsonb_each_text(coalesce(v_outcomes, '{}')) AS o;
END $$;
