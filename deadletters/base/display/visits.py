"""Track dashboard visits in the session, in order to mark groups as new since the user's previous visit.

A *visit* is a series of page views. It ends when the user has viewed no page for `GAP`.
"""

from datetime import datetime, timedelta

from django.contrib.sessions.backends.base import SessionBase, UpdateError
from django.db import DatabaseError
from django.utils import timezone

from deadletters.models import FailureGroup, GroupState
from queues.logs import get_logger

log = get_logger(__name__)

SEEN_AT = "deadletters_seen_at"
"""Session key: the ISO 8601 time of the latest page view."""
PREVIOUS_VISIT = "deadletters_previous_visit"
"""Session key: the ISO 8601 time at which the previous visit ended."""

GAP = timedelta(minutes=30)
"""A page view after this much inactivity starts a new visit."""
PRECISION = timedelta(minutes=1)
"""The session is written at most once in this time."""


def record_visit(session: SessionBase) -> None:
    """Store the time of this page view in the session, and start a new visit if the user has been away for `GAP`.

    Do not call this for polling requests, or the visit would never end while a page is left open.
    """
    now = timezone.now()
    seen_at = _get_time(session, SEEN_AT)
    if seen_at and now - seen_at < PRECISION:
        return
    was_modified = session.modified
    if seen_at and now - seen_at > GAP:
        session[PREVIOUS_VISIT] = seen_at.isoformat()
    session[SEEN_AT] = now.isoformat()
    # Save here instead of in SessionMiddleware, which would fail the request if the session store is read-only.
    # Resetting `modified` keeps the middleware from saving again. Cookie sessions still work: their `save()` sets
    # `modified`, so the middleware sends the cookie.
    session.modified = was_modified
    try:
        session.save()
    except UpdateError, DatabaseError:
        log.warning("visit_not_recorded")


def get_previous_visit(session: SessionBase) -> datetime | None:
    """Return the end of the previous visit, or None if the session has had none."""
    return _get_time(session, PREVIOUS_VISIT)


def is_new(group: FailureGroup, since: datetime | None) -> bool:
    """Return True if the group first appeared after `since`, or has regressed (failed again after a fix) since then."""
    if since is None:
        return False
    has_regressed = group.state == GroupState.REGRESSED and group.state_at > since
    return group.first_seen_at > since or has_regressed


def _get_time(session: SessionBase, key: str) -> datetime | None:
    return datetime.fromisoformat(session[key]) if key in session else None
