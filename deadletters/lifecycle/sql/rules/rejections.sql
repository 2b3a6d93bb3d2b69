-- Decide whether a request to recover a letter may go ahead. Start reading at deadletters_get_rejection, at the end.
--
-- A *rejection* is the reason why the letter may not be sent, such as 'held'. It is a value of Decision or ItemReason,
-- or NULL if the letter may be sent. The first rule that applies wins.
--
-- The rejection functions return tables so that PostgreSQL inlines them, and checks a whole batch in one query. Nothing
-- here takes locks.

-- Returns the queue position of a letter's message, or NULL if the letter has no source_row.
CREATE FUNCTION deadletters_stream_position(p_letter wh_dead_letters) RETURNS bigint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT (p_letter.source_row ->> 'position')::bigint
$$;

-- Returns the id of the earlier letter that blocks p_letter's stream. Returns no row if there is no such letter, or if
-- that letter is being recovered.
CREATE FUNCTION deadletters_blocking_letter(p_letter wh_dead_letters) RETURNS SETOF uuid LANGUAGE sql STABLE AS $$
    SELECT s.held_by
      FROM wh_streams s
      LEFT JOIN wh_dead_letters blocker ON blocker.dead_letter_id = s.held_by
     WHERE s.queue = concat_ws(':', p_letter.source_table, p_letter.perspective_name)
       AND s.stream_id = p_letter.stream_id AND s.held_by <> p_letter.dead_letter_id
       AND blocker.recovery_status IS DISTINCT FROM {{RecoveryStatus.RECOVERING}}
       -- If either position is unknown, the blocker counts as earlier.
       AND (deadletters_stream_position(p_letter) < deadletters_stream_position(blocker)) IS NOT TRUE
$$;

-- Returns the rejection of a recovery that an operator has requested, which is NULL or one of:
--     'held': the letter or its group is held, and p_include_held is false. A group hold that began after
--         p_confirmed_at rejects the letter even with p_include_held, because the operator has not seen that hold.
--     'changed': the letter has changed since the operator selected it.
--     'in_flight': a warning says that the task may still run elsewhere. This rejects only the letters of a run. An
--         operator who recovers a single letter may override the warning.
--
-- p_letter, p_group: the ids of the letter and its group.
-- p_is_held, p_has_changed, p_may_have_warnings: facts about the letter, which deadletters_get_rejection has read.
-- p_include_held: the operator wants the letter to be sent even if it is held.
-- p_confirmed_at: when the operator confirmed the run, or NULL for the recovery of a single letter.
CREATE FUNCTION deadletters_get_manual_rejection(
    p_letter uuid, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean,
    p_may_have_warnings boolean, p_confirmed_at timestamptz, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    -- unaccepted_hold: the group's hold, if the operator has excluded held letters or confirmed the run before the hold
    -- began. Usually there is no such row, so the next step has nothing to do.
    WITH unaccepted_hold AS (
        SELECT g.held_sources FROM deadletters_failure_groups g
         WHERE g.group_id = p_group AND g.held_at IS NOT NULL AND (NOT p_include_held OR g.held_at > p_confirmed_at)
    ), coverage AS (
        -- holding_group is the group whose hold applies to the letter. own_disposition is an operator's decision about
        -- the letter itself.
        SELECT (SELECT CASE
                       WHEN r.holding_group IS NOT NULL THEN true
                       -- The letter's own hold hides holding_group, so compare the sources. NULL means every source.
                       WHEN r.own_disposition = {{Disposition.HOLD_INDEFINITELY}} THEN coalesce(
                            (SELECT l.source_table = ANY (h.held_sources) FROM wh_dead_letters l
                              WHERE l.dead_letter_id = p_letter), true)
                       ELSE false END
                  FROM deadletters_get_restriction(p_letter, p_now) r) AS hold_covers_letter
          FROM unaccepted_hold h
    )
    SELECT CASE
           WHEN p_is_held AND NOT p_include_held THEN 'held'
           WHEN (SELECT hold_covers_letter FROM coverage) THEN 'held'
           WHEN p_has_changed THEN 'changed'
           -- In a run (p_confirmed_at), the restriction 'in_flight' rejects the letter. nullif drops the other possible
           -- restriction, 'has_warnings', which only requires an operator's acknowledgement.
           WHEN p_may_have_warnings AND p_confirmed_at IS NOT NULL
               THEN nullif(deadletters_get_warning_restriction(p_letter, p_now), 'has_warnings')
           END
$$;

-- Returns one row with the rejection of any recovery, or no row if the letter does not exist. The letter's status is
-- checked first. A manual recovery then follows deadletters_get_manual_rejection, and any other follows
-- deadletters_decide.
--
-- p_cycle, p_row_version: the values that the letter had when it was selected. NULL is not compared.
-- p_include_held: the operator wants the letter to be sent even if it is held.
-- p_confirmed_at: when the operator confirmed the run, or NULL for the recovery of a single letter.
-- p_kind: the RunKind: 'manual', 'schedule' or 'build_retry'.
-- p_run: the run that wants to send the letter, or NULL.
CREATE FUNCTION deadletters_get_rejection(
    p_letter uuid, p_cycle integer, p_row_version integer, p_include_held boolean, p_confirmed_at timestamptz,
    p_kind text, p_run uuid, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    WITH letter AS (
        SELECT l.recovery_status AS status,
               -- An operator's request to give up also counts as a hold, until it has changed the status.
               l.operator_disposition IN ({{Disposition.HOLD_INDEFINITELY}}, {{Disposition.MARK_PERMANENTLY_FAILED}})
               OR l.recovery_status = {{RecoveryStatus.HELD}} AS is_held,
               deadletters_may_have_warnings(l) AS may_have_warnings,
               -- A NULL p_cycle or p_row_version is not compared.
               l.cycle <> coalesce(p_cycle, l.cycle) OR l.row_version <> coalesce(p_row_version, l.row_version) AS has_changed,
               (SELECT f.group_id FROM deadletters_group_fingerprints f
                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) AS group_id
          FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1
    ), automatic AS (
        -- The letter's decision is the rejection, unless the letter may be sent and p_run is the run to send it.
        -- A 'duplicate' waits for a newer identical call, and the run that skipped it will close it later. So a
        -- duplicate of another run is reported as 'in_run', which keeps p_run from closing it.
        SELECT CASE WHEN d.decision = 'duplicate' AND d.run_id <> p_run THEN 'in_run' ELSE d.decision END AS rejection
          FROM deadletters_decide(ARRAY[p_letter], p_now) d
         WHERE NOT (d.may_send AND d.run_id IS NOT DISTINCT FROM p_run)
    )
    SELECT CASE
           WHEN status = {{RecoveryStatus.RECOVERING}} THEN 'recovering'
           WHEN status = {{RecoveryStatus.RECOVERED}} THEN 'recovered'
           WHEN status = {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up'
           WHEN status = {{RecoveryStatus.REDELIVERED}} THEN 'redelivered'
           WHEN p_kind = 'manual' THEN (SELECT * FROM deadletters_get_manual_rejection(
                p_letter => p_letter, p_group => group_id, p_is_held => is_held, p_has_changed => has_changed,
                p_include_held => coalesce(p_include_held, false), p_may_have_warnings => may_have_warnings,
                p_confirmed_at => p_confirmed_at, p_now => p_now))
           ELSE (SELECT a.rejection FROM automatic a)
           END
      FROM letter
    OFFSET 0  -- Otherwise the rules are evaluated again wherever the caller mentions the result.
$$;
