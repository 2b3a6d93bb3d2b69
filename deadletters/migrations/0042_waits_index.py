from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0041_logged_exceptions"),
    ]

    operations = [
        migrations.AddField(
            model_name="alertrule",
            name="channel_worked_at",
            field=models.DateTimeField(editable=False, null=True),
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
                    " || (muted_until IS NULL AND muted_until_generation IS NULL)::text"
                    " || coalesce(left(hold_reason, 20), '')"
                    " || CASE cause WHEN 'no_handler' THEN recovery_attempts::text ELSE '' END) COLLATE \"C\"",
                ),
                models.F("dead_lettered_at"),
                condition=models.Q(("message_type__gte", ""), ("recovery_status__in", [0, 1, 2])),
                name="wh_dead_letters_waits",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("given_up_at__isnull", False), ("recovery_status", 4)),
                fields=["-given_up_at"],
                include=("source_table", "dead_lettered_at"),
                name="wh_dead_letters_given_up",
            ),
        ),
    ]
