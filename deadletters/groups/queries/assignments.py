"""The groups and letters that are assigned to one owner, and that still have work to do."""

from collections.abc import Sequence
from datetime import datetime

from django.db.models.functions import Left

from deadletters.groups.queries import group_rows, lookup
from deadletters.groups.queries.unfinished import count_shares
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow, with_subjects
from deadletters.models import UNRESOLVED, DeadLetter, FailureGroup, GroupState
from deadletters.models.letters import OWNER_PREFIX

MAX_OWNED_GROUPS = 1_000
"""The number of an owner's groups that are examined, starting with the most recently seen."""


def list_groups(owner: str, *, limit: int, now: datetime) -> Sequence[group_rows.GroupRow]:
    """Return the groups of `owner`, starting with those that have unfinished letters.

    A resolved group is left out once all its letters are finished.
    """
    owned = (
        FailureGroup.objects.alias(prefix=Left("owner", OWNER_PREFIX)).filter(prefix=owner).order_by("-last_seen_at")
    )
    states = dict(owned.values_list("pk", "state")[:MAX_OWNED_GROUPS])
    if not states:
        return []
    shares = count_shares(list(states), source=None, now=now)
    group_ids = [pk for pk, state in states.items() if shares[pk] or state != GroupState.RESOLVED]
    group_ids.sort(key=lambda pk: not shares[pk])
    rows = group_rows.build_rows(lookup.get_groups_with_notes(group_ids[:limit]), now=now)
    return group_rows.add_shares(rows, now=now, source=None)


def list_letters(owner: str, *, limit: int) -> Sequence[LetterRow]:
    """Return the open, held and recovering letters of `owner`, newest first."""
    letters = DeadLetter.objects.alias(owner_prefix=Left("owner", OWNER_PREFIX)).filter(
        owner_prefix=owner, recovery_status__in=UNRESOLVED
    )
    return with_subjects(list(letters.newest_first().only(*LIST_FIELDS)[:limit]))
