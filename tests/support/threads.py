"""Run the production drainer, with its worker threads and connection pool, inside the test process."""

from queues.core.sources import SOURCES
from queues.drainer import DrainReport, drain
from queues.drainer.threads import close_threads

TIMEOUT = 20
"""Seconds to wait for another thread. A test waits this long only if the drainer is broken."""


def drain_threaded(**options: object) -> DrainReport:
    """Drain all sources, then close the drainer's connections. The test must use `transaction=True`."""
    try:
        return drain(*SOURCES, **options)
    finally:
        close_threads()
