"""Suggest values while a user types a search filter, such as `type:` or `owner:`.

To stay fast, the queries read only small tables, indexes and samples of the newest letters.
"""

from collections.abc import Iterable, Sequence
from difflib import get_close_matches

from deadletters.base.filters import SOURCES
from deadletters.base.labels import short_build
from deadletters.letters.queries.sources import list_sources
from deadletters.models import DeadLetter, FailureGroup, Generation, RecoveryStatus, SubjectCount
from queues.db import fetch_distinct
from queues.masking.text import mask_text
from queues.models import Destination, Perspective, PerspectiveSubscription

SAMPLE_SIZE = 1_000
MAX_DISTINCT_VALUES = 500
MAX_VALUES = 12
INDEXED_LENGTH = 200
"""The indexes on a letter's type and owner store only this many characters.

A value of this length may have been truncated, so it is not suggested.
"""


def suggest_values(key: str, term: str) -> Sequence[str]:
    """Return values for the filter parameter `key` (such as "owner") that contain the typed text `term`.

    The list is empty for a parameter that has no suggestions.
    """
    return rank_matches(_list_values(key), term)


def find_nearest(key: str, value: str) -> str:
    """Return the known value of a filter parameter that is most like `value`, or "" if `value` itself is known."""
    known = _exclude_secrets(_list_values(key))
    if value in known:
        return ""
    # Prefer a name that contains the value, such as "shop.SendReceipt" for "SendReceipt", to a misspelling.
    matches = sorted(rank_matches(known, value), key=len) or get_close_matches(value, known, n=1)
    if not matches:  # Compare without the modules, which most task names have in common.
        by_name = {name.rpartition(".")[2].casefold(): name for name in known}
        matches = [by_name[name] for name in get_close_matches(value.casefold(), by_name, n=1)]
    return matches[0] if matches else ""


def expand_build(name: str) -> str:
    """Return the build that pages shorten to `name`. If there is not exactly one, return `name`."""
    builds = [build for build in _exclude_secrets(_list_values("generation")) if short_build(build) == name]
    return builds[0] if len(builds) == 1 else name


def _list_values(key: str) -> Iterable[str | None]:
    letters = DeadLetter.objects.newest_first()
    values: Iterable[str | None] = []
    match key:
        case "type":
            values = _get_distinct_values("message_type")
        case "owner":
            groups = FailureGroup.objects.exclude(owner=None).order_by("-last_seen_at", "-group_id")
            values = [*groups.values_list("owner", flat=True)[:SAMPLE_SIZE], *_get_distinct_values("owner")]
        case "generation":
            values = [
                *Generation.objects.order_by("-first_seen_at").values_list("build", flat=True)[:SAMPLE_SIZE],
                *letters.values_list("generation", flat=True)[:SAMPLE_SIZE],
            ]
        case "destination":
            values = [
                *Destination.objects.order_by("name").values_list("name", flat=True)[:SAMPLE_SIZE],
                *letters.values_list("destination", flat=True)[:SAMPLE_SIZE],
            ]
        case "perspective":
            subscriptions = PerspectiveSubscription.objects.order_by("perspective_name")
            perspectives = Perspective.objects.order_by("key")[:SAMPLE_SIZE]
            values = [
                *(name for perspective in perspectives for name in perspective.names),
                *subscriptions.values_list("perspective_name", flat=True)[:SAMPLE_SIZE],
            ]
        case "source":
            # The built-in sources are fixed choices of the filter, so only external ones are added here.
            values = [source for source in list_sources() if source not in SOURCES]
        case "subject":
            # Suggest only the types of subject, such as "order:", that have open letters. `n` is the number of letters.
            subjects = SubjectCount.objects.filter(recovery_status=RecoveryStatus.PENDING, n__gt=0).order_by("-n")
            values = [f"{subject_type}:" for subject_type in subjects.values_list("type", flat=True)[:SAMPLE_SIZE]]
    return values


def rank_matches(values: Iterable[str | None], term: str) -> Sequence[str]:
    """Return up to `MAX_VALUES` distinct values that contain `term`. Values that start with `term` come first.

    A value that contains a secret is never returned.
    """
    term = term.casefold()
    # Drop the values with secrets before matching. Otherwise the response time would reveal whether a secret contains
    # `term`.
    matches = [value for value in _exclude_secrets(values) if term in value.casefold()]
    return sorted(matches, key=lambda value: not value.casefold().startswith(term))[:MAX_VALUES]


def _exclude_secrets(values: Iterable[str | None]) -> list[str]:
    """Return the distinct values that pages show unchanged."""
    return [
        value
        for value in dict.fromkeys(values)
        if value and len(value) < INDEXED_LENGTH and value.isprintable() and mask_text(value) == value
    ]


def _get_distinct_values(column: str) -> list[str]:
    """Return distinct values of a `DeadLetter` column, cut to `INDEXED_LENGTH`, using a skip scan of its index."""
    prefix = f"left({column}, {INDEXED_LENGTH})"
    return fetch_distinct("wh_dead_letters", prefix, where=f"{prefix} >= ''", limit=MAX_DISTINCT_VALUES)
