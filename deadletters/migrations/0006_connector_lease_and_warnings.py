"""Add the lease, the warnings and the backlog flag of connectors."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0005_remove_superseded_by"),
    ]

    operations = [
        migrations.AddField(
            model_name="connectorstate",
            name="has_backlog",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="connectorstate",
            name="lease_expires_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="connectorstate",
            name="lease_id",
            field=models.UUIDField(null=True),
        ),
        migrations.AddField(
            model_name="connectorstate",
            name="warnings",
            field=models.JSONField(db_default=models.Value({}, models.JSONField())),
        ),
    ]
