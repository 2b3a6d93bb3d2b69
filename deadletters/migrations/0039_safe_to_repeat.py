from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0038_convert_letters"),
    ]

    operations = [
        migrations.AddField(
            model_name="deadletter",
            name="repeat_count",
            field=models.IntegerField(db_default=0, editable=False),
        ),
        migrations.AddField(
            model_name="recoverypolicy",
            name="is_safe_to_repeat",
            field=models.BooleanField(db_default=False, default=False),
        ),
        migrations.AddConstraint(
            model_name="recoverypolicy",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    ("is_safe_to_repeat", False),
                    models.Q(
                        ("is_automatic", True),
                        models.Q(("source", ""), _negated=True),
                        models.Q(("message_type", ""), _negated=True),
                        models.Q(("message_type__contains", "*"), _negated=True),
                    ),
                    _connector="OR",
                ),
                name="deadletters_recovery_policies_declares_one_task",
            ),
        ),
    ]
