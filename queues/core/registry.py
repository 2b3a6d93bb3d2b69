"""`registry`, the one `Registry` of the process, in which the drainer finds the function to call for each message.

A message type can have several names, because `rename_type` lets messages that were queued under an old name reach the
handler of the new name. The registry's lookups therefore accept any name of a type.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING, Any

from queues.core.exceptions import HandlerConflict, InvalidDeclaration, InvalidSetting
from queues.core.handlers import Handler, Projection, check_name
from queues.core.hooks import get_hook_type
from queues.core.messages import MAX_NAME_LENGTH

if TYPE_CHECKING:  # It needs Pydantic, which is optional.
    from queues.core.declarations import Adapter


class Registry:
    """The handlers, dead-letter hooks and projections that this process has registered.

    Each message type has at most one handler, and each perspective one projection. Lookups also accept former names.

    Attributes:
        renames: `{former name: new name}` for the `rename_type` calls in this build (this version of the code).
        stored_renames: The (former name, new name) pairs of all builds, as last read from the database.
        perspective_keys: The key of each perspective, by its current name, as last read from the database. The key is
            the perspective's first name, which the tables keep using after a rename.
    """

    def __init__(self) -> None:
        self._handlers: dict[str, Handler] = {}
        self._projections: dict[str, Projection] = {}
        self._adapters: dict[str, Adapter[Any]] = {}
        self.renames: dict[str, str] = {}
        self.stored_renames: Collection[tuple[str, str]] = ()
        self.perspective_keys: Mapping[str, str] = {}
        self._list_reserved_queues: Callable[[], Collection[str]] = tuple

    def add(self, handler: Handler) -> None:
        """Register a handler. Raises HandlerConflict if another function handles the type, under any of its names."""
        self._reject_conflict(handler, self.renames.items())
        self._reject_reserved_queue(handler)
        self._handlers[handler.type] = handler

    def add_adapter(self, message_type: str, adapter: Adapter[Any]) -> None:
        """Register the adapter of a `MessageType`, which describes the errors."""
        check_name("type", message_type, MAX_NAME_LENGTH)
        existing = self._adapters.get(message_type, adapter)
        # Unlike the class itself, its `repr` stays the same if its module is imported again.
        if repr(existing.payload_class) != repr(adapter.payload_class):
            raise InvalidDeclaration(
                f"{message_type} is declared with both {existing.payload_class} and {adapter.payload_class}."
                " Keep one MessageType, and import it where it is needed."
            )
        self._adapters[message_type] = adapter

    def get_adapter(self, message_type: str) -> Adapter[Any] | None:
        """Return the adapter of a type's handler, or else that of a `MessageType` with any of the type's names."""
        if (handler := self.get(message_type)) and handler.adapter:
            return handler.adapter
        names = self.with_other_names([message_type])
        return next((self._adapters[name] for name in names if name in self._adapters), None)

    def reserve_celery_queues(self, list_names: Callable[[], Collection[str]]) -> None:
        """Refuse each present or future handler whose `celery_queue` is one of the names that `list_names` returns."""
        self._list_reserved_queues = list_names
        for handler in self._handlers.values():
            self._reject_reserved_queue(handler)

    def _reject_reserved_queue(self, handler: Handler) -> None:
        if handler.celery_queue in self._list_reserved_queues():
            expected = f'a name that is not in QUEUES["CELERY_QUEUES"]. Rename it, or remove it from {handler.name}'
            raise InvalidSetting("celery_queue", handler.celery_queue, expected)

    def _reject_conflict(self, handler: Handler, renames: Iterable[tuple[str, str]]) -> None:
        """Raise `HandlerConflict` if another function handles the same type, even under an older or newer name."""
        for name in _follow_renames([handler.type], renames):
            existing = self._handlers.get(name)
            if existing is not None and existing.location != handler.location:
                raise HandlerConflict(handler.type, existing.name, handler.name)

    def add_rename(self, former_name: str, name: str) -> None:
        """Declare a former name of a type. See `rename_type` for the errors."""
        if self.renames.get(former_name) == name:
            return
        if former_name in self.renames:
            raise InvalidDeclaration(
                f"The type {former_name} is renamed to both {self.renames[former_name]} and {name}. Keep one of them."
            )
        if name in _follow_renames([former_name], self.renames.items()):
            raise InvalidDeclaration(f"{former_name} and {name} already name one type. Remove this rename_type() call.")
        for handler in self._handlers.values():
            self._reject_conflict(handler, [*self.renames.items(), (former_name, name)])
        self.renames[former_name] = name

    def with_other_names(self, types: Iterable[str]) -> dict[str, str]:
        """Return a mapping from every known name of the given message types to the name that was passed in.

        For example, after `rename_type("Old", "New")`, passing `["New"]` gives `{"New": "New", "Old": "New"}`.

        Renames that other builds have stored in the database count too. There is one exception: if this build
        registers both names of a stored rename, they remain two separate types.
        """
        stored_renames = [pair for pair in self.stored_renames if not all(map(self._is_registered, pair))]
        return _follow_renames(types, [*self.renames.items(), *stored_renames])

    def get_current_name(self, message_type: str) -> str:
        """Return the name that this build uses for a message type that may have been renamed.

        The first of these that exists is returned:

        1. The newest name in this build's `rename_type` calls.
        2. Any name of the type for which a handler or projection is registered.
        3. `message_type` itself.
        """
        names = self.with_other_names([message_type])
        # The newest name is the target of a rename, and has not been renamed itself.
        newest = [name for name in names if name in self.renames.values() and name not in self.renames]
        if newest:
            return newest[0]
        registered_names = (name for name in names if self._is_registered(name))
        return next(registered_names, message_type)

    def _is_registered(self, name: str) -> bool:
        """Return True if a handler or projection is registered for exactly this type name, ignoring renames."""
        if name in self._handlers:
            return True
        return any(name in projection.event_types for projection in self._projections.values())

    def get(self, message_type: str) -> Handler | None:
        """Return the handler of a type, which may be registered under another of the type's names."""
        if handler := self._handlers.get(message_type):
            return handler
        names = self.with_other_names([message_type])
        return next((self._handlers[name] for name in names if name in self._handlers), None)

    def handlers(self) -> tuple[Handler, ...]:
        return tuple(self._handlers.values())

    def types(self) -> tuple[str, ...]:
        """Return the message types that have a handler, including their other names from renames."""
        return tuple(sorted(self.with_other_names(self._handlers)))

    def dedicated_types(self) -> dict[str, str]:
        """Return the `celery_queue` of each message type that has one, including the type's other names."""
        queues = {handler.type: handler.celery_queue for handler in self.handlers() if handler.celery_queue}
        return {name: queues[own_name] for name, own_name in self.with_other_names(queues).items()}

    def hooked_types(self) -> tuple[str, ...]:
        """Return the message types that have a dead-letter hook, including their other names from renames."""
        types = [handler.hook_for for handler in self._handlers.values() if handler.hook_for is not None]
        return tuple(sorted(self.with_other_names(types)))

    def add_projection(self, projection: Projection) -> None:
        """Register a projection. See `projects` for the errors."""
        name, handler = projection.perspective, projection.handler
        existing = self._projections.get(name)
        if existing is not None and existing.handler.location != handler.location:
            raise HandlerConflict(name, existing.handler.name, handler.name, verb="project")
        for other in self._projections.values():
            shared = set(other.names) & set(projection.names)
            if shared and other is not existing:
                raise InvalidDeclaration(
                    f"The perspectives {other.perspective} and {name} both use the name {min(shared)}."
                    " Remove it from former_names, or give one of them a new name."
                )
        self._projections[name] = projection

    def projection(self, perspective: str) -> Projection | None:
        """Return the projection of a perspective, or None if this process has not registered one.

        `perspective` can be the current name, a former name, or the key under which the database knows the perspective.
        """
        for name, key in self.perspective_keys.items():
            if key == perspective:
                return self._projections.get(name)
        for projection in self._projections.values():
            if perspective in projection.names:
                return projection
        return None

    def projections(self) -> tuple[Projection, ...]:
        return tuple(self._projections[name] for name in sorted(self._projections))

    def describe_projections(self) -> dict[str, list[str]]:
        """Return `{perspective name: event types}` for the projections of this process.

        Each perspective is listed under its current name, its former names and its database key. The event types
        include their other names from renames.
        """
        types_by_name: dict[str, list[str]] = {}
        for projection in self.projections():
            key = self.perspective_keys.get(projection.perspective, projection.perspective)
            for name in (*projection.names, key):
                types_by_name[name] = list(self.with_other_names(projection.event_types))
        return types_by_name

    @contextmanager
    def temporary(self) -> Iterator[Registry]:
        """Undo all registrations that are made inside the block. For tests."""
        saved = {name: copy(value) for name, value in vars(self).items()}
        try:
            yield self
        finally:
            vars(self).update(saved)


def _follow_renames(types: Iterable[str], renames: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Find all the earlier and later names of some message types. Return `{name: the type that was passed in}`.

    `renames` has (former name, new name) pairs, which are followed in both directions. With the renames A to B and
    B to C, the type B gives `{"B": "B", "A": "B", "C": "B"}`.
    """
    links: list[tuple[str, str]] = []
    for former_name, new_name in renames:
        links += [(former_name, new_name), (new_name, former_name)]
    # Renaming a type also renames its hook messages, such as "dead_letter:A" to "dead_letter:B".
    links += [(get_hook_type(first), get_hook_type(second)) for first, second in links]
    type_by_name = {name: name for name in types}
    while True:  # Each round adds the names that are one rename away from a name that is already known.
        new_names = {
            linked: type_by_name[name] for name, linked in links if name in type_by_name and linked not in type_by_name
        }
        if not new_names:
            return type_by_name
        type_by_name |= new_names


registry = Registry()
