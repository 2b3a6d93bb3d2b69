from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0006_fingerprint_version_5")]

    operations = [
        migrations.AddField(model_name="note", name="stored_subject_type", field=models.TextField(null=True)),
        migrations.AddField(model_name="note", name="stored_subject_id", field=models.TextField(null=True)),
    ]
