from django.db import migrations, models
from django.db.models.functions import Now


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0032_identical_calls")]

    operations = [
        migrations.AddField("recoveryitem", "created_at", models.DateTimeField(db_default=Now())),
        migrations.AddField("recoveryitem", "return_count", models.IntegerField(db_default=0)),
    ]
