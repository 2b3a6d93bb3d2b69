"""Exceptions raised by the queues.

The docstring of a `QueuesError` subclass is also its error message when it is raised without one. The re-exported
exceptions are defined in `deadletters.common`, because the Celery client uses them too.
"""

from collections.abc import Sequence
from typing import NamedTuple

from deadletters.common.exceptions import CannotReplay as CannotReplay
from deadletters.common.exceptions import DestinationMissing as DestinationMissing
from deadletters.common.exceptions import NoHandler as NoHandler
from deadletters.common.exceptions import NotReady as NotReady
from deadletters.common.exceptions import PublishUnconfirmed as PublishUnconfirmed
from deadletters.common.exceptions import QueuesError as QueuesError
from deadletters.common.exceptions import Unpublishable as Unpublishable


class InvalidMessage(QueuesError):
    """A message cannot be sent, because its payload or another argument is invalid. `reason` says what is wrong."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class IdConflict(InvalidMessage):
    """The message's ID already belongs to a message of another type."""


class PayloadUnreadable(QueuesError):
    """A payload, or the metadata stored with it, cannot be parsed. `reason` says what is wrong."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Problem(NamedTuple):
    """A value that does not fit its class. `path` has "*" for the keys of the input, which can be secrets."""

    path: str
    path_with_keys: str
    words: str


class PayloadMismatch(QueuesError):
    """A payload does not fit its `MessageType`. `problems` names fields and kinds of error, but no data."""

    def __init__(self, class_name: str, problems: str, *, remedy: str = "", details: Sequence[Problem] = ()) -> None:
        super().__init__(f"The payload does not fit {class_name}: {problems}" + (f". {remedy}" if remedy else ""))
        self.problems = problems
        self.details = details

    def explain(self, *, with_keys: bool = False) -> str:
        """Return the problems in words, with the index of each item, for a user who edits the payload."""
        lines = (f"{each.path_with_keys if with_keys else each.path}: {each.words}" for each in self.details)
        return "; ".join(dict.fromkeys(lines)) or self.problems


class HandlerConflict(QueuesError):
    """Two functions are registered for the same message type or perspective."""

    def __init__(self, name: str, first: str, second: str, *, verb: str = "handle") -> None:
        super().__init__(f"{first} and {second} both {verb} {name}; only one can")


class InvalidDeclaration(QueuesError):
    """A `MessageType` cannot be used, or the options or former names of perspectives or types contradict each other."""


class DeadLetterPurged(QueuesError):
    """The dead letter has been purged."""


class NoRoute(QueuesError):
    """The message has no destination."""


class Unroutable(QueuesError):
    """The message has reached no queue, because its exchange or a binding is missing."""


class ExchangeRefused(QueuesError):
    """A queue of an exchange has refused the message. The exchange's other queues may have it."""


class ConsumerRejected(QueuesError):
    """The broker denied access to the queue, and retrying cannot help."""


class DestinationTimeout(QueuesError):
    """The destination has been unavailable for longer than TRANSPORT_MAX_WAIT_SECONDS."""


class VersionConflict(QueuesError):
    """An event was not appended, because its stream is not at the `expected_version` given to `append_event`.

    Attributes:
        stream: The stream's name or ID.
        expected: The version that the caller expected.
        present: The stream's actual version.
    """

    def __init__(self, stream: object, expected: int, present: int) -> None:
        super().__init__(f"the stream {stream} was expected at version {expected} and is at version {present}")
        self.stream, self.expected, self.present = stream, expected, present


class InvalidSetting(QueuesError):
    """A setting has an invalid value."""

    def __init__(self, name: str, value: object, expected: str) -> None:
        super().__init__(f"{name} is {value!r}; it must be {expected}")
        self.name, self.value, self.expected = name, value, expected


class LeaseLost(QueuesError):
    """The lease was lost: another drainer or an operator has taken over the message."""


class AttemptInterrupted(QueuesError):
    """An attempt was cut short by the loss of the database or the worker, so its message may not be at fault."""

    def __init__(self) -> None:
        super().__init__("The attempt was interrupted by the loss of the database or the worker.")


class TimeLimitExceeded(QueuesError):
    """A handler did not finish within its time limit."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"The handler did not finish within its time limit of {seconds:g} seconds.")


class TransactionMisuse(QueuesError):
    """A handler ended the drainer's transaction, or left one of its own open."""
