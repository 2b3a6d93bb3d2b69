from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0030_linked_tasks")]

    operations = [
        migrations.AddField("connectorstate", "rules_digest", models.TextField(db_default="")),
        migrations.AddField("recoveryrun", "destination", models.TextField(db_default="")),
    ]
