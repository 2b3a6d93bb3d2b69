"""What the ids in a filter stand for: a page says the name of a fault, not its id."""

from collections.abc import Callable, Mapping
from typing import Any
from uuid import UUID

from deadletters.filters import ListFilter, parse_uuid
from deadletters.groups.queries import lookup
from deadletters.models import DeadLetter, FailureGroup, RecoveryRun

FilterObject = FailureGroup | RecoveryRun | DeadLetter


def get_filter_objects(filters: ListFilter) -> Mapping[str, FilterObject]:
    """Return what the filter names by an id, by name of the filter, one statement for each; unknown ids are missing."""
    wanted = {name: value for name, value in filters.terms.items() if name in _FIND}
    found = {name: _FIND[name](value) for name, value in wanted.items()}
    return {name: one for name, one in found.items() if one is not None}


def _by_id(get: Callable[[UUID], Any]) -> Callable[[str], Any]:
    def find(value: str) -> Any:
        identity = parse_uuid(value)
        return None if identity is None else get(identity)

    return find


_FIND: Mapping[str, Callable[[str], FilterObject | None]] = {
    "group": _by_id(lambda group_id: lookup.get_groups_by_id([group_id]).get(group_id)),
    "fingerprint": lookup.get_by_fingerprint,
    "run": _by_id(lambda run_id: RecoveryRun.objects.defer("scope").filter(pk=run_id).first()),
    "letter": _by_id(lambda letter_id: DeadLetter.objects.only("message_type").filter(pk=letter_id).first()),
}
