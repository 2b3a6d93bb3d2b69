-- The rules of automatic recovery. Every way of creating or reopening a letter, the scheduler, changes to policies and
-- groups, and the pages that explain them all use these functions.
--
-- "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.

-- Returns whether a group's mute applies at p_now to each of p_sources. The first three arguments are the group's
-- muted_until, muted_until_generation and muted_sources. recovery/builds.py ends a mute whose build is deployed.
CREATE FUNCTION deadletters_is_muted(
    p_until timestamptz, p_until_build text, p_muted_sources text[], p_sources text[], p_now timestamptz
) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_until > p_now OR p_until_build <> '') IS TRUE AND (p_muted_sources IS NULL OR p_sources <@ p_muted_sources)
$$;

-- Returns the stored policies, or those of a simulation, which are a JSON array.
CREATE FUNCTION deadletters_get_policies(p_policies jsonb) RETURNS SETOF deadletters_recovery_policies
LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_recovery_policies WHERE p_policies IS NULL
    UNION ALL
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_recovery_policies, p_policies) WHERE p_policies IS NOT NULL
$$;

-- Returns the names of a letter's linked tasks that no policy would recover, had they failed as the letter did. The
-- name '*' could be any task, so no type may have a manual policy. See connectors/celery/task_messages.py. Takes no locks.
--
-- A linked task has raised no error, so a policy that selects one counts only if it declares the task safe to repeat.
CREATE FUNCTION deadletters_get_manual_links(p_letter uuid, p_policies jsonb DEFAULT NULL) RETURNS text[]
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT link ->> 0
          FROM wh_dead_letters l, jsonb_array_elements(l.origin -> 'linked_tasks') link,
               LATERAL (SELECT link ->> 0
                        UNION ALL
                        SELECT p.message_type FROM deadletters_get_policies(p_policies) p WHERE link ->> 0 = '*') t(name)
         WHERE l.dead_letter_id = p_letter AND NOT EXISTS (
               SELECT FROM deadletters_evaluate_policy(
                      NULL, l.source_table, t.name, l.cause, l.failure_reason, NULL, '', '', 0, NULL, p_policies) p
                WHERE p.max_recoveries > 0)
           AND NOT EXISTS (
               SELECT FROM deadletters_get_policies(p_policies) p
                WHERE p.is_safe_to_repeat AND p.max_recoveries > 0 AND p.message_type = t.name
                  AND deadletters_matches_source(l.source_table, p.source))
         ORDER BY 1);
END $$;

-- Returns what blocks the automatic recovery of a letter, apart from its policy. A group's hold counts at once, before
-- it has been copied to the letter. No row if the letter does not exist. Takes no locks.
--
-- restriction: the first Decision (lifecycle/rules.py) that applies, or NULL. "Retry now" overrides all but holds, warnings
--     and the limit of repeats. 'exhausted' comes last, because it is the only one that a build retry overrides.
-- hold_reason: that of a held letter. It is 'inspect' if another system has held the letter without a reason.
-- own_disposition: the letter's disposition, unless that is a hold copied from a group.
-- holding_group: the group whose hold applies.
-- muted_until: the end of the letter's mute or its group's, whichever is later.
CREATE FUNCTION deadletters_get_restriction(p_letter uuid, p_now timestamptz, p_policies jsonb DEFAULT NULL)
RETURNS TABLE (restriction text, hold_reason text, own_disposition integer, holding_group uuid, muted_until timestamptz)
LANGUAGE sql STABLE AS $$
    SELECT CASE
           WHEN own.disposition = {{Disposition.MARK_PERMANENTLY_FAILED}} THEN 'given_up'
           WHEN own.disposition = {{Disposition.HOLD_INDEFINITELY}} THEN 'held'
           WHEN holder.group_id IS NOT NULL THEN 'group_held'
           WHEN hold.reason <> 'exhausted' THEN hold.reason
           WHEN warned.restriction IS NOT NULL THEN warned.restriction
           WHEN l.repeat_count >= {{max_repeats}} THEN 'no_retries_left'
           WHEN own.disposition = {{Disposition.RETRY_NOW}} THEN hold.reason
           WHEN l.origin ? 'linked_tasks'
                AND cardinality(deadletters_get_manual_links(l.dead_letter_id, p_policies)) > 0 THEN 'linked_task'
           WHEN coalesce(l.muted_until_generation, g.muted_until_generation, g.fixed_in) IS NOT NULL AND EXISTS (
                SELECT FROM (VALUES (l.muted_until_generation), (g.muted_until_generation), (g.fixed_in)) AS a(build)
                 WHERE a.build <> '' AND NOT deadletters_has_deployed(l.source_table, a.build))
               THEN 'awaits_build'
           WHEN greatest(l.muted_until, g.muted_until) > p_now THEN 'muted'
           -- A new fingerprint may yet inherit a hold, or the triage of an upgraded group. See triage/groups/refingerprint.py.
           WHEN l.error_fingerprint_version > 2
                AND (EXISTS (SELECT FROM deadletters_failure_groups h
                              WHERE h.operator_disposition = {{Disposition.HOLD_INDEFINITELY}})
                     OR EXISTS (SELECT FROM deadletters_failure_groups u WHERE u.upgraded_at IS NOT NULL))
                AND (SELECT f.site FROM deadletters_group_fingerprints f
                      WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) IS NULL
               THEN 'awaits_group'
           ELSE hold.reason
           END,
           hold.reason, own.disposition, holder.group_id, greatest(l.muted_until, g.muted_until)
      FROM wh_dead_letters l
     CROSS JOIN LATERAL (
           SELECT CASE WHEN l.recovery_status <> {{RecoveryStatus.HELD}} THEN NULL
                       WHEN l.hold_reason = ANY ({{hold_reasons}}) THEN l.hold_reason
                       WHEN l.operator_disposition <> {{Disposition.HOLD_INDEFINITELY}} THEN 'inspect' END AS reason) hold
     CROSS JOIN LATERAL (
           SELECT CASE WHEN deadletters_may_have_warnings(l)
                       THEN deadletters_get_warning_restriction(
                            l.dead_letter_id, p_now,
                            l.warnings IS NOT NULL AND deadletters_is_safe_to_repeat(l.dead_letter_id, p_policies))
                  END AS restriction) warned
      LEFT JOIN LATERAL (
           SELECT g.group_id,
                  CASE WHEN covers.hold THEN g.held_at END AS held_at,
                  CASE WHEN covers.mute THEN g.muted_until END AS muted_until,
                  CASE WHEN covers.mute THEN g.muted_until_generation END AS muted_until_generation,
                  CASE WHEN covers.fix AND g.state = 'fixed' THEN g.fixed_in_generation END AS fixed_in
             FROM deadletters_failure_groups g
            -- The decision of a user with limited permissions covers only the letters of their sources.
            CROSS JOIN LATERAL (
                  SELECT (l.source_table = ANY (g.held_sources)) IS NOT FALSE AS hold,
                         deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                              ARRAY[l.source_table], p_now) AS mute,
                         (l.source_table = ANY (g.fixed_sources)) IS NOT FALSE AS fix) covers
            WHERE g.group_id = (SELECT f.group_id FROM deadletters_group_fingerprints f
                                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version)
            LIMIT 1) g ON true
     CROSS JOIN LATERAL (
           SELECT CASE WHEN l.held_by_group IS NOT NULL AND l.operator_disposition = {{Disposition.HOLD_INDEFINITELY}}
                       THEN {{Disposition.NONE}} ELSE l.operator_disposition END AS disposition) own
     CROSS JOIN LATERAL (
           SELECT CASE
                  WHEN own.disposition <> {{Disposition.NONE}} THEN NULL
                  -- A copied hold stays with the letter if it fails with another error.
                  WHEN l.held_by_group IS NOT NULL AND (
                       SELECT h.held_at FROM deadletters_failure_groups h WHERE h.group_id = l.held_by_group) IS NOT NULL
                      THEN l.held_by_group
                  -- Releasing a single letter overrides its group's hold until the letter fails again. Reopening
                  -- also sets decided_at, but copies the hold, so that the case above applies.
                  WHEN l.decided_at >= greatest(g.held_at, l.dead_lettered_at) THEN NULL
                  WHEN g.held_at IS NOT NULL THEN g.group_id
                  END AS group_id) holder
     WHERE l.dead_letter_id = p_letter
     LIMIT 1
$$;

-- Returns true if a message type matches a policy's pattern, in which only * is special. '' matches every type.
CREATE FUNCTION deadletters_matches_type(p_type text, p_pattern text) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_pattern = '' OR starts_with(p_type, split_part(p_pattern, '*', 1))  -- Rejects most patterns cheaply.
           AND p_type LIKE replace(replace(replace(replace(p_pattern, '\', '\\'), '%', '\%'), '_', '\_'), '*', '%')
$$;

-- Returns true if a letter's source is the one that a policy names. '' matches every source. A message that was
-- rejected on receipt belongs to the inbox.
CREATE FUNCTION deadletters_matches_source(p_source text, p_policy_source text) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_policy_source = '' OR p_policy_source = CASE p_source WHEN 'broker' THEN 'wh_inbox' ELSE p_source END
$$;

-- Returns the end of a cooldown, which is scaled to 50-100% by the random end of the letter's id. Every call therefore
-- computes the same time.
CREATE FUNCTION deadletters_get_due_at(p_letter uuid, p_failed_at timestamptz, p_cooldown_seconds float8)
RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT p_failed_at + p_cooldown_seconds
           * (0.5 + ('x' || right(p_letter::text, 8))::bit(32)::bigint / 2::float8 ^ 33) * interval '1 second'
$$;

-- Returns a letter's policy and what that policy alone asks for, or no row if no policy matches. Takes no locks.
--
-- Of the matching policies, the most specific applies: by message type, then source, error class, error code, cause and
-- reason. An automatic policy overrides a manual one only from within its source, pattern and error, so that "shop.*"
-- does not opt in what "*.charge" or "CardDeclined" has opted out. A missing cause is inferred from the reason.
--
-- If the task's worker was lost, a policy that declares the task safe to repeat matches whatever error and reason it
-- selects. It gives way to a manual policy that selects that error or reason, or the exact task. Any other
-- automatic policy overrides a manual one for that reason only if it names the reason too.
--
-- The cooldown doubles with each of the p_attempts earlier recoveries, up to one day. A policy that waits for a canary
-- has probes instead of a cooldown.
--
-- p_policies: rows to use instead of those in deadletters_recovery_policies, as a JSON array.
-- p_class, p_code: '' if the error has none, and NULL if it has not been parsed.
-- awaits_error: the choice depends on an unparsed error. The letter then has no policy, and counts as opted out.
-- is_opted_out: the policy is manual, and names a source, a message type or an error.
-- max_recoveries: NULL if the policy is manual.
-- cooldown_seconds, due_at: the cooldown and its end, or NULL if the policy is manual or the recoveries are exhausted.
CREATE FUNCTION deadletters_evaluate_policy(
    p_letter uuid, p_source text, p_type text, p_cause text, p_reason integer, p_source_reason text, p_class text,
    p_code text, p_attempts integer, p_failed_at timestamptz, p_policies jsonb DEFAULT NULL
) RETURNS TABLE (
    policy_id bigint, is_automatic boolean, is_opted_out boolean, max_recoveries integer, exhausted_action text,
    cooldown_seconds float8, due_at timestamptz, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    WITH matches AS MATERIALIZED (
        SELECT * FROM (
               SELECT p.*,
                      p.error_class IN ('', p_class) AND p.error_code IN ('', p_code)
                          AND (p.failure_reason = p_reason OR p.failure_reason IS NULL) IS TRUE AS selects_failure,
                      (p_source_reason IN ({{lost_worker_reasons}})) IS TRUE AS is_lost
                 FROM deadletters_get_policies(p_policies) p) p
         WHERE p.cause IN ('', coalesce(nullif(p_cause, ''), CASE p_reason WHEN {{FailureReason.LEASE_EXPIRED}}
                                                             THEN 'worker_lost' ELSE 'attempts_exhausted' END))
           AND (p.selects_failure IS NOT FALSE OR p.is_safe_to_repeat AND p.is_lost)
           AND deadletters_matches_source(p_source, p.source) AND deadletters_matches_type(p_type, p.message_type)
    )
    SELECT NULL::bigint, false, true, NULL::integer, NULL::text, NULL::float8, NULL::timestamptz, true
     WHERE EXISTS (SELECT FROM matches WHERE selects_failure IS NULL)
    UNION ALL
    SELECT p.id, p.is_automatic, NOT p.is_automatic AND concat(p.source, p.message_type, p.error_class, p.error_code) <> '',
           CASE WHEN p.is_automatic THEN p.max_recoveries END, p.exhausted_action,
           cooldown.seconds, deadletters_get_due_at(p_letter, p_failed_at, cooldown.seconds), false
      FROM (SELECT * FROM matches p
             WHERE NOT EXISTS (SELECT FROM matches WHERE selects_failure IS NULL) AND (NOT p.is_automatic OR NOT EXISTS (
                   -- A pattern lies within another if, read as a type, it matches the other.
                   SELECT FROM matches manual
                    WHERE NOT manual.is_automatic AND NOT (
                          deadletters_matches_source(p.source, manual.source)
                          AND deadletters_matches_type(p.message_type, manual.message_type)
                          AND CASE WHEN p.selects_failure
                                   THEN manual.error_class IN ('', p.error_class) AND manual.error_code IN ('', p.error_code)
                                        AND (NOT p.is_lost OR manual.failure_reason IS NULL OR p.failure_reason IS NOT NULL)
                                   ELSE concat(manual.error_class, manual.error_code, manual.failure_reason) = ''
                                        AND manual.message_type <> p_type END)))
             ORDER BY length(replace(p.message_type, '*', '')) DESC, p.message_type <> p_type, p.source = '',
                      p.error_class = '' OR NOT p.selects_failure, p.error_code = '' OR NOT p.selects_failure, p.cause = '',
                      p.failure_reason IS NULL OR NOT p.selects_failure, p.is_automatic,
                      NOT p.is_safe_to_repeat, NOT p.selects_failure, p.id
             LIMIT 1) p
     CROSS JOIN LATERAL (
           SELECT CASE WHEN NOT p.is_automatic OR p_attempts >= p.max_recoveries THEN NULL
                       WHEN p.waits_for_canary THEN 0
                       ELSE least(p.cooldown_seconds * 2::float8 ^ least(p_attempts, 60), 86400)
                  END AS seconds) cooldown
$$;

-- Calls deadletters_evaluate_policy for a letter, without regard to its earlier recoveries. Takes no locks.
CREATE FUNCTION deadletters_get_policy(p_letter wh_dead_letters, p_policies jsonb DEFAULT NULL)
RETURNS TABLE (policy_id bigint, is_automatic boolean, is_opted_out boolean, max_recoveries integer, awaits_error boolean)
LANGUAGE sql STABLE AS $$
    SELECT p.policy_id, p.is_automatic, p.is_opted_out, p.max_recoveries, p.awaits_error
      FROM deadletters_evaluate_policy(
           NULL, p_letter.source_table, p_letter.message_type, p_letter.cause, p_letter.failure_reason,
           p_letter.source_reason, p_letter.error_class, p_letter.error_code, 0, NULL, p_policies) p
$$;

-- Returns {letter id: due_at} for the new letters of a batch, evaluating the policies once for each kind of failure.
-- With these times in place, deadletters_apply_policies does not have to write most letters a second time.
--
-- p_letters: array of {dead_letter_id, is_new, message_type, cause, failure_reason, source_reason, error_class, error_code}.
-- p_cause: the cause of all the letters, instead of their own. Takes no locks.
CREATE FUNCTION deadletters_get_first_due_times(p_source text, p_letters jsonb, p_now timestamptz, p_cause text DEFAULT NULL)
RETURNS jsonb LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (
        SELECT jsonb_object_agg(letter.id, deadletters_get_due_at(letter.id, p_now, p.cooldown_seconds))
          FROM (SELECT l.message_type, l.cause, l.failure_reason, l.source_reason, l.error_class, l.error_code,
                       array_agg(l.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_letters) AS l(
                       dead_letter_id uuid, is_new boolean, message_type text, cause text, failure_reason integer,
                       source_reason text, error_class text, error_code text)
                 WHERE l.is_new GROUP BY 1, 2, 3, 4, 5, 6) kind
         CROSS JOIN LATERAL (
               SELECT p.cooldown_seconds FROM deadletters_evaluate_policy(
                      NULL, p_source, kind.message_type, coalesce(p_cause, kind.cause), kind.failure_reason,
                      kind.source_reason, kind.error_class, kind.error_code, 0, NULL) p
                WHERE p.cooldown_seconds IS NOT NULL LIMIT 1) p
         CROSS JOIN LATERAL unnest(kind.ids) AS letter(id));
END $$;

-- Returns true if the policies let a letter be sent without an operator: its policy is automatic, or it had no handler
-- and has not been opted out. Cooldowns, limits and deadletters_get_restriction are not checked. Takes no locks.
--
-- p_needs_recoveries: a policy that allows no recoveries at all does not count.
CREATE FUNCTION deadletters_is_automatic(p_letter uuid, p_needs_recoveries boolean DEFAULT false)
RETURNS boolean LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l
          LEFT JOIN LATERAL deadletters_get_policy(l) p ON true
         WHERE l.dead_letter_id = p_letter
           AND (p.is_automatic AND (p.max_recoveries > 0 OR NOT p_needs_recoveries)
                OR l.cause = 'no_handler' AND p.is_opted_out IS NOT TRUE));
END $$;

-- Returns true if an item has been sent by an unfinished run that waits for its canary, unless the run has set it
-- aside or, outside a probe, it has failed with another error. Takes no locks.
CREATE FUNCTION deadletters_may_be_resent(p_item uuid) RETURNS boolean LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                    WHERE i.item_id = p_item AND i.state <> 'skipped' AND i.reason <> 'kept_failing'
                      AND (i.is_probe OR i.state <> 'failed_differently')
                      AND r.wait_ends_at IS NOT NULL AND r.finished_at IS NULL);
END $$;

-- Decides what happens to each letter next, without changing it. Operators' decisions come before the policy.
--
-- p_reschedule: compute the end of the cooldown again, instead of trusting the letter's next_recovery_at.
-- p_policies: for a simulation; see deadletters_evaluate_policy. A simulation does not wait for a letter's group.
--
-- decision: a Decision (lifecycle/rules.py). waits_until: when that wait ends by itself, if that is known.
-- policy_id: the letter's policy, even if that is manual.
-- max_recoveries, is_exhausted: the limit of an automatic policy, and whether the letter has reached it.
-- recovery_status, hold_reason, operator_disposition, held_by_group, next_recovery_at: the values that the letter should have.
-- is_changed: the letter has other values. Takes no locks.
CREATE FUNCTION deadletters_decide(
    p_letters uuid[], p_now timestamptz, p_reschedule boolean DEFAULT false, p_policies jsonb DEFAULT NULL
) RETURNS TABLE (
    dead_letter_id uuid, decision text, policy_id bigint, max_recoveries integer, is_exhausted boolean,
    recovery_status integer, operator_disposition integer, held_by_group uuid, next_recovery_at timestamptz,
    hold_reason text, waits_until timestamptz, is_changed boolean
) LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    l record;
BEGIN
    FOR l IN
        SELECT d.dead_letter_id, d.recovery_status, d.operator_disposition, d.held_by_group, d.next_recovery_at, r.*, p.*,
               d.cause, d.last_event, d.current_item_id, d.recovery_attempts, d.hold_reason AS stored_hold_reason,
               d.decided_at > d.dead_lettered_at AS is_released_or_reopened,
               deadletters_get_next_repeat_at(d.repeat_count, d.last_recovery_at) AS next_repeat_at,
               deadletters_is_outdated(d.error_fingerprint_version, d.fingerprint_checked_at, d.error_text)
                   OR r.restriction = 'awaits_group' AS awaits_group,
               CASE WHEN d.origin IS NOT NULL THEN d.destination IS NOT NULL
                    ELSE d.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events') END AS can_be_sent
          FROM unnest(p_letters) AS requested(id)
         CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = requested.id LIMIT 1) d
         CROSS JOIN LATERAL deadletters_get_restriction(d.dead_letter_id, p_now, p_policies) r
          LEFT JOIN LATERAL deadletters_evaluate_policy(
               d.dead_letter_id, d.source_table, d.message_type, d.cause, d.failure_reason, d.source_reason,
               d.error_class, d.error_code, d.recovery_attempts,
               -- The cooldown starts with the import, so that an old backlog is not sent back at once.
               greatest(d.dead_lettered_at, (d.origin ->> 'imported_at')::timestamptz,
                        CASE d.last_event WHEN 'withdraw' THEN d.last_recovery_at END), p_policies) p ON true
    LOOP
        dead_letter_id := l.dead_letter_id;
        policy_id := l.policy_id;
        max_recoveries := l.max_recoveries;
        is_exhausted := l.max_recoveries IS NOT NULL AND l.due_at IS NULL;
        recovery_status := l.recovery_status;
        next_recovery_at := CASE WHEN p_reschedule THEN l.due_at ELSE coalesce(l.next_recovery_at, l.due_at) END;
        next_recovery_at := greatest(next_recovery_at, l.next_repeat_at);

        -- Copy the group's hold to an unresolved letter, or remove the copy of a hold that has ended.
        held_by_group := CASE WHEN l.held_by_group IS NOT NULL OR recovery_status IN (
            {{RecoveryStatus.PENDING}}, {{RecoveryStatus.RECOVERING}}, {{RecoveryStatus.HELD}}) THEN l.holding_group END;
        operator_disposition := CASE WHEN held_by_group IS NULL THEN l.own_disposition
                                     ELSE {{Disposition.HOLD_INDEFINITELY}} END;

        decision := CASE
            WHEN recovery_status = {{RecoveryStatus.RECOVERING}} THEN NULL  -- Decided below.
            WHEN recovery_status = {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up'
            WHEN recovery_status NOT IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) THEN 'inactive'
            WHEN l.restriction IN ('given_up', 'held', 'group_held') THEN l.restriction
            WHEN l.hold_reason IS NOT NULL THEN l.hold_reason
            WHEN NOT l.can_be_sent THEN 'unsupported'
            WHEN l.restriction IN ('in_flight', 'has_warnings') THEN l.restriction
            WHEN l.restriction = 'no_retries_left'
                THEN CASE WHEN l.is_released_or_reopened THEN 'no_retries_left' ELSE 'exhausted' END
            WHEN l.own_disposition = {{Disposition.RETRY_NOW}} THEN 'requested'
            WHEN l.awaits_error THEN 'awaits_group'
            WHEN l.max_recoveries IS NULL AND l.cause = 'no_handler' AND l.is_opted_out IS NOT TRUE
                THEN CASE WHEN l.recovery_attempts >= {{max_handler_recoveries}} THEN 'no_retries_left'
                          ELSE coalesce(nullif(l.restriction, 'awaits_group'), 'awaits_handler') END
            WHEN l.max_recoveries IS NULL THEN 'manual'
            WHEN l.restriction <> 'awaits_group' THEN l.restriction
            -- The letter's final group may be held or muted.
            WHEN l.awaits_group AND p_policies IS NULL THEN 'awaits_group'
            -- The run may send the letter again, and take back the recovery that it has used.
            WHEN l.current_item_id IS NOT NULL AND deadletters_may_be_resent(l.current_item_id) THEN 'in_run'
            -- A policy does not close a letter that an operator has released or reopened.
            WHEN is_exhausted AND l.is_released_or_reopened THEN 'no_retries_left'
            -- Nor does it give up a letter because its last recovery could not be sent.
            WHEN is_exhausted AND l.exhausted_action = 'give_up' AND l.last_event IS DISTINCT FROM 'withdraw' THEN 'given_up'
            WHEN is_exhausted THEN 'exhausted'
            WHEN next_recovery_at <= p_now AND (p_reschedule OR l.next_recovery_at IS NOT NULL) THEN 'due'
            ELSE 'scheduled' END;

        hold_reason := coalesce(CASE WHEN decision = ANY ({{hold_reasons}}) THEN decision END, l.hold_reason, l.stored_hold_reason);
        recovery_status := CASE
            WHEN recovery_status NOT IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) THEN recovery_status
            WHEN decision IN ('held', 'group_held', hold_reason) THEN {{RecoveryStatus.HELD}}
            WHEN decision = 'given_up' THEN {{RecoveryStatus.PERMANENTLY_FAILED}}
            ELSE {{RecoveryStatus.PENDING}} END;
        next_recovery_at := CASE
            WHEN decision = 'requested' THEN coalesce(l.next_recovery_at, p_now)
            WHEN decision IN ('due', 'scheduled') THEN next_recovery_at
            WHEN decision = 'muted' THEN greatest(next_recovery_at, l.muted_until)
            -- Nothing announces the end of this wait, so the scheduler checks again.
            WHEN decision = 'awaits_build'
                THEN greatest(next_recovery_at, l.muted_until, p_now + interval '1 hour')
            WHEN decision = 'in_run' THEN p_now + interval '1 minute'
            WHEN decision = 'awaits_group' THEN coalesce(next_recovery_at, p_now)
            END;
        -- A constraint rejects later times, so one letter with a bad timestamp would otherwise fail every scan.
        IF next_recovery_at > '9998-12-31 00:00+00' THEN
            next_recovery_at := '9998-12-31 00:00+00';
        END IF;
        waits_until := CASE WHEN decision IN ('scheduled', 'muted') THEN next_recovery_at END;
        IF decision = 'in_flight' THEN
            SELECT max(w.waits_until) INTO waits_until FROM deadletters_get_warnings(l.dead_letter_id, p_now) w;
            -- Nothing announces the end of this wait either.
            SELECT greatest(waits_until, l.due_at, l.next_repeat_at) INTO next_recovery_at
              FROM deadletters_get_restriction(l.dead_letter_id, waits_until, p_policies) later
             WHERE l.due_at IS NOT NULL
               AND (later.restriction IN ('in_flight', 'has_warnings', 'no_retries_left', 'linked_task')) IS NOT TRUE;
        ELSIF recovery_status = {{RecoveryStatus.RECOVERING}} THEN
            SELECT p.decision, p.due_at INTO decision, waits_until FROM deadletters_get_progress(l.dead_letter_id, p_now) p;
        END IF;
        is_changed := recovery_status <> l.recovery_status OR operator_disposition <> l.operator_disposition
            OR hold_reason IS DISTINCT FROM l.stored_hold_reason
            OR held_by_group IS DISTINCT FROM l.held_by_group OR next_recovery_at IS DISTINCT FROM l.next_recovery_at;
        RETURN NEXT;
    END LOOP;
END $$;

-- Saves the decisions of deadletters_decide. Giving up a letter removes its stream block.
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
               last_event = CASE d.recovery_status WHEN l.recovery_status THEN l.last_event
                            WHEN {{RecoveryStatus.HELD}} THEN 'hold' WHEN {{RecoveryStatus.PENDING}} THEN 'release'
                            ELSE 'give_up' END,
               -- A new time alone does not make a page or a run's selection stale.
               row_version = l.row_version + ((l.recovery_status, l.operator_disposition, l.held_by_group)
                   IS DISTINCT FROM (d.recovery_status, d.operator_disposition, d.held_by_group))::integer
          FROM jsonb_to_recordset(v_changes) AS d(
               dead_letter_id uuid, decision text, recovery_status integer, operator_disposition integer,
               held_by_group uuid, hold_reason text, next_recovery_at timestamptz)
         WHERE l.dead_letter_id = ANY (v_changed) AND l.dead_letter_id = d.dead_letter_id
        RETURNING d.decision, concat_ws(':', l.source_table, l.perspective_name) AS queue, l.stream_id,
                  l.dead_letter_id AS held_by
    )
    SELECT jsonb_agg(c) INTO v_blocks FROM changed c WHERE c.decision = 'given_up' AND c.stream_id IS NOT NULL;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks, p_now);
    END IF;
END $$;
