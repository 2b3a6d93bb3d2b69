"""SQL names statuses, dispositions and failure reasons instead of giving their numbers."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
COLUMN = r"\b\w*(?:recovery_status|disposition|failure_reason|p_reason)\b"
BARE_NUMBER = re.compile(
    rf"{COLUMN}(?: \+ 0)? (?:=|<>|!=|<|>|WHEN|(?:NOT )?IN|IS (?:NOT )?DISTINCT FROM) \(?\d"
    rf"|coalesce\([\w.]*{COLUMN}, \d"
    rf"|{COLUMN} = CASE[^;,]*?(?:THEN|ELSE) \d"
)


def test_sql_has_no_bare_numbers():
    paths = [
        path
        for app in ("queues", "deadletters")
        for suffix in ("sql", "py")
        for path in ROOT.glob(f"{app}/**/*.{suffix}")
    ]

    matches = {
        f"{path.relative_to(ROOT)}: {match[0]}"
        for path in paths
        if "migrations" not in path.parts
        for match in BARE_NUMBER.finditer(path.read_text(encoding="utf-8"))
    }

    assert matches == set()
