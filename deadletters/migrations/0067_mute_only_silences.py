"""Drop the mutes of single letters, and mutes until a build. Migration 0071 builds the index again."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0066_resolve_sends_nothing"),
    ]

    operations = [
        migrations.RemoveConstraint(
            model_name="deadletter",
            name="wh_dead_letters_timestamps_in_range",
        ),
        migrations.RemoveIndex(
            model_name="deadletter",
            name="wh_dead_letters_waits",
        ),
        migrations.RemoveField(
            model_name="deadletter",
            name="muted_until",
        ),
        migrations.RemoveField(
            model_name="deadletter",
            name="muted_until_generation",
        ),
        migrations.RemoveField(
            model_name="failuregroup",
            name="muted_at",
        ),
        migrations.RemoveField(
            model_name="failuregroup",
            name="muted_until_generation",
        ),
        migrations.AddConstraint(
            model_name="deadletter",
            constraint=models.CheckConstraint(
                condition=models.Q(
                    ("dead_lettered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                    ("decided_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                    ("first_dead_lettered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                    ("last_recovery_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                    ("next_recovery_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                    ("recovered_at__range", ("1900-01-01T00:00:00Z", "9998-12-31T23:59:59.999999Z")),
                ),
                name="wh_dead_letters_timestamps_in_range",
            ),
        ),
    ]
