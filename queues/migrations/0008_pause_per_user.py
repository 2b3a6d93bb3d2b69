"""Let several users pause the same target, so that each can end their own pause and leave the others."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("queues", "0001_squashed_0007")]

    operations = [
        migrations.RemoveConstraint("sourcepause", "queues_pauses_unique"),
        migrations.AddConstraint(
            "sourcepause",
            models.UniqueConstraint(name="queues_pauses_unique", fields=["source", "kind", "value", "paused_by"]),
        ),
    ]
