-- Send the items of recovery runs and record their outcomes. Start reading at deadletters_send_recovery_items.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds. A function takes no locks
-- unless its comment says so.

-- Records the outcomes of sent items. An item that has already ended keeps its state, unless that state is only
-- 'timed_out' or 'redelivered' (sent, but unconfirmed).
--
-- p_outcomes: array of {item_id, state}.
-- Locks: the items. The caller has locked their letters.
CREATE FUNCTION deadletters_end_recovery_items(p_outcomes jsonb, p_now timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_states jsonb := (
        SELECT jsonb_object_agg(o.item_id, o.state) FROM jsonb_to_recordset(p_outcomes) AS o(item_id uuid, state text));
BEGIN
    -- The array selects the items by key. With outdated statistics, a join with p_outcomes could take quadratic time.
    UPDATE deadletters_recovery_items i
       SET state = v_states ->> i.item_id::text, reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = ANY (ARRAY(SELECT jsonb_object_keys(v_states)::uuid))
       AND i.state IN ('sent', 'timed_out', 'redelivered');
END $$;

-- Returns a hash of a letter's edited payload, or NULL if the payload is the original.
CREATE FUNCTION deadletters_hash_edit(p_letter uuid) RETURNS bytea LANGUAGE sql STABLE AS $$
    SELECT sha256(coalesce(edit.envelope_raw, convert_to(edit.envelope::text, 'UTF8')))
      FROM (SELECT * FROM deadletters_payload_versions WHERE dead_letter_id = p_letter ORDER BY version DESC LIMIT 1) edit
      JOIN deadletters_payload_versions original ON original.dead_letter_id = p_letter AND original.version = 1
     WHERE edit.message_id <> original.message_id
$$;

-- Returns an id that is equal for letters that would run the same task with the same arguments at p_destination. Runs
-- use it to find duplicates. See connectors/celery/calls.py.
--
-- Returns NULL unless the letter is the message of a schedule, or a task without a stream of Celery, django.tasks or a
-- remote source.
CREATE FUNCTION deadletters_get_call_id(p_letter wh_dead_letters, p_destination text) RETURNS uuid
LANGUAGE sql STABLE AS $$
    SELECT md5(CASE
           -- 2147483647, the largest integer, reads the whole payload.
           WHEN p_letter.source_table = 'wh_inbox' AND p_letter.metadata ? 'is_periodic' THEN
                ROW(p_letter.message_type, p_letter.stream_id, sha256(p_letter.envelope_raw))::text
                || nullif(deadletters_json_start(p_letter.envelope -> 'event_data', 2147483647), '')
           WHEN p_letter.stream_id IS NOT NULL THEN NULL
           -- An imported task. `call` is a hash of the task's name and its original arguments.
           WHEN p_letter.origin ? 'call' THEN ROW(
                p_letter.source_table, p_destination, p_letter.origin ->> 'call',
                -- The task has later steps (linked_tasks), and Celery has already started them. A recovery then skips
                -- those steps, so it makes a different call.
                p_letter.origin ? 'linked_tasks' AND p_letter.metadata -> 'headers' ? 'deadletters-workflow-sent',
                CASE WHEN p_letter.edited_version IS NOT NULL THEN deadletters_hash_edit(p_letter.dead_letter_id) END)::text
                -- Calls that are scheduled for different times must neither replace nor wait for each other.
                || concat(date_part('epoch', deadletters_get_eta(
                       p_letter.dead_letter_id, p_letter.metadata, p_letter.origin, p_letter.envelope, now())))
           -- A django.tasks task.
           WHEN p_letter.source_table = 'wh_inbox' AND p_letter.metadata -> 'headers' ? 'task-backend' THEN
                ROW(p_letter.message_type, p_letter.metadata #> '{headers,task-queue}', sha256(p_letter.envelope_raw))::text
                || nullif(deadletters_json_start(p_letter.envelope -> 'event_data', 2147483647), '')
           END)::uuid
$$;

-- Returns {"user": name} for whoever last sent a letter's recovery, or NULL if nobody has. This is the reason_params of
-- an item that is skipped because someone else has recovered its letter.
CREATE FUNCTION deadletters_recovered_by(p_letter uuid) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object('user', o.recovery_actor) FROM deadletters_occurrences o
     WHERE o.dead_letter_id = p_letter AND o.recovery_actor IS NOT NULL
     ORDER BY o.number DESC LIMIT 1
$$;

-- Locks the failure groups of the items' letters, so that a new hold on one of those groups waits for this transaction.
--
-- Returns true if it has locked them all. Returns false, without waiting, if another transaction has locked a group FOR
-- UPDATE, as it does to save a hold. KEY SHARE conflicts only with FOR UPDATE, so the groups' counts can still change.
CREATE FUNCTION deadletters_lock_item_groups(p_items uuid[]) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_groups uuid[] := ARRAY(
        SELECT DISTINCT f.group_id
          FROM (SELECT DISTINCT l.error_fingerprint, l.error_fingerprint_version
                  FROM unnest(p_items) AS requested(id)
                 CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = requested.id LIMIT 1) i
                 CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id LIMIT 1) l) l
         CROSS JOIN LATERAL (
               SELECT f.group_id FROM deadletters_group_fingerprints f
                WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version LIMIT 1) f);
BEGIN
    RETURN cardinality(v_groups) = cardinality(ARRAY(
        SELECT g.group_id FROM deadletters_failure_groups g WHERE g.group_id = ANY (v_groups) FOR KEY SHARE SKIP LOCKED));
END $$;

-- Marks waiting items as skipped. Locks: the items.
--
-- p_skipped: array of {item_id, outcome, error_code}, as deadletters_recover_batch returns them. The outcome becomes
--     the item's reason.
--
-- v_items and IS TRUE make the UPDATE look up the items by key, instead of scanning a partial index of all waiting
-- items.
CREATE FUNCTION deadletters_skip_items(p_skipped jsonb, p_now timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_items uuid[] := ARRAY(SELECT s.item_id FROM jsonb_to_recordset(p_skipped) AS s(item_id uuid));
BEGIN
    UPDATE deadletters_recovery_items i
       SET state = 'skipped', ended_at = p_now, reason = s.outcome,
           reason_params = CASE
               WHEN s.outcome IN ('recovering', 'recovered') THEN deadletters_recovered_by(i.dead_letter_id)
               WHEN s.outcome = 'broken' THEN jsonb_build_object('sqlstate', s.error_code) END
      FROM jsonb_to_recordset(p_skipped) AS s(item_id uuid, outcome text, error_code text)
     WHERE i.item_id = ANY (v_items) AND i.item_id = s.item_id
       AND (i.state = 'waiting') IS TRUE;  -- A late receipt may have ended the item.
END $$;

-- Checks the next p_limit waiting items of the run p_run, and skips the items whose letters may not be sent. Returns
-- the number of items skipped. See deadletters_get_rejection for the rules and for p_include_held.
--
-- Locks: items. The caller has locked the run.
CREATE FUNCTION deadletters_skip_rejected_items(
    p_run uuid, p_limit integer, p_include_held boolean, p_now timestamptz DEFAULT clock_timestamp()
) RETURNS integer LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_run deadletters_recovery_runs := (SELECT r FROM deadletters_recovery_runs r WHERE r.run_id = p_run);
    v_skipped jsonb := (
        SELECT jsonb_agg(jsonb_build_object('item_id', i.item_id, 'outcome', c.rejection))
          FROM (SELECT * FROM deadletters_recovery_items i WHERE i.run_id = p_run AND i.state = 'waiting'
                 ORDER BY i.is_canary DESC, i.position LIMIT p_limit) i
         CROSS JOIN LATERAL deadletters_get_rejection(
               p_letter => i.dead_letter_id, p_cycle => i.cycle, p_row_version => i.row_version, p_include_held => p_include_held,
               p_confirmed_at => v_run.confirmed_at, p_kind => v_run.kind, p_run => p_run, p_now => p_now) c
         -- Keep the items with these two rejections waiting. Both are temporary: this run may be about to send the
         -- letter that blocks the stream, and a pause ends.
         WHERE c.rejection NOT IN ('stream_blocked', 'recovery_paused'));
BEGIN
    PERFORM deadletters_skip_items(v_skipped, p_now);
    RETURN coalesce(jsonb_array_length(v_skipped), 0);
END $$;

-- Sends waiting items of one run. An item whose letter cannot be sent is skipped, with the reason.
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
    v_run deadletters_recovery_runs := (
        SELECT r FROM deadletters_recovery_runs r
         WHERE r.run_id = (SELECT i.run_id FROM deadletters_recovery_items i WHERE i.item_id = p_items[1]));
    v_requests jsonb := (
        SELECT jsonb_agg(jsonb_build_object(
                   'dead_letter_id', i.dead_letter_id, 'item_id', i.item_id, 'run_id', i.run_id, 'cycle', i.cycle,
                   'row_version', i.row_version, 'include_held', p_include_held,
                   'destination', v_run.destination, 'confirmed_at', v_run.confirmed_at) ORDER BY i.position)
          FROM unnest(p_items) AS requested(id)
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = requested.id LIMIT 1) i
         WHERE i.state = 'waiting');
    v_sent uuid[];
    v_outgoing uuid[];
    v_skipped jsonb;
    v_sources text[];
    v_etas jsonb;
BEGIN
    -- A deferred constraint on a queue table would otherwise fail the whole batch at commit.
    SET CONSTRAINTS ALL IMMEDIATE;
    -- Send the letters. v_sent and v_skipped divide the items by their result. v_sources has one entry for each item,
    -- and v_outgoing has the letters that leave through the outbox.
    SELECT array_agg(r.item_id) FILTER (WHERE r.outcome = 'sent'), jsonb_agg(r) FILTER (WHERE r.outcome <> 'sent'),
           array_agg(CASE WHEN r.outcome = 'sent' THEN r.source END),
           array_agg(r.dead_letter_id) FILTER (WHERE r.outcome = 'sent' AND r.source = 'wh_outbox')
      INTO v_sent, v_skipped, v_sources, v_outgoing
      FROM deadletters_recover_batch(v_requests, p_actor, p_kind, p_generation, p_now) r;
    -- v_etas maps each item whose message has an ETA to that time. The item's timeout starts only then.
    SELECT jsonb_object_agg(t.item_id, t.due_at) INTO v_etas
      FROM unnest(v_outgoing) AS letter(id), deadletters_get_latest_token(letter.id) t WHERE t.due_at IS NOT NULL;

    UPDATE deadletters_recovery_items i
       SET state = 'sent', sent_at = p_now, is_retrying = false,
           delayed_until = (v_etas ->> i.item_id::text)::timestamptz,
           deadline_at = coalesce((v_etas ->> i.item_id::text)::timestamptz, p_now) + p_timeout
     WHERE item_id = ANY (v_sent);
    PERFORM deadletters_skip_items(v_skipped, p_now);
    RETURN QUERY SELECT name, count(*) FROM unnest(v_sources) AS name GROUP BY 1;
END $$;

-- Records that the messages of letters wait in their queues after a delay or a failed attempt. Each item's timeout
-- restarts when its message is due.
--
-- Returns the number of items updated. Locks: the items.
--
-- "= ANY" and IS TRUE make the UPDATE look up the items by letter, instead of scanning a partial index of all sent
-- items.
CREATE FUNCTION deadletters_settle_delayed(p_letters uuid[]) RETURNS integer LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_count integer;
BEGIN
    UPDATE deadletters_recovery_items i
       -- A message with an error waits for a retry. A message without an error has only been delayed.
       SET delayed_until = m.scheduled_for, is_retrying = m.error IS NOT NULL,
           deadline_at = m.scheduled_for + deadletters_get_run_timeout(i.run_id)
      FROM unnest(p_letters) AS letter(id), LATERAL (SELECT * FROM deadletters_queued_message(letter.id) LIMIT 1) m
     WHERE i.dead_letter_id = ANY (p_letters) AND i.dead_letter_id = letter.id AND (i.state = 'sent') IS TRUE;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count;
END $$;
