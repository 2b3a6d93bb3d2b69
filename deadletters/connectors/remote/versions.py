"""Refuse the Python client if it is older than version 0.3.0.

A client whose heartbeat is refused sends nothing else, so its records stay in its spool. It logs only the status, so
the explanation goes to the dashboard's log and its Sources page. The worker is not saved, because the alert about a
silent source must fire.
"""

from datetime import timedelta

from django.db.models.functions import Now

from deadletters.common.text import escape_controls
from deadletters.models import ConnectorState
from queues.logs import get_logger
from queues.masking.text import mask_and_truncate

log = get_logger(__name__)

USER_AGENT = "deadletters-client"
"""Every version of the Python client sends this. Other workers may leave out any optional field."""
REPORT_INTERVAL = timedelta(minutes=1)
ADVICE = (
    "A worker whose client is older than Deadletters 0.3.0 can neither report nor recover. Its failures wait in its "
    "spool. Upgrade the client, and keep the spool directory."
)


class ClientTooOld(Exception):
    """A request of the Python client lacks a field that it has sent since version 0.3.0."""


def report_refusal(source: str, worker_name: str) -> None:
    """Make a refused worker the source's last error. The workers retry every few seconds, so most calls do nothing."""
    text = f"The worker “{escape_controls(mask_and_truncate(worker_name, 200))}” was refused. {ADVICE}"
    ConnectorState.objects.bulk_create([ConnectorState(name=source)], ignore_conflicts=True)
    state = ConnectorState.objects.filter(name=source).exclude(last_error_at__gt=Now() - REPORT_INTERVAL)
    if state.update(last_error=text, last_error_at=Now()):
        log.warning("client_too_old", source=source, error=text)
