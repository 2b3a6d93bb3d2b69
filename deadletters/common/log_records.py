"""Notice the warnings and errors that a task or a message handler logs.

A logging handler on the root logger would miss Celery's task loggers, and other loggers that do not propagate. This
module therefore wraps the log record factory, which sees every record.
"""

import logging
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, ClassVar

from deadletters.common.failures.chain import SOFT_TIME_LIMIT
from deadletters.common.introspect import qualified_name

_MAX_FACTORIES = 20

is_own_logging: ContextVar[bool] = ContextVar("is_own_logging", default=False)
"""True while Deadletters itself is logging. Its records are not errors of the task or handler that is running."""


def raise_time_limit(error: Exception) -> None:
    """Raise `error` again if it is Celery's soft time limit, which a signal can raise at any point of a task."""
    if qualified_name(type(error)) == SOFT_TIME_LIMIT:
        raise error


class RecordFactory:
    """A log record factory that passes each record of level WARNING or above to the functions in `listeners`.

    The functions in `all_levels_listeners` get every record, even one whose `levelno` is None.

    It wraps the previous factory, and returns that factory's records unchanged.
    """

    count: ClassVar[int] = 0
    listeners: ClassVar[list[Callable[[logging.LogRecord], None]]] = []
    all_levels_listeners: ClassVar[list[Callable[[logging.LogRecord], None]]] = []

    def __init__(self, previous: Callable[..., logging.LogRecord]) -> None:
        self.previous = previous

    @classmethod
    def install(cls) -> None:
        """Wrap the current log record factory in this class. Do nothing if it is a `RecordFactory` already.

        Call this before each task, because the application can replace the factory at any time.
        """
        factory = logging.getLogRecordFactory()
        # The application may wrap this factory in its own before each task too. The two would then wrap each other
        # without end, so limit the number of layers.
        if type(factory) is not cls and cls.count < _MAX_FACTORIES:
            cls.count += 1
            logging.setLogRecordFactory(cls(factory))

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self.previous(*args, **kwargs)
        if is_own_logging.get():
            return record
        listeners = self.all_levels_listeners
        # makeLogRecord(), which rebuilds the records of other processes, passes no level.
        if (record.levelno or 0) >= logging.WARNING:
            listeners = listeners + self.listeners
        for listener in listeners:
            try:
                listener(record)
            except Exception as error:  # Such as RecursionError. A logging call must not raise.
                raise_time_limit(error)
        return record

    def __mro_entries__(self, _bases: tuple[Any, ...]) -> tuple[Any, ...]:
        """Let an application subclass the current factory, as in `class Record(logging.getLogRecordFactory())`."""
        return (self.previous,)
