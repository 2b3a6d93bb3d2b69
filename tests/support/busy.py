"""Read or change the database from a second thread, while the test's own thread is busy draining a queue."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from django.db import connection


@contextmanager
def call_every_second(function: Callable[[], object]) -> Iterator[None]:
    """Call a function on another thread until the block ends, starting after one second."""
    has_ended = threading.Event()

    def repeat() -> None:
        try:
            while not has_ended.wait(1):
                function()
        finally:
            connection.close()

    with ThreadPoolExecutor(1) as executor:
        calls = executor.submit(repeat)
        try:
            yield
        finally:
            has_ended.set()
    calls.result()  # Raises any exception from `function`.
