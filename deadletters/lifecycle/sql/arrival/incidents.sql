-- Note, for each rule about incidents, the letters that it has to look at. `alerts/incidents` reads the rows.
--
-- The triggers only append, and the table has no foreign keys, so a failure never waits for a check of the rules.

-- Returns the rules about incidents that cover a letter. A notification that has failed would cause a loop.
CREATE FUNCTION deadletters_get_incident_rules(p_source text, p_message_type text) RETURNS TABLE (rule_id bigint)
LANGUAGE sql STABLE AS $$
    SELECT r.id FROM deadletters_alert_rules r
     WHERE r.kind = 'incident' AND r.is_enabled AND r.source IN ('', p_source)
       AND starts_with(p_message_type, r.message_type) AND (p_source, p_message_type) <> ('wh_outbox', {{alert_type}})
$$;

-- A recovery that returns without its token gets a new letter, which inherits the count of sends. A message that an
-- operator has removed is held from the start. It is no failure, and matters only if it blocks its stream.
CREATE FUNCTION deadletters_note_new_letters() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_incident_messages (rule_id, dead_letter_id, failed_at)
    SELECT r.rule_id, l.dead_letter_id, CASE WHEN l.recovery_attempts = 0 AND NOT letter.is_removed THEN clock_timestamp() END
      FROM new_letters l, deadletters_get_incident_rules(l.source_table, l.message_type) r,
           LATERAL (SELECT (l.cause = 'operator' AND l.operator_disposition = {{Disposition.HOLD_INDEFINITELY}}) IS TRUE
           ) AS letter(is_removed)
     WHERE l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
       AND (NOT letter.is_removed OR l.stream_id IS NOT NULL);
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_note_new_letters AFTER INSERT ON wh_dead_letters
    REFERENCING NEW TABLE AS new_letters FOR EACH STATEMENT
    WHEN (current_setting('deadletters.counted', true) IS DISTINCT FROM 'on')  -- A fixture has these rows.
    EXECUTE FUNCTION deadletters_note_new_letters();

-- Notes a letter that has failed again, or that the system has held. The failure is new unless it is a recovery's.
CREATE FUNCTION deadletters_note_changed_letter() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO deadletters_incident_messages (rule_id, dead_letter_id, failed_at)
    SELECT r.rule_id, NEW.dead_letter_id,
           CASE WHEN NEW.occurrence_count > OLD.occurrence_count
                 AND (OLD.recoveries_total = 0 OR OLD.recovery_status = {{RecoveryStatus.RECOVERED}})
                THEN clock_timestamp() END
      FROM deadletters_get_incident_rules(NEW.source_table, NEW.message_type) r;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_note_changed_letter AFTER UPDATE OF occurrence_count, recovery_status ON wh_dead_letters
    FOR EACH ROW
    WHEN (NEW.occurrence_count > OLD.occurrence_count
          OR NEW.recovery_status = {{RecoveryStatus.HELD}} AND NEW.hold_reason IS NOT NULL
             AND OLD.recovery_status NOT IN ({{RecoveryStatus.HELD}}, {{RecoveryStatus.RECOVERED}},
                                             {{RecoveryStatus.PERMANENTLY_FAILED}}))
    EXECUTE FUNCTION deadletters_note_changed_letter();

-- With a cascade in Django, the admin would load all of these rows to confirm the deletion of a rule.
CREATE FUNCTION deadletters_forget_incident_messages() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM deadletters_incident_messages WHERE rule_id = OLD.id;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_forget_incident_messages AFTER DELETE ON deadletters_alert_rules
    FOR EACH ROW EXECUTE FUNCTION deadletters_forget_incident_messages();
