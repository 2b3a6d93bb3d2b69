"""Make `loaddata` restore a dump of the queue tables correctly.

Signal receivers, which act only on fixture rows (`raw=True`), solve three problems:

- Inserting a row fires triggers that count messages and queue events. A dump already contains those results.
- `migrate` creates some rows, such as subscriptions, that the dump contains under other IDs.
- The `position` columns, which order messages and events, have sequences that `loaddata` does not reset.
"""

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
    """Make `loaddata` replace the default rows of `models` with their copies from the dump.

    `migrate` and `flush` create default rows. A dump contains the same rows under other IDs, so loading it would
    violate a unique constraint. The existing row is therefore deleted first.

    Each of the `models` must have exactly one `UniqueConstraint`, whose fields identify the matching row.
    """

    def delete_equivalent(*, sender: type[Model], instance: Model, raw: bool, using: str, **_: Any) -> None:
        if raw:
            constraints = sender._meta.constraints
            (unique,) = (constraint for constraint in constraints if isinstance(constraint, UniqueConstraint))
            key = {name: getattr(instance, name) for name in unique.fields}
            sender._base_manager.using(using).filter(**key).exclude(pk=instance.pk).delete()

    for model in models:
        pre_save.connect(delete_equivalent, sender=model, weak=False)


def suspend_triggers(parameter: str, *models: type[Model]) -> None:
    """Keep the triggers of `models` from repeating, during `loaddata`, work whose results are already in the dump.

    While a fixture row is saved, the PostgreSQL setting named `parameter` is 'on'. The triggers must check it.
    """

    def toggle(*, signal: object, raw: bool, using: str, **_: Any) -> None:
        if raw:
            value = "on" if signal is pre_save else "off"
            with connections[using].cursor() as cursor:
                cursor.execute("SELECT set_config(%s, %s, true)", [parameter, value])

    for model in models:
        pre_save.connect(toggle, sender=model, weak=False)
        post_save.connect(toggle, sender=model, weak=False)


def _advance_position(*, instance: WorkRow | StoredEvent, raw: bool, using: str, **_: Any) -> None:
    """Advance the table's `position` sequence past a loaded row, so that new rows are ordered after it.

    `loaddata` itself resets only the sequences of primary keys.
    """
    if raw and isinstance(instance.position, int):  # A fixture may leave out the position.
        with connections[using].cursor() as cursor:
            cursor.execute(
                "SELECT setval(name, greatest(nextval(name), %s)) FROM pg_get_serial_sequence(%s, 'position') name",
                [instance.position, instance._meta.db_table],
            )


def _keep_stream_order(*, instance: StoredEvent, raw: bool, using: str, **_: Any) -> None:
    """Keep the positions of a stream's events in version order while a fixture is loaded.

    If a fixture has no positions, its events get them in the order of loading. So when version 1 is loaded after
    version 2, version 2 needs a new, higher position.
    """
    if not raw:
        return
    events = StoredEvent.objects.using(using)
    later = events.filter(stream_id=instance.stream_id, version__gt=instance.version).order_by("version")
    loaded_position = events.filter(pk=instance.pk).values("position")
    if later.filter(position__lt=loaded_position).exists():
        with connections[using].cursor() as cursor:
            for event_id in later.values_list("pk", flat=True):
                cursor.execute("UPDATE wh_event_store SET position = DEFAULT WHERE event_id = %s", [event_id])
