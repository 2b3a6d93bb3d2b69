import django.contrib.postgres.fields
from django.db import migrations, models

from queues.sql import RunPostgreSQL

FILL_RUN_SOURCES = """
UPDATE deadletters_recovery_runs r
   SET sources = (SELECT array_agg(DISTINCT l.source_table)
                    FROM deadletters_recovery_items i JOIN wh_dead_letters l USING (dead_letter_id)
                   WHERE i.run_id = r.run_id)
 WHERE r.state IN ('ready', 'running', 'paused')
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0011_remote_sources"),
    ]

    operations = [
        migrations.CreateModel(
            name="SourceLimit",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("auth_group_id", models.BigIntegerField(unique=True, verbose_name="auth group")),
                (
                    "sources",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(), blank=True, default=list, size=None
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_source_limits",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="fixed_sources",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.TextField(), editable=False, null=True, size=None
            ),
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="held_sources",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.TextField(), editable=False, null=True, size=None
            ),
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="muted_sources",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.TextField(), editable=False, null=True, size=None
            ),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="sources",
            field=django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), null=True, size=None),
        ),
        RunPostgreSQL(FILL_RUN_SOURCES, RunPostgreSQL.noop),
    ]
