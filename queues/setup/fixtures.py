"""Support for `loaddata`. A dump contains the counters and queued events, so triggers must not create them again."""

from typing import Any

from django.db import connections
from django.db.models import Model, UniqueConstraint
from django.db.models.signals import post_save, pre_save

from queues.models import (
    DeadLetterSubscription,
    InboxMessage,
    OutboxMessage,
    PerspectiveEvent,
    PerspectiveSubscription,
    StoredEvent,
    WorkRow,
)


def connect_receivers() -> None:
    """Prepare the queue tables for `loaddata`."""
    for model in (InboxMessage, OutboxMessage, PerspectiveEvent, StoredEvent):
        post_save.connect(_advance_position, sender=model)
    post_save.connect(_keep_stream_order, sender=StoredEvent)
    suspend_triggers("queues.loading", InboxMessage, OutboxMessage, PerspectiveEvent, StoredEvent)
    replace_defaults(PerspectiveSubscription, DeadLetterSubscription)


def replace_defaults(*models: type[Model]) -> None:
    """Let a fixture's row replace its equivalent, which `migrate` or `flush` has created with another ID."""

    def delete_equivalent(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
        if raw:
            constraints = sender._meta.constraints
            (unique,) = (constraint for constraint in constraints if isinstance(constraint, UniqueConstraint))
            key = {name: getattr(instance, name) for name in unique.fields}
            sender._base_manager.using(using).filter(**key).exclude(pk=instance.pk).delete()

    for model in models:
        pre_save.connect(delete_equivalent, sender=model, weak=False)


def suspend_triggers(parameter: str, *models: type[Model]) -> None:
    """Set a PostgreSQL parameter to 'on' while a fixture row is saved. The tables' triggers check that parameter."""

    def toggle(*, signal: object, raw: bool, using: str, **_: Any) -> None:
        if raw:
            value = "on" if signal is pre_save else "off"
            with connections[using].cursor() as cursor:
                cursor.execute("SELECT set_config(%s, %s, true)", [parameter, value])

    for model in models:
        pre_save.connect(toggle, sender=model, weak=False)
        post_save.connect(toggle, sender=model, weak=False)


def _advance_position(*, instance: WorkRow | StoredEvent, raw: bool, using: str, **_: Any) -> None:
    """Order new messages after the loaded ones. `loaddata` only resets the sequences of primary keys."""
    if raw and isinstance(instance.position, int):  # A fixture may leave it out.
        with connections[using].cursor() as cursor:
            cursor.execute(
                "SELECT setval(name, greatest(nextval(name), %s)) FROM pg_get_serial_sequence(%s, 'position') name",
                [instance.position, instance._meta.db_table],
            )


def _keep_stream_order(*, instance: StoredEvent, raw: bool, using: str, **_: Any) -> None:
    """Move a stream's later events behind one that was loaded after them, from a fixture without positions."""
    if not raw:
        return
    events = StoredEvent.objects.using(using)
    later = events.filter(stream_id=instance.stream_id, version__gt=instance.version).order_by("version")
    loaded_position = events.filter(pk=instance.pk).values("position")
    if later.filter(position__lt=loaded_position).exists():
        with connections[using].cursor() as cursor:
            for event_id in later.values_list("pk", flat=True):
                cursor.execute("UPDATE wh_event_store SET position = DEFAULT WHERE event_id = %s", [event_id])
