-- Put the messages of dead letters back into {{work}}, find them there, and remove them if a recovery is cancelled.
--
-- ../__init__.py explains the placeholders, the lock order and the planner workarounds.
-- "LATERAL (... LIMIT 1)" looks up each row by key. With outdated statistics, a plain join could read the whole table.

-- Inserts the messages of dead letters into {{work}}, at their original positions and in a new delivery cycle.
--
-- A letter without a source_row (written by another system) gets the column defaults and a new position. A canary gets
-- a single attempt, so that the run learns the outcome without waiting for retries.
--
-- p_messages: array of {dead_letter_id, item_id, message_id, original_id, source}. Only those whose source is {{work}}
--     are used. See deadletters_check_requests. The caller has locked the letters.
-- p_generation: the only build that may handle the messages, or NULL for any.
-- Returns the ids of the letters whose message was inserted. A letter is omitted if its message is already queued.
CREATE FUNCTION deadletters_emit_{{work}}(p_messages jsonb, p_generation text, p_now timestamptz)
RETURNS SETOF uuid LANGUAGE sql AS $$
    -- s is the request to send the letter l, and r is the message's rebuilt row. The placeholder `restored` lists the
    -- columns that are copied from r, and `body` lists those that say what to deliver, such as the payload.
    -- `restore_raw` is the letter's exact payload bytes, or NULL for a perspective.
    INSERT INTO {{work}} AS w (
           {{restored}}, {{id}}, {{body}}, envelope_raw, envelope_bytes, stream_id, position, cycle,
           scheduled_for, dead_letter_id, recovery_item_id, only_generation, failure_reason)
    SELECT {{restored_values}}, s.message_id, {{body_values}}, {{restore_raw}}, l.envelope_bytes,
           -- An all-zero stream id means that the message has no stream.
           nullif(r.stream_id, '00000000-0000-0000-0000-000000000000'),
           coalesce(r.position, nextval(pg_get_serial_sequence('{{work}}', 'position'))), l.cycle + 1,
           p_now, l.dead_letter_id, s.item_id, p_generation, {{FailureReason.UNKNOWN}}
      FROM jsonb_to_recordset(p_messages)
           AS s(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     -- Rebuild the message's row from the defaults, overridden by the columns that the letter saved in source_row.
     CROSS JOIN LATERAL jsonb_populate_record(
           NULL::{{work}},
           jsonb_build_object({{defaults}}, 'stream_id', l.stream_id) || coalesce(l.source_row, '{}')
           || CASE WHEN item.is_canary THEN '{"max_attempts": 1}' ELSE '{}' END::jsonb) r
     WHERE s.source = '{{work}}'
     ORDER BY r.position, item.position
        ON CONFLICT DO NOTHING
    RETURNING w.dead_letter_id
$$;

-- Returns the queued message of a letter's recovery in {{work}}, or no row. deadletters_queued_message (withdraw.sql)
-- describes the columns. Takes no locks.
--
-- A letter can have several rows: if another copy of an imported message fails, the row of the earlier recovery stays
-- for a while. The row with the highest cycle, which is the newest, is returned.
CREATE FUNCTION deadletters_queued_message_{{work}}(p_letter uuid)
RETURNS TABLE (cycle integer, attempts integer, scheduled_for timestamptz, error text, is_idle boolean) LANGUAGE sql STABLE AS $$
    -- `releases` is the number of attempts in which the message was not at fault. They do not count towards its limit.
    SELECT w.cycle, w.attempts - w.releases, w.scheduled_for, w.error,
           -- is_idle has three conditions.
           -- 1. The message is not leased, and no worker's crash (suspect) or expired lease has interrupted it.
           w.lease_token IS NULL AND NOT w.suspect AND w.failure_reason IS DISTINCT FROM {{FailureReason.LEASE_EXPIRED}}
           -- 2. If the message is for another service, no worker of that service has ever claimed it over HTTP.
           AND NOT (starts_with({{lane}}, '{{remote_prefix}}') AND w.attempts > 0)
           -- 3. The message's stream is not leased.
           AND (SELECT s.lease_token FROM wh_streams s WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id) IS NULL
      FROM {{work}} w WHERE w.dead_letter_id = p_letter AND w.processed_at IS NULL ORDER BY w.cycle DESC LIMIT 1
$$;

-- The reverse of deadletters_emit_{{work}}: deletes requeued messages, unless a drainer has leased them.
--
-- p_letters: letters that the caller has locked.
-- Returns the ids of the letters whose message was deleted.
-- Locks: streams, then messages, skipping locked ones.
CREATE FUNCTION deadletters_delete_messages_{{work}}(p_letters uuid[], p_now timestamptz) RETURNS uuid[]
LANGUAGE plpgsql AS $$
DECLARE
    v_deleted uuid[];
BEGIN
    -- A drainer may claim a stream without locking its messages, so only the stream's lock keeps the drainer away. A
    -- stream that no drainer has seen yet has no row to lock, so create that row.
    INSERT INTO wh_streams (queue, stream_id, due_at, version)
    SELECT DISTINCT {{queue}}, w.stream_id, p_now, 1 FROM {{work}} w
     WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND w.stream_id IS NOT NULL
       AND NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = {{queue}} AND s.stream_id = w.stream_id)
     ORDER BY 1, 2
        ON CONFLICT DO NOTHING;

    -- `unleased` has each letter's newest message, unless a drainer has leased it. `idle` locks those messages whose
    -- stream is not leased either.
    --
    -- MATERIALIZED checks the messages first. Otherwise the planner could evaluate the locking EXISTS before the other
    -- conditions, and lock the streams of unrelated messages. The array then looks up the chosen messages by key.
    WITH unleased AS MATERIALIZED (
        SELECT w.{{id}} AS id, {{queue}} AS queue, w.stream_id FROM {{work}} w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
           AND w.cycle = (SELECT m.cycle FROM deadletters_queued_message_{{work}}(w.dead_letter_id) m)
    ), idle AS (
        SELECT w.{{id}} FROM {{work}} w
         WHERE w.{{id}} = ANY (ARRAY(
               SELECT u.id FROM unleased u
                WHERE u.stream_id IS NULL
                   OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id
                                 AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED)))
           AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
           FOR UPDATE SKIP LOCKED
    ), deleted AS (
        DELETE FROM {{work}} w USING idle WHERE w.{{id}} = idle.{{id}} RETURNING w.dead_letter_id
    )
    SELECT array_agg(dead_letter_id) INTO v_deleted FROM deleted;
    IF v_deleted IS NOT NULL THEN
        -- The queue's statistics have counted these messages as `returned` (put back by a recovery), and now as
        -- `removed`. Undo both counts.
        INSERT INTO queues_counter_deltas (source, returned, removed)
        VALUES ('{{work}}', -cardinality(v_deleted), -cardinality(v_deleted));
    END IF;
    RETURN coalesce(v_deleted, '{}');
END $$;
