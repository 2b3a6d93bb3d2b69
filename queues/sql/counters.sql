-- Exact message counters for each source.
--
-- Writers append to queues_counter_deltas in their own transaction, so they never contend for a counter row. A
-- periodic roll-up moves the deltas to queues_counter_totals, and readers sum both. In every snapshot, per source:
--
--   sent + returned = rows in the table + succeeded + dead_lettered + removed
--
-- "returned" counts the messages that a recovery has put back. The triggers in work_table.sql count inserted rows, and
-- count a deleted row as removed unless it has succeeded. A function that dead-letters messages then adds a second delta,
-- such as (dead_lettered = 1, removed = -1), which moves the count to the right column.

-- Counts truncated rows as removed, because TRUNCATE does not fire delete triggers. The count is exact only under
-- READ COMMITTED: an older snapshot would miss rows that TRUNCATE still removes.
CREATE FUNCTION queues_count_truncated_work() RETURNS trigger LANGUAGE plpgsql AS $$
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

-- Moves up to p_limit deltas, oldest first, into the totals. Returns the number of deltas processed.
-- Lock order: deltas (skipping locked ones), then totals by source.
CREATE FUNCTION queues_roll_up_counters(p_limit integer) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_processed integer;
BEGIN
    WITH deleted AS (
        -- ANY (ARRAY(...)) avoids a join, which takes quadratic time if the statistics say that the table is empty.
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

-- Returns totals plus pending deltas for each source that has had a message. Takes no row locks.
CREATE FUNCTION queues_source_counters() RETURNS TABLE (
    source text, sent bigint, returned bigint, succeeded bigint, dead_lettered bigint, removed bigint
) LANGUAGE sql STABLE AS $$
    SELECT f.source, sum(f.sent)::bigint, sum(f.returned)::bigint, sum(f.succeeded)::bigint,
           sum(f.dead_lettered)::bigint, sum(f.removed)::bigint
      FROM (SELECT t.source, t.sent, t.returned, t.succeeded, t.dead_lettered, t.removed FROM queues_counter_totals t
            UNION ALL
            SELECT d.source, d.sent, d.returned, d.succeeded, d.dead_lettered, d.removed FROM queues_counter_deltas d) f
     GROUP BY f.source
$$;
