"""Rows that belong to no test, and that no test may change or lock.

A statement that has lost one of its conditions still does the right thing to the row that a test checks. Only other
rows show the fault. The `unrelated_rows` fixture inserts such rows, in many states, and checks them after the test.
None of them is due, so drainers and periodic jobs have no reason to touch them.

The product sees these rows like any others. A test leaves them out of its queries with `own()` or `own_sql()`:

    assert own(DeadLetter).count() == 1
    sql(f"DELETE FROM wh_inbox WHERE {own_sql('wh_inbox')}")
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from django.db import connection, transaction
from django.db.models import JSONField, Model, Q, QuerySet
from django.db.models.expressions import RawSQL

from deadletters.contents.errors import fingerprints
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    FailureGroup,
    Note,
    Occurrence,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RecoveryToken,
)
from queues.core.messages import stream_uuid
from queues.core.outcomes import FailureReason
from queues.db import execute, uuid_array
from queues.models import (
    Arrival,
    InboxMessage,
    OutboxMessage,
    PerspectiveCursor,
    PerspectiveEvent,
    Stream,
    StreamBlock,
)
from queues.sql import name_constants, render_sql

ID_PREFIX = "00000000-0001-0000-0000-0000000000"
"""Two more digits make an id. It sorts before any random one, so a faulty `LIMIT 1` finds the unrelated row first."""
COMMON_STREAMS = [*map(stream_uuid, ("s", "a", "order-1")), UUID(int=9)]
"""The streams that most tests use. The unrelated perspective has streams with the same ids."""

_ID_RANGE = (f"{ID_PREFIX}00", f"{ID_PREFIX}ff")
_HAS_UNRELATED_ID = Q(pk__range=_ID_RANGE)
_HAS_UNRELATED_LETTER = Q(dead_letter_id__gte=_ID_RANGE[0], dead_letter_id__lte=_ID_RANGE[1])
_HAS_UNRELATED_STREAM = Q(stream_id__range=_ID_RANGE) | Q(queue="wh_perspective_events:unrelated")
_IS_UNRELATED: dict[type[Model], Q] = {
    DeadLetter: _HAS_UNRELATED_ID,
    DeadLetterPayload: _HAS_UNRELATED_LETTER,
    DeadLetterSubject: _HAS_UNRELATED_LETTER,
    Note: _HAS_UNRELATED_LETTER,
    Occurrence: _HAS_UNRELATED_LETTER,
    RecoveryToken: _HAS_UNRELATED_LETTER,
    RecoveryRun: _HAS_UNRELATED_ID,
    RecoveryItem: _HAS_UNRELATED_LETTER,
    InboxMessage: _HAS_UNRELATED_ID,
    OutboxMessage: _HAS_UNRELATED_ID,
    PerspectiveEvent: _HAS_UNRELATED_ID,
    PerspectiveCursor: Q(perspective_name="unrelated"),
    Stream: _HAS_UNRELATED_STREAM,
    StreamBlock: _HAS_UNRELATED_STREAM,
    Arrival: _HAS_UNRELATED_STREAM,
}


class RowVersion(NamedTuple):
    """A stored row.

    Attributes:
        location: PostgreSQL's `ctid`, which even an update to the same values changes.
        locked_by: PostgreSQL's `xmax`: the last transaction that has locked the row, or "0".
    """

    table: str
    location: str
    locked_by: str
    columns: dict[str, Any]


def own(model: type[Model]) -> QuerySet:
    """Return a model's rows, leaving out the unrelated ones. This also works without the fixture."""
    if model is FailureGroup:  # A roll-up creates the group of the unrelated letters.
        return FailureGroup.objects.exclude(sample_letter_id__range=_ID_RANGE)
    return model.objects.exclude(_IS_UNRELATED.get(model, Q()))


def own_sql(table: str) -> str:
    """Return the SQL condition that matches the same rows as `own()`, in a statement about one table."""
    locations = ",".join(f'"{row.location}"' for row in _read_rows() if row.table == table)
    return f"ctid <> ALL ('{{{locations}}}'::tid[])"


@contextmanager
def add_unrelated_rows() -> Iterator[None]:
    """Insert the rows of `unrelated.sql`. Fail if the block updates, deletes, locks or adds an unrelated row."""
    with transaction.atomic():
        execute(_render_inserts())
    with _watch_rows(is_only_unrelated=True):
        yield


def protect_existing_rows() -> AbstractContextManager[None]:
    """Fail if the block updates, deletes or locks a letter, run, stream or message that exists when it starts.

    This is for a test that needs neighbours in a particular state. It creates them before the block, and its own rows
    inside the block.
    """
    return _watch_rows(is_only_unrelated=False)


@contextmanager
def _watch_rows(*, is_only_unrelated: bool) -> Iterator[None]:
    with transaction.atomic():
        connection.check_constraints()  # A deferred check of a foreign key would lock its target later.
    rows_before = _read_rows(is_only_unrelated)
    yield
    rows_after = {(row.table, row.location): row for row in _read_rows(is_only_unrelated)}

    changes = []
    for before in rows_before:
        after = rows_after.pop((before.table, before.location), None)
        if after is None or after.columns != before.columns:
            changes.append(f"Updated or deleted in {before.table}: {before.columns}")
        elif after.locked_by not in (before.locked_by, "0"):  # A vacuum may clear an earlier lock.
            changes.append(f"Locked in {before.table}: {before.columns}")
    if is_only_unrelated:
        changes += [f"Written to {row.table}: {row.columns}" for row in rows_after.values()]
    if changes:
        pytest.fail("\n".join(["The test has touched rows that are not its own.", *changes]), pytrace=False)


@cache
def _render_inserts() -> str:
    placeholders = {
        "id": ID_PREFIX,
        "common_streams": f"'{uuid_array(COMMON_STREAMS)}'::uuid[]",
        "fingerprint_version": str(fingerprints.VERSION),
        "far_future": "timestamptz '2999-01-01'",
        **name_constants(FailureReason, RecoveryStatus),
    }
    return render_sql(Path(__file__).with_suffix(".sql").read_text(), placeholders)


def _read_rows(is_only_unrelated: bool = True) -> list[RowVersion]:
    return [RowVersion(*values) for values in _select_rows(is_only_unrelated).all()]


@cache
def _select_rows(is_only_unrelated: bool) -> QuerySet:
    selections = []
    for model, is_unrelated in _IS_UNRELATED.items():
        table = model._meta.db_table
        rows = model.objects.filter(is_unrelated if is_only_unrelated else Q())
        values = f"jsonb_build_array('{table}', ctid, xmax, jsonb_strip_nulls(to_jsonb({table})))"
        selections.append(rows.values_list(RawSQL(values, [], JSONField()), flat=True))
    return selections[0].union(*selections[1:], all=True)
