-- Choose the few workers of a remote source that poll for recoveries. See connectors/remote/pace.py.
--
-- A pool is a set of workers that can stand in for each other. Its oldest and its newest workers poll, because scaling
-- down tends to leave the former, and a deployment leaves the latter. Only those have rows in deadletters_pollers. Each
-- worker decides from the rows of the others and writes only its own, so requests never wait for each other. If too many
-- join at once, those in the middle leave with their next claim.

CREATE FUNCTION deadletters_pool_id(VARIADIC p_parts text[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT hashtextextended(p_parts::text, 0)
$$;

-- Says whether a worker is among the p_each_end oldest or newest pollers of a pool, and whether the pool has another
-- live worker. Takes no locks.
CREATE FUNCTION deadletters_rank_poller(p_pool bigint, p_worker bigint, p_each_end integer)
RETURNS TABLE (is_needed boolean, is_shared boolean) LANGUAGE sql STABLE AS $$
    SELECT least(count(*) FILTER (WHERE p.polls_until > statement_timestamp() AND p.worker_id < p_worker),
                 count(*) FILTER (WHERE p.polls_until > statement_timestamp() AND p.worker_id > p_worker)) < p_each_end,
           count(*) > 0
      FROM deadletters_pollers p
     WHERE p.pool = p_pool AND p.worker_id <> p_worker
       AND (SELECT NOT k.is_stopped AND k.last_seen_at + k.heartbeat_delay > statement_timestamp() - {{worker_timeout}}
              FROM deadletters_source_workers k WHERE k.id = p.worker_id)
$$;

-- Returns the sorted pools in which a worker should have a row, and whether it should poll. Takes no locks.
CREATE FUNCTION deadletters_choose_pools(p_worker deadletters_source_workers, OUT pools bigint[], OUT is_poller boolean)
LANGUAGE plpgsql STABLE{{by_key}} AS $$
DECLARE
    c_for_queue CONSTANT integer := 2;
    c_for_source CONSTANT integer := 4;
    c_for_unshared_queues CONSTANT integer := 25;
    v_brokers text := ARRAY(SELECT unnest(p_worker.brokers) ORDER BY 1);
    v_pool bigint;
BEGIN
    -- The queues of worker_direct and of broadcasts, which Celery makes for each worker, have no pools.
    SELECT coalesce(array_agg(pool), '{}'), coalesce(bool_or(r.is_shared), false) INTO pools, is_poller
      FROM unnest(p_worker.destinations) AS queue,
           deadletters_pool_id(p_worker.source, queue, v_brokers, p_worker.build) AS pool,
           deadletters_rank_poller(pool, p_worker.id, c_for_queue) r
     WHERE queue NOT LIKE '%.dq2' AND queue NOT LIKE 'bcast.%' AND r.is_needed;

    -- A project can also give each worker a queue of its own, so the number that poll for such queues is limited. The
    -- others keep their rows, from which a second worker learns that the queue is shared.
    IF pools <> '{}' AND NOT is_poller THEN
        v_pool := deadletters_pool_id(p_worker.source, 'unshared');
        SELECT r.is_needed INTO is_poller FROM deadletters_rank_poller(v_pool, p_worker.id, c_for_unshared_queues) r;
        IF is_poller THEN
            pools := pools || v_pool;
        END IF;
    END IF;

    -- In a small source, heartbeats are too rare to replace a poller quickly. This pool has room for all its workers.
    v_pool := deadletters_pool_id(p_worker.source);
    IF (SELECT r.is_needed FROM deadletters_rank_poller(v_pool, p_worker.id, c_for_source) r) THEN
        pools := pools || v_pool;
        is_poller := true;
    END IF;
    pools := ARRAY(SELECT DISTINCT unnest(pools) ORDER BY 1);
END $$;

-- Returns true if a worker that has just claimed should poll, and stores that for the others.
--
-- Only claims call this, so a worker that stops claiming loses its place. Unless the choice has changed, it writes once
-- in p_interval. The place lasts p_grace longer.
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
    RETURN (SELECT c.is_poller OR NOT c.pools <@ ARRAY(SELECT p.pool FROM deadletters_pollers p WHERE p.worker_id = v_worker.id)
              FROM deadletters_choose_pools(v_worker) c)
        OR EXISTS (SELECT FROM deadletters_lock_claimable(p_source, p_worker, v_worker.destinations, v_worker.brokers, 1, 0,
                                                          p_lease, p_silence, p_patience, clock_timestamp() - p_overdue));
END $$;

-- Stores and returns a worker's heartbeat_delay. There is none unless p_may_wait, nor for a worker with a place in a pool:
-- it may be the only one that can take a recovery.
--
-- Locks: none but the worker's row, which the caller's heartbeat has locked.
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
