-- Select letters for automatic recovery and save policy decisions.

-- Saves automatic decisions, except for letters whose row_version has changed. Giving up a letter removes its stream block.
--
-- p_decisions: array of {dead_letter_id, row_version, decision, next_recovery_at, group_id}. The decisions are listed in
--     Decision in policies/rules.py.
-- Returns the saved decisions. Locks: letters in id order, then streams.
CREATE FUNCTION deadletters_write_recovery_decisions(p_decisions jsonb, p_now timestamptz DEFAULT clock_timestamp())
RETURNS TABLE (dead_letter_id uuid, decision text) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_ids uuid[] := ARRAY(SELECT d.dead_letter_id FROM jsonb_to_recordset(p_decisions) AS d(dead_letter_id uuid));
    v_saved jsonb;
    v_streams jsonb;
BEGIN
    PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) ORDER BY l.dead_letter_id FOR UPDATE;
    WITH decided AS (
        SELECT * FROM jsonb_to_recordset(p_decisions) AS d(
               dead_letter_id uuid, row_version integer, decision text, next_recovery_at timestamptz, group_id uuid)
    ), written AS (
        UPDATE wh_dead_letters l
           SET next_recovery_at = CASE WHEN l.recovery_status = {{RecoveryStatus.PENDING}} OR d.decision = 'group_release'
                                       THEN d.next_recovery_at ELSE l.next_recovery_at END,
               recovery_status = CASE d.decision
                   WHEN 'hold' THEN 2
                   WHEN 'give_up' THEN 4
                   WHEN 'group_hold' THEN CASE l.recovery_status WHEN 1 THEN 1 ELSE 2 END
                   WHEN 'group_release' THEN CASE l.recovery_status WHEN 2 THEN 0 ELSE l.recovery_status END
                   ELSE l.recovery_status END,
               operator_disposition = CASE d.decision
                   WHEN 'group_hold' THEN 2
                   WHEN 'group_release' THEN CASE l.operator_disposition WHEN 2 THEN 0 ELSE l.operator_disposition END
                   ELSE l.operator_disposition END,
               held_by_group = CASE d.decision WHEN 'group_hold' THEN d.group_id WHEN 'group_release' THEN NULL
                                               ELSE l.held_by_group END,
               row_version = l.row_version + CASE WHEN d.decision IN ('due', 'wait', 'never') THEN 0 ELSE 1 END
          FROM decided d
         WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = d.dead_letter_id
           AND l.row_version = d.row_version
           AND CASE d.decision
                   WHEN 'group_hold' THEN l.operator_disposition = {{Disposition.NONE}} AND l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}})
                   WHEN 'group_release' THEN l.held_by_group IS NOT NULL
                   WHEN 'give_up' THEN l.recovery_status = {{RecoveryStatus.PENDING}} OR l.recovery_status = {{RecoveryStatus.HELD}} AND l.operator_disposition = {{Disposition.MARK_PERMANENTLY_FAILED}}
                   ELSE l.recovery_status = {{RecoveryStatus.PENDING}} END
        RETURNING l.dead_letter_id, d.decision, l.source_table, l.perspective_name, l.stream_id
    )
    SELECT jsonb_agg(jsonb_build_object('dead_letter_id', w.dead_letter_id, 'decision', w.decision)),
           jsonb_agg(jsonb_build_object('queue', concat_ws(':', w.source_table, w.perspective_name),
                                        'stream_id', w.stream_id, 'held_by', w.dead_letter_id))
               FILTER (WHERE w.decision = 'give_up' AND w.stream_id IS NOT NULL)
      INTO v_saved, v_streams FROM written w;
    IF v_streams IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_streams, p_now);
    END IF;
    RETURN QUERY SELECT d.dead_letter_id, d.decision
      FROM jsonb_to_recordset(coalesce(v_saved, '[]')) AS d(dead_letter_id uuid, decision text);
END $$;

-- Locks and returns up to p_limit open letters that are due for a check, most overdue first. Skips locked letters.
-- Muted letters are included: the scheduler postpones them, so that later scans need not read them again.
CREATE FUNCTION deadletters_due_letters(p_limit integer, p_now timestamptz DEFAULT clock_timestamp()) RETURNS SETOF uuid
LANGUAGE sql AS $$
    SELECT l.dead_letter_id
      FROM wh_dead_letters l
     WHERE l.recovery_status = {{RecoveryStatus.PENDING}} AND l.next_recovery_at <= p_now
     ORDER BY l.next_recovery_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE SKIP LOCKED
$$;

-- Locks and returns the oldest p_limit open letters that had no handler and now have one. Skips locked letters, letters
-- that are already scheduled, and letters that are held, muted or waiting for a build, themselves or through their group.
--
-- p_worker_timeout: the heartbeat age up to which a worker is live.
-- p_max_recoveries: the limit on a letter's automatic recoveries.
CREATE FUNCTION deadletters_lock_newly_handled(
    p_worker_timeout interval, p_max_recoveries integer, p_limit integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS SETOF uuid LANGUAGE sql SET jit = off AS $$
    WITH workers AS (
        SELECT metadata, last_heartbeat_at FROM wh_service_instances WHERE last_heartbeat_at > p_now - p_worker_timeout
    ), handlers AS MATERIALIZED (
        SELECT h.perspective, h.type #>> '{}' AS type, max(w.last_heartbeat_at) AS reported_at
          FROM workers w
         CROSS JOIN LATERAL (
               SELECT '', jsonb_path_query(w.metadata, '$.types[*]')
               UNION ALL
               SELECT p ->> 'key', jsonb_path_query(p, '$.value[*]')
                 FROM jsonb_path_query(w.metadata, '$.perspectives.keyvalue()', silent => true) AS p
         ) h(perspective, type)
         GROUP BY 1, 2
    )
    SELECT l.dead_letter_id
      FROM handlers h
      JOIN wh_dead_letters l
        ON left(l.message_type, 200) = left(h.type, 200)  -- Matches the index.
       AND l.message_type = h.type AND coalesce(l.perspective_name, '') = h.perspective
      LEFT JOIN deadletters_group_fingerprints f
        ON f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version
      LEFT JOIN deadletters_failure_groups g ON g.group_id = f.group_id
     WHERE l.cause = 'no_handler' AND l.recovery_status = {{RecoveryStatus.PENDING}}
       AND l.source_table IN ('wh_inbox', 'wh_perspective_events') AND l.dead_lettered_at < h.reported_at
       AND l.next_recovery_at IS NULL AND l.recovery_attempts < p_max_recoveries
       AND l.operator_disposition = {{Disposition.NONE}} AND coalesce(g.operator_disposition, 0) = 0
       AND (greatest(l.muted_until, g.muted_until) > p_now) IS NOT TRUE
       AND (g.muted_until_count > g.letters) IS NOT TRUE
       AND NOT EXISTS (
           SELECT FROM (VALUES (l.muted_until_generation), (g.muted_until_generation),
                               (CASE g.state WHEN 'fixed' THEN g.fixed_in_generation END)) AS awaited(build)
            WHERE awaited.build <> '' AND NOT EXISTS (SELECT FROM deadletters_generations n WHERE n.build = awaited.build))
     ORDER BY l.dead_lettered_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE OF l SKIP LOCKED
$$;
