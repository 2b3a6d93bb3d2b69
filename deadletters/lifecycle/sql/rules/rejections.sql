-- Decide whether a letter may be recovered now. These functions take no locks.
--
-- A rejection is an ItemReason (models/run_reasons.py), or NULL if the recovery may go ahead. The first rule that applies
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
-- it: a change to the letter, and a hold or mute of its group since p_confirmed_at.
--
-- p_confirmed_at: NULL for the recovery of a single letter, which alone can override a warning of the class 'wait'.
CREATE FUNCTION deadletters_get_manual_rejection(
    p_letter uuid, p_source text, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean,
    p_may_have_warnings boolean, p_confirmed_at timestamptz, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    WITH group_decisions AS (
        SELECT r.restriction = 'group_held' AS is_held, g.held_at > p_confirmed_at AS is_new_hold, mute.is_new AS is_new_mute
          FROM deadletters_failure_groups g
         CROSS JOIN LATERAL (
               SELECT g.muted_at > p_confirmed_at
                      AND deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                               ARRAY[p_source], p_now) AS is_new) mute
         -- OFFSET 0 keeps the condition here, where it saves the call for most groups.
         CROSS JOIN LATERAL (
               SELECT * FROM deadletters_get_restriction(p_letter, p_now)
                WHERE g.held_at IS NOT NULL OR mute.is_new OFFSET 0) r
         WHERE g.group_id = p_group AND r.restriction IS NOT NULL
    )
    SELECT CASE
           WHEN p_is_held AND NOT p_include_held THEN 'held'
           WHEN EXISTS (SELECT FROM group_decisions WHERE is_held AND (is_new_hold OR NOT p_include_held)) THEN 'held'
           WHEN p_has_changed THEN 'changed'
           WHEN EXISTS (SELECT FROM group_decisions WHERE is_new_mute) THEN 'muted'
           WHEN p_may_have_warnings AND p_confirmed_at IS NOT NULL
               THEN nullif(deadletters_get_warning_restriction(p_letter, p_now), 'has_warnings')
           END
$$;

-- deadletters_get_restriction rejects a scheduled recovery or a build retry. These also need a reason to run: an
-- operator's request, the build that fixes its group, or an automatic policy.
CREATE FUNCTION deadletters_get_automatic_rejection(
    p_letter uuid, p_disposition integer, p_group uuid, p_has_changed boolean,
    p_kind text, p_generation text, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    SELECT CASE
           WHEN r.restriction IN ('given_up', 'held', 'group_held') THEN 'held'
           WHEN p_has_changed THEN 'changed'
           WHEN r.hold_reason <> 'exhausted' OR r.hold_reason = 'exhausted' AND p_kind = 'schedule' THEN 'held'
           WHEN r.restriction IN ('in_flight', 'has_warnings', 'no_retries_left', 'linked_task') THEN r.restriction
           WHEN r.restriction <> 'exhausted' THEN 'muted'
           WHEN NOT (p_disposition = {{Disposition.RETRY_NOW}}
                     OR p_kind <> 'schedule' AND EXISTS (
                        SELECT FROM deadletters_failure_groups g
                         WHERE g.group_id = p_group AND g.fixed_in_generation = p_generation)
                     OR deadletters_is_automatic(p_letter, p_kind = 'schedule')) THEN 'manual_policy'
           END
      FROM deadletters_get_restriction(p_letter, p_now) r
$$;

-- Checks a letter's status, and then the rules for the kind of recovery. Returns no row if the letter does not exist.
CREATE FUNCTION deadletters_get_rejection(
    p_letter uuid, p_cycle integer, p_row_version integer, p_include_held boolean, p_confirmed_at timestamptz,
    p_kind text, p_generation text, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    WITH letter AS (
        SELECT l.source_table AS source, l.recovery_status AS status, l.operator_disposition AS disposition,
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
                p_letter, source, group_id, is_held, has_changed, coalesce(p_include_held, false),
                may_have_warnings, p_confirmed_at, p_now))
           ELSE (SELECT * FROM deadletters_get_automatic_rejection(
                p_letter, disposition, group_id, has_changed, p_kind, p_generation, p_now))
           END
      FROM letter
    OFFSET 0  -- Otherwise the rules are evaluated again wherever the caller mentions the result.
$$;

-- Returns the started run that will send a letter, or NULL. A running one comes before a paused one.
CREATE FUNCTION deadletters_get_waiting_run(p_letter uuid, p_now timestamptz) RETURNS uuid
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN
        SELECT i.cycle, i.row_version, r.run_id, r.plan, r.confirmed_at, r.kind, r.generation
          FROM (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = p_letter OFFSET 0) i
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_runs r WHERE r.run_id = i.run_id LIMIT 1) r
         WHERE i.state = 'waiting' AND r.state IN ('running', 'paused')
         ORDER BY r.state = 'paused'
    LOOP
        PERFORM FROM deadletters_get_rejection(
                p_letter, v_item.cycle, v_item.row_version, v_item.plan @> '{"include_held": true}', v_item.confirmed_at,
                v_item.kind, v_item.generation, p_now) c
          WHERE c.rejection IS NULL;
        IF FOUND THEN
            RETURN v_item.run_id;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;
