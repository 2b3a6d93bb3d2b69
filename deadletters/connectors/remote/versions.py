"""Report the workers that are refused because their Deadletters client is too old.

The API refuses the heartbeats of such a worker. The worker then sends nothing else, so its failures stay in its spool
directory. The old client logs only the HTTP status, so this module explains the problem in the dashboard's log and on
the Sources page.

The refused worker is deliberately not saved as live, so that the alert about a source without workers still fires.
"""

from datetime import timedelta

from django.db.models.functions import Now

from deadletters.common.text import escape_controls
from deadletters.models import ConnectorState
from queues.logs import get_logger
from queues.masking.text import mask_and_truncate

log = get_logger(__name__)

USER_AGENT = "deadletters-client"
"""Identifies the Python client. Only its requests are checked, because other clients may omit optional fields."""
REPORT_INTERVAL = timedelta(minutes=1)
ADVICE = (
    "A worker whose Deadletters client is too old can neither report nor recover. Its failures wait in its spool. "
    "Upgrade the client to 0.6.0 or later, and keep the spool directory."
)


class ClientTooOld(Exception):
    """A request of the Python client lacks a field that every supported version sends."""


def report_refusal(source: str, worker_name: str) -> None:
    """Log that a worker's client is too old, and save the explanation as the source's last error.

    Refused workers retry every few seconds, so this reports at most once per `REPORT_INTERVAL`.
    """
    text = f"The worker “{escape_controls(mask_and_truncate(worker_name, 200))}” was refused. {ADVICE}"
    ConnectorState.objects.bulk_create([ConnectorState(name=source)], ignore_conflicts=True)
    state = ConnectorState.objects.filter(name=source).exclude(last_error_at__gt=Now() - REPORT_INTERVAL)
    if state.update(last_error=text, last_error_at=Now()):
        log.warning("client_too_old", source=source, error=text)
