"""Track dashboard visits, in order to mark groups as new since the user's previous visit."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

import structlog
from django.db import connection

from deadletters.models import FailureGroup, GroupState, LastVisit
from deadletters.models.activity import DASHBOARD

log = structlog.get_logger(__name__)

GAP_MINUTES = 30
"""Minutes of inactivity after which a page view starts a new visit."""

_RECORD_VISIT = "SELECT previous_at, is_known FROM deadletters_record_visit(%s, %s, make_interval(mins => %s))"


@dataclass(frozen=True, kw_only=True)
class Visit:
    """The result of recording a page view.

    Attributes:
        previous_at: The end of the user's previous visit, or None on the first visit.
        is_known: False if the visits table was locked, so `previous_at` could not be read.
    """

    previous_at: datetime | None = None
    is_known: bool = True


def record_visit(visitor_id: str) -> Visit:
    """Record a page view for the user with this primary key. Waits at most 500 ms for a lock."""
    with connection.cursor() as cursor:
        cursor.execute(_RECORD_VISIT, [visitor_id, DASHBOARD, GAP_MINUTES])
        previous_at, is_known = cursor.fetchone()
    if not is_known:
        log.warning("visit_not_recorded")
    return Visit(previous_at=previous_at, is_known=is_known)


def get_previous_visit(user: Any) -> datetime | None:
    """Return the end of the user's previous visit, or None if there was none. Does not record a page view."""
    if not user.is_authenticated:
        return None
    visits = LastVisit.objects.filter(visitor_id=str(user.pk), page=DASHBOARD)
    return visits.values_list("previous_at", flat=True).first()


def is_new(group: FailureGroup, since: datetime | None) -> bool:
    """Return True if the group first appeared or regressed after `since`."""
    if since is None:
        return False
    has_regressed = group.state == GroupState.REGRESSED and group.state_at > since
    return group.first_seen_at > since or has_regressed
