-- Choose the probes of a run that waits for its canary, and put its failed items back. See recovery/probes.py.

-- Returns up to p_limit waiting items that may be sent as probes: those whose letter is first among the unresolved
-- letters of its stream. Items that have never been sent come first, and then the one that was sent longest ago.
-- Their order is otherwise random, because letters that can never succeed tend to be next to each other.
--
-- Checks the order of 10,000 streams at most. Takes no locks.
CREATE FUNCTION deadletters_find_probes(p_run uuid, p_limit integer) RETURNS SETOF uuid
LANGUAGE sql STABLE SET jit = off AS $$
    SELECT i.item_id
      FROM (SELECT * FROM (
                   SELECT item_id, dead_letter_id, sent_at FROM deadletters_recovery_items
                    WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NULL
                   UNION ALL
                   (SELECT DISTINCT ON (stream_id) item_id, dead_letter_id, sent_at FROM deadletters_recovery_items
                     WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NOT NULL
                     ORDER BY stream_id, position)) heads
             ORDER BY sent_at NULLS FIRST, md5(item_id::text) LIMIT 10000) i
      LEFT JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l ON true
     WHERE NOT EXISTS (
           SELECT FROM wh_dead_letters earlier
            WHERE earlier.stream_id = l.stream_id AND earlier.source_table = l.source_table
              AND earlier.perspective_name IS NOT DISTINCT FROM l.perspective_name
              AND earlier.recovery_status IN (
                  {{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})
              AND coalesce(deadletters_stream_position(earlier) < (l.source_row ->> 'position')::bigint,
                           earlier.dead_lettered_at < l.dead_lettered_at)
           OFFSET 0)
     LIMIT p_limit
$$;

-- Makes the failed items of a run wait again, with the items that their streams had blocked. Their recoveries no longer
-- count against their policies.
--
-- A probe returns with any error that may pass, because an outage often changes its error. Another item returns only
-- with the same error, and moves to the end of the run with its stream, so that letters that can never succeed do not
-- hold up the others. No item returns if its letter has since been sent by someone else, closed, or given a warning.
--
-- p_sent_before: leave the items that were sent since this time.
-- Returns the number of items. Locks: letters, skipping locked ones, then items. The caller has locked the run.
CREATE FUNCTION deadletters_return_failed_items(p_run uuid, p_sent_before timestamptz) RETURNS integer
LANGUAGE plpgsql SET plan_cache_mode = force_custom_plan SET jit = off AS $$
DECLARE
    v_run deadletters_recovery_runs := (SELECT r FROM deadletters_recovery_runs r WHERE r.run_id = p_run);
    v_moved uuid[];
    v_streams uuid[];
    v_count integer;
BEGIN
    WITH failed AS MATERIALIZED (
        SELECT i.item_id, i.is_probe, i.state <> 'skipped' AND NOT i.is_probe AS was_charged, l.*
          FROM deadletters_recovery_items i
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.cycle, l.row_version FROM wh_dead_letters l
                WHERE l.dead_letter_id = i.dead_letter_id
                  AND l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
                  AND CASE i.state
                      WHEN 'failed_again' THEN l.current_item_id = i.item_id
                      WHEN 'failed_differently'
                          THEN l.current_item_id = i.item_id AND l.cause IN ('attempts_exhausted', 'imported')
                      ELSE l.cycle = i.cycle AND EXISTS (
                           SELECT FROM deadletters_blocking_letter(l) AS blocker(id)
                             JOIN deadletters_recovery_items b ON b.dead_letter_id = blocker.id AND b.run_id = p_run
                            WHERE b.state = 'waiting' OR b.state = 'failed_again' AND b.sent_at < p_sent_before) END
                  AND deadletters_get_warnings(l.dead_letter_id) <@ v_run.warnings
                LIMIT 1 FOR UPDATE SKIP LOCKED) l
         WHERE i.run_id = p_run AND i.state IN ('failed_again', 'failed_differently', 'skipped')
           AND (i.state = 'failed_again' OR i.state = 'failed_differently' AND i.is_probe OR i.reason = 'stream_blocked')
           AND (i.sent_at < p_sent_before) IS NOT FALSE
    ), refunded AS (
        UPDATE wh_dead_letters l SET recovery_attempts = greatest(l.recovery_attempts - 1, 0)
         WHERE v_run.kind = 'schedule'
           AND l.dead_letter_id = ANY (ARRAY(SELECT f.dead_letter_id FROM failed f WHERE f.was_charged))
    ), returned AS (
        UPDATE deadletters_recovery_items i
           SET state = 'waiting', is_canary = false, is_probe = false, cycle = f.cycle, row_version = f.row_version,
               deadline_at = NULL, ended_at = NULL, reason = '', reason_params = NULL
          FROM failed f WHERE i.item_id = f.item_id
        RETURNING i.item_id, i.stream_id, f.is_probe
    )
    SELECT count(*), array_agg(item_id) FILTER (WHERE NOT is_probe),
           array_agg(DISTINCT stream_id) FILTER (WHERE NOT is_probe AND stream_id IS NOT NULL)
      INTO v_count, v_moved, v_streams FROM returned;

    IF v_moved IS NOT NULL THEN
        UPDATE deadletters_recovery_items i SET position = moved.position
          FROM (SELECT item_id, row_number() OVER (ORDER BY position)
                       + (SELECT max(position) FROM deadletters_recovery_items WHERE run_id = p_run) AS position
                  FROM deadletters_recovery_items
                 WHERE run_id = p_run AND state = 'waiting'
                   AND (item_id = ANY (v_moved) OR stream_id = ANY (v_streams))) moved
         WHERE i.item_id = moved.item_id;
    END IF;
    RETURN v_count;
END $$;
