"""Add the time at which the steps of a recovery run began to fail."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0002_functions")]

    operations = [
        migrations.AddField(model_name="recoveryrun", name="failing_since", field=models.DateTimeField(null=True)),
    ]
