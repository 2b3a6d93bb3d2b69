from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0014_builds_by_source"),
    ]

    operations = [
        migrations.RemoveConstraint(
            model_name="recoverypolicy",
            name="deadletters_recovery_policies_unique",
        ),
        migrations.AddField(
            model_name="policyupdatejob",
            name="message_type",
            field=models.TextField(db_default="", default=""),
        ),
        migrations.AddField(
            model_name="policyupdatejob",
            name="source",
            field=models.TextField(db_default="", default=""),
        ),
        migrations.AddField(
            model_name="recoverypolicy",
            name="message_type",
            field=models.CharField(blank=True, db_default="", default="", max_length=500),
        ),
        migrations.AddField(
            model_name="recoverypolicy",
            name="source",
            field=models.CharField(blank=True, db_default="", default="", max_length=200),
        ),
        migrations.AlterField(
            model_name="recoverypolicy",
            name="cause",
            field=models.CharField(
                blank=True,
                choices=[
                    ("attempts_exhausted", "attempts exhausted"),
                    ("terminal", "terminal"),
                    ("delay_cap", "delay cap"),
                    ("worker_lost", "worker lost"),
                    ("no_handler", "no handler"),
                    ("unreadable", "unreadable"),
                    ("imported", "imported"),
                    ("operator", "operator"),
                ],
                max_length=20,
            ),
        ),
        migrations.AddConstraint(
            model_name="recoverypolicy",
            constraint=models.UniqueConstraint(
                fields=("cause", "failure_reason", "source", "message_type"),
                name="deadletters_recovery_policies_unique",
                nulls_distinct=False,
            ),
        ),
        migrations.AddConstraint(
            model_name="recoverypolicy",
            constraint=models.CheckConstraint(
                condition=models.Q(("is_automatic", False), models.Q(("cause", ""), _negated=True), _connector="OR"),
                name="deadletters_recovery_policies_automatic_has_cause",
            ),
        ),
    ]
