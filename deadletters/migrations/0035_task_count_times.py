from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0034_signature_checks")]

    operations = [
        migrations.AddField("taskcount", "started_at", models.DateTimeField(null=True)),
        migrations.AddField("taskcount", "failure_reported_at", models.DateTimeField(null=True)),
    ]
