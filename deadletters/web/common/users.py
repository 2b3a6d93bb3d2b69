"""Users who can be assigned letters and groups: those with the triage permission."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any

from django.contrib.auth import get_user_model
from django.contrib.auth.backends import ModelBackend
from django.db.models import QuerySet
from django.utils.translation import gettext as _

from deadletters.base import permissions

MAX_ASSIGNEES = 500


def list_assignees() -> Sequence[str]:
    """Return up to MAX_ASSIGNEES usernames, sorted."""
    field = get_user_model().USERNAME_FIELD
    return list(_triage_users().order_by(field).values_list(field, flat=True)[:MAX_ASSIGNEES])


def get_owner_warning(owner: str | None) -> str:
    """Return a warning if `owner` is not the name of a user with the triage permission. Otherwise return "".

    Such an owner is allowed, because it can be the name of a team.
    """
    if not owner or _triage_users().filter(**{get_user_model().USERNAME_FIELD: owner}).exists():
        return ""
    warning = _("No user with triage permission is named “%(owner)s”.") % {"owner": owner}
    usernames = {username.casefold(): username for username in list_assignees()}
    if matches := get_close_matches(owner.casefold(), usernames, n=1):
        warning += " " + _("Did you mean “%(name)s”?") % {"name": usernames[matches[0]]}
    return warning


def _triage_users() -> QuerySet[Any]:
    return ModelBackend().with_perm(permissions.TRIAGE)
