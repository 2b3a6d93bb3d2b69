-- Decide whether a letter may be sent now and, if not, why it waits and what ends the wait. Start reading at
-- deadletters_decide, which answers for one letter. The numbers of the overview and of groups do not call it:
-- groups/unfinished.sql derives them from the counters, so a new rule here may need its counterpart there.
--
-- The steps of deadletters_decide are the functions that follow it:
--
--     1. Read the letter.                4. Choose when the scheduler checks the letter next.
--     2. Compute its schedule.           5. Replace the decision if recovery is paused.
--     3. Choose the decision.            6. Explain the decision, or list the changes to save.
--
-- due_since records when a letter joined the gate of its policy's run. A letter that still waits MAX_WAIT (one day; see
-- lifecycle/rules.py) after that time is held. A letter is *manual* if no policy sends it on a schedule. Its
-- max_recoveries is then NULL.
--
-- The column next_recovery_at always says when the scheduler checks the letter next, and NULL means never. Step 4
-- computes the time, which has one of three meanings:
--
--     A. The due time. The letter waits for the end of its delay, or for its task's ETA. At that time, the scheduler
--        adds the letter to its policy's run.
--     B. The gate deadline, which is exactly due_since + MAX_WAIT. The letter is already due and has joined the gate,
--        so the run may send it at any moment. If the letter still waits at the deadline, the scheduler holds it.
--     C. A time to look again. The letter waits for something else:
--          - for an operator's or a deploy's run, which may skip it: in 10 minutes or more
--          - for the run that the scheduler has started for "Retry now": in 10 minutes (set by recovery/scheduler.py)
--          - for a warning to time out: at that timeout, or at the due time if that is later
--          - for its group to be created, or for a busy run: in 30 seconds (set by recovery/scheduler.py)
--
-- next_recovery_at is NULL while the letter waits for an operator, or for a worker that has its handler. Once there is
-- such a worker, recovery/missing_handlers.py sets it to the current time.
--
-- No column stores the meaning, so step 2 infers it. A time that equals due_since + MAX_WAIT is B, and the letter is
-- due. Any other time is read as A: "do not send before". That is harmless for C, where it only postpones a send until
-- the scheduler's next check.
--
-- For example, with a first delay of 5 minutes and an error that never clears:
--
--     Time       Event                               Decision     due_since   next_recovery_at
--     Mon 12:00  The message fails.                  'scheduled'  NULL        Mon 12:05 (A, the due time)
--     Mon 12:05  The letter is due, joins the gate.  'scheduled'  Mon 12:05   Tue 12:05 (B, the gate deadline)
--     Tue 12:05  The scheduler holds the letter.     'exhausted'  Mon 12:05   NULL
--
-- If the run sends the letter in between and it fails again, the letter starts another delay, but keeps its due_since.
--
-- The decision 'in_flight' means that the letter has a warning that its task may still run elsewhere (see
-- warnings.sql). It is unrelated to a run's items that are "in flight", which have been sent and have no outcome yet.
--
-- Only deadletters_apply_policies takes locks. ../__init__.py explains the placeholders and the planner workarounds.

-- The next four views have no rows, and only declare the row types of the steps' arguments. They stand in for CREATE
-- TYPE, which queues/setup/definitions.py does not install. Queries fill these types by position, so the order of the
-- columns matters.

-- A letter with its restriction, policy and pause. See deadletters_read_letter.
CREATE VIEW deadletters_step_letter AS
SELECT NULL::uuid AS id,
       -- Columns of DeadLetter (models/letters.py).
       NULL::text AS source_table,
       NULL::integer AS recovery_status,
       NULL::integer AS operator_disposition,
       NULL::uuid AS held_by_group,               -- The group whose hold has been copied to the letter.
       NULL::text AS stored_hold_reason,          -- The column hold_reason.
       NULL::timestamptz AS next_recovery_at,     -- When the scheduler checks the letter next.
       NULL::timestamptz AS due_since,            -- When the letter began to wait at a gate. MAX_WAIT counts from here.
       NULL::integer AS recovery_attempts,        -- How often policies have sent the letter since its last release.
       NULL::timestamptz AS last_recovery_at,
       NULL::timestamptz AS first_dead_lettered_at,
       -- Computed by deadletters_read_letter.
       NULL::timestamptz AS delay_starts_at,      -- The start of the policy's delay, normally the latest failure.
       NULL::boolean AS is_imported,
       NULL::boolean AS is_waiting,               -- The letter is open or held.
       NULL::boolean AS is_released_or_reopened,  -- By an operator, after both the latest failure and the latest send.
       NULL::boolean AS can_be_sent,              -- There is a queue to send the letter to.
       NULL::boolean AS has_stream,
       NULL::boolean AS has_build,                -- The build in which the message failed is known.
       NULL::boolean AS has_item,                 -- The letter has a RecoveryItem in some run.
       NULL::boolean AS has_outdated_group,       -- Its fingerprint is about to be replaced, so its group may change.
       NULL::boolean AS is_simulated,             -- The caller has passed p_policies.
       NULL::boolean AS is_policy_pending,        -- A changed policy has yet to reach every letter.
       -- From deadletters_get_restriction (restrictions.sql).
       NULL::text AS restriction,                 -- What blocks automatic recovery, whatever the policy says.
       NULL::text AS hold_reason,                 -- Why the system holds the letter, or NULL if it does not.
       NULL::integer AS own_disposition,          -- An operator's decision about this letter, ignoring a group's hold.
       NULL::uuid AS group_id,
       NULL::uuid AS holding_group,               -- The group whose hold applies, even if it has not been copied yet.
       NULL::boolean AS is_muted,
       -- From deadletters_evaluate_policy (policies.sql).
       NULL::bigint AS policy_id,
       NULL::boolean AS is_automatic,             -- A policy applies, and its mode is not manual.
       NULL::boolean AS awaits_handler,           -- The message had no handler, and is sent once a worker has one.
       NULL::integer AS max_recoveries,           -- NULL if the letter is manual.
       NULL::integer AS first_delay_seconds,
       NULL::boolean AS retries_after_deploy,     -- The deploy of a new build sends the letter once more.
       NULL::boolean AS awaits_error,             -- The policy is unknown until the error has been parsed.
       -- From deadletters_get_recovery_pause (pauses.sql).
       NULL::boolean AS is_paused,
       NULL::timestamptz AS resumed_at
 WHERE false;

-- The operator's or deploy's run that will send the letter. All columns are NULL if there is no such run. See
-- deadletters_get_waiting_run in letter_runs.sql.
CREATE VIEW deadletters_step_run AS
SELECT NULL::uuid AS run_id,
       NULL::timestamptz AS starts_at,
       NULL::boolean AS is_build_retry,           -- A deploy has started the run.
       NULL::boolean AS is_paused,
       NULL::boolean AS has_paused_itself,        -- The system has paused the run, rather than an operator.
       NULL::boolean AS is_duplicate              -- The letter waits for a newer identical call.
 WHERE false;

-- The policy's run for the letter's group and source, with its gate. If there have been several runs, this is the
-- latest. All columns are NULL if there is none. See deadletters_get_gate in letter_runs.sql.
CREATE VIEW deadletters_step_gate AS
SELECT NULL::uuid AS run_id,                      -- NULL if the run has ended.
       NULL::boolean AS is_paused,
       NULL::timestamptz AS interrupted_at,       -- When the run was last paused, or the recovery schedule disabled.
       NULL::timestamptz AS opened_at,            -- When a success last opened the gate.
       NULL::timestamptz AS next_canary_at,
       NULL::boolean AS has_letter,               -- The letter waits in the run.
       NULL::boolean AS is_duplicate              -- The letter waits for a newer identical call.
 WHERE false;

-- When, and how many more times, the letter's policy would send it. See deadletters_get_schedule.
CREATE VIEW deadletters_step_schedule AS
SELECT NULL::timestamptz AS due_at,               -- NULL if the policy would not send the letter.
       NULL::boolean AS is_due,
       NULL::integer AS sends_left,               -- NULL if the letter is manual.
       NULL::boolean AS is_out_of_time,           -- By its next send, the letter will have waited for MAX_WAIT.
       NULL::boolean AS is_unscheduled            -- The letter has no next_recovery_at, and is not about to get one.
 WHERE false;

-- Decides what happens to each letter next, without changing the letter.
--
-- p_letters: the ids of the letters.
-- p_reschedule: compute the end of the delay again, instead of trusting the letter's next_recovery_at.
-- p_policies: policies to simulate instead of the stored ones, or NULL. See policies.sql. A simulation does not wait
--     for a letter to be grouped.
-- p_is_enabled: the recovery schedule is enabled.
-- p_is_saving: return `changes`, which the caller will save, instead of `explanation`.
-- p_max_age_days: see deadletters_is_too_old. It affects only the explanation.
--
-- Returns one row for each letter that exists:
--     decision: a Decision (models/decisions.py), or NULL for a recovered or unconfirmed letter, which does not wait.
--     run_id, may_send: the run that will send the letter, if any, and whether it may do so when the letter's turn
--         comes.
--     next_recovery_at: the result of step 4.
--     explanation, changes: the results of steps 6a and 6b.
CREATE FUNCTION deadletters_decide(
    p_letters uuid[], p_now timestamptz, p_reschedule boolean DEFAULT false, p_policies jsonb DEFAULT NULL,
    p_is_enabled boolean DEFAULT true, p_is_saving boolean DEFAULT false, p_max_age_days integer DEFAULT NULL
) RETURNS TABLE (
    dead_letter_id uuid, decision text, may_send boolean, run_id uuid, next_recovery_at timestamptz, explanation jsonb, changes jsonb
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_letter deadletters_step_letter;
    v_run deadletters_step_run;
    v_gate deadletters_step_gate;
    v_schedule deadletters_step_schedule;
BEGIN
    FOR v_letter IN
        SELECT l.* FROM unnest(p_letters) AS requested(id)
         CROSS JOIN LATERAL deadletters_read_letter(requested.id, p_now, p_policies) l
    LOOP
        -- Most letters have never been in a run, so has_item saves the search for one.
        SELECT r.run_id, r.starts_at, r.is_build_retry, r.is_paused, r.has_paused_itself, r.is_duplicate INTO v_run
          FROM deadletters_get_waiting_run(v_letter.id, p_now) r
         WHERE v_letter.is_waiting AND v_letter.has_item;
        -- A manual letter, which has no max_recoveries, never joins a gate.
        SELECT g.run_id, g.is_paused, g.interrupted_at, g.opened_at, g.next_canary_at, g.has_letter, g.is_duplicate INTO v_gate
          FROM deadletters_get_gate(v_letter.group_id, v_letter.source_table, v_letter.id) g
         WHERE v_letter.is_waiting AND v_letter.max_recoveries IS NOT NULL;
        v_schedule := deadletters_get_schedule(v_letter, v_gate, p_now, p_reschedule, p_is_saving);

        dead_letter_id := v_letter.id;
        IF v_letter.is_waiting THEN
            -- Steps 3a to 3d. The first step that returns a decision wins.
            decision := coalesce(
                deadletters_decide_by_run(v_letter, v_run, p_is_enabled),
                deadletters_decide_by_restriction(v_letter),
                deadletters_decide_by_policy(v_letter, v_schedule, p_is_enabled),
                deadletters_decide_by_turn(v_letter, v_gate, v_schedule, p_is_enabled));
        ELSE
            decision := deadletters_decide_by_status(v_letter, p_now);
        END IF;
        -- An operator's or a deploy's run takes precedence over the policy's run.
        run_id := coalesce(v_run.run_id, CASE WHEN deadletters_depends_on_gate(decision, v_schedule.is_due) THEN v_gate.run_id END);
        -- Steps 4 to 6.
        next_recovery_at := deadletters_get_next_check(v_letter, v_run, v_gate, v_schedule, decision, p_now, p_policies);
        decision := coalesce(deadletters_decide_by_pause(v_letter, decision, next_recovery_at), decision);
        may_send := decision = 'in_run' OR (decision = 'scheduled' AND v_schedule.is_due);
        IF p_is_saving THEN
            changes := deadletters_get_changes(v_letter, v_schedule, decision, next_recovery_at);
        ELSE
            explanation := deadletters_explain(
                v_letter, v_run, v_gate, v_schedule, decision, p_is_scheduled => p_is_enabled AND next_recovery_at IS NOT NULL,
                p_max_age_days => p_max_age_days, p_now => p_now);
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;

-- Step 1: returns everything that the later steps need to know about a letter, or no row if the letter does not exist.
CREATE FUNCTION deadletters_read_letter(p_letter uuid, p_now timestamptz, p_policies jsonb)
RETURNS SETOF deadletters_step_letter LANGUAGE sql STABLE AS $$
    SELECT p_letter, l.source_table, l.recovery_status, l.operator_disposition, l.held_by_group, l.hold_reason,
           l.next_recovery_at, l.due_since, l.recovery_attempts, l.last_recovery_at, l.first_dead_lettered_at,
           l.delay_starts_at, l.is_imported, l.is_waiting, l.is_released_or_reopened, l.can_be_sent, l.has_stream,
           l.has_build, l.has_item, l.has_outdated_group, l.is_simulated, l.is_policy_pending,
           r.restriction, r.hold_reason, r.own_disposition, r.group_id, r.holding_group, r.is_muted,
           p.policy_id, p.is_automatic, p.awaits_handler, p.max_recoveries, p.first_delay_seconds, p.retries_after_deploy,
           p.awaits_error,
           pause.is_paused, pause.resumed_at
      FROM (SELECT l.source_table, l.recovery_status, l.operator_disposition, l.held_by_group, l.hold_reason,
                   l.next_recovery_at, l.due_since, l.recovery_attempts, l.last_recovery_at, l.first_dead_lettered_at,
                   deadletters_get_facts(l) AS facts,
                   -- The delay starts at the import at the earliest, so that an old backlog is not sent back at once.
                   -- A recovery that could not be delivered starts the delay again. The CASE recognises it as a
                   -- withdrawn recovery that still has its item, because cancelling a recovery clears current_item_id.
                   greatest(l.dead_lettered_at, (l.origin ->> 'imported_at')::timestamptz,
                            CASE WHEN l.last_event = 'withdraw' AND l.current_item_id IS NOT NULL THEN l.last_recovery_at END
                   ) AS delay_starts_at,
                   l.origin IS NOT NULL AS is_imported,
                   l.recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) AS is_waiting,
                   (l.decided_at > greatest(l.dead_lettered_at, l.last_recovery_at)) IS TRUE AS is_released_or_reopened,
                   -- An imported letter needs a destination. Any other must come from a built-in queue.
                   CASE WHEN l.origin IS NOT NULL THEN l.destination IS NOT NULL
                        ELSE l.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events') END AS can_be_sent,
                   l.stream_id IS NOT NULL AS has_stream,
                   l.generation NOT IN ('', 'unversioned') AS has_build,
                   -- OFFSET 0 keeps the planner from hashing all items instead of looking up those of this letter.
                   EXISTS (SELECT FROM deadletters_recovery_items i WHERE i.dead_letter_id = p_letter OFFSET 0) AS has_item,
                   deadletters_is_outdated(l.error_fingerprint_version, l.fingerprint_checked_at, l.error_text) AS has_outdated_group,
                   p_policies IS NOT NULL AS is_simulated,
                   -- An update job without a group applies a changed policy to all letters.
                   EXISTS (SELECT FROM deadletters_policy_update_jobs j WHERE j.group_id IS NULL) AS is_policy_pending
              FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1) l
     CROSS JOIN LATERAL deadletters_get_restriction(p_letter, p_now, p_policies) r
     CROSS JOIN LATERAL deadletters_evaluate_policy(l.facts, p_policies) p
     CROSS JOIN LATERAL deadletters_get_recovery_pause(l.source_table) pause
$$;

-- Returns the next_recovery_at of a letter that has joined a gate (meaning B at the top of this file).
CREATE FUNCTION deadletters_get_gate_deadline(p_due_since timestamptz) RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT p_due_since + {{max_wait}}
$$;

-- Returns true if a letter has joined a gate, or NULL if either argument is NULL. The letter has no flag for this, so
-- the function tests whether its next_recovery_at is exactly the gate deadline.
CREATE FUNCTION deadletters_has_joined_gate(p_next_recovery_at timestamptz, p_due_since timestamptz) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT p_next_recovery_at = deadletters_get_gate_deadline(p_due_since)
$$;

-- Step 2: returns when a letter's policy would send it, and how many sends and how much time the letter has left.
CREATE FUNCTION deadletters_get_schedule(
    p_letter deadletters_step_letter, p_gate deadletters_step_gate, p_now timestamptz, p_reschedule boolean,
    p_is_saving boolean
) RETURNS deadletters_step_schedule LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_is_manual boolean := p_letter.max_recoveries IS NULL;
    v_saved_check timestamptz := p_letter.next_recovery_at;
    v_doublings integer := p_letter.recovery_attempts;
    v_delay_ends_at timestamptz;
    v_first_delay_ends_at timestamptz;
    v_eta timestamptz;
    v_deadline timestamptz;
    v_is_paused boolean;
    v_will_get_time boolean;
    v_schedule deadletters_step_schedule;
BEGIN
    -- Each send doubles the delay, but a later success in the group, which opens the gate, ends this backoff.
    IF p_gate.opened_at > coalesce(p_letter.last_recovery_at, p_letter.delay_starts_at) THEN
        v_doublings := 0;
    END IF;

    -- The letter is due at the latest of three times. The first is the end of its delay.
    v_delay_ends_at := CASE
        WHEN v_is_manual THEN NULL
        -- No worker has the handler yet. recovery/missing_handlers.py saves a time once one does.
        WHEN p_letter.awaits_handler AND v_saved_check IS NULL THEN NULL
        -- The caller does not trust the saved time, or there is none.
        WHEN p_reschedule OR v_saved_check IS NULL
            THEN deadletters_get_due_at(p_letter.id, p_letter.delay_starts_at, p_letter.first_delay_seconds, v_doublings)
        -- Meaning B: the saved time is the gate deadline, so the delay has already ended. Use due_since as its end.
        WHEN deadletters_has_joined_gate(v_saved_check, p_letter.due_since) THEN p_letter.due_since
        -- Meaning A or C: the scheduler does not find the letter before the saved time, so the letter is not due until
        -- then.
        ELSE v_saved_check END;
    -- The second is the end of the first delay, if a policy has just changed. The saved time may be too early for that
    -- policy.
    IF p_letter.is_automatic AND p_letter.is_policy_pending THEN
        v_first_delay_ends_at := p_letter.delay_starts_at + p_letter.first_delay_seconds * interval '1 second';
    END IF;
    -- The third is the ETA of an imported task. Finding it can read the payload, so other letters skip this query.
    IF p_letter.is_automatic AND p_letter.is_imported THEN
        SELECT deadletters_get_eta(l.dead_letter_id, l.metadata, l.origin, l.envelope, p_now) INTO v_eta
          FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter.id;
    END IF;
    -- greatest() ignores NULL, so due_at is NULL only if all three times are.
    v_schedule.due_at := greatest(v_delay_ends_at, v_eta, v_first_delay_ends_at);
    v_schedule.is_due := v_schedule.due_at <= p_now;

    v_schedule.sends_left := p_letter.max_recoveries - least(p_letter.recovery_attempts, p_letter.max_recoveries);

    -- MAX_WAIT counts from due_since. It restarts when the policy's run is interrupted, and when a pause of recovery
    -- ends. It cannot run out while the run or recovery is paused.
    v_deadline := greatest(p_letter.due_since, p_gate.interrupted_at, p_letter.resumed_at) + {{max_wait}};
    v_is_paused := (p_gate.is_paused IS TRUE) OR p_letter.is_paused;
    v_schedule.is_out_of_time := p_letter.due_since IS NOT NULL AND NOT v_is_paused
        AND greatest(v_schedule.due_at, p_now) >= v_deadline;

    -- Another system can insert a letter without a time, and the scheduler never finds such a letter. Step 3c therefore
    -- calls it 'manual', unless it is about to get a time.
    v_will_get_time := p_is_saving      -- This call saves a time.
        OR p_reschedule                 -- The caller has asked for a new time.
        OR p_letter.is_policy_pending   -- The job that applies a changed policy will save a time.
        OR p_letter.is_simulated;       -- Saving the simulated policies would start that job.
    v_schedule.is_unscheduled := v_saved_check IS NULL AND NOT v_will_get_time;
    RETURN v_schedule;
END $$;

-- Step 3, for a letter that is neither open nor held: returns the decision that follows from its status.
CREATE FUNCTION deadletters_decide_by_status(p_letter deadletters_step_letter, p_now timestamptz)
RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE p_letter.recovery_status
        WHEN {{RecoveryStatus.RECOVERING}} THEN (SELECT p.decision FROM deadletters_get_progress(p_letter.id, p_now) p)
        WHEN {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up' END;
END $$;

-- Step 3a: returns the decision for a letter that an operator or a deploy has put into a run. A deploy's run also waits
-- while the recovery schedule is disabled, and for the earlier letters of a stream.
--
-- Steps 3a to 3c return NULL to leave the decision to the next step. Decision (models/decisions.py) describes the
-- values.
CREATE FUNCTION deadletters_decide_by_run(
    p_letter deadletters_step_letter, p_run deadletters_step_run, p_is_enabled boolean
) RETURNS text LANGUAGE plpgsql STABLE AS $$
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

-- Step 3b: returns the decision if an operator, a hold, a warning or a missing queue overrides the letter's policy.
CREATE FUNCTION deadletters_decide_by_restriction(p_letter deadletters_step_letter)
RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        -- An operator has given up or held the letter, or has held its group.
        WHEN p_letter.restriction IN ('given_up', 'held') THEN p_letter.restriction
        -- The system holds the letter. Each hold reason has its own decision.
        WHEN p_letter.hold_reason IS NOT NULL THEN {{hold_decisions}} ->> p_letter.hold_reason
        WHEN NOT p_letter.can_be_sent THEN 'unsupported'
        -- A warning makes the letter wait for a result, or for an operator.
        WHEN p_letter.restriction IN ('in_flight', 'has_warnings') THEN p_letter.restriction
        -- An operator has chosen "Retry now". The letter counts as 'in_run' before the scheduler has started its run.
        WHEN p_letter.own_disposition = {{Disposition.RETRY_NOW}} THEN 'in_run' END;
END $$;

-- Step 3c: returns the reason why no policy sends the letter, if there is one.
CREATE FUNCTION deadletters_decide_by_policy(
    p_letter deadletters_step_letter, p_schedule deadletters_step_schedule, p_is_enabled boolean
) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_is_manual boolean := p_letter.max_recoveries IS NULL;
    -- A letter with sends left lacks a due time only while it waits for a handler. See deadletters_get_schedule.
    v_lacks_handler boolean := p_schedule.due_at IS NULL AND p_schedule.sends_left > 0;
BEGIN
    RETURN CASE
        -- The policy is not known yet. Such a letter has no max_recoveries either, so this case precedes 'manual'.
        WHEN p_letter.awaits_error THEN 'awaits_group'
        WHEN v_is_manual THEN 'manual'
        -- The letter's task is linked to another task, which no policy recovers.
        WHEN p_letter.restriction = 'linked_task' THEN 'linked_task'
        WHEN v_lacks_handler THEN CASE WHEN p_is_enabled THEN 'awaits_handler' ELSE 'schedule_disabled' END
        -- The letter may yet move to a group that is held.
        WHEN (p_letter.restriction = 'awaits_group' OR p_letter.has_outdated_group) AND NOT p_letter.is_simulated THEN 'awaits_group'
        -- The letter has used up its sends, or MAX_WAIT.
        WHEN p_schedule.sends_left = 0 OR p_schedule.is_out_of_time THEN 'exhausted'
        -- A policy applies, but the scheduler will never find the letter.
        WHEN p_schedule.is_unscheduled THEN 'manual' END;
END $$;

-- Step 3d, for a letter that its policy will send: returns the obstacle that delays the send, or 'scheduled' if there
-- is none.
CREATE FUNCTION deadletters_decide_by_turn(
    p_letter deadletters_step_letter, p_gate deadletters_step_gate, p_schedule deadletters_step_schedule, p_is_enabled boolean
) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE
        WHEN p_gate.is_paused THEN 'run_paused'
        -- A policy's run belongs to a group, so a letter without a group cannot join one.
        WHEN p_schedule.is_due AND p_letter.group_id IS NULL AND NOT p_letter.is_simulated THEN 'awaits_group'
        WHEN NOT p_is_enabled THEN 'schedule_disabled'
        WHEN p_letter.has_stream AND deadletters_get_earlier_letter(p_letter.id) IS NOT NULL THEN 'stream_blocked'
        -- The policy's run sends a newer identical call instead.
        WHEN p_schedule.is_due AND p_gate.is_duplicate THEN 'duplicate'
        ELSE 'scheduled' END;
END $$;

-- Returns true if a letter with this decision waits for its policy's run, whether or not it has joined the gate yet.
-- _SENT_BY_GATE in lifecycle/decisions.py lists the same four decisions.
CREATE FUNCTION deadletters_depends_on_gate(p_decision text, p_is_due boolean) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT p_decision IN ('stream_blocked', 'duplicate', 'run_paused') OR (p_decision = 'scheduled' AND p_is_due)
$$;

-- Step 4: returns the new next_recovery_at, which is when the scheduler checks the letter next, or NULL for never. The
-- first case that applies wins. A, B and C are the three meanings that the top of this file describes.
CREATE FUNCTION deadletters_get_next_check(
    p_letter deadletters_step_letter, p_run deadletters_step_run, p_gate deadletters_step_gate,
    p_schedule deadletters_step_schedule, p_decision text, p_now timestamptz, p_policies jsonb
) RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_due_at timestamptz := p_schedule.due_at;
    v_saved_check timestamptz := p_letter.next_recovery_at;
    v_has_sends_left boolean := p_schedule.sends_left > 0;
    v_is_held_or_given_up boolean := p_letter.restriction IN ('given_up', 'held') OR p_letter.hold_reason IS NOT NULL;
    -- An operator has chosen "Retry now", and the scheduler has yet to start the run.
    v_is_requested boolean := p_decision = 'in_run' AND p_run.run_id IS NULL;
    v_check_at timestamptz;
BEGIN
    v_check_at := CASE
        -- Never: the scheduler checks only open letters.
        WHEN NOT p_letter.is_waiting OR v_is_held_or_given_up THEN NULL

        -- At the saved time, or else now: the scheduler has to find the letter in order to start its run.
        WHEN v_is_requested THEN coalesce(v_saved_check, p_now)

        -- At the first known time: the letter needs another check once it is grouped and its error is parsed. A letter
        -- that awaits a handler must not get a time here, because step 2 would conclude that the handler exists.
        WHEN p_decision = 'awaits_group' AND NOT p_letter.awaits_handler THEN coalesce(v_due_at, v_saved_check, p_now)

        -- Never: the letter has no due time, because it is manual or awaits a handler. "Retry now" overrides this case.
        WHEN v_due_at IS NULL AND p_letter.own_disposition <> {{Disposition.RETRY_NOW}} THEN NULL

        -- C: the letter is in an operator's or a deploy's run. That run does not report skipping the letter, so the
        -- scheduler looks again in 10 minutes, or when the policy would send the letter if that is later.
        WHEN p_run.run_id IS NOT NULL
            THEN greatest(p_now + interval '10 minutes', CASE WHEN v_has_sends_left THEN v_due_at END)

        -- C: after the letter's warnings have timed out, if its policy may then send it.
        WHEN p_decision = 'in_flight' AND v_has_sends_left AND v_due_at IS NOT NULL
            THEN deadletters_get_time_after_warnings(p_letter.id, v_due_at, p_now, p_policies)

        -- B: the letter has joined the gate, so the scheduler only has to enforce MAX_WAIT. There is no deadline if an
        -- operator's hold, for example, has cleared due_since. The letter is then checked at once, and joins again.
        WHEN p_gate.has_letter AND p_schedule.is_due AND deadletters_depends_on_gate(p_decision, p_schedule.is_due)
            THEN coalesce(deadletters_get_gate_deadline(p_letter.due_since), v_due_at)

        -- A: at the due time, when the letter can join the gate.
        WHEN p_decision IN ('scheduled', 'stream_blocked', 'duplicate', 'run_paused', 'awaits_group') THEN v_due_at

        -- Never, for any other decision, such as 'exhausted'.
        ELSE NULL END;

    -- Cap the time, because a constraint rejects times after this date. Without the cap, one letter with a bad
    -- timestamp would make every scan of the scheduler fail.
    RETURN CASE WHEN v_check_at IS NOT NULL THEN least(v_check_at, '9998-12-31 00:00+00') END;
END $$;

-- Returns when a letter is due once its warnings of the class 'wait' have timed out, or NULL if it then needs an
-- operator.
CREATE FUNCTION deadletters_get_time_after_warnings(p_letter uuid, p_due_at timestamptz, p_now timestamptz, p_policies jsonb)
RETURNS timestamptz LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_ends_at timestamptz := (SELECT max(w.waits_until) FROM deadletters_get_warnings(p_letter, p_now) w);
BEGIN
    -- Look up the restriction that the letter will have at v_ends_at. If it is a warning or a linked task, the query
    -- finds no row, and the result is NULL.
    RETURN (SELECT greatest(v_ends_at, p_due_at) FROM deadletters_get_restriction(p_letter, v_ends_at, p_policies) later
             WHERE (later.restriction IN ('in_flight', 'has_warnings', 'linked_task')) IS NOT TRUE);
END $$;

-- Step 5: returns 'recovery_paused' if recovery is paused and the letter would otherwise be sent with no further action
-- by an operator. Returns NULL for any other letter. The letter keeps its run and its next_recovery_at, so it continues
-- after the pause.
CREATE FUNCTION deadletters_decide_by_pause(p_letter deadletters_step_letter, p_decision text, p_next_check timestamptz)
RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN CASE WHEN p_letter.is_paused AND NOT p_letter.is_simulated AND (
                     p_decision IN ('scheduled', 'in_run', 'stream_blocked', 'duplicate')
                     -- A policy would send the letter once its warning has timed out.
                     OR (p_decision = 'in_flight' AND p_next_check IS NOT NULL)) THEN 'recovery_paused' END;
END $$;

-- Step 6a, when reading: returns a JSON object that explains the decision. LetterDecision (lifecycle/decisions.py)
-- describes all keys. Three are computed here:
--     kind: who ends the wait, such as 'automatic' or 'needs_person' (an operator). See DecisionKind.
--     waits_until: when the wait ends, if that is known.
--     deploy_retry: 'on' if the next deploy sends the letter, and otherwise the reason why it does not.
--
-- p_is_scheduled: the recovery schedule is enabled, and the scheduler will check the letter.
CREATE FUNCTION deadletters_explain(
    p_letter deadletters_step_letter, p_run deadletters_step_run, p_gate deadletters_step_gate,
    p_schedule deadletters_step_schedule, p_decision text, p_is_scheduled boolean, p_max_age_days integer, p_now timestamptz
) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    -- Each decision has a fixed kind, which the ELSE looks up. The other branches are the exceptions.
    v_kind text := CASE
        -- A policy sends the letter after the warning has timed out.
        WHEN p_decision = 'in_flight' AND p_is_scheduled THEN 'automatic'
        WHEN p_decision = 'stream_blocked' AND deadletters_waits_for_decision(p_letter.id, p_now) THEN 'needs_person'
        -- The system has paused the run, so an operator must look at it.
        WHEN p_decision = 'run_paused' AND p_run.has_paused_itself THEN 'needs_person'
        -- A deploy's run cannot send the letter during the pause, and no policy is going to. The letter still needs
        -- attention, as it did before the deploy.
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
        -- A muted letter does not ask for attention.
        'kind', CASE WHEN v_kind = 'needs_person' AND p_letter.is_muted THEN 'set_aside' ELSE v_kind END,
        'waits_until', v_waits_until, 'deploy_retry', v_deploy_retry, 'hold_reason', p_letter.hold_reason,
        'policy_id', p_letter.policy_id, 'max_recoveries', p_letter.max_recoveries, 'sends_left', p_schedule.sends_left,
        'due_since', p_letter.due_since);
END $$;

-- Step 6b, when saving: returns the values that a letter's columns should have, or NULL if they have them already.
-- For example, an open letter changes as follows. "-" means that the column keeps its value.
--
--     Decision                recovery_status     operator_disposition  held_by_group  hold_reason  due_since
--     'scheduled'             -                   -                     -              -            -
--     'manual'                -                   -                     -              -            NULL
--     'held', by its group    HELD                HOLD_INDEFINITELY     the group      -            NULL
--     'exhausted'             HELD                -                     -              'exhausted'  -
--     'given_up'              PERMANENTLY_FAILED  -                     -              -            NULL
--
-- next_recovery_at always becomes p_next_check, the result of step 4.
CREATE FUNCTION deadletters_get_changes(
    p_letter deadletters_step_letter, p_schedule deadletters_step_schedule, p_decision text, p_next_check timestamptz
) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_held_by_group uuid;
    v_disposition integer := p_letter.own_disposition;
    v_hold_reason text := p_letter.stored_hold_reason;
    v_due_since timestamptz := p_letter.due_since;
    v_is_exhausted boolean;
    v_status integer;
BEGIN
    -- 1. Copy the group's hold to an open, held or recovering letter, or update an existing copy. If no group's
    --    hold applies, holding_group is NULL. The copy is then removed, and the letter gets its own disposition back.
    IF p_letter.is_waiting OR p_letter.recovery_status = {{RecoveryStatus.RECOVERING}} OR p_letter.held_by_group IS NOT NULL THEN
        v_held_by_group := p_letter.holding_group;
    END IF;
    IF v_held_by_group IS NOT NULL THEN
        v_disposition := {{Disposition.HOLD_INDEFINITELY}};
    END IF;

    -- 2. Choose the hold reason. The system holds a letter that is out of time. It also holds one with no sends
    --    left, except after an operator has just released or reopened it. A new hold would undo that action.
    v_is_exhausted := p_decision = 'exhausted' AND (p_schedule.is_out_of_time OR NOT p_letter.is_released_or_reopened);
    IF p_letter.hold_reason IS NOT NULL THEN  -- The system already holds the letter.
        v_hold_reason := p_letter.hold_reason;
    ELSIF v_is_exhausted THEN
        v_hold_reason := 'exhausted';
    END IF;

    -- 3. Choose the status. Only that of an open or held letter can change.
    v_status := CASE
        WHEN NOT p_letter.is_waiting THEN p_letter.recovery_status
        WHEN p_decision = 'given_up' THEN {{RecoveryStatus.PERMANENTLY_FAILED}}
        WHEN p_letter.restriction = 'held' THEN {{RecoveryStatus.HELD}}  -- By an operator.
        WHEN p_letter.hold_reason IS NOT NULL OR v_is_exhausted THEN {{RecoveryStatus.HELD}}  -- By the system.
        ELSE {{RecoveryStatus.PENDING}} END;

    -- 4. These decisions leave the letter to an operator. MAX_WAIT starts again if automation takes it over later.
    IF p_decision IN ('manual', 'held', 'given_up', 'linked_task', 'has_warnings') THEN
        v_due_since := NULL;
    END IF;

    IF (v_status, v_disposition, v_hold_reason, v_held_by_group, p_next_check, v_due_since) IS NOT DISTINCT FROM (
        p_letter.recovery_status, p_letter.operator_disposition, p_letter.stored_hold_reason, p_letter.held_by_group,
        p_letter.next_recovery_at, p_letter.due_since) THEN
        RETURN NULL;
    END IF;
    RETURN jsonb_build_object(
        'dead_letter_id', p_letter.id, 'decision', p_decision, 'recovery_status', v_status, 'operator_disposition', v_disposition,
        'hold_reason', v_hold_reason, 'held_by_group', v_held_by_group, 'next_recovery_at', p_next_check, 'due_since', v_due_since);
END $$;

-- Calls deadletters_decide for p_letters, and saves the changes on the letters. A letter that an operator has given up
-- no longer blocks its stream.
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
               -- Add 1 only if one of these three columns changes. A new time alone must not make a page or a run's
               -- selection stale.
               row_version = l.row_version + ((l.recovery_status, l.operator_disposition, l.held_by_group)
                   IS DISTINCT FROM (d.recovery_status, d.operator_disposition, d.held_by_group))::integer
          FROM jsonb_to_recordset(v_changes) AS d(
               dead_letter_id uuid, decision text, recovery_status integer, operator_disposition integer,
               held_by_group uuid, hold_reason text, next_recovery_at timestamptz, due_since timestamptz)
         WHERE l.dead_letter_id = ANY (v_changed) AND l.dead_letter_id = d.dead_letter_id
        RETURNING d.decision, concat_ws(':', l.source_table, l.perspective_name) AS queue, l.stream_id,
                  l.dead_letter_id AS held_by
    )
    -- Unblock the streams of the given-up letters. `held_by` names the letter that blocks a stream.
    SELECT jsonb_agg(c) INTO v_blocks FROM changed c WHERE c.decision = 'given_up' AND c.stream_id IS NOT NULL;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks, p_now);
    END IF;
END $$;
