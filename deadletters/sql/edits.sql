-- Saves a new payload version and makes it the letter's current payload. The first edit saves the original as version 1.
--
-- A restored version keeps its message id. An edit always gets a new id, which the letter adopts when it is recovered.
-- Reusing the id of an identical version would tell an editor that they had guessed a masked value.
--
-- Arguments: p_row_version is the letter version that the editor saw. p_event_data, p_raw and p_bytes are the new JSON,
--   its exact bytes if jsonb cannot represent them, and its size. If p_version is not NULL, that version is copied
--   instead. p_limit is the maximum number of versions.
-- Returns: an empty outcome and the new version number. If nothing was changed, the outcome is the reason: 'gone',
--   'recovering', 'recovered', 'given_up', 'redelivered', 'read_only_source', 'immutable_event',
--   'stale', 'too_many_versions' or 'unknown_version'.
-- Locks: the letter.
CREATE FUNCTION deadletters_edit_payload(
    p_dead_letter_id uuid, p_row_version integer, p_event_data jsonb, p_raw bytea, p_bytes integer, p_version integer,
    p_editor text, p_reason text, p_limit integer, p_now timestamptz DEFAULT clock_timestamp(),
    OUT outcome text, OUT version integer
) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_letter wh_dead_letters;
    v_new deadletters_payload_versions;
BEGIN
    SELECT * INTO v_letter FROM wh_dead_letters l WHERE l.dead_letter_id = p_dead_letter_id FOR UPDATE;
    outcome := CASE
        WHEN NOT FOUND THEN 'gone'
        WHEN v_letter.recovery_status = 1 THEN 'recovering'
        WHEN v_letter.recovery_status = 3 THEN 'recovered'
        WHEN v_letter.recovery_status = 4 THEN 'given_up'
        WHEN v_letter.recovery_status = 5 THEN 'redelivered'
        WHEN v_letter.origin ? 'is_read_only' THEN 'read_only_source'
        WHEN v_letter.source_table = 'wh_perspective_events' THEN 'immutable_event'
        WHEN v_letter.row_version <> p_row_version THEN 'stale'
        WHEN coalesce(v_letter.edited_version, 1) >= p_limit THEN 'too_many_versions'
        ELSE '' END;
    IF outcome <> '' THEN
        RETURN;
    END IF;

    IF v_letter.edited_version IS NULL THEN
        INSERT INTO deadletters_payload_versions (
               dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, at)
        VALUES (p_dead_letter_id, 1, v_letter.envelope, v_letter.envelope_raw, v_letter.envelope_bytes,
                v_letter.source_id, v_letter.dead_lettered_at);
    END IF;
    IF p_version IS NULL THEN
        v_new.envelope := jsonb_set(
            CASE jsonb_typeof(v_letter.envelope) WHEN 'object' THEN v_letter.envelope ELSE '{}' END,
            '{event_data}', p_event_data);
        v_new.envelope_raw := p_raw;
        v_new.envelope_bytes := p_bytes;
        v_new.message_id := gen_random_uuid();
    ELSE
        SELECT * INTO v_new FROM deadletters_payload_versions p
         WHERE p.dead_letter_id = p_dead_letter_id AND p.version = p_version;
        IF NOT FOUND THEN
            outcome := 'unknown_version';
            RETURN;
        END IF;
    END IF;
    version := coalesce(v_letter.edited_version, 1) + 1;
    INSERT INTO deadletters_payload_versions (
           dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at)
    VALUES (p_dead_letter_id, version, v_new.envelope, v_new.envelope_raw, v_new.envelope_bytes, v_new.message_id,
            p_editor, p_reason, p_now);
    UPDATE wh_dead_letters l
       SET envelope = v_new.envelope, envelope_raw = v_new.envelope_raw, envelope_bytes = v_new.envelope_bytes,
           edited_version = version, row_version = l.row_version + 1
     WHERE l.dead_letter_id = p_dead_letter_id;
END $$;
