-- Read the current state of the messages of an incident, so that alerts/incidents/reading.py can decide whether to
-- alert. Each message is either still queued in {{work}}, or has become a letter, or has finished.
--
-- {{work}} is a queue table, and the functions exist once for each such table. They take no locks. docs/sql.md
-- explains the other placeholders and the planner workarounds.

-- Returns how many due messages wait behind the position p_position in a stream. It reads at most p_limit messages.
CREATE FUNCTION deadletters_count_blocked_{{work}}(
    p_queue text, p_stream_id uuid, p_position bigint, p_now timestamptz, p_limit integer
) RETURNS bigint LANGUAGE plpgsql STABLE STRICT{{by_key}} SET enable_bitmapscan = off AS $$
BEGIN
    RETURN (SELECT count(*) FILTER (WHERE later.scheduled_for <= p_now)
              FROM (SELECT w.scheduled_for FROM {{work}} w
                     WHERE w.stream_id = p_stream_id AND w.position > p_position AND w.processed_at IS NULL{{in_queue}}
                     ORDER BY w.position LIMIT p_limit) later);
END $$;

-- Reads the next p_limit messages of the incident p_incident, after the row p_after of deadletters_incident_messages.
-- Returns one row for each cohort. The states are:
--     'failing': an unfinished letter, or a queued message that keeps failing or cannot reach its destination.
--     'awaiting_retry': a queued message has failed, but it is too early to tell whether its retries will fail too.
--     'waiting': unfinished, but not failing at the moment. For example, the handler has raised Delay.
--     'held': an operator has held the letter, or stopped the queued message.
--     'finished': the message has succeeded, or its letter is closed or deleted.
--
-- Cohort in alerts/incidents/facts.py describes most of the columns. The others are:
--     is_unreachable: the circuit breaker of the message's outbox destination has recorded failures.
--     blocked_streams, blocked_counts: the keys and values of Cohort.blocked_by_stream, by rising count. A key can repeat.
--     sample_ids: the ids of the newest and the oldest letter or queued message.
--     finished_row_ids: the rows whose messages have finished.
--     last_row_id: the last row that was read for the cohort.
--
-- One statement reads both the queue and the letters, so a message that is just being dead-lettered is seen exactly
-- once. A message that is in neither table has succeeded, or its letter has been deleted.
--
-- p_rule: the incident's alert rule.
-- p_report_after: how long a queued message must fail before it is reported (REPORT_AFTER).
-- p_emergency_size: the number of letters or blocked messages that makes an emergency (EMERGENCY_SIZE).
-- p_grace: how long a letter counts as 'waiting' after an operator has released it, or another system has accepted its
--     recovery (GRACE_PERIOD).
CREATE FUNCTION deadletters_read_incident_{{work}}(
    p_rule bigint, p_incident uuid, p_after bigint, p_limit integer, p_now timestamptz,
    p_report_after interval, p_emergency_size integer, p_grace interval
) RETURNS TABLE (
    state text, is_letter boolean, is_unreachable boolean, recovery_status integer, is_duplicate boolean, fingerprint text,
    source_table text, message_type text, cause text, failure_reason integer, source_reason text, error_class text, error_code text,
    size bigint, failure_times timestamptz[], failing_since timestamptz, retry_at timestamptz, delay_cap integer,
    blocked_streams text[], blocked_counts bigint[], blocks_perspective boolean, builds text[], sample_ids uuid[],
    finished_row_ids bigint[], last_row_id bigint, has_own_backoff boolean
) LANGUAGE plpgsql STABLE{{by_key}} SET enable_bitmapscan = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    -- Read the FROM clause first. n is the incident's row for a message, and has a message_id if the message was still
    -- queued when it joined the incident. The joins `queued`, `letter` and `block` find the message's current state.
    --
    -- The columns are in the order of RETURNS TABLE. The first 13 and the last identify the cohort.
    SELECT coalesce(queued.state, letter.state, 'finished'), coalesce(n.dead_letter_id, letter.id) IS NOT NULL,
           queued.is_unreachable IS TRUE, letter.recovery_status, letter.is_duplicate, letter.fingerprint,
           letter.source_table, letter.message_type, letter.cause, coalesce(queued.failure_reason, letter.failure_reason),
           letter.source_reason, coalesce(queued.error_class, letter.error_class), letter.error_code,
           count(*),
           -- failure_times: only the latest times are kept, to bound the size of the row.
           (array_agg(began.at ORDER BY began.at DESC))[:5 * p_emergency_size],
           -- failing_since starts again when an operator releases or reopens the letter (decided_at).
           min(greatest(began.at, letter.decided_at)),
           min(queued.retry_at),
           max(letter.delay_cap),
           coalesce(array_agg(behind.stream ORDER BY behind.size, n.id) FILTER (WHERE behind.size > 0), '{}'),
           coalesce(array_agg(behind.size ORDER BY behind.size, n.id) FILTER (WHERE behind.size > 0), '{}'),
           -- blocks_perspective: a perspective that handles all events in order queues them in this one stream.
           bool_or(coalesce(queued.stream_id, block.stream_id) = {{all_streams}}) IS TRUE,
           -- builds
           array_remove(array_agg(DISTINCT letter.generation), NULL),
           -- sample_ids
           ARRAY[(array_agg(coalesce(letter.id, n.message_id) ORDER BY n.id DESC))[1],
                 (array_agg(coalesce(letter.id, n.message_id) ORDER BY n.id))[1]],
           -- finished_row_ids and last_row_id
           coalesce(array_agg(n.id) FILTER (WHERE coalesce(queued.state, letter.state, 'finished') = 'finished'), '{}'),
           max(n.id),
           queued.has_own_backoff IS TRUE
      FROM (SELECT * FROM deadletters_incident_messages n
             WHERE n.rule_id = p_rule AND n.incident_id = p_incident AND n.id > p_after
             ORDER BY n.rule_id, n.incident_id, n.id LIMIT p_limit) n
      LEFT JOIN LATERAL (
           -- queued: the message, if it is still in its queue. c is the circuit breaker of its outbox destination.
           -- Stopping a message sets its due time (scheduled_for) to the far future, which the first branch detects.
           SELECT CASE WHEN w.scheduled_for >= {{stopped_until}} THEN 'held'
                       WHEN c.failures > 0 THEN 'failing'
                       -- No attempt has failed, or the handler has since raised Delay.
                       WHEN w.failing_since IS NULL THEN 'waiting'
                       -- The message has failed at least twice. Delays and releases are attempts, but not failures. One
                       -- failure is enough if the handler sets its own backoff (backoff_since), which can last hours.
                       WHEN (w.attempts - w.delays - w.releases > 1 OR w.backoff_since IS NOT NULL)
                            -- By its next attempt, the message will have been failing for p_report_after.
                            AND w.scheduled_for >= w.failing_since + p_report_after THEN 'failing'
                       ELSE 'awaiting_retry' END AS state,
                  c.failures > 0 AS is_unreachable, w.failing_since, w.failure_reason, {{queue}} AS queue, w.stream_id,
                  w.backoff_since IS NOT NULL AS has_own_backoff,
                  split_part(substr(w.error, 1, 200), ':', 1) AS error_class,
                  greatest(w.scheduled_for, c.retry_at) AS retry_at,
                  deadletters_count_blocked_{{work}}({{queue}}, w.stream_id, w.position, p_now, p_emergency_size) AS blocked_messages
             FROM (SELECT * FROM {{work}} w WHERE n.dead_letter_id IS NULL AND w.{{id}} = n.message_id LIMIT 1) w
             LEFT JOIN queues_circuits c ON '{{work}}' = 'wh_outbox' AND c.name = {{lane}}
            -- A queued message with a dead_letter_id is a recovery. Leave it out, so that its letter gives the state.
            WHERE w.processed_at IS NULL AND w.dead_letter_id IS NULL
            LIMIT 1) queued ON true
      LEFT JOIN LATERAL (
           -- letter: the message's letter, if the message is not queued.
           -- REDELIVERED means that another system has accepted the recovery, but has not confirmed a success.
           SELECT CASE WHEN l.recovery_status = {{RecoveryStatus.REDELIVERED}} AND l.redelivered_at > p_now - p_grace THEN 'waiting'
                       WHEN l.recovery_status NOT IN (
                            {{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}}) THEN 'finished'
                       WHEN l.operator_disposition = {{Disposition.HOLD_INDEFINITELY}} THEN 'held'
                       -- An operator has just released or reopened the letter.
                       WHEN l.decided_at > p_now - p_grace THEN 'waiting'
                       ELSE 'failing' END AS state,
                  l.dead_letter_id AS id, l.recovery_status, l.duplicate_of IS NOT NULL AS is_duplicate,
                  l.error_fingerprint::text AS fingerprint, l.source_table, l.message_type, l.cause, l.failure_reason,
                  l.source_reason, l.error_class, l.error_code, l.generation, l.decided_at, l.hold_reason, l.stream_id,
                  l.next_recovery_at IS NOT NULL AS is_scheduled,
                  -- delay_cap: the number of delays, if the message became a letter by raising Delay too often.
                  CASE WHEN l.cause = 'delay_cap' THEN l.delays_when_dlq END AS delay_cap
             FROM wh_dead_letters l
            -- If n names no letter, find the letter by its message's id (source_id). Appending '' to source_table hides
            -- that condition from the planner, so only source_id can be used for an index lookup.
            WHERE queued.state IS NULL AND l.dead_letter_id = coalesce(n.dead_letter_id, (
                  SELECT d.dead_letter_id FROM wh_dead_letters d WHERE d.source_id = n.message_id AND d.source_table || '' = '{{work}}'))
            LIMIT 1) letter ON true
      LEFT JOIN LATERAL (
           -- block: the stream that the letter blocks, if any.
           SELECT b.queue, b.stream_id, deadletters_count_blocked_{{work}}(b.queue, b.stream_id, b.position, p_now, p_emergency_size) AS blocked_messages
             FROM queues_stream_blocks b WHERE letter.stream_id IS NOT NULL AND b.dead_letter_id = letter.id LIMIT 1) block ON true
     -- behind: the messages that wait behind this one in its stream.
     CROSS JOIN LATERAL (SELECT coalesce(queued.queue || '/' || queued.stream_id, block.queue || '/' || block.stream_id),
                                coalesce(queued.blocked_messages, block.blocked_messages)) AS behind(stream, size)
     -- began.at: when the message began to fail.
     CROSS JOIN LATERAL (SELECT coalesce(queued.failing_since, n.first_failed_at)) AS began(at)
     -- The last three expressions are not returned. They affect why a letter waits, and the caller works out that
     -- reason from one sample letter of each cohort. So letters that differ in them need separate cohorts.
     GROUP BY 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, queued.has_own_backoff,
              letter.hold_reason, letter.is_scheduled, letter.decided_at IS NULL;
END $$;
