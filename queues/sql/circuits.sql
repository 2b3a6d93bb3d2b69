-- Updates the circuit breakers of outbox destinations, and returns those whose state changed.
--
-- A circuit breaker stops drainers from publishing to a destination that is down. Its states are:
--   closed     Messages flow. Any success leads to this state.
--   open       There were too many consecutive failures. Messages wait until retry_at, and failures that are reported
--              before then are ignored.
--   half_open  After retry_at, a claim has let one trial message through (see claim.sql). If the trial fails, the
--              circuit opens again for a longer time.
--
-- Arguments:
--   p_statuses   One {name, failures, wait_ms, error} per destination. failures = 0 reports a success. A positive
--                wait_ms is a delay requested by the destination; it replaces the backoff, up to one day.
--   p_threshold  The number of consecutive failures that opens a circuit.
--   p_base, p_factor, p_cap  The first delay, its multiplier after each failed trial, and its maximum.
--
-- Locks: circuits in name order. A success on a healthy circuit takes no lock.
CREATE FUNCTION queues_update_circuits(
    p_statuses jsonb, p_threshold integer, p_base interval, p_factor double precision, p_cap interval,
    p_now timestamptz DEFAULT clock_timestamp()
) RETURNS TABLE (name varchar, state text, retry_at timestamptz) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_succeeded varchar[] := ARRAY(
        SELECT n.name FROM jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer) WHERE n.failures = 0);
    v_failed varchar[] := ARRAY(
        SELECT n.name FROM jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer) WHERE n.failures > 0);
BEGIN
    -- A destination gets its row at its first failure.
    INSERT INTO queues_circuits (name)
    SELECT f FROM unnest(v_failed) AS f ORDER BY f
    ON CONFLICT (name) DO NOTHING;
    -- Lock the rows that may change. A success changes only a circuit that is not closed or has counted failures.
    PERFORM 1 FROM queues_circuits d
     WHERE d.name = ANY (v_failed) OR d.name = ANY (v_succeeded) AND (d.state <> 'closed' OR d.failures > 0)
     ORDER BY d.name FOR UPDATE;

    -- Successes close their circuits. The self-join provides the state from before the update.
    RETURN QUERY
    WITH closed AS (
        UPDATE queues_circuits d
           SET state = 'closed', failures = 0, opened_at = NULL, retry_at = NULL, changed_at = p_now
          FROM queues_circuits o
         WHERE d.name = ANY (v_succeeded) AND (d.state <> 'closed' OR d.failures > 0) AND o.id = d.id
        RETURNING d.name, d.state, d.retry_at, o.state AS old_state
    )
    SELECT w.name, w.state, w.retry_at FROM closed w WHERE w.old_state <> 'closed';

    -- Failures are counted, and open their circuits at the threshold.
    RETURN QUERY
    WITH counted AS (
        -- While a circuit is closed, failures counts up to p_threshold. After that, each failed trial adds 1. So
        -- failures - p_threshold is the number of failed trials, and the exponent of the backoff. It is capped at 60
        -- to prevent an overflow.
        SELECT d.id, n.error, n.wait_ms, d.state AS old_state,
               CASE d.state WHEN 'closed' THEN least(d.failures + n.failures, p_threshold)
                            ELSE least(d.failures + 1, p_threshold + 60) END AS failures
          FROM queues_circuits d
          JOIN jsonb_to_recordset(p_statuses) AS n(name varchar, failures integer, wait_ms bigint, error text)
            ON n.name = d.name
         -- Ignore the failures of an open circuit until its retry_at.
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
