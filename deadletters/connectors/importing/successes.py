"""Remember the messages that have succeeded without a recovery token, for example on a second delivery.

Such a success closes the message's letter or adds a warning to it (see `evidence.py`). It is stored as a
`MessageSuccess`, because the failure may be imported only later.

Two different calls can have the same message ID, so a success is stored in up to two rows:

- The first row is keyed by the message's ID alone. It shows that some call with this ID has succeeded.
- The second row is written if the report has a digest of the call, or says that the task logged a problem. Its key
  includes those details, so the success of one call never overwrites the success of another.

The time of the success goes into the second row if there is one, and otherwise into the first.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID, uuid5

from django.utils import timezone

from deadletters.connectors.base import Success
from deadletters.connectors.importing.matching import MAX_CLOCK_SKEW, get_source_id
from deadletters.models import MessageSuccess


class SuccessTimes(NamedTuple):
    """When a message last succeeded, for each kind of report. None means that no time is known.

    Attributes:
        unknown_call: The report had no digest, so it may be about another call with the same ID.
        same_call: The report had the same digest (type, queue and body), and the task logged no problem.
        logged_problem: The report had the same digest, but the task logged a warning or an error before it returned.
    """

    unknown_call: datetime | None = None
    same_call: datetime | None = None
    logged_problem: datetime | None = None

    def settles_crash(self, started_at: datetime | None) -> bool:
        """Return True if the message has succeeded since `started_at`, the start of a delivery that crashed."""
        return any(time and started_at and time >= started_at for time in (self.unknown_call, self.same_call))


def _get_key(source_id: UUID, digest: str, *, has_logged_problem: bool) -> UUID:
    return uuid5(source_id, f"{digest} {has_logged_problem}")


def _list_keys(source_id: UUID, digest: str) -> list[UUID]:
    """Return the three keys under which a call's success can be stored, one for each field of `SuccessTimes`."""
    return [source_id, *(_get_key(source_id, digest, has_logged_problem=flag) for flag in (False, True))]


def save_successes(source: str, successes: Sequence[Success]) -> None:
    """Store successes, keeping the latest time under each key.

    Call `lock_imports` first, so that a concurrent import of the failure cannot miss the success.
    """
    if not successes:
        return
    reported: list[tuple[UUID, datetime | None]] = []
    now = timezone.now()
    for success in successes:
        key = get_source_id(success.identity)
        if success.digest or success.has_logged_problem:
            reported.append((key, None))  # The first row gets no time from this report.
            key = _get_key(key, success.digest, has_logged_problem=success.has_logged_problem)
        # A success from the future would close the letters of later failures.
        is_future = success.succeeded_at and success.succeeded_at > now + MAX_CLOCK_SKEW
        reported.append((key, now if is_future else success.succeeded_at))
    known = MessageSuccess.objects.filter(connector=source, source_id__in=list(dict(reported)))
    times = dict(known.values_list("source_id", "succeeded_at"))
    # Keep the latest known time for each key. A time of None never replaces a known time.
    for key, time in reported:
        times[key] = max(filter(None, [time, times.get(key)]), default=None)
    MessageSuccess.objects.bulk_create(
        [MessageSuccess(source_id=key, connector=source, succeeded_at=time) for key, time in times.items()],
        update_conflicts=True,
        unique_fields=["source_id", "connector"],
        update_fields=["imported_at", "succeeded_at"],
    )


def find_successes(messages: Iterable[tuple[UUID, str]]) -> dict[tuple[UUID, str], dict[str, SuccessTimes]]:
    """Look up the stored successes of messages, each given as (message ID as a UUID, digest).

    Returns:
        `{message: {source name: SuccessTimes}}`. A source is included if it has reported a success with that ID.
    """
    keys = {message: _list_keys(*message) for message in messages}
    rows = MessageSuccess.objects.filter(source_id__in=[key for own_keys in keys.values() for key in own_keys])
    times = {(row.connector, row.source_id): row.succeeded_at for row in rows}
    sources = {source for source, _ in times}
    successes: dict[tuple[UUID, str], dict[str, SuccessTimes]] = {}
    for (source_id, digest), own_keys in keys.items():
        successes[source_id, digest] = {
            source: SuccessTimes(*(times.get((source, key)) for key in own_keys))
            for source in sources
            if (source, source_id) in times  # Every success writes the row that is keyed by the ID alone.
        }
    return successes
