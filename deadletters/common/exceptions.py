"""The exceptions that the client shares with the queues, and their base class."""

from datetime import timedelta

from deadletters.common.failures.chain import WrapperError, walk
from deadletters.common.introspect import safe_isinstance
from deadletters.common.text import safe_str


class Terminal(WrapperError):
    """Raise this from a handler, a Celery task or a connector's `redeliver` if further attempts cannot succeed.

    When a handler or a task raises it, the message becomes a dead letter at once, without further retries.

    Args:
        cause: An error message or an exception. For an exception, the dead letter shows that exception's class and
            message, and keeps any subjects and detail that are attached to it.

    Example:
        try:
            gateway.charge(order)
        except CardDeclined as error:
            raise Terminal(error)
    """

    def __init__(self, cause: BaseException | str = "") -> None:
        super().__init__(cause)
        if safe_isinstance(cause, BaseException):
            self.__cause__ = self.wrapped = cause

    def __str__(self) -> str:
        return safe_str(self.args[0]) if self.args else ""


def is_terminal(error: object) -> bool:
    """Return True if `error` is a `Terminal`, or has a `Terminal` among its chained exceptions."""
    return safe_isinstance(error, BaseException) and any(safe_isinstance(exc, Terminal) for exc in walk(error))


class QueuesError(Exception):
    """Base class of the queues' exceptions. A subclass's docstring is its default message."""

    def __str__(self) -> str:
        return super().__str__() or (type(self).__doc__ or "").strip()


class DestinationMissing(QueuesError):
    """The queue does not exist on the broker."""

    def __init__(self, queue: str) -> None:
        # SimpleQueue declares a durable queue and the binding that marks it on Redis. It consumes nothing by itself.
        super().__init__(
            f'there is no queue "{queue}" on the broker; check the name, or create the queue in a Python shell: '
            f"import kombu; kombu.Connection(BROKER_URL).SimpleQueue({queue!r})"
        )
        self.queue = queue


class Unpublishable(QueuesError):
    """The message exceeds a limit of the broker's protocol."""


class MessageTooLarge(Unpublishable):
    """The broker has refused the message because of its size."""


class NotReady(QueuesError):
    """The destination is unavailable and certainly does not have the message, so no attempt is counted.

    Attributes:
        wait: The delay that the destination requested, or zero.
    """

    def __init__(self, reason: str, *, wait: timedelta = timedelta(0)) -> None:
        super().__init__(reason)
        self.wait = wait


class PublishUnconfirmed(QueuesError):
    """The message was sent but not confirmed. The destination may have it, so the attempt is counted."""


class NoHandler(QueuesError):
    """No handler is registered for the type."""


class CannotReplay(QueuesError):
    """An exported dead letter is invalid, or cannot be run."""


class LoggedError(Exception):
    """Raised by a local replay of a letter when the task logs an error without an exception."""


class ReportedFailure(Exception):
    """Raised by a local replay of a letter when the task calls `report_failure()` without an exception."""
