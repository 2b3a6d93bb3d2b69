"""Count letters also by whether automation has scheduled them.

The triggers of earlier versions do not know the new column, so this follows the migrations that change letters.
"""

from typing import Any

from django.db import migrations, models

from queues.sql import RunPostgreSQL

KEY = ("fingerprint", "version", "source_table", "recovery_status", "operator_disposition", "is_scheduled")
COLUMNS = ", ".join(KEY)
OLD_COLUMNS = ", ".join(KEY[:-1])

REPLACE_PRIMARY_KEY = f"""
ALTER TABLE deadletters_group_counts DROP CONSTRAINT deadletters_group_counts_pkey, ADD PRIMARY KEY ({COLUMNS})
"""
# The difference between the letters and their counts, which readers include at once.
CORRECT_COUNTS = f"""
INSERT INTO deadletters_group_deltas ({COLUMNS}, n)
SELECT {COLUMNS}, sum(n)
  FROM (SELECT {COLUMNS}, -n AS n FROM deadletters_group_counts
        UNION ALL
        SELECT {COLUMNS}, -n FROM deadletters_group_deltas
        UNION ALL
        SELECT error_fingerprint, error_fingerprint_version, source_table, recovery_status, operator_disposition,
               next_recovery_at IS NOT NULL, 1
          FROM wh_dead_letters) c
 GROUP BY {COLUMNS} HAVING sum(n) <> 0
"""  # noqa: S608 - built from constants
UNDO = f"""
DROP VIEW IF EXISTS deadletters_group_totals, deadletters_group_counters;
WITH scheduled AS (DELETE FROM deadletters_group_counts WHERE is_scheduled RETURNING *)
INSERT INTO deadletters_group_counts AS c ({COLUMNS}, n) SELECT {OLD_COLUMNS}, false, n FROM scheduled
    ON CONFLICT ({COLUMNS}) DO UPDATE SET n = c.n + excluded.n;
ALTER TABLE deadletters_group_counts DROP CONSTRAINT deadletters_group_counts_pkey, ADD PRIMARY KEY ({OLD_COLUMNS})
"""  # noqa: S608 - built from constants


def forwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(REPLACE_PRIMARY_KEY)
        schema_editor.execute(CORRECT_COUNTS)


def backwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(UNDO)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0072_called_groups")]

    operations = [
        migrations.RemoveIndex("failuregroup", "deadletters_groups_unfinished"),
        migrations.AddField("groupcount", "is_scheduled", models.BooleanField(db_default=False)),
        # A reversal keeps this column, because this version's triggers stay until another version installs its own.
        RunPostgreSQL(
            "ALTER TABLE deadletters_group_deltas ADD IF NOT EXISTS is_scheduled boolean DEFAULT false NOT NULL",
            migrations.RunSQL.noop,
            state_operations=[migrations.AddField("groupdelta", "is_scheduled", models.BooleanField(db_default=False))],
        ),
        # Django cannot alter a composite primary key.
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.AlterField(
                    "groupcount",
                    "pk",
                    models.CompositePrimaryKey(*KEY, blank=True, editable=False, primary_key=True, serialize=False),
                )
            ],
        ),
        migrations.RunPython(forwards, backwards),
    ]
