-- Removes a letter's block on its stream. Returns false if it had none. Locks: the stream. The caller locks the letter.
CREATE FUNCTION deadletters_unblock_stream(p_letter wh_dead_letters) RETURNS boolean LANGUAGE sql AS $$
    SELECT queues_unblock_streams(jsonb_build_array(jsonb_build_object(
        'queue', concat_ws(':', p_letter.source_table, p_letter.perspective_name),
        'stream_id', p_letter.stream_id, 'held_by', p_letter.dead_letter_id))) > 0
$$;

-- Records when a letter is given up, whether by an operator, a policy or plain SQL. Purges measure its age from then.
CREATE FUNCTION deadletters_set_given_up_at() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.given_up_at := clock_timestamp();
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_set_given_up_at BEFORE UPDATE OF recovery_status ON wh_dead_letters
    FOR EACH ROW WHEN (NEW.recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}}
                       AND OLD.recovery_status <> {{RecoveryStatus.PERMANENTLY_FAILED}})
    EXECUTE FUNCTION deadletters_set_given_up_at();

-- A letter that is reopened is no longer closed as a duplicate, even if it is given up again.
CREATE FUNCTION deadletters_clear_duplicate_of() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.duplicate_of := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_clear_duplicate_of BEFORE UPDATE OF recovery_status ON wh_dead_letters
    FOR EACH ROW WHEN (NEW.duplicate_of IS NOT NULL AND NEW.recovery_status <> {{RecoveryStatus.PERMANENTLY_FAILED}})
    EXECUTE FUNCTION deadletters_clear_duplicate_of();
