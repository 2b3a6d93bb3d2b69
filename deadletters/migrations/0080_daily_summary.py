"""Add the alert condition for the daily summary."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0079_note_search"),
    ]

    operations = [
        migrations.AlterField(
            model_name="alertrule",
            name="kind",
            field=models.CharField(
                choices=[
                    ("incident", "Incident"),
                    ("spike", "Spike"),
                    ("old_letter", "Letter open for too long"),
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                    ("summary", "Daily summary"),
                ],
                default="incident",
                max_length=20,
                verbose_name="condition",
            ),
        ),
    ]
