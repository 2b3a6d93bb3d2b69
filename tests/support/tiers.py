"""Split the cases of a parametrized test between `make test` and `make test-all`."""

from collections.abc import Iterable
from typing import Any

import pytest


def slow_after(count: int, cases: Iterable[Any]) -> list[Any]:
    """Mark all but the first `count` values of a single parameter as slow."""
    return [pytest.param(case, marks=pytest.mark.slow if index >= count else ()) for index, case in enumerate(cases)]
