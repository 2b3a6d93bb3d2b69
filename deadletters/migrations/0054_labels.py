"""Give the choices their labels from the glossary. No stored value changes."""

from django.db import migrations, models

DISPOSITIONS = [(0, "None"), (1, "Recover"), (2, "Hold"), (3, "Give up")]
STATUSES = [(0, "Open"), (1, "Recovering"), (2, "Held"), (3, "Recovered"), (4, "Given up"), (5, "Unconfirmed")]


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0053_incidents"),
    ]

    operations = [
        migrations.AlterField(
            "deadletter", "operator_disposition", models.IntegerField(choices=DISPOSITIONS, db_default=0)
        ),
        migrations.AlterField("deadletter", "recovery_status", models.IntegerField(choices=STATUSES, db_default=0)),
        migrations.AlterField(
            "failuregroup", "operator_disposition", models.IntegerField(choices=DISPOSITIONS, db_default=0)
        ),
        migrations.AlterField(
            "failuregroup",
            "state",
            models.TextField(
                choices=[
                    ("new", "New"),
                    ("ongoing", "None"),
                    ("regressed", "Regression"),
                    ("held", "Held"),
                    ("fixed", "Resolved in a build"),
                    ("resolved", "Resolved"),
                ],
                db_default="new",
            ),
        ),
        migrations.AlterField("groupcount", "operator_disposition", models.SmallIntegerField(choices=DISPOSITIONS)),
        migrations.AlterField("groupcount", "recovery_status", models.SmallIntegerField(choices=STATUSES)),
        migrations.AlterField("groupdelta", "operator_disposition", models.SmallIntegerField(choices=DISPOSITIONS)),
        migrations.AlterField("groupdelta", "recovery_status", models.SmallIntegerField(choices=STATUSES)),
        migrations.AlterField(
            "occurrence",
            "outcome",
            models.TextField(
                choices=[
                    ("recovered", "Recovered"),
                    ("redelivered", "Unconfirmed"),
                    ("failed_again", "Failed again"),
                    ("failed_differently", "Failed differently"),
                    ("timed_out", "Timed out"),
                    ("skipped", "Skipped"),
                    ("refused", "Not completed"),
                    ("withdrawn", "Cancelled"),
                ],
                null=True,
            ),
        ),
        migrations.AlterField(
            "recoveryitem",
            "state",
            models.TextField(
                choices=[
                    ("waiting", "Waiting"),
                    ("sent", "Recovering"),
                    ("recovered", "Recovered"),
                    ("redelivered", "Unconfirmed"),
                    ("failed_again", "Failed again"),
                    ("failed_differently", "Failed differently"),
                    ("skipped", "Skipped"),
                    ("timed_out", "Timed out"),
                ],
                db_default="waiting",
            ),
        ),
        migrations.AlterField(
            "recoveryrun",
            "kind",
            models.TextField(
                choices=[("manual", "Manual"), ("schedule", "Automatic"), ("build_retry", "After a new build")]
            ),
        ),
        migrations.AlterField("sourcecount", "operator_disposition", models.SmallIntegerField(choices=DISPOSITIONS)),
        migrations.AlterField("sourcecount", "recovery_status", models.SmallIntegerField(choices=STATUSES)),
        migrations.AlterField("subjectcount", "recovery_status", models.SmallIntegerField(choices=STATUSES)),
        migrations.AlterField("subjectdelta", "recovery_status", models.SmallIntegerField(choices=STATUSES)),
    ]
