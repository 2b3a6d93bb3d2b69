-- Triggers that keep the search data of letters, groups and notes up to date.
--
-- Search reads a masked copy of each letter, which is its search entry in deadletters_search_entries. The masked copy
-- of a group or note is its column search_text. These triggers only clear a copy when its original changes. Python code
-- in letters/search_index.py then masks the original again.
--
-- Lock order: a letter, then its search entry.

-- Trigger: creates an empty search entry for each new letter, or clears an existing one.
--
-- The entry also records, in subjects_version, which version of the subject rules has searched the letter for its
-- subjects. Setting it to '0' makes the rules read the letter again. The value '' stays, because it means that no rule
-- has read the letter yet. See arrival/subjects.sql.
CREATE FUNCTION deadletters_add_search_entries() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_search_entries AS e (dead_letter_id) SELECT dead_letter_id FROM new_letters
        ON CONFLICT (dead_letter_id) DO UPDATE
       SET rules_version = DEFAULT, reset_at = clock_timestamp(), error_line = NULL, text = NULL, payload = NULL,
           hidden_reason = DEFAULT, attributes = NULL, is_incomplete = DEFAULT, has_secrets = DEFAULT, errors = NULL,
           has_unnamed_arguments = NULL, subjects_version = CASE e.subjects_version WHEN '' THEN '' ELSE '0' END;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_add_search_entries AFTER INSERT ON wh_dead_letters
    REFERENCING NEW TABLE AS new_letters FOR EACH STATEMENT EXECUTE FUNCTION deadletters_add_search_entries();

-- Trigger: clears the search entry of a letter whose error or contents are updated.
CREATE FUNCTION deadletters_reset_search_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_search_entries AS e (dead_letter_id) VALUES (NEW.dead_letter_id)
        ON CONFLICT (dead_letter_id) DO UPDATE
       SET rules_version = DEFAULT, reset_at = clock_timestamp(), error_line = NULL, text = NULL, payload = NULL,
           hidden_reason = DEFAULT, attributes = NULL, is_incomplete = DEFAULT, has_secrets = DEFAULT, errors = NULL,
           has_unnamed_arguments = NULL, subjects_version = CASE e.subjects_version WHEN '' THEN '' ELSE '0' END;
    RETURN NULL;
END $$;
-- source_table and message_type are listed because they select the payload's decoder. The trigger does not check
-- whether the values really differ, because it would have to read the old and the new payload. failure_detail and
-- diagnostics change only together with error_text or the payload. A listed column cannot be dropped by a reversal.
CREATE TRIGGER deadletters_reset_search_entry
    AFTER UPDATE OF error_text, message_type, source_table, envelope, envelope_raw, metadata ON wh_dead_letters
    FOR EACH ROW
    EXECUTE FUNCTION deadletters_reset_search_entry();

-- Trigger: deletes the search entries of deleted letters. It replaces a foreign key, whose check of each row would slow
-- down dead-lettering.
CREATE FUNCTION deadletters_delete_search_entries() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM deadletters_search_entries WHERE dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM old_letters));
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_delete_search_entries AFTER DELETE ON wh_dead_letters
    REFERENCING OLD TABLE AS old_letters FOR EACH STATEMENT EXECUTE FUNCTION deadletters_delete_search_entries();

-- Trigger: clears a group's search_text when a searchable column is updated. The trigger's columns must match
-- _GROUP_FIELDS in letters/search_index.py.
CREATE FUNCTION deadletters_reset_group_search() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.search_text := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_reset_group_search
    BEFORE UPDATE OF title, pattern, location, message_type, sample_message, ticket ON deadletters_failure_groups
    FOR EACH ROW EXECUTE FUNCTION deadletters_reset_group_search();

-- Trigger: clears a note's search_text when its text is updated, as it is by the erasure of a subject.
CREATE FUNCTION deadletters_reset_note_search() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.search_text := NULL;
    NEW.rules_version := '';
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_reset_note_search BEFORE UPDATE OF text ON deadletters_notes
    FOR EACH ROW EXECUTE FUNCTION deadletters_reset_note_search();
