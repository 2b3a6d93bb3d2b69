-- Count the unfinished (open, held or recovering) letters of each group by who acts next. The answer is a DecisionKind:
--     'automatic':    a policy or a run will send the letters, or has already done so.
--     'needs_person': the letters need an operator's attention.
--     'set_aside':    an operator has held, muted or paused them.
--
-- deadletters_decide gives that answer for single letters. These functions derive it from the *counters* in counts.sql
-- instead, without deciding any letter. A counter is the number (n) of letters that have the same fingerprint, source,
-- status, disposition and is_scheduled (whether an automatic recovery is planned).
--
-- There are three types of run:
--   - A policy's run (has_gate) sends the letters of one group and source as they become due.
--   - An *operator's run* has a fixed set of letters.
--   - A *deploy's run* (kind 'build_retry') also has a fixed set, which it retries on a new build.
--
-- The status PENDING means open. p_is_enabled always says whether the recovery schedule is enabled.
-- Start reading at deadletters_count_unfinished. Nothing here takes locks.

-- Returns the runs that have been started (starts_at), and have not ended or been told to stop (stop_reason).
--     kind: the DecisionKind of the letters that wait in the run. It is not the run's own column r.kind.
--     is_by_policy, is_build_retry: true for a policy's run and for a deploy's run, respectively.
--     includes_held: the run also sends held letters.
--     source: the only source of a policy's run.
--     waiting_since: a policy's run keeps its letters back until a test letter succeeds. This is when that wait began,
--         or NULL if the run is not waiting.
CREATE FUNCTION deadletters_list_started_runs(p_is_enabled boolean)
RETURNS TABLE (
    run_id uuid, kind text, is_by_policy boolean, includes_held boolean, group_id uuid, source text, waiting_since timestamptz,
    is_build_retry boolean
) LANGUAGE sql STABLE AS $$
    SELECT r.run_id,
           -- A run has a pause_reason only if it has paused itself. Otherwise an operator has paused it.
           CASE WHEN r.state = 'paused' AND r.pause_reason = '' THEN 'set_aside'
                -- The run has paused itself, or it is a deploy's run, which sends nothing without the schedule.
                WHEN r.state = 'paused' OR r.kind = 'build_retry' AND NOT p_is_enabled THEN 'needs_person'
                ELSE 'automatic' END,
           r.has_gate, r.kind = 'build_retry' OR r.plan @> '{"include_held": true}',
           r.group_id, r.sources[1], r.waiting_since, r.kind = 'build_retry'
      FROM deadletters_recovery_runs r
     WHERE r.state IN ('preparing', 'ready', 'running', 'paused') AND r.starts_at IS NOT NULL AND r.stop_reason = ''
$$;

-- Counts the letters that wait in an operator's or a deploy's run, and have one of p_fingerprints. Returns the columns
-- of deadletters_group_counters, followed by the run and its DecisionKind.
--
-- It also counts those of the next 100 letters at a closed gate that wait for a decision on an earlier letter of their
-- stream. If there are more, the rest need attention once the gate is overdue.
--
-- The counters cannot give these numbers, because such a run can have any part of any group, and skips the letters that
-- have changed. So the function reads the runs' items: at most 20,000 for each run, and 50,000 in all. Any further
-- letters count as if they were in no run.
CREATE FUNCTION deadletters_count_run_letters(p_fingerprints varchar[], p_is_enabled boolean)
RETURNS TABLE (
    fingerprint varchar, version smallint, source_table text, recovery_status integer, operator_disposition integer,
    is_scheduled boolean, n bigint, run_id uuid, run_kind text
) LANGUAGE sql STABLE{{by_key}} AS $$
    WITH items AS (
       (SELECT i.dead_letter_id, i.cycle, i.row_version, r.run_id, r.kind, r.includes_held, r.is_build_retry
          FROM deadletters_list_started_runs(p_is_enabled) r
         CROSS JOIN LATERAL (
               SELECT * FROM deadletters_recovery_items i
                -- A 'duplicate' was skipped in favour of a newer identical call, and still waits for its outcome.
                WHERE i.run_id = r.run_id AND (i.state = 'waiting' OR i.state = 'skipped' AND i.reason = 'duplicate')
                LIMIT 20000) i
         -- IS NOT FALSE also keeps the items that have no fingerprint.
         WHERE NOT r.is_by_policy AND (i.fingerprint IN (SELECT unnest(p_fingerprints))) IS NOT FALSE
         LIMIT 50000)
        UNION ALL
       (SELECT i.dead_letter_id, i.cycle, i.row_version, r.run_id, 'needs_person', false, false
          FROM deadletters_list_started_runs(p_is_enabled) r
         CROSS JOIN LATERAL (
               SELECT * FROM deadletters_recovery_items i WHERE i.run_id = r.run_id AND i.state = 'waiting'
                ORDER BY i.is_canary DESC, i.position LIMIT 100) i
         WHERE r.is_by_policy AND r.kind = 'automatic' AND r.waiting_since IS NOT NULL
           AND CASE WHEN i.stream_id IS NOT NULL AND (i.fingerprint IN (SELECT unnest(p_fingerprints))) IS NOT FALSE
                    THEN deadletters_waits_for_decision(i.dead_letter_id, now()) END)
    ), letters AS (
        SELECT DISTINCT ON (i.dead_letter_id) l.error_fingerprint, l.error_fingerprint_version, l.source_table,
               l.recovery_status, l.operator_disposition, l.next_recovery_at, i.run_id, i.kind
          FROM items i
         CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id LIMIT 1) l
         -- Keep the letters that are unchanged since the run selected them, and whose status the run accepts.
         WHERE (l.cycle, l.row_version) = (i.cycle, i.row_version)
           AND (l.recovery_status = {{RecoveryStatus.PENDING}} OR l.recovery_status = {{RecoveryStatus.HELD}} AND i.includes_held)
           -- Ignore a deploy's run while recovery is paused. That run cannot start, so a letter that needed attention
           -- before the deploy still does. deadletters_explain has the same rule.
           AND NOT (i.is_build_retry AND i.kind = 'automatic'
                    AND (SELECT p.is_paused FROM deadletters_get_recovery_pause(l.source_table) p))
         -- A letter that is in several runs counts once, preferably in a run that will send it ('automatic').
         ORDER BY i.dead_letter_id, i.kind <> 'automatic'
    )
    SELECT error_fingerprint, error_fingerprint_version, source_table, recovery_status, operator_disposition,
           next_recovery_at IS NOT NULL, count(*), run_id, kind
      FROM letters GROUP BY 1, 2, 3, 4, 5, 6, 8, 9
$$;

-- Returns the groups for which a policy's run has waited DEFAULT_OUTAGE_MINUTES for a success, each with the affected
-- source ('' for all).
CREATE FUNCTION deadletters_list_waiting_groups(p_now timestamptz) RETURNS TABLE (group_id uuid, source text)
LANGUAGE sql STABLE AS $$
    SELECT run.group_id, run.source FROM deadletters_list_started_runs(true) run
     WHERE run.is_by_policy AND run.waiting_since <= p_now - {{default_outage_minutes}} * interval '1 minute'
$$;

-- Returns the groups that need attention because automatic recovery is taking too long. An optional app may redefine
-- this function. Its lookups need the nested loops that deadletters_count_unfinished disables.
CREATE FUNCTION deadletters_list_overdue_groups(p_now timestamptz) RETURNS TABLE (group_id uuid, source text)
LANGUAGE sql STABLE SET enable_nestloop = on AS $$
    SELECT DISTINCT run.group_id, run.source FROM deadletters_list_waiting_groups(p_now) run
$$;

-- Counts the unfinished letters of groups, and returns one row for each group and DecisionKind. See
-- groups/queries/unfinished.py.
--
-- p_groups: the groups, or NULL for all.
-- p_source: the only source to count, or '' for all.
--
-- Nested loops are disabled, because they would take quadratic time while the statistics are from before a burst of
-- failures.
CREATE FUNCTION deadletters_count_unfinished(p_groups uuid[], p_source text, p_now timestamptz, p_is_enabled boolean)
RETURNS TABLE (
    group_id uuid, kind text, last_seen_at timestamptz, letters bigint, open_letters bigint, sources text[],
    is_overdue boolean, run_id uuid
) LANGUAGE plpgsql STABLE SET plan_cache_mode = force_custom_plan SET jit = off
  SET enable_nestloop = off SET enable_mergejoin = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH groups AS MATERIALIZED (
        -- The fingerprints of the requested groups. Without p_groups, take every group that is unfinished or has
        -- changes (deltas) that a periodic job has yet to apply to its counts.
        SELECT f.fingerprint, f.version, g.group_id, g.last_seen_at, g.muted_until, g.muted_sources,
               -- held_sources: the sources that the group's hold covers, or NULL for all.
               -- has_new_hold: a job is still copying that hold to the letters, so the counters do not show it yet.
               g.held_sources, g.held_at IS NOT NULL AND g.group_id IN (
                   SELECT j.group_id FROM deadletters_policy_update_jobs j) AS has_new_hold
          FROM deadletters_failure_groups g JOIN deadletters_group_fingerprints f USING (group_id)
         WHERE CASE WHEN p_groups IS NOT NULL THEN g.group_id = ANY (p_groups) AND f.group_id = ANY (p_groups)
                    ELSE NOT g.is_finished OR f.fingerprint IN (SELECT d.fingerprint FROM deadletters_group_deltas d) END
    ), in_runs AS (
        -- The letters that the counters cannot place. EXISTS skips the call if there is no such run.
        SELECT * FROM deadletters_count_run_letters(ARRAY(SELECT fingerprint FROM groups), p_is_enabled)
         WHERE EXISTS (SELECT FROM deadletters_list_started_runs(p_is_enabled) r
                        WHERE NOT r.is_by_policy OR r.waiting_since IS NOT NULL)
    ), counters AS (
        SELECT *, NULL::uuid AS run_id, NULL AS run_kind FROM deadletters_group_counters
         WHERE (p_groups IS NULL OR fingerprint = ANY (ARRAY(SELECT fingerprint FROM groups)))
           AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})
        UNION ALL  -- Subtract the letters in runs from their counters...
        SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, -n, NULL, NULL FROM in_runs
        UNION ALL  -- ...and add them again as rows that name their run.
        SELECT * FROM in_runs
    ), by_source AS (
        -- Choose the kind for each row of the counters. `gate` is the policy's run of the group and source.
        SELECT g.group_id, g.last_seen_at, c.source_table,
               coalesce(c.run_id, CASE WHEN c.is_scheduled THEN gate.run_id END) AS run_id,
               deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[c.source_table], p_now) AS is_muted,
               CASE WHEN c.recovery_status = {{RecoveryStatus.RECOVERING}} THEN 'automatic'
                    -- The letters wait in an operator's or a deploy's run.
                    WHEN c.run_kind IS NOT NULL THEN c.run_kind
                    -- An operator has held the letters, or has just held their group for this source.
                    WHEN c.operator_disposition = {{Disposition.HOLD_INDEFINITELY}} THEN 'set_aside'
                    WHEN g.has_new_hold AND (c.source_table = ANY (g.held_sources)) IS NOT FALSE THEN 'set_aside'
                    -- The system has held the letters, or no automatic recovery is planned.
                    WHEN c.recovery_status = {{RecoveryStatus.HELD}} OR NOT c.is_scheduled THEN 'needs_person'
                    -- The remaining letters are open and scheduled. Here an operator has asked for their recovery.
                    WHEN c.operator_disposition = {{Disposition.RETRY_NOW}} THEN 'automatic'
                    -- The policy's run is paused.
                    WHEN gate.kind <> 'automatic' THEN gate.kind
                    -- The schedule sends the letters, unless it is disabled.
                    WHEN p_is_enabled THEN 'automatic'
                    ELSE 'needs_person' END AS kind,
               sum(c.n) AS letters, sum(c.n) FILTER (WHERE c.recovery_status = {{RecoveryStatus.PENDING}}) AS open_letters
          FROM counters c JOIN groups g USING (fingerprint, version)
          LEFT JOIN (SELECT DISTINCT ON (r.group_id, r.source) * FROM deadletters_list_started_runs(p_is_enabled) r
                      WHERE r.is_by_policy) gate ON (gate.group_id, gate.source) = (g.group_id, c.source_table)
         WHERE p_source IN ('', c.source_table)
         GROUP BY 1, 2, 3, 4, 5, 6 HAVING sum(c.n) > 0
    ), overdue AS (
        SELECT o.group_id, array_agg(o.source) AS sources FROM deadletters_list_overdue_groups(p_now) o GROUP BY 1
    )
    -- Add up the sources, with two corrections to the kind:
    --   - 'automatic' letters need attention if their source is overdue and they are not muted. The join o finds them.
    --   - Muted letters never need attention.
    SELECT s.group_id,
           CASE WHEN o.group_id IS NOT NULL THEN 'needs_person'
                WHEN s.is_muted AND s.kind = 'needs_person' THEN 'set_aside'
                ELSE s.kind END,
           s.last_seen_at, sum(s.letters)::bigint, coalesce(sum(s.open_letters), 0)::bigint, array_agg(s.source_table),
           bool_or(o.group_id IS NOT NULL), max(s.run_id::text)::uuid
      FROM by_source s
      LEFT JOIN overdue o
        ON o.group_id = s.group_id AND o.sources && ARRAY['', s.source_table] AND s.kind = 'automatic' AND NOT s.is_muted
     GROUP BY 1, 2, 3;
END $$;
