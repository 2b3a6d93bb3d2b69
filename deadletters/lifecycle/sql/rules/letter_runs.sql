-- Find the run that will send a letter.
--
-- A policy's run gains letters as they become due (see recovery/gate.py). Other runs have a fixed set of letters.
--
-- These functions take no locks.

-- Returns the operator's or deploy's run that will send a letter, or no row. If there are several, the function prefers
-- a run that is not paused, and then the run that starts first. deadletters_step_run (decide.sql) describes the
-- columns.
CREATE FUNCTION deadletters_get_waiting_run(p_letter uuid, p_now timestamptz)
RETURNS TABLE (
    run_id uuid, starts_at timestamptz, is_build_retry boolean, is_paused boolean, has_paused_itself boolean, is_duplicate boolean
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    -- i is each item of the letter, r is that item's run, and l is the letter. A run has a pause_reason only if it has
    -- paused itself.
    SELECT r.run_id, r.starts_at, r.kind = 'build_retry', r.state = 'paused', r.pause_reason <> '', i.reason = 'duplicate'
      FROM (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = p_letter OFFSET 0) i
     CROSS JOIN LATERAL (
           -- The run has a start time, has neither finished nor been stopped, and is not a policy's run.
           SELECT * FROM deadletters_recovery_runs r
            WHERE r.run_id = i.run_id AND r.starts_at IS NOT NULL AND r.finished_at IS NULL AND r.stop_reason = ''
              AND NOT r.has_gate LIMIT 1) r
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1) l
     -- Keep the runs that would still send the letter when its turn comes.
     WHERE CASE
           -- The run is done with the item. The exception is a duplicate, which still waits for the outcome of the
           -- newer letter's call.
           WHEN i.state <> 'waiting' AND i.reason <> 'duplicate' THEN false
           -- An operator's run sends the letter unless rejections.sql has a reason against it, such as a new hold.
           WHEN r.kind = 'manual' THEN (
                SELECT c.rejection IS NULL FROM deadletters_get_rejection(
                       p_letter => p_letter, p_cycle => i.cycle, p_row_version => i.row_version,
                       p_include_held => r.plan @> '{"include_held": true}', p_confirmed_at => r.confirmed_at,
                       p_kind => 'manual', p_run => NULL, p_now => p_now) c)
           -- A deploy's run sends a letter that is unchanged since the run selected it, if no hold, policy or
           -- other deploy has intervened.
           WHEN r.kind = 'build_retry' THEN
                (l.cycle, l.row_version) = (i.cycle, i.row_version)
                AND deadletters_is_still_wanted(p_letter, r.generation, r.scope, p_now)
           -- The scheduler has started this run because an operator chose "Retry now". The letter must still have that
           -- mark, or else the run must be paused. In both cases, the letter must have no restriction, such as a hold.
           ELSE (l.operator_disposition = {{Disposition.RETRY_NOW}} OR r.state = 'paused')
                AND (SELECT x.restriction FROM deadletters_get_restriction(p_letter, p_now) x) IS NULL END
     ORDER BY r.state = 'paused', r.starts_at
     LIMIT 1;
END $$;

-- Returns the policy's run for a group and source, with the state of its gate, or no row. If there have been several
-- runs, this is the latest. deadletters_step_gate (decide.sql) describes the columns.
--
-- p_letter: the letter that the results has_letter and is_duplicate are about, if any.
--
-- If the run has ended, run_id is NULL. Its times are still returned, so that the next run does not send its first test
-- letter (canary) too early.
CREATE FUNCTION deadletters_get_gate(p_group uuid, p_source text, p_letter uuid DEFAULT NULL)
RETURNS TABLE (
    run_id uuid, is_paused boolean, interrupted_at timestamptz, opened_at timestamptz, next_canary_at timestamptz,
    has_letter boolean, is_duplicate boolean
) LANGUAGE sql STABLE AS $$
    -- r is the latest run, and i is p_letter's item in that run.
    SELECT r.active_id, r.state = 'paused', r.interrupted_at, r.opened_at, r.next_canary_at,
           i.state = 'waiting' OR i.reason = 'duplicate', i.reason = 'duplicate'
      FROM (SELECT *, CASE WHEN r.finished_at IS NULL AND r.stop_reason = '' THEN r.run_id END AS active_id
              FROM deadletters_recovery_runs r
             WHERE r.group_id = p_group AND r.kind = 'schedule' AND r.has_gate IS TRUE AND r.sources = ARRAY[p_source]
             ORDER BY r.created_at DESC LIMIT 1) r
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_recovery_items i WHERE i.dead_letter_id = p_letter AND i.run_id = r.active_id LIMIT 1) i ON true
$$;
