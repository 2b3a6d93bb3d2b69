"""Who may own letters and groups: the accounts that may triage them."""

from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any

from django.contrib.auth import get_user_model
from django.contrib.auth.backends import ModelBackend
from django.db.models import QuerySet

from deadletters.core import permissions

MAX_PEOPLE = 500
"""Accounts that are offered as owners."""


def list_assignees() -> Sequence[str]:
    """Return the names of those who may triage, in their order."""
    field = get_user_model().USERNAME_FIELD
    return list(_who_triage().order_by(field).values_list(field, flat=True)[:MAX_PEOPLE])


def is_assignable(name: str) -> bool:
    """Say whether an account of exactly this name may triage."""
    return _who_triage().filter(**{get_user_model().USERNAME_FIELD: name}).exists()


def suggest_assignee(name: str) -> str:
    """Return the owner whose name is nearly that; empty where none is."""
    by_small_letters = {owner.casefold(): owner for owner in list_assignees()}
    close = get_close_matches(name.casefold(), by_small_letters, n=1)
    return by_small_letters[close[0]] if close else ""


def _who_triage() -> QuerySet[Any]:
    return ModelBackend().with_perm(permissions.TRIAGE)
