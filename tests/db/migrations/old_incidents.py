"""The tables of incidents as version 0.5.0 has them, within a test's transaction."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module

from django.apps.registry import Apps
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.models import Model, QuerySet

from deadletters.models import DeadLetter, FailureGroup
from queues.db import execute
from queues.setup import definitions

NAME = "0077_emergencies"
module = import_module(f"deadletters.migrations.{NAME}")


@cache
def load_old_state() -> ProjectState:
    return MigrationLoader(connection).project_state(("deadletters", NAME), at_end=False)


@contextmanager
def old_incident_tables() -> Iterator[Apps]:
    """Delete all incidents, and yield the old models. The rows that the block creates are then upgraded."""
    migration, state = module.Migration(NAME, "deadletters"), load_old_state()
    old_apps = state.apps
    execute("SET CONSTRAINTS ALL IMMEDIATE")
    execute(module.DROP_TRIGGERS)
    with connection.schema_editor() as editor:
        migration.unapply(state.clone(), editor)
    execute("DELETE FROM deadletters_alerts")
    yield old_apps
    with connection.schema_editor() as editor:
        migration.apply(state.clone(), editor)
    definitions.install(connection, definitions.get_app_labels())
    execute("SET CONSTRAINTS ALL DEFERRED")


def create_old_incidents(apps: Apps, letters: QuerySet[DeadLetter], **fields: object) -> dict[str, Model]:
    """Give each rule an announced incident with these letters of one group, and return the incidents by channel."""
    first = letters.earliest("dead_lettered_at")
    group = FailureGroup.objects.get(fingerprints__fingerprint=first.error_fingerprint)
    times = dict.fromkeys(["started_at", "last_failed_at", "due_at"], first.dead_lettered_at)
    incidents = {}
    for rule in apps.get_model("deadletters", "AlertRule").objects.filter(kind="incident"):
        incident = rule.incidents.create(**{"group_id": group.pk, "is_announced": True, **times, **fields})
        for letter in letters:
            rule.incident_letters.create(incident=incident, dead_letter_id=letter.pk, failed_at=letter.dead_lettered_at)
        incidents[rule.channel] = incident
    return incidents
