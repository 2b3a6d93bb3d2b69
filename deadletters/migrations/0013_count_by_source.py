import django.db.models.functions.datetime
from django.db import migrations, models

from queues.sql import RunPostgreSQL

TREND_KEYS = {
    "grouphour": ("deadletters_group_hours", "fingerprint", "version", "hour", "generation"),
    "hourlytotal": ("deadletters_hourly_totals", "hour", "generation"),
    "minutetotal": ("deadletters_minute_totals", "minute", "generation"),
}

# The stored failures that have been rolled up.
FIND_FAILURES = """
CREATE TEMPORARY TABLE old_failures AS
SELECT fingerprint, version, source_table, date_trunc('hour', at, 'UTC') AS hour,
       CASE WHEN at > now() - interval '3 hours' THEN date_trunc('minute', at, 'UTC') END AS minute,
       left(generation, 200) AS generation, sum(n) AS n,
       min(at) FILTER (WHERE n > 0) AS first, max(at) FILTER (WHERE n > 0) AS last
  FROM (SELECT error_fingerprint, error_fingerprint_version, source_table, dead_lettered_at, generation, 1
          FROM wh_dead_letters
        UNION ALL
        SELECT o.error_fingerprint, o.error_fingerprint_version, l.source_table, o.dead_lettered_at, o.generation, 1
          FROM wh_dead_letters l JOIN deadletters_occurrences o USING (dead_letter_id)
         WHERE l.occurrence_count > 1 AND o.number < l.occurrence_count
        UNION ALL
        SELECT fingerprint, version, source_table, minute, generation, -occurrence_count
          FROM deadletters_group_deltas WHERE occurrence_count > 0
       ) f (fingerprint, version, source_table, at, generation, n)
 WHERE fingerprint IS NOT NULL AND version IS NOT NULL
 GROUP BY 1, 2, 3, 4, 5, 6
"""

FILL_FINGERPRINT_SOURCES = """
INSERT INTO deadletters_fingerprint_sources (source_table, fingerprint, version, first_seen_at, last_seen_at,
                                             created_at, regressed_at)
SELECT s.*, s.first, CASE WHEN g.state = 'regressed' AND s.last >= g.state_at THEN g.state_at END
  FROM (SELECT source_table, fingerprint, version, min(first) AS first, max(last) AS last
          FROM old_failures WHERE first IS NOT NULL GROUP BY 1, 2, 3) s
  LEFT JOIN deadletters_group_fingerprints f USING (fingerprint, version)
  LEFT JOIN deadletters_failure_groups g USING (group_id)
"""

# Move the failures whose source is known out of the rows without a source, so that no total changes.
SPLIT_TREND = """
ALTER TABLE {table} DROP CONSTRAINT {table}_pkey;
WITH known AS (
    SELECT {key}, source_table, sum(n) AS n FROM old_failures GROUP BY {key}, source_table HAVING sum(n) > 0
), old AS (
    DELETE FROM {table} RETURNING *
)
INSERT INTO {table} ({key}, source_table, occurrence_count)
SELECT {key}, source_table, sum(n)
  FROM (SELECT {key}, '' AS source_table, occurrence_count AS n FROM old
        UNION ALL
        SELECT {key}, v.source_table, v.n FROM known JOIN old USING ({key})
         CROSS JOIN LATERAL (VALUES (known.source_table, known.n), ('', -known.n)) v (source_table, n)) counts
 GROUP BY {key}, source_table HAVING sum(n) <> 0;
ALTER TABLE {table} ADD PRIMARY KEY ({key}, source_table);
"""

JOIN_TREND = """
ALTER TABLE {table} DROP CONSTRAINT {table}_pkey;
WITH old AS (DELETE FROM {table} RETURNING *)
INSERT INTO {table} ({key}, occurrence_count) SELECT {key}, sum(occurrence_count) FROM old GROUP BY {key};
ALTER TABLE {table} ADD PRIMARY KEY ({key});
"""


def composite_key(*names):
    return models.CompositePrimaryKey(*names, blank=True, editable=False, primary_key=True, serialize=False)


def split_trend(model_name, table, *key):
    """Django cannot change a composite primary key by itself."""
    names = {"table": table, "key": ", ".join(key)}
    return RunPostgreSQL(
        SPLIT_TREND.format(**names),
        JOIN_TREND.format(**names),
        state_operations=[migrations.AlterField(model_name, "pk", composite_key(*key, "source_table"))],
    )


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0012_source_limits"),
    ]

    operations = [
        migrations.AddField(
            model_name="alertrule",
            name="source",
            field=models.CharField(blank=True, default="", max_length=200),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("dead_lettered_at__isnull", False)),
                fields=["source_table", "-dead_lettered_at", "-dead_letter_id", "recovery_status", "error_fingerprint"],
                name="wh_dead_letters_by_source",
            ),
        ),
        migrations.CreateModel(
            name="FingerprintSource",
            fields=[
                ("pk", composite_key("source_table", "fingerprint", "version")),
                ("source_table", models.TextField()),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                ("first_seen_at", models.DateTimeField()),
                ("last_seen_at", models.DateTimeField()),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("regressed_at", models.DateTimeField(null=True)),
            ],
            options={
                "db_table": "deadletters_fingerprint_sources",
                "required_db_vendor": "postgresql",
            },
        ),
        *(migrations.AddField(name, "source_table", models.TextField(db_default="")) for name in TREND_KEYS),
        RunPostgreSQL([FIND_FAILURES, FILL_FINGERPRINT_SOURCES], RunPostgreSQL.noop),
        *(split_trend(name, *key) for name, key in TREND_KEYS.items()),
        RunPostgreSQL("DROP TABLE old_failures", RunPostgreSQL.noop),
    ]
