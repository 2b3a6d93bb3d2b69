from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0033_item_waits"),
    ]

    operations = [
        migrations.AddField(
            model_name="recoverytoken",
            name="by_position",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="sourceworker",
            name="checks",
            field=ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField()))),
        ),
    ]
