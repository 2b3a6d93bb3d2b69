"""Store when a handler's own backoff began, because a due time that is hours away does not tell."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("queues", "0008_pause_per_user")]

    operations = [
        migrations.AddField("inboxmessage", "backoff_since", models.DateTimeField(null=True)),
        migrations.AddField("outboxmessage", "backoff_since", models.DateTimeField(null=True)),
        migrations.AddField("perspectiveevent", "backoff_since", models.DateTimeField(null=True)),
    ]
