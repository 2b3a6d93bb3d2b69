-- Choose a letter's policy, and compute its delays. These functions take no locks.
--
-- A policy selects letters by source, message type, cause and error. An empty selector matches any value, except for
-- the cause (see deadletters_choose_policy). The first matching policy applies, and the default policies come last. Its
-- mode is:
--     'manual':  the policy leaves the letter to an operator.
--     'recover': the letter is sent automatically.
--     'repeat':  the letter is sent automatically, even if its task may already have done its work.
--
-- Several functions share these arguments:
-- p_facts: the columns of a letter by which its policy is chosen, as a JSON object. See deadletters_get_facts.
-- p_policies: for a simulation, a JSON array of rows to use instead of those in deadletters_recovery_policies.
--
-- "OFFSET 0" keeps the planner from merging a subquery into its parent, which would compute its columns again at each
-- use.

-- Returns the policies in the JSON array p_policies, or the stored policies if p_policies is NULL.
CREATE FUNCTION deadletters_get_policies(p_policies jsonb) RETURNS SETOF deadletters_recovery_policies
LANGUAGE sql STABLE AS $$
    SELECT * FROM deadletters_recovery_policies WHERE p_policies IS NULL
    UNION ALL
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_recovery_policies, p_policies) WHERE p_policies IS NOT NULL
$$;

-- Returns true if a message type matches a policy's pattern, in which only * is special. '' matches every type.
CREATE FUNCTION deadletters_matches_type(p_type text, p_pattern text) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_pattern = ''
           OR (starts_with(p_type, split_part(p_pattern, '*', 1))  -- Rejects most patterns cheaply.
               -- Escape the special characters of LIKE, then turn * into %.
               AND p_type LIKE replace(replace(replace(replace(p_pattern, '\', '\\'), '%', '\%'), '_', '\_'), '*', '%'))
$$;

-- Returns true if a letter's source is the one that a policy names. '' matches every source. The source 'broker' has
-- the messages that the inbox rejected on receipt, so it counts as the inbox.
CREATE FUNCTION deadletters_matches_source(p_source text, p_policy_source text) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT p_policy_source = '' OR p_policy_source = CASE p_source WHEN 'broker' THEN 'wh_inbox' ELSE p_source END
$$;

-- Returns the cause by which policies match a letter. The source's own reason (a SourceReason) overrides the stored
-- p_cause if it says that the failure is terminal or that the message has expired. A missing cause is inferred from
-- p_reason, the FailureReason.
CREATE FUNCTION deadletters_get_cause(p_cause text, p_reason integer, p_source_reason text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN p_source_reason = 'terminal' THEN 'terminal'
                WHEN p_source_reason IN ({{expiry_reasons}}) THEN 'expired'
                WHEN p_cause <> '' THEN p_cause
                WHEN p_reason = {{FailureReason.LEASE_EXPIRED}} THEN 'worker_lost'
                ELSE 'attempts_exhausted' END
$$;

-- Returns the facts of a letter as a JSON object (LetterFacts in models/letters.py). error_class and error_code are ''
-- if the error has none, and null if the error has not been parsed.
--
-- Call this function directly on a row of wh_dead_letters. For the row of a subquery, PostgreSQL would copy the
-- payload.
CREATE FUNCTION deadletters_get_facts(p_letter wh_dead_letters) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object({{facts}})
$$;

-- Returns the first policy that matches a failure, or no row.
--
-- Three rules go beyond the policy's selectors:
--   - An automatic policy without a cause matches only the ordinary causes, 'attempts_exhausted' and 'imported'.
--     Letters with another cause would fail again, or crash a worker.
--   - A task whose worker was lost has raised no error. For such a task, a policy with the mode 'repeat' ignores its
--     error selectors.
--   - The default policies do not match the failure of a handler that must run at most once.
--
-- Two columns of the result are computed:
-- retries_after_deploy: the policy sends letters again after a deploy, and that option covers this source and cause.
-- awaits_error: the policy selects by error class or code, and the letter's error has yet to be parsed. The policy may
--     therefore turn out not to match.
CREATE FUNCTION deadletters_choose_policy(p_facts jsonb, p_policies jsonb)
RETURNS TABLE (
    policy_id bigint, mode text, is_default boolean, max_recoveries integer, first_delay_seconds integer,
    retries_after_deploy boolean, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    SELECT policy.*
      FROM jsonb_to_record(p_facts) AS l({{fact_columns}})
     CROSS JOIN LATERAL (SELECT deadletters_get_cause(l.cause, l.failure_reason, l.source_reason) AS cause OFFSET 0) failure
     CROSS JOIN LATERAL (
           SELECT p.id, p.mode, p.is_default, p.max_recoveries, p.first_delay_seconds,
                  -- If the policy has no cause, the option covers only the ordinary causes. If the policy has no
                  -- source, the option covers only the built-in queues.
                  p.retries_after_deploy
                      AND (p.cause <> '' OR failure.cause IN ({{ordinary_causes}}))
                      AND (p.source <> '' OR l.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events'))
                      AS retries_after_deploy,
                  error.matches IS NULL AS awaits_error
             FROM deadletters_get_policies(p_policies) p
            CROSS JOIN LATERAL (
                  -- Whether the policy matches the error. NULL if that depends on a class or code that has yet to be
                  -- parsed.
                  SELECT (p.mode = 'repeat' AND (l.source_reason IN ({{lost_worker_reasons}})) IS TRUE)
                         OR (p.error_class IN ('', l.error_class)
                             AND p.error_code IN ('', l.error_code)
                             AND (p.failure_reason IS NULL OR p.failure_reason = l.failure_reason) IS TRUE) AS matches) error
            -- A policy without a cause matches the ordinary causes, or every cause if the policy is manual.
            WHERE (p.cause = failure.cause OR (p.cause = '' AND (p.mode = 'manual' OR failure.cause IN ({{ordinary_causes}}))))
              AND error.matches IS NOT FALSE  -- A policy that may match is returned too, with awaits_error.
              -- No default policy matches a handler that must run at most once.
              AND (NOT p.is_default OR l.source_reason IS DISTINCT FROM {{runs_once}})
              AND deadletters_matches_source(l.source_table, p.source) AND deadletters_matches_type(l.message_type, p.message_type)
            ORDER BY p.is_default, p.position, p.id
            LIMIT 1) policy
$$;

-- Returns exactly one row with the policy that applies to a failure, and the limits that follow from it. If no policy
-- matches, or if awaits_error is true, the columns that describe the policy are NULL or false.
--
-- awaits_handler: the message failed because no worker had its handler, and is sent once a worker has one. This
--     built-in behaviour applies if no policy matches, or if the matching policy is a manual default policy.
-- max_recoveries, first_delay_seconds: NULL if only an operator or a deploy sends the letter.
CREATE FUNCTION deadletters_evaluate_policy(p_facts jsonb, p_policies jsonb DEFAULT NULL)
RETURNS TABLE (
    policy_id bigint, mode text, is_automatic boolean, awaits_handler boolean, max_recoveries integer,
    first_delay_seconds integer, retries_after_deploy boolean, awaits_error boolean
) LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT p.awaits_error THEN p.policy_id END AS policy_id,
           CASE WHEN NOT p.awaits_error THEN p.mode END AS mode,
           sends.is_automatic,
           sends.awaits_handler,
           CASE WHEN sends.is_automatic THEN p.max_recoveries
                WHEN sends.awaits_handler THEN {{max_handler_recoveries}} END AS max_recoveries,
           CASE WHEN sends.is_automatic THEN p.first_delay_seconds
                WHEN sends.awaits_handler THEN 0 END AS first_delay_seconds,
           (p.retries_after_deploy AND NOT p.awaits_error) IS TRUE AS retries_after_deploy,
           p.awaits_error IS TRUE AS awaits_error
      FROM (SELECT p_facts AS facts OFFSET 0) letter
      -- If no policy matches, every column of p is NULL. "IS TRUE" turns that into false.
      LEFT JOIN deadletters_choose_policy(letter.facts, p_policies) p ON true
     CROSS JOIN LATERAL (
           SELECT (p.mode <> 'manual' AND NOT p.awaits_error) IS TRUE AS is_automatic,
                  (letter.facts ->> 'cause' = 'no_handler') IS TRUE
                      AND (p.mode IS NULL  -- No policy matches.
                           OR (p.mode = 'manual' AND p.is_default)) AS awaits_handler) sends
$$;

-- Returns the names of a letter's linked tasks that have no automatic policy. To find a linked task's policy, the query
-- asks: if this letter had that task's name and no error, which policy would match?
--
-- The name '*' (UNKNOWN_TASK in client/messaging/messages.py) could be any task, so it is returned if any task might be
-- manual. Task names cannot be listed, but a pattern matches itself, so each policy's pattern serves as a sample name.
-- For example, with a manual policy for 'billing.*' followed by an automatic one for '*':
--
--     Linked task     Names that are tried    Result
--     'mail.send'     'mail.send'             Not returned.
--     'billing.pay'   'billing.pay'           Returned.
--     '*'             '*', 'billing.*'        Returned, because the name 'billing.*' gets the manual policy.
--
-- p_needs_repeat: only a policy with the mode 'repeat' counts as automatic.
CREATE FUNCTION deadletters_get_manual_links(p_letter uuid, p_policies jsonb DEFAULT NULL, p_needs_repeat boolean DEFAULT false)
RETURNS text[] LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT link ->> 0  -- A link is an array that starts with the task's name.
          FROM wh_dead_letters l,
               jsonb_array_elements(l.origin -> 'linked_tasks') link,
               -- The names to try: the link's own and, for '*', the pattern of every policy.
               LATERAL (SELECT link ->> 0
                        UNION ALL
                        SELECT p.message_type FROM deadletters_get_policies(p_policies) p WHERE link ->> 0 = '*') tried(name),
               deadletters_get_facts(l) AS own(facts),
               -- A linked task has raised no error. 'worker_died' is how a failure without an error is described to
               -- deadletters_choose_policy. The source and the cause remain those of the letter.
               LATERAL (SELECT own.facts || jsonb_build_object(
                   'message_type', tried.name, 'source_reason', 'worker_died', 'error_class', '', 'error_code', '')) linked(facts)
         WHERE l.dead_letter_id = p_letter
           -- No automatic policy applies to this name.
           AND NOT EXISTS (
               SELECT FROM deadletters_choose_policy(linked.facts, p_policies) p
                WHERE p.max_recoveries > 0 AND (p.mode = 'repeat' OR (p.mode = 'recover' AND NOT p_needs_repeat)))
         ORDER BY 1);
END $$;

-- Returns true if a letter may be recovered automatically even though its task may already have done its work. The
-- policies of the letter and of all its linked tasks must have the mode 'repeat'. The result is false for a revoked
-- task, because no policy overrides an operator's decision to revoke it.
CREATE FUNCTION deadletters_may_repeat(p_letter uuid, p_policies jsonb DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l, deadletters_evaluate_policy(deadletters_get_facts(l), p_policies) p
         WHERE l.dead_letter_id = p_letter AND p.mode = 'repeat' AND l.source_reason IS DISTINCT FROM 'task_revoked'
           AND deadletters_get_manual_links(p_letter, p_policies, p_needs_repeat => true) = '{}');
END $$;

-- Returns when a letter is due after p_sends sends. This is exponential backoff with jitter: the delay doubles with
-- each send up to MAX_DELAY, and is then scaled to 50-100%. It is never less than the first delay. The exponent is
-- capped at 60 so that the power cannot overflow.
--
-- The jitter comes from the last 32 bits of the letter's id, which are random, so that every call computes the same
-- time.
CREATE FUNCTION deadletters_get_due_at(p_letter uuid, p_failed_at timestamptz, p_first_delay_seconds integer, p_sends integer)
RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT p_failed_at + interval '1 second' * greatest(
               p_first_delay_seconds,
               least(p_first_delay_seconds * 2::float8 ^ least(p_sends, 60), {{max_delay_seconds}})
               -- Read the id's last 8 hex digits as a number below 2^32. Dividing it by 2^33 gives 0 to 0.5.
               * (0.5 + ('x' || right(p_letter::text, 8))::bit(32)::bigint / 2::float8 ^ 33))
$$;

-- Returns {letter id: due_at} for the new letters of a batch, choosing the policy once for all letters with the same
-- facts. With these times in place, deadletters_apply_policies does not have to write most letters a second time.
--
-- p_letters: an array of objects with dead_letter_id, is_new and the letter's facts.
-- p_shared_facts: the facts that are the same for all letters, which p_letters omits.
CREATE FUNCTION deadletters_get_first_due_times(p_letters jsonb, p_shared_facts jsonb, p_now timestamptz)
RETURNS jsonb LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (
        SELECT jsonb_object_agg(letter.id, p_now + interval '1 second' * p.first_delay_seconds)
          FROM (SELECT to_jsonb(l) - 'dead_letter_id' AS facts, array_agg(l.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_letters) AS l(dead_letter_id uuid, is_new boolean, {{fact_columns}})
                 WHERE l.is_new GROUP BY 1) same_facts
         CROSS JOIN LATERAL deadletters_choose_policy(same_facts.facts || p_shared_facts, NULL) p
         CROSS JOIN LATERAL unnest(same_facts.ids) AS letter(id)
         WHERE p.mode <> 'manual' AND NOT p.awaits_error);
END $$;

-- Returns the recovery_attempts with which a new imported letter starts, which is normally 0.
--
-- p_digest: the `digest` in the letter's origin, by which copies of the same message are recognised.
--
-- A message that was sent again can fail and come back without the token that identifies its letter. It then becomes a
-- new letter. If that letter's count started at 0, the policy's limit would never be reached.
--
-- The new letter therefore continues the count of an earlier letter with the same digest. The earlier letter must have
-- been sent within MAX_WAIT, and have no confirmed outcome. Only the 100 newest letters with that digest and a count
-- above 0 are read.
CREATE FUNCTION deadletters_get_inherited_count(p_source text, p_digest text, p_now timestamptz) RETURNS integer
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(max(earlier.recovery_attempts), 0)
          FROM (SELECT * FROM wh_dead_letters l
                 WHERE l.origin ->> 'digest' = p_digest AND l.source_table = p_source
                   AND l.recovery_attempts > 0 AND l.origin IS NOT NULL
                 ORDER BY l.first_dead_lettered_at DESC LIMIT 100) earlier
         WHERE earlier.last_recovery_at > p_now - {{max_wait}}
           AND (
               -- The letter is recovering, and its message may have left the queue: it is not known to be unsent.
               (earlier.recovery_status = {{RecoveryStatus.RECOVERING}}
                AND deadletters_find_unsent(ARRAY[earlier.dead_letter_id]) = '{}')
               -- Or the letter is not recovered, and its latest recovery was sent but has no outcome.
               OR (earlier.recovery_status <> {{RecoveryStatus.RECOVERED}}
                   AND EXISTS (SELECT FROM deadletters_get_latest_token(earlier.dead_letter_id) t
                                WHERE deadletters_awaits_outcome(t)))));
END $$;
