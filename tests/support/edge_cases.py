"""Oversized errors, long text and large integers for edge-case tests."""

import random
import string
import sys

import pytest
from django.db import connection

from deadletters.common.failures.failure import DEFAULT_LIMITS
from queues import Subject, attribute, detail

MAX_FAILURE_BYTES = 4 * (
    DEFAULT_LIMITS.message
    + DEFAULT_LIMITS.trace
    + DEFAULT_LIMITS.detail
    + 2 * DEFAULT_LIMITS.subjects * DEFAULT_LIMITS.subject
)
"""The maximum size of a stored failure, at four bytes per character. Each subject has a type and an ID."""


LARGE_IDS_JSON = """
    {"id": 1970670598291982291, "neg": -9223372036854775808, "edge": 9007199254740993,
     "in": {"list":[9007199254740995]}}
""".strip().replace("\n", "")
"""JSON with integers beyond 2**53, which change if they are converted to floats."""


PRINTABLE = string.ascii_letters + string.digits + "äöü€日本語_-./:;"


def random_text(length, seed):
    return "".join(random.Random(seed).choices(PRINTABLE, k=length))


LONG_TEXTS = {"2,800": random_text(2_800, 1), "9,000": random_text(9_000, 2), "3,000 emoji": "🦊🐝🦉" * 1_000}
long_texts = pytest.mark.parametrize("text", LONG_TEXTS.values(), ids=LONG_TEXTS.keys())
"""A decorator that runs a test once for each of `LONG_TEXTS`, which it passes as `text`."""


def stored_bytes(statement):
    """Execute an SQL query that selects a size in bytes, and return that size."""
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


def make_huge_error():
    """Return an exception that exceeds the size limits of a stored failure.

    The exception has a 6 MB message, 20,000 traceback frames, 300 chained causes, 50,000 subjects and about 10 MB of
    detail.
    """

    def recurse(depth):
        if depth == 0:
            raise ValueError("huge " + random.Random(2).randbytes(3_000_000).hex())
        recurse(depth - 1)

    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(25_000)
    try:
        recurse(20_000)
    except ValueError as exc:
        huge = exc
    finally:
        sys.setrecursionlimit(limit)
    node = huge
    for n in range(300):
        node.__cause__ = KeyError(f"cause {n} " + "y" * 10_000)
        node = node.__cause__
    attribute(huge, *(Subject("order", f"{n:06}" + "x" * 594) for n in range(50_000)))
    return detail(huge, {"blob": "z" * 6_000_000, "list": list(range(500_000)), "deep": {"k" * 9_000: "v" * 9_000}})
