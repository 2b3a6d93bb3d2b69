"""Deliver one queue's messages in a test. Unlike `queues.testing.drain()`, this uses the real outbox transports."""

from queues.core.sources import INBOX
from queues.drainer import DrainReport, drain_inline


def drain(source: str = INBOX) -> DrainReport:
    """Deliver the due messages of one queue on the test's thread. Fails if a handler exceeds its time limit."""
    report = drain_inline(source)
    assert not report.timeouts, "\n".join(report.timeouts)
    return report
