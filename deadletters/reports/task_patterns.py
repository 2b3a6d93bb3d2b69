"""Compare task names with the shell-style patterns that workers report.

A worker chooses both, and comparing one pair can take the product of their lengths, so the work has a budget.
"""

import re
from collections.abc import Collection, Iterable
from fnmatch import translate
from time import thread_time
from typing import NamedTuple

MATCH_SECONDS = 0.15
"""CPU time, so that the result is the same on a busy server."""

_WILDCARDS = re.compile(r"\[(?:.*\]|.*)|[*?]", re.DOTALL)


class Matches(NamedTuple):
    """The names that match. Unless `is_complete`, there may be others."""

    names: set[str]
    is_complete: bool


def match_names(names: Collection[str], patterns: Iterable[str]) -> Matches:
    """Match as `fnmatchcase` does, starting with the first name, for about `MATCH_SECONDS` at most."""
    deadline = thread_time() + MATCH_SECONDS
    # A name can match only if it contains the pattern's longest plain text, which is much quicker to test.
    literals = {pattern: max(_WILDCARDS.split(pattern), key=len) for pattern in patterns}
    matched = {name for name in names if literals.get(name) == name}
    all_names = "\n".join(names)
    expressions = []
    for pattern, literal in literals.items():
        if thread_time() > deadline:
            return Matches(matched, is_complete=False)
        if names and literal != pattern and literal in all_names:
            expressions.append((literal, re.compile(translate(pattern))))
    if not expressions:
        return Matches(matched, is_complete=True)
    for name in names:
        if thread_time() > deadline:
            return Matches(matched, is_complete=False)
        if any(literal in name and regex.match(name) for literal, regex in expressions):
            matched.add(name)
    return Matches(matched, is_complete=True)
