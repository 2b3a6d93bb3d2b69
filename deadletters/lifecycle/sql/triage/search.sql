-- Reset a stored view whenever its original changes. `deadletters.triage.letters.search` then masks the original again.
-- Lock order: a letter, then its search entry.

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

CREATE FUNCTION deadletters_reset_search_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_search_entries AS e (dead_letter_id) VALUES (NEW.dead_letter_id)
        ON CONFLICT (dead_letter_id) DO UPDATE
       SET rules_version = DEFAULT, reset_at = clock_timestamp(), error_line = NULL, text = NULL, payload = NULL,
           hidden_reason = DEFAULT, attributes = NULL, is_incomplete = DEFAULT, has_secrets = DEFAULT, errors = NULL,
           has_unnamed_arguments = NULL, subjects_version = CASE e.subjects_version WHEN '' THEN '' ELSE '0' END;
    RETURN NULL;
END $$;
-- The source and the message type choose the decoder. The values are not compared, because that would make a move read
-- both payloads.
CREATE TRIGGER deadletters_reset_search_entry
    AFTER UPDATE OF error_text, message_type, source_table, envelope, envelope_raw, metadata ON wh_dead_letters
    FOR EACH ROW
    EXECUTE FUNCTION deadletters_reset_search_entry();

-- This replaces a foreign key, whose per-row check would slow down every move.
CREATE FUNCTION deadletters_delete_search_entries() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM deadletters_search_entries WHERE dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM old_letters));
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_delete_search_entries AFTER DELETE ON wh_dead_letters
    REFERENCING OLD TABLE AS old_letters FOR EACH STATEMENT EXECUTE FUNCTION deadletters_delete_search_entries();

-- The columns are _GROUP_FIELDS in `deadletters.triage.letters.search`.
CREATE FUNCTION deadletters_reset_group_search() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.search_text := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_reset_group_search
    BEFORE UPDATE OF title, pattern, location, message_type, sample_message, ticket ON deadletters_failure_groups
    FOR EACH ROW EXECUTE FUNCTION deadletters_reset_group_search();
