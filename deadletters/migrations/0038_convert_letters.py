from typing import Any

from django.db import migrations

from deadletters import legacy_holds, legacy_warnings


def convert_letters(_apps, schema_editor):
    if schema_editor.connection.vendor == "postgresql":
        legacy_warnings.convert_letters(schema_editor.connection)
        legacy_holds.convert_all_letters(schema_editor.connection)


def restore_warnings(_apps, schema_editor):
    """Put the warnings where earlier versions read them. Their policies would otherwise send these letters."""
    if schema_editor.connection.vendor == "postgresql":
        schema_editor.execute(
            """
            UPDATE wh_dead_letters
               SET warnings = NULL, origin = origin || jsonb_build_object(
                   'warnings', coalesce(origin -> 'warnings', '[]') || jsonb_path_query_array(warnings, '$[*].text'))
             WHERE warnings IS NOT NULL AND origin IS NOT NULL
            """
        )


def add_hold_rules(apps: Any, schema_editor: Any) -> None:
    """Whoever is told that a run has stopped is now also told that letters are held."""
    if schema_editor.connection.vendor != "postgresql":
        return
    rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
    for scope in rules.filter(kind="run_stopped", is_enabled=True).values("channel", "source", "message_type"):
        rules.get_or_create(name="Letters held", kind="letters_held", **scope)


def delete_hold_rules(apps: Any, schema_editor: Any) -> None:
    """Earlier versions would fail to check these rules."""
    if schema_editor.connection.vendor == "postgresql":
        rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
        rules.filter(kind="letters_held").delete()


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.RunPython(convert_letters, restore_warnings),
        migrations.RunPython(add_hold_rules, delete_hold_rules),
    ]
