"""Regular expressions match alike in every supported version of Python."""

import re
from importlib import import_module
from pathlib import Path
from re import _constants, _parser

ROOT = Path(__file__).parents[2]
POSSESSIVE = re.compile(r"[*+?}]\+")


def iter_patterns(value):
    if isinstance(value, re.Pattern):
        yield value
    elif type(value) in (list, tuple, dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from iter_patterns(item)


def iter_possessive_bodies(node):
    if isinstance(node, tuple) and node and node[0] is _constants.POSSESSIVE_REPEAT:
        yield node[1][2]
    if isinstance(node, list | tuple | _parser.SubPattern):
        for child in node:
            yield from iter_possessive_bodies(child)


def test_groups_with_a_possessive_quantifier_are_atomic():
    """Before Python 3.11.5, `(?:...)*+` can keep the characters of its failed last repetition. `(?>...)*+` cannot.

    Debian 12 has Python 3.11.2. See https://github.com/python/cpython/issues/106052
    """
    paths = [path for package in ("deadletters", "queues") for path in (ROOT / package).rglob("*.py")]
    names = [
        ".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths if POSSESSIVE.search(path.read_text())
    ]
    safe = (_constants.ATOMIC_GROUP, _constants.ANY, _constants.IN, _constants.LITERAL, _constants.NOT_LITERAL)

    bodies = [
        (f"{name}.{variable}", body)
        for name in names
        for variable, value in vars(import_module(name)).items()
        for pattern in iter_patterns(value)
        for body in iter_possessive_bodies(_parser.parse(pattern.pattern, pattern.flags))
    ]

    assert bodies
    assert {name for name, body in bodies if len(body) > 1 or body[0][0] not in safe} == set()
