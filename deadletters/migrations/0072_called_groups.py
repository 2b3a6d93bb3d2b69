"""Store the groups for which an alert has called a person. The next check of the alerts fills them in."""

from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0071_wait_key")]

    operations = [
        migrations.AddField("incident", "called_groups", ArrayField(models.UUIDField(), default=list, db_default=[])),
        migrations.AddField("stall", "called_groups", ArrayField(models.UUIDField(), default=list, db_default=[])),
    ]
