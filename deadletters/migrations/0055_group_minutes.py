"""Count each group's failures by minute, for the charts of the last 24 hours."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

# The failures whose minute is not known count at the start of their hour.
FILL_MINUTES = """
INSERT INTO deadletters_group_minutes (fingerprint, version, minute, generation, source_table, occurrence_count)
SELECT fingerprint, version, hour, generation, source_table, occurrence_count
  FROM deadletters_group_hours WHERE hour >= now() - interval '25 hours';

INSERT INTO deadletters_minute_totals AS m (minute, generation, source_table, occurrence_count)
SELECT hour, generation, source_table, sum(occurrence_count)
  FROM (SELECT hour, generation, source_table, occurrence_count FROM deadletters_hourly_totals
        UNION ALL
        SELECT date_trunc('hour', minute, 'UTC'), generation, source_table, -occurrence_count
          FROM deadletters_minute_totals) t
 WHERE hour >= now() - interval '25 hours'
 GROUP BY 1, 2, 3 HAVING sum(occurrence_count) > 0
ON CONFLICT (minute, generation, source_table)
DO UPDATE SET occurrence_count = m.occurrence_count + excluded.occurrence_count;
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0054_labels")]

    operations = [
        migrations.CreateModel(
            name="GroupMinute",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "fingerprint",
                        "version",
                        "minute",
                        "generation",
                        "source_table",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("fingerprint", models.CharField(max_length=16)),
                ("version", models.SmallIntegerField()),
                ("minute", models.DateTimeField()),
                ("generation", models.TextField()),
                ("source_table", models.TextField()),
                ("occurrence_count", models.IntegerField()),
            ],
            options={"db_table": "deadletters_group_minutes", "required_db_vendor": "postgresql"},
        ),
        RunPostgreSQL(FILL_MINUTES, migrations.RunSQL.noop),
    ]
