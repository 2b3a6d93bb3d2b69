"""Keep changed rows in the letter list for one page load, even if they no longer match the filter."""

from collections.abc import Iterable
from dataclasses import dataclass
from uuid import UUID

from django.http import HttpRequest

SESSION_KEY = "deadletters_recently_changed"


@dataclass(frozen=True, kw_only=True)
class RecentlyChanged:
    """The letters that the user just acted on, and the message to show in their rows."""

    ids: frozenset[UUID] = frozenset()
    message: str = ""
    is_error: bool = False


NO_CHANGES = RecentlyChanged()


def set_recently_changed(
    request: HttpRequest, ids: Iterable[UUID], *, url: str, message: str, is_error: bool = False
) -> None:
    """Store the letters in the session, for the next request to the list at `url`."""
    request.session[SESSION_KEY] = {"ids": [pk.hex for pk in ids], "url": url, "message": message, "is_error": is_error}


def pop_recently_changed(request: HttpRequest) -> RecentlyChanged:
    """Remove the stored letters from the session, and return them if they were stored for this URL."""
    stored = request.session.pop(SESSION_KEY, None)
    if not stored or stored["url"] != request.get_full_path():
        return NO_CHANGES
    return RecentlyChanged(
        ids=frozenset(map(UUID, stored["ids"])), message=stored["message"], is_error=stored["is_error"]
    )
