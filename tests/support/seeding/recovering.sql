-- Queue a message, due within a day, for each letter with the status Recovering. This runs once after all batches,
-- because connections writing to the same stream would block each other.
--
-- The deadletters_emit_* functions put a letter's message back into a queue. Letters from a broker go to the inbox.
-- The final condition repeats the random value and the range with which letters.sql chooses the status Recovering (1).
SELECT count(*)
  FROM generate_series(1, %(count)s::bigint) n
 CROSS JOIN LATERAL (SELECT %(until)s::timestamptz
                            + (1 + 23 * pg_temp.uniform(n, %(salt)s + 8)) * interval '1 hour' AS due_at) d
  JOIN wh_dead_letters l ON l.dead_letter_id = pg_temp.letter_id(n, %(count)s, %(salt)s, %(until)s, %(span)s)
 CROSS JOIN LATERAL (
       SELECT jsonb_build_array(jsonb_build_object(
              'dead_letter_id', l.dead_letter_id, 'message_id', l.source_id, 'original_id', l.original_id,
              'source', CASE l.source_table WHEN 'broker' THEN 'wh_inbox' ELSE l.source_table END))) AS a(messages)
 CROSS JOIN LATERAL (
       SELECT deadletters_emit_wh_outbox(a.messages, NULL, d.due_at)
        WHERE l.source_table = 'wh_outbox'
       UNION ALL
       SELECT deadletters_emit_wh_perspective_events(a.messages, NULL, d.due_at)
        WHERE l.source_table = 'wh_perspective_events'
       UNION ALL
       SELECT deadletters_emit_wh_inbox(a.messages, NULL, d.due_at)
        WHERE l.source_table NOT IN ('wh_outbox', 'wh_perspective_events')) e
 WHERE l.recovery_status = 1 AND pg_temp.uniform(n, %(salt)s + 2) BETWEEN 0.62 AND 0.625
