"""Stop the runs at the pace "When the error clears", and remove that option from the stored plans."""

from typing import Any

from django.db import migrations

# A run that has a stop reason sends nothing. The dispatcher skips its items and ends it, provided that it is running.
# A run that was to start later has no gate yet.
STOP_WAITING_RUNS = """
UPDATE deadletters_recovery_runs
   SET stop_reason = 'pace_removed', state = 'running', pause_reason = '', row_version = row_version + 1
 WHERE kind = 'manual' AND (has_gate OR plan -> 'wait_seconds' > '0') AND finished_at IS NULL AND stop_reason = ''
"""
REMOVE_GATES = """
UPDATE deadletters_recovery_runs SET has_gate = false, waiting_since = NULL, next_canary_at = NULL
 WHERE has_gate AND kind <> 'schedule'
"""
REMOVE_OPTION = "UPDATE deadletters_recovery_runs SET plan = plan - 'wait_seconds' WHERE plan ? 'wait_seconds'"


def forwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(STOP_WAITING_RUNS)
        schema_editor.execute(REMOVE_GATES)
        schema_editor.execute(REMOVE_OPTION)


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0067_mute_only_silences"),
    ]

    operations = [
        migrations.RemoveField(model_name="recoveryrun", name="wait_ends_at"),
        migrations.RunPython(forwards, migrations.RunPython.noop),
    ]
