"""Keep each step of a run from reading every recovery of the last hour."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0061_finished_groups")]

    operations = [
        migrations.AddIndex(
            model_name="occurrence",
            index=models.Index(
                condition=models.Q(("outcome__in", ["timed_out", "refused", "withdrawn"])),
                fields=["recovery_ended_at"],
                name="deadletters_occurrences_unsure",
            ),
        ),
    ]
