"""Detect SQL statements that change or lock more rows than they should.

An UPDATE that lacks part of its WHERE clause still updates the row that a test checks, so the test passes. The bug
shows only in other rows. The `unrelated_rows` fixture therefore inserts *unrelated rows*, in many states, and fails
the test if they were changed or locked. None of them is due, so workers and periodic jobs have no reason to touch them.

The product sees the unrelated rows like any others. A test excludes them from its queries with `own()` or `own_sql()`:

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
"""The UUID of an unrelated row, without its last two digits.

These UUIDs sort before random ones, so a faulty query with `LIMIT 1` finds an unrelated row first.
"""
COMMON_STREAMS = [*map(stream_uuid, ("s", "a", "order-1")), UUID(int=9)]
"""The streams that most tests use. The perspective named "unrelated" has streams with the same ids."""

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
SEEDED_MODELS = {*_IS_UNRELATED, FailureGroup}


class RowVersion(NamedTuple):
    """A snapshot of one database row, for detecting whether the row is later changed or locked.

    Attributes:
        location: PostgreSQL's `ctid`. Every UPDATE changes it, even if the values stay the same.
        locked_by: PostgreSQL's `xmax`: the ID of the last transaction that has locked the row, or "0" for none.
        columns: The row's values by column name, without NULLs.
    """

    table: str
    location: str
    locked_by: str
    columns: dict[str, Any]


def own(model: type[Model]) -> QuerySet:
    """Return a QuerySet of the test's own rows of `model`, excluding those that the `unrelated_rows` fixture adds.

    This also works in a test that does not use the fixture.
    """
    if model is FailureGroup:  # `roll_up()` creates a group for the unrelated letters too.
        return FailureGroup.objects.exclude(sample_letter_id__range=_ID_RANGE)
    return model.objects.exclude(_IS_UNRELATED.get(model, Q()))


def own_sql(table: str) -> str:
    """Return an SQL condition that excludes the rows that the `unrelated_rows` fixture has added to `table`.

    The condition uses an unqualified `ctid`, so it works only in a statement on a single table.
    """
    locations = ",".join(f'"{row.location}"' for row in _read_rows() if row.table == table)
    return f"ctid <> ALL ('{{{locations}}}'::tid[])"


@contextmanager
def add_unrelated_rows() -> Iterator[None]:
    """Insert the rows of `unrelated.sql`. Fail if the `with` block updates, deletes, locks or adds unrelated rows."""
    with transaction.atomic():
        execute(_render_inserts())
    with _watch_rows(is_only_unrelated=True):
        yield


def protect_existing_rows() -> AbstractContextManager[None]:
    """Fail if the `with` block updates, deletes or locks any letter, run, stream or message that existed before it.

    Use this if a test must show that rows in a particular state are left alone. Create those rows before the block, and
    create the rows that may change inside the block.
    """
    return _watch_rows(is_only_unrelated=False)


@contextmanager
def _watch_rows(*, is_only_unrelated: bool) -> Iterator[None]:
    """Compare rows before and after the `with` block, and fail the test if any was updated, deleted or locked.

    If `is_only_unrelated` is true, only the unrelated rows are compared, and adding an unrelated row also fails.
    """
    with transaction.atomic():
        # Run the deferred foreign key checks now. They lock the referenced rows, which must not happen in the block.
        connection.check_constraints()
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
    """Return one UNION query over all watched tables. Each result is a list of the fields of a `RowVersion`."""
    selections = []
    for model, is_unrelated in _IS_UNRELATED.items():
        table = model._meta.db_table
        rows = model.objects.filter(is_unrelated if is_only_unrelated else Q())
        values = f"jsonb_build_array('{table}', ctid, xmax, jsonb_strip_nulls(to_jsonb({table})))"
        selections.append(rows.values_list(RawSQL(values, [], JSONField()), flat=True))
    return selections[0].union(*selections[1:], all=True)
