"""Every set-up that a guide, a page or a command shows gives letters to the tasks that log an exception."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SHOWN_FILES = ("README.md", "docs/**/*.md", "templates/**/*.html", "deadletters/**/*.py", "deadletters/**/*.md")
NOT_INSTRUCTIONS = ("deadletters/standalone/settings.py",)
BENCHMARK = "tests/bench/service.py"


@pytest.mark.parametrize(
    ("pattern", "option", "known_files"),
    [
        (
            r"connect\(\s*(?:app|celery)\w*[,)][^)\n]*",
            "fail_on_logged_exception=True",
            {"docs/how-to/deploy.md", "deadletters/web/sources.py", "deadletters/client/check.py", BENCHMARK},
        ),
        (r"BACKEND\W+[\w.]+\.CeleryConnector[^}]*", '"fail_on_logged_exception": True', {"docs/how-to/celery.md"}),
        (r"DEADLETTERS_CAPTURE_CELERY=on.*", '"fail_on_logged_exception": true', {"docs/how-to/celery.md"}),
    ],
    ids=["client", "connector", "stand-alone"],
)
def test_every_shown_setup_captures_logged_exceptions(pattern, option, known_files):
    names = {str(path.relative_to(ROOT)) for files in (*SHOWN_FILES, BENCHMARK) for path in ROOT.glob(files)}
    snippets = [
        (name, snippet)
        for name in names.difference(NOT_INSTRUCTIONS)
        for snippet in re.findall(pattern, (ROOT / name).read_text())
    ]

    assert {name for name, _ in snippets} >= known_files
    assert [(name, snippet) for name, snippet in snippets if option not in snippet] == []
