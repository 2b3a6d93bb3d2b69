-- Find and lock the letters that the scheduler (recovery/scheduler.py) has to act on: those whose next_recovery_at has
-- passed, and those that were waiting for a handler that now exists.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds.

-- Locks and returns up to p_limit open letters that are due for a check, most overdue first. Skips locked letters,
-- and those whose recovery is paused.
--
-- p_requested_only: return only the letters whose recovery an operator has requested.
CREATE FUNCTION deadletters_due_letters(
    p_limit integer, p_now timestamptz DEFAULT clock_timestamp(), p_requested_only boolean DEFAULT false
) RETURNS SETOF uuid LANGUAGE sql AS $$
    SELECT l.dead_letter_id
      FROM wh_dead_letters l
     WHERE l.recovery_status = {{RecoveryStatus.PENDING}} AND l.next_recovery_at <= p_now
       AND (NOT p_requested_only OR l.operator_disposition = {{Disposition.RETRY_NOW}})
       -- The source '' means a pause of all sources. This first test is evaluated only once, so during such a pause it
       -- saves reading and rejecting every due letter.
       AND NOT (SELECT p.is_paused FROM deadletters_get_recovery_pause('') p)
       AND NOT (SELECT p.is_paused FROM deadletters_get_recovery_pause(l.source_table) p)
     ORDER BY l.next_recovery_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE SKIP LOCKED
$$;

-- Locks and returns the oldest p_limit open letters that had no handler and now have one. Skips locked letters, and
-- those that wait for anything else.
--
-- p_worker_timeout: the heartbeat age up to which a worker is live.
CREATE FUNCTION deadletters_lock_newly_handled(
    p_worker_timeout interval, p_limit integer, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS SETOF uuid LANGUAGE sql SET jit = off AS $$
    WITH workers AS (
        SELECT metadata, last_heartbeat_at FROM wh_service_instances WHERE last_heartbeat_at > p_now - p_worker_timeout
    ), handlers AS MATERIALIZED (
        -- The types that live workers handle, from the workers' metadata. `perspective` is '' for an inbox handler.
        -- MATERIALIZED computes this list once, apart from the join with the letters.
        SELECT h.perspective, h.type #>> '{}' AS type, max(w.last_heartbeat_at) AS reported_at
          FROM workers w
         CROSS JOIN LATERAL (
               SELECT '', jsonb_path_query(w.metadata, '$.types[*]')
               UNION ALL
               SELECT p ->> 'key', jsonb_path_query(p, '$.value[*]')
                 FROM jsonb_path_query(w.metadata, '$.perspectives.keyvalue()', silent => true) AS p
         ) h(perspective, type)
         GROUP BY 1, 2
    ), candidates AS MATERIALIZED (
        SELECT l.dead_letter_id
          FROM handlers h
          JOIN wh_dead_letters l
            ON left(l.message_type, 200) = left(h.type, 200)  -- The expression in wh_dead_letters_no_handler.
           AND l.message_type = h.type AND coalesce(l.perspective_name, '') = h.perspective
         WHERE l.cause = 'no_handler' AND l.recovery_status = {{RecoveryStatus.PENDING}} AND l.next_recovery_at IS NULL
           -- A worker must have reported the handler after the letter failed.
           AND l.source_table IN ('wh_inbox', 'wh_perspective_events') AND l.dead_lettered_at < h.reported_at
         ORDER BY l.dead_lettered_at, l.dead_letter_id
    )
    -- The candidates are MATERIALIZED so that deadletters_decide runs after the sort, and stops at the limit. Otherwise
    -- the planner could call it for every candidate before sorting.
    -- The array and IS TRUE make the outer query look up the chosen letters by key. With IN and a plain condition, it
    -- could scan a partial index of all open letters.
    SELECT l.dead_letter_id FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (ARRAY(
           SELECT c.dead_letter_id FROM candidates c
            -- 'awaits_handler' means that the letter waits for nothing but its handler.
            WHERE (SELECT d.decision FROM deadletters_decide(ARRAY[c.dead_letter_id], p_now) d) = 'awaits_handler' LIMIT p_limit))
       AND (l.recovery_status = {{RecoveryStatus.PENDING}}) IS TRUE
     ORDER BY l.dead_lettered_at, l.dead_letter_id FOR UPDATE SKIP LOCKED
$$;
