"""Replace episodes with incidents, and four conditions of alert rules with one."""

from collections import defaultdict
from typing import Any
from uuid import uuid4

from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models
from django.db.models.functions import Now

SCOPES = {"episode": "all", "needs_person": "needs_person", "new_group": "new", "regression": "new"}
DEFAULT_NAMES = ("Episode", "New group", "Regression")


def convert_rules(apps: Any, schema_editor: Any) -> None:
    """Keep one rule for each scope of a channel, source and type. A rule about all incidents covers the others.

    The rules count as added now, so that no error is announced as new and no earlier regression is announced again.
    """
    if schema_editor.connection.vendor != "postgresql":
        return
    database = schema_editor.connection.alias
    rules = apps.get_model("deadletters", "AlertRule").objects.using(database)
    apps.get_model("deadletters", "Alert").objects.using(database).filter(rule__kind__in=SCOPES).delete()
    overlapping: dict[tuple[Any, ...], dict[str, Any]] = defaultdict(dict)
    for rule in rules.filter(kind__in=SCOPES).order_by("pk"):
        overlapping[rule.channel, rule.source, rule.message_type, rule.is_enabled].setdefault(SCOPES[rule.kind], rule)
    for by_scope in overlapping.values():
        for scope, rule in by_scope.items():
            if scope == "all" or "all" not in by_scope:
                name = "Incident" if rule.name in DEFAULT_NAMES else rule.name
                rules.filter(pk=rule.pk).update(kind="incident", scope=scope, name=name, created_at=Now())
    rules.filter(kind__in=SCOPES).delete()
    schema_editor.connection.check_constraints()  # PostgreSQL alters no table that has pending checks.


def restore_rules(apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    rules = apps.get_model("deadletters", "AlertRule").objects.using(schema_editor.connection.alias)
    for kind, scope in SCOPES.items():
        rules.filter(kind="incident", scope=scope).update(kind=kind)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0052_one_schedule")]

    operations = [
        migrations.AddField(
            "alertrule",
            "scope",
            models.CharField(
                choices=[
                    ("all", "All incidents"),
                    ("new", "Only new errors and regressions"),
                    ("needs_person", "Only those that need a person"),
                ],
                db_default="all",
                default="all",
                help_text="Which incidents to notify about.",
                max_length=20,
                verbose_name="incidents",
            ),
        ),
        migrations.AlterField(
            "alertrule",
            "kind",
            models.CharField(
                choices=[
                    ("incident", "Incident"),
                    ("spike", "Spike"),
                    ("old_letter", "Letter open for too long"),
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                ],
                default="incident",
                max_length=20,
                verbose_name="condition",
            ),
        ),
        migrations.AlterField(
            "alertrule",
            "message_type",
            models.CharField(
                blank=True,
                help_text="Only letters whose task starts with this text. Leave empty for all letters.",
                max_length=200,
                verbose_name="task",
            ),
        ),
        migrations.CreateModel(
            name="Incident",
            fields=[
                ("id", models.UUIDField(default=uuid4, primary_key=True, serialize=False)),
                ("group_id", models.UUIDField()),
                ("started_at", models.DateTimeField()),
                ("last_failed_at", models.DateTimeField(null=True)),
                ("is_new_error", models.BooleanField(default=False)),
                ("regressed_at", models.DateTimeField(null=True)),
                ("is_announced", models.BooleanField(default=False)),
                ("has_ended", models.BooleanField(default=False)),
                ("named_tasks", ArrayField(models.TextField(), default=list)),
                ("due_at", models.DateTimeField(null=True)),
                (
                    "rule",
                    models.ForeignKey(
                        db_index=False, on_delete=models.CASCADE, related_name="incidents", to="deadletters.alertrule"
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_incidents",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="IncidentLetter",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("dead_letter_id", models.UUIDField()),
                ("failed_at", models.DateTimeField(null=True)),
                (
                    "incident",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        null=True,
                        on_delete=models.DO_NOTHING,
                        related_name="+",
                        to="deadletters.incident",
                    ),
                ),
                (
                    "rule",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=models.DO_NOTHING,
                        related_name="incident_letters",
                        to="deadletters.alertrule",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_incident_letters",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AddIndex(
            "incident",
            models.Index(fields=["rule", "group_id", "started_at"], name="deadletters_incidents_group"),
        ),
        migrations.AddIndex(
            "incidentletter",
            models.Index(fields=["rule", "incident", "id"], name="deadletters_incident_members"),
        ),
        migrations.AddIndex(
            "incidentletter",
            models.Index(fields=["dead_letter_id"], name="deadletters_incident_letter"),
        ),
        migrations.RunPython(convert_rules, restore_rules),
        migrations.RemoveField("alert", "announced_at"),
        migrations.RemoveField("alert", "due_at"),
        migrations.RemoveField("alert", "failed_at"),
        migrations.RemoveField("alert", "group_changed_at"),
        migrations.RemoveField("alert", "letters"),
        migrations.RemoveField("alert", "needed_person_at"),
        migrations.RemoveField("alert", "read_until"),
        migrations.RemoveField("alert", "started_at"),
        migrations.RemoveField("failuregroup", "changed_at"),
    ]
