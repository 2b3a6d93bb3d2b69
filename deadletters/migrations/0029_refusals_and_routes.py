from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0028_group_inheritance"),
    ]

    operations = [
        migrations.AddField(
            model_name="sourceworker",
            name="routes",
            field=models.JSONField(db_default=models.Value({}, models.JSONField())),
        ),
        migrations.AlterField(
            model_name="occurrence",
            name="outcome",
            field=models.TextField(
                choices=[
                    ("recovered", "Recovered"),
                    ("redelivered", "Redelivered (unconfirmed)"),
                    ("failed_again", "Failed again"),
                    ("failed_differently", "Failed differently"),
                    ("timed_out", "Timed out"),
                    ("skipped", "Skipped"),
                    ("refused", "Not completed"),
                ],
                null=True,
            ),
        ),
    ]
