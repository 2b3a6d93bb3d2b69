from django.db import migrations, models

from queues.setup.migrating import depend_on_queues


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters_alerts", "0003_schedule_missed"),
        *depend_on_queues("0005_identity"),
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
                    ("schedule_missed", "Schedule missed"),
                    ("no_worker", "Celery queue without a worker"),
                    ("summary", "Daily summary"),
                ],
                default="incident",
                max_length=20,
                verbose_name="condition",
            ),
        ),
    ]
