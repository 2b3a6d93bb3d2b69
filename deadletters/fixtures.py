"""Support for `loaddata`: a fixture must not undo what has happened since its dump, or leave wrong counts."""

from datetime import datetime
from functools import partial
from typing import Any
from weakref import WeakSet

from django.apps import apps
from django.contrib.auth.models import Group
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.models import Model, Q
from django.db.models.signals import pre_save

from deadletters import models
from deadletters.base.permissions import GROUPS
from deadletters.bootstrap import create_auth_groups
from deadletters.triage.groups.recount import correct_counts
from queues.models import CounterDelta, CounterTotal, InboxMessage, OutboxMessage, PerspectiveEvent
from queues.setup import fixtures

_HISTORY_FIELDS: dict[type[Model], list[str]] = {
    models.OperatorAction: [field.attname for field in models.OperatorAction._meta.fields],
    models.AuditText: ["before", "after", "reason"],
    models.DeadLetter: ["recovery_status", "occurrence_count"],
    models.RecoveryItem: ["state"],
}
"""The fields that a fixture cannot change in an existing row."""

_UNIQUE_FIELDS = {
    "contenttypes.ContentType": ["app_label", "model"],
    "auth.Permission": ["content_type_id", "codename"],
    "django_celery_beat.PeriodicTask": ["name"],
}
"""The unique fields of other apps' models, to which `migrate` and `flush` add rows for us."""

_RECOUNTED_MODELS = (
    *(models.DeadLetter, models.GroupCount, models.GroupDelta, models.SourceCount),
    *(models.DeadLetterSubject, models.SubjectCount, models.SubjectDelta),
    *(InboxMessage, OutboxMessage, PerspectiveEvent, CounterTotal, CounterDelta),
)
_connections_to_recount: WeakSet[Any] = WeakSet()


def connect_receivers() -> None:
    """Prepare the dashboard's tables for `loaddata`."""
    for model in _HISTORY_FIELDS:
        pre_save.connect(_keep_history, sender=model)
    for model in _RECOUNTED_MODELS:
        pre_save.connect(_recount_on_commit, sender=model)
    for model in apps.get_models():
        if model._meta.label in _UNIQUE_FIELDS:
            pre_save.connect(_refuse_renumbered_row, sender=model)
    pre_save.connect(_make_way_for_group, sender=Group)
    fixtures.replace_defaults(models.RecoveryPolicy)
    fixtures.suspend_triggers("deadletters.counted", models.DeadLetter, models.DeadLetterSubject)


def _keep_history(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
    if not raw:
        return
    stored_rows = sender._base_manager.using(using).filter(pk=instance.pk)
    stored_values = stored_rows.values(*_HISTORY_FIELDS[sender]).first() or {}
    for name, stored_value in stored_values.items():
        fixture_value = getattr(instance, name)
        is_omitted = hasattr(fixture_value, "resolve_expression")  # It is the database's default.
        if not is_omitted and _to_json_precision(fixture_value) != _to_json_precision(stored_value):
            raise CommandError(
                f"The database has another version of {sender._meta.label} {instance.pk}, and a fixture cannot rewrite "
                "its history. Nothing was loaded. To keep the letters and the audit log, give loaddata the options "
                "`--exclude deadletters --exclude queues`. To delete all of the project's data and replace it, run "
                "`manage.py flush` first."
            )
        setattr(instance, name, stored_value)


def _to_json_precision(value: object) -> object:
    return value.replace(microsecond=value.microsecond // 1000 * 1000) if isinstance(value, datetime) else value


def _refuse_renumbered_row(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
    """Replace a unique violation with advice. Renumbering the stored row could give users other permissions."""
    if not raw:
        return
    key = {name: getattr(instance, name) for name in _UNIQUE_FIELDS[sender._meta.label]}
    if sender._base_manager.using(using).filter(**key).exclude(pk=instance.pk).exists():
        label = sender._meta.label
        if label in ("contenttypes.ContentType", "auth.Permission"):
            remedy = "Dump the data with `--natural-foreign --exclude contenttypes --exclude auth.permission`."
        else:
            remedy = "Delete that row, and load the fixture again."
        raise CommandError(f"{label} {key} exists with another ID. Nothing was loaded. {remedy}")


def _make_way_for_group(*, instance: Group, raw: bool, using: str, **_: Any) -> None:
    """Delete a default auth group that has only the ID or only the name of a fixture's group, and create it afterwards.

    Otherwise a project's group would take over the permissions and members of the default group with its ID.
    """
    if not raw:
        return
    has_same_id_or_name_but_not_both = Q(pk=instance.pk) ^ Q(name=instance.name)
    for group in Group.objects.using(using).filter(has_same_id_or_name_but_not_both, name__in=GROUPS):
        has_members = hasattr(group, "user_set") and group.user_set.exists()
        if has_members or models.SourceLimit.objects.filter(auth_group_id=group.pk).exists():
            raise CommandError(
                f"The fixture's group {instance.name!r} (ID {instance.pk}) conflicts with {group.name!r} (ID "
                f"{group.pk}), which is in use. Nothing was loaded. Remove the IDs of the groups from the fixture, or "
                "dump it with `--natural-primary --natural-foreign`."
            )
        group.delete()
        transaction.on_commit(partial(create_auth_groups, apps.get_app_config("deadletters"), using), using)


def _recount_on_commit(*, raw: bool, using: str, **_: Any) -> None:
    """Recount once after the fixtures. Their counts are wrong if they are partial, or the database has other rows."""
    if raw and using == DEFAULT_DB_ALIAS and connections[using].in_atomic_block:
        _connections_to_recount.add(connections[using])
        transaction.on_commit(_recount)


def _recount() -> None:
    connection = connections[DEFAULT_DB_ALIAS]
    if connection in _connections_to_recount:
        _connections_to_recount.remove(connection)
        correct_counts()
