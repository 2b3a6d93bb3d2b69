from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0013_count_by_source"),
    ]

    operations = [
        migrations.RemoveConstraint(
            model_name="generation",
            name="deadletters_generations_unique",
        ),
        migrations.RemoveConstraint(
            model_name="recoveryrun",
            name="deadletters_recovery_runs_one_replay",
        ),
        migrations.AddField(
            model_name="generation",
            name="source",
            field=models.TextField(db_default=""),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="replay_source",
            field=models.TextField(db_default=""),
        ),
        migrations.AddIndex(
            model_name="generation",
            index=models.Index(fields=["source", "-last_seen_at"], name="deadletters_generations_source"),
        ),
        migrations.AddConstraint(
            model_name="generation",
            constraint=models.UniqueConstraint(
                fields=("service", "build", "source"), name="deadletters_generations_unique"
            ),
        ),
        migrations.AddConstraint(
            model_name="recoveryrun",
            constraint=models.UniqueConstraint(
                condition=models.Q(("kind", "replay")),
                fields=("group_id", "generation", "replay_source"),
                name="deadletters_recovery_runs_one_replay",
            ),
        ),
    ]
