-- Functions of the core that the alerts redefine. `migrate` restores the originals when this app is removed.

-- Notifications are exempt from a pause of the whole outbox, because a forgotten pause would hide every failure.
CREATE FUNCTION queues_is_urgent(p_destination text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT starts_with(p_destination, {{alert_prefix}})
$$;

-- Returns the groups that need attention because automatic recovery is taking too long, each with the affected source
-- ('' for all). A group is overdue in either of these cases:
--   1. An alert rule has declared an outage an emergency, and one of the group's letters is in that incident.
--      The letter must be recovering or scheduled, and be among the incident's 1,000 oldest messages.
--   2. The policy's run of the group has waited DEFAULT_OUTAGE_MINUTES for a success. This is the fallback for a source
--      that no incident rule watches as a whole.
CREATE FUNCTION deadletters_list_overdue_groups(p_now timestamptz) RETURNS TABLE (group_id uuid, source text)
LANGUAGE sql STABLE SET enable_nestloop = on AS $$
    WITH rules AS (SELECT * FROM deadletters_alert_rules WHERE kind = 'incident' AND is_enabled)
    SELECT f.group_id, i.source
      FROM deadletters_incidents i JOIN rules r ON r.id = i.rule_id
     CROSS JOIN LATERAL (
           SELECT DISTINCT l.error_fingerprint AS fingerprint, l.error_fingerprint_version AS version
             FROM (SELECT n.dead_letter_id FROM deadletters_incident_messages n
                    WHERE n.rule_id = i.rule_id AND n.incident_id = i.id ORDER BY n.id LIMIT 1000) n
            CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = n.dead_letter_id LIMIT 1) l
            WHERE l.recovery_status = {{RecoveryStatus.RECOVERING}} OR l.next_recovery_at IS NOT NULL) error
      JOIN deadletters_group_fingerprints f ON (f.fingerprint, f.version) = (error.fingerprint, error.version)
     -- Case 1. An incident has a page_id while its call to the on-call operator is open.
     WHERE i.page_id IS NOT NULL AND i.emergency = 'outage'
    UNION
    SELECT run.group_id, run.source FROM deadletters_list_waiting_groups(p_now) run
     -- Case 2. A rule watches the whole source if it covers that source or all sources (''), has no filter on the
     -- message type, and is not limited to new errors.
     WHERE NOT EXISTS (SELECT FROM rules r WHERE r.source IN ('', run.source) AND r.message_type = '' AND r.scope <> 'new')
$$;
