-- Send the items of recovery runs and record their outcomes.
--
-- "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.

-- Records the outcomes of sent items. A late outcome replaces only a timeout or an unconfirmed redelivery.
--
-- p_outcomes: array of {item_id, state}.
-- Locks: the items. The caller has locked their letters.
CREATE FUNCTION deadletters_end_recovery_items(p_outcomes jsonb, p_now timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_states jsonb := (
        SELECT jsonb_object_agg(o.item_id, o.state) FROM jsonb_to_recordset(p_outcomes) AS o(item_id uuid, state text));
BEGIN
    UPDATE deadletters_recovery_items i
       SET state = v_states ->> i.item_id::text, reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = ANY (ARRAY(SELECT jsonb_object_keys(v_states)::uuid))
       AND i.state IN ('sent', 'timed_out', 'redelivered');
END $$;

-- Returns the reason parameters for a letter that someone else has recovered: {"user": name}.
CREATE FUNCTION deadletters_recovered_by(p_letter uuid) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object('user', o.recovery_actor) FROM deadletters_occurrences o
     WHERE o.dead_letter_id = p_letter AND o.recovery_actor IS NOT NULL
     ORDER BY o.number DESC LIMIT 1
$$;

-- Sends waiting items. An item whose letter cannot be sent is skipped, with the reason.
--
-- p_kind, p_generation: see deadletters_recover_batch. p_timeout: the time allowed for an outcome.
-- Returns the number of items sent to each source. Skipped items are counted under a NULL source.
-- Locks: as deadletters_recover_batch, then items. The caller has locked the run.
CREATE FUNCTION deadletters_send_recovery_items(
    p_items uuid[], p_actor text, p_kind text, p_generation text, p_timeout interval, p_include_held boolean,
    p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (source text, count bigint) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_requests jsonb := (
        SELECT jsonb_agg(jsonb_build_object(
                   'dead_letter_id', i.dead_letter_id, 'item_id', i.item_id, 'cycle', i.cycle,
                   'row_version', i.row_version, 'include_held', p_include_held) ORDER BY i.position)
          FROM unnest(p_items) AS requested(id)
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = requested.id LIMIT 1) i
         WHERE i.state = 'waiting');
    v_sent uuid[];
    v_skipped jsonb;
    v_sources text[];
BEGIN
    -- A deferred constraint on a queue table would otherwise fail the whole batch at commit.
    SET CONSTRAINTS ALL IMMEDIATE;
    SELECT array_agg(r.item_id) FILTER (WHERE r.outcome = 'sent'), jsonb_agg(r) FILTER (WHERE r.outcome <> 'sent'),
           array_agg(CASE WHEN r.outcome = 'sent' THEN r.source END)
      INTO v_sent, v_skipped, v_sources
      FROM deadletters_recover_batch(v_requests, p_actor, p_kind, p_generation, p_now) r;

    UPDATE deadletters_recovery_items SET state = 'sent', sent_at = p_now, deadline_at = p_now + p_timeout
     WHERE item_id = ANY (v_sent);
    UPDATE deadletters_recovery_items i
       SET state = 'skipped', ended_at = p_now, reason = s.outcome,
           reason_params = CASE
               WHEN s.outcome IN ('recovering', 'recovered') THEN deadletters_recovered_by(i.dead_letter_id)
               WHEN s.outcome = 'broken' THEN jsonb_build_object('sqlstate', s.error_code) END
      FROM jsonb_to_recordset(v_skipped) AS s(item_id uuid, outcome text, error_code text)
     WHERE i.item_id = ANY (p_items) AND i.item_id = s.item_id;
    RETURN QUERY SELECT name, count(*) FROM unnest(v_sources) AS name GROUP BY 1;
END $$;

-- Records that handlers delayed recovered messages. Each item's timeout restarts at the end of its delay.
--
-- p_delays: array of {dead_letter_id, due_in_ms}. Returns the number of items updated. Locks: the items.
CREATE FUNCTION deadletters_settle_delayed(p_delays jsonb, p_now timestamptz DEFAULT clock_timestamp()) RETURNS integer
LANGUAGE plpgsql AS $$
DECLARE
    v_count integer;
BEGIN
    UPDATE deadletters_recovery_items i
       SET delayed_until = p_now + d.due_in_ms * interval '1 ms',
           deadline_at = p_now + d.due_in_ms * interval '1 ms'
                         + coalesce((r.plan ->> 'deadline_seconds')::integer, 3600) * interval '1 s'
      FROM jsonb_to_recordset(p_delays) AS d(dead_letter_id uuid, due_in_ms bigint), deadletters_recovery_runs r
     WHERE i.dead_letter_id = d.dead_letter_id AND i.state = 'sent' AND r.run_id = i.run_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count;
END $$;
