from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("queues", "0003_superseded_outcome"),
    ]

    operations = [
        migrations.AddField(
            model_name="seenmessage",
            name="message_type",
            field=models.TextField(null=True),
        ),
    ]
