-- A repeat is an automatic recovery or a probe of a letter whose task may have run already: its warning has the class
-- Repeat. It needs a policy's declaration or an operator's run, and has its own limit and intervals.
-- These functions take no locks.

-- Returns whether policies declare a letter's task, and each of its linked tasks, safe to repeat. No policy can declare
-- the name '*', which stands for an unknown task. A declaration does not undo a person's decision to revoke the task.
--
-- p_policies: for a simulation; see deadletters_evaluate_policy.
CREATE FUNCTION deadletters_is_safe_to_repeat(p_letter uuid, p_policies jsonb DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l
         WHERE l.dead_letter_id = p_letter AND l.source_reason IS DISTINCT FROM 'task_revoked'
           AND l.message_type::text || ARRAY(SELECT link ->> 0 FROM jsonb_array_elements(l.origin -> 'linked_tasks') link)
               <@ ARRAY(SELECT p.message_type::text FROM deadletters_get_policies(p_policies) p
                         WHERE p.is_safe_to_repeat AND p.source = l.source_table));
END $$;

-- Returns the earliest time of a letter's next repeat, or NULL if it has had none.
CREATE FUNCTION deadletters_get_next_repeat_at(p_repeat_count integer, p_last_recovery_at timestamptz)
RETURNS timestamptz LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN p_repeat_count > 0
                THEN p_last_recovery_at + {{first_repeat_interval}} * 2 ^ (least(p_repeat_count, {{max_repeats}}) - 1) END
$$;
