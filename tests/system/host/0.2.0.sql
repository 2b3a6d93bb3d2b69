-- A project with django-celery-beat and knox, migrated and used with version 0.2.0. Written by `pg_dump --no-owner`.
-- Never edit it.
--
-- The remote source "billing" has an automatic policy with one recovery. Each letter's task ID says what became of it.
-- The user "ann" has prepared a run for the letters "redelivered", "chord" and "free-text".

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

CREATE FUNCTION public.deadletters_accept_logged_errors(p_items uuid[], p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_items uuid[];
    v_letters uuid[];
BEGIN
    WITH accepted AS (
        UPDATE deadletters_recovery_items i SET state = 'redelivered', reason = 'logged_error'
         WHERE i.item_id = ANY (p_items) AND (i.state IN ('failed_again', 'failed_differently')) IS TRUE
           AND (SELECT r.plan @> '{"accept_logged_errors": true}' FROM deadletters_recovery_runs r WHERE r.run_id = i.run_id)
        RETURNING i.item_id, i.dead_letter_id
    )
    SELECT array_agg(item_id), array_agg(dead_letter_id) INTO v_items, v_letters FROM accepted;
    UPDATE deadletters_occurrences o SET outcome = 'redelivered'
     WHERE o.dead_letter_id = ANY (v_letters) AND o.recovery_item_id = ANY (v_items) AND o.recovery_ended_at = p_now;
    UPDATE wh_dead_letters l SET recovery_status = 5, redelivered_at = p_now
     WHERE l.dead_letter_id = ANY (v_letters)
       AND (l.current_item_id = ANY (v_items) AND l.recovery_status = 2) IS TRUE;
END $$;

COMMENT ON FUNCTION public.deadletters_accept_logged_errors(p_items uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 88a87b3f50c46aec 15:39b53c50c19f2dfc';

CREATE FUNCTION public.deadletters_add_search_entries() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_search_entries AS e (dead_letter_id) SELECT dead_letter_id FROM new_letters
        ON CONFLICT (dead_letter_id) DO UPDATE
       SET rules_version = DEFAULT, reset_at = clock_timestamp(), error_line = NULL, text = NULL, payload = NULL,
           hidden_reason = DEFAULT, attributes = NULL, is_incomplete = DEFAULT,
           subjects_version = CASE e.subjects_version WHEN '' THEN '' ELSE '0' END;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_add_search_entries() IS 'Installed by migrate for the app deadletters: 290db74332870d33 15:6c501224ea8d74a8';

CREATE FUNCTION public.deadletters_apply_policies(p_letters uuid[], p_now timestamp with time zone, p_reschedule boolean DEFAULT false) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_changes jsonb;
    v_changed uuid[];
    v_blocks jsonb;
BEGIN
    SELECT jsonb_agg(d), array_agg(d.dead_letter_id) INTO v_changes, v_changed
      FROM deadletters_decide(p_letters, p_now, p_reschedule) d WHERE d.is_changed;
    IF v_changes IS NULL THEN
        RETURN;
    END IF;
    WITH changed AS (
        UPDATE wh_dead_letters l
           SET recovery_status = d.recovery_status, operator_disposition = d.operator_disposition,
               held_by_group = d.held_by_group, next_recovery_at = d.next_recovery_at,
               -- A new time alone does not make a page or a run's selection stale.
               row_version = l.row_version + ((l.recovery_status, l.operator_disposition, l.held_by_group)
                   IS DISTINCT FROM (d.recovery_status, d.operator_disposition, d.held_by_group))::integer
          FROM jsonb_to_recordset(v_changes) AS d(
               dead_letter_id uuid, decision text, recovery_status integer, operator_disposition integer,
               held_by_group uuid, next_recovery_at timestamptz)
         WHERE l.dead_letter_id = ANY (v_changed) AND l.dead_letter_id = d.dead_letter_id
        RETURNING d.decision, concat_ws(':', l.source_table, l.perspective_name) AS queue, l.stream_id,
                  l.dead_letter_id AS held_by
    )
    SELECT jsonb_agg(c) INTO v_blocks FROM changed c WHERE c.decision = 'given_up' AND c.stream_id IS NOT NULL;
    IF v_blocks IS NOT NULL THEN
        PERFORM queues_unblock_streams(v_blocks, p_now);
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_apply_policies(p_letters uuid[], p_now timestamp with time zone, p_reschedule boolean) IS 'Installed by migrate for the app deadletters: f5e60e502f4c1347 15:39272270a9cfe069';

CREATE FUNCTION public.deadletters_archive_letters(p_dead_letters uuid[], p_version integer) RETURNS TABLE(dead_letter_id uuid, line text)
    LANGUAGE sql STABLE
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT l.dead_letter_id, jsonb_build_object(
           'version', p_version,
           'archived_at', statement_timestamp(),
           'wh_dead_letters', jsonb_build_array(to_jsonb(l)),
           'deadletters_occurrences', ARRAY(
               SELECT to_jsonb(o) FROM deadletters_occurrences o WHERE o.dead_letter_id = l.dead_letter_id),
           'deadletters_payload_versions', ARRAY(
               SELECT to_jsonb(v) FROM deadletters_payload_versions v WHERE v.dead_letter_id = l.dead_letter_id),
           'deadletters_recovery_tokens', ARRAY(
               SELECT to_jsonb(t) - 'secret' FROM deadletters_recovery_tokens t WHERE t.dead_letter_id = l.dead_letter_id),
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

COMMENT ON FUNCTION public.deadletters_archive_letters(p_dead_letters uuid[], p_version integer) IS 'Installed by migrate for the app deadletters: 1efb22605c724f5f 15:45dfb902724e611a';

CREATE FUNCTION public.deadletters_audit_append_only() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF TG_OP = 'TRUNCATE' AND NOT EXISTS (
        SELECT FROM deadletters_recovery_policies  -- `migrate` creates default policies
        UNION ALL SELECT FROM deadletters_failure_groups
        UNION ALL SELECT FROM wh_dead_letters
    ) THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION '% is append-only', TG_TABLE_NAME USING ERRCODE = 'insufficient_privilege';
END $$;

COMMENT ON FUNCTION public.deadletters_audit_append_only() IS 'Installed by migrate for the app deadletters: 2cd0db97ba62a515 15:d41358dc8b0ba5ef';

CREATE FUNCTION public.deadletters_audit_erase_only() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF NEW.id <> OLD.id
        OR NOT deadletters_is_erasure(OLD.reason, NEW.reason)
        OR NOT deadletters_is_erasure(OLD.before::text, NEW.before::text)
        OR NOT deadletters_is_erasure(OLD.after::text, NEW.after::text)
    THEN
        RAISE EXCEPTION '% is append-only, except for erasure', TG_TABLE_NAME USING ERRCODE = 'insufficient_privilege';
    END IF;
    NEW.erased_at := CASE WHEN (NEW.reason, NEW.before, NEW.after) IS DISTINCT FROM (OLD.reason, OLD.before, OLD.after)
                          THEN now() ELSE OLD.erased_at END;
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.deadletters_audit_erase_only() IS 'Installed by migrate for the app deadletters: 00ac7f6dd0e08980 15:1e7afd22e17b6e8e';

CREATE FUNCTION public.deadletters_block_streams_wh_inbox(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_block_streams(jsonb_agg(jsonb_build_object(
                'queue', 'wh_inbox', 'stream_id', w.stream_id, 'position', w.position, 'held_by', m.dead_letter_id)),
            p_lease_token)
       FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid)
      CROSS JOIN LATERAL (SELECT * FROM wh_inbox w WHERE w.message_id = m.source_id LIMIT 1) w
      CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
      WHERE m.source_id = ANY (p_blocking) AND w.dead_letter_id IS NULL
        AND l.recovery_status <> 4;
END $$;

COMMENT ON FUNCTION public.deadletters_block_streams_wh_inbox(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) IS 'Installed by migrate for the app deadletters: 9ddfd878c19bf2c7 15:d5a69f34b51076fb';

CREATE FUNCTION public.deadletters_block_streams_wh_outbox(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_block_streams(jsonb_agg(jsonb_build_object(
                'queue', 'wh_outbox', 'stream_id', w.stream_id, 'position', w.position, 'held_by', m.dead_letter_id)),
            p_lease_token)
       FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid)
      CROSS JOIN LATERAL (SELECT * FROM wh_outbox w WHERE w.message_id = m.source_id LIMIT 1) w
      CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
      WHERE m.source_id = ANY (p_blocking) AND w.dead_letter_id IS NULL
        AND l.recovery_status <> 4;
END $$;

COMMENT ON FUNCTION public.deadletters_block_streams_wh_outbox(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) IS 'Installed by migrate for the app deadletters: a66119c2f2e706a7 15:a77f60f06d2b2f5a';

CREATE FUNCTION public.deadletters_block_streams_wh_perspective_events(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_block_streams(jsonb_agg(jsonb_build_object(
                'queue', 'wh_perspective_events:' || w.perspective_name, 'stream_id', w.stream_id, 'position', w.position, 'held_by', m.dead_letter_id)),
            p_lease_token)
       FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid)
      CROSS JOIN LATERAL (SELECT * FROM wh_perspective_events w WHERE w.event_work_id = m.source_id LIMIT 1) w
      CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
      WHERE m.source_id = ANY (p_blocking) AND w.dead_letter_id IS NULL
        AND l.recovery_status <> 4;
END $$;

COMMENT ON FUNCTION public.deadletters_block_streams_wh_perspective_events(p_moves jsonb, p_blocking uuid[], p_lease_token uuid) IS 'Installed by migrate for the app deadletters: 407d31fe0737dbe2 15:46d4e80f091784d6';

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
    source_reason text,
    duplicate_of uuid,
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
      FROM public.wh_streams s
      LEFT JOIN public.wh_dead_letters blocker ON blocker.dead_letter_id = s.held_by
     WHERE s.queue = concat_ws(':', p_letter.source_table, p_letter.perspective_name)
       AND s.stream_id = p_letter.stream_id AND s.held_by <> p_letter.dead_letter_id
       AND blocker.recovery_status IS DISTINCT FROM 1
       AND (public.deadletters_stream_position(p_letter) < public.deadletters_stream_position(blocker)) IS NOT TRUE
$$;

COMMENT ON FUNCTION public.deadletters_blocking_letter(p_letter public.wh_dead_letters) IS 'Installed by migrate for the app deadletters: 6634a619120e645f 15:4c05bb33fd6f6c88';

CREATE FUNCTION public.deadletters_build_concerns_source(p_group uuid, p_build text, p_source text) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
                    WHERE f.group_id = p_group AND c.source_table <> p_source AND c.n > 0) THEN
        RETURN true;
    END IF;
    RETURN (
        WITH letters AS (
            SELECT l.dead_letter_id, l.source_table, l.origin IS NULL AS is_native
              FROM deadletters_group_fingerprints f
              JOIN wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
             WHERE f.group_id = p_group LIMIT 10000
        ), builds AS MATERIALIZED (
            SELECT DISTINCT l.source_table, l.is_native,
                   unnest(ARRAY(SELECT o.generation FROM deadletters_occurrences o
                                 WHERE o.dead_letter_id = l.dead_letter_id)) AS build
              FROM letters l
        )
        SELECT (SELECT count(*) FROM letters) = 10000
               OR bool_or(b.source_table = p_source OR b.is_native AND deadletters_follows_project(p_source)) IS NOT FALSE
          FROM builds b WHERE NOT deadletters_includes_fix(b.source_table, b.build, p_build));
END $$;

COMMENT ON FUNCTION public.deadletters_build_concerns_source(p_group uuid, p_build text, p_source text) IS 'Installed by migrate for the app deadletters: f347e036ce0dfd0e 15:f62abc64452ca808';

CREATE FUNCTION public.deadletters_build_retry_fixed_groups(p_build text, p_source text, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT g.group_id
      FROM deadletters_failure_groups g
     WHERE g.state = 'fixed' AND g.fixed_in_generation = p_build
       AND NOT EXISTS (SELECT FROM deadletters_recovery_runs r
                        WHERE (r.group_id = g.group_id OR r.run_id = ANY (g.inherited_runs))
                          AND r.generation = p_build AND r.kind = 'replay'
                          AND (r.generation_source = p_source
                               OR r.generation_source = '' AND (p_source = ANY (r.sources)) IS NOT FALSE
                                  AND NOT EXISTS (SELECT FROM deadletters_remote_sources s WHERE s.name = p_source)))
       AND EXISTS (SELECT FROM deadletters_build_retry_letters(g.group_id, p_build, p_source, p_now))
     ORDER BY g.group_id
     LIMIT p_limit
$$;

COMMENT ON FUNCTION public.deadletters_build_retry_fixed_groups(p_build text, p_source text, p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 52e6efa24e77cfc3 15:4e1c668781c51acc';

CREATE FUNCTION public.deadletters_build_retry_groups(p_build text, p_after uuid, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(group_id uuid, is_due boolean)
    LANGUAGE sql STABLE
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT g.group_id,
           NOT EXISTS (SELECT FROM deadletters_recovery_runs r
                        WHERE r.group_id = g.group_id AND r.generation = p_build AND r.kind = 'replay' AND r.generation_source = '')
           AND EXISTS (SELECT FROM deadletters_build_retry_letters(g.group_id, p_build, '', p_now))
      FROM (SELECT group_id FROM deadletters_failure_groups WHERE group_id > p_after ORDER BY group_id LIMIT p_limit) g
     ORDER BY g.group_id
$$;

COMMENT ON FUNCTION public.deadletters_build_retry_groups(p_build text, p_after uuid, p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b4cd0b12f4e64ff2 15:451d339b30944329';

CREATE FUNCTION public.deadletters_build_retry_letters(p_group uuid, p_build text, p_source text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    AS $$
    SELECT l.dead_letter_id
      FROM public.deadletters_failure_groups g
      JOIN public.deadletters_group_fingerprints f ON f.group_id = g.group_id
      JOIN public.wh_dead_letters l ON l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
     CROSS JOIN LATERAL (
           SELECT g.state = 'fixed' AND (l.source_table = ANY (g.fixed_sources)) IS NOT FALSE AS applies) fix
     WHERE g.group_id = p_group AND fix.applies = (g.state = 'fixed' AND g.fixed_in_generation = p_build)
       AND l.recovery_status + 0 IN (0, 2)
       AND (SELECT r.restriction FROM public.deadletters_get_restriction(l.dead_letter_id, p_now) r) IS NULL
       AND NOT l.retried_on_generations @> ARRAY[p_build]
       AND NOT EXISTS (SELECT FROM public.deadletters_occurrences e
                        WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_build)
       AND (fix.applies OR EXISTS (SELECT FROM public.deadletters_evaluate_policy(
               l.dead_letter_id, l.source_table, l.message_type, l.cause, l.failure_reason, 0, NULL) p WHERE p.is_automatic))
       AND EXISTS (
           SELECT FROM public.deadletters_generations b
            WHERE b.build = p_build AND b.source = p_source AND p_source IN ('', l.source_table)
              AND CASE
                  WHEN l.origin IS NOT NULL THEN fix.applies AND l.destination IS NOT NULL
                      AND (p_source <> '' OR public.deadletters_follows_project(l.source_table) AND NOT EXISTS (
                           SELECT FROM public.deadletters_recovery_runs r
                            WHERE (r.group_id = p_group OR r.run_id = ANY (g.inherited_runs))
                              AND r.generation = p_build AND r.kind = 'replay' AND r.generation_source = l.source_table))
                  WHEN l.source_table = 'wh_perspective_events' THEN b.perspectives @> ARRAY[l.perspective_name]
                  WHEN l.source_table = 'wh_outbox' THEN
                      NOT EXISTS (SELECT FROM public.deadletters_generations o WHERE o.build = l.generation AND o.source = '')
                      OR EXISTS (SELECT FROM public.deadletters_generations o
                                  WHERE o.build = l.generation AND o.service = b.service AND o.source = '')
                  ELSE b.types @> ARRAY[l.message_type] END)
$$;

COMMENT ON FUNCTION public.deadletters_build_retry_letters(p_group uuid, p_build text, p_source text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 767ec20f36a1a967 15:4719d45346a4f849';

CREATE FUNCTION public.deadletters_cause_fingerprint(p_cause text, p_reason integer) RETURNS character varying
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT left(encode(sha256(convert_to(
               'cause:' || coalesce(p_cause, '') || ':' || coalesce(p_reason, 99), 'UTF8')), 'hex'), 16)
$$;

COMMENT ON FUNCTION public.deadletters_cause_fingerprint(p_cause text, p_reason integer) IS 'Installed by migrate for the app deadletters: f5b5fe6f9e2db96b 15:164828f81e514e1f';

CREATE FUNCTION public.deadletters_check_requests(p_requests jsonb, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS TABLE(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid, source text, rejection text)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_requested uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_requests) AS r(dead_letter_id uuid));
BEGIN
    RETURN QUERY
    SELECT r.dead_letter_id, r.item_id, coalesce(edit.message_id, l.source_id) AS message_id,
           CASE WHEN edit.message_id IS NULL THEN l.original_id ELSE edit.original_id END AS original_id,
           CASE WHEN l.origin IS NOT NULL THEN 'connector'
                WHEN l.source_table = 'broker' THEN 'wh_inbox' ELSE l.source_table::text END AS source,
           CASE
           WHEN l.dead_letter_id IS NULL THEN 'gone'
           WHEN letter_check.rejection IS NOT NULL THEN letter_check.rejection
           WHEN l.origin IS NOT NULL THEN CASE WHEN coalesce(l.destination, r.destination, '') = '' THEN 'no_destination' END
           WHEN l.source_table NOT IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
               THEN 'unsupported'
           WHEN r.item_id IS NOT NULL AND l.stream_id IS NOT NULL AND EXISTS (
                SELECT FROM deadletters_blocking_letter(l.letter) AS blocker WHERE blocker <> ALL (v_requested))
               THEN 'stream_blocked'
           WHEN edit.message_id <> l.source_id AND EXISTS (
                SELECT FROM wh_dead_letters o
                 WHERE o.source_id = edit.message_id AND o.source_table = l.source_table)
               THEN 'conflict'
           END AS rejection
      FROM jsonb_to_recordset(p_requests) AS r(
           dead_letter_id uuid, item_id uuid, cycle integer, row_version integer, include_held boolean,
           destination text, confirmed_at timestamptz)
      LEFT JOIN LATERAL (
           -- Copying the whole row is slow, and only letters with a stream need it.
           SELECT d.*, CASE WHEN d.stream_id IS NOT NULL THEN d END AS letter
             FROM wh_dead_letters d WHERE d.dead_letter_id = r.dead_letter_id LIMIT 1) l ON true
      LEFT JOIN LATERAL deadletters_get_rejection(
           r.dead_letter_id, r.cycle, r.row_version, r.include_held, r.confirmed_at, p_kind, p_generation, p_now
           ) letter_check ON true
      LEFT JOIN LATERAL (
           SELECT v.message_id, nullif(original.message_id, v.message_id) AS original_id
             FROM deadletters_payload_versions v
             JOIN deadletters_payload_versions original
               ON original.dead_letter_id = v.dead_letter_id AND original.version = 1
            WHERE v.dead_letter_id = l.dead_letter_id AND v.version = l.edited_version LIMIT 1) edit
           -- An imported letter keeps its source id, by which later failures find it.
           ON l.edited_version IS NOT NULL AND l.origin IS NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_check_requests(p_requests jsonb, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: cb4ce47b75dc67af 15:4b0ef593dfeeec9a';

CREATE FUNCTION public.deadletters_choose_destination(p_messages jsonb, p_destination text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    UPDATE wh_dead_letters l
       SET destination = p_destination,
           origin = jsonb_set(l.origin, '{route}', coalesce(l.origin -> 'route', jsonb_strip_nulls(
                        jsonb_build_object('failed_in', l.destination, 'imported', l.destination)))
                    || jsonb_build_object('chosen', p_destination))
     WHERE l.dead_letter_id = ANY (ARRAY(
           SELECT m.dead_letter_id FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid)));
END $$;

COMMENT ON FUNCTION public.deadletters_choose_destination(p_messages jsonb, p_destination text) IS 'Installed by migrate for the app deadletters: 501f8ccc9bebd2e2 15:e16c3393d1a6fc5f';

CREATE FUNCTION public.deadletters_clear_duplicate_of() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.duplicate_of := NULL;
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.deadletters_clear_duplicate_of() IS 'Installed by migrate for the app deadletters: 99309e5a3d19e005 15:51ec6e8624469b1a';

CREATE FUNCTION public.deadletters_complete_moves_wh_inbox(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (SELECT to_jsonb(array_agg(completed)) FROM (
        SELECT DISTINCT ON (m.source_id)
               m.source_id, m.failure_reason, m.source_reason, m.last_reported_error, m.fingerprint, m.fingerprint_version,
               coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS attempts,
               CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                    ELSE m.error_text END AS error_text,
               coalesce(m.failure_detail, CASE WHEN m.include_stored_error THEN w.failure_detail END) AS failure_detail,
               w.recovery_item_id AS item_id, existing.id IS NULL AS is_new, w.letter_type AS message_type,
               coalesce(existing.id, w.dead_letter_id,
                        CASE WHEN m.dead_letter_id <> ALL (p_letters) THEN m.dead_letter_id END,
                        gen_random_uuid()) AS dead_letter_id
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, source_reason text)
         CROSS JOIN LATERAL (
               SELECT g.*, g.message_type AS letter_type FROM wh_inbox g
                WHERE g.message_id = m.source_id LIMIT 1) w
         CROSS JOIN LATERAL (
               SELECT CASE WHEN w.dead_letter_id = ANY (p_letters) THEN w.dead_letter_id
                           WHEN cardinality(p_letters) > 0
                           THEN (SELECT f.dead_letter_id FROM deadletters_find_letters('wh_inbox', ARRAY[m.source_id]) f)
                      END AS id
               OFFSET 0) existing
         WHERE m.source_id IN (SELECT unnest(p_message_ids))) completed);
END $$;

COMMENT ON FUNCTION public.deadletters_complete_moves_wh_inbox(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) IS 'Installed by migrate for the app deadletters: ef2dd97bc834c021 15:f6410d0a3b0ef2e3';

CREATE FUNCTION public.deadletters_complete_moves_wh_outbox(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (SELECT to_jsonb(array_agg(completed)) FROM (
        SELECT DISTINCT ON (m.source_id)
               m.source_id, m.failure_reason, m.source_reason, m.last_reported_error, m.fingerprint, m.fingerprint_version,
               coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS attempts,
               CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                    ELSE m.error_text END AS error_text,
               coalesce(m.failure_detail, CASE WHEN m.include_stored_error THEN w.failure_detail END) AS failure_detail,
               w.recovery_item_id AS item_id, existing.id IS NULL AS is_new, w.letter_type AS message_type,
               coalesce(existing.id, w.dead_letter_id,
                        CASE WHEN m.dead_letter_id <> ALL (p_letters) THEN m.dead_letter_id END,
                        gen_random_uuid()) AS dead_letter_id
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, source_reason text)
         CROSS JOIN LATERAL (
               SELECT g.*, g.message_type AS letter_type FROM wh_outbox g
                WHERE g.message_id = m.source_id LIMIT 1) w
         CROSS JOIN LATERAL (
               SELECT CASE WHEN w.dead_letter_id = ANY (p_letters) THEN w.dead_letter_id
                           WHEN cardinality(p_letters) > 0
                           THEN (SELECT f.dead_letter_id FROM deadletters_find_letters('wh_outbox', ARRAY[m.source_id]) f)
                      END AS id
               OFFSET 0) existing
         WHERE m.source_id IN (SELECT unnest(p_message_ids))) completed);
END $$;

COMMENT ON FUNCTION public.deadletters_complete_moves_wh_outbox(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) IS 'Installed by migrate for the app deadletters: c57627fbfb648275 15:e1994aaf2c3dd4d1';

CREATE FUNCTION public.deadletters_complete_moves_wh_perspective_events(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (SELECT to_jsonb(array_agg(completed)) FROM (
        SELECT DISTINCT ON (m.source_id)
               m.source_id, m.failure_reason, m.source_reason, m.last_reported_error, m.fingerprint, m.fingerprint_version,
               coalesce(m.cause, 'operator') AS cause, coalesce(m.attempts, w.attempts) AS attempts,
               CASE WHEN m.include_stored_error THEN deadletters_join_errors(m.error_text, w.error)
                    ELSE m.error_text END AS error_text,
               coalesce(m.failure_detail, CASE WHEN m.include_stored_error THEN w.failure_detail END) AS failure_detail,
               w.recovery_item_id AS item_id, existing.id IS NULL AS is_new, w.letter_type AS message_type,
               coalesce(existing.id, w.dead_letter_id,
                        CASE WHEN m.dead_letter_id <> ALL (p_letters) THEN m.dead_letter_id END,
                        gen_random_uuid()) AS dead_letter_id
          FROM jsonb_to_recordset(p_moves) AS m(
               dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
               cause text, last_reported_error text, attempts integer, fingerprint text, fingerprint_version smallint,
               include_stored_error boolean, source_reason text)
         CROSS JOIN LATERAL (
               SELECT g.*, coalesce(b.event_type, 'perspective_event') AS letter_type FROM wh_perspective_events g LEFT JOIN LATERAL (SELECT * FROM wh_event_store b WHERE b.event_id = g.event_id LIMIT 1) b ON true
                WHERE g.event_work_id = m.source_id LIMIT 1) w
         CROSS JOIN LATERAL (
               SELECT CASE WHEN w.dead_letter_id = ANY (p_letters) THEN w.dead_letter_id
                           WHEN cardinality(p_letters) > 0
                           THEN (SELECT f.dead_letter_id FROM deadletters_find_letters('wh_perspective_events', ARRAY[m.source_id]) f)
                      END AS id
               OFFSET 0) existing
         WHERE m.source_id IN (SELECT unnest(p_message_ids))) completed);
END $$;

COMMENT ON FUNCTION public.deadletters_complete_moves_wh_perspective_events(p_moves jsonb, p_message_ids uuid[], p_letters uuid[]) IS 'Installed by migrate for the app deadletters: 33ef9acd9cb83302 15:0a2ee6deada35eaa';

CREATE FUNCTION public.deadletters_confirm(p_receipts jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_tokens bigint[] := ARRAY(SELECT r.id FROM jsonb_to_recordset(p_receipts) AS r(id bigint));
    v_letters uuid[] := ARRAY(SELECT t.dead_letter_id FROM deadletters_recovery_tokens t WHERE t.id = ANY (v_tokens));
    v_confirmed_tokens bigint[];
    v_confirmed_letters uuid[];
    v_closed uuid[];
    v_occurrences bigint[];
    v_items uuid[];
    v_current_items uuid[];
    v_count integer;
BEGIN
    PERFORM FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters) ORDER BY l.dead_letter_id FOR UPDATE;
    WITH confirmed AS (
        UPDATE deadletters_recovery_tokens t SET confirmed_at = p_now, succeeded_at = r.succeeded_at
          FROM jsonb_to_recordset(p_receipts) AS r(id bigint, succeeded_at timestamptz)
         WHERE t.id = ANY (v_tokens) AND t.id = r.id
           AND (t.confirmed_at IS NULL OR r.succeeded_at > coalesce(t.succeeded_at, '-infinity'))
        RETURNING t.id, t.dead_letter_id
    )
    SELECT array_agg(c.id), array_agg(c.dead_letter_id) INTO v_confirmed_tokens, v_confirmed_letters FROM confirmed c;

    -- A recovery has succeeded unless its own message failed afterwards, even if it can no longer close the letter.
    -- An occurrence shows its latest recovery, which may not be the one that succeeded.
    SELECT coalesce(array_agg(t.dead_letter_id) FILTER (WHERE r.closes_letter), '{}'),
           array_agg(o.id) FILTER (WHERE r.closes_letter OR r.has_succeeded AND o.recovery_sent_at <= t.issued_at),
           array_agg(t.item_id) FILTER (WHERE r.has_succeeded), array_agg(r.current_item_id) FILTER (WHERE r.closes_letter)
      INTO v_closed, v_occurrences, v_items, v_current_items
      FROM deadletters_recovery_tokens t
     CROSS JOIN LATERAL (
           SELECT l.current_item_id,
                  NOT failed.is_later AND l.edited_version IS NOT DISTINCT FROM t.edited_version AS closes_letter,
                  NOT failed.is_later OR t.failed_at IS NULL AS has_succeeded
             FROM wh_dead_letters l, deadletters_failed_after(t, l.origin IS NULL) AS failed(is_later)
            WHERE l.dead_letter_id = t.dead_letter_id LIMIT 1) r
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_occurrences o
            WHERE o.dead_letter_id = t.dead_letter_id AND o.number = t.occurrence_number LIMIT 1) o ON true
     WHERE t.id = ANY (v_confirmed_tokens);

    UPDATE wh_dead_letters l
       SET recovery_status = 3, recovered_at = p_now, next_recovery_at = NULL,
           -- The receipt can arrive before the outbox has recorded the redelivery, which then changes nothing.
           cycle = l.cycle + (l.recovery_status = 1 AND l.redelivered_at IS NULL)::integer,
           row_version = l.row_version + 1
     WHERE l.dead_letter_id = ANY (v_closed) AND (l.recovery_status <> 3) IS TRUE;
    UPDATE wh_dead_letters l SET next_recovery_at = NULL, row_version = l.row_version + 1
     WHERE l.dead_letter_id = ANY (ARRAY(SELECT unnest(v_confirmed_letters) EXCEPT SELECT unnest(v_closed)));
    UPDATE deadletters_occurrences o SET outcome = 'recovered', skip_reason = NULL, recovery_ended_at = p_now
     WHERE o.id = ANY (v_occurrences || deadletters_latest_occurrences(v_closed))
       AND o.recovery_sent_at IS NOT NULL AND o.outcome IS DISTINCT FROM 'recovered';

    -- A later run that is still waiting for the letter has nothing more to wait for.
    UPDATE deadletters_recovery_items i
       SET state = CASE WHEN i.item_id = ANY (v_items) THEN 'recovered' ELSE 'skipped' END,
           reason = CASE WHEN i.item_id = ANY (v_items) THEN '' ELSE 'recovered_earlier' END,
           ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = ANY (v_items || v_current_items)
       AND (i.state = 'sent' OR i.state <> 'recovered' AND i.item_id = ANY (v_items)) IS TRUE;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count;
END $$;

COMMENT ON FUNCTION public.deadletters_confirm(p_receipts jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 7af1767194b59034 15:67fd16dfb963fe1f';

CREATE FUNCTION public.deadletters_count_deleted() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, n)
    SELECT r.error_fingerprint, r.error_fingerprint_version, r.source_table, r.recovery_status,
           r.operator_disposition, -count(*)
      FROM old_rows r
     GROUP BY 1, 2, 3, 4, 5;
    WITH deleted_subjects AS (
        DELETE FROM deadletters_subjects s
         WHERE s.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r))
        RETURNING s.dead_letter_id, s.type, s.id, s.subject_key
    )
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT a.subject_key, min(a.type), min(a.id), r.recovery_status, -count(*), max(r.dead_lettered_at)
      FROM deleted_subjects a JOIN old_rows r ON r.dead_letter_id = a.dead_letter_id
     GROUP BY a.subject_key, r.recovery_status;
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (ARRAY(SELECT r.dead_letter_id FROM old_rows r));
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_count_deleted() IS 'Installed by migrate for the app deadletters: f04cce93e751409a 15:ca53b3e1a4ea7335';

CREATE FUNCTION public.deadletters_count_inserted() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition, n,
                                          occurrence_count, minute, generation, seen_at)
    SELECT w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
           w.operator_disposition, count(*), count(*), date_trunc('minute', w.dead_lettered_at, 'UTC'),
           left(w.generation, 200), max(w.dead_lettered_at)
      FROM new_rows w
     GROUP BY 1, 2, 3, 4, 5, 8, 9;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_count_inserted() IS 'Installed by migrate for the app deadletters: 58f7e120bbe69932 15:2f41c0c9ef54d857';

CREATE FUNCTION public.deadletters_count_subjects() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_subject_deltas (subject_key, subject_type, subject_id, recovery_status, n, seen_at)
    SELECT c.subject_key, min(c.type), min(c.id), l.recovery_status,
           CASE TG_OP WHEN 'INSERT' THEN count(*) ELSE -count(*) END, max(l.dead_lettered_at)
      FROM (SELECT * FROM changed_rows ORDER BY dead_letter_id) c
     CROSS JOIN LATERAL (
           SELECT b.recovery_status, b.dead_lettered_at FROM wh_dead_letters b
            WHERE b.dead_letter_id = c.dead_letter_id LIMIT 1 FOR SHARE) l
     GROUP BY c.subject_key, l.recovery_status;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_count_subjects() IS 'Installed by migrate for the app deadletters: fd1827f66a5dc57f 15:e163812e329604a5';

CREATE FUNCTION public.deadletters_count_updated() RETURNS trigger
    LANGUAGE plpgsql
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM new_rows) THEN  -- Every move runs an UPDATE, which usually matches no rows.
        RETURN NULL;
    END IF;
    WITH changed AS (
        SELECT w.dead_letter_id, w.dead_lettered_at, w.generation,
               w.occurrence_count > o.occurrence_count AND NOT (
                   w.dead_lettered_at = o.dead_lettered_at AND deadletters_is_probe(w.current_item_id)) AS failed_again,
               w.occurrence_count = o.occurrence_count AND (w.error_fingerprint, w.error_fingerprint_version)
                   <> (o.error_fingerprint, o.error_fingerprint_version) AS refingerprinted,
               o.error_fingerprint AS old_fingerprint, o.error_fingerprint_version AS old_version,
               o.source_table AS old_source, o.recovery_status AS old_status,
               o.operator_disposition AS old_disposition, o.generation AS old_generation,
               w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
               w.operator_disposition
          FROM old_rows o JOIN new_rows w ON w.dead_letter_id = o.dead_letter_id
         WHERE (o.error_fingerprint, o.error_fingerprint_version, o.source_table, o.recovery_status,
                o.operator_disposition, o.occurrence_count)
               IS DISTINCT FROM
               (w.error_fingerprint, w.error_fingerprint_version, w.source_table, w.recovery_status,
                w.operator_disposition, w.occurrence_count)
    ), adjustments AS (
        SELECT c.old_fingerprint AS fingerprint, c.old_version AS version, c.old_source AS source_table,
               c.old_status AS recovery_status, c.old_disposition AS operator_disposition, -1 AS n, 0 AS occurrence_count,
               NULL::timestamptz AS minute, '' AS generation, NULL::timestamptz AS seen_at
          FROM changed c
        UNION ALL
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, 1, 0, NULL, '', NULL
          FROM changed c
        UNION ALL
        SELECT c.error_fingerprint, c.error_fingerprint_version, c.source_table, c.recovery_status,
               c.operator_disposition, 0, 1, date_trunc('minute', c.dead_lettered_at, 'UTC'), left(c.generation, 200),
               c.dead_lettered_at
          FROM changed c WHERE c.failed_again OR c.refingerprinted
        UNION ALL
        SELECT c.old_fingerprint, c.old_version, c.old_source, c.old_status, c.old_disposition, 0, -1,
               date_trunc('minute', c.dead_lettered_at, 'UTC'), left(c.old_generation, 200), NULL
          FROM changed c WHERE c.refingerprinted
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
     CROSS JOIN LATERAL (VALUES (c.old_status, -1), (c.recovery_status, 1)) AS v(status, n)
     WHERE c.old_status <> c.recovery_status
     GROUP BY s.subject_key, v.status
    HAVING sum(v.n) <> 0;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_count_updated() IS 'Installed by migrate for the app deadletters: 4661dcac3ce117f9 15:39e15543ef6a56b6';

CREATE FUNCTION public.deadletters_create_letters_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_due_times jsonb := deadletters_get_first_due_times('wh_inbox', p_moves, p_now);
BEGIN
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
           envelope, metadata, envelope_raw, envelope_bytes, source_row, cycle, delays_when_dlq,
           failure_reason, error_text, error_line, failure_detail, cause, attempts_when_dlq,
           error_fingerprint, error_fingerprint_version, dead_lettered_at, first_dead_lettered_at, dead_lettered_by,
           generation, source_reason, next_recovery_at)
    SELECT m.dead_letter_id, 'wh_inbox', m.source_id, g.stream_id, g.message_type, NULL::text, NULL::text,
           jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes, (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.handler_name, g.received_at, g.source_service_id, g.source_commit_sequence, g.chain_emitted_at) k), g.cycle, g.delays,
           m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail, m.cause, m.attempts,
           m.fingerprint, m.fingerprint_version, p_now, p_now, p_instance_id,
           p_generation, m.source_reason, (v_due_times ->> m.dead_letter_id::text)::timestamptz
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, is_new boolean, source_id uuid, failure_reason integer, error_text text,
           failure_detail jsonb, cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_inbox w WHERE w.message_id = m.source_id LIMIT 1) g
     WHERE m.is_new;
END $$;

COMMENT ON FUNCTION public.deadletters_create_letters_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: c92fabf850bfdae3 15:9d66962c0d23798f';

CREATE FUNCTION public.deadletters_create_letters_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_due_times jsonb := deadletters_get_first_due_times('wh_outbox', p_moves, p_now);
BEGIN
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
           envelope, metadata, envelope_raw, envelope_bytes, source_row, cycle, delays_when_dlq,
           failure_reason, error_text, error_line, failure_detail, cause, attempts_when_dlq,
           error_fingerprint, error_fingerprint_version, dead_lettered_at, first_dead_lettered_at, dead_lettered_by,
           generation, source_reason, next_recovery_at)
    SELECT m.dead_letter_id, 'wh_outbox', m.source_id, g.stream_id, g.message_type, g.destination, NULL::text,
           jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes, (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.envelope_type, g.created_at, g.published_at) k), g.cycle, g.delays,
           m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail, m.cause, m.attempts,
           m.fingerprint, m.fingerprint_version, p_now, p_now, p_instance_id,
           p_generation, m.source_reason, (v_due_times ->> m.dead_letter_id::text)::timestamptz
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, is_new boolean, source_id uuid, failure_reason integer, error_text text,
           failure_detail jsonb, cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_outbox w WHERE w.message_id = m.source_id LIMIT 1) g
     WHERE m.is_new;
END $$;

COMMENT ON FUNCTION public.deadletters_create_letters_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 7603d34fc77c4536 15:33a9ec5dcacf7f6a';

CREATE FUNCTION public.deadletters_create_letters_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_due_times jsonb := deadletters_get_first_due_times('wh_perspective_events', p_moves, p_now);
BEGIN
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name,
           envelope, metadata, envelope_raw, envelope_bytes, source_row, cycle, delays_when_dlq,
           failure_reason, error_text, error_line, failure_detail, cause, attempts_when_dlq,
           error_fingerprint, error_fingerprint_version, dead_lettered_at, first_dead_lettered_at, dead_lettered_by,
           generation, source_reason, next_recovery_at)
    SELECT m.dead_letter_id, 'wh_perspective_events', m.source_id, g.stream_id, coalesce(b.event_type, 'perspective_event'), NULL::text, g.perspective_name,
           jsonb_build_object('event_id', g.event_id, 'perspective_name', g.perspective_name, 'event_data', b.event_data, 'metadata', b.metadata), coalesce(b.metadata, '{}'::jsonb), b.envelope_raw, g.envelope_bytes, (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.event_id, g.created_at, g.claimed_at) k), g.cycle, g.delays,
           m.failure_reason, m.error_text, deadletters_error_line(m.error_text), m.failure_detail, m.cause, m.attempts,
           m.fingerprint, m.fingerprint_version, p_now, p_now, p_instance_id,
           p_generation, m.source_reason, (v_due_times ->> m.dead_letter_id::text)::timestamptz
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, is_new boolean, source_id uuid, failure_reason integer, error_text text,
           failure_detail jsonb, cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_perspective_events w WHERE w.event_work_id = m.source_id LIMIT 1) g LEFT JOIN LATERAL (SELECT * FROM wh_event_store b WHERE b.event_id = g.event_id LIMIT 1) b ON true
     WHERE m.is_new;
END $$;

COMMENT ON FUNCTION public.deadletters_create_letters_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: e9ce17bfea92bad6 15:38fa1cbc45a79761';

CREATE FUNCTION public.deadletters_decide(p_letters uuid[], p_now timestamp with time zone, p_reschedule boolean DEFAULT false, p_policies jsonb DEFAULT NULL::jsonb) RETURNS TABLE(dead_letter_id uuid, decision text, policy_id bigint, max_recoveries integer, is_exhausted boolean, recovery_status integer, operator_disposition integer, held_by_group uuid, next_recovery_at timestamp with time zone, is_changed boolean)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    l record;
BEGIN
    FOR l IN
        SELECT d.dead_letter_id, d.recovery_status, d.operator_disposition, d.held_by_group, d.next_recovery_at, r.*, p.*,
               d.cause, d.current_item_id, d.occurrence_count, d.decided_at, d.decided_at > d.dead_lettered_at AS is_released_or_reopened,
               deadletters_is_outdated(d.error_fingerprint_version, d.fingerprint_checked_at, d.error_text)
                   OR r.restriction = 'awaits_group' AS awaits_group,
               CASE WHEN d.origin IS NOT NULL THEN d.destination IS NOT NULL
                    ELSE d.source_table IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events') END AS can_be_sent
          FROM unnest(p_letters) AS requested(id)
         CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = requested.id LIMIT 1) d
         CROSS JOIN LATERAL deadletters_get_restriction(d.dead_letter_id, p_now, p_policies) r
          LEFT JOIN LATERAL deadletters_evaluate_policy(
               d.dead_letter_id, d.source_table, d.message_type, d.cause, d.failure_reason, d.recovery_attempts,
               -- The cooldown starts with the import, so that an old backlog is not sent back at once.
               greatest(d.dead_lettered_at, (d.origin ->> 'imported_at')::timestamptz), p_policies) p
               -- An imported letter has another cause only if version 0.1.0 failed to send it. An operator must look at that.
               ON d.origin IS NULL OR d.cause = 'imported'
    LOOP
        dead_letter_id := l.dead_letter_id;
        policy_id := l.policy_id;
        max_recoveries := l.max_recoveries;
        is_exhausted := l.max_recoveries IS NOT NULL AND l.due_at IS NULL;
        recovery_status := l.recovery_status;
        next_recovery_at := CASE WHEN p_reschedule THEN l.due_at ELSE coalesce(l.next_recovery_at, l.due_at) END;

        -- Copy the group's hold to an unresolved letter, or remove the copy of a hold that has ended.
        held_by_group := CASE WHEN l.held_by_group IS NOT NULL OR recovery_status IN (
            0, 1, 2) THEN l.holding_group END;
        operator_disposition := CASE WHEN held_by_group IS NULL THEN l.own_disposition
                                     ELSE 2 END;
        IF l.held_by_group IS NOT NULL AND held_by_group IS NULL AND recovery_status = 2 THEN
            -- A letter that was sent and has not failed since is also held because its recovery timed out.
            PERFORM FROM deadletters_occurrences o
              WHERE o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count
                AND o.recovery_sent_at IS NOT NULL AND (l.decided_at > o.recovery_ended_at) IS NOT TRUE;
            IF NOT FOUND THEN
                recovery_status := 0;
            END IF;
        END IF;

        decision := CASE
            WHEN recovery_status NOT IN (0, 2) THEN 'inactive'
            WHEN l.restriction IN ('given_up', 'held', 'group_held') THEN l.restriction
            WHEN recovery_status = 2 THEN 'held'
            WHEN NOT l.can_be_sent THEN 'unsupported'
            WHEN l.restriction = 'has_warnings' THEN l.restriction
            WHEN l.own_disposition = 1 THEN 'requested'
            WHEN l.max_recoveries IS NULL AND l.cause = 'no_handler' AND l.is_opted_out IS NOT TRUE THEN 'awaits_handler'
            WHEN l.max_recoveries IS NULL THEN 'manual'
            WHEN l.restriction <> 'awaits_group' THEN l.restriction
            -- The letter's final group may be held or muted.
            WHEN l.awaits_group AND p_policies IS NULL THEN 'awaits_group'
            -- The run may send the letter again, and take back the recovery that it has used.
            WHEN l.current_item_id IS NOT NULL AND deadletters_may_return(l.current_item_id) THEN 'in_run'
            -- A policy does not close a letter that an operator has released or reopened.
            WHEN is_exhausted AND l.is_released_or_reopened THEN 'exhausted'
            WHEN is_exhausted AND l.exhausted_action = 'give_up' THEN 'given_up'
            WHEN is_exhausted THEN 'held'
            WHEN next_recovery_at <= p_now AND (p_reschedule OR l.next_recovery_at IS NOT NULL) THEN 'due'
            ELSE 'scheduled' END;

        recovery_status := CASE
            WHEN decision IN ('held', 'group_held') THEN 2
            WHEN decision = 'given_up' THEN 4
            ELSE recovery_status END;
        next_recovery_at := CASE
            WHEN decision = 'inactive' THEN l.next_recovery_at
            WHEN decision = 'requested' THEN coalesce(l.next_recovery_at, p_now)
            WHEN decision IN ('due', 'scheduled') THEN next_recovery_at
            WHEN decision = 'muted' THEN greatest(next_recovery_at, l.muted_until)
            -- Nothing announces the end of this wait, so the scheduler checks again.
            WHEN decision = 'awaits_build'
                THEN greatest(next_recovery_at, l.muted_until, p_now + interval '1 hour')
            WHEN decision = 'in_run' THEN p_now + interval '1 minute'
            WHEN decision = 'awaits_group' THEN coalesce(next_recovery_at, p_now)
            END;
        -- A constraint rejects later times, so one letter with a bad timestamp would otherwise fail every scan.
        IF next_recovery_at > '9998-12-31 00:00+00' THEN
            next_recovery_at := '9998-12-31 00:00+00';
        END IF;
        is_changed := recovery_status <> l.recovery_status OR operator_disposition <> l.operator_disposition
            OR held_by_group IS DISTINCT FROM l.held_by_group OR next_recovery_at IS DISTINCT FROM l.next_recovery_at;
        RETURN NEXT;
    END LOOP;
END $$;

COMMENT ON FUNCTION public.deadletters_decide(p_letters uuid[], p_now timestamp with time zone, p_reschedule boolean, p_policies jsonb) IS 'Installed by migrate for the app deadletters: e7dc06437c9d430b 15:622277aff015e07f';

CREATE FUNCTION public.deadletters_delete_search_entries() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    DELETE FROM deadletters_search_entries WHERE dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM old_letters));
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_delete_search_entries() IS 'Installed by migrate for the app deadletters: fbfeed613ed4df2a 15:daeec8edbf5c6ddf';

CREATE FUNCTION public.deadletters_due_letters(p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp(), p_requested_only boolean DEFAULT false) RETURNS SETOF uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT l.dead_letter_id
      FROM wh_dead_letters l
     WHERE l.recovery_status = 0 AND l.next_recovery_at <= p_now
       AND (NOT p_requested_only OR l.operator_disposition = 1)
     ORDER BY l.next_recovery_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE SKIP LOCKED
$$;

COMMENT ON FUNCTION public.deadletters_due_letters(p_limit integer, p_now timestamp with time zone, p_requested_only boolean) IS 'Installed by migrate for the app deadletters: 83953320d9f23f0f 15:782280ad4afee787';

CREATE FUNCTION public.deadletters_emit_redeliveries(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO wh_outbox (message_id, message_type, destination, event_data, stream_id, cycle, max_attempts,
                           scheduled_for, dead_letter_id, recovery_item_id, only_generation)
    SELECT gen_random_uuid(), l.message_type, coalesce('connector:remote:' || remote.name, 'connector:' || l.source_table),
           jsonb_strip_nulls(jsonb_build_object(
               'dead_letter_id', l.dead_letter_id, 'destination', l.destination,
               'broker', CASE WHEN remote.name IS NOT NULL THEN l.metadata #>> '{properties, deadletters, broker}' END)),
           CASE WHEN remote.name IS NULL THEN l.stream_id END, l.cycle + 1,
           CASE WHEN item.is_canary AND remote.name IS NULL THEN 1 ELSE 3 END, p_now, l.dead_letter_id, s.item_id,
           (SELECT k.build FROM deadletters_source_workers k WHERE k.source = remote.name AND k.build = p_generation LIMIT 1)
      FROM jsonb_to_recordset(p_messages) AS s(dead_letter_id uuid, item_id uuid, source text)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = s.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = s.item_id LIMIT 1) item ON true
      LEFT JOIN deadletters_remote_sources remote ON remote.name = l.source_table
     WHERE s.source = 'connector'
     ORDER BY item.position
    RETURNING dead_letter_id
$$;

COMMENT ON FUNCTION public.deadletters_emit_redeliveries(p_messages jsonb, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: aae2f21e49e6a1fc 15:1ef1f50c3607ff6e';

CREATE FUNCTION public.deadletters_emit_wh_inbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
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
           p_now, l.dead_letter_id, s.item_id, p_generation, 99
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

COMMENT ON FUNCTION public.deadletters_emit_wh_inbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 692628e39d82bb68 15:3702570e56f93432';

CREATE FUNCTION public.deadletters_emit_wh_outbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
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
           p_now, l.dead_letter_id, s.item_id, p_generation, 99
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

COMMENT ON FUNCTION public.deadletters_emit_wh_outbox(p_messages jsonb, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 93d781d9dbde278e 15:7af33fda8a653a47';

CREATE FUNCTION public.deadletters_emit_wh_perspective_events(p_messages jsonb, p_generation text, p_now timestamp with time zone) RETURNS SETOF uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO wh_perspective_events AS w (
           partition_number, priority, max_attempts, max_delays, status, created_at, claimed_at, event_work_id, perspective_name, event_id, envelope_raw, envelope_bytes, stream_id, position, cycle,
           scheduled_for, dead_letter_id, recovery_item_id, only_generation, failure_reason)
    SELECT r.partition_number, r.priority, r.max_attempts, r.max_delays, r.status, r.created_at, r.claimed_at, s.message_id, l.perspective_name, coalesce(r.event_id, (l.envelope ->> 'event_id')::uuid), NULL, l.envelope_bytes,
           nullif(r.stream_id, '00000000-0000-0000-0000-000000000000'),
           coalesce(r.position, nextval(pg_get_serial_sequence('wh_perspective_events', 'position'))), l.cycle + 1,
           p_now, l.dead_letter_id, s.item_id, p_generation, 99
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

COMMENT ON FUNCTION public.deadletters_emit_wh_perspective_events(p_messages jsonb, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b968f643dac8280e 15:99671acfcca87a04';

CREATE FUNCTION public.deadletters_end_overdue_items(p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        WITH overdue AS MATERIALIZED (
            SELECT item_id, dead_letter_id FROM deadletters_recovery_items WHERE state = 'sent' AND deadline_at <= p_now)
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.item_id = ANY (ARRAY(
               SELECT o.item_id FROM overdue o WHERE deadletters_try_lock_letter(o.dead_letter_id) LIMIT p_limit))
           AND i.state = 'sent' AND i.deadline_at <= p_now
           FOR UPDATE SKIP LOCKED);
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
    PERFORM deadletters_skip_successors(v_letters, p_now);
    PERFORM deadletters_record_timeouts(v_letters, '', p_now);
    RETURN cardinality(v_letters);
END $$;

COMMENT ON FUNCTION public.deadletters_end_overdue_items(p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: fb48234cce771d78 15:285a02b585389ac2';

CREATE FUNCTION public.deadletters_end_recovery_items(p_outcomes jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.deadletters_end_recovery_items(p_outcomes jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b9c28b923e3920d0 15:c7945e3ea39db583';

CREATE FUNCTION public.deadletters_end_wait(p_run uuid, p_sent_by timestamp with time zone, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.run_id = p_run AND i.state = 'sent' AND i.sent_at <= p_sent_by ORDER BY i.sent_at LIMIT p_limit);
BEGIN
    v_letters := ARRAY(SELECT id FROM unnest(v_letters) AS id WHERE deadletters_try_lock_letter(id));
    v_letters := ARRAY(
        SELECT i.dead_letter_id FROM deadletters_recovery_items i
         WHERE i.run_id = p_run AND i.state = 'sent' AND i.dead_letter_id = ANY (v_letters)
           FOR UPDATE SKIP LOCKED);
    PERFORM deadletters_skip_successors(v_letters, p_now);
    PERFORM deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.dead_letter_id = ANY (v_letters) AND l.recovery_status = 1
           AND l.redelivered_at IS NOT NULL), p_now, 'wait_ended');
    PERFORM deadletters_record_timeouts(v_letters, 'wait_ended', p_now);
    RETURN cardinality(v_letters);
END $$;

COMMENT ON FUNCTION public.deadletters_end_wait(p_run uuid, p_sent_by timestamp with time zone, p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 36212d5d7f390a1b 15:1b18b5b7cd77b984';

CREATE FUNCTION public.deadletters_enqueue_hooks(p_letters uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_queued integer;
BEGIN
    INSERT INTO wh_inbox (message_id, message_type, event_data, metadata, envelope_bytes)
    SELECT deadletters_hook_id(l.dead_letter_id, l.occurrence_count), 'dead_letter:' || l.message_type,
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

COMMENT ON FUNCTION public.deadletters_enqueue_hooks(p_letters uuid[]) IS 'Installed by migrate for the app deadletters: 216b9fbf3805a781 15:4f42c04c8913226b';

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

COMMENT ON FUNCTION public.deadletters_error_fingerprint(p_error text) IS 'Installed by migrate for the app deadletters: 5635a901e1733a4e 15:76d1a2d6399da416';

CREATE FUNCTION public.deadletters_error_fingerprint_version() RETURNS smallint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$ SELECT 1::smallint $$;

COMMENT ON FUNCTION public.deadletters_error_fingerprint_version() IS 'Installed by migrate for the app deadletters: 023e82b486a90bf2 15:62896faf9485399a';

CREATE FUNCTION public.deadletters_error_line(p_error text) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT left(split_part(ltrim(left(p_error, 2000), E' \t\r\n'), E'\n', 1), 300)
$$;

COMMENT ON FUNCTION public.deadletters_error_line(p_error text) IS 'Installed by migrate for the app deadletters: 17022021bbb7211c 15:08c8b57ea008c6b3';

CREATE FUNCTION public.deadletters_evaluate_policy(p_letter uuid, p_source text, p_type text, p_cause text, p_reason integer, p_attempts integer, p_failed_at timestamp with time zone, p_policies jsonb DEFAULT NULL::jsonb) RETURNS TABLE(policy_id bigint, is_automatic boolean, is_opted_out boolean, max_recoveries integer, exhausted_action text, cooldown_seconds double precision, due_at timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH matches AS MATERIALIZED (
        SELECT * FROM public.deadletters_get_policies(p_policies) p
         WHERE p.cause IN ('', coalesce(nullif(p_cause, ''), CASE p_reason WHEN 6
                                                             THEN 'worker_lost' ELSE 'attempts_exhausted' END))
           AND (p.failure_reason = p_reason OR p.failure_reason IS NULL)
           AND public.deadletters_matches_source(p_source, p.source) AND public.deadletters_matches_type(p_type, p.message_type)
    )
    SELECT p.id, p.is_automatic, NOT p.is_automatic AND (p.source <> '' OR p.message_type <> ''),
           CASE WHEN p.is_automatic THEN p.max_recoveries END, p.exhausted_action,
           cooldown.seconds, public.deadletters_get_due_at(p_letter, p_failed_at, cooldown.seconds)
      FROM (SELECT * FROM matches p
             WHERE NOT p.is_automatic OR NOT EXISTS (
                   -- A pattern lies within another if, read as a type, it matches the other.
                   SELECT FROM matches manual
                    WHERE NOT manual.is_automatic AND NOT (public.deadletters_matches_source(p.source, manual.source)
                          AND public.deadletters_matches_type(p.message_type, manual.message_type)))
             ORDER BY length(replace(p.message_type, '*', '')) DESC, p.message_type <> p_type, p.source = '',
                      p.cause = '', p.failure_reason IS NULL, p.is_automatic, p.id
             LIMIT 1) p
     CROSS JOIN LATERAL (
           SELECT CASE WHEN NOT p.is_automatic OR p_attempts >= p.max_recoveries THEN NULL
                       WHEN p.waits_for_canary THEN 0
                       ELSE least(p.cooldown_seconds * 2::float8 ^ least(p_attempts, 60), 86400)
                  END AS seconds) cooldown
$$;

COMMENT ON FUNCTION public.deadletters_evaluate_policy(p_letter uuid, p_source text, p_type text, p_cause text, p_reason integer, p_attempts integer, p_failed_at timestamp with time zone, p_policies jsonb) IS 'Installed by migrate for the app deadletters: a1e5037e9104cc29 15:e367dadfbdfcf5dd';

CREATE TABLE public.deadletters_recovery_tokens (
    id bigint NOT NULL,
    secret uuid DEFAULT gen_random_uuid() NOT NULL,
    cycle integer NOT NULL,
    occurrence_number integer NOT NULL,
    edited_version integer,
    item_id uuid,
    issued_at timestamp with time zone NOT NULL,
    sent_at timestamp with time zone,
    failed_at timestamp with time zone,
    confirmed_at timestamp with time zone,
    succeeded_at timestamp with time zone,
    dead_letter_id uuid NOT NULL,
    copy_failed_at timestamp with time zone,
    by_position boolean DEFAULT false NOT NULL
);

CREATE FUNCTION public.deadletters_failed_after(p_token public.deadletters_recovery_tokens, p_is_outbox boolean) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM deadletters_recovery_tokens t
         WHERE t.dead_letter_id = p_token.dead_letter_id AND num_nonnulls(t.failed_at, t.copy_failed_at) > 0
           AND CASE WHEN p_is_outbox THEN t.id >= p_token.id
                    ELSE coalesce(greatest(t.failed_at, t.copy_failed_at) > p_token.succeeded_at, t.id > p_token.id) END);
END $$;

COMMENT ON FUNCTION public.deadletters_failed_after(p_token public.deadletters_recovery_tokens, p_is_outbox boolean) IS 'Installed by migrate for the app deadletters: db7b4d6b3a661bdd 15:08799ca9bc26554a';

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
    source_reason text,
    replaced_fingerprint character varying(16),
    CONSTRAINT deadletters_occurrences_outcome_follows_recovery CHECK ((((outcome IS NULL) AND (recovery_ended_at IS NULL)) OR ((outcome IS NOT NULL) AND (recovery_ended_at IS NOT NULL) AND (recovery_sent_at IS NOT NULL)))),
    CONSTRAINT deadletters_occurrences_timestamps_in_range CHECK ((((dead_lettered_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (dead_lettered_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((recovery_ended_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (recovery_ended_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((recovery_sent_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (recovery_sent_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

CREATE FUNCTION public.deadletters_failed_again(p_previous public.deadletters_occurrences, p_cause text, p_error text, p_fingerprint character varying, p_version smallint) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT p_cause = p_previous.cause AND p_cause NOT IN ('no_handler', 'unreadable')
       AND CASE WHEN p_version = p_previous.error_fingerprint_version
                THEN p_fingerprint = p_previous.error_fingerprint
                ELSE public.deadletters_error_fingerprint(p_error)
                     IS NOT DISTINCT FROM public.deadletters_error_fingerprint(p_previous.error_text) END
$$;

COMMENT ON FUNCTION public.deadletters_failed_again(p_previous public.deadletters_occurrences, p_cause text, p_error text, p_fingerprint character varying, p_version smallint) IS 'Installed by migrate for the app deadletters: edce294718739faf 15:524a161376fc1513';

CREATE FUNCTION public.deadletters_find_imported(p_source_ids uuid[]) RETURNS TABLE(dead_letter_id uuid)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           (SELECT l.dead_letter_id, l.origin FROM wh_dead_letters l WHERE l.source_id >= s.id AND l.source_id <= s.id
             ORDER BY l.source_id, l.source_table LIMIT 100)
           UNION ALL
           (SELECT l.dead_letter_id, l.origin FROM wh_dead_letters l WHERE l.original_id >= s.id AND l.original_id <= s.id
             ORDER BY l.original_id LIMIT 100)) l
     WHERE l.origin IS NOT NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_find_imported(p_source_ids uuid[]) IS 'Installed by migrate for the app deadletters: 8c851b2cb3bcedf9 15:b6dd34065e01a582';

CREATE FUNCTION public.deadletters_find_letters(p_source text, p_source_ids uuid[]) RETURNS TABLE(dead_letter_id uuid)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id FROM unnest(p_source_ids) AS s(id)
     CROSS JOIN LATERAL (
           SELECT l.dead_letter_id FROM wh_dead_letters l
            WHERE (l.source_id, l.source_table) >= (s.id, p_source) AND (l.source_id, l.source_table) <= (s.id, p_source)
            ORDER BY l.source_id, l.source_table LIMIT 1) l;
END $$;

COMMENT ON FUNCTION public.deadletters_find_letters(p_source text, p_source_ids uuid[]) IS 'Installed by migrate for the app deadletters: fddbe0e322d74630 15:f639a178a8df1da1';

CREATE FUNCTION public.deadletters_find_probes(p_run uuid, p_limit integer, p_near bigint, p_prefer text) RETURNS SETOF uuid
    LANGUAGE sql STABLE
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT i.item_id
      FROM (SELECT * FROM (
                   SELECT item_id, dead_letter_id, position, created_at, sent_at FROM deadletters_recovery_items
                    WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NULL
                   UNION ALL
                   (SELECT DISTINCT ON (stream_id) item_id, dead_letter_id, position, created_at, sent_at
                      FROM deadletters_recovery_items
                     WHERE run_id = p_run AND state = 'waiting' AND stream_id IS NOT NULL
                     ORDER BY stream_id, position)) heads
             ORDER BY CASE p_prefer
                      WHEN 'longest_wait' THEN date_part('epoch', coalesce(sent_at, created_at))
                      WHEN 'newest' THEN date_part('epoch', now() - created_at) ^ 2
                                         / greatest(date_part('epoch', now() - coalesce(sent_at, created_at)), 1) END,
                      sent_at NULLS FIRST, abs(position - p_near), md5(item_id::text) LIMIT 10000) i
      LEFT JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l ON true
     WHERE NOT EXISTS (
           SELECT FROM wh_dead_letters earlier
            WHERE earlier.stream_id = l.stream_id AND earlier.source_table = l.source_table
              AND earlier.perspective_name IS NOT DISTINCT FROM l.perspective_name
              AND earlier.recovery_status IN (
                  0, 1, 2)
              AND coalesce(deadletters_stream_position(earlier) < (l.source_row ->> 'position')::bigint,
                           earlier.first_dead_lettered_at < l.first_dead_lettered_at)
           OFFSET 0)
     LIMIT p_limit
$$;

COMMENT ON FUNCTION public.deadletters_find_probes(p_run uuid, p_limit integer, p_near bigint, p_prefer text) IS 'Installed by migrate for the app deadletters: 9a51382995a1f6cc 15:a4e5355335783ffb';

CREATE FUNCTION public.deadletters_find_undecided(p_failures jsonb, p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT unnest(similar_letters.ids)
          FROM (SELECT array_agg(f.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_failures) AS f(
                       dead_letter_id uuid, is_new boolean, cause text, failure_reason integer, fingerprint text,
                       fingerprint_version smallint, message_type text)
                 GROUP BY f.message_type, f.cause, f.failure_reason, f.fingerprint, f.fingerprint_version,
                          CASE WHEN NOT f.is_new OR f.fingerprint IS NULL THEN f.dead_letter_id END) similar_letters
         WHERE CASE WHEN cardinality(similar_letters.ids) = 1 THEN true
                    ELSE (SELECT d.decision NOT IN ('due', 'scheduled', 'manual', 'awaits_handler')
                            FROM deadletters_decide(similar_letters.ids[1:1], p_now) d) END);
END $$;

COMMENT ON FUNCTION public.deadletters_find_undecided(p_failures jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 69e9dfb02dd2a768 15:f5ccd1f4084a03b6';

CREATE FUNCTION public.deadletters_follows_project(p_source text) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT NOT EXISTS (SELECT FROM public.deadletters_remote_sources r WHERE r.name = p_source)
       AND NOT EXISTS (SELECT FROM public.deadletters_source_workers w WHERE w.source = p_source)
       AND (SELECT EXISTS (SELECT FROM public.deadletters_generations p WHERE p.source = '' AND p.build = b.build)
              FROM public.deadletters_generations b WHERE b.source = p_source ORDER BY b.last_seen_at DESC LIMIT 1) IS NOT FALSE
$$;

COMMENT ON FUNCTION public.deadletters_follows_project(p_source text) IS 'Installed by migrate for the app deadletters: 0220e53fe083a3a6 15:1e4d9c3bca109bb7';

CREATE FUNCTION public.deadletters_forget_subjects(p_keys uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF cardinality(p_keys) > 0 AND pg_try_advisory_xact_lock(hashtext('deadletters_roll_up_subjects')) THEN
        WITH unused AS MATERIALIZED (
            SELECT array_agg(k.key) AS keys FROM unnest(p_keys) AS k(key)
             WHERE NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = k.key OFFSET 0)
        ), deltas AS (
            DELETE FROM deadletters_subject_deltas d WHERE d.subject_key IN (SELECT unnest(keys) FROM unused)
        )
        DELETE FROM deadletters_subject_counts c WHERE c.subject_key = ANY ((SELECT keys FROM unused)::uuid[]);
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_forget_subjects(p_keys uuid[]) IS 'Installed by migrate for the app deadletters: c26d1c4d673205eb 15:cb74244d91f91662';

CREATE FUNCTION public.deadletters_get_automatic_rejection(p_letter uuid, p_status integer, p_disposition integer, p_group uuid, p_is_held boolean, p_has_changed boolean, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS TABLE(rejection text)
    LANGUAGE sql STABLE
    AS $$
    SELECT CASE
           WHEN p_is_held OR r.restriction = 'group_held' THEN 'held'
           WHEN p_has_changed THEN 'changed'
           WHEN p_kind = 'schedule' AND p_status = 2 THEN 'held'
           WHEN r.restriction IN ('has_warnings', 'refused', 'linked_task') THEN r.restriction
           WHEN r.restriction IS NOT NULL THEN 'muted'
           WHEN NOT (p_disposition = 1
                     OR p_kind <> 'schedule' AND EXISTS (
                        SELECT FROM public.deadletters_failure_groups g
                         WHERE g.group_id = p_group AND g.fixed_in_generation = p_generation)
                     OR public.deadletters_is_automatic(p_letter)) THEN 'manual_policy'
           END
      FROM public.deadletters_get_restriction(p_letter, p_now) r
$$;

COMMENT ON FUNCTION public.deadletters_get_automatic_rejection(p_letter uuid, p_status integer, p_disposition integer, p_group uuid, p_is_held boolean, p_has_changed boolean, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: a512022b09cf0b8f 15:d36012d2b53032b4';

CREATE FUNCTION public.deadletters_get_call_id(p_letter public.wh_dead_letters, p_destination text) RETURNS uuid
    LANGUAGE sql STABLE
    AS $$
    SELECT md5(CASE
           WHEN p_letter.stream_id IS NOT NULL THEN NULL
           WHEN p_letter.origin ? 'call' THEN ROW(
                p_letter.source_table, p_destination, p_letter.origin ->> 'call',
                -- Such a task does not continue its workflow again.
                p_letter.origin ? 'linked_tasks' AND p_letter.metadata -> 'headers' ? 'deadletters-workflow-sent',
                CASE WHEN p_letter.edited_version IS NOT NULL THEN public.deadletters_hash_edit(p_letter.dead_letter_id) END)::text
           WHEN p_letter.source_table = 'wh_inbox' AND p_letter.metadata -> 'headers' ? 'task-backend' THEN
                ROW(p_letter.message_type, p_letter.metadata #> '{headers,task-queue}', sha256(p_letter.envelope_raw))::text
                || nullif(public.deadletters_json_start(p_letter.envelope -> 'event_data', 2147483647), '')
           END)::uuid
$$;

COMMENT ON FUNCTION public.deadletters_get_call_id(p_letter public.wh_dead_letters, p_destination text) IS 'Installed by migrate for the app deadletters: 6fc5e303cb990196 15:23a58c0ca390a82a';

CREATE FUNCTION public.deadletters_get_due_at(p_letter uuid, p_failed_at timestamp with time zone, p_cooldown_seconds double precision) RETURNS timestamp with time zone
    LANGUAGE sql STABLE
    AS $$
    SELECT p_failed_at + p_cooldown_seconds
           * (0.5 + ('x' || right(p_letter::text, 8))::bit(32)::bigint / 2::float8 ^ 33) * interval '1 second'
$$;

COMMENT ON FUNCTION public.deadletters_get_due_at(p_letter uuid, p_failed_at timestamp with time zone, p_cooldown_seconds double precision) IS 'Installed by migrate for the app deadletters: af0499aa09536e0f 15:fc2d430490053afa';

CREATE FUNCTION public.deadletters_get_first_due_times(p_source text, p_letters jsonb, p_now timestamp with time zone, p_cause text DEFAULT NULL::text) RETURNS jsonb
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (
        SELECT jsonb_object_agg(letter.id, deadletters_get_due_at(letter.id, p_now, p.cooldown_seconds))
          FROM (SELECT l.message_type, l.cause, l.failure_reason, array_agg(l.dead_letter_id) AS ids
                  FROM jsonb_to_recordset(p_letters) AS l(
                       dead_letter_id uuid, is_new boolean, message_type text, cause text, failure_reason integer)
                 WHERE l.is_new GROUP BY 1, 2, 3) kind
         CROSS JOIN LATERAL (
               SELECT p.cooldown_seconds FROM deadletters_evaluate_policy(
                      NULL, p_source, kind.message_type, coalesce(p_cause, kind.cause), kind.failure_reason, 0, NULL) p
                WHERE p.cooldown_seconds IS NOT NULL LIMIT 1) p
         CROSS JOIN LATERAL unnest(kind.ids) AS letter(id));
END $$;

COMMENT ON FUNCTION public.deadletters_get_first_due_times(p_source text, p_letters jsonb, p_now timestamp with time zone, p_cause text) IS 'Installed by migrate for the app deadletters: 716200783b1ac5fe 15:726f8f87474458c4';

CREATE FUNCTION public.deadletters_get_manual_links(p_letter uuid, p_policies jsonb DEFAULT NULL::jsonb) RETURNS text[]
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT link ->> 0
          FROM wh_dead_letters l, jsonb_array_elements(l.origin -> 'linked_tasks') link,
               LATERAL (SELECT link ->> 0
                        UNION ALL
                        SELECT p.message_type FROM deadletters_get_policies(p_policies) p WHERE link ->> 0 = '*') t(name)
         WHERE l.dead_letter_id = p_letter AND NOT EXISTS (
               SELECT FROM deadletters_evaluate_policy(
                      NULL, l.source_table, t.name, l.cause, l.failure_reason, 0, NULL, p_policies) p
                WHERE p.max_recoveries > 0)
         ORDER BY 1);
END $$;

COMMENT ON FUNCTION public.deadletters_get_manual_links(p_letter uuid, p_policies jsonb) IS 'Installed by migrate for the app deadletters: d4ad361dab9f812d 15:a8edf5779c2e8e1b';

CREATE FUNCTION public.deadletters_get_manual_rejection(p_letter uuid, p_source text, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean, p_confirmed_at timestamp with time zone, p_now timestamp with time zone) RETURNS TABLE(rejection text)
    LANGUAGE sql STABLE
    AS $$
    WITH group_decisions AS (
        SELECT r.restriction = 'group_held' AS is_held, g.held_at > p_confirmed_at AS is_new_hold, mute.is_new AS is_new_mute
          FROM public.deadletters_failure_groups g
         CROSS JOIN LATERAL (
               SELECT g.muted_at > p_confirmed_at
                      AND public.deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                               ARRAY[p_source], p_now) AS is_new) mute
         -- OFFSET 0 keeps the condition here, where it saves the call for most groups.
         CROSS JOIN LATERAL (
               SELECT * FROM public.deadletters_get_restriction(p_letter, p_now)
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

COMMENT ON FUNCTION public.deadletters_get_manual_rejection(p_letter uuid, p_source text, p_group uuid, p_is_held boolean, p_has_changed boolean, p_include_held boolean, p_confirmed_at timestamp with time zone, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 111d453854210651 15:56fa97b1c366b1cd';

CREATE TABLE public.deadletters_recovery_policies (
    id bigint NOT NULL,
    name character varying(100) NOT NULL,
    cause character varying(20) NOT NULL,
    failure_reason integer,
    is_automatic boolean DEFAULT true NOT NULL,
    max_recoveries integer DEFAULT 0 NOT NULL,
    cooldown_seconds integer DEFAULT 3600 NOT NULL,
    exhausted_action text DEFAULT 'hold'::text NOT NULL,
    message_type character varying(500) DEFAULT ''::character varying NOT NULL,
    source character varying(200) DEFAULT ''::character varying NOT NULL,
    waits_for_canary boolean DEFAULT false NOT NULL,
    CONSTRAINT deadletters_recovery_policies_action_valid CHECK ((exhausted_action = ANY (ARRAY['hold'::text, 'give_up'::text]))),
    CONSTRAINT deadletters_recovery_policies_automatic_has_cause CHECK (((NOT is_automatic) OR (NOT ((cause)::text = ''::text)))),
    CONSTRAINT deadletters_recovery_policies_cooldown_seconds_check CHECK ((cooldown_seconds >= 0)),
    CONSTRAINT deadletters_recovery_policies_max_recoveries_check CHECK ((max_recoveries >= 0))
);

CREATE FUNCTION public.deadletters_get_policies(p_policies jsonb) RETURNS SETOF public.deadletters_recovery_policies
    LANGUAGE sql STABLE
    AS $$
    SELECT * FROM public.deadletters_recovery_policies WHERE p_policies IS NULL
    UNION ALL
    SELECT * FROM jsonb_populate_recordset(NULL::public.deadletters_recovery_policies, p_policies) WHERE p_policies IS NOT NULL
$$;

COMMENT ON FUNCTION public.deadletters_get_policies(p_policies jsonb) IS 'Installed by migrate for the app deadletters: 24684a8915e57f92 15:98393196a978021f';

CREATE FUNCTION public.deadletters_get_rejection(p_letter uuid, p_cycle integer, p_row_version integer, p_include_held boolean, p_confirmed_at timestamp with time zone, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS TABLE(rejection text)
    LANGUAGE sql STABLE
    AS $$
    WITH letter AS (
        SELECT l.source_table AS source, l.recovery_status AS status, l.operator_disposition AS disposition,
               l.operator_disposition IN (2, 3)
               -- This task has probably done its work, and the next run usually selects it again.
               OR (l.recovery_status = 2 AND l.source_reason = 'recovery_logged_error') IS TRUE AS is_held,
               l.cycle <> coalesce(p_cycle, l.cycle) OR l.row_version <> coalesce(p_row_version, l.row_version) AS has_changed,
               (SELECT f.group_id FROM public.deadletters_group_fingerprints f
                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) AS group_id
          FROM public.wh_dead_letters l WHERE l.dead_letter_id = p_letter LIMIT 1
    )
    SELECT CASE
           WHEN status = 1 THEN 'recovering'
           WHEN status = 3 THEN 'recovered'
           WHEN status = 4 THEN 'given_up'
           WHEN status = 5 THEN 'redelivered'
           WHEN p_kind = 'manual' THEN (SELECT * FROM public.deadletters_get_manual_rejection(
                p_letter, source, group_id, is_held, has_changed, coalesce(p_include_held, false),
                coalesce(p_confirmed_at, 'infinity'), p_now))
           ELSE (SELECT * FROM public.deadletters_get_automatic_rejection(
                p_letter, status, disposition, group_id, is_held, has_changed, p_kind, p_generation, p_now))
           END
      FROM letter
    OFFSET 0  -- Otherwise the rules are evaluated again wherever the caller mentions the result.
$$;

COMMENT ON FUNCTION public.deadletters_get_rejection(p_letter uuid, p_cycle integer, p_row_version integer, p_include_held boolean, p_confirmed_at timestamp with time zone, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b37332266e82623b 15:06b430281b7ee173';

CREATE FUNCTION public.deadletters_get_restriction(p_letter uuid, p_now timestamp with time zone, p_policies jsonb DEFAULT NULL::jsonb) RETURNS TABLE(restriction text, own_disposition integer, holding_group uuid, muted_until timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    SELECT CASE
           WHEN own.disposition = 3 THEN 'given_up'
           WHEN own.disposition = 2 THEN 'held'
           WHEN holder.group_id IS NOT NULL THEN 'group_held'
           -- The first condition saves a call for most letters.
           WHEN (l.origin ? 'warnings' OR l.recoveries_total > 0 OR l.source_reason = 'task_interrupted')
                AND cardinality(public.deadletters_get_warnings(l.dead_letter_id)) > 0 THEN 'has_warnings'
           WHEN own.disposition = 1 THEN NULL
           WHEN l.origin ? 'refusal' THEN 'refused'
           WHEN l.origin ? 'linked_tasks'
                AND cardinality(public.deadletters_get_manual_links(l.dead_letter_id, p_policies)) > 0 THEN 'linked_task'
           WHEN coalesce(l.muted_until_generation, g.muted_until_generation, g.fixed_in) IS NOT NULL AND EXISTS (
                SELECT FROM (VALUES (l.muted_until_generation), (g.muted_until_generation), (g.fixed_in)) AS a(build)
                 WHERE a.build <> '' AND NOT public.deadletters_has_deployed(l.source_table, a.build))
               THEN 'awaits_build'
           WHEN greatest(l.muted_until, g.muted_until) > p_now THEN 'muted'
           -- A new fingerprint may yet inherit a hold, or the triage of an upgraded group. See groups/refingerprint.py.
           WHEN l.error_fingerprint_version > 3
                AND (EXISTS (SELECT FROM public.deadletters_failure_groups h
                              WHERE h.operator_disposition = 2)
                     OR EXISTS (SELECT FROM public.deadletters_failure_groups u WHERE u.upgraded_at IS NOT NULL))
                AND (SELECT f.site FROM public.deadletters_group_fingerprints f
                      WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version) IS NULL
               THEN 'awaits_group'
           END,
           own.disposition, holder.group_id, greatest(l.muted_until, g.muted_until)
      FROM public.wh_dead_letters l
      LEFT JOIN LATERAL (
           SELECT g.group_id,
                  CASE WHEN covers.hold THEN g.held_at END AS held_at,
                  CASE WHEN covers.mute THEN g.muted_until END AS muted_until,
                  CASE WHEN covers.mute THEN g.muted_until_generation END AS muted_until_generation,
                  CASE WHEN covers.fix AND g.state = 'fixed' THEN g.fixed_in_generation END AS fixed_in
             FROM public.deadletters_failure_groups g
            -- The decision of a user with limited permissions covers only the letters of their sources.
            CROSS JOIN LATERAL (
                  SELECT (l.source_table = ANY (g.held_sources)) IS NOT FALSE AS hold,
                         public.deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                              ARRAY[l.source_table], p_now) AS mute,
                         (l.source_table = ANY (g.fixed_sources)) IS NOT FALSE AS fix) covers
            WHERE g.group_id = (SELECT f.group_id FROM public.deadletters_group_fingerprints f
                                 WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version)
            LIMIT 1) g ON true
     CROSS JOIN LATERAL (
           SELECT CASE WHEN l.held_by_group IS NOT NULL AND l.operator_disposition = 2
                       THEN 0 ELSE l.operator_disposition END AS disposition) own
     CROSS JOIN LATERAL (
           SELECT CASE
                  WHEN own.disposition <> 0 THEN NULL
                  -- A copied hold stays with the letter if it fails with another error.
                  WHEN l.held_by_group IS NOT NULL AND (
                       SELECT h.held_at FROM public.deadletters_failure_groups h WHERE h.group_id = l.held_by_group) IS NOT NULL
                      THEN l.held_by_group
                  -- Releasing a single letter overrides its group's hold until the letter fails again. Reopening
                  -- also sets decided_at, but copies the hold, so that the case above applies.
                  WHEN l.decided_at >= greatest(g.held_at, l.dead_lettered_at) THEN NULL
                  WHEN g.held_at IS NOT NULL THEN g.group_id
                  END AS group_id) holder
     WHERE l.dead_letter_id = p_letter
     LIMIT 1
$$;

COMMENT ON FUNCTION public.deadletters_get_restriction(p_letter uuid, p_now timestamp with time zone, p_policies jsonb) IS 'Installed by migrate for the app deadletters: faf196294f86fe18 15:3232284217955882';

CREATE FUNCTION public.deadletters_get_token(p_letter uuid, p_cycle integer) RETURNS SETOF public.deadletters_recovery_tokens
    LANGUAGE sql STABLE
    AS $$
    SELECT * FROM public.deadletters_recovery_tokens t
     WHERE t.dead_letter_id = p_letter AND t.cycle = p_cycle ORDER BY t.id + 0 DESC LIMIT 1
$$;

COMMENT ON FUNCTION public.deadletters_get_token(p_letter uuid, p_cycle integer) IS 'Installed by migrate for the app deadletters: 5c1676e7272f572c 15:9aa3a797097c4120';

CREATE FUNCTION public.deadletters_get_warnings(p_letter uuid) RETURNS text[]
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (
        SELECT ARRAY(SELECT jsonb_array_elements_text(l.origin -> 'warnings')) || array_remove(ARRAY[
               CASE WHEN l.origin IS NULL AND l.recovery_status <> 3 AND (
                         l.source_reason = 'task_interrupted' OR EXISTS (
                         SELECT FROM deadletters_occurrences o
                          WHERE o.dead_letter_id = l.dead_letter_id AND o.source_reason = 'task_interrupted' OFFSET 0)) THEN
                    'An attempt was interrupted, and its outcome is unknown. It may have done some or all of its work.' END,
               CASE WHEN t.has_succeeded THEN
                    'An earlier recovery of this letter succeeded. Recovering it again would repeat the work.' END,
               CASE WHEN t.has_no_outcome THEN
                    'An earlier recovery was sent, and its outcome is unknown. The work may already have been done.'
               END], NULL)
          FROM wh_dead_letters l
         CROSS JOIN LATERAL (
               SELECT bool_or(t.confirmed_at IS NOT NULL) AS has_succeeded,
                      bool_or(t.sent_at IS NOT NULL AND t.confirmed_at IS NULL AND t.failed_at IS NULL) AS has_no_outcome
                 FROM deadletters_recovery_tokens t
                WHERE t.dead_letter_id = l.dead_letter_id
                  AND l.recovery_status NOT IN (1, 3)) t
         WHERE l.dead_letter_id = p_letter);
END $$;

COMMENT ON FUNCTION public.deadletters_get_warnings(p_letter uuid) IS 'Installed by migrate for the app deadletters: 92180355f599c65e 15:0456e7e7629c5f30';

CREATE FUNCTION public.deadletters_get_worker(p_origin jsonb) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'worker', CASE WHEN p_origin ->> 'side' = 'worker' THEN p_origin -> 'imported_from' END))
$$;

COMMENT ON FUNCTION public.deadletters_get_worker(p_origin jsonb) IS 'Installed by migrate for the app deadletters: d34c577e6fb65d6e 15:0b1c71bd166c364a';

CREATE FUNCTION public.deadletters_has_deployed(p_source text, p_build text) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT EXISTS (SELECT FROM public.deadletters_generations b
                    WHERE b.build = p_build
                      AND (b.source = p_source OR b.source = '' AND (
                           public.deadletters_follows_project(p_source)
                           OR NOT EXISTS (SELECT FROM public.deadletters_remote_sources r WHERE r.name = p_source)
                              AND b.first_seen_at < (SELECT min(w.first_seen_at) FROM public.deadletters_source_workers w
                                                      WHERE w.source = p_source))))
$$;

COMMENT ON FUNCTION public.deadletters_has_deployed(p_source text, p_build text) IS 'Installed by migrate for the app deadletters: 98bf05a423477574 15:76935119d04ae41c';

CREATE FUNCTION public.deadletters_has_reached_group(p_group uuid, p_build text, p_sources text[]) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT coalesce(bool_or(CASE WHEN public.deadletters_has_deployed(s.name, p_build)
                                 THEN public.deadletters_build_concerns_source(p_group, p_build, s.name) ELSE false END),
                    public.deadletters_has_deployed('', p_build))
      FROM (SELECT DISTINCT c.source_table AS name
              FROM public.deadletters_group_fingerprints f JOIN public.deadletters_group_counts c USING (fingerprint, version)
             WHERE f.group_id = p_group AND (c.source_table = ANY (p_sources)) IS NOT FALSE) s
$$;

COMMENT ON FUNCTION public.deadletters_has_reached_group(p_group uuid, p_build text, p_sources text[]) IS 'Installed by migrate for the app deadletters: 6f79b7585eaf1d2d 15:4b7fa0686d820164';

CREATE FUNCTION public.deadletters_has_unnamed_arguments(p_metadata jsonb, p_origin jsonb, p_envelope jsonb) RETURNS boolean
    LANGUAGE sql IMMUTABLE
    AS $_$
    SELECT CASE WHEN p_origin ->> 'message_format' IS DISTINCT FROM 'celery' THEN false
                WHEN p_metadata ->> 'parameters' ~ '^[^;*]+(;|$)' THEN false
                WHEN jsonb_typeof(coalesce(p_envelope #> '{event_data, 0}', p_envelope #> '{event_data, args}')) = 'array'
                THEN jsonb_array_length(coalesce(p_envelope #> '{event_data, 0}', p_envelope #> '{event_data, args}'))
                     > cardinality(string_to_array(
                           rtrim(substring(coalesce(p_metadata ->> 'parameters', '') FROM '^[^;*]*'), ', '), ','))
                ELSE coalesce(p_metadata ->> 'parameters' ~ '^[^;]*[*]', false) END
$_$;

COMMENT ON FUNCTION public.deadletters_has_unnamed_arguments(p_metadata jsonb, p_origin jsonb, p_envelope jsonb) IS 'Installed by migrate for the app deadletters: 21971d4c07d4e6fc 15:cb50905165cd3fd2';

CREATE FUNCTION public.deadletters_hash_edit(p_letter uuid) RETURNS bytea
    LANGUAGE sql STABLE
    AS $$
    SELECT sha256(coalesce(edit.envelope_raw, convert_to(edit.envelope::text, 'UTF8')))
      FROM (SELECT * FROM public.deadletters_payload_versions WHERE dead_letter_id = p_letter ORDER BY version DESC LIMIT 1) edit
      JOIN public.deadletters_payload_versions original ON original.dead_letter_id = p_letter AND original.version = 1
     WHERE edit.message_id <> original.message_id
$$;

COMMENT ON FUNCTION public.deadletters_hash_edit(p_letter uuid) IS 'Installed by migrate for the app deadletters: 75d199cf9753f034 15:022a0e1e6e377252';

CREATE FUNCTION public.deadletters_hold_lost_letters(p_limit integer, p_grace interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.last_recovery_at < p_now - p_grace
           AND l.redelivered_at IS NULL AND NOT EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id))
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now)
$$;

COMMENT ON FUNCTION public.deadletters_hold_lost_letters(p_limit integer, p_grace interval, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: a6b631ad10eab2c5 15:4a43c6b0e31473e9';

CREATE FUNCTION public.deadletters_hold_timed_out(p_letters uuid[], p_now timestamp with time zone, p_reason text DEFAULT 'message_lost'::text, p_unsent uuid[] DEFAULT '{}'::uuid[]) RETURNS integer
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE wh_dead_letters
       SET recovery_status = 2, row_version = row_version + 1
     WHERE dead_letter_id = ANY (p_letters);
    -- A drainer may have been killed after it had handed the message to a connector.
    UPDATE deadletters_recovery_tokens SET sent_at = p_now
     WHERE id = ANY (ARRAY(
           SELECT t.id FROM wh_dead_letters l, deadletters_get_token(l.dead_letter_id, l.cycle + 1) t
            WHERE l.dead_letter_id = ANY (p_letters) AND l.dead_letter_id <> ALL (p_unsent) AND l.origin IS NOT NULL));
    SELECT deadletters_apply_policies(p_letters, p_now);
    SELECT deadletters_record_timeouts(p_letters, p_reason, p_now);
    SELECT cardinality(p_letters);
$$;

COMMENT ON FUNCTION public.deadletters_hold_timed_out(p_letters uuid[], p_now timestamp with time zone, p_reason text, p_unsent uuid[]) IS 'Installed by migrate for the app deadletters: f035baed80bbf294 15:88218c7eba4cb1dc';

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

COMMENT ON FUNCTION public.deadletters_hook_failure(p_text text, p_detail jsonb) IS 'Installed by migrate for the app deadletters: a48729ab4820f99c 15:582c3f3bc2b175a2';

CREATE FUNCTION public.deadletters_hook_id(p_letter uuid, p_number integer) RETURNS uuid
    LANGUAGE sql STABLE
    AS $$
    SELECT md5('occurrence ' || p_number || ' of ' || p_letter)::uuid
$$;

COMMENT ON FUNCTION public.deadletters_hook_id(p_letter uuid, p_number integer) IS 'Installed by migrate for the app deadletters: f2e1a9fbd87b688c 15:cc849b9b249ef7ed';

CREATE FUNCTION public.deadletters_import(p_connector text, p_messages jsonb, p_bodies bytea[], p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_due_times jsonb := deadletters_get_first_due_times(p_connector, p_messages, p_now, 'imported');
    v_failures jsonb;
BEGIN
    -- RabbitMQ repeats the time of the first failure, which says nothing about the order of this one.
    UPDATE deadletters_recovery_tokens t
       SET failed_at = greatest(t.failed_at, CASE WHEN f.ends_recovery THEN f.failed_at END),
           copy_failed_at = greatest(t.copy_failed_at, CASE WHEN f.ends_recovery IS NOT TRUE THEN f.failed_at END)
      FROM (SELECT token.id, m.ends_recovery,
                   CASE WHEN m.failed_at > l.first_dead_lettered_at THEN m.failed_at ELSE p_now END AS failed_at
              FROM jsonb_to_recordset(p_messages) AS m(
                   dead_letter_id uuid, is_new boolean, token_id bigint, ends_recovery boolean, failed_at timestamptz)
             CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
             CROSS JOIN LATERAL (
                   SELECT coalesce(m.token_id, max(t.id + 0)) AS id FROM deadletters_recovery_tokens t
                    WHERE t.dead_letter_id = m.dead_letter_id) token
             WHERE NOT m.is_new) f
     WHERE t.id = f.id;
    PERFORM deadletters_withdraw_unsent(array_agg(m.dead_letter_id), p_now)
       FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid, is_new boolean) WHERE NOT m.is_new HAVING count(*) > 0;

    WITH messages AS MATERIALIZED (
        SELECT m.*, least(m.failed_at, p_now) AS dead_lettered_at, jsonb_build_object('imported_at', p_now) AS stamp
          FROM ROWS FROM (jsonb_to_recordset(p_messages) AS (
               dead_letter_id uuid, source_id uuid, import_key uuid, is_new boolean, token_cycle integer,
               keeps_message boolean, error_line text, message_type text, destination text, stream_id uuid,
               event_data text, decoded text, metadata jsonb, origin jsonb, item_id uuid, recovered_number integer,
               failure_reason integer, error_text text, failure_detail jsonb, failed_at timestamptz, attempts integer,
               generation text, fingerprint text, fingerprint_version smallint, source_reason text), unnest(p_bodies)) AS m(
               dead_letter_id, source_id, import_key, is_new, token_cycle, keeps_message, error_line, message_type,
               destination, stream_id, event_data, decoded, metadata, origin, item_id, recovered_number, failure_reason,
               error_text, failure_detail, failed_at, attempts, generation, fingerprint, fingerprint_version, source_reason,
               body)
    ), created AS (
        INSERT INTO wh_dead_letters (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, origin, failure_reason, error_text, error_line, failure_detail, cause,
               attempts_when_dlq, delays_when_dlq, dead_lettered_at, first_dead_lettered_at, generation,
               error_fingerprint, error_fingerprint_version, source_reason, next_recovery_at)
        SELECT m.dead_letter_id, p_connector, m.source_id, m.stream_id, m.message_type, m.destination,
               deadletters_set_decoded(jsonb_build_object('event_data', m.event_data::jsonb), m.decoded),
               m.metadata, m.body, octet_length(m.body), m.origin || m.stamp, m.failure_reason, m.error_text, m.error_line,
               m.failure_detail, 'imported', m.attempts, 0, m.dead_lettered_at, m.dead_lettered_at, m.generation,
               m.fingerprint, m.fingerprint_version, m.source_reason, (v_due_times ->> m.dead_letter_id::text)::timestamptz
          FROM messages m
         WHERE m.is_new
    ), reopened AS (
        UPDATE wh_dead_letters l
           SET envelope = deadletters_set_decoded(l.envelope, m.decoded),
               metadata = CASE WHEN NOT m.keeps_message THEN deadletters_merge_workflow_sent(m.metadata, l.metadata)
                               ELSE deadletters_merge_workflow_sent(l.metadata, m.metadata) END
                          || deadletters_merge_parameters(l.metadata, m.metadata, l.message_type = m.message_type),
               origin = CASE WHEN NOT m.keeps_message THEN m.origin ELSE l.origin - 'refusal' END || m.stamp
                        || deadletters_merge_warnings(l.origin, m.origin) || deadletters_get_worker(m.origin)
                        || CASE WHEN m.origin ? 'sightings' THEN jsonb_build_object('sightings', m.origin -> 'sightings')
                                ELSE '{}' END
                        || CASE WHEN l.origin ? 'route' THEN jsonb_build_object('route', l.origin -> 'route') ELSE '{}' END,
               destination = CASE WHEN m.keeps_message OR l.origin ? 'route' THEN l.destination
                                  ELSE coalesce(m.destination, l.destination) END,
               failure_reason = m.failure_reason, source_reason = m.source_reason, error_text = m.error_text,
               error_line = m.error_line, failure_detail = m.failure_detail,
               cause = 'imported', attempts_when_dlq = m.attempts, delays_when_dlq = 0, generation = m.generation,
               dead_lettered_at = CASE WHEN deadletters_is_probe(m.item_id) THEN l.dead_lettered_at
                                       -- RabbitMQ repeats the time of the first failure.
                                       WHEN m.dead_lettered_at > greatest(l.dead_lettered_at, l.last_recovery_at)
                                       THEN m.dead_lettered_at ELSE p_now END,
               dead_lettered_by = NULL, error_fingerprint = m.fingerprint,
               error_fingerprint_version = m.fingerprint_version, fingerprint_checked_at = NULL,
               -- The message can return before the outbox has recorded its redelivery, which then changes nothing.
               cycle = l.cycle + (l.recovery_status = 1 AND l.redelivered_at IS NULL)::integer,
               occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
               recovery_status = CASE m.source_reason WHEN 'recovery_logged_error' THEN 2
                                 ELSE 0 END,
               recovered_at = NULL, next_recovery_at = NULL
          FROM messages m
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT dead_letter_id FROM messages WHERE NOT is_new))
           AND l.dead_letter_id = m.dead_letter_id
        RETURNING l.dead_letter_id, m.is_new, m.failure_detail, m.import_key, m.token_cycle, m.item_id, m.recovered_number
    )
    SELECT jsonb_agg(f) INTO v_failures
      FROM (SELECT *, NULL::text AS message_type, NULL::integer AS failure_reason, NULL::text AS fingerprint,
                   NULL::smallint AS fingerprint_version
              FROM reopened
            UNION ALL
            SELECT dead_letter_id, is_new, failure_detail, import_key, token_cycle, NULL, NULL, message_type, failure_reason,
                   -- A letter that has warnings, linked tasks or no destination needs its own decision.
                   CASE WHEN destination IS NOT NULL AND coalesce(origin -> 'warnings', '[]') = '[]'
                             AND NOT origin ? 'linked_tasks' THEN fingerprint END,
                   fingerprint_version
              FROM messages WHERE is_new) f;
    PERFORM deadletters_record_failures(v_failures, p_now);
    PERFORM deadletters_accept_logged_errors(array_agg(m.item_id), p_now)
       FROM jsonb_to_recordset(p_messages) AS m(item_id uuid, source_reason text)
      WHERE m.source_reason = 'recovery_logged_error' HAVING count(*) > 0;
END $$;

COMMENT ON FUNCTION public.deadletters_import(p_connector text, p_messages jsonb, p_bodies bytea[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 61f23216f1064565 15:ea0dcd744456909c';

CREATE FUNCTION public.deadletters_includes_fix(p_source text, p_build text, p_fix text) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT p_build = p_fix OR p_build NOT IN ('', 'unversioned') AND public.deadletters_has_deployed(p_source, p_fix) AND (
        SELECT coalesce(bool_or(EXISTS (SELECT FROM public.deadletters_generations f
                                         WHERE (f.service, f.build, f.source) = (b.service, p_fix, b.source)
                                           AND f.first_seen_at < b.first_seen_at)), true)
          FROM public.deadletters_generations b
         WHERE b.build = p_build
           AND (b.source = p_source
                OR b.source = '' AND NOT EXISTS (SELECT FROM public.deadletters_remote_sources r WHERE r.name = p_source)))
$$;

COMMENT ON FUNCTION public.deadletters_includes_fix(p_source text, p_build text, p_fix text) IS 'Installed by migrate for the app deadletters: 11ed23c6b277e23d 15:a6a8778becbad3a6';

CREATE FUNCTION public.deadletters_is_automatic(p_letter uuid) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM wh_dead_letters l
          LEFT JOIN LATERAL deadletters_evaluate_policy(
               l.dead_letter_id, l.source_table, l.message_type, l.cause, l.failure_reason, 0, NULL) p ON true
         WHERE l.dead_letter_id = p_letter AND (l.origin IS NULL OR l.cause = 'imported')
           AND (p.is_automatic OR l.cause = 'no_handler' AND p.is_opted_out IS NOT TRUE));
END $$;

COMMENT ON FUNCTION public.deadletters_is_automatic(p_letter uuid) IS 'Installed by migrate for the app deadletters: d312a0a7d45b3696 15:6887948bce2cdc14';

CREATE FUNCTION public.deadletters_is_erasure(p_old text, p_new text) RETURNS boolean
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT coalesce(p_old LIKE replace(regexp_replace(p_new, '([\\%_])', '\\\1', 'g'), '[erased]', '_%'),
                    p_old IS NULL AND p_new IS NULL)
$$;

COMMENT ON FUNCTION public.deadletters_is_erasure(p_old text, p_new text) IS 'Installed by migrate for the app deadletters: 2243340d40284a44 15:933c492ddf712eb4';

CREATE FUNCTION public.deadletters_is_muted(p_until timestamp with time zone, p_until_build text, p_muted_sources text[], p_sources text[], p_now timestamp with time zone) RETURNS boolean
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (p_until > p_now OR p_until_build <> '') IS TRUE AND (p_muted_sources IS NULL OR p_sources <@ p_muted_sources)
$$;

COMMENT ON FUNCTION public.deadletters_is_muted(p_until timestamp with time zone, p_until_build text, p_muted_sources text[], p_sources text[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 16fd87b8ecf040e1 15:f78dc0728f1fdaf7';

CREATE FUNCTION public.deadletters_is_outdated(p_version smallint, p_checked_at timestamp with time zone, p_error text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$
    SELECT p_version = 1 AND p_checked_at IS NULL OR p_version = 2 AND (p_error IS NULL OR p_error ~ '^\s*$') OR p_version = 3
$_$;

COMMENT ON FUNCTION public.deadletters_is_outdated(p_version smallint, p_checked_at timestamp with time zone, p_error text) IS 'Installed by migrate for the app deadletters: 662d5d650bf93408 15:41bb0b4a2a5f236d';

CREATE FUNCTION public.deadletters_is_probe(p_item uuid) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN p_item IS NOT NULL AND EXISTS (SELECT FROM deadletters_recovery_items i WHERE i.item_id = p_item AND i.is_probe);
END $$;

COMMENT ON FUNCTION public.deadletters_is_probe(p_item uuid) IS 'Installed by migrate for the app deadletters: ebb6104b66bb4efa 15:221023ff8ada3e3b';

CREATE FUNCTION public.deadletters_is_subject_held(p_type text, p_id text) RETURNS boolean
    LANGUAGE sql STABLE
    AS $$
    SELECT EXISTS (SELECT FROM public.deadletters_legal_holds h
                    WHERE h.lifted_at IS NULL AND h.subject_type = p_type AND h.subject_id = p_id)
$$;

COMMENT ON FUNCTION public.deadletters_is_subject_held(p_type text, p_id text) IS 'Installed by migrate for the app deadletters: 12b11ffcf4a605f0 15:62431b05751c9999';

CREATE FUNCTION public.deadletters_issue_tokens(p_letters uuid[], p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_recovery_tokens (dead_letter_id, cycle, occurrence_number, edited_version, item_id, issued_at)
    SELECT l.dead_letter_id, l.cycle + 1, l.occurrence_count, l.edited_version, l.current_item_id, p_now
      FROM wh_dead_letters l
     WHERE l.dead_letter_id = ANY (p_letters) AND (l.origin IS NOT NULL OR l.source_table = 'wh_outbox');
END $$;

COMMENT ON FUNCTION public.deadletters_issue_tokens(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 937affd1bae3c202 15:95f417324ae10aa2';

CREATE FUNCTION public.deadletters_join_errors(p_error text, p_stored_error text) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT CASE WHEN nullif(p_stored_error, '') IS NULL OR p_stored_error = p_error THEN p_error
                WHEN p_error IS NULL THEN p_stored_error
                ELSE p_error || E'\nlast error: ' || p_stored_error END
$$;

COMMENT ON FUNCTION public.deadletters_join_errors(p_error text, p_stored_error text) IS 'Installed by migrate for the app deadletters: 3e09a95af054cfb3 15:9a255249ffd6a854';

CREATE FUNCTION public.deadletters_json_start(p_value jsonb, p_length integer) RETURNS text
    LANGUAGE plpgsql STABLE STRICT
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN left(p_value::text, p_length);
EXCEPTION WHEN program_limit_exceeded THEN
    RETURN '';
END $$;

COMMENT ON FUNCTION public.deadletters_json_start(p_value jsonb, p_length integer) IS 'Installed by migrate for the app deadletters: 3162e1f7641b0a07 15:25e6f06791c2e907';

CREATE FUNCTION public.deadletters_keeps_routing_key(p_metadata jsonb, p_origin jsonb, p_destination text) RETURNS boolean
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_origin ->> 'message_format' IS DISTINCT FROM 'celery'
           AND coalesce(p_metadata #>> '{properties, routing_keys, 0}',
                        nullif(p_origin #>> '{route, routing_key}', p_origin ->> 'imported_from'))
               NOT IN (p_destination, coalesce(p_origin #>> '{route, imported}', p_destination))
$$;

COMMENT ON FUNCTION public.deadletters_keeps_routing_key(p_metadata jsonb, p_origin jsonb, p_destination text) IS 'Installed by migrate for the app deadletters: d3c6082276f94c77 15:35893aa541e8da61';

CREATE FUNCTION public.deadletters_latest_occurrences(p_letters uuid[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT latest.id FROM unnest(p_letters) AS letter(id)
         CROSS JOIN LATERAL (
               SELECT o.id FROM deadletters_occurrences o
                WHERE o.dead_letter_id = letter.id ORDER BY o.number DESC LIMIT 1) latest);
END $$;

COMMENT ON FUNCTION public.deadletters_latest_occurrences(p_letters uuid[]) IS 'Installed by migrate for the app deadletters: 2ee661b506f7acdc 15:385023896fef48e3';

CREATE FUNCTION public.deadletters_lock_claimable(p_source text, p_worker uuid, p_destinations text[], p_brokers text[], p_limit integer, p_max_bytes bigint, p_lease interval, p_patience interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(message_id uuid, is_expired boolean)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_sort TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
#variable_conflict use_column
DECLARE
    v_lane text := 'connector:remote:' || p_source;
    v_build text;
    v_is_established boolean;
    v_count integer := 0;
    v_bytes bigint := 0;
    v_candidates NO SCROLL CURSOR FOR
        SELECT w.message_id, w.dead_letter_id, w.xmin AS version, w.lease_token IS NOT NULL AS is_expired, l.bytes
          FROM wh_outbox w
         CROSS JOIN LATERAL (
               SELECT coalesce(l.envelope_bytes + octet_length(l.metadata::text), 0) AS bytes FROM wh_dead_letters l
                WHERE l.dead_letter_id = w.dead_letter_id AND l.source_table = p_source LIMIT 1) l
         WHERE w.stream_id IS NULL AND w.processed_at IS NULL
           AND (coalesce(w.destination, ''), w.scheduled_for) >= (v_lane, '-infinity')
           AND (coalesce(w.destination, ''), w.scheduled_for) <= (v_lane, p_now)
           AND w.event_data ->> 'destination' = ANY (p_destinations)
           AND (w.only_generation IS NULL OR w.only_generation = v_build)
           AND (w.lease_token IS NULL OR v_is_established AND w.lease_expiry <= p_now AND (
                w.lease_expiry - p_lease <= p_now - p_patience OR NOT EXISTS (
                SELECT FROM deadletters_source_workers k
                 WHERE k.source = p_source AND k.worker_id = w.instance_id AND k.last_seen_at > p_now - p_lease)))
           AND (w.event_data ->> 'broker' IS NULL OR w.event_data ->> 'broker' = ANY (p_brokers)
                OR w.event_data ->> 'broker' NOT IN (
                   SELECT unnest(k.brokers) FROM deadletters_source_workers k
                    WHERE k.source = p_source AND (k.last_seen_at > p_now - p_patience OR NOT v_is_established)))
         ORDER BY coalesce(w.destination, ''), w.scheduled_for, w.position;
BEGIN
    IF queues_claim_limit_wh_outbox(v_lane, p_limit, p_lease) = 0 THEN
        RETURN;
    END IF;
    SELECT k.build, k.connected_since <= p_now - p_lease INTO v_build, v_is_established
      FROM deadletters_source_workers k WHERE k.source = p_source AND k.worker_id = p_worker;

    FOR v_next IN v_candidates LOOP
        EXIT WHEN v_count > 0 AND v_bytes + v_next.bytes > p_max_bytes;
        -- The message has another version if it was claimed after the cursor was opened.
        PERFORM FROM wh_dead_letters l, wh_outbox w
          WHERE l.dead_letter_id = v_next.dead_letter_id AND w.message_id = v_next.message_id AND w.xmin = v_next.version
            FOR UPDATE OF l, w SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        RETURN QUERY SELECT v_next.message_id, v_next.is_expired;
        v_count := v_count + 1;
        v_bytes := v_bytes + v_next.bytes;
        EXIT WHEN v_count >= p_limit;
    END LOOP;
END $$;

COMMENT ON FUNCTION public.deadletters_lock_claimable(p_source text, p_worker uuid, p_destinations text[], p_brokers text[], p_limit integer, p_max_bytes bigint, p_lease interval, p_patience interval, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: a5929d71db9d651c 15:3d5e11436c2eac1e';

CREATE FUNCTION public.deadletters_lock_item_groups(p_items uuid[]) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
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

COMMENT ON FUNCTION public.deadletters_lock_item_groups(p_items uuid[]) IS 'Installed by migrate for the app deadletters: c43d48272f5bf4a8 15:06f94ac4d23abb48';

CREATE FUNCTION public.deadletters_lock_letters_wh_inbox(p_message_ids uuid[], p_proposed_ids uuid[]) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM (SELECT w.dead_letter_id FROM wh_inbox w WHERE w.message_id = ANY (p_message_ids)
                UNION
                SELECT f.dead_letter_id FROM deadletters_find_letters('wh_inbox', p_message_ids) f
                UNION
                SELECT unnest(p_proposed_ids)
                ORDER BY 1) AS candidate(id)
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = candidate.id LIMIT 1 FOR UPDATE) l);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_letters_wh_inbox(p_message_ids uuid[], p_proposed_ids uuid[]) IS 'Installed by migrate for the app deadletters: bc470a940549ee49 15:107b00c46464cc63';

CREATE FUNCTION public.deadletters_lock_letters_wh_outbox(p_message_ids uuid[], p_proposed_ids uuid[]) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM (SELECT w.dead_letter_id FROM wh_outbox w WHERE w.message_id = ANY (p_message_ids)
                UNION
                SELECT f.dead_letter_id FROM deadletters_find_letters('wh_outbox', p_message_ids) f
                UNION
                SELECT unnest(p_proposed_ids)
                ORDER BY 1) AS candidate(id)
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = candidate.id LIMIT 1 FOR UPDATE) l);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_letters_wh_outbox(p_message_ids uuid[], p_proposed_ids uuid[]) IS 'Installed by migrate for the app deadletters: 4172ab9e50155a25 15:ff5079432e17d9c5';

CREATE FUNCTION public.deadletters_lock_letters_wh_perspective_events(p_message_ids uuid[], p_proposed_ids uuid[]) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT l.dead_letter_id
          FROM (SELECT w.dead_letter_id FROM wh_perspective_events w WHERE w.event_work_id = ANY (p_message_ids)
                UNION
                SELECT f.dead_letter_id FROM deadletters_find_letters('wh_perspective_events', p_message_ids) f
                UNION
                SELECT unnest(p_proposed_ids)
                ORDER BY 1) AS candidate(id)
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = candidate.id LIMIT 1 FOR UPDATE) l);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_letters_wh_perspective_events(p_message_ids uuid[], p_proposed_ids uuid[]) IS 'Installed by migrate for the app deadletters: a8dd798a4735c5d0 15:1130bb96da7e0b26';

CREATE FUNCTION public.deadletters_lock_messages_wh_inbox(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT w.message_id FROM wh_inbox w
          LEFT JOIN LATERAL (
               SELECT * FROM wh_streams s WHERE s.queue = 'wh_inbox' AND s.stream_id = w.stream_id LIMIT 1) s ON true
         WHERE w.message_id = ANY (p_message_ids)
           AND CASE WHEN p_lease_token IS NOT NULL THEN p_lease_token IN (w.lease_token, s.lease_token)
                    ELSE p_force OR (w.lease_expiry > p_now AND w.instance_id IS DISTINCT FROM p_instance_id
                                     OR s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id)
                                    IS NOT TRUE END
         ORDER BY w.message_id
           FOR UPDATE OF w);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_messages_wh_inbox(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 95f84a6cc40b6c33 15:4bb2f19634d6d6d9';

CREATE FUNCTION public.deadletters_lock_messages_wh_outbox(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT w.message_id FROM wh_outbox w
          LEFT JOIN LATERAL (
               SELECT * FROM wh_streams s WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id LIMIT 1) s ON true
         WHERE w.message_id = ANY (p_message_ids)
           AND CASE WHEN p_lease_token IS NOT NULL THEN p_lease_token IN (w.lease_token, s.lease_token)
                    ELSE p_force OR (w.lease_expiry > p_now AND w.instance_id IS DISTINCT FROM p_instance_id
                                     OR s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id)
                                    IS NOT TRUE END
         ORDER BY w.message_id
           FOR UPDATE OF w);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_messages_wh_outbox(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: afa2a374444e96aa 15:588b684a32642316';

CREATE FUNCTION public.deadletters_lock_messages_wh_perspective_events(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN ARRAY(
        SELECT w.event_work_id FROM wh_perspective_events w
          LEFT JOIN LATERAL (
               SELECT * FROM wh_streams s WHERE s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id LIMIT 1) s ON true
         WHERE w.event_work_id = ANY (p_message_ids)
           AND CASE WHEN p_lease_token IS NOT NULL THEN p_lease_token IN (w.lease_token, s.lease_token)
                    ELSE p_force OR (w.lease_expiry > p_now AND w.instance_id IS DISTINCT FROM p_instance_id
                                     OR s.lease_expiry > p_now AND s.instance_id IS DISTINCT FROM p_instance_id)
                                    IS NOT TRUE END
         ORDER BY w.event_work_id
           FOR UPDATE OF w);
END $$;

COMMENT ON FUNCTION public.deadletters_lock_messages_wh_perspective_events(p_message_ids uuid[], p_instance_id uuid, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 35b482c0f7c31824 15:dfebea915429536d';

CREATE FUNCTION public.deadletters_lock_newly_handled(p_worker_timeout interval, p_max_recoveries integer, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS SETOF uuid
    LANGUAGE sql
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
     WHERE l.cause = 'no_handler' AND l.recovery_status = 0
       AND l.source_table IN ('wh_inbox', 'wh_perspective_events') AND l.dead_lettered_at < h.reported_at
       AND l.next_recovery_at IS NULL AND l.recovery_attempts < p_max_recoveries
       AND (SELECT r.restriction FROM deadletters_get_restriction(l.dead_letter_id, p_now) r) IS NULL
       AND deadletters_is_automatic(l.dead_letter_id)
     ORDER BY l.dead_lettered_at, l.dead_letter_id
     LIMIT p_limit FOR UPDATE OF l SKIP LOCKED
$_$;

COMMENT ON FUNCTION public.deadletters_lock_newly_handled(p_worker_timeout interval, p_max_recoveries integer, p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: de2bab8f8fca6870 15:3d2d3d613f16c2c6';

CREATE FUNCTION public.deadletters_lock_streams_wh_inbox(p_moves jsonb) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_blocking uuid[] := '{}';
    v_message record;
BEGIN
    FOR v_message IN
        SELECT m.source_id, w.queue, w.stream_id
          FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
         CROSS JOIN LATERAL (
               SELECT 'wh_inbox' AS queue, w.stream_id FROM wh_inbox w WHERE w.message_id = m.source_id LIMIT 1) w
         WHERE m.blocks_stream IS NOT FALSE AND w.stream_id IS NOT NULL
           AND coalesce(m.blocks_stream, false OR (
               SELECT s.held_by FROM wh_streams s WHERE s.queue = w.queue AND s.stream_id = w.stream_id) IS NOT NULL)
         ORDER BY w.queue, w.stream_id
    LOOP
        PERFORM FROM wh_streams s WHERE s.queue = v_message.queue AND s.stream_id = v_message.stream_id FOR UPDATE;
        v_blocking := v_blocking || v_message.source_id;
    END LOOP;
    RETURN v_blocking;
END $$;

COMMENT ON FUNCTION public.deadletters_lock_streams_wh_inbox(p_moves jsonb) IS 'Installed by migrate for the app deadletters: 7d419c3571e84f69 15:0b4a63d0ebe5a2f9';

CREATE FUNCTION public.deadletters_lock_streams_wh_outbox(p_moves jsonb) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_blocking uuid[] := '{}';
    v_message record;
BEGIN
    FOR v_message IN
        SELECT m.source_id, w.queue, w.stream_id
          FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
         CROSS JOIN LATERAL (
               SELECT 'wh_outbox' AS queue, w.stream_id FROM wh_outbox w WHERE w.message_id = m.source_id LIMIT 1) w
         WHERE m.blocks_stream IS NOT FALSE AND w.stream_id IS NOT NULL
           AND coalesce(m.blocks_stream, false OR (
               SELECT s.held_by FROM wh_streams s WHERE s.queue = w.queue AND s.stream_id = w.stream_id) IS NOT NULL)
         ORDER BY w.queue, w.stream_id
    LOOP
        PERFORM FROM wh_streams s WHERE s.queue = v_message.queue AND s.stream_id = v_message.stream_id FOR UPDATE;
        v_blocking := v_blocking || v_message.source_id;
    END LOOP;
    RETURN v_blocking;
END $$;

COMMENT ON FUNCTION public.deadletters_lock_streams_wh_outbox(p_moves jsonb) IS 'Installed by migrate for the app deadletters: 2bf5989fa26402ca 15:c24f422045378490';

CREATE FUNCTION public.deadletters_lock_streams_wh_perspective_events(p_moves jsonb) RETURNS uuid[]
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_blocking uuid[] := '{}';
    v_message record;
BEGIN
    FOR v_message IN
        SELECT m.source_id, w.queue, w.stream_id
          FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, blocks_stream boolean)
         CROSS JOIN LATERAL (
               SELECT 'wh_perspective_events:' || w.perspective_name AS queue, w.stream_id FROM wh_perspective_events w WHERE w.event_work_id = m.source_id LIMIT 1) w
         WHERE m.blocks_stream IS NOT FALSE AND w.stream_id IS NOT NULL
           AND coalesce(m.blocks_stream, true OR (
               SELECT s.held_by FROM wh_streams s WHERE s.queue = w.queue AND s.stream_id = w.stream_id) IS NOT NULL)
         ORDER BY w.queue, w.stream_id
    LOOP
        PERFORM FROM wh_streams s WHERE s.queue = v_message.queue AND s.stream_id = v_message.stream_id FOR UPDATE;
        v_blocking := v_blocking || v_message.source_id;
    END LOOP;
    RETURN v_blocking;
END $$;

COMMENT ON FUNCTION public.deadletters_lock_streams_wh_perspective_events(p_moves jsonb) IS 'Installed by migrate for the app deadletters: abc915e3b7e1cc36 15:40fc541f7c1934b7';

CREATE FUNCTION public.deadletters_mark_recovering(p_sent uuid[], p_messages jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    UPDATE wh_dead_letters l
       SET recovery_status = 1, recoveries_total = l.recoveries_total + 1,
           last_recovery_at = p_now,
           origin = CASE WHEN l.origin ? 'refusal' THEN l.origin - 'refusal' ELSE l.origin END,
           recovery_attempts = l.recovery_attempts
                               + (p_kind = 'schedule' AND l.operator_disposition <> 1
                                  AND NOT deadletters_is_probe(e.item_id))::integer,
           next_recovery_at = NULL, redelivered_at = NULL, row_version = l.row_version + 1,
           current_item_id = e.item_id, source_id = e.message_id, original_id = e.original_id,
           retried_on_generations = CASE WHEN p_kind = 'replay' AND NOT l.retried_on_generations @> ARRAY[p_generation]
               THEN l.retried_on_generations || p_generation ELSE l.retried_on_generations END,
           operator_disposition = CASE l.operator_disposition WHEN 1 THEN 0
                                       ELSE l.operator_disposition END
      FROM jsonb_to_recordset(p_messages) AS e(dead_letter_id uuid, item_id uuid, message_id uuid, original_id uuid)
     WHERE l.dead_letter_id = ANY (p_sent) AND l.dead_letter_id = e.dead_letter_id;
    -- skip_reason stays until the next outcome: it may record that a perspective has already applied the event.
    UPDATE deadletters_occurrences o
       SET recovery_sent_at = p_now, recovery_actor = p_actor, outcome = NULL, recovery_ended_at = NULL,
           recovery_item_id = (SELECT l.current_item_id FROM wh_dead_letters l
                                WHERE l.dead_letter_id = o.dead_letter_id)
     WHERE o.id = ANY (deadletters_latest_occurrences(p_sent));
END $$;

COMMENT ON FUNCTION public.deadletters_mark_recovering(p_sent uuid[], p_messages jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 40dc61c5dd333bad 15:5b8f94c3293291df';

CREATE FUNCTION public.deadletters_mark_regressed_sources(p_failures jsonb) RETURNS void
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE deadletters_fingerprint_sources s SET regressed_at = e.last
      FROM jsonb_to_recordset(p_failures) AS e(source_table text, fingerprint varchar, version smallint, last timestamptz)
      JOIN deadletters_group_fingerprints f USING (fingerprint, version)
      JOIN deadletters_failure_groups g USING (group_id)
     WHERE (s.source_table, s.fingerprint, s.version) = (e.source_table, e.fingerprint, e.version)
       AND g.state = 'regressed' AND e.last >= g.state_at AND (s.regressed_at IS NULL OR s.regressed_at < g.state_at)
$$;

COMMENT ON FUNCTION public.deadletters_mark_regressed_sources(p_failures jsonb) IS 'Installed by migrate for the app deadletters: 89f9082073027cd7 15:7e6773ac3056eae2';

CREATE FUNCTION public.deadletters_matches_source(p_source text, p_policy_source text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT p_policy_source = '' OR p_policy_source = CASE p_source WHEN 'broker' THEN 'wh_inbox' ELSE p_source END
$$;

COMMENT ON FUNCTION public.deadletters_matches_source(p_source text, p_policy_source text) IS 'Installed by migrate for the app deadletters: c9201f5bfe8756d6 15:67e0a2d5d74d969c';

CREATE FUNCTION public.deadletters_matches_type(p_type text, p_pattern text) RETURNS boolean
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT p_pattern = '' OR starts_with(p_type, split_part(p_pattern, '*', 1))  -- Rejects most patterns cheaply.
           AND p_type LIKE replace(replace(replace(replace(p_pattern, '\', '\\'), '%', '\%'), '_', '\_'), '*', '%')
$$;

COMMENT ON FUNCTION public.deadletters_matches_type(p_type text, p_pattern text) IS 'Installed by migrate for the app deadletters: df8e13cae6bbc17f 15:3b21c85334867d20';

CREATE FUNCTION public.deadletters_may_return(p_item uuid) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN EXISTS (SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                    WHERE i.item_id = p_item AND i.state <> 'skipped' AND i.reason <> 'kept_failing'
                      AND r.wait_ends_at IS NOT NULL AND r.finished_at IS NULL);
END $$;

COMMENT ON FUNCTION public.deadletters_may_return(p_item uuid) IS 'Installed by migrate for the app deadletters: 8020212332650ce4 15:ba81082be2df2fb3';

CREATE FUNCTION public.deadletters_merge_parameters(p_old jsonb, p_new jsonb, p_is_same_type boolean) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'parameters', coalesce(p_old -> 'parameters', CASE WHEN p_is_same_type THEN p_new -> 'parameters' END)))
$$;

COMMENT ON FUNCTION public.deadletters_merge_parameters(p_old jsonb, p_new jsonb, p_is_same_type boolean) IS 'Installed by migrate for the app deadletters: 91bc43344cf9c30a 15:fd4dac9d8211adc4';

CREATE FUNCTION public.deadletters_merge_warnings(p_old jsonb, p_new jsonb) RETURNS jsonb
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object('warnings', jsonb_agg(w.text ORDER BY w.number)))
      FROM (SELECT text, min(number) AS number
              FROM jsonb_array_elements(coalesce(p_old -> 'warnings', '[]') || coalesce(p_new -> 'warnings', '[]'))
                   WITH ORDINALITY AS w(text, number)
             GROUP BY 1 ORDER BY 2 LIMIT 20) w
$$;

COMMENT ON FUNCTION public.deadletters_merge_warnings(p_old jsonb, p_new jsonb) IS 'Installed by migrate for the app deadletters: a76e6db3d7c30986 15:e8e5c71cfb44430d';

CREATE FUNCTION public.deadletters_merge_workflow_sent(p_metadata jsonb, p_other jsonb) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $_$
    SELECT CASE WHEN task_id IS NULL OR p_metadata #> '{headers, $pairs}' @> jsonb_build_array(pair) THEN p_metadata
                WHEN p_metadata -> 'headers' ? '$pairs' THEN jsonb_insert(p_metadata, '{headers, $pairs, -1}', pair, true)
                ELSE jsonb_set(p_metadata, '{headers, deadletters-workflow-sent}', task_id) END
      FROM coalesce(p_other #> '{headers, deadletters-workflow-sent}', jsonb_path_query_first(
               p_other, 'strict $.headers."$pairs"[*] ? (@[0] == "deadletters-workflow-sent")[1]', silent => true)) AS task_id,
           jsonb_build_array('deadletters-workflow-sent', task_id) AS pair
$_$;

COMMENT ON FUNCTION public.deadletters_merge_workflow_sent(p_metadata jsonb, p_other jsonb) IS 'Installed by migrate for the app deadletters: ed2bcaa9b9aa8778 15:9ea94bd77bcbef2a';

CREATE FUNCTION public.deadletters_move_batch(p_source_table text, p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid DEFAULT NULL::uuid, p_force boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.deadletters_move_batch(p_source_table text, p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 7c6d72e88fb5aea2 15:7320371bd4016c9c';

CREATE FUNCTION public.deadletters_move_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_message_ids uuid[];
    v_proposed_ids uuid[];
    v_letters uuid[];
    v_blocking uuid[];
    v_refused jsonb := '{}';
    v_moves jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id) INTO v_message_ids, v_proposed_ids
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid);
    v_letters := deadletters_lock_letters_wh_inbox(v_message_ids, v_proposed_ids);
    v_blocking := deadletters_lock_streams_wh_inbox(p_moves);
    v_message_ids := deadletters_lock_messages_wh_inbox(v_message_ids, p_instance_id, p_lease_token, p_force, p_now);
    IF cardinality(v_message_ids) = 0 THEN
        RETURN;
    END IF;

    IF 'wh_inbox' = 'wh_outbox' AND cardinality(v_letters) > 0 THEN
        v_refused := deadletters_refuse_wh_inbox(p_moves, v_message_ids, p_now);
    END IF;
    v_moves := coalesce(deadletters_complete_moves_wh_inbox(
        p_moves, ARRAY(SELECT id FROM unnest(v_message_ids) AS id WHERE NOT v_refused ? id::text), v_letters), '[]');
    PERFORM deadletters_create_letters_wh_inbox(v_moves, p_instance_id, p_generation, p_now);
    IF cardinality(v_letters) > 0 THEN
        PERFORM deadletters_reopen_letters_wh_inbox(v_moves, p_instance_id, p_generation, p_now);
    END IF;
    PERFORM deadletters_record_failures(v_moves, p_now);
    IF cardinality(v_blocking) > 0 THEN
        PERFORM deadletters_block_streams_wh_inbox(v_moves, v_blocking, p_lease_token);
    END IF;

    DELETE FROM wh_inbox w WHERE w.message_id = ANY (v_message_ids);
    -- The delete trigger has counted the messages as removed.
    INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
    VALUES ('wh_inbox', cardinality(v_message_ids), -cardinality(v_message_ids));
    RETURN QUERY SELECT * FROM jsonb_to_recordset(v_moves) AS m(source_id uuid, dead_letter_id uuid)
                 UNION ALL SELECT key::uuid, value::uuid FROM jsonb_each_text(v_refused);
END $$;

COMMENT ON FUNCTION public.deadletters_move_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 60458ce27314c352 15:a2d13897f517ff13';

CREATE FUNCTION public.deadletters_move_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_message_ids uuid[];
    v_proposed_ids uuid[];
    v_letters uuid[];
    v_blocking uuid[];
    v_refused jsonb := '{}';
    v_moves jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id) INTO v_message_ids, v_proposed_ids
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid);
    v_letters := deadletters_lock_letters_wh_outbox(v_message_ids, v_proposed_ids);
    v_blocking := deadletters_lock_streams_wh_outbox(p_moves);
    v_message_ids := deadletters_lock_messages_wh_outbox(v_message_ids, p_instance_id, p_lease_token, p_force, p_now);
    IF cardinality(v_message_ids) = 0 THEN
        RETURN;
    END IF;

    IF 'wh_outbox' = 'wh_outbox' AND cardinality(v_letters) > 0 THEN
        v_refused := deadletters_refuse_wh_outbox(p_moves, v_message_ids, p_now);
    END IF;
    v_moves := coalesce(deadletters_complete_moves_wh_outbox(
        p_moves, ARRAY(SELECT id FROM unnest(v_message_ids) AS id WHERE NOT v_refused ? id::text), v_letters), '[]');
    PERFORM deadletters_create_letters_wh_outbox(v_moves, p_instance_id, p_generation, p_now);
    IF cardinality(v_letters) > 0 THEN
        PERFORM deadletters_reopen_letters_wh_outbox(v_moves, p_instance_id, p_generation, p_now);
    END IF;
    PERFORM deadletters_record_failures(v_moves, p_now);
    IF cardinality(v_blocking) > 0 THEN
        PERFORM deadletters_block_streams_wh_outbox(v_moves, v_blocking, p_lease_token);
    END IF;

    DELETE FROM wh_outbox w WHERE w.message_id = ANY (v_message_ids);
    -- The delete trigger has counted the messages as removed.
    INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
    VALUES ('wh_outbox', cardinality(v_message_ids), -cardinality(v_message_ids));
    RETURN QUERY SELECT * FROM jsonb_to_recordset(v_moves) AS m(source_id uuid, dead_letter_id uuid)
                 UNION ALL SELECT key::uuid, value::uuid FROM jsonb_each_text(v_refused);
END $$;

COMMENT ON FUNCTION public.deadletters_move_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: c5d76cb569b65b32 15:44d1e2760fefafc6';

CREATE FUNCTION public.deadletters_move_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) RETURNS TABLE(source_id uuid, dead_letter_id uuid)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_message_ids uuid[];
    v_proposed_ids uuid[];
    v_letters uuid[];
    v_blocking uuid[];
    v_refused jsonb := '{}';
    v_moves jsonb;
BEGIN
    SELECT array_agg(m.source_id), array_agg(m.dead_letter_id) INTO v_message_ids, v_proposed_ids
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, dead_letter_id uuid);
    v_letters := deadletters_lock_letters_wh_perspective_events(v_message_ids, v_proposed_ids);
    v_blocking := deadletters_lock_streams_wh_perspective_events(p_moves);
    v_message_ids := deadletters_lock_messages_wh_perspective_events(v_message_ids, p_instance_id, p_lease_token, p_force, p_now);
    IF cardinality(v_message_ids) = 0 THEN
        RETURN;
    END IF;

    IF 'wh_perspective_events' = 'wh_outbox' AND cardinality(v_letters) > 0 THEN
        v_refused := deadletters_refuse_wh_perspective_events(p_moves, v_message_ids, p_now);
    END IF;
    v_moves := coalesce(deadletters_complete_moves_wh_perspective_events(
        p_moves, ARRAY(SELECT id FROM unnest(v_message_ids) AS id WHERE NOT v_refused ? id::text), v_letters), '[]');
    PERFORM deadletters_create_letters_wh_perspective_events(v_moves, p_instance_id, p_generation, p_now);
    IF cardinality(v_letters) > 0 THEN
        PERFORM deadletters_reopen_letters_wh_perspective_events(v_moves, p_instance_id, p_generation, p_now);
    END IF;
    PERFORM deadletters_record_failures(v_moves, p_now);
    IF cardinality(v_blocking) > 0 THEN
        PERFORM deadletters_block_streams_wh_perspective_events(v_moves, v_blocking, p_lease_token);
    END IF;

    DELETE FROM wh_perspective_events w WHERE w.event_work_id = ANY (v_message_ids);
    -- The delete trigger has counted the messages as removed.
    INSERT INTO queues_counter_deltas (source, dead_lettered, removed)
    VALUES ('wh_perspective_events', cardinality(v_message_ids), -cardinality(v_message_ids));
    RETURN QUERY SELECT * FROM jsonb_to_recordset(v_moves) AS m(source_id uuid, dead_letter_id uuid)
                 UNION ALL SELECT key::uuid, value::uuid FROM jsonb_each_text(v_refused);
END $$;

COMMENT ON FUNCTION public.deadletters_move_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_lease_token uuid, p_force boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b860dbf2712cae42 15:867bc75c45e8cfde';

CREATE FUNCTION public.deadletters_named_subjects(p_detail jsonb) RETURNS TABLE(number bigint, type text, id text)
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT s.number, s.subject ->> 'type', s.subject ->> 'id'
      FROM jsonb_array_elements(CASE WHEN jsonb_typeof(p_detail -> 'subjects') = 'array' THEN p_detail -> 'subjects' END)
           WITH ORDINALITY AS s(subject, number)
     WHERE s.number <= 1000 AND s.subject ->> 'type' IS NOT NULL AND s.subject ->> 'id' IS NOT NULL
$$;

COMMENT ON FUNCTION public.deadletters_named_subjects(p_detail jsonb) IS 'Installed by migrate for the app deadletters: 96afcb2091fbfac8 15:1a3ceeab535c9fdc';

CREATE FUNCTION public.deadletters_pair_sightings(p_reports jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $_$
DECLARE
    v_ids uuid[] := ARRAY(SELECT r.dead_letter_id FROM jsonb_to_recordset(p_reports) AS r(dead_letter_id uuid));
    v_errors jsonb := jsonb_path_query_array(p_reports, '$[*] ? (@.is_from_worker == true)');
BEGIN
    UPDATE wh_dead_letters l
       SET origin = l.origin || jsonb_build_object('sightings', r.origin -> 'sightings')
                    || deadletters_merge_warnings(l.origin, r.origin) || deadletters_get_worker(r.origin),
           metadata = l.metadata || deadletters_merge_parameters(l.metadata, r.metadata, l.message_type = r.message_type),
           envelope = deadletters_set_decoded(l.envelope, r.decoded),
           -- Whoever is about to recover the letter must see a new warning first. Names renumber an editor's masks.
           row_version = l.row_version + (NOT l.origin @> deadletters_merge_warnings('{}', r.origin)
                                          OR (r.metadata ? 'parameters' AND NOT l.metadata ? 'parameters')
                                          OR deadletters_set_decoded(l.envelope, r.decoded) <> l.envelope)::integer
      FROM jsonb_to_recordset(p_reports) AS r(
           dead_letter_id uuid, origin jsonb, decoded text, metadata jsonb, message_type text)
     WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = r.dead_letter_id;

    WITH errors AS MATERIALIZED (
        SELECT * FROM jsonb_to_recordset(v_errors) AS r(
               dead_letter_id uuid, number integer, failure_reason integer, source_reason text, error_text text, error_line text,
               failure_detail jsonb, attempts integer, generation text, fingerprint text, fingerprint_version smallint)
    ), occurrences AS (
        UPDATE deadletters_occurrences o
           SET failure_reason = r.failure_reason, error_text = r.error_text, failure_detail = r.failure_detail,
               attempts = r.attempts, generation = r.generation, error_fingerprint = r.fingerprint,
               error_fingerprint_version = r.fingerprint_version, replaced_fingerprint = o.error_fingerprint,
               source_reason = r.source_reason
          FROM errors r
         WHERE o.dead_letter_id = ANY (v_ids) AND o.dead_letter_id = r.dead_letter_id AND o.number = r.number
    )
    UPDATE wh_dead_letters l
       SET failure_reason = r.failure_reason, error_text = r.error_text, error_line = r.error_line,
           failure_detail = r.failure_detail, attempts_when_dlq = r.attempts, generation = r.generation,
           error_fingerprint = r.fingerprint, error_fingerprint_version = r.fingerprint_version,
           source_reason = r.source_reason
      FROM errors r
     WHERE l.dead_letter_id = ANY (v_ids) AND l.dead_letter_id = r.dead_letter_id AND l.occurrence_count = r.number;
    PERFORM deadletters_write_subjects(v_errors);
    PERFORM deadletters_apply_policies(v_ids, p_now);

    -- The recovery before that failure was judged by the broker's error.
    WITH judged AS (
        UPDATE deadletters_occurrences b
           SET outcome = CASE WHEN deadletters_failed_again(b, 'imported', r.error_text, r.fingerprint, r.fingerprint_version)
                              THEN 'failed_again' ELSE 'failed_differently' END
          FROM jsonb_to_recordset(v_errors) AS r(
               dead_letter_id uuid, number integer, error_text text, fingerprint text, fingerprint_version smallint)
         WHERE b.dead_letter_id = ANY (v_ids) AND b.dead_letter_id = r.dead_letter_id AND b.number = r.number - 1
           AND b.outcome IN ('failed_again', 'failed_differently')
        RETURNING b.recovery_item_id, b.outcome
    )
    UPDATE deadletters_recovery_items i SET state = j.outcome
      FROM judged j WHERE i.item_id = j.recovery_item_id AND i.state IN ('failed_again', 'failed_differently');
END $_$;

COMMENT ON FUNCTION public.deadletters_pair_sightings(p_reports jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: ac65f352441be625 15:efb03d757e8fe1fb';

CREATE FUNCTION public.deadletters_postpone_tried_items(p_run uuid) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    UPDATE deadletters_recovery_items i SET position = moved.position
      FROM (SELECT item_id, row_number() OVER (ORDER BY return_count, position)
                   + (SELECT max(position) FROM deadletters_recovery_items WHERE run_id = p_run) AS position
              FROM (SELECT item_id, position, max(return_count) FILTER (WHERE sent_at IS NOT NULL)
                           OVER (PARTITION BY coalesce(stream_id, item_id)) AS return_count
                      FROM deadletters_recovery_items WHERE run_id = p_run AND state = 'waiting') waiting
             WHERE return_count IS NOT NULL) moved
     WHERE i.item_id = moved.item_id;
END $$;

COMMENT ON FUNCTION public.deadletters_postpone_tried_items(p_run uuid) IS 'Installed by migrate for the app deadletters: 87e0726490a3cb5a 15:1d7165818b1574c5';

CREATE FUNCTION public.deadletters_purge(p_dead_letters uuid[], p_unblock_streams boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(dead_letter_id uuid, outcome text)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
#variable_conflict use_column
DECLARE
    v_purged uuid[];
    v_outcomes jsonb;
    v_blocks jsonb;
    v_subject_keys uuid[];
BEGIN
    LOCK TABLE deadletters_legal_holds, deadletters_subject_rules IN SHARE MODE;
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
               WHEN d.id IN (SELECT p.dead_letter_id FROM deadletters_possibly_held p
                              WHERE p.dead_letter_id = ANY (p_dead_letters)) THEN 'rules_pending'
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
    DELETE FROM deadletters_recovery_tokens t WHERE t.dead_letter_id = ANY (v_purged);
    DELETE FROM deadletters_occurrences e WHERE e.dead_letter_id = ANY (v_purged);
    -- Items outlive their letters, but a hash of the arguments must not.
    UPDATE deadletters_recovery_items i SET call_id = NULL WHERE i.dead_letter_id = ANY (v_purged) AND i.call_id IS NOT NULL;
    DELETE FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_purged);

    -- If two transactions purge a subject's last letters, the lock makes the second see that none is left.
    PERFORM 1 FROM deadletters_notes n WHERE n.subject_key = ANY (v_subject_keys) ORDER BY n.id FOR UPDATE;
    DELETE FROM deadletters_notes n
     WHERE n.subject_key = ANY (v_subject_keys)
       AND NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = n.subject_key);
    PERFORM deadletters_forget_subjects(v_subject_keys);
    PERFORM deadletters_replace_samples(ARRAY(
        SELECT g.group_id FROM deadletters_failure_groups g WHERE g.sample_letter_id = ANY (v_purged)
        UNION
        SELECT a.group_id FROM deadletters_group_aliases a
         WHERE ((a.snapshot ->> 'group')::jsonb #>> '{0,fields,sample_letter_id}')::uuid = ANY (v_purged)));
    RETURN QUERY SELECT o.key::uuid, o.value FROM jsonb_each_text(coalesce(v_outcomes, '{}')) AS o;
END $$;

COMMENT ON FUNCTION public.deadletters_purge(p_dead_letters uuid[], p_unblock_streams boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 68289813dceb9e6a 15:025bb2455bbadb5d';

CREATE FUNCTION public.deadletters_purged_sample() RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT 'The sample letter was purged'
$$;

COMMENT ON FUNCTION public.deadletters_purged_sample() IS 'Installed by migrate for the app deadletters: fc62ca08e4469409 15:ba9a90316649cfcf';

CREATE FUNCTION public.deadletters_purged_title(p_title text, p_location text) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$
    SELECT CASE WHEN t.name ~ '(Error|Exception)$' OR (t.name IS NOT NULL AND p_location <> '') THEN t.name
                ELSE public.deadletters_purged_sample() END
      FROM substring(p_title FROM '^([A-Z][\w$]+)(?: \[.*\])?$') AS t(name)
$_$;

COMMENT ON FUNCTION public.deadletters_purged_title(p_title text, p_location text) IS 'Installed by migrate for the app deadletters: ef72763bd795cba7 15:d7ab311fc675e11e';

CREATE FUNCTION public.deadletters_queued_message(p_letter uuid) RETURNS TABLE(attempts integer, scheduled_for timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    SELECT attempts, scheduled_for FROM public.wh_inbox WHERE dead_letter_id = p_letter AND processed_at IS NULL
    UNION ALL
    SELECT attempts, scheduled_for FROM public.wh_outbox WHERE dead_letter_id = p_letter AND processed_at IS NULL
    UNION ALL
    SELECT attempts, scheduled_for FROM public.wh_perspective_events WHERE dead_letter_id = p_letter AND processed_at IS NULL
$$;

COMMENT ON FUNCTION public.deadletters_queued_message(p_letter uuid) IS 'Installed by migrate for the app deadletters: 019ea4cb8f939ded 15:5b0309224537096d';

CREATE FUNCTION public.deadletters_read_for_rules(p_letters uuid[], p_length integer) RETURNS TABLE(letter_id uuid, source text, message_type text, failed_at timestamp with time zone, precedes_erasure boolean, occurrence_count integer, edited_version integer, reset_at timestamp with time zone, payload_start bytea, metadata_start text, parameters text, worker_view text)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN QUERY
    SELECT l.dead_letter_id, l.source_table, l.message_type, l.dead_lettered_at,
           (l.dead_lettered_at <= (SELECT e.started_at FROM deadletters_erasures e ORDER BY e.id DESC LIMIT 1)) IS TRUE,
           l.occurrence_count, l.edited_version,
           (SELECT e.reset_at FROM deadletters_search_entries e WHERE e.dead_letter_id = l.dead_letter_id), contents.*
      FROM unnest(p_letters) AS p(id)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = p.id LIMIT 1) l
      LEFT JOIN LATERAL (
           SELECT coalesce(substr(l.envelope_raw, 1, p_length), convert_to(
                      deadletters_json_start(coalesce(l.envelope -> 'event_data', l.envelope), p_length), 'UTF8')),
                  deadletters_json_start(l.metadata, p_length), coalesce(left(l.metadata ->> 'parameters', p_length), ''),
                  CASE WHEN l.envelope_raw IS NOT NULL THEN left(l.envelope ->> 'decoded', p_length) END
            WHERE pg_column_size(l.envelope) + pg_column_size(l.metadata) < p_length OFFSET 0) contents ON true;
END $$;

COMMENT ON FUNCTION public.deadletters_read_for_rules(p_letters uuid[], p_length integer) IS 'Installed by migrate for the app deadletters: 6a03032f9d5854f9 15:7d18decb09b86124';

CREATE FUNCTION public.deadletters_record_failed_recoveries(p_reopened jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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
      FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, item_id uuid)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items i WHERE i.item_id = m.item_id LIMIT 1) i
     CROSS JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count LIMIT 1) n
      LEFT JOIN LATERAL (
           SELECT * FROM deadletters_occurrences e
            WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count - 1 LIMIT 1) b ON true;

    UPDATE deadletters_occurrences e
       SET outcome = v.outcome, recovery_ended_at = p_now
      FROM (SELECT b.id, CASE WHEN deadletters_failed_again(b, n.cause, n.error_text, n.error_fingerprint,
                                                            n.error_fingerprint_version)
                              THEN 'failed_again' ELSE 'failed_differently' END AS outcome
              FROM jsonb_to_recordset(p_reopened) AS m(dead_letter_id uuid, import_key uuid, recovered_number integer)
             CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = m.dead_letter_id LIMIT 1) l
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id
                      AND e.number = CASE WHEN m.import_key IS NULL THEN l.occurrence_count - 1 ELSE m.recovered_number END
                    LIMIT 1) b
             CROSS JOIN LATERAL (
                   SELECT * FROM deadletters_occurrences e
                    WHERE e.dead_letter_id = m.dead_letter_id AND e.number = l.occurrence_count LIMIT 1) n
             WHERE b.recovery_sent_at IS NOT NULL
               AND coalesce(b.outcome, 'timed_out') IN ('timed_out', 'redelivered', 'refused')) v
     WHERE e.id = v.id;
    IF v_item_outcomes IS NOT NULL THEN
        PERFORM deadletters_end_recovery_items(v_item_outcomes, p_now);
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_record_failed_recoveries(p_reopened jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: db1b0eab06b832cb 15:bdd34fdd4cb2269f';

CREATE FUNCTION public.deadletters_record_failures(p_failures jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_hooked uuid[];
    v_recoveries jsonb;
BEGIN
    SELECT array_agg(f.dead_letter_id) FILTER (WHERE f.item_id IS NULL OR NOT deadletters_is_probe(f.item_id)),
           jsonb_agg(f) FILTER (WHERE NOT f.is_new OR f.item_id IS NOT NULL)
      INTO v_hooked, v_recoveries
      FROM jsonb_to_recordset(p_failures) AS f(
           dead_letter_id uuid, is_new boolean, item_id uuid, import_key uuid, recovered_number integer);
    PERFORM deadletters_apply_policies(deadletters_find_undecided(p_failures, p_now), p_now);
    PERFORM deadletters_write_occurrences(p_failures, p_now);
    PERFORM deadletters_write_subjects(p_failures);
    IF v_recoveries IS NOT NULL THEN
        PERFORM deadletters_record_failed_recoveries(v_recoveries, p_now);
    END IF;
    IF EXISTS (SELECT FROM queues_dead_letter_subscriptions) THEN
        PERFORM deadletters_enqueue_hooks(v_hooked);
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_record_failures(p_failures jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 04fe1bdb201b1145 15:c1ea95e17c01a487';

CREATE FUNCTION public.deadletters_record_timeouts(p_letters uuid[], p_reason text, p_now timestamp with time zone) RETURNS void
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE deadletters_occurrences SET outcome = 'timed_out', recovery_ended_at = p_now
     WHERE id = ANY (deadletters_latest_occurrences(p_letters)) AND recovery_sent_at IS NOT NULL AND outcome IS NULL;
    UPDATE deadletters_recovery_items SET state = 'timed_out', reason = p_reason, ended_at = p_now, delayed_until = NULL
     WHERE dead_letter_id = ANY (p_letters) AND state = 'sent';
$$;

COMMENT ON FUNCTION public.deadletters_record_timeouts(p_letters uuid[], p_reason text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 2be0ab55184f6919 15:6e56b0ff842aac40';

CREATE FUNCTION public.deadletters_recover_batch(p_requests jsonb, p_actor text, p_kind text DEFAULT 'manual'::text, p_generation text DEFAULT NULL::text, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(dead_letter_id uuid, item_id uuid, source text, outcome text, error_code text)
    LANGUAGE plpgsql
    SET lock_timeout TO '2s'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.deadletters_recover_batch(p_requests jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 607b20f336097a43 15:f792f669279e00be';

CREATE FUNCTION public.deadletters_recovered_by(p_letter uuid) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    SELECT jsonb_build_object('user', o.recovery_actor) FROM public.deadletters_occurrences o
     WHERE o.dead_letter_id = p_letter AND o.recovery_actor IS NOT NULL
     ORDER BY o.number DESC LIMIT 1
$$;

COMMENT ON FUNCTION public.deadletters_recovered_by(p_letter uuid) IS 'Installed by migrate for the app deadletters: f720e8810949bd75 15:bb517ea9e0303b09';

CREATE FUNCTION public.deadletters_refuse(p_refusals jsonb, p_is_from_consumer boolean, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_tokens bigint[] := ARRAY(SELECT r.token_id FROM jsonb_to_recordset(p_refusals) AS r(token_id bigint));
    v_letters uuid[] := ARRAY(SELECT t.dead_letter_id FROM deadletters_recovery_tokens t WHERE t.id = ANY (v_tokens));
    v_refusal jsonb;
    v_token deadletters_recovery_tokens;
BEGIN
    PERFORM FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_letters) ORDER BY l.dead_letter_id FOR UPDATE;
    FOR v_refusal IN SELECT jsonb_array_elements(p_refusals) LOOP
        UPDATE deadletters_recovery_tokens t SET failed_at = CASE WHEN p_is_from_consumer THEN p_now END
         WHERE t.id = (v_refusal ->> 'token_id')::bigint AND num_nonnulls(t.failed_at, t.confirmed_at) = 0
        RETURNING * INTO v_token;
        CONTINUE WHEN NOT FOUND;

        UPDATE wh_dead_letters l
           SET origin = l.origin || jsonb_build_object('refusal', v_refusal - 'token_id'),
               recovery_status = CASE WHEN l.recovery_status IN (1, 5)
                                      THEN 0 ELSE l.recovery_status END,
               cycle = greatest(l.cycle, v_token.cycle), row_version = l.row_version + 1
         WHERE l.dead_letter_id = v_token.dead_letter_id AND (l.recovery_status <> 3) IS TRUE
           AND NOT EXISTS (SELECT FROM deadletters_recovery_tokens t
                            WHERE t.dead_letter_id = v_token.dead_letter_id AND t.id + 0 > v_token.id);
        IF FOUND THEN
            UPDATE deadletters_occurrences o SET outcome = 'refused', recovery_ended_at = p_now
             WHERE o.dead_letter_id = v_token.dead_letter_id AND o.number = v_token.occurrence_number
               AND o.recovery_sent_at IS NOT NULL;
        END IF;
        UPDATE deadletters_recovery_items i
           SET state = 'failed_differently', reason = 'refused', ended_at = p_now, delayed_until = NULL
         WHERE i.item_id = v_token.item_id
           AND (i.state IN ('sent', 'timed_out', 'redelivered') AND i.cycle < v_token.cycle) IS TRUE;
    END LOOP;
    PERFORM deadletters_apply_policies(v_letters, p_now);
END $$;

COMMENT ON FUNCTION public.deadletters_refuse(p_refusals jsonb, p_is_from_consumer boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 7270aed35fde2f89 15:faad740c1cd2c32c';

CREATE FUNCTION public.deadletters_refuse_wh_inbox(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters jsonb;
    v_refusals jsonb;
BEGIN
    SELECT jsonb_object_agg(m.source_id, w.dead_letter_id), jsonb_agg(jsonb_build_object(
               'token_id', t.id, 'code', coalesce(m.cause, 'operator'),
               'text', coalesce(nullif(m.summary, ''), nullif(m.error_text, ''), 'No reason was recorded.')))
      INTO v_letters, v_refusals
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, cause text, summary text, error_text text)
     CROSS JOIN LATERAL (SELECT * FROM wh_inbox w WHERE w.message_id = m.source_id LIMIT 1) w
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = w.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL deadletters_get_token(w.dead_letter_id, w.cycle) t ON true
     WHERE m.source_id = ANY (p_message_ids) AND l.origin IS NOT NULL;
    IF v_refusals IS NOT NULL THEN
        PERFORM deadletters_refuse(v_refusals, false, p_now);
    END IF;
    RETURN coalesce(v_letters, '{}');
END $$;

COMMENT ON FUNCTION public.deadletters_refuse_wh_inbox(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 8cc8f73e0db60a93 15:ad13ea2d372d64f9';

CREATE FUNCTION public.deadletters_refuse_wh_outbox(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters jsonb;
    v_refusals jsonb;
BEGIN
    SELECT jsonb_object_agg(m.source_id, w.dead_letter_id), jsonb_agg(jsonb_build_object(
               'token_id', t.id, 'code', coalesce(m.cause, 'operator'),
               'text', coalesce(nullif(m.summary, ''), nullif(m.error_text, ''), 'No reason was recorded.')))
      INTO v_letters, v_refusals
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, cause text, summary text, error_text text)
     CROSS JOIN LATERAL (SELECT * FROM wh_outbox w WHERE w.message_id = m.source_id LIMIT 1) w
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = w.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL deadletters_get_token(w.dead_letter_id, w.cycle) t ON true
     WHERE m.source_id = ANY (p_message_ids) AND l.origin IS NOT NULL;
    IF v_refusals IS NOT NULL THEN
        PERFORM deadletters_refuse(v_refusals, false, p_now);
    END IF;
    RETURN coalesce(v_letters, '{}');
END $$;

COMMENT ON FUNCTION public.deadletters_refuse_wh_outbox(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 1367e612fdc67c72 15:c3de243b979a3a46';

CREATE FUNCTION public.deadletters_refuse_wh_perspective_events(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) RETURNS jsonb
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters jsonb;
    v_refusals jsonb;
BEGIN
    SELECT jsonb_object_agg(m.source_id, w.dead_letter_id), jsonb_agg(jsonb_build_object(
               'token_id', t.id, 'code', coalesce(m.cause, 'operator'),
               'text', coalesce(nullif(m.summary, ''), nullif(m.error_text, ''), 'No reason was recorded.')))
      INTO v_letters, v_refusals
      FROM jsonb_to_recordset(p_moves) AS m(source_id uuid, cause text, summary text, error_text text)
     CROSS JOIN LATERAL (SELECT * FROM wh_perspective_events w WHERE w.event_work_id = m.source_id LIMIT 1) w
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = w.dead_letter_id LIMIT 1) l
      LEFT JOIN LATERAL deadletters_get_token(w.dead_letter_id, w.cycle) t ON true
     WHERE m.source_id = ANY (p_message_ids) AND l.origin IS NOT NULL;
    IF v_refusals IS NOT NULL THEN
        PERFORM deadletters_refuse(v_refusals, false, p_now);
    END IF;
    RETURN coalesce(v_letters, '{}');
END $$;

COMMENT ON FUNCTION public.deadletters_refuse_wh_perspective_events(p_moves jsonb, p_message_ids uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: bba8a8a7edda30be 15:b10edb6f4d0b2888';

CREATE FUNCTION public.deadletters_register_generations(p_builds jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(id bigint)
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO deadletters_generations AS k (service, build, types, perspectives, first_seen_at, last_seen_at,
                                  retries_ended_at)
    SELECT b.service, b.build, b.types, b.perspectives, p_now, p_now, s.retries_ended_at
      FROM jsonb_to_recordset(p_builds) AS b(service text, build text, types text[], perspectives text[])
     CROSS JOIN LATERAL (
           SELECT CASE WHEN EXISTS (SELECT FROM deadletters_generations o WHERE o.service = b.service AND o.source = '') THEN NULL
                       WHEN EXISTS (SELECT FROM wh_dead_letters l
                                     WHERE l.recovery_status IN (0, 2)
                                       AND l.generation <> b.build) THEN NULL
                       ELSE p_now END AS retries_ended_at) s
     ORDER BY b.service, b.build
    ON CONFLICT (service, build, source) DO UPDATE
       SET last_seen_at = greatest(k.last_seen_at, excluded.last_seen_at),
           types = ARRAY(SELECT unnest(k.types) UNION SELECT unnest(excluded.types) ORDER BY 1),
           perspectives = ARRAY(SELECT unnest(k.perspectives) UNION SELECT unnest(excluded.perspectives) ORDER BY 1)
    RETURNING k.id
$$;

COMMENT ON FUNCTION public.deadletters_register_generations(p_builds jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 6971d652253e159d 15:e23415b6f340a77f';

CREATE FUNCTION public.deadletters_reopen_letters_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_moves) AS m(dead_letter_id uuid, is_new boolean)
         WHERE NOT m.is_new);
    v_count integer;
BEGIN
    UPDATE wh_dead_letters l
       SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
            envelope_raw, envelope_bytes, source_row) = (
               SELECT 'wh_inbox', m.source_id, g.stream_id, g.message_type, NULL::text, NULL::text,
                      jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes,
                      -- A canary was limited to one attempt; the letter keeps the message's own limit.
                      (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.handler_name, g.received_at, g.source_service_id, g.source_commit_sequence, g.chain_emitted_at) k) || CASE WHEN g.recovery_item_id IS NULL THEN '{}'
                                           ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END),
           failure_reason = m.failure_reason, error_text = m.error_text, error_line = deadletters_error_line(m.error_text),
           source_reason = m.source_reason,
           failure_detail = m.failure_detail, cause = m.cause, attempts_when_dlq = m.attempts, delays_when_dlq = g.delays,
           error_fingerprint = m.fingerprint, error_fingerprint_version = m.fingerprint_version,
           fingerprint_checked_at = NULL, cycle = g.cycle, dead_lettered_by = p_instance_id,
           dead_lettered_at = CASE WHEN deadletters_is_probe(g.recovery_item_id) THEN l.dead_lettered_at ELSE p_now END,
           generation = p_generation, occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
           recovery_status = 0, recovered_at = NULL, next_recovery_at = NULL,
           -- The count of automatic recoveries restarts on a build that the letter has not been tried on.
           recovery_attempts = CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
               SELECT FROM deadletters_occurrences e
                WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation OFFSET 0)
               THEN l.recovery_attempts ELSE 0 END
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
           cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_inbox w WHERE w.message_id = m.source_id LIMIT 1) g
     WHERE l.dead_letter_id = ANY (v_letters) AND l.dead_letter_id = m.dead_letter_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    IF v_count <> cardinality(v_letters) THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_reopen_letters_wh_inbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 8c9cf3f79cae36fa 15:711a8ba5ae00d415';

CREATE FUNCTION public.deadletters_reopen_letters_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_moves) AS m(dead_letter_id uuid, is_new boolean)
         WHERE NOT m.is_new);
    v_count integer;
BEGIN
    UPDATE wh_dead_letters l
       SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
            envelope_raw, envelope_bytes, source_row) = (
               SELECT 'wh_outbox', m.source_id, g.stream_id, g.message_type, g.destination, NULL::text,
                      jsonb_build_object('event_data', g.event_data, 'metadata', g.metadata), g.metadata, g.envelope_raw, g.envelope_bytes,
                      -- A canary was limited to one attempt; the letter keeps the message's own limit.
                      (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.scope, g.is_event, g.flags, g.envelope_type, g.created_at, g.published_at) k) || CASE WHEN g.recovery_item_id IS NULL THEN '{}'
                                           ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END),
           failure_reason = m.failure_reason, error_text = m.error_text, error_line = deadletters_error_line(m.error_text),
           source_reason = m.source_reason,
           failure_detail = m.failure_detail, cause = m.cause, attempts_when_dlq = m.attempts, delays_when_dlq = g.delays,
           error_fingerprint = m.fingerprint, error_fingerprint_version = m.fingerprint_version,
           fingerprint_checked_at = NULL, cycle = g.cycle, dead_lettered_by = p_instance_id,
           dead_lettered_at = CASE WHEN deadletters_is_probe(g.recovery_item_id) THEN l.dead_lettered_at ELSE p_now END,
           generation = p_generation, occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
           recovery_status = 0, recovered_at = NULL, next_recovery_at = NULL,
           -- The count of automatic recoveries restarts on a build that the letter has not been tried on.
           recovery_attempts = CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
               SELECT FROM deadletters_occurrences e
                WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation OFFSET 0)
               THEN l.recovery_attempts ELSE 0 END
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
           cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_outbox w WHERE w.message_id = m.source_id LIMIT 1) g
     WHERE l.dead_letter_id = ANY (v_letters) AND l.dead_letter_id = m.dead_letter_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    IF v_count <> cardinality(v_letters) THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_reopen_letters_wh_outbox(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 2208369384424fae 15:f5903ee97c838896';

CREATE FUNCTION public.deadletters_reopen_letters_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET enable_nestloop TO 'off'
    SET enable_mergejoin TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[] := ARRAY(
        SELECT m.dead_letter_id FROM jsonb_to_recordset(p_moves) AS m(dead_letter_id uuid, is_new boolean)
         WHERE NOT m.is_new);
    v_count integer;
BEGIN
    UPDATE wh_dead_letters l
       SET (source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata,
            envelope_raw, envelope_bytes, source_row) = (
               SELECT 'wh_perspective_events', m.source_id, g.stream_id, coalesce(b.event_type, 'perspective_event'), NULL::text, g.perspective_name,
                      jsonb_build_object('event_id', g.event_id, 'perspective_name', g.perspective_name, 'event_data', b.event_data, 'metadata', b.metadata), coalesce(b.metadata, '{}'::jsonb), b.envelope_raw, g.envelope_bytes,
                      -- A canary was limited to one attempt; the letter keeps the message's own limit.
                      (SELECT to_jsonb(k) FROM (SELECT g.stream_id, g.partition_number, g.attempts, g.instance_id, g.lease_expiry, g.scheduled_for, g.processed_at, g.priority, g.position, g.delays, g.releases, g.suspect, g.cycle, g.lease_token, g.started_at, g.max_attempts, g.max_delays, g.dead_letter_id, g.recovery_item_id, g.only_generation, g.status, g.failure_reason, g.event_id, g.created_at, g.claimed_at) k) || CASE WHEN g.recovery_item_id IS NULL THEN '{}'
                                           ELSE jsonb_build_object('max_attempts', l.source_row -> 'max_attempts') END),
           failure_reason = m.failure_reason, error_text = m.error_text, error_line = deadletters_error_line(m.error_text),
           source_reason = m.source_reason,
           failure_detail = m.failure_detail, cause = m.cause, attempts_when_dlq = m.attempts, delays_when_dlq = g.delays,
           error_fingerprint = m.fingerprint, error_fingerprint_version = m.fingerprint_version,
           fingerprint_checked_at = NULL, cycle = g.cycle, dead_lettered_by = p_instance_id,
           dead_lettered_at = CASE WHEN deadletters_is_probe(g.recovery_item_id) THEN l.dead_lettered_at ELSE p_now END,
           generation = p_generation, occurrence_count = l.occurrence_count + 1, row_version = l.row_version + 1,
           recovery_status = 0, recovered_at = NULL, next_recovery_at = NULL,
           -- The count of automatic recoveries restarts on a build that the letter has not been tried on.
           recovery_attempts = CASE WHEN l.retried_on_generations @> ARRAY[p_generation] OR EXISTS (
               SELECT FROM deadletters_occurrences e
                WHERE e.dead_letter_id = l.dead_letter_id AND e.generation = p_generation OFFSET 0)
               THEN l.recovery_attempts ELSE 0 END
      FROM jsonb_to_recordset(p_moves) AS m(
           dead_letter_id uuid, source_id uuid, failure_reason integer, error_text text, failure_detail jsonb,
           cause text, attempts integer, fingerprint text, fingerprint_version smallint,
           source_reason text)
     CROSS JOIN LATERAL (SELECT * FROM wh_perspective_events w WHERE w.event_work_id = m.source_id LIMIT 1) g LEFT JOIN LATERAL (SELECT * FROM wh_event_store b WHERE b.event_id = g.event_id LIMIT 1) b ON true
     WHERE l.dead_letter_id = ANY (v_letters) AND l.dead_letter_id = m.dead_letter_id;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    IF v_count <> cardinality(v_letters) THEN
        RAISE EXCEPTION 'two messages of the same dead letter were moved in one batch'
            USING ERRCODE = 'unique_violation';
    END IF;
END $$;

COMMENT ON FUNCTION public.deadletters_reopen_letters_wh_perspective_events(p_moves jsonb, p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: c5dab45c7a42c305 15:3bfdd7a32fa730a0';

CREATE FUNCTION public.deadletters_replace_samples(p_groups uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    WITH outdated AS (
        SELECT g.group_id FROM deadletters_failure_groups g
         WHERE g.group_id = ANY (p_groups)
           AND (g.sample_letter_id IS NOT NULL OR g.sample_line = deadletters_purged_sample())
           AND NOT EXISTS (SELECT FROM wh_dead_letters l WHERE l.dead_letter_id = g.sample_letter_id OFFSET 0)
           FOR NO KEY UPDATE SKIP LOCKED
    )
    UPDATE deadletters_failure_groups g
       SET sample_letter_id = s.dead_letter_id, message_type = coalesce(s.message_type, g.message_type),
           sample_line = CASE WHEN s.dead_letter_id IS NULL THEN deadletters_purged_sample() END,
           title = CASE WHEN s.dead_letter_id IS NULL THEN deadletters_purged_title(g.title, g.location)
                        ELSE '' END,  -- The roll-up derives it from the new sample.
           pattern = '', sample_message = ''
      FROM outdated o
      LEFT JOIN LATERAL (
           SELECT l.* FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (
                  SELECT l.dead_letter_id, l.message_type, l.dead_lettered_at FROM wh_dead_letters l
                   WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
                   ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT 1) l
            WHERE f.group_id = o.group_id
            -- A merged group keeps its own error for as long as it has letters.
            ORDER BY EXISTS (SELECT FROM deadletters_group_aliases a
                              WHERE a.group_id = o.group_id AND a.snapshot -> 'fingerprints'
                                    @> jsonb_build_array(jsonb_build_array(f.fingerprint, f.version))),
                     l.dead_lettered_at DESC
            LIMIT 1) s ON true
     WHERE g.group_id = o.group_id AND g.sample_letter_id IS DISTINCT FROM s.dead_letter_id;

    -- A snapshot holds the group as the text that Django's JSON serializer wrote. See groups/merging.py.
    WITH outdated AS (
        SELECT a.alias, f.fields
          FROM deadletters_group_aliases a
         CROSS JOIN LATERAL (SELECT (a.snapshot ->> 'group')::jsonb #> '{0,fields}' AS fields) f
         WHERE a.group_id = ANY (p_groups) AND f.fields ->> 'sample_letter_id' IS NOT NULL
           AND NOT EXISTS (SELECT FROM wh_dead_letters l
                            WHERE l.dead_letter_id = (f.fields ->> 'sample_letter_id')::uuid OFFSET 0)
           FOR NO KEY UPDATE OF a SKIP LOCKED
    )
    UPDATE deadletters_group_aliases a
       SET snapshot = a.snapshot || jsonb_build_object('group', jsonb_set(
               (a.snapshot ->> 'group')::jsonb, '{0,fields}', o.fields || jsonb_build_object(
                   'sample_letter_id', NULL, 'sample_line', deadletters_purged_sample(), 'pattern', '',
                   'sample_message', '', 'search_text', NULL,
                   'title', deadletters_purged_title(o.fields ->> 'title', o.fields ->> 'location')))::text)
      FROM outdated o
     WHERE a.alias = o.alias;
END $$;

COMMENT ON FUNCTION public.deadletters_replace_samples(p_groups uuid[]) IS 'Installed by migrate for the app deadletters: eb536db6a30fed2b 15:d1fb4d1ff9dd21f1';

CREATE FUNCTION public.deadletters_requeue(p_requests jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) RETURNS TABLE(dead_letter_id uuid, item_id uuid, source text, outcome text)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
#variable_conflict use_column
DECLARE
    v_checked jsonb;
    v_eligible jsonb;
    v_sources text[];
    v_sent uuid[] := '{}';
BEGIN
    SELECT jsonb_agg(c), jsonb_agg(c) FILTER (WHERE c.rejection IS NULL),
           array_agg(DISTINCT c.source) FILTER (WHERE c.rejection IS NULL)
      INTO v_checked, v_eligible, v_sources FROM deadletters_check_requests(p_requests, p_kind, p_generation, p_now) c;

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
        IF p_requests -> 0 ->> 'destination' <> '' THEN
            PERFORM deadletters_choose_destination(v_eligible, p_requests -> 0 ->> 'destination');
        END IF;
        v_sent := v_sent || ARRAY(SELECT deadletters_emit_redeliveries(v_eligible, p_generation, p_now));
    END IF;

    PERFORM deadletters_mark_recovering(v_sent, v_eligible, p_actor, p_kind, p_generation, p_now);
    IF v_sources && '{connector, wh_outbox}' THEN
        PERFORM deadletters_issue_tokens(v_sent, p_now);
    END IF;

    RETURN QUERY
    SELECT c.dead_letter_id, c.item_id, CASE c.source WHEN 'connector' THEN 'wh_outbox' ELSE c.source END,
           coalesce(c.rejection, CASE WHEN c.dead_letter_id = ANY (v_sent) THEN 'sent' ELSE 'conflict' END)
      FROM jsonb_to_recordset(v_checked) AS c(dead_letter_id uuid, item_id uuid, source text, rejection text);
END $$;

COMMENT ON FUNCTION public.deadletters_requeue(p_requests jsonb, p_actor text, p_kind text, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: ab96f9b3225cc296 15:7c69fa8b7f0e3d96';

CREATE FUNCTION public.deadletters_reset_group_search() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.search_text := NULL;
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.deadletters_reset_group_search() IS 'Installed by migrate for the app deadletters: c9160b912490f70b 15:d89cddeb4d6a0c3a';

CREATE FUNCTION public.deadletters_reset_search_entry() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_search_entries AS e (dead_letter_id) VALUES (NEW.dead_letter_id)
        ON CONFLICT (dead_letter_id) DO UPDATE
       SET rules_version = DEFAULT, reset_at = clock_timestamp(), error_line = NULL, text = NULL, payload = NULL,
           hidden_reason = DEFAULT, attributes = NULL, is_incomplete = DEFAULT,
           subjects_version = CASE e.subjects_version WHEN '' THEN '' ELSE '0' END;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.deadletters_reset_search_entry() IS 'Installed by migrate for the app deadletters: fce0b1999e8a9180 15:ad39e6ccd2d34885';

CREATE FUNCTION public.deadletters_restore_letter(p_line jsonb, p_columns jsonb) RETURNS uuid
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_row jsonb;
BEGIN
    IF NOT deadletters_restore_row('wh_dead_letters', p_line #> '{wh_dead_letters,0}', p_columns, true) THEN
        RETURN NULL;
    END IF;
    PERFORM deadletters_restore_row('deadletters_payload_versions', r, p_columns)
       FROM jsonb_array_elements(p_line -> 'deadletters_payload_versions') r;
    PERFORM deadletters_restore_row('deadletters_subjects', r, p_columns)
       FROM jsonb_array_elements(p_line -> 'deadletters_subjects') r;
    PERFORM deadletters_restore_row('deadletters_occurrences', r - 'id', p_columns)
       FROM jsonb_array_elements(p_line -> 'deadletters_occurrences') r ORDER BY r -> 'id';
    -- Version 0.1.0 kept only the subjects of the latest failure.
    PERFORM deadletters_write_subjects(jsonb_build_array(r))
       FROM jsonb_array_elements(p_line -> 'deadletters_occurrences') r ORDER BY r -> 'id';
    PERFORM deadletters_restore_row('deadletters_recovery_tokens', r - 'id', p_columns)
       FROM jsonb_array_elements(p_line -> 'deadletters_recovery_tokens') r ORDER BY r -> 'id';
    FOR v_row IN SELECT r FROM jsonb_array_elements(p_line -> 'deadletters_notes') r ORDER BY r -> 'id' LOOP
        -- Each letter of a subject was archived with a copy of the subject's notes.
        CONTINUE WHEN EXISTS (
            SELECT FROM deadletters_notes n
             WHERE n.subject_key = (v_row ->> 'subject_key')::uuid
               AND (n.written_at, n.text) = ((v_row ->> 'written_at')::timestamptz, v_row ->> 'text'));
        PERFORM deadletters_restore_row('deadletters_notes', v_row - 'id', p_columns);
    END LOOP;
    RETURN p_line #>> '{wh_dead_letters,0,dead_letter_id}';
END $$;

COMMENT ON FUNCTION public.deadletters_restore_letter(p_line jsonb, p_columns jsonb) IS 'Installed by migrate for the app deadletters: fdfd0245736e4d0a 15:4238ad48781aea1a';

CREATE FUNCTION public.deadletters_restore_row(p_table text, p_row jsonb, p_columns jsonb, p_skip_conflict boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $_$
DECLARE
    v_row jsonb := (p_columns -> p_table) || p_row;
    v_names text;
    v_values text;
    v_count integer;
BEGIN
    -- An archive has the same null for SQL and JSON. In a required column, it is a JSON null or stands for the default.
    SELECT string_agg(quote_ident(a.attname), ', '),
           string_agg(CASE WHEN a.attnotnull AND a.atttypid = 'jsonb'::regtype THEN format('$1 -> %L', a.attname)
                           ELSE quote_ident(a.attname) END, ', ')
      INTO v_names, v_values
      FROM pg_attribute a
     WHERE a.attrelid = p_table::regclass AND a.attnum > 0 AND a.attgenerated = '' AND v_row ? a.attname
       AND (v_row -> a.attname::text <> 'null' OR NOT a.attnotnull OR a.atttypid = 'jsonb'::regtype);
    IF v_names IS NULL THEN
        RAISE EXCEPTION 'the archive has no row for %', p_table USING ERRCODE = 'data_exception';
    END IF;

    EXECUTE format('INSERT INTO %1$I (%2$s) SELECT %3$s FROM jsonb_populate_record(NULL::%1$I, $1) %4$s',
                   p_table, v_names, v_values, CASE WHEN p_skip_conflict THEN 'ON CONFLICT DO NOTHING' END)
      USING v_row;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count > 0;
END $_$;

COMMENT ON FUNCTION public.deadletters_restore_row(p_table text, p_row jsonb, p_columns jsonb, p_skip_conflict boolean) IS 'Installed by migrate for the app deadletters: 44a3cf9194436142 15:6faaed8711bde85e';

CREATE FUNCTION public.deadletters_return_failed_items(p_run uuid, p_sent_before timestamp with time zone, p_expected_warnings text[], p_refunds integer, p_max_refunds integer) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_run deadletters_recovery_runs := (SELECT r FROM deadletters_recovery_runs r WHERE r.run_id = p_run);
    v_count integer;
BEGIN
    WITH candidates AS MATERIALIZED (
        SELECT i.item_id, i.state, l.*,
               v_run.kind = 'schedule' AND i.state <> 'skipped' AND NOT i.is_probe AS was_charged,
               -- The first comparison usually saves reading the run's recovered items.
               used.refunds < p_refunds OR used.refunds < (
                   SELECT least(p_refunds + coalesce(max(o.return_count), 0), p_max_refunds)
                     FROM deadletters_recovery_items o WHERE o.run_id = p_run AND o.state = 'recovered') AS has_refunds
          FROM deadletters_recovery_items i
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.cycle, l.row_version, l.decided_at,
                      CASE WHEN i.state = 'skipped' THEN (SELECT deadletters_blocking_letter(l)) END AS blocker_id
                 FROM wh_dead_letters l
                WHERE l.dead_letter_id = i.dead_letter_id
                  AND l.recovery_status IN (0, 2)
                  AND CASE i.state
                      WHEN 'failed_again' THEN l.current_item_id = i.item_id
                      WHEN 'failed_differently'
                          THEN l.current_item_id = i.item_id
                               AND coalesce(l.origin #>> '{refusal, code}', l.cause) IN ('attempts_exhausted', 'imported')
                      ELSE l.cycle = i.cycle AND EXISTS (SELECT FROM deadletters_blocking_letter(l)) END
                  AND (v_run.kind <> 'manual' OR NOT EXISTS (
                       SELECT FROM deadletters_operator_actions a
                        WHERE a.dead_letter_id = l.dead_letter_id AND a.action = 'triage'
                          AND a.at > coalesce(i.sent_at, i.ended_at)))
                  AND deadletters_get_warnings(l.dead_letter_id) <@ (v_run.warnings || p_expected_warnings)
                  AND l.source_reason IS DISTINCT FROM 'recovery_logged_error'  -- It may have done its work.
                LIMIT 1 FOR UPDATE SKIP LOCKED) l
         CROSS JOIN LATERAL (
               SELECT coalesce(sum(o.return_count), 0) AS refunds
                 FROM deadletters_recovery_items o JOIN deadletters_recovery_runs r USING (run_id)
                WHERE o.dead_letter_id = i.dead_letter_id AND r.kind = 'schedule'
                  AND (o.sent_at > l.decided_at) IS NOT FALSE) used
         WHERE i.run_id = p_run AND i.state IN ('failed_again', 'failed_differently', 'skipped')
           AND (i.state = 'failed_again' OR i.state = 'failed_differently' AND i.is_probe OR i.reason = 'stream_blocked')
           AND (i.sent_at < p_sent_before) IS NOT FALSE AND i.reason <> 'kept_failing'
    ), exhausted AS (
        UPDATE deadletters_recovery_items SET reason = 'kept_failing'
         WHERE item_id = ANY (ARRAY(
               SELECT c.item_id FROM candidates c
                WHERE c.was_charged AND NOT c.has_refunds
                  AND (SELECT d.is_exhausted FROM deadletters_decide(ARRAY[c.dead_letter_id], now()) d)))
        RETURNING item_id
    ), remaining AS MATERIALIZED (
        SELECT * FROM candidates WHERE item_id NOT IN (SELECT item_id FROM exhausted)
    ), failed AS MATERIALIZED (
        -- A blocked item returns only with its blocker. Otherwise it would be skipped and returned without end.
        SELECT * FROM remaining c
         WHERE c.state <> 'skipped' OR c.blocker_id IN (SELECT dead_letter_id FROM remaining WHERE state <> 'skipped')
            OR (SELECT b.state FROM deadletters_recovery_items b
                 WHERE b.dead_letter_id = c.blocker_id AND b.run_id = p_run) = 'waiting'
    ), refunded AS (
        UPDATE wh_dead_letters l SET recovery_attempts = greatest(l.recovery_attempts - 1, 0)
         WHERE l.dead_letter_id = ANY (ARRAY(SELECT f.dead_letter_id FROM failed f WHERE f.was_charged AND f.has_refunds))
    ), returned AS (
        UPDATE deadletters_recovery_items i
           SET state = 'waiting', is_canary = false, is_probe = false, cycle = f.cycle, row_version = f.row_version,
               deadline_at = NULL, ended_at = NULL, reason = '', reason_params = NULL,
               return_count = i.return_count + (i.state <> 'skipped' AND NOT i.is_probe)::integer
          FROM failed f WHERE i.item_id = f.item_id
        RETURNING i.item_id
    )
    SELECT count(*) INTO v_count FROM returned;
    RETURN v_count;
END $$;

COMMENT ON FUNCTION public.deadletters_return_failed_items(p_run uuid, p_sent_before timestamp with time zone, p_expected_warnings text[], p_refunds integer, p_max_refunds integer) IS 'Installed by migrate for the app deadletters: d84c9e5668d0a138 15:00e162e9931623b3';

CREATE FUNCTION public.deadletters_roll_up_groups(p_limit integer, p_min_version integer) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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
    ), register_builds AS (
        -- A connector's failure is evidence that its build has been deployed. For most connectors there is no other.
        INSERT INTO deadletters_generations AS b (source, service, build, first_seen_at, last_seen_at)
        SELECT source_table, source_table, generation, min(seen_at), max(seen_at)
          FROM deltas
         WHERE occurrence_count > 0 AND generation <> ''
           AND source_table NOT IN ('wh_inbox', 'broker', 'wh_outbox', 'wh_perspective_events')
         GROUP BY 1, 3 ORDER BY 1, 3
        ON CONFLICT (service, build, source) DO UPDATE
           SET first_seen_at = least(b.first_seen_at, excluded.first_seen_at),
               last_seen_at = greatest(b.last_seen_at, excluded.last_seen_at)
    ), update_source_counts AS (
        INSERT INTO deadletters_source_counts AS c (source_table, recovery_status, operator_disposition, n)
        SELECT source_table, recovery_status, operator_disposition, sum(n)
          FROM deltas GROUP BY 1, 2, 3 HAVING sum(n) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (source_table, recovery_status, operator_disposition)
        DO UPDATE SET n = c.n + excluded.n
    ), update_hourly_totals AS (
        INSERT INTO deadletters_hourly_totals AS h (hour, generation, source_table, occurrence_count)
        SELECT hour, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2, 3 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (hour, generation, source_table)
        DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), update_minute_totals AS (
        INSERT INTO deadletters_minute_totals AS m (minute, generation, source_table, occurrence_count)
        SELECT minute, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE minute >= now() - interval '2 hours'
         GROUP BY 1, 2, 3 HAVING sum(occurrence_count) <> 0 ORDER BY 1, 2, 3
        ON CONFLICT (minute, generation, source_table)
        DO UPDATE SET occurrence_count = m.occurrence_count + excluded.occurrence_count
    ), update_group_hours AS (
        INSERT INTO deadletters_group_hours AS h (fingerprint, version, hour, generation, source_table, occurrence_count)
        SELECT fingerprint, version, hour, generation, source_table, sum(occurrence_count)
          FROM deltas WHERE occurrence_count <> 0 GROUP BY 1, 2, 3, 4, 5 ORDER BY 1, 2, 3, 4, 5
        ON CONFLICT (fingerprint, version, hour, generation, source_table)
        DO UPDATE SET occurrence_count = h.occurrence_count + excluded.occurrence_count
    ), per_source AS (
        SELECT fingerprint, version, source_table, min(seen_at) AS first, max(seen_at) AS last,
               jsonb_object_agg(generation, seen_at ORDER BY seen_at) FILTER (WHERE occurrence_count > 0) AS last_seen_by_build,
               count(*) AS changes
          FROM deltas GROUP BY 1, 2, 3
    ), update_fingerprint_sources AS (
        INSERT INTO deadletters_fingerprint_sources AS s (source_table, fingerprint, version, first_seen_at, last_seen_at)
        SELECT source_table, fingerprint, version, first, last FROM per_source WHERE last IS NOT NULL ORDER BY 1, 2, 3
        ON CONFLICT (source_table, fingerprint, version)
        DO UPDATE SET first_seen_at = least(s.first_seen_at, excluded.first_seen_at),
                      last_seen_at = greatest(s.last_seen_at, excluded.last_seen_at)
    )
    SELECT jsonb_agg(to_jsonb(s)), sum(s.changes) INTO v_fingerprints, v_applied FROM per_source s;

    WITH ungrouped AS (
        SELECT gen_random_uuid() AS group_id, e.fingerprint, e.version, e.first, e.last, l.*
          FROM (SELECT fingerprint, version, min(first) AS first, max(last) AS last
                  FROM jsonb_to_recordset(v_fingerprints) AS e(fingerprint varchar, version smallint, first timestamptz,
                       last timestamptz)
                 GROUP BY 1, 2) e
         CROSS JOIN LATERAL (
               SELECT l.dead_letter_id, l.message_type, l.error_line, l.dead_lettered_at
                 FROM wh_dead_letters l
                WHERE l.error_fingerprint = e.fingerprint AND l.error_fingerprint_version = e.version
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
           state = CASE WHEN s.regressed_at IS NULL THEN g.state ELSE 'regressed' END,
           state_at = coalesce(s.regressed_at, g.state_at),
           -- A delta has only the last failure of its minute.
           regressed_after = CASE WHEN s.regressed_at IS NULL THEN g.regressed_after
                                  ELSE greatest(g.state_at, s.first - interval '1 minute') END,
           row_version = g.row_version + CASE WHEN s.regressed_at IS NULL THEN 0 ELSE 1 END
      FROM (SELECT f.group_id, min(e.first) AS first, max(e.last) AS last,
                   min(e.last) FILTER (WHERE r.state_at < CASE r.state
                       WHEN 'resolved' THEN e.last
                       WHEN 'fixed' THEN (
                           SELECT max(b.seen_at::timestamptz) FROM jsonb_each_text(e.last_seen_by_build) b(build, seen_at)
                            WHERE CASE WHEN e.source_table <> ALL (r.fixed_sources) THEN false
                                       WHEN deadletters_includes_fix(e.source_table, b.build, r.fixed_in_generation)
                                       THEN deadletters_build_concerns_source(f.group_id, r.fixed_in_generation, e.source_table)
                                  END)
                       END) AS regressed_at
              FROM jsonb_to_recordset(v_fingerprints) AS e(fingerprint varchar, version smallint, source_table text,
                   first timestamptz, last timestamptz, last_seen_by_build jsonb)
              JOIN deadletters_group_fingerprints f ON f.fingerprint = e.fingerprint AND f.version = e.version
              JOIN deadletters_failure_groups r ON r.group_id = f.group_id
             GROUP BY f.group_id) s
     CROSS JOIN LATERAL (
           SELECT coalesce(sum(c.n), 0) AS letters,
                  coalesce(sum(c.n) FILTER (WHERE c.recovery_status = 0), 0) AS open
             FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (
                  SELECT c.n, c.recovery_status FROM deadletters_group_counts c
                   WHERE c.fingerprint = f.fingerprint AND c.version = f.version LIMIT 10000) c
            WHERE f.group_id = s.group_id) n
     WHERE g.group_id = s.group_id;

    PERFORM deadletters_mark_regressed_sources(v_fingerprints);
    PERFORM deadletters_replace_samples(ARRAY(
        SELECT f.group_id FROM jsonb_to_recordset(v_fingerprints) AS e(fingerprint varchar, version smallint)
          JOIN deadletters_group_fingerprints f USING (fingerprint, version)));
    RETURN coalesce(v_applied, 0);
END $$;

COMMENT ON FUNCTION public.deadletters_roll_up_groups(p_limit integer, p_min_version integer) IS 'Installed by migrate for the app deadletters: b15b808356c25554 15:6d2b6d7852cf16b5';

CREATE FUNCTION public.deadletters_roll_up_subjects(p_limit integer) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_applied integer;
    v_emptied uuid[];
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
        RETURNING c.subject_key, c.n
    )
    SELECT count(*), ARRAY(SELECT subject_key FROM update_counts WHERE n = 0) INTO v_applied, v_emptied FROM deltas;
    PERFORM deadletters_forget_subjects(v_emptied);
    RETURN v_applied;
END $$;

COMMENT ON FUNCTION public.deadletters_roll_up_subjects(p_limit integer) IS 'Installed by migrate for the app deadletters: e7fb286f45844150 15:80d4ef0253030669';

CREATE FUNCTION public.deadletters_rules_version(p_digest text, p_subject_types text[]) RETURNS text
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    RETURN (SELECT CASE WHEN count(*) > 0 OR cardinality(p_subject_types) > 0
                        THEN left(md5(concat(p_digest, string_agg(r::text, '' ORDER BY r.id))), 12) ELSE '' END
              FROM deadletters_subject_rules r);
END $$;

COMMENT ON FUNCTION public.deadletters_rules_version(p_digest text, p_subject_types text[]) IS 'Installed by migrate for the app deadletters: 199f126b4a842b6c 15:72b2838359925863';

CREATE FUNCTION public.deadletters_save_payload(p_dead_letter_id uuid, p_event_data jsonb, p_raw bytea, p_bytes integer, p_version integer, p_editor text, p_reason text, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letter wh_dead_letters;
    v_new deadletters_payload_versions;
    v_version integer;
BEGIN
    SELECT * INTO STRICT v_letter FROM wh_dead_letters l WHERE l.dead_letter_id = p_dead_letter_id FOR UPDATE;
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
        SELECT * INTO STRICT v_new FROM deadletters_payload_versions p
         WHERE p.dead_letter_id = p_dead_letter_id AND p.version = p_version;
    END IF;
    v_version := coalesce(v_letter.edited_version, 1) + 1;
    INSERT INTO deadletters_payload_versions (
           dead_letter_id, version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at)
    VALUES (p_dead_letter_id, v_version, v_new.envelope, v_new.envelope_raw, v_new.envelope_bytes, v_new.message_id,
            p_editor, p_reason, p_now);
    UPDATE wh_dead_letters l
       SET envelope = v_new.envelope, envelope_raw = v_new.envelope_raw, envelope_bytes = v_new.envelope_bytes,
           edited_version = v_version, row_version = l.row_version + 1
     WHERE l.dead_letter_id = p_dead_letter_id;
    RETURN v_version;
END $$;

COMMENT ON FUNCTION public.deadletters_save_payload(p_dead_letter_id uuid, p_event_data jsonb, p_raw bytea, p_bytes integer, p_version integer, p_editor text, p_reason text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: d88d4e73ca885698 15:b6ea0b5031d71e8b';

CREATE FUNCTION public.deadletters_send_recovery_items(p_items uuid[], p_actor text, p_kind text, p_generation text, p_timeout interval, p_include_held boolean, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(source text, count bigint)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
#variable_conflict use_column
DECLARE
    v_run deadletters_recovery_runs := (
        SELECT r FROM deadletters_recovery_runs r
         WHERE r.run_id = (SELECT i.run_id FROM deadletters_recovery_items i WHERE i.item_id = p_items[1]));
    v_requests jsonb := (
        SELECT jsonb_agg(jsonb_build_object(
                   'dead_letter_id', i.dead_letter_id, 'item_id', i.item_id, 'cycle', i.cycle,
                   'row_version', i.row_version, 'include_held', p_include_held,
                   'destination', v_run.destination, 'confirmed_at', v_run.confirmed_at) ORDER BY i.position)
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
    PERFORM deadletters_skip_items(v_skipped, p_now);
    RETURN QUERY SELECT name, count(*) FROM unnest(v_sources) AS name GROUP BY 1;
END $$;

COMMENT ON FUNCTION public.deadletters_send_recovery_items(p_items uuid[], p_actor text, p_kind text, p_generation text, p_timeout interval, p_include_held boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 8add1880caefa789 15:34cea51ed08ee9db';

CREATE FUNCTION public.deadletters_set_decoded(p_envelope jsonb, p_decoded text) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    SELECT CASE WHEN p_decoded IS NULL THEN p_envelope ELSE p_envelope || jsonb_build_object('decoded', p_decoded) END
$$;

COMMENT ON FUNCTION public.deadletters_set_decoded(p_envelope jsonb, p_decoded text) IS 'Installed by migrate for the app deadletters: ec2b1affc115672c 15:ead5eac72a15150e';

CREATE FUNCTION public.deadletters_set_fingerprint() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.deadletters_set_fingerprint() IS 'Installed by migrate for the app deadletters: 4e2f21bfc27bc3bc 15:a10491ffb9c4eca5';

CREATE FUNCTION public.deadletters_set_given_up_at() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.given_up_at := clock_timestamp();
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.deadletters_set_given_up_at() IS 'Installed by migrate for the app deadletters: fcaac13362d4c79e 15:1bb3a651418d52fc';

CREATE FUNCTION public.deadletters_settle_delayed(p_delays jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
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

COMMENT ON FUNCTION public.deadletters_settle_delayed(p_delays jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 404a67cdcfa4c9b9 15:1727a69edd48bdd0';

CREATE FUNCTION public.deadletters_settle_late_publish(p_message uuid, p_position bigint, p_cycle integer, p_letter uuid, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_id uuid := coalesce(p_letter, (SELECT * FROM deadletters_find_letters('wh_outbox', ARRAY[p_message])));
    v_letter wh_dead_letters;
    v_token deadletters_recovery_tokens;
BEGIN
    SELECT * INTO v_letter FROM wh_dead_letters WHERE dead_letter_id = v_id FOR UPDATE;
    IF NOT FOUND OR p_letter IS NULL AND deadletters_stream_position(v_letter) IS DISTINCT FROM p_position
       OR v_letter.recovery_status IN (3, 5) THEN
        RETURN;
    END IF;
    SELECT * INTO v_token FROM deadletters_get_token(v_id, p_cycle);
    UPDATE deadletters_recovery_tokens SET sent_at = p_now WHERE id = v_token.id AND sent_at IS NULL;

    IF v_letter.edited_version IS DISTINCT FROM v_token.edited_version OR deadletters_failed_after(v_token, true) THEN
        UPDATE wh_dead_letters
           SET recovery_status = 2, next_recovery_at = NULL, row_version = row_version + 1
         WHERE dead_letter_id = v_id AND recovery_status = 0;
        RETURN;
    END IF;
    IF v_letter.recovery_status = 1 THEN
        -- An imported letter has been sent again, as another message. If that has left, its own outcome decides.
        PERFORM deadletters_withdraw_unsent(ARRAY[v_id], p_now);
        IF v_letter.redelivered_at IS NOT NULL OR EXISTS (SELECT FROM deadletters_queued_message(v_id)) THEN
            RETURN;
        END IF;
    END IF;
    UPDATE wh_dead_letters
       SET recovery_status = 5, redelivered_at = p_now, next_recovery_at = NULL,
           row_version = row_version + 1
     WHERE dead_letter_id = v_id;
    PERFORM deadletters_unblock_stream(v_letter);
END $$;

COMMENT ON FUNCTION public.deadletters_settle_late_publish(p_message uuid, p_position bigint, p_cycle integer, p_letter uuid, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 6c8bba0de17ecbe4 15:1489f7576d95777e';

CREATE FUNCTION public.deadletters_settle_recovered(p_dead_letters uuid[], p_skip_reasons jsonb DEFAULT '{}'::jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
                                      WHEN l.operator_disposition = 3
                                      THEN 4 ELSE 2 END,
               recovered_at = CASE WHEN v_skip_reason IS NULL THEN p_now END,
               next_recovery_at = NULL, row_version = l.row_version + 1
         WHERE l.dead_letter_id = v_letter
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

COMMENT ON FUNCTION public.deadletters_settle_recovered(p_dead_letters uuid[], p_skip_reasons jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 937ef46f6e167e55 15:f3b0730b66d27ddf';

CREATE FUNCTION public.deadletters_settle_redelivered(p_messages jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_letters uuid[];
    v_tokens bigint[];
    v_redelivered uuid[];
    v_items uuid[];
    v_count integer;
BEGIN
    SELECT array_agg(m.dead_letter_id), array_agg(t.id) INTO v_letters, v_tokens
      FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid, cycle integer)
      LEFT JOIN LATERAL deadletters_get_token(m.dead_letter_id, m.cycle) t ON true;
    UPDATE deadletters_recovery_tokens SET sent_at = p_now WHERE id = ANY (v_tokens);

    WITH accepted AS (
        UPDATE wh_dead_letters l
           SET recovery_status = CASE m.state WHEN 'redelivered' THEN 5
                                 ELSE l.recovery_status END,
               redelivered_at = p_now, cycle = m.cycle, next_recovery_at = NULL, row_version = l.row_version + 1
          FROM jsonb_to_recordset(p_messages) AS m(dead_letter_id uuid, cycle integer, state text)
         -- "IS TRUE" hides the conditions from the planner, which might prefer a partial index to the primary key.
         WHERE l.dead_letter_id = ANY (v_letters) AND l.dead_letter_id = m.dead_letter_id AND m.state <> 'unconfirmed'
           AND (l.cycle < m.cycle AND l.recovery_status <> 3) IS TRUE
        RETURNING l.dead_letter_id, l.current_item_id, m.state
    )
    SELECT array_agg(a.dead_letter_id), array_agg(a.current_item_id) INTO v_redelivered, v_items
      FROM accepted a WHERE a.state = 'redelivered';
    -- A letter that is already open again may have just gained a warning.
    UPDATE wh_dead_letters l SET next_recovery_at = NULL, row_version = l.row_version + 1
     WHERE l.dead_letter_id = ANY (v_letters)
       AND CASE WHEN l.recovery_status IN (0, 2)
                THEN cardinality(deadletters_get_warnings(l.dead_letter_id)) > 0 END;
    IF v_redelivered IS NULL THEN
        RETURN 0;
    END IF;

    UPDATE deadletters_occurrences o SET outcome = 'redelivered', recovery_ended_at = p_now
     WHERE o.id = ANY (deadletters_latest_occurrences(v_redelivered))
       AND o.recovery_sent_at IS NOT NULL AND (o.outcome IS NULL OR o.outcome = 'timed_out');
    UPDATE deadletters_recovery_items i SET state = 'redelivered', reason = '', ended_at = p_now, delayed_until = NULL
     WHERE i.item_id = ANY (v_items) AND (i.state IN ('sent', 'timed_out')) IS TRUE;
    GET DIAGNOSTICS v_count = ROW_COUNT;
    RETURN v_count;
END $$;

COMMENT ON FUNCTION public.deadletters_settle_redelivered(p_messages jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 40f61fee40fbea1b 15:d2dcd7cd9e40c2f2';

CREATE FUNCTION public.deadletters_skip_items(p_skipped jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_items uuid[] := ARRAY(SELECT s.item_id FROM jsonb_to_recordset(p_skipped) AS s(item_id uuid));
BEGIN
    UPDATE deadletters_recovery_items i
       SET state = 'skipped', ended_at = p_now, reason = s.outcome,
           reason_params = CASE
               WHEN s.outcome IN ('recovering', 'recovered') THEN deadletters_recovered_by(i.dead_letter_id)
               WHEN s.outcome = 'broken' THEN jsonb_build_object('sqlstate', s.error_code) END
      FROM jsonb_to_recordset(p_skipped) AS s(item_id uuid, outcome text, error_code text)
     WHERE i.item_id = ANY (v_items) AND i.item_id = s.item_id;
END $$;

COMMENT ON FUNCTION public.deadletters_skip_items(p_skipped jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 0b27ea7a7653c578 15:b3c4383fcd0b481b';

CREATE FUNCTION public.deadletters_skip_rejected_items(p_run uuid, p_limit integer, p_include_held boolean, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_run deadletters_recovery_runs := (SELECT r FROM deadletters_recovery_runs r WHERE r.run_id = p_run);
    v_skipped jsonb := (
        SELECT jsonb_agg(jsonb_build_object('item_id', i.item_id, 'outcome', c.rejection))
          FROM (SELECT * FROM deadletters_recovery_items i WHERE i.run_id = p_run AND i.state = 'waiting'
                 ORDER BY i.is_canary DESC, i.position LIMIT p_limit) i
         CROSS JOIN LATERAL deadletters_get_rejection(
               i.dead_letter_id, i.cycle, i.row_version, p_include_held, v_run.confirmed_at, v_run.kind,
               v_run.generation, p_now) c
         WHERE c.rejection IS NOT NULL);
BEGIN
    PERFORM deadletters_skip_items(v_skipped, p_now);
    RETURN coalesce(jsonb_array_length(v_skipped), 0);
END $$;

COMMENT ON FUNCTION public.deadletters_skip_rejected_items(p_run uuid, p_limit integer, p_include_held boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: a1ebb49c0653283b 15:65ae41507fa90d03';

CREATE FUNCTION public.deadletters_skip_successors(p_letters uuid[], p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    UPDATE deadletters_recovery_items i SET state = 'skipped', ended_at = p_now, reason = 'predecessor_timed_out'
     WHERE i.state = 'waiting' AND i.stream_id IS NOT NULL AND (i.run_id, i.stream_id) IN (
           SELECT overdue.run_id, overdue.stream_id FROM deadletters_recovery_items overdue
            WHERE overdue.dead_letter_id = ANY (p_letters) AND overdue.state = 'sent');
END $$;

COMMENT ON FUNCTION public.deadletters_skip_successors(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: e41ac01e074c1863 15:300e053fbcc5ac1e';

CREATE FUNCTION public.deadletters_sort_streams(p_run uuid) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_positions jsonb := (
        SELECT jsonb_object_agg(item.id, item.new_position)
          FROM (SELECT array_agg(i.item_id ORDER BY i.position) AS ids,
                       array_agg(i.position ORDER BY i.position) AS positions,
                       array_agg(i.item_id ORDER BY l.queue_position NULLS FIRST, l.first_dead_lettered_at, i.position)
                           AS sorted_ids
                  FROM deadletters_recovery_items i
                 CROSS JOIN LATERAL (
                       SELECT d.source_table, d.perspective_name, d.first_dead_lettered_at,
                              (d.source_row ->> 'position')::bigint AS queue_position
                         FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
                 WHERE i.run_id = p_run AND i.state = 'waiting' AND i.stream_id IS NOT NULL
                 GROUP BY i.stream_id, l.source_table, l.perspective_name) stream
         CROSS JOIN LATERAL unnest(stream.sorted_ids, stream.positions) AS item(id, new_position)
         WHERE stream.ids <> stream.sorted_ids);
BEGIN
    UPDATE deadletters_recovery_items SET position = (v_positions ->> item_id::text)::bigint
     WHERE item_id = ANY (ARRAY(SELECT jsonb_object_keys(v_positions)::uuid));
END $$;

COMMENT ON FUNCTION public.deadletters_sort_streams(p_run uuid) IS 'Installed by migrate for the app deadletters: 1853a1c37524b987 15:a81258e2ee55d17b';

CREATE FUNCTION public.deadletters_store_broker_letters(p_letters jsonb, p_bodies bytea[], p_instance_id uuid, p_generation text, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_created jsonb;
BEGIN
    WITH letters AS (
        INSERT INTO wh_dead_letters AS l (
               dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
               envelope_raw, envelope_bytes, failure_reason, error_text, error_line, failure_detail, cause, attempts_when_dlq,
               delays_when_dlq, dead_lettered_at, first_dead_lettered_at, dead_lettered_by, generation,
               error_fingerprint, error_fingerprint_version)
        SELECT n.dead_letter_id, 'broker', n.source_id, n.stream_id, n.message_type, n.destination,
               jsonb_build_object('event_data', n.event_data::jsonb, 'metadata', n.metadata::jsonb),
               n.metadata::jsonb, p_bodies[n.number], octet_length(p_bodies[n.number]), n.failure_reason,
               n.error_text, deadletters_error_line(n.error_text), n.failure_detail, n.cause, 0, 0, p_now, p_now,
               p_instance_id, p_generation, n.fingerprint, n.fingerprint_version
          FROM ROWS FROM (jsonb_to_recordset(p_letters) AS (
               dead_letter_id uuid, source_id uuid, stream_id uuid, message_type text, destination text,
               event_data text, metadata text, failure_reason integer, error_text text, cause text, fingerprint text,
               fingerprint_version smallint, failure_detail jsonb)) WITH ORDINALITY AS n(
               dead_letter_id, source_id, stream_id, message_type, destination, event_data, metadata, failure_reason,
               error_text, cause, fingerprint, fingerprint_version, failure_detail, number)
         ORDER BY n.number
        ON CONFLICT (source_id, source_table) DO NOTHING
        RETURNING l.dead_letter_id, true AS is_new, l.failure_detail
    )
    SELECT coalesce(jsonb_agg(l), '[]') INTO v_created FROM letters l;
    PERFORM deadletters_record_failures(v_created, p_now);
    RETURN jsonb_array_length(v_created);
END $$;

COMMENT ON FUNCTION public.deadletters_store_broker_letters(p_letters jsonb, p_bodies bytea[], p_instance_id uuid, p_generation text, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: f202dca148e3697b 15:1ad604fcefc37719';

CREATE FUNCTION public.deadletters_stream_position(p_letter public.wh_dead_letters) RETURNS bigint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT (p_letter.source_row ->> 'position')::bigint
$$;

COMMENT ON FUNCTION public.deadletters_stream_position(p_letter public.wh_dead_letters) IS 'Installed by migrate for the app deadletters: d33e917967e89d98 15:2fc70329084c35de';

CREATE FUNCTION public.deadletters_subject_key(p_type text, p_id text) RETURNS uuid
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT md5(length(p_type)::text || ':' || p_type || ':' || p_id)::uuid
$$;

COMMENT ON FUNCTION public.deadletters_subject_key(p_type text, p_id text) IS 'Installed by migrate for the app deadletters: abbef49b5729057b 15:0ef6b76070964a2a';

CREATE FUNCTION public.deadletters_subject_types(p_detail jsonb, p_id text) RETURNS text[]
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $_$
    SELECT ARRAY(SELECT s ->> 'type' FROM jsonb_path_query(p_detail, '$.subjects[*]') s WHERE s ->> 'id' = p_id)
$_$;

COMMENT ON FUNCTION public.deadletters_subject_types(p_detail jsonb, p_id text) IS 'Installed by migrate for the app deadletters: 7ded60a09f590f6a 15:5f707c8d98f9ecb2';

CREATE FUNCTION public.deadletters_time_out_receipts(p_limit integer, p_timeout interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT deadletters_hold_timed_out(ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.redelivered_at IS NOT NULL
           AND coalesce((SELECT i.deadline_at FROM deadletters_recovery_items i WHERE i.item_id = l.current_item_id),
                        l.redelivered_at + p_timeout) <= p_now
         LIMIT p_limit FOR UPDATE SKIP LOCKED), p_now, 'no_receipt')
$$;

COMMENT ON FUNCTION public.deadletters_time_out_receipts(p_limit integer, p_timeout interval, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: a6e6320493977a7d 15:f7d1d610238f401c';

CREATE FUNCTION public.deadletters_time_out_unclaimed(p_limit integer, p_timeout interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_cutoff timestamptz := p_now - p_timeout;
    v_letters uuid[] := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l
         WHERE l.recovery_status = 1 AND l.last_recovery_at < v_cutoff
           -- A retry or a delay restarts the timeout.
           AND EXISTS (SELECT FROM deadletters_queued_message(l.dead_letter_id) m
                        WHERE m.scheduled_for <= CASE m.attempts WHEN 0 THEN p_now ELSE v_cutoff END)
           AND NOT EXISTS (SELECT FROM deadletters_recovery_items i
                            WHERE i.item_id = l.current_item_id AND (i.state = 'sent' OR i.ended_at >= v_cutoff))
         LIMIT p_limit FOR UPDATE SKIP LOCKED);
    -- No worker of a remote source has or has lost these messages.
    v_unsent uuid[] := ARRAY(
        SELECT w.dead_letter_id FROM wh_outbox w
         WHERE w.dead_letter_id = ANY (v_letters) AND w.processed_at IS NULL AND w.lease_token IS NULL AND w.attempts = 0
           AND starts_with(w.destination, 'connector:remote:'));
BEGIN
    RETURN deadletters_hold_timed_out(deadletters_withdraw(v_letters, p_now), p_now, p_unsent => v_unsent);
END $$;

COMMENT ON FUNCTION public.deadletters_time_out_unclaimed(p_limit integer, p_timeout interval, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 33e50d0802328767 15:53a98902c364c61f';

CREATE FUNCTION public.deadletters_try_lock_letter(p_letter uuid) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM FROM wh_dead_letters WHERE dead_letter_id = p_letter FOR UPDATE SKIP LOCKED;
    RETURN FOUND OR NOT EXISTS (SELECT FROM wh_dead_letters WHERE dead_letter_id = p_letter);
END $$;

COMMENT ON FUNCTION public.deadletters_try_lock_letter(p_letter uuid) IS 'Installed by migrate for the app deadletters: 3ca52f63d6c6ba2d 15:b88086c8d954535d';

CREATE FUNCTION public.deadletters_unblock_stream(p_letter public.wh_dead_letters) RETURNS boolean
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT queues_unblock_streams(jsonb_build_array(jsonb_build_object(
        'queue', concat_ws(':', p_letter.source_table, p_letter.perspective_name),
        'stream_id', p_letter.stream_id, 'held_by', p_letter.dead_letter_id))) > 0
$$;

COMMENT ON FUNCTION public.deadletters_unblock_stream(p_letter public.wh_dead_letters) IS 'Installed by migrate for the app deadletters: 3db35b7153489512 15:885f2c320851a171';

CREATE FUNCTION public.deadletters_withdraw(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE sql STRICT
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT deadletters_withdraw_wh_inbox(p_letters, p_now) || deadletters_withdraw_wh_outbox(p_letters, p_now)
           || deadletters_withdraw_wh_perspective_events(p_letters, p_now)
$$;

COMMENT ON FUNCTION public.deadletters_withdraw(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 50120b731fa4fc04 15:8eff8b79e753e054';

CREATE FUNCTION public.deadletters_withdraw_blocked_items(p_limit integer, p_run uuid DEFAULT NULL::uuid, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
           AND (SELECT l.recovery_status FROM wh_dead_letters l WHERE l.dead_letter_id = s.held_by)
               IS DISTINCT FROM 1);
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
       SET recovery_status = 0, next_recovery_at = p_now + interval '30 minutes',
           recoveries_total = l.recoveries_total - 1,
           recovery_attempts = greatest(l.recovery_attempts - (r.kind = 'schedule' AND NOT i.is_probe)::integer, 0),
           retried_on_generations = array_remove(l.retried_on_generations, r.generation),
           current_item_id = NULL, row_version = l.row_version + 1
      FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
     WHERE l.dead_letter_id = ANY (v_letters) AND i.item_id = l.current_item_id;
    PERFORM deadletters_apply_policies(v_letters, p_now);
    UPDATE deadletters_occurrences SET recovery_sent_at = NULL, recovery_actor = NULL, recovery_item_id = NULL
     WHERE id = ANY (deadletters_latest_occurrences(v_letters)) AND outcome IS NULL;
    UPDATE deadletters_recovery_items
       SET state = 'skipped', reason = 'stream_blocked', sent_at = NULL, delayed_until = NULL, ended_at = p_now
     WHERE dead_letter_id = ANY (v_letters) AND state = 'sent';
    RETURN cardinality(v_letters);
END $$;

COMMENT ON FUNCTION public.deadletters_withdraw_blocked_items(p_limit integer, p_run uuid, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 421c278f6c48ae59 15:b806cef24f1cf366';

CREATE FUNCTION public.deadletters_withdraw_unsent(p_letters uuid[], p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_unsent uuid[];
BEGIN
    SELECT array_agg(w.dead_letter_id) INTO v_unsent
      FROM wh_outbox w, deadletters_get_token(w.dead_letter_id, w.cycle) t
     WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND w.lease_token IS NULL AND NOT w.suspect
       AND (starts_with(w.destination, 'connector:remote:') AND w.attempts > 0) IS NOT TRUE  -- A lost worker had claimed it.
       AND num_nonnulls(t.sent_at, t.failed_at, t.confirmed_at) = 0
       AND NOT EXISTS (SELECT FROM wh_streams s
                        WHERE s.queue = 'wh_outbox' AND s.stream_id = w.stream_id AND s.lease_token IS NOT NULL);
    IF v_unsent IS NULL THEN
        RETURN;
    END IF;
    v_unsent := deadletters_withdraw_wh_outbox(v_unsent, p_now);
    UPDATE deadletters_occurrences o SET recovery_sent_at = NULL, recovery_actor = NULL, recovery_item_id = NULL
     WHERE o.id = ANY (deadletters_latest_occurrences(v_unsent))
       AND NOT EXISTS (SELECT FROM deadletters_recovery_tokens t
                        WHERE t.dead_letter_id = o.dead_letter_id AND t.occurrence_number = o.number
                          AND coalesce(t.sent_at, t.failed_at) IS NOT NULL);
    UPDATE deadletters_recovery_items
       SET state = 'skipped', reason = 'changed', sent_at = NULL, delayed_until = NULL, ended_at = p_now
     WHERE dead_letter_id = ANY (v_unsent) AND state = 'sent';
END $$;

COMMENT ON FUNCTION public.deadletters_withdraw_unsent(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 183adce20aca4913 15:284a1366c8f8a53f';

CREATE FUNCTION public.deadletters_withdraw_wh_inbox(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    -- MATERIALIZED keeps the planner from locking a stream before it has checked the message.
    WITH unleased AS MATERIALIZED (
        SELECT w.message_id AS id, 'wh_inbox' AS queue, w.stream_id FROM wh_inbox w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
    ), idle AS (
        SELECT w.message_id FROM wh_inbox w
         WHERE w.message_id = ANY (ARRAY(
               SELECT u.id FROM unleased u
                WHERE NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id)
                   OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id
                                 AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED)))
           AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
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

COMMENT ON FUNCTION public.deadletters_withdraw_wh_inbox(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: b4d66192a465dde8 15:c1f42e00743c0dfc';

CREATE FUNCTION public.deadletters_withdraw_wh_outbox(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    -- MATERIALIZED keeps the planner from locking a stream before it has checked the message.
    WITH unleased AS MATERIALIZED (
        SELECT w.message_id AS id, 'wh_outbox' AS queue, w.stream_id FROM wh_outbox w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
    ), idle AS (
        SELECT w.message_id FROM wh_outbox w
         WHERE w.message_id = ANY (ARRAY(
               SELECT u.id FROM unleased u
                WHERE NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id)
                   OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id
                                 AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED)))
           AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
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

COMMENT ON FUNCTION public.deadletters_withdraw_wh_outbox(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: 3ede5f74feba8c3a 15:4e91b4a79ac5c438';

CREATE FUNCTION public.deadletters_withdraw_wh_perspective_events(p_letters uuid[], p_now timestamp with time zone) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_withdrawn uuid[];
BEGIN
    -- MATERIALIZED keeps the planner from locking a stream before it has checked the message.
    WITH unleased AS MATERIALIZED (
        SELECT w.event_work_id AS id, 'wh_perspective_events:' || w.perspective_name AS queue, w.stream_id FROM wh_perspective_events w
         WHERE w.dead_letter_id = ANY (p_letters) AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
    ), idle AS (
        SELECT w.event_work_id FROM wh_perspective_events w
         WHERE w.event_work_id = ANY (ARRAY(
               SELECT u.id FROM unleased u
                WHERE NOT EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id)
                   OR EXISTS (SELECT FROM wh_streams s WHERE s.queue = u.queue AND s.stream_id = u.stream_id
                                 AND (s.lease_expiry > p_now) IS NOT TRUE FOR UPDATE SKIP LOCKED)))
           AND w.processed_at IS NULL AND (w.lease_expiry > p_now) IS NOT TRUE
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

COMMENT ON FUNCTION public.deadletters_withdraw_wh_perspective_events(p_letters uuid[], p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: abcaa0a5e629749a 15:c5883dd2952124ba';

CREATE FUNCTION public.deadletters_write_occurrences(p_failures jsonb, p_now timestamp with time zone) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO deadletters_occurrences (
           dead_letter_id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason,
           error_text, failure_detail, error_fingerprint, error_fingerprint_version, attempts, delays,
           last_reported_error, import_key, source_reason)
    SELECT l.dead_letter_id, l.occurrence_count,
           CASE WHEN f.item_id IS NOT NULL AND deadletters_is_probe(f.item_id) THEN p_now ELSE l.dead_lettered_at END,
           l.dead_lettered_by, l.generation,
           least(f.token_cycle, l.cycle), l.cause, l.failure_reason, l.error_text, l.failure_detail, l.error_fingerprint,
           l.error_fingerprint_version, l.attempts_when_dlq, l.delays_when_dlq, f.last_reported_error, f.import_key,
           l.source_reason
      FROM jsonb_to_recordset(p_failures) AS f(
           dead_letter_id uuid, last_reported_error text, import_key uuid, token_cycle integer, item_id uuid)
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = f.dead_letter_id LIMIT 1) l;
END $$;

COMMENT ON FUNCTION public.deadletters_write_occurrences(p_failures jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: cbecca513ec5fe49 15:503cb852ed49b8f0';

CREATE FUNCTION public.deadletters_write_rule_subjects(p_letters jsonb) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_ids uuid[] := ARRAY(SELECT jsonb_object_keys(p_letters)::uuid);
BEGIN
    v_ids := ARRAY(
        SELECT l.dead_letter_id FROM wh_dead_letters l WHERE l.dead_letter_id = ANY (v_ids) FOR NO KEY UPDATE SKIP LOCKED);
    v_ids := ARRAY(
        SELECT e.dead_letter_id FROM deadletters_search_entries e
         WHERE e.dead_letter_id = ANY (v_ids) AND e.reset_at = (p_letters -> e.dead_letter_id::text ->> 'reset_at')::timestamptz
           FOR UPDATE SKIP LOCKED);
    UPDATE deadletters_search_entries e SET subjects_version = p_letters -> e.dead_letter_id::text ->> 'version'
     WHERE e.dead_letter_id = ANY (v_ids);

    DELETE FROM deadletters_subjects s
     WHERE s.dead_letter_id = ANY (v_ids) AND s.position >= 1000000
       AND NOT p_letters -> s.dead_letter_id::text -> 'kept_types' ? s.type
       AND NOT p_letters -> s.dead_letter_id::text -> 'subjects' @> jsonb_build_array(jsonb_build_object('type', s.type, 'id', s.id))
       AND NOT deadletters_is_subject_held(s.type, s.id);

    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT l.id, stored.position + row_number() OVER (PARTITION BY l.id ORDER BY n.ordinality), n.type, n.id,
           deadletters_subject_key(n.type, n.id)
      FROM unnest(v_ids) AS l(id)
     CROSS JOIN LATERAL (
           SELECT greatest(max(s.position), 1000000) AS position, array_agg(s.subject_key) AS keys
             FROM deadletters_subjects s WHERE s.dead_letter_id = l.id) stored
     CROSS JOIN LATERAL ROWS FROM (
           jsonb_to_recordset(p_letters -> l.id::text -> 'subjects') AS (type text, id text, is_erased boolean)) WITH ORDINALITY n
     WHERE (stored.keys IS NULL OR deadletters_subject_key(n.type, n.id) <> ALL (stored.keys))
       AND (NOT n.is_erased OR deadletters_is_subject_held(n.type, n.id));
    RETURN cardinality(v_ids);
END $$;

COMMENT ON FUNCTION public.deadletters_write_rule_subjects(p_letters jsonb) IS 'Installed by migrate for the app deadletters: 928b4b4298283946 15:4a6c12c91c1e023f';

CREATE FUNCTION public.deadletters_write_subjects(p_failures jsonb) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_existing uuid[] := ARRAY(
        SELECT f.dead_letter_id FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, is_new boolean)
         WHERE f.is_new IS NOT TRUE);
BEGIN
    IF cardinality(v_existing) > 0 THEN
        DELETE FROM deadletters_subjects s
         WHERE s.dead_letter_id = ANY (v_existing) AND s.position >= 1000000 AND ((s.dead_letter_id, s.type, s.id) IN (
               SELECT f.dead_letter_id, n.type, n.id
                 FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, failure_detail jsonb),
                      deadletters_named_subjects(f.failure_detail) n)) IS TRUE;  -- One hashed subquery, not a join.
    END IF;
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT f.dead_letter_id, min(stored.position + n.number), n.type, n.id, deadletters_subject_key(n.type, n.id)
      FROM jsonb_to_recordset(p_failures) AS f(dead_letter_id uuid, is_new boolean, failure_detail jsonb)
     CROSS JOIN LATERAL (
           SELECT coalesce(max(s.position), 0) AS position, array_agg(s.subject_key) AS keys FROM deadletters_subjects s
            WHERE f.is_new IS NOT TRUE AND s.dead_letter_id = f.dead_letter_id AND s.position < 1000000) stored
     CROSS JOIN LATERAL deadletters_named_subjects(f.failure_detail) n
     WHERE (stored.keys IS NULL OR deadletters_subject_key(n.type, n.id) <> ALL (stored.keys))
       AND stored.position + n.number < 1000000
     GROUP BY f.dead_letter_id, n.type, n.id;
END $$;

COMMENT ON FUNCTION public.deadletters_write_subjects(p_failures jsonb) IS 'Installed by migrate for the app deadletters: dc7d12c72d272cef 15:703911b536bf5978';

CREATE FUNCTION public.move_to_dead_letters(p_dead_letter_id uuid, p_source_table text, p_source_id uuid, p_failure_reason integer, p_error_text text, p_instance_id uuid, p_generation text, p_failure_detail jsonb DEFAULT NULL::jsonb, p_cause text DEFAULT 'attempts_exhausted'::text, p_lease_token uuid DEFAULT NULL::uuid, p_force boolean DEFAULT false) RETURNS uuid
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT dead_letter_id FROM deadletters_move_batch(
        p_source_table,
        jsonb_build_array(jsonb_build_object(
            'dead_letter_id', p_dead_letter_id, 'source_id', p_source_id, 'failure_reason', p_failure_reason,
            'error_text', p_error_text, 'failure_detail', p_failure_detail, 'cause', p_cause,
            'include_stored_error', true)),
        p_instance_id, p_generation, p_lease_token, p_force)
$$;

COMMENT ON FUNCTION public.move_to_dead_letters(p_dead_letter_id uuid, p_source_table text, p_source_id uuid, p_failure_reason integer, p_error_text text, p_instance_id uuid, p_generation text, p_failure_detail jsonb, p_cause text, p_lease_token uuid, p_force boolean) IS 'Installed by migrate for the app deadletters: 9e07d7158750904c 15:61abcc8234c333f2';

CREATE FUNCTION public.queues_absent_drainers_wh_inbox(p_lease interval) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF clock_timestamp() >= pg_postmaster_start_time() + p_lease THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT instance_id FROM wh_service_instances WHERE last_heartbeat_at < pg_postmaster_start_time());
END $$;

COMMENT ON FUNCTION public.queues_absent_drainers_wh_inbox(p_lease interval) IS 'Installed by migrate for the app queues: ecbe802593322eed 15:2918698c4e1c86cc';

CREATE FUNCTION public.queues_absent_drainers_wh_outbox(p_lease interval) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF clock_timestamp() >= pg_postmaster_start_time() + p_lease THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT instance_id FROM wh_service_instances WHERE last_heartbeat_at < pg_postmaster_start_time());
END $$;

COMMENT ON FUNCTION public.queues_absent_drainers_wh_outbox(p_lease interval) IS 'Installed by migrate for the app queues: a7e44827f9768851 15:10ecffd13e99b22e';

CREATE FUNCTION public.queues_absent_drainers_wh_perspective_events(p_lease interval) RETURNS uuid[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    IF clock_timestamp() >= pg_postmaster_start_time() + p_lease THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT instance_id FROM wh_service_instances WHERE last_heartbeat_at < pg_postmaster_start_time());
END $$;

COMMENT ON FUNCTION public.queues_absent_drainers_wh_perspective_events(p_lease interval) IS 'Installed by migrate for the app queues: 1767ea26bc7eeb12 15:48d51637b33418d2';

CREATE FUNCTION public.queues_admit_arrivals(p_queue text, p_limit integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_admit_arrivals(p_queue text, p_limit integer, p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 91c2ed99280a00c9 15:8101130116465e64';

CREATE FUNCTION public.queues_admit_streams_wh_inbox(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_admit_streams_wh_inbox(p_queue text, p_limit integer) IS 'Installed by migrate for the app queues: b94eca598937e671 15:274c64e6b34fcf88';

CREATE FUNCTION public.queues_admit_streams_wh_outbox(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_admit_streams_wh_outbox(p_queue text, p_limit integer) IS 'Installed by migrate for the app queues: 6de27b8457fe510e 15:1fc5296e4cb552ea';

CREATE FUNCTION public.queues_admit_streams_wh_perspective_events(p_queue text, p_limit integer) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_admit_streams_wh_perspective_events(p_queue text, p_limit integer) IS 'Installed by migrate for the app queues: c520baedd71fa2b0 15:ac3d0d38ddd894b7';

CREATE FUNCTION public.queues_after_delete_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_after_delete_wh_inbox() IS 'Installed by migrate for the app queues: 06ff14cf420bd1fc 15:3a1f5ed7a502b5c4';

CREATE FUNCTION public.queues_after_delete_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_after_delete_wh_outbox() IS 'Installed by migrate for the app queues: 637f803ac7b3c9b8 15:22750df59ab8d722';

CREATE FUNCTION public.queues_after_delete_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_after_delete_wh_perspective_events() IS 'Installed by migrate for the app queues: ecfe436c07bda526 15:50d655d82461b132';

CREATE FUNCTION public.queues_after_insert_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_inbox', w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_inbox', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_insert_wh_inbox() IS 'Installed by migrate for the app queues: 629d6cfb48c72d3f 15:d0c4a9907b038b03';

CREATE FUNCTION public.queues_after_insert_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_outbox', w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_outbox', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_insert_wh_outbox() IS 'Installed by migrate for the app queues: 1940833204755aa3 15:cc41a579549b2cbb';

CREATE FUNCTION public.queues_after_insert_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id, dead_letter_id)
    SELECT DISTINCT 'wh_perspective_events:' || w.perspective_name, w.stream_id, w.dead_letter_id FROM inserted w WHERE w.stream_id IS NOT NULL;
    INSERT INTO queues_counter_deltas (source, sent, returned)
    SELECT 'wh_perspective_events', count(*) - count(w.dead_letter_id), count(w.dead_letter_id) FROM inserted w
    HAVING count(*) > 0 AND current_setting('queues.loading', true) IS DISTINCT FROM 'on';  -- See fixtures.py.
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_insert_wh_perspective_events() IS 'Installed by migrate for the app queues: e1b6f7040420097c 15:2cb56aec070ffef6';

CREATE FUNCTION public.queues_after_reschedule_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_inbox', w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_reschedule_wh_inbox() IS 'Installed by migrate for the app queues: 3fd6686f351f7fe4 15:39499b7b6a518ae8';

CREATE FUNCTION public.queues_after_reschedule_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_outbox', w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_reschedule_wh_outbox() IS 'Installed by migrate for the app queues: 414f9c2c1dd8dc01 15:571a95ac0c33dd13';

CREATE FUNCTION public.queues_after_reschedule_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    INSERT INTO wh_arrivals (queue, stream_id) SELECT 'wh_perspective_events:' || w.perspective_name, w.stream_id FROM (SELECT NEW.*) w;
    RETURN NULL;
END $$;

COMMENT ON FUNCTION public.queues_after_reschedule_wh_perspective_events() IS 'Installed by migrate for the app queues: b089708545064794 15:1a06710c501902fc';

CREATE FUNCTION public.queues_append_delivery_log(p_events jsonb) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_append_delivery_log(p_events jsonb) IS 'Installed by migrate for the app queues: 59d5a987c32793f9 15:656f2b0103db183d';

CREATE FUNCTION public.queues_append_event(p_event_id uuid, p_stream_id uuid, p_event_type text, p_event_data jsonb, p_metadata jsonb DEFAULT '{}'::jsonb, p_envelope_raw bytea DEFAULT NULL::bytea, p_envelope_bytes integer DEFAULT NULL::integer, p_expected integer DEFAULT NULL::integer) RETURNS TABLE(result text, version integer)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_append_event(p_event_id uuid, p_stream_id uuid, p_event_type text, p_event_data jsonb, p_metadata jsonb, p_envelope_raw bytea, p_envelope_bytes integer, p_expected integer) IS 'Installed by migrate for the app queues: 88574e0561a0e7bd 15:f0d647985ce2b797';

CREATE FUNCTION public.queues_block_streams(p_streams jsonb, p_token uuid) RETURNS void
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_block_streams(p_streams jsonb, p_token uuid) IS 'Installed by migrate for the app queues: 6c5c5773a0891d60 15:8608fed56c0007db';

CREATE FUNCTION public.queues_claim_limit_wh_inbox(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_claim_limit_wh_inbox(p_lane text, p_limit integer, p_lease interval) IS 'Installed by migrate for the app queues: 76e30a5ad55020db 15:98d5070e3a0e8e8c';

CREATE FUNCTION public.queues_claim_limit_wh_outbox(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_claim_limit_wh_outbox(p_lane text, p_limit integer, p_lease interval) IS 'Installed by migrate for the app queues: 69620844e452e2bc 15:abfe9155cefb7ae3';

CREATE FUNCTION public.queues_claim_limit_wh_perspective_events(p_lane text, p_limit integer, p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_claim_limit_wh_perspective_events(p_lane text, p_limit integer, p_lease interval) IS 'Installed by migrate for the app queues: 55644500e4e33e92 15:df58744469f30b55';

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

COMMENT ON VIEW public.queues_claimed_wh_inbox IS 'Installed by migrate for the app queues: 3dd15ce465cc5a7f 15:302450605168482a';

CREATE FUNCTION public.queues_claim_streams_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_inbox(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_inbox(p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        IF v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now AND (s.instance_id = ANY (v_absent)) IS NOT TRUE)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one, even if an operator has stopped it since.
        SELECT array_agg(m.message_id) FILTER (WHERE m.can_run), array_agg(DISTINCT s.stream_id) FILTER (WHERE m.can_run),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, head.is_stopped, row_number() OVER earlier AS number,
                      bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.message_id AS message_id, w.position, w.scheduled_for >= queues_never() AS is_stopped,
                              w.message_type = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_inbox w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                          AND w.position <= (SELECT queues_last_runnable_wh_inbox(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND (m.can_run OR m.is_stopped);

        PERFORM queues_count_expired_wh_inbox(v_expired);
        PERFORM queues_reschedule_streams_wh_inbox(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_inbox c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_inbox w SET started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

COMMENT ON FUNCTION public.queues_claim_streams_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) IS 'Installed by migrate for the app queues: ce43e2320e327b79 15:951800cb1cd34bf7';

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

COMMENT ON VIEW public.queues_claimed_wh_outbox IS 'Installed by migrate for the app queues: 7f09f3c6779ceb96 15:400423c7bec0b8d0';

CREATE FUNCTION public.queues_claim_streams_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_outbox(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_outbox(p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        IF v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now AND (s.instance_id = ANY (v_absent)) IS NOT TRUE)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one, even if an operator has stopped it since.
        SELECT array_agg(m.message_id) FILTER (WHERE m.can_run), array_agg(DISTINCT s.stream_id) FILTER (WHERE m.can_run),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, head.is_stopped, row_number() OVER earlier AS number,
                      bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.message_id AS message_id, w.position, w.scheduled_for >= queues_never() AS is_stopped,
                              coalesce(w.destination, '') = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_outbox w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL
                          AND w.position <= (SELECT queues_last_runnable_wh_outbox(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND (m.can_run OR m.is_stopped);

        PERFORM queues_count_expired_wh_outbox(v_expired);
        PERFORM queues_reschedule_streams_wh_outbox(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_outbox c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_outbox w SET started_at = NULL
     WHERE w.message_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

COMMENT ON FUNCTION public.queues_claim_streams_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) IS 'Installed by migrate for the app queues: 1b441ca1e04bfc91 15:bf910f948d4120e0';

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

COMMENT ON VIEW public.queues_claimed_wh_perspective_events IS 'Installed by migrate for the app queues: 2825d0db56c914e7 15:8075f767d1389133';

CREATE FUNCTION public.queues_claim_streams_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_perspective_events(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_perspective_events(p_lease);
    v_examined integer := 0;
    v_candidates uuid[];
    v_streams uuid[];
    v_messages uuid[];
    v_expired uuid[];
BEGIN
    WHILE v_messages IS NULL LOOP
        IF v_examined >= 1000 THEN
            RETURN;
        END IF;
        v_candidates := ARRAY(
            SELECT s.stream_id FROM wh_streams s
             WHERE s.queue = p_queue AND s.lane = p_lane AND s.due_at <= v_now - p_overdue AND s.version > 0
               AND (s.lease_expiry IS NULL OR s.lease_expiry <= v_now AND (s.instance_id = ANY (v_absent)) IS NOT TRUE)
             ORDER BY s.due_at
             LIMIT v_limit
               FOR UPDATE SKIP LOCKED);
        IF cardinality(v_candidates) = 0 THEN
            RETURN;
        END IF;
        v_examined := v_examined + cardinality(v_candidates);

        -- A message that cannot run also stops those behind it. Under an expired lease, the message that can have been
        -- running is the first one, even if an operator has stopped it since.
        SELECT array_agg(m.message_id) FILTER (WHERE m.can_run), array_agg(DISTINCT s.stream_id) FILTER (WHERE m.can_run),
               array_agg(m.message_id) FILTER (WHERE s.lease_token IS NOT NULL AND m.number = 1)
          INTO v_messages, v_streams, v_expired
          FROM wh_streams s CROSS JOIN LATERAL (
               SELECT head.message_id, head.is_stopped, row_number() OVER earlier AS number,
                      bool_and(head.can_run) OVER earlier AS can_run
                 FROM (SELECT w.event_work_id AS message_id, w.position, w.scheduled_for >= queues_never() AS is_stopped,
                              w.perspective_name = p_lane AND w.scheduled_for <= v_now - p_overdue
                              AND (w.only_generation IS NULL OR w.only_generation = p_generation) AS can_run
                         FROM wh_perspective_events w
                        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
                          AND w.position <= (SELECT queues_last_runnable_wh_perspective_events(p_queue, s.stream_id, s.held_by))
                        ORDER BY w.position
                        LIMIT least(p_per_stream, v_limit / cardinality(v_candidates))) head
               WINDOW earlier AS (ORDER BY head.position)) m
         WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_candidates)::uuid[]) AND (m.can_run OR m.is_stopped);

        PERFORM queues_count_expired_wh_perspective_events(v_expired);
        PERFORM queues_reschedule_streams_wh_perspective_events(
            p_queue, ARRAY(SELECT unnest(v_candidates) EXCEPT SELECT unnest(v_streams)), p_generation);
    END LOOP;

    UPDATE wh_streams s SET lease_token = p_token, lease_expiry = v_now + p_lease, instance_id = p_instance
     WHERE s.queue = p_queue AND s.stream_id = ANY ((SELECT v_streams)::uuid[]);
    RETURN QUERY
    SELECT * FROM queues_claimed_wh_perspective_events c WHERE c.message_id = ANY ((SELECT v_messages)::uuid[]) ORDER BY c.position;
    UPDATE wh_perspective_events w SET started_at = NULL
     WHERE w.event_work_id = ANY ((SELECT v_messages)::uuid[]) AND w.started_at IS NOT NULL;
END $$;

COMMENT ON FUNCTION public.queues_claim_streams_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_per_stream integer) IS 'Installed by migrate for the app queues: 8f3aa1a7ca26f10a 15:f0a9fb4d54e45a5b';

CREATE FUNCTION public.queues_claim_unordered_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_inbox(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_inbox(p_lease);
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
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now AND (w.instance_id = ANY (v_absent)) IS NOT TRUE)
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

COMMENT ON FUNCTION public.queues_claim_unordered_wh_inbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone, p_after_position bigint) IS 'Installed by migrate for the app queues: 4b335eddeccf3bf4 15:69ff03dfc403eb98';

CREATE FUNCTION public.queues_claim_unordered_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_outbox(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_outbox(p_lease);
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
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now AND (w.instance_id = ANY (v_absent)) IS NOT TRUE)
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

COMMENT ON FUNCTION public.queues_claim_unordered_wh_outbox(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone, p_after_position bigint) IS 'Installed by migrate for the app queues: ad0a89525b92ba1d 15:b577ba4b860ebaf4';

CREATE FUNCTION public.queues_claim_unordered_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone DEFAULT '-infinity'::timestamp with time zone, p_after_position bigint DEFAULT 0) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_limit integer := queues_claim_limit_wh_perspective_events(p_lane, p_limit, p_lease);
    v_absent uuid[] := queues_absent_drainers_wh_perspective_events(p_lease);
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
               AND (w.lease_expiry IS NULL OR w.lease_expiry <= v_now AND (w.instance_id = ANY (v_absent)) IS NOT TRUE)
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

COMMENT ON FUNCTION public.queues_claim_unordered_wh_perspective_events(p_queue text, p_lane text, p_instance uuid, p_token uuid, p_limit integer, p_lease interval, p_generation text, p_overdue interval, p_after_due timestamp with time zone, p_after_position bigint) IS 'Installed by migrate for the app queues: 4d852c39787832fe 15:bb0357098ccda2b0';

CREATE FUNCTION public.queues_clear_stream_lane() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.lane := NULL;
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.queues_clear_stream_lane() IS 'Installed by migrate for the app queues: bf1a38776cf6b05a 15:4193576ca104ec4b';

CREATE FUNCTION public.queues_count_expired_wh_inbox(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE wh_inbox w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.message_id = ANY (p_messages)
$$;

COMMENT ON FUNCTION public.queues_count_expired_wh_inbox(p_messages uuid[]) IS 'Installed by migrate for the app queues: 3eb3543b92b90ce8 15:6300ffe420148f6e';

CREATE FUNCTION public.queues_count_expired_wh_outbox(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE wh_outbox w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.message_id = ANY (p_messages)
$$;

COMMENT ON FUNCTION public.queues_count_expired_wh_outbox(p_messages uuid[]) IS 'Installed by migrate for the app queues: dd9d252c8ae77f87 15:7e96645dd414eb74';

CREATE FUNCTION public.queues_count_expired_wh_perspective_events(p_messages uuid[]) RETURNS void
    LANGUAGE sql STRICT
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    UPDATE wh_perspective_events w
       SET attempts = w.attempts + (w.started_at IS NULL AND NOT w.suspect)::integer,
           suspect = w.started_at IS NULL,
           failure_reason = CASE WHEN w.started_at IS NULL THEN w.failure_reason ELSE 6 END
     WHERE w.event_work_id = ANY (p_messages)
$$;

COMMENT ON FUNCTION public.queues_count_expired_wh_perspective_events(p_messages uuid[]) IS 'Installed by migrate for the app queues: b9efa720883be7f7 15:d43fc41a8808aa80';

CREATE FUNCTION public.queues_count_truncated_work() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_count_truncated_work() IS 'Installed by migrate for the app queues: 260bc865dd0baf7b 15:af872c43201615b0';

CREATE FUNCTION public.queues_count_wh_inbox(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, blocked bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM public.wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_inbox'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.message_id AS id FROM public.wh_inbox w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'blocked'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= public.queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'blocked'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM public.wh_inbox w
              LEFT JOIN public.wh_streams s ON s.queue = 'wh_inbox' AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.message_id) r
$$;

COMMENT ON FUNCTION public.queues_count_wh_inbox(p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 2392ba27d1e4769d 15:45b2c5617830c823';

CREATE FUNCTION public.queues_count_wh_outbox(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, blocked bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM public.wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_outbox'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.message_id AS id FROM public.wh_outbox w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'blocked'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= public.queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'blocked'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM public.wh_outbox w
              LEFT JOIN public.wh_streams s ON s.queue = 'wh_outbox' AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.message_id) r
$$;

COMMENT ON FUNCTION public.queues_count_wh_outbox(p_now timestamp with time zone) IS 'Installed by migrate for the app queues: ac7d6926b4a0b677 15:35e4f870666bb067';

CREATE FUNCTION public.queues_count_wh_perspective_events(p_now timestamp with time zone DEFAULT statement_timestamp()) RETURNS TABLE(waiting bigint, delayed bigint, blocked bigint, stopped bigint, in_flight bigint, processed bigint, oldest timestamp with time zone)
    LANGUAGE sql STABLE
    AS $$
    WITH leased AS (
        SELECT s.queue AS p_queue, s.stream_id, s.held_by FROM public.wh_streams s
         WHERE s.lease_expiry > p_now AND split_part(s.queue, ':', 1) = 'wh_perspective_events'
    ), heads AS (
        SELECT h.id FROM leased l CROSS JOIN LATERAL (
               SELECT w.event_work_id AS id FROM public.wh_perspective_events w
                WHERE w.stream_id = l.stream_id AND w.processed_at IS NULL AND w.perspective_name = substr(p_queue, length('wh_perspective_events:') + 1)
                  AND (l.held_by IS NULL OR w.dead_letter_id = l.held_by)
                ORDER BY w.position LIMIT 1) h
    )
    SELECT count(*) FILTER (WHERE r.kind = 'waiting'), count(*) FILTER (WHERE r.kind = 'delayed'),
           count(*) FILTER (WHERE r.kind = 'blocked'), count(*) FILTER (WHERE r.kind = 'stopped'),
           count(*) FILTER (WHERE r.kind = 'in_flight'), count(*) FILTER (WHERE r.kind = 'processed'),
           min(r.scheduled_for) FILTER (WHERE r.kind = 'waiting')
      FROM (SELECT w.scheduled_for, CASE
                       WHEN w.processed_at IS NOT NULL THEN 'processed'
                       WHEN w.lease_expiry > p_now OR h.id IS NOT NULL AND w.scheduled_for <= p_now THEN 'in_flight'
                       WHEN w.scheduled_for >= public.queues_never() THEN 'stopped'
                       WHEN s.held_by IS NOT NULL AND w.dead_letter_id IS DISTINCT FROM s.held_by THEN 'blocked'
                       WHEN w.scheduled_for > p_now THEN 'delayed'
                       ELSE 'waiting' END AS kind
              FROM public.wh_perspective_events w
              LEFT JOIN public.wh_streams s ON s.queue = 'wh_perspective_events:' || w.perspective_name AND s.stream_id = w.stream_id
              LEFT JOIN heads h ON h.id = w.event_work_id) r
$$;

COMMENT ON FUNCTION public.queues_count_wh_perspective_events(p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 86fc4368243d5225 15:7d7e3e99e0a63358';

CREATE FUNCTION public.queues_create_log_partitions(p_months integer, p_now timestamp with time zone DEFAULT clock_timestamp(), OUT created integer, OUT missing integer, OUT error text) RETURNS record
    LANGUAGE plpgsql
    SET lock_timeout TO '3s'
    SET search_path TO 'public', 'pg_temp'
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
        EXCEPTION
            WHEN lock_not_available THEN
                error := SQLERRM;
                v_has_lock := false;  -- Do not wait again for each later month.
            WHEN OTHERS THEN
                error := SQLERRM;
        END;
    END LOOP;
END $$;

COMMENT ON FUNCTION public.queues_create_log_partitions(p_months integer, p_now timestamp with time zone, OUT created integer, OUT missing integer, OUT error text) IS 'Installed by migrate for the app queues: 0708984cf37ad5e1 15:954dc847e2fc08e0';

CREATE FUNCTION public.queues_default_due_time_wh_inbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.queues_default_due_time_wh_inbox() IS 'Installed by migrate for the app queues: 59e6566d8fc71672 15:350bfe791572e802';

CREATE FUNCTION public.queues_default_due_time_wh_outbox() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.queues_default_due_time_wh_outbox() IS 'Installed by migrate for the app queues: 9f4d972f71ca1a80 15:5d720bafb42a3744';

CREATE FUNCTION public.queues_default_due_time_wh_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    NEW.scheduled_for := coalesce(NEW.scheduled_for, clock_timestamp());
    RETURN NEW;
END $$;

COMMENT ON FUNCTION public.queues_default_due_time_wh_perspective_events() IS 'Installed by migrate for the app queues: 5b614ef2e74b48ee 15:93846611125538ee';

CREATE FUNCTION public.queues_due_lanes_wh_inbox(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_due_lanes_wh_inbox(p_queue text, p_lanes text[], p_overdue interval) IS 'Installed by migrate for the app queues: af0bc37ffd31f834 15:da8349b0e28b20c2';

CREATE FUNCTION public.queues_due_lanes_wh_outbox(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_due_lanes_wh_outbox(p_queue text, p_lanes text[], p_overdue interval) IS 'Installed by migrate for the app queues: 3a3ac0edd54d0370 15:a1c2eabc2220a69c';

CREATE FUNCTION public.queues_due_lanes_wh_perspective_events(p_queue text, p_lanes text[], p_overdue interval) RETURNS TABLE(lane text, kind text)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_due_lanes_wh_perspective_events(p_queue text, p_lanes text[], p_overdue interval) IS 'Installed by migrate for the app queues: e2988b6c11a23a42 15:065a02b4f5160de1';

CREATE FUNCTION public.queues_enqueue_perspective_events() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_enqueue_perspective_events() IS 'Installed by migrate for the app queues: 3c461ad4f9fffc08 15:f83c7a234eb6c3f1';

CREATE FUNCTION public.queues_expired_log_partitions(p_days integer, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(relname name, attached boolean, pending boolean)
    LANGUAGE sql STABLE
    AS $_$
    SELECT c.relname, i.inhrelid IS NOT NULL, coalesce(i.inhdetachpending, false)
      FROM pg_class c
      JOIN pg_class l ON l.reltype = pg_typeof(NULL::public.delivery_log) AND l.relnamespace = c.relnamespace
      LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND i.inhparent = l.oid
     WHERE c.relkind = 'r'
       AND c.relname < 'delivery_log_' || to_char(p_now AT TIME ZONE 'UTC', 'YYYY_MM')
       AND CASE WHEN c.relname ~ '^delivery_log_[0-9]{4}_(0[1-9]|1[0-2])$'
                THEN to_date(right(c.relname, 7), 'YYYY_MM') + interval '1 month'
                     <= p_now AT TIME ZONE 'UTC' - make_interval(days => p_days)
                ELSE false END
       AND (i.inhrelid IS NOT NULL OR obj_description(c.oid, 'pg_class') = 'expired: to be dropped')
$_$;

COMMENT ON FUNCTION public.queues_expired_log_partitions(p_days integer, p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 0e5a7adb34e4ada3 15:a27d23481235d6f8';

CREATE FUNCTION public.queues_last_runnable_wh_inbox(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_last_runnable_wh_inbox(p_queue text, p_stream_id uuid, p_held_by uuid) IS 'Installed by migrate for the app queues: 2296d93cd1d4b45d 15:c93bdd47aa11823a';

CREATE FUNCTION public.queues_last_runnable_wh_outbox(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_last_runnable_wh_outbox(p_queue text, p_stream_id uuid, p_held_by uuid) IS 'Installed by migrate for the app queues: 949eaa6469ea1448 15:47d079560e9f4255';

CREATE FUNCTION public.queues_last_runnable_wh_perspective_events(p_queue text, p_stream_id uuid, p_held_by uuid) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_last_runnable_wh_perspective_events(p_queue text, p_stream_id uuid, p_held_by uuid) IS 'Installed by migrate for the app queues: 3471e0e22191cf08 15:db83171c6c1487f0';

CREATE FUNCTION public.queues_leased_messages_wh_inbox(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_inbox
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM public.queues_claimed_wh_inbox c
      JOIN public.wh_inbox w ON w.message_id = c.message_id
      LEFT JOIN public.wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

COMMENT ON FUNCTION public.queues_leased_messages_wh_inbox(p_queue text, p_token uuid, p_messages uuid[]) IS 'Installed by migrate for the app queues: 2d888d2afa3b5b54 15:1b2604b48234a4d3';

CREATE FUNCTION public.queues_leased_messages_wh_outbox(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_outbox
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM public.queues_claimed_wh_outbox c
      JOIN public.wh_outbox w ON w.message_id = c.message_id
      LEFT JOIN public.wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

COMMENT ON FUNCTION public.queues_leased_messages_wh_outbox(p_queue text, p_token uuid, p_messages uuid[]) IS 'Installed by migrate for the app queues: 9db8334c5e0c67eb 15:54d6f3d1206ee46e';

CREATE FUNCTION public.queues_leased_messages_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[]) RETURNS SETOF public.queues_claimed_wh_perspective_events
    LANGUAGE sql STABLE
    AS $$
    SELECT c.* FROM public.queues_claimed_wh_perspective_events c
      JOIN public.wh_perspective_events w ON w.event_work_id = c.message_id
      LEFT JOIN public.wh_streams s ON s.queue = p_queue AND s.stream_id = c.stream_id
     WHERE c.message_id = ANY (p_messages) AND p_token IN (w.lease_token, s.lease_token)
     ORDER BY c.position
$$;

COMMENT ON FUNCTION public.queues_leased_messages_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[]) IS 'Installed by migrate for the app queues: 5cff286b49067bf2 15:061331f54fdd2d62';

CREATE FUNCTION public.queues_list_lanes_wh_inbox(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_list_lanes_wh_inbox(p_queue text, p_start text, p_limit integer) IS 'Installed by migrate for the app queues: 7b688439660d5e6b 15:25a7dd46adb2560a';

CREATE FUNCTION public.queues_list_lanes_wh_outbox(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_list_lanes_wh_outbox(p_queue text, p_start text, p_limit integer) IS 'Installed by migrate for the app queues: 9ed240f04308151d 15:45c1e9c2d5604b69';

CREATE FUNCTION public.queues_list_lanes_wh_perspective_events(p_queue text, p_start text, p_limit integer) RETURNS SETOF text
    LANGUAGE sql STABLE
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_list_lanes_wh_perspective_events(p_queue text, p_start text, p_limit integer) IS 'Installed by migrate for the app queues: 626c969d3e2982ef 15:5abc686f9c5b95fa';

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
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_inbox', w.stream_id, clock_timestamp() FROM wh_inbox w
     WHERE w.message_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

COMMENT ON FUNCTION public.queues_lock_stream_wh_inbox(p_message uuid) IS 'Installed by migrate for the app queues: 71b49b258a8bfd72 15:4b4e69e94ebceb7f';

CREATE FUNCTION public.queues_lock_stream_wh_outbox(p_message uuid) RETURNS SETOF public.wh_streams
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_outbox', w.stream_id, clock_timestamp() FROM wh_outbox w
     WHERE w.message_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

COMMENT ON FUNCTION public.queues_lock_stream_wh_outbox(p_message uuid) IS 'Installed by migrate for the app queues: 82b7abcc43b00261 15:ce4df2e44bde3969';

CREATE FUNCTION public.queues_lock_stream_wh_perspective_events(p_message uuid) RETURNS SETOF public.wh_streams
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    INSERT INTO wh_streams AS s (queue, stream_id, due_at)
    SELECT 'wh_perspective_events:' || w.perspective_name, w.stream_id, clock_timestamp() FROM wh_perspective_events w
     WHERE w.event_work_id = p_message AND w.stream_id IS NOT NULL AND w.processed_at IS NULL
    ON CONFLICT (queue, stream_id) DO UPDATE SET version = s.version + 1
    RETURNING s.*
$$;

COMMENT ON FUNCTION public.queues_lock_stream_wh_perspective_events(p_message uuid) IS 'Installed by migrate for the app queues: 4424936ca1bdd877 15:651be714e81277e4';

CREATE FUNCTION public.queues_lock_streams_wh_inbox(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

COMMENT ON FUNCTION public.queues_lock_streams_wh_inbox(p_queue text, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: 815f9376b50b8a89 15:478f06d907404932';

CREATE FUNCTION public.queues_lock_streams_wh_outbox(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

COMMENT ON FUNCTION public.queues_lock_streams_wh_outbox(p_queue text, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: 7f12916a085d90be 15:416623b7e2bfdb45';

CREATE FUNCTION public.queues_lock_streams_wh_perspective_events(p_queue text, p_token uuid, p_streams uuid[]) RETURNS uuid[]
    LANGUAGE sql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT ARRAY(
        SELECT s.stream_id FROM wh_streams s
         WHERE s.queue = p_queue AND s.stream_id = ANY (p_streams) AND s.lease_token = p_token
         ORDER BY s.stream_id
           FOR UPDATE)
$$;

COMMENT ON FUNCTION public.queues_lock_streams_wh_perspective_events(p_queue text, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: 4334cd750b1f1372 15:9bcfc9dfe1fabcec';

CREATE FUNCTION public.queues_mark_log_partition(p_name text) RETURNS void
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    EXECUTE format('COMMENT ON TABLE %I IS %L', p_name, 'expired: to be dropped');
END $$;

COMMENT ON FUNCTION public.queues_mark_log_partition(p_name text) IS 'Installed by migrate for the app queues: b72f6950a139978f 15:89702365189898c5';

CREATE FUNCTION public.queues_never() RETURNS timestamp with time zone
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$
    SELECT timestamptz '9000-01-01 00:00:00+00'
$$;

COMMENT ON FUNCTION public.queues_never() IS 'Installed by migrate for the app queues: d9f68671ad887a0e 15:4eb9ba5b4204a8f1';

CREATE FUNCTION public.queues_record_wh_inbox(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
           -- The reason LEASE_EXPIRED marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason)
                                 THEN r.failure_reason ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.message_id = ANY ((SELECT v_retried)::uuid[]) AND w.message_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

COMMENT ON FUNCTION public.queues_record_wh_inbox(p_succeeded uuid[], p_retries jsonb, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: 7a14f522f6b7e166 15:efdcf8f3ec295985';

CREATE FUNCTION public.queues_record_wh_outbox(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
           -- The reason LEASE_EXPIRED marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason)
                                 THEN r.failure_reason ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.message_id = ANY ((SELECT v_retried)::uuid[]) AND w.message_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

COMMENT ON FUNCTION public.queues_record_wh_outbox(p_succeeded uuid[], p_retries jsonb, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: c5c6bcb8ab9c0dda 15:4ac488c32ccd823a';

CREATE FUNCTION public.queues_record_wh_perspective_events(p_succeeded uuid[], p_retries jsonb, p_token uuid DEFAULT NULL::uuid, p_streams uuid[] DEFAULT NULL::uuid[]) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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
           -- The reason LEASE_EXPIRED marks a lost worker. It lasts until the next result.
           failure_reason = CASE WHEN r.failed OR 6 IN (r.failure_reason, w.failure_reason)
                                 THEN r.failure_reason ELSE w.failure_reason END,
           lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
      FROM jsonb_to_recordset(p_retries) AS r(
           message_id uuid, attempts integer, delays integer, releases integer, suspect boolean, due_in_ms bigint,
           failed boolean, error text, failure_detail jsonb, failure_reason integer)
     WHERE w.event_work_id = ANY ((SELECT v_retried)::uuid[]) AND w.event_work_id = r.message_id
       AND (p_token IS NULL OR w.lease_token = p_token OR w.stream_id = ANY (p_streams));
    GET DIAGNOSTICS v_updated = ROW_COUNT;
    RETURN v_deleted + v_updated;
END $$;

COMMENT ON FUNCTION public.queues_record_wh_perspective_events(p_succeeded uuid[], p_retries jsonb, p_token uuid, p_streams uuid[]) IS 'Installed by migrate for the app queues: 9487a7280cc1f701 15:e88a6d80fe08fbf1';

CREATE FUNCTION public.queues_release_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_inbox(p_queue, queues_lock_streams_wh_inbox(p_queue, p_token, p_streams));
    UPDATE wh_inbox w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.message_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

COMMENT ON FUNCTION public.queues_release_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) IS 'Installed by migrate for the app queues: 1d69d0f7d23c679d 15:f8a98e7e1ea9b214';

CREATE FUNCTION public.queues_release_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_outbox(p_queue, queues_lock_streams_wh_outbox(p_queue, p_token, p_streams));
    UPDATE wh_outbox w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.message_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

COMMENT ON FUNCTION public.queues_release_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) IS 'Installed by migrate for the app queues: 36635aa2b627b1c3 15:ac636ed7e90a1686';

CREATE FUNCTION public.queues_release_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
BEGIN
    PERFORM queues_reschedule_streams_wh_perspective_events(p_queue, queues_lock_streams_wh_perspective_events(p_queue, p_token, p_streams));
    UPDATE wh_perspective_events w
       SET lease_token = NULL, lease_expiry = NULL, instance_id = NULL, started_at = NULL
     WHERE w.event_work_id = ANY (p_messages) AND w.lease_token = p_token;
END $$;

COMMENT ON FUNCTION public.queues_release_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[]) IS 'Installed by migrate for the app queues: e96ca4976c0dc808 15:fea4df9164a44ab1';

CREATE FUNCTION public.queues_renew_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id = ANY (ARRAY(
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_inbox w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.message_id = ANY (ARRAY(
           SELECT leased.message_id FROM wh_inbox leased
            WHERE leased.message_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

COMMENT ON FUNCTION public.queues_renew_wh_inbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) IS 'Installed by migrate for the app queues: 0a0d0fba53e3f7ba 15:d7dbc8328cf0a542';

CREATE FUNCTION public.queues_renew_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id = ANY (ARRAY(
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_outbox w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.message_id = ANY (ARRAY(
           SELECT leased.message_id FROM wh_outbox leased
            WHERE leased.message_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

COMMENT ON FUNCTION public.queues_renew_wh_outbox(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) IS 'Installed by migrate for the app queues: 5b15fc0ea5deb70b 15:6e328364cf4be965';

CREATE FUNCTION public.queues_renew_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_streams integer;
    v_messages integer;
BEGIN
    UPDATE wh_streams s SET lease_expiry = clock_timestamp() + p_lease
     WHERE s.queue = p_queue AND s.stream_id = ANY (ARRAY(
           SELECT leased.stream_id FROM wh_streams leased
            WHERE leased.queue = p_queue AND leased.stream_id = ANY (p_streams) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_streams = ROW_COUNT;
    UPDATE wh_perspective_events w SET lease_expiry = clock_timestamp() + p_lease
     WHERE w.event_work_id = ANY (ARRAY(
           SELECT leased.event_work_id FROM wh_perspective_events leased
            WHERE leased.event_work_id = ANY (p_messages) AND leased.lease_token = p_token
              FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_messages = ROW_COUNT;
    RETURN v_streams + v_messages;
END $$;

COMMENT ON FUNCTION public.queues_renew_wh_perspective_events(p_queue text, p_token uuid, p_messages uuid[], p_streams uuid[], p_lease interval) IS 'Installed by migrate for the app queues: dbedbe6cebbceed7 15:b88da11a2472e692';

CREATE FUNCTION public.queues_reschedule_streams_wh_inbox(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_reschedule_streams_wh_inbox(p_queue text, p_streams uuid[], p_generation text) IS 'Installed by migrate for the app queues: 37870a7e76a21337 15:9e2b470c8d65b52c';

CREATE FUNCTION public.queues_reschedule_streams_wh_outbox(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_reschedule_streams_wh_outbox(p_queue text, p_streams uuid[], p_generation text) IS 'Installed by migrate for the app queues: ab6424d09e3f459b 15:0d6d3723da16a1c1';

CREATE FUNCTION public.queues_reschedule_streams_wh_perspective_events(p_queue text, p_streams uuid[], p_generation text DEFAULT NULL::text) RETURNS void
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_reschedule_streams_wh_perspective_events(p_queue text, p_streams uuid[], p_generation text) IS 'Installed by migrate for the app queues: 6ca86ec599a89df3 15:b980892d36835585';

CREATE FUNCTION public.queues_roll_up_counters(p_limit integer) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_roll_up_counters(p_limit integer) IS 'Installed by migrate for the app queues: 03eb19f4b611bcfb 15:7d17c354b0e0ea94';

CREATE FUNCTION public.queues_run_now_wh_inbox(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_run_now_wh_inbox(p_message uuid) IS 'Installed by migrate for the app queues: 41260e6840f35be9 15:d6313e2594a3a186';

CREATE FUNCTION public.queues_run_now_wh_outbox(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_run_now_wh_outbox(p_message uuid) IS 'Installed by migrate for the app queues: 9964cdd4cf0783bd 15:8c6f136c32cd72b3';

CREATE FUNCTION public.queues_run_now_wh_perspective_events(p_message uuid) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_run_now_wh_perspective_events(p_message uuid) IS 'Installed by migrate for the app queues: 0d76a5f8fd44a3ff 15:a1362ad17eafbafa';

CREATE FUNCTION public.queues_source_counters() RETURNS TABLE(source text, sent bigint, returned bigint, succeeded bigint, dead_lettered bigint, removed bigint)
    LANGUAGE sql STABLE
    AS $$
    SELECT f.source, sum(f.sent)::bigint, sum(f.returned)::bigint, sum(f.succeeded)::bigint,
           sum(f.dead_lettered)::bigint, sum(f.removed)::bigint
      FROM (SELECT t.source, t.sent, t.returned, t.succeeded, t.dead_lettered, t.removed FROM public.queues_counter_totals t
            UNION ALL
            SELECT d.source, d.sent, d.returned, d.succeeded, d.dead_lettered, d.removed FROM public.queues_counter_deltas d) f
     GROUP BY f.source
$$;

COMMENT ON FUNCTION public.queues_source_counters() IS 'Installed by migrate for the app queues: c82f9e1a78134319 15:493f984861ae8028';

CREATE FUNCTION public.queues_start_wh_inbox(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_inbox w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.message_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_inbox w
       SET attempts = w.attempts + 1, started_at = clock_timestamp(),
           releases = w.releases + (w.suspect AND p_runs_once)::integer, suspect = w.suspect AND NOT p_runs_once
     WHERE w.message_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

COMMENT ON FUNCTION public.queues_start_wh_inbox(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean) IS 'Installed by migrate for the app queues: eca25b5442d199d5 15:86d8ffbc998839fb';

CREATE FUNCTION public.queues_start_wh_outbox(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_outbox w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.message_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_outbox w
       SET attempts = w.attempts + 1, started_at = clock_timestamp(),
           releases = w.releases + (w.suspect AND p_runs_once)::integer, suspect = w.suspect AND NOT p_runs_once
     WHERE w.message_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

COMMENT ON FUNCTION public.queues_start_wh_outbox(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean) IS 'Installed by migrate for the app queues: ac05f66099b2ff5d 15:4bbef22b70e37fd6';

CREATE FUNCTION public.queues_start_wh_perspective_events(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_has_stream_lease boolean;
BEGIN
    PERFORM 1 FROM wh_perspective_events w JOIN wh_streams s ON s.queue = p_queue AND s.stream_id = w.stream_id
      WHERE w.event_work_id = p_message AND s.lease_token = p_token
        FOR SHARE OF s;
    v_has_stream_lease := FOUND;
    UPDATE wh_perspective_events w
       SET attempts = w.attempts + 1, started_at = clock_timestamp(),
           releases = w.releases + (w.suspect AND p_runs_once)::integer, suspect = w.suspect AND NOT p_runs_once
     WHERE w.event_work_id = p_message AND (v_has_stream_lease OR w.lease_token = p_token);
    RETURN FOUND;
END $$;

COMMENT ON FUNCTION public.queues_start_wh_perspective_events(p_queue text, p_token uuid, p_message uuid, p_runs_once boolean) IS 'Installed by migrate for the app queues: 2dd4b3d70f04adb8 15:079cac952e8f629b';

CREATE FUNCTION public.queues_stop_wh_inbox(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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
    -- A start that follows no crash is that of a non-atomic handler with one attempt, which cannot be rolled back.
    UPDATE wh_inbox w
       SET releases = w.releases + ((w.suspect OR w.failure_reason = 6) IS TRUE)::integer,
           failure_reason = CASE WHEN w.suspect THEN w.failure_reason ELSE 6 END,
           started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.message_id = p_message OR w.message_id = ANY (v_started));
    UPDATE wh_inbox w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.message_id = p_message;
    RETURN 'revoked';
END $$;

COMMENT ON FUNCTION public.queues_stop_wh_inbox(p_message uuid, p_until timestamp with time zone) IS 'Installed by migrate for the app queues: 772782d289568ba8 15:53ba3769c835e8e3';

CREATE FUNCTION public.queues_stop_wh_outbox(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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
    -- A start that follows no crash is that of a non-atomic handler with one attempt, which cannot be rolled back.
    UPDATE wh_outbox w
       SET releases = w.releases + ((w.suspect OR w.failure_reason = 6) IS TRUE)::integer,
           failure_reason = CASE WHEN w.suspect THEN w.failure_reason ELSE 6 END,
           started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.message_id = p_message OR w.message_id = ANY (v_started));
    UPDATE wh_outbox w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.message_id = p_message;
    RETURN 'revoked';
END $$;

COMMENT ON FUNCTION public.queues_stop_wh_outbox(p_message uuid, p_until timestamp with time zone) IS 'Installed by migrate for the app queues: 67a4eef2b596fce6 15:20e3a8e4ff0934c1';

CREATE FUNCTION public.queues_stop_wh_perspective_events(p_message uuid, p_until timestamp with time zone) RETURNS text
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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
    -- A start that follows no crash is that of a non-atomic handler with one attempt, which cannot be rolled back.
    UPDATE wh_perspective_events w
       SET releases = w.releases + ((w.suspect OR w.failure_reason = 6) IS TRUE)::integer,
           failure_reason = CASE WHEN w.suspect THEN w.failure_reason ELSE 6 END,
           started_at = NULL
     WHERE w.started_at IS NOT NULL AND (w.event_work_id = p_message OR w.event_work_id = ANY (v_started));
    UPDATE wh_perspective_events w SET scheduled_for = p_until, lease_token = NULL, lease_expiry = NULL, instance_id = NULL
     WHERE w.event_work_id = p_message;
    RETURN 'revoked';
END $$;

COMMENT ON FUNCTION public.queues_stop_wh_perspective_events(p_message uuid, p_until timestamp with time zone) IS 'Installed by migrate for the app queues: 9c1ac1ea6efd20ab 15:cbc03a5f5d34e0e8';

CREATE FUNCTION public.queues_unblock_stream(p_queue text, p_stream_id uuid, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS boolean
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_unblock_stream(p_queue text, p_stream_id uuid, p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 4eff5e8c3852769e 15:05d46b3167da925a';

CREATE FUNCTION public.queues_unblock_streams(p_streams jsonb, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS integer
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'auto'
    SET enable_seqscan TO 'off'
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_unblock_streams(p_streams jsonb, p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 3c5c581426758a75 15:a68a0a4b84668dcc';

CREATE FUNCTION public.queues_update_circuits(p_statuses jsonb, p_threshold integer, p_base interval, p_factor double precision, p_cap interval, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS TABLE(name character varying, state text, retry_at timestamp with time zone)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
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

COMMENT ON FUNCTION public.queues_update_circuits(p_statuses jsonb, p_threshold integer, p_base interval, p_factor double precision, p_cap interval, p_now timestamp with time zone) IS 'Installed by migrate for the app queues: 9e66b38fa3f19023 15:e2d9f9238ab3148d';

CREATE FUNCTION public.queues_waiting_lanes_wh_inbox(p_queue text, p_grace interval) RETURNS TABLE(lane text, is_overdue boolean)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_lanes text[] := ARRAY(
        SELECT l.name FROM queues_list_lanes_wh_inbox(p_queue, '', 100000) AS l(name)
         WHERE NOT EXISTS (
               SELECT FROM queues_pauses p
                WHERE p.source = 'wh_inbox' AND (p.kind = 'source' OR p.value = l.name)
                  AND (p.until IS NULL OR p.until > v_now))
           AND NOT EXISTS (
               SELECT FROM queues_circuits c
                WHERE 'wh_inbox' = 'wh_outbox' AND c.name = l.name AND c.state <> 'closed' AND c.retry_at > v_now));
BEGIN
    RETURN QUERY
    SELECT DISTINCT due.lane, EXISTS (SELECT FROM queues_due_lanes_wh_inbox(p_queue, ARRAY[due.lane], p_grace))
      FROM queues_due_lanes_wh_inbox(p_queue, v_lanes, interval '0') due
    UNION ALL
    SELECT NULL, false
     WHERE EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue)
        OR EXISTS (
           SELECT FROM wh_streams s
            WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0
              AND s.lease_token IS NULL);
END $$;

COMMENT ON FUNCTION public.queues_waiting_lanes_wh_inbox(p_queue text, p_grace interval) IS 'Installed by migrate for the app queues: 584d165da7811458 15:66dc9a9d8822f9a8';

CREATE FUNCTION public.queues_waiting_lanes_wh_outbox(p_queue text, p_grace interval) RETURNS TABLE(lane text, is_overdue boolean)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_lanes text[] := ARRAY(
        SELECT l.name FROM queues_list_lanes_wh_outbox(p_queue, '', 100000) AS l(name)
         WHERE NOT EXISTS (
               SELECT FROM queues_pauses p
                WHERE p.source = 'wh_outbox' AND (p.kind = 'source' OR p.value = l.name)
                  AND (p.until IS NULL OR p.until > v_now))
           AND NOT EXISTS (
               SELECT FROM queues_circuits c
                WHERE 'wh_outbox' = 'wh_outbox' AND c.name = l.name AND c.state <> 'closed' AND c.retry_at > v_now));
BEGIN
    RETURN QUERY
    SELECT DISTINCT due.lane, EXISTS (SELECT FROM queues_due_lanes_wh_outbox(p_queue, ARRAY[due.lane], p_grace))
      FROM queues_due_lanes_wh_outbox(p_queue, v_lanes, interval '0') due
    UNION ALL
    SELECT NULL, false
     WHERE EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue)
        OR EXISTS (
           SELECT FROM wh_streams s
            WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0
              AND s.lease_token IS NULL);
END $$;

COMMENT ON FUNCTION public.queues_waiting_lanes_wh_outbox(p_queue text, p_grace interval) IS 'Installed by migrate for the app queues: b3f732ee7fae050e 15:d01f67b1e1293ac7';

CREATE FUNCTION public.queues_waiting_lanes_wh_perspective_events(p_queue text, p_grace interval) RETURNS TABLE(lane text, is_overdue boolean)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_custom_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
DECLARE
    v_now timestamptz := clock_timestamp();
    v_lanes text[] := ARRAY(
        SELECT l.name FROM queues_list_lanes_wh_perspective_events(p_queue, '', 100000) AS l(name)
         WHERE NOT EXISTS (
               SELECT FROM queues_pauses p
                WHERE p.source = 'wh_perspective_events' AND (p.kind = 'source' OR p.value = l.name)
                  AND (p.until IS NULL OR p.until > v_now))
           AND NOT EXISTS (
               SELECT FROM queues_circuits c
                WHERE 'wh_perspective_events' = 'wh_outbox' AND c.name = l.name AND c.state <> 'closed' AND c.retry_at > v_now));
BEGIN
    RETURN QUERY
    SELECT DISTINCT due.lane, EXISTS (SELECT FROM queues_due_lanes_wh_perspective_events(p_queue, ARRAY[due.lane], p_grace))
      FROM queues_due_lanes_wh_perspective_events(p_queue, v_lanes, interval '0') due
    UNION ALL
    SELECT NULL, false
     WHERE EXISTS (SELECT FROM wh_arrivals a WHERE a.queue = p_queue)
        OR EXISTS (
           SELECT FROM wh_streams s
            WHERE s.queue = p_queue AND s.lane IS NULL AND s.due_at <= v_now AND s.version > 0
              AND s.lease_token IS NULL);
END $$;

COMMENT ON FUNCTION public.queues_waiting_lanes_wh_perspective_events(p_queue text, p_grace interval) IS 'Installed by migrate for the app queues: 5f686e68bf88a576 15:792af0e4a48961d5';

CREATE FUNCTION public.recover_dead_letter(p_dead_letter_id uuid, p_actor text, p_scheduled boolean DEFAULT false, p_now timestamp with time zone DEFAULT clock_timestamp()) RETURNS text
    LANGUAGE sql
    SET search_path TO 'public', 'pg_temp'
    AS $$
    SELECT nullif(r.outcome, 'gone')
      FROM deadletters_recover_batch(
           jsonb_build_array(jsonb_build_object('dead_letter_id', p_dead_letter_id, 'include_held', true)), p_actor,
           CASE WHEN p_scheduled THEN 'schedule' ELSE 'manual' END, NULL, p_now) r
$$;

COMMENT ON FUNCTION public.recover_dead_letter(p_dead_letter_id uuid, p_actor text, p_scheduled boolean, p_now timestamp with time zone) IS 'Installed by migrate for the app deadletters: cae6993b8c12094e 15:d336ec322a66e798';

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
    source character varying(200) NOT NULL,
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

CREATE TABLE public.deadletters_audit_texts (
    id bigint NOT NULL,
    before jsonb,
    after jsonb,
    reason text DEFAULT ''::text NOT NULL,
    erased_at timestamp with time zone
);

ALTER TABLE public.deadletters_audit_texts ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_audit_texts_id_seq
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
    last_error_at timestamp with time zone,
    has_backlog boolean DEFAULT false NOT NULL,
    lease_expires_at timestamp with time zone,
    lease_id uuid,
    warnings jsonb DEFAULT '{}'::jsonb NOT NULL,
    rules_digest text DEFAULT ''::text NOT NULL
);

CREATE TABLE public.deadletters_erasures (
    id bigint NOT NULL,
    digest character varying(64) NOT NULL,
    key_id character varying(16) NOT NULL,
    actor_id text NOT NULL,
    sources text[],
    can_reveal boolean NOT NULL,
    started_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    advanced_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    finished_at timestamp with time zone,
    step text NOT NULL,
    "position" text,
    batch_size integer,
    erased jsonb NOT NULL,
    mentions jsonb NOT NULL
);

ALTER TABLE public.deadletters_erasures ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_erasures_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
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
    ticket text,
    runbook text,
    fixed_in_generation text,
    operator_disposition integer DEFAULT 0 NOT NULL,
    held_at timestamp with time zone,
    row_version integer DEFAULT 1 NOT NULL,
    search_text text,
    fixed_sources text[],
    held_sources text[],
    muted_sources text[],
    muted_at timestamp with time zone,
    rules_version text DEFAULT ''::text NOT NULL,
    held_with uuid[] DEFAULT '{}'::uuid[] NOT NULL,
    inherited_runs uuid[] DEFAULT '{}'::uuid[] NOT NULL,
    regressed_after timestamp with time zone,
    upgraded_at timestamp with time zone,
    CONSTRAINT deadletters_failure_groups_fixed_has_build CHECK (((NOT (state = 'fixed'::text)) OR (fixed_in_generation IS NOT NULL))),
    CONSTRAINT deadletters_failure_groups_held_has_time CHECK ((((held_at IS NOT NULL) AND (operator_disposition = 2)) OR ((held_at IS NULL) AND (operator_disposition = 0))))
);

CREATE TABLE public.deadletters_fingerprint_sources (
    source_table text NOT NULL,
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    first_seen_at timestamp with time zone NOT NULL,
    last_seen_at timestamp with time zone NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    regressed_at timestamp with time zone
);

CREATE TABLE public.deadletters_generations (
    id bigint NOT NULL,
    service character varying(200) NOT NULL,
    build character varying(200) NOT NULL,
    types text[] DEFAULT '{}'::text[] NOT NULL,
    perspectives text[] DEFAULT '{}'::text[] NOT NULL,
    first_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    retries_started_at timestamp with time zone,
    retries_ended_at timestamp with time zone,
    source text DEFAULT ''::text NOT NULL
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
    group_id uuid NOT NULL,
    replaces text[] DEFAULT '{}'::text[] NOT NULL,
    site character varying(16)
);

CREATE TABLE public.deadletters_group_hours (
    fingerprint character varying(16) NOT NULL,
    version smallint NOT NULL,
    hour timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL,
    source_table text DEFAULT ''::text NOT NULL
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

COMMENT ON VIEW public.deadletters_group_totals IS 'Installed by migrate for the app deadletters: e55069087524a95b 15:99a5c32952ac347a';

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

CREATE VIEW public.deadletters_held_fingerprints AS
 SELECT f.fingerprint,
    f.version
   FROM ((public.deadletters_legal_holds h
     LEFT JOIN public.deadletters_group_aliases a ON ((a.alias = h.group_id)))
     JOIN public.deadletters_group_fingerprints f ON ((f.group_id = COALESCE(a.group_id, h.group_id))))
  WHERE (h.lifted_at IS NULL);

COMMENT ON VIEW public.deadletters_held_fingerprints IS 'Installed by migrate for the app deadletters: 93be886802a50dd5 15:7641ad38ce6f9970';

CREATE TABLE public.deadletters_hourly_totals (
    hour timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL,
    source_table text DEFAULT ''::text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.deadletters_idempotency_keys (
    digest character varying(64) NOT NULL,
    request_digest character varying(64) NOT NULL,
    status smallint DEFAULT 0 NOT NULL,
    content text DEFAULT ''::text NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
);

CREATE TABLE public.deadletters_index_versions (
    rules_version text NOT NULL,
    first_used_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_used_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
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
   FROM (public.wh_dead_letters l
     JOIN public.deadletters_held_fingerprints f ON ((((f.fingerprint)::text = (l.error_fingerprint)::text) AND (f.version = l.error_fingerprint_version))))
UNION ALL
 SELECT o.dead_letter_id
   FROM (public.deadletters_occurrences o
     JOIN public.deadletters_held_fingerprints f ON ((((f.fingerprint)::text = (o.error_fingerprint)::text) OR ((f.fingerprint)::text = (o.replaced_fingerprint)::text))))
UNION ALL
 SELECT s.dead_letter_id
   FROM (public.deadletters_subjects s
     JOIN public.deadletters_legal_holds h ON (((h.subject_type = s.type) AND (h.subject_id = s.id))))
  WHERE (h.lifted_at IS NULL);

COMMENT ON VIEW public.deadletters_legally_held IS 'Installed by migrate for the app deadletters: 977f7dd2331d28a0 15:6e68d1b4121b2f36';

CREATE TABLE public.deadletters_message_successes (
    id bigint NOT NULL,
    source_id uuid NOT NULL,
    connector character varying(50) NOT NULL,
    imported_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    succeeded_at timestamp with time zone
);

ALTER TABLE public.deadletters_message_successes ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_message_successes_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_minute_totals (
    minute timestamp with time zone NOT NULL,
    generation text NOT NULL,
    occurrence_count integer DEFAULT 0 NOT NULL,
    source_table text DEFAULT ''::text NOT NULL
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
    reason text DEFAULT ''::text NOT NULL,
    ip_address inet,
    token_id text DEFAULT ''::text NOT NULL,
    token_name text DEFAULT ''::text NOT NULL,
    text_id bigint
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
    message_type text DEFAULT ''::text NOT NULL,
    source text DEFAULT ''::text NOT NULL,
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

CREATE TABLE public.deadletters_search_entries (
    dead_letter_id uuid NOT NULL,
    text text,
    rules_version text DEFAULT ''::text NOT NULL,
    reset_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    error_line text,
    payload text,
    hidden_reason text DEFAULT ''::text NOT NULL,
    attributes text[],
    is_incomplete boolean DEFAULT false NOT NULL,
    subjects_version text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C"
);

CREATE TABLE public.deadletters_subject_rules (
    id bigint NOT NULL,
    subject_type character varying(50) NOT NULL,
    expression character varying(200) NOT NULL,
    source character varying(200) NOT NULL,
    message_type character varying(200) NOT NULL
);

CREATE TABLE public.deadletters_subject_settings (
    id bigint NOT NULL,
    digest text NOT NULL,
    subject_types text[] NOT NULL
);

CREATE VIEW public.deadletters_possibly_held AS
 SELECT e.dead_letter_id
   FROM public.deadletters_search_entries e
  WHERE ((e.subjects_version <> ( SELECT public.deadletters_rules_version(max(s.digest), max(s.subject_types)) AS deadletters_rules_version
           FROM public.deadletters_subject_settings s)) AND (EXISTS ( SELECT
           FROM public.deadletters_legal_holds h
          WHERE ((h.lifted_at IS NULL) AND (h.subject_type IN ( SELECT r.subject_type
                   FROM public.deadletters_subject_rules r
                UNION ALL
                 SELECT unnest(s.subject_types) AS unnest
                   FROM public.deadletters_subject_settings s))))))
UNION ALL
 SELECT l.dead_letter_id
   FROM public.wh_dead_letters l
  WHERE (public.deadletters_is_outdated(l.error_fingerprint_version, l.fingerprint_checked_at, l.error_text) AND (EXISTS ( SELECT
           FROM public.deadletters_held_fingerprints f
          WHERE (f.version > l.error_fingerprint_version))))
UNION ALL
 SELECT l.dead_letter_id
   FROM public.wh_dead_letters l
  WHERE ((l.error_fingerprint_version > 3) AND (EXISTS ( SELECT
           FROM public.deadletters_held_fingerprints f
          WHERE (f.version = 3))) AND (( SELECT f.site
           FROM public.deadletters_group_fingerprints f
          WHERE (((f.fingerprint)::text = (l.error_fingerprint)::text) AND (f.version = l.error_fingerprint_version))) IS NULL));

COMMENT ON VIEW public.deadletters_possibly_held IS 'Installed by migrate for the app deadletters: 01909a4d9e0c08b8 15:0cd2c7ea1dd5d328';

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
    is_probe boolean DEFAULT false NOT NULL,
    call_id uuid,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    return_count integer DEFAULT 0 NOT NULL,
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
    rate_tokens double precision DEFAULT 0.0 NOT NULL,
    rate_refilled_at timestamp with time zone,
    stop_reason text DEFAULT ''::text NOT NULL,
    stop_params jsonb,
    dispatched_at timestamp with time zone,
    recent_failure_count integer,
    row_version integer DEFAULT 1 NOT NULL,
    failing_since timestamp with time zone,
    warnings text[] DEFAULT '{}'::text[] NOT NULL,
    warned_count integer DEFAULT 0 NOT NULL,
    sources text[],
    generation_source text DEFAULT ''::text NOT NULL,
    confirmed_at timestamp with time zone,
    restarted_at timestamp with time zone,
    has_passed_canary boolean DEFAULT false NOT NULL,
    cleared_at timestamp with time zone,
    last_probe_id uuid,
    next_probe_at timestamp with time zone,
    probe_count integer DEFAULT 0 NOT NULL,
    wait_ends_at timestamp with time zone,
    waiting_since timestamp with time zone,
    destination text DEFAULT ''::text NOT NULL,
    CONSTRAINT deadletters_recovery_runs_ended_has_time CHECK (((NOT (state = ANY (ARRAY['stopped'::text, 'finished'::text]))) OR (finished_at IS NOT NULL))),
    CONSTRAINT deadletters_recovery_runs_json_objects CHECK (((jsonb_typeof(scope) = 'object'::text) AND (jsonb_typeof(plan) = 'object'::text))),
    CONSTRAINT deadletters_recovery_runs_snapshot_has_size CHECK ((((snapshot_at IS NULL) AND (snapshot_size IS NULL)) OR ((snapshot_at IS NOT NULL) AND (snapshot_size >= 0)))),
    CONSTRAINT deadletters_recovery_runs_state_and_kind_valid CHECK (((kind = ANY (ARRAY['manual'::text, 'schedule'::text, 'replay'::text])) AND (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text, 'paused'::text, 'stopped'::text, 'finished'::text])))),
    CONSTRAINT deadletters_recovery_runs_timestamps_in_range CHECK ((((created_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (created_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((dispatched_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (dispatched_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((finished_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (finished_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((rate_refilled_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (rate_refilled_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((snapshot_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (snapshot_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((started_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (started_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone)) AND ((starts_at >= '1900-01-01 00:00:00+00'::timestamp with time zone) AND (starts_at <= '9998-12-31 23:59:59.999999+00'::timestamp with time zone))))
);

ALTER TABLE public.deadletters_recovery_tokens ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_recovery_tokens_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_remote_sources (
    name character varying(50) NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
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

CREATE TABLE public.deadletters_source_counts (
    source_table text NOT NULL,
    recovery_status smallint NOT NULL,
    operator_disposition smallint NOT NULL,
    n bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.deadletters_source_limits (
    id bigint NOT NULL,
    auth_group_id bigint NOT NULL,
    sources text[] NOT NULL
);

ALTER TABLE public.deadletters_source_limits ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_source_limits_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_source_tokens (
    id bigint NOT NULL,
    digest character varying(64) NOT NULL,
    suffix character varying(4) NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    expires_at timestamp with time zone,
    last_used_at timestamp with time zone,
    source_id character varying(50) NOT NULL
);

ALTER TABLE public.deadletters_source_tokens ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_source_tokens_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_source_workers (
    id bigint NOT NULL,
    source character varying(50) NOT NULL,
    worker_id uuid NOT NULL,
    name text DEFAULT ''::text NOT NULL,
    build text DEFAULT ''::text NOT NULL,
    destinations text[] NOT NULL,
    brokers text[] NOT NULL,
    spool_id text DEFAULT ''::text NOT NULL,
    spooled bigint DEFAULT 0 NOT NULL,
    refused bigint DEFAULT 0 NOT NULL,
    dropped bigint DEFAULT 0 NOT NULL,
    warnings text[] NOT NULL,
    first_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    connected_since timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    is_stopped boolean DEFAULT false NOT NULL,
    counts_sequence bigint,
    fail_on_logged_error text[] DEFAULT '{}'::text[] NOT NULL,
    routes jsonb DEFAULT '{}'::jsonb NOT NULL,
    checks text[] DEFAULT '{}'::text[] NOT NULL
);

ALTER TABLE public.deadletters_source_workers ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_source_workers_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_subject_counts (
    subject_key uuid NOT NULL,
    recovery_status smallint NOT NULL,
    type text NOT NULL,
    id text NOT NULL,
    masked_id text,
    n bigint DEFAULT 0 NOT NULL,
    last_seen_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    rules_version text DEFAULT ''::text NOT NULL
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

ALTER TABLE public.deadletters_subject_rules ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_subject_rules_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

ALTER TABLE public.deadletters_subject_settings ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_subject_scans_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_task_counts (
    id bigint NOT NULL,
    source character varying(50) NOT NULL,
    hour timestamp with time zone NOT NULL,
    task text NOT NULL,
    succeeded bigint NOT NULL,
    failed bigint NOT NULL,
    logged_error bigint NOT NULL,
    succeeded_since_failure bigint NOT NULL,
    last_logged_at timestamp with time zone,
    started_at timestamp with time zone,
    failure_reported_at timestamp with time zone
);

ALTER TABLE public.deadletters_task_counts ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.deadletters_task_counts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.deadletters_task_deliveries (
    key uuid NOT NULL,
    source character varying(50) NOT NULL,
    reported_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    record bytea,
    worker_id uuid,
    url text DEFAULT ''::text NOT NULL,
    missed_checks smallint DEFAULT 0 NOT NULL,
    checked_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    state text DEFAULT ''::text NOT NULL,
    source_id uuid,
    started_at timestamp with time zone,
    dead_letter_id uuid
);

CREATE TABLE public.deadletters_token_names (
    token_id text NOT NULL,
    name character varying(100) NOT NULL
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

CREATE TABLE public.django_cache (
    cache_key character varying(255) NOT NULL,
    value text NOT NULL,
    expires timestamp with time zone NOT NULL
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

CREATE TABLE public.knox_authtoken (
    digest character varying(128) NOT NULL,
    created timestamp with time zone NOT NULL,
    user_id integer NOT NULL,
    expiry timestamp with time zone,
    token_key character varying(25) NOT NULL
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

CREATE TABLE public.queues_due_work (
    name text NOT NULL,
    created_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    due_at timestamp with time zone,
    started_at timestamp with time zone,
    succeeded_at timestamp with time zone,
    lease_expiry timestamp with time zone,
    interruptions integer DEFAULT 0 NOT NULL,
    error text DEFAULT ''::text NOT NULL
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

CREATE TABLE public.queues_pending_wakeups (
    name text NOT NULL,
    first_sent_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    resend_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL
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
1	1	64
2	1	36
3	1	40
4	1	44
5	1	79
6	1	28
7	2	64
8	2	36
9	2	40
10	2	44
11	2	79
12	2	80
13	2	81
14	2	28
15	3	146
16	3	147
17	3	148
18	3	149
19	3	155
20	3	156
21	3	28
22	3	157
23	3	159
24	3	160
25	3	161
26	3	36
27	3	40
28	3	44
29	3	57
30	3	58
31	3	59
32	3	191
33	3	64
34	3	192
35	3	193
36	3	73
37	3	74
38	3	75
39	3	79
40	3	80
41	3	81
42	3	82
43	3	83
44	3	84
45	4	85
\.

COPY public.auth_permission (id, name, content_type_id, codename) FROM stdin;
1	Can add arrival	1	add_arrival
2	Can change arrival	1	change_arrival
3	Can delete arrival	1	delete_arrival
4	Can view arrival	1	view_arrival
5	Can add counter delta	2	add_counterdelta
6	Can change counter delta	2	change_counterdelta
7	Can delete counter delta	2	delete_counterdelta
8	Can view counter delta	2	view_counterdelta
9	Can add pending rebuild	3	add_pendingrebuild
10	Can change pending rebuild	3	change_pendingrebuild
11	Can delete pending rebuild	3	delete_pendingrebuild
12	Can view pending rebuild	3	view_pendingrebuild
13	Can add perspective cursor	4	add_perspectivecursor
14	Can change perspective cursor	4	change_perspectivecursor
15	Can delete perspective cursor	4	delete_perspectivecursor
16	Can view perspective cursor	4	view_perspectivecursor
17	Can add counter total	5	add_countertotal
18	Can change counter total	5	change_countertotal
19	Can delete counter total	5	delete_countertotal
20	Can view counter total	5	view_countertotal
21	Can add dead letter subscription	6	add_deadlettersubscription
22	Can change dead letter subscription	6	change_deadlettersubscription
23	Can delete dead letter subscription	6	delete_deadlettersubscription
24	Can view dead letter subscription	6	view_deadlettersubscription
25	Can add delivery log entry	7	add_deliverylogentry
26	Can change delivery log entry	7	change_deliverylogentry
27	Can delete delivery log entry	7	delete_deliverylogentry
28	Can view delivery log entry	7	view_deliverylogentry
29	Can add destination	8	add_destination
30	Can change destination	8	change_destination
31	Can delete destination	8	delete_destination
32	Can view destination	8	view_destination
33	Can add inbox message	9	add_inboxmessage
34	Can change inbox message	9	change_inboxmessage
35	Can delete inbox message	9	delete_inboxmessage
36	Can view inbox message	9	view_inboxmessage
37	Can add outbox message	10	add_outboxmessage
38	Can change outbox message	10	change_outboxmessage
39	Can delete outbox message	10	delete_outboxmessage
40	Can view outbox message	10	view_outboxmessage
41	Can add perspective event	11	add_perspectiveevent
42	Can change perspective event	11	change_perspectiveevent
43	Can delete perspective event	11	delete_perspectiveevent
44	Can view perspective event	11	view_perspectiveevent
45	Can add perspective subscription	12	add_perspectivesubscription
46	Can change perspective subscription	12	change_perspectivesubscription
47	Can delete perspective subscription	12	delete_perspectivesubscription
48	Can view perspective subscription	12	view_perspectivesubscription
49	Can add seen message	13	add_seenmessage
50	Can change seen message	13	change_seenmessage
51	Can delete seen message	13	delete_seenmessage
52	Can view seen message	13	view_seenmessage
53	Can add service instance	14	add_serviceinstance
54	Can change service instance	14	change_serviceinstance
55	Can delete service instance	14	delete_serviceinstance
56	Can view service instance	14	view_serviceinstance
57	Can add pause	15	add_sourcepause
58	Can change pause	15	change_sourcepause
59	Can delete pause	15	delete_sourcepause
60	Can view pause	15	view_sourcepause
61	Can add event	16	add_storedevent
62	Can change event	16	change_storedevent
63	Can delete event	16	delete_storedevent
64	Can view event	16	view_storedevent
65	Can add stream	17	add_stream
66	Can change stream	17	change_stream
67	Can delete stream	17	delete_stream
68	Can view stream	17	view_stream
69	Can add stream block	18	add_streamblock
70	Can change stream block	18	change_streamblock
71	Can delete stream block	18	delete_streamblock
72	Can view stream block	18	view_streamblock
73	Can add remote source	24	add_remotesource
74	Can change remote source	24	change_remotesource
75	Can delete remote source	24	delete_remotesource
76	Can add dead letter	28	add_deadletter
77	Can change dead letter	28	change_deadletter
78	Can delete dead letter	28	delete_deadletter
79	Can view dead letter	28	view_deadletter
80	Can write notes and triage dead letters	28	triage
81	Can recover dead letters	28	recover
82	Can edit a payload before recovery	28	edit_payload
83	Can reveal masked values	28	reveal
84	Can purge dead letters	28	purge
85	Can report dead letters and confirm recoveries through the API	28	report
86	Can add dead letter payload	29	add_deadletterpayload
87	Can change dead letter payload	29	change_deadletterpayload
88	Can delete dead letter payload	29	delete_deadletterpayload
89	Can view dead letter payload	29	view_deadletterpayload
90	Can add occurrence	30	add_occurrence
91	Can change occurrence	30	change_occurrence
92	Can delete occurrence	30	delete_occurrence
93	Can view occurrence	30	view_occurrence
94	Can add letter search entry	32	add_lettersearchentry
95	Can change letter search entry	32	change_lettersearchentry
96	Can delete letter search entry	32	delete_lettersearchentry
97	Can view letter search entry	32	view_lettersearchentry
98	Can add failure group	34	add_failuregroup
99	Can change failure group	34	change_failuregroup
100	Can delete failure group	34	delete_failuregroup
101	Can view failure group	34	view_failuregroup
102	Can add group fingerprint	35	add_groupfingerprint
103	Can change group fingerprint	35	change_groupfingerprint
104	Can delete group fingerprint	35	delete_groupfingerprint
105	Can view group fingerprint	35	view_groupfingerprint
106	Can add group alias	36	add_groupalias
107	Can change group alias	36	change_groupalias
108	Can delete group alias	36	delete_groupalias
109	Can view group alias	36	view_groupalias
110	Can add group count	37	add_groupcount
111	Can change group count	37	change_groupcount
112	Can delete group count	37	delete_groupcount
113	Can view group count	37	view_groupcount
114	Can add source count	38	add_sourcecount
115	Can change source count	38	change_sourcecount
116	Can delete source count	38	delete_sourcecount
117	Can view source count	38	view_sourcecount
118	Can add fingerprint source	39	add_fingerprintsource
119	Can change fingerprint source	39	change_fingerprintsource
120	Can delete fingerprint source	39	delete_fingerprintsource
121	Can view fingerprint source	39	view_fingerprintsource
122	Can add group delta	40	add_groupdelta
123	Can change group delta	40	change_groupdelta
124	Can delete group delta	40	delete_groupdelta
125	Can view group delta	40	view_groupdelta
126	Can add group hour	41	add_grouphour
127	Can change group hour	41	change_grouphour
128	Can delete group hour	41	delete_grouphour
129	Can view group hour	41	view_grouphour
130	Can add hourly total	42	add_hourlytotal
131	Can change hourly total	42	change_hourlytotal
132	Can delete hourly total	42	delete_hourlytotal
133	Can view hourly total	42	view_hourlytotal
134	Can add minute total	43	add_minutetotal
135	Can change minute total	43	change_minutetotal
136	Can delete minute total	43	delete_minutetotal
137	Can view minute total	43	view_minutetotal
138	Can add note	44	add_note
139	Can change note	44	change_note
140	Can delete note	44	delete_note
141	Can view note	44	view_note
142	Can add operator action	46	add_operatoraction
143	Can change operator action	46	change_operatoraction
144	Can delete operator action	46	delete_operatoraction
145	Can view operator action	46	view_operatoraction
146	Can view the audit of accounts and the addresses of other users	46	audit_accounts
147	Can add legal hold	47	add_legalhold
148	Can change legal hold	47	change_legalhold
149	Can delete legal hold	47	delete_legalhold
150	Can view legal hold	47	view_legalhold
151	Can add saved view	48	add_savedview
152	Can change saved view	48	change_savedview
153	Can delete saved view	48	delete_savedview
154	Can view saved view	48	view_savedview
155	Can add alert rule	49	add_alertrule
156	Can change alert rule	49	change_alertrule
157	Can delete alert rule	49	delete_alertrule
158	Can view alert rule	49	view_alertrule
159	Can add recovery policy	54	add_recoverypolicy
160	Can change recovery policy	54	change_recoverypolicy
161	Can delete recovery policy	54	delete_recoverypolicy
162	Can view recovery policy	54	view_recoverypolicy
163	Can add policy update job	55	add_policyupdatejob
164	Can change policy update job	55	change_policyupdatejob
165	Can delete policy update job	55	delete_policyupdatejob
166	Can view policy update job	55	view_policyupdatejob
167	Can add recovery run	56	add_recoveryrun
168	Can change recovery run	56	change_recoveryrun
169	Can delete recovery run	56	delete_recoveryrun
170	Can view recovery run	56	view_recoveryrun
171	Can add recovery item	57	add_recoveryitem
172	Can change recovery item	57	change_recoveryitem
173	Can delete recovery item	57	delete_recoveryitem
174	Can view recovery item	57	view_recoveryitem
175	Can add generation	58	add_generation
176	Can change generation	58	change_generation
177	Can delete generation	58	delete_generation
178	Can view generation	58	view_generation
179	Can add dead letter subject	60	add_deadlettersubject
180	Can change dead letter subject	60	change_deadlettersubject
181	Can delete dead letter subject	60	delete_deadlettersubject
182	Can view dead letter subject	60	view_deadlettersubject
183	Can add subject count	61	add_subjectcount
184	Can change subject count	61	change_subjectcount
185	Can delete subject count	61	delete_subjectcount
186	Can view subject count	61	view_subjectcount
187	Can add subject delta	62	add_subjectdelta
188	Can change subject delta	62	change_subjectdelta
189	Can delete subject delta	62	delete_subjectdelta
190	Can view subject delta	62	view_subjectdelta
191	Can add subject rule	63	add_subjectrule
192	Can change subject rule	63	change_subjectrule
193	Can delete subject rule	63	delete_subjectrule
194	Can view subject rule	63	view_subjectrule
195	Can add customer balance	65	add_customerbalance
196	Can change customer balance	65	change_customerbalance
197	Can delete customer balance	65	delete_customerbalance
198	Can view customer balance	65	view_customerbalance
199	Can add failed order	66	add_failedorder
200	Can change failed order	66	change_failedorder
201	Can delete failed order	66	delete_failedorder
202	Can view failed order	66	view_failedorder
203	Can add order total	67	add_ordertotal
204	Can change order total	67	change_ordertotal
205	Can delete order total	67	delete_ordertotal
206	Can view order total	67	view_ordertotal
207	Can add email address	68	add_emailaddress
208	Can change email address	68	change_emailaddress
209	Can delete email address	68	delete_emailaddress
210	Can view email address	68	view_emailaddress
211	Can add email confirmation	69	add_emailconfirmation
212	Can change email confirmation	69	change_emailconfirmation
213	Can delete email confirmation	69	delete_emailconfirmation
214	Can view email confirmation	69	view_emailconfirmation
215	Can add authenticator	70	add_authenticator
216	Can change authenticator	70	change_authenticator
217	Can delete authenticator	70	delete_authenticator
218	Can view authenticator	70	view_authenticator
219	Can add social account	71	add_socialaccount
220	Can change social account	71	change_socialaccount
221	Can delete social account	71	delete_socialaccount
222	Can view social account	71	view_socialaccount
223	Can add social application	72	add_socialapp
224	Can change social application	72	change_socialapp
225	Can delete social application	72	delete_socialapp
226	Can view social application	72	view_socialapp
227	Can add social application token	73	add_socialtoken
228	Can change social application token	73	change_socialtoken
229	Can delete social application token	73	delete_socialtoken
230	Can view social application token	73	view_socialtoken
231	Can add crontab	75	add_crontabschedule
232	Can change crontab	75	change_crontabschedule
233	Can delete crontab	75	delete_crontabschedule
234	Can view crontab	75	view_crontabschedule
235	Can add interval	76	add_intervalschedule
236	Can change interval	76	change_intervalschedule
237	Can delete interval	76	delete_intervalschedule
238	Can view interval	76	view_intervalschedule
239	Can add periodic task	77	add_periodictask
240	Can change periodic task	77	change_periodictask
241	Can delete periodic task	77	delete_periodictask
242	Can view periodic task	77	view_periodictask
243	Can add periodic task track	78	add_periodictasks
244	Can change periodic task track	78	change_periodictasks
245	Can delete periodic task track	78	delete_periodictasks
246	Can view periodic task track	78	view_periodictasks
247	Can add solar event	79	add_solarschedule
248	Can change solar event	79	change_solarschedule
249	Can delete solar event	79	delete_solarschedule
250	Can view solar event	79	view_solarschedule
251	Can add clocked	80	add_clockedschedule
252	Can change clocked	80	change_clockedschedule
253	Can delete clocked	80	delete_clockedschedule
254	Can view clocked	80	view_clockedschedule
255	Can add auth token	81	add_authtoken
256	Can change auth token	81	change_authtoken
257	Can delete auth token	81	delete_authtoken
258	Can view auth token	81	view_authtoken
259	Can add log entry	82	add_logentry
260	Can change log entry	82	change_logentry
261	Can delete log entry	82	delete_logentry
262	Can view log entry	82	view_logentry
263	Can add permission	83	add_permission
264	Can change permission	83	change_permission
265	Can delete permission	83	delete_permission
266	Can view permission	83	view_permission
267	Can add group	84	add_group
268	Can change group	84	change_group
269	Can delete group	84	delete_group
270	Can view group	84	view_group
271	Can add user	85	add_user
272	Can change user	85	change_user
273	Can delete user	85	delete_user
274	Can view user	85	view_user
275	Can add content type	86	add_contenttype
276	Can change content type	86	change_contenttype
277	Can delete content type	86	delete_contenttype
278	Can view content type	86	view_contenttype
279	Can add session	87	add_session
280	Can change session	87	change_session
281	Can delete session	87	delete_session
282	Can view session	87	view_session
\.

COPY public.auth_user (id, password, last_login, is_superuser, username, first_name, last_name, email, is_staff, is_active, date_joined) FROM stdin;
1		\N	t	ann				t	t	2026-12-30 02:05:22.284284+00
\.

COPY public.auth_user_groups (id, user_id, group_id) FROM stdin;
\.

COPY public.auth_user_user_permissions (id, user_id, permission_id) FROM stdin;
\.

COPY public.deadletters_alert_rules (id, name, kind, channel, message_type, minutes, threshold, is_enabled, created_at, source) FROM stdin;
\.

COPY public.deadletters_alerts (id, key, last_seen_at, rule_id) FROM stdin;
\.

COPY public.deadletters_audit_texts (id, before, after, reason, erased_at) FROM stdin;
1	\N	{"letters": ["01a2c4b1-ed91-7633-b51e-f56ca00b0fc5", "01a2c4b1-edb7-70fa-8e76-95c91dfa227a", "01a2c4b1-ede1-751f-8971-6bde76210a3d"]}		\N
\.

COPY public.deadletters_connector_states (name, cursor, started_at, caught_up_at, last_import_at, last_message_at, imported_count, last_error, last_error_at, has_backlog, lease_expires_at, lease_id, warnings, rules_digest) FROM stdin;
billing	\N	\N	\N	\N	2026-12-30 02:05:25.053526+00	20		\N	f	\N	\N	{}	
\.

COPY public.deadletters_erasures (id, digest, key_id, actor_id, sources, can_reveal, started_at, advanced_at, finished_at, step, "position", batch_size, erased, mentions) FROM stdin;
\.

COPY public.deadletters_failure_groups (group_id, title, pattern, location, message_type, sample_letter_id, sample_line, sample_message, first_seen_at, last_seen_at, letters, open_letters, state, state_at, owner, muted_until, muted_until_generation, ticket, runbook, fixed_in_generation, operator_disposition, held_at, row_version, search_text, fixed_sources, held_sources, muted_sources, muted_at, rules_version, held_with, inherited_runs, regressed_after, upgraded_at) FROM stdin;
69aa7c8e-8ca2-4b12-857d-f6cf906ef361	KeyError			billing.charge	01a2c4b1-ec24-71b4-894a-8f27f34693e9	KeyError		2026-12-30 02:05:22.867967+00	2026-12-30 02:05:25.03788+00	16	7	new	2026-12-30 02:05:24.507379+00	\N	\N	\N	\N	\N	\N	0	\N	1	\N	\N	\N	\N	\N	c4f376b62fec	{}	{}	\N	\N
d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	TimeoutError			billing.charge	01a2c4b1-ec83-730a-8df0-be790a27be3a	TimeoutError		2026-12-30 02:05:24.292017+00	2026-12-30 02:05:24.483987+00	2	0	held	2026-12-30 02:05:24.588974+00	\N	\N	\N	\N	\N	\N	2	2026-12-30 02:05:24.588974+00	2	\N	\N	\N	\N	\N	c4f376b62fec	{}	{}	\N	\N
\.

COPY public.deadletters_fingerprint_sources (source_table, fingerprint, version, first_seen_at, last_seen_at, created_at, regressed_at) FROM stdin;
billing	b73c2f1831ec954e	4	2026-12-30 02:05:24.292017+00	2026-12-30 02:05:24.483987+00	2026-12-30 02:05:24.507379+00	\N
billing	b208f52b30558203	4	2026-12-30 02:05:22.867967+00	2026-12-30 02:05:25.03788+00	2026-12-30 02:05:24.507379+00	\N
\.

COPY public.deadletters_generations (id, service, build, types, perspectives, first_seen_at, last_seen_at, retries_started_at, retries_ended_at, source) FROM stdin;
1	billing	v1	{}	{}	2026-12-30 02:05:22.867967+00	2026-12-30 02:05:25.03788+00	\N	\N	billing
\.

COPY public.deadletters_group_aliases (alias, merged_by, merged_at, snapshot, group_id) FROM stdin;
\.

COPY public.deadletters_group_counts (fingerprint, version, source_table, recovery_status, operator_disposition, n) FROM stdin;
b208f52b30558203	4	billing	3	0	1
b208f52b30558203	4	billing	0	0	7
b208f52b30558203	4	billing	1	0	1
b208f52b30558203	4	billing	2	0	5
b208f52b30558203	4	billing	2	2	1
b208f52b30558203	4	billing	4	3	1
b73c2f1831ec954e	4	billing	0	0	0
b73c2f1831ec954e	4	billing	2	0	0
b73c2f1831ec954e	4	billing	2	2	2
\.

COPY public.deadletters_group_deltas (id, fingerprint, version, source_table, recovery_status, operator_disposition, n, occurrence_count, minute, generation, seen_at) FROM stdin;
\.

COPY public.deadletters_group_fingerprints (fingerprint, version, group_id, replaces, site) FROM stdin;
b208f52b30558203	4	69aa7c8e-8ca2-4b12-857d-f6cf906ef361	{}	b208f52b30558203
b73c2f1831ec954e	4	d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	{}	b73c2f1831ec954e
\.

COPY public.deadletters_group_hours (fingerprint, version, hour, generation, occurrence_count, source_table) FROM stdin;
b73c2f1831ec954e	4	2026-12-30 02:00:00+00	v1	2	billing
b208f52b30558203	4	2026-12-30 02:00:00+00	v1	18	billing
\.

COPY public.deadletters_hourly_totals (hour, generation, occurrence_count, source_table) FROM stdin;
2026-12-30 02:00:00+00	v1	20	billing
\.

COPY public.deadletters_idempotency_keys (digest, request_digest, status, content, created_at) FROM stdin;
\.

COPY public.deadletters_index_versions (rules_version, first_used_at, last_used_at) FROM stdin;
\.

COPY public.deadletters_legal_holds (id, dead_letter_id, group_id, subject_type, subject_id, reason, placed_by, placed_at, lifted_by, lifted_at) FROM stdin;
\.

COPY public.deadletters_message_successes (id, source_id, connector, imported_at, succeeded_at) FROM stdin;
\.

COPY public.deadletters_minute_totals (minute, generation, occurrence_count, source_table) FROM stdin;
2026-12-30 02:05:00+00	v1	20	billing
\.

COPY public.deadletters_notes (id, subject_key, text, author, written_at, dead_letter_id, group_id) FROM stdin;
\.

COPY public.deadletters_occurrences (id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason, error_text, last_reported_error, failure_detail, error_fingerprint, error_fingerprint_version, attempts, delays, recovery_item_id, recovery_sent_at, recovery_actor, outcome, skip_reason, recovery_ended_at, import_key, dead_letter_id, source_reason, replaced_fingerprint) FROM stdin;
2	2	2026-12-30 02:05:23.385248+00	\N	v1	2	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	382c4e2a-5ca2-5eef-9f6b-f4c95e69e045	01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	\N	\N
1	1	2026-12-30 02:05:22.867967+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	62d5408c-5fb4-378c-22d9-000000000001	2026-12-30 02:05:23.093283+00	schedule	failed_again	\N	2026-12-30 02:05:23.385248+00	3c76be9c-dc16-53f7-a1e2-a2f3ca25b621	01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	\N	\N
3	1	2026-12-30 02:05:23.466733+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:23.500586+00	ann	recovered	\N	2026-12-30 02:05:23.576548+00	015703b4-34eb-50e8-b45c-8f6af852d259	01a2c4b1-e88a-7094-98be-9b96054bf928	\N	\N
4	1	2026-12-30 02:05:23.607985+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:23.647437+00	ann	refused	\N	2026-12-30 02:05:23.730597+00	a6acc90c-ef2f-53fb-ae19-53c76d97c532	01a2c4b1-e917-723e-ba36-bbb3c62d75ab	\N	\N
5	1	2026-12-30 02:05:23.766987+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:23.806837+00	ann	refused	\N	2026-12-30 02:05:23.895161+00	2b1082ec-84db-5634-b02e-e66600678387	01a2c4b1-e9b6-7302-b677-6af88511d1a0	\N	\N
7	2	2026-12-30 02:05:24.096505+00	\N	v1	2	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	e7d1e8a2-ccfc-5de1-b3ff-3c2ce300d796	01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	recovery_logged_error	\N
6	1	2026-12-30 02:05:23.951947+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:23.996962+00	ann	failed_again	\N	2026-12-30 02:05:24.096505+00	10c9dd7c-3e54-5959-bca1-09c786b4b9ca	01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	\N	\N
8	1	2026-12-30 02:05:24.165385+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:24.203931+00	ann	timed_out	\N	2026-12-30 02:05:24.437326+00	98f1d3d0-6f5f-540f-a5da-421d6b4c6c91	01a2c4b1-eb44-77cf-b17b-f8807ee5d443	\N	\N
9	1	2026-12-30 02:05:24.292017+00	\N	v1	1	imported	99	TimeoutError	\N	\N	b73c2f1831ec954e	4	0	0	\N	2026-12-30 02:05:24.327939+00	ann	timed_out	\N	2026-12-30 02:05:24.437326+00	3d959125-a989-58e5-a004-8b7a394ca1e7	01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d	\N	\N
10	1	2026-12-30 02:05:24.388924+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:24.416883+00	ann	timed_out	\N	2026-12-30 02:05:24.446803+00	f9532181-ef8e-5d03-928b-bc8f6b45feb0	01a2c4b1-ec24-71b4-894a-8f27f34693e9	\N	\N
11	1	2026-12-30 02:05:24.483987+00	\N	v1	1	imported	99	TimeoutError	\N	\N	b73c2f1831ec954e	4	0	0	\N	\N	\N	\N	\N	\N	584b3e80-9038-54fa-9669-524cd425f868	01a2c4b1-ec83-730a-8df0-be790a27be3a	\N	\N
12	1	2026-12-30 02:05:24.628739+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	bdae4000-2630-53e9-8c14-272456dc489b	01a2c4b1-ed14-71ac-be71-e590717c5e1c	\N	\N
13	1	2026-12-30 02:05:24.670236+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	7164398a-bd6b-5839-9a9a-8e7bfa39b75f	01a2c4b1-ed3d-7522-a559-5fc516ddd4b3	\N	\N
14	1	2026-12-30 02:05:24.711737+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	3c4438b5-0485-58f9-b463-6486535a5823	01a2c4b1-ed67-729d-a270-2d59e74d8067	\N	\N
15	1	2026-12-30 02:05:24.75393+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	c31180fe-6947-52e1-8b0e-0ef42c62eede	01a2c4b1-ed91-7633-b51e-f56ca00b0fc5	\N	\N
16	1	2026-12-30 02:05:24.792603+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	eb8c9a25-dcd3-5141-a5e9-a005e0eda481	01a2c4b1-edb7-70fa-8e76-95c91dfa227a	\N	\N
17	1	2026-12-30 02:05:24.833725+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	d130cf02-2c26-5dda-863c-77093f90d10d	01a2c4b1-ede1-751f-8971-6bde76210a3d	\N	\N
18	1	2026-12-30 02:05:24.897256+00	\N	v1	1	imported	6	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	d890766a-387f-57cc-b4c8-9e38326a920d	01a2c4b1-ee20-70de-a69e-74bc6dcfa98e	worker_died	\N
19	1	2026-12-30 02:05:24.976516+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	2026-12-30 02:05:25.011388+00	ann	\N	\N	\N	a6f7b9d8-f169-5613-8554-60c421b0cf2e	01a2c4b1-ee6f-716c-8268-448058af1e57	\N	\N
20	1	2026-12-30 02:05:25.03788+00	\N	v1	1	imported	99	KeyError	\N	\N	b208f52b30558203	4	0	0	\N	\N	\N	\N	\N	\N	94472544-6e64-5ecd-ac9e-0a3b1b98d538	01a2c4b1-eead-77f5-8252-54ba7ef0ea3e	\N	\N
\.

COPY public.deadletters_operator_actions (id, at, actor, actor_id, action, dead_letter_id, group_id, run_id, message_id, before, after, reason, ip_address, token_id, token_name, text_id) FROM stdin;
1	2026-12-30 02:05:23.508418+00	ann	1	recover	01a2c4b1-e88a-7094-98be-9b96054bf928	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
2	2026-12-30 02:05:23.654341+00	ann	1	recover	01a2c4b1-e917-723e-ba36-bbb3c62d75ab	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
3	2026-12-30 02:05:23.815792+00	ann	1	recover	01a2c4b1-e9b6-7302-b677-6af88511d1a0	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
4	2026-12-30 02:05:24.008191+00	ann	1	recover	01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
5	2026-12-30 02:05:24.213692+00	ann	1	recover	01a2c4b1-eb44-77cf-b17b-f8807ee5d443	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
6	2026-12-30 02:05:24.333357+00	ann	1	recover	01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
7	2026-12-30 02:05:24.424837+00	ann	1	recover	01a2c4b1-ec24-71b4-894a-8f27f34693e9	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
8	2026-12-30 02:05:24.611228+00	ann	1	triage	\N	d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	\N	\N	{"state": "new", "operator_disposition": 0}	{"state": "held", "operator_disposition": 2}		\N			\N
9	2026-12-30 02:05:24.658481+00	ann	1	triage	01a2c4b1-ed14-71ac-be71-e590717c5e1c	\N	\N	\N	{"recovery_status": 0, "operator_disposition": 0}	{"recovery_status": 2, "operator_disposition": 2}		\N			\N
10	2026-12-30 02:05:24.698877+00	ann	1	triage	01a2c4b1-ed3d-7522-a559-5fc516ddd4b3	\N	\N	\N	{"recovery_status": 0, "operator_disposition": 0}	{"recovery_status": 4, "operator_disposition": 3}		\N			\N
11	2026-12-30 02:05:24.938249+00	ann	1	run_prepare	\N	\N	01a2c4b1-ee43-720e-b672-255bdc4e5bc7	\N	\N	{}		\N			1
12	2026-12-30 02:05:25.019128+00	ann	1	recover	01a2c4b1-ee6f-716c-8268-448058af1e57	\N	\N	\N	\N	{"outcome": "sent"}		\N			\N
\.

COPY public.deadletters_payload_versions (version, envelope, envelope_raw, envelope_bytes, message_id, edited_by, reason, at, dead_letter_id) FROM stdin;
\.

COPY public.deadletters_policy_update_jobs (id, cause, failure_reason, group_id, requested_at, cursor_at, cursor_id, message_type, source) FROM stdin;
1	\N	\N	d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	2026-12-30 02:05:24.59037+00	2026-12-30 02:05:24.292017+00	01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d		
\.

COPY public.deadletters_recovery_items (item_id, dead_letter_id, "position", stream_id, state, is_canary, cycle, row_version, fingerprint, fingerprint_version, sent_at, deadline_at, delayed_until, ended_at, reason, reason_params, run_id, is_probe, call_id, created_at, return_count) FROM stdin;
62d5408c-5fb4-378c-22d9-000000000001	01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	1	\N	failed_again	f	1	1	b208f52b30558203	4	2026-12-30 02:05:23.093283+00	2026-12-30 03:05:23.093283+00	\N	2026-12-30 02:05:23.385248+00		\N	01a2c4b1-e696-70f0-bba7-4de22d980d27	f	\N	2026-12-30 02:05:22.991849+00	0
84a6686a-b7d9-188a-ed86-000000000001	01a2c4b1-ed91-7633-b51e-f56ca00b0fc5	1	\N	waiting	f	1	1	b208f52b30558203	4	\N	\N	\N	\N		\N	01a2c4b1-ee43-720e-b672-255bdc4e5bc7	f	\N	2026-12-30 02:05:24.946357+00	0
84a6686a-b7d9-188a-ed86-000000000002	01a2c4b1-edb7-70fa-8e76-95c91dfa227a	2	\N	waiting	f	1	1	b208f52b30558203	4	\N	\N	\N	\N		\N	01a2c4b1-ee43-720e-b672-255bdc4e5bc7	f	\N	2026-12-30 02:05:24.946357+00	0
84a6686a-b7d9-188a-ed86-000000000003	01a2c4b1-ede1-751f-8971-6bde76210a3d	3	\N	waiting	f	1	1	b208f52b30558203	4	\N	\N	\N	\N		\N	01a2c4b1-ee43-720e-b672-255bdc4e5bc7	f	\N	2026-12-30 02:05:24.946357+00	0
\.

COPY public.deadletters_recovery_policies (id, name, cause, failure_reason, is_automatic, max_recoveries, cooldown_seconds, exhausted_action, message_type, source, waits_for_canary) FROM stdin;
1	terminal error	terminal	\N	f	0	0	hold			f
2	no handler	no_handler	\N	f	0	0	hold			f
3	unreadable	unreadable	\N	f	0	0	hold			f
4	too many delays	delay_cap	\N	f	0	0	hold			f
5	worker lost	worker_lost	\N	f	0	0	hold			f
6	dead-lettered manually	operator	\N	f	0	0	hold			f
7	imported	imported	\N	f	3	3600	hold			f
8	throttled	attempts_exhausted	8	t	3	1800	give_up			f
9	transport failed	attempts_exhausted	2	t	3	3600	give_up			f
10	transport not ready	attempts_exhausted	1	t	3	1800	give_up			f
11	lease expired	attempts_exhausted	6	t	5	0	give_up			f
12	attempts exhausted	attempts_exhausted	5	t	1	21600	hold			f
13	event not stored	attempts_exhausted	7	t	0	0	hold			f
14	validation error	attempts_exhausted	4	t	0	0	hold			f
15	serialization error	attempts_exhausted	3	t	0	0	hold			f
16	dead-lettered by the broker	attempts_exhausted	17	t	3	3600	hold			f
17	redelivery loop	attempts_exhausted	18	t	0	0	hold			f
18	any other reason	attempts_exhausted	\N	t	1	3600	hold			f
19	billing	imported	\N	t	1	0	hold		billing	f
\.

COPY public.deadletters_recovery_runs (run_id, kind, state, scope, scope_label, plan, patch, patched_by, group_id, generation, actor, actor_id, reason, created_at, starts_at, snapshot_at, snapshot_size, fingerprints, started_at, finished_at, rate_tokens, rate_refilled_at, stop_reason, stop_params, dispatched_at, recent_failure_count, row_version, failing_since, warnings, warned_count, sources, generation_source, confirmed_at, restarted_at, has_passed_canary, cleared_at, last_probe_id, next_probe_at, probe_count, wait_ends_at, waiting_since, destination) FROM stdin;
01a2c4b1-ee43-720e-b672-255bdc4e5bc7	manual	ready	{"letters": ["01a2c4b1-ed91-7633-b51e-f56ca00b0fc5", "01a2c4b1-edb7-70fa-8e76-95c91dfa227a", "01a2c4b1-ede1-751f-8971-6bde76210a3d"]}	3 selected letters	{"ramp": 4.0, "rate": null, "canary": 5, "in_flight": 1000, "starts_at": null, "duplicates": "sequential", "stop_share": 0.2, "by_position": false, "skip_warned": false, "include_held": false, "wait_seconds": 0, "stop_failures": 10, "deadline_seconds": 3600, "refused_signatures": null, "accept_logged_errors": false}			\N	\N	ann	1		2026-12-30 02:05:24.934151+00	\N	2026-12-30 02:05:24.959783+00	3	{b208f52b30558203}	\N	\N	0	\N		\N	\N	\N	2	\N	{"Ask the billing team first.","The broker delivered this task more than once. Another delivery may have done the work.","This task belongs to a chord. Even if its recovery succeeds, the chord's callback may not run."}	3	{billing}		\N	\N	f	\N	\N	\N	0	\N	\N	
01a2c4b1-e696-70f0-bba7-4de22d980d27	schedule	finished	{"letters": ["01a2c4b1-e632-7177-b8bc-2d7929d8c5c8"]}	1 selected letter	{"ramp": 0, "rate": null, "canary": 0, "in_flight": 1000, "starts_at": null, "duplicates": "sequential", "stop_share": 0.2, "by_position": false, "skip_warned": false, "include_held": false, "wait_seconds": 0, "stop_failures": null, "deadline_seconds": 3600, "refused_signatures": null, "accept_logged_errors": false}			\N	\N	schedule			2026-12-30 02:05:22.968582+00	2026-12-30 02:05:22.93105+00	2026-12-30 02:05:23.008898+00	1	{b208f52b30558203}	2026-12-30 02:05:23.027682+00	2026-12-30 02:05:23.446106+00	0	\N		\N	2026-12-30 02:05:23.437434+00	0	4	\N	{}	0	{billing}		\N	\N	f	\N	\N	\N	0	\N	\N	
\.

COPY public.deadletters_recovery_tokens (id, secret, cycle, occurrence_number, edited_version, item_id, issued_at, sent_at, failed_at, confirmed_at, succeeded_at, dead_letter_id, copy_failed_at, by_position) FROM stdin;
1	1ac5cab6-d4aa-4f7f-a2be-097015d9770c	2	1	\N	62d5408c-5fb4-378c-22d9-000000000001	2026-12-30 02:05:23.093283+00	2026-12-30 02:05:23.352766+00	2026-12-30 02:05:23.385248+00	\N	\N	01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	\N	f
2	3fb4588d-6c25-48a0-97de-d60ac87d9149	2	1	\N	\N	2026-12-30 02:05:23.500586+00	2026-12-30 02:05:23.563121+00	\N	2026-12-30 02:05:23.576548+00	\N	01a2c4b1-e88a-7094-98be-9b96054bf928	\N	f
3	4340101a-660a-4114-9558-53d50710106f	2	1	\N	\N	2026-12-30 02:05:23.647437+00	2026-12-30 02:05:23.712375+00	2026-12-30 02:05:23.730597+00	\N	\N	01a2c4b1-e917-723e-ba36-bbb3c62d75ab	\N	f
4	b20efb92-df82-4573-842e-2dddbbcf35e0	2	1	\N	\N	2026-12-30 02:05:23.806837+00	\N	\N	\N	\N	01a2c4b1-e9b6-7302-b677-6af88511d1a0	\N	f
5	748b38c1-c96c-4656-9b04-7b33340bb72b	2	1	\N	\N	2026-12-30 02:05:23.996962+00	2026-12-30 02:05:24.073026+00	2026-12-30 02:05:24.096505+00	\N	\N	01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	\N	f
6	609ebf4f-9e5f-42e4-a7ef-4a97bc2110fb	2	1	\N	\N	2026-12-30 02:05:24.203931+00	2026-12-30 02:05:24.272744+00	\N	\N	\N	01a2c4b1-eb44-77cf-b17b-f8807ee5d443	\N	f
7	7d590811-79f8-461d-ae5d-a34eca7090a3	2	1	\N	\N	2026-12-30 02:05:24.327939+00	2026-12-30 02:05:24.376967+00	\N	\N	\N	01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d	\N	f
8	0d322a78-bc1c-4c02-a7ca-63e323b13622	2	1	\N	\N	2026-12-30 02:05:24.416883+00	\N	\N	\N	\N	01a2c4b1-ec24-71b4-894a-8f27f34693e9	\N	f
9	d76f8d38-fd5f-4c70-9f2d-2ad99a9c758c	2	1	\N	\N	2026-12-30 02:05:25.011388+00	\N	\N	\N	\N	01a2c4b1-ee6f-716c-8268-448058af1e57	\N	f
\.

COPY public.deadletters_remote_sources (name, created_at) FROM stdin;
billing	2026-12-30 02:05:22.312939+00
\.

COPY public.deadletters_saved_views (id, owner_id, owner, page, name, query, is_shared, created_at) FROM stdin;
\.

COPY public.deadletters_search_entries (dead_letter_id, text, rules_version, reset_at, error_line, payload, hidden_reason, attributes, is_incomplete, subjects_version) FROM stdin;
01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	\N		2026-12-30 02:05:23.392293+00	\N	\N		\N	f	
01a2c4b1-e88a-7094-98be-9b96054bf928	\N		2026-12-30 02:05:23.466577+00	\N	\N		\N	f	
01a2c4b1-e917-723e-ba36-bbb3c62d75ab	\N		2026-12-30 02:05:23.607833+00	\N	\N		\N	f	
01a2c4b1-e9b6-7302-b677-6af88511d1a0	\N		2026-12-30 02:05:23.76679+00	\N	\N		\N	f	
01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	\N		2026-12-30 02:05:24.099937+00	\N	\N		\N	f	
01a2c4b1-eb44-77cf-b17b-f8807ee5d443	\N		2026-12-30 02:05:24.165157+00	\N	\N		\N	f	
01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d	\N		2026-12-30 02:05:24.291829+00	\N	\N		\N	f	
01a2c4b1-ec24-71b4-894a-8f27f34693e9	\N		2026-12-30 02:05:24.388792+00	\N	\N		\N	f	
01a2c4b1-ec83-730a-8df0-be790a27be3a	\N		2026-12-30 02:05:24.483839+00	\N	\N		\N	f	
01a2c4b1-ed14-71ac-be71-e590717c5e1c	\N		2026-12-30 02:05:24.628603+00	\N	\N		\N	f	
01a2c4b1-ed3d-7522-a559-5fc516ddd4b3	\N		2026-12-30 02:05:24.67008+00	\N	\N		\N	f	
01a2c4b1-ed67-729d-a270-2d59e74d8067	\N		2026-12-30 02:05:24.711579+00	\N	\N		\N	f	
01a2c4b1-ed91-7633-b51e-f56ca00b0fc5	\N		2026-12-30 02:05:24.753782+00	\N	\N		\N	f	
01a2c4b1-edb7-70fa-8e76-95c91dfa227a	\N		2026-12-30 02:05:24.792475+00	\N	\N		\N	f	
01a2c4b1-ede1-751f-8971-6bde76210a3d	\N		2026-12-30 02:05:24.833546+00	\N	\N		\N	f	
01a2c4b1-ee20-70de-a69e-74bc6dcfa98e	\N		2026-12-30 02:05:24.897096+00	\N	\N		\N	f	
01a2c4b1-ee6f-716c-8268-448058af1e57	\N		2026-12-30 02:05:24.976367+00	\N	\N		\N	f	
01a2c4b1-eead-77f5-8252-54ba7ef0ea3e	\N		2026-12-30 02:05:25.037712+00	\N	\N		\N	f	
\.

COPY public.deadletters_source_counts (source_table, recovery_status, operator_disposition, n) FROM stdin;
billing	2	0	5
billing	3	0	1
billing	0	0	7
billing	1	0	1
billing	2	2	3
billing	4	3	1
\.

COPY public.deadletters_source_limits (id, auth_group_id, sources) FROM stdin;
\.

COPY public.deadletters_source_tokens (id, digest, suffix, created_at, expires_at, last_used_at, source_id) FROM stdin;
\.

COPY public.deadletters_source_workers (id, source, worker_id, name, build, destinations, brokers, spool_id, spooled, refused, dropped, warnings, first_seen_at, connected_since, last_seen_at, is_stopped, counts_sequence, fail_on_logged_error, routes, checks) FROM stdin;
1	billing	fbf1f146-e209-41f8-ac28-a5cbe2b7a45a		v1	{default}	{}		0	0	0	{}	2026-12-30 02:05:22.842292+00	2026-12-30 02:05:22.842292+00	2026-12-30 02:05:24.34839+00	f	\N	{}	{}	{}
\.

COPY public.deadletters_subject_counts (subject_key, recovery_status, type, id, masked_id, n, last_seen_at, rules_version) FROM stdin;
\.

COPY public.deadletters_subject_deltas (id, subject_key, subject_type, subject_id, recovery_status, n, seen_at) FROM stdin;
\.

COPY public.deadletters_subject_rules (id, subject_type, expression, source, message_type) FROM stdin;
\.

COPY public.deadletters_subject_settings (id, digest, subject_types) FROM stdin;
1	632909520372d1c14e72aaa720c8a9d3d55d1f021c115764f9623f8df5c355b5	{}
\.

COPY public.deadletters_subjects ("position", type, id, subject_key, dead_letter_id) FROM stdin;
\.

COPY public.deadletters_task_counts (id, source, hour, task, succeeded, failed, logged_error, succeeded_since_failure, last_logged_at, started_at, failure_reported_at) FROM stdin;
\.

COPY public.deadletters_task_deliveries (key, source, reported_at, record, worker_id, url, missed_checks, checked_at, state, source_id, started_at, dead_letter_id) FROM stdin;
f01a9dfe-376f-58df-82d9-8e06e94934ac	billing	2026-12-30 02:05:24.876799+00	\N	\N		0	2026-12-30 02:05:24.876799+00		6f3fdd00-3729-5abe-a18d-8eba7878daf9	2026-12-30 02:05:24.86185+00	01a2c4b1-ee20-70de-a69e-74bc6dcfa98e
\.

COPY public.deadletters_token_names (token_id, name) FROM stdin;
\.

COPY public.delivery_log_2026_12 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
1	2026-12-30 02:05:23.344711+00	wh_outbox	91982353-cd1a-4749-a050-9714157ee004	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
2	2026-12-30 02:05:23.559972+00	wh_outbox	10ebd98d-8eb4-4aed-8141-89afe0e4e092	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
3	2026-12-30 02:05:23.708999+00	wh_outbox	e3cc9036-b85d-457d-af4c-cebab9ca73e6	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
4	2026-12-30 02:05:23.927912+00	wh_outbox	adcb57fe-58b9-417b-a1b4-f5445278d400	2	1	terminal	The queue does not exist.	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
5	2026-12-30 02:05:24.069126+00	wh_outbox	4271f2a7-4ea9-4964-a465-32e13853e3fd	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
6	2026-12-30 02:05:24.269121+00	wh_outbox	1a593145-03ac-4d02-bf3e-9424b07749bf	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
7	2026-12-30 02:05:24.374826+00	wh_outbox	c8bcbe9b-8c0c-4442-a565-44572ad8da92	2	1	success	\N	\N	\N	0	01a2c4b1-e80f-774a-8c65-a26dab67ba3e	e6008cb4e891
\.

COPY public.delivery_log_2027_01 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.delivery_log_2027_02 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.delivery_log_2027_03 (id, logged_at, source, message_id, cycle, attempt, outcome, failure_message, failure_detail, started_at, duration_ms, worker, generation) FROM stdin;
\.

COPY public.django_admin_log (id, action_time, object_id, object_repr, action_flag, change_message, content_type_id, user_id) FROM stdin;
\.

COPY public.django_cache (cache_key, value, expires) FROM stdin;
\.

COPY public.django_celery_beat_clockedschedule (id, clocked_time) FROM stdin;
\.

COPY public.django_celery_beat_crontabschedule (id, minute, hour, day_of_week, day_of_month, month_of_year, timezone) FROM stdin;
\.

COPY public.django_celery_beat_intervalschedule (id, every, period) FROM stdin;
1	5	seconds
2	60	seconds
\.

COPY public.django_celery_beat_periodictask (id, name, task, args, kwargs, queue, exchange, routing_key, expires, enabled, last_run_at, total_run_count, date_changed, description, crontab_id, interval_id, solar_id, one_off, start_time, priority, headers, clocked_id, expire_seconds) FROM stdin;
1	queues: tick	queues.tick	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-30 02:05:21.992092+00		\N	1	\N	f	2026-12-30 02:05:16.983293+00	\N	{"configured_queue": "recovery"}	\N	\N
2	dead letters: recover due letters	deadletters.recover_due	[]	{}	recovery	\N	\N	\N	t	\N	0	2026-12-30 02:05:22.011065+00		\N	2	\N	f	2026-12-30 02:04:22.002825+00	\N	{"configured_queue": "recovery"}	\N	\N
\.

COPY public.django_celery_beat_periodictasks (ident, last_update) FROM stdin;
1	2026-12-30 02:05:22.011893+00
\.

COPY public.django_celery_beat_solarschedule (id, event, latitude, longitude) FROM stdin;
\.

COPY public.django_content_type (id, app_label, model) FROM stdin;
1	queues	arrival
2	queues	counterdelta
3	queues	pendingrebuild
4	queues	perspectivecursor
5	queues	countertotal
6	queues	deadlettersubscription
7	queues	deliverylogentry
8	queues	destination
9	queues	inboxmessage
10	queues	outboxmessage
11	queues	perspectiveevent
12	queues	perspectivesubscription
13	queues	seenmessage
14	queues	serviceinstance
15	queues	sourcepause
16	queues	storedevent
17	queues	stream
18	queues	streamblock
19	queues	duework
20	queues	pendingwakeup
21	deadletters	connectorstate
22	deadletters	messagesuccess
23	deadletters	taskdelivery
24	deadletters	remotesource
25	deadletters	sourcetoken
26	deadletters	taskcount
27	deadletters	sourceworker
28	deadletters	deadletter
29	deadletters	deadletterpayload
30	deadletters	occurrence
31	deadletters	recoverytoken
32	deadletters	lettersearchentry
33	deadletters	indexversion
34	deadletters	failuregroup
35	deadletters	groupfingerprint
36	deadletters	groupalias
37	deadletters	groupcount
38	deadletters	sourcecount
39	deadletters	fingerprintsource
40	deadletters	groupdelta
41	deadletters	grouphour
42	deadletters	hourlytotal
43	deadletters	minutetotal
44	deadletters	note
45	deadletters	audittext
46	deadletters	operatoraction
47	deadletters	legalhold
48	deadletters	savedview
49	deadletters	alertrule
50	deadletters	alert
51	deadletters	idempotencykey
52	deadletters	tokenname
53	deadletters	erasure
54	deadletters	recoverypolicy
55	deadletters	policyupdatejob
56	deadletters	recoveryrun
57	deadletters	recoveryitem
58	deadletters	generation
59	deadletters	sourcelimit
60	deadletters	deadlettersubject
61	deadletters	subjectcount
62	deadletters	subjectdelta
63	deadletters	subjectrule
64	deadletters	subjectsettings
65	demo	customerbalance
66	demo	failedorder
67	demo	ordertotal
68	account	emailaddress
69	account	emailconfirmation
70	mfa	authenticator
71	socialaccount	socialaccount
72	socialaccount	socialapp
73	socialaccount	socialtoken
74	deadletters_accounts	factorversion
75	django_celery_beat	crontabschedule
76	django_celery_beat	intervalschedule
77	django_celery_beat	periodictask
78	django_celery_beat	periodictasks
79	django_celery_beat	solarschedule
80	django_celery_beat	clockedschedule
81	knox	authtoken
82	admin	logentry
83	auth	permission
84	auth	group
85	auth	user
86	contenttypes	contenttype
87	sessions	session
\.

COPY public.django_migrations (id, app, name, applied) FROM stdin;
1	contenttypes	0001_initial	2026-12-30 02:05:15.632058+00
2	auth	0001_initial	2026-12-30 02:05:15.675893+00
3	account	0001_initial	2026-12-30 02:05:15.711886+00
4	account	0002_email_max_length	2026-12-30 02:05:15.730221+00
5	account	0003_alter_emailaddress_create_unique_verified_email	2026-12-30 02:05:15.731683+00
6	account	0004_alter_emailaddress_drop_unique_email	2026-12-30 02:05:15.740024+00
7	account	0005_emailaddress_idx_upper_email	2026-12-30 02:05:15.750878+00
8	account	0006_emailaddress_lower	2026-12-30 02:05:15.763629+00
9	account	0007_emailaddress_idx_email	2026-12-30 02:05:15.785087+00
10	account	0008_emailaddress_unique_primary_email_fixup	2026-12-30 02:05:15.797326+00
11	account	0009_emailaddress_unique_primary_email	2026-12-30 02:05:15.807407+00
12	admin	0001_initial	2026-12-30 02:05:15.824737+00
13	admin	0002_logentry_remove_auto_add	2026-12-30 02:05:15.833854+00
14	admin	0003_logentry_add_action_flag_choices	2026-12-30 02:05:15.845069+00
15	contenttypes	0002_remove_content_type_name	2026-12-30 02:05:15.865728+00
16	auth	0002_alter_permission_name_max_length	2026-12-30 02:05:15.879626+00
17	auth	0003_alter_user_email_max_length	2026-12-30 02:05:15.889783+00
18	auth	0004_alter_user_username_opts	2026-12-30 02:05:15.898847+00
19	auth	0005_alter_user_last_login_null	2026-12-30 02:05:15.909362+00
20	auth	0006_require_contenttypes_0002	2026-12-30 02:05:15.91059+00
21	auth	0007_alter_validators_add_error_messages	2026-12-30 02:05:15.919658+00
22	auth	0008_alter_user_username_max_length	2026-12-30 02:05:15.932552+00
23	auth	0009_alter_user_last_name_max_length	2026-12-30 02:05:15.943037+00
24	auth	0010_alter_group_name_max_length	2026-12-30 02:05:15.955692+00
25	auth	0011_update_proxy_permissions	2026-12-30 02:05:15.968288+00
26	auth	0012_alter_user_first_name_max_length	2026-12-30 02:05:15.978497+00
27	queues	0001_initial	2026-12-30 02:05:16.179765+00
28	queues	0002_functions	2026-12-30 02:05:16.180782+00
29	queues	0003_due_work	2026-12-30 02:05:16.181557+00
30	deadletters	0001_initial	2026-12-30 02:05:16.809741+00
31	deadletters	0002_functions	2026-12-30 02:05:16.813559+00
32	deadletters	0003_recoveryrun_failing_since	2026-12-30 02:05:16.814499+00
33	deadletters	0004_delete_last_visit	2026-12-30 02:05:16.81534+00
34	deadletters	0005_remove_superseded_by	2026-12-30 02:05:16.81632+00
35	deadletters	0006_connector_lease_and_warnings	2026-12-30 02:05:16.817427+00
36	deadletters	0007_reindex_foreign_errors	2026-12-30 02:05:16.818279+00
37	deadletters	0008_recovery_tokens	2026-12-30 02:05:16.819154+00
38	deadletters	0009_warn_about_rabbitmq_routes	2026-12-30 02:05:16.819992+00
39	deadletters	0010_message_successes	2026-12-30 02:05:16.820684+00
40	deadletters	0011_remote_sources	2026-12-30 02:05:16.821486+00
41	deadletters	0012_source_limits	2026-12-30 02:05:16.822433+00
42	deadletters	0013_count_by_source	2026-12-30 02:05:16.82309+00
43	deadletters	0014_builds_by_source	2026-12-30 02:05:16.823811+00
44	deadletters	0015_policy_scopes	2026-12-30 02:05:16.824636+00
45	deadletters	0016_run_window	2026-12-30 02:05:16.825508+00
46	deadletters	0017_waiting_runs	2026-12-30 02:05:16.826194+00
47	deadletters	0018_erasable_audit	2026-12-30 02:05:16.826846+00
48	deadletters	0019_erasures	2026-12-30 02:05:16.827674+00
49	deadletters	0020_stored_views	2026-12-30 02:05:16.828516+00
50	deadletters	0021_build_retry_label	2026-12-30 02:05:16.829249+00
51	deadletters	0022_subject_rules	2026-12-30 02:05:16.829891+00
52	deadletters	0023_source_reasons	2026-12-30 02:05:17.142927+00
53	deadletters	0024_mutes_and_build_retries	2026-12-30 02:05:17.533097+00
54	deadletters	0025_subjects	2026-12-30 02:05:17.765134+00
55	deadletters	0026_task_counts	2026-12-30 02:05:17.842674+00
56	deadletters	0027_task_deliveries	2026-12-30 02:05:17.904456+00
57	deadletters	0028_group_inheritance	2026-12-30 02:05:18.227857+00
58	deadletters	0029_refusals_and_routes	2026-12-30 02:05:18.314154+00
59	deadletters	0030_linked_tasks	2026-12-30 02:05:18.458924+00
60	deadletters	0031_destinations	2026-12-30 02:05:18.495973+00
61	deadletters	0032_identical_calls	2026-12-30 02:05:18.560459+00
62	deadletters	0033_item_waits	2026-12-30 02:05:18.605999+00
63	deadletters	0034_signature_checks	2026-12-30 02:05:18.66107+00
64	deadletters	0035_task_count_times	2026-12-30 02:05:19.905063+00
65	deadletters_accounts	0001_initial	2026-12-30 02:05:20.014321+00
66	deadletters_accounts	0002_factor_version	2026-12-30 02:05:20.015122+00
67	demo	0001_initial	2026-12-30 02:05:20.033157+00
68	django_celery_beat	0001_initial	2026-12-30 02:05:20.062353+00
69	django_celery_beat	0002_auto_20161118_0346	2026-12-30 02:05:20.077211+00
70	django_celery_beat	0003_auto_20161209_0049	2026-12-30 02:05:20.091708+00
71	django_celery_beat	0004_auto_20170221_0000	2026-12-30 02:05:20.098702+00
72	django_celery_beat	0005_add_solarschedule_events_choices	2026-12-30 02:05:20.108099+00
73	django_celery_beat	0006_auto_20180322_0932	2026-12-30 02:05:20.163398+00
74	django_celery_beat	0007_auto_20180521_0826	2026-12-30 02:05:20.190146+00
75	django_celery_beat	0008_auto_20180914_1922	2026-12-30 02:05:20.307617+00
76	django_celery_beat	0006_auto_20180210_1226	2026-12-30 02:05:20.34+00
77	django_celery_beat	0006_periodictask_priority	2026-12-30 02:05:20.35381+00
78	django_celery_beat	0009_periodictask_headers	2026-12-30 02:05:20.368587+00
79	django_celery_beat	0010_auto_20190429_0326	2026-12-30 02:05:20.695511+00
80	django_celery_beat	0011_auto_20190508_0153	2026-12-30 02:05:20.718317+00
81	django_celery_beat	0012_periodictask_expire_seconds	2026-12-30 02:05:20.733681+00
82	django_celery_beat	0013_auto_20200609_0727	2026-12-30 02:05:20.748953+00
83	django_celery_beat	0014_remove_clockedschedule_enabled	2026-12-30 02:05:20.761052+00
84	django_celery_beat	0015_edit_solarschedule_events_choices	2026-12-30 02:05:20.772655+00
85	django_celery_beat	0016_alter_crontabschedule_timezone	2026-12-30 02:05:20.803199+00
86	django_celery_beat	0017_alter_crontabschedule_month_of_year	2026-12-30 02:05:20.829803+00
87	django_celery_beat	0018_improve_crontab_helptext	2026-12-30 02:05:20.851388+00
88	django_celery_beat	0019_alter_periodictasks_options	2026-12-30 02:05:20.859505+00
89	knox	0001_initial	2026-12-30 02:05:20.891289+00
90	knox	0002_auto_20150916_1425	2026-12-30 02:05:20.93017+00
91	knox	0003_auto_20150916_1526	2026-12-30 02:05:20.97367+00
92	knox	0004_authtoken_expires	2026-12-30 02:05:20.993443+00
93	knox	0005_authtoken_token_key	2026-12-30 02:05:21.015858+00
94	knox	0006_auto_20160818_0932	2026-12-30 02:05:21.165732+00
95	knox	0007_auto_20190111_0542	2026-12-30 02:05:21.187742+00
96	knox	0008_remove_authtoken_salt	2026-12-30 02:05:21.206273+00
97	knox	0009_extend_authtoken_field	2026-12-30 02:05:21.2283+00
98	mfa	0001_initial	2026-12-30 02:05:21.266309+00
99	mfa	0002_authenticator_timestamps	2026-12-30 02:05:21.316246+00
100	mfa	0003_authenticator_type_uniq	2026-12-30 02:05:21.380472+00
101	sessions	0001_initial	2026-12-30 02:05:21.391117+00
102	socialaccount	0001_initial	2026-12-30 02:05:21.498368+00
103	socialaccount	0002_token_max_lengths	2026-12-30 02:05:21.548034+00
104	socialaccount	0003_extra_data_default_dict	2026-12-30 02:05:21.565762+00
105	socialaccount	0004_app_provider_id_settings	2026-12-30 02:05:21.611852+00
106	socialaccount	0005_socialtoken_nullable_app	2026-12-30 02:05:21.638203+00
107	socialaccount	0006_alter_socialaccount_extra_data	2026-12-30 02:05:21.663781+00
108	queues	0001_squashed_0003	2026-12-30 02:05:21.669049+00
109	deadletters	0001_squashed_0022	2026-12-30 02:05:21.670013+00
110	deadletters_accounts	0001_squashed_0002	2026-12-30 02:05:21.670756+00
\.

COPY public.django_session (session_key, session_data, expire_date) FROM stdin;
\.

COPY public.knox_authtoken (digest, created, user_id, expiry, token_key) FROM stdin;
\.

COPY public.queues_circuits (id, name, state, failures, opened_at, retry_at, last_error, changed_at) FROM stdin;
\.

COPY public.queues_counter_deltas (sent, returned, succeeded, dead_lettered, removed, id, source) FROM stdin;
0	1	0	0	0	1	wh_outbox
0	0	0	0	1	2	wh_outbox
0	0	1	0	-1	3	wh_outbox
0	1	0	0	0	4	wh_outbox
0	0	0	0	1	5	wh_outbox
0	0	1	0	-1	6	wh_outbox
0	1	0	0	0	7	wh_outbox
0	0	0	0	1	8	wh_outbox
0	0	1	0	-1	9	wh_outbox
0	1	0	0	0	10	wh_outbox
0	0	0	0	1	11	wh_outbox
0	0	0	1	-1	12	wh_outbox
0	1	0	0	0	13	wh_outbox
0	0	0	0	1	14	wh_outbox
0	0	1	0	-1	15	wh_outbox
0	1	0	0	0	16	wh_outbox
0	0	0	0	1	17	wh_outbox
0	0	1	0	-1	18	wh_outbox
0	1	0	0	0	19	wh_outbox
0	0	0	0	1	20	wh_outbox
0	0	1	0	-1	21	wh_outbox
0	1	0	0	0	22	wh_outbox
0	0	0	0	1	23	wh_outbox
0	-1	0	0	-1	24	wh_outbox
0	1	0	0	0	25	wh_outbox
\.

COPY public.queues_counter_totals (sent, returned, succeeded, dead_lettered, removed, id, source) FROM stdin;
\.

COPY public.queues_dead_letter_subscriptions (id, message_type, created_at) FROM stdin;
1	shop.ChargeCard	2026-12-30 02:05:22.032016+00
\.

COPY public.queues_due_work (name, created_at, due_at, started_at, succeeded_at, lease_expiry, interruptions, error) FROM stdin;
find lost tasks	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
apply subject rules	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
group letters	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
recover due letters	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
check builds	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
dispatch runs	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
sweep recoveries	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
watch runs	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
watch queues	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
apply retention	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
check alerts	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
index letters	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
clean up letters	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
roll up counters	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
clean up queues	2026-12-30 02:05:22.023671+00	\N	\N	\N	\N	0	
apply changes	2026-12-30 02:05:22.023671+00	2026-12-30 02:05:24.613158+00	\N	\N	\N	0	
\.

COPY public.queues_pauses (id, source, kind, value, paused_by, paused_at, reason, until) FROM stdin;
\.

COPY public.queues_pending_rebuilds (perspective_name, stream_id) FROM stdin;
\.

COPY public.queues_pending_wakeups (name, first_sent_at, resend_at) FROM stdin;
\.

COPY public.queues_perspective_subscriptions (id, perspective_name, event_type, created_at) FROM stdin;
1	customer_balances	shop.PaymentReceived	2026-12-30 02:05:22.028134+00
2	order_totals	shop.OrderPlaced	2026-12-30 02:05:22.028134+00
\.

COPY public.queues_stream_blocks (dead_letter_id, queue, stream_id, "position") FROM stdin;
\.

COPY public.wh_arrivals (id, queue, stream_id, dead_letter_id) FROM stdin;
\.

COPY public.wh_dead_letters (dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name, envelope, metadata, failure_reason, error_text, attempts_when_dlq, dead_lettered_at, dead_lettered_by, recovery_status, recovery_attempts, last_recovery_at, next_recovery_at, recovered_at, generation, retried_on_generations, operator_disposition, operator_notes, operator_actor, error_fingerprint, error_fingerprint_version, failure_detail, cause, error_line, delays_when_dlq, cycle, occurrence_count, first_dead_lettered_at, owner, muted_until, muted_until_generation, fingerprint_checked_at, envelope_raw, envelope_bytes, source_row, row_version, current_item_id, original_id, edited_version, recoveries_total, held_by_group, decided_at, given_up_at, origin, redelivered_at, source_reason, duplicate_of) FROM stdin;
01a2c4b1-e917-723e-ba36-bbb3c62d75ab	billing	c8271518-dbf9-59e3-8411-8207bb75958e	\N	billing.charge	default	\N	{"event_data": "refused-by-worker"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:23.607985+00	\N	0	0	2026-12-30 02:05:23.647437+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	1	2026-12-30 02:05:23.607985+00	\N	\N	\N	\N	\\x22726566757365642d62792d776f726b657222	19	\N	4	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "66ca8ef53f1a217794cad098bdffd21b52545ceadf0b4ba171099b6ba2c7f6c8", "refusal": {"code": "signature_changed", "text": "The task has no parameter user."}, "identity": "refused-by-worker", "imported_at": "2026-12-30T02:05:23.607985+00:00"}	2026-12-30 02:05:23.712375+00	\N	\N
01a2c4b1-e632-7177-b8bc-2d7929d8c5c8	billing	6e8ce9ea-d581-5e9d-b7dc-819ac169b6cc	\N	billing.charge	default	\N	{"event_data": "exhausted"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:23.385248+00	\N	2	1	2026-12-30 02:05:23.093283+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	2	2026-12-30 02:05:22.867967+00	\N	\N	\N	\N	\\x2265786861757374656422	11	\N	5	62d5408c-5fb4-378c-22d9-000000000001	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "850e72a06b67225d2f26ec652586d7e15d8f927fb7d87a898293fb44b4e1cfcf", "identity": "exhausted", "sightings": {"paired": [], "unpaired": [["worker", null, 1], ["worker", "e4e9d56a50ddd306", 2]]}, "imported_at": "2026-12-30T02:05:23.385248+00:00"}	2026-12-30 02:05:23.352766+00	\N	\N
01a2c4b1-e88a-7094-98be-9b96054bf928	billing	ac082702-e0e3-54a2-ad77-8c56259c6616	\N	billing.charge	default	\N	{"event_data": "recovered"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:23.466733+00	\N	3	0	2026-12-30 02:05:23.500586+00	\N	2026-12-30 02:05:23.576548+00	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	1	2026-12-30 02:05:23.466733+00	\N	\N	\N	\N	\\x227265636f766572656422	11	\N	4	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "477cd2eb2ec7866711dc9e455f2b04fb65734f308576fc23470b6a094b4ff103", "identity": "recovered", "imported_at": "2026-12-30T02:05:23.466733+00:00"}	2026-12-30 02:05:23.563121+00	\N	\N
01a2c4b1-e9b6-7302-b677-6af88511d1a0	billing	9650c297-2aa5-5d74-9d44-d20a25438d64	\N	billing.charge	default	\N	{"event_data": "refused-by-broker"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:23.766987+00	\N	0	0	2026-12-30 02:05:23.806837+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	1	2026-12-30 02:05:23.766987+00	\N	\N	\N	\N	\\x22726566757365642d62792d62726f6b657222	19	\N	3	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "cbf8aba23959e8b06e91bb652287095ff97badcee0f9c6b08e9fce516e5f6446", "refusal": {"code": "terminal", "text": "The queue does not exist."}, "identity": "refused-by-broker", "imported_at": "2026-12-30T02:05:23.766987+00:00"}	\N	\N	\N
01a2c4b1-ea6f-75d9-a81f-3703df77e0c4	billing	6ee7389f-dfb2-5831-ba01-0fc8bec09f6d	\N	billing.charge	default	\N	{"event_data": "logged-error"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.096505+00	\N	2	0	2026-12-30 02:05:23.996962+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	2	2026-12-30 02:05:23.951947+00	\N	\N	\N	\N	\\x226c6f676765642d6572726f7222	14	\N	4	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "488c29a9ca3ea3a0d6148d24ccf0d0ddb664f29113d7a87f4abf60b60ca61e02", "identity": "logged-error", "warnings": ["A recovery of this task logged an error and returned, so the work may have been done. If the error is harmless, choose \\"Accept logged errors\\" when you recover other letters of this task. If it is real, add the task to fail_on_logged_error."], "sightings": {"paired": [], "unpaired": [["worker", null, 1], ["worker", "3633c53045e5e94a", 2]]}, "imported_at": "2026-12-30T02:05:24.096505+00:00"}	2026-12-30 02:05:24.073026+00	recovery_logged_error	\N
01a2c4b1-ebc3-76e5-90ca-31e7dbdc337d	billing	3dd48330-7a3e-5f68-b054-547290ed147c	\N	billing.charge	default	\N	{"event_data": "no-receipt-in-held-group"}	{"headers": {}, "properties": {}}	99	TimeoutError	0	2026-12-30 02:05:24.292017+00	\N	2	0	2026-12-30 00:05:24.42699+00	\N	\N	v1	{}	2	\N	\N	b73c2f1831ec954e	4	\N	imported	TimeoutError	0	2	1	2026-12-30 02:05:24.292017+00	\N	\N	\N	\N	\\x226e6f2d726563656970742d696e2d68656c642d67726f757022	26	\N	5	\N	\N	\N	1	d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	\N	\N	{"side": "worker", "label": "Remote", "digest": "9ce0354b630926014eea940fdf6502e227f13c18d0ebf28d96f36e459fbe4398", "identity": "no-receipt-in-held-group", "imported_at": "2026-12-30T02:05:24.292017+00:00"}	2026-12-30 00:05:24.42699+00	\N	\N
01a2c4b1-ec83-730a-8df0-be790a27be3a	billing	6e634b9f-b65a-500a-b191-fc1eabb06bbb	\N	billing.charge	default	\N	{"event_data": "in-held-group"}	{"headers": {}, "properties": {}}	99	TimeoutError	0	2026-12-30 02:05:24.483987+00	\N	2	0	\N	\N	\N	v1	{}	2	\N	\N	b73c2f1831ec954e	4	\N	imported	TimeoutError	0	1	1	2026-12-30 02:05:24.483987+00	\N	\N	\N	\N	\\x22696e2d68656c642d67726f757022	15	\N	2	\N	\N	\N	0	d02d765c-56b2-4c22-9ee6-1e652cf4e6e9	\N	\N	{"side": "worker", "label": "Remote", "digest": "f3c843af2e101a321853d6267a1ae8e1ce110c9737e0caba62115a770fac1af0", "identity": "in-held-group", "imported_at": "2026-12-30T02:05:24.483987+00:00"}	\N	\N	\N
01a2c4b1-ec24-71b4-894a-8f27f34693e9	billing	dc42e7ea-7b74-597f-b237-86cbd5dbe3df	\N	billing.charge	default	\N	{"event_data": "unclaimed"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.388924+00	\N	2	0	2026-12-30 00:05:24.42699+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.388924+00	\N	\N	\N	\N	\\x22756e636c61696d656422	11	\N	3	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "d937dfbecb2abe84d52201222636f5eefa94a76ee852637db4e5cdeba86ec1a9", "identity": "unclaimed", "imported_at": "2026-12-30T02:05:24.388924+00:00"}	\N	\N	\N
01a2c4b1-eb44-77cf-b17b-f8807ee5d443	billing	cc562ef1-6322-5d7c-8d01-d26574162bfb	\N	billing.charge	default	\N	{"event_data": "no-receipt"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.165385+00	\N	2	0	2026-12-30 00:05:24.42699+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	2	1	2026-12-30 02:05:24.165385+00	\N	\N	\N	\N	\\x226e6f2d7265636569707422	12	\N	4	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "39c4b5739eaec3bc3ced0f516cb7193a3e87c746cfcb9688d8e68aa12f8939ce", "identity": "no-receipt", "imported_at": "2026-12-30T02:05:24.165385+00:00"}	2026-12-30 00:05:24.42699+00	\N	\N
01a2c4b1-ed14-71ac-be71-e590717c5e1c	billing	71221a53-159a-56c9-bb19-1d14b92f59ae	\N	billing.charge	default	\N	{"event_data": "held"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.628739+00	\N	2	0	\N	\N	\N	v1	{}	2	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.628739+00	\N	\N	\N	\N	\\x2268656c6422	6	\N	2	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "f145d41104f77ae04cb1b26ae9935a494cb61bfb6112b9ee2f7aea9df7a9bccb", "identity": "held", "imported_at": "2026-12-30T02:05:24.628739+00:00"}	\N	\N	\N
01a2c4b1-ed3d-7522-a559-5fc516ddd4b3	billing	a1cf44a7-6616-5c88-bd89-7cf9f0ad28ce	\N	billing.charge	default	\N	{"event_data": "given-up"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.670236+00	\N	4	0	\N	\N	\N	v1	{}	3	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.670236+00	\N	\N	\N	\N	\\x22676976656e2d757022	10	\N	2	\N	\N	\N	0	\N	\N	2026-12-30 02:05:24.693559+00	{"side": "worker", "label": "Remote", "digest": "59b90f47f8830361c77a3b0b0e3fbb552cd046de6d611fdf30e6c6d80bef4464", "identity": "given-up", "imported_at": "2026-12-30T02:05:24.670236+00:00"}	\N	\N	\N
01a2c4b1-ed67-729d-a270-2d59e74d8067	billing	21c077f7-1454-5772-bfc6-97080e1ed550	\N	billing.charge	default	\N	{"event_data": "held-by-sql"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.711737+00	\N	2	0	\N	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.711737+00	\N	\N	\N	\N	\\x2268656c642d62792d73716c22	13	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "b6b8828fc2099432da49f734c5d5a42f9ddfbdfba0751e1841016fe152816940", "identity": "held-by-sql", "imported_at": "2026-12-30T02:05:24.711737+00:00"}	\N	\N	\N
01a2c4b1-ed91-7633-b51e-f56ca00b0fc5	billing	5820d4a2-8207-5251-b92b-874e23eca4c9	\N	billing.charge	default	\N	{"event_data": "redelivered"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.75393+00	\N	0	0	\N	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.75393+00	\N	\N	\N	\N	\\x22726564656c69766572656422	13	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "89b9658a8d0a814b6a0e5d974e1afc2372fc97e65142b79bb0d22f0921b12b5f", "identity": "redelivered", "warnings": ["The broker delivered this task more than once. Another delivery may have done the work."], "imported_at": "2026-12-30T02:05:24.75393+00:00"}	\N	\N	\N
01a2c4b1-edb7-70fa-8e76-95c91dfa227a	billing	731c177c-6de6-5e57-8f2e-23c600159ca9	\N	billing.charge	default	\N	{"event_data": "chord"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.792603+00	\N	0	0	\N	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.792603+00	\N	\N	\N	\N	\\x2263686f726422	7	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "eb726b376a7d0ae0f028cc597ee3f0cf5e14454cbce071211dc5dd3b4ed0912d", "identity": "chord", "warnings": ["This task belongs to a chord. Even if its recovery succeeds, the chord's callback may not run."], "imported_at": "2026-12-30T02:05:24.792603+00:00"}	\N	\N	\N
01a2c4b1-ede1-751f-8971-6bde76210a3d	billing	8684fbe5-3b2c-59c0-aa23-8522d5184d43	\N	billing.charge	default	\N	{"event_data": "free-text"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.833725+00	\N	0	0	\N	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.833725+00	\N	\N	\N	\N	\\x22667265652d7465787422	11	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "4a95db0c5646342951e45983f500d718d68162dffbaa6ea3fe24a90eb5de9250", "identity": "free-text", "warnings": ["Ask the billing team first."], "imported_at": "2026-12-30T02:05:24.833725+00:00"}	\N	\N	\N
01a2c4b1-ee20-70de-a69e-74bc6dcfa98e	billing	6f3fdd00-3729-5abe-a18d-8eba7878daf9	\N	billing.charge	default	\N	{"event_data": "died"}	{"headers": {}, "properties": {}}	6	KeyError	0	2026-12-30 02:05:24.897256+00	\N	0	0	\N	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.897256+00	\N	\N	\N	\N	\\x226469656422	6	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "a89fa78e1b253be9afa656ed2f6514a1d0f023dc06e3700e491c155e1f70d441", "identity": "died", "warnings": ["The task's outcome is unknown. It may have done some or all of its work before its worker died.", "The broker may still have this task and deliver it again. Recovery could then run it twice. If that delivery succeeds, this letter closes by itself."], "imported_at": "2026-12-30T02:05:24.897256+00:00"}	\N	worker_died	\N
01a2c4b1-ee6f-716c-8268-448058af1e57	billing	8f514878-002b-574d-a9da-3f4969936b09	\N	billing.charge	default	\N	{"event_data": "queued"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:24.976516+00	\N	1	0	2026-12-30 02:05:25.011388+00	\N	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:24.976516+00	\N	\N	\N	\N	\\x2271756575656422	8	\N	2	\N	\N	\N	1	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "c00a919a94678bcbf3a277f8e555ab0670b6898a36080431771b6f27b6a99d4b", "identity": "queued", "imported_at": "2026-12-30T02:05:24.976516+00:00"}	\N	\N	\N
01a2c4b1-eead-77f5-8252-54ba7ef0ea3e	billing	2521ccb3-0bb1-582c-b366-954c202aab6a	\N	billing.charge	default	\N	{"event_data": "open"}	{"headers": {}, "properties": {}}	99	KeyError	0	2026-12-30 02:05:25.03788+00	\N	0	0	\N	2026-12-30 02:05:25.03788+00	\N	v1	{}	0	\N	\N	b208f52b30558203	4	\N	imported	KeyError	0	1	1	2026-12-30 02:05:25.03788+00	\N	\N	\N	\N	\\x226f70656e22	6	\N	1	\N	\N	\N	0	\N	\N	\N	{"side": "worker", "label": "Remote", "digest": "9cfa2eff3d8ef628010cda9eba0798410a0594138cc7806a4b0cd33fb5727e5d", "identity": "open", "imported_at": "2026-12-30T02:05:25.03788+00:00"}	\N	\N	\N
\.

COPY public.wh_event_store (event_id, stream_id, aggregate_id, aggregate_type, event_type, event_data, metadata, scope, version, created_at, flags, commit_sequence, origin_service_id, origin_commit_sequence, envelope_raw, envelope_bytes) FROM stdin;
\.

COPY public.wh_inbox (stream_id, partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, message_id, message_type, event_data, metadata, scope, is_event, flags, status, failure_reason, handler_name, received_at, source_service_id, source_commit_sequence, chain_emitted_at) FROM stdin;
\.

COPY public.wh_message_deduplication (message_id, first_seen_at, observation_count) FROM stdin;
\.

COPY public.wh_outbox (stream_id, partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, message_id, message_type, event_data, metadata, scope, is_event, flags, status, failure_reason, destination, envelope_type, created_at, published_at) FROM stdin;
\N	\N	0	\N	\N	\N	2026-12-30 02:05:25.011388+00	\N	\N	9	0	0	f	2	\N	\N	3	\N	\N	01a2c4b1-ee6f-716c-8268-448058af1e57	\N	\N	\N	\N	eea1f619-b081-4c98-8aaf-7b2e88b88bf0	billing.charge	{"destination": "default", "dead_letter_id": "01a2c4b1-ee6f-716c-8268-448058af1e57"}	{}	\N	f	\N	1	99	connector:remote:billing	\N	2026-12-30 02:05:25.011311+00	\N
\.

COPY public.wh_perspective_cursors (stream_id, perspective_name, last_event_id, version, status, processed_at, error, rewind_trigger_event_id, rewind_flagged_at, rewind_first_flagged_at, stream_lock_instance_id, stream_lock_expiry, stream_lock_reason) FROM stdin;
\.

COPY public.wh_perspective_events (partition_number, attempts, error, instance_id, lease_expiry, scheduled_for, processed_at, priority, "position", delays, releases, suspect, cycle, lease_token, started_at, max_attempts, max_delays, failure_detail, dead_letter_id, recovery_item_id, only_generation, envelope_raw, envelope_bytes, event_work_id, stream_id, perspective_name, event_id, status, failure_reason, created_at, claimed_at) FROM stdin;
\.

COPY public.wh_service_instances (instance_id, service_name, host_name, process_id, started_at, last_heartbeat_at, metadata) FROM stdin;
\.

COPY public.wh_streams (queue, stream_id, due_at, lane, lease_token, lease_expiry, instance_id, held_by, version) FROM stdin;
\.

SELECT pg_catalog.setval('public.auth_group_id_seq', 4, true);

SELECT pg_catalog.setval('public.auth_group_permissions_id_seq', 45, true);

SELECT pg_catalog.setval('public.auth_permission_id_seq', 282, true);

SELECT pg_catalog.setval('public.auth_user_groups_id_seq', 1, false);

SELECT pg_catalog.setval('public.auth_user_id_seq', 1, true);

SELECT pg_catalog.setval('public.auth_user_user_permissions_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_alert_rules_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_alerts_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_audit_texts_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_erasures_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_generations_id_seq', 2, true);

SELECT pg_catalog.setval('public.deadletters_group_deltas_id_seq', 65, true);

SELECT pg_catalog.setval('public.deadletters_legal_holds_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_message_successes_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_notes_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_occurrences_id_seq', 20, true);

SELECT pg_catalog.setval('public.deadletters_operator_actions_id_seq', 12, true);

SELECT pg_catalog.setval('public.deadletters_policy_update_jobs_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_recovery_policies_id_seq', 19, true);

SELECT pg_catalog.setval('public.deadletters_recovery_tokens_id_seq', 9, true);

SELECT pg_catalog.setval('public.deadletters_saved_views_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_source_limits_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_source_tokens_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_source_workers_id_seq', 1, true);

SELECT pg_catalog.setval('public.deadletters_subject_deltas_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_subject_rules_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_subject_scans_id_seq', 1, false);

SELECT pg_catalog.setval('public.deadletters_task_counts_id_seq', 1, false);

SELECT pg_catalog.setval('public.delivery_log_id_seq', 7, true);

SELECT pg_catalog.setval('public.django_admin_log_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_clockedschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_crontabschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_celery_beat_intervalschedule_id_seq', 2, true);

SELECT pg_catalog.setval('public.django_celery_beat_periodictask_id_seq', 2, true);

SELECT pg_catalog.setval('public.django_celery_beat_solarschedule_id_seq', 1, false);

SELECT pg_catalog.setval('public.django_content_type_id_seq', 87, true);

SELECT pg_catalog.setval('public.django_migrations_id_seq', 110, true);

SELECT pg_catalog.setval('public.queues_circuits_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_counter_deltas_id_seq', 25, true);

SELECT pg_catalog.setval('public.queues_counter_totals_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_dead_letter_subscriptions_id_seq', 1, true);

SELECT pg_catalog.setval('public.queues_pauses_id_seq', 1, false);

SELECT pg_catalog.setval('public.queues_perspective_subscriptions_id_seq', 2, true);

SELECT pg_catalog.setval('public.wh_arrivals_id_seq', 1, false);

SELECT pg_catalog.setval('public.wh_inbox_position_seq', 1, false);

SELECT pg_catalog.setval('public.wh_outbox_position_seq', 9, true);

SELECT pg_catalog.setval('public.wh_perspective_events_position_seq', 1, false);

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

ALTER TABLE ONLY public.deadletters_audit_texts
    ADD CONSTRAINT deadletters_audit_texts_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_connector_states
    ADD CONSTRAINT deadletters_connector_states_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.deadletters_erasures
    ADD CONSTRAINT deadletters_erasures_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_failure_groups
    ADD CONSTRAINT deadletters_failure_groups_pkey PRIMARY KEY (group_id);

ALTER TABLE ONLY public.deadletters_fingerprint_sources
    ADD CONSTRAINT deadletters_fingerprint_sources_pkey PRIMARY KEY (source_table, fingerprint, version);

ALTER TABLE ONLY public.deadletters_generations
    ADD CONSTRAINT deadletters_generations_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_generations
    ADD CONSTRAINT deadletters_generations_unique UNIQUE (service, build, source);

ALTER TABLE ONLY public.deadletters_group_aliases
    ADD CONSTRAINT deadletters_group_aliases_pkey PRIMARY KEY (alias);

ALTER TABLE ONLY public.deadletters_group_counts
    ADD CONSTRAINT deadletters_group_counts_pkey PRIMARY KEY (fingerprint, version, source_table, recovery_status, operator_disposition);

ALTER TABLE ONLY public.deadletters_group_deltas
    ADD CONSTRAINT deadletters_group_deltas_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_group_fingerprints
    ADD CONSTRAINT deadletters_group_fingerprints_pkey PRIMARY KEY (fingerprint, version);

ALTER TABLE ONLY public.deadletters_group_hours
    ADD CONSTRAINT deadletters_group_hours_pkey PRIMARY KEY (fingerprint, version, hour, generation, source_table);

ALTER TABLE ONLY public.deadletters_hourly_totals
    ADD CONSTRAINT deadletters_hourly_totals_pkey PRIMARY KEY (hour, generation, source_table);

ALTER TABLE ONLY public.deadletters_idempotency_keys
    ADD CONSTRAINT deadletters_idempotency_keys_pkey PRIMARY KEY (digest);

ALTER TABLE ONLY public.deadletters_index_versions
    ADD CONSTRAINT deadletters_index_versions_pkey PRIMARY KEY (rules_version);

ALTER TABLE ONLY public.deadletters_legal_holds
    ADD CONSTRAINT deadletters_legal_holds_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_message_successes
    ADD CONSTRAINT deadletters_message_successes_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_minute_totals
    ADD CONSTRAINT deadletters_minute_totals_pkey PRIMARY KEY (minute, generation, source_table);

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
    ADD CONSTRAINT deadletters_recovery_policies_unique UNIQUE NULLS NOT DISTINCT (cause, failure_reason, source, message_type);

ALTER TABLE ONLY public.deadletters_recovery_runs
    ADD CONSTRAINT deadletters_recovery_runs_pkey PRIMARY KEY (run_id);

ALTER TABLE ONLY public.deadletters_recovery_tokens
    ADD CONSTRAINT deadletters_recovery_tokens_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_recovery_tokens
    ADD CONSTRAINT deadletters_recovery_tokens_secret_key UNIQUE (secret);

ALTER TABLE ONLY public.deadletters_remote_sources
    ADD CONSTRAINT deadletters_remote_sources_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.deadletters_saved_views
    ADD CONSTRAINT deadletters_saved_views_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_saved_views
    ADD CONSTRAINT deadletters_saved_views_unique UNIQUE (owner_id, page, name);

ALTER TABLE ONLY public.deadletters_search_entries
    ADD CONSTRAINT deadletters_search_entries_pkey PRIMARY KEY (dead_letter_id);

ALTER TABLE ONLY public.deadletters_source_counts
    ADD CONSTRAINT deadletters_source_counts_pkey PRIMARY KEY (source_table, recovery_status, operator_disposition);

ALTER TABLE ONLY public.deadletters_source_limits
    ADD CONSTRAINT deadletters_source_limits_auth_group_id_key UNIQUE (auth_group_id);

ALTER TABLE ONLY public.deadletters_source_limits
    ADD CONSTRAINT deadletters_source_limits_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_source_tokens
    ADD CONSTRAINT deadletters_source_tokens_digest_key UNIQUE (digest);

ALTER TABLE ONLY public.deadletters_source_tokens
    ADD CONSTRAINT deadletters_source_tokens_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_source_workers
    ADD CONSTRAINT deadletters_source_workers_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_subject_counts
    ADD CONSTRAINT deadletters_subject_counts_pkey PRIMARY KEY (subject_key, recovery_status);

ALTER TABLE ONLY public.deadletters_subject_deltas
    ADD CONSTRAINT deadletters_subject_deltas_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_subject_rules
    ADD CONSTRAINT deadletters_subject_rules_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_subject_rules
    ADD CONSTRAINT deadletters_subject_rules_unique UNIQUE (subject_type, expression, source, message_type);

ALTER TABLE ONLY public.deadletters_subject_settings
    ADD CONSTRAINT deadletters_subject_scans_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_subjects
    ADD CONSTRAINT deadletters_subjects_pkey PRIMARY KEY (dead_letter_id, "position");

ALTER TABLE ONLY public.deadletters_message_successes
    ADD CONSTRAINT deadletters_successes_message UNIQUE (source_id, connector);

ALTER TABLE ONLY public.deadletters_task_counts
    ADD CONSTRAINT deadletters_task_counts_key UNIQUE (source, hour, task);

ALTER TABLE ONLY public.deadletters_task_counts
    ADD CONSTRAINT deadletters_task_counts_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.deadletters_task_deliveries
    ADD CONSTRAINT deadletters_task_deliveries_pkey PRIMARY KEY (key);

ALTER TABLE ONLY public.deadletters_token_names
    ADD CONSTRAINT deadletters_token_names_pkey PRIMARY KEY (token_id);

ALTER TABLE ONLY public.deadletters_source_workers
    ADD CONSTRAINT deadletters_workers_id UNIQUE (source, worker_id);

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

ALTER TABLE ONLY public.django_cache
    ADD CONSTRAINT django_cache_pkey PRIMARY KEY (cache_key);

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

ALTER TABLE ONLY public.knox_authtoken
    ADD CONSTRAINT knox_authtoken_pkey PRIMARY KEY (digest);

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

ALTER TABLE ONLY public.queues_due_work
    ADD CONSTRAINT queues_due_work_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.queues_pauses
    ADD CONSTRAINT queues_pauses_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_pauses
    ADD CONSTRAINT queues_pauses_unique UNIQUE (source, kind, value);

ALTER TABLE ONLY public.queues_pending_rebuilds
    ADD CONSTRAINT queues_pending_rebuilds_pkey PRIMARY KEY (perspective_name, stream_id);

ALTER TABLE ONLY public.queues_pending_wakeups
    ADD CONSTRAINT queues_pending_wakeups_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.queues_perspective_subscriptions
    ADD CONSTRAINT queues_perspective_subscriptions_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.queues_perspective_subscriptions
    ADD CONSTRAINT queues_perspective_subscriptions_unique UNIQUE (event_type, perspective_name);

ALTER TABLE ONLY public.queues_stream_blocks
    ADD CONSTRAINT queues_stream_blocks_pkey PRIMARY KEY (dead_letter_id);

ALTER TABLE ONLY public.wh_arrivals
    ADD CONSTRAINT wh_arrivals_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.wh_dead_letters
    ADD CONSTRAINT wh_dead_letters_one_per_message UNIQUE (source_id, source_table);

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

CREATE INDEX deadletters_deliveries_letter ON public.deadletters_task_deliveries USING btree (dead_letter_id) WHERE (dead_letter_id IS NOT NULL);

CREATE INDEX deadletters_deliveries_running ON public.deadletters_task_deliveries USING btree (source) WHERE (record IS NOT NULL);

CREATE INDEX deadletters_erasures_digest ON public.deadletters_erasures USING btree (digest);

CREATE INDEX deadletters_fingerprints_group ON public.deadletters_group_fingerprints USING btree (group_id);

CREATE INDEX deadletters_fingerprints_site ON public.deadletters_group_fingerprints USING btree (site, version);

CREATE INDEX deadletters_generations_newest ON public.deadletters_generations USING btree (first_seen_at DESC);

CREATE INDEX deadletters_generations_source ON public.deadletters_generations USING btree (source, last_seen_at DESC);

CREATE INDEX deadletters_group_hours_hour ON public.deadletters_group_hours USING btree (hour);

CREATE INDEX deadletters_groups_held ON public.deadletters_failure_groups USING btree (last_seen_at DESC) WHERE (operator_disposition = 2);

CREATE INDEX deadletters_groups_last_seen ON public.deadletters_failure_groups USING btree (last_seen_at DESC, group_id DESC);

CREATE INDEX deadletters_groups_most_open ON public.deadletters_failure_groups USING btree (open_letters DESC, group_id DESC);

CREATE INDEX deadletters_groups_sample ON public.deadletters_failure_groups USING btree (sample_letter_id);

CREATE INDEX deadletters_groups_unindexed ON public.deadletters_failure_groups USING btree (group_id) WHERE (search_text IS NULL);

CREATE INDEX deadletters_groups_untitled ON public.deadletters_failure_groups USING btree (group_id) WHERE (title = ''::text);

CREATE INDEX deadletters_groups_upgraded ON public.deadletters_failure_groups USING btree (upgraded_at) WHERE (upgraded_at IS NOT NULL);

CREATE INDEX deadletters_groups_version ON public.deadletters_failure_groups USING btree (rules_version);

CREATE INDEX deadletters_idempotency_keys_digest_df93b7e6_like ON public.deadletters_idempotency_keys USING btree (digest varchar_pattern_ops);

CREATE INDEX deadletters_idempotency_oldest ON public.deadletters_idempotency_keys USING btree (created_at);

CREATE INDEX deadletters_index_versions_rules_version_f8ba2e37_like ON public.deadletters_index_versions USING btree (rules_version text_pattern_ops);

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

CREATE UNIQUE INDEX deadletters_recovery_runs_one_build_retry ON public.deadletters_recovery_runs USING btree (group_id, generation, generation_source) WHERE (kind = 'replay'::text);

CREATE INDEX deadletters_remote_sources_name_828123ef_like ON public.deadletters_remote_sources USING btree (name varchar_pattern_ops);

CREATE INDEX deadletters_runs_active ON public.deadletters_recovery_runs USING btree (starts_at, run_id) WHERE (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text]));

CREATE INDEX deadletters_runs_fingerprints ON public.deadletters_recovery_runs USING gin (fingerprints);

CREATE INDEX deadletters_runs_generation ON public.deadletters_recovery_runs USING btree (generation) WHERE (kind = 'replay'::text);

CREATE INDEX deadletters_runs_group ON public.deadletters_recovery_runs USING btree (group_id, created_at DESC);

CREATE INDEX deadletters_runs_newest ON public.deadletters_recovery_runs USING btree (created_at DESC, run_id DESC);

CREATE INDEX deadletters_runs_unfinished ON public.deadletters_recovery_runs USING btree (created_at DESC, run_id DESC) WHERE (state = ANY (ARRAY['preparing'::text, 'ready'::text, 'running'::text, 'paused'::text]));

CREATE INDEX deadletters_runs_waits ON public.deadletters_recovery_runs USING btree (finished_at) WHERE (wait_ends_at IS NOT NULL);

CREATE INDEX deadletters_saved_views_shared ON public.deadletters_saved_views USING btree (page, name) WHERE is_shared;

CREATE INDEX deadletters_search_incomplete ON public.deadletters_search_entries USING btree (dead_letter_id) WHERE is_incomplete;

CREATE INDEX deadletters_search_subjects ON public.deadletters_search_entries USING btree (subjects_version);

CREATE INDEX deadletters_search_trigrams ON public.deadletters_search_entries USING gin (text public.gin_trgm_ops) WHERE (text IS NOT NULL);

CREATE INDEX deadletters_search_version ON public.deadletters_search_entries USING btree (rules_version);

CREATE INDEX deadletters_source_tokens_digest_8bed896c_like ON public.deadletters_source_tokens USING btree (digest varchar_pattern_ops);

CREATE INDEX deadletters_subjects_key ON public.deadletters_subjects USING btree (subject_key, dead_letter_id);

CREATE INDEX deadletters_subjects_top ON public.deadletters_subject_counts USING btree (recovery_status, n DESC) WHERE (n > 0);

CREATE INDEX deadletters_subjects_top_type ON public.deadletters_subject_counts USING btree ("left"(type, 100), recovery_status, n DESC) WHERE (n > 0);

CREATE INDEX deadletters_subjects_version ON public.deadletters_subject_counts USING btree (rules_version);

CREATE INDEX deadletters_successes_oldest ON public.deadletters_message_successes USING btree (imported_at);

CREATE INDEX deadletters_task_counts_logged ON public.deadletters_task_counts USING btree (source) WHERE (logged_error > 0);

CREATE INDEX deadletters_token_names_token_id_87aa8523_like ON public.deadletters_token_names USING btree (token_id text_pattern_ops);

CREATE INDEX deadletters_tokens_letter ON public.deadletters_recovery_tokens USING btree (dead_letter_id);

CREATE INDEX delivery_log_message ON ONLY public.delivery_log USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2026_12_message_id_logged_at_idx ON public.delivery_log_2026_12 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_01_message_id_logged_at_idx ON public.delivery_log_2027_01 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_02_message_id_logged_at_idx ON public.delivery_log_2027_02 USING btree (message_id, logged_at);

CREATE INDEX delivery_log_2027_03_message_id_logged_at_idx ON public.delivery_log_2027_03 USING btree (message_id, logged_at);

CREATE INDEX django_admin_log_content_type_id_c4bce8eb ON public.django_admin_log USING btree (content_type_id);

CREATE INDEX django_admin_log_user_id_c564eba6 ON public.django_admin_log USING btree (user_id);

CREATE INDEX django_cache_expires ON public.django_cache USING btree (expires);

CREATE INDEX django_celery_beat_periodictask_clocked_id_47a69f82 ON public.django_celery_beat_periodictask USING btree (clocked_id);

CREATE INDEX django_celery_beat_periodictask_crontab_id_d3cba168 ON public.django_celery_beat_periodictask USING btree (crontab_id);

CREATE INDEX django_celery_beat_periodictask_interval_id_a8ca27da ON public.django_celery_beat_periodictask USING btree (interval_id);

CREATE INDEX django_celery_beat_periodictask_name_265a36b7_like ON public.django_celery_beat_periodictask USING btree (name varchar_pattern_ops);

CREATE INDEX django_celery_beat_periodictask_solar_id_a87ce72c ON public.django_celery_beat_periodictask USING btree (solar_id);

CREATE INDEX django_session_expire_date_a5c62663 ON public.django_session USING btree (expire_date);

CREATE INDEX django_session_session_key_c0390e0f_like ON public.django_session USING btree (session_key varchar_pattern_ops);

CREATE INDEX knox_authtoken_digest_188c7e77_like ON public.knox_authtoken USING btree (digest varchar_pattern_ops);

CREATE INDEX knox_authtoken_token_key_8f4f7d47 ON public.knox_authtoken USING btree (token_key);

CREATE INDEX knox_authtoken_token_key_8f4f7d47_like ON public.knox_authtoken USING btree (token_key varchar_pattern_ops);

CREATE INDEX knox_authtoken_user_id_e5a5d899 ON public.knox_authtoken USING btree (user_id);

CREATE INDEX queues_due_work_name_2d802496_like ON public.queues_due_work USING btree (name text_pattern_ops);

CREATE INDEX queues_pending_wakeups_name_b446af4e_like ON public.queues_pending_wakeups USING btree (name text_pattern_ops);

CREATE INDEX queues_stream_blocks_order ON public.queues_stream_blocks USING btree (queue, stream_id, "position");

CREATE INDEX wh_dead_letters_again_in_group ON public.wh_dead_letters USING btree (error_fingerprint, error_fingerprint_version, dead_lettered_at DESC, dead_letter_id DESC) WHERE ((occurrence_count > 1) AND (recovery_status = 0));

CREATE INDEX wh_dead_letters_again_newest ON public.wh_dead_letters USING btree (dead_lettered_at DESC, dead_letter_id DESC) WHERE (occurrence_count > 1);

CREATE INDEX wh_dead_letters_by_group ON public.wh_dead_letters USING btree (error_fingerprint, error_fingerprint_version, dead_lettered_at DESC, dead_letter_id DESC) INCLUDE (recovery_status) WHERE (error_fingerprint IS NOT NULL);

CREATE INDEX wh_dead_letters_by_original_id ON public.wh_dead_letters USING btree (original_id) WHERE (original_id IS NOT NULL);

CREATE INDEX wh_dead_letters_by_owner ON public.wh_dead_letters USING btree ("left"(owner, 200), dead_lettered_at DESC, dead_letter_id DESC) WHERE (owner IS NOT NULL);

CREATE INDEX wh_dead_letters_by_reason ON public.wh_dead_letters USING btree (failure_reason, dead_lettered_at DESC, dead_letter_id DESC) WHERE (failure_reason IS NOT NULL);

CREATE INDEX wh_dead_letters_by_source ON public.wh_dead_letters USING btree (source_table, dead_lettered_at DESC, dead_letter_id DESC, recovery_status, error_fingerprint) WHERE (dead_lettered_at IS NOT NULL);

CREATE INDEX wh_dead_letters_by_status ON public.wh_dead_letters USING btree (recovery_status, dead_lettered_at DESC, dead_letter_id DESC) WHERE (recovery_status IS NOT NULL);

CREATE INDEX wh_dead_letters_by_stream ON public.wh_dead_letters USING btree (stream_id, dead_lettered_at DESC) WHERE (stream_id IS NOT NULL);

CREATE INDEX wh_dead_letters_by_type ON public.wh_dead_letters USING btree ("left"(message_type, 200), dead_lettered_at DESC, dead_letter_id DESC) WHERE (message_type IS NOT NULL);

CREATE INDEX wh_dead_letters_due ON public.wh_dead_letters USING btree (next_recovery_at, dead_letter_id) WHERE ((next_recovery_at IS NOT NULL) AND (recovery_status = 0));

CREATE INDEX wh_dead_letters_failed_again ON public.wh_dead_letters USING btree (source_table, dead_lettered_at DESC, dead_letter_id DESC) WHERE ((occurrence_count > 1) AND (recovery_status = 0));

CREATE INDEX wh_dead_letters_group_types ON public.wh_dead_letters USING btree (error_fingerprint, error_fingerprint_version, "left"(message_type, 200) COLLATE "C", source_table, dead_lettered_at) WHERE (message_type IS NOT NULL);

CREATE INDEX wh_dead_letters_held_by_group ON public.wh_dead_letters USING btree (held_by_group, dead_letter_id) WHERE (held_by_group IS NOT NULL);

CREATE INDEX wh_dead_letters_newest ON public.wh_dead_letters USING btree (dead_lettered_at DESC, dead_letter_id DESC) WHERE (dead_lettered_at IS NOT NULL);

CREATE INDEX wh_dead_letters_no_handler ON public.wh_dead_letters USING btree ("left"(message_type, 200)) WHERE ((cause = 'no_handler'::text) AND (recovery_status = 0));

CREATE INDEX wh_dead_letters_open_by_reason ON public.wh_dead_letters USING btree (failure_reason, dead_lettered_at DESC, dead_letter_id DESC) WHERE (recovery_status = 0);

CREATE INDEX wh_dead_letters_refingerprint ON public.wh_dead_letters USING btree (error_fingerprint_version, error_fingerprint) WHERE (((error_fingerprint_version = 1) AND (fingerprint_checked_at IS NULL)) OR (((error_text IS NULL) OR (error_text ~ '^\s*$'::text)) AND (error_fingerprint_version = 2)) OR (error_fingerprint_version = 3));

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

COMMENT ON TRIGGER deadletters_add_search_entries ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: f25ff3bd34131fbd 15:0b96588851846557';

CREATE TRIGGER deadletters_audit_append_only BEFORE DELETE OR UPDATE ON public.deadletters_operator_actions FOR EACH ROW EXECUTE FUNCTION public.deadletters_audit_append_only();

COMMENT ON TRIGGER deadletters_audit_append_only ON public.deadletters_operator_actions IS 'Installed by migrate for the app deadletters: 9761b2b6aadd5092 15:69aa299b3de37f3b';

CREATE TRIGGER deadletters_audit_erase_only BEFORE UPDATE ON public.deadletters_audit_texts FOR EACH ROW EXECUTE FUNCTION public.deadletters_audit_erase_only();

COMMENT ON TRIGGER deadletters_audit_erase_only ON public.deadletters_audit_texts IS 'Installed by migrate for the app deadletters: ec8236f8a73d3753 15:43a1c250159dd0c2';

CREATE TRIGGER deadletters_audit_no_truncate AFTER TRUNCATE ON public.deadletters_operator_actions FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_audit_append_only();

COMMENT ON TRIGGER deadletters_audit_no_truncate ON public.deadletters_operator_actions IS 'Installed by migrate for the app deadletters: b3dc6e4efcbfcca7 15:4c12093c675f893c';

CREATE TRIGGER deadletters_audit_texts_no_delete BEFORE DELETE ON public.deadletters_audit_texts FOR EACH ROW EXECUTE FUNCTION public.deadletters_audit_append_only();

COMMENT ON TRIGGER deadletters_audit_texts_no_delete ON public.deadletters_audit_texts IS 'Installed by migrate for the app deadletters: d31dfcac92768bb6 15:56d6db83c3cb240b';

CREATE TRIGGER deadletters_clear_duplicate_of BEFORE UPDATE OF recovery_status ON public.wh_dead_letters FOR EACH ROW WHEN (((new.duplicate_of IS NOT NULL) AND (new.recovery_status <> 4))) EXECUTE FUNCTION public.deadletters_clear_duplicate_of();

COMMENT ON TRIGGER deadletters_clear_duplicate_of ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: b4830bbf39b0d3b6 15:f531bb70662c3bf0';

CREATE TRIGGER deadletters_count_deleted AFTER DELETE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_deleted();

COMMENT ON TRIGGER deadletters_count_deleted ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 9621acab9a8a2091 15:c7b66a6c26c07670';

CREATE TRIGGER deadletters_count_inserted AFTER INSERT ON public.wh_dead_letters REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT WHEN ((current_setting('deadletters.counted'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.deadletters_count_inserted();

COMMENT ON TRIGGER deadletters_count_inserted ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 75878f21dcd742a0 15:e7995d28dccb2c70';

CREATE TRIGGER deadletters_count_updated AFTER UPDATE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_updated();

COMMENT ON TRIGGER deadletters_count_updated ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 1b4c285a8cc6b84a 15:08a736ecde0c3e01';

CREATE TRIGGER deadletters_delete_search_entries AFTER DELETE ON public.wh_dead_letters REFERENCING OLD TABLE AS old_letters FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_delete_search_entries();

COMMENT ON TRIGGER deadletters_delete_search_entries ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 229e25091cf49fe6 15:72aefef307c774ce';

CREATE TRIGGER deadletters_reset_group_search BEFORE UPDATE OF title, pattern, location, message_type, sample_message, ticket ON public.deadletters_failure_groups FOR EACH ROW EXECUTE FUNCTION public.deadletters_reset_group_search();

COMMENT ON TRIGGER deadletters_reset_group_search ON public.deadletters_failure_groups IS 'Installed by migrate for the app deadletters: 5900ab305271f49b 15:a50d5800d71fa531';

CREATE TRIGGER deadletters_reset_search_entry AFTER UPDATE OF error_text, message_type, source_table, envelope, envelope_raw, metadata ON public.wh_dead_letters FOR EACH ROW EXECUTE FUNCTION public.deadletters_reset_search_entry();

COMMENT ON TRIGGER deadletters_reset_search_entry ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: f9258ce1e0e39597 15:9bd43b094f61c574';

CREATE TRIGGER deadletters_set_fingerprint BEFORE INSERT OR UPDATE ON public.wh_dead_letters FOR EACH ROW WHEN (((new.error_fingerprint IS NULL) OR (new.error_fingerprint_version IS NULL))) EXECUTE FUNCTION public.deadletters_set_fingerprint();

COMMENT ON TRIGGER deadletters_set_fingerprint ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 0908017d9e678172 15:b6c054a7e44ac9ba';

CREATE TRIGGER deadletters_set_given_up_at BEFORE UPDATE OF recovery_status ON public.wh_dead_letters FOR EACH ROW WHEN (((new.recovery_status = 4) AND (old.recovery_status <> 4))) EXECUTE FUNCTION public.deadletters_set_given_up_at();

COMMENT ON TRIGGER deadletters_set_given_up_at ON public.wh_dead_letters IS 'Installed by migrate for the app deadletters: 83e535fee99740b9 15:26ec475c90db4649';

CREATE TRIGGER deadletters_subjects_deleted AFTER DELETE ON public.deadletters_subjects REFERENCING OLD TABLE AS changed_rows FOR EACH STATEMENT EXECUTE FUNCTION public.deadletters_count_subjects();

COMMENT ON TRIGGER deadletters_subjects_deleted ON public.deadletters_subjects IS 'Installed by migrate for the app deadletters: d22b8d78a2055d23 15:b83b9d744928d485';

CREATE TRIGGER deadletters_subjects_inserted AFTER INSERT ON public.deadletters_subjects REFERENCING NEW TABLE AS changed_rows FOR EACH STATEMENT WHEN ((current_setting('deadletters.counted'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.deadletters_count_subjects();

COMMENT ON TRIGGER deadletters_subjects_inserted ON public.deadletters_subjects IS 'Installed by migrate for the app deadletters: 38bb0fb2a857e679 15:3d38ba17cd86d9e4';

CREATE TRIGGER queues_after_delete_wh_inbox AFTER DELETE ON public.wh_inbox REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_inbox();

COMMENT ON TRIGGER queues_after_delete_wh_inbox ON public.wh_inbox IS 'Installed by migrate for the app queues: d5bbcc441e393160 15:ab66a28e93389a34';

CREATE TRIGGER queues_after_delete_wh_outbox AFTER DELETE ON public.wh_outbox REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_outbox();

COMMENT ON TRIGGER queues_after_delete_wh_outbox ON public.wh_outbox IS 'Installed by migrate for the app queues: 9a47abe59cb66e92 15:055ca691faf2bcda';

CREATE TRIGGER queues_after_delete_wh_perspective_events AFTER DELETE ON public.wh_perspective_events REFERENCING OLD TABLE AS deleted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_delete_wh_perspective_events();

COMMENT ON TRIGGER queues_after_delete_wh_perspective_events ON public.wh_perspective_events IS 'Installed by migrate for the app queues: 6991aac0ecbae347 15:713426d5bc4a8c9a';

CREATE TRIGGER queues_after_insert_wh_inbox AFTER INSERT ON public.wh_inbox REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_inbox();

COMMENT ON TRIGGER queues_after_insert_wh_inbox ON public.wh_inbox IS 'Installed by migrate for the app queues: 2bfb3d0e9ac12adf 15:877987923b597380';

CREATE TRIGGER queues_after_insert_wh_outbox AFTER INSERT ON public.wh_outbox REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_outbox();

COMMENT ON TRIGGER queues_after_insert_wh_outbox ON public.wh_outbox IS 'Installed by migrate for the app queues: fe85b8128c79fece 15:59f9102af0c52c33';

CREATE TRIGGER queues_after_insert_wh_perspective_events AFTER INSERT ON public.wh_perspective_events REFERENCING NEW TABLE AS inserted FOR EACH STATEMENT EXECUTE FUNCTION public.queues_after_insert_wh_perspective_events();

COMMENT ON TRIGGER queues_after_insert_wh_perspective_events ON public.wh_perspective_events IS 'Installed by migrate for the app queues: e7f6f5426d6cdc32 15:d77dec071137c80b';

CREATE TRIGGER queues_after_reschedule_wh_inbox AFTER UPDATE OF scheduled_for ON public.wh_inbox FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_inbox();

COMMENT ON TRIGGER queues_after_reschedule_wh_inbox ON public.wh_inbox IS 'Installed by migrate for the app queues: 73c5f901e86a3aec 15:bf14021bc1abad78';

CREATE TRIGGER queues_after_reschedule_wh_outbox AFTER UPDATE OF scheduled_for ON public.wh_outbox FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_outbox();

COMMENT ON TRIGGER queues_after_reschedule_wh_outbox ON public.wh_outbox IS 'Installed by migrate for the app queues: 172adebc13f34cbc 15:0dd916cb0ddb5e0a';

CREATE TRIGGER queues_after_reschedule_wh_perspective_events AFTER UPDATE OF scheduled_for ON public.wh_perspective_events FOR EACH ROW WHEN (((new.scheduled_for < old.scheduled_for) AND (new.stream_id IS NOT NULL))) EXECUTE FUNCTION public.queues_after_reschedule_wh_perspective_events();

COMMENT ON TRIGGER queues_after_reschedule_wh_perspective_events ON public.wh_perspective_events IS 'Installed by migrate for the app queues: ada0b6aa7c59f824 15:619b75952ca64b74';

CREATE TRIGGER queues_before_truncate_wh_inbox BEFORE TRUNCATE ON public.wh_inbox FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

COMMENT ON TRIGGER queues_before_truncate_wh_inbox ON public.wh_inbox IS 'Installed by migrate for the app queues: 4a9c89a9ef39cc96 15:3a554c93b20647be';

CREATE TRIGGER queues_before_truncate_wh_outbox BEFORE TRUNCATE ON public.wh_outbox FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

COMMENT ON TRIGGER queues_before_truncate_wh_outbox ON public.wh_outbox IS 'Installed by migrate for the app queues: 5de38e755564a53f 15:e03f4ea82a89338e';

CREATE TRIGGER queues_before_truncate_wh_perspective_events BEFORE TRUNCATE ON public.wh_perspective_events FOR EACH STATEMENT EXECUTE FUNCTION public.queues_count_truncated_work();

COMMENT ON TRIGGER queues_before_truncate_wh_perspective_events ON public.wh_perspective_events IS 'Installed by migrate for the app queues: a240b5fa021deeb6 15:f81d7ca188126cc8';

CREATE TRIGGER queues_clear_stream_lane BEFORE UPDATE OF version, held_by ON public.wh_streams FOR EACH ROW WHEN ((new.lease_token IS NULL)) EXECUTE FUNCTION public.queues_clear_stream_lane();

COMMENT ON TRIGGER queues_clear_stream_lane ON public.wh_streams IS 'Installed by migrate for the app queues: 0dc28e89749c7969 15:15cf75ec7d5d1547';

CREATE TRIGGER queues_default_due_time_wh_inbox BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_inbox FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_inbox();

COMMENT ON TRIGGER queues_default_due_time_wh_inbox ON public.wh_inbox IS 'Installed by migrate for the app queues: 8b0b0e1fae153bcd 15:9944bdacaaa96f9a';

CREATE TRIGGER queues_default_due_time_wh_outbox BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_outbox FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_outbox();

COMMENT ON TRIGGER queues_default_due_time_wh_outbox ON public.wh_outbox IS 'Installed by migrate for the app queues: 38082434cf8233d5 15:27f2b9472026432d';

CREATE TRIGGER queues_default_due_time_wh_perspective_events BEFORE INSERT OR UPDATE OF scheduled_for ON public.wh_perspective_events FOR EACH ROW WHEN ((new.scheduled_for IS NULL)) EXECUTE FUNCTION public.queues_default_due_time_wh_perspective_events();

COMMENT ON TRIGGER queues_default_due_time_wh_perspective_events ON public.wh_perspective_events IS 'Installed by migrate for the app queues: adc546a7e077baf9 15:c4810a1738f25a3a';

CREATE TRIGGER queues_enqueue_perspective_events AFTER INSERT ON public.wh_event_store REFERENCING NEW TABLE AS appended FOR EACH STATEMENT WHEN ((current_setting('queues.loading'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION public.queues_enqueue_perspective_events();

COMMENT ON TRIGGER queues_enqueue_perspective_events ON public.wh_event_store IS 'Installed by migrate for the app queues: efefd958e223e8ef 15:8efa9c6a0ea5cd33';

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

ALTER TABLE ONLY public.deadletters_operator_actions
    ADD CONSTRAINT deadletters_operator_text_id_3292eb84_fk_deadlette FOREIGN KEY (text_id) REFERENCES public.deadletters_audit_texts(id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_payload_versions
    ADD CONSTRAINT deadletters_payload__dead_letter_id_868573fe_fk_wh_dead_l FOREIGN KEY (dead_letter_id) REFERENCES public.wh_dead_letters(dead_letter_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_recovery_items
    ADD CONSTRAINT deadletters_recovery_run_id_f6e7ffc5_fk_deadlette FOREIGN KEY (run_id) REFERENCES public.deadletters_recovery_runs(run_id) DEFERRABLE INITIALLY DEFERRED;

ALTER TABLE ONLY public.deadletters_source_tokens
    ADD CONSTRAINT deadletters_source_t_source_id_5941afa3_fk_deadlette FOREIGN KEY (source_id) REFERENCES public.deadletters_remote_sources(name) DEFERRABLE INITIALLY DEFERRED;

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

ALTER TABLE ONLY public.knox_authtoken
    ADD CONSTRAINT knox_authtoken_user_id_e5a5d899_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;

