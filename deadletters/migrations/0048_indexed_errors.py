from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0047_worker_hashes")]

    operations = [
        migrations.AddField(
            model_name="lettersearchentry", name="has_secrets", field=models.BooleanField(db_default=True)
        ),
        migrations.AddField(model_name="lettersearchentry", name="errors", field=models.JSONField(null=True)),
        migrations.AddField(
            model_name="lettersearchentry", name="has_unnamed_arguments", field=models.BooleanField(null=True)
        ),
    ]
