"""Read the failure details that messaging frameworks add to a message, independently of the broker.

Each framework has a module with a function `read_report(headers, body)`. It returns a `reports.Report`, or None if the
message does not come from that framework. Start with `reports`. The module `custom` handles formats that a team has
invented itself. `docs/reference/formats.md` lists the supported formats.

Terms:
    Report: The error, message type and original queue that a framework recorded in a failed message.
    Envelope: A message whose body wraps the message that failed, usually together with its error.
    Custom format: A team's own dead-letter format. See `custom`.
"""

from collections.abc import Mapping
from typing import Any

from deadletters.contrib.frameworks import aws, dramatiq, masstransit, nservicebus, spring
from deadletters.contrib.frameworks.reports import Report, get_message_type

__all__ = ["Report", "get_message_type", "read_report"]

_READERS = (masstransit.read_report, nservicebus.read_report, spring.read_report, dramatiq.read_report, aws.read_report)


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:
    """Return the failure details from the first framework that recognises the message, or None if none does.

    Malformed headers or bodies never cause an exception.
    """
    for read in _READERS:
        if report := read(headers, body):
            return report
    return None
