from django.db import migrations, models

UNTIL_UNMUTED = "9000-01-01T00:00Z"


def keep_mutes(apps, schema_editor):
    """Make a mute whose letter count has not been reached last until someone ends it."""
    if schema_editor.connection.vendor == "postgresql":
        groups = apps.get_model("deadletters", "FailureGroup").objects.using(schema_editor.connection.alias)
        groups.filter(muted_until_count__gt=models.F("letters")).update(muted_until=UNTIL_UNMUTED)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0023_source_reasons")]

    operations = [
        migrations.RunPython(keep_mutes, migrations.RunPython.noop),
        migrations.RemoveField("failuregroup", "muted_until_count"),
        migrations.RenameField("generation", "replay_started_at", "retries_started_at"),
        migrations.RenameField("generation", "replay_ended_at", "retries_ended_at"),
        migrations.RemoveConstraint("recoveryrun", "deadletters_recovery_runs_one_replay"),
        migrations.RenameField("recoveryrun", "replay_source", "generation_source"),
        migrations.AddConstraint(
            "recoveryrun",
            models.UniqueConstraint(
                name="deadletters_recovery_runs_one_build_retry",
                fields=["group_id", "generation", "generation_source"],
                condition=models.Q(kind="replay"),
            ),
        ),
    ]
