-- Removes a letter's block on its stream. Returns false if it had none. Locks: the stream. The caller locks the letter.
CREATE FUNCTION deadletters_unblock_stream(p_letter wh_dead_letters) RETURNS boolean LANGUAGE sql AS $$
    SELECT queues_unblock_streams(jsonb_build_array(jsonb_build_object(
        'queue', concat_ws(':', p_letter.source_table, p_letter.perspective_name),
        'stream_id', p_letter.stream_id, 'held_by', p_letter.dead_letter_id))) > 0
$$;

-- Sets an operator's disposition and the recovery status that follows from it. Mirrors TRANSITIONS in policies/rules.py.
--
-- recovery_status: 0 open, 1 recovering, 2 held, 3 recovered, 4 given up, 5 redelivered.
-- Arguments: p_disposition is 0 (open the letter), 1 (open it and retry now), 2 (hold it) or 3 (give it up and unblock
--   its stream). A recovering letter keeps its status; the disposition applies if its message fails again.
-- Returns: '' on success, or NULL if there is no such letter. 'recovered', 'redelivered' or 'given up'
--   means that nothing was changed. A given-up or redelivered letter must be reopened before it is held or retried.
-- Locks, in order: the letter, its stream.
CREATE FUNCTION deadletters_set_disposition(
    p_dead_letter_id uuid, p_disposition integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_letter wh_dead_letters;
BEGIN
    SELECT * INTO v_letter FROM wh_dead_letters WHERE dead_letter_id = p_dead_letter_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_letter.recovery_status = 3 THEN
        RETURN 'recovered';
    ELSIF v_letter.recovery_status = 5 AND p_disposition <> 0 THEN
        RETURN 'redelivered';
    ELSIF v_letter.recovery_status = 4 AND p_disposition IN (1, 2) THEN
        RETURN 'given up';
    END IF;
    UPDATE wh_dead_letters
       SET operator_disposition = p_disposition, row_version = row_version + 1, held_by_group = NULL,
           decided_at = p_now,
           recovery_status = CASE WHEN recovery_status = 1 THEN 1 ELSE (ARRAY[0, 0, 2, 4])[p_disposition + 1] END,
           next_recovery_at = CASE WHEN recovery_status = 1 THEN next_recovery_at
                                   WHEN p_disposition = 1 THEN p_now
                                   WHEN p_disposition = 0 AND recovery_status = 0 THEN next_recovery_at END
     WHERE dead_letter_id = p_dead_letter_id;
    IF p_disposition = 3 AND v_letter.recovery_status <> 1 THEN
        PERFORM deadletters_unblock_stream(v_letter);
    END IF;
    RETURN '';
END $$;

-- Records when a letter is given up, whether by an operator, a policy or plain SQL. Purges measure its age from then.
CREATE FUNCTION deadletters_set_given_up_at() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.given_up_at := clock_timestamp();
    RETURN NEW;
END $$;
CREATE TRIGGER deadletters_set_given_up_at BEFORE UPDATE OF recovery_status ON wh_dead_letters
    FOR EACH ROW WHEN (NEW.recovery_status = 4 AND OLD.recovery_status <> 4)
    EXECUTE FUNCTION deadletters_set_given_up_at();
