from django.db import migrations, models
from django.db.models import F, Q
from django.db.models.fields.json import KT


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0057_operator_notes")]

    operations = [
        migrations.AddIndex(
            "deadletter",
            models.Index(
                KT("origin__likeness"),
                F("last_recovery_at"),
                name="wh_dead_letters_sent_likeness",
                condition=Q(last_recovery_at__isnull=False, origin__has_key="likeness"),
            ),
        ),
    ]
