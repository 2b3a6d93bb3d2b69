-- Decide whether a letter may be recovered now. These functions take no locks.
--
-- A rejection is a Decision or an ItemReason, or NULL if the recovery may go ahead. The first rule that applies
-- wins. The functions return tables so that PostgreSQL inlines them, and checks a whole batch in one query.
-- deadletters_recover_batch describes the arguments.

-- Returns the queue position of a letter's message, or NULL if the letter has no source_row.
CREATE FUNCTION deadletters_stream_position(p_letter wh_dead_letters) RETURNS bigint
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT (p_letter.source_row ->> 'position')::bigint
$$;

-- Returns the letter that blocks this letter's stream, if it comes earlier and is not being recovered; else no row.
CREATE FUNCTION deadletters_blocking_letter(p_letter wh_dead_letters) RETURNS SETOF uuid LANGUAGE sql STABLE AS $$
    SELECT s.held_by
      FROM wh_streams s
      LEFT JOIN wh_dead_letters blocker ON blocker.dead_letter_id = s.held_by
     WHERE s.queue = concat_ws(':', p_letter.source_table, p_letter.perspective_name)
       AND s.stream_id = p_letter.stream_id AND s.held_by <> p_letter.dead_letter_id
       AND blocker.recovery_status IS DISTINCT FROM {{RecoveryStatus.RECOVERING}}
       AND (deadletters_stream_position(p_letter) < deadletters_stream_position(blocker)) IS NOT TRUE
$$;

-- A hold rejects a manual recovery unless p_include_held. A decision that the user has not seen always rejects
-- it: a change to the letter, and a hold of its group since p_confirmed_at.
--
-- p_confirmed_at: NULL for the recovery of a single letter, which alone can override a warning of the class 'wait'.
CREATE FUNCTION deadletters_get_manual_rejection(
    p_letter uuid, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean,
    p_may_have_warnings boolean, p_confirmed_at timestamptz, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    SELECT CASE
           WHEN p_is_held AND NOT p_include_held THEN 'held'
           -- The conditions on the group save the call for most letters.
           WHEN (SELECT (SELECT r.holding_group IS NOT NULL
                                -- A letter that has its own hold has no holding_group.
                                OR r.own_disposition = {{Disposition.HOLD_INDEFINITELY}} AND (
                                   SELECT l.source_table = ANY (g.held_sources) FROM wh_dead_letters l
                                    WHERE l.dead_letter_id = p_letter) IS NOT FALSE
                           FROM deadletters_get_restriction(p_letter, p_now) r)
                   FROM deadletters_failure_groups g
                  WHERE g.group_id = p_group AND g.held_at IS NOT NULL
                    AND (g.held_at > p_confirmed_at OR NOT p_include_held)) THEN 'held'
           WHEN p_has_changed THEN 'changed'
           WHEN p_may_have_warnings AND p_confirmed_at IS NOT NULL
               THEN nullif(deadletters_get_warning_restriction(p_letter, p_now), 'has_warnings')
           END
$$;

-- Checks a letter's status, and then what a person has confirmed or what deadletters_decide says. Returns no row if the
-- letter does not exist.
--
-- p_run: the run that wants to send the letter, or NULL.
CREATE FUNCTION deadletters_get_rejection(
    p_letter uuid, p_cycle integer, p_row_version integer, p_include_held boolean, p_confirmed_at timestamptz,
    p_kind text, p_run uuid, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    WITH letter AS (
        SELECT l.recovery_status AS status,
               l.operator_disposition IN ({{Disposition.HOLD_INDEFINITELY}}, {{Disposition.MARK_PERMANENTLY_FAILED}})
               OR l.recovery_status = {{RecoveryStatus.HELD}} AS is_held, deadletters_may_have_warnings(l) AS may_have_warnings,
               l.cycle <> coalesce(p_cycle, l.cycle) OR l.row_version <> coalesce(p_row_version, l.row_version) AS has_changed,
               (SELECT f.group_id FROM deadletters_group_fingerprints f
                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) AS group_id
          FROM wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1
    )
    SELECT CASE
           WHEN status = {{RecoveryStatus.RECOVERING}} THEN 'recovering'
           WHEN status = {{RecoveryStatus.RECOVERED}} THEN 'recovered'
           WHEN status = {{RecoveryStatus.PERMANENTLY_FAILED}} THEN 'given_up'
           WHEN status = {{RecoveryStatus.REDELIVERED}} THEN 'redelivered'
           WHEN p_kind = 'manual' THEN (SELECT * FROM deadletters_get_manual_rejection(
                p_letter, group_id, is_held, has_changed, coalesce(p_include_held, false),
                may_have_warnings, p_confirmed_at, p_now))
           -- A run closes the items that it has skipped as duplicates, so it must not get another run's answer.
           ELSE (SELECT CASE WHEN d.decision = 'duplicate' AND d.run_id <> p_run THEN 'in_run' ELSE d.decision END
                   FROM deadletters_decide(ARRAY[p_letter], p_now) d
                  WHERE NOT (d.may_send AND d.run_id IS NOT DISTINCT FROM p_run))
           END
      FROM letter
    OFFSET 0  -- Otherwise the rules are evaluated again wherever the caller mentions the result.
$$;
