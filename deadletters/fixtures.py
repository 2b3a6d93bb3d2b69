"""Support for `loaddata`: a fixture must not undo what has happened since its dump, or leave wrong counts."""

from datetime import datetime
from typing import Any
from weakref import WeakSet

from django.apps import apps
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.models import Model
from django.db.models.signals import pre_save

from deadletters import models
from deadletters.triage.groups.recount import correct_counts
from queues.models import CounterDelta, CounterTotal, InboxMessage, OutboxMessage, PerspectiveEvent
from queues.setup import fixtures

_HISTORY: dict[type[Model], list[str]] = {
    models.OperatorAction: [field.attname for field in models.OperatorAction._meta.fields],
    models.AuditText: ["before", "after", "reason"],
    models.DeadLetter: ["recovery_status", "occurrence_count"],
    models.RecoveryItem: ["state"],
}
"""The fields that a fixture cannot change in an existing row."""

_NAMES = {
    "contenttypes.ContentType": ["app_label", "model"],
    "auth.Permission": ["content_type_id", "codename"],
    "auth.Group": ["name"],
    "django_celery_beat.PeriodicTask": ["name"],
}
"""The unique fields of other apps' models, to which `migrate` and `flush` add rows for us."""

_COUNTED = (
    *(models.DeadLetter, models.GroupCount, models.GroupDelta, models.SourceCount),
    *(models.DeadLetterSubject, models.SubjectCount, models.SubjectDelta),
    *(InboxMessage, OutboxMessage, PerspectiveEvent, CounterTotal, CounterDelta),
)
_uncounted_connections: WeakSet[Any] = WeakSet()


def connect_receivers() -> None:
    """Prepare the dashboard's tables for `loaddata`."""
    for model in _HISTORY:
        pre_save.connect(_keep_history, sender=model)
    for model in _COUNTED:
        pre_save.connect(_recount_on_commit, sender=model)
    for model in apps.get_models():
        if model._meta.label in _NAMES:
            pre_save.connect(_explain_other_id, sender=model)
    fixtures.replace_defaults(models.RecoveryPolicy)
    fixtures.suspend_triggers("deadletters.counted", models.DeadLetter, models.DeadLetterSubject)


def _keep_history(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
    if not raw:
        return
    stored = sender._base_manager.using(using).filter(pk=instance.pk).values(*_HISTORY[sender]).first() or {}
    for name, value in stored.items():
        loaded = getattr(instance, name)
        is_omitted = hasattr(loaded, "resolve_expression")  # It is the database's default.
        if not is_omitted and _to_json_precision(loaded) != _to_json_precision(value):
            raise CommandError(
                f"The database has another version of {sender._meta.label} {instance.pk}, and a fixture cannot rewrite "
                "its history. Nothing was loaded. To replace all data, run `manage.py flush` first. To keep the "
                "letters and the audit log, give loaddata the options `--exclude deadletters --exclude queues`."
            )
        setattr(instance, name, value)


def _to_json_precision(value: object) -> object:
    return value.replace(microsecond=value.microsecond // 1000 * 1000) if isinstance(value, datetime) else value


def _explain_other_id(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
    """Replace a unique violation with advice. Renumbering the stored row could give users other permissions."""
    if not raw:
        return
    key = {name: getattr(instance, name) for name in _NAMES[sender._meta.label]}
    if sender._base_manager.using(using).filter(**key).exclude(pk=instance.pk).exists():
        label = sender._meta.label
        if label in ("contenttypes.ContentType", "auth.Permission"):
            remedy = "Dump the data with `--natural-foreign --exclude contenttypes --exclude auth.permission`."
        else:
            remedy = "Delete that row, and load the fixture again."
        raise CommandError(f"{label} {key} exists with another ID. Nothing was loaded. {remedy}")


def _recount_on_commit(*, raw: bool, using: str, **_: Any) -> None:
    """Recount once after the fixtures. Their counts are wrong if they are partial, or the database has other rows."""
    if raw and using == DEFAULT_DB_ALIAS and connections[using].in_atomic_block:
        _uncounted_connections.add(connections[using])
        transaction.on_commit(_recount)


def _recount() -> None:
    if (connection := connections[DEFAULT_DB_ALIAS]) in _uncounted_connections:
        _uncounted_connections.remove(connection)
        correct_counts()
