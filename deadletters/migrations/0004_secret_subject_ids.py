from django.contrib.postgres.indexes import HashIndex
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0003_default_permissions")]

    operations = [
        migrations.AddField(model_name="deadlettersubject", name="secret_id", field=models.TextField(null=True)),
        migrations.AddIndex(
            model_name="deadlettersubject",
            index=HashIndex(
                fields=["secret_id"], name="deadletters_subjects_secret", condition=models.Q(secret_id__isnull=False)
            ),
        ),
        # This view reads the new column, which could otherwise not be dropped.
        migrations.RunSQL(migrations.RunSQL.noop, "DROP VIEW IF EXISTS deadletters_legally_held"),
    ]
