-- Store the subjects of letters, such as the order or customer that a letter affects.
--
-- A subject either is named in the failure's failure_detail, or is found in the letter by a subject rule. In
-- deadletters_subjects, the first kind has a position below RULE_POSITION (models/subjects.py), and the second kind has
-- a higher one.
--
-- A background scan applies the rules to the letters that they have not seen. It finds those letters by the column
-- subjects_version of deadletters_search_entries, whose values subjects/versions.py explains.

-- Returns the version of the current subject rules: a hash of the rules and p_digest. The version is '' if there are no
-- rules and p_subject_types is empty. Takes no locks.
--
-- p_digest, p_subject_types: the columns of deadletters_subject_settings.
CREATE FUNCTION deadletters_rules_version(p_digest text, p_subject_types text[]) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT CASE WHEN count(*) > 0 OR cardinality(p_subject_types) > 0
                        THEN left(md5(concat(p_digest, string_agg(r::text, '' ORDER BY r.id))), 12) ELSE '' END
              FROM deadletters_subject_rules r);
END $$;

-- Returns the data that subject rules need, with one row for each of p_letters that exists. Takes no locks.
--
-- The columns up to reset_at are the first fields of subjects.finding.Finding. Two of them are computed:
--     precedes_erasure: the letter failed before the latest erasure of a subject began.
--     reset_at: when the letter's search entry was last cleared, which happens whenever its contents change.
--
-- The last four columns are the letter's contents, truncated to p_length: the payload, the metadata, the names of the
-- task's parameters, and the body as a worker has decoded it. They are NULL for a large letter, whose stored envelope
-- and metadata together take p_length bytes or more.
--
-- This is a function because it runs for each failure, and building and planning the ORM query would cost more than
-- dead-lettering the message.
CREATE FUNCTION deadletters_read_for_rules(p_letters uuid[], p_length integer) RETURNS TABLE (
    letter_id uuid, source text, message_type text, failed_at timestamptz, precedes_erasure boolean,
    occurrence_count integer, edited_version integer, reset_at timestamptz,
    payload_start bytea, metadata_start text, parameters text, worker_view text
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id, l.source_table, l.message_type, l.dead_lettered_at,
           (l.dead_lettered_at <= (SELECT e.started_at FROM deadletters_erasures e ORDER BY e.id DESC LIMIT 1)) IS TRUE,
           l.occurrence_count, l.edited_version,
           (SELECT e.reset_at FROM deadletters_search_entries e WHERE e.dead_letter_id = l.dead_letter_id), contents.*
      FROM unnest(p_letters) AS p(id)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p.id LIMIT 1) l
      LEFT JOIN LATERAL (
           -- payload_start: the raw bytes if the letter has them, and otherwise the JSON.
           SELECT coalesce(substr(l.envelope_raw, 1, p_length), convert_to(
                      deadletters_json_start(coalesce(l.envelope -> 'event_data', l.envelope), p_length), 'UTF8')),
                  deadletters_json_start(l.metadata, p_length),
                  -- The names of the task's parameters, for masking. common/calls.py explains the separators. The CASE
                  -- adds what workers have reported about the parameters of later builds. It skips that lookup for a
                  -- letter that cannot have such reports.
                  concat(left(l.metadata ->> 'parameters', p_length), ';;!' || left(l.metadata ->> 'hidden_arguments', {{max_hidden_length}}),
                         CASE WHEN l.recoveries_total > 0 OR l.occurrence_count > 1 OR l.source_reason = 'unregistered_task'
                              THEN deadletters_get_later_parameters(l.dead_letter_id) END),
                  -- worker_view: the decoded body, for a payload that is stored as raw bytes.
                  CASE WHEN l.envelope_raw IS NOT NULL THEN left(l.envelope ->> 'decoded', p_length) END
            WHERE pg_column_size(l.envelope) + pg_column_size(l.metadata) < p_length OFFSET 0) contents ON true;
END $$;

-- Stores the subjects that failures name, up to 1,000 for each failure. They are positioned after the subjects of the
-- letter's earlier failures. A subject that the letter already has is not stored twice.
--
-- p_failures: array of {dead_letter_id, is_new, failure_detail}, one per letter. is_new is true if the failure has
-- created the letter, which therefore has no subjects yet.
-- Locks: the subjects.
CREATE FUNCTION deadletters_write_subjects(p_failures jsonb) RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_existing uuid[] := ARRAY(
        SELECT f.dead_letter_id FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, is_new boolean)
         WHERE f.is_new IS NOT TRUE);
BEGIN
    -- If a rule has already found one of these subjects, delete that row. The INSERT below stores the subject as the
    -- failure's own, so that it stays even if the rule is removed.
    IF cardinality(v_existing) > 0 THEN
        DELETE FROM deadletters_subjects s
         WHERE s.dead_letter_id = ANY (v_existing) AND s.position >= {{rule_position}} AND ((s.dead_letter_id, s.type, s.id) IN (
               SELECT f.dead_letter_id, n.type, n.id
                 FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, failure_detail jsonb),
                      deadletters_named_subjects(f.failure_detail) n)) IS TRUE;  -- One hashed subquery, not a join.
    END IF;
    -- `stored` has the last position and the keys of the subjects that the letter's earlier failures have named.
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT f.dead_letter_id, min(stored.position + n.number), n.type, n.id, deadletters_subject_key(n.type, n.id)
      FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, is_new boolean, failure_detail jsonb)
     CROSS JOIN LATERAL (
           SELECT coalesce(max(s.position), 0) AS position, array_agg(s.subject_key) AS keys FROM deadletters_subjects s
            WHERE f.is_new IS NOT TRUE AND s.dead_letter_id = f.dead_letter_id AND s.position < {{rule_position}}) stored
     CROSS JOIN LATERAL deadletters_named_subjects(f.failure_detail) n
     WHERE (stored.keys IS NULL OR deadletters_subject_key(n.type, n.id) <> ALL (stored.keys))
       AND stored.position + n.number < {{rule_position}}
     GROUP BY f.dead_letter_id, n.type, n.id;
END $$;

-- Returns the first 1,000 subjects in a failure_detail, numbered from 1. Malformed ones are left out.
CREATE FUNCTION deadletters_named_subjects(p_detail jsonb) RETURNS TABLE (number bigint, type text, id text)
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT s.number, s.subject ->> 'type', s.subject ->> 'id'
      FROM jsonb_array_elements(CASE WHEN jsonb_typeof(p_detail -> 'subjects') = 'array' THEN p_detail -> 'subjects' END)
           WITH ORDINALITY AS s(subject, number)
     WHERE s.number <= 1000 AND s.subject ->> 'type' IS NOT NULL AND s.subject ->> 'id' IS NOT NULL
$$;

-- Returns true if a subject is under a legal hold. Takes no locks.
CREATE FUNCTION deadletters_is_subject_held(p_type text, p_id text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM deadletters_legal_holds h
                    WHERE h.lifted_at IS NULL AND h.subject_type = p_type
                      AND p_id = ANY (deadletters_list_stored_ids(h.subject_id)))
$$;

-- Replaces the subjects that rules have found in letters. A subject under a legal hold is always added, and never
-- removed.
--
-- p_letters: {letter id: {reset_at, version, kept_types, subjects}}, where
--     reset_at is the value that deadletters_read_for_rules returned. If it has changed since, so has the letter, and
--         the letter is skipped.
--     version is the new subjects_version.
--     kept_types are the types whose subjects stay even if the rules no longer find them.
--     subjects is an array of {type, id, is_erased}. An erased subject is added only if the letter is held for its
--         erasure, so that the next erasure finds the letter.
-- Returns the number of letters that were not skipped.
-- Locks: the letters and their search entries. It skips a locked letter instead of waiting.
CREATE FUNCTION deadletters_write_rule_subjects(p_letters jsonb) RETURNS integer LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_ids uuid[] := ARRAY(SELECT jsonb_object_keys(p_letters)::uuid);
BEGIN
    -- 1. Keep the letters that can be locked and have not changed, and record which rules have seen them.
    v_ids := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) FOR NO KEY UPDATE SKIP LOCKED);
    v_ids := ARRAY(
        SELECT e.dead_letter_id FROM deadletters_search_entries e
         WHERE e.dead_letter_id = ANY (v_ids) AND e.reset_at = (p_letters -> e.dead_letter_id::text ->> 'reset_at')::timestamptz
           FOR UPDATE SKIP LOCKED);
    UPDATE deadletters_search_entries e SET subjects_version = p_letters -> e.dead_letter_id::text ->> 'version'
     WHERE e.dead_letter_id = ANY (v_ids);

    -- 2. Delete the subjects that the rules found earlier, and no longer find.
    DELETE FROM deadletters_subjects s
     WHERE s.dead_letter_id = ANY (v_ids) AND s.position >= {{rule_position}}
       AND NOT p_letters -> s.dead_letter_id::text -> 'kept_types' ? s.type
       AND NOT p_letters -> s.dead_letter_id::text -> 'subjects' @> jsonb_build_array(jsonb_build_object('type', s.type, 'id', s.id))
       AND NOT deadletters_is_subject_held(s.type, s.id);

    -- 3. Add the new subjects after the letter's existing ones.
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT l.id, stored.position + row_number() OVER (PARTITION BY l.id ORDER BY n.ordinality), n.type, n.id,
           deadletters_subject_key(n.type, n.id)
      FROM unnest(v_ids) AS l(id)
     CROSS JOIN LATERAL (
           SELECT greatest(max(s.position), {{rule_position}}) AS position, array_agg(s.subject_key) AS keys
             FROM deadletters_subjects s WHERE s.dead_letter_id = l.id) stored
     CROSS JOIN LATERAL ROWS FROM (
           jsonb_to_recordset(p_letters -> l.id::text -> 'subjects') AS (type text, id text, is_erased boolean)) WITH ORDINALITY n
     WHERE (stored.keys IS NULL OR deadletters_subject_key(n.type, n.id) <> ALL (stored.keys))
       AND (NOT n.is_erased OR deadletters_is_subject_held(n.type, n.id)
            OR (SELECT d.hold_reason FROM wh_dead_letters d WHERE d.dead_letter_id = l.id) = 'erased');
    RETURN cardinality(v_ids);
END $$;
