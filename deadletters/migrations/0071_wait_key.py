"""Index unfinished letters by all the stored facts on which their decision depends."""

from django.db import migrations, models

FACTS = (
    "source_table",
    "message_type",
    "cause",
    "failure_reason",
    "source_reason",
    "error_class",
    "error_code",
    "recovery_status",
    "operator_disposition",
    "hold_reason",
    "recovery_attempts",
    "next_recovery_at IS NULL",
    "destination IS NULL",
    "origin -> 'route'",
    "origin -> 'linked_tasks'",
    "jsonb_path_query_array(warnings, '$[*].code')",
)
JOINED_FACTS = " || ' ' || ".join(f"coalesce(({fact})::text, '')" for fact in FACTS)
WAIT_KEY_SQL = f"(left(message_type, 200) || ' ' || md5({JOINED_FACTS})) COLLATE \"C\""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0070_logged_errors_by_name")]

    operations = [
        migrations.AddIndex(
            "deadletter",
            models.Index(
                models.F("error_fingerprint"),
                models.F("error_fingerprint_version"),
                models.Func(template=WAIT_KEY_SQL, output_field=models.TextField()),
                models.F("dead_lettered_at"),
                name="wh_dead_letters_waits",
                condition=models.Q(message_type__gte="", recovery_status__in=[0, 1, 2]),
            ),
        ),
    ]
