from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField(model_name="taskdelivery", name="is_restored", field=models.BooleanField(db_default=False)),
    ]
