-- A project with django-celery-beat, migrated and used with commit 1ea04f1. Written by `pg_dump --no-owner`. Never edit it.
--
-- Letters: orders 1 (edited and recovered), 2 (held, with a note), 3 (given up), 4 (open), 5 to 9 (in a run that has sent two
-- of them) and 10 (outbox); an event that blocks its stream; and an imported letter. Queued: orders 11, 12 and 13 (outbox).

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

CREATE EXTENSION IF NOT EXISTS pg_trgm WITH SCHEMA public;

COMMENT ON EXTENSION pg_trgm IS 'text similarity measurement and index searching based on trigrams';

CREATE FUNCTION public.deadletters_add_search_entries() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO deadletters_search_entries (dead_letter_id) SELECT dead_letter_id FROM new_letters
        ON CONFLICT (dead_letter_id) DO UPDATE SET text = NULL;
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_archive_letters(p_dead_letters uuid[]) RETURNS TABLE(dead_letter_id uuid, line text)
    LANGUAGE sql STABLE
    SET jit TO 'off'
    AS $$
    SELECT l.dead_letter_id, jsonb_build_object(
           'wh_dead_letters', jsonb_build_array(to_jsonb(l)),
           'deadletters_occurrences', ARRAY(
               SELECT to_jsonb(o) FROM deadletters_occurrences o WHERE o.dead_letter_id = l.dead_letter_id),
           'deadletters_payload_versions', ARRAY(
               SELECT to_jsonb(v) FROM deadletters_payload_versions v WHERE v.dead_letter_id = l.dead_letter_id),
           'deadletters_subjects', ARRAY(
               SELECT to_jsonb(s) FROM deadletters_subjects s WHERE s.dead_letter_id = l.dead_letter_id),
           'deadletters_notes', ARRAY(
               SELECT to_jsonb(n) FROM deadletters_notes n WHERE n.dead_letter_id = l.dead_letter_id
               UNION ALL
               SELECT to_jsonb(n) FROM deadletters_subjects s JOIN deadletters_notes n USING (subject_key)
                WHERE s.dead_letter_id = l.dead_letter_id))::text
      FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (p_dead_letters)
$$;

CREATE FUNCTION public.deadletters_audit_append_only() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF TG_OP = 'TRUNCATE' AND NOT EXISTS (
        SELECT FROM deadletters_recovery_policies  -- `migrate` creates default policies
        UNION ALL SELECT FROM deadletters_failure_groups
        UNION ALL SELECT FROM wh_dead_letters
    ) THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION 'deadletters_operator_actions is append-only' USING ERRCODE = 'insufficient_privilege';
END $$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE public.wh_dead_letters (
    dead_letter_id uuid NOT NULL,
    source_table text NOT NULL,
    source_id uuid NOT NULL,
    stream_id uuid,
    message_type text NOT NULL,
    destination text,
    perspective_name text,
    envelope jsonb NOT NULL,
    metadata jsonb DEFAULT '{}'::jsonb NOT NULL,
    failure_reason integer NOT NULL,
    error_text text,
    attempts_when_dlq integer NOT NULL,
    dead_lettered_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    dead_lettered_by uuid,
    recovery_status integer DEFAULT 0 NOT NULL,
    recovery_attempts integer DEFAULT 0 NOT NULL,
    last_recovery_at timestamp with time zone,
    next_recovery_at timestamp with time zone,
    recovered_at timestamp with time zone,
    generation text NOT NULL,
    retried_on_generations text[] DEFAULT '{}'::text[] NOT NULL,
    operator_disposition integer DEFAULT 0 NOT NULL,
    operator_notes text,
    operator_actor text,
    error_fingerprint character varying(16),
    error_fingerprint_version smallint,
    failure_detail jsonb,
    cause text,
    error_line text,
    delays_when_dlq integer,
    cycle integer DEFAULT 1 NOT NULL,
    occurrence_count integer DEFAULT 1 NOT NULL,
    first_dead_lettered_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    owner text,
    muted_until timestamp with time zone,
    muted_until_generation text,
    fingerprint_checked_at timestamp with time zone,
    envelope_raw bytea,
    envelope_bytes integer,
    source_row jsonb,
    superseded_by uuid,
    row_version integer DEFAULT 1 NOT NULL,
    current_item_id uuid,
    original_id uuid,
    edited_version integer,
    recoveries_total integer DEFAULT 0 NOT NULL,
    held_by_group uuid,
    decided_at timestamp with time zone,
    given_up_at timestamp with time zone,
    origin jsonb,
    redelivered_at timestamp with time zone,
    CONSTRAINT wh_dead_letters_disposition_valid CHECK (((operator_disposition >= 0) AND (operator_disposition <= 3))),
    CONSTRAINT wh_dead_letters_occurrence_count_positive CHECK ((occurrence_count >= 1)),
    CONSTRAINT wh_dead_letters_recovered_has_time CHECK (((NOT (recovery_status = 3)) OR (recovered_at IS NOT NULL))),
    CONSTRAINT wh_dead_letters_status_valid CHECK (((recovery_status >= 0) AND (recovery_status <= 5))),
    CONSTRAINT wh_dead_letters_timestamps_in_range CHECK ((((dead_lettered_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (dead_lettered_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((decided_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (decided_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((first_dead_lettered_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (first_dead_lettered_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((last_recovery_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (last_recovery_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((muted_until >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (muted_until <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((next_recovery_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (next_recovery_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((recovered_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (recovered_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

CREATE FUNCTION public.deadletters_blocking_letter(p_letter public.wh_dead_letters) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    AS $$
    SELECT s.held_by
      FROM wh_streams s
      LEFT JOIN wh_dead_letters blocker ON blocker.dead_letter_id = s.held_by
     WHERE s.queue = concat_ws(':', p_letter.source_table, p_letter.perspective_name)
       AND s.stream_id = p_letter.stream_id AND s.held_by <> p_letter.dead_letter_id
       AND blocker.recovery_status IS DISTINCT FROM 1
       AND (deadletters_stream_position(p_letter) < deadletters_stream_position(blocker)) IS NOT TRUE
$$;

CREATE FUNCTION public.deadletters_cause_fingerprint(p_cause text, p_reason integer) RETURNS character varying
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT left(encode(sha256(convert_to('cause:' || coalesce(p_cause, '') || ':' || coalesce(p_reason, 99), 'UTF8')), 'hex'), 16)
$$;

CREATE FUNCTION public.deadletters_cooldown_after(p_cooldown_seconds integer, p_attempts integer, p_jitter double precision DEFAULT random()) RETURNS interval
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT least(p_cooldown_seconds * 2.0::double precision ^ least(p_attempts, 60), 86400)
           * (0.5 + p_jitter / 2) * interval '1 second'
$$;

CREATE FUNCTION public.deadletters_count_deleted() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, n)
    SELECT r.error_fingerprint, r.error_fingerprint_version, r.source_table, r.recovery_status,
           r.operator_disposition, -count(*)
      FROM old_rows r
     WHERE r.superseded_by IS NULL
     GROUP BY 1, 2, 3, 4, 5;
    WITH deleted_subjects AS (
        DELETE FROM deadletters_subjects s
         WHERE s.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r))
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    )
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT a.subject_key, min(a.type), min(a.id), r.recovery_status, -count(*), max(r.dead_lettered_at)
      FROM deleted_subjects a JOIN old_rows r ON r.dead_letter_id = a.dead_letter_id
     WHERE r.superseded_by IS NULL
     GROUP BY a.subject_key, r.recovery_status;
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r));
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_count_inserted() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, n,
                                          occurrence_count, minute, generation, seen_at)
    SELECT w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
           w.operator_disposition, count(*), count(*), date_trunc('minute', w.dead_lettered_at, 'UTC'),
           left(w.generation, 200), max(w.dead_lettered_at)
      FROM new_rows w
     WHERE w.superseded_by IS NULL
     GROUP BY 1, 2, 3, 4, 5, 8, 9;
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_count_subjects() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM 1 FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (ARRAY(SELECT DISTINCT c.dead_letter_id FROM changed_rows c))
     ORDER BY l.dead_letter_id
       FOR SHARE;
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT c.subject_key, min(c.type), min(c.id), l.recovery_status,
           CASE TG_OP WHEN 'INSERT' THEN count(*) ELSE -count(*) END, max(l.dead_lettered_at)
      FROM changed_rows c
     CROSS JOIN LATERAL (
           SELECT b.recovery_status, b.dead_lettered_at FROM wh_dead_letters b
            WHERE b.dead_letter_id = c.dead_letter_id AND b.superseded_by IS NULL LIMIT 1) l
     GROUP BY c.subject_key, l.recovery_status;
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_count_updated() RETURNS trigger
    LANGUAGE plpgsql
    SET jit TO 'off'
    AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM new_rows) THEN  -- Every move runs an UPDATE, which usually matches no rows.
        RETURN NULL;
    END IF;
    WITH changed AS (
        SELECT w.dead_letter_id, w.dead_lettered_at, w.generation, w.occurrence_count > o.occurrence_count AS failed_again,
               w.occurrence_count = o.occurrence_count AND (w.error_fingerprint, w.error_fingerprint_version)
                   <> (o.error_fingerprint, o.error_fingerprint_version) AS refingerprinted,
               o.error_fingerprint AS old_fingerprint, o.error_fingerprint_version AS old_version,
               o.source_table AS old_source, o.recovery_status AS old_status,
               o.operator_disposition AS old_disposition, o.superseded_by IS NULL AS was_current,
               w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
               w.operator_disposition, w.superseded_by IS NULL AS is_current
          FROM old_rows o JOIN new_rows w ON w.dead_letter_id = o.dead_letter_id
         WHERE (o.error_fingerprint, o.error_fingerprint_version, o.source_table, o.recovery_status,
                o.operator_disposition, o.occurrence_count, o.superseded_by IS NULL)
               IS DISTINCT FROM
               (w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
                w.operator_disposition, w.occurrence_count, w.superseded_by IS NULL)
    ), adjustments AS (
        SELECT c.old_fingerprint AS fingerprint, c.old_version AS version, c.old_source AS source_table,
               c.old_status AS recovery_status, c.old_disposition AS operator_disposition, -1 AS n, 0 AS occurrence_count,
               NULL::timestamptz AS minute, '' AS generation, NULL::timestamptz AS seen_at
          FROM changed c WHERE c.was_current
        UNION ALL
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, 1, 0, NULL, '', NULL
          FROM changed c WHERE c.is_current
        UNION ALL
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, 0, 1, date_trunc('minute', c.dead_lettered_at, 'UTC'), left(c.generation, 200),
               c.dead_lettered_at
          FROM changed c WHERE c.is_current AND (c.failed_again OR c.refingerprinted)
        UNION ALL
        SELECT c.old_fingerprint, c.old_version, c.old_source, c.old_status, c.old_disposition, 0, -1,
               date_trunc('minute', c.dead_lettered_at, 'UTC'), left(c.generation, 200), NULL
          FROM changed c WHERE c.was_current AND c.refingerprinted
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, n,
                                              occurrence_count, minute, generation, seen_at)
        SELECT fingerprint, version, source_table, recovery_status, operator_disposition, sum(n), sum(occurrence_count),
               minute, generation, max(seen_at)
          FROM adjustments
         GROUP BY 1, 2, 3, 4, 5, 8, 9
        HAVING sum(n) <> 0 OR sum(occurrence_count) <> 0
    )
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT s.subject_key, min(s.type), min(s.id), v.status, sum(v.n), max(c.dead_lettered_at)
      FROM changed c
     CROSS JOIN LATERAL (
           SELECT b.subject_key, b.type, b.id FROM deadletters_subjects b
            WHERE b.dead_letter_id = c.dead_letter_id LIMIT 10000) s
     CROSS JOIN LATERAL (VALUES (c.old_status, -1, c.was_current), (c.recovery_status, 1, c.is_current))
           AS v(status, n, counts)
     WHERE v.counts AND (c.old_status, c.was_current) IS DISTINCT FROM (c.recovery_status, c.is_current)
     GROUP BY s.subject_key, v.status
    HAVING sum(v.n) <> 0;
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_delete_search_entries() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    DELETE FROM deadletters_search_entries WHERE dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM old_letters));
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_due_letters(p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS SETOF uuid
    LANGUAGE sql
    AS $$
    SELECT l.dead_letter_id
      FROM wh_dead_letters l
     WHERE l.recovery_status = 0 AND l.superseded_by IS NULL AND l.next_recovery_at <= p_now
     ORDER BY l.next_recovery_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE SKIP LOCKED
$$;

CREATE FUNCTION public.deadletters_edit_payload(p_dead_letter_id uuid, p_row_version integer, p_event_data jsonb, p_raw bytea, p_bytes integer, p_version integer, p_editor text, p_reason text, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp(), OUT outcome text, OUT version integer) RETURNS record
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_letter wh_dead_letters;
    v_new deadletters_payload_versions;
BEGIN
    SELECT * INTO v_letter FROM wh_dead_letters l WHERE l.dead_letter_id = p_dead_letter_id FOR UPDATE;
    outcome := CASE
        WHEN NOT FOUND THEN 'gone'
        WHEN v_letter.superseded_by IS NOT NULL THEN 'superseded'
        WHEN v_letter.recovery_status = 1 THEN 'recovering'
        WHEN v_letter.recovery_status = 3 THEN 'recovered'
        WHEN v_letter.recovery_status = 4 THEN 'given_up'
        WHEN v_letter.recovery_status = 5 THEN 'redelivered'
        WHEN v_letter.origin ? 'is_read_only' THEN 'read_only_source'
        WHEN v_letter.source_table = 'wh_perspective_events' THEN 'immutable_event'
        WHEN v_letter.row_version <> p_row_version THEN 'stale'
        WHEN coalesce(v_letter.edited_version, 1) >= p_limit THEN 'too_many_versions'
        ELSE '' END;
    IF outcome <> '' THEN
        RETURN;
    END IF;

    IF v_letter.edited_version IS NULL THEN
        INSERT INTO deadletters_payload_versions (
               dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, at)
        VALUES (p_dead_letter_id, 1, v_letter.envelope, v_letter.envelope_raw, v_letter.envelope_bytes,
                v_letter.source_id, v_letter.dead_lettered_at);
    END IF;
    IF p_version IS NULL THEN
        v_new.envelope := jsonb_set(
            CASE jsonb_typeof(v_letter.envelope) WHEN 'object' THEN v_letter.envelope ELSE '{}' END,
            '{event_data}', p_event_data);
        v_new.envelope_raw := p_raw;
        v_new.envelope_bytes := p_bytes;
        v_new.message_id := gen_random_uuid();
    ELSE
        SELECT * INTO v_new FROM deadletters_payload_versions p
         WHERE p.dead_letter_id = p_dead_letter_id AND p.version = p_version;
        IF NOT FOUND THEN
            outcome := 'unknown_version';
            RETURN;
        END IF;
    END IF;
    version := coalesce(v_letter.edited_version, 1) + 1;
    INSERT INTO deadletters_payload_versions (
           dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at)
    VALUES (p_dead_letter_id, version, v_new.envelope, v_new.envelope_raw, v_new.envelope_bytes, v_new.message_id,
            p_editor, p_reason, p_now);
    UPDATE wh_dead_letters l
       SET envelope = v_new.envelope, envelope_raw = v_new.envelope_raw, envelope_bytes = v_new.envelope_bytes,
           edited_version = version, row_version = l.row_version + 1
     WHERE l.dead_letter_id = p_dead_letter_id;
END $$;

CREATE FUNCTION public.deadletters_emit_redeliveries(p_messages jsonb, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    AS $$
    INSERT INTO wh_outbox (message_id, message_type, destination, event_data, stream_id, cycle, max_attempts,
                           scheduled_for, dead_letter_id, recovery_item_id)
    SELECT gen_random_uuid(), l.message_type, 'connector:' || l.source_table,
           jsonb_build_object('dead_letter_id', l.dead_letter_id, 'destination', l.destination), l.stream_id,
           l.cycle + 1, CASE WHEN item.is_canary THEN 1 ELSE 3 END, p_now, l.dead_letter_id, s.item_id
      FROM jsonb_to_recordset(p_messages) AS s(dead_letter_id uuid, item_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     WHERE s.source = 'connector'
     ORDER BY item.position
    RETURNING dead_letter_id
$$;

CREATE FUNCTION public.deadletters_emit_wh_inbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    AS $$
    INSERT INTO wh_inbox AS w (
           partition_number, priority, max_attempts, max_delays, status, scope, is_event, flags, handler_name, received_at, source_service_id, source_commit_sequence, chain_emitted_at, message_id, message_type, event_data, metadata, envelope_raw, envelope_bytes, stream_id, position, cycle,
           scheduled_for, dead_letter_id, recovery_item_id, only_generation, failure_reason)
    SELECT r.partition_number, r.priority, r.max_attempts, r.max_delays, r.status, r.scope, r.is_event, r.flags, r.handler_name, r.received_at, r.source_service_id, r.source_commit_sequence, r.chain_emitted_at, s.message_id, l.message_type, coalesce(l.envelope -> 'event_data', 'null'::jsonb), CASE
           WHEN s.original_id IS NOT DISTINCT FROM l.original_id OR jsonb_typeof(l.metadata) <> 'object' THEN l.metadata
           WHEN s.original_id IS NULL THEN l.metadata - 'original_id'
           ELSE l.metadata || jsonb_build_object('original_id', s.original_id) END, l.envelope_raw, l.envelope_bytes,
           nullif(r.stream_id, '00000000-0000-0000-0000-000000000000'),
           coalesce(r.position, nextval(pg_get_serial_sequence('wh_inbox', 'position'))), l.cycle + 1,
           p_now, l.dead_letter_id, s.item_id, p_generation, 99  -- FailureReason.UNKNOWN
      FROM jsonb_to_recordset(p_messages)
           AS s(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     CROSS JOIN LATERAL jsonb_populate_record(
           NULL::wh_inbox,
           jsonb_build_object('is_event', false, 'status', 1, 'handler_name', '', 'received_at', p_now, 'stream_id', l.stream_id) || coalesce(l.source_row, '{}')
           || CASE WHEN item.is_canary THEN '{"max_attempts": 1}' ELSE '{}' END::jsonb) r
     WHERE s.source = 'wh_inbox'
     ORDER BY r.position, item.position
        ON CONFLICT DO NOTHING
    RETURNING w.dead_letter_id
$$;

CREATE FUNCTION public.deadletters_emit_wh_outbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    AS $$
    INSERT INTO wh_outbox AS w (
           partition_number, priority, max_attempts, max_delays, status, scope, is_event, flags, envelope_type, created_at, published_at, message_id, message_type, event_data, metadata, destination, envelope_raw, envelope_bytes, stream_id, position, cycle,
           scheduled_for, dead_letter_id, recovery_item_id, only_generation, failure_reason)
    SELECT r.partition_number, r.priority, r.max_attempts, r.max_delays, r.status, r.scope, r.is_event, r.flags, r.envelope_type, r.created_at, r.published_at, s.message_id, l.message_type, coalesce(l.envelope -> 'event_data', 'null'::jsonb), CASE
           WHEN s.original_id IS NOT DISTINCT FROM l.original_id OR jsonb_typeof(l.metadata) <> 'object' THEN l.metadata
           WHEN s.original_id IS NULL THEN l.metadata - 'original_id'
           ELSE l.metadata || jsonb_build_object('original_id', s.original_id) END, l.destination, l.envelope_raw, l.envelope_bytes,
           nullif(r.stream_id, '00000000-0000-0000-0000-000000000000'),
           coalesce(r.position, nextval(pg_get_serial_sequence('wh_outbox', 'position'))), l.cycle + 1,
           p_now, l.dead_letter_id, s.item_id, p_generation, 99  -- FailureReason.UNKNOWN
      FROM jsonb_to_recordset(p_messages)
           AS s(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     CROSS JOIN LATERAL jsonb_populate_record(
           NULL::wh_outbox,
           jsonb_build_object('is_event', false, 'status', 1, 'created_at', p_now, 'stream_id', l.stream_id) || coalesce(l.source_row, '{}')
           || CASE WHEN item.is_canary THEN '{"max_attempts": 1}' ELSE '{}' END::jsonb) r
     WHERE s.source = 'wh_outbox'
     ORDER BY r.position, item.position
        ON CONFLICT DO NOTHING
    RETURNING w.dead_letter_id
$$;

CREATE FUNCTION public.deadletters_emit_wh_perspective_events(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    AS $$
    INSERT INTO wh_perspective_events AS w (
           partition_number, priority, max_attempts, max_delays, status, created_at, claimed_at, event_work_id, perspective_name, event_id, envelope_raw, envelope_bytes, stream_id, position, cycle,
           scheduled_for, dead_letter_id, recovery_item_id, only_generation, failure_reason)
    SELECT r.partition_number, r.priority, r.max_attempts, r.max_delays, r.status, r.created_at, r.claimed_at, s.message_id, l.perspective_name, coalesce(r.event_id, (l.envelope ->> 'event_id')::uuid), NULL, l.envelope_bytes,
           nullif(r.stream_id, '00000000-0000-0000-0000-000000000000'),
           coalesce(r.position, nextval(pg_get_serial_sequence('wh_perspective_events', 'position'))), l.cycle + 1,
           p_now, l.dead_letter_id, s.item_id, p_generation, 99  -- FailureReason.UNKNOWN
      FROM jsonb_to_recordset(p_messages)
           AS s(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
     CROSS JOIN LATERAL jsonb_populate_record(
           NULL::wh_perspective_events,
           jsonb_build_object('status', 0, 'created_at', p_now, 'stream_id', l.stream_id) || coalesce(l.source_row, '{}')
           || CASE WHEN item.is_canary THEN '{"max_attempts": 1}' ELSE '{}' END::jsonb) r
     WHERE s.source = 'wh_perspective_events'
     ORDER BY r.position, item.position
        ON CONFLICT DO NOTHING
    RETURNING w.dead_letter_id
$$;

CREATE FUNCTION public.deadletters_end_overdue_items(p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.state = 'sent' AND i.deadline_at <= p_now
           AND (EXISTS (SELECT FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id FOR UPDATE SKIP LOCKED)
                OR NOT EXISTS (SELECT FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id))
         LIMIT p_limit FOR UPDATE SKIP LOCKED);
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN 0;
    END IF;
    UPDATE wh_inbox SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    UPDATE wh_outbox SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    UPDATE wh_perspective_events SET only_generation = NULL
     WHERE dead_letter_id = ANY (v_letters) AND processed_at IS NULL AND only_generation IS NOT NULL;
    UPDATE deadletters_recovery_items i SET state = 'skipped', ended_at = p_now, reason = 'predecessor_timed_out'
     WHERE i.state = 'waiting' AND i.stream_id IS NOT NULL AND (i.run_id, i.stream_id) IN (
           SELECT overdue.run_id, overdue.stream_id FROM deadletters_recovery_items overdue
            WHERE overdue.dead_letter_id = ANY (v_letters) AND overdue.state = 'sent');
    PERFORM deadletters_record_timeouts(v_letters, '', p_now);
    RETURN cardinality(v_letters);
END $$;

CREATE FUNCTION public.deadletters_end_recovery_items(p_outcomes jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_states jsonb := (
        SELECT jsonb_object_agg(o.item_id, o.state) FROM jsonb_to_recordset(p_outcomes) AS o(item_id uuid, state text));
BEGIN
    UPDATE deadletters_recovery_items i
       SET state = v_states ->> i.item_id::text, reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = ANY (ARRAY(SELECT jsonb_object_keys(v_states)::uuid))
       AND i.state IN ('sent', 'timed_out', 'redelivered');
END $$;

CREATE FUNCTION public.deadletters_enqueue_hooks(p_letters uuid[]) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_queued integer;
BEGIN
    INSERT INTO wh_inbox (message_id, message_type, event_data, metadata, envelope_bytes)
    SELECT md5('occurrence ' || l.occurrence_count || ' of ' || l.dead_letter_id)::uuid, 'dead_letter:' || l.message_type,
           t.payload, '{}', octet_length(t.payload::text)
      FROM unnest(p_letters) AS p(id)
     CROSS JOIN LATERAL (
           SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p.id LIMIT 1) l
      JOIN queues_dead_letter_subscriptions s ON s.message_type = l.message_type
     CROSS JOIN LATERAL (SELECT jsonb_build_object(
               'dead_letter_id', l.dead_letter_id, 'source', l.source_table, 'message_id', l.source_id,
               'type', l.message_type, 'perspective', l.perspective_name, 'stream_id', l.stream_id,
               'cause', l.cause, 'reason', l.failure_reason, 'attempts', l.attempts_when_dlq,
               'occurrence_count', l.occurrence_count, 'generation', l.generation,
               'failure', deadletters_hook_failure(l.error_text, l.failure_detail)) AS payload) t
     ORDER BY l.dead_letter_id
    ON CONFLICT (message_id) DO NOTHING;
    GET DIAGNOSTICS v_queued = ROW_COUNT;
    RETURN v_queued;
END $$;

CREATE FUNCTION public.deadletters_error_fingerprint(p_error text) RETURNS character varying
    LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE
    AS $$
    SELECT left(encode(sha256(convert_to(array_to_string(
               coalesce(substring(lines[1] FROM '[A-Z][A-Za-z0-9_]+(?:\.[A-Z][A-Za-z0-9_]+)*'), '') || ARRAY(
                   SELECT f.frame
                     FROM unnest(lines) WITH ORDINALITY AS l(line, number)
                    CROSS JOIN LATERAL (SELECT substring(l.line FROM '^\s+at\s+([^\s(]+)') AS frame) f
                    WHERE l.number > 1
                      AND f.frame !~ '^(?:(?:Microsoft|System|Npgsql)\.|Whizbang\.Core\.(?:Workers|Messaging\.Internal)\.)'
                    ORDER BY l.number
                    LIMIT 3),
               ':'), 'UTF8')), 'hex'), 16)
      FROM (SELECT string_to_array(left(p_error, 262144), E'\n') AS lines) s
$$;

CREATE FUNCTION public.deadletters_error_fingerprint_version() RETURNS smallint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$SELECT 1::smallint$$;

CREATE FUNCTION public.deadletters_error_line(p_error text) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT left(split_part(ltrim(left(p_error, 2000), E' \t\r\n'), E'\n', 1), 300)
$$;

CREATE TABLE public.deadletters_occurrences (
    id bigint NOT NULL,
    number integer NOT NULL,
    dead_lettered_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    dead_lettered_by uuid,
    generation text NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    cause text NOT NULL,
    failure_reason integer NOT NULL,
    error_text text,
    last_reported_error text,
    failure_detail jsonb,
    error_fingerprint character varying(16),
    error_fingerprint_version smallint,
    attempts integer NOT NULL,
    delays integer DEFAULT 0 NOT NULL,
    recovery_item_id uuid,
    recovery_sent_at timestamp with time zone,
    recovery_actor text,
    outcome text,
    skip_reason text,
    recovery_ended_at timestamp with time zone,
    import_key uuid,
    dead_letter_id uuid NOT NULL,
    CONSTRAINT deadletters_occurrences_outcome_follows_recovery CHECK ((((outcome IS NULL) AND (recovery_ended_at IS NULL)) OR ((outcome IS NOT NULL) AND (recovery_ended_at IS NOT NULL) AND (recovery_sent_at IS NOT NULL)))),
    CONSTRAINT deadletters_occurrences_timestamps_in_range CHECK ((((dead_lettered_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (dead_lettered_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((recovery_ended_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (recovery_ended_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((recovery_sent_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (recovery_sent_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

CREATE FUNCTION public.deadletters_failed_again(p_previous public.deadletters_occurrences, p_cause text, p_error text, p_fingerprint character varying, p_version smallint) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT p_cause = p_previous.cause AND p_cause NOT IN ('no_handler', 'unreadable')
       AND CASE WHEN p_version = p_previous.error_fingerprint_version
                THEN p_fingerprint = p_previous.error_fingerprint
                ELSE deadletters_error_fingerprint(p_error)
                     IS NOT DISTINCT FROM deadletters_error_fingerprint(p_previous.error_text) END
$$;

CREATE FUNCTION public.deadletters_find_imported_letters(p_connector text, p_source_ids uuid[]) RETURNS SETOF uuid
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, p_connector) AND l.superseded_by IS NULL
              AND (l.source_id, l.source_table) <= (s.id, p_connector)
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

CREATE FUNCTION public.deadletters_find_letters_wh_inbox(p_message_ids uuid[]) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT s.id, l.dead_letter_id FROM unnest(p_message_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, 'wh_inbox') AND l.superseded_by IS NULL
              AND (l.source_id, l.source_table) <= (s.id, 'wh_inbox')
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

CREATE FUNCTION public.deadletters_find_letters_wh_outbox(p_message_ids uuid[]) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT s.id, l.dead_letter_id FROM unnest(p_message_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, 'wh_outbox') AND l.superseded_by IS NULL
              AND (l.source_id, l.source_table) <= (s.id, 'wh_outbox')
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

CREATE FUNCTION public.deadletters_find_letters_wh_perspective_events(p_message_ids uuid[]) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT s.id, l.dead_letter_id FROM unnest(p_message_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, 'wh_perspective_events') AND l.superseded_by IS NULL
              AND (l.source_id, l.source_table) <= (s.id, 'wh_perspective_events')
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

CREATE FUNCTION public.deadletters_fixed_groups_to_replay(p_build text, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    SET jit TO 'off'
    AS $$
    SELECT g.group_id
      FROM deadletters_failure_groups g
     WHERE g.state = 'fixed' AND g.fixed_in_generation = p_build
       AND NOT EXISTS (SELECT FROM deadletters_recovery_runs r
                        WHERE r.group_id = g.group_id AND r.generation = p_build AND r.kind = 'replay')
       AND EXISTS (SELECT FROM deadletters_replayable_letters(g.group_id, p_build, p_now))
     ORDER BY g.group_id
     LIMIT p_limit
$$;

CREATE FUNCTION public.deadletters_generations_to_replay(p_ids bigint[]) RETURNS TABLE(id bigint)
    LANGUAGE sql STABLE
    AS $$
    SELECT k.id
      FROM deadletters_generations k
     WHERE k.id = ANY (p_ids)
       AND (k.replay_ended_at IS NULL OR EXISTS (
               SELECT FROM deadletters_generations o
                WHERE o.service = k.service AND o.first_seen_at < k.first_seen_at
                  AND o.last_seen_at > k.replay_ended_at AND o.id <> ALL (p_ids)))
     ORDER BY k.first_seen_at, k.id
$$;

CREATE TABLE public.deadletters_recovery_policies (
    id bigint NOT NULL,
    name character varying(100) NOT NULL,
    cause character varying(20) NOT NULL,
    failure_reason integer,
    is_automatic boolean DEFAULT true NOT NULL,
    max_recoveries integer DEFAULT 0 NOT NULL,
    cooldown_seconds integer DEFAULT 3600 NOT NULL,
    exhausted_action text DEFAULT 'hold'::text NOT NULL,
    CONSTRAINT deadletters_recovery_policies_action_valid CHECK ((exhausted_action = ANY (ARRAY['hold'::text, 'give_up'::text]))),
    CONSTRAINT deadletters_recovery_policies_cooldown_seconds_check CHECK ((cooldown_seconds >= 0)),
    CONSTRAINT deadletters_recovery_policies_max_recoveries_check CHECK ((max_recoveries >= 0))
);

CREATE FUNCTION public.deadletters_get_policy(p_cause text, p_reason integer) RETURNS public.deadletters_recovery_policies
    LANGUAGE sql STABLE
    AS $$
    SELECT p.*
      FROM deadletters_recovery_policies p
     WHERE p.cause = coalesce(nullif(p_cause, ''), CASE p_reason WHEN 6 THEN 'worker_lost' ELSE 'attempts_exhausted' END)
       AND (p.failure_reason = p_reason OR p.failure_reason IS NULL)
     ORDER BY p.failure_reason NULLS LAST
     LIMIT 1
$$;

CREATE FUNCTION public.deadletters_groups_to_replay(p_build text, p_after uuid, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(group_id uuid, is_due boolean)
    LANGUAGE sql STABLE
    SET jit TO 'off'
    AS $$
    SELECT g.group_id,
           NOT EXISTS (SELECT FROM deadletters_recovery_runs r
                        WHERE r.group_id = g.group_id AND r.generation = p_build AND r.kind = 'replay')
           AND EXISTS (SELECT FROM deadletters_replayable_letters(g.group_id, p_build, p_now))
      FROM (SELECT group_id FROM deadletters_failure_groups WHERE group_id > p_after ORDER BY group_id LIMIT p_limit) g
     ORDER BY g.group_id
$$;

CREATE FUNCTION public.deadletters_hold_lost_letters(p_limit integer, p_grace interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE sql
    AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.superseded_by IS NULL AND l.last_recovery_at < p_now - p_grace
           AND l.redelivered_at IS NULL AND NOT EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id))
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now)
$$;

CREATE FUNCTION public.deadletters_hold_timed_out(p_letters uuid[], p_now timestamp with time zone, p_reason text DEFAULT 'message_lost'::text) RETURNS integer
    LANGUAGE sql
    AS $$
    UPDATE wh_dead_letters
       SET recovery_status = CASE operator_disposition WHEN 3 THEN 4 ELSE 2 END, row_version = row_version + 1
     WHERE dead_letter_id = ANY (p_letters);
    SELECT deadletters_unblock_stream(l) FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (p_letters) AND l.recovery_status = 4;
    SELECT deadletters_record_timeouts(p_letters, p_reason, p_now);
    SELECT cardinality(p_letters);
$$;

CREATE FUNCTION public.deadletters_hook_failure(p_text text, p_detail jsonb) RETURNS jsonb
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$
    SELECT CASE WHEN p_text IS NULL AND p_detail IS NULL THEN NULL
                ELSE CASE
                    WHEN p_detail IS NULL OR jsonb_typeof(p_detail) <> 'object' THEN '{}'
                    WHEN octet_length(p_detail::text) > 500000 OR jsonb_path_exists(p_detail, '$.**{40}')
                      OR jsonb_path_exists(p_detail, '$.** ? (@ > 1e1000 || @ < -1e1000)')
                    THEN '{"detail": {"… detail": "omitted: too large or too deeply nested; see the dead letter"}}'
                    ELSE p_detail
                END || jsonb_build_object('text', left(p_text, 50000)) END
$_$;

CREATE FUNCTION public.deadletters_import(p_connector text, p_messages jsonb, p_bodies bytea[], p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_letters uuid[];
    v_reopened jsonb;
BEGIN
    WITH messages AS MATERIALIZED (
        SELECT m.*, least(m.failed_at, p_now) AS dead_lettered_at,
               p.is_automatic AND (m.destination IS NOT NULL OR m.token_cycle IS NOT NULL) AS is_automatic,
               p.max_recoveries, p.cooldown_seconds,
               CASE p.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status
          FROM ROWS FROM (jsonb_to_recordset(p_messages) AS (
               dead_letter_id uuid, source_id uuid, import_key uuid, is_new boolean, token_cycle integer,
               message_type text, destination text, stream_id uuid, event_data text, metadata jsonb, origin jsonb,
               failure_reason integer, error_text text, failure_detail jsonb, failed_at timestamptz, attempts integer,
               generation text, fingerprint text, fingerprint_version smallint), unnest(p_bodies)) AS m(
               dead_letter_id, source_id, import_key, is_new, token_cycle, message_type, destination, stream_id,
               event_data, metadata, origin, failure_reason, error_text, failure_detail, failed_at, attempts,
               generation, fingerprint, fingerprint_version, body)
          LEFT JOIN LATERAL (
               SELECT * FROM deadletters_recovery_policies p
                WHERE p.cause = 'imported' AND (p.failure_reason = m.failure_reason OR p.failure_reason IS NULL)
                ORDER BY p.failure_reason NULLS LAST LIMIT 1) p ON true
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, origin, failure_reason, error_text, error_line, failure_detail, cause,
               attempts_when_dlq, delays_when_dlq, dead_lettered_at, first_dead_lettered_at, generation,
               error_fingerprint, error_fingerprint_version, recovery_status, next_recovery_at)
        SELECT m.dead_letter_id, p_connector, m.source_id, m.stream_id, m.message_type, m.destination,
               jsonb_build_object('event_data', m.event_data::jsonb), m.metadata, m.body, octet_length(m.body),
               m.origin, m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail,
               'imported', m.attempts, 0, m.dead_lettered_at, m.dead_lettered_at, m.generation, m.fingerprint,
               m.fingerprint_version,
               CASE WHEN m.is_automatic AND m.max_recoveries = 0 THEN m.exhausted_status ELSE 0 END,
               CASE WHEN m.is_automatic AND m.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(m.cooldown_seconds, 0) END
          FROM messages m
         WHERE m.is_new
        RETURNING l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, l.cycle, l.current_item_id
    ), reopened AS (
        UPDATE wh_dead_letters l
           SET metadata = CASE WHEN m.token_cycle IS NULL THEN m.metadata ELSE l.metadata END,
               origin = CASE WHEN m.token_cycle IS NULL THEN m.origin ELSE l.origin END,
               destination = CASE WHEN m.token_cycle IS NULL THEN coalesce(m.destination, l.destination)
                                  ELSE l.destination END,
               failure_reason = m.failure_reason, error_text = m.error_text,
               error_line = deadletters_error_line(m.error_text), failure_detail = m.failure_detail,
               cause = 'imported', attempts_when_dlq = m.attempts, generation = m.generation,
               -- RabbitMQ repeats the time of the first failure.
               dead_lettered_at = CASE WHEN m.dead_lettered_at > greatest(l.dead_lettered_at, l.last_recovery_at)
                                       THEN m.dead_lettered_at ELSE p_now END,
               dead_lettered_by = NULL, error_fingerprint = m.fingerprint,
               error_fingerprint_version = m.fingerprint_version, fingerprint_checked_at = NULL,
               -- The message can return before the outbox has recorded its redelivery, which then changes nothing.
               cycle = l.cycle + (l.recovery_status = 1 AND l.redelivered_at IS NULL)::integer,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN m.is_automatic AND l.recovery_attempts >= m.max_recoveries
                             THEN m.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = 1 THEN p_now
                   WHEN l.operator_disposition = 0 AND m.is_automatic AND l.recovery_attempts < m.max_recoveries
                   THEN p_now + deadletters_cooldown_after(m.cooldown_seconds, l.recovery_attempts) END
          FROM messages m
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM messages WHERE NOT is_new))
           AND l.dead_letter_id = m.dead_letter_id
        RETURNING l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, l.cycle, l.current_item_id
    ), letters AS (
        SELECT * FROM created UNION ALL SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (
               dead_letter_id, number, dead_lettered_at, generation, cycle, cause, failure_reason, error_text,
               failure_detail, error_fingerprint, error_fingerprint_version, attempts, import_key)
        SELECT l.dead_letter_id, l.occurrence_count, l.dead_lettered_at, m.generation, least(m.token_cycle, l.cycle),
               'imported', m.failure_reason, m.error_text, m.failure_detail, m.fingerprint, m.fingerprint_version,
               m.attempts, m.import_key
          FROM letters l JOIN messages m USING (dead_letter_id)
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
        SELECT m.dead_letter_id, min(s.number), s.type, s.id, deadletters_subject_key(s.type, s.id)
          FROM messages m
         CROSS JOIN LATERAL ROWS FROM (jsonb_to_recordset(m.failure_detail -> 'subjects') AS (type text, id text))
               WITH ORDINALITY AS s(type, id, number)
         WHERE m.is_new
         GROUP BY m.dead_letter_id, s.type, s.id
    )
    SELECT array_agg(l.dead_letter_id),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', l.current_item_id)) FILTER (WHERE l.occurrence_count > 1)
      INTO v_letters, v_reopened FROM letters l;

    IF v_reopened IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_reopened);
        PERFORM deadletters_record_failed_recoveries(v_reopened, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions) THEN
        PERFORM deadletters_enqueue_hooks(v_letters);
    END IF;
END $$;

CREATE FUNCTION public.deadletters_join_errors(p_error text, p_stored_error text) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT CASE WHEN nullif(p_stored_error, '') IS NULL OR p_stored_error = p_error THEN p_error
                WHEN p_error IS NULL THEN p_stored_error
                ELSE p_error || E'\nlast error: ' || p_stored_error END
$$;

CREATE FUNCTION public.deadletters_latest_occurrences(p_letters uuid[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT latest.id FROM unnest(p_letters) AS letter(id)
         CROSS JOIN LATERAL (
               SELECT o.id FROM deadletters_occurrences o
                WHERE o.dead_letter_id = letter.id ORDER BY o.number DESC LIMIT 1) latest);
END $$;

CREATE FUNCTION public.deadletters_lock_newly_handled(p_worker_timeout interval, p_max_recoveries integer, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS SETOF uuid
    LANGUAGE sql
    SET jit TO 'off'
    AS $_$
    WITH workers AS (
        SELECT metadata, last_heartbeat_at FROM wh_service_instances WHERE last_heartbeat_at > p_now - p_worker_timeout
    ), handlers AS MATERIALIZED (
        SELECT h.perspective, h.type #>> '{}' AS type, max(w.last_heartbeat_at) AS reported_at
          FROM workers w
         CROSS JOIN LATERAL (
               SELECT '', jsonb_path_query(w.metadata, '$.types[*]')
               UNION ALL
               SELECT p ->> 'key', jsonb_path_query(p, '$.value[*]')
                 FROM jsonb_path_query(w.metadata, '$.perspectives.keyvalue()', silent => true) AS p
         ) h(perspective, type)
         GROUP BY 1, 2
    )
    SELECT l.dead_letter_id
      FROM handlers h
      JOIN wh_dead_letters l
        ON left(l.message_type, 200) = left(h.type, 200)  -- Matches the index.
       AND l.message_type = h.type AND coalesce(l.perspective_name, '') = h.perspective
      LEFT JOIN deadletters_group_fingerprints f
        ON f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version
      LEFT JOIN deadletters_failure_groups g ON g.group_id = f.group_id
     WHERE l.cause = 'no_handler' AND l.recovery_status = 0 AND l.superseded_by IS NULL
       AND l.source_table IN ('wh_inbox', 'wh_perspective_events') AND l.dead_lettered_at < h.reported_at
       AND l.next_recovery_at IS NULL AND l.recovery_attempts < p_max_recoveries
       AND l.operator_disposition = 0 AND coalesce(g.operator_disposition, 0) = 0
       AND (greatest(l.muted_until, g.muted_until) > p_now) IS NOT TRUE
       AND (g.muted_until_count > g.letters) IS NOT TRUE
       AND NOT EXISTS (
           SELECT FROM (VALUES (l.muted_until_generation), (g.muted_until_generation),
                               (CASE g.state WHEN 'fixed' THEN g.fixed_in_generation END)) AS awaited(build)
            WHERE awaited.build <> '' AND NOT EXISTS (SELECT FROM deadletters_generations n WHERE n.build = awaited.build))
     ORDER BY l.dead_lettered_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE OF l SKIP LOCKED
$_$;

CREATE FUNCTION public.deadletters_move_batch(p_source_table text, p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid DEFAULT NULL::uuid, p_force boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    AS $$
BEGIN
    CASE p_source_table
    WHEN 'wh_inbox' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_inbox(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    WHEN 'wh_outbox' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_outbox(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    WHEN 'wh_perspective_events' THEN
        RETURN QUERY SELECT * FROM deadletters_move_wh_perspective_events(
            p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now);
    ELSE
        RAISE EXCEPTION 'unknown source table %', coalesce(quote_literal(p_source_table), 'NULL')
            USING ERRCODE = 'invalid_parameter_value',
                  HINT = 'Known: wh_inbox, wh_outbox, wh_perspective_events.';
    END CASE;
END $$;

CREATE FUNCTION public.deadletters_move_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_message_ids uuid[];
    v_stream_leased uuid[];
    v_existing jsonb := '[]';
    v_used_ids uuid[] := '{}';
    v_proposed_ids uuid[];
    v_may_block boolean;
    v_letters uuid[];
    v_moved_ids uuid[];
    v_letter_ids uuid[];
    v_types text[];
    v_blocks jsonb;
    v_unblocks jsonb;
    v_failed_again jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id), bool_or(m.blocks_stream IS NOT FALSE)
      INTO v_message_ids, v_proposed_ids, v_may_block
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid, blocks_stream boolean);
    v_letters := ARRAY(
        SELECT w.dead_letter_id FROM wh_inbox w WHERE w.message_id = ANY (v_message_ids) AND w.dead_letter_id IS NOT NULL
        UNION
        SELECT l.dead_letter_id FROM deadletters_find_letters_wh_inbox(v_message_ids) l
        UNION
        SELECT l.dead_letter_id FROM unnest(v_proposed_ids) AS g(id)
         CROSS JOIN LATERAL (SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = g.id LIMIT 1) l);
    IF cardinality(v_letters) > 0 THEN
        PERFORM 1 FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters)
         ORDER BY l.dead_letter_id
           FOR UPDATE;
        -- A message reopens the letter that it was recovered from, or else the letter with its id. The count of
        -- automatic recoveries restarts on a build that the letter has not been tried on.
        SELECT coalesce(jsonb_agg(jsonb_build_object(
                   'source_id', w.message_id, 'dead_letter_id', l.dead_letter_id,
                   'recoveries_used', CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
                                     SELECT FROM deadletters_occurrences e
                                      WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation)
                                 THEN l.recovery_attempts ELSE 0 END)), '[]')
          INTO v_existing
          FROM wh_inbox w
          LEFT JOIN LATERAL (
               SELECT d.dead_letter_id, d.superseded_by FROM wh_dead_letters d
                WHERE d.dead_letter_id = w.dead_letter_id LIMIT 1) a ON a.superseded_by IS NULL
          LEFT JOIN deadletters_find_letters_wh_inbox(v_message_ids) b ON b.source_id = w.message_id
         CROSS JOIN LATERAL (
               SELECT d.* FROM wh_dead_letters d
                WHERE d.dead_letter_id = coalesce(a.dead_letter_id, b.dead_letter_id) LIMIT 1) l
         WHERE w.message_id = ANY (v_message_ids);
        v_used_ids := ARRAY(SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters));
    END IF;
    v_stream_leased := ARRAY(
        SELECT w.message_id FROM wh_inbox w
         CROSS JOIN LATERAL (
               SELECT s.lease_token, s.lease_expiry, s.instance_id FROM wh_streams s
                WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id LIMIT 1) s
         WHERE w.message_id = ANY (v_message_ids) AND w.stream_id IS NOT NULL
           AND CASE WHEN p_lease_token IS NOT NULL THEN s.lease_token = p_lease_token
                    ELSE s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id END);
    IF v_may_block THEN
        PERFORM 1 FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
           JOIN wh_inbox w ON w.message_id = m.source_id AND w.message_id = ANY (v_message_ids)
           JOIN wh_streams s ON s.queue = 'wh_inbox' AND s.stream_id = w.stream_id
          WHERE coalesce(m.blocks_stream, false OR s.held_by IS NOT NULL)
          ORDER BY s.queue, s.stream_id
            FOR UPDATE OF s;
    END IF;

    SELECT t.moved_ids, t.letter_ids, t.types, t.blocks, t.unblocks, t.failed_again
      INTO v_moved_ids, v_letter_ids, v_types, v_blocks, v_unblocks, v_failed_again
      FROM deadletters_write_moves_wh_inbox(p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now,
           v_message_ids, v_stream_leased, v_existing, v_letters, v_used_ids) t;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_block_streams(v_blocks, p_lease_token);
    END IF;
    IF v_unblocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_unblocks, p_now);
    END IF;
    IF v_failed_again IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_failed_again);
        PERFORM deadletters_record_failed_recoveries(v_failed_again, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions s WHERE s.message_type = ANY (v_types)) THEN
        PERFORM deadletters_enqueue_hooks(v_letter_ids);
    END IF;
    RETURN QUERY SELECT m.source_id, m.dead_letter_id
      FROM unnest(v_moved_ids, v_letter_ids) AS m(source_id, dead_letter_id);
END $$;

CREATE FUNCTION public.deadletters_move_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_message_ids uuid[];
    v_stream_leased uuid[];
    v_existing jsonb := '[]';
    v_used_ids uuid[] := '{}';
    v_proposed_ids uuid[];
    v_may_block boolean;
    v_letters uuid[];
    v_moved_ids uuid[];
    v_letter_ids uuid[];
    v_types text[];
    v_blocks jsonb;
    v_unblocks jsonb;
    v_failed_again jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id), bool_or(m.blocks_stream IS NOT FALSE)
      INTO v_message_ids, v_proposed_ids, v_may_block
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid, blocks_stream boolean);
    v_letters := ARRAY(
        SELECT w.dead_letter_id FROM wh_outbox w WHERE w.message_id = ANY (v_message_ids) AND w.dead_letter_id IS NOT NULL
        UNION
        SELECT l.dead_letter_id FROM deadletters_find_letters_wh_outbox(v_message_ids) l
        UNION
        SELECT l.dead_letter_id FROM unnest(v_proposed_ids) AS g(id)
         CROSS JOIN LATERAL (SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = g.id LIMIT 1) l);
    IF cardinality(v_letters) > 0 THEN
        PERFORM 1 FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters)
         ORDER BY l.dead_letter_id
           FOR UPDATE;
        -- A message reopens the letter that it was recovered from, or else the letter with its id. The count of
        -- automatic recoveries restarts on a build that the letter has not been tried on.
        SELECT coalesce(jsonb_agg(jsonb_build_object(
                   'source_id', w.message_id, 'dead_letter_id', l.dead_letter_id,
                   'recoveries_used', CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
                                     SELECT FROM deadletters_occurrences e
                                      WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation)
                                 THEN l.recovery_attempts ELSE 0 END)), '[]')
          INTO v_existing
          FROM wh_outbox w
          LEFT JOIN LATERAL (
               SELECT d.dead_letter_id, d.superseded_by FROM wh_dead_letters d
                WHERE d.dead_letter_id = w.dead_letter_id LIMIT 1) a ON a.superseded_by IS NULL
          LEFT JOIN deadletters_find_letters_wh_outbox(v_message_ids) b ON b.source_id = w.message_id
         CROSS JOIN LATERAL (
               SELECT d.* FROM wh_dead_letters d
                WHERE d.dead_letter_id = coalesce(a.dead_letter_id, b.dead_letter_id) LIMIT 1) l
         WHERE w.message_id = ANY (v_message_ids);
        v_used_ids := ARRAY(SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters));
    END IF;
    v_stream_leased := ARRAY(
        SELECT w.message_id FROM wh_outbox w
         CROSS JOIN LATERAL (
               SELECT s.lease_token, s.lease_expiry, s.instance_id FROM wh_streams s
                WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id LIMIT 1) s
         WHERE w.message_id = ANY (v_message_ids) AND w.stream_id IS NOT NULL
           AND CASE WHEN p_lease_token IS NOT NULL THEN s.lease_token = p_lease_token
                    ELSE s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id END);
    IF v_may_block THEN
        PERFORM 1 FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
           JOIN wh_outbox w ON w.message_id = m.source_id AND w.message_id = ANY (v_message_ids)
           JOIN wh_streams s ON s.queue = 'wh_outbox' AND s.stream_id = w.stream_id
          WHERE coalesce(m.blocks_stream, false OR s.held_by IS NOT NULL)
          ORDER BY s.queue, s.stream_id
            FOR UPDATE OF s;
    END IF;

    SELECT t.moved_ids, t.letter_ids, t.types, t.blocks, t.unblocks, t.failed_again
      INTO v_moved_ids, v_letter_ids, v_types, v_blocks, v_unblocks, v_failed_again
      FROM deadletters_write_moves_wh_outbox(p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now,
           v_message_ids, v_stream_leased, v_existing, v_letters, v_used_ids) t;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_block_streams(v_blocks, p_lease_token);
    END IF;
    IF v_unblocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_unblocks, p_now);
    END IF;
    IF v_failed_again IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_failed_again);
        PERFORM deadletters_record_failed_recoveries(v_failed_again, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions s WHERE s.message_type = ANY (v_types)) THEN
        PERFORM deadletters_enqueue_hooks(v_letter_ids);
    END IF;
    RETURN QUERY SELECT m.source_id, m.dead_letter_id
      FROM unnest(v_moved_ids, v_letter_ids) AS m(source_id, dead_letter_id);
END $$;

CREATE FUNCTION public.deadletters_move_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_message_ids uuid[];
    v_stream_leased uuid[];
    v_existing jsonb := '[]';
    v_used_ids uuid[] := '{}';
    v_proposed_ids uuid[];
    v_may_block boolean;
    v_letters uuid[];
    v_moved_ids uuid[];
    v_letter_ids uuid[];
    v_types text[];
    v_blocks jsonb;
    v_unblocks jsonb;
    v_failed_again jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id), bool_or(m.blocks_stream IS NOT FALSE)
      INTO v_message_ids, v_proposed_ids, v_may_block
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid, blocks_stream boolean);
    v_letters := ARRAY(
        SELECT w.dead_letter_id FROM wh_perspective_events w WHERE w.event_work_id = ANY (v_message_ids) AND w.dead_letter_id IS NOT NULL
        UNION
        SELECT l.dead_letter_id FROM deadletters_find_letters_wh_perspective_events(v_message_ids) l
        UNION
        SELECT l.dead_letter_id FROM unnest(v_proposed_ids) AS g(id)
         CROSS JOIN LATERAL (SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = g.id LIMIT 1) l);
    IF cardinality(v_letters) > 0 THEN
        PERFORM 1 FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters)
         ORDER BY l.dead_letter_id
           FOR UPDATE;
        -- A message reopens the letter that it was recovered from, or else the letter with its id. The count of
        -- automatic recoveries restarts on a build that the letter has not been tried on.
        SELECT coalesce(jsonb_agg(jsonb_build_object(
                   'source_id', w.event_work_id, 'dead_letter_id', l.dead_letter_id,
                   'recoveries_used', CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
                                     SELECT FROM deadletters_occurrences e
                                      WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation)
                                 THEN l.recovery_attempts ELSE 0 END)), '[]')
          INTO v_existing
          FROM wh_perspective_events w
          LEFT JOIN LATERAL (
               SELECT d.dead_letter_id, d.superseded_by FROM wh_dead_letters d
                WHERE d.dead_letter_id = w.dead_letter_id LIMIT 1) a ON a.superseded_by IS NULL
          LEFT JOIN deadletters_find_letters_wh_perspective_events(v_message_ids) b ON b.source_id = w.event_work_id
         CROSS JOIN LATERAL (
               SELECT d.* FROM wh_dead_letters d
                WHERE d.dead_letter_id = coalesce(a.dead_letter_id, b.dead_letter_id) LIMIT 1) l
         WHERE w.event_work_id = ANY (v_message_ids);
        v_used_ids := ARRAY(SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters));
    END IF;
    v_stream_leased := ARRAY(
        SELECT w.event_work_id FROM wh_perspective_events w
         CROSS JOIN LATERAL (
               SELECT s.lease_token, s.lease_expiry, s.instance_id FROM wh_streams s
                WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id LIMIT 1) s
         WHERE w.event_work_id = ANY (v_message_ids) AND w.stream_id IS NOT NULL
           AND CASE WHEN p_lease_token IS NOT NULL THEN s.lease_token = p_lease_token
                    ELSE s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id END);
    IF v_may_block THEN
        PERFORM 1 FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
           JOIN wh_perspective_events w ON w.event_work_id = m.source_id AND w.event_work_id = ANY (v_message_ids)
           JOIN wh_streams s ON s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id
          WHERE coalesce(m.blocks_stream, true OR s.held_by IS NOT NULL)
          ORDER BY s.queue, s.stream_id
            FOR UPDATE OF s;
    END IF;

    SELECT t.moved_ids, t.letter_ids, t.types, t.blocks, t.unblocks, t.failed_again
      INTO v_moved_ids, v_letter_ids, v_types, v_blocks, v_unblocks, v_failed_again
      FROM deadletters_write_moves_wh_perspective_events(p_moves, p_instance_id, p_generation, p_lease_token, p_force, p_now,
           v_message_ids, v_stream_leased, v_existing, v_letters, v_used_ids) t;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_block_streams(v_blocks, p_lease_token);
    END IF;
    IF v_unblocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_unblocks, p_now);
    END IF;
    IF v_failed_again IS NOT NULL THEN
        PERFORM deadletters_write_subjects(v_failed_again);
        PERFORM deadletters_record_failed_recoveries(v_failed_again, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions s WHERE s.message_type = ANY (v_types)) THEN
        PERFORM deadletters_enqueue_hooks(v_letter_ids);
    END IF;
    RETURN QUERY SELECT m.source_id, m.dead_letter_id
      FROM unnest(v_moved_ids, v_letter_ids) AS m(source_id, dead_letter_id);
END $$;

CREATE FUNCTION public.deadletters_purge(p_dead_letters uuid[], p_unblock_streams boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(dead_letter_id uuid, outcome text)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_purged uuid[];
    v_outcomes jsonb;
    v_blocks jsonb;
    v_subject_keys uuid[];
BEGIN
    LOCK TABLE deadletters_legal_holds IN SHARE MODE;
    PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (p_dead_letters) ORDER BY l.dead_letter_id FOR UPDATE;

    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'queue', s.queue, 'stream_id', s.stream_id, 'held_by', l.dead_letter_id) ORDER BY s.queue, s.stream_id), '[]')
      INTO v_blocks
      FROM wh_dead_letters l
      JOIN wh_streams s ON s.queue = concat_ws(':', l.source_table, l.perspective_name) AND s.stream_id = l.stream_id
           AND (s.held_by = l.dead_letter_id
                OR EXISTS (SELECT FROM queues_stream_blocks b WHERE b.dead_letter_id = l.dead_letter_id))
     WHERE l.dead_letter_id = ANY (p_dead_letters) AND l.recovery_status <> 1;

    WITH on_legal_hold AS (
        SELECT DISTINCT h.dead_letter_id FROM deadletters_legally_held h WHERE h.dead_letter_id = ANY (p_dead_letters)
    )
    SELECT jsonb_object_agg(d.id, CASE
               WHEN l.dead_letter_id IS NULL THEN 'gone'
               WHEN l.recovery_status = 1 THEN 'recovering'
               WHEN k.dead_letter_id IS NOT NULL THEN 'legal_hold'
               WHEN w.id IS NOT NULL AND NOT p_unblock_streams THEN 'blocks_stream'
               ELSE 'purged' END)
      INTO v_outcomes
      FROM (SELECT DISTINCT unnest(p_dead_letters) AS id) d
      LEFT JOIN wh_dead_letters l ON l.dead_letter_id = d.id
      LEFT JOIN on_legal_hold k ON k.dead_letter_id = d.id
      LEFT JOIN (SELECT DISTINCT (h ->> 'held_by')::uuid AS id FROM jsonb_array_elements(v_blocks) AS h) w ON w.id = d.id;
    v_purged := ARRAY(SELECT o.key::uuid FROM jsonb_each_text(coalesce(v_outcomes, '{}')) AS o
                       WHERE o.value = 'purged' ORDER BY o.key::uuid);

    PERFORM queues_unblock_streams(
        (SELECT jsonb_agg(h) FROM jsonb_array_elements(v_blocks) AS h WHERE (h ->> 'held_by')::uuid = ANY (v_purged)),
        p_now);
    WITH deleted AS (DELETE FROM deadletters_subjects s WHERE s.dead_letter_id = ANY (v_purged) RETURNING s.subject_key)
    SELECT array_agg(DISTINCT d.subject_key) INTO v_subject_keys FROM deleted d;
    DELETE FROM deadletters_notes n WHERE n.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_payload_versions p WHERE p.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (v_purged);
    DELETE FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_purged);

    -- If two transactions purge a subject's last letters, the lock makes the second see that none is left.
    PERFORM 1 FROM deadletters_notes n WHERE n.subject_key = ANY (v_subject_keys) ORDER BY n.id FOR UPDATE;
    DELETE FROM deadletters_notes n
     WHERE n.subject_key = ANY (v_subject_keys)
       AND NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = n.subject_key);
    RETURN QUERY SELECT o.key::uuid, o.value FROM jsonb_each_text(coalesce(v_outcomes, '{}')) AS o;
END $$;

CREATE FUNCTION public.deadletters_queued_message(p_letter uuid) RETURNS TABLE(attempts integer, scheduled_for timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    SELECT attempts, scheduled_for FROM wh_inbox WHERE dead_letter_id = p_letter AND processed_at IS NULL
    UNION ALL
    SELECT attempts, scheduled_for FROM wh_outbox WHERE dead_letter_id = p_letter AND processed_at IS NULL
    UNION ALL
    SELECT attempts, scheduled_for FROM wh_perspective_events WHERE dead_letter_id = p_letter AND processed_at IS NULL
$$;

CREATE FUNCTION public.deadletters_record_failed_recoveries(p_reopened jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_item_outcomes jsonb;
BEGIN
    SELECT jsonb_agg(jsonb_build_object('item_id', m.item_id, 'state', CASE
               WHEN CASE WHEN b.id IS NULL
                         THEN n.cause NOT IN ('no_handler', 'unreadable')
                              AND (n.error_fingerprint, n.error_fingerprint_version)
                                  = (i.fingerprint, i.fingerprint_version)
                         ELSE deadletters_failed_again(b, n.cause, n.error_text, n.error_fingerprint,
                                                       n.error_fingerprint_version) END
               THEN 'failed_again' ELSE 'failed_differently' END))
      INTO v_item_outcomes
      FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer, item_id uuid)
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = m.item_id LIMIT 1) i
     CROSS JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count LIMIT 1) n
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count - 1 LIMIT 1) b ON true;

    UPDATE deadletters_occurrences e
       SET outcome = v.outcome, recovery_ended_at = p_now
      FROM (SELECT b.id, CASE WHEN deadletters_failed_again(b, n.cause, n.error_text, n.error_fingerprint,
                                                            n.error_fingerprint_version)
                              THEN 'failed_again' ELSE 'failed_differently' END AS outcome
              FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer)
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count - 1 LIMIT 1) b
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = m.occurrence_count LIMIT 1) n
             WHERE b.recovery_sent_at IS NOT NULL
               AND coalesce(b.outcome, 'timed_out') IN ('timed_out', 'redelivered')) v
     WHERE e.id = v.id;
    IF v_item_outcomes IS NOT NULL THEN
        PERFORM deadletters_end_recovery_items(v_item_outcomes, p_now);
    END IF;
END $$;

CREATE FUNCTION public.deadletters_record_timeouts(p_letters uuid[], p_reason text, p_now timestamp with time zone) RETURNS void
    LANGUAGE sql
    AS $$
    UPDATE deadletters_occurrences SET outcome = 'timed_out', recovery_ended_at = p_now
     WHERE id = ANY (deadletters_latest_occurrences(p_letters)) AND recovery_sent_at IS NOT NULL AND outcome IS NULL;
    UPDATE deadletters_recovery_items SET state = 'timed_out', reason = p_reason, ended_at = p_now, delayed_until = NULL
     WHERE dead_letter_id = ANY (p_letters) AND state = 'sent';
$$;

CREATE FUNCTION public.deadletters_record_visit(p_visitor text, p_page text, p_gap interval, p_now timestamp with time zone DEFAULT clock_timestamp(), OUT previous_at timestamp with time zone, OUT is_known boolean) RETURNS record
    LANGUAGE plpgsql
    SET lock_timeout TO '500ms'
    AS $$
DECLARE
    -- Not %ROWTYPE: resolving it would lock the table before the exception handler is active.
    v_id bigint;
    v_seen_at timestamptz;
    v_previous_at timestamptz;
BEGIN
    is_known := true;
    SELECT v.id, v.seen_at, v.previous_at INTO v_id, v_seen_at, v_previous_at
      FROM deadletters_last_visits v WHERE v.visitor_id = p_visitor AND v.page = p_page;
    IF NOT FOUND THEN
        INSERT INTO deadletters_last_visits (visitor_id, page, seen_at)
        VALUES (p_visitor, p_page, p_now) ON CONFLICT DO NOTHING;
        RETURN;
    END IF;
    previous_at := CASE WHEN v_seen_at < p_now - p_gap THEN v_seen_at ELSE v_previous_at END;
    PERFORM 1 FROM deadletters_last_visits v WHERE v.id = v_id AND v.seen_at = v_seen_at FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE deadletters_last_visits v SET previous_at = deadletters_record_visit.previous_at, seen_at = p_now
         WHERE v.id = v_id;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    previous_at := NULL;
    is_known := false;
END
$$;

CREATE FUNCTION public.deadletters_recover_batch(p_requests jsonb, p_actor text, p_kind text DEFAULT 'manual'::text, p_generation text DEFAULT NULL::text, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(dead_letter_id uuid, item_id uuid, source text, outcome text, error_code text)
    LANGUAGE plpgsql
    SET lock_timeout TO '2s'
    AS $$
#variable_conflict use_column
DECLARE
    v_ids uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_requests) AS r(dead_letter_id uuid));
    v_request jsonb;
BEGIN
    BEGIN
        PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) ORDER BY l.dead_letter_id FOR UPDATE;
        RETURN QUERY SELECT *, NULL::text FROM deadletters_requeue(p_requests, p_actor, p_kind, p_generation, p_now);
        RETURN;
    EXCEPTION WHEN OTHERS THEN
        NULL;  -- Retried below, one letter at a time.
    END;

    -- If a whole table is locked, for example by a migration, no letter is at fault. Fail so that the caller retries.
    LOCK TABLE wh_dead_letters, deadletters_occurrences, wh_inbox, wh_outbox, wh_perspective_events
        IN ROW EXCLUSIVE MODE;
    SET LOCAL lock_timeout = '20ms';  -- Until this function returns.
    FOR v_request IN SELECT jsonb_array_elements(p_requests) LOOP
        BEGIN
            PERFORM 1 FROM wh_dead_letters l
             WHERE l.dead_letter_id = (v_request ->> 'dead_letter_id')::uuid FOR UPDATE NOWAIT;
            RETURN QUERY SELECT *, NULL::text
              FROM deadletters_requeue(jsonb_build_array(v_request), p_actor, p_kind, p_generation, p_now);
        EXCEPTION
            WHEN insufficient_resources OR system_error OR transaction_rollback OR invalid_transaction_state THEN
                RAISE;  -- Not caused by this letter.
            WHEN OTHERS THEN
                RETURN QUERY SELECT (v_request ->> 'dead_letter_id')::uuid, (v_request ->> 'item_id')::uuid, NULL::text,
                                    CASE SQLSTATE WHEN '55P03' THEN 'locked' ELSE 'broken' END, SQLSTATE;
        END;
    END LOOP;
END $$;

CREATE FUNCTION public.deadletters_recovered_by(p_letter uuid) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    SELECT jsonb_build_object('user', o.recovery_actor) FROM deadletters_occurrences o
     WHERE o.dead_letter_id = p_letter AND o.recovery_actor IS NOT NULL
     ORDER BY o.number DESC LIMIT 1
$$;

CREATE FUNCTION public.deadletters_register_generations(p_builds jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(id bigint)
    LANGUAGE sql
    AS $$
    INSERT INTO deadletters_generations AS k (service, build, types, perspectives, first_seen_at, last_seen_at,
                                  replay_ended_at)
    SELECT b.service, b.build, b.types, b.perspectives, p_now, p_now, s.replay_ended_at
      FROM jsonb_to_recordset(p_builds) AS b(service text, build text, types text[], perspectives text[])
     CROSS JOIN LATERAL (
           SELECT CASE WHEN EXISTS (SELECT FROM deadletters_generations o WHERE o.service = b.service) THEN NULL
                       WHEN EXISTS (SELECT FROM wh_dead_letters l
                                     WHERE l.recovery_status IN (0, 2) AND l.superseded_by IS NULL
                                       AND l.generation <> b.build) THEN NULL
                       ELSE p_now END AS replay_ended_at) s
     ORDER BY b.service, b.build
    ON CONFLICT (service, build) DO UPDATE
       SET last_seen_at = greatest(k.last_seen_at, excluded.last_seen_at),
           types = ARRAY(SELECT unnest(k.types) UNION SELECT unnest(excluded.types) ORDER BY 1),
           perspectives = ARRAY(SELECT unnest(k.perspectives) UNION SELECT unnest(excluded.perspectives) ORDER BY 1)
    RETURNING k.id
$$;

CREATE FUNCTION public.deadletters_replayable_letters(p_group uuid, p_build text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    AS $$
    SELECT l.dead_letter_id
      FROM deadletters_failure_groups g
      JOIN deadletters_group_fingerprints f ON f.group_id = g.group_id
      JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
     WHERE g.group_id = p_group AND g.operator_disposition = 0 AND g.state <> 'held'
       AND (g.muted_until IS NULL OR g.muted_until <= p_now)
       AND coalesce(nullif(g.muted_until_generation, ''), p_build) = p_build
       AND (g.state <> 'fixed' OR g.fixed_in_generation = p_build)
       AND (g.muted_until_count IS NULL OR g.muted_until_count <= (
               SELECT coalesce(sum(t.n), 0)
                 FROM deadletters_group_fingerprints o
                 JOIN deadletters_group_totals t ON t.fingerprint = o.fingerprint AND t.version = o.version
                WHERE o.group_id = p_group))
       AND l.superseded_by IS NULL AND l.recovery_status + 0 IN (0, 2) AND l.operator_disposition IN (0, 1)
       AND (l.muted_until IS NULL OR l.muted_until <= p_now)
       AND (coalesce(l.muted_until_generation, '') = ''
            OR EXISTS (SELECT FROM deadletters_generations n WHERE n.build = l.muted_until_generation))
       AND NOT l.retried_on_generations @> ARRAY[p_build]
       AND NOT EXISTS (SELECT FROM deadletters_occurrences e
                        WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_build)
       AND (g.state = 'fixed' OR (deadletters_get_policy(l.cause, l.failure_reason)).is_automatic)
       AND EXISTS (
           SELECT FROM deadletters_generations b
            WHERE b.build = p_build
              AND CASE
                  WHEN l.origin IS NOT NULL THEN g.state = 'fixed' AND l.destination IS NOT NULL
                  WHEN l.source_table = 'wh_perspective_events' THEN b.perspectives @> ARRAY[l.perspective_name]
                  WHEN l.source_table = 'wh_outbox' THEN
                      NOT EXISTS (SELECT FROM deadletters_generations o WHERE o.build = l.generation)
                      OR EXISTS (SELECT FROM deadletters_generations o WHERE o.build = l.generation AND o.service = b.service)
                  ELSE b.types @> ARRAY[l.message_type] END)
$$;

CREATE FUNCTION public.deadletters_requeue(p_requests jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS TABLE(dead_letter_id uuid, item_id uuid, source text, outcome text)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_requested uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_requests) AS r(dead_letter_id uuid));
    v_checked jsonb;
    v_eligible jsonb;
    v_sources text[];
    v_sent uuid[] := '{}';
BEGIN
    WITH checked AS MATERIALIZED (
        SELECT r.dead_letter_id, r.item_id, coalesce(edit.message_id, l.source_id) AS message_id,
               CASE WHEN edit.message_id IS NULL THEN l.original_id ELSE edit.original_id END AS original_id,
               CASE WHEN l.origin IS NOT NULL THEN 'connector'
                    WHEN l.source_table = 'broker' THEN 'wh_inbox' ELSE l.source_table END AS source,
               CASE
               WHEN l.dead_letter_id IS NULL THEN 'gone'
               WHEN l.superseded_by IS NOT NULL THEN 'superseded'
               WHEN l.recovery_status = 1 THEN 'recovering'
               WHEN l.recovery_status = 3 THEN 'recovered'
               WHEN l.recovery_status = 4 THEN 'given_up'
               WHEN l.recovery_status = 5 THEN 'redelivered'
               WHEN r.cycle <> l.cycle OR r.row_version <> l.row_version THEN 'changed'
               WHEN l.operator_disposition IN (2, 3) AND (p_kind <> 'manual' OR r.include_held IS NOT TRUE) THEN 'held'
               WHEN l.recovery_status = 2 AND p_kind = 'schedule' THEN 'held'
               WHEN l.muted_until > p_now AND p_kind <> 'manual' AND l.operator_disposition <> 1 THEN 'muted'
               WHEN l.origin IS NOT NULL THEN CASE WHEN l.destination IS NULL THEN 'no_destination' END
               WHEN l.source_table NOT IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
                   THEN 'unsupported'
               WHEN r.item_id IS NOT NULL AND l.stream_id IS NOT NULL AND EXISTS (
                    SELECT FROM deadletters_blocking_letter(l.letter) AS blocker WHERE blocker <> ALL (v_requested))
                   THEN 'stream_blocked'
               WHEN edit.message_id <> l.source_id AND EXISTS (
                    SELECT FROM wh_dead_letters o
                     WHERE o.source_id = edit.message_id AND o.source_table = l.source_table
                       AND o.superseded_by IS NULL)
                   THEN 'conflict'
               END AS rejection
          FROM jsonb_to_recordset(p_requests) AS r(
               dead_letter_id uuid, item_id uuid, cycle integer, row_version integer, include_held boolean)
          LEFT JOIN LATERAL (
               SELECT d.*, CASE WHEN d.stream_id IS NOT NULL THEN d END AS letter
                 FROM wh_dead_letters d WHERE d.dead_letter_id = r.dead_letter_id LIMIT 1) l ON true
          LEFT JOIN LATERAL (
               SELECT v.message_id, nullif(original.message_id, v.message_id) AS original_id
                 FROM deadletters_payload_versions v
                 JOIN deadletters_payload_versions original
                   ON original.dead_letter_id = v.dead_letter_id AND original.version = 1
                WHERE v.dead_letter_id = l.dead_letter_id AND v.version = l.edited_version LIMIT 1) edit
               -- An imported letter keeps its source id, by which later failures find it.
               ON l.edited_version IS NOT NULL AND l.origin IS NULL
    )
    SELECT jsonb_agg(c), jsonb_agg(c) FILTER (WHERE c.rejection IS NULL),
           array_agg(DISTINCT c.source) FILTER (WHERE c.rejection IS NULL)
      INTO v_checked, v_eligible, v_sources FROM checked c;

    IF 'wh_inbox' = ANY (v_sources) THEN
        v_sent := ARRAY(SELECT deadletters_emit_wh_inbox(v_eligible, p_generation, p_now));
        -- A broker letter has never been in the inbox, so it counts as a new message.
        INSERT INTO queues_counter_deltas (source, sent, returned)
        SELECT 'wh_inbox', count(*), -count(*) FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_sent) AND l.source_table = 'broker' HAVING count(*) > 0;
    END IF;
    IF 'wh_outbox' = ANY (v_sources) THEN
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_wh_outbox(v_eligible, p_generation, p_now));
    END IF;
    IF 'wh_perspective_events' = ANY (v_sources) THEN
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_wh_perspective_events(v_eligible, p_generation, p_now));
    END IF;
    IF 'connector' = ANY (v_sources) THEN
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_redeliveries(v_eligible, p_now));
    END IF;

    UPDATE wh_dead_letters l
       SET recovery_status = 1, recoveries_total = l.recoveries_total + 1, last_recovery_at = p_now,
           recovery_attempts = l.recovery_attempts + (p_kind = 'schedule' AND l.operator_disposition <> 1)::integer,
           next_recovery_at = NULL, redelivered_at = NULL, row_version = l.row_version + 1,
           current_item_id = e.item_id, source_id = e.message_id, original_id = e.original_id,
           retried_on_generations = CASE WHEN p_kind = 'replay' AND NOT l.retried_on_generations @> ARRAY[p_generation]
               THEN l.retried_on_generations || p_generation ELSE l.retried_on_generations END,
           operator_disposition = CASE l.operator_disposition WHEN 1 THEN 0 ELSE l.operator_disposition END
      FROM jsonb_to_recordset(v_eligible) AS e(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid)
     WHERE l.dead_letter_id = ANY (v_sent) AND l.dead_letter_id = e.dead_letter_id;
    -- skip_reason stays until the next outcome: it may record that a perspective has already applied the event.
    UPDATE deadletters_occurrences o
       SET recovery_sent_at = p_now, recovery_actor = p_actor, outcome = NULL, recovery_ended_at = NULL,
           recovery_item_id = (SELECT l.current_item_id FROM wh_dead_letters l
                                WHERE l.dead_letter_id = o.dead_letter_id)
     WHERE o.id = ANY (deadletters_latest_occurrences(v_sent));

    RETURN QUERY
    SELECT c.dead_letter_id, c.item_id, CASE c.source WHEN 'connector' THEN 'wh_outbox' ELSE c.source END,
           coalesce(c.rejection, CASE WHEN c.dead_letter_id = ANY (v_sent) THEN 'sent' ELSE 'conflict' END)
      FROM jsonb_to_recordset(v_checked) AS c(dead_letter_id uuid, item_id uuid, source text, rejection text);
END $$;

CREATE FUNCTION public.deadletters_reset_group_search() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.search_text := NULL;
    RETURN NEW;
END $$;

CREATE FUNCTION public.deadletters_reset_search_entry() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO deadletters_search_entries (dead_letter_id) VALUES (NEW.dead_letter_id)
        ON CONFLICT (dead_letter_id) DO UPDATE SET text = NULL;
    RETURN NULL;
END $$;

CREATE FUNCTION public.deadletters_restore_letter(p_line jsonb) RETURNS uuid
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_letter wh_dead_letters := jsonb_populate_record(NULL::wh_dead_letters, p_line #> '{wh_dead_letters,0}');
    v_occurrence deadletters_occurrences;
    v_note deadletters_notes;
BEGIN
    -- jsonb_populate_record turns a JSON null into an SQL NULL, which these columns do not allow.
    v_letter.envelope := p_line #> '{wh_dead_letters,0,envelope}';
    v_letter.metadata := p_line #> '{wh_dead_letters,0,metadata}';
    INSERT INTO wh_dead_letters SELECT v_letter.* ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    INSERT INTO deadletters_payload_versions
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_payload_versions, p_line -> 'deadletters_payload_versions');
    INSERT INTO deadletters_subjects
    SELECT * FROM jsonb_populate_recordset(NULL::deadletters_subjects, p_line -> 'deadletters_subjects');
    FOR v_occurrence IN
        SELECT * FROM jsonb_populate_recordset(NULL::deadletters_occurrences, p_line -> 'deadletters_occurrences')
         ORDER BY number
    LOOP
        v_occurrence.id := nextval(pg_get_serial_sequence('deadletters_occurrences', 'id'));
        INSERT INTO deadletters_occurrences SELECT v_occurrence.*;
    END LOOP;
    FOR v_note IN
        SELECT * FROM jsonb_populate_recordset(NULL::deadletters_notes, p_line -> 'deadletters_notes') ORDER BY id
    LOOP
        CONTINUE WHEN EXISTS (
            SELECT FROM deadletters_notes n
             WHERE n.subject_key = v_note.subject_key AND (n.written_at, n.text) = (v_note.written_at, v_note.text));
        v_note.id := nextval(pg_get_serial_sequence('deadletters_notes', 'id'));
        INSERT INTO deadletters_notes SELECT v_note.*;
    END LOOP;
    RETURN v_letter.dead_letter_id;
END $$;

CREATE FUNCTION public.deadletters_roll_up_groups(p_limit integer, p_min_version integer) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_applied integer;
    v_fingerprints jsonb;
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_groups')) THEN
        RETURN 0;
    END IF;
    WITH deltas AS (
        -- A range, because "id IN (...)" becomes a quadratic nested loop while the statistics say that the table is empty.
        DELETE FROM deadletters_group_deltas
         WHERE id <= (SELECT max(id) FROM (SELECT id FROM deadletters_group_deltas ORDER BY id LIMIT p_limit) batch)
        RETURNING *, date_trunc('hour', minute, 'UTC') AS hour
    ), update_counts AS (
        INSERT INTO deadletters_group_counts AS c (fingerprint, version, source_table, recovery_status, operator_disposition, n)
        SELECT fingerprint, version, source_table, recovery_status, operator_disposition, sum(n)
          FROM deltas GROUP BY 1, 2, 3, 4, 5 HAVING sum(n) <> 0 ORDER BY 1, 2, 3, 4, 5
        ON CONFLICT (fingerprint, version, source_table, recovery_status, operator_disposition)
        DO UPDATE SET n = c.n + excluded.n
    ), update_source_counts AS (
        INSERT INTO deadletters_source_counts AS c (source_table, recovery_status, operator_disposition, n)
        SELECT source_table, recovery_status, operator_disposition, sum(n)
          FROM deltas GROUP BY 1, 2, 3 HAVING sum(n) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (source_table, recovery_status, operator_disposition)
        DO UPDATE SET n = c.n + excluded.n
    ), update_hourly_totals AS (
        INSERT INTO deadletters_hourly_totals AS h (hour, generation, occurrence_count)
        SELECT hour, generation, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2
        ON CONFLICT (hour, generation) DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), update_minute_totals AS (
        INSERT INTO deadletters_minute_totals AS m (minute, generation, occurrence_count)
        SELECT minute, generation, sum(occurrence_count)
          FROM deltas WHERE minute >= now() - interval '2 hours'
         GROUP BY 1, 2 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2
        ON CONFLICT (minute, generation) DO UPDATE SET occurrence_count = m.occurrence_count + excluded.occurrence_count
    ), update_group_hours AS (
        INSERT INTO deadletters_group_hours AS h (fingerprint, version, hour, generation, occurrence_count)
        SELECT fingerprint, version, hour, generation, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3, 4
        ON CONFLICT (fingerprint, version, hour, generation) DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), per_fingerprint AS (
        SELECT fingerprint, version, min(seen_at) AS first, max(seen_at) AS last,
               jsonb_object_agg(generation, seen_at ORDER BY seen_at) FILTER (WHERE occurrence_count > 0) AS last_seen_by_build,
               count(*) AS changes
          FROM deltas GROUP BY 1, 2
    )
    SELECT jsonb_agg(to_jsonb(s)), sum(s.changes) INTO v_fingerprints, v_applied FROM per_fingerprint s;

    WITH ungrouped AS (
        SELECT gen_random_uuid() AS group_id, e.fingerprint, e.version, e.first, e.last, l.*
          FROM jsonb_to_recordset(v_fingerprints) AS e(fingerprint varchar, version smallint, first timestamptz, last timestamptz)
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.message_type, l.error_line, l.dead_lettered_at
                 FROM wh_dead_letters l
                WHERE l.error_fingerprint = e.fingerprint AND l.error_fingerprint_version = e.version
                  AND l.superseded_by IS NULL
                ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT 1) l
         WHERE e.version >= p_min_version
           AND NOT EXISTS (SELECT FROM deadletters_group_fingerprints f
                            WHERE f.fingerprint = e.fingerprint AND f.version = e.version)
    ), new_groups AS (
        INSERT INTO deadletters_failure_groups (group_id, message_type, sample_letter_id, sample_line, first_seen_at, last_seen_at)
        SELECT group_id, message_type, dead_letter_id, error_line, coalesce(first, dead_lettered_at),
               coalesce(last, dead_lettered_at)
          FROM ungrouped
    )
    INSERT INTO deadletters_group_fingerprints (fingerprint, version, group_id) SELECT fingerprint, version, group_id FROM ungrouped;

    UPDATE deadletters_failure_groups g
       SET last_seen_at = greatest(g.last_seen_at, s.last), first_seen_at = least(g.first_seen_at, s.first),
           letters = n.letters, open_letters = n.open,
           state = CASE WHEN s.regressed THEN 'regressed' ELSE g.state END,
           state_at = CASE WHEN s.regressed THEN s.last ELSE g.state_at END,
           row_version = g.row_version + CASE WHEN s.regressed THEN 1 ELSE 0 END
      FROM (SELECT f.group_id, min(e.first) AS first, max(e.last) AS last,
                   bool_or(CASE r.state WHEN 'resolved' THEN e.last > r.state_at
                                        WHEN 'fixed' THEN (e.last_seen_by_build ->> r.fixed_in_generation)::timestamptz > r.state_at
                                        ELSE false END) AS regressed
              FROM jsonb_to_recordset(v_fingerprints) AS e(fingerprint varchar, version smallint, first timestamptz,
                   last timestamptz, last_seen_by_build jsonb)
              JOIN deadletters_group_fingerprints f ON f.fingerprint = e.fingerprint AND f.version = e.version
              JOIN deadletters_failure_groups r ON r.group_id = f.group_id
             GROUP BY f.group_id) s
     CROSS JOIN LATERAL (
           SELECT coalesce(sum(c.n), 0) AS letters, coalesce(sum(c.n) FILTER (WHERE c.recovery_status = 0), 0) AS open
             FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (
                  SELECT c.n, c.recovery_status FROM deadletters_group_counts c
                   WHERE c.fingerprint = f.fingerprint AND c.version = f.version LIMIT 10000) c
            WHERE f.group_id = s.group_id) n
     WHERE g.group_id = s.group_id;
    RETURN coalesce(v_applied, 0);
END $$;

CREATE FUNCTION public.deadletters_roll_up_subjects(p_limit integer) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_applied integer;
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_subjects')) THEN
        RETURN 0;
    END IF;
    WITH deltas AS (
        -- A range, because "id IN (...)" becomes a quadratic nested loop while the statistics say that the table is empty.
        DELETE FROM deadletters_subject_deltas
         WHERE id <= (SELECT max(id) FROM (SELECT id FROM deadletters_subject_deltas ORDER BY id LIMIT p_limit) batch)
        RETURNING *
    ), update_counts AS (
        INSERT INTO deadletters_subject_counts AS c (subject_key, recovery_status, type, id, n, last_seen_at)
        SELECT subject_key, recovery_status, min(subject_type), min(subject_id), sum(n), max(seen_at)
          FROM deltas GROUP BY 1, 2 HAVING sum(n) <> 0 ORDER BY 1, 2
        ON CONFLICT (subject_key, recovery_status)
        DO UPDATE SET n = c.n + excluded.n, last_seen_at = greatest(c.last_seen_at, excluded.last_seen_at)
    )
    SELECT count(*) INTO v_applied FROM deltas;
    RETURN v_applied;
END $$;

CREATE FUNCTION public.deadletters_send_recovery_items(p_items uuid[], p_actor text, p_kind text, p_generation text, p_timeout interval, p_include_held boolean, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(source text, count bigint)
    LANGUAGE plpgsql
    AS $$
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

CREATE FUNCTION public.deadletters_set_disposition(p_dead_letter_id uuid, p_disposition integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_letter wh_dead_letters;
BEGIN
    SELECT * INTO v_letter FROM wh_dead_letters WHERE dead_letter_id = p_dead_letter_id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_letter.superseded_by IS NOT NULL THEN
        RETURN 'superseded';
    ELSIF v_letter.recovery_status = 3 THEN
        RETURN 'recovered';
    ELSIF v_letter.recovery_status = 5 AND p_disposition <> 0 THEN
        RETURN 'redelivered';
    ELSIF v_letter.recovery_status = 4 AND p_disposition IN (1, 2) THEN
        RETURN 'given up';
    END IF;
    UPDATE wh_dead_letters
       SET operator_disposition = p_disposition, row_version = row_version + 1, held_by_group = NULL,
           decided_at = p_now,
           recovery_status = CASE WHEN recovery_status = 1 THEN 1 ELSE (ARRAY[0, 0, 2, 4])[p_disposition + 1] END,
           next_recovery_at = CASE WHEN recovery_status = 1 THEN next_recovery_at
                                   WHEN p_disposition = 1 THEN p_now
                                   WHEN p_disposition = 0 AND recovery_status = 0 THEN next_recovery_at END
     WHERE dead_letter_id = p_dead_letter_id;
    IF p_disposition = 3 AND v_letter.recovery_status <> 1 THEN
        PERFORM deadletters_unblock_stream(v_letter);
    END IF;
    RETURN '';
END $$;

CREATE FUNCTION public.deadletters_set_fingerprint() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF NEW.error_fingerprint IS NOT NULL THEN
        NEW.error_fingerprint_version := 1;
    ELSIF NEW.error_text ~ '\S' THEN
        NEW.error_fingerprint := deadletters_error_fingerprint(NEW.error_text);
        NEW.error_fingerprint_version := deadletters_error_fingerprint_version();
    ELSE
        NEW.error_fingerprint := deadletters_cause_fingerprint(NEW.cause, NEW.failure_reason);
        NEW.error_fingerprint_version := 2;
    END IF;
    NEW.fingerprint_checked_at := NULL;
    RETURN NEW;
END $$;

CREATE FUNCTION public.deadletters_set_given_up_at() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.given_up_at := clock_timestamp();
    RETURN NEW;
END $$;

CREATE FUNCTION public.deadletters_settle_delayed(p_delays jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    AS $_$
DECLARE
    v_count integer;
BEGIN
    UPDATE deadletters_recovery_items i
       SET delayed_until = p_now + d.due_in_ms * interval '1 ms',
           deadline_at = p_now + d.due_in_ms * interval '1 ms'
                         + CASE WHEN r.plan ->> 'deadline_seconds' ~ '^[0-9]{1,9}$'
                                THEN (r.plan ->> 'deadline_seconds')::integer ELSE 3600 END * interval '1 s'
      FROM jsonb_to_recordset(p_delays) AS d(dead_letter_id uuid, due_in_ms bigint), deadletters_recovery_runs r
     WHERE i.dead_letter_id = d.dead_letter_id AND i.state = 'sent' AND r.run_id = i.run_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count;
END $_$;

CREATE FUNCTION public.deadletters_settle_recovered(p_dead_letters uuid[], p_skip_reasons jsonb DEFAULT '{}'::jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    AS $$
DECLARE
    v_letter uuid;
    v_item uuid;
    v_number integer;
    v_skip_reason text;
    v_count integer := 0;
BEGIN
    -- Drainers usually pass one letter, and statements on a single key can reuse their plans.
    FOR v_letter IN SELECT unnest(p_dead_letters) ORDER BY 1 LOOP
        v_skip_reason := p_skip_reasons ->> v_letter::text;
        UPDATE wh_dead_letters l
           SET recovery_status = CASE WHEN v_skip_reason IS NULL THEN 3
                                      WHEN l.operator_disposition = 3 THEN 4 ELSE 2 END,
               recovered_at = CASE WHEN v_skip_reason IS NULL THEN p_now END,
               next_recovery_at = NULL, row_version = l.row_version + 1
         -- "IS TRUE" hides the condition from the planner, which might prefer a partial index to the primary key.
         WHERE l.dead_letter_id = v_letter AND (l.superseded_by IS NULL) IS TRUE
        RETURNING l.current_item_id, l.occurrence_count INTO v_item, v_number;
        UPDATE deadletters_occurrences o
           SET outcome = CASE WHEN v_skip_reason IS NULL THEN 'recovered' ELSE 'skipped' END,
               skip_reason = v_skip_reason, recovery_ended_at = p_now
         WHERE o.dead_letter_id = v_letter AND o.number = v_number
           AND o.recovery_sent_at IS NOT NULL AND (o.outcome IS NULL OR o.outcome IN ('timed_out', 'redelivered'));
        UPDATE deadletters_recovery_items i
           SET state = CASE WHEN v_skip_reason IS NULL THEN 'recovered' ELSE 'skipped' END,
               reason = coalesce(v_skip_reason, ''), ended_at = p_now, delayed_until = NULL
         WHERE i.dead_letter_id = v_letter
           AND (i.state = 'sent' OR i.state IN ('timed_out', 'redelivered') AND i.item_id = v_item) IS TRUE;
        v_count := v_count + FOUND::integer;
    END LOOP;
    RETURN v_count;
END $$;

CREATE FUNCTION public.deadletters_settle_redelivered(p_letter uuid, p_cycle integer, p_awaits_receipt boolean, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    AS $$
DECLARE
    v_item uuid;
    v_number integer;
BEGIN
    UPDATE wh_dead_letters l
       SET recovery_status = CASE WHEN p_awaits_receipt THEN l.recovery_status ELSE 5 END, redelivered_at = p_now,
           cycle = p_cycle, next_recovery_at = NULL, row_version = l.row_version + 1
     -- "IS TRUE" hides the conditions from the planner, which might prefer a partial index to the primary key.
     WHERE l.dead_letter_id = p_letter
       AND (l.superseded_by IS NULL AND l.cycle < p_cycle AND l.recovery_status <> 3) IS TRUE
    RETURNING l.current_item_id, l.occurrence_count INTO v_item, v_number;
    IF NOT FOUND OR p_awaits_receipt THEN
        RETURN 0;
    END IF;
    UPDATE deadletters_occurrences o SET outcome = 'redelivered', recovery_ended_at = p_now
     WHERE o.dead_letter_id = p_letter AND o.number = v_number
       AND o.recovery_sent_at IS NOT NULL AND (o.outcome IS NULL OR o.outcome = 'timed_out');
    UPDATE deadletters_recovery_items i SET state = 'redelivered', reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = v_item AND (i.state IN ('sent', 'timed_out')) IS TRUE;
    RETURN FOUND::integer;
END $$;

CREATE FUNCTION public.deadletters_store_broker_letters(p_letters jsonb, p_bodies bytea[], p_instance_id uuid, p_generation text, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_created uuid[];
BEGIN
    WITH letters AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, failure_reason, error_text, error_line, cause, attempts_when_dlq,
               delays_when_dlq, dead_lettered_at, first_dead_lettered_at, dead_lettered_by, generation,
               error_fingerprint, error_fingerprint_version)
        SELECT n.dead_letter_id, 'broker', n.source_id, n.stream_id, n.message_type, n.destination,
               jsonb_build_object('event_data', n.event_data::jsonb, 'metadata', n.metadata::jsonb),
               n.metadata::jsonb, p_bodies[n.number], octet_length(p_bodies[n.number]), n.failure_reason,
               n.error_text, deadletters_error_line(n.error_text), n.cause, 0, 0, p_now, p_now, p_instance_id,
               p_generation, n.fingerprint, n.fingerprint_version
          FROM ROWS FROM (jsonb_to_recordset(p_letters) AS (
               dead_letter_id uuid, source_id uuid, stream_id uuid, message_type text, destination text,
               event_data text, metadata text, failure_reason integer, error_text text, cause text, fingerprint text,
               fingerprint_version smallint)) WITH ORDINALITY AS n(
               dead_letter_id, source_id, stream_id, message_type, destination, event_data, metadata, failure_reason,
               error_text, cause, fingerprint, fingerprint_version, number)
         ORDER BY n.number
        ON CONFLICT (source_id, source_table) WHERE superseded_by IS NULL DO NOTHING
        RETURNING l.*
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (
               dead_letter_id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason,
               error_text, error_fingerprint, error_fingerprint_version, attempts, delays)
        SELECT l.dead_letter_id, l.occurrence_count, p_now, p_instance_id, p_generation, l.cycle, l.cause,
               l.failure_reason, l.error_text, l.error_fingerprint, l.error_fingerprint_version, 0, 0
          FROM letters l
    )
    SELECT array_agg(l.dead_letter_id) INTO v_created FROM letters l;
    IF v_created IS NOT NULL AND EXISTS (SELECT FROM queues_dead_letter_subscriptions) THEN
        PERFORM deadletters_enqueue_hooks(v_created);
    END IF;
    RETURN coalesce(cardinality(v_created), 0);
END $$;

CREATE FUNCTION public.deadletters_stream_position(p_letter public.wh_dead_letters) RETURNS bigint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$
    SELECT CASE WHEN p_letter.source_row ->> 'position' ~ '^-?[0-9]{1,18}$'
                THEN (p_letter.source_row ->> 'position')::bigint END
$_$;

CREATE FUNCTION public.deadletters_subject_key(p_type text, p_id text) RETURNS uuid
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT md5(length(p_type)::text || ':' || p_type || ':' || p_id)::uuid
$$;

CREATE FUNCTION public.deadletters_time_out_receipts(p_limit integer, p_timeout interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE sql
    AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.superseded_by IS NULL AND l.redelivered_at IS NOT NULL
           AND coalesce((SELECT i.deadline_at FROM deadletters_recovery_items i WHERE i.item_id = l.current_item_id),
                        l.redelivered_at + p_timeout) <= p_now
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now, 'no_receipt')
$$;

CREATE FUNCTION public.deadletters_time_out_unclaimed(p_limit integer, p_timeout interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_cutoff timestamptz := p_now - p_timeout;
    v_letters uuid[] := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.superseded_by IS NULL AND l.last_recovery_at < v_cutoff
           -- A retry or a delay restarts the timeout.
           AND EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id) m
                        WHERE m.scheduled_for <= CASE m.attempts WHEN 0 THEN p_now ELSE v_cutoff END)
           AND NOT EXISTS (SELECT FROM deadletters_recovery_items i
                            WHERE i.item_id = l.current_item_id AND (i.state = 'sent' OR i.ended_at >= v_cutoff))
         LIMIT p_limit FOR UPDATE SKIP LOCKED);
BEGIN
    RETURN deadletters_hold_timed_out(deadletters_withdraw(v_letters, p_now), p_now);
END $$;

CREATE FUNCTION public.deadletters_unblock_stream(p_letter public.wh_dead_letters) RETURNS boolean
    LANGUAGE sql
    AS $$
    SELECT queues_unblock_streams(jsonb_build_array(jsonb_build_object(
        'queue', concat_ws(':', p_letter.source_table, p_letter.perspective_name),
        'stream_id', p_letter.stream_id, 'held_by', p_letter.dead_letter_id))) > 0
$$;

CREATE FUNCTION public.deadletters_withdraw(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE sql STRICT
    AS $$
    SELECT deadletters_withdraw_wh_inbox(p_letters, p_now) || deadletters_withdraw_wh_outbox(p_letters, p_now)
           || deadletters_withdraw_wh_perspective_events(p_letters, p_now)
$$;

CREATE FUNCTION public.deadletters_withdraw_blocked_items(p_limit integer, p_run uuid DEFAULT NULL::uuid, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET jit TO 'off'
    AS $$
DECLARE
    v_streams uuid[];
    v_letters uuid[];
BEGIN
    -- A cheap check first, because the dispatcher calls this function often.
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.held_by IS NOT NULL
           AND s.stream_id IN (SELECT i.stream_id FROM deadletters_recovery_items i
                                WHERE i.state = 'sent' AND (p_run IS NULL OR i.run_id = p_run))
           AND (SELECT l.recovery_status FROM wh_dead_letters l WHERE l.dead_letter_id = s.held_by) IS DISTINCT FROM 1);
    IF cardinality(v_streams) = 0 THEN
        RETURN 0;
    END IF;
    v_letters := deadletters_withdraw(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (ARRAY(
               SELECT i.dead_letter_id FROM deadletters_recovery_items i
                WHERE i.state = 'sent' AND (p_run IS NULL OR i.run_id = p_run) AND i.stream_id = ANY (v_streams)))
           AND l.recovery_status = 1 AND EXISTS (SELECT FROM deadletters_blocking_letter(l))
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now);

    UPDATE wh_dead_letters l
       SET recovery_status = CASE l.operator_disposition WHEN 2 THEN 2 WHEN 3 THEN 4 ELSE 0 END,
           -- The scheduler then applies the letter's policy again.
           next_recovery_at = CASE WHEN l.operator_disposition IN (0, 1) THEN p_now + interval '30 minutes' END,
           recoveries_total = l.recoveries_total - 1,
           recovery_attempts = greatest(l.recovery_attempts - (r.kind = 'schedule')::integer, 0),
           retried_on_generations = array_remove(l.retried_on_generations, r.generation),
           current_item_id = NULL, row_version = l.row_version + 1
      FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
     WHERE l.dead_letter_id = ANY (v_letters) AND i.item_id = l.current_item_id;
    PERFORM deadletters_unblock_stream(l) FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (v_letters) AND l.recovery_status = 4;
    UPDATE deadletters_occurrences SET recovery_sent_at = NULL, recovery_actor = NULL, recovery_item_id = NULL
     WHERE id = ANY (deadletters_latest_occurrences(v_letters)) AND outcome IS NULL;
    UPDATE deadletters_recovery_items
       SET state = 'skipped', reason = 'stream_blocked', sent_at = NULL, delayed_until = NULL, ended_at = p_now
     WHERE dead_letter_id = ANY (v_letters) AND state = 'sent';
    RETURN cardinality(v_letters);
END $$;

CREATE FUNCTION public.deadletters_withdraw_wh_inbox(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    WITH idle AS (
        SELECT w.message_id FROM wh_inbox w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
           AND (NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id)
                OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id
                              AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED))
           FOR UPDATE SKIP LOCKED
    ), deleted AS (
        DELETE FROM wh_inbox w USING idle WHERE w.message_id = idle.message_id RETURNING w.dead_letter_id
    )
    SELECT array_agg(dead_letter_id) INTO v_withdrawn FROM deleted;
    IF v_withdrawn IS NOT NULL THEN
        -- Cancels the counts made by the insert and delete triggers.
        INSERT INTO queues_counter_deltas (source, returned, removed)
        VALUES ('wh_inbox', -cardinality(v_withdrawn), -cardinality(v_withdrawn));
    END IF;
    RETURN coalesce(v_withdrawn, '{}');
END $$;

CREATE FUNCTION public.deadletters_withdraw_wh_outbox(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    WITH idle AS (
        SELECT w.message_id FROM wh_outbox w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
           AND (NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id)
                OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id
                              AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED))
           FOR UPDATE SKIP LOCKED
    ), deleted AS (
        DELETE FROM wh_outbox w USING idle WHERE w.message_id = idle.message_id RETURNING w.dead_letter_id
    )
    SELECT array_agg(dead_letter_id) INTO v_withdrawn FROM deleted;
    IF v_withdrawn IS NOT NULL THEN
        -- Cancels the counts made by the insert and delete triggers.
        INSERT INTO queues_counter_deltas (source, returned, removed)
        VALUES ('wh_outbox', -cardinality(v_withdrawn), -cardinality(v_withdrawn));
    END IF;
    RETURN coalesce(v_withdrawn, '{}');
END $$;

CREATE FUNCTION public.deadletters_withdraw_wh_perspective_events(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    WITH idle AS (
        SELECT w.event_work_id FROM wh_perspective_events w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
           AND (NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id)
                OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id
                              AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED))
           FOR UPDATE SKIP LOCKED
    ), deleted AS (
        DELETE FROM wh_perspective_events w USING idle WHERE w.event_work_id = idle.event_work_id RETURNING w.dead_letter_id
    )
    SELECT array_agg(dead_letter_id) INTO v_withdrawn FROM deleted;
    IF v_withdrawn IS NOT NULL THEN
        -- Cancels the counts made by the insert and delete triggers.
        INSERT INTO queues_counter_deltas (source, returned, removed)
        VALUES ('wh_perspective_events', -cardinality(v_withdrawn), -cardinality(v_withdrawn));
    END IF;
    RETURN coalesce(v_withdrawn, '{}');
END $$;

CREATE FUNCTION public.deadletters_write_moves_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone, p_message_ids uuid[], p_stream_leased uuid[], p_existing jsonb, p_letters uuid[], p_used_ids uuid[], OUT moved_ids uuid[], OUT letter_ids uuid[], OUT types text[], OUT blocks jsonb, OUT unblocks jsonb, OUT failed_again jsonb) RETURNS record
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'auto'
    SET enable_seqscan TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_is_incomplete boolean;
BEGIN
    PERFORM set_config('deadletters.counted', 'on', true);
    WITH moves AS (
        SELECT m.*, o.dead_letter_id AS existing_id, o.recoveries_used,
               CASE WHEN p.id IS NULL THEN c.is_automatic ELSE p.is_automatic END AS is_automatic,
               CASE WHEN p.id IS NULL THEN c.max_recoveries ELSE p.max_recoveries END AS max_recoveries,
               CASE WHEN p.id IS NULL THEN c.cooldown_seconds ELSE p.cooldown_seconds END AS cooldown_seconds,
               CASE WHEN p.id IS NULL THEN c.exhausted_action ELSE p.exhausted_action END AS exhausted_action
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, blocks_stream boolean)
          -- Equivalent to deadletters_get_policy, which would be planned again for each row.
          LEFT JOIN deadletters_recovery_policies p
            ON p.cause = coalesce(m.cause, 'operator') AND p.failure_reason = m.failure_reason
          LEFT JOIN deadletters_recovery_policies c
            ON c.cause = coalesce(m.cause, 'operator') AND c.failure_reason IS NULL
          LEFT JOIN jsonb_to_recordset(p_existing) AS o(source_id uuid, dead_letter_id uuid, recoveries_used integer)
            ON o.source_id = m.source_id
    ), deleted AS (
        DELETE FROM wh_inbox w USING moves m
         WHERE w.message_id = ANY (p_message_ids) AND w.message_id = m.source_id
           AND CASE WHEN p_lease_token IS NOT NULL
                    THEN w.lease_token IS NOT DISTINCT FROM p_lease_token OR w.message_id = ANY (p_stream_leased)
                    ELSE p_force OR NOT (
                        coalesce(w.lease_expiry > p_now, false) AND w.instance_id IS DISTINCT FROM p_instance_id
                        OR w.message_id = ANY (p_stream_leased))
                    END
        RETURNING w.*, m.dead_letter_id AS proposed_id, m.failure_reason AS final_reason,
                  CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                       ELSE m.error_text END AS final_error,
                  coalesce(nullif(m.failure_detail, 'null'::jsonb),
                           CASE WHEN m.include_stored_error THEN w.failure_detail END) AS final_detail,
                  coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS final_attempts,
                  m.last_reported_error, m.fingerprint, m.fingerprint_version,
                  -- By default, a message taken from a blocked stream blocks it too.
                  coalesce(m.blocks_stream, false OR (SELECT s.held_by FROM wh_streams s
                           WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id) IS NOT NULL) AS blocks_stream,
                  coalesce(m.is_automatic, false) AS is_automatic, m.max_recoveries, m.cooldown_seconds,
                  CASE m.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status,
                  m.existing_id, m.recoveries_used
    ), insert_counter_deltas AS (
        INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
        SELECT 'wh_inbox', count(*), -count(*) FROM deleted HAVING count(*) > 0
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
               envelope, metadata, envelope_raw, envelope_bytes, failure_reason, error_text, error_line,
               failure_detail, cause, attempts_when_dlq, delays_when_dlq, cycle, dead_lettered_at,
               first_dead_lettered_at, dead_lettered_by, generation, error_fingerprint, error_fingerprint_version,
               source_row, recovery_status, next_recovery_at)
        SELECT CASE WHEN g.dead_letter_id IS NOT NULL AND g.dead_letter_id <> ALL (p_used_ids) THEN g.dead_letter_id
                    WHEN g.proposed_id IS NOT NULL AND g.proposed_id <> ALL (p_used_ids) THEN g.proposed_id
                    ELSE gen_random_uuid() END,
               'wh_inbox', g.message_id, g.stream_id, g.message_type, NULL::text, NULL::text, jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata),
               g.metadata, g.envelope_raw, g.envelope_bytes, g.final_reason, g.final_error,
               deadletters_error_line(g.final_error), g.final_detail, g.cause, g.final_attempts, g.delays, g.cycle,
               p_now, p_now, p_instance_id, p_generation, g.fingerprint, g.fingerprint_version,
               (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.handler_name, g.received_at, g.source_service_id, g.source_commit_sequence, g.chain_emitted_at) k),
               CASE WHEN g.is_automatic AND g.max_recoveries = 0 THEN g.exhausted_status ELSE 0 END,
               CASE WHEN g.is_automatic AND g.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, 0) END
          FROM deleted g
         WHERE g.existing_id IS NULL
        RETURNING l.dead_letter_id, l.source_id, l.error_fingerprint, l.error_fingerprint_version, l.recovery_status,
                  l.message_type
    ), reopened AS (
        UPDATE wh_dead_letters l
           -- The outbox row of an imported letter only refers to it, so the letter keeps its message.
           SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
                envelope_raw, envelope_bytes) = (
                   SELECT 'wh_inbox', g.message_id, g.stream_id, g.message_type, NULL::text, NULL::text,
                          jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes
                    WHERE l.origin IS NULL
                   UNION ALL
                   SELECT l.source_table, l.source_id, l.stream_id, l.message_type, l.destination, l.perspective_name,
                          l.envelope, l.metadata, l.envelope_raw, l.envelope_bytes
                    WHERE l.origin IS NOT NULL),
               failure_reason = g.final_reason,
               error_text = g.final_error, error_line = deadletters_error_line(g.final_error),
               failure_detail = g.final_detail, cause = g.cause, attempts_when_dlq = g.final_attempts,
               delays_when_dlq = g.delays, cycle = g.cycle, dead_lettered_at = p_now, dead_lettered_by = p_instance_id,
               generation = p_generation, error_fingerprint = g.fingerprint,
               error_fingerprint_version = g.fingerprint_version, fingerprint_checked_at = NULL,
               -- A canary was limited to one attempt; the letter keeps the message's own limit.
               source_row = CASE WHEN l.origin IS NULL THEN (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.handler_name, g.received_at, g.source_service_id, g.source_commit_sequence, g.chain_emitted_at) k) || CASE WHEN g.recovery_item_id IS NULL
                   THEN '{}' ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END END,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_attempts = g.recoveries_used,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN g.is_automatic AND g.recoveries_used >= g.max_recoveries
                             THEN g.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = 1 THEN p_now
                   WHEN l.operator_disposition = 0 AND g.is_automatic AND g.recoveries_used < g.max_recoveries
                   THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, g.recoveries_used) END
          FROM deleted g
         WHERE l.dead_letter_id = ANY (p_letters) AND l.dead_letter_id = g.existing_id
        RETURNING l.dead_letter_id, g.message_id, l.occurrence_count, l.error_fingerprint, l.error_fingerprint_version,
                  l.recovery_status, l.message_type
    ), letters AS (
        SELECT f.dead_letter_id, f.source_id, 1 AS occurrence_count, f.error_fingerprint, f.error_fingerprint_version,
               f.recovery_status, f.message_type
          FROM created f
        UNION ALL
        SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (dead_letter_id, number, dead_lettered_at, dead_lettered_by,
               generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail,
               error_fingerprint, error_fingerprint_version, attempts, delays)
        SELECT l.dead_letter_id, l.occurrence_count, p_now, p_instance_id, p_generation, g.cycle, g.cause,
               g.final_reason, g.final_error, g.last_reported_error, g.final_detail, l.error_fingerprint,
               l.error_fingerprint_version, g.final_attempts, g.delays
          FROM letters l JOIN deleted g ON g.message_id = l.source_id
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects AS s (dead_letter_id, position, type, id, subject_key)
        SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
          FROM (SELECT f.dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                       deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
                  FROM created f
                  JOIN deleted g ON g.message_id = f.source_id
                 CROSS JOIN LATERAL jsonb_array_elements(
                       CASE WHEN jsonb_typeof(g.final_detail -> 'subjects') = 'array'
                            THEN g.final_detail -> 'subjects' ELSE '[]'::jsonb END)
                       WITH ORDINALITY AS s(subject, number)
                 WHERE s.number <= 1000) k
         WHERE k.key IS NOT NULL
         GROUP BY k.dead_letter_id, k.key
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status,
               operator_disposition, n, occurrence_count, minute, generation, seen_at)
        SELECT f.error_fingerprint, f.error_fingerprint_version, 'wh_inbox', f.recovery_status, 0, count(*), count(*),
               date_trunc('minute', p_now, 'UTC'), left(p_generation, 200), p_now
          FROM created f
         GROUP BY 1, 2, 4
    ), insert_subject_deltas AS (
        INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
        SELECT a.subject_key, min(a.type), min(a.id), f.recovery_status, count(*), p_now
          FROM insert_subjects a JOIN created f ON f.dead_letter_id = a.dead_letter_id
         GROUP BY a.subject_key, f.recovery_status
    )
    SELECT array_agg(l.source_id), array_agg(l.dead_letter_id), array_agg(DISTINCT l.message_type),
           -- A recovered message does not block its stream again if an operator has unblocked it.
           jsonb_agg(jsonb_build_object('queue', 'wh_inbox', 'stream_id', w.stream_id, 'position', w.position,
                                        'held_by', l.dead_letter_id))
               FILTER (WHERE w.blocks_stream AND w.stream_id IS NOT NULL AND w.dead_letter_id IS NULL
                         AND l.recovery_status <> 4),
           jsonb_agg(jsonb_build_object('queue', 'wh_inbox', 'stream_id', w.stream_id, 'held_by', l.dead_letter_id))
               FILTER (WHERE w.stream_id IS NOT NULL AND l.recovery_status = 4),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', w.recovery_item_id))
               FILTER (WHERE l.occurrence_count > 1 OR w.recovery_item_id IS NOT NULL),
           count(*) <> (SELECT count(*) FROM deleted)
      INTO moved_ids, letter_ids, types, blocks, unblocks, failed_again, v_is_incomplete
      FROM letters l JOIN deleted w ON w.message_id = l.source_id;
    PERFORM set_config('deadletters.counted', 'off', true);
    IF v_is_incomplete THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

CREATE FUNCTION public.deadletters_write_moves_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone, p_message_ids uuid[], p_stream_leased uuid[], p_existing jsonb, p_letters uuid[], p_used_ids uuid[], OUT moved_ids uuid[], OUT letter_ids uuid[], OUT types text[], OUT blocks jsonb, OUT unblocks jsonb, OUT failed_again jsonb) RETURNS record
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'auto'
    SET enable_seqscan TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_is_incomplete boolean;
BEGIN
    PERFORM set_config('deadletters.counted', 'on', true);
    WITH moves AS (
        SELECT m.*, o.dead_letter_id AS existing_id, o.recoveries_used,
               CASE WHEN p.id IS NULL THEN c.is_automatic ELSE p.is_automatic END AS is_automatic,
               CASE WHEN p.id IS NULL THEN c.max_recoveries ELSE p.max_recoveries END AS max_recoveries,
               CASE WHEN p.id IS NULL THEN c.cooldown_seconds ELSE p.cooldown_seconds END AS cooldown_seconds,
               CASE WHEN p.id IS NULL THEN c.exhausted_action ELSE p.exhausted_action END AS exhausted_action
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, blocks_stream boolean)
          -- Equivalent to deadletters_get_policy, which would be planned again for each row.
          LEFT JOIN deadletters_recovery_policies p
            ON p.cause = coalesce(m.cause, 'operator') AND p.failure_reason = m.failure_reason
          LEFT JOIN deadletters_recovery_policies c
            ON c.cause = coalesce(m.cause, 'operator') AND c.failure_reason IS NULL
          LEFT JOIN jsonb_to_recordset(p_existing) AS o(source_id uuid, dead_letter_id uuid, recoveries_used integer)
            ON o.source_id = m.source_id
    ), deleted AS (
        DELETE FROM wh_outbox w USING moves m
         WHERE w.message_id = ANY (p_message_ids) AND w.message_id = m.source_id
           AND CASE WHEN p_lease_token IS NOT NULL
                    THEN w.lease_token IS NOT DISTINCT FROM p_lease_token OR w.message_id = ANY (p_stream_leased)
                    ELSE p_force OR NOT (
                        coalesce(w.lease_expiry > p_now, false) AND w.instance_id IS DISTINCT FROM p_instance_id
                        OR w.message_id = ANY (p_stream_leased))
                    END
        RETURNING w.*, m.dead_letter_id AS proposed_id, m.failure_reason AS final_reason,
                  CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                       ELSE m.error_text END AS final_error,
                  coalesce(nullif(m.failure_detail, 'null'::jsonb),
                           CASE WHEN m.include_stored_error THEN w.failure_detail END) AS final_detail,
                  coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS final_attempts,
                  m.last_reported_error, m.fingerprint, m.fingerprint_version,
                  -- By default, a message taken from a blocked stream blocks it too.
                  coalesce(m.blocks_stream, false OR (SELECT s.held_by FROM wh_streams s
                           WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id) IS NOT NULL) AS blocks_stream,
                  coalesce(m.is_automatic, false) AS is_automatic, m.max_recoveries, m.cooldown_seconds,
                  CASE m.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status,
                  m.existing_id, m.recoveries_used
    ), insert_counter_deltas AS (
        INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
        SELECT 'wh_outbox', count(*), -count(*) FROM deleted HAVING count(*) > 0
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
               envelope, metadata, envelope_raw, envelope_bytes, failure_reason, error_text, error_line,
               failure_detail, cause, attempts_when_dlq, delays_when_dlq, cycle, dead_lettered_at,
               first_dead_lettered_at, dead_lettered_by, generation, error_fingerprint, error_fingerprint_version,
               source_row, recovery_status, next_recovery_at)
        SELECT CASE WHEN g.dead_letter_id IS NOT NULL AND g.dead_letter_id <> ALL (p_used_ids) THEN g.dead_letter_id
                    WHEN g.proposed_id IS NOT NULL AND g.proposed_id <> ALL (p_used_ids) THEN g.proposed_id
                    ELSE gen_random_uuid() END,
               'wh_outbox', g.message_id, g.stream_id, g.message_type, g.destination, NULL::text, jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata),
               g.metadata, g.envelope_raw, g.envelope_bytes, g.final_reason, g.final_error,
               deadletters_error_line(g.final_error), g.final_detail, g.cause, g.final_attempts, g.delays, g.cycle,
               p_now, p_now, p_instance_id, p_generation, g.fingerprint, g.fingerprint_version,
               (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.envelope_type, g.created_at, g.published_at) k),
               CASE WHEN g.is_automatic AND g.max_recoveries = 0 THEN g.exhausted_status ELSE 0 END,
               CASE WHEN g.is_automatic AND g.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, 0) END
          FROM deleted g
         WHERE g.existing_id IS NULL
        RETURNING l.dead_letter_id, l.source_id, l.error_fingerprint, l.error_fingerprint_version, l.recovery_status,
                  l.message_type
    ), reopened AS (
        UPDATE wh_dead_letters l
           -- The outbox row of an imported letter only refers to it, so the letter keeps its message.
           SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
                envelope_raw, envelope_bytes) = (
                   SELECT 'wh_outbox', g.message_id, g.stream_id, g.message_type, g.destination, NULL::text,
                          jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes
                    WHERE l.origin IS NULL
                   UNION ALL
                   SELECT l.source_table, l.source_id, l.stream_id, l.message_type, l.destination, l.perspective_name,
                          l.envelope, l.metadata, l.envelope_raw, l.envelope_bytes
                    WHERE l.origin IS NOT NULL),
               failure_reason = g.final_reason,
               error_text = g.final_error, error_line = deadletters_error_line(g.final_error),
               failure_detail = g.final_detail, cause = g.cause, attempts_when_dlq = g.final_attempts,
               delays_when_dlq = g.delays, cycle = g.cycle, dead_lettered_at = p_now, dead_lettered_by = p_instance_id,
               generation = p_generation, error_fingerprint = g.fingerprint,
               error_fingerprint_version = g.fingerprint_version, fingerprint_checked_at = NULL,
               -- A canary was limited to one attempt; the letter keeps the message's own limit.
               source_row = CASE WHEN l.origin IS NULL THEN (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.envelope_type, g.created_at, g.published_at) k) || CASE WHEN g.recovery_item_id IS NULL
                   THEN '{}' ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END END,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_attempts = g.recoveries_used,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN g.is_automatic AND g.recoveries_used >= g.max_recoveries
                             THEN g.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = 1 THEN p_now
                   WHEN l.operator_disposition = 0 AND g.is_automatic AND g.recoveries_used < g.max_recoveries
                   THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, g.recoveries_used) END
          FROM deleted g
         WHERE l.dead_letter_id = ANY (p_letters) AND l.dead_letter_id = g.existing_id
        RETURNING l.dead_letter_id, g.message_id, l.occurrence_count, l.error_fingerprint, l.error_fingerprint_version,
                  l.recovery_status, l.message_type
    ), letters AS (
        SELECT f.dead_letter_id, f.source_id, 1 AS occurrence_count, f.error_fingerprint, f.error_fingerprint_version,
               f.recovery_status, f.message_type
          FROM created f
        UNION ALL
        SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (dead_letter_id, number, dead_lettered_at, dead_lettered_by,
               generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail,
               error_fingerprint, error_fingerprint_version, attempts, delays)
        SELECT l.dead_letter_id, l.occurrence_count, p_now, p_instance_id, p_generation, g.cycle, g.cause,
               g.final_reason, g.final_error, g.last_reported_error, g.final_detail, l.error_fingerprint,
               l.error_fingerprint_version, g.final_attempts, g.delays
          FROM letters l JOIN deleted g ON g.message_id = l.source_id
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects AS s (dead_letter_id, position, type, id, subject_key)
        SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
          FROM (SELECT f.dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                       deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
                  FROM created f
                  JOIN deleted g ON g.message_id = f.source_id
                 CROSS JOIN LATERAL jsonb_array_elements(
                       CASE WHEN jsonb_typeof(g.final_detail -> 'subjects') = 'array'
                            THEN g.final_detail -> 'subjects' ELSE '[]'::jsonb END)
                       WITH ORDINALITY AS s(subject, number)
                 WHERE s.number <= 1000) k
         WHERE k.key IS NOT NULL
         GROUP BY k.dead_letter_id, k.key
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status,
               operator_disposition, n, occurrence_count, minute, generation, seen_at)
        SELECT f.error_fingerprint, f.error_fingerprint_version, 'wh_outbox', f.recovery_status, 0, count(*), count(*),
               date_trunc('minute', p_now, 'UTC'), left(p_generation, 200), p_now
          FROM created f
         GROUP BY 1, 2, 4
    ), insert_subject_deltas AS (
        INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
        SELECT a.subject_key, min(a.type), min(a.id), f.recovery_status, count(*), p_now
          FROM insert_subjects a JOIN created f ON f.dead_letter_id = a.dead_letter_id
         GROUP BY a.subject_key, f.recovery_status
    )
    SELECT array_agg(l.source_id), array_agg(l.dead_letter_id), array_agg(DISTINCT l.message_type),
           -- A recovered message does not block its stream again if an operator has unblocked it.
           jsonb_agg(jsonb_build_object('queue', 'wh_outbox', 'stream_id', w.stream_id, 'position', w.position,
                                        'held_by', l.dead_letter_id))
               FILTER (WHERE w.blocks_stream AND w.stream_id IS NOT NULL AND w.dead_letter_id IS NULL
                         AND l.recovery_status <> 4),
           jsonb_agg(jsonb_build_object('queue', 'wh_outbox', 'stream_id', w.stream_id, 'held_by', l.dead_letter_id))
               FILTER (WHERE w.stream_id IS NOT NULL AND l.recovery_status = 4),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', w.recovery_item_id))
               FILTER (WHERE l.occurrence_count > 1 OR w.recovery_item_id IS NOT NULL),
           count(*) <> (SELECT count(*) FROM deleted)
      INTO moved_ids, letter_ids, types, blocks, unblocks, failed_again, v_is_incomplete
      FROM letters l JOIN deleted w ON w.message_id = l.source_id;
    PERFORM set_config('deadletters.counted', 'off', true);
    IF v_is_incomplete THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

CREATE FUNCTION public.deadletters_write_moves_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone, p_message_ids uuid[], p_stream_leased uuid[], p_existing jsonb, p_letters uuid[], p_used_ids uuid[], OUT moved_ids uuid[], OUT letter_ids uuid[], OUT types text[], OUT blocks jsonb, OUT unblocks jsonb, OUT failed_again jsonb) RETURNS record
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'auto'
    SET enable_seqscan TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
#variable_conflict use_column
DECLARE
    v_is_incomplete boolean;
BEGIN
    PERFORM set_config('deadletters.counted', 'on', true);
    WITH moves AS (
        SELECT m.*, o.dead_letter_id AS existing_id, o.recoveries_used,
               CASE WHEN p.id IS NULL THEN c.is_automatic ELSE p.is_automatic END AS is_automatic,
               CASE WHEN p.id IS NULL THEN c.max_recoveries ELSE p.max_recoveries END AS max_recoveries,
               CASE WHEN p.id IS NULL THEN c.cooldown_seconds ELSE p.cooldown_seconds END AS cooldown_seconds,
               CASE WHEN p.id IS NULL THEN c.exhausted_action ELSE p.exhausted_action END AS exhausted_action
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, blocks_stream boolean)
          -- Equivalent to deadletters_get_policy, which would be planned again for each row.
          LEFT JOIN deadletters_recovery_policies p
            ON p.cause = coalesce(m.cause, 'operator') AND p.failure_reason = m.failure_reason
          LEFT JOIN deadletters_recovery_policies c
            ON c.cause = coalesce(m.cause, 'operator') AND c.failure_reason IS NULL
          LEFT JOIN jsonb_to_recordset(p_existing) AS o(source_id uuid, dead_letter_id uuid, recoveries_used integer)
            ON o.source_id = m.source_id
    ), deleted AS (
        DELETE FROM wh_perspective_events w USING moves m
         WHERE w.event_work_id = ANY (p_message_ids) AND w.event_work_id = m.source_id
           AND CASE WHEN p_lease_token IS NOT NULL
                    THEN w.lease_token IS NOT DISTINCT FROM p_lease_token OR w.event_work_id = ANY (p_stream_leased)
                    ELSE p_force OR NOT (
                        coalesce(w.lease_expiry > p_now, false) AND w.instance_id IS DISTINCT FROM p_instance_id
                        OR w.event_work_id = ANY (p_stream_leased))
                    END
        RETURNING w.*, m.dead_letter_id AS proposed_id, m.failure_reason AS final_reason,
                  CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                       ELSE m.error_text END AS final_error,
                  coalesce(nullif(m.failure_detail, 'null'::jsonb),
                           CASE WHEN m.include_stored_error THEN w.failure_detail END) AS final_detail,
                  coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS final_attempts,
                  m.last_reported_error, m.fingerprint, m.fingerprint_version,
                  -- By default, a message taken from a blocked stream blocks it too.
                  coalesce(m.blocks_stream, true OR (SELECT s.held_by FROM wh_streams s
                           WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id) IS NOT NULL) AS blocks_stream,
                  coalesce(m.is_automatic, false) AS is_automatic, m.max_recoveries, m.cooldown_seconds,
                  CASE m.exhausted_action WHEN 'give_up' THEN 4 ELSE 2 END AS exhausted_status,
                  m.existing_id, m.recoveries_used
    ), insert_counter_deltas AS (
        INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
        SELECT 'wh_perspective_events', count(*), -count(*) FROM deleted HAVING count(*) > 0
    ), created AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
               envelope, metadata, envelope_raw, envelope_bytes, failure_reason, error_text, error_line,
               failure_detail, cause, attempts_when_dlq, delays_when_dlq, cycle, dead_lettered_at,
               first_dead_lettered_at, dead_lettered_by, generation, error_fingerprint, error_fingerprint_version,
               source_row, recovery_status, next_recovery_at)
        SELECT CASE WHEN g.dead_letter_id IS NOT NULL AND g.dead_letter_id <> ALL (p_used_ids) THEN g.dead_letter_id
                    WHEN g.proposed_id IS NOT NULL AND g.proposed_id <> ALL (p_used_ids) THEN g.proposed_id
                    ELSE gen_random_uuid() END,
               'wh_perspective_events', g.event_work_id, g.stream_id, coalesce(b.event_type, 'perspective_event'), NULL::text, g.perspective_name, jsonb_build_object('event_id', g.event_id, 'perspective_name', g.perspective_name, 'event_data', b.event_data, 'metadata', b.metadata),
               coalesce(b.metadata, '{}'::jsonb), b.envelope_raw, g.envelope_bytes, g.final_reason, g.final_error,
               deadletters_error_line(g.final_error), g.final_detail, g.cause, g.final_attempts, g.delays, g.cycle,
               p_now, p_now, p_instance_id, p_generation, g.fingerprint, g.fingerprint_version,
               (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.event_id, g.created_at, g.claimed_at) k),
               CASE WHEN g.is_automatic AND g.max_recoveries = 0 THEN g.exhausted_status ELSE 0 END,
               CASE WHEN g.is_automatic AND g.max_recoveries > 0
                    THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, 0) END
          FROM deleted g LEFT JOIN wh_event_store b ON b.event_id = g.event_id
         WHERE g.existing_id IS NULL
        RETURNING l.dead_letter_id, l.source_id, l.error_fingerprint, l.error_fingerprint_version, l.recovery_status,
                  l.message_type
    ), reopened AS (
        UPDATE wh_dead_letters l
           -- The outbox row of an imported letter only refers to it, so the letter keeps its message.
           SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
                envelope_raw, envelope_bytes) = (
                   SELECT 'wh_perspective_events', g.event_work_id, g.stream_id, coalesce(b.event_type, 'perspective_event'), NULL::text, g.perspective_name,
                          jsonb_build_object('event_id', g.event_id, 'perspective_name', g.perspective_name, 'event_data', b.event_data, 'metadata', b.metadata), coalesce(b.metadata, '{}'::jsonb), b.envelope_raw, g.envelope_bytes
                    WHERE l.origin IS NULL
                   UNION ALL
                   SELECT l.source_table, l.source_id, l.stream_id, l.message_type, l.destination, l.perspective_name,
                          l.envelope, l.metadata, l.envelope_raw, l.envelope_bytes
                    WHERE l.origin IS NOT NULL),
               failure_reason = g.final_reason,
               error_text = g.final_error, error_line = deadletters_error_line(g.final_error),
               failure_detail = g.final_detail, cause = g.cause, attempts_when_dlq = g.final_attempts,
               delays_when_dlq = g.delays, cycle = g.cycle, dead_lettered_at = p_now, dead_lettered_by = p_instance_id,
               generation = p_generation, error_fingerprint = g.fingerprint,
               error_fingerprint_version = g.fingerprint_version, fingerprint_checked_at = NULL,
               -- A canary was limited to one attempt; the letter keeps the message's own limit.
               source_row = CASE WHEN l.origin IS NULL THEN (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.event_id, g.created_at, g.claimed_at) k) || CASE WHEN g.recovery_item_id IS NULL
                   THEN '{}' ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END END,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1, recovered_at = NULL,
               recovery_attempts = g.recoveries_used,
               recovery_status = CASE l.operator_disposition WHEN 1 THEN 0 WHEN 2 THEN 2 WHEN 3 THEN 4
                   ELSE CASE WHEN g.is_automatic AND g.recoveries_used >= g.max_recoveries
                             THEN g.exhausted_status ELSE 0 END END,
               next_recovery_at = CASE
                   WHEN l.operator_disposition = 1 THEN p_now
                   WHEN l.operator_disposition = 0 AND g.is_automatic AND g.recoveries_used < g.max_recoveries
                   THEN p_now + deadletters_cooldown_after(g.cooldown_seconds, g.recoveries_used) END
          FROM deleted g LEFT JOIN wh_event_store b ON b.event_id = g.event_id
         WHERE l.dead_letter_id = ANY (p_letters) AND l.dead_letter_id = g.existing_id
        RETURNING l.dead_letter_id, g.event_work_id, l.occurrence_count, l.error_fingerprint, l.error_fingerprint_version,
                  l.recovery_status, l.message_type
    ), letters AS (
        SELECT f.dead_letter_id, f.source_id, 1 AS occurrence_count, f.error_fingerprint, f.error_fingerprint_version,
               f.recovery_status, f.message_type
          FROM created f
        UNION ALL
        SELECT * FROM reopened
    ), insert_occurrences AS (
        INSERT INTO deadletters_occurrences (dead_letter_id, number, dead_lettered_at, dead_lettered_by,
               generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail,
               error_fingerprint, error_fingerprint_version, attempts, delays)
        SELECT l.dead_letter_id, l.occurrence_count, p_now, p_instance_id, p_generation, g.cycle, g.cause,
               g.final_reason, g.final_error, g.last_reported_error, g.final_detail, l.error_fingerprint,
               l.error_fingerprint_version, g.final_attempts, g.delays
          FROM letters l JOIN deleted g ON g.event_work_id = l.source_id
    ), insert_subjects AS (
        INSERT INTO deadletters_subjects AS s (dead_letter_id, position, type, id, subject_key)
        SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
          FROM (SELECT f.dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                       deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
                  FROM created f
                  JOIN deleted g ON g.event_work_id = f.source_id
                 CROSS JOIN LATERAL jsonb_array_elements(
                       CASE WHEN jsonb_typeof(g.final_detail -> 'subjects') = 'array'
                            THEN g.final_detail -> 'subjects' ELSE '[]'::jsonb END)
                       WITH ORDINALITY AS s(subject, number)
                 WHERE s.number <= 1000) k
         WHERE k.key IS NOT NULL
         GROUP BY k.dead_letter_id, k.key
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    ), insert_group_deltas AS (
        INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status,
               operator_disposition, n, occurrence_count, minute, generation, seen_at)
        SELECT f.error_fingerprint, f.error_fingerprint_version, 'wh_perspective_events', f.recovery_status, 0, count(*), count(*),
               date_trunc('minute', p_now, 'UTC'), left(p_generation, 200), p_now
          FROM created f
         GROUP BY 1, 2, 4
    ), insert_subject_deltas AS (
        INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
        SELECT a.subject_key, min(a.type), min(a.id), f.recovery_status, count(*), p_now
          FROM insert_subjects a JOIN created f ON f.dead_letter_id = a.dead_letter_id
         GROUP BY a.subject_key, f.recovery_status
    )
    SELECT array_agg(l.source_id), array_agg(l.dead_letter_id), array_agg(DISTINCT l.message_type),
           -- A recovered message does not block its stream again if an operator has unblocked it.
           jsonb_agg(jsonb_build_object('queue', 'wh_perspective_events:' || w.perspective_name, 'stream_id', w.stream_id, 'position', w.position,
                                        'held_by', l.dead_letter_id))
               FILTER (WHERE w.blocks_stream AND w.stream_id IS NOT NULL AND w.dead_letter_id IS NULL
                         AND l.recovery_status <> 4),
           jsonb_agg(jsonb_build_object('queue', 'wh_perspective_events:' || w.perspective_name, 'stream_id', w.stream_id, 'held_by', l.dead_letter_id))
               FILTER (WHERE w.stream_id IS NOT NULL AND l.recovery_status = 4),
           jsonb_agg(jsonb_build_object('dead_letter_id', l.dead_letter_id, 'occurrence_count', l.occurrence_count,
                                        'item_id', w.recovery_item_id))
               FILTER (WHERE l.occurrence_count > 1 OR w.recovery_item_id IS NOT NULL),
           count(*) <> (SELECT count(*) FROM deleted)
      INTO moved_ids, letter_ids, types, blocks, unblocks, failed_again, v_is_incomplete
      FROM letters l JOIN deleted w ON w.event_work_id = l.source_id;
    PERFORM set_config('deadletters.counted', 'off', true);
    IF v_is_incomplete THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

CREATE FUNCTION public.deadletters_write_recovery_decisions(p_decisions jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(dead_letter_id uuid, decision text)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_ids uuid[] := ARRAY(SELECT d.dead_letter_id FROM jsonb_to_recordset(p_decisions) AS d(dead_letter_id uuid));
    v_saved jsonb;
    v_streams jsonb;
BEGIN
    PERFORM 1 FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) ORDER BY l.dead_letter_id FOR UPDATE;
    WITH decided AS (
        SELECT * FROM jsonb_to_recordset(p_decisions) AS d(
               dead_letter_id uuid, row_version integer, decision text, next_recovery_at timestamptz, group_id uuid)
    ), written AS (
        UPDATE wh_dead_letters l
           SET next_recovery_at = CASE WHEN l.recovery_status = 0 OR d.decision = 'group_release'
                                       THEN d.next_recovery_at ELSE l.next_recovery_at END,
               recovery_status = CASE d.decision
                   WHEN 'hold' THEN 2
                   WHEN 'give_up' THEN 4
                   WHEN 'group_hold' THEN CASE l.recovery_status WHEN 1 THEN 1 ELSE 2 END
                   WHEN 'group_release' THEN CASE l.recovery_status WHEN 2 THEN 0 ELSE l.recovery_status END
                   ELSE l.recovery_status END,
               operator_disposition = CASE d.decision
                   WHEN 'group_hold' THEN 2
                   WHEN 'group_release' THEN CASE l.operator_disposition WHEN 2 THEN 0 ELSE l.operator_disposition END
                   ELSE l.operator_disposition END,
               held_by_group = CASE d.decision WHEN 'group_hold' THEN d.group_id WHEN 'group_release' THEN NULL
                                               ELSE l.held_by_group END,
               row_version = l.row_version + CASE WHEN d.decision IN ('due', 'wait', 'never') THEN 0 ELSE 1 END
          FROM decided d
         WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = d.dead_letter_id
           AND l.row_version = d.row_version AND l.superseded_by IS NULL
           AND CASE d.decision
                   WHEN 'group_hold' THEN l.operator_disposition = 0 AND l.recovery_status IN (0, 1, 2)
                   WHEN 'group_release' THEN l.held_by_group IS NOT NULL
                   WHEN 'give_up' THEN l.recovery_status = 0 OR l.recovery_status = 2 AND l.operator_disposition = 3
                   ELSE l.recovery_status = 0 END
        RETURNING l.dead_letter_id, d.decision, l.source_table, l.perspective_name, l.stream_id
    )
    SELECT jsonb_agg(jsonb_build_object('dead_letter_id', w.dead_letter_id, 'decision', w.decision)),
           jsonb_agg(jsonb_build_object('queue', concat_ws(':', w.source_table, w.perspective_name),
                                        'stream_id', w.stream_id, 'held_by', w.dead_letter_id))
               FILTER (WHERE w.decision = 'give_up' AND w.stream_id IS NOT NULL)
      INTO v_saved, v_streams FROM written w;
    IF v_streams IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_streams, p_now);
    END IF;
    RETURN QUERY SELECT d.dead_letter_id, d.decision
      FROM jsonb_to_recordset(coalesce(v_saved, '[]')) AS d(dead_letter_id uuid, decision text);
END $$;

CREATE FUNCTION public.deadletters_write_subjects(p_reopened jsonb) RETURNS void
    LANGUAGE plpgsql
    AS $_$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, occurrence_count integer)
         CROSS JOIN LATERAL (
               SELECT l.failure_detail FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
         WHERE m.occurrence_count > 1 AND jsonb_path_exists(l.failure_detail, '$.subjects[*]'));
BEGIN
    IF cardinality(v_letters) = 0 THEN
        RETURN;
    END IF;
    DELETE FROM deadletters_subjects s WHERE s.dead_letter_id = ANY (v_letters);
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT k.dead_letter_id, min(k.number), min(k.type), min(k.id), k.key
      FROM (SELECT m.id AS dead_letter_id, s.number, s.subject ->> 'type' AS type, s.subject ->> 'id' AS id,
                   deadletters_subject_key(s.subject ->> 'type', s.subject ->> 'id') AS key
              FROM unnest(v_letters) AS m(id)
             CROSS JOIN LATERAL (
                   SELECT l.failure_detail -> 'subjects' AS subjects FROM wh_dead_letters l
                    WHERE l.dead_letter_id = m.id LIMIT 1) l
             CROSS JOIN LATERAL jsonb_array_elements(
                   CASE WHEN jsonb_typeof(l.subjects) = 'array' THEN l.subjects ELSE '[]'::jsonb END)
                   WITH ORDINALITY AS s(subject, number)
             WHERE s.number <= 1000) k
     WHERE k.key IS NOT NULL
     GROUP BY k.dead_letter_id, k.key;
END $_$;

CREATE FUNCTION public.move_to_dead_letters(p_dead_letter_id uuid, p_source_table text, p_source_id uuid, p_failure_reason integer, p_error_text text, p_instance_id uuid, p_generation text, p_failure_detail jsonb DEFAULT NULL::jsonb, p_cause text DEFAULT 'attempts_exhausted'::text, p_lease_token uuid DEFAULT NULL::uuid, p_force boolean DEFAULT false) RETURNS uuid
    LANGUAGE sql
    AS $$
    SELECT dead_letter_id FROM deadletters_move_batch(
        p_source_table,
        jsonb_build_array(jsonb_build_object(
            'dead_letter_id', p_dead_letter_id, 'source_id', p_source_id, 'failure_reason', p_failure_reason,
            'error_text', p_error_text, 'failure_detail', p_failure_detail, 'cause', p_cause,
            'include_stored_error', true)),
        p_instance_id, p_generation, p_lease_token, p_force)
$$;

CREATE FUNCTION public.queues_admit_arrivals(p_queue text, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_streams uuid[];
    v_recovering_streams uuid[];
    v_count integer;
BEGIN
    WITH oldest AS (
        SELECT id FROM wh_arrivals WHERE queue = p_queue ORDER BY id LIMIT p_limit FOR UPDATE SKIP LOCKED
    ), consumed AS (
        DELETE FROM wh_arrivals a USING oldest o WHERE a.id = o.id RETURNING a.stream_id, a.dead_letter_id
    )
    SELECT array_agg(DISTINCT stream_id), array_agg(stream_id) FILTER (WHERE dead_letter_id IS NOT NULL), count(*)
      INTO v_streams, v_recovering_streams, v_count FROM consumed;

    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT p_queue, id, p_now FROM unnest(v_streams) AS id ORDER BY id
    ON CONFLICT (queue, stream_id) DO UPDATE
       SET version = s.version + 1,
           due_at = CASE WHEN s.held_by IS NULL OR s.due_at < queues_never() OR s.stream_id = ANY (v_recovering_streams)
                         THEN least(s.due_at, p_now) ELSE s.due_at END;
    RETURN v_count;
END $$;

CREATE FUNCTION public.queues_admit_streams_wh_inbox(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_arrivals integer := 0;
    v_streams uuid[];
BEGIN
    IF EXISTS (SELECT FROM wh_arrivals WHERE queue = p_queue) THEN
        v_arrivals := queues_admit_arrivals(p_queue, p_limit, v_now);
    END IF;
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0 AND s.lease_token IS NULL
         ORDER BY s.lane, s.due_at
         LIMIT p_limit
           FOR UPDATE SKIP LOCKED);
    PERFORM queues_reschedule_streams_wh_inbox(p_queue, v_streams);
    RETURN v_arrivals = p_limit OR cardinality(v_streams) = p_limit;
END $$;

CREATE FUNCTION public.queues_admit_streams_wh_outbox(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_arrivals integer := 0;
    v_streams uuid[];
BEGIN
    IF EXISTS (SELECT FROM wh_arrivals WHERE queue = p_queue) THEN
        v_arrivals := queues_admit_arrivals(p_queue, p_limit, v_now);
    END IF;
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0 AND s.lease_token IS NULL
         ORDER BY s.lane, s.due_at
         LIMIT p_limit
           FOR UPDATE SKIP LOCKED);
    PERFORM queues_reschedule_streams_wh_outbox(p_queue, v_streams);
    RETURN v_arrivals = p_limit OR cardinality(v_streams) = p_limit;
END $$;

CREATE FUNCTION public.queues_admit_streams_wh_perspective_events(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_arrivals integer := 0;
    v_streams uuid[];
BEGIN
    IF EXISTS (SELECT FROM wh_arrivals WHERE queue = p_queue) THEN
        v_arrivals := queues_admit_arrivals(p_queue, p_limit, v_now);
    END IF;
    v_streams := ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0 AND s.lease_token IS NULL
         ORDER BY s.lane, s.due_at
         LIMIT p_limit
           FOR UPDATE SKIP LOCKED);
    PERFORM queues_reschedule_streams_wh_perspective_events(p_queue, v_streams);
    RETURN v_arrivals = p_limit OR cardinality(v_streams) = p_limit;
END $$;

CREATE FUNCTION public.queues_after_delete_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    INSERT INTO queues_counter_deltas (source, removed) SELECT 'wh_inbox', count(*) FROM deleted HAVING count(*) > 0;
    INSERT INTO wh_arrivals (queue, stream_id)
    SELECT DISTINCT 'wh_inbox', w.stream_id FROM deleted w
     WHERE w.stream_id IS NOT NULL AND (w.scheduled_for > clock_timestamp() OR (
           -- Not deleted by a drainer, so the stream's next message may now be in another lane.
           SELECT s.lease_token IS NULL FROM wh_streams s WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id));
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_delete_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    INSERT INTO queues_counter_deltas (source, removed) SELECT 'wh_outbox', count(*) FROM deleted HAVING count(*) > 0;
    INSERT INTO wh_arrivals (queue, stream_id)
    SELECT DISTINCT 'wh_outbox', w.stream_id FROM deleted w
     WHERE w.stream_id IS NOT NULL AND (w.scheduled_for > clock_timestamp() OR (
           -- Not deleted by a drainer, so the stream's next message may now be in another lane.
           SELECT s.lease_token IS NULL FROM wh_streams s WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id));
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_delete_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    INSERT INTO queues_counter_deltas (source, removed) SELECT 'wh_perspective_events', count(*) FROM deleted HAVING count(*) > 0;
    INSERT INTO wh_arrivals (queue, stream_id)
    SELECT DISTINCT 'wh_perspective_events:' || w.perspective_name, w.stream_id FROM deleted w
     WHERE w.stream_id IS NOT NULL AND (w.scheduled_for > clock_timestamp() OR (
           -- Not deleted by a drainer, so the stream's next message may now be in another lane.
           SELECT s.lease_token IS NULL FROM wh_streams s WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id));
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_insert_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_inbox', w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_inbox', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_insert_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_outbox', w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_outbox', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_insert_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_perspective_events:' || w.perspective_name, w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_perspective_events', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_reschedule_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_inbox', w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_reschedule_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_outbox', w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_after_reschedule_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_perspective_events:' || w.perspective_name, w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_append_delivery_log(p_events jsonb) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_rows integer;
BEGIN
    INSERT INTO delivery_log (source, message_id, cycle, attempt, outcome, failure_message, failure_detail,
                              started_at, duration_ms, worker, generation)
    SELECT e.source, e.message_id, coalesce(e.cycle, 1), e.attempt, e.outcome, e.failure_message,
           nullif(e.failure_detail, 'null'::jsonb), e.started_at, greatest(e.duration_ms, 0), e.worker,
           coalesce(e.generation, '')
      FROM jsonb_to_recordset(p_events) AS e(source text, message_id uuid, cycle integer, attempt integer,
           outcome text, failure_message text, failure_detail jsonb, started_at timestamptz,
           duration_ms integer, worker uuid, generation text);
    GET DIAGNOSTICS v_rows = ROW_COUNT;
    RETURN v_rows;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'delivery log not written: % (%)', SQLERRM, SQLSTATE;
    RETURN -1;
END $$;

CREATE FUNCTION public.queues_append_event(p_event_id uuid, p_stream_id uuid, p_event_type text, p_event_data jsonb, p_metadata jsonb DEFAULT '{}'::jsonb, p_envelope_raw bytea DEFAULT NULL::bytea, p_envelope_bytes integer DEFAULT NULL::integer, p_expected integer DEFAULT NULL::integer) RETURNS TABLE(result text, version integer)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_event wh_event_store;
    v_version integer;
BEGIN
    LOOP
        SELECT * INTO v_event FROM wh_event_store e WHERE e.event_id = p_event_id;
        IF FOUND AND v_event.stream_id = p_stream_id THEN
            RETURN QUERY SELECT 'present', v_event.version;
            RETURN;
        ELSIF FOUND THEN
            RETURN QUERY SELECT 'other_stream', 0;
            RETURN;
        END IF;
        SELECT coalesce(max(e.version), 0) INTO v_version FROM wh_event_store e WHERE e.stream_id = p_stream_id;
        IF p_expected <> v_version THEN
            RETURN QUERY SELECT 'conflict', v_version;
            RETURN;
        END IF;
        INSERT INTO wh_event_store (event_id, stream_id, event_type, event_data, metadata, version, envelope_raw,
                                    envelope_bytes)
        VALUES (p_event_id, p_stream_id, p_event_type, p_event_data, p_metadata, v_version + 1, p_envelope_raw,
                p_envelope_bytes)
        ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN QUERY SELECT 'appended', v_version + 1;
            RETURN;
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION public.queues_block_streams(p_streams jsonb, p_token uuid) RETURNS void
    LANGUAGE sql
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT n.queue, n.stream_id, clock_timestamp()
      FROM jsonb_to_recordset(p_streams) AS n(queue text, stream_id uuid)
     GROUP BY 1, 2 ORDER BY 1, 2
    ON CONFLICT (queue, stream_id) DO UPDATE SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE s.lease_token IS DISTINCT FROM p_token;

    INSERT INTO queues_stream_blocks (dead_letter_id, queue, stream_id, position)
    SELECT * FROM jsonb_to_recordset(p_streams) AS n(held_by uuid, queue text, stream_id uuid, "position" bigint)
    ON CONFLICT (dead_letter_id) DO UPDATE SET position = excluded.position;

    UPDATE wh_streams s
       SET held_by = (SELECT b.dead_letter_id FROM queues_stream_blocks b
                       WHERE b.queue = s.queue AND b.stream_id = s.stream_id ORDER BY b.position LIMIT 1)
      FROM jsonb_to_recordset(p_streams) AS n(queue text, stream_id uuid)
     WHERE s.queue = n.queue AND s.stream_id = n.stream_id;
$$;

CREATE FUNCTION public.queues_claim_limit_wh_inbox(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    IF EXISTS (
        SELECT FROM queues_pauses p
         WHERE p.source = 'wh_inbox' AND (p.kind = 'source' OR p.value = p_lane) AND (p.until IS NULL OR p.until > v_now)
    ) THEN
        RETURN 0;
    END IF;
    IF 'wh_inbox' <> 'wh_outbox' OR NOT EXISTS (SELECT FROM queues_circuits WHERE name = p_lane AND state <> 'closed') THEN
        RETURN p_limit;
    END IF;
    UPDATE queues_circuits SET state = 'half_open', retry_at = v_now + p_lease, changed_at = v_now
     WHERE id = (SELECT id FROM queues_circuits
                  WHERE name = p_lane AND state <> 'closed' AND retry_at <= v_now
                    FOR UPDATE SKIP LOCKED);
    RETURN FOUND::integer;
END $$;

CREATE FUNCTION public.queues_claim_limit_wh_outbox(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    IF EXISTS (
        SELECT FROM queues_pauses p
         WHERE p.source = 'wh_outbox' AND (p.kind = 'source' OR p.value = p_lane) AND (p.until IS NULL OR p.until > v_now)
    ) THEN
        RETURN 0;
    END IF;
    IF 'wh_outbox' <> 'wh_outbox' OR NOT EXISTS (SELECT FROM queues_circuits WHERE name = p_lane AND state <> 'closed') THEN
        RETURN p_limit;
    END IF;
    UPDATE queues_circuits SET state = 'half_open', retry_at = v_now + p_lease, changed_at = v_now
     WHERE id = (SELECT id FROM queues_circuits
                  WHERE name = p_lane AND state <> 'closed' AND retry_at <= v_now
                    FOR UPDATE SKIP LOCKED);
    RETURN FOUND::integer;
END $$;

CREATE FUNCTION public.queues_claim_limit_wh_perspective_events(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    IF EXISTS (
        SELECT FROM queues_pauses p
         WHERE p.source = 'wh_perspective_events' AND (p.kind = 'source' OR p.value = p_lane) AND (p.until IS NULL OR p.until > v_now)
    ) THEN
        RETURN 0;
    END IF;
    IF 'wh_perspective_events' <> 'wh_outbox' OR NOT EXISTS (SELECT FROM queues_circuits WHERE name = p_lane AND state <> 'closed') THEN
        RETURN p_limit;
    END IF;
    UPDATE queues_circuits SET state = 'half_open', retry_at = v_now + p_lease, changed_at = v_now
     WHERE id = (SELECT id FROM queues_circuits
                  WHERE name = p_lane AND state <> 'closed' AND retry_at <= v_now
                    FOR UPDATE SKIP LOCKED);
    RETURN FOUND::integer;
END $$;

CREATE TABLE public.wh_inbox (
    stream_id uuid,
    partition_number integer,
    attempts integer DEFAULT 0 NOT NULL,
    error text,
    instance_id uuid,
    lease_expiry timestamp with time zone,
    scheduled_for timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    processed_at timestamp with time zone,
    priority integer,
    "position" bigint NOT NULL,
    delays integer DEFAULT 0 NOT NULL,
    releases integer DEFAULT 0 NOT NULL,
    suspect boolean DEFAULT false NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    lease_token uuid,
    started_at timestamp with time zone,
    max_attempts integer,
    max_delays integer,
    failure_detail jsonb,
    dead_letter_id uuid,
    recovery_item_id uuid,
    only_generation text,
    envelope_raw bytea,
    envelope_bytes integer,
    message_id uuid NOT NULL,
    message_type character varying(500) NOT NULL,
    event_data jsonb NOT NULL,
    metadata jsonb DEFAULT '{}'::jsonb NOT NULL,
    scope jsonb,
    is_event boolean DEFAULT false NOT NULL,
    flags integer,
    status integer DEFAULT 1 NOT NULL,
    failure_reason integer DEFAULT 99 NOT NULL,
    handler_name character varying(500) DEFAULT ''::character varying NOT NULL,
    received_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    source_service_id uuid,
    source_commit_sequence bigint,
    chain_emitted_at timestamp with time zone,
    CONSTRAINT wh_inbox_counts_not_negative CHECK (((attempts >= 0) AND (cycle >= 1) AND (delays >= 0) AND (releases >= 0))),
    CONSTRAINT wh_inbox_lease_complete CHECK (((lease_token IS NULL) OR ((instance_id IS NOT NULL) AND (lease_expiry IS NOT NULL)))),
    CONSTRAINT wh_inbox_max_attempts_positive_or_unlimited CHECK (((max_attempts = '-1'::integer) OR (max_attempts >= 1))),
    CONSTRAINT wh_inbox_max_delays_not_negative CHECK ((max_delays >= '-1'::integer)),
    CONSTRAINT wh_inbox_timestamps_in_range CHECK ((((chain_emitted_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (chain_emitted_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((lease_expiry >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (lease_expiry <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((processed_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (processed_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((received_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (received_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((scheduled_for >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (scheduled_for <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
)
WITH (fillfactor='42', autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000');

CREATE VIEW public.queues_claimed_wh_inbox AS
 SELECT w.message_id,
    w."position",
    w.stream_id,
    w.message_type,
    w.message_type AS lane,
    w.scheduled_for,
    w.attempts,
    w.delays,
    w.releases,
    w.cycle,
    w.suspect,
    COALESCE(w.failure_reason, 99) AS failure_reason,
    w.max_attempts,
    w.max_delays,
    w.dead_letter_id,
    COALESCE(w.envelope_bytes, pg_column_size(w.event_data)) AS body_bytes,
    (w.started_at IS NOT NULL) AS was_started
   FROM public.wh_inbox w;

CREATE FUNCTION public.queues_claim_streams_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_inbox(p_lane, p_limit, p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 OR v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one.
        SELECT array_agg(m.message_id), array_agg(DISTINCT s.stream_id),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, row_number() OVER earlier AS number, bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.message_id AS message_id, w.position,
                              w.message_type = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_inbox w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                          AND w.position <= (SELECT queues_last_runnable_wh_inbox(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND m.can_run;

        PERFORM queues_reschedule_streams_wh_inbox(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    PERFORM queues_count_expired_wh_inbox(v_expired);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_inbox c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_inbox w SET started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

CREATE TABLE public.wh_outbox (
    stream_id uuid,
    partition_number integer,
    attempts integer DEFAULT 0 NOT NULL,
    error text,
    instance_id uuid,
    lease_expiry timestamp with time zone,
    scheduled_for timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    processed_at timestamp with time zone,
    priority integer,
    "position" bigint NOT NULL,
    delays integer DEFAULT 0 NOT NULL,
    releases integer DEFAULT 0 NOT NULL,
    suspect boolean DEFAULT false NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    lease_token uuid,
    started_at timestamp with time zone,
    max_attempts integer,
    max_delays integer,
    failure_detail jsonb,
    dead_letter_id uuid,
    recovery_item_id uuid,
    only_generation text,
    envelope_raw bytea,
    envelope_bytes integer,
    message_id uuid NOT NULL,
    message_type character varying(500) NOT NULL,
    event_data jsonb NOT NULL,
    metadata jsonb DEFAULT '{}'::jsonb NOT NULL,
    scope jsonb,
    is_event boolean DEFAULT false NOT NULL,
    flags integer,
    status integer DEFAULT 1 NOT NULL,
    failure_reason integer DEFAULT 99 NOT NULL,
    destination character varying(500),
    envelope_type character varying(500),
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    published_at timestamp with time zone,
    CONSTRAINT wh_outbox_counts_not_negative CHECK (((attempts >= 0) AND (cycle >= 1) AND (delays >= 0) AND (releases >= 0))),
    CONSTRAINT wh_outbox_lease_complete CHECK (((lease_token IS NULL) OR ((instance_id IS NOT NULL) AND (lease_expiry IS NOT NULL)))),
    CONSTRAINT wh_outbox_max_attempts_positive_or_unlimited CHECK (((max_attempts = '-1'::integer) OR (max_attempts >= 1))),
    CONSTRAINT wh_outbox_max_delays_not_negative CHECK ((max_delays >= '-1'::integer)),
    CONSTRAINT wh_outbox_timestamps_in_range CHECK ((((created_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (created_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((lease_expiry >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (lease_expiry <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((processed_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (processed_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((published_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (published_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((scheduled_for >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (scheduled_for <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
)
WITH (fillfactor='42', autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000');

CREATE VIEW public.queues_claimed_wh_outbox AS
 SELECT w.message_id,
    w."position",
    w.stream_id,
    w.message_type,
    COALESCE(w.destination, ''::character varying) AS lane,
    w.scheduled_for,
    w.attempts,
    w.delays,
    w.releases,
    w.cycle,
    w.suspect,
    COALESCE(w.failure_reason, 99) AS failure_reason,
    w.max_attempts,
    w.max_delays,
    w.dead_letter_id,
    COALESCE(w.envelope_bytes, pg_column_size(w.event_data)) AS body_bytes,
    (w.started_at IS NOT NULL) AS was_started
   FROM public.wh_outbox w;

CREATE FUNCTION public.queues_claim_streams_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_outbox(p_lane, p_limit, p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 OR v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one.
        SELECT array_agg(m.message_id), array_agg(DISTINCT s.stream_id),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, row_number() OVER earlier AS number, bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.message_id AS message_id, w.position,
                              coalesce(w.destination, '') = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_outbox w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                          AND w.position <= (SELECT queues_last_runnable_wh_outbox(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND m.can_run;

        PERFORM queues_reschedule_streams_wh_outbox(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    PERFORM queues_count_expired_wh_outbox(v_expired);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_outbox c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_outbox w SET started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

CREATE TABLE public.wh_perspective_events (
    partition_number integer,
    attempts integer DEFAULT 0 NOT NULL,
    error text,
    instance_id uuid,
    lease_expiry timestamp with time zone,
    scheduled_for timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    processed_at timestamp with time zone,
    priority integer,
    "position" bigint NOT NULL,
    delays integer DEFAULT 0 NOT NULL,
    releases integer DEFAULT 0 NOT NULL,
    suspect boolean DEFAULT false NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    lease_token uuid,
    started_at timestamp with time zone,
    max_attempts integer,
    max_delays integer,
    failure_detail jsonb,
    dead_letter_id uuid,
    recovery_item_id uuid,
    only_generation text,
    envelope_raw bytea,
    envelope_bytes integer,
    event_work_id uuid NOT NULL,
    stream_id uuid NOT NULL,
    perspective_name character varying(200) NOT NULL,
    event_id uuid NOT NULL,
    status integer DEFAULT 0 NOT NULL,
    failure_reason integer DEFAULT 99,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    claimed_at timestamp with time zone,
    CONSTRAINT wh_perspective_events_counts_not_negative CHECK (((attempts >= 0) AND (cycle >= 1) AND (delays >= 0) AND (releases >= 0))),
    CONSTRAINT wh_perspective_events_lease_complete CHECK (((lease_token IS NULL) OR ((instance_id IS NOT NULL) AND (lease_expiry IS NOT NULL)))),
    CONSTRAINT wh_perspective_events_max_attempts_positive_or_unlimited CHECK (((max_attempts = '-1'::integer) OR (max_attempts >= 1))),
    CONSTRAINT wh_perspective_events_max_delays_not_negative CHECK ((max_delays >= '-1'::integer)),
    CONSTRAINT wh_perspective_events_timestamps_in_range CHECK ((((claimed_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (claimed_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((created_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (created_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((lease_expiry >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (lease_expiry <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((processed_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (processed_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((scheduled_for >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (scheduled_for <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
)
WITH (fillfactor='50', autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000');

CREATE VIEW public.queues_claimed_wh_perspective_events AS
 SELECT w.event_work_id AS message_id,
    w."position",
    w.stream_id,
    w.perspective_name AS message_type,
    w.perspective_name AS lane,
    w.scheduled_for,
    w.attempts,
    w.delays,
    w.releases,
    w.cycle,
    w.suspect,
    COALESCE(w.failure_reason, 99) AS failure_reason,
    w.max_attempts,
    w.max_delays,
    w.dead_letter_id,
    COALESCE(w.envelope_bytes, 0) AS body_bytes,
    (w.started_at IS NOT NULL) AS was_started
   FROM public.wh_perspective_events w;

CREATE FUNCTION public.queues_claim_streams_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_perspective_events(p_lane, p_limit, p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 OR v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one.
        SELECT array_agg(m.message_id), array_agg(DISTINCT s.stream_id),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, row_number() OVER earlier AS number, bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.event_work_id AS message_id, w.position,
                              w.perspective_name = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_perspective_events w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
                          AND w.position <= (SELECT queues_last_runnable_wh_perspective_events(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND m.can_run;

        PERFORM queues_reschedule_streams_wh_perspective_events(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    PERFORM queues_count_expired_wh_perspective_events(v_expired);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_perspective_events c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_perspective_events w SET started_at = NULL
     WHERE w.event_work_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

CREATE FUNCTION public.queues_claim_unordered_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_inbox(p_lane, p_limit, p_lease);
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    SELECT array_agg(due.message_id), array_agg(due.message_id) FILTER (WHERE due.is_expired)
      INTO v_messages, v_expired
      FROM (SELECT w.message_id AS message_id, w.lease_token IS NOT NULL AS is_expired
              FROM wh_inbox w
             WHERE w.stream_id IS NULL AND w.processed_at IS NULL
               AND (w.message_type, w.scheduled_for, w.position) > (p_lane, p_after_due, p_after_position)
               AND (w.message_type, w.scheduled_for) <= (p_lane, v_now - p_overdue)
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
               AND (w.only_generation IS NULL OR w.only_generation = p_generation)
             ORDER BY w.message_type, w.scheduled_for, w.position
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED) due;
    IF v_messages IS NULL THEN
        RETURN;
    END IF;

    PERFORM queues_count_expired_wh_inbox(v_expired);
    -- The subquery hides the array from the planner, which would otherwise estimate each element separately.
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_inbox c
     WHERE c.message_id = ANY ((SELECT v_messages)::uuid[])
     ORDER BY c.scheduled_for, c.position;
    UPDATE wh_inbox w
       SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance, started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]);
END $$;

CREATE FUNCTION public.queues_claim_unordered_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_outbox(p_lane, p_limit, p_lease);
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    SELECT array_agg(due.message_id), array_agg(due.message_id) FILTER (WHERE due.is_expired)
      INTO v_messages, v_expired
      FROM (SELECT w.message_id AS message_id, w.lease_token IS NOT NULL AS is_expired
              FROM wh_outbox w
             WHERE w.stream_id IS NULL AND w.processed_at IS NULL
               AND (coalesce(w.destination, ''), w.scheduled_for, w.position) > (p_lane, p_after_due, p_after_position)
               AND (coalesce(w.destination, ''), w.scheduled_for) <= (p_lane, v_now - p_overdue)
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
               AND (w.only_generation IS NULL OR w.only_generation = p_generation)
             ORDER BY coalesce(w.destination, ''), w.scheduled_for, w.position
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED) due;
    IF v_messages IS NULL THEN
        RETURN;
    END IF;

    PERFORM queues_count_expired_wh_outbox(v_expired);
    -- The subquery hides the array from the planner, which would otherwise estimate each element separately.
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_outbox c
     WHERE c.message_id = ANY ((SELECT v_messages)::uuid[])
     ORDER BY c.scheduled_for, c.position;
    UPDATE wh_outbox w
       SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance, started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]);
END $$;

CREATE FUNCTION public.queues_claim_unordered_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_perspective_events(p_lane, p_limit, p_lease);
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    SELECT array_agg(due.message_id), array_agg(due.message_id) FILTER (WHERE due.is_expired)
      INTO v_messages, v_expired
      FROM (SELECT w.event_work_id AS message_id, w.lease_token IS NOT NULL AS is_expired
              FROM wh_perspective_events w
             WHERE w.stream_id IS NULL AND w.processed_at IS NULL
               AND (w.perspective_name, w.scheduled_for, w.position) > (p_lane, p_after_due, p_after_position)
               AND (w.perspective_name, w.scheduled_for) <= (p_lane, v_now - p_overdue)
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
               AND (w.only_generation IS NULL OR w.only_generation = p_generation)
             ORDER BY w.perspective_name, w.scheduled_for, w.position
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED) due;
    IF v_messages IS NULL THEN
        RETURN;
    END IF;

    PERFORM queues_count_expired_wh_perspective_events(v_expired);
    -- The subquery hides the array from the planner, which would otherwise estimate each element separately.
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_perspective_events c
     WHERE c.message_id = ANY ((SELECT v_messages)::uuid[])
     ORDER BY c.scheduled_for, c.position;
    UPDATE wh_perspective_events w
       SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance, started_at = NULL
     WHERE w.event_work_id = ANY ((SELECT v_messages)::uuid[]);
END $$;

CREATE FUNCTION public.queues_clear_stream_lane() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.lane := NULL;
    RETURN NEW;
END $$;

CREATE FUNCTION public.queues_count_expired_wh_inbox(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    UPDATE wh_inbox w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.message_id = ANY (p_messages)
$$;

CREATE FUNCTION public.queues_count_expired_wh_outbox(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    UPDATE wh_outbox w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.message_id = ANY (p_messages)
$$;

CREATE FUNCTION public.queues_count_expired_wh_perspective_events(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    UPDATE wh_perspective_events w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.event_work_id = ANY (p_messages)
$$;

CREATE FUNCTION public.queues_count_truncated_work() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION '% cannot be truncated in a transaction that is %: its rows would be miscounted',
                        TG_TABLE_NAME, current_setting('transaction_isolation')
              USING ERRCODE = 'feature_not_supported', HINT = 'Truncate it in a transaction that is READ COMMITTED.';
    END IF;
    EXECUTE format('INSERT INTO queues_counter_deltas (source, removed) SELECT %L, count(*) FROM %s HAVING count(*) > 0',
                   TG_TABLE_NAME, TG_RELID::regclass);
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_count_wh_inbox(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, held bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_inbox'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.message_id AS id FROM wh_inbox w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'held'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'held'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM wh_inbox w
              LEFT JOIN wh_streams s ON s.queue = 'wh_inbox' AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.message_id) r
$$;

CREATE FUNCTION public.queues_count_wh_outbox(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, held bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_outbox'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.message_id AS id FROM wh_outbox w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'held'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'held'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM wh_outbox w
              LEFT JOIN wh_streams s ON s.queue = 'wh_outbox' AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.message_id) r
$$;

CREATE FUNCTION public.queues_count_wh_perspective_events(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, held bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_perspective_events'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.event_work_id AS id FROM wh_perspective_events w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'held'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'held'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM wh_perspective_events w
              LEFT JOIN wh_streams s ON s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.event_work_id) r
$$;

CREATE FUNCTION public.queues_create_log_partitions(p_months integer, p_now timestamp with time zone DEFAULT clock_timestamp(), OUT created integer, OUT missing integer) RETURNS record
    LANGUAGE plpgsql
    SET lock_timeout TO '3s'
    AS $$
DECLARE
    v_month timestamp;
    v_name text;
    v_has_lock boolean := pg_try_advisory_xact_lock(hashtext('queues_create_log_partitions'));
BEGIN
    created := 0;
    missing := 0;
    FOR i IN 0..p_months LOOP
        v_month := date_trunc('month', p_now AT TIME ZONE 'UTC') + make_interval(months => i);
        v_name := 'delivery_log_' || to_char(v_month, 'YYYY_MM');
        CONTINUE WHEN to_regclass(v_name) IS NOT NULL;
        missing := missing + 1;
        CONTINUE WHEN NOT v_has_lock;
        BEGIN
            EXECUTE format('CREATE TABLE %I (LIKE delivery_log INCLUDING DEFAULTS INCLUDING CONSTRAINTS)', v_name);
            EXECUTE format(
                'ALTER TABLE delivery_log ATTACH PARTITION %I FOR VALUES FROM (%L) TO (%L)',
                v_name, v_month AT TIME ZONE 'UTC', (v_month + interval '1 month') AT TIME ZONE 'UTC'
            );
            created := created + 1;
            missing := missing - 1;
        EXCEPTION WHEN lock_not_available THEN
            RAISE WARNING '% not created: %', v_name, SQLERRM;
            v_has_lock := false;
        END;
    END LOOP;
END $$;

CREATE FUNCTION public.queues_default_due_time_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

CREATE FUNCTION public.queues_default_due_time_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

CREATE FUNCTION public.queues_default_due_time_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

CREATE FUNCTION public.queues_due_lanes_wh_inbox(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    RETURN QUERY
    SELECT l.name, due.kind FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
        (SELECT 'streams' AS kind FROM wh_streams s
          WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= v_now - p_overdue AND s.version > 0
            AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
          ORDER BY s.due_at LIMIT 1)
        UNION ALL
        (SELECT 'unordered' FROM wh_inbox w
          WHERE true AND w.stream_id IS NULL AND w.processed_at IS NULL
            AND (w.message_type, w.scheduled_for) >= (l.name, '-infinity')
            AND (w.message_type, w.scheduled_for) <= (l.name, v_now - p_overdue)
            AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
          ORDER BY w.message_type, w.scheduled_for, w.position LIMIT 1)) due;
END $$;

CREATE FUNCTION public.queues_due_lanes_wh_outbox(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    RETURN QUERY
    SELECT l.name, due.kind FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
        (SELECT 'streams' AS kind FROM wh_streams s
          WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= v_now - p_overdue AND s.version > 0
            AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
          ORDER BY s.due_at LIMIT 1)
        UNION ALL
        (SELECT 'unordered' FROM wh_outbox w
          WHERE true AND w.stream_id IS NULL AND w.processed_at IS NULL
            AND (coalesce(w.destination, ''), w.scheduled_for) >= (l.name, '-infinity')
            AND (coalesce(w.destination, ''), w.scheduled_for) <= (l.name, v_now - p_overdue)
            AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
          ORDER BY coalesce(w.destination, ''), w.scheduled_for, w.position LIMIT 1)) due;
END $$;

CREATE FUNCTION public.queues_due_lanes_wh_perspective_events(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
BEGIN
    RETURN QUERY
    SELECT l.name, due.kind FROM unnest(p_lanes) AS l(name) CROSS JOIN LATERAL (
        (SELECT 'streams' AS kind FROM wh_streams s
          WHERE s.queue = p_queue AND s.lane = l.name AND s.due_at <= v_now - p_overdue AND s.version > 0
            AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now)
          ORDER BY s.due_at LIMIT 1)
        UNION ALL
        (SELECT 'unordered' FROM wh_perspective_events w
          WHERE false AND w.stream_id IS NULL AND w.processed_at IS NULL
            AND (w.perspective_name, w.scheduled_for) >= (l.name, '-infinity')
            AND (w.perspective_name, w.scheduled_for) <= (l.name, v_now - p_overdue)
            AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now)
          ORDER BY w.perspective_name, w.scheduled_for, w.position LIMIT 1)) due;
END $$;

CREATE FUNCTION public.queues_enqueue_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    AS $$
DECLARE
    v_gap record;
BEGIN
    SELECT e.stream_id, e.version INTO v_gap FROM appended e
     WHERE e.version > 1
       AND (SELECT true FROM wh_event_store p WHERE p.stream_id = e.stream_id AND p.version = e.version - 1) IS NULL
     LIMIT 1;
    IF FOUND THEN
        RAISE check_violation USING
            MESSAGE = format('cannot append version %s to stream %s: version %s is missing or not committed',
                             v_gap.version, v_gap.stream_id, v_gap.version - 1),
            HINT = 'Append the events of a stream in order, starting at version 1.';
    END IF;
    INSERT INTO wh_perspective_events (event_work_id, stream_id, perspective_name, event_id, envelope_bytes)
    SELECT gen_random_uuid(), e.stream_id, s.perspective_name, e.event_id,
           coalesce(e.envelope_bytes, pg_column_size(e.event_data))
      FROM appended e JOIN queues_perspective_subscriptions s ON s.event_type = e.event_type
     ORDER BY e.stream_id, e.version
    ON CONFLICT (stream_id, perspective_name, event_id) DO NOTHING;
    RETURN NULL;
END $$;

CREATE FUNCTION public.queues_expired_log_partitions(p_days integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(relname name, attached boolean, pending boolean)
    LANGUAGE sql STABLE
    AS $_$
    SELECT c.relname, i.inhrelid IS NOT NULL, coalesce(i.inhdetachpending, false)
      FROM pg_class c
      JOIN pg_class l ON l.oid = 'delivery_log'::regclass AND l.relnamespace = c.relnamespace
      LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND i.inhparent = l.oid
     WHERE c.relkind = 'r'
       AND c.relname < 'delivery_log_' || to_char(p_now AT TIME ZONE 'UTC', 'YYYY_MM')
       AND CASE WHEN c.relname ~ '^delivery_log_[0-9]{4}_(0[1-9]|1[0-2])$'
                THEN to_date(right(c.relname, 7), 'YYYY_MM') + interval '1 month'
                     <= p_now AT TIME ZONE 'UTC' - make_interval(days => p_days)
                ELSE false END
       AND (i.inhrelid IS NOT NULL OR obj_description(c.oid, 'pg_class') = 'expired: to be dropped')
$_$;

CREATE FUNCTION public.queues_last_runnable_wh_inbox(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    IF p_held_by IS NULL THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (
        SELECT coalesce(
               min(b.position - 1) FILTER (WHERE requeued.position IS NULL),
               max(requeued.position),
               -- An external writer may have set held_by without adding a block.
               (SELECT w.position FROM wh_inbox w WHERE w.dead_letter_id = p_held_by AND w.processed_at IS NULL LIMIT 1))
          FROM (SELECT * FROM queues_stream_blocks
                 WHERE queue = p_queue AND stream_id = p_stream_id ORDER BY position LIMIT 100) b
          LEFT JOIN LATERAL (
               SELECT w.position FROM wh_inbox w
                WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true);
END $$;

CREATE FUNCTION public.queues_last_runnable_wh_outbox(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    IF p_held_by IS NULL THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (
        SELECT coalesce(
               min(b.position - 1) FILTER (WHERE requeued.position IS NULL),
               max(requeued.position),
               -- An external writer may have set held_by without adding a block.
               (SELECT w.position FROM wh_outbox w WHERE w.dead_letter_id = p_held_by AND w.processed_at IS NULL LIMIT 1))
          FROM (SELECT * FROM queues_stream_blocks
                 WHERE queue = p_queue AND stream_id = p_stream_id ORDER BY position LIMIT 100) b
          LEFT JOIN LATERAL (
               SELECT w.position FROM wh_outbox w
                WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true);
END $$;

CREATE FUNCTION public.queues_last_runnable_wh_perspective_events(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    IF p_held_by IS NULL THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (
        SELECT coalesce(
               min(b.position - 1) FILTER (WHERE requeued.position IS NULL),
               max(requeued.position),
               -- An external writer may have set held_by without adding a block.
               (SELECT w.position FROM wh_perspective_events w WHERE w.dead_letter_id = p_held_by AND w.processed_at IS NULL LIMIT 1))
          FROM (SELECT * FROM queues_stream_blocks
                 WHERE queue = p_queue AND stream_id = p_stream_id ORDER BY position LIMIT 100) b
          LEFT JOIN LATERAL (
               SELECT w.position FROM wh_perspective_events w
                WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true);
END $$;

CREATE FUNCTION public.queues_leased_messages_wh_inbox(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM queues_claimed_wh_inbox c
      JOIN wh_inbox w ON w.message_id = c.message_id
      LEFT JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

CREATE FUNCTION public.queues_leased_messages_wh_outbox(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM queues_claimed_wh_outbox c
      JOIN wh_outbox w ON w.message_id = c.message_id
      LEFT JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

CREATE FUNCTION public.queues_leased_messages_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM queues_claimed_wh_perspective_events c
      JOIN wh_perspective_events w ON w.event_work_id = c.message_id
      LEFT JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

CREATE FUNCTION public.queues_list_lanes_wh_inbox(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    WITH RECURSIVE unordered(lane) AS (
        (SELECT w.message_type::text FROM wh_inbox w
          WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND w.message_type >= p_start
          ORDER BY w.message_type LIMIT 1)
        UNION ALL
        SELECT following.lane FROM unordered previous CROSS JOIN LATERAL (
               SELECT w.message_type::text AS lane FROM wh_inbox w
                WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND w.message_type > previous.lane
                ORDER BY w.message_type LIMIT 1) following
    ), streams(lane) AS (
        (SELECT s.lane FROM wh_streams s
          WHERE s.queue = p_queue AND s.version > 0 AND s.lane >= p_start
          ORDER BY s.lane LIMIT 1)
        UNION ALL
        SELECT following.lane FROM streams previous CROSS JOIN LATERAL (
               SELECT s.lane FROM wh_streams s
                WHERE s.queue = p_queue AND s.version > 0 AND s.lane > previous.lane
                ORDER BY s.lane LIMIT 1) following
    )
    (SELECT lane FROM unordered LIMIT p_limit) UNION (SELECT lane FROM streams LIMIT p_limit)
    ORDER BY lane LIMIT p_limit
$$;

CREATE FUNCTION public.queues_list_lanes_wh_outbox(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    WITH RECURSIVE unordered(lane) AS (
        (SELECT coalesce(w.destination, '')::text FROM wh_outbox w
          WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND coalesce(w.destination, '') >= p_start
          ORDER BY coalesce(w.destination, '') LIMIT 1)
        UNION ALL
        SELECT following.lane FROM unordered previous CROSS JOIN LATERAL (
               SELECT coalesce(w.destination, '')::text AS lane FROM wh_outbox w
                WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND coalesce(w.destination, '') > previous.lane
                ORDER BY coalesce(w.destination, '') LIMIT 1) following
    ), streams(lane) AS (
        (SELECT s.lane FROM wh_streams s
          WHERE s.queue = p_queue AND s.version > 0 AND s.lane >= p_start
          ORDER BY s.lane LIMIT 1)
        UNION ALL
        SELECT following.lane FROM streams previous CROSS JOIN LATERAL (
               SELECT s.lane FROM wh_streams s
                WHERE s.queue = p_queue AND s.version > 0 AND s.lane > previous.lane
                ORDER BY s.lane LIMIT 1) following
    )
    (SELECT lane FROM unordered LIMIT p_limit) UNION (SELECT lane FROM streams LIMIT p_limit)
    ORDER BY lane LIMIT p_limit
$$;

CREATE FUNCTION public.queues_list_lanes_wh_perspective_events(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    WITH RECURSIVE unordered(lane) AS (
        (SELECT w.perspective_name::text FROM wh_perspective_events w
          WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND w.perspective_name >= p_start
          ORDER BY w.perspective_name LIMIT 1)
        UNION ALL
        SELECT following.lane FROM unordered previous CROSS JOIN LATERAL (
               SELECT w.perspective_name::text AS lane FROM wh_perspective_events w
                WHERE w.stream_id IS NULL AND w.processed_at IS NULL AND w.perspective_name > previous.lane
                ORDER BY w.perspective_name LIMIT 1) following
    ), streams(lane) AS (
        (SELECT s.lane FROM wh_streams s
          WHERE s.queue = p_queue AND s.version > 0 AND s.lane >= p_start
          ORDER BY s.lane LIMIT 1)
        UNION ALL
        SELECT following.lane FROM streams previous CROSS JOIN LATERAL (
               SELECT s.lane FROM wh_streams s
                WHERE s.queue = p_queue AND s.version > 0 AND s.lane > previous.lane
                ORDER BY s.lane LIMIT 1) following
    )
    (SELECT lane FROM unordered LIMIT p_limit) UNION (SELECT lane FROM streams LIMIT p_limit)
    ORDER BY lane LIMIT p_limit
$$;

CREATE TABLE public.wh_streams (
    queue text NOT NULL,
    stream_id uuid NOT NULL,
    due_at timestamp with time zone NOT NULL,
    lane text,
    lease_token uuid,
    lease_expiry timestamp with time zone,
    instance_id uuid,
    held_by uuid,
    version integer DEFAULT 1 NOT NULL,
    CONSTRAINT wh_streams_lease_complete CHECK ((((instance_id IS NULL) AND (lease_expiry IS NULL) AND (lease_token IS NULL)) OR ((instance_id IS NOT NULL) AND (lease_expiry IS NOT NULL) AND (lease_token IS NOT NULL)))),
    CONSTRAINT wh_streams_timestamps_in_range CHECK ((((due_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (due_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((lease_expiry >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (lease_expiry <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
)
WITH (fillfactor='50');

CREATE FUNCTION public.queues_lock_stream_wh_inbox(p_message uuid) RETURNS SETOF public.wh_streams
    LANGUAGE sql
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_inbox', w.stream_id, clock_timestamp() FROM wh_inbox w
     WHERE w.message_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

CREATE FUNCTION public.queues_lock_stream_wh_outbox(p_message uuid) RETURNS SETOF public.wh_streams
    LANGUAGE sql
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_outbox', w.stream_id, clock_timestamp() FROM wh_outbox w
     WHERE w.message_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

CREATE FUNCTION public.queues_lock_stream_wh_perspective_events(p_message uuid) RETURNS SETOF public.wh_streams
    LANGUAGE sql
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_perspective_events:' || w.perspective_name, w.stream_id, clock_timestamp() FROM wh_perspective_events w
     WHERE w.event_work_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

CREATE FUNCTION public.queues_lock_streams_wh_inbox(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

CREATE FUNCTION public.queues_lock_streams_wh_outbox(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

CREATE FUNCTION public.queues_lock_streams_wh_perspective_events(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

CREATE FUNCTION public.queues_mark_log_partition(p_name text) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    EXECUTE format('COMMENT ON TABLE %I IS %L', p_name, 'expired: to be dropped');
END $$;

CREATE FUNCTION public.queues_never() RETURNS timestamp with time zone
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT timestamptz '9000-01-01 00:00:00+00'
$$;

CREATE FUNCTION public.queues_record_wh_inbox(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_deleted integer := 0;
    v_updated integer := 0;
    v_blocks jsonb;
    v_retried uuid[];
BEGIN
    IF cardinality(p_succeeded) > 0 THEN
        WITH deleted AS (
            DELETE FROM wh_inbox w
             WHERE w.message_id = ANY ((SELECT p_succeeded)::uuid[])
               AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams))
            RETURNING CASE WHEN w.dead_letter_id IS NOT NULL AND w.stream_id IS NOT NULL THEN
                      jsonb_build_object('queue', 'wh_inbox', 'stream_id', w.stream_id, 'held_by', w.dead_letter_id)
                      END AS block
        )
        SELECT count(*), jsonb_agg(d.block) FILTER (WHERE d.block IS NOT NULL) INTO v_deleted, v_blocks FROM deleted d;
    END IF;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks);
    END IF;
    IF v_deleted > 0 THEN
        -- The delete trigger has counted these rows as removed.
        INSERT INTO queues_counter_deltas (source, succeeded, removed) VALUES ('wh_inbox', v_deleted, -v_deleted);
    END IF;
    IF p_retries = '[]' THEN
        RETURN v_deleted;
    END IF;

    v_retried := ARRAY(SELECT r.message_id FROM jsonb_to_recordset(p_retries) AS r(message_id uuid));
    UPDATE wh_inbox w
       SET attempts = r.attempts, delays = r.delays, releases = r.releases, suspect = r.suspect IS TRUE,
           scheduled_for = clock_timestamp() + r.due_in_ms * interval '1 millisecond',
           error = CASE WHEN r.failed THEN r.error ELSE w.error END,
           failure_detail = CASE WHEN r.failed THEN nullif(r.failure_detail, 'null'::jsonb) ELSE w.failure_detail END,
           -- Reason 6 (lease expired) marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason) THEN r.failure_reason
                                 ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.message_id = ANY ((SELECT v_retried)::uuid[]) AND w.message_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

CREATE FUNCTION public.queues_record_wh_outbox(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_deleted integer := 0;
    v_updated integer := 0;
    v_blocks jsonb;
    v_retried uuid[];
BEGIN
    IF cardinality(p_succeeded) > 0 THEN
        WITH deleted AS (
            DELETE FROM wh_outbox w
             WHERE w.message_id = ANY ((SELECT p_succeeded)::uuid[])
               AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams))
            RETURNING CASE WHEN w.dead_letter_id IS NOT NULL AND w.stream_id IS NOT NULL THEN
                      jsonb_build_object('queue', 'wh_outbox', 'stream_id', w.stream_id, 'held_by', w.dead_letter_id)
                      END AS block
        )
        SELECT count(*), jsonb_agg(d.block) FILTER (WHERE d.block IS NOT NULL) INTO v_deleted, v_blocks FROM deleted d;
    END IF;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks);
    END IF;
    IF v_deleted > 0 THEN
        -- The delete trigger has counted these rows as removed.
        INSERT INTO queues_counter_deltas (source, succeeded, removed) VALUES ('wh_outbox', v_deleted, -v_deleted);
    END IF;
    IF p_retries = '[]' THEN
        RETURN v_deleted;
    END IF;

    v_retried := ARRAY(SELECT r.message_id FROM jsonb_to_recordset(p_retries) AS r(message_id uuid));
    UPDATE wh_outbox w
       SET attempts = r.attempts, delays = r.delays, releases = r.releases, suspect = r.suspect IS TRUE,
           scheduled_for = clock_timestamp() + r.due_in_ms * interval '1 millisecond',
           error = CASE WHEN r.failed THEN r.error ELSE w.error END,
           failure_detail = CASE WHEN r.failed THEN nullif(r.failure_detail, 'null'::jsonb) ELSE w.failure_detail END,
           -- Reason 6 (lease expired) marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason) THEN r.failure_reason
                                 ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.message_id = ANY ((SELECT v_retried)::uuid[]) AND w.message_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

CREATE FUNCTION public.queues_record_wh_perspective_events(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_deleted integer := 0;
    v_updated integer := 0;
    v_blocks jsonb;
    v_retried uuid[];
BEGIN
    IF cardinality(p_succeeded) > 0 THEN
        WITH deleted AS (
            DELETE FROM wh_perspective_events w
             WHERE w.event_work_id = ANY ((SELECT p_succeeded)::uuid[])
               AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams))
            RETURNING CASE WHEN w.dead_letter_id IS NOT NULL AND w.stream_id IS NOT NULL THEN
                      jsonb_build_object('queue', 'wh_perspective_events:' || w.perspective_name, 'stream_id', w.stream_id, 'held_by', w.dead_letter_id)
                      END AS block
        )
        SELECT count(*), jsonb_agg(d.block) FILTER (WHERE d.block IS NOT NULL) INTO v_deleted, v_blocks FROM deleted d;
    END IF;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks);
    END IF;
    IF v_deleted > 0 THEN
        -- The delete trigger has counted these rows as removed.
        INSERT INTO queues_counter_deltas (source, succeeded, removed) VALUES ('wh_perspective_events', v_deleted, -v_deleted);
    END IF;
    IF p_retries = '[]' THEN
        RETURN v_deleted;
    END IF;

    v_retried := ARRAY(SELECT r.message_id FROM jsonb_to_recordset(p_retries) AS r(message_id uuid));
    UPDATE wh_perspective_events w
       SET attempts = r.attempts, delays = r.delays, releases = r.releases, suspect = r.suspect IS TRUE,
           scheduled_for = clock_timestamp() + r.due_in_ms * interval '1 millisecond',
           error = CASE WHEN r.failed THEN r.error ELSE w.error END,
           failure_detail = CASE WHEN r.failed THEN nullif(r.failure_detail, 'null'::jsonb) ELSE w.failure_detail END,
           -- Reason 6 (lease expired) marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason) THEN r.failure_reason
                                 ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.event_work_id = ANY ((SELECT v_retried)::uuid[]) AND w.event_work_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

CREATE FUNCTION public.queues_release_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_inbox(p_queue, queues_lock_streams_wh_inbox(p_queue, p_token, p_streams));
    UPDATE wh_inbox w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.message_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

CREATE FUNCTION public.queues_release_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_outbox(p_queue, queues_lock_streams_wh_outbox(p_queue, p_token, p_streams));
    UPDATE wh_outbox w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.message_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

CREATE FUNCTION public.queues_release_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_perspective_events(p_queue, queues_lock_streams_wh_perspective_events(p_queue, p_token, p_streams));
    UPDATE wh_perspective_events w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.event_work_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

CREATE FUNCTION public.queues_renew_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id IN (
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_inbox w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.message_id IN (
           SELECT leased.message_id FROM wh_inbox leased
            WHERE leased.message_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

CREATE FUNCTION public.queues_renew_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id IN (
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_outbox w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.message_id IN (
           SELECT leased.message_id FROM wh_outbox leased
            WHERE leased.message_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

CREATE FUNCTION public.queues_renew_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id IN (
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_perspective_events w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.event_work_id IN (
           SELECT leased.event_work_id FROM wh_perspective_events leased
            WHERE leased.event_work_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED);
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

CREATE FUNCTION public.queues_reschedule_streams_wh_inbox(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    IF cardinality(p_streams) = 0 THEN
        RETURN;
    END IF;
    WITH heads AS (
        SELECT s.stream_id, h.lane, h.due_at, h.lane IS NULL AND s.held_by IS NULL AS is_finished
          FROM wh_streams s
          LEFT JOIN LATERAL (
               SELECT w.message_type AS lane,
                      CASE WHEN w.only_generation <> p_generation THEN clock_timestamp() + interval '5 seconds'
                           ELSE w.scheduled_for END AS due_at
                 FROM wh_inbox w
                WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                  AND w.position <= (SELECT queues_last_runnable_wh_inbox(p_queue, s.stream_id, s.held_by))
                ORDER BY w.position
                LIMIT 1) h ON true
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams)
    ), deleted AS (
        DELETE FROM wh_streams s USING heads h
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND h.is_finished
    )
    UPDATE wh_streams s
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL,
           lane = h.lane, due_at = coalesce(h.due_at, queues_never())
      FROM heads h
     WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND NOT h.is_finished;
END $$;

CREATE FUNCTION public.queues_reschedule_streams_wh_outbox(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    IF cardinality(p_streams) = 0 THEN
        RETURN;
    END IF;
    WITH heads AS (
        SELECT s.stream_id, h.lane, h.due_at, h.lane IS NULL AND s.held_by IS NULL AS is_finished
          FROM wh_streams s
          LEFT JOIN LATERAL (
               SELECT coalesce(w.destination, '') AS lane,
                      CASE WHEN w.only_generation <> p_generation THEN clock_timestamp() + interval '5 seconds'
                           ELSE w.scheduled_for END AS due_at
                 FROM wh_outbox w
                WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                  AND w.position <= (SELECT queues_last_runnable_wh_outbox(p_queue, s.stream_id, s.held_by))
                ORDER BY w.position
                LIMIT 1) h ON true
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams)
    ), deleted AS (
        DELETE FROM wh_streams s USING heads h
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND h.is_finished
    )
    UPDATE wh_streams s
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL,
           lane = h.lane, due_at = coalesce(h.due_at, queues_never())
      FROM heads h
     WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND NOT h.is_finished;
END $$;

CREATE FUNCTION public.queues_reschedule_streams_wh_perspective_events(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
BEGIN
    IF cardinality(p_streams) = 0 THEN
        RETURN;
    END IF;
    WITH heads AS (
        SELECT s.stream_id, h.lane, h.due_at, h.lane IS NULL AND s.held_by IS NULL AS is_finished
          FROM wh_streams s
          LEFT JOIN LATERAL (
               SELECT w.perspective_name AS lane,
                      CASE WHEN w.only_generation <> p_generation THEN clock_timestamp() + interval '5 seconds'
                           ELSE w.scheduled_for END AS due_at
                 FROM wh_perspective_events w
                WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
                  AND w.position <= (SELECT queues_last_runnable_wh_perspective_events(p_queue, s.stream_id, s.held_by))
                ORDER BY w.position
                LIMIT 1) h ON true
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams)
    ), deleted AS (
        DELETE FROM wh_streams s USING heads h
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND h.is_finished
    )
    UPDATE wh_streams s
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL,
           lane = h.lane, due_at = coalesce(h.due_at, queues_never())
      FROM heads h
     WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.stream_id = h.stream_id AND NOT h.is_finished;
END $$;

CREATE FUNCTION public.queues_roll_up_counters(p_limit integer) RETURNS integer
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_processed integer;
BEGIN
    WITH deleted AS (
        -- An array, because a join becomes a quadratic nested loop while the statistics say that the table is empty.
        DELETE FROM queues_counter_deltas d
         WHERE d.id = ANY (ARRAY(SELECT id FROM queues_counter_deltas ORDER BY id LIMIT p_limit FOR UPDATE SKIP LOCKED))
        RETURNING d.source, d.sent, d.returned, d.succeeded, d.dead_lettered, d.removed
    ), summed AS (
        SELECT source, sum(sent) AS sent, sum(returned) AS returned, sum(succeeded) AS succeeded,
               sum(dead_lettered) AS dead_lettered, sum(removed) AS removed, count(*) AS deltas
          FROM deleted GROUP BY source
    ), added AS (
        INSERT INTO queues_counter_totals AS t (source, sent, returned, succeeded, dead_lettered, removed)
        SELECT source, sent, returned, succeeded, dead_lettered, removed FROM summed ORDER BY source
        ON CONFLICT (source) DO UPDATE
           SET sent = t.sent + excluded.sent, returned = t.returned + excluded.returned,
               succeeded = t.succeeded + excluded.succeeded, dead_lettered = t.dead_lettered + excluded.dead_lettered,
               removed = t.removed + excluded.removed
    )
    SELECT coalesce(sum(deltas), 0) INTO v_processed FROM summed;
    RETURN v_processed;
END $$;

CREATE FUNCTION public.queues_run_now_wh_inbox(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_row record;
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_inbox(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, w.lease_expiry, w.position INTO v_row FROM wh_inbox w
     WHERE w.message_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_row.lease_expiry > v_now OR v_stream.lease_expiry > v_now AND NOT EXISTS (
          SELECT FROM wh_inbox w
           WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL
             AND w.position < v_row.position) THEN
        RETURN 'in_flight';
    END IF;
    UPDATE wh_streams s SET due_at = v_now
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id AND s.due_at > v_now;
    UPDATE wh_inbox w SET scheduled_for = v_now WHERE w.message_id = p_message AND w.scheduled_for > v_now;
    RETURN CASE WHEN FOUND THEN 'due' ELSE 'waiting' END;
END $$;

CREATE FUNCTION public.queues_run_now_wh_outbox(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_row record;
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_outbox(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, w.lease_expiry, w.position INTO v_row FROM wh_outbox w
     WHERE w.message_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_row.lease_expiry > v_now OR v_stream.lease_expiry > v_now AND NOT EXISTS (
          SELECT FROM wh_outbox w
           WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL
             AND w.position < v_row.position) THEN
        RETURN 'in_flight';
    END IF;
    UPDATE wh_streams s SET due_at = v_now
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id AND s.due_at > v_now;
    UPDATE wh_outbox w SET scheduled_for = v_now WHERE w.message_id = p_message AND w.scheduled_for > v_now;
    RETURN CASE WHEN FOUND THEN 'due' ELSE 'waiting' END;
END $$;

CREATE FUNCTION public.queues_run_now_wh_perspective_events(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_row record;
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_perspective_events(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, w.lease_expiry, w.position INTO v_row FROM wh_perspective_events w
     WHERE w.event_work_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_row.lease_expiry > v_now OR v_stream.lease_expiry > v_now AND NOT EXISTS (
          SELECT FROM wh_perspective_events w
           WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
             AND w.position < v_row.position) THEN
        RETURN 'in_flight';
    END IF;
    UPDATE wh_streams s SET due_at = v_now
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id AND s.due_at > v_now;
    UPDATE wh_perspective_events w SET scheduled_for = v_now WHERE w.event_work_id = p_message AND w.scheduled_for > v_now;
    RETURN CASE WHEN FOUND THEN 'due' ELSE 'waiting' END;
END $$;

CREATE FUNCTION public.queues_source_counters() RETURNS TABLE(source text, sent bigint, returned bigint, succeeded bigint, dead_lettered bigint, removed bigint)
    LANGUAGE sql STABLE
    AS $$
    SELECT f.source, sum(f.sent)::bigint, sum(f.returned)::bigint, sum(f.succeeded)::bigint,
           sum(f.dead_lettered)::bigint, sum(f.removed)::bigint
      FROM (SELECT t.source, t.sent, t.returned, t.succeeded, t.dead_lettered, t.removed FROM queues_counter_totals t
            UNION ALL
            SELECT d.source, d.sent, d.returned, d.succeeded, d.dead_lettered, d.removed FROM queues_counter_deltas d) f
     GROUP BY f.source
$$;

CREATE FUNCTION public.queues_start_wh_inbox(p_queue text, p_token uuid, p_message uuid) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_inbox w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.message_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_inbox w SET attempts = w.attempts + 1, started_at = clock_timestamp()
     WHERE w.message_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

CREATE FUNCTION public.queues_start_wh_outbox(p_queue text, p_token uuid, p_message uuid) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_outbox w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.message_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_outbox w SET attempts = w.attempts + 1, started_at = clock_timestamp()
     WHERE w.message_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

CREATE FUNCTION public.queues_start_wh_perspective_events(p_queue text, p_token uuid, p_message uuid) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_perspective_events w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.event_work_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_perspective_events w SET attempts = w.attempts + 1, started_at = clock_timestamp()
     WHERE w.event_work_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

CREATE FUNCTION public.queues_stop_wh_inbox(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_due timestamptz;
    v_lease timestamptz;
    v_started uuid[];
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_inbox(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, coalesce(v_stream.lease_expiry, w.lease_expiry) INTO v_due, v_lease FROM wh_inbox w
     WHERE w.message_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_due >= p_until THEN
        RETURN 'already';
    ELSIF v_lease IS NULL OR v_lease <= v_now THEN
        UPDATE wh_inbox w SET scheduled_for = p_until WHERE w.message_id = p_message;
        RETURN 'stopped';
    END IF;

    UPDATE wh_streams s SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id;
    -- A started message is always near the head of its stream, so the scan can be bounded.
    v_started := ARRAY(
        SELECT f.message_id FROM (
            SELECT w.message_id AS message_id, w.started_at FROM wh_inbox w
             WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL
             ORDER BY w.position LIMIT 1000) f
         WHERE f.started_at IS NOT NULL);
    UPDATE wh_inbox w SET releases = w.releases + 1, started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.message_id = p_message OR w.message_id = ANY (v_started));
    UPDATE wh_inbox w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.message_id = p_message;
    RETURN 'revoked';
END $$;

CREATE FUNCTION public.queues_stop_wh_outbox(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_due timestamptz;
    v_lease timestamptz;
    v_started uuid[];
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_outbox(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, coalesce(v_stream.lease_expiry, w.lease_expiry) INTO v_due, v_lease FROM wh_outbox w
     WHERE w.message_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_due >= p_until THEN
        RETURN 'already';
    ELSIF v_lease IS NULL OR v_lease <= v_now THEN
        UPDATE wh_outbox w SET scheduled_for = p_until WHERE w.message_id = p_message;
        RETURN 'stopped';
    END IF;

    UPDATE wh_streams s SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id;
    -- A started message is always near the head of its stream, so the scan can be bounded.
    v_started := ARRAY(
        SELECT f.message_id FROM (
            SELECT w.message_id AS message_id, w.started_at FROM wh_outbox w
             WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL
             ORDER BY w.position LIMIT 1000) f
         WHERE f.started_at IS NOT NULL);
    UPDATE wh_outbox w SET releases = w.releases + 1, started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.message_id = p_message OR w.message_id = ANY (v_started));
    UPDATE wh_outbox w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.message_id = p_message;
    RETURN 'revoked';
END $$;

CREATE FUNCTION public.queues_stop_wh_perspective_events(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_stream wh_streams;
    v_due timestamptz;
    v_lease timestamptz;
    v_started uuid[];
    p_queue text;
BEGIN
    SELECT * INTO v_stream FROM queues_lock_stream_wh_perspective_events(p_message);
    p_queue := v_stream.queue;
    SELECT w.scheduled_for, coalesce(v_stream.lease_expiry, w.lease_expiry) INTO v_due, v_lease FROM wh_perspective_events w
     WHERE w.event_work_id = p_message AND w.processed_at IS NULL FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF v_due >= p_until THEN
        RETURN 'already';
    ELSIF v_lease IS NULL OR v_lease <= v_now THEN
        UPDATE wh_perspective_events w SET scheduled_for = p_until WHERE w.event_work_id = p_message;
        RETURN 'stopped';
    END IF;

    UPDATE wh_streams s SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE s.queue = v_stream.queue AND s.stream_id = v_stream.stream_id;
    -- A started message is always near the head of its stream, so the scan can be bounded.
    v_started := ARRAY(
        SELECT f.message_id FROM (
            SELECT w.event_work_id AS message_id, w.started_at FROM wh_perspective_events w
             WHERE w.stream_id = v_stream.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
             ORDER BY w.position LIMIT 1000) f
         WHERE f.started_at IS NOT NULL);
    UPDATE wh_perspective_events w SET releases = w.releases + 1, started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.event_work_id = p_message OR w.event_work_id = ANY (v_started));
    UPDATE wh_perspective_events w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.event_work_id = p_message;
    RETURN 'revoked';
END $$;

CREATE FUNCTION public.queues_unblock_stream(p_queue text, p_stream_id uuid, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    UPDATE wh_streams s SET held_by = NULL, due_at = p_now, version = s.version + 1
     WHERE s.queue = p_queue AND s.stream_id = p_stream_id AND s.held_by IS NOT NULL;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    DELETE FROM queues_stream_blocks b WHERE b.queue = p_queue AND b.stream_id = p_stream_id;
    RETURN true;
END $$;

CREATE FUNCTION public.queues_unblock_streams(p_streams jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'auto'
    SET enable_seqscan TO 'off'
    AS $$
DECLARE
    v_block record;
    v_first_letter uuid;
    v_count integer := 0;
BEGIN
    FOR v_block IN
        SELECT * FROM jsonb_to_recordset(p_streams) AS r(queue text, stream_id uuid, held_by uuid) ORDER BY 1, 2
    LOOP
        SELECT s.held_by INTO v_first_letter FROM wh_streams s
         WHERE s.queue = v_block.queue AND s.stream_id = v_block.stream_id AND s.held_by IS NOT NULL FOR UPDATE;
        CONTINUE WHEN NOT FOUND;
        DELETE FROM queues_stream_blocks b WHERE b.dead_letter_id = v_block.held_by;
        CONTINUE WHEN NOT FOUND AND v_first_letter <> v_block.held_by;
        UPDATE wh_streams s
           SET held_by = (SELECT b.dead_letter_id FROM queues_stream_blocks b
                           WHERE b.queue = s.queue AND b.stream_id = s.stream_id ORDER BY b.position LIMIT 1),
               due_at = p_now, version = s.version + 1
         WHERE s.queue = v_block.queue AND s.stream_id = v_block.stream_id;
        v_count := v_count + 1;
    END LOOP;
    RETURN v_count;
END $$;

CREATE FUNCTION public.queues_update_circuits(p_statuses jsonb, p_threshold integer, p_base interval, p_factor double precision, p_cap interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(name character varying, state text, retry_at timestamp with time zone)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
DECLARE
    v_succeeded varchar[] := ARRAY(
        SELECT n.name FROM jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer) WHERE n.failures = 0);
    v_failed varchar[] := ARRAY(
        SELECT n.name FROM jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer) WHERE n.failures > 0);
BEGIN
    INSERT INTO queues_circuits (name)
    SELECT f FROM unnest(v_failed) AS f ORDER BY f
    ON CONFLICT (name) DO NOTHING;
    PERFORM 1 FROM queues_circuits d
     WHERE d.name = ANY (v_failed) OR d.name = ANY (v_succeeded) AND (d.state <> 'closed' OR d.failures > 0)
     ORDER BY d.name FOR UPDATE;

    RETURN QUERY
    WITH closed AS (
        UPDATE queues_circuits d
           SET state = 'closed', failures = 0, opened_at = NULL, retry_at = NULL, changed_at = p_now
          FROM queues_circuits o
         WHERE d.name = ANY (v_succeeded) AND (d.state <> 'closed' OR d.failures > 0) AND o.id = d.id
        RETURNING d.name, d.state, d.retry_at, o.state AS old_state
    )
    SELECT w.name, w.state, w.retry_at FROM closed w WHERE w.old_state <> 'closed';

    RETURN QUERY
    WITH counted AS (
        -- Failures beyond the threshold are the backoff exponent. Capping it at 60 prevents an overflow.
        SELECT d.id, n.error, n.wait_ms, d.state AS old_state,
               CASE d.state WHEN 'closed' THEN least(d.failures + n.failures, p_threshold)
                            ELSE least(d.failures + 1, p_threshold + 60) END AS failures
          FROM queues_circuits d
          JOIN jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer, wait_ms bigint, error text)
            ON n.name = d.name
         WHERE n.failures > 0 AND NOT (d.state = 'open' AND d.retry_at > p_now)
    ), failed AS (
        UPDATE queues_circuits d
           SET failures = c.failures, last_error = c.error, changed_at = p_now,
               state = CASE WHEN c.failures >= p_threshold THEN 'open' ELSE d.state END,
               opened_at = CASE WHEN c.failures >= p_threshold THEN coalesce(d.opened_at, p_now) ELSE d.opened_at END,
               retry_at = CASE WHEN c.failures >= p_threshold THEN p_now + CASE
                   WHEN c.wait_ms > 0 THEN least(c.wait_ms, 86400000) * interval '1 millisecond'
                   ELSE make_interval(secs => least(
                       extract(epoch FROM p_cap)::double precision,
                       extract(epoch FROM p_base)::double precision * power(p_factor, c.failures - p_threshold)))
                   END ELSE d.retry_at END
          FROM counted c
         WHERE c.id = d.id
        RETURNING d.name, d.state, d.retry_at, c.old_state
    )
    SELECT f.name, f.state, f.retry_at FROM failed f WHERE f.state <> f.old_state;
END $$;

CREATE FUNCTION public.recover_dead_letter(p_dead_letter_id uuid, p_actor text, p_scheduled boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS text
    LANGUAGE sql
    AS $$
    SELECT nullif(r.outcome, 'gone')
      FROM deadletters_recover_batch(
           jsonb_build_array(jsonb_build_object('dead_letter_id', p_dead_letter_id, 'include_held', true)), p_actor,
           CASE WHEN p_scheduled THEN 'schedule' ELSE 'manual' END, NULL, p_now) r
$$;

CREATE TABLE public.auth_group (
    id integer NOT NULL,
    name character varying(150) NOT NULL
);

ALTER TABLE public.auth_group ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_group_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.auth_group_permissions (
    id bigint NOT NULL,
    group_id integer NOT NULL,
    permission_id integer NOT NULL
);

ALTER TABLE public.auth_group_permissions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_group_permissions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.auth_permission (
    id integer NOT NULL,
    name character varying(255) NOT NULL,
    content_type_id integer NOT NULL,
    codename character varying(100) NOT NULL
);

ALTER TABLE public.auth_permission ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_permission_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.auth_user (
    id integer NOT NULL,
    password character varying(128) NOT NULL,
    last_login timestamp with time zone,
    is_superuser boolean NOT NULL,
    username character varying(150) NOT NULL,
    first_name character varying(150) NOT NULL,
    last_name character varying(150) NOT NULL,
    email character varying(254) NOT NULL,
    is_staff boolean NOT NULL,
    is_active boolean NOT NULL,
    date_joined timestamp with time zone NOT NULL
);

CREATE TABLE public.auth_user_groups (
    id bigint NOT NULL,
    user_id integer NOT NULL,
    group_id integer NOT NULL
);

ALTER TABLE public.auth_user_groups ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_groups_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

ALTER TABLE public.auth_user ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.auth_user_user_permissions (
    id bigint NOT NULL,
    user_id integer NOT NULL,
    permission_id integer NOT NULL
);

ALTER TABLE public.auth_user_user_permissions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_user_permissions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_alert_rules (
    id bigint NOT NULL,
    name character varying(100) NOT NULL,
    kind character varying(20) NOT NULL,
    channel character varying(100) NOT NULL,
    message_type character varying(200) NOT NULL,
    minutes integer NOT NULL,
    threshold integer NOT NULL,
    is_enabled boolean NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    CONSTRAINT deadletters_alert_rules_minutes_check CHECK ((minutes >= 0)),
    CONSTRAINT deadletters_alert_rules_threshold_check CHECK ((threshold >= 0))
);

ALTER TABLE public.deadletters_alert_rules ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_alert_rules_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_alerts (
    id bigint NOT NULL,
    key text NOT NULL,
    last_seen_at timestamp with time zone NOT NULL,
    rule_id bigint NOT NULL
);

ALTER TABLE public.deadletters_alerts ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_alerts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_connector_states (
    name character varying(50) NOT NULL,
    cursor jsonb,
    started_at timestamp with time zone,
    caught_up_at timestamp with time zone,
    last_import_at timestamp with time zone,
    last_message_at timestamp with time zone,
    imported_count bigint DEFAULT 0 NOT NULL,
    last_error text DEFAULT ''::text NOT NULL,
    last_error_at timestamp with time zone
);

CREATE TABLE public.deadletters_failure_groups (
    group_id uuid NOT NULL,
    title text DEFAULT ''::text NOT NULL,
    pattern text DEFAULT ''::text NOT NULL,
    location text DEFAULT ''::text NOT NULL,
    message_type text DEFAULT ''::text NOT NULL,
    sample_letter_id uuid,
    sample_line text,
    sample_message text DEFAULT ''::text NOT NULL,
    first_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    letters bigint DEFAULT 0 NOT NULL,
    open_letters bigint DEFAULT 0 NOT NULL,
    state text DEFAULT 'new'::text NOT NULL,
    state_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    owner text,
    muted_until timestamp with time zone,
    muted_until_generation text,
    muted_until_count integer,
    ticket text,
    runbook text,
    fixed_in_generation text,
    operator_disposition integer DEFAULT 0 NOT NULL,
    held_at timestamp with time zone,
    row_version integer DEFAULT 1 NOT NULL,
    search_text text,
    CONSTRAINT deadletters_failure_groups_fixed_has_build CHECK (((NOT (state = 'fixed'::text)) OR (fixed_in_generation IS NOT NULL))),
    CONSTRAINT deadletters_failure_groups_held_has_time CHECK ((((held_at IS NOT NULL) AND (operator_disposition = 2)) OR ((held_at IS NULL) AND (operator_disposition = 0))))
);

CREATE TABLE public.deadletters_generations (
    id bigint NOT NULL,
    service character varying(200) NOT NULL,
    build character varying(200) NOT NULL,
    types text[] DEFAULT '{}'::text[] NOT NULL,
    perspectives text[] DEFAULT '{}'::text[] NOT NULL,
    first_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    replay_started_at timestamp with time zone,
    replay_ended_at timestamp with time zone
);

ALTER TABLE public.deadletters_generations ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_generations_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_group_aliases (
    alias uuid NOT NULL,
    merged_by text NOT NULL,
    merged_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    snapshot jsonb,
    group_id uuid NOT NULL
);

CREATE TABLE public.deadletters_group_counts (
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    source_table text NOT NULL,
    recovery_status smallint NOT NULL,
    operator_disposition smallint NOT NULL,
    n bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.deadletters_group_deltas (
    id bigint NOT NULL,
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    source_table text NOT NULL,
    recovery_status smallint NOT NULL,
    operator_disposition smallint NOT NULL,
    n integer NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL,
    minute timestamp with time zone,
    generation text DEFAULT ''::text NOT NULL,
    seen_at timestamp with time zone
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000', vacuum_index_cleanup='on');

ALTER TABLE public.deadletters_group_deltas ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_group_deltas_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_group_fingerprints (
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    group_id uuid NOT NULL
);

CREATE TABLE public.deadletters_group_hours (
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    hour timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE VIEW public.deadletters_group_totals AS
 SELECT c.fingerprint,
    c.version,
    c.source_table,
    c.recovery_status,
    c.operator_disposition,
    (sum(c.n))::bigint AS n
   FROM ( SELECT deadletters_group_counts.fingerprint,
            deadletters_group_counts.version,
            deadletters_group_counts.source_table,
            deadletters_group_counts.recovery_status,
            deadletters_group_counts.operator_disposition,
            deadletters_group_counts.n
           FROM public.deadletters_group_counts
        UNION ALL
         SELECT deadletters_group_deltas.fingerprint,
            deadletters_group_deltas.version,
            deadletters_group_deltas.source_table,
            deadletters_group_deltas.recovery_status,
            deadletters_group_deltas.operator_disposition,
            deadletters_group_deltas.n
           FROM public.deadletters_group_deltas) c
  GROUP BY c.fingerprint, c.version, c.source_table, c.recovery_status, c.operator_disposition;

CREATE TABLE public.deadletters_hourly_totals (
    hour timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.deadletters_idempotency_keys (
    digest character varying(64) NOT NULL,
    request_digest character varying(64) NOT NULL,
    status smallint DEFAULT 0 NOT NULL,
    content text DEFAULT ''::text NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

CREATE TABLE public.deadletters_last_visits (
    id bigint NOT NULL,
    visitor_id text NOT NULL,
    page character varying(20) NOT NULL,
    seen_at timestamp with time zone NOT NULL,
    previous_at timestamp with time zone
);

ALTER TABLE public.deadletters_last_visits ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_last_visits_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_legal_holds (
    id bigint NOT NULL,
    dead_letter_id uuid,
    group_id uuid,
    subject_type text,
    subject_id text,
    reason text NOT NULL,
    placed_by text NOT NULL,
    placed_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    lifted_by text,
    lifted_at timestamp with time zone,
    CONSTRAINT deadletters_legal_holds_lifted_has_actor CHECK ((((lifted_at IS NULL) AND (lifted_by IS NULL)) OR ((lifted_at IS NOT NULL) AND (lifted_by IS NOT NULL)))),
    CONSTRAINT deadletters_legal_holds_one_target CHECK ((((dead_letter_id IS NOT NULL) AND (group_id IS NULL) AND (subject_id IS NULL) AND (subject_type IS NULL)) OR ((dead_letter_id IS NULL) AND (group_id IS NOT NULL) AND (subject_id IS NULL) AND (subject_type IS NULL)) OR ((dead_letter_id IS NULL) AND (group_id IS NULL) AND (subject_id IS NOT NULL) AND (subject_type IS NOT NULL))))
);

ALTER TABLE public.deadletters_legal_holds ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_legal_holds_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_subjects (
    "position" integer NOT NULL,
    type text NOT NULL,
    id text NOT NULL,
    subject_key uuid NOT NULL,
    dead_letter_id uuid NOT NULL
);

CREATE VIEW public.deadletters_legally_held AS
 SELECT h.dead_letter_id
   FROM public.deadletters_legal_holds h
  WHERE ((h.lifted_at IS NULL) AND (h.dead_letter_id IS NOT NULL))
UNION ALL
 SELECT l.dead_letter_id
   FROM (((public.wh_dead_letters l
     JOIN public.deadletters_group_fingerprints f ON ((((f.fingerprint)::text = (l.error_fingerprint)::text) AND (f.version = l.error_fingerprint_version))))
     LEFT JOIN public.deadletters_group_aliases a ON ((a.group_id = f.group_id)))
     JOIN public.deadletters_legal_holds h ON (((h.group_id = f.group_id) OR (h.group_id = a.alias))))
  WHERE (h.lifted_at IS NULL)
UNION ALL
 SELECT s.dead_letter_id
   FROM (public.deadletters_subjects s
     JOIN public.deadletters_legal_holds h ON (((h.subject_type = s.type) AND (h.subject_id = s.id))))
  WHERE (h.lifted_at IS NULL);

CREATE TABLE public.deadletters_minute_totals (
    minute timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL
);

CREATE TABLE public.deadletters_notes (
    id bigint NOT NULL,
    subject_key uuid,
    text text NOT NULL,
    author text NOT NULL,
    written_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    dead_letter_id uuid,
    group_id uuid,
    CONSTRAINT deadletters_notes_one_target CHECK ((((dead_letter_id IS NOT NULL) AND (group_id IS NULL) AND (subject_key IS NULL)) OR ((dead_letter_id IS NULL) AND (group_id IS NOT NULL) AND (subject_key IS NULL)) OR ((dead_letter_id IS NULL) AND (group_id IS NULL) AND (subject_key IS NOT NULL)))),
    CONSTRAINT deadletters_notes_text_not_empty CHECK ((NOT (text = ''::text)))
);

ALTER TABLE public.deadletters_notes ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_notes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

ALTER TABLE public.deadletters_occurrences ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_occurrences_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_operator_actions (
    id bigint NOT NULL,
    at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    actor text NOT NULL,
    actor_id text DEFAULT ''::text NOT NULL,
    action text NOT NULL,
    dead_letter_id uuid,
    group_id uuid,
    run_id uuid,
    message_id uuid,
    before jsonb,
    after jsonb,
    reason text DEFAULT ''::text NOT NULL
);

ALTER TABLE public.deadletters_operator_actions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_operator_actions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_payload_versions (
    version integer NOT NULL,
    envelope jsonb NOT NULL,
    envelope_raw bytea,
    envelope_bytes integer,
    message_id uuid NOT NULL,
    edited_by text,
    reason text DEFAULT ''::text NOT NULL,
    at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    dead_letter_id uuid NOT NULL,
    CONSTRAINT deadletters_payload_versions_edits_have_an_editor CHECK (((version = 1) OR (edited_by IS NOT NULL)))
);

CREATE TABLE public.deadletters_policy_update_jobs (
    id bigint NOT NULL,
    cause text,
    failure_reason integer,
    group_id uuid,
    requested_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    cursor_at timestamp with time zone,
    cursor_id uuid,
    CONSTRAINT deadletters_policy_update_jobs_cursor_complete CHECK ((((cursor_at IS NULL) AND (cursor_id IS NULL)) OR ((cursor_at IS NOT NULL) AND (cursor_id IS NOT NULL)))),
    CONSTRAINT deadletters_policy_update_jobs_one_target CHECK ((((cause IS NOT NULL) AND (group_id IS NULL)) OR ((cause IS NULL) AND (failure_reason IS NULL) AND (group_id IS NOT NULL))))
);

ALTER TABLE public.deadletters_policy_update_jobs ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_policy_update_jobs_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_recovery_items (
    item_id uuid NOT NULL,
    dead_letter_id uuid NOT NULL,
    "position" bigint NOT NULL,
    stream_id uuid,
    state text DEFAULT 'waiting'::text NOT NULL,
    is_canary boolean DEFAULT false NOT NULL,
    cycle integer NOT NULL,
    row_version integer NOT NULL,
    fingerprint character varying(16),
    fingerprint_version smallint,
    sent_at timestamp with time zone,
    deadline_at timestamp with time zone,
    delayed_until timestamp with time zone,
    ended_at timestamp with time zone,
    reason text DEFAULT ''::text NOT NULL,
    reason_params jsonb,
    run_id uuid NOT NULL,
    CONSTRAINT deadletters_recovery_items_sent_has_times CHECK (((NOT (state = 'sent'::text)) OR ((deadline_at IS NOT NULL) AND (sent_at IS NOT NULL)))),
    CONSTRAINT deadletters_recovery_items_state_valid CHECK ((state = ANY (ARRAY['waiting'::text, 'sent'::text, 'recovered'::text, 'redelivered'::text, 'failed_again'::text, 'failed_differently'::text, 'skipped'::text, 'timed_out'::text]))),
    CONSTRAINT deadletters_recovery_items_timestamps_in_range CHECK ((((deadline_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (deadline_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((delayed_until >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (delayed_until <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((ended_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (ended_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((sent_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (sent_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

ALTER TABLE public.deadletters_recovery_policies ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_recovery_policies_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_recovery_runs (
    run_id uuid NOT NULL,
    kind text NOT NULL,
    state text DEFAULT 'preparing'::text NOT NULL,
    scope jsonb NOT NULL,
    scope_label text DEFAULT ''::text NOT NULL,
    plan jsonb NOT NULL,
    patch text DEFAULT ''::text NOT NULL,
    patched_by text DEFAULT ''::text NOT NULL,
    group_id uuid,
    generation text,
    actor text NOT NULL,
    actor_id text DEFAULT ''::text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    starts_at timestamp with time zone,
    snapshot_at timestamp with time zone,
    snapshot_size integer,
    fingerprints text[] DEFAULT '{}'::text[] NOT NULL,
    started_at timestamp with time zone,
    finished_at timestamp with time zone,
    batch integer DEFAULT 0 NOT NULL,
    rate_tokens double precision DEFAULT 0.0 NOT NULL,
    rate_refilled_at timestamp with time zone,
    stop_reason text DEFAULT ''::text NOT NULL,
    stop_params jsonb,
    dispatched_at timestamp with time zone,
    recent_failure_count integer,
    row_version integer DEFAULT 1 NOT NULL,
    failing_since timestamp with time zone,
    CONSTRAINT deadletters_recovery_runs_ended_has_time CHECK (((NOT (state = ANY (ARRAY['stopped'::text, 'finished'::text]))) OR (finished_at IS NOT NULL))),
    CONSTRAINT deadletters_recovery_runs_json_objects CHECK (((jsonb_typeof(scope) = 'object'::text) AND (jsonb_typeof(plan) = 'object'::text))),
    CONSTRAINT deadletters_recovery_runs_snapshot_has_size CHECK ((((snapshot_at IS NULL) AND (snapshot_size IS NULL)) OR ((snapshot_at IS NOT NULL) AND (snapshot_size >= 0)))),
    CONSTRAINT deadletters_recovery_runs_state_and_kind_valid CHECK (((kind = ANY (ARRAY['manual'::text, 'schedule'::text, 'replay'::text])) AND (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text, 'paused'::text, 'stopped'::text, 'finished'::text])))),
    CONSTRAINT deadletters_recovery_runs_timestamps_in_range CHECK ((((created_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (created_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((dispatched_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (dispatched_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((finished_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (finished_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((rate_refilled_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (rate_refilled_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((snapshot_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (snapshot_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((starts_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (starts_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

CREATE TABLE public.deadletters_saved_views (
    id bigint NOT NULL,
    owner_id text NOT NULL,
    owner text NOT NULL,
    page character varying(20) NOT NULL,
    name character varying(100) NOT NULL,
    query character varying(2000) NOT NULL,
    is_shared boolean DEFAULT false NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

ALTER TABLE public.deadletters_saved_views ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_saved_views_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_search_entries (
    dead_letter_id uuid NOT NULL,
    text text
);

CREATE TABLE public.deadletters_source_counts (
    source_table text NOT NULL,
    recovery_status smallint NOT NULL,
    operator_disposition smallint NOT NULL,
    n bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.deadletters_subject_counts (
    subject_key uuid NOT NULL,
    recovery_status smallint NOT NULL,
    type text NOT NULL,
    id text NOT NULL,
    masked_id text,
    n bigint DEFAULT 0 NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

CREATE TABLE public.deadletters_subject_deltas (
    id bigint NOT NULL,
    subject_key uuid NOT NULL,
    subject_type text NOT NULL,
    subject_id text NOT NULL,
    recovery_status smallint NOT NULL,
    n integer NOT NULL,
    seen_at timestamp with time zone
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000', vacuum_index_cleanup='on');

ALTER TABLE public.deadletters_subject_deltas ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_subject_deltas_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.delivery_log (
    id bigint NOT NULL,
    logged_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    source text NOT NULL,
    message_id uuid NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    attempt integer NOT NULL,
    outcome text NOT NULL,
    failure_message text,
    failure_detail jsonb,
    started_at timestamp with time zone,
    duration_ms integer,
    worker uuid,
    generation text DEFAULT ''::text NOT NULL,
    CONSTRAINT delivery_log_duration_not_negative CHECK ((duration_ms >= 0)),
    CONSTRAINT delivery_log_outcome_known CHECK ((outcome = ANY (ARRAY['success'::text, 'failure'::text, 'terminal'::text, 'delayed'::text, 'worker_lost'::text, 'released'::text, 'unconfirmed'::text, 'late'::text])))
)
PARTITION BY RANGE (logged_at);

CREATE TABLE public.delivery_log_2026_12 (
    id bigint NOT NULL,
    logged_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    source text NOT NULL,
    message_id uuid NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    attempt integer NOT NULL,
    outcome text NOT NULL,
    failure_message text,
    failure_detail jsonb,
    started_at timestamp with time zone,
    duration_ms integer,
    worker uuid,
    generation text DEFAULT ''::text NOT NULL,
    CONSTRAINT delivery_log_duration_not_negative CHECK ((duration_ms >= 0)),
    CONSTRAINT delivery_log_outcome_known CHECK ((outcome = ANY (ARRAY['success'::text, 'failure'::text, 'terminal'::text, 'delayed'::text, 'worker_lost'::text, 'released'::text, 'unconfirmed'::text, 'late'::text])))
);

CREATE TABLE public.delivery_log_2027_01 (
    id bigint NOT NULL,
    logged_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    source text NOT NULL,
    message_id uuid NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    attempt integer NOT NULL,
    outcome text NOT NULL,
    failure_message text,
    failure_detail jsonb,
    started_at timestamp with time zone,
    duration_ms integer,
    worker uuid,
    generation text DEFAULT ''::text NOT NULL,
    CONSTRAINT delivery_log_duration_not_negative CHECK ((duration_ms >= 0)),
    CONSTRAINT delivery_log_outcome_known CHECK ((outcome = ANY (ARRAY['success'::text, 'failure'::text, 'terminal'::text, 'delayed'::text, 'worker_lost'::text, 'released'::text, 'unconfirmed'::text, 'late'::text])))
);

CREATE TABLE public.delivery_log_2027_02 (
    id bigint NOT NULL,
    logged_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    source text NOT NULL,
    message_id uuid NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    attempt integer NOT NULL,
    outcome text NOT NULL,
    failure_message text,
    failure_detail jsonb,
    started_at timestamp with time zone,
    duration_ms integer,
    worker uuid,
    generation text DEFAULT ''::text NOT NULL,
    CONSTRAINT delivery_log_duration_not_negative CHECK ((duration_ms >= 0)),
    CONSTRAINT delivery_log_outcome_known CHECK ((outcome = ANY (ARRAY['success'::text, 'failure'::text, 'terminal'::text, 'delayed'::text, 'worker_lost'::text, 'released'::text, 'unconfirmed'::text, 'late'::text])))
);

CREATE TABLE public.delivery_log_2027_03 (
    id bigint NOT NULL,
    logged_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    source text NOT NULL,
    message_id uuid NOT NULL,
    cycle integer DEFAULT 1 NOT NULL,
    attempt integer NOT NULL,
    outcome text NOT NULL,
    failure_message text,
    failure_detail jsonb,
    started_at timestamp with time zone,
    duration_ms integer,
    worker uuid,
    generation text DEFAULT ''::text NOT NULL,
    CONSTRAINT delivery_log_duration_not_negative CHECK ((duration_ms >= 0)),
    CONSTRAINT delivery_log_outcome_known CHECK ((outcome = ANY (ARRAY['success'::text, 'failure'::text, 'terminal'::text, 'delayed'::text, 'worker_lost'::text, 'released'::text, 'unconfirmed'::text, 'late'::text])))
);

ALTER TABLE public.delivery_log ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.delivery_log_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_admin_log (
    id integer NOT NULL,
    action_time timestamp with time zone NOT NULL,
    object_id text,
    object_repr character varying(200) NOT NULL,
    action_flag smallint NOT NULL,
    change_message text NOT NULL,
    content_type_id integer,
    user_id integer NOT NULL,
    CONSTRAINT django_admin_log_action_flag_check CHECK ((action_flag >= 0))
);

ALTER TABLE public.django_admin_log ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_admin_log_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_celery_beat_clockedschedule (
    id integer NOT NULL,
    clocked_time timestamp with time zone NOT NULL
);

ALTER TABLE public.django_celery_beat_clockedschedule ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_celery_beat_clockedschedule_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_celery_beat_crontabschedule (
    id integer NOT NULL,
    minute character varying(240) NOT NULL,
    hour character varying(96) NOT NULL,
    day_of_week character varying(64) NOT NULL,
    day_of_month character varying(124) NOT NULL,
    month_of_year character varying(64) NOT NULL,
    timezone character varying(63) NOT NULL
);

ALTER TABLE public.django_celery_beat_crontabschedule ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_celery_beat_crontabschedule_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_celery_beat_intervalschedule (
    id integer NOT NULL,
    every integer NOT NULL,
    period character varying(24) NOT NULL
);

ALTER TABLE public.django_celery_beat_intervalschedule ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_celery_beat_intervalschedule_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_celery_beat_periodictask (
    id integer NOT NULL,
    name character varying(200) NOT NULL,
    task character varying(200) NOT NULL,
    args text NOT NULL,
    kwargs text NOT NULL,
    queue character varying(200),
    exchange character varying(200),
    routing_key character varying(200),
    expires timestamp with time zone,
    enabled boolean NOT NULL,
    last_run_at timestamp with time zone,
    total_run_count integer NOT NULL,
    date_changed timestamp with time zone NOT NULL,
    description text NOT NULL,
    crontab_id integer,
    interval_id integer,
    solar_id integer,
    one_off boolean NOT NULL,
    start_time timestamp with time zone,
    priority integer,
    headers text NOT NULL,
    clocked_id integer,
    expire_seconds integer,
    CONSTRAINT django_celery_beat_periodictask_expire_seconds_check CHECK ((expire_seconds >= 0)),
    CONSTRAINT django_celery_beat_periodictask_priority_check CHECK ((priority >= 0)),
    CONSTRAINT django_celery_beat_periodictask_total_run_count_check CHECK ((total_run_count >= 0))
);

ALTER TABLE public.django_celery_beat_periodictask ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_celery_beat_periodictask_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_celery_beat_periodictasks (
    ident smallint NOT NULL,
    last_update timestamp with time zone NOT NULL
);

CREATE TABLE public.django_celery_beat_solarschedule (
    id integer NOT NULL,
    event character varying(24) NOT NULL,
    latitude numeric(9,6) NOT NULL,
    longitude numeric(9,6) NOT NULL
);

ALTER TABLE public.django_celery_beat_solarschedule ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_celery_beat_solarschedule_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_content_type (
    id integer NOT NULL,
    app_label character varying(100) NOT NULL,
    model character varying(100) NOT NULL
);

ALTER TABLE public.django_content_type ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_content_type_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_migrations (
    id bigint NOT NULL,
    app character varying(255) NOT NULL,
    name character varying(255) NOT NULL,
    applied timestamp with time zone NOT NULL
);

ALTER TABLE public.django_migrations ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_migrations_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.django_session (
    session_key character varying(40) NOT NULL,
    session_data text NOT NULL,
    expire_date timestamp with time zone NOT NULL
);

CREATE TABLE public.queues_circuits (
    id bigint NOT NULL,
    name character varying(500) NOT NULL,
    state text DEFAULT 'closed'::text NOT NULL,
    failures integer DEFAULT 0 NOT NULL,
    opened_at timestamp with time zone,
    retry_at timestamp with time zone,
    last_error text,
    changed_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    CONSTRAINT queues_circuits_open_has_times CHECK (((state = 'closed'::text) OR ((opened_at IS NOT NULL) AND (retry_at IS NOT NULL)))),
    CONSTRAINT queues_circuits_state_valid CHECK ((state = ANY (ARRAY['closed'::text, 'open'::text, 'half_open'::text]))),
    CONSTRAINT queues_circuits_timestamps_in_range CHECK ((((changed_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (changed_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((opened_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (opened_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((retry_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (retry_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

ALTER TABLE public.queues_circuits ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_circuits_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_counter_deltas (
    sent bigint DEFAULT 0 NOT NULL,
    returned bigint DEFAULT 0 NOT NULL,
    succeeded bigint DEFAULT 0 NOT NULL,
    dead_lettered bigint DEFAULT 0 NOT NULL,
    removed bigint DEFAULT 0 NOT NULL,
    id bigint NOT NULL,
    source text NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='20000');

ALTER TABLE public.queues_counter_deltas ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_counter_deltas_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_counter_totals (
    sent bigint DEFAULT 0 NOT NULL,
    returned bigint DEFAULT 0 NOT NULL,
    succeeded bigint DEFAULT 0 NOT NULL,
    dead_lettered bigint DEFAULT 0 NOT NULL,
    removed bigint DEFAULT 0 NOT NULL,
    id bigint NOT NULL,
    source text NOT NULL
)
WITH (fillfactor='50');

ALTER TABLE public.queues_counter_totals ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_counter_totals_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_dead_letter_subscriptions (
    id bigint NOT NULL,
    message_type character varying(488) NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

ALTER TABLE public.queues_dead_letter_subscriptions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_dead_letter_subscriptions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_pauses (
    id bigint NOT NULL,
    source text NOT NULL,
    kind text NOT NULL,
    value character varying(500) DEFAULT ''::character varying NOT NULL,
    paused_by text NOT NULL,
    paused_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    until timestamp with time zone,
    CONSTRAINT queues_pauses_source_has_kind CHECK ((((kind = 'source'::text) AND (source = ANY (ARRAY['wh_inbox'::text, 'wh_outbox'::text, 'wh_perspective_events'::text]))) OR ((kind = 'type'::text) AND (source = ANY (ARRAY['wh_inbox'::text, 'wh_perspective_events'::text]))) OR ((kind = 'destination'::text) AND (source = 'wh_outbox'::text)))),
    CONSTRAINT queues_pauses_timestamps_in_range CHECK ((((paused_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (paused_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((until >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (until <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)))),
    CONSTRAINT queues_pauses_value_fits_kind CHECK ((((kind = 'source'::text) AND ((value)::text = ''::text)) OR ((NOT (kind = 'source'::text)) AND (NOT ((value)::text = ''::text)))))
);

ALTER TABLE public.queues_pauses ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_pauses_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_pending_rebuilds (
    perspective_name text NOT NULL,
    stream_id uuid NOT NULL
);

CREATE TABLE public.queues_perspective_subscriptions (
    id bigint NOT NULL,
    perspective_name character varying(200) NOT NULL,
    event_type character varying(500) NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

ALTER TABLE public.queues_perspective_subscriptions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.queues_perspective_subscriptions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.queues_stream_blocks (
    dead_letter_id uuid NOT NULL,
    queue text NOT NULL,
    stream_id uuid NOT NULL,
    "position" bigint NOT NULL
);

CREATE TABLE public.wh_arrivals (
    id bigint NOT NULL,
    queue text NOT NULL,
    stream_id uuid NOT NULL,
    dead_letter_id uuid
);

ALTER TABLE public.wh_arrivals ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.wh_arrivals_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.wh_event_store (
    event_id uuid NOT NULL,
    stream_id uuid NOT NULL,
    aggregate_id uuid,
    aggregate_type text,
    event_type character varying(500) NOT NULL,
    event_data jsonb NOT NULL,
    metadata jsonb DEFAULT '{}'::jsonb NOT NULL,
    scope jsonb,
    version integer NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    flags integer,
    commit_sequence bigint,
    origin_service_id uuid,
    origin_commit_sequence bigint,
    envelope_raw bytea,
    envelope_bytes integer,
    CONSTRAINT wh_event_store_timestamps_in_range CHECK (((created_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (created_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))),
    CONSTRAINT wh_event_store_version_positive CHECK ((version >= 1))
);

ALTER TABLE public.wh_inbox ALTER COLUMN "position" ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.wh_inbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.wh_message_deduplication (
    message_id uuid NOT NULL,
    first_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    observation_count integer DEFAULT 1 NOT NULL
);

ALTER TABLE public.wh_outbox ALTER COLUMN "position" ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.wh_outbox_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.wh_perspective_cursors (
    stream_id uuid NOT NULL,
    perspective_name text NOT NULL,
    last_event_id uuid,
    version integer DEFAULT 0 NOT NULL,
    status smallint DEFAULT 0 NOT NULL,
    processed_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    error text,
    rewind_trigger_event_id uuid,
    rewind_flagged_at timestamp with time zone,
    rewind_first_flagged_at timestamp with time zone,
    stream_lock_instance_id uuid,
    stream_lock_expiry timestamp with time zone,
    stream_lock_reason character varying(50)
);

ALTER TABLE public.wh_perspective_events ALTER COLUMN "position" ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.wh_perspective_events_position_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.wh_service_instances (
    instance_id uuid NOT NULL,
    service_name text NOT NULL,
    host_name character varying(200) NOT NULL,
    process_id integer NOT NULL,
    started_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_heartbeat_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    metadata jsonb,
    CONSTRAINT wh_instances_timestamps_in_range CHECK ((((last_heartbeat_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (last_heartbeat_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

ALTER TABLE ONLY public.delivery_log ATTACH PARTITION public.delivery_log_2026_12 FOR VALUES FROM ('2026-12-01 00:00:00+00') TO ('2027-01-01 00:00:00+00');

ALTER TABLE ONLY public.delivery_log ATTACH PARTITION public.delivery_log_2027_01 FOR VALUES FROM ('2027-01-01 00:00:00+00') TO ('2027-02-01 00:00:00+00');

ALTER TABLE ONLY public.delivery_log ATTACH PARTITION public.delivery_log_2027_02 FOR VALUES FROM ('2027-02-01 00:00:00+00') TO ('2027-03-01 00:00:00+00');

ALTER TABLE ONLY public.delivery_log ATTACH PARTITION public.delivery_log_2027_03 FOR VALUES FROM ('2027-03-01 00:00:00+00') TO ('2027-04-01 00:00:00+00');

COPY public.auth_group (id, name) FROM stdin;
1	Deadletters Viewers
2	Deadletters Operators
3	Deadletters Leads
4	Deadletters Reporters
\.

COPY public.auth_group_permissions (id, group_id, permission_id) FROM stdin;
1	1	128
2	1	32
3	1	64
4	1	68
5	1	72
6	1	44
7	1	76
8	1	60
9	1	48
10	1	80
11	1	52
12	1	56
13	1	88
14	1	28
15	2	128
16	2	32
17	2	64
18	2	129
19	2	68
20	2	130
21	2	72
22	2	44
23	2	76
24	2	60
25	2	48
26	2	80
27	2	52
28	2	56
29	2	88
30	2	28
31	3	128
32	3	129
33	3	130
34	3	131
35	3	132
36	3	133
37	3	151
38	3	152
39	3	153
40	3	28
41	3	32
42	3	167
43	3	168
44	3	169
45	3	44
46	3	48
47	3	52
48	3	56
49	3	60
50	3	64
51	3	68
52	3	72
53	3	76
54	3	80
55	3	81
56	3	82
57	3	83
58	3	88
59	3	97
60	3	98
61	3	99
62	4	134
\.

COPY public.auth_permission (id, name, content_type_id, codename) FROM stdin;
1	Can add log entry	1	add_logentry
2	Can change log entry	1	change_logentry
3	Can delete log entry	1	delete_logentry
4	Can view log entry	1	view_logentry
5	Can add permission	2	add_permission
6	Can change permission	2	change_permission
7	Can delete permission	2	delete_permission
8	Can view permission	2	view_permission
9	Can add group	3	add_group
10	Can change group	3	change_group
11	Can delete group	3	delete_group
12	Can view group	3	view_group
13	Can add user	4	add_user
14	Can change user	4	change_user
15	Can delete user	4	delete_user
16	Can view user	4	view_user
17	Can add content type	5	add_contenttype
18	Can change content type	5	change_contenttype
19	Can delete content type	5	delete_contenttype
20	Can view content type	5	view_contenttype
21	Can add session	6	add_session
22	Can change session	6	change_session
23	Can delete session	6	delete_session
24	Can view session	6	view_session
25	Can add arrival	7	add_arrival
26	Can change arrival	7	change_arrival
27	Can delete arrival	7	delete_arrival
28	Can view arrival	7	view_arrival
29	Can add counter delta	8	add_counterdelta
30	Can change counter delta	8	change_counterdelta
31	Can delete counter delta	8	delete_counterdelta
32	Can view counter delta	8	view_counterdelta
33	Can add pending rebuild	9	add_pendingrebuild
34	Can change pending rebuild	9	change_pendingrebuild
35	Can delete pending rebuild	9	delete_pendingrebuild
36	Can view pending rebuild	9	view_pendingrebuild
37	Can add perspective cursor	10	add_perspectivecursor
38	Can change perspective cursor	10	change_perspectivecursor
39	Can delete perspective cursor	10	delete_perspectivecursor
40	Can view perspective cursor	10	view_perspectivecursor
41	Can add counter total	11	add_countertotal
42	Can change counter total	11	change_countertotal
43	Can delete counter total	11	delete_countertotal
44	Can view counter total	11	view_countertotal
45	Can add dead letter subscription	12	add_deadlettersubscription
46	Can change dead letter subscription	12	change_deadlettersubscription
47	Can delete dead letter subscription	12	delete_deadlettersubscription
48	Can view dead letter subscription	12	view_deadlettersubscription
49	Can add delivery log entry	13	add_deliverylogentry
50	Can change delivery log entry	13	change_deliverylogentry
51	Can delete delivery log entry	13	delete_deliverylogentry
52	Can view delivery log entry	13	view_deliverylogentry
53	Can add destination	14	add_destination
54	Can change destination	14	change_destination
55	Can delete destination	14	delete_destination
56	Can view destination	14	view_destination
57	Can add inbox message	15	add_inboxmessage
58	Can change inbox message	15	change_inboxmessage
59	Can delete inbox message	15	delete_inboxmessage
60	Can view inbox message	15	view_inboxmessage
61	Can add outbox message	16	add_outboxmessage
62	Can change outbox message	16	change_outboxmessage
63	Can delete outbox message	16	delete_outboxmessage
64	Can view outbox message	16	view_outboxmessage
65	Can add perspective event	17	add_perspectiveevent
66	Can change perspective event	17	change_perspectiveevent
67	Can delete perspective event	17	delete_perspectiveevent
68	Can view perspective event	17	view_perspectiveevent
69	Can add perspective subscription	18	add_perspectivesubscription
70	Can change perspective subscription	18	change_perspectivesubscription
71	Can delete perspective subscription	18	delete_perspectivesubscription
72	Can view perspective subscription	18	view_perspectivesubscription
73	Can add seen message	19	add_seenmessage
74	Can change seen message	19	change_seenmessage
75	Can delete seen message	19	delete_seenmessage
76	Can view seen message	19	view_seenmessage
77	Can add service instance	20	add_serviceinstance
78	Can change service instance	20	change_serviceinstance
79	Can delete service instance	20	delete_serviceinstance
80	Can view service instance	20	view_serviceinstance
81	Can add pause	21	add_sourcepause
82	Can change pause	21	change_sourcepause
83	Can delete pause	21	delete_sourcepause
84	Can view pause	21	view_sourcepause
85	Can add event	22	add_storedevent
86	Can change event	22	change_storedevent
87	Can delete event	22	delete_storedevent
88	Can view event	22	view_storedevent
89	Can add stream	23	add_stream
90	Can change stream	23	change_stream
91	Can delete stream	23	delete_stream
92	Can view stream	23	view_stream
93	Can add stream block	24	add_streamblock
94	Can change stream block	24	change_streamblock
95	Can delete stream block	24	delete_streamblock
96	Can view stream block	24	view_streamblock
97	Can add alert rule	25	add_alertrule
98	Can change alert rule	25	change_alertrule
99	Can delete alert rule	25	delete_alertrule
100	Can view alert rule	25	view_alertrule
101	Can add group count	27	add_groupcount
102	Can change group count	27	change_groupcount
103	Can delete group count	27	delete_groupcount
104	Can view group count	27	view_groupcount
105	Can add group delta	28	add_groupdelta
106	Can change group delta	28	change_groupdelta
107	Can delete group delta	28	delete_groupdelta
108	Can view group delta	28	view_groupdelta
109	Can add hourly total	29	add_hourlytotal
110	Can change hourly total	29	change_hourlytotal
111	Can delete hourly total	29	delete_hourlytotal
112	Can view hourly total	29	view_hourlytotal
113	Can add minute total	30	add_minutetotal
114	Can change minute total	30	change_minutetotal
115	Can delete minute total	30	delete_minutetotal
116	Can view minute total	30	view_minutetotal
117	Can add source count	31	add_sourcecount
118	Can change source count	31	change_sourcecount
119	Can delete source count	31	delete_sourcecount
120	Can view source count	31	view_sourcecount
121	Can add subject delta	32	add_subjectdelta
122	Can change subject delta	32	change_subjectdelta
123	Can delete subject delta	32	delete_subjectdelta
124	Can view subject delta	32	view_subjectdelta
125	Can add dead letter	33	add_deadletter
126	Can change dead letter	33	change_deadletter
127	Can delete dead letter	33	delete_deadletter
128	Can view dead letter	33	view_deadletter
129	Can write notes and triage dead letters	33	triage
130	Can recover dead letters	33	recover
131	Can edit a payload before recovery	33	edit_payload
132	Can reveal masked values	33	reveal
133	Can purge dead letters	33	purge
134	Can report dead letters and confirm recoveries through the API	33	report
135	Can add failure group	34	add_failuregroup
136	Can change failure group	34	change_failuregroup
137	Can delete failure group	34	delete_failuregroup
138	Can view failure group	34	view_failuregroup
139	Can add generation	35	add_generation
140	Can change generation	35	change_generation
141	Can delete generation	35	delete_generation
142	Can view generation	35	view_generation
143	Can add group hour	36	add_grouphour
144	Can change group hour	36	change_grouphour
145	Can delete group hour	36	delete_grouphour
146	Can view group hour	36	view_grouphour
147	Can add last visit	38	add_lastvisit
148	Can change last visit	38	change_lastvisit
149	Can delete last visit	38	delete_lastvisit
150	Can view last visit	38	view_lastvisit
151	Can add legal hold	39	add_legalhold
152	Can change legal hold	39	change_legalhold
153	Can delete legal hold	39	delete_legalhold
154	Can view legal hold	39	view_legalhold
155	Can add letter search entry	40	add_lettersearchentry
156	Can change letter search entry	40	change_lettersearchentry
157	Can delete letter search entry	40	delete_lettersearchentry
158	Can view letter search entry	40	view_lettersearchentry
159	Can add operator action	41	add_operatoraction
160	Can change operator action	41	change_operatoraction
161	Can delete operator action	41	delete_operatoraction
162	Can view operator action	41	view_operatoraction
163	Can add policy update job	42	add_policyupdatejob
164	Can change policy update job	42	change_policyupdatejob
165	Can delete policy update job	42	delete_policyupdatejob
166	Can view policy update job	42	view_policyupdatejob
167	Can add recovery policy	43	add_recoverypolicy
168	Can change recovery policy	43	change_recoverypolicy
169	Can delete recovery policy	43	delete_recoverypolicy
170	Can view recovery policy	43	view_recoverypolicy
171	Can add recovery run	44	add_recoveryrun
172	Can change recovery run	44	change_recoveryrun
173	Can delete recovery run	44	delete_recoveryrun
174	Can view recovery run	44	view_recoveryrun
175	Can add saved view	45	add_savedview
176	Can change saved view	45	change_savedview
177	Can delete saved view	45	delete_savedview
178	Can view saved view	45	view_savedview
179	Can add subject count	46	add_subjectcount
180	Can change subject count	46	change_subjectcount
181	Can delete subject count	46	delete_subjectcount
182	Can view subject count	46	view_subjectcount
183	Can add dead letter payload	48	add_deadletterpayload
184	Can change dead letter payload	48	change_deadletterpayload
185	Can delete dead letter payload	48	delete_deadletterpayload
186	Can view dead letter payload	48	view_deadletterpayload
187	Can add dead letter subject	49	add_deadlettersubject
188	Can change dead letter subject	49	change_deadlettersubject
189	Can delete dead letter subject	49	delete_deadlettersubject
190	Can view dead letter subject	49	view_deadlettersubject
191	Can add group alias	50	add_groupalias
192	Can change group alias	50	change_groupalias
193	Can delete group alias	50	delete_groupalias
194	Can view group alias	50	view_groupalias
195	Can add group fingerprint	51	add_groupfingerprint
196	Can change group fingerprint	51	change_groupfingerprint
197	Can delete group fingerprint	51	delete_groupfingerprint
198	Can view group fingerprint	51	view_groupfingerprint
199	Can add note	52	add_note
200	Can change note	52	change_note
201	Can delete note	52	delete_note
202	Can view note	52	view_note
203	Can add occurrence	53	add_occurrence
204	Can change occurrence	53	change_occurrence
205	Can delete occurrence	53	delete_occurrence
206	Can view occurrence	53	view_occurrence
207	Can add recovery item	54	add_recoveryitem
208	Can change recovery item	54	change_recoveryitem
209	Can delete recovery item	54	delete_recoveryitem
210	Can view recovery item	54	view_recoveryitem
211	Can add crontab	55	add_crontabschedule
212	Can change crontab	55	change_crontabschedule
213	Can delete crontab	55	delete_crontabschedule
214	Can view crontab	55	view_crontabschedule
215	Can add interval	56	add_intervalschedule
216	Can change interval	56	change_intervalschedule
217	Can delete interval	56	delete_intervalschedule
218	Can view interval	56	view_intervalschedule
219	Can add periodic task	57	add_periodictask
220	Can change periodic task	57	change_periodictask
221	Can delete periodic task	57	delete_periodictask
222	Can view periodic task	57	view_periodictask
223	Can add periodic task track	58	add_periodictasks
224	Can change periodic task track	58	change_periodictasks
225	Can delete periodic task track	58	delete_periodictasks
226	Can view periodic task track	58	view_periodictasks
227	Can add solar event	59	add_solarschedule
228	Can change solar event	59	change_solarschedule
229	Can delete solar event	59	delete_solarschedule
230	Can view solar event	59	view_solarschedule
231	Can add clocked	60	add_clockedschedule
232	Can change clocked	60	change_clockedschedule
233	Can delete clocked	60	delete_clockedschedule
234	Can view clocked	60	view_clockedschedule
\.

COPY public.auth_user (id, password, last_login, is_superuser, username, first_name, last_name, email, is_staff, is_active, date_joined) FROM stdin;
1	!HJ1cHYtLaxE2AJVFGYXFyYhiyJKDaDDAUyy0IjUI	2026-12-26 04:02:21.550517+00	f	olga				f	t	2026-12-26 04:02:19.782496+00
\.

COPY public.auth_user_groups (id, user_id, group_id) FROM stdin;
1	1	3
\.

COPY public.auth_user_user_permissions (id, user_id, permission_id) FROM stdin;
\.

COPY public.deadletters_alert_rules (id, name, kind, channel, message_type, minutes, threshold, is_enabled, created_at) FROM stdin;
\.

COPY public.deadletters_alerts (id, key, last_seen_at, rule_id) FROM stdin;
\.

COPY public.deadletters_connector_states (name, cursor, started_at, caught_up_at, last_import_at, last_message_at, imported_count, last_error, last_error_at) FROM stdin;
file	\N	\N	\N	\N	2026-12-26 04:02:20.849593+00	1		\N
\.

COPY public.deadletters_failure_groups (group_id, title, pattern, location, message_type, sample_letter_id, sample_line, sample_message, first_seen_at, last_seen_at, letters, open_letters, state, state_at, owner, muted_until, muted_until_generation, muted_until_count, ticket, runbook, fixed_in_generation, operator_disposition, held_at, row_version, search_text) FROM stdin;
0d26ed28-7cbb-4424-8519-ab58ab687a5c	TimeoutError	no answer		crm.Sync	01a2b083-8c27-713f-8dec-0aef78f6f89d	TimeoutError: no answer	no answer	2026-12-26 04:02:20.840753+00	2026-12-26 04:02:20.840753+00	1	1	new	2026-12-26 04:02:20.893812+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	timeouterror\nno answer\n\ncrm.sync\nno answer\n
6e16db75-3ac8-4df5-b5bc-2b0fb543f539	Terminal	Unknown currency	shop/handlers.py:total	shop.OrderPlaced	01a2b083-8a65-7513-9c87-60ca6fedc525	Terminal: Unknown currency	Unknown currency	2026-12-26 04:02:20.391591+00	2026-12-26 04:02:20.391591+00	1	1	new	2026-12-26 04:02:20.893812+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	terminal\nunknown currency\nshop/handlers.py:total\nshop.orderplaced\nunknown currency\n
c2e34053-1a50-491b-88e4-a07886b4a159	Connection refused	Connection refused		shop.ChargeCard	bc458508-c4b6-42bf-aca5-950ce24b19f8	Connection refused	Connection refused	2026-12-26 04:02:20.675327+00	2026-12-26 04:02:20.675327+00	1	1	new	2026-12-26 04:02:20.893812+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	connection refused\nconnection refused\n\nshop.chargecard\nconnection refused\n
f0c5c036-ef9f-413d-8967-ca3e1f350be3	Terminal	Card declined	shop/handlers.py:charge	shop.ChargeCard	01a2b083-8b34-74b0-8a64-43f4d1da3f78	Terminal: Card declined	Card declined	2026-12-26 04:02:20.366328+00	2026-12-26 04:02:20.596877+00	9	9	new	2026-12-26 04:02:20.893812+00	\N	\N	\N	\N	\N	\N	\N	0	\N	1	terminal\ncard declined\nshop/handlers.py:charge\nshop.chargecard\ncard declined\n
\.

COPY public.deadletters_generations (id, service, build, types, perspectives, first_seen_at, last_seen_at, replay_started_at, replay_ended_at) FROM stdin;
\.

COPY public.deadletters_group_aliases (alias, merged_by, merged_at, snapshot, group_id) FROM stdin;
\.

COPY public.deadletters_group_counts (fingerprint, version, source_table, recovery_status, operator_disposition, n) FROM stdin;
37a5ed7b684362d4	3	wh_inbox	0	0	9
75450cee307c81bd	3	file	0	0	1
bdf52784c9542b3c	3	wh_perspective_events	0	0	1
e752529fbce8626d	3	wh_outbox	0	0	1
\.

COPY public.deadletters_group_deltas (id, fingerprint, version, source_table, recovery_status, operator_disposition, n, occurrence_count, minute, generation, seen_at) FROM stdin;
17	37a5ed7b684362d4	3	wh_inbox	1	0	1	0	\N		\N
18	37a5ed7b684362d4	3	wh_inbox	0	0	-1	0	\N		\N
19	37a5ed7b684362d4	3	wh_inbox	3	0	1	0	\N		\N
20	37a5ed7b684362d4	3	wh_inbox	1	0	-1	0	\N		\N
21	37a5ed7b684362d4	3	wh_inbox	0	0	-1	0	\N		\N
22	37a5ed7b684362d4	3	wh_inbox	2	2	1	0	\N		\N
23	37a5ed7b684362d4	3	wh_inbox	4	3	1	0	\N		\N
24	37a5ed7b684362d4	3	wh_inbox	0	0	-1	0	\N		\N
25	37a5ed7b684362d4	3	wh_inbox	1	0	2	0	\N		\N
26	37a5ed7b684362d4	3	wh_inbox	0	0	-2	0	\N		\N
\.

COPY public.deadletters_group_fingerprints (fingerprint, version, group_id) FROM stdin;
37a5ed7b684362d4	3	f0c5c036-ef9f-413d-8967-ca3e1f350be3
75450cee307c81bd	3	0d26ed28-7cbb-4424-8519-ab58ab687a5c
bdf52784c9542b3c	3	6e16db75-3ac8-4df5-b5bc-2b0fb543f539
e752529fbce8626d	3	c2e34053-1a50-491b-88e4-a07886b4a159
\.

COPY public.deadletters_group_hours (fingerprint, version, hour, generation, occurrence_count) FROM stdin;
37a5ed7b684362d4	3	2026-12-26 04:00:00+00	unversioned	9
639a40e82b9a96f0	1	2026-12-26 04:00:00+00	1	0
75450cee307c81bd	3	2026-12-26 04:00:00+00		1
bdf52784c9542b3c	3	2026-12-26 04:00:00+00	unversioned	1
e752529fbce8626d	3	2026-12-26 04:00:00+00	1	1
\.

COPY public.deadletters_hourly_totals (hour, generation, occurrence_count) FROM stdin;
2026-12-26 04:00:00+00		1
2026-12-26 04:00:00+00	1	1
2026-12-26 04:00:00+00	unversioned	10
\.

COPY public.deadletters_idempotency_keys (digest, request_digest, status, content, created_at) FROM stdin;
\.

COPY public.deadletters_last_visits (id, visitor_id, page, seen_at, previous_at) FROM stdin;
1	1	dashboard	2026-12-26 04:02:22.133635+00	\N
\.

COPY public.deadletters_legal_holds (id, dead_letter_id, group_id, subject_type, subject_id, reason, placed_by, placed_at, lifted_by, lifted_at) FROM stdin;
\.

COPY public.deadletters_minute_totals (minute, generation, occurrence_count) FROM stdin;
2026-12-26 04:02:00+00		1
2026-12-26 04:02:00+00	1	1
2026-12-26 04:02:00+00	unversioned	10
\.

COPY public.deadletters_notes (id, subject_key, text, author, written_at, dead_letter_id, group_id) FROM stdin;
1	\N	Waiting for the bank	olga	2026-12-26 04:02:21.327893+00	01a2b083-8a9c-761f-82e7-c8ef91d7a6c1	\N
\.

COPY public.deadletters_occurrences (id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail, error_fingerprint, error_fingerprint_version, attempts, delays, recovery_item_id, recovery_sent_at, recovery_actor, outcome, skip_reason, recovery_ended_at, import_key, dead_letter_id) FROM stdin;
2	1	2026-12-26 04:02:20.391591+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Unknown currency\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/perspectives.py", line 106, in apply\n    call(projection.handler.function, message)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 13, in total\n    raise Terminal("Unknown currency")\nTerminal: Unknown currency	\N	\N	bdf52784c9542b3c	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8a65-7513-9c87-60ca6fedc525
3	1	2026-12-26 04:02:20.444833+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "2", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8a9c-761f-82e7-c8ef91d7a6c1
4	1	2026-12-26 04:02:20.472515+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "3", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8ab8-75db-aae3-af613fb57d87
5	1	2026-12-26 04:02:20.500844+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "4", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8ad4-732c-a7e4-6c3d52832a33
6	1	2026-12-26 04:02:20.522592+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "5", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8aea-7603-a1a1-486aa9927b8e
7	1	2026-12-26 04:02:20.543962+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "6", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8aff-7186-84e7-3dc3467d209f
8	1	2026-12-26 04:02:20.557499+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "7", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	\N	\N	\N	\N	\N	\N	01a2b083-8b0d-76c4-8887-35d9126ae5e5
12	1	2026-12-26 04:02:20.840753+00	\N		1	imported	99	TimeoutError: no answer	\N	\N	75450cee307c81bd	3	0	0	\N	\N	\N	\N	\N	\N	0dff4d6f-f05c-56b3-81d0-c0f8b73113f7	01a2b083-8c27-713f-8dec-0aef78f6f89d
11	1	2026-12-26 04:02:20.675327+00	\N	1	1	terminal	2	Connection refused	\N	\N	e752529fbce8626d	3	0	0	\N	\N	\N	\N	\N	\N	\N	bc458508-c4b6-42bf-aca5-950ce24b19f8
9	1	2026-12-26 04:02:20.57625+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "8", "type": "order"}]}	37a5ed7b684362d4	3	1	0	32417c4b-fa32-8644-c20f-000000000004	2026-12-26 04:02:21.434452+00	olga	\N	\N	\N	\N	01a2b083-8b1f-72aa-b4e6-ca15490dd444
1	1	2026-12-26 04:02:20.366328+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "1", "type": "order"}]}	37a5ed7b684362d4	3	1	0	\N	2026-12-26 04:02:21.024888+00	olga	recovered	\N	2026-12-26 04:02:21.143544+00	\N	01a2b083-8a49-7289-a2a1-191f7de46660
10	1	2026-12-26 04:02:20.596877+00	01a2b083-896d-7160-bafb-8b11984401e5	unversioned	1	terminal	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	\N	{"subjects": [{"id": "9", "type": "order"}]}	37a5ed7b684362d4	3	1	0	32417c4b-fa32-8644-c20f-000000000005	2026-12-26 04:02:21.434452+00	olga	\N	\N	\N	\N	01a2b083-8b34-74b0-8a64-43f4d1da3f78
\.

COPY public.deadletters_operator_actions (id, at, actor, actor_id, action, dead_letter_id, group_id, run_id, message_id, before, after, reason) FROM stdin;
1	2026-12-26 04:02:20.832496+00	root (command line)		import	\N	\N	\N	\N	\N	{"source": "file"}	
2	2026-12-26 04:02:21.015106+00	olga	1	edit	01a2b083-8a49-7289-a2a1-191f7de46660	\N	\N	\N	{"bytes": 11, "version": 1}	{"bytes": 27, "version": 2}	Card replaced
3	2026-12-26 04:02:21.045104+00	olga	1	recover	01a2b083-8a49-7289-a2a1-191f7de46660	\N	\N	\N	\N	{"outcome": "sent"}	Card replaced
4	2026-12-26 04:02:21.295991+00	olga	1	triage	01a2b083-8a9c-761f-82e7-c8ef91d7a6c1	\N	\N	\N	{"operator_disposition": 0}	{"operator_disposition": 2}	
5	2026-12-26 04:02:21.329564+00	olga	1	note	01a2b083-8a9c-761f-82e7-c8ef91d7a6c1	\N	\N	\N	\N	{"note_id": 1}	
6	2026-12-26 04:02:21.366169+00	olga	1	triage	01a2b083-8ab8-75db-aae3-af613fb57d87	\N	\N	\N	{"operator_disposition": 0}	{"operator_disposition": 3}	
7	2026-12-26 04:02:21.379059+00	olga	1	run_prepare	\N	\N	01a2b083-8e3e-70bc-971a-f8c8bced8185	\N	\N	{"letters": ["01a2b083-8aea-7603-a1a1-486aa9927b8e", "01a2b083-8aff-7186-84e7-3dc3467d209f", "01a2b083-8b0d-76c4-8887-35d9126ae5e5", "01a2b083-8b1f-72aa-b4e6-ca15490dd444", "01a2b083-8b34-74b0-8a64-43f4d1da3f78"]}	
8	2026-12-26 04:02:21.408065+00	olga	1	run_start	\N	\N	01a2b083-8e3e-70bc-971a-f8c8bced8185	\N	{"state": "ready"}	{"plan": {"ramp": 4.0, "rate": null, "canary": 2, "in_flight": 1000, "starts_at": null, "stop_share": 0.2, "include_held": false, "stop_failures": 10, "deadline_seconds": 3600}, "letters": 5}	
\.

COPY public.deadletters_payload_versions (version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at, dead_letter_id) FROM stdin;
1	{"metadata": {}, "event_data": {"order": 1}}	\N	11	01a2b083-8831-76dc-afc8-26f1e82d1090	\N		2026-12-26 04:02:20.366328+00	01a2b083-8a49-7289-a2a1-191f7de46660
2	{"metadata": {}, "event_data": {"order": 1, "is_valid": true}}	\N	27	18af450b-5ae2-44d2-9b7f-5ea43c6c0903	olga	Card replaced	2026-12-26 04:02:21.008706+00	01a2b083-8a49-7289-a2a1-191f7de46660
\.

COPY public.deadletters_policy_update_jobs (id, cause, failure_reason, group_id, requested_at, cursor_at, cursor_id) FROM stdin;
\.

COPY public.deadletters_recovery_items (item_id, dead_letter_id, "position", stream_id, state, is_canary, cycle, row_version, fingerprint, fingerprint_version, sent_at, deadline_at, delayed_until, ended_at, reason, reason_params, run_id) FROM stdin;
32417c4b-fa32-8644-c20f-000000000001	01a2b083-8aea-7603-a1a1-486aa9927b8e	1	\N	waiting	f	1	1	37a5ed7b684362d4	3	\N	\N	\N	\N		\N	01a2b083-8e3e-70bc-971a-f8c8bced8185
32417c4b-fa32-8644-c20f-000000000002	01a2b083-8aff-7186-84e7-3dc3467d209f	2	\N	waiting	f	1	1	37a5ed7b684362d4	3	\N	\N	\N	\N		\N	01a2b083-8e3e-70bc-971a-f8c8bced8185
32417c4b-fa32-8644-c20f-000000000003	01a2b083-8b0d-76c4-8887-35d9126ae5e5	3	\N	waiting	f	1	1	37a5ed7b684362d4	3	\N	\N	\N	\N		\N	01a2b083-8e3e-70bc-971a-f8c8bced8185
32417c4b-fa32-8644-c20f-000000000004	01a2b083-8b1f-72aa-b4e6-ca15490dd444	4	\N	sent	t	1	1	37a5ed7b684362d4	3	2026-12-26 04:02:21.434452+00	2026-12-26 05:02:21.434452+00	\N	\N		\N	01a2b083-8e3e-70bc-971a-f8c8bced8185
32417c4b-fa32-8644-c20f-000000000005	01a2b083-8b34-74b0-8a64-43f4d1da3f78	5	\N	sent	t	1	1	37a5ed7b684362d4	3	2026-12-26 04:02:21.434452+00	2026-12-26 05:02:21.434452+00	\N	\N		\N	01a2b083-8e3e-70bc-971a-f8c8bced8185
\.

COPY public.deadletters_recovery_policies (id, name, cause, failure_reason, is_automatic, max_recoveries, cooldown_seconds, exhausted_action) FROM stdin;
1	terminal error	terminal	\N	f	0	0	hold
2	no handler	no_handler	\N	f	0	0	hold
3	unreadable	unreadable	\N	f	0	0	hold
4	too many delays	delay_cap	\N	f	0	0	hold
5	worker lost	worker_lost	\N	f	0	0	hold
6	dead-lettered manually	operator	\N	f	0	0	hold
7	imported	imported	\N	f	3	3600	hold
8	throttled	attempts_exhausted	8	t	3	1800	give_up
9	transport failed	attempts_exhausted	2	t	3	3600	give_up
10	transport not ready	attempts_exhausted	1	t	3	1800	give_up
11	lease expired	attempts_exhausted	6	t	5	0	give_up
12	attempts exhausted	attempts_exhausted	5	t	1	21600	hold
13	event not stored	attempts_exhausted	7	t	0	0	hold
14	validation error	attempts_exhausted	4	t	0	0	hold
15	serialization error	attempts_exhausted	3	t	0	0	hold
16	dead-lettered by the broker	attempts_exhausted	17	t	3	3600	hold
17	redelivery loop	attempts_exhausted	18	t	0	0	hold
18	any other reason	attempts_exhausted	\N	t	1	3600	hold
\.

COPY public.deadletters_recovery_runs (run_id, kind, state, scope, scope_label, plan, patch, patched_by, group_id, generation, actor, actor_id, reason, created_at, starts_at, snapshot_at, snapshot_size, fingerprints, started_at, finished_at, batch, rate_tokens, rate_refilled_at, stop_reason, stop_params, dispatched_at, recent_failure_count, row_version, failing_since) FROM stdin;
01a2b083-8e3e-70bc-971a-f8c8bced8185	manual	running	{"letters": ["01a2b083-8aea-7603-a1a1-486aa9927b8e", "01a2b083-8aff-7186-84e7-3dc3467d209f", "01a2b083-8b0d-76c4-8887-35d9126ae5e5", "01a2b083-8b1f-72aa-b4e6-ca15490dd444", "01a2b083-8b34-74b0-8a64-43f4d1da3f78"]}	5 selected letters	{"ramp": 4.0, "rate": null, "canary": 2, "in_flight": 1000, "starts_at": null, "stop_share": 0.2, "include_held": false, "stop_failures": 10, "deadline_seconds": 3600}			\N	\N	olga	1		2026-12-26 04:02:21.376066+00	2026-12-26 04:02:21.404712+00	2026-12-26 04:02:21.395857+00	5	{37a5ed7b684362d4}	2026-12-26 04:02:21.419094+00	\N	0	0	\N		\N	2026-12-26 04:02:21.455854+00	\N	4	\N
\.

COPY public.deadletters_saved_views (id, owner_id, owner, page, name, query, is_shared, created_at) FROM stdin;
\.

COPY public.deadletters_search_entries (dead_letter_id, text) FROM stdin;
01a2b083-8a49-7289-a2a1-191f7de46660	terminal: card declined\nshop.chargecard
01a2b083-8a65-7513-9c87-60ca6fedc525	terminal: unknown currency\nshop.orderplaced
01a2b083-8a9c-761f-82e7-c8ef91d7a6c1	terminal: card declined\nshop.chargecard
01a2b083-8ab8-75db-aae3-af613fb57d87	terminal: card declined\nshop.chargecard
01a2b083-8c27-713f-8dec-0aef78f6f89d	timeouterror: no answer\ncrm.sync
01a2b083-8ad4-732c-a7e4-6c3d52832a33	terminal: card declined\nshop.chargecard
01a2b083-8aea-7603-a1a1-486aa9927b8e	terminal: card declined\nshop.chargecard
01a2b083-8aff-7186-84e7-3dc3467d209f	terminal: card declined\nshop.chargecard
01a2b083-8b0d-76c4-8887-35d9126ae5e5	terminal: card declined\nshop.chargecard
01a2b083-8b1f-72aa-b4e6-ca15490dd444	terminal: card declined\nshop.chargecard
01a2b083-8b34-74b0-8a64-43f4d1da3f78	terminal: card declined\nshop.chargecard
bc458508-c4b6-42bf-aca5-950ce24b19f8	connection refused\nshop.chargecard
\.

COPY public.deadletters_source_counts (source_table, recovery_status, operator_disposition, n) FROM stdin;
file	0	0	1
wh_inbox	0	0	9
wh_outbox	0	0	1
wh_perspective_events	0	0	1
\.

COPY public.deadletters_subject_counts (subject_key, recovery_status, type, id, masked_id, n, last_seen_at) FROM stdin;
0d4c609b-e99f-128d-12f2-395121533a5c	0	order	5	5	1	2026-12-26 04:02:20.522592+00
44e4faf7-00a7-9936-80e0-f6bf847d8d47	0	order	6	6	1	2026-12-26 04:02:20.543962+00
5e2d0a2f-9b88-03d1-aa56-8e484c18c2eb	0	order	7	7	1	2026-12-26 04:02:20.557499+00
72374d03-b911-c4f0-ab80-1fb7ab23d2e8	0	order	1	1	1	2026-12-26 04:02:20.366328+00
8268960e-0a76-2e10-1b30-ef4889d407fa	0	order	9	9	1	2026-12-26 04:02:20.596877+00
aa960479-7eae-bbd6-4d09-4bb22fe8825b	0	order	2	2	1	2026-12-26 04:02:20.444833+00
f210f251-202e-4b7a-2867-04096b42a469	0	order	8	8	1	2026-12-26 04:02:20.57625+00
f4c8b867-17b1-99b3-6636-78e76aca4b09	0	order	3	3	1	2026-12-26 04:02:20.472515+00
f509248d-e10b-9f96-ded3-0e9aba0726f8	0	order	4	4	1	2026-12-26 04:02:20.500844+00
\.

COPY public.deadletters_subject_deltas (id, subject_key, subject_type, subject_id, recovery_status, n, seen_at) FROM stdin;
10	72374d03-b911-c4f0-ab80-1fb7ab23d2e8	order	1	0	-1	2026-12-26 04:02:20.366328+00
11	72374d03-b911-c4f0-ab80-1fb7ab23d2e8	order	1	1	1	2026-12-26 04:02:20.366328+00
12	72374d03-b911-c4f0-ab80-1fb7ab23d2e8	order	1	1	-1	2026-12-26 04:02:20.366328+00
13	72374d03-b911-c4f0-ab80-1fb7ab23d2e8	order	1	3	1	2026-12-26 04:02:20.366328+00
14	aa960479-7eae-bbd6-4d09-4bb22fe8825b	order	2	0	-1	2026-12-26 04:02:20.444833+00
15	aa960479-7eae-bbd6-4d09-4bb22fe8825b	order	2	2	1	2026-12-26 04:02:20.444833+00
16	f4c8b867-17b1-99b3-6636-78e76aca4b09	order	3	0	-1	2026-12-26 04:02:20.472515+00
17	f4c8b867-17b1-99b3-6636-78e76aca4b09	order	3	4	1	2026-12-26 04:02:20.472515+00
18	8268960e-0a76-2e10-1b30-ef4889d407fa	order	9	0	-1	2026-12-26 04:02:20.596877+00
19	8268960e-0a76-2e10-1b30-ef4889d407fa	order	9	1	1	2026-12-26 04:02:20.596877+00
20	f210f251-202e-4b7a-2867-04096b42a469	order	8	0	-1	2026-12-26 04:02:20.57625+00
21	f210f251-202e-4b7a-2867-04096b42a469	order	8	1	1	2026-12-26 04:02:20.57625+00
\.

COPY public.deadletters_subjects ("position", type, id, subject_key, dead_letter_id) FROM stdin;
1	order	1	72374d03-b911-c4f0-ab80-1fb7ab23d2e8	01a2b083-8a49-7289-a2a1-191f7de46660
1	order	2	aa960479-7eae-bbd6-4d09-4bb22fe8825b	01a2b083-8a9c-761f-82e7-c8ef91d7a6c1
1	order	3	f4c8b867-17b1-99b3-6636-78e76aca4b09	01a2b083-8ab8-75db-aae3-af613fb57d87
1	order	4	f509248d-e10b-9f96-ded3-0e9aba0726f8	01a2b083-8ad4-732c-a7e4-6c3d52832a33
1	order	5	0d4c609b-e99f-128d-12f2-395121533a5c	01a2b083-8aea-7603-a1a1-486aa9927b8e
1	order	6	44e4faf7-00a7-9936-80e0-f6bf847d8d47	01a2b083-8aff-7186-84e7-3dc3467d209f
1	order	7	5e2d0a2f-9b88-03d1-aa56-8e484c18c2eb	01a2b083-8b0d-76c4-8887-35d9126ae5e5
1	order	8	f210f251-202e-4b7a-2867-04096b42a469	01a2b083-8b1f-72aa-b4e6-ca15490dd444
1	order	9	8268960e-0a76-2e10-1b30-ef4889d407fa	01a2b083-8b34-74b0-8a64-43f4d1da3f78
\.

COPY public.delivery_log_2026_12 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
1	2026-12-26 04:02:20.41103+00	wh_inbox	01a2b083-8831-76dc-afc8-26f1e82d1090	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "1", "type": "order"}]}	2026-12-26 04:02:20.314106+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
2	2026-12-26 04:02:20.442847+00	wh_perspective_events	d7ef7e88-4b11-4705-acb8-4e2841e7a408	1	1	terminal	Terminal: Unknown currency	\N	2026-12-26 04:02:20.364298+00	11	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
3	2026-12-26 04:02:20.45697+00	wh_inbox	01a2b083-883b-723b-b367-421c40a30c0e	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "2", "type": "order"}]}	2026-12-26 04:02:20.440579+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
4	2026-12-26 04:02:20.49489+00	wh_inbox	01a2b083-8844-77f6-874e-73605fa5f9db	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "3", "type": "order"}]}	2026-12-26 04:02:20.470377+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
5	2026-12-26 04:02:20.513623+00	wh_inbox	01a2b083-884c-74f1-8486-e8d3494155cc	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "4", "type": "order"}]}	2026-12-26 04:02:20.496632+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
6	2026-12-26 04:02:20.533933+00	wh_inbox	01a2b083-8855-712e-a6d3-8db78433a76e	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "5", "type": "order"}]}	2026-12-26 04:02:20.51536+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
7	2026-12-26 04:02:20.554554+00	wh_inbox	01a2b083-8857-7206-b966-d7fd0feb2841	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "6", "type": "order"}]}	2026-12-26 04:02:20.542061+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
8	2026-12-26 04:02:20.569357+00	wh_inbox	01a2b083-8858-74f3-8d14-1c2ccc1dd6cf	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "7", "type": "order"}]}	2026-12-26 04:02:20.555603+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
9	2026-12-26 04:02:20.584135+00	wh_inbox	01a2b083-885a-733d-bfe3-527bb8b12863	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "8", "type": "order"}]}	2026-12-26 04:02:20.573071+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
10	2026-12-26 04:02:20.607576+00	wh_inbox	01a2b083-885b-74eb-b63e-16ea72c5bf23	1	1	terminal	Terminal: Card declined	{"subjects": [{"id": "9", "type": "order"}]}	2026-12-26 04:02:20.591875+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
11	2026-12-26 04:02:21.142221+00	wh_inbox	18af450b-5ae2-44d2-9b7f-5ea43c6c0903	2	1	success	\N	\N	2026-12-26 04:02:21.125247+00	0	01a2b083-896d-7160-bafb-8b11984401e5	unversioned
\.

COPY public.delivery_log_2027_01 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.delivery_log_2027_02 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.delivery_log_2027_03 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.django_admin_log (id, action_time, object_id, object_repr, action_flag, change_message, content_type_id, user_id) FROM stdin;
\.

COPY public.django_celery_beat_clockedschedule (id, clocked_time) FROM stdin;
\.

COPY public.django_celery_beat_crontabschedule (id, minute, hour, day_of_week, day_of_month, month_of_year, timezone) FROM stdin;
\.

COPY public.django_celery_beat_intervalschedule (id, every, period) FROM stdin;
1	5	seconds
2	3600	seconds
3	10	seconds
4	60	seconds
5	15	seconds
6	30	seconds
7	300	seconds
\.

COPY public.django_celery_beat_periodictask (id, name, task, args, kwargs, queue, exchange, routing_key, expires, enabled, last_run_at, total_run_count, date_changed, description, crontab_id, interval_id, solar_id, one_off, start_time, priority, headers, clocked_id, expire_seconds) FROM stdin;
1	queues: poll inbox	queues.drain	["wh_inbox"]	{}	inbox	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.054025+00		\N	1	\N	f	2026-12-26 04:02:10.048782+00	\N	{}	\N	5
2	queues: poll outbox	queues.drain	["wh_outbox"]	{}	outbox	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.07099+00		\N	1	\N	f	2026-12-26 04:02:10.065713+00	\N	{}	\N	5
3	queues: poll perspective	queues.drain	["wh_perspective_events"]	{}	perspective	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.081538+00		\N	1	\N	f	2026-12-26 04:02:10.075278+00	\N	{}	\N	5
4	queues: roll up counters	queues.roll_up_counters	[]	{}	inbox	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.095597+00		\N	1	\N	f	2026-12-26 04:02:10.08795+00	\N	{}	\N	5
5	queues: cleanup	queues.cleanup	[]	{}	inbox	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.113674+00		\N	2	\N	f	2026-12-26 03:02:15.108094+00	\N	{}	\N	3600
6	dead letters: import letters	deadletters.import_letters	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.126091+00		\N	3	\N	f	2026-12-26 04:02:05.121022+00	\N	{}	\N	10
7	dead letters: roll up counts	deadletters.roll_up_counts	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.139938+00		\N	1	\N	f	2026-12-26 04:02:10.130097+00	\N	{}	\N	5
8	dead letters: recover due letters	deadletters.recover_due	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.163933+00		\N	4	\N	f	2026-12-26 04:01:15.150823+00	\N	{}	\N	60
9	dead letters: check builds	deadletters.check_builds	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.177219+00		\N	5	\N	f	2026-12-26 04:02:00.172028+00	\N	{}	\N	15
10	dead letters: dispatch runs	deadletters.dispatch_runs	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.186073+00		\N	1	\N	f	2026-12-26 04:02:10.181342+00	\N	{}	\N	5
11	dead letters: sweep recoveries	deadletters.sweep_recoveries	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.196701+00		\N	4	\N	f	2026-12-26 04:01:15.191069+00	\N	{}	\N	60
12	dead letters: apply retention	deadletters.apply_retention	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.206595+00		\N	4	\N	f	2026-12-26 04:01:15.201563+00	\N	{}	\N	60
13	dead letters: check alerts	deadletters.check_alerts	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.221699+00		\N	6	\N	f	2026-12-26 04:01:45.21448+00	\N	{}	\N	30
14	dead letters: cleanup	deadletters.cleanup	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-26 04:02:15.23449+00		\N	7	\N	f	2026-12-26 03:57:15.229112+00	\N	{}	\N	300
\.

COPY public.django_celery_beat_periodictasks (ident, last_update) FROM stdin;
1	2026-12-26 04:02:15.235086+00
\.

COPY public.django_celery_beat_solarschedule (id, event, latitude, longitude) FROM stdin;
\.

COPY public.django_content_type (id, app_label, model) FROM stdin;
1	admin	logentry
2	auth	permission
3	auth	group
4	auth	user
5	contenttypes	contenttype
6	sessions	session
7	queues	arrival
8	queues	counterdelta
9	queues	pendingrebuild
10	queues	perspectivecursor
11	queues	countertotal
12	queues	deadlettersubscription
13	queues	deliverylogentry
14	queues	destination
15	queues	inboxmessage
16	queues	outboxmessage
17	queues	perspectiveevent
18	queues	perspectivesubscription
19	queues	seenmessage
20	queues	serviceinstance
21	queues	sourcepause
22	queues	storedevent
23	queues	stream
24	queues	streamblock
25	deadletters	alertrule
26	deadletters	connectorstate
27	deadletters	groupcount
28	deadletters	groupdelta
29	deadletters	hourlytotal
30	deadletters	minutetotal
31	deadletters	sourcecount
32	deadletters	subjectdelta
33	deadletters	deadletter
34	deadletters	failuregroup
35	deadletters	generation
36	deadletters	grouphour
37	deadletters	idempotencykey
38	deadletters	lastvisit
39	deadletters	legalhold
40	deadletters	lettersearchentry
41	deadletters	operatoraction
42	deadletters	policyupdatejob
43	deadletters	recoverypolicy
44	deadletters	recoveryrun
45	deadletters	savedview
46	deadletters	subjectcount
47	deadletters	alert
48	deadletters	deadletterpayload
49	deadletters	deadlettersubject
50	deadletters	groupalias
51	deadletters	groupfingerprint
52	deadletters	note
53	deadletters	occurrence
54	deadletters	recoveryitem
55	django_celery_beat	crontabschedule
56	django_celery_beat	intervalschedule
57	django_celery_beat	periodictask
58	django_celery_beat	periodictasks
59	django_celery_beat	solarschedule
60	django_celery_beat	clockedschedule
\.

COPY public.django_migrations (id, app, name, applied) FROM stdin;
1	contenttypes	0001_initial	2026-12-26 04:02:10.860169+00
2	auth	0001_initial	2026-12-26 04:02:10.941053+00
3	admin	0001_initial	2026-12-26 04:02:10.98171+00
4	admin	0002_logentry_remove_auto_add	2026-12-26 04:02:11.003302+00
5	admin	0003_logentry_add_action_flag_choices	2026-12-26 04:02:11.029055+00
6	contenttypes	0002_remove_content_type_name	2026-12-26 04:02:11.095761+00
7	auth	0002_alter_permission_name_max_length	2026-12-26 04:02:11.118119+00
8	auth	0003_alter_user_email_max_length	2026-12-26 04:02:11.145751+00
9	auth	0004_alter_user_username_opts	2026-12-26 04:02:11.172658+00
10	auth	0005_alter_user_last_login_null	2026-12-26 04:02:11.205759+00
11	auth	0006_require_contenttypes_0002	2026-12-26 04:02:11.207526+00
12	auth	0007_alter_validators_add_error_messages	2026-12-26 04:02:11.227727+00
13	auth	0008_alter_user_username_max_length	2026-12-26 04:02:11.264608+00
14	auth	0009_alter_user_last_name_max_length	2026-12-26 04:02:11.293734+00
15	auth	0010_alter_group_name_max_length	2026-12-26 04:02:11.324985+00
16	auth	0011_update_proxy_permissions	2026-12-26 04:02:11.366763+00
17	auth	0012_alter_user_first_name_max_length	2026-12-26 04:02:11.400661+00
18	queues	0001_initial	2026-12-26 04:02:11.709164+00
19	queues	0002_functions	2026-12-26 04:02:11.82283+00
20	deadletters	0001_initial	2026-12-26 04:02:12.628052+00
21	deadletters	0002_functions	2026-12-26 04:02:12.762603+00
22	deadletters	0003_recoveryrun_failing_since	2026-12-26 04:02:12.787807+00
23	django_celery_beat	0001_initial	2026-12-26 04:02:12.844633+00
24	django_celery_beat	0002_auto_20161118_0346	2026-12-26 04:02:12.864891+00
25	django_celery_beat	0003_auto_20161209_0049	2026-12-26 04:02:12.882743+00
26	django_celery_beat	0004_auto_20170221_0000	2026-12-26 04:02:12.893199+00
27	django_celery_beat	0005_add_solarschedule_events_choices	2026-12-26 04:02:12.903025+00
28	django_celery_beat	0006_auto_20180322_0932	2026-12-26 04:02:13.095153+00
29	django_celery_beat	0007_auto_20180521_0826	2026-12-26 04:02:13.229154+00
30	django_celery_beat	0008_auto_20180914_1922	2026-12-26 04:02:13.403194+00
31	django_celery_beat	0006_auto_20180210_1226	2026-12-26 04:02:13.585584+00
32	django_celery_beat	0006_periodictask_priority	2026-12-26 04:02:13.6463+00
33	django_celery_beat	0009_periodictask_headers	2026-12-26 04:02:13.696541+00
34	django_celery_beat	0010_auto_20190429_0326	2026-12-26 04:02:14.480025+00
35	django_celery_beat	0011_auto_20190508_0153	2026-12-26 04:02:14.529437+00
36	django_celery_beat	0012_periodictask_expire_seconds	2026-12-26 04:02:14.562138+00
37	django_celery_beat	0013_auto_20200609_0727	2026-12-26 04:02:14.611058+00
38	django_celery_beat	0014_remove_clockedschedule_enabled	2026-12-26 04:02:14.633014+00
39	django_celery_beat	0015_edit_solarschedule_events_choices	2026-12-26 04:02:14.652436+00
40	django_celery_beat	0016_alter_crontabschedule_timezone	2026-12-26 04:02:14.695874+00
41	django_celery_beat	0017_alter_crontabschedule_month_of_year	2026-12-26 04:02:14.728629+00
42	django_celery_beat	0018_improve_crontab_helptext	2026-12-26 04:02:14.76506+00
43	django_celery_beat	0019_alter_periodictasks_options	2026-12-26 04:02:14.771281+00
44	sessions	0001_initial	2026-12-26 04:02:14.795296+00
\.

COPY public.django_session (session_key, session_data, expire_date) FROM stdin;
\.

COPY public.queues_circuits (id, name, state, failures, opened_at, retry_at, last_error, changed_at) FROM stdin;
\.

COPY public.queues_counter_deltas (sent, returned, succeeded, dead_lettered, removed, id, source) FROM stdin;
0	2	0	0	0	38	wh_inbox
1	0	0	0	0	39	wh_inbox
1	0	0	0	0	40	wh_inbox
1	0	0	0	0	41	wh_outbox
\.

COPY public.queues_counter_totals (sent, returned, succeeded, dead_lettered, removed, id, source) FROM stdin;
2	0	0	1	0	2	wh_perspective_events
9	1	1	9	0	1	wh_inbox
1	0	0	1	0	4	wh_outbox
\.

COPY public.queues_dead_letter_subscriptions (id, message_type, created_at) FROM stdin;
\.

COPY public.queues_pauses (id, source, kind, value, paused_by, paused_at, reason, until) FROM stdin;
\.

COPY public.queues_pending_rebuilds (perspective_name, stream_id) FROM stdin;
\.

COPY public.queues_perspective_subscriptions (id, perspective_name, event_type, created_at) FROM stdin;
1	totals	shop.OrderPlaced	2026-12-26 04:02:15.239926+00
\.

COPY public.queues_stream_blocks (dead_letter_id, queue, stream_id, "position") FROM stdin;
01a2b083-8a65-7513-9c87-60ca6fedc525	wh_perspective_events:totals	883b713e-6ecb-5e4e-9b00-3438d11d53bb	1
\.

COPY public.wh_arrivals (id, queue, stream_id, dead_letter_id) FROM stdin;
3	wh_inbox	2e6623ef-2bbe-5ca5-b04d-76e248121675	\N
\.

COPY public.wh_dead_letters (dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata, failure_reason, error_text, attempts_when_dlq, dead_lettered_at, dead_lettered_by, recovery_status, recovery_attempts, last_recovery_at, next_recovery_at, recovered_at, generation, retried_on_generations, operator_disposition, operator_notes, operator_actor, error_fingerprint, error_fingerprint_version, failure_detail, cause, error_line, delays_when_dlq, cycle, occurrence_count, first_dead_lettered_at, owner, muted_until, muted_until_generation, fingerprint_checked_at, envelope_raw, envelope_bytes, source_row, superseded_by, row_version, current_item_id, original_id, edited_version, recoveries_total, held_by_group, decided_at, given_up_at, origin, redelivered_at) FROM stdin;
01a2b083-8a65-7513-9c87-60ca6fedc525	wh_perspective_events	d7ef7e88-4b11-4705-acb8-4e2841e7a408	883b713e-6ecb-5e4e-9b00-3438d11d53bb	shop.OrderPlaced	\N	totals	{"event_id": "01a2b083-885e-7711-be21-de50d94feabf", "metadata": {"stream": "order-1"}, "event_data": {"order": 1}, "perspective_name": "totals"}	{"stream": "order-1"}	99	Terminal: Unknown currency\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/perspectives.py", line 106, in apply\n    call(projection.handler.function, message)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 13, in total\n    raise Terminal("Unknown currency")\nTerminal: Unknown currency	1	2026-12-26 04:02:20.391591+00	01a2b083-896d-7160-bafb-8b11984401e5	0	0	\N	\N	\N	unversioned	{}	0	\N	\N	bdf52784c9542b3c	3	\N	terminal	Terminal: Unknown currency	0	1	1	2026-12-26 04:02:20.391591+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "delays": 0, "status": 0, "suspect": false, "attempts": 0, "event_id": "01a2b083-885e-7711-be21-de50d94feabf", "position": 1, "priority": null, "releases": 0, "stream_id": "883b713e-6ecb-5e4e-9b00-3438d11d53bb", "claimed_at": null, "created_at": "2026-12-26T04:02:19.872863+00:00", "max_delays": null, "started_at": null, "instance_id": null, "lease_token": null, "lease_expiry": null, "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.872863+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "partition_number": null, "recovery_item_id": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
01a2b083-8c27-713f-8dec-0aef78f6f89d	file	ea765526-405f-5954-af5a-c2a01a355eeb	\N	crm.Sync	\N	\N	{"event_data": {"id": 7}}	{"headers": {}, "properties": {}}	99	TimeoutError: no answer	0	2026-12-26 04:02:20.840753+00	\N	0	0	\N	\N	\N		{}	0	\N	\N	75450cee307c81bd	3	\N	imported	TimeoutError: no answer	0	1	1	2026-12-26 04:02:20.840753+00	\N	\N	\N	\N	\\x7b226964223a20377d	9	\N	\N	1	\N	\N	\N	0	\N	\N	\N	{"label": "File", "digest": "a0c3a5b874069c9c1fb9c29ac0e688f4bd01be09c9a4dc01fb211abd1bacb744", "identity": "a93241a4c81860e039fdc2fd792fe7889c905c7c7db40cea0aab3c3eeabea02e:1", "imported_from": "failed.jsonl", "unrecoverable_reason": "It was imported from a file without naming a connector to recover it through."}	\N
01a2b083-8a9c-761f-82e7-c8ef91d7a6c1	wh_inbox	01a2b083-883b-723b-b367-421c40a30c0e	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 2}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.444833+00	01a2b083-896d-7160-bafb-8b11984401e5	2	0	\N	\N	\N	unversioned	{}	2	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "2", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.444833+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 2, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "7db5a0bd-4e8e-41e7-a6df-9e9d4c0ebd95", "received_at": "2026-12-26T04:02:19.842443+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.437168+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.843036+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	2	\N	\N	\N	0	\N	2026-12-26 04:02:21.278682+00	\N	\N	\N
01a2b083-8ab8-75db-aae3-af613fb57d87	wh_inbox	01a2b083-8844-77f6-874e-73605fa5f9db	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 3}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.472515+00	01a2b083-896d-7160-bafb-8b11984401e5	4	0	\N	\N	\N	unversioned	{}	3	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "3", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.472515+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 3, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "1cb4a8a8-80b7-417f-922c-69f8053f1f4f", "received_at": "2026-12-26T04:02:19.845765+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.465934+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.846128+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	2	\N	\N	\N	0	\N	2026-12-26 04:02:21.357756+00	2026-12-26 04:02:21.358359+00	\N	\N
01a2b083-8ad4-732c-a7e4-6c3d52832a33	wh_inbox	01a2b083-884c-74f1-8486-e8d3494155cc	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 4}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.500844+00	01a2b083-896d-7160-bafb-8b11984401e5	0	0	\N	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "4", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.500844+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 4, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "1cb4a8a8-80b7-417f-922c-69f8053f1f4f", "received_at": "2026-12-26T04:02:19.859471+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.465934+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.859978+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
01a2b083-8aea-7603-a1a1-486aa9927b8e	wh_inbox	01a2b083-8855-712e-a6d3-8db78433a76e	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 5}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.522592+00	01a2b083-896d-7160-bafb-8b11984401e5	0	0	\N	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "5", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.522592+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 5, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "0a9142a5-e093-41e4-a576-12458dd86418", "received_at": "2026-12-26T04:02:19.86195+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.508468+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.862292+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
01a2b083-8aff-7186-84e7-3dc3467d209f	wh_inbox	01a2b083-8857-7206-b966-d7fd0feb2841	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 6}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.543962+00	01a2b083-896d-7160-bafb-8b11984401e5	0	0	\N	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "6", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.543962+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 6, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "0c92f083-c048-44b9-9bbf-5623c58b4c53", "received_at": "2026-12-26T04:02:19.863493+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.536001+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.863847+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
01a2b083-8b0d-76c4-8887-35d9126ae5e5	wh_inbox	01a2b083-8858-74f3-8d14-1c2ccc1dd6cf	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 7}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.557499+00	01a2b083-896d-7160-bafb-8b11984401e5	0	0	\N	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "7", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.557499+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 7, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "0c92f083-c048-44b9-9bbf-5623c58b4c53", "received_at": "2026-12-26T04:02:19.86476+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.536001+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.865137+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
bc458508-c4b6-42bf-aca5-950ce24b19f8	wh_outbox	01a2b083-8b62-737e-9ed5-9ffee5bee2b6	\N	shop.ChargeCard	billing	\N	{"metadata": {}, "event_data": {"order": 10}}	{}	2	Connection refused	0	2026-12-26 04:02:20.675327+00	\N	0	0	\N	\N	\N	1	{}	0	\N	\N	e752529fbce8626d	3	\N	terminal	Connection refused	0	1	1	2026-12-26 04:02:20.675327+00	\N	\N	\N	2026-12-26 04:02:20.884059+00	\\x7b226f72646572223a31307d	12	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 1, "priority": null, "releases": 0, "stream_id": null, "created_at": "2026-12-26T04:02:20.656854+00:00", "max_delays": null, "started_at": null, "instance_id": null, "lease_token": null, "lease_expiry": null, "max_attempts": null, "processed_at": null, "published_at": null, "envelope_type": null, "scheduled_for": "2026-12-26T04:02:20.659587+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "partition_number": null, "recovery_item_id": null}	\N	1	\N	\N	\N	0	\N	\N	\N	\N	\N
01a2b083-8a49-7289-a2a1-191f7de46660	wh_inbox	18af450b-5ae2-44d2-9b7f-5ea43c6c0903	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 1, "is_valid": true}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.366328+00	01a2b083-896d-7160-bafb-8b11984401e5	3	0	2026-12-26 04:02:21.024888+00	\N	2026-12-26 04:02:21.143544+00	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "1", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.366328+00	\N	\N	\N	\N	\N	27	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 1, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "3127813d-6f71-45ac-ace3-b6a3e23f3cfc", "received_at": "2026-12-26T04:02:19.826061+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.173727+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.827928+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	4	\N	01a2b083-8831-76dc-afc8-26f1e82d1090	2	1	\N	\N	\N	\N	\N
01a2b083-8b1f-72aa-b4e6-ca15490dd444	wh_inbox	01a2b083-885a-733d-bfe3-527bb8b12863	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 8}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.57625+00	01a2b083-896d-7160-bafb-8b11984401e5	1	0	2026-12-26 04:02:21.434452+00	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "8", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.57625+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 8, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "0c92f083-c048-44b9-9bbf-5623c58b4c53", "received_at": "2026-12-26T04:02:19.866539+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.536001+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.866906+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	2	32417c4b-fa32-8644-c20f-000000000004	\N	\N	1	\N	\N	\N	\N	\N
01a2b083-8b34-74b0-8a64-43f4d1da3f78	wh_inbox	01a2b083-885b-74eb-b63e-16ea72c5bf23	\N	shop.ChargeCard	\N	\N	{"metadata": {}, "event_data": {"order": 9}}	{}	99	Terminal: Card declined\nTraceback (most recent call last):\n  File "/site-packages/queues/drainer/execute.py", line 148, in call_in_transaction\n    result = self.call_handler(delivery)\n  File "/site-packages/queues/drainer/execute.py", line 169, in call_handler\n    returned = context.run(call)\n  File "/site-packages/queues/core/calling.py", line 26, in call\n    result = function(argument)\n  File "/app/shop/handlers.py", line 9, in charge\n    raise Terminal("Card declined")\nTerminal: Card declined	1	2026-12-26 04:02:20.596877+00	01a2b083-896d-7160-bafb-8b11984401e5	1	0	2026-12-26 04:02:21.434452+00	\N	\N	unversioned	{}	0	\N	\N	37a5ed7b684362d4	3	{"subjects": [{"id": "9", "type": "order"}]}	terminal	Terminal: Card declined	0	1	1	2026-12-26 04:02:20.596877+00	\N	\N	\N	\N	\N	11	{"cycle": 1, "flags": null, "scope": null, "delays": 0, "status": 1, "suspect": false, "attempts": 0, "is_event": false, "position": 9, "priority": null, "releases": 0, "stream_id": null, "max_delays": null, "started_at": null, "instance_id": "01a2b083-896d-7160-bafb-8b11984401e5", "lease_token": "2a67d6a9-d093-4e4d-9717-fe7bbee499d8", "received_at": "2026-12-26T04:02:19.869277+00:00", "handler_name": "shop.handlers.charge", "lease_expiry": "2026-12-26T04:02:50.567529+00:00", "max_attempts": null, "processed_at": null, "scheduled_for": "2026-12-26T04:02:19.869608+00:00", "dead_letter_id": null, "failure_reason": 99, "only_generation": null, "chain_emitted_at": null, "partition_number": null, "recovery_item_id": null, "source_service_id": null, "source_commit_sequence": null}	\N	2	32417c4b-fa32-8644-c20f-000000000005	\N	\N	1	\N	\N	\N	\N	\N
\.

COPY public.wh_event_store (event_id, stream_id, aggregate_id, aggregate_type, event_type, event_data, metadata, scope, version, created_at, flags, commit_sequence, origin_service_id, origin_commit_sequence, envelope_raw, envelope_bytes) FROM stdin;
01a2b083-885e-7711-be21-de50d94feabf	883b713e-6ecb-5e4e-9b00-3438d11d53bb	\N	\N	shop.OrderPlaced	{"order": 1}	{"stream": "order-1"}	\N	1	2026-12-26 04:02:19.872863+00	\N	\N	\N	\N	\N	11
01a2b083-886e-7514-a4c2-a01425ab806e	883b713e-6ecb-5e4e-9b00-3438d11d53bb	\N	\N	shop.OrderPlaced	{"order": 1}	{"stream": "order-1"}	\N	2	2026-12-26 04:02:19.886919+00	\N	\N	\N	\N	\N	11
\.

COPY public.wh_inbox (stream_id, partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, message_id, message_type, event_data, metadata, scope, is_event, flags, status, failure_reason, handler_name, received_at, source_service_id, source_commit_sequence, chain_emitted_at) FROM stdin;
\N	\N	0	\N	\N	\N	2026-12-26 04:02:21.434452+00	\N	\N	8	0	0	f	2	\N	\N	1	\N	\N	01a2b083-8b1f-72aa-b4e6-ca15490dd444	32417c4b-fa32-8644-c20f-000000000004	\N	\N	11	01a2b083-885a-733d-bfe3-527bb8b12863	shop.ChargeCard	{"order": 8}	{}	\N	f	\N	1	99	shop.handlers.charge	2026-12-26 04:02:19.866539+00	\N	\N	\N
\N	\N	0	\N	\N	\N	2026-12-26 04:02:21.434452+00	\N	\N	9	0	0	f	2	\N	\N	1	\N	\N	01a2b083-8b34-74b0-8a64-43f4d1da3f78	32417c4b-fa32-8644-c20f-000000000005	\N	\N	11	01a2b083-885b-74eb-b63e-16ea72c5bf23	shop.ChargeCard	{"order": 9}	{}	\N	f	\N	1	99	shop.handlers.charge	2026-12-26 04:02:19.869277+00	\N	\N	\N
\N	\N	0	\N	\N	\N	2026-12-26 04:02:21.468407+00	\N	\N	10	0	0	f	1	\N	\N	\N	\N	\N	\N	\N	\N	\N	12	01a2b083-8e9b-7370-8fd2-2fb80a745965	shop.ChargeCard	{"order": 11}	{}	\N	f	\N	1	99	shop.handlers.charge	2026-12-26 04:02:21.467641+00	\N	\N	\N
2e6623ef-2bbe-5ca5-b04d-76e248121675	\N	0	\N	\N	\N	2026-12-26 04:02:21.470524+00	\N	\N	11	0	0	f	1	\N	\N	\N	\N	\N	\N	\N	\N	\N	12	01a2b083-8e9d-7788-a1ff-6ddf7ac7f039	shop.ChargeCard	{"order": 12}	{"stream": "order-12"}	\N	f	\N	1	99	shop.handlers.charge	2026-12-26 04:02:21.470147+00	\N	\N	\N
\.

COPY public.wh_message_deduplication (message_id, first_seen_at, observation_count) FROM stdin;
\.

COPY public.wh_outbox (stream_id, partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, message_id, message_type, event_data, metadata, scope, is_event, flags, status, failure_reason, destination, envelope_type, created_at, published_at) FROM stdin;
\N	\N	0	\N	\N	\N	2026-12-26 04:02:21.472518+00	\N	\N	2	0	0	f	1	\N	\N	\N	\N	\N	\N	\N	\N	\\x7b226f72646572223a31337d	12	01a2b083-8e9f-7659-9f81-9d70a7b4e364	shop.ChargeCard	{"order": 13}	{}	\N	f	\N	1	99	billing	\N	2026-12-26 04:02:21.471853+00	\N
\.

COPY public.wh_perspective_cursors (stream_id, perspective_name, last_event_id, version, status, processed_at, error, rewind_trigger_event_id, rewind_flagged_at, rewind_first_flagged_at, stream_lock_instance_id, stream_lock_expiry, stream_lock_reason) FROM stdin;
\.

COPY public.wh_perspective_events (partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, event_work_id, stream_id, perspective_name, event_id, status, failure_reason, created_at, claimed_at) FROM stdin;
\N	0	\N	\N	\N	2026-12-26 04:02:19.886919+00	\N	\N	2	0	0	f	1	\N	\N	\N	\N	\N	\N	\N	\N	\N	11	70fec41e-4752-41cb-a9bd-f98cc7ed62f6	883b713e-6ecb-5e4e-9b00-3438d11d53bb	totals	01a2b083-886e-7514-a4c2-a01425ab806e	0	99	2026-12-26 04:02:19.886919+00	\N
\.

COPY public.wh_service_instances (instance_id, service_name, host_name, process_id, started_at, last_heartbeat_at, metadata) FROM stdin;
01a2b083-896d-7160-bafb-8b11984401e5	queues	vm	22200	2026-12-26 04:02:20.619233+00	2026-12-26 04:02:21.186427+00	{"types": ["shop.ChargeCard"], "message": null, "draining": null, "ticked_at": "2026-12-26T04:02:21.186307+00:00", "generation": "unversioned", "perspectives": {"totals": ["shop.OrderPlaced"]}}
\.

COPY public.wh_streams (queue, stream_id, due_at, lane, lease_token, lease_expiry, instance_id, held_by, version) FROM stdin;
wh_perspective_events:totals	883b713e-6ecb-5e4e-9b00-3438d11d53bb	9000-01-01 00:00:00+00	\N	\N	\N	\N	01a2b083-8a65-7513-9c87-60ca6fedc525	1
\.

SELECT pg_catalog.setval('public.auth_group_id_seq', 4, true);

SELECT pg_catalog.setval('public.auth_group_permissions_id_seq', 62, true);

SELECT pg_catalog.setval('public.auth_permission_id_seq', 234, true);

SELECT pg_catalog.setval('public.auth_user_groups_id_seq', 1, true);

SELECT pg_catalog.setval('public.auth_user_id_seq', 1, true);

SELECT pg_catalog.setval('public.auth_user_user_permissions_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_alert_rules_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_alerts_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_generations_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_group_deltas_id_seq', 26, true);

SELECT pg_catalog.setval('public.deadletters_last_visits_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_legal_holds_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_notes_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_occurrences_id_seq', 12, true);

SELECT pg_catalog.setval('public.deadletters_operator_actions_id_seq', 8, true);

SELECT pg_catalog.setval('public.deadletters_policy_update_jobs_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_recovery_policies_id_seq', 18, true);

SELECT pg_catalog.setval('public.deadletters_saved_views_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_subject_deltas_id_seq', 21, true);

SELECT pg_catalog.setval('public.delivery_log_id_seq', 11, true);

SELECT pg_catalog.setval('public.django_admin_log_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_clockedschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_crontabschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_intervalschedule_id_seq', 7, true);

SELECT pg_catalog.setval('public.django_celery_beat_periodictask_id_seq', 14, true);

SELECT pg_catalog.setval('public.django_celery_beat_solarschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_content_type_id_seq', 60, true);

SELECT pg_catalog.setval('public.django_migrations_id_seq', 44, true);

SELECT pg_catalog.setval('public.queues_circuits_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_counter_deltas_id_seq', 41, true);

SELECT pg_catalog.setval('public.queues_counter_totals_id_seq', 4, true);

SELECT pg_catalog.setval('public.queues_dead_letter_subscriptions_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_pauses_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_perspective_subscriptions_id_seq', 1, true);

SELECT pg_catalog.setval('public.wh_arrivals_id_seq', 3, true);

SELECT pg_catalog.setval('public.wh_inbox_position_seq', 11, true);

SELECT pg_catalog.setval('public.wh_outbox_position_seq', 2, true);

SELECT pg_catalog.setval('public.wh_perspective_events_position_seq', 2, true);

ALTER TABLE ONLY public.auth_group
    ADD CONSTRAINT auth_group_name_key UNIQUE (name);

ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_group_id_permission_id_0cd325b0_uniq UNIQUE (group_id, permission_id);

ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_group
    ADD CONSTRAINT auth_group_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_content_type_id_codename_01ab375a_uniq UNIQUE (content_type_id, codename);

ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_user_id_group_id_94350c0c_uniq UNIQUE (user_id, group_id);

ALTER TABLE ONLY public.auth_user
    ADD CONSTRAINT auth_user_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_user_id_permission_id_14a6b632_uniq UNIQUE (user_id, permission_id);

ALTER TABLE ONLY public.auth_user
    ADD CONSTRAINT auth_user_username_key UNIQUE (username);

ALTER TABLE ONLY public.deadletters_alert_rules
    ADD CONSTRAINT deadletters_alert_rules_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_alerts
    ADD CONSTRAINT deadletters_alerts_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_alerts
    ADD CONSTRAINT deadletters_alerts_unique UNIQUE (rule_id, key);

ALTER TABLE ONLY public.deadletters_connector_states
    ADD CONSTRAINT deadletters_connector_states_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.deadletters_failure_groups
    ADD CONSTRAINT deadletters_failure_groups_pkey PRIMARY KEY (group_id);

ALTER TABLE ONLY public.deadletters_generations
    ADD CONSTRAINT deadletters_generations_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_generations
    ADD CONSTRAINT deadletters_generations_unique UNIQUE (service, build);

ALTER TABLE ONLY public.deadletters_group_aliases
    ADD CONSTRAINT deadletters_group_aliases_pkey PRIMARY KEY (alias);

ALTER TABLE ONLY public.deadletters_group_counts
    ADD CONSTRAINT deadletters_group_counts_pkey PRIMARY KEY (fingerprint, version, source_table, recovery_status, operator_disposition);

ALTER TABLE ONLY public.deadletters_group_deltas
    ADD CONSTRAINT deadletters_group_deltas_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_group_fingerprints
    ADD CONSTRAINT deadletters_group_fingerprints_pkey PRIMARY KEY (fingerprint, version);

ALTER TABLE ONLY public.deadletters_group_hours
    ADD CONSTRAINT deadletters_group_hours_pkey PRIMARY KEY (fingerprint, version, hour, generation);

ALTER TABLE ONLY public.deadletters_hourly_totals
    ADD CONSTRAINT deadletters_hourly_totals_pkey PRIMARY KEY (hour, generation);

ALTER TABLE ONLY public.deadletters_idempotency_keys
    ADD CONSTRAINT deadletters_idempotency_keys_pkey PRIMARY KEY (digest);

ALTER TABLE ONLY public.deadletters_last_visits
    ADD CONSTRAINT deadletters_last_visits_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_last_visits
    ADD CONSTRAINT deadletters_last_visits_unique UNIQUE (visitor_id, page);

ALTER TABLE ONLY public.deadletters_legal_holds
    ADD CONSTRAINT deadletters_legal_holds_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_minute_totals
    ADD CONSTRAINT deadletters_minute_totals_pkey PRIMARY KEY (minute, generation);

ALTER TABLE ONLY public.deadletters_notes
    ADD CONSTRAINT deadletters_notes_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_occurrences
    ADD CONSTRAINT deadletters_occurrences_numbered UNIQUE (dead_letter_id, number);

ALTER TABLE ONLY public.deadletters_occurrences
    ADD CONSTRAINT deadletters_occurrences_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_operator_actions
    ADD CONSTRAINT deadletters_operator_actions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_payload_versions
    ADD CONSTRAINT deadletters_payload_versions_pkey PRIMARY KEY (dead_letter_id, version);

ALTER TABLE ONLY public.deadletters_policy_update_jobs
    ADD CONSTRAINT deadletters_policy_update_jobs_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_recovery_items
    ADD CONSTRAINT deadletters_recovery_items_pkey PRIMARY KEY (item_id);

ALTER TABLE ONLY public.deadletters_recovery_items
    ADD CONSTRAINT deadletters_recovery_items_unique UNIQUE (dead_letter_id, run_id);

ALTER TABLE ONLY public.deadletters_recovery_policies
    ADD CONSTRAINT deadletters_recovery_policies_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_recovery_policies
    ADD CONSTRAINT deadletters_recovery_policies_unique UNIQUE NULLS NOT DISTINCT (cause, failure_reason);

ALTER TABLE ONLY public.deadletters_recovery_runs
    ADD CONSTRAINT deadletters_recovery_runs_pkey PRIMARY KEY (run_id);

ALTER TABLE ONLY public.deadletters_saved_views
    ADD CONSTRAINT deadletters_saved_views_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_saved_views
    ADD CONSTRAINT deadletters_saved_views_unique UNIQUE (owner_id, page, name);

ALTER TABLE ONLY public.deadletters_search_entries
    ADD CONSTRAINT deadletters_search_entries_pkey PRIMARY KEY (dead_letter_id);

ALTER TABLE ONLY public.deadletters_source_counts
    ADD CONSTRAINT deadletters_source_counts_pkey PRIMARY KEY (source_table, recovery_status, operator_disposition);

ALTER TABLE ONLY public.deadletters_subject_counts
    ADD CONSTRAINT deadletters_subject_counts_pkey PRIMARY KEY (subject_key, recovery_status);

ALTER TABLE ONLY public.deadletters_subject_deltas
    ADD CONSTRAINT deadletters_subject_deltas_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_subjects
    ADD CONSTRAINT deadletters_subjects_pkey PRIMARY KEY (dead_letter_id, "position");

ALTER TABLE ONLY public.delivery_log
    ADD CONSTRAINT delivery_log_pkey PRIMARY KEY (id, logged_at);

ALTER TABLE ONLY public.delivery_log_2026_12
    ADD CONSTRAINT delivery_log_2026_12_pkey PRIMARY KEY (id, logged_at);

ALTER TABLE ONLY public.delivery_log_2027_01
    ADD CONSTRAINT delivery_log_2027_01_pkey PRIMARY KEY (id, logged_at);

ALTER TABLE ONLY public.delivery_log_2027_02
    ADD CONSTRAINT delivery_log_2027_02_pkey PRIMARY KEY (id, logged_at);

ALTER TABLE ONLY public.delivery_log_2027_03
    ADD CONSTRAINT delivery_log_2027_03_pkey PRIMARY KEY (id, logged_at);

ALTER TABLE ONLY public.django_admin_log
    ADD CONSTRAINT django_admin_log_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_celery_beat_clockedschedule
    ADD CONSTRAINT django_celery_beat_clockedschedule_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_celery_beat_crontabschedule
    ADD CONSTRAINT django_celery_beat_crontabschedule_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_celery_beat_intervalschedule
    ADD CONSTRAINT django_celery_beat_intervalschedule_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_periodictask_name_key UNIQUE (name);

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_periodictask_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_celery_beat_periodictasks
    ADD CONSTRAINT django_celery_beat_periodictasks_pkey PRIMARY KEY (ident);

ALTER TABLE ONLY public.django_celery_beat_solarschedule
    ADD CONSTRAINT django_celery_beat_solar_event_latitude_longitude_ba64999a_uniq UNIQUE (event, latitude, longitude);

ALTER TABLE ONLY public.django_celery_beat_solarschedule
    ADD CONSTRAINT django_celery_beat_solarschedule_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_content_type
    ADD CONSTRAINT django_content_type_app_label_model_76bd3d3b_uniq UNIQUE (app_label, model);

ALTER TABLE ONLY public.django_content_type
    ADD CONSTRAINT django_content_type_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_migrations
    ADD CONSTRAINT django_migrations_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.django_session
    ADD CONSTRAINT django_session_pkey PRIMARY KEY (session_key);

ALTER TABLE ONLY public.queues_circuits
    ADD CONSTRAINT queues_circuits_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_circuits
    ADD CONSTRAINT queues_circuits_unique UNIQUE (name);

ALTER TABLE ONLY public.queues_counter_deltas
    ADD CONSTRAINT queues_counter_deltas_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_counter_totals
    ADD CONSTRAINT queues_counter_totals_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_counter_totals
    ADD CONSTRAINT queues_counter_totals_unique UNIQUE (source);

ALTER TABLE ONLY public.queues_dead_letter_subscriptions
    ADD CONSTRAINT queues_dead_letter_subscriptions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_dead_letter_subscriptions
    ADD CONSTRAINT queues_dead_letter_subscriptions_unique UNIQUE (message_type);

ALTER TABLE ONLY public.queues_pauses
    ADD CONSTRAINT queues_pauses_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_pauses
    ADD CONSTRAINT queues_pauses_unique UNIQUE (source, kind, value);

ALTER TABLE ONLY public.queues_pending_rebuilds
    ADD CONSTRAINT queues_pending_rebuilds_pkey PRIMARY KEY (perspective_name, stream_id);

ALTER TABLE ONLY public.queues_perspective_subscriptions
    ADD CONSTRAINT queues_perspective_subscriptions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_perspective_subscriptions
    ADD CONSTRAINT queues_perspective_subscriptions_unique UNIQUE (event_type, perspective_name);

ALTER TABLE ONLY public.queues_stream_blocks
    ADD CONSTRAINT queues_stream_blocks_pkey PRIMARY KEY (dead_letter_id);

ALTER TABLE ONLY public.wh_arrivals
    ADD CONSTRAINT wh_arrivals_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.wh_dead_letters
    ADD CONSTRAINT wh_dead_letters_pkey PRIMARY KEY (dead_letter_id);

ALTER TABLE ONLY public.wh_event_store
    ADD CONSTRAINT wh_event_store_aggregate_version UNIQUE (aggregate_id, version);

ALTER TABLE ONLY public.wh_event_store
    ADD CONSTRAINT wh_event_store_pkey PRIMARY KEY (event_id);

ALTER TABLE ONLY public.wh_event_store
    ADD CONSTRAINT wh_event_store_stream_version UNIQUE (stream_id, version);

ALTER TABLE ONLY public.wh_inbox
    ADD CONSTRAINT wh_inbox_pkey PRIMARY KEY (message_id);

ALTER TABLE ONLY public.wh_message_deduplication
    ADD CONSTRAINT wh_message_deduplication_pkey PRIMARY KEY (message_id);

ALTER TABLE ONLY public.wh_outbox
    ADD CONSTRAINT wh_outbox_pkey PRIMARY KEY (message_id);

ALTER TABLE ONLY public.wh_perspective_cursors
    ADD CONSTRAINT wh_perspective_cursors_pkey PRIMARY KEY (stream_id, perspective_name);

ALTER TABLE ONLY public.wh_perspective_events
    ADD CONSTRAINT wh_perspective_events_pkey PRIMARY KEY (event_work_id);

ALTER TABLE ONLY public.wh_perspective_events
    ADD CONSTRAINT wh_perspective_events_unique UNIQUE (stream_id, perspective_name, event_id);

ALTER TABLE ONLY public.wh_service_instances
    ADD CONSTRAINT wh_service_instances_pkey PRIMARY KEY (instance_id);

ALTER TABLE ONLY public.wh_streams
    ADD CONSTRAINT wh_streams_pkey PRIMARY KEY (queue, stream_id);

CREATE INDEX auth_group_name_a6ea08ec_like ON public.auth_group USING btree (name varchar_pattern_ops);

CREATE INDEX auth_group_permissions_group_id_b120cbf9 ON public.auth_group_permissions USING btree (group_id);

CREATE INDEX auth_group_permissions_permission_id_84c5c92e ON public.auth_group_permissions USING btree (permission_id);

CREATE INDEX auth_permission_content_type_id_2f476e4b ON public.auth_permission USING btree (content_type_id);

CREATE INDEX auth_user_groups_group_id_97559544 ON public.auth_user_groups USING btree (group_id);

CREATE INDEX auth_user_groups_user_id_6a12ed8b ON public.auth_user_groups USING btree (user_id);

CREATE INDEX auth_user_user_permissions_permission_id_1fbb5f2c ON public.auth_user_user_permissions USING btree (permission_id);

CREATE INDEX auth_user_user_permissions_user_id_a95ead1b ON public.auth_user_user_permissions USING btree (user_id);

CREATE INDEX auth_user_username_6821ab7c_like ON public.auth_user USING btree (username varchar_pattern_ops);

CREATE INDEX deadletters_aliases_group ON public.deadletters_group_aliases USING btree (group_id);

CREATE INDEX deadletters_audit_action ON public.deadletters_operator_actions USING btree ("left"(action, 200), at DESC, id DESC);

CREATE INDEX deadletters_audit_actor ON public.deadletters_operator_actions USING btree ("left"(actor, 200), at DESC, id DESC);

CREATE INDEX deadletters_audit_group ON public.deadletters_operator_actions USING btree (group_id, at) WHERE (group_id IS NOT NULL);

CREATE INDEX deadletters_audit_letter ON public.deadletters_operator_actions USING btree (dead_letter_id, at);

CREATE INDEX deadletters_audit_message ON public.deadletters_operator_actions USING btree (message_id, at) WHERE (message_id IS NOT NULL);

CREATE INDEX deadletters_audit_newest ON public.deadletters_operator_actions USING btree (at DESC, id DESC);

CREATE INDEX deadletters_audit_run ON public.deadletters_operator_actions USING btree (run_id, at) WHERE (run_id IS NOT NULL);

CREATE INDEX deadletters_connector_states_name_d927fb8e_like ON public.deadletters_connector_states USING btree (name varchar_pattern_ops);

CREATE INDEX deadletters_fingerprints_group ON public.deadletters_group_fingerprints USING btree (group_id);

CREATE INDEX deadletters_generations_newest ON public.deadletters_generations USING btree (first_seen_at DESC);

CREATE INDEX deadletters_group_hours_hour ON public.deadletters_group_hours USING btree (hour);

CREATE INDEX deadletters_groups_held ON public.deadletters_failure_groups USING btree (last_seen_at DESC) WHERE (operator_disposition = 2);

CREATE INDEX deadletters_groups_last_seen ON public.deadletters_failure_groups USING btree (last_seen_at DESC, group_id DESC);

CREATE INDEX deadletters_groups_most_open ON public.deadletters_failure_groups USING btree (open_letters DESC, group_id DESC);

CREATE INDEX deadletters_groups_unindexed ON public.deadletters_failure_groups USING btree (group_id) WHERE (search_text IS NULL);

CREATE INDEX deadletters_groups_untitled ON public.deadletters_failure_groups USING btree (group_id) WHERE (title = ''::text);

CREATE INDEX deadletters_idempotency_keys_digest_df93b7e6_like ON public.deadletters_idempotency_keys USING btree (digest varchar_pattern_ops);

CREATE INDEX deadletters_idempotency_oldest ON public.deadletters_idempotency_keys USING btree (created_at);

CREATE INDEX deadletters_items_next ON public.deadletters_recovery_items USING btree (run_id, is_canary DESC, "position") WHERE (state = 'waiting'::text);

CREATE INDEX deadletters_items_overdue ON public.deadletters_recovery_items USING btree (deadline_at) WHERE (state = 'sent'::text);

CREATE INDEX deadletters_items_state ON public.deadletters_recovery_items USING btree (run_id, state, "position");

CREATE INDEX deadletters_items_stream ON public.deadletters_recovery_items USING btree (run_id, stream_id, "position") WHERE ((state = 'waiting'::text) AND (stream_id IS NOT NULL));

CREATE INDEX deadletters_legal_holds_active ON public.deadletters_legal_holds USING btree (placed_at) WHERE (lifted_at IS NULL);

CREATE INDEX deadletters_notes_group ON public.deadletters_notes USING btree (group_id, written_at) WHERE (group_id IS NOT NULL);

CREATE INDEX deadletters_notes_letter ON public.deadletters_notes USING btree (dead_letter_id, written_at);

CREATE INDEX deadletters_notes_subject ON public.deadletters_notes USING btree (subject_key, written_at) WHERE (subject_key IS NOT NULL);

CREATE INDEX deadletters_occurrences_ended ON public.deadletters_occurrences USING btree (recovery_ended_at DESC) INCLUDE (outcome) WHERE (recovery_ended_at IS NOT NULL);

CREATE UNIQUE INDEX deadletters_recovery_items_one_in_flight ON public.deadletters_recovery_items USING btree (dead_letter_id) WHERE (state = 'sent'::text);

CREATE UNIQUE INDEX deadletters_recovery_runs_one_replay ON public.deadletters_recovery_runs USING btree (group_id, generation) WHERE (kind = 'replay'::text);

CREATE INDEX deadletters_runs_active ON public.deadletters_recovery_runs USING btree (starts_at, run_id) WHERE (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text]));

CREATE INDEX deadletters_runs_fingerprints ON public.deadletters_recovery_runs USING gin (fingerprints);

CREATE INDEX deadletters_runs_generation ON public.deadletters_recovery_runs USING btree (generation) WHERE (kind = 'replay'::text);

CREATE INDEX deadletters_runs_group ON public.deadletters_recovery_runs USING btree (group_id, created_at DESC);

CREATE INDEX deadletters_runs_newest ON public.deadletters_recovery_runs USING btree (created_at DESC, run_id DESC);

CREATE INDEX deadletters_runs_unfinished ON public.deadletters_recovery_runs USING btree (created_at DESC, run_id DESC) WHERE (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text, 'paused'::text]));

CREATE INDEX deadletters_saved_views_shared ON public.deadletters_saved_views USING btree (page, name) WHERE is_shared;

CREATE INDEX deadletters_search_pending ON public.deadletters_search_entries USING btree (dead_letter_id) WHERE (text IS NULL);

CREATE INDEX deadletters_search_trigrams ON public.deadletters_search_entries USING gin (text public.gin_trgm_ops) WHERE (text IS NOT NULL);

CREATE INDEX deadletters_subjects_key ON public.deadletters_subjects USING btree (subject_key, dead_letter_id);

CREATE INDEX deadletters_subjects_top ON public.deadletters_subject_counts USING btree (recovery_status, n DESC) WHERE (n > 0);

CREATE INDEX deadletters_subjects_top_type ON public.deadletters_subject_counts USING btree ("left"(type, 100), recovery_status, n DESC) WHERE (n > 0);

CREATE INDEX deadletters_subjects_unindexed ON public.deadletters_subject_counts USING btree (subject_key) WHERE (masked_id IS NULL);

CREATE INDEX delivery_log_message ON ONLY public.delivery_log USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2026_12_message_id_logged_at_idx ON public.delivery_log_2026_12 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_01_message_id_logged_at_idx ON public.delivery_log_2027_01 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_02_message_id_logged_at_idx ON public.delivery_log_2027_02 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_03_message_id_logged_at_idx ON public.delivery_log_2027_03 USING btree (message_id, logged_at);

CREATE INDEX django_admin_log_content_type_id_c4bce8eb ON public.django_admin_log USING btree (content_type_id);

CREATE INDEX django_admin_log_user_id_c564eba6 ON public.django_admin_log USING btree (user_id);

CREATE INDEX django_celery_beat_periodictask_clocked_id_47a69f82 ON public.django_celery_beat_periodictask USING btree (clocked_id);

CREATE INDEX django_celery_beat_periodictask_crontab_id_d3cba168 ON public.django_celery_beat_periodictask USING btree (crontab_id);

CREATE INDEX django_celery_beat_periodictask_interval_id_a8ca27da ON public.django_celery_beat_periodictask USING btree (interval_id);

CREATE INDEX django_celery_beat_periodictask_name_265a36b7_like ON public.django_celery_beat_periodictask USING btree (name varchar_pattern_ops);

CREATE INDEX django_celery_beat_periodictask_solar_id_a87ce72c ON public.django_celery_beat_periodictask USING btree (solar_id);

CREATE INDEX django_session_expire_date_a5c62663 ON public.django_session USING btree (expire_date);

CREATE INDEX django_session_session_key_c0390e0f_like ON public.django_session USING btree (session_key varchar_pattern_ops);

CREATE INDEX queues_stream_blocks_order ON public.queues_stream_blocks USING btree (queue, stream_id, "position");

CREATE INDEX wh_dead_letters_again_in_group ON public.wh_dead_letters USING btree (error_fingerprint, error_fingerprint_version, dead_lettered_at DESC, dead_letter_id DESC) WHERE ((occurrence_count > 1) AND (recovery_status = 0) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_again_newest ON public.wh_dead_letters USING btree (dead_lettered_at DESC, dead_letter_id DESC) WHERE ((occurrence_count > 1) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_by_group ON public.wh_dead_letters USING btree (error_fingerprint, error_fingerprint_version, dead_lettered_at DESC, dead_letter_id DESC) INCLUDE (recovery_status) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_by_original_id ON public.wh_dead_letters USING btree (original_id) WHERE (original_id IS NOT NULL);

CREATE INDEX wh_dead_letters_by_owner ON public.wh_dead_letters USING btree ("left"(owner, 200), dead_lettered_at DESC, dead_letter_id DESC) WHERE ((owner IS NOT NULL) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_by_reason ON public.wh_dead_letters USING btree (failure_reason, dead_lettered_at DESC, dead_letter_id DESC) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_by_status ON public.wh_dead_letters USING btree (recovery_status, dead_lettered_at DESC, dead_letter_id DESC) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_by_stream ON public.wh_dead_letters USING btree (stream_id, dead_lettered_at DESC) WHERE (stream_id IS NOT NULL);

CREATE INDEX wh_dead_letters_by_type ON public.wh_dead_letters USING btree ("left"(message_type, 200), dead_lettered_at DESC, dead_letter_id DESC) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_due ON public.wh_dead_letters USING btree (next_recovery_at, dead_letter_id) WHERE ((next_recovery_at IS NOT NULL) AND (recovery_status = 0) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_failed_again ON public.wh_dead_letters USING btree (source_table, dead_lettered_at DESC, dead_letter_id DESC) WHERE ((occurrence_count > 1) AND (recovery_status = 0) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_held_by_group ON public.wh_dead_letters USING btree (held_by_group, dead_letter_id) WHERE (held_by_group IS NOT NULL);

CREATE INDEX wh_dead_letters_newest ON public.wh_dead_letters USING btree (dead_lettered_at DESC, dead_letter_id DESC) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_no_handler ON public.wh_dead_letters USING btree ("left"(message_type, 200)) WHERE ((cause = 'no_handler'::text) AND (recovery_status = 0) AND (superseded_by IS NULL));

CREATE UNIQUE INDEX wh_dead_letters_one_current ON public.wh_dead_letters USING btree (source_id, source_table) WHERE (superseded_by IS NULL);

CREATE INDEX wh_dead_letters_open_by_reason ON public.wh_dead_letters USING btree (failure_reason, dead_lettered_at DESC, dead_letter_id DESC) WHERE ((recovery_status = 0) AND (superseded_by IS NULL));

CREATE INDEX wh_dead_letters_refingerprint ON public.wh_dead_letters USING btree (dead_letter_id) WHERE ((error_fingerprint_version = 1) AND (fingerprint_checked_at IS NULL));

CREATE INDEX wh_deduplication_age ON public.wh_message_deduplication USING btree (first_seen_at, message_id);

CREATE INDEX wh_inbox_due ON public.wh_inbox USING btree (scheduled_for, "position") WHERE ((cycle > 0) AND (processed_at IS NULL));

CREATE INDEX wh_inbox_free_due ON public.wh_inbox USING btree (message_type, scheduled_for, "position") WHERE ((processed_at IS NULL) AND (stream_id IS NULL));

CREATE INDEX wh_inbox_returned ON public.wh_inbox USING btree (dead_letter_id) WHERE ((dead_letter_id IS NOT NULL) AND (processed_at IS NULL));

CREATE INDEX wh_inbox_stream_order ON public.wh_inbox USING btree (stream_id, "position") WHERE ((processed_at IS NULL) AND (stream_id IS NOT NULL));

CREATE INDEX wh_instances_heartbeat ON public.wh_service_instances USING btree (last_heartbeat_at);

CREATE INDEX wh_outbox_due ON public.wh_outbox USING btree (scheduled_for, "position") WHERE ((cycle > 0) AND (processed_at IS NULL));

CREATE INDEX wh_outbox_free_due ON public.wh_outbox USING btree (COALESCE(destination, ''::character varying), scheduled_for, "position") WHERE ((processed_at IS NULL) AND (stream_id IS NULL));

CREATE INDEX wh_outbox_returned ON public.wh_outbox USING btree (dead_letter_id) WHERE ((dead_letter_id IS NOT NULL) AND (processed_at IS NULL));

CREATE INDEX wh_outbox_stream_order ON public.wh_outbox USING btree (stream_id, "position") WHERE ((processed_at IS NULL) AND (stream_id IS NOT NULL));

CREATE INDEX wh_perspective_events_due ON public.wh_perspective_events USING btree (scheduled_for, "position") WHERE ((cycle > 0) AND (processed_at IS NULL));

CREATE INDEX wh_perspective_events_returned ON public.wh_perspective_events USING btree (dead_letter_id) WHERE ((dead_letter_id IS NOT NULL) AND (processed_at IS NULL));

CREATE INDEX wh_perspective_stream_order ON public.wh_perspective_events USING btree (perspective_name, stream_id, "position") WHERE (processed_at IS NULL);

CREATE INDEX wh_streams_due ON public.wh_streams USING btree (queue, lane, due_at) WHERE (version > 0);

CREATE INDEX wh_streams_held ON public.wh_streams USING btree (queue, stream_id) WHERE (held_by IS NOT NULL);

ALTER INDEX public.delivery_log_message ATTACH PARTITION public.delivery_log_2026_12_message_id_logged_at_idx;

ALTER INDEX public.delivery_log_pkey ATTACH PARTITION public.delivery_log_2026_12_pkey;

ALTER INDEX public.delivery_log_message ATTACH PARTITION public.delivery_log_2027_01_message_id_logged_at_idx;

ALTER INDEX public.delivery_log_pkey ATTACH PARTITION public.delivery_log_2027_01_pkey;

ALTER INDEX public.delivery_log_message ATTACH PARTITION public.delivery_log_2027_02_message_id_logged_at_idx;

ALTER INDEX public.delivery_log_pkey ATTACH PARTITION public.delivery_log_2027_02_pkey;

ALTER INDEX public.delivery_log_message ATTACH PARTITION public.delivery_log_2027_03_message_id_logged_at_idx;

ALTER INDEX public.delivery_log_pkey ATTACH PARTITION public.delivery_log_2027_03_pkey;

CREATE STATISTICS public.wh_dead_letters_owner_prefix ON "left"(owner, 200) FROM public.wh_dead_letters;

CREATE STATISTICS public.wh_dead_letters_type_prefix ON "left"(message_type, 200) FROM public.wh_dead_letters;

CREATE TRIGGER deadletters_add_search_entries AFTER INSERT ON public.wh_dead_letters REFERENCING NEW TABLE AS new_letters FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_add_search_entries();

CREATE TRIGGER deadletters_audit_append_only BEFORE DELETE OR UPDATE ON public.deadletters_operator_actions FOR EACH ROW EXECUTE FUNCTION public.deadletters_audit_append_only();

CREATE TRIGGER deadletters_audit_no_truncate AFTER TRUNCATE ON public.deadletters_operator_actions FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_audit_append_only();

CREATE TRIGGER deadletters_count_deleted AFTER DELETE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_deleted();

CREATE TRIGGER deadletters_count_inserted AFTER INSERT ON public.wh_dead_letters REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT WHEN ((current_setting('deadletters.counted'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.deadletters_count_inserted();

CREATE TRIGGER deadletters_count_updated AFTER UPDATE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_updated();

CREATE TRIGGER deadletters_delete_search_entries AFTER DELETE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_letters FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_delete_search_entries();

CREATE TRIGGER deadletters_reset_group_search BEFORE UPDATE OF title, pattern, location, message_type, ticket ON public.deadletters_failure_groups FOR EACH ROW EXECUTE FUNCTION public.deadletters_reset_group_search();

CREATE TRIGGER deadletters_reset_search_entry AFTER UPDATE OF error_text, message_type ON public.wh_dead_letters FOR EACH ROW WHEN ((((old.error_text IS DISTINCT FROM new.error_text) OR (old.error_line IS DISTINCT FROM new.error_line)) OR (old.message_type IS DISTINCT FROM new.message_type))) EXECUTE FUNCTION public.deadletters_reset_search_entry();

CREATE TRIGGER deadletters_set_fingerprint BEFORE INSERT OR UPDATE ON public.wh_dead_letters FOR EACH ROW WHEN (((new.error_fingerprint IS NULL) OR (new.error_fingerprint_version IS NULL))) EXECUTE FUNCTION public.deadletters_set_fingerprint();

CREATE TRIGGER deadletters_set_given_up_at BEFORE UPDATE OF recovery_status ON public.wh_dead_letters FOR EACH ROW WHEN (((new.recovery_status = 4) AND (old.recovery_status <> 4))) EXECUTE FUNCTION public.deadletters_set_given_up_at();

CREATE TRIGGER deadletters_subjects_deleted AFTER DELETE ON public.deadletters_subjects REFERENCING OLD TABLE AS changed_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_subjects();

CREATE TRIGGER deadletters_subjects_inserted AFTER INSERT ON public.deadletters_subjects REFERENCING NEW TABLE AS changed_rows FOR EACH STATEMENT WHEN ((current_setting('deadletters.counted'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.deadletters_count_subjects();

CREATE TRIGGER queues_after_delete_wh_inbox AFTER DELETE ON public.wh_inbox REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_inbox();

CREATE TRIGGER queues_after_delete_wh_outbox AFTER DELETE ON public.wh_outbox REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_outbox();

CREATE TRIGGER queues_after_delete_wh_perspective_events AFTER DELETE ON public.wh_perspective_events REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_perspective_events();

CREATE TRIGGER queues_after_insert_wh_inbox AFTER INSERT ON public.wh_inbox REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_inbox();

CREATE TRIGGER queues_after_insert_wh_outbox AFTER INSERT ON public.wh_outbox REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_outbox();

CREATE TRIGGER queues_after_insert_wh_perspective_events AFTER INSERT ON public.wh_perspective_events REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_perspective_events();

CREATE TRIGGER queues_after_reschedule_wh_inbox AFTER UPDATE OF scheduled_for ON public.wh_inbox FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_inbox();

CREATE TRIGGER queues_after_reschedule_wh_outbox AFTER UPDATE OF scheduled_for ON public.wh_outbox FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_outbox();

CREATE TRIGGER queues_after_reschedule_wh_perspective_events AFTER UPDATE OF scheduled_for ON public.wh_perspective_events FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_perspective_events();

CREATE TRIGGER queues_before_truncate_wh_inbox BEFORE TRUNCATE ON public.wh_inbox FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

CREATE TRIGGER queues_before_truncate_wh_outbox BEFORE TRUNCATE ON public.wh_outbox FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

CREATE TRIGGER queues_before_truncate_wh_perspective_events BEFORE TRUNCATE ON public.wh_perspective_events FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

CREATE TRIGGER queues_clear_stream_lane BEFORE UPDATE OF version, held_by ON public.wh_streams FOR EACH ROW WHEN ((new.lease_token IS NULL)) EXECUTE FUNCTION public.queues_clear_stream_lane();

CREATE TRIGGER queues_default_due_time_wh_inbox BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_inbox FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_inbox();

CREATE TRIGGER queues_default_due_time_wh_outbox BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_outbox FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_outbox();

CREATE TRIGGER queues_default_due_time_wh_perspective_events BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_perspective_events FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_perspective_events();

CREATE TRIGGER queues_enqueue_perspective_events AFTER INSERT ON public.wh_event_store REFERENCING NEW TABLE AS appended FOR EACH STATEMENT WHEN ((current_setting('queues.loading'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.queues_enqueue_perspective_events();

ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissio_permission_id_84c5c92e_fk_auth_perm FOREIGN KEY (permission_id) REFERENCES public.auth_permission(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_group_id_b120cbf9_fk_auth_group_id FOREIGN KEY (group_id) REFERENCES public.auth_group(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_content_type_id_2f476e4b_fk_django_co FOREIGN KEY (content_type_id) REFERENCES public.django_content_type(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_group_id_97559544_fk_auth_group_id FOREIGN KEY (group_id) REFERENCES public.auth_group(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_user_id_6a12ed8b_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permi_permission_id_1fbb5f2c_fk_auth_perm FOREIGN KEY (permission_id) REFERENCES public.auth_permission(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_user_id_a95ead1b_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_alerts
    ADD CONSTRAINT deadletters_alerts_rule_id_097873fe_fk_deadlette FOREIGN KEY (rule_id) REFERENCES public.deadletters_alert_rules(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_group_aliases
    ADD CONSTRAINT deadletters_group_al_group_id_d6d5aaa5_fk_deadlette FOREIGN KEY (group_id) REFERENCES public.deadletters_failure_groups(group_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_group_fingerprints
    ADD CONSTRAINT deadletters_group_fi_group_id_0d830084_fk_deadlette FOREIGN KEY (group_id) REFERENCES public.deadletters_failure_groups(group_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_notes
    ADD CONSTRAINT deadletters_notes_dead_letter_id_e377c6b0_fk_wh_dead_l FOREIGN KEY (dead_letter_id) REFERENCES public.wh_dead_letters(dead_letter_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_notes
    ADD CONSTRAINT deadletters_notes_group_id_929e71d8_fk_deadlette FOREIGN KEY (group_id) REFERENCES public.deadletters_failure_groups(group_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_payload_versions
    ADD CONSTRAINT deadletters_payload__dead_letter_id_868573fe_fk_wh_dead_l FOREIGN KEY (dead_letter_id) REFERENCES public.wh_dead_letters(dead_letter_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_recovery_items
    ADD CONSTRAINT deadletters_recovery_run_id_f6e7ffc5_fk_deadlette FOREIGN KEY (run_id) REFERENCES public.deadletters_recovery_runs(run_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_admin_log
    ADD CONSTRAINT django_admin_log_content_type_id_c4bce8eb_fk_django_co FOREIGN KEY (content_type_id) REFERENCES public.django_content_type(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_admin_log
    ADD CONSTRAINT django_admin_log_user_id_c564eba6_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_p_clocked_id_47a69f82_fk_django_ce FOREIGN KEY (clocked_id) REFERENCES public.django_celery_beat_clockedschedule(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_p_crontab_id_d3cba168_fk_django_ce FOREIGN KEY (crontab_id) REFERENCES public.django_celery_beat_crontabschedule(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_p_interval_id_a8ca27da_fk_django_ce FOREIGN KEY (interval_id) REFERENCES public.django_celery_beat_intervalschedule(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.django_celery_beat_periodictask
    ADD CONSTRAINT django_celery_beat_p_solar_id_a87ce72c_fk_django_ce FOREIGN KEY (solar_id) REFERENCES public.django_celery_beat_solarschedule(id) DEFERRABLE INITIALLY DEFERRED;

