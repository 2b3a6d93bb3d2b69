"""Drop the mutes of single letters, and mutes until a build."""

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
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                models.F("error_fingerprint"),
                models.F("error_fingerprint_version"),
                models.Func(
                    output_field=models.TextField(),
                    template="(left(message_type, 200) || ' ' || source_table || ' ' || recovery_status::text"
                    " || operator_disposition::text || (next_recovery_at IS NULL)::text || (warnings IS NULL)::text"
                    " || coalesce(left(hold_reason, 20), '')"
                    " || CASE cause WHEN 'no_handler' THEN recovery_attempts::text ELSE '' END) COLLATE \"C\"",
                ),
                models.F("dead_lettered_at"),
                condition=models.Q(("message_type__gte", ""), ("recovery_status__in", [0, 1, 2])),
                name="wh_dead_letters_waits",
            ),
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
