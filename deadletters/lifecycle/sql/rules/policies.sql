-- Choose a letter's policy, and compute its delays. These functions take no locks.
--
-- p_policies: for a simulation, a JSON array of rows to use instead of those in deadletters_recovery_policies.

-- Returns the stored policies, or those of a simulation, which are a JSON array.
CREATE FUNCTION deadletters_get_policies(p_policies jsonb) RETURNS SETOF deadletters_recovery_policies
LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_recovery_policies WHERE p_policies IS NULL
    UNION ALL
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_recovery_policies, p_policies) WHERE p_policies IS NOT NULL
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

-- Returns the cause by which policies match a letter. A missing cause is inferred from the reason.
CREATE FUNCTION deadletters_get_cause(p_cause text, p_reason integer, p_source_reason text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN p_source_reason = 'terminal' THEN 'terminal'
                WHEN p_source_reason IN ({{expiry_reasons}}) THEN 'expired'
                WHEN p_cause <> '' THEN p_cause
                WHEN p_reason = {{FailureReason.LEASE_EXPIRED}} THEN 'worker_lost'
                ELSE 'attempts_exhausted' END
$$;

-- Returns the first policy that matches a failure, or no row.
--
-- p_class, p_code: '' if the error has none, and NULL if it has not been parsed.
-- p_is_lost: the task has raised no error. A policy with the mode 'repeat' then matches whatever error it selects.
-- retries_after_deploy: the policy has that field, and it covers this source and cause.
-- awaits_error: whether this policy matches depends on the unparsed error.
CREATE FUNCTION deadletters_choose_policy(
    p_source text, p_type text, p_cause text, p_reason integer, p_class text, p_code text, p_is_lost boolean, p_policies jsonb
) RETURNS TABLE (
    policy_id bigint, mode text, is_default boolean, max_recoveries integer, first_delay_seconds integer,
    retries_after_deploy boolean, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    SELECT p.id, p.mode, p.is_default, p.max_recoveries, p.first_delay_seconds,
           p.retries_after_deploy AND (p.cause <> '' OR p_cause IN ({{ordinary_causes}}))
           AND (p.source <> '' OR p_source IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')),
           error.matches IS NULL
      FROM deadletters_get_policies(p_policies) p
     CROSS JOIN LATERAL (
           SELECT p.mode = 'repeat' AND p_is_lost
                  OR p.error_class IN ('', p_class) AND p.error_code IN ('', p_code)
                     AND (p.failure_reason IS NULL OR p.failure_reason = p_reason) IS TRUE AS matches) error
     WHERE (p.cause = p_cause OR p.cause = '' AND (p.mode = 'manual' OR p_cause IN ({{ordinary_causes}})))
       AND error.matches IS NOT FALSE
       AND deadletters_matches_source(p_source, p.source) AND deadletters_matches_type(p_type, p.message_type)
     ORDER BY p.is_default, p.position, p.id
     LIMIT 1
$$;

-- Returns one row with the policy for these columns of a letter. Its columns are NULL or false if none matches, or if awaits_error is true.
--
-- awaits_handler: the letter had no handler, and is sent once there is one. A manual policy that a person has added
--     prevents that.
-- max_recoveries, first_delay_seconds: NULL if nothing but a person or a deploy sends the letter.
CREATE FUNCTION deadletters_evaluate_policy(
    p_source text, p_type text, p_cause text, p_reason integer, p_source_reason text, p_class text, p_code text, p_policies jsonb
) RETURNS TABLE (
    policy_id bigint, mode text, is_automatic boolean, awaits_handler boolean, max_recoveries integer,
    first_delay_seconds integer, retries_after_deploy boolean, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT p.awaits_error THEN p.policy_id END, CASE WHEN NOT p.awaits_error THEN p.mode END,
           sends.is_automatic, sends.awaits_handler,
           CASE WHEN sends.is_automatic THEN p.max_recoveries WHEN sends.awaits_handler THEN {{max_handler_recoveries}} END,
           CASE WHEN sends.is_automatic THEN p.first_delay_seconds WHEN sends.awaits_handler THEN 0 END,
           (p.retries_after_deploy AND NOT p.awaits_error) IS TRUE, p.awaits_error IS TRUE
      FROM (SELECT) one_row
      LEFT JOIN deadletters_choose_policy(
           p_source, p_type, deadletters_get_cause(p_cause, p_reason, p_source_reason), p_reason, p_class, p_code,
           (p_source_reason IN ({{lost_worker_reasons}})) IS TRUE, p_policies) p ON true
     CROSS JOIN LATERAL (
           SELECT (p.mode <> 'manual' AND NOT p.awaits_error) IS TRUE AS is_automatic,
                  (p_cause = 'no_handler') IS TRUE
                      AND (p.mode = 'manual' AND p.is_default) IS NOT FALSE AS awaits_handler) sends
$$;

-- Calls deadletters_evaluate_policy for a letter. PostgreSQL copies the row with its payload, so pages must not call it.
CREATE FUNCTION deadletters_get_policy(p_letter wh_dead_letters, p_policies jsonb DEFAULT NULL)
RETURNS TABLE (
    policy_id bigint, mode text, is_automatic boolean, awaits_handler boolean, max_recoveries integer,
    first_delay_seconds integer, retries_after_deploy boolean, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_evaluate_policy(
           p_letter.source_table, p_letter.message_type, p_letter.cause, p_letter.failure_reason, p_letter.source_reason,
           p_letter.error_class, p_letter.error_code, p_policies)
$$;

-- Returns the names of a letter's linked tasks that have no automatic policy. The name '*' could be any task, so no
-- type may have a manual policy. See connectors/celery/task_messages.py.
--
-- p_needs_repeat: only the mode 'repeat' counts.
CREATE FUNCTION deadletters_get_manual_links(p_letter uuid, p_policies jsonb DEFAULT NULL, p_needs_repeat boolean DEFAULT false)
RETURNS text[] LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT link ->> 0
          FROM wh_dead_letters l, jsonb_array_elements(l.origin -> 'linked_tasks') link,
               LATERAL (SELECT link ->> 0
                        UNION ALL
                        SELECT p.message_type FROM deadletters_get_policies(p_policies) p WHERE link ->> 0 = '*') t(name)
         WHERE l.dead_letter_id = p_letter AND NOT EXISTS (
               SELECT FROM deadletters_choose_policy(l.source_table, t.name, l.cause, l.failure_reason, '', '', true, p_policies) p
                WHERE p.max_recoveries > 0 AND (p.mode = 'repeat' OR p.mode = 'recover' AND NOT p_needs_repeat))
         ORDER BY 1);
END $$;

-- Returns whether the policies of a letter and of its linked tasks also recover tasks that may have done their work.
-- No policy undoes a person's decision to revoke a task.
CREATE FUNCTION deadletters_may_repeat(p_letter uuid, p_policies jsonb DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l, deadletters_evaluate_policy(
               l.source_table, l.message_type, l.cause, l.failure_reason, l.source_reason, l.error_class, l.error_code, p_policies) p
         WHERE l.dead_letter_id = p_letter AND p.mode = 'repeat' AND l.source_reason IS DISTINCT FROM 'task_revoked'
           AND deadletters_get_manual_links(p_letter, p_policies, true) = '{}');
END $$;

-- Returns when a letter is due after p_sends sends. The delay doubles with each, and is scaled to 50-100% by the
-- random end of the letter's id, so that every call computes the same time. It is never less than the first delay.
CREATE FUNCTION deadletters_get_due_at(p_letter uuid, p_failed_at timestamptz, p_first_delay_seconds integer, p_sends integer)
RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT p_failed_at + interval '1 second' * greatest(
               p_first_delay_seconds,
               least(p_first_delay_seconds * 2::float8 ^ least(p_sends, 60), {{max_delay_seconds}})
               * (0.5 + ('x' || right(p_letter::text, 8))::bit(32)::bigint / 2::float8 ^ 33))
$$;

-- Returns {letter id: due_at} for the new letters of a batch, choosing the policy once for each kind of failure.
-- With these times in place, deadletters_apply_policies does not have to write most letters a second time.
--
-- p_letters: array of {dead_letter_id, is_new, message_type, cause, failure_reason, source_reason, error_class, error_code}.
-- p_cause: the cause of all the letters, instead of their own.
CREATE FUNCTION deadletters_get_first_due_times(p_source text, p_letters jsonb, p_now timestamptz, p_cause text DEFAULT NULL)
RETURNS jsonb LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (
        SELECT jsonb_object_agg(letter.id, p_now + interval '1 second' * p.first_delay_seconds)
          FROM (SELECT l.message_type, l.cause, l.failure_reason, l.source_reason, l.error_class, l.error_code,
                       array_agg(l.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_letters) AS l(
                       dead_letter_id uuid, is_new boolean, message_type text, cause text, failure_reason integer,
                       source_reason text, error_class text, error_code text)
                 WHERE l.is_new GROUP BY 1, 2, 3, 4, 5, 6) kind
         CROSS JOIN LATERAL deadletters_choose_policy(
               p_source, kind.message_type,
               deadletters_get_cause(coalesce(p_cause, kind.cause), kind.failure_reason, kind.source_reason),
               kind.failure_reason, kind.error_class, kind.error_code,
               (kind.source_reason IN ({{lost_worker_reasons}})) IS TRUE, NULL) p
         CROSS JOIN LATERAL unnest(kind.ids) AS letter(id)
         WHERE p.mode <> 'manual' AND NOT p.awaits_error);
END $$;

-- Returns the count of sends with which a new imported letter starts.
--
-- A message that fails again can return without its token. So a letter continues the count of one with the same digest,
-- whose send has left in the last day and has had no confirmed outcome. Only the 100 newest of those are read.
CREATE FUNCTION deadletters_get_inherited_count(p_source text, p_digest text, p_now timestamptz) RETURNS integer
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(max(l.recovery_attempts), 0)
          FROM (SELECT * FROM wh_dead_letters l
                 WHERE l.origin ->> 'digest' = p_digest AND l.source_table = p_source
                   AND l.recovery_attempts > 0 AND l.origin IS NOT NULL
                 ORDER BY l.first_dead_lettered_at DESC LIMIT 100) l
         WHERE l.last_recovery_at > p_now - {{max_wait}}
           AND (l.recovery_status = {{RecoveryStatus.RECOVERING}} AND deadletters_find_unsent(ARRAY[l.dead_letter_id]) = '{}'
                OR l.recovery_status <> {{RecoveryStatus.RECOVERED}} AND EXISTS (
                   SELECT FROM deadletters_get_latest_token(l.dead_letter_id) t WHERE deadletters_awaits_outcome(t))));
END $$;
