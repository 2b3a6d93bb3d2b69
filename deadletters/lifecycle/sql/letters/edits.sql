-- Save an operator's edit of a letter's payload. Every version of the payload is kept in deadletters_payload_versions.

-- Saves a new payload version and makes it the letter's current payload. The first edit also saves the original as
-- version 1.
--
-- An edit always gets a new message id, which the letter adopts when it is recovered. The id is new even if the edit
-- equals an earlier version. If that version's id were reused, an operator could type a guess for a masked value, and
-- learn from the id that the guess was right. A restored version keeps its message id.
--
-- The metadata key `unset` lists the fields that the sender has not set, so it belongs to the original payload. An edit
-- removes the key, and restoring the original brings it back from that version's envelope.
--
-- p_event_data: the new JSON.
-- p_raw: the exact bytes of the new payload, if jsonb cannot represent them.
-- p_bytes: the size of the new payload.
-- p_version: an earlier version to restore instead, or NULL for an edit.
-- p_editor, p_reason: who made the change, and why.
-- Returns the new version number. Raises no_data_found if the letter or p_version does not exist.
-- Locks: the letter. The caller locks it first, and checks that it may be edited.
CREATE FUNCTION deadletters_save_payload(
    p_dead_letter_id uuid, p_event_data jsonb, p_raw bytea, p_bytes integer, p_version integer,
    p_editor text, p_reason text, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_letter wh_dead_letters;
    v_new deadletters_payload_versions;
    v_version integer;
BEGIN
    SELECT * INTO STRICT v_letter FROM wh_dead_letters l WHERE l.dead_letter_id = p_dead_letter_id FOR UPDATE;
    -- This is the first edit, so save the original. source_id is the original message's id.
    IF v_letter.edited_version IS NULL THEN
        INSERT INTO deadletters_payload_versions (
               dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, at)
        VALUES (p_dead_letter_id, 1, v_letter.envelope, v_letter.envelope_raw, v_letter.envelope_bytes,
                v_letter.source_id, v_letter.dead_lettered_at);
    END IF;
    IF p_version IS NULL THEN
        -- The envelope is a JSON object with the payload under event_data. Keep its other keys.
        v_new.envelope := jsonb_set(
            CASE jsonb_typeof(v_letter.envelope) WHEN 'object' THEN v_letter.envelope ELSE '{}' END,
            '{event_data}', p_event_data);
        IF jsonb_typeof(v_new.envelope -> 'metadata') = 'object' THEN
            v_new.envelope := v_new.envelope #- '{metadata, unset}';
        END IF;
        v_new.envelope_raw := p_raw;
        v_new.envelope_bytes := p_bytes;
        v_new.message_id := gen_random_uuid();
    ELSE
        SELECT * INTO STRICT v_new FROM deadletters_payload_versions p
         WHERE p.dead_letter_id = p_dead_letter_id AND p.version = p_version;
    END IF;
    v_version := coalesce(v_letter.edited_version, 1) + 1;
    INSERT INTO deadletters_payload_versions (
           dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at)
    VALUES (p_dead_letter_id, v_version, v_new.envelope, v_new.envelope_raw, v_new.envelope_bytes, v_new.message_id,
            p_editor, p_reason, p_now);
    UPDATE wh_dead_letters l
       SET envelope = v_new.envelope, envelope_raw = v_new.envelope_raw, envelope_bytes = v_new.envelope_bytes,
           metadata = CASE WHEN jsonb_typeof(l.metadata) <> 'object' THEN l.metadata
                           ELSE l.metadata - 'unset'
                                || jsonb_strip_nulls(jsonb_build_object('unset', v_new.envelope #> '{metadata, unset}')) END,
           -- The variables may quote a secret of the previous edit, which masking is about to lose sight of.
           diagnostics = CASE WHEN l.edited_version IS NULL THEN l.diagnostics END,
           edited_version = v_version, row_version = l.row_version + 1
     WHERE l.dead_letter_id = p_dead_letter_id;
    RETURN v_version;
END $$;
