-- Upgrades a database of Deadletters 0.6.0 to the migrations that start again from 0001_initial. See
-- docs/how-to/upgrade.md.
--
-- Stop every process first. Run this file with psql, as the role that owns the tables and with the search_path of the
-- dashboard. Then run `migrate`, which replaces the SQL functions, views and triggers.
--
-- The file is one statement, and so one transaction. It updates no letter and no queued message, so none of their
-- triggers fire.

\set ON_ERROR_STOP on

DO $$
DECLARE
    v_schema regnamespace := (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('wh_inbox'));
    v_has_dashboard boolean;
    v_constraint record;
BEGIN
    -- Other queries on a table would queue up behind a statement that waits for its lock.
    SET LOCAL lock_timeout = '5s';
    SET LOCAL client_min_messages = warning;

    -- Check the version.

    IF v_schema IS NULL OR to_regclass('django_migrations') IS NULL THEN
        RAISE EXCEPTION 'Database "%" has no tables of Deadletters. Nothing was changed.', current_database()
              USING HINT = 'Check the name of the database, and the search_path.';
    END IF;
    LOCK TABLE django_migrations IN EXCLUSIVE MODE;

    IF NOT EXISTS (SELECT FROM django_migrations WHERE app = 'queues' AND name = '0002_functions')
       AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('delivery_log') AND attname = 'message_type')
    THEN
        RAISE EXCEPTION 'Database "%" needs no upgrade from 0.6.0. Nothing was changed.', current_database()
              USING HINT = 'Run `migrate`.';
    END IF;

    v_has_dashboard := EXISTS (SELECT FROM django_migrations WHERE app = 'deadletters');
    IF EXISTS (
        SELECT FROM (VALUES ('queues', '0009_backoff_since'),
                            ('deadletters', '0078_manual_mode_label'),
                            ('deadletters_accounts', '0002_factor_version')) latest(app, name)
         WHERE (latest.app = 'queues' OR latest.app IN (SELECT app FROM django_migrations))
           AND (latest.app, latest.name) NOT IN (SELECT app, name FROM django_migrations)
    ) THEN
        RAISE EXCEPTION 'Database "%" is older than 0.6.0, or is only partly migrated. Nothing was changed.',
                        current_database()
              USING HINT = 'Install 0.6.0 (commit dda14150), and follow its upgrade guide until `migrate` succeeds.';
    END IF;

    -- Change the tables. A database that was migrated by a commit after 0.6.0 has some of the additions already.

    ALTER TABLE delivery_log ADD COLUMN IF NOT EXISTS message_type text DEFAULT '' NOT NULL;

    IF v_has_dashboard THEN
        ALTER TABLE deadletters_notes
            ADD COLUMN IF NOT EXISTS rules_version text DEFAULT '' NOT NULL,
            ADD COLUMN IF NOT EXISTS search_text text;
        CREATE INDEX IF NOT EXISTS deadletters_notes_newest ON deadletters_notes (written_at);
        CREATE INDEX IF NOT EXISTS deadletters_notes_version ON deadletters_notes (rules_version);
        BEGIN
            CREATE INDEX IF NOT EXISTS deadletters_notes_trigrams ON deadletters_notes
             USING gin (search_text gin_trgm_ops);
        EXCEPTION WHEN undefined_object THEN
            NULL;  -- Without pg_trgm, the search reads every note.
        END;
        CREATE INDEX IF NOT EXISTS deadletters_groups_owner ON deadletters_failure_groups (left(owner, 200))
         WHERE owner IS NOT NULL;

        -- Only clients that are now too old have reported this option. Without the digest, such a worker must describe
        -- itself again in its next heartbeat, which the dashboard then refuses.
        UPDATE deadletters_source_workers SET description_digest = '' WHERE fail_on_logged_exception IS NOT NULL;
        ALTER TABLE deadletters_source_workers DROP COLUMN fail_on_logged_exception;

        -- These objects kept their names when their table or column was renamed.
        ALTER TABLE deadletters_incident_messages
            RENAME CONSTRAINT deadletters_incident_letters_pkey TO deadletters_incident_messages_pkey;
        ALTER SEQUENCE deadletters_incident_letters_id_seq RENAME TO deadletters_incident_messages_id_seq;
        ALTER TABLE deadletters_recovery_policies
            RENAME CONSTRAINT deadletters_recovery_policies_cooldown_seconds_check
                           TO deadletters_recovery_policies_first_delay_seconds_check;
    END IF;

    -- Since PostgreSQL 18, NOT NULL constraints have names, which a rename also leaves behind. A default name is
    -- TABLE_COLUMN_not_null, where the longer part is shortened until the two parts fit in 53 characters.
    FOR v_constraint IN
        SELECT t.oid::regclass AS table_name, c.conname AS old_name, new_name
          FROM pg_constraint c
          JOIN pg_class t ON t.oid = c.conrelid
          JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum = c.conkey[1],
               left(t.relname, greatest(53 - length(a.attname), 27)) AS table_part,
               format('%s_%s_not_null', table_part, left(a.attname, 53 - length(table_part))) AS new_name
         WHERE c.contype = 'n' AND c.conname ~ '_not_null$' AND c.conname <> new_name
           AND t.relnamespace = v_schema AND t.relname ~ '^(deadletters|queues|wh)_'
    LOOP
        EXECUTE format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I',
                       v_constraint.table_name, v_constraint.old_name, v_constraint.new_name);
    END LOOP;

    -- Convert the rows.

    -- Every reason for a rebuild has the same effect.
    UPDATE queues_perspectives SET rebuild_reason = 'build_changed' WHERE rebuild_reason = 'unfinished';

    -- Permissions and the admin's history refer to a content type by its ID, so they follow their model to its app.
    IF to_regclass('django_content_type') IS NOT NULL THEN
        UPDATE django_content_type SET app_label = 'deadletters_alerts'
         WHERE app_label = 'deadletters' AND model IN ('alert', 'alertrule', 'incident', 'incidentmessage');
        UPDATE django_content_type SET app_label = 'deadletters_api'
         WHERE app_label = 'deadletters' AND model IN ('idempotencykey', 'tokenname');
    END IF;

    -- Record the migrations. Each app has recorded a 0001_initial already. The tables of the optional apps exist
    -- whether or not the apps are installed, and Django ignores the record of an app that is not.

    DELETE FROM django_migrations
     WHERE app IN ('queues', 'deadletters', 'deadletters_accounts') AND name <> '0001_initial';
    IF v_has_dashboard THEN
        INSERT INTO django_migrations (app, name, applied)
        VALUES ('deadletters_alerts', '0001_initial', now()), ('deadletters_api', '0001_initial', now());
    END IF;
END $$;
