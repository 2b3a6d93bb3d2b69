from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField("recoverytoken", "due_at", models.DateTimeField(null=True)),
        migrations.AddField("recoverytoken", "retry_error", models.TextField(null=True)),
        migrations.AddField("recoveryitem", "is_retrying", models.BooleanField(db_default=False)),
    ]
