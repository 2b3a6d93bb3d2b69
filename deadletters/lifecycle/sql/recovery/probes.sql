-- Choose the probes of a run that waits for its canary, and put its failed items back. See recovery/probes.py.

-- Sorts the waiting items of each stream into the order of their letters, because an earlier letter can join a run late.
-- The stream keeps its positions in the run. Locks: items. The caller has locked the run.
CREATE FUNCTION deadletters_sort_streams(p_run uuid) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan SET jit = off AS $$
DECLARE
    v_positions jsonb := (
        SELECT jsonb_object_agg(item.id, item.new_position)
          FROM (SELECT array_agg(i.item_id ORDER BY i.position) AS ids,
                       array_agg(i.position ORDER BY i.position) AS positions,
                       array_agg(i.item_id ORDER BY l.queue_position NULLS FIRST, l.first_dead_lettered_at, i.position)
                           AS sorted_ids
                  FROM deadletters_recovery_items i
                 CROSS JOIN LATERAL (
                       SELECT d.source_table, d.perspective_name, d.first_dead_lettered_at,
                              (d.source_row ->> 'position')::bigint AS queue_position
                         FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
                 WHERE i.run_id = p_run AND i.state = 'waiting' AND i.stream_id IS NOT NULL
                 GROUP BY i.stream_id, l.source_table, l.perspective_name) stream
         CROSS JOIN LATERAL unnest(stream.sorted_ids, stream.positions) AS item(id, new_position)
         WHERE stream.ids <> stream.sorted_ids);
BEGIN
    UPDATE deadletters_recovery_items SET position = (v_positions ->> item_id::text)::bigint
     WHERE item_id = ANY (ARRAY(SELECT jsonb_object_keys(v_positions)::uuid));
END $$;

-- Returns up to p_limit waiting items that may be sent as probes: those whose letter is first among the unresolved
-- letters of its stream. Items that have never been sent come first, and then the one that was sent longest ago.
-- A letter whose next repeat is not due is left out, unless an operator's run has yet to send it.
--
-- p_near: of the unsent items, prefer those closest to this position. If it is NULL, their order is random.
-- p_prefer: an order that takes precedence, for sent and unsent items alike. It is '', 'longest_wait' or 'newest'. For
--     'newest', an item's age is weighted by how recently it was sent, so that items of a similar age take turns.
--
-- Call deadletters_sort_streams first. Checks the order of 10,000 streams at most. Takes no locks.
CREATE FUNCTION deadletters_find_probes(p_run uuid, p_limit integer, p_near bigint, p_prefer text)
RETURNS SETOF uuid LANGUAGE sql STABLE SET jit = off AS $$
    SELECT i.item_id
      FROM (SELECT * FROM (
                   SELECT item_id, dead_letter_id, position, created_at, sent_at, delayed_until FROM deadletters_recovery_items
                    WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NULL
                   UNION ALL
                   (SELECT DISTINCT ON (stream_id) item_id, dead_letter_id, position, created_at, sent_at, delayed_until
                      FROM deadletters_recovery_items
                     WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NOT NULL
                     ORDER BY stream_id, position)) heads
             ORDER BY greatest(delayed_until, now()),  -- Tasks with an ETA come last.
                      CASE p_prefer
                      WHEN 'longest_wait' THEN date_part('epoch', coalesce(sent_at, created_at))
                      WHEN 'newest' THEN date_part('epoch', now() - created_at) ^ 2
                                         / greatest(date_part('epoch', now() - coalesce(sent_at, created_at)), 1) END,
                      sent_at NULLS FIRST, abs(position - p_near), md5(item_id::text) LIMIT 10000) i
      LEFT JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l ON true
     WHERE NOT EXISTS (
           SELECT FROM wh_dead_letters earlier
            WHERE earlier.stream_id = l.stream_id AND earlier.source_table = l.source_table
              AND earlier.perspective_name IS NOT DISTINCT FROM l.perspective_name
              AND earlier.recovery_status IN (
                  {{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})
              AND coalesce(deadletters_stream_position(earlier) < (l.source_row ->> 'position')::bigint,
                           earlier.first_dead_lettered_at < l.first_dead_lettered_at)
           OFFSET 0)
       AND (deadletters_get_next_repeat_at(l.repeat_count, l.last_recovery_at) > statement_timestamp()
            AND (i.sent_at IS NOT NULL
                 OR (SELECT r.kind <> 'manual' FROM deadletters_recovery_runs r WHERE r.run_id = p_run))) IS NOT TRUE
     LIMIT p_limit
$$;

-- Makes the failed items of a run wait again, with the items that their streams had blocked. Their recoveries no longer
-- count against their policies, up to p_refunds times for each letter since it was last triaged. Behind a rate limit, good
-- letters need more. So the limit grows by the most returns that a recovered item of the run has needed, up to
-- p_max_refunds. A letter that then exhausts its policy stays failed, and is left to that policy.
--
-- A probe returns with any error that may pass, because an outage often changes its error. Another item returns only
-- with the same error. No item returns if its letter has since been sent by someone else, closed, or given a warning.
-- In a policy's run, the warning of a task that is safe to repeat does not count. The limit of repeats applies to all runs.
-- Nor does an operator's run take back a letter that has been triaged since, for example muted.
--
-- p_sent_before: leave the items that were sent since this time.
-- p_allows_caught: the warnings of a task that has caught and reported its error do not count.
-- Returns the number of items. Locks: letters, skipping locked ones, then items. The caller has locked the run.
CREATE FUNCTION deadletters_return_failed_items(
    p_run uuid, p_sent_before timestamptz, p_allows_caught boolean, p_refunds integer, p_max_refunds integer
) RETURNS integer LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan SET jit = off AS $$
DECLARE
    v_run deadletters_recovery_runs := (SELECT r FROM deadletters_recovery_runs r WHERE r.run_id = p_run);
    v_count integer;
BEGIN
    WITH candidates AS MATERIALIZED (
        SELECT i.item_id, i.state, l.*,
               v_run.kind = 'schedule' AND i.state <> 'skipped' AND NOT i.is_probe AS was_charged,
               -- The first comparison usually saves reading the run's recovered items.
               used.refunds < p_refunds OR used.refunds < (
                   SELECT least(p_refunds + coalesce(max(o.return_count), 0), p_max_refunds)
                     FROM deadletters_recovery_items o WHERE o.run_id = p_run AND o.state = 'recovered') AS has_refunds
          FROM deadletters_recovery_items i
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.cycle, l.row_version, l.decided_at,
                      CASE WHEN i.state = 'skipped' THEN (SELECT deadletters_blocking_letter(l)) END AS blocker_id
                 FROM wh_dead_letters l
                WHERE l.dead_letter_id = i.dead_letter_id
                  AND l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
                  AND CASE i.state
                      WHEN 'failed_again' THEN l.current_item_id = i.item_id
                      WHEN 'failed_differently'
                          THEN l.current_item_id = i.item_id
                               AND coalesce((SELECT t.refusal_code FROM deadletters_get_refusal(l.dead_letter_id) t), l.cause)
                                   IN ('attempts_exhausted', 'imported')
                               -- The task may have got past the outage, done its work and logged a harmless error.
                               AND (l.source_reason IS DISTINCT FROM 'exception_logged'
                                    OR deadletters_is_safe_to_repeat(l.dead_letter_id))
                      ELSE l.cycle = i.cycle AND EXISTS (SELECT FROM deadletters_blocking_letter(l)) END
                  AND (v_run.kind <> 'manual' OR NOT EXISTS (
                       SELECT FROM deadletters_operator_actions a
                        WHERE a.dead_letter_id = l.dead_letter_id AND a.action = 'triage'
                          AND a.at > coalesce(i.sent_at, i.ended_at)))
                  AND NOT EXISTS (
                      SELECT FROM deadletters_get_warnings(l.dead_letter_id) w
                       WHERE (w.warning_class = 'notice' OR w.since < greatest(i.sent_at, v_run.snapshot_at)
                              OR w.warning_class = 'repeat' AND v_run.kind <> 'manual'
                                 AND deadletters_is_safe_to_repeat(l.dead_letter_id)
                              OR p_allows_caught AND l.source_reason IN ('error_logged', 'failure_reported')
                                 AND w.code IN ('may_have_run', 'workflow')) IS NOT TRUE OR w.warning_class = 'wait')
                  AND (i.state = 'skipped' OR l.repeat_count < {{max_repeats}})
                  AND l.hold_reason IS DISTINCT FROM 'inspect'  -- It may have done its work.
                LIMIT 1 FOR UPDATE SKIP LOCKED) l
         CROSS JOIN LATERAL (
               SELECT coalesce(sum(o.return_count), 0) AS refunds
                 FROM deadletters_recovery_items o JOIN deadletters_recovery_runs r USING (run_id)
                WHERE o.dead_letter_id = i.dead_letter_id AND r.kind = 'schedule'
                  AND (o.sent_at > l.decided_at) IS NOT FALSE) used
         WHERE i.run_id = p_run AND i.state IN ('failed_again', 'failed_differently', 'skipped')
           AND (i.state = 'failed_again' OR i.state = 'failed_differently' AND i.is_probe OR i.reason = 'stream_blocked')
           AND (i.sent_at < p_sent_before) IS NOT FALSE AND i.reason <> 'kept_failing'
    ), exhausted AS (
        UPDATE deadletters_recovery_items SET reason = 'kept_failing'
         WHERE item_id = ANY (ARRAY(
               SELECT c.item_id FROM candidates c
                WHERE c.was_charged AND NOT c.has_refunds
                  AND (SELECT d.is_exhausted FROM deadletters_decide(ARRAY[c.dead_letter_id], now()) d)))
        RETURNING item_id
    ), remaining AS MATERIALIZED (
        SELECT * FROM candidates WHERE item_id NOT IN (SELECT item_id FROM exhausted)
    ), failed AS MATERIALIZED (
        -- A blocked item returns only with its blocker. Otherwise it would be skipped and returned without end.
        SELECT * FROM remaining c
         WHERE c.state <> 'skipped' OR c.blocker_id IN (SELECT dead_letter_id FROM remaining WHERE state <> 'skipped')
            OR (SELECT b.state FROM deadletters_recovery_items b
                 WHERE b.dead_letter_id = c.blocker_id AND b.run_id = p_run) = 'waiting'
    ), refunded AS (
        UPDATE wh_dead_letters l SET recovery_attempts = greatest(l.recovery_attempts - 1, 0)
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT f.dead_letter_id FROM failed f WHERE f.was_charged AND f.has_refunds))
    ), returned AS (
        UPDATE deadletters_recovery_items i
           SET state = 'waiting', is_canary = false, is_probe = false, cycle = f.cycle, row_version = f.row_version,
               deadline_at = NULL, ended_at = NULL, reason = '', reason_params = NULL,
               return_count = i.return_count + (i.state <> 'skipped' AND NOT i.is_probe)::integer
          FROM failed f WHERE i.item_id = f.item_id
        RETURNING i.item_id
    )
    SELECT count(*) INTO v_count FROM returned;
    RETURN v_count;
END $$;

-- Moves the waiting items that have been sent before to the end of the run, with their streams. Those that have returned
-- most often come last. Locks: items. The caller has locked the run.
CREATE FUNCTION deadletters_postpone_tried_items(p_run uuid) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan SET jit = off AS $$
BEGIN
    UPDATE deadletters_recovery_items i SET position = moved.position
      FROM (SELECT item_id, row_number() OVER (ORDER BY return_count, position)
                   + (SELECT max(position) FROM deadletters_recovery_items WHERE run_id = p_run) AS position
              FROM (SELECT item_id, position, max(return_count) FILTER (WHERE sent_at IS NOT NULL)
                           OVER (PARTITION BY coalesce(stream_id, item_id)) AS return_count
                      FROM deadletters_recovery_items WHERE run_id = p_run AND state = 'waiting') waiting
             WHERE return_count IS NOT NULL) moved
     WHERE i.item_id = moved.item_id;
END $$;
