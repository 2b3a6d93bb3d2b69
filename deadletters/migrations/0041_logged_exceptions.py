from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0040_error_policies")]

    operations = [
        migrations.AddField("sourceworker", "fail_on_logged_exception", models.BooleanField(null=True)),
        migrations.AddField(
            "sourceworker",
            "ignore_logged_errors",
            ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField()))),
        ),
        migrations.AddField("taskcount", "without_exception", models.BigIntegerField(db_default=0)),
    ]
