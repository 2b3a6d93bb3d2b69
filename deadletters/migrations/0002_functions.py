"""Change the tables in ways that models cannot express.

This migration once installed the SQL functions too. `queues.definitions` does that now.
"""

from django.db import migrations

from queues.sql import RunPostgreSQL

STORAGE = """
-- The delta tables turn over constantly, so vacuum them after a fixed number of rows.
ALTER TABLE deadletters_group_deltas SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000);
ALTER TABLE deadletters_subject_deltas SET (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 20000);
-- Every count scans the delta tables, so they must shrink after a burst. By default VACUUM may skip a few dead rows,
-- and dead rows in the last page prevent truncation.
ALTER TABLE deadletters_group_deltas SET (vacuum_index_cleanup = on);
ALTER TABLE deadletters_subject_deltas SET (vacuum_index_cleanup = on);
ALTER TABLE deadletters_group_counts SET (fillfactor = 50);
ALTER TABLE deadletters_group_hours SET (fillfactor = 50);
ALTER TABLE deadletters_source_counts SET (fillfactor = 50);
ALTER TABLE deadletters_hourly_totals SET (fillfactor = 50);
"""

STATISTICS = """
-- The planner ignores the statistics of partial expression indexes, and would assume that all values are equally rare.
CREATE STATISTICS wh_dead_letters_type_prefix ON (left(message_type, 200)) FROM wh_dead_letters;
CREATE STATISTICS wh_dead_letters_owner_prefix ON (left(owner, 200)) FROM wh_dead_letters;
"""

TRIGRAM_INDEX = """
-- Search still works without pg_trgm, but reads every entry.
DO $$
BEGIN
    CREATE EXTENSION IF NOT EXISTS pg_trgm;
    CREATE INDEX IF NOT EXISTS deadletters_search_trigrams ON deadletters_search_entries
     USING gin (text gin_trgm_ops) WHERE text IS NOT NULL;
EXCEPTION WHEN insufficient_privilege OR feature_not_supported OR undefined_file OR undefined_object THEN
    RAISE WARNING 'pg_trgm is not available, so dead letter search will not use an index: %', SQLERRM;
END $$;
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0001_initial"), ("queues", "0002_functions")]

    operations = [
        RunPostgreSQL([STORAGE, TRIGRAM_INDEX], RunPostgreSQL.noop),
        RunPostgreSQL([STATISTICS], "DROP STATISTICS wh_dead_letters_type_prefix, wh_dead_letters_owner_prefix"),
    ]
