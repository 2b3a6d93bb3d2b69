"""Store the message's type in the delivery log, because an entry outlives its message."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("queues", "0009_backoff_since")]

    operations = [migrations.AddField("deliverylogentry", "message_type", models.TextField(db_default=""))]
