"""Users who can be assigned letters and groups: those with the triage permission."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any

from django.contrib.auth import get_user_model
from django.contrib.auth.backends import ModelBackend
from django.db.models import QuerySet

from deadletters.core import permissions

MAX_ASSIGNEES = 500


def list_assignees() -> Sequence[str]:
    """Return up to MAX_ASSIGNEES usernames, sorted."""
    field = get_user_model().USERNAME_FIELD
    return list(_triage_users().order_by(field).values_list(field, flat=True)[:MAX_ASSIGNEES])


def is_assignable(name: str) -> bool:
    """Return True if a user with exactly this username has the triage permission."""
    return _triage_users().filter(**{get_user_model().USERNAME_FIELD: name}).exists()


def suggest_assignee(name: str) -> str:
    """Return the username closest to a misspelt `name`, or "" if none is close."""
    usernames = {username.casefold(): username for username in list_assignees()}
    matches = get_close_matches(name.casefold(), usernames, n=1)
    return usernames[matches[0]] if matches else ""


def _triage_users() -> QuerySet[Any]:
    return ModelBackend().with_perm(permissions.TRIAGE)
