"""Run the call that reproduces an exported dead letter, whether it calls a Celery task, a handler or a projection."""

import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass

from deadletters.client.replay.exports import NO_VERDICT, Export
from deadletters.common.exceptions import CannotReplay


@dataclass(frozen=True, kw_only=True)
class Replay:
    """The call of an exported letter's code, ready to run.

    Attributes:
        name: The message type or task name.
        export: The exported letter.
        function: Makes the call. It receives the deadline on the monotonic clock, or None.
        is_atomic: Whether the call runs in a transaction in production.
        time_limit: The call's time limit in seconds, or None.
        timeout_error: Builds the exception for a call that has exceeded `time_limit`, given that limit.
    """

    name: str
    export: Export
    function: Callable[[float | None], object]
    is_atomic: bool
    time_limit: float | None
    timeout_error: Callable[[float], Exception]

    def run(self, *, has_time_limit: bool = False) -> object:
        """Make the call once, in a copy of the current context variables, and return its result. Its errors propagate.

        With `has_time_limit`, raise `timeout_error` if the call takes longer than `time_limit`. Synchronous code is
        never interrupted, so the error is raised only after such code has returned.
        """
        if not (has_time_limit and self.time_limit):
            return copy_context().run(self.function, None)
        deadline = time.monotonic() + self.time_limit
        try:
            result = copy_context().run(self.function, deadline)
        except TimeoutError as error:
            if time.monotonic() >= deadline:  # Before the deadline, this is an ordinary error of the replayed code.
                raise self.timeout_error(self.time_limit) from error
            raise
        if time.monotonic() >= deadline:
            raise self.timeout_error(self.time_limit)
        return result

    def run_in_test(self) -> object:
        """Make the call from a test, without a time limit, and return its result.

        If the call raises an exception, notes on the exception say how the export differs from the original message.

        Raises:
            CannotReplay: The call received masked values and returned. It may have skipped its work, so a passing test
                would prove nothing.
        """
        try:
            result = self.run()
        except Exception as error:
            add_notes(error, *self.export.describe_differences())
            raise
        if self.export.has_masked_input():
            advice = "Replace them with test values in the file, or pass the unmasked payload as `payload`."
            raise CannotReplay(" ".join([NO_VERDICT, advice, *self.export.describe_differences()]))
        return result


def add_notes(error: BaseException, *notes: str) -> None:
    with suppress(AttributeError):  # The exception may be frozen.
        for note in notes:
            error.add_note(note)
