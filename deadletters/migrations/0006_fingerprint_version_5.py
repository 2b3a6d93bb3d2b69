from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0005_schedules"),
    ]

    operations = [
        migrations.RemoveIndex(
            model_name="deadletter",
            name="wh_dead_letters_refingerprint",
        ),
        migrations.AddIndex(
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
