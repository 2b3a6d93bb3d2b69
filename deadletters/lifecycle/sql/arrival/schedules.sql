-- Store what has happened to the runs of beat entries. models/schedules.py describes the columns.

-- Applies events to their entries. Events may arrive late, twice or out of order, and the result is the same, except
-- for which of several overlapping runs is kept as the earlier run.
--
-- An event is ignored unless its entry has the run's task and message type, so a header that names another job's entry
-- has no effect. The first run of a new entry can arrive before its definition, so an unknown entry gets a placeholder.
-- A time in the future counts as at most five minutes from now, which allows for a sender's clock.
--
-- p_events: array of objects with the fields of a Run and of a RunEvent (see common/scheduled_runs.py), and letter_id.
-- Locks: entries in id order.
CREATE FUNCTION deadletters_record_runs(p_events jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_latest CONSTANT timestamptz := clock_timestamp() + interval '5 minutes';
    v_states CONSTANT text[] := '{running, retrying, ended}';
    v_event record;
    v_entry deadletters_schedules;
    v_covered_until timestamptz;
    v_has_room boolean;
BEGIN
    INSERT INTO deadletters_schedules (
           app, name, task, message_type, timing, source, is_enabled, is_reported, is_placeholder, counts_from)
    SELECT DISTINCT ON (e.name, e.app) e.app, e.name, e.task, '', '{}', '', false, false, true, clock_timestamp()
      FROM jsonb_to_recordset(p_events) AS e(app text, name text, task text)
     WHERE NOT EXISTS (SELECT FROM deadletters_schedules s WHERE (s.app, s.name) = (e.app, e.name))
       AND e.task IS NOT NULL AND octet_length(e.app || e.name) < 2600  -- The limit of an index entry.
     ORDER BY e.name, e.app
        ON CONFLICT DO NOTHING;

    FOR v_event IN
        SELECT s.id, e.step, least(e.sent_at, v_latest) AS sent_at, least(e.at, v_latest) AS at, e.letter_id,
               coalesce(e.error, '') AS error, coalesce(e.queue, '') AS queue,
               CASE WHEN e.step = 'started' THEN 'running'
                    WHEN e.step IN ('succeeded', 'failed') THEN 'ended'
                    WHEN e.step = ANY (v_states) THEN e.step END AS state
          FROM jsonb_to_recordset(p_events) AS e(
               app text, name text, task text, message_type text, sent_at timestamptz, step text, at timestamptz,
               error text, queue text, letter_id uuid)
          JOIN deadletters_schedules s
            ON (s.app, s.name, s.task) = (e.app, e.name, e.task)
           AND (e.message_type IN ('', s.message_type) OR s.is_placeholder)
         WHERE e.sent_at IS NOT NULL
         ORDER BY s.id, e.at
    LOOP
        IF v_event.step IN ('sent', 'not_sent') THEN
            UPDATE deadletters_schedules SET beat_sent_at = greatest(beat_sent_at, v_event.sent_at) WHERE id = v_event.id;
        END IF;
        -- Any step of a run proves that it was sent, although only its sender knows the queue.
        IF v_event.step <> 'not_sent' THEN
            UPDATE deadletters_schedules SET sent_at = v_event.sent_at, sent_queue = v_event.queue
             WHERE id = v_event.id
               AND (sent_at IS NULL OR sent_at < v_event.sent_at OR (sent_at = v_event.sent_at AND v_event.queue <> ''));
        END IF;
        IF v_event.state IS NOT NULL THEN
            -- Keep an unfinished run that overlaps a later run, which may end at once because it finds a lock taken.
            SELECT * INTO v_entry FROM deadletters_schedules WHERE id = v_event.id FOR NO KEY UPDATE;
            v_covered_until := greatest(v_entry.success_sent_at, v_entry.failure_sent_at, v_entry.counts_from);
            v_has_room := v_entry.earlier_sent_at IS NULL OR v_entry.earlier_state = 'ended'
                          OR v_entry.earlier_sent_at <= v_covered_until;
            IF v_event.sent_at > v_entry.run_sent_at AND v_entry.run_state <> 'ended' AND v_has_room THEN
                UPDATE deadletters_schedules
                   SET earlier_sent_at = run_sent_at, earlier_state = run_state, earlier_state_since = run_state_since
                 WHERE id = v_event.id;
            ELSIF v_event.sent_at < v_entry.run_sent_at THEN
                UPDATE deadletters_schedules
                   SET earlier_sent_at = v_event.sent_at, earlier_state = v_event.state, earlier_state_since = v_event.at
                 WHERE id = v_event.id
                   AND CASE WHEN earlier_sent_at = v_event.sent_at
                            THEN (array_position(v_states, earlier_state), v_event.at)
                               < (array_position(v_states, v_event.state), earlier_state_since)
                            ELSE v_has_room AND v_event.sent_at > v_covered_until END;
            END IF;

            UPDATE deadletters_schedules
               SET run_sent_at = v_event.sent_at, run_state = v_event.state, run_state_since = v_event.at
             WHERE id = v_event.id
               AND (run_sent_at IS NULL OR (run_sent_at, array_position(v_states, run_state), v_event.at)
                                         < (v_event.sent_at, array_position(v_states, v_event.state), run_state_since));
        END IF;

        IF v_event.step = 'queued' THEN
            UPDATE deadletters_schedules SET queued_sent_at = greatest(queued_sent_at, v_event.sent_at) WHERE id = v_event.id;
        ELSIF v_event.step = 'started' THEN
            UPDATE deadletters_schedules SET started_at = greatest(started_at, v_event.at) WHERE id = v_event.id;
        ELSIF v_event.step = 'succeeded' THEN
            UPDATE deadletters_schedules
               SET succeeded_at = greatest(succeeded_at, v_event.at),
                   success_sent_at = greatest(success_sent_at, v_event.sent_at)
             WHERE id = v_event.id;
        ELSIF v_event.step IN ('failed', 'not_sent') THEN
            UPDATE deadletters_schedules
               SET failed_at = v_event.at, failure_sent_at = v_event.sent_at, failure_error = v_event.error,
                   failure_letter_id = v_event.letter_id, is_send_failure = (v_event.step = 'not_sent')
             WHERE id = v_event.id
               AND (failure_sent_at IS NULL OR failure_sent_at < v_event.sent_at
                    -- A second report of the same run must not replace its letter with none.
                    OR (failure_sent_at = v_event.sent_at AND (v_event.letter_id IS NOT NULL OR failure_letter_id IS NULL)));
        END IF;
    END LOOP;
END $$;

-- Records the failure of each run to which one of the letters belongs.
--
-- The letters matter more than these facts. So an entry that stays locked, or a run that an SQL client has written
-- wrongly, is only a warning. The lock timeout is below PostgreSQL's default deadlock_timeout.
--
-- Locks: as deadletters_record_runs.
CREATE FUNCTION deadletters_record_failed_runs(p_letters uuid[]) RETURNS void
LANGUAGE plpgsql{{by_key}} SET lock_timeout = '500ms' AS $$
DECLARE
    v_events jsonb;
BEGIN
    SELECT jsonb_agg(run || jsonb_build_object(
               'step', 'failed', 'at', l.dead_lettered_at, 'error', l.error_class, 'letter_id', l.dead_letter_id))
      INTO v_events
      FROM wh_dead_letters l, jsonb_path_query({{scheduled_runs}}, '$[*] ? (@.type() == "object")') AS run
     WHERE l.dead_letter_id = ANY (p_letters);
    IF v_events IS NULL THEN
        RETURN;
    END IF;
    BEGIN
        PERFORM deadletters_record_runs(v_events);
    EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure OR data_exception THEN
        RAISE WARNING 'The failure of a scheduled run was not recorded (SQLSTATE %).', SQLSTATE;
    END;
END $$;
