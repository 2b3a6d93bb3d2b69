"""The list of tests behind the guarantees names only tests that exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_cited_tests_exist():
    cited = set(re.findall(r"`(test_\w+)`", (ROOT / "tests/GUARANTEES.md").read_text()))
    sources = "\n".join(path.read_text() for path in ROOT.glob("tests/**/test_*.py"))

    assert cited
    assert cited - set(re.findall(r"^def (test_\w+)", sources, re.MULTILINE)) == set()
