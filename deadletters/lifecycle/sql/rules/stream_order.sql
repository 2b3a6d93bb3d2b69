-- The order in which policies and deploys recover the letters of a stream. Start reading at
-- deadletters_get_earlier_letter.
--
-- These functions take no locks. ../__init__.py explains the placeholders and the planner workarounds.

-- Returns true if a later letter of the same stream repeats the call of a scheduled message's letter. Only the newest of
-- such letters needs to be sent. See recovery/duplicates.py.
CREATE FUNCTION deadletters_has_newer_call(p_letter wh_dead_letters) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
DECLARE
    v_call_id uuid := deadletters_get_call_id(p_letter, NULL);
BEGIN
    -- The later letter has been recovered.
    IF p_letter.hold_reason = 'older_run' THEN
        RETURN true;
    END IF;
    -- A run is sending the later letter, and has yet to close this one.
    IF EXISTS (SELECT FROM deadletters_recovery_items i
                WHERE i.dead_letter_id = p_letter.dead_letter_id AND (i.reason = 'duplicate') IS TRUE
                  AND (SELECT r.finished_at IS NULL FROM deadletters_recovery_runs r WHERE r.run_id = i.run_id)) THEN
        RETURN true;
    END IF;
    -- The later letter is open or held.
    RETURN (SELECT true FROM wh_dead_letters l
             WHERE stream_id = p_letter.stream_id AND {{queue_position}} > p_letter.source_row -> 'position'
               AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
               AND (cause <> 'operator' OR cause IS NULL)  -- Matches the index.
               AND deadletters_get_call_id(l, NULL) = v_call_id
             ORDER BY {{queue_position}} LIMIT 1) IS TRUE;
END $$;

-- Returns the id of the first open or held letter that must be recovered before p_letter, or NULL if there is none.
--
-- A letter that blocks the stream always counts. Any other earlier letter counts, with these exceptions:
--   - An operator has removed it from its queue, which gives it the cause 'operator'. The stream has continued without
--     it, and it may never be recovered.
--   - The handler of either letter has passed after_death="continue", which source_row records as is_unordered.
--   - Either letter is a scheduled call that a newer one replaces.
--
-- The query finds two candidates, and takes the earlier. A single lookup would be slow, because it would have to skip
-- any number of removed messages.
CREATE FUNCTION deadletters_get_earlier_letter(p_letter uuid) RETURNS uuid
LANGUAGE plpgsql STABLE{{by_key}} SET enable_sort = off AS $$
BEGIN
    RETURN (
        SELECT first.dead_letter_id
          FROM (SELECT *, {{queue_position}} AS position,
                       CASE WHEN metadata ? 'is_periodic' THEN deadletters_get_call_id(l, NULL) END AS call_id,
                       source_row ? 'is_unordered' OR metadata ? 'is_periodic' AND deadletters_has_newer_call(l) AS is_exempt
                  FROM wh_dead_letters l WHERE dead_letter_id = p_letter LIMIT 1) l
         CROSS JOIN LATERAL (
               -- Candidate 1: the stream's first open or held letter, apart from the exceptions. The nil UUID means no
               -- stream.
               (SELECT {{queue_position}} AS position, first_dead_lettered_at, dead_letter_id FROM wh_dead_letters e
                 WHERE l.is_exempt IS NOT TRUE
                   AND stream_id = nullif(l.stream_id, '00000000-0000-0000-0000-000000000000')
                   AND recovery_status IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}})
                   AND (cause <> 'operator' OR cause IS NULL)  -- Matches the index.
                   AND source_table = l.source_table AND perspective_name IS NOT DISTINCT FROM l.perspective_name
                   AND CASE WHEN source_row ? 'is_unordered' THEN false
                            WHEN (metadata ? 'is_periodic') IS NOT TRUE THEN true
                            WHEN deadletters_get_call_id(e, NULL) = l.call_id THEN false
                            ELSE NOT deadletters_has_newer_call(e) END
                 ORDER BY 1, 2, 3 LIMIT 1)
               UNION ALL
               -- Candidate 2: the first open or held letter that blocks the stream, whatever its cause.
               (SELECT blocker.* FROM queues_stream_blocks b
                 CROSS JOIN LATERAL (
                       SELECT {{queue_position}}, first_dead_lettered_at, dead_letter_id FROM wh_dead_letters
                        WHERE dead_letter_id = b.dead_letter_id  -- "+ 0" keeps the planner from using an index of the status.
                          AND recovery_status + 0 IN ({{RecoveryStatus.PENDING}}, {{RecoveryStatus.HELD}}) LIMIT 1) blocker
                 WHERE b.queue = concat_ws(':', l.source_table, l.perspective_name) AND b.stream_id = l.stream_id
                 ORDER BY b.position LIMIT 1)
                ORDER BY 1, 2, 3 LIMIT 1) first
         WHERE (first.position, first.first_dead_lettered_at, first.dead_letter_id)
               < (l.position, l.first_dead_lettered_at, l.dead_letter_id));
END $$;

-- Returns true if a letter waits for an earlier letter of its stream that neither a policy nor a run is going to send.
CREATE FUNCTION deadletters_waits_for_decision(p_letter uuid, p_now timestamptz) RETURNS boolean
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    v_earlier uuid := deadletters_get_earlier_letter(p_letter);
BEGIN
    RETURN EXISTS (SELECT FROM wh_dead_letters l
                    WHERE l.dead_letter_id = v_earlier AND l.next_recovery_at IS NULL
                      AND NOT EXISTS (SELECT FROM deadletters_get_waiting_run(v_earlier, p_now)));
END $$;
