"""Let the overview find the groups with unfinished letters without reading the others."""

from typing import Any

from django.db import migrations, models

OPEN, RECOVERING, HELD = 0, 1, 2

MARK_FINISHED_GROUPS = f"""
UPDATE deadletters_failure_groups g SET is_finished = true
 WHERE NOT EXISTS (
       SELECT FROM deadletters_group_fingerprints f JOIN deadletters_group_counts c USING (fingerprint, version)
        WHERE f.group_id = g.group_id AND c.n > 0 AND c.recovery_status IN ({OPEN}, {RECOVERING}, {HELD}))
"""  # noqa: S608 - built from constants


def forwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(MARK_FINISHED_GROUPS)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0060_silence_warnings")]

    operations = [
        migrations.AddField(
            model_name="failuregroup", name="is_finished", field=models.BooleanField(db_default=False, editable=False)
        ),
        migrations.AddIndex(
            model_name="failuregroup",
            index=models.Index(
                condition=models.Q(("is_finished", False)),
                fields=["-last_seen_at"],
                name="deadletters_groups_unfinished",
            ),
        ),
        migrations.RunPython(forwards, migrations.RunPython.noop),
    ]
