-- Insert one batch of sample letters, with their occurrences, subjects, notes and payload versions.
--
-- The letters are numbered from 1 (the oldest) to `count`, and this batch has those from `first` to `last`. `n` is a
-- letter's number. loading.py passes the parameters, and prepare.sql defines the pg_temp functions and seed_* tables.
--
-- The first four CTEs add columns to each letter step by step, and the remaining ones insert the rows. A condition such
-- as mod(n, 7) = 0 gives a feature to every seventh letter.
--
-- Statuses: 0 open, 1 recovering, 2 held, 3 recovered, 4 given up.
-- Dispositions (an operator's decision): 0 none, 1 recover, 2 hold, 3 give up.
WITH random_values AS MATERIALIZED (
    -- Step 1: draw reproducible random values. Each `u_*` column is uniform between 0 and 1.
    -- Every `stride`-th letter gets the next group as its `fixed_group`, so that no group is empty. The other letters
    -- use `any_group`, which favours the first groups.
    SELECT n, CASE WHEN mod(n, %(stride)s) = 0 AND n / %(stride)s <= %(groups)s THEN (n / %(stride)s)::integer END AS fixed_group,
           1 + floor(%(groups)s * power(pg_temp.uniform(n, %(salt)s), 2.5))::integer AS any_group,
           pg_temp.age(n, %(count)s, %(salt)s) AS age,
           pg_temp.uniform(n, %(salt)s + 2) AS u_status, pg_temp.uniform(n, %(salt)s + 3) AS u_decision,
           pg_temp.uniform(n, %(salt)s + 4) AS u_failures, pg_temp.uniform(n, %(salt)s + 5) AS u_subjects,
           pg_temp.uniform(n, %(salt)s + 6) AS u_stream, pg_temp.uniform(n, %(salt)s + 7) AS u_time,
           pg_temp.letter_id(n, %(count)s, %(salt)s, %(until)s, %(span)s) AS dead_letter_id
      FROM generate_series(%(first)s::bigint, %(last)s::bigint) n
), attributes AS MATERIALIZED (
    -- Step 2: choose the group `f`, the status, the numbers of failures and subjects, a stream and a six-digit order
    -- number. A letter must fail within its group's period. So a letter with a fixed group has its age clamped to that
    -- period. Any other letter outside the period moves to one of the first `steady` groups, which fail all the time.
    SELECT c.n, f.number, least(greatest(c.age, CASE WHEN c.fixed_group IS NOT NULL THEN f.min_age ELSE 0 END),
                                CASE WHEN c.fixed_group IS NOT NULL THEN f.max_age ELSE 1 END) AS age,
           c.dead_letter_id, c.u_decision, c.u_time,
           CASE WHEN c.u_status < 0.62 THEN 0 WHEN c.u_status < 0.625 THEN 1 WHEN c.u_status < 0.74 THEN 2
                WHEN c.u_status < 0.94 THEN 3 ELSE 4 END AS status,
           CASE WHEN c.u_failures < 0.8 THEN 1 WHEN c.u_failures < 0.92 THEN 2 WHEN c.u_failures < 0.97 THEN 3
                WHEN c.u_failures < 0.99 THEN 4 ELSE 5 END AS failures,
           floor(6 * c.u_subjects * c.u_subjects)::integer AS subjects,
           CASE WHEN c.u_stream < 0.6 THEN floor(%(subjects)s * power(c.u_stream / 0.6, 3))::integer END AS stream,
           (100000 + mod(n * 7919, 899981))::text AS order_number
      FROM random_values c
      JOIN seed_groups a ON a.number = c.any_group
      JOIN seed_groups f ON f.number = coalesce(
           c.fixed_group, CASE WHEN c.age BETWEEN a.min_age AND a.max_age THEN a.number ELSE 1 + mod(a.number * 31, %(steady)s) END)
), with_errors AS MATERIALIZED (
    -- Step 3: add the group's error, the time and build of the failure, the operator's decision and the subjects.
    -- `failure_gap` is the time between two failures of the letter. `p.at` numbers a subject, and favours low numbers.
    SELECT d.*, f.source_table, f.message_type, f.destination, f.perspective_name, f.cause, f.failure_reason,
           f.attempts, f.fingerprint, f.version, replace(f.error_text, '{n}', d.order_number) AS error_text,
           %(until)s::timestamptz - d.age * %(span)s::interval AS failed_at,
           (0.5 + 30 * d.u_time) * interval '1 hour' AS failure_gap,
           (%(builds)s::text[])[1 + floor((1 - d.age) * cardinality(%(builds)s::text[]) * 0.999)::integer] AS generation,
           CASE d.status WHEN 0 THEN CASE WHEN d.u_decision < 0.01 THEN 1 ELSE 0 END
                         WHEN 1 THEN CASE WHEN d.u_decision < 0.05 THEN 2 ELSE 0 END
                         WHEN 2 THEN CASE WHEN d.u_decision < 0.7 THEN 2 ELSE 0 END
                         WHEN 3 THEN 0
                         ELSE CASE WHEN d.u_decision < 0.8 THEN 3 ELSE 0 END END AS disposition,
           (ARRAY['olga', 'tomasz', 'mei', 'Zoë', 'amara'])[1 + mod(d.n, 5)] AS actor,
           CASE WHEN d.subjects > 0 THEN (
               SELECT jsonb_agg(jsonb_build_object(
                          'type', (ARRAY['order', 'customer', 'sku', 'warehouse', 'invoice', 'carrier'])[1 + mod(p.at, 6)],
                          'id', CASE WHEN mod(p.at, 97) = 13 THEN (%(edge_case_subjects)s::text[])[
                                          1 + mod(p.at / 97, cardinality(%(edge_case_subjects)s::text[]))] || ' ' || p.at
                                     ELSE (10000 + p.at)::text END) ORDER BY s)
                 FROM generate_series(1, d.subjects) s
                CROSS JOIN LATERAL (SELECT floor(%(subjects)s * power(
                      pg_temp.uniform(d.n, %(salt)s + 20 + s), 3))::integer AS at) p) END AS subject_list
      FROM attributes d JOIN seed_groups f ON f.number = d.number
), samples AS MATERIALIZED (
    -- Step 4: add the payload, headers and IDs, and the times at which a recovery was sent and ended. Every 50th letter
    -- gets an edge-case payload from seed_bodies.
    SELECT t.*, coalesce(b.body, (
               -- Parsing text is twice as fast as jsonb_build_object.
               '{"order_id": "' || t.order_number || '", "customer": "customer-' || mod(t.n, 5003)
               || '", "email": "customer-' || mod(t.n, 5003) || '@mail.example", "scenario": "success", "cents": 1999,'
               '"card_number": "4242 4242 4242 4242", "warehouse": "north",'
               '"address": {"street": "1 Harbour Street", "city": "Zürich", "country": "CH"},'
               '"lines": [{"sku": "sku-' || mod(t.n, 307) || '", "quantity": 2, "cents": 1999}]}')::jsonb) AS body,
           b.raw, coalesce(b.bytes, 320) AS bytes,
           ('{' || coalesce('"stream": "order-' || t.stream || '", ', '') || '"headers": {"traceparent": "00-'
            || replace(t.dead_letter_id::text, '-', '') || '-00f067aa0ba902b7-01"'
            || CASE WHEN mod(t.n, 20) = 0 THEN ', "authorization": "Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2VjcmV0"' ELSE '' END
            || '}}')::jsonb AS metadata,
           pg_temp.timed_id('source:' || %(salt)s || ':' || t.n, t.failed_at) AS source_id,
           pg_temp.timed_id('event:' || %(salt)s || ':' || t.n, t.failed_at) AS event_id,
           CASE WHEN t.stream IS NOT NULL OR t.source_table = 'wh_perspective_events'
                THEN md5('stream:' || %(salt)s || ':' || coalesce(t.stream, t.n))::uuid END AS stream_id,
           md5('worker:' || %(salt)s || ':' || mod(t.n, 4))::uuid AS worker,
           CASE WHEN mod(t.n, 3) = 0 THEN CASE WHEN t.subject_list IS NULL THEN '{}' ELSE jsonb_build_object('subjects', t.subject_list) END || jsonb_build_object(
                    'detail', jsonb_build_object('attempted_cents', mod(t.n, 50000), 'region', 'eu-' || mod(t.n, 4)))
                WHEN t.subject_list IS NOT NULL THEN jsonb_build_object('subjects', t.subject_list) END AS detail,
           t.failed_at + (%(until)s::timestamptz - t.failed_at) * (0.1 + 0.4 * t.u_time) AS sent_at,
           t.failed_at + (%(until)s::timestamptz - t.failed_at) * (0.5 + 0.4 * t.u_time) AS settled_at
      FROM with_errors t
      LEFT JOIN seed_bodies b ON mod(t.n, 50) = 7 AND b.number = mod(t.n / 50, %(bodies)s)
), letters AS (
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, stream_id, message_type, destination, perspective_name, envelope,
           metadata, envelope_raw, envelope_bytes, failure_reason, error_text, error_line, failure_detail, cause,
           attempts_when_dlq, delays_when_dlq, cycle, occurrence_count, dead_lettered_at, first_dead_lettered_at,
           dead_lettered_by, generation, error_fingerprint, error_fingerprint_version, recovery_status,
           operator_disposition, operator_actor, operator_notes, owner, recovery_attempts,
           recoveries_total, last_recovery_at, next_recovery_at, recovered_at, source_row)
    SELECT w.dead_letter_id, w.source_table, w.source_id, w.stream_id, w.message_type, w.destination,
           w.perspective_name,
           CASE WHEN w.source_table = 'wh_perspective_events'
                THEN jsonb_build_object('event_id', w.event_id, 'perspective_name', w.perspective_name)
                ELSE '{}'::jsonb END || jsonb_build_object('event_data', w.body, 'metadata', w.metadata),
           w.metadata, w.raw, w.bytes, w.failure_reason, w.error_text, deadletters_error_line(w.error_text), w.detail,
           w.cause, w.attempts, CASE WHEN w.cause = 'delay_cap' THEN 101 ELSE mod(w.n, 9) / 8 END, w.failures, w.failures,
           w.failed_at, w.failed_at - (w.failures - 1) * w.failure_gap, w.worker, w.generation, w.fingerprint, w.version,
           w.status, w.disposition, CASE WHEN w.disposition > 0 THEN w.actor END,
           CASE WHEN w.disposition = 2 AND mod(w.n, 3) = 0 THEN 'waiting for the supplier' END,
           CASE WHEN mod(w.n, 7) = 0 THEN w.actor END,
           CASE WHEN w.cause IN ('attempts_exhausted', 'imported') THEN least(w.failures - 1, 3) ELSE 0 END,
           w.failures - 1 + CASE WHEN w.status IN (1, 3) THEN 1 ELSE 0 END,
           CASE WHEN w.status IN (1, 3) THEN w.sent_at
                WHEN w.failures > 1 THEN w.failed_at - 0.4 * w.failure_gap END,
           CASE WHEN w.status = 0 AND w.cause IN ('attempts_exhausted', 'imported') AND mod(w.n, 23) = 0
                THEN %(until)s::timestamptz + (1 + 20 * w.u_time) * interval '1 hour' END,
           CASE WHEN w.status = 3 THEN w.settled_at END,
           jsonb_build_object('attempts', w.attempts, 'cycle', w.failures, 'status', 1, 'position', w.n, 'created_at',
                              w.failed_at - interval '10 minutes')
           || CASE w.source_table WHEN 'wh_perspective_events' THEN jsonb_build_object('event_id', w.event_id)
                                  ELSE '{}' END
      FROM samples w
), occurrences AS (
    -- One row for each failure of a letter. Every failure but the latest was followed by an unsuccessful recovery.
    -- For most letters whose number is a multiple of 8, those earlier failures have the error of the next group, `o`.
    INSERT INTO deadletters_occurrences (
           dead_letter_id, number, dead_lettered_at, dead_lettered_by, generation, cycle, cause, failure_reason,
           error_text, failure_detail, error_fingerprint, error_fingerprint_version, attempts, delays,
           recovery_sent_at, recovery_actor, outcome, recovery_ended_at)
    SELECT w.dead_letter_id, k.number, w.failed_at - (w.failures - k.number) * w.failure_gap, w.worker, w.generation,
           k.number, coalesce(o.cause, w.cause), coalesce(o.failure_reason, w.failure_reason),
           CASE WHEN o.number IS NULL THEN w.error_text ELSE replace(o.error_text, '{n}', w.order_number) END,
           CASE WHEN k.is_latest THEN w.detail END,
           CASE WHEN o.number IS NULL THEN w.fingerprint ELSE o.fingerprint END,
           CASE WHEN o.number IS NULL THEN w.version ELSE o.version END, coalesce(o.attempts, w.attempts), 0,
           CASE WHEN NOT k.is_latest THEN w.failed_at - (w.failures - k.number - 0.6) * w.failure_gap
                WHEN w.status IN (1, 3) THEN w.sent_at END,
           CASE WHEN NOT k.is_latest OR w.status IN (1, 3) THEN w.actor END,
           CASE WHEN NOT k.is_latest THEN CASE WHEN mod(w.n, 11) = 0 THEN 'timed_out'
                                               WHEN mod(w.n, 8) = 0 THEN 'failed_differently' ELSE 'failed_again' END
                WHEN w.status = 3 THEN 'recovered' END,
           CASE WHEN NOT k.is_latest THEN w.failed_at - (w.failures - k.number - 1) * w.failure_gap
                WHEN w.status = 3 THEN w.settled_at END
      FROM samples w
     CROSS JOIN LATERAL (SELECT g AS number, g = w.failures AS is_latest FROM generate_series(1, w.failures) g) k
      LEFT JOIN seed_groups o ON NOT k.is_latest AND mod(w.n, 8) = 0 AND mod(w.n, 11) <> 0
                              AND o.number = 1 + mod(w.number, %(groups)s)
), subjects AS (
    INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
    SELECT DISTINCT ON (w.dead_letter_id, k.key) w.dead_letter_id, a.position, a.subject ->> 'type', a.subject ->> 'id',
           k.key
      FROM samples w
     CROSS JOIN LATERAL jsonb_array_elements(w.subject_list) WITH ORDINALITY AS a(subject, position)
     CROSS JOIN LATERAL deadletters_subject_key(a.subject ->> 'type', a.subject ->> 'id') AS k(key)
     ORDER BY w.dead_letter_id, k.key, a.position
), counters AS (
    -- Keep the queue counters consistent with the letters. Broker letters are recovered through the inbox.
    INSERT INTO queues_counter_deltas (source, sent, returned, succeeded, dead_lettered)
    SELECT w.source_table, count(*), sum(w.failures - 1) + count(*) FILTER (WHERE w.status = 3),
           count(*) FILTER (WHERE w.status = 3), sum(w.failures)
      FROM samples w WHERE w.source_table <> 'broker' GROUP BY w.source_table
    UNION ALL
    SELECT 'wh_inbox', count(*), -count(*) FILTER (WHERE w.status = 1), count(*) FILTER (WHERE w.status = 3), 0
      FROM samples w WHERE w.source_table = 'broker' AND w.status IN (1, 3) HAVING count(*) > 0
), notes AS (
    INSERT INTO deadletters_notes (dead_letter_id, text, author, written_at)
    SELECT w.dead_letter_id, (ARRAY['The bank is investigating.', 'Same customer as yesterday.',
               'Do not recover before the price list is fixed.', E'<b>bold?</b> no.\nSecond line with ' || w.order_number,
               'تم إبلاغ العميل'])[1 + mod(w.n / 47, 5)], w.actor, w.failed_at + interval '20 minutes'
      FROM samples w
     WHERE mod(w.n, 47) = 5
)
-- A few letters have an edited payload: version 1 lacks the address, and version 2 adds it.
INSERT INTO deadletters_payload_versions (dead_letter_id, version, message_id, envelope, envelope_raw, edited_by, reason, at)
SELECT w.dead_letter_id, v.version, w.source_id,
       jsonb_build_object('event_data', CASE v.version WHEN 1 THEN w.body - 'address' ELSE w.body END,
                          'metadata', w.metadata),
       NULL, CASE v.version WHEN 2 THEN w.actor END, CASE v.version WHEN 2 THEN 'added the address' ELSE '' END,
       w.failed_at + interval '30 minutes'
  FROM samples w CROSS JOIN (VALUES (1), (2)) v(version)
 WHERE mod(w.n, 997) = 3 AND jsonb_typeof(w.body) = 'object'
