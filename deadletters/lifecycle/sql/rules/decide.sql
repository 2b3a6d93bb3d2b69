-- The one decision: may a letter be sent now, why not, and what ends the wait? Start reading at deadletters_decide.
-- The scheduler, automatic runs, pages and alerts all call it. Only deadletters_apply_policies takes locks.
--
-- "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.

-- Returns the started run that will send a letter, apart from a policy's run; else no row. A paused one comes last.
--
-- decision: 'in_run', 'run_paused' or 'duplicate'. sends_at: the earliest time of the send, if that is known.
CREATE FUNCTION deadletters_get_waiting_run(p_letter uuid, p_now timestamptz)
RETURNS TABLE (run_id uuid, kind text, decision text, has_paused_itself boolean, sends_at timestamptz)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT r.run_id, r.kind,
           CASE WHEN r.state = 'paused' THEN 'run_paused' WHEN i.reason = 'duplicate' THEN 'duplicate' ELSE 'in_run' END,
           r.pause_reason <> '', nullif(greatest(r.starts_at, p_now), p_now)
      FROM (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = p_letter OFFSET 0) i
     CROSS JOIN LATERAL (
           SELECT * FROM deadletters_recovery_runs r
            WHERE r.run_id = i.run_id AND r.starts_at IS NOT NULL AND r.finished_at IS NULL AND r.stop_reason = ''
              AND NOT r.has_gate LIMIT 1) r
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1) l
     WHERE CASE
           WHEN i.state <> 'waiting' AND i.reason <> 'duplicate' THEN false
           WHEN r.kind = 'manual' THEN (
                SELECT c.rejection IS NULL FROM deadletters_get_rejection(
                       p_letter, i.cycle, i.row_version, r.plan @> '{"include_held": true}', r.confirmed_at, 'manual', NULL, p_now) c)
           WHEN r.kind = 'build_retry' THEN
                (l.cycle, l.row_version) = (i.cycle, i.row_version) AND deadletters_is_still_wanted(p_letter, r.generation, p_now)
           ELSE (l.operator_disposition = {{Disposition.RETRY_NOW}} OR r.state = 'paused')
                AND (SELECT x.restriction FROM deadletters_get_restriction(p_letter, p_now) x) IS NULL END
     ORDER BY r.state = 'paused', r.starts_at
     LIMIT 1;
END $$;

-- Returns the latest run of the policies for a group and source, or no row. See recovery/gate.py.
--
-- run_id: NULL if the run has ended. Its times still count, so that the next run does not send a canary early.
-- has_letter: p_letter waits in the run. is_duplicate: it waits for a newer identical call.
CREATE FUNCTION deadletters_get_gate(p_group uuid, p_source text, p_letter uuid DEFAULT NULL)
RETURNS TABLE (
    run_id uuid, is_paused boolean, interrupted_at timestamptz, opened_at timestamptz, next_canary_at timestamptz,
    has_letter boolean, is_duplicate boolean
) LANGUAGE sql STABLE AS $$
    SELECT r.active_id, r.state = 'paused', r.interrupted_at, r.opened_at, r.next_canary_at,
           i.state = 'waiting' OR i.reason = 'duplicate', i.reason = 'duplicate'
      FROM (SELECT *, CASE WHEN r.finished_at IS NULL AND r.stop_reason = '' THEN r.run_id END AS active_id
              FROM deadletters_recovery_runs r
             WHERE r.group_id = p_group AND r.kind = 'schedule' AND r.has_gate IS TRUE AND r.sources = ARRAY[p_source]
             ORDER BY r.created_at DESC LIMIT 1) r
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_recovery_items i WHERE i.dead_letter_id = p_letter AND i.run_id = r.active_id LIMIT 1) i ON true
$$;

-- Decides what happens to each letter next, without changing it. People's decisions come before the policy.
--
-- p_reschedule: compute the end of the delay again, instead of trusting the letter's next_recovery_at.
-- p_policies: for a simulation; see policies.sql. A simulation does not wait for a letter's group.
-- p_is_enabled: the recovery schedule is enabled. It affects no value that is saved.
--
-- decision, kind: a Decision and its DecisionKind (models/decisions.py). The run run_id may send the letter if the
--     decision is 'due' or 'in_run'.
-- waits_until: when the wait ends by itself, if that is known.
-- policy_id: the letter's policy, even if that is manual. max_recoveries, sends_left: NULL unless automation sends it.
-- deploy_retry: a DeployRetry (models/recovery.py).
-- recovery_status to due_since: the values that the letter should have. is_changed: it has others.
CREATE FUNCTION deadletters_decide(
    p_letters uuid[], p_now timestamptz, p_reschedule boolean DEFAULT false, p_policies jsonb DEFAULT NULL,
    p_is_enabled boolean DEFAULT true
) RETURNS TABLE (
    dead_letter_id uuid, decision text, kind text, waits_until timestamptz, run_id uuid, policy_id bigint,
    max_recoveries integer, sends_left integer, deploy_retry text, recovery_status integer, operator_disposition integer,
    held_by_group uuid, hold_reason text, next_recovery_at timestamptz, due_since timestamptz, is_changed boolean
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    l record;
    v_run record;
    v_gate record;
    v_due_at timestamptz;
    v_is_out_of_time boolean;
    -- Until a changed policy has reached every letter, a saved time may be too early.
    v_is_policy_pending boolean := EXISTS (SELECT FROM deadletters_policy_update_jobs j WHERE j.group_id IS NULL);
BEGIN
    FOR l IN
        SELECT d.dead_letter_id, d.source_table, d.recovery_status, d.operator_disposition, d.held_by_group, d.next_recovery_at,
               d.due_since, d.recovery_attempts, d.last_recovery_at, d.generation, d.hold_reason AS stored_hold_reason, r.*, p.*,
               d.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) AS is_waiting,
               d.stream_id IS NOT NULL AS has_stream, d.due_since + {{max_wait}} AS day_ends_at,
               -- The delay starts with the import, so that an old backlog is not sent back at once. A send that could
               -- not be delivered starts it too.
               greatest(d.dead_lettered_at, (d.origin ->> 'imported_at')::timestamptz,
                        CASE WHEN d.last_event = 'withdraw' AND d.current_item_id IS NOT NULL THEN d.last_recovery_at END) AS failed_at,
               CASE WHEN p.is_automatic AND d.origin IS NOT NULL
                    THEN deadletters_get_eta(d.dead_letter_id, d.metadata, d.origin, d.envelope, p_now) END AS eta,
               d.decided_at > greatest(d.dead_lettered_at, d.last_recovery_at) AS is_released_or_reopened,
               p_policies IS NULL AND (r.restriction = 'awaits_group' OR deadletters_is_outdated(
                   d.error_fingerprint_version, d.fingerprint_checked_at, d.error_text)) AS awaits_group,
               CASE WHEN d.origin IS NOT NULL THEN d.destination IS NOT NULL
                    ELSE d.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events') END AS can_be_sent
          FROM unnest(p_letters) AS requested(id)
         CROSS JOIN LATERAL (SELECT *, deadletters_get_facts(d) AS facts FROM wh_dead_letters d WHERE d.dead_letter_id = requested.id LIMIT 1) d
         CROSS JOIN LATERAL deadletters_get_restriction(d.dead_letter_id, p_now, p_policies) r
         CROSS JOIN LATERAL deadletters_evaluate_policy(d.facts, p_policies) p
    LOOP
        dead_letter_id := l.dead_letter_id;
        policy_id := l.policy_id;
        max_recoveries := l.max_recoveries;
        sends_left := l.max_recoveries - least(l.recovery_attempts, l.max_recoveries);
        deploy_retry := CASE
            WHEN NOT l.retries_after_deploy OR NOT l.can_be_sent
                 OR l.restriction IN ('has_warnings', 'linked_task') THEN 'off'
            WHEN l.generation NOT IN ('', 'unversioned') THEN 'on'
            ELSE 'no_build' END;

        -- 1. The schedule. Most letters have no item, which saves the search for their run.
        SELECT * INTO v_run FROM deadletters_get_waiting_run(l.dead_letter_id, p_now)
         WHERE l.is_waiting AND EXISTS (SELECT FROM deadletters_recovery_items i WHERE i.dead_letter_id = l.dead_letter_id);
        SELECT * INTO v_gate FROM deadletters_get_gate(l.group_id, l.source_table, l.dead_letter_id)
         WHERE l.is_waiting AND l.max_recoveries IS NOT NULL;
        v_due_at := greatest(l.eta, CASE
            WHEN l.max_recoveries IS NULL OR l.awaits_handler AND l.next_recovery_at IS NULL THEN NULL
            -- A success in the group ends the backoff.
            WHEN p_reschedule OR l.next_recovery_at IS NULL THEN deadletters_get_due_at(
                 l.dead_letter_id, l.failed_at, l.first_delay_seconds,
                 CASE WHEN v_gate.opened_at > coalesce(l.last_recovery_at, l.failed_at) THEN 0 ELSE l.recovery_attempts END)
            WHEN l.next_recovery_at = l.day_ends_at THEN l.due_since  -- It has joined its gate.
            ELSE l.next_recovery_at END,
            CASE WHEN v_is_policy_pending AND l.is_automatic THEN l.failed_at + l.first_delay_seconds * interval '1 second' END);
        v_is_out_of_time := l.due_since IS NOT NULL AND v_gate.is_paused IS NOT TRUE
            AND greatest(v_due_at, p_now) >= greatest(l.due_since, v_gate.interrupted_at) + {{max_wait}};

        -- 2. The decision.
        decision := CASE
            WHEN l.recovery_status = {{RecoveryStatus.RECOVERING}} THEN NULL  -- See step 4.
            WHEN l.recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up'
            WHEN NOT l.is_waiting THEN 'inactive'
            WHEN l.restriction = 'given_up' THEN 'given_up'
            WHEN v_run.decision = 'in_run' AND v_run.kind = 'build_retry' AND l.has_stream
                 AND EXISTS (SELECT FROM deadletters_get_earlier_letter(l.dead_letter_id)) THEN 'stream_blocked'
            WHEN v_run.decision IS NOT NULL THEN v_run.decision
            WHEN l.restriction IN ('held', 'group_held') THEN l.restriction
            WHEN l.hold_reason IS NOT NULL THEN l.hold_reason
            WHEN NOT l.can_be_sent THEN 'unsupported'
            WHEN l.restriction IN ('in_flight', 'has_warnings') THEN l.restriction
            WHEN l.own_disposition = {{Disposition.RETRY_NOW}} THEN 'requested'
            WHEN l.awaits_error THEN 'awaits_group'
            WHEN l.max_recoveries IS NULL THEN 'manual'
            WHEN l.restriction <> 'awaits_group' THEN l.restriction
            WHEN v_due_at IS NULL AND sends_left > 0 THEN 'awaits_handler'
            WHEN l.awaits_group THEN 'awaits_group'  -- The letter's final group may be held.
            WHEN sends_left = 0 OR v_is_out_of_time THEN 'exhausted'
            WHEN v_gate.is_paused THEN 'run_paused'
            WHEN v_due_at <= p_now AND l.group_id IS NULL AND p_policies IS NULL THEN 'awaits_group'
            WHEN l.has_stream AND EXISTS (SELECT FROM deadletters_get_earlier_letter(l.dead_letter_id)) THEN 'stream_blocked'
            WHEN v_due_at > p_now THEN 'scheduled'
            WHEN v_gate.is_duplicate THEN 'duplicate'
            ELSE 'due' END;
        run_id := coalesce(v_run.run_id, CASE WHEN decision IN ('due', 'stream_blocked', 'duplicate', 'run_paused')
                                              THEN v_gate.run_id END);

        -- 3. The values to save. An unresolved letter has a copy of its group's hold.
        held_by_group := CASE WHEN l.held_by_group IS NOT NULL OR l.is_waiting
                                   OR l.recovery_status = {{RecoveryStatus.RECOVERING}} THEN l.holding_group END;
        operator_disposition := CASE WHEN held_by_group IS NULL THEN l.own_disposition
                                     ELSE {{Disposition.HOLD_INDEFINITELY}} END;
        -- A letter that a person has just released or reopened stays open, even if it has no sends left.
        hold_reason := coalesce(l.hold_reason, CASE WHEN decision = 'exhausted'
                                AND (v_is_out_of_time OR l.is_released_or_reopened IS NOT TRUE) THEN 'exhausted' END);
        recovery_status := CASE
            WHEN NOT l.is_waiting THEN l.recovery_status
            WHEN decision = 'given_up' THEN {{RecoveryStatus.PERMANENTLY_FAILED}}
            WHEN l.restriction IN ('held', 'group_held') OR hold_reason IS NOT NULL THEN {{RecoveryStatus.HELD}}
            ELSE {{RecoveryStatus.PENDING}} END;
        hold_reason := coalesce(hold_reason, l.stored_hold_reason);
        -- The day starts again once a person has stopped automation.
        due_since := CASE WHEN (decision IN ('manual', 'held', 'group_held', 'given_up',
                                             'linked_task', 'has_warnings')) IS NOT TRUE THEN l.due_since END;
        next_recovery_at := CASE
            WHEN recovery_status <> {{RecoveryStatus.PENDING}} THEN NULL
            WHEN decision = 'requested' THEN coalesce(l.next_recovery_at, p_now)
            WHEN decision = 'awaits_group' AND NOT l.awaits_handler THEN coalesce(v_due_at, l.next_recovery_at, p_now)
            WHEN v_due_at IS NULL AND l.own_disposition <> {{Disposition.RETRY_NOW}} THEN NULL
            -- Nothing announces the end of these two waits, so the scheduler checks again.
            WHEN v_run.run_id IS NOT NULL THEN greatest(CASE WHEN sends_left > 0 THEN v_due_at END, p_now + interval '10 minutes')
            WHEN run_id IS NOT NULL AND v_gate.has_letter AND v_due_at <= p_now THEN coalesce(l.day_ends_at, v_due_at)
            WHEN decision IN ('scheduled', 'due', 'stream_blocked', 'duplicate', 'run_paused', 'awaits_group') THEN v_due_at
            END;

        -- 4. The end of the wait.
        waits_until := CASE
            WHEN decision = 'scheduled' THEN next_recovery_at
            WHEN decision = 'due' AND v_gate.next_canary_at > p_now THEN v_gate.next_canary_at
            WHEN decision = 'in_run' THEN v_run.sends_at END;
        IF decision = 'in_flight' THEN
            SELECT max(w.waits_until) INTO waits_until FROM deadletters_get_warnings(l.dead_letter_id, p_now) w;
            SELECT greatest(waits_until, v_due_at) INTO next_recovery_at
              FROM deadletters_get_restriction(l.dead_letter_id, waits_until, p_policies) later
             WHERE sends_left > 0 AND v_due_at IS NOT NULL
               AND (later.restriction IN ('in_flight', 'has_warnings', 'linked_task')) IS NOT TRUE;
        ELSIF decision IS NULL THEN
            SELECT p.decision, p.due_at INTO decision, waits_until FROM deadletters_get_progress(l.dead_letter_id, p_now) p;
        END IF;
        -- A constraint rejects later times, so one letter with a bad timestamp would otherwise fail every scan.
        IF next_recovery_at > '9998-12-31 00:00+00' THEN
            next_recovery_at := '9998-12-31 00:00+00';
        END IF;
        is_changed := (recovery_status, operator_disposition, hold_reason, held_by_group, next_recovery_at, due_since)
            IS DISTINCT FROM (l.recovery_status, l.operator_disposition, l.stored_hold_reason, l.held_by_group,
                              l.next_recovery_at, l.due_since);

        -- 5. Whether the scheduler will act at all, and who ends the wait.
        IF NOT p_is_enabled AND coalesce(v_run.kind, 'build_retry') = 'build_retry' AND decision IN (
           'scheduled', 'due', 'stream_blocked', 'duplicate', 'in_run', 'awaits_handler') THEN
            decision := 'schedule_disabled';
            waits_until := NULL;
        ELSIF decision IN ('scheduled', 'due') AND l.next_recovery_at IS NULL AND NOT p_reschedule AND NOT v_is_policy_pending THEN
            decision := 'unscheduled';
            waits_until := NULL;
        END IF;
        kind := CASE
            WHEN l.is_muted AND ({{decision_kinds}} ->> decision = 'needs_person') THEN 'set_aside'
            WHEN decision = 'in_flight' AND next_recovery_at IS NOT NULL AND p_is_enabled THEN 'automatic'
            WHEN decision = 'run_paused' AND v_run.has_paused_itself THEN 'needs_person'
            ELSE {{decision_kinds}} ->> decision END;
        RETURN NEXT;
    END LOOP;
END $$;

-- Saves the decisions of deadletters_decide. A letter that a person has given up loses its stream block.
--
-- Locks: streams. The caller has locked the letters.
CREATE FUNCTION deadletters_apply_policies(p_letters uuid[], p_now timestamptz, p_reschedule boolean DEFAULT false)
RETURNS void LANGUAGE plpgsql{{planned}} AS $$
DECLARE
    v_changes jsonb;
    v_changed uuid[];
    v_blocks jsonb;
BEGIN
    SELECT jsonb_agg(d), array_agg(d.dead_letter_id) INTO v_changes, v_changed
      FROM deadletters_decide(p_letters, p_now, p_reschedule) d WHERE d.is_changed;
    IF v_changes IS NULL THEN
        RETURN;
    END IF;
    WITH changed AS (
        UPDATE wh_dead_letters l
           SET recovery_status = d.recovery_status, operator_disposition = d.operator_disposition,
               held_by_group = d.held_by_group, hold_reason = d.hold_reason, next_recovery_at = d.next_recovery_at,
               due_since = d.due_since,
               last_event = CASE d.recovery_status WHEN l.recovery_status THEN l.last_event
                            WHEN {{RecoveryStatus.HELD}} THEN 'hold' WHEN {{RecoveryStatus.PENDING}} THEN 'release'
                            ELSE 'give_up' END,
               -- A new time alone does not make a page or a run's selection stale.
               row_version = l.row_version + ((l.recovery_status, l.operator_disposition, l.held_by_group)
                   IS DISTINCT FROM (d.recovery_status, d.operator_disposition, d.held_by_group))::integer
          FROM jsonb_to_recordset(v_changes) AS d(
               dead_letter_id uuid, decision text, recovery_status integer, operator_disposition integer,
               held_by_group uuid, hold_reason text, next_recovery_at timestamptz, due_since timestamptz)
         WHERE l.dead_letter_id = ANY (v_changed) AND l.dead_letter_id = d.dead_letter_id
        RETURNING d.decision, concat_ws(':', l.source_table, l.perspective_name) AS queue, l.stream_id,
                  l.dead_letter_id AS held_by
    )
    SELECT jsonb_agg(c) INTO v_blocks FROM changed c WHERE c.decision = 'given_up' AND c.stream_id IS NOT NULL;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks, p_now);
    END IF;
END $$;
