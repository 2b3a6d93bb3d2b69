-- Inserts the rows of the unrelated_rows fixture: letters, messages, streams and a recovery run that belong to no test.
-- A test fails if it changes or locks one of them, which reveals statements whose WHERE clause matches too much.
-- unrelated.py fills in the placeholders and checks the rows.
--
-- The ids share a prefix, and differ in their last two digits:
--   1x, 2x    dead letters. A letter's item in the run, and the message that recovers it, have the letter's id.
--   3x        streams
--   4x to 6x  queued messages and perspective events
--   70        the recovery run
--   80        another worker, and the token of its leases
--
-- The common_streams placeholder is an array of the stream ids that most tests use.

-- The dead letters.
WITH letters(id, source, status, stream_id, perspective, origin, redelivered_at) AS (
    VALUES -- This letter blocks its stream. The recovery run has not sent it yet.
           ('{{id}}11', 'wh_inbox', {{RecoveryStatus.PENDING}}, '{{id}}31'::uuid, NULL, NULL, NULL),
           -- The run has queued this letter's message.
           ('{{id}}12', 'wh_inbox', {{RecoveryStatus.RECOVERING}}, NULL, NULL, NULL, NULL),
           -- The run has sent this imported letter to its broker, and waits for a receipt.
           ('{{id}}13', 'unrelated', {{RecoveryStatus.RECOVERING}}, NULL, NULL, '{}', {{far_future}}),
           -- The run has queued this imported letter in the outbox.
           ('{{id}}14', 'unrelated', {{RecoveryStatus.RECOVERING}}, NULL, NULL, '{}', NULL)
    UNION ALL
    -- One letter for each common stream. It blocks that stream only for the perspective named "unrelated".
    SELECT '{{id}}2' || number, 'wh_perspective_events', {{RecoveryStatus.PENDING}}, stream_id, 'unrelated', NULL, NULL
      FROM unnest({{common_streams}}) WITH ORDINALITY AS stream(stream_id, number)
)
INSERT INTO wh_dead_letters (
       dead_letter_id, source_id, source_table, recovery_status, stream_id, perspective_name, origin, redelivered_at,
       current_item_id, last_recovery_at,
       message_type, envelope, source_row, attempts_when_dlq, generation, failure_reason, cause,
       error_text, error_class, error_code, error_fingerprint, error_fingerprint_version)
SELECT id::uuid, id::uuid, source, status, stream_id, perspective, origin::jsonb, redelivered_at,
       CASE WHEN status = {{RecoveryStatus.RECOVERING}} THEN id::uuid END,
       CASE WHEN status = {{RecoveryStatus.RECOVERING}} THEN {{far_future}} END,
       'unrelated.Order', '{"event_data": {}}', '{"position": -1}', 1, 'unrelated-build', {{FailureReason.UNKNOWN}}, 'terminal',
       'UnrelatedError: no such order', 'UnrelatedError', '', 'unrelated', {{fingerprint_version}}
  FROM letters;

-- One occurrence for each letter, and a subject, a note and a payload version for letter 11.
INSERT INTO deadletters_occurrences (
       dead_letter_id, number, generation, cause, failure_reason, attempts, recovery_item_id, recovery_sent_at)
SELECT dead_letter_id, 1, generation, cause, failure_reason, 1, current_item_id, last_recovery_at
  FROM wh_dead_letters WHERE message_type = 'unrelated.Order';
INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
VALUES ('{{id}}11', 0, 'unrelated', '1', deadletters_subject_key('unrelated', '1'));
INSERT INTO deadletters_notes (dead_letter_id, text, author) VALUES ('{{id}}11', 'Another team owns this.', 'uma');
INSERT INTO deadletters_payload_versions (dead_letter_id, version, envelope, message_id)
VALUES ('{{id}}11', 1, '{"event_data": {}}', '{{id}}11');

-- A paused recovery run of letters 11 to 14, with the tokens and queued messages of the recoveries that it has started.
INSERT INTO deadletters_recovery_runs (run_id, kind, state, scope, scope_label, plan, actor, snapshot_at, snapshot_size)
VALUES ('{{id}}70', 'manual', 'paused', '{}', 'Unrelated letters', '{}', 'uma', now(), 4);
INSERT INTO deadletters_recovery_items (
       item_id, run_id, dead_letter_id, position, stream_id, state, cycle, row_version, sent_at, deadline_at)
SELECT dead_letter_id, '{{id}}70', dead_letter_id, row_number() OVER (ORDER BY dead_letter_id), stream_id,
       CASE WHEN current_item_id IS NULL THEN 'waiting' ELSE 'sent' END, cycle, row_version,
       CASE WHEN current_item_id IS NOT NULL THEN now() END, last_recovery_at
  FROM wh_dead_letters WHERE dead_letter_id BETWEEN '{{id}}11' AND '{{id}}14';
INSERT INTO deadletters_recovery_tokens (dead_letter_id, cycle, occurrence_number, item_id, issued_at, sent_at)
VALUES ('{{id}}13', 2, 1, '{{id}}13', now(), now()),
       ('{{id}}14', 2, 1, '{{id}}14', now(), NULL);
UPDATE wh_dead_letters SET cycle = 2 WHERE dead_letter_id = '{{id}}13';
INSERT INTO wh_inbox (message_id, message_type, event_data, scheduled_for, cycle, dead_letter_id, recovery_item_id, only_generation)
VALUES ('{{id}}12', 'unrelated.Order', '{}', {{far_future}}, 2, '{{id}}12', '{{id}}12', 'unrelated-build');
INSERT INTO wh_outbox (message_id, message_type, destination, event_data, scheduled_for, cycle, dead_letter_id, recovery_item_id, only_generation)
VALUES ('{{id}}14', 'unrelated.Order', 'unrelated', '{}', {{far_future}}, 2, '{{id}}14', '{{id}}14', 'unrelated-build');

-- Ordinary inbox messages that no worker may claim.
INSERT INTO wh_inbox (message_id, message_type, event_data, stream_id, scheduled_for, started_at, lease_token, instance_id, lease_expiry)
VALUES -- This message is behind the letter that blocks its stream.
       ('{{id}}41', 'unrelated.Order', '{}', '{{id}}31', now(), NULL, NULL, NULL, NULL),
       -- Another worker is running these two messages. The lease for message 42 is on its stream, 32.
       ('{{id}}42', 'unrelated.Order', '{}', '{{id}}32', now(), now(), NULL, NULL, NULL),
       ('{{id}}43', 'unrelated.Order', '{}', NULL, now(), now(), '{{id}}80', '{{id}}80', {{far_future}}),
       -- This message is delayed, and so is its stream.
       ('{{id}}44', 'unrelated.Order', '{}', '{{id}}33', {{far_future}}, NULL, NULL, NULL, NULL);
-- Messages that another system has marked as processed instead of deleting them. They have the message type and the
-- streams that tests use, and precede the tests' messages, so any query that ignores processed_at finds them.
INSERT INTO wh_inbox (message_id, message_type, event_data, stream_id, processed_at)
SELECT ('{{id}}5' || number)::uuid, 'test.Work', '{}', stream_id, now()
  FROM unnest({{common_streams}} || NULL::uuid) WITH ORDINALITY AS stream(stream_id, number);
-- For each common stream, a queued event and a cursor of the perspective "unrelated".
INSERT INTO wh_perspective_events (event_work_id, perspective_name, event_id, stream_id)
SELECT ('{{id}}6' || number)::uuid, 'unrelated', ('{{id}}6' || number)::uuid, stream_id
  FROM unnest({{common_streams}}) WITH ORDINALITY AS stream(stream_id, number);
INSERT INTO wh_perspective_cursors (perspective_name, stream_id, version)
SELECT 'unrelated', unnest({{common_streams}}), 1000;

-- For the messages above, a trigger has written rows to wh_arrivals, from which a worker would create the streams.
-- Delete those rows, which have this transaction's id as their xmin, and insert the streams directly.
DELETE FROM wh_arrivals WHERE xmin = (SELECT xmin FROM wh_inbox WHERE message_id = '{{id}}41');
INSERT INTO wh_streams (queue, stream_id, lane, due_at, held_by, lease_token, instance_id, lease_expiry)
VALUES ('wh_inbox', '{{id}}31', NULL, queues_never(), '{{id}}11', NULL, NULL, NULL),
       ('wh_inbox', '{{id}}32', 'unrelated.Order', now(), NULL, '{{id}}80', '{{id}}80', {{far_future}}),
       ('wh_inbox', '{{id}}33', 'unrelated.Order', {{far_future}}, NULL, NULL, NULL, NULL);
INSERT INTO wh_streams (queue, stream_id, lane, due_at, held_by, lease_token, instance_id, lease_expiry)
SELECT 'wh_perspective_events:unrelated', stream_id, 'unrelated', queues_never(), dead_letter_id, '{{id}}80', '{{id}}80', {{far_future}}
  FROM wh_dead_letters WHERE perspective_name = 'unrelated';
-- Record which letter blocks each of the blocked streams.
INSERT INTO queues_stream_blocks (dead_letter_id, queue, stream_id, position)
SELECT held_by, queue, stream_id, -1 FROM wh_streams WHERE held_by BETWEEN '{{id}}11' AND '{{id}}29';
