"""The rows of raw SQL queries."""

import pytest

from queues.db import as_dict, fetch_all, fetch_value

pytestmark = pytest.mark.django_db


def test_rows_are_tuples_with_named_fields():
    (row,) = fetch_all("SELECT 7 AS id, 'mail' AS lane")
    assert (row.id, row.lane) == row == (7, "mail")
    assert as_dict(row, without="id") == {"lane": "mail"}


def test_a_column_can_have_the_name_of_a_tuple_method():
    (row,) = fetch_all("SELECT count(*), 5 AS index")
    assert (row.count, row.index) == (1, 5)


def test_unnamed_and_repeated_columns_are_named_after_their_position():
    (row,) = fetch_all("SELECT 1, 2 AS n, 3 AS n")
    assert row._asdict() == {"_0": 1, "n": 2, "_2": 3}


def test_a_query_can_return_no_rows():
    assert fetch_all("SELECT 1 WHERE false") == []
    assert fetch_value("SELECT 1 WHERE false") is None
