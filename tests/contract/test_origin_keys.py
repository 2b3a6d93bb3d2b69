"""`Origin` lists the keys of `DeadLetter.origin` that the source code names.

mypy cannot check a key in SQL, in an ORM lookup or in a template, and it accepts any key in `.get()` and with `in`. So
this test searches the source for the common ways to name a key. It does not find a key in a variable, or a key that SQL
writes with `jsonb_build_object` and that nothing reads.
"""

import re
from pathlib import Path

import pytest

from deadletters.models.origin import Origin

ROOT = Path(__file__).parents[2]

# Each pattern captures one top-level key. The name of a pattern is an example of the text that it matches.
PATTERNS = {
    "origin ->> 'key'": r"origin (?:->>?|\?) '(\w+)'",
    "origin #> '{key, nested}'": r"origin (?:#>>?|@>) '\{+\"?(\w+)",
    "origin__key": r"\borigin__(?!(?:isnull|has_key|contains)\b)(\w+?)(?:__|\b)",
    "origin__has_key='key'": r'\borigin__(?:has_key=|contains=\{)"(\w+)"',
    "origin.get('key')": r'\borigin(?: or \{\}\))?\.get\("(\w+)"',
    "'key' in letter.origin": r'"(\w+)" (?:not )?in \(?\w+\.origin\b',
    "{{ letter.origin.key }}": r"\bletter\.origin\.(\w+)\b(?!\()",
}


@pytest.fixture(scope="module")
def sources():
    paths = [*ROOT.glob("deadletters/**/*.py"), *ROOT.glob("deadletters/**/*.sql"), *ROOT.glob("templates/**/*.html")]
    # A migration may use a key that no longer exists.
    return {path: path.read_text(encoding="utf-8") for path in paths if path.parent.name != "migrations"}


@pytest.mark.parametrize("pattern", PATTERNS.values(), ids=list(PATTERNS))
def test_origin_lists_the_keys_that_the_source_names(sources, pattern):
    path_by_key = {}
    for path, text in sources.items():
        for key in re.findall(pattern, text):
            path_by_key[key] = path

    assert path_by_key, "The pattern no longer matches anything."
    assert {key: path for key, path in path_by_key.items() if key not in Origin.__annotations__} == {}
