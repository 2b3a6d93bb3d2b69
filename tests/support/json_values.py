"""Strict comparison of JSON values."""

import math
from typing import Any


def is_identical(first: Any, second: Any) -> bool:
    """Return True if two JSON values are equal, and all their parts also have the same type and sign.

    Unlike `==`, this distinguishes 1 from 1.0, and 0.0 from -0.0.
    """
    if type(first) is not type(second):
        return False
    match first:
        case dict():
            return first.keys() == second.keys() and all(is_identical(first[key], second[key]) for key in first)
        case list():
            return len(first) == len(second) and all(map(is_identical, first, second, strict=True))
        case float():
            return first == second and math.copysign(1, first) == math.copysign(1, second)
        case _:
            return bool(first == second)
