-- Convert letters to and from the lines of a retention archive. See letters/services/retention.py.

-- Returns one line of JSON for each letter in p_dead_letters, with its rows by table name.
-- The notes include those on the letter's subjects, which are deleted with a subject's last letter.
-- Locks: none. The caller has locked the letters.
CREATE FUNCTION deadletters_archive_letters(p_dead_letters uuid[]) RETURNS TABLE (dead_letter_id uuid, line text)
LANGUAGE sql STABLE SET jit = off AS $$
    SELECT l.dead_letter_id, jsonb_build_object(
           'wh_dead_letters', jsonb_build_array(to_jsonb(l)),
           'deadletters_occurrences', ARRAY(
               SELECT to_jsonb(o) FROM deadletters_occurrences o WHERE o.dead_letter_id = l.dead_letter_id),
           'deadletters_payload_versions', ARRAY(
               SELECT to_jsonb(v) FROM deadletters_payload_versions v WHERE v.dead_letter_id = l.dead_letter_id),
           'deadletters_subjects', ARRAY(
               SELECT to_jsonb(s) FROM deadletters_subjects s WHERE s.dead_letter_id = l.dead_letter_id),
           'deadletters_notes', ARRAY(
               SELECT to_jsonb(n) FROM deadletters_notes n WHERE n.dead_letter_id = l.dead_letter_id
               UNION ALL
               SELECT to_jsonb(n) FROM deadletters_subjects s JOIN deadletters_notes n USING (subject_key)
                WHERE s.dead_letter_id = l.dead_letter_id))::text
      FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (p_dead_letters)
$$;

-- Inserts the letter of one archive line, and returns its id. Returns NULL if its id or its message already has a letter.
-- Occurrences and notes get new ids, because the archive may come from another database.
-- Locks: only the new rows.
CREATE FUNCTION deadletters_restore_letter(p_line jsonb) RETURNS uuid LANGUAGE plpgsql AS $$
DECLARE
    v_letter wh_dead_letters := jsonb_populate_record(NULL::wh_dead_letters, p_line #> '{wh_dead_letters,0}');
    v_occurrence deadletters_occurrences;
    v_note deadletters_notes;
BEGIN
    -- jsonb_populate_record turns a JSON null into an SQL NULL, which these columns do not allow.
    v_letter.envelope := p_line #> '{wh_dead_letters,0,envelope}';
    v_letter.metadata := p_line #> '{wh_dead_letters,0,metadata}';
    INSERT INTO wh_dead_letters SELECT v_letter.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    INSERT INTO deadletters_payload_versions
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_payload_versions, p_line -> 'deadletters_payload_versions');
    INSERT INTO deadletters_subjects
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_subjects, p_line -> 'deadletters_subjects');
    FOR v_occurrence IN
        SELECT * FROM jsonb_populate_recordset(NULL::deadletters_occurrences, p_line -> 'deadletters_occurrences')
         ORDER BY number
    LOOP
        v_occurrence.id := nextval(pg_get_serial_sequence('deadletters_occurrences', 'id'));
        INSERT INTO deadletters_occurrences SELECT v_occurrence.*;
    END LOOP;
    FOR v_note IN
        SELECT * FROM jsonb_populate_recordset(NULL::deadletters_notes, p_line -> 'deadletters_notes') ORDER BY id
    LOOP
        CONTINUE WHEN EXISTS (
            SELECT FROM deadletters_notes n
             WHERE n.subject_key = v_note.subject_key AND (n.written_at, n.text) = (v_note.written_at, v_note.text));
        v_note.id := nextval(pg_get_serial_sequence('deadletters_notes', 'id'));
        INSERT INTO deadletters_notes SELECT v_note.*;
    END LOOP;
    RETURN v_letter.dead_letter_id;
END $$;
