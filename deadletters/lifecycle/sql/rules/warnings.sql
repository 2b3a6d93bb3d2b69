-- The warnings of a letter, which say why recovering it may do harm. These functions take no locks.
--
-- A warning's *class* says what it blocks. WARNING_RULES (lifecycle/rules.py) gives each warning code its class:
--     'wait':   blocks automation and runs, because the task may still run elsewhere. This class times out.
--     'person': blocks automation, and an operator must acknowledge the warning.
--     'repeat': like 'person', unless the policy also recovers tasks that may have done their work.
--     'notice': blocks nothing.
--
-- A warning in the letter's column `warnings` has a code and a text. Only the dashboard writes its other keys:
--     since: when the letter gained the warning, or when its wait last began.
--     delivery, failed_at: the delivery that the warning is about. See connectors/importing/evidence.py.
--     has_receipts: the letter's source sends receipts, which report that a recovery has succeeded.
--
-- A *token* (deadletters_recovery_tokens) records one recovery of a letter: when it was sent, and how it ended.

-- Returns false for a letter that certainly has no warnings. PostgreSQL inlines it, which saves a call for most letters.
CREATE FUNCTION deadletters_may_have_warnings(p_letter wh_dead_letters) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_letter.warnings IS NOT NULL OR p_letter.recoveries_total > 0 OR p_letter.reopened_at IS NOT NULL
            OR p_letter.source_reason = 'task_interrupted') IS TRUE
$$;

-- Returns whether the message of a token may have reached its consumer, who has not reported on it.
CREATE FUNCTION deadletters_awaits_outcome(p_token deadletters_recovery_tokens) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT p_token.sent_at IS NOT NULL AND num_nonnulls(p_token.confirmed_at, p_token.failed_at, p_token.refused_at) = 0
$$;

-- Returns a letter's stored warnings, and those that follow from its earlier attempts. The query has four parts:
--     tokens:  a summary of the letter's earlier recoveries.
--     warning: the warnings, as (code, text, since, has_receipts). Each UNION branch is one independent source of them.
--     wait:    when each warning times out.
--     rule:    the row of WARNING_RULES for each warning's code.
--
-- waits_until: for the class 'wait', when the warning gets another class.
CREATE FUNCTION deadletters_get_warnings(p_letter uuid, p_now timestamptz DEFAULT statement_timestamp())
RETURNS TABLE (code text, warning_class text, text text, waits_until timestamptz, since timestamptz)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT coalesce(rule.code, 'other'),
           -- The class is the first of these that is not NULL. Most rules have neither after_timeout nor with_receipts.
           coalesce(
               CASE WHEN (wait.ends_at > p_now) IS NOT TRUE THEN rule.after_timeout END,  -- Timed out, or `since` is NULL.
               CASE WHEN warning.has_receipts THEN rule.with_receipts END,
               rule.warning_class,
               'person'),  -- An unknown code has no rule.
           warning.text,
           CASE WHEN rule.warning_class = 'wait' AND wait.ends_at > p_now THEN wait.ends_at END,
           warning.since
      FROM wh_dead_letters l
     CROSS JOIN LATERAL (
           -- All three columns are NULL if the letter is recovering or recovered, which turns off the branches that test them.
           SELECT max(t.confirmed_at) AS confirmed_at,
                  bool_or(t.other_letter_id IS NOT NULL AND deadletters_awaits_outcome(t)) AS has_other_letter,
                  max(greatest(t.sent_at, t.due_at)) FILTER (WHERE deadletters_awaits_outcome(t)) AS awaited_since
             FROM deadletters_recovery_tokens t
            WHERE t.dead_letter_id = l.dead_letter_id
              AND l.recovery_status NOT IN ({{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.RECOVERED}})) tokens
     CROSS JOIN LATERAL (
           -- 1. The stored warnings. Two codes can cease to apply.
           SELECT * FROM jsonb_to_recordset(l.warnings) AS saved(code text, text text, since timestamptz, has_receipts boolean)
            WHERE CASE saved.code
                  WHEN 'done_before' THEN l.recovery_status <> {{RecoveryStatus.RECOVERED}}
                  -- 'route' says that the queue to send the letter to is uncertain. See Route in connectors/base.py.
                  WHEN 'route' THEN
                      -- The warning applies until an operator has chosen a queue.
                      l.origin #> '{route, chosen}' IS NULL
                      -- It still applies if a worker reported the task, and the operator chose the queue that it was imported
                      -- with. Such a task is still routed by its exchange, to any number of queues.
                      OR (l.origin ->> 'side' = 'worker' AND l.origin #> '{route, chosen}' = l.origin #> '{route, imported}')
                  ELSE true END

           UNION ALL
           -- 2. A message of the built-in queues (it has no origin) was interrupted, in its latest failure or an earlier one.
           SELECT 'other', 'An attempt was interrupted, and its result is unknown. It may have done some or all of its work.',
                  (SELECT max(o.dead_lettered_at) FROM deadletters_occurrences o
                    WHERE o.dead_letter_id = l.dead_letter_id AND o.source_reason = 'task_interrupted'), NULL
            WHERE l.origin IS NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}
              AND (l.source_reason = 'task_interrupted' OR EXISTS (
                   SELECT FROM deadletters_occurrences o
                    WHERE o.dead_letter_id = l.dead_letter_id AND o.source_reason = 'task_interrupted' OFFSET 0))

           UNION ALL
           -- 3. The work seems to have been done: a receipt has confirmed an earlier recovery, or an operator has reopened
           --    the letter although it was recovered or closed as a duplicate.
           SELECT 'done_before', 'An earlier attempt ended without an error. Recovering the letter may repeat its work.',
                  greatest(tokens.confirmed_at, l.reopened_at), NULL
            WHERE tokens.confirmed_at IS NOT NULL
               OR (l.reopened_at IS NOT NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}})

           UNION ALL
           -- 4. A recovery has no outcome, but the failed message of another letter carried its token. The two letters may
           --    therefore be the same work.
           SELECT 'has_copy', 'A recovery may have failed as another letter. Recover only one of the two.', NULL, NULL
            WHERE tokens.has_other_letter

           UNION ALL
           -- 5. An operator has reopened a task that has linked tasks, such as the rest of a chain. The header tells a worker
           --    not to send those again. See triage/letters/reopening.py.
           SELECT 'workflow', 'Celery has continued the workflow, so a recovery runs this task without the later steps. '
                              'A worker without Deadletters would repeat them.', NULL, NULL
            WHERE l.reopened_at IS NOT NULL AND l.recovery_status <> {{RecoveryStatus.RECOVERED}}
              AND l.origin ? 'linked_tasks' AND strpos(l.metadata ->> 'headers', '"deadletters-workflow-sent"') > 0

           UNION ALL
           -- 6. An earlier recovery was sent and has no outcome, so its message may still be in a queue, or running.
           SELECT 'in_flight', 'An earlier recovery was sent, and its result is unknown. The work may already have been done.',
                  tokens.awaited_since, NULL
            WHERE tokens.awaited_since IS NOT NULL

           UNION ALL
           -- 7. As 6, but the recovery of an imported letter is still in the outbox. The failure of another copy of the message
           --    has opened the letter before the sender could report the recovery. `since` is now, so this never times out.
           SELECT 'in_flight', 'An earlier recovery is being sent. It may still do the work.', p_now, NULL
             FROM deadletters_get_token(l.dead_letter_id, l.cycle) latest
            WHERE l.origin IS NOT NULL AND l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
              -- The token records neither a send, nor an outcome, nor a refusal.
              AND num_nonnulls(latest.sent_at, latest.failed_at, latest.confirmed_at, latest.refusal_code) = 0
              AND EXISTS (SELECT FROM deadletters_queued_message_wh_outbox(l.dead_letter_id))
           ) warning
     CROSS JOIN LATERAL (
           -- An 'in_flight' warning also waits as long as the broker may keep the message of a killed worker, as in
           -- deadletters_get_receipt_deadline. OFFSET 0 makes PostgreSQL compute ends_at once, instead of at each use.
           SELECT warning.since + {{outcome_timeout}} + coalesce(
                  CASE warning.code WHEN 'in_flight' THEN deadletters_get_visibility_timeout(l.source_table) END, '0') AS ends_at
           OFFSET 0) wait
      LEFT JOIN LATERAL (
           SELECT * FROM (VALUES {{warning_rules}}) AS rule(code, warning_class, after_timeout, with_receipts)
            WHERE rule.code = warning.code LIMIT 1) rule ON true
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
                        WHEN bool_or(w.warning_class = 'person' OR (w.warning_class = 'repeat' AND NOT p_may_repeat))
                            THEN 'has_warnings' END
              FROM deadletters_get_warnings(p_letter, p_now) w);
END $$;
