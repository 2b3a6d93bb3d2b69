from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0009_celery_queues")]

    operations = [
        migrations.AddField(
            model_name="deadletter", name="diagnostics", field=models.JSONField(editable=False, null=True)
        ),
    ]
