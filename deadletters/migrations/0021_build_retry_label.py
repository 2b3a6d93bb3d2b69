"""Rename the kind of a run on a new build. The database does not change."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0020_stored_views"),
    ]

    operations = [
        migrations.AlterField(
            model_name="recoveryrun",
            name="kind",
            field=models.TextField(
                choices=[("manual", "Manual"), ("schedule", "Scheduled"), ("replay", "Build retry")]
            ),
        ),
    ]
