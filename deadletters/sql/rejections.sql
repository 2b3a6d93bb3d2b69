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
CREATE FUNCTION deadletters_get_manual_rejection(
    p_letter uuid, p_source text, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean,
    p_confirmed_at timestamptz, p_now timestamptz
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
           END
$$;

-- Any hold, warning or mute rejects a scheduled recovery or a build retry. These also need a reason to run: an
-- operator's request, the build that fixes its group, or an automatic policy.
CREATE FUNCTION deadletters_get_automatic_rejection(
    p_letter uuid, p_status integer, p_disposition integer, p_group uuid, p_is_held boolean, p_has_changed boolean,
    p_kind text, p_generation text, p_now timestamptz
) RETURNS TABLE (rejection text) LANGUAGE sql STABLE AS $$
    SELECT CASE
           WHEN p_is_held OR r.restriction = 'group_held' THEN 'held'
           WHEN p_has_changed THEN 'changed'
           WHEN p_kind = 'schedule' AND p_status = {{RecoveryStatus.HELD}} THEN 'held'
           WHEN r.restriction IN ('has_warnings', 'refused', 'linked_task') THEN r.restriction
           WHEN r.restriction IS NOT NULL THEN 'muted'
           WHEN NOT (p_disposition = {{Disposition.RETRY_NOW}}
                     OR p_kind <> 'schedule' AND EXISTS (
                        SELECT FROM deadletters_failure_groups g
                         WHERE g.group_id = p_group AND g.fixed_in_generation = p_generation)
                     OR deadletters_is_automatic(p_letter)) THEN 'manual_policy'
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
               -- This task has probably done its work, and the next run usually selects it again.
               OR (l.recovery_status = {{RecoveryStatus.HELD}} AND l.source_reason = 'recovery_logged_error') IS TRUE AS is_held,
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
                coalesce(p_confirmed_at, 'infinity'), p_now))
           ELSE (SELECT * FROM deadletters_get_automatic_rejection(
                p_letter, status, disposition, group_id, is_held, has_changed, p_kind, p_generation, p_now))
           END
      FROM letter
    OFFSET 0  -- Otherwise the rules are evaluated again wherever the caller mentions the result.
$$;
