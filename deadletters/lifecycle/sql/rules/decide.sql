-- The one decision: may a letter be sent now, why not, and what ends the wait? The scheduler, automatic runs, pages and
-- alerts all call deadletters_decide. Its steps follow in order, and only the pause changes the result of an earlier one.
--
-- The steps take these records:
--     p_letter: a row of the query in deadletters_decide, with the letter's restriction, policy and pause.
--     p_run, p_gate: the results of deadletters_get_waiting_run and deadletters_get_gate (letter_runs.sql), or all NULL.
--     p_schedule: the result of deadletters_get_schedule.
--
-- Only deadletters_apply_policies takes locks. "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not
-- choose while statistics are out of date.

-- Decides what happens to each letter next, without changing it. LetterDecision (policies/decisions.py) describes the
-- results. A recovered or unconfirmed letter does not wait, and its decision is NULL.
--
-- p_reschedule: compute the end of the delay again, instead of trusting the letter's next_recovery_at.
-- p_policies: for a simulation; see policies.sql. A simulation does not wait for a letter's group.
-- p_is_enabled: the recovery schedule is enabled.
-- p_is_saving: return the changes for deadletters_apply_policies, which gives a time to a letter that has none.
-- p_max_age_days: see deadletters_is_too_old. It affects only the explanation.
CREATE FUNCTION deadletters_decide(
    p_letters uuid[], p_now timestamptz, p_reschedule boolean DEFAULT false, p_policies jsonb DEFAULT NULL,
    p_is_enabled boolean DEFAULT true, p_is_saving boolean DEFAULT false, p_max_age_days integer DEFAULT NULL
) RETURNS TABLE (
    dead_letter_id uuid, decision text, may_send boolean, run_id uuid, next_recovery_at timestamptz, explanation jsonb, changes jsonb
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_letter record;
    v_run record;
    v_gate record;
    v_schedule record;
BEGIN
    FOR v_letter IN
        SELECT * FROM unnest(p_letters) AS requested(id)
         CROSS JOIN LATERAL deadletters_read_letter(requested.id, p_policies) l
         CROSS JOIN LATERAL deadletters_get_restriction(requested.id, p_now, p_policies)
         CROSS JOIN LATERAL deadletters_evaluate_policy(l.facts, p_policies)
         CROSS JOIN LATERAL deadletters_get_recovery_pause(l.source_table)
    LOOP
        SELECT * INTO v_run FROM deadletters_get_waiting_run(v_letter.id, p_now) WHERE v_letter.is_waiting AND v_letter.has_item;
        SELECT * INTO v_gate FROM deadletters_get_gate(v_letter.group_id, v_letter.source_table, v_letter.id)
         WHERE v_letter.is_waiting AND v_letter.max_recoveries IS NOT NULL;
        v_schedule := deadletters_get_schedule(v_letter, v_gate, p_now, p_reschedule, p_is_saving);

        dead_letter_id := v_letter.id;
        decision := CASE WHEN NOT v_letter.is_waiting THEN deadletters_decide_by_status(v_letter, p_now) ELSE coalesce(
            deadletters_decide_by_run(v_letter, v_run, p_is_enabled),
            deadletters_decide_by_restriction(v_letter),
            deadletters_decide_by_policy(v_letter, v_schedule, p_is_enabled),
            deadletters_decide_by_turn(v_letter, v_gate, v_schedule, p_is_enabled)) END;
        run_id := coalesce(v_run.run_id, CASE WHEN deadletters_is_at_gate(decision, v_schedule.is_due) THEN v_gate.run_id END);
        next_recovery_at := deadletters_get_next_check(v_letter, v_run, v_gate, v_schedule, decision, p_now, p_policies);
        decision := coalesce(deadletters_decide_by_pause(v_letter, decision, next_recovery_at), decision);
        may_send := decision = 'in_run' OR decision = 'scheduled' AND v_schedule.is_due;
        IF p_is_saving THEN
            changes := deadletters_get_changes(v_letter, v_schedule, decision, next_recovery_at);
        ELSE
            explanation := deadletters_explain(
                v_letter, v_run, v_gate, v_schedule, decision, p_is_enabled AND next_recovery_at IS NOT NULL, p_max_age_days, p_now);
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;

-- Step 1: returns what the decision needs from a letter's row, or no row.
--
-- failed_at: the start of its delay. That is its import at the earliest, so that an old backlog is not sent back at once.
--     A send that could not be delivered starts it too.
-- has_item: false for most letters, which saves the search for their run.
-- is_policy_pending: a changed policy has yet to reach every letter, so a saved time may be too early.
CREATE FUNCTION deadletters_read_letter(p_letter uuid, p_policies jsonb)
RETURNS TABLE (
    source_table text, recovery_status integer, operator_disposition integer, held_by_group uuid, stored_hold_reason text,
    next_recovery_at timestamptz, due_since timestamptz, recovery_attempts integer, last_recovery_at timestamptz,
    first_dead_lettered_at timestamptz, facts jsonb, failed_at timestamptz,
    is_imported boolean, is_waiting boolean, is_released_or_reopened boolean,
    can_be_sent boolean, has_stream boolean, has_build boolean, has_item boolean, has_outdated_group boolean,
    is_simulated boolean, is_policy_pending boolean
) LANGUAGE sql STABLE AS $$
    SELECT l.source_table, l.recovery_status, l.operator_disposition, l.held_by_group, l.hold_reason,
           l.next_recovery_at, l.due_since, l.recovery_attempts, l.last_recovery_at, l.first_dead_lettered_at, deadletters_get_facts(l),
           greatest(l.dead_lettered_at, (l.origin ->> 'imported_at')::timestamptz,
                    CASE WHEN l.last_event = 'withdraw' AND l.current_item_id IS NOT NULL THEN l.last_recovery_at END) AS failed_at,
           l.origin IS NOT NULL AS is_imported,
           l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) AS is_waiting,
           (l.decided_at > greatest(l.dead_lettered_at, l.last_recovery_at)) IS TRUE AS is_released_or_reopened,
           CASE WHEN l.origin IS NOT NULL THEN l.destination IS NOT NULL
                ELSE l.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events') END AS can_be_sent,
           l.stream_id IS NOT NULL AS has_stream, l.generation NOT IN ('', 'unversioned') AS has_build,
           EXISTS (SELECT FROM deadletters_recovery_items i WHERE i.dead_letter_id = p_letter OFFSET 0) AS has_item,
           deadletters_is_outdated(l.error_fingerprint_version, l.fingerprint_checked_at, l.error_text) AS has_outdated_group,
           p_policies IS NOT NULL AS is_simulated,
           EXISTS (SELECT FROM deadletters_policy_update_jobs j WHERE j.group_id IS NULL) AS is_policy_pending
      FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1
$$;

-- Step 2: returns when a letter's policy would send it. due_at and sends_left are NULL if it would not.
--
-- is_unscheduled: the scheduler will not find the letter, because another system has inserted it without a time.
CREATE FUNCTION deadletters_get_schedule(
    p_letter record, p_gate record, p_now timestamptz, p_reschedule boolean, p_is_saving boolean,
    OUT due_at timestamptz, OUT is_due boolean, OUT sends_left integer, OUT is_out_of_time boolean, OUT is_unscheduled boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- A success in the group ends the backoff.
    v_doublings integer := CASE WHEN p_gate.opened_at > coalesce(p_letter.last_recovery_at, p_letter.failed_at) THEN 0
                                ELSE p_letter.recovery_attempts END;
    v_delay_ends_at timestamptz := CASE
        WHEN p_letter.max_recoveries IS NULL OR p_letter.awaits_handler AND p_letter.next_recovery_at IS NULL THEN NULL
        WHEN p_reschedule OR p_letter.next_recovery_at IS NULL
            THEN deadletters_get_due_at(p_letter.id, p_letter.failed_at, p_letter.first_delay_seconds, v_doublings)
        WHEN p_letter.next_recovery_at = p_letter.due_since + {{max_wait}} THEN p_letter.due_since  -- It has joined its gate.
        ELSE p_letter.next_recovery_at END;
    v_first_delay_ends_at timestamptz := p_letter.failed_at + p_letter.first_delay_seconds * interval '1 second';
    v_eta timestamptz;
BEGIN
    IF p_letter.is_automatic AND p_letter.is_imported THEN  -- Finding the ETA can read the payload.
        SELECT deadletters_get_eta(l.dead_letter_id, l.metadata, l.origin, l.envelope, p_now) INTO v_eta
          FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter.id;
    END IF;
    due_at := greatest(v_delay_ends_at, v_eta,
                       CASE WHEN p_letter.is_automatic AND p_letter.is_policy_pending THEN v_first_delay_ends_at END);
    is_due := due_at <= p_now;
    sends_left := p_letter.max_recoveries - least(p_letter.recovery_attempts, p_letter.max_recoveries);
    is_out_of_time := p_letter.due_since IS NOT NULL AND p_gate.is_paused IS NOT TRUE AND NOT p_letter.is_paused
        AND greatest(due_at, p_now) >= greatest(p_letter.due_since, p_gate.interrupted_at, p_letter.resumed_at) + {{max_wait}};
    is_unscheduled := p_letter.next_recovery_at IS NULL
        AND NOT (p_reschedule OR p_is_saving OR p_letter.is_simulated OR p_letter.is_policy_pending);
END $$;

-- Step 3: the decision, which is the first of the next five answers that is not NULL. This one is for a letter that is
-- neither open nor held.
CREATE FUNCTION deadletters_decide_by_status(p_letter record, p_now timestamptz) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE p_letter.recovery_status
        WHEN {{RecoveryStatus.RECOVERING}} THEN (SELECT p.decision FROM deadletters_get_progress(p_letter.id, p_now) p)
        WHEN {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up' END;
END $$;

-- Has a person or a deploy put the letter into a run? A deploy's run also waits while the recovery schedule is disabled,
-- and for the earlier letters of a stream.
CREATE FUNCTION deadletters_decide_by_run(p_letter record, p_run record, p_is_enabled boolean) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        WHEN p_run.run_id IS NULL OR p_letter.restriction = 'given_up' THEN NULL
        WHEN p_run.is_paused THEN 'run_paused'
        WHEN p_run.is_build_retry AND NOT p_is_enabled THEN 'schedule_disabled'
        WHEN p_run.is_duplicate THEN 'duplicate'
        WHEN p_run.is_build_retry AND p_letter.has_stream AND deadletters_get_earlier_letter(p_letter.id) IS NOT NULL
            THEN 'stream_blocked'
        ELSE 'in_run' END;
END $$;

-- Does a person, a hold or a warning decide, whatever the policy says?
CREATE FUNCTION deadletters_decide_by_restriction(p_letter record) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        WHEN p_letter.restriction IN ('given_up', 'held') THEN p_letter.restriction
        WHEN p_letter.hold_reason IS NOT NULL THEN {{hold_decisions}} ->> p_letter.hold_reason
        WHEN NOT p_letter.can_be_sent THEN 'unsupported'
        WHEN p_letter.restriction IN ('in_flight', 'has_warnings') THEN p_letter.restriction
        WHEN p_letter.own_disposition = {{Disposition.RETRY_NOW}} THEN 'in_run' END;  -- The scheduler starts that run.
END $$;

-- Does the policy leave the letter alone?
CREATE FUNCTION deadletters_decide_by_policy(p_letter record, p_schedule record, p_is_enabled boolean) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        WHEN p_letter.awaits_error THEN 'awaits_group'
        WHEN p_letter.max_recoveries IS NULL THEN 'manual'
        WHEN p_letter.restriction = 'linked_task' THEN 'linked_task'
        WHEN p_schedule.due_at IS NULL AND p_schedule.sends_left > 0
            THEN CASE WHEN p_is_enabled THEN 'awaits_handler' ELSE 'schedule_disabled' END
        -- The letter's final group may be held.
        WHEN (p_letter.restriction = 'awaits_group' OR p_letter.has_outdated_group) AND NOT p_letter.is_simulated THEN 'awaits_group'
        WHEN p_schedule.sends_left = 0 OR p_schedule.is_out_of_time THEN 'exhausted'
        WHEN p_schedule.is_unscheduled THEN 'manual' END;
END $$;

-- The policy wants to send the letter. What has to happen first?
CREATE FUNCTION deadletters_decide_by_turn(p_letter record, p_gate record, p_schedule record, p_is_enabled boolean)
RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        WHEN p_gate.is_paused THEN 'run_paused'
        WHEN p_schedule.is_due AND p_letter.group_id IS NULL AND NOT p_letter.is_simulated THEN 'awaits_group'
        WHEN NOT p_is_enabled THEN 'schedule_disabled'
        WHEN p_letter.has_stream AND deadletters_get_earlier_letter(p_letter.id) IS NOT NULL THEN 'stream_blocked'
        WHEN p_schedule.is_due AND p_gate.is_duplicate THEN 'duplicate'
        ELSE 'scheduled' END;
END $$;

-- Returns true if the policies' run for a letter's group has to act next, or is in the way.
CREATE FUNCTION deadletters_is_at_gate(p_decision text, p_is_due boolean) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT p_decision IN ('stream_blocked', 'duplicate', 'run_paused') OR p_decision = 'scheduled' AND p_is_due
$$;

-- Step 4: returns when the scheduler checks a letter next, or NULL if automation has not scheduled it.
CREATE FUNCTION deadletters_get_next_check(
    p_letter record, p_run record, p_gate record, p_schedule record, p_decision text, p_now timestamptz, p_policies jsonb
) RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_due_at timestamptz := p_schedule.due_at;
    v_check_at timestamptz := CASE
        WHEN NOT p_letter.is_waiting OR p_letter.restriction IN ('given_up', 'held') OR p_letter.hold_reason IS NOT NULL THEN NULL
        WHEN p_decision = 'in_run' AND p_run.run_id IS NULL THEN coalesce(p_letter.next_recovery_at, p_now)
        WHEN p_decision = 'awaits_group' AND NOT p_letter.awaits_handler THEN coalesce(v_due_at, p_letter.next_recovery_at, p_now)
        WHEN v_due_at IS NULL AND p_letter.own_disposition <> {{Disposition.RETRY_NOW}} THEN NULL
        -- Nothing announces that a run has skipped a letter.
        WHEN p_run.run_id IS NOT NULL THEN greatest(CASE WHEN p_schedule.sends_left > 0 THEN v_due_at END, p_now + interval '10 minutes')
        WHEN p_decision = 'in_flight' AND p_schedule.sends_left > 0 AND v_due_at IS NOT NULL
            THEN deadletters_get_time_after_warnings(p_letter.id, v_due_at, p_now, p_policies)
        -- The gate sends the letter, so the scheduler only has to hold it after MAX_WAIT.
        WHEN p_gate.has_letter AND p_schedule.is_due AND deadletters_is_at_gate(p_decision, p_schedule.is_due)
            THEN coalesce(p_letter.due_since + {{max_wait}}, v_due_at)
        WHEN p_decision IN ('scheduled', 'stream_blocked', 'duplicate', 'run_paused', 'awaits_group') THEN v_due_at END;
BEGIN
    -- A constraint rejects later times, so one letter with a bad timestamp would otherwise fail every scan.
    RETURN CASE WHEN v_check_at IS NOT NULL THEN least(v_check_at, '9998-12-31 00:00+00') END;
END $$;

-- Returns when a letter is due once its warnings of the class 'wait' have timed out, or NULL if it then needs a person.
CREATE FUNCTION deadletters_get_time_after_warnings(p_letter uuid, p_due_at timestamptz, p_now timestamptz, p_policies jsonb)
RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_ends_at timestamptz := (SELECT max(w.waits_until) FROM deadletters_get_warnings(p_letter, p_now) w);
BEGIN
    RETURN (SELECT greatest(v_ends_at, p_due_at) FROM deadletters_get_restriction(p_letter, v_ends_at, p_policies) later
             WHERE (later.restriction IN ('in_flight', 'has_warnings', 'linked_task')) IS NOT TRUE);
END $$;

-- Step 5: while recovery is paused, a letter that would be sent without a person waits for the pause instead. It keeps its
-- run and its time, and so carries on afterwards.
CREATE FUNCTION deadletters_decide_by_pause(p_letter record, p_decision text, p_next_check timestamptz) RETURNS text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE WHEN p_letter.is_paused AND NOT p_letter.is_simulated AND (
                     p_decision IN ('scheduled', 'in_run', 'stream_blocked', 'duplicate')
                     OR p_decision = 'in_flight' AND p_next_check IS NOT NULL) THEN 'recovery_paused' END;
END $$;

-- Step 6a, when reading: returns who ends the wait, when, and under which policy.
CREATE FUNCTION deadletters_explain(
    p_letter record, p_run record, p_gate record, p_schedule record, p_decision text, p_is_scheduled boolean,
    p_max_age_days integer, p_now timestamptz
) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_kind text := CASE
        WHEN p_decision = 'in_flight' AND p_is_scheduled THEN 'automatic'
        WHEN p_decision = 'run_paused' AND p_run.has_paused_itself THEN 'needs_person'
        -- The letter needed attention before the deploy, and a retry that cannot start does not change that.
        WHEN p_decision = 'recovery_paused' AND p_run.is_build_retry AND NOT p_is_scheduled THEN 'needs_person'
        ELSE {{decision_kinds}} ->> p_decision END;
    v_deploy_retry text := CASE
        WHEN NOT p_letter.retries_after_deploy OR NOT p_letter.can_be_sent
             OR p_letter.restriction IN ('has_warnings', 'linked_task') THEN 'off'
        WHEN deadletters_is_too_old(p_letter.first_dead_lettered_at, p_max_age_days, p_now) THEN 'too_old'
        WHEN p_letter.has_build THEN 'on'
        ELSE 'no_build' END;
    v_waits_until timestamptz;
BEGIN
    IF p_letter.recovery_status = {{RecoveryStatus.RECOVERING}} THEN
        SELECT p.due_at INTO v_waits_until FROM deadletters_get_progress(p_letter.id, p_now) p;
    ELSIF p_decision = 'in_flight' THEN
        SELECT max(w.waits_until) INTO v_waits_until FROM deadletters_get_warnings(p_letter.id, p_now) w;
    ELSIF p_decision = 'in_run' AND p_run.starts_at > p_now THEN
        v_waits_until := p_run.starts_at;
    ELSIF p_decision = 'scheduled' AND NOT p_schedule.is_due THEN
        v_waits_until := p_schedule.due_at;
    ELSIF p_decision = 'scheduled' AND p_gate.next_canary_at > p_now THEN
        v_waits_until := p_gate.next_canary_at;
    END IF;
    RETURN jsonb_build_object(
        'kind', CASE WHEN v_kind = 'needs_person' AND p_letter.is_muted THEN 'set_aside' ELSE v_kind END,
        'waits_until', v_waits_until, 'deploy_retry', v_deploy_retry, 'hold_reason', p_letter.hold_reason,
        'policy_id', p_letter.policy_id, 'max_recoveries', p_letter.max_recoveries, 'sends_left', p_schedule.sends_left,
        'due_since', p_letter.due_since);
END $$;

-- Step 6b, when saving: returns the values that a letter should have, or NULL if it has them.
CREATE FUNCTION deadletters_get_changes(p_letter record, p_schedule record, p_decision text, p_next_check timestamptz)
RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- An unresolved letter has a copy of its group's hold.
    v_held_by_group uuid := CASE WHEN p_letter.held_by_group IS NOT NULL OR p_letter.is_waiting
                                      OR p_letter.recovery_status = {{RecoveryStatus.RECOVERING}} THEN p_letter.holding_group END;
    v_disposition integer := CASE WHEN v_held_by_group IS NULL THEN p_letter.own_disposition
                                  ELSE {{Disposition.HOLD_INDEFINITELY}} END;
    -- A letter that a person has just released or reopened stays open, even if it has no sends left.
    v_is_exhausted boolean := p_decision = 'exhausted' AND (p_schedule.is_out_of_time OR NOT p_letter.is_released_or_reopened);
    v_hold_reason text := coalesce(p_letter.hold_reason, CASE WHEN v_is_exhausted THEN 'exhausted' END, p_letter.stored_hold_reason);
    v_status integer := CASE
        WHEN NOT p_letter.is_waiting THEN p_letter.recovery_status
        WHEN p_decision = 'given_up' THEN {{RecoveryStatus.PERMANENTLY_FAILED}}
        WHEN p_letter.restriction = 'held' OR p_letter.hold_reason IS NOT NULL OR v_is_exhausted THEN {{RecoveryStatus.HELD}}
        ELSE {{RecoveryStatus.PENDING}} END;
    -- MAX_WAIT starts again once a person has stopped automation.
    v_due_since timestamptz := CASE WHEN p_decision IN ('manual', 'held', 'given_up', 'linked_task', 'has_warnings') THEN NULL
                                    ELSE p_letter.due_since END;
BEGIN
    IF (v_status, v_disposition, v_hold_reason, v_held_by_group, p_next_check, v_due_since) IS NOT DISTINCT FROM (
        p_letter.recovery_status, p_letter.operator_disposition, p_letter.stored_hold_reason, p_letter.held_by_group,
        p_letter.next_recovery_at, p_letter.due_since) THEN
        RETURN NULL;
    END IF;
    RETURN jsonb_build_object(
        'dead_letter_id', p_letter.id, 'decision', p_decision, 'recovery_status', v_status, 'operator_disposition', v_disposition,
        'hold_reason', v_hold_reason, 'held_by_group', v_held_by_group, 'next_recovery_at', p_next_check, 'due_since', v_due_since);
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
    SELECT jsonb_agg(d.changes), array_agg(d.dead_letter_id) INTO v_changes, v_changed
      FROM deadletters_decide(p_letters, p_now, p_reschedule, p_is_saving => true) d WHERE d.changes IS NOT NULL;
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
