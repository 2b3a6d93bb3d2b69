-- The warnings of a letter. lifecycle/rules.py gives each code its class. These functions take no locks.
--
-- A stored warning has a code and a text. Only the dashboard writes its other keys:
--     since: when the letter gained it, or when its wait last began.
--     delivery, failed_at: the delivery that it is about. See connectors/importing/evidence.py.
--     has_receipts: its source sends receipts.

-- Returns false for a letter that certainly has no warnings. PostgreSQL inlines it, which saves a call for most letters.
CREATE FUNCTION deadletters_may_have_warnings(p_letter wh_dead_letters) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_letter.warnings IS NOT NULL OR p_letter.recoveries_total > 0 OR p_letter.reopened_at IS NOT NULL
            OR p_letter.source_reason = 'task_interrupted') IS TRUE
$$;

-- Returns whether the message of a token may have reached its consumer, who has not reported on it.
CREATE FUNCTION deadletters_awaits_outcome(p_token deadletters_recovery_tokens) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT p_token.sent_at IS NOT NULL AND num_nonnulls(p_token.confirmed_at, p_token.failed_at, p_token.refused_at) = 0
$$;

-- Returns a letter's stored warnings, and those that follow from its earlier attempts.
--
-- waits_until: for the class 'wait', when the warning gets another class.
CREATE FUNCTION deadletters_get_warnings(p_letter uuid, p_now timestamptz DEFAULT statement_timestamp())
RETURNS TABLE (code text, warning_class text, text text, waits_until timestamptz, since timestamptz)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT coalesce(rule.code, 'other'),
           coalesce(CASE WHEN (wait.ends_at > p_now) IS NOT TRUE THEN rule.after_timeout END,
                    CASE WHEN w.has_receipts THEN rule.with_receipts END, rule.warning_class, 'person'),
           w.text,
           CASE WHEN rule.warning_class = 'wait' AND wait.ends_at > p_now THEN wait.ends_at END,
           w.since
      FROM wh_dead_letters l
     CROSS JOIN LATERAL (
           SELECT max(t.confirmed_at) AS confirmed_at,
                  bool_or(t.other_letter_id IS NOT NULL AND deadletters_awaits_outcome(t)) AS has_other_letter,
                  max(greatest(t.sent_at, t.due_at)) FILTER (WHERE deadletters_awaits_outcome(t)) AS awaited_since
             FROM deadletters_recovery_tokens t
            WHERE t.dead_letter_id = l.dead_letter_id
              AND l.recovery_status NOT IN ({{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.RECOVERED}})) t
     CROSS JOIN LATERAL (
           SELECT * FROM jsonb_to_recordset(l.warnings) AS w(code text, text text, since timestamptz, has_receipts boolean)
            WHERE CASE w.code
                  WHEN 'done_before' THEN l.recovery_status <> {{RecoveryStatus.RECOVERED}}
                  -- A task that keeps its destination is still routed by its exchange, to any number of queues.
                  WHEN 'route' THEN l.origin #> '{route, chosen}' IS NULL OR l.origin ->> 'side' = 'worker'
                                    AND l.origin #> '{route, chosen}' = l.origin #> '{route, imported}'
                  ELSE true END
           UNION ALL
           SELECT 'other', 'An attempt was interrupted, and its result is unknown. It may have done some or all of its work.',
                  (SELECT max(o.dead_lettered_at) FROM deadletters_occurrences o
                    WHERE o.dead_letter_id = l.dead_letter_id AND o.source_reason = 'task_interrupted'), NULL
            WHERE l.origin IS NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}
              AND (l.source_reason = 'task_interrupted' OR EXISTS (
                   SELECT FROM deadletters_occurrences o
                    WHERE o.dead_letter_id = l.dead_letter_id AND o.source_reason = 'task_interrupted' OFFSET 0))
           UNION ALL
           SELECT 'done_before', 'An earlier attempt ended without an error. Recovering the letter may repeat its work.',
                  greatest(t.confirmed_at, l.reopened_at), NULL
            WHERE t.confirmed_at IS NOT NULL OR l.reopened_at IS NOT NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}
           UNION ALL
           SELECT 'has_copy', 'A recovery may have failed as another letter. Recover only one of the two.', NULL, NULL
            WHERE t.has_other_letter
           UNION ALL
           SELECT 'workflow', 'Celery has continued the workflow, so a recovery runs this task without the later steps. '
                              'A worker without Deadletters would repeat them.', NULL, NULL
            WHERE l.reopened_at IS NOT NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}
              AND l.origin ? 'linked_tasks' AND strpos(l.metadata ->> 'headers', '"deadletters-workflow-sent"') > 0
           UNION ALL
           SELECT 'in_flight', 'An earlier recovery was sent, and its result is unknown. The work may already have been done.',
                  t.awaited_since, NULL
            WHERE t.awaited_since IS NOT NULL
           UNION ALL
           -- The failure of another copy has opened the letter before its sender could report the recovery.
           SELECT 'in_flight', 'An earlier recovery is being sent. It may still do the work.', p_now, NULL
             FROM deadletters_get_token(l.dead_letter_id, l.cycle) latest
            WHERE l.origin IS NOT NULL AND l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
              AND num_nonnulls(latest.sent_at, latest.failed_at, latest.confirmed_at, latest.refusal_code) = 0
              AND EXISTS (SELECT FROM deadletters_queued_message_wh_outbox(l.dead_letter_id))) w
     CROSS JOIN LATERAL (
           -- As in deadletters_get_receipt_deadline.
           SELECT w.since + {{outcome_timeout}} + coalesce(
                  CASE w.code WHEN 'in_flight' THEN deadletters_get_visibility_timeout(l.source_table) END, '0') AS ends_at
           OFFSET 0) wait
      LEFT JOIN LATERAL (
           SELECT * FROM (VALUES {{warning_rules}}) AS rule(code, warning_class, after_timeout, with_receipts)
            WHERE rule.code = w.code LIMIT 1) rule ON true
     WHERE l.dead_letter_id = p_letter;
END $$;

-- Returns how a letter's warnings restrict its recovery: 'in_flight' blocks automation and runs, 'has_warnings' blocks
-- automation and needs an acknowledgement, and NULL blocks nothing.
--
-- p_may_repeat: the class 'repeat' blocks nothing either. See deadletters_may_repeat.
CREATE FUNCTION deadletters_get_warning_restriction(
    p_letter uuid, p_now timestamptz DEFAULT statement_timestamp(), p_may_repeat boolean DEFAULT false
) RETURNS text LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (SELECT CASE WHEN bool_or(w.warning_class = 'wait') THEN 'in_flight'
                        WHEN bool_or(w.warning_class = 'person' OR w.warning_class = 'repeat' AND NOT p_may_repeat)
                            THEN 'has_warnings' END
              FROM deadletters_get_warnings(p_letter, p_now) w);
END $$;
