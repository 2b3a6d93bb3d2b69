-- The delivery log, which records the outcomes of attempts: its partitions, appending to it, and reading it.
--
-- The table is append-only, with one partition for each month of logged_at, named like delivery_log_2026_01. There is
-- no default partition, because once it had rows of a month, PostgreSQL would refuse to create that month's partition.

-- Creates the missing partitions from the month of p_now to p_months months ahead.
--
-- Returns the number of partitions created, the number still missing because of an error or a concurrent caller, and
-- the last error. Errors are returned instead of raised, because delivery must continue without the log.
-- Each table is created first and then attached, which does not block writers.
-- Lock order: an advisory lock, then SHARE UPDATE EXCLUSIVE on delivery_log.
CREATE FUNCTION queues_create_log_partitions(
    p_months integer, p_now timestamptz DEFAULT clock_timestamp(), OUT created integer, OUT missing integer,
    OUT error text
) LANGUAGE plpgsql SET lock_timeout = '3s' AS $$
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

-- Lists the partitions whose month ended more than p_days days ago.
--
-- attached: the table is still a partition of delivery_log. A detached table is listed if queues_mark_log_partition
--     has marked it for dropping. Other detached tables are left out, because they may be an administrator's archive.
-- pending: a DETACH PARTITION CONCURRENTLY was interrupted.
CREATE FUNCTION queues_expired_log_partitions(p_days integer, p_now timestamptz DEFAULT clock_timestamp())
RETURNS TABLE (relname name, attached boolean, pending boolean) LANGUAGE sql STABLE AS $$
    SELECT c.relname, i.inhrelid IS NOT NULL, coalesce(i.inhdetachpending, false)
      FROM pg_class c
      -- l is delivery_log itself, and c is a table in the same schema.
      JOIN pg_class l ON l.reltype = pg_typeof(NULL::delivery_log) AND l.relnamespace = c.relnamespace
      LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND i.inhparent = l.oid
     WHERE c.relkind = 'r'
       -- Only earlier months. The CASE checks the form of the name first, so that to_date cannot fail.
       AND c.relname < 'delivery_log_' || to_char(p_now AT TIME ZONE 'UTC', 'YYYY_MM')
       AND CASE WHEN c.relname ~ '^delivery_log_[0-9]{4}_(0[1-9]|1[0-2])$'
                THEN to_date(right(c.relname, 7), 'YYYY_MM') + interval '1 month'
                     <= p_now AT TIME ZONE 'UTC' - make_interval(days => p_days)
                ELSE false END
       -- Still attached, or detached and marked by queues_mark_log_partition.
       AND (i.inhrelid IS NOT NULL OR obj_description(c.oid, 'pg_class') = 'expired: to be dropped')
$$;

-- Marks a partition for dropping, so that a later cleanup can finish the job if this one stops after detaching it.
CREATE FUNCTION queues_mark_log_partition(p_name text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('COMMENT ON TABLE %I IS %L', p_name, 'expired: to be dropped');
END $$;

-- Appends entries to the delivery log. A logging failure never aborts the caller's transaction.
--
-- p_events: an array of objects whose keys are column names. Returns the number of rows written, or -1 with a
-- warning if they could not be written (for example, because the partition is missing).
CREATE FUNCTION queues_append_delivery_log(p_events jsonb) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_rows integer;
BEGIN
    INSERT INTO delivery_log (source, message_id, message_type, cycle, attempt, outcome, failure_message,
                              failure_detail, started_at, duration_ms, worker, generation)
    SELECT e.source, e.message_id, coalesce(e.message_type, ''), coalesce(e.cycle, 1), e.attempt, e.outcome,
           e.failure_message, nullif(e.failure_detail, 'null'::jsonb), e.started_at,
           CASE WHEN e.duration_ms < 0 THEN 0 ELSE e.duration_ms END,  -- greatest() would turn NULL into 0.
           e.worker, coalesce(e.generation, '')
      FROM jsonb_to_recordset(p_events) AS e(source text, message_id uuid, message_type text, cycle integer,
           attempt integer, outcome text, failure_message text, failure_detail jsonb, started_at timestamptz,
           duration_ms integer, worker uuid, generation text);
    GET DIAGNOSTICS v_rows = ROW_COUNT;
    RETURN v_rows;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'delivery log not written: % (%)', SQLERRM, SQLSTATE;
    RETURN -1;
END $$;

-- Returns when a message's current series of failures began, according to the log. A Delay or a success ends a series.
-- Returns NULL if the log has no such failure, which may also mean that logging is off.
--
-- p_cycle: the number of the message's stay in its queue. It starts at 1, and each recovery adds 1.
CREATE FUNCTION queues_get_failing_since(p_source text, p_message uuid, p_cycle integer) RETURNS timestamptz
LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (
        WITH attempts AS MATERIALIZED (
            SELECT logged_at, outcome FROM delivery_log WHERE message_id = p_message AND source = p_source AND cycle = p_cycle)
        SELECT min(logged_at) FROM attempts
         -- The series consists of the attempts after the last Delay or success.
         WHERE logged_at > ALL (SELECT logged_at FROM attempts WHERE outcome IN ('delayed', 'success')));
END $$;
