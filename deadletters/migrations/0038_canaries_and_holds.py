from typing import Any

from django.db import migrations, models


def add_hold_rules(apps: Any, schema_editor: Any) -> None:
    """Whoever is told that a run has stopped is now also told that letters are held."""
    if schema_editor.connection.vendor != "postgresql":
        return
    rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
    for scope in rules.filter(kind="run_stopped", is_enabled=True).values("channel", "source", "message_type"):
        rules.get_or_create(name="Letters held", kind="letters_held", **scope)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0037_lifecycle")]

    operations = [
        migrations.AddField(model_name="recoveryrun", name="pause_reason", field=models.TextField(db_default="")),
        migrations.AddField(model_name="recoverytoken", name="other_letter_id", field=models.UUIDField(null=True)),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                name="wh_dead_letters_system_holds",
                fields=["error_fingerprint", "error_fingerprint_version", "hold_reason"],
                condition=models.Q(hold_reason__isnull=False),
            ),
        ),
        migrations.AlterField(
            model_name="alertrule",
            name="kind",
            field=models.CharField(
                choices=[
                    ("new_group", "New group"),
                    ("regression", "Regression"),
                    ("spike", "Spike"),
                    ("old_letter", "Letter open for too long"),
                    ("letters_held", "Letters held"),
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                ],
                max_length=20,
                verbose_name="condition",
            ),
        ),
        migrations.RunPython(add_hold_rules, migrations.RunPython.noop),
    ]
