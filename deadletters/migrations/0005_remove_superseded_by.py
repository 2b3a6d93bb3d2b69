"""Remove the column `superseded_by`, and rebuild the indexes whose condition used it."""

import django.db.models.functions.text
from django.core.management import CommandError
from django.db import migrations, models

SUPERSEDED_LETTERS = """\
{count} dead letter(s) have `superseded_by` set. The column is being removed, and they would reappear and might be
recovered a second time. Run one of these statements, then run `migrate` again.

To keep them as held letters, under new message ids:

    UPDATE wh_dead_letters
       SET superseded_by = NULL, source_id = gen_random_uuid(),
           recovery_status = 2, operator_disposition = 2, next_recovery_at = NULL
     WHERE superseded_by IS NOT NULL;

To delete them:

    SELECT * FROM deadletters_purge(ARRAY(SELECT dead_letter_id FROM wh_dead_letters WHERE superseded_by IS NOT NULL));
"""


def refuse_superseded_letters(apps, schema_editor):
    """Only plain SQL could set the column, so its author must decide what becomes of those letters."""
    if schema_editor.connection.vendor != "postgresql":
        return
    letters = apps.get_model("deadletters", "DeadLetter").objects.using(schema_editor.connection.alias)
    if count := letters.exclude(superseded_by=None).count():
        raise CommandError(SUPERSEDED_LETTERS.format(count=count))


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0004_delete_last_visit"),
    ]

    operations = [
        migrations.RunPython(refuse_superseded_letters, migrations.RunPython.noop),
        migrations.RemoveConstraint(model_name="deadletter", name="wh_dead_letters_one_current"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_newest"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_by_status"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_by_reason"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_open_by_reason"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_failed_again"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_by_type"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_by_owner"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_again_newest"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_by_group"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_again_in_group"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_no_handler"),
        migrations.RemoveIndex(model_name="deadletter", name="wh_dead_letters_due"),
        migrations.RemoveField(model_name="deadletter", name="superseded_by"),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                fields=["-dead_lettered_at", "-dead_letter_id"],
                condition=models.Q(("dead_lettered_at__isnull", False)),
                name="wh_dead_letters_newest",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                fields=["recovery_status", "-dead_lettered_at", "-dead_letter_id"],
                condition=models.Q(("recovery_status__isnull", False)),
                name="wh_dead_letters_by_status",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                condition=models.Q(("failure_reason__isnull", False)),
                name="wh_dead_letters_by_reason",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("recovery_status", 0)),
                fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                name="wh_dead_letters_open_by_reason",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("occurrence_count__gt", 1), ("recovery_status", 0)),
                fields=["source_table", "-dead_lettered_at", "-dead_letter_id"],
                name="wh_dead_letters_failed_again",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                django.db.models.functions.text.Left("message_type", 200),
                models.OrderBy(models.F("dead_lettered_at"), descending=True),
                models.OrderBy(models.F("dead_letter_id"), descending=True),
                condition=models.Q(("message_type__isnull", False)),
                name="wh_dead_letters_by_type",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                django.db.models.functions.text.Left("owner", 200),
                models.OrderBy(models.F("dead_lettered_at"), descending=True),
                models.OrderBy(models.F("dead_letter_id"), descending=True),
                condition=models.Q(("owner__isnull", False)),
                name="wh_dead_letters_by_owner",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("occurrence_count__gt", 1)),
                fields=["-dead_lettered_at", "-dead_letter_id"],
                name="wh_dead_letters_again_newest",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                fields=["error_fingerprint", "error_fingerprint_version", "-dead_lettered_at", "-dead_letter_id"],
                include=("recovery_status",),
                condition=models.Q(("error_fingerprint__isnull", False)),
                name="wh_dead_letters_by_group",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("occurrence_count__gt", 1), ("recovery_status", 0)),
                fields=["error_fingerprint", "error_fingerprint_version", "-dead_lettered_at", "-dead_letter_id"],
                name="wh_dead_letters_again_in_group",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                django.db.models.functions.text.Left("message_type", 200),
                condition=models.Q(("cause", "no_handler"), ("recovery_status", 0)),
                name="wh_dead_letters_no_handler",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("next_recovery_at__isnull", False), ("recovery_status", 0)),
                fields=["next_recovery_at", "dead_letter_id"],
                name="wh_dead_letters_due",
            ),
        ),
        migrations.AddConstraint(
            model_name="deadletter",
            constraint=models.UniqueConstraint(
                fields=("source_id", "source_table"), name="wh_dead_letters_one_per_message"
            ),
        ),
    ]
