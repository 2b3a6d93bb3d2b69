from django.db import migrations, models

from queues.indexes import BuildIndex, DropIndex


class Migration(migrations.Migration):
    atomic = False

    dependencies = [
        ("deadletters", "0005_schedules"),
        ("queues", "0005_identity"),
    ]

    operations = [
        DropIndex(
            model_name="deadletter",
            name="wh_dead_letters_refingerprint",
        ),
        BuildIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(
                    models.Q(("error_fingerprint_version", 1), ("fingerprint_checked_at", None)),
                    models.Q(
                        models.Q(("error_text", None), ("error_text__regex", "^\\s*$"), _connector="OR"),
                        ("error_fingerprint_version", 2),
                    ),
                    ("error_fingerprint_version__in", (3, 4)),
                    _connector="OR",
                ),
                fields=["error_fingerprint_version", "error_fingerprint"],
                name="wh_dead_letters_refingerprint",
            ),
        ),
    ]
