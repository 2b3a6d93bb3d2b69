-- Triggers that tell the alert rules for incidents which letters to look at.
--
-- The triggers add a row to deadletters_incident_messages for each rule that covers a new or changed letter, and
-- alerts/incidents reads those rows later. A row's failed_at is set for a new failure, and is NULL for any other
-- change.
--
-- The triggers on letters only insert rows, and the table has no foreign keys. So dead-lettering a message never waits
-- for a check of the rules.

-- Returns the enabled incident rules that cover a letter's source and message type. No rule covers a failed
-- notification, because an alert about it would cause a loop.
CREATE FUNCTION deadletters_get_incident_rules(p_source text, p_message_type text) RETURNS TABLE (rule_id bigint)
LANGUAGE sql STABLE AS $$
    SELECT r.id FROM deadletters_alert_rules r
     -- A rule with an empty source covers every source. A rule's message_type is a prefix.
     WHERE r.kind = 'incident' AND r.is_enabled AND r.source IN ('', p_source)
       AND starts_with(p_message_type, r.message_type) AND (p_source, p_message_type) <> ('wh_outbox', {{alert_type}})
$$;

-- Trigger: adds rows for new letters that are open or held. Two kinds of letter do not count as new failures:
--   - A letter that starts with recovery_attempts above 0. It is a failed recovery that could not be matched with its
--     original letter.
--   - A message that an operator has removed from its queue. It matters only because it may block its stream, so it
--     gets a row only if it has a stream.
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

-- Trigger: adds rows for a letter that has failed again, or that the system has held. A failure counts as new only if
-- no recovery can have caused it: the letter has never been sent, or had already been recovered.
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
          -- Only a hold by the system has a hold_reason.
          OR NEW.recovery_status = {{RecoveryStatus.HELD}} AND NEW.hold_reason IS NOT NULL
             AND OLD.recovery_status NOT IN ({{RecoveryStatus.HELD}}, {{RecoveryStatus.RECOVERED}},
                                             {{RecoveryStatus.PERMANENTLY_FAILED}}))
    EXECUTE FUNCTION deadletters_note_changed_letter();

-- Trigger: deletes the rows of a deleted alert rule. With Django's on_delete=CASCADE instead, the admin would load all
-- of these rows for its confirmation page.
CREATE FUNCTION deadletters_forget_incident_messages() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM deadletters_incident_messages WHERE rule_id = OLD.id;
    RETURN NULL;
END $$;
CREATE TRIGGER deadletters_forget_incident_messages AFTER DELETE ON deadletters_alert_rules
    FOR EACH ROW EXECUTE FUNCTION deadletters_forget_incident_messages();
