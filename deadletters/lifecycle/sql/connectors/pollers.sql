-- Choose which workers of a remote source poll for recoveries. See connectors/remote/pace.py. Start reading at
-- deadletters_renew_poller. The last function chooses the worker that measures a broker's queues.
--
-- The oldest and the newest workers of a pool poll, because scaling down tends to keep the oldest, and a deploy keeps
-- the newest. Only these workers have rows in deadletters_pollers.
--
-- Each worker decides from the rows of the others and writes only its own, so requests never wait for each other. If
-- too many workers join a pool at once, those in the middle leave with their next claim.

-- Returns the id of the pool that p_parts describe, such as a source and a queue.
CREATE FUNCTION deadletters_pool_id(VARIADIC p_parts text[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT hashtextextended(p_parts::text, 0)
$$;

-- Ranks the worker with the row id p_worker in the pool p_pool. A lower id is an older worker. Takes no locks.
--
-- Returns one row:
--     is_needed: the worker is one of the pool's p_each_end oldest or p_each_end newest pollers, or would be if it
--         polled. Only live workers whose polls_until has not passed are counted.
--     is_shared: the pool has another live worker.
CREATE FUNCTION deadletters_rank_poller(p_pool bigint, p_worker bigint, p_each_end integer)
RETURNS TABLE (is_needed boolean, is_shared boolean) LANGUAGE sql STABLE AS $$
    SELECT least(count(*) FILTER (WHERE p.polls_until > statement_timestamp() AND p.worker_id < p_worker),
                 count(*) FILTER (WHERE p.polls_until > statement_timestamp() AND p.worker_id > p_worker)) < p_each_end,
           count(*) > 0
      FROM deadletters_pollers p
     WHERE p.pool = p_pool AND p.worker_id <> p_worker
       -- The other worker is live: it has not stopped, and its heartbeat is not overdue.
       AND (SELECT NOT k.is_stopped AND k.last_seen_at + k.heartbeat_delay > statement_timestamp() - {{worker_timeout}}
              FROM deadletters_source_workers k WHERE k.id = p.worker_id)
$$;

-- Returns the sorted pools in which a worker should have a row, and whether it should poll. Takes no locks.
CREATE FUNCTION deadletters_choose_pools(p_worker deadletters_source_workers, OUT pools bigint[], OUT is_poller boolean)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    -- How many of the oldest, and how many of the newest, workers poll in each kind of pool.
    c_for_queue CONSTANT integer := 2;
    c_for_source CONSTANT integer := 4;
    c_for_unshared_queues CONSTANT integer := 25;
    v_brokers text := ARRAY(SELECT unnest(p_worker.brokers) ORDER BY 1);
    v_pool bigint;
BEGIN
    -- 1. One pool for each of the worker's queues. The queues that Celery creates for a single worker, for
    --    worker_direct (.dq2) and for broadcasts (bcast.), have no pools.
    --    A worker that is needed in a shared pool polls. If it is alone in all of its pools, step 2 decides.
    SELECT coalesce(array_agg(pool), '{}'), coalesce(bool_or(r.is_shared), false) INTO pools, is_poller
      FROM unnest(p_worker.destinations) AS queue,
           deadletters_pool_id(p_worker.source, queue, v_brokers, p_worker.build) AS pool,
           deadletters_rank_poller(pool, p_worker.id, c_for_queue) r
     WHERE queue NOT LIKE '%.dq2' AND queue NOT LIKE 'bcast.%' AND r.is_needed;

    -- 2. A project can give each worker its own queue, and all of those workers would then poll. So the workers that
    --    share no queue form one pool, which limits how many of them poll. A worker that gets no place here still keeps
    --    its rows from step 1. If a second worker starts on its queue, those rows tell that worker that the queue is
    --    shared.
    IF pools <> '{}' AND NOT is_poller THEN
        v_pool := deadletters_pool_id(p_worker.source, 'unshared');
        SELECT r.is_needed INTO is_poller FROM deadletters_rank_poller(v_pool, p_worker.id, c_for_unshared_queues) r;
        IF is_poller THEN
            pools := pools || v_pool;
        END IF;
    END IF;

    -- 3. One pool for the whole source. In a small source, heartbeats are too rare to replace a poller quickly, so this
    --    pool has room for all of its workers.
    v_pool := deadletters_pool_id(p_worker.source);
    IF (SELECT r.is_needed FROM deadletters_rank_poller(v_pool, p_worker.id, c_for_source) r) THEN
        pools := pools || v_pool;
        is_poller := true;
    END IF;
    pools := ARRAY(SELECT DISTINCT unnest(pools) ORDER BY 1);
END $$;

-- Returns true if a worker that has just claimed should keep polling, and stores that choice for the other workers.
-- Only claims call this function, so a worker that stops claiming loses its place.
--
-- p_has_broker: if false, the worker leaves all pools and does not poll.
-- p_interval: how often the rows are rewritten while the choice stays the same.
-- p_grace: a poller's rows expire p_interval + p_grace after they were written.
-- Locks: the worker's rows in deadletters_pollers, if it writes. The caller has called deadletters_begin_claim.
CREATE FUNCTION deadletters_renew_poller(
    p_source text, p_worker uuid, p_has_broker boolean, p_interval interval, p_grace interval
) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_worker deadletters_source_workers;
    v_pools bigint[] := '{}';
    v_is_poller boolean := false;
BEGIN
    SELECT * INTO v_worker FROM deadletters_source_workers k WHERE k.source = p_source AND k.worker_id = p_worker;
    IF FOUND AND p_has_broker THEN
        SELECT * INTO v_pools, v_is_poller FROM deadletters_choose_pools(v_worker);
    END IF;
    -- Rewrite the rows if the pools or the choice have changed, or if a poller's rows expire within p_grace. A worker
    -- that does not poll gets rows that have already expired, so that it does not count as a poller.
    IF (SELECT coalesce(array_agg(p.pool ORDER BY p.pool), '{}') <> v_pools
               OR bool_or(p.polls_until > statement_timestamp() + p_grace) <> v_is_poller
          FROM deadletters_pollers p WHERE p.worker_id = v_worker.id) THEN
        DELETE FROM deadletters_pollers p WHERE p.worker_id = v_worker.id;
        INSERT INTO deadletters_pollers (pool, worker_id, polls_until)
        SELECT unnest(v_pools), v_worker.id, statement_timestamp() + CASE WHEN v_is_poller THEN p_interval + p_grace ELSE '0' END;
    END IF;
    RETURN v_is_poller;
END $$;

-- Returns true if a worker should claim now: a pool needs it, or a recovery that it can take has waited for p_overdue.
--
-- The other arguments and the locks are those of deadletters_lock_claimable, for one recovery.
CREATE FUNCTION deadletters_should_claim(
    p_source text, p_worker uuid, p_lease interval, p_silence interval, p_patience interval, p_overdue interval
) RETURNS boolean LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_worker deadletters_source_workers;
BEGIN
    SELECT * INTO v_worker FROM deadletters_source_workers k WHERE k.source = p_source AND k.worker_id = p_worker;
    IF NOT FOUND OR v_worker.is_stopped THEN
        RETURN false;
    END IF;
    -- A pool needs the worker if the worker should poll, or if it lacks a row in one of its pools ("<@" is "subset
    -- of").
    RETURN (SELECT c.is_poller OR NOT c.pools <@ ARRAY(SELECT p.pool FROM deadletters_pollers p WHERE p.worker_id = v_worker.id)
              FROM deadletters_choose_pools(v_worker) c)
        OR EXISTS (SELECT FROM deadletters_lock_claimable(p_source, p_worker, v_worker.destinations, v_worker.brokers, 1, 0,
                                                          p_lease, p_silence, p_patience, clock_timestamp() - p_overdue));
END $$;

-- Stores and returns a worker's heartbeat_delay: the extra time that it may wait before its next heartbeat.
--
-- The delay is set for the whole source, in deadletters_receptions. It is zero if p_may_wait is false. It is also zero
-- for a worker that has a row in a pool, because that may be the only worker that can take a recovery.
--
-- Locks: only the worker's row, which the caller's heartbeat has already locked.
CREATE FUNCTION deadletters_delay_heartbeat(p_source text, p_worker uuid, p_may_wait boolean)
RETURNS interval LANGUAGE plpgsql{{by_key}} AS $$
DECLARE
    v_delay interval := coalesce((
        SELECT r.heartbeat_delay FROM deadletters_receptions r, deadletters_source_workers k
         WHERE p_may_wait AND r.source = p_source AND k.source = p_source AND k.worker_id = p_worker
           AND NOT EXISTS (SELECT FROM deadletters_pollers p WHERE p.worker_id = k.id)), '0');
BEGIN
    UPDATE deadletters_source_workers k SET heartbeat_delay = v_delay
     WHERE k.source = p_source AND k.worker_id = p_worker AND k.heartbeat_delay <> v_delay;
    RETURN v_delay;
END $$;

-- Returns true if no worker of a source has probed the broker with the addresses p_brokers within p_interval. See
-- connectors/celery/queue_probes.py. Every heartbeat asks this, so the function's cached plan matters. Takes no locks.
--
-- p_limit: how many brokers of the source may be probed within p_interval.
CREATE FUNCTION deadletters_is_probe_due(p_source text, p_brokers text[], p_interval interval, p_limit integer)
RETURNS boolean LANGUAGE plpgsql STABLE{{by_key}} AS $$
BEGIN
    RETURN (SELECT count(*) < p_limit AND bool_or(k.brokers && p_brokers OR k.brokers = p_brokers) IS NOT TRUE
              FROM deadletters_source_workers k
             WHERE k.source = p_source AND k.probed_at > statement_timestamp() - p_interval
               AND k.probed_at < statement_timestamp() + p_interval);  -- The clock may have been set back.
END $$;
