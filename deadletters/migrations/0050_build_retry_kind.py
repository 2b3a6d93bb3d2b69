"""Rename the run kind `replay`, which is also the command that reproduces a failure, to `build_retry`."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

RENAME_KIND = """
UPDATE deadletters_recovery_runs
   SET kind = '{new}',
       scope = CASE WHEN scope ? '{old}' THEN jsonb_build_object('{new}', scope -> '{old}') ELSE scope END
 WHERE kind = '{old}'
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0049_convert_old_data")]

    operations = [
        migrations.RemoveConstraint("recoveryrun", "deadletters_recovery_runs_state_and_kind_valid"),
        migrations.RemoveConstraint("recoveryrun", "deadletters_recovery_runs_one_build_retry"),
        migrations.RemoveIndex("recoveryrun", "deadletters_runs_generation"),
        RunPostgreSQL(
            [RENAME_KIND.format(old="replay", new="build_retry")],
            [RENAME_KIND.format(old="build_retry", new="replay")],
        ),
        migrations.AlterField(
            "recoveryrun",
            "kind",
            models.TextField(choices=[("manual", "Manual"), ("schedule", "Scheduled"), ("build_retry", "Build retry")]),
        ),
        migrations.AddIndex(
            "recoveryrun",
            models.Index(
                name="deadletters_runs_generation", fields=["generation"], condition=models.Q(kind="build_retry")
            ),
        ),
        migrations.AddConstraint(
            "recoveryrun",
            models.CheckConstraint(
                name="deadletters_recovery_runs_state_and_kind_valid",
                condition=models.Q(
                    kind__in=["manual", "schedule", "build_retry"],
                    state__in=["preparing", "ready", "running", "paused", "stopped", "finished"],
                ),
            ),
        ),
        migrations.AddConstraint(
            "recoveryrun",
            models.UniqueConstraint(
                name="deadletters_recovery_runs_one_build_retry",
                fields=["group_id", "generation", "generation_source"],
                condition=models.Q(kind="build_retry"),
            ),
        ),
    ]
