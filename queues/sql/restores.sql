-- Detect that the database has been restored from a dump, whose queued messages may have run since.
--
-- The one row of queues_identity records three facts about itself. A copy keeps the recorded values, but not the facts:
--
--                                 The table's OID   The row's xmin   The cluster's system identifier
--     Failover, template copy     same              same             same
--     pg_upgrade                  same              same             new
--     pg_repack                   same              later            same
--     Restore, same cluster       new               any              same
--     Restore, new cluster        any               new              new
--     Restore, cloned cluster     any               new              same
--
-- Fresh clusters assign the same OIDs and transaction IDs, so a second restore can repeat the OID of the first. The row
-- then has the xmin of a restore, which is earlier than the xmin that was recorded after that first restore.

-- Pauses the queues and recovery if the database has been restored since the last call, and then returns true.
--
-- p_paused_by: the author of the pauses. A target that this author has already paused keeps its pause.
-- Locks: the row of queues_identity, but only if one of its facts has changed.
CREATE FUNCTION queues_pause_if_restored(p_paused_by text DEFAULT {{restore_author}}) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    v_cluster bigint := (pg_control_system()).system_identifier;
    v_is_restored boolean;
BEGIN
    IF EXISTS (SELECT FROM queues_identity WHERE (table_oid, row_xmin, cluster) = (tableoid::bigint, xmin::text::bigint, v_cluster)) THEN
        RETURN false;
    END IF;
    SELECT table_oid <> tableoid::bigint
           OR row_xmin <> xmin::text::bigint AND cluster <> v_cluster
           -- Transaction IDs can be compared as numbers only until they first wrap around.
           OR row_xmin > xmin::text::bigint AND pg_current_xact_id()::text::bigint < 2 ^ 32
      INTO v_is_restored FROM queues_identity FOR UPDATE;
    -- Both ON CONFLICT clauses fail until a restore that is under way has loaded their tables, and created the indexes.
    IF v_is_restored THEN
        -- The rows share their paused_at, so one button resumes them all.
        INSERT INTO queues_pauses AS p (source, kind, paused_by, reason)
        SELECT source, kind, p_paused_by, 'The database was restored from a backup. Run `dead_letters after-restore` '
                                          'before you resume, because only that command holds the letters.'
          FROM (VALUES ('wh_inbox', 'source'), ('wh_outbox', 'source'), ('wh_perspective_events', 'source'),
                       ('recovery', 'recovery')) targets (source, kind)
            ON CONFLICT (source, kind, value, paused_by)
            DO UPDATE SET paused_at = excluded.paused_at, reason = excluded.reason, until = NULL WHERE p.until IS NOT NULL;
    END IF;
    -- The first write gives the row the xmin of the current transaction or savepoint, and the second keeps and records it.
    INSERT INTO queues_identity (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET id = 1;
    UPDATE queues_identity SET table_oid = tableoid::bigint, row_xmin = xmin::text::bigint, cluster = v_cluster;
    RETURN v_is_restored IS TRUE;
END $$;
