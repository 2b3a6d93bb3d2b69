"""Read what messaging frameworks record about a failure, whichever broker has the message.

Each framework has one module. `docs/reference/formats.md` lists them.
"""

from collections.abc import Mapping
from typing import Any

from deadletters.connectors.frameworks import aws, dramatiq, masstransit, nservicebus, spring
from deadletters.connectors.frameworks.reports import Report, get_message_type

__all__ = ["Report", "get_message_type", "read_report"]

_READERS = (masstransit.read_report, nservicebus.read_report, spring.read_report, dramatiq.read_report, aws.read_report)


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:
    """Return what a framework has recorded in a message, or None if none has. No content makes it raise."""
    for read in _READERS:
        if report := read(headers, body):
            return report
    return None
