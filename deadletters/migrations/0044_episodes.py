from typing import Any

from django.db import migrations, models
from django.db.models.functions import Now


def add_episode_rules(apps: Any, schema_editor: Any) -> None:
    """Let the default rules announce episodes. Other rules for held letters announce only what needs a person.

    A rule reads nothing from before its `created_at`, so no history is announced.
    """
    if schema_editor.connection.vendor != "postgresql":
        return
    rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
    held = rules.filter(kind="letters_held")
    defaults = rules.filter(channel="default", kind__in=["new_group", "regression"], is_enabled=True)
    for scope in defaults.values("channel", "source", "message_type").distinct():
        values = {"name": "Episode", "kind": "episode", "is_enabled": True, "created_at": Now()}
        if not rules.filter(pk__in=held.filter(**scope).values("pk")[:1]).update(**values):
            rules.create(**values, **scope)
    held.filter(name="Letters held").update(name="Needs a person")
    held.update(kind="needs_person", created_at=Now())
    _delete_alerts(apps, schema_editor, "letters_held:")


def restore_hold_rules(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
    rules.filter(kind__in=["episode", "needs_person"]).update(kind="letters_held", name="Letters held")
    _delete_alerts(apps, schema_editor, "episode:")


def _delete_alerts(apps: Any, schema_editor: Any, prefix: str) -> None:
    alerts = apps.get_model("deadletters", "Alert").objects.using(schema_editor.connection.alias)
    alerts.filter(key__startswith=prefix).delete()


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0043_revised_fingerprints")]

    operations = [
        migrations.AddField("failuregroup", "changed_at", models.DateTimeField(editable=False, null=True)),
        migrations.AddField("alert", "read_until", models.DateTimeField(null=True)),
        migrations.AddField("alert", "group_changed_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "due_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "announced_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "started_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "failed_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "needed_person_at", models.DateTimeField(null=True)),
        migrations.AddField("alert", "letters", models.IntegerField(null=True)),
        migrations.AlterField(
            model_name="alertrule",
            name="kind",
            field=models.CharField(
                choices=[
                    ("episode", "Episode"),
                    ("needs_person", "Needs a person"),
                    ("new_group", "New group"),
                    ("regression", "Regression"),
                    ("spike", "Spike"),
                    ("old_letter", "Letter open for too long"),
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                ],
                max_length=20,
                verbose_name="condition",
            ),
        ),
        migrations.RunPython(add_episode_rules, restore_hold_rules),
    ]
