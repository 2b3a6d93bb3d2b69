"""Permanently delete (purge) letters at an operator's request.

`purge_letters` deletes letters by ID. To delete by filter, `select_for_purge` finds the letters, and `purge_selection`
deletes them in batches. For automatic deletion by age, see `retention`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Case, QuerySet, When
from django.db.models.functions import Greatest
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.audit.log import authorize_selection, record_many
from deadletters.base.exceptions import StaleChange, field_error
from deadletters.base.filters import Cursor, LetterFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import keyset
from deadletters.letters.queries.omissions import select_for_action
from deadletters.letters.services.changes import require_reason
from deadletters.models import UNRESOLVED, DeadLetter, RecoveryStatus
from deadletters.subjects.holds import purge_unless_held
from queues.core.sources import SOURCES
from queues.store.controls import database_now
from queues.workers import wakeups

MAX_PURGED = 1_000
"""Maximum number of letters deleted in one transaction."""

SKIP_REASONS = {
    "recovering": gettext_noop("a recovery is in progress"),
    "legal_hold": gettext_noop("it is under a legal hold"),
    "rules_pending": gettext_noop("a legal hold may cover it, and its subjects or its group are not known yet"),
    "blocks_stream": gettext_noop("it blocks a stream, which must be unblocked as well"),
    "not_permitted": gettext_noop("your permission does not cover its source"),
    "gone": gettext_noop("there is no such letter"),
}
"""The message for each reason why a letter is not purged. Most keys are results of `deadletters_purge` in SQL."""

_FIELDS = (
    "source_table",
    "source_id",
    "message_type",
    "occurrence_count",
    "dead_lettered_at",
    "recovery_status",
    "row_version",
)


@dataclass(frozen=True, kw_only=True)
class PurgeResult:
    """The result of a purge. `purged` counts the deleted letters, and `skipped` maps each other ID to the reason."""

    purged: int
    skipped: Mapping[UUID, str] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class PurgeSelection:
    """The letters that a purge by filter would delete and keep. Each set of letters is a list of disjoint querysets.

    Attributes:
        filters: The filter, with relative times such as "30d" replaced by exact times.
        letters: The letters to delete.
        unresolved: The matching letters that are kept because they are open, held or recovering.
    """

    filters: LetterFilter
    letters: Sequence[QuerySet[DeadLetter]]
    unresolved: Sequence[QuerySet[DeadLetter]]


@transaction.atomic
def purge_letters(
    *,
    user: Any,
    dead_letter_ids: Sequence[UUID],
    reason: str,
    unblock_streams: bool = False,
    row_version: int | None = None,
) -> PurgeResult:
    """Delete letters with their occurrences, subjects, payload versions and notes. Audit entries are kept.

    Args:
        user: The acting user.
        dead_letter_ids: At most MAX_PURGED ids.
        reason: A required comment for the audit log.
        unblock_streams: Also purge letters that block a stream, so that the stream's later messages run.
        row_version: For a single letter, the version that the user saw.

    Raises:
        PermissionDenied: The user may not purge any of the letters.
        ValidationError: The reason is blank, or there are too many ids.
        StaleChange: The letter no longer has `row_version`.
    """
    ids = list(dict.fromkeys(dead_letter_ids))
    actor = authorize_selection(user, ACTIONS["purge"].permission, DeadLetter.objects.filter(pk__in=ids))
    reason = require_reason(reason)
    if len(ids) > MAX_PURGED:
        raise field_error(
            "letters", _("are limited to %(limit)s at a time") % {"limit": f"{MAX_PURGED:,}"}, code="too_many"
        )
    letters = list(DeadLetter.objects.filter(pk__in=ids).locked().only(*_FIELDS))
    if row_version is not None and any(letter.row_version != row_version for letter in letters):
        raise StaleChange

    # Give each letter an outcome: "purged", or the reason for skipping it (see `SKIP_REASONS`).
    outcomes: dict[UUID, str] = {}
    for letter in letters:
        if blocking_status := ACTIONS["purge"].get_blocking_status(letter):
            outcomes[letter.pk] = blocking_status
    sources = get_allowed_sources(user, ACTIONS["purge"].permission)
    outcomes |= {letter.pk: "not_permitted" for letter in letters if letter.source_table not in sources}
    allowed = [letter_id for letter_id in ids if letter_id not in outcomes]
    # This deletes the letters. "Held" refers to a legal hold, which forbids deletion, and not to the status Held.
    outcomes |= purge_unless_held(allowed, unblock_streams=unblock_streams)
    purged = [letter for letter in letters if outcomes[letter.pk] == "purged"]

    # Audit entries cannot be deleted, so they must not contain the payload or the error.
    entries = (
        {
            "dead_letter_id": letter.pk,
            "before": {
                "source": letter.source_table,
                "message_id": str(letter.source_id),
                "type": letter.message_type[:500],
                "times_dead_lettered": letter.occurrence_count,
                "dead_lettered_at": letter.dead_lettered_at.isoformat(),
                "recovery_status": letter.recovery_status,
            },
        }
        for letter in purged
    )
    record_many(entries, actor=actor, action="purge", reason=reason)
    if unblock_streams:  # Wake the workers of the built-in queues, whose waiting messages can run now.
        for source in {letter.source_table for letter in purged} & set(SOURCES):
            wakeups.wake(source)
    skipped = {
        letter_id: SKIP_REASONS.get(outcome, outcome) for letter_id, outcome in outcomes.items() if outcome != "purged"
    }
    return PurgeResult(purged=len(purged), skipped=skipped)


def select_for_purge(filters: LetterFilter) -> PurgeSelection:
    """Return the letters that a purge with this filter would delete.

    To purge open or held letters, the filter must ask for their status.

    The filter's `until` acts as a minimum age: a letter must have failed before that time. A closed letter must also
    have been closed before that time. Relative times use the database clock. Letters that fail or are closed after this
    call are never included.

    Raises:
        ValidationError: The filter's search is incomplete. See `omissions.select_for_action`.
    """
    now = database_now()
    filters = filters.frozen_at(now)
    _since, until = filters.times(now)
    # The time at which the letter was closed, or NULL if it is not closed. `Greatest` ignores NULL.
    resolved_at = Case(
        When(recovery_status=RecoveryStatus.RECOVERED, then="recovered_at"),
        When(recovery_status=RecoveryStatus.PERMANENTLY_FAILED, then="given_up_at"),
        When(recovery_status=RecoveryStatus.REDELIVERED, then="redelivered_at"),
    )
    matching = [
        letters.alias(age_from=Greatest("dead_lettered_at", resolved_at)).filter(age_from__lt=until)
        for letters in select_for_action(filters, now=now, include_recovered=True)
    ]
    kept_statuses = () if filters.status else UNRESOLVED
    return PurgeSelection(
        filters=filters,
        letters=[letters.exclude(recovery_status__in=kept_statuses) for letters in matching],
        unresolved=[letters.filter(recovery_status__in=kept_statuses) for letters in matching if kept_statuses],
    )


def purge_selection(
    querysets: Sequence[QuerySet[DeadLetter]], *, user: Any, reason: str, unblock_streams: bool = False
) -> Iterator[PurgeResult]:
    """Delete the letters in `querysets` in batches, and yield the result of each batch after it commits.

    `querysets` is `PurgeSelection.letters`. Letters of sources that the user may not purge are silently left out. See
    `purge_letters` for the other arguments and the errors.
    """
    authorize_selection(user, ACTIONS["purge"].permission, *querysets)
    is_allowed = get_allowed_sources(user, ACTIONS["purge"].permission).as_filter()
    for queryset in querysets:
        letters = queryset.filter(is_allowed)
        sort_keys = letters.order_by(*keyset.ORDER).values_list("dead_lettered_at", "pk", named=True)
        cursor = None
        while batch := list(sort_keys.filter(keyset.older_than(cursor))[:MAX_PURGED]):
            cursor = Cursor(at=batch[-1].dead_lettered_at, id=batch[-1].pk)
            with transaction.atomic():
                # Apply the filter again under lock: a letter may have been resolved or reopened since it was read.
                locked = letters.filter(pk__in=[row.pk for row in batch]).order_by("pk").select_for_update(of=["self"])
                ids = [letter.pk for letter in locked.only("pk")]
                result = purge_letters(user=user, dead_letter_ids=ids, reason=reason, unblock_streams=unblock_streams)
            yield result
