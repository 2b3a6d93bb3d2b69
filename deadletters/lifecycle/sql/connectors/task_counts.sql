-- Count how often each task succeeds, fails or logs an error, by source and hour. Workers report these counts in their
-- heartbeats. See connectors/celery/task_counts.py.

-- Adds the counts of one heartbeat to the hour in which the worker began to count them. This is a function so that
-- PostgreSQL caches the plan, because planning the statement takes longer than running it.
--
-- p_rows: array of {task, succeeded, failed, logged_error, failed_attempts, timed_attempts, duration_ms}, which
-- the model TaskCount describes.
-- p_age: how long ago the worker began to count.
-- p_limit: the maximum number of tasks for one source and hour. Further tasks are dropped.
-- p_reserved: how many of those places are kept for tasks that have logged an error.
-- Locks: the rows of the reported tasks, in the order of their names.
CREATE FUNCTION deadletters_add_task_counts(p_source text, p_rows jsonb, p_age interval, p_limit integer, p_reserved integer)
RETURNS void LANGUAGE plpgsql{{by_key}} AS $$
BEGIN
    WITH batch AS NOT MATERIALIZED (
        SELECT started_at, date_trunc('hour', started_at, 'UTC') AS hour
          FROM (SELECT statement_timestamp() - p_age) AS b(started_at)
    ), stored AS NOT MATERIALIZED (
        -- The tasks that already have a row in this hour.
        SELECT task FROM deadletters_task_counts WHERE source = p_source AND hour = (SELECT hour FROM batch)
    ), reported AS (
        SELECT *, (SELECT true FROM stored WHERE stored.task = r.task) AS is_stored
          FROM jsonb_to_recordset(p_rows)
               AS r(task text, succeeded bigint, failed bigint, logged_error bigint, failed_attempts bigint,
                    timed_attempts bigint, duration_ms bigint)
    ), numbered AS (
        -- Rank the new tasks, so that those with the most errors get the remaining places.
        SELECT *, row_number() OVER (PARTITION BY is_stored ORDER BY logged_error DESC, failed DESC) AS number
          FROM reported
    )
    INSERT INTO deadletters_task_counts AS c (
           source, hour, task, started_at, succeeded, failed, logged_error,
           succeeded_since_failure, failure_reported_at, last_logged_at, failed_attempts, last_success_at,
           timed_attempts, duration_ms)
    SELECT p_source, hour, task, started_at, succeeded, failed, logged_error,
           0, CASE WHEN failed > 0 THEN statement_timestamp() END, CASE WHEN logged_error > 0 THEN now() END,
           failed_attempts, CASE WHEN succeeded + logged_error > 0 THEN statement_timestamp() END,
           timed_attempts, duration_ms
      FROM numbered, batch
     -- Always update a stored task. Add a new task only if there is room. A task that has logged no error may not take
     -- one of the p_reserved places.
     WHERE is_stored
        OR (SELECT count(*) FROM stored) + number <= p_limit - CASE WHEN logged_error > 0 THEN 0 ELSE p_reserved END
     ORDER BY task
        ON CONFLICT (source, hour, task) DO UPDATE
       SET started_at = least(coalesce(c.started_at, c.hour), excluded.started_at),
           succeeded = c.succeeded + excluded.succeeded, failed = c.failed + excluded.failed,
           logged_error = c.logged_error + excluded.logged_error,
           -- Successes count only if the worker began to count them after the last failure was reported.
           succeeded_since_failure = CASE
               WHEN excluded.failed > 0 THEN 0
               WHEN excluded.started_at >= c.failure_reported_at THEN c.succeeded_since_failure + excluded.succeeded
               ELSE c.succeeded_since_failure END,
           failure_reported_at = greatest(c.failure_reported_at, excluded.failure_reported_at),
           last_logged_at = greatest(c.last_logged_at, excluded.last_logged_at),
           failed_attempts = c.failed_attempts + excluded.failed_attempts,
           timed_attempts = c.timed_attempts + excluded.timed_attempts, duration_ms = c.duration_ms + excluded.duration_ms,
           last_success_at = greatest(c.last_success_at, excluded.last_success_at);
END $$;
