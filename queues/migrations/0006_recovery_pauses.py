"""Let the table of pauses also store the pauses of recovery."""

import django.db.models.manager
from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [
        ("queues", "0005_queued_rebuilds"),
    ]

    operations = [
        migrations.AlterModelManagers(
            name="sourcepause",
            managers=[
                ("with_recovery", django.db.models.manager.Manager()),
            ],
        ),
        migrations.RemoveConstraint(
            model_name="sourcepause",
            name="queues_pauses_value_fits_kind",
        ),
        migrations.RemoveConstraint(
            model_name="sourcepause",
            name="queues_pauses_source_has_kind",
        ),
        migrations.AddConstraint(
            model_name="sourcepause",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    models.Q(("kind", "source"), ("value", "")),
                    models.Q(models.Q(("kind", "source"), _negated=True), models.Q(("value", ""), _negated=True)),
                    ("kind", "recovery"),
                    _connector="OR",
                ),
                name="queues_pauses_value_fits_kind",
            ),
        ),
        migrations.AddConstraint(
            model_name="sourcepause",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    models.Q(("kind", "source"), ("source__in", ("wh_inbox", "wh_outbox", "wh_perspective_events"))),
                    models.Q(("kind", "type"), ("source__in", ("wh_inbox", "wh_perspective_events"))),
                    models.Q(("kind", "destination"), ("source", "wh_outbox")),
                    models.Q(("kind", "recovery"), ("source", "recovery")),
                    _connector="OR",
                ),
                name="queues_pauses_source_has_kind",
            ),
        ),
        RunPostgreSQL(RunPostgreSQL.noop, reverse_sql="DELETE FROM queues_pauses WHERE source = 'recovery'"),
    ]
