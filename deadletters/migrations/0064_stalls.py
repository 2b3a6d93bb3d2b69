"""Report stalls, call a person for an outage that lasts, and announce an incident that has grown."""

from typing import Any

import django.contrib.postgres.fields
import django.core.validators
import django.db.models.deletion
import django.db.models.functions.datetime
from django.db import migrations, models

COUNT_ANNOUNCED_LETTERS = """
UPDATE deadletters_incidents i
   SET announced_letters = (SELECT count(*) FROM deadletters_incident_letters l
                             WHERE l.rule_id = i.rule_id AND l.incident_id = i.id)
 WHERE i.is_announced AND NOT i.has_ended
"""
# The letters of earlier incidents may need a person under the new default policies. They get an hour from now, in which
# the retry after this deploy can recover them. A new failure starts a new incident, so none is delayed by this.
POSTPONE_EARLIER_INCIDENTS = """
UPDATE deadletters_incidents SET due_at = now() + interval '1 hour'
 WHERE due_at IS NOT NULL AND named_tasks = '{}' AND (last_failed_at > now() - interval '1 hour') IS NOT TRUE
"""
# Messages have waited while the workers were stopped, and no success has been counted, so the five minutes start now.
START_STALLS = """
INSERT INTO deadletters_stalls (rule_id, source, lane, started_at, first_seen_at, is_partial, is_announced, has_ended)
SELECT r.id, q.source, q.lane, now(), now(), false, false, false
  FROM deadletters_alert_rules r,
       ((SELECT DISTINCT 'wh_inbox', message_type FROM wh_inbox LIMIT 1000)
        UNION ALL (SELECT DISTINCT 'wh_outbox', coalesce(destination, '') FROM wh_outbox LIMIT 1000)
        UNION ALL (SELECT DISTINCT 'wh_perspective_events', perspective_name FROM wh_perspective_events LIMIT 1000)
       ) AS q(source, lane)
 WHERE r.kind = 'incident' AND r.source IN ('', q.source) AND starts_with(q.lane, r.message_type)
"""


def forwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(COUNT_ANNOUNCED_LETTERS)
        schema_editor.execute(POSTPONE_EARLIER_INCIDENTS)
        schema_editor.execute(START_STALLS)
        schema_editor.execute("SET CONSTRAINTS ALL IMMEDIATE")  # The table's index and foreign key are created last.


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0063_retry_after_deploy"),
    ]

    operations = [
        migrations.AddField(
            model_name="alertrule",
            name="outage_minutes",
            field=models.PositiveIntegerField(
                db_default=60,
                default=60,
                help_text="The minutes that an incident or an outage gets to clear by itself. Retries go on.",
                validators=[
                    django.core.validators.MinValueValidator(1),
                    django.core.validators.MaxValueValidator(525600),
                ],
                verbose_name="call a person after (minutes)",
            ),
        ),
        migrations.AddField(
            model_name="incident",
            name="announced_letters",
            field=models.BigIntegerField(default=0),
        ),
        migrations.AddField(
            model_name="incident",
            name="overdue_tasks",
            field=django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
        ),
        migrations.AddField(
            model_name="incident",
            name="paged_queue",
            field=models.TextField(default=""),
        ),
        migrations.AddField(
            model_name="incidentletter",
            name="first_failed_at",
            field=models.DateTimeField(db_default=django.db.models.functions.datetime.Now()),
        ),
        migrations.AddField(
            model_name="taskcount",
            name="failed_attempts",
            field=models.BigIntegerField(db_default=0),
        ),
        migrations.AddField(
            model_name="taskcount",
            name="last_success_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.CreateModel(
            name="Stall",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.TextField()),
                ("lane", models.TextField()),
                ("started_at", models.DateTimeField()),
                ("is_partial", models.BooleanField(default=False)),
                ("first_seen_at", models.DateTimeField()),
                ("is_announced", models.BooleanField(default=False)),
                ("called_at", models.DateTimeField(null=True)),
                ("has_ended", models.BooleanField(default=False)),
                (
                    "rule",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="stalls",
                        to="deadletters.alertrule",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_stalls",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["rule", "source"], name="deadletters_stalls_queue")],
            },
        ),
        migrations.RunPython(forwards, migrations.RunPython.noop),
    ]
