"""The gates run the right steps, and never pass by leaving something out."""

import ast
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from deadletters.conf import MAX_SECTION_TIMEOUT_SECONDS, conf
from queues.conf import conf as queues_conf
from tests.support.budgets import AMPLE_SECONDS
from tests.support.programs import require_program

ROOT = Path(__file__).parents[2]
FAKE_MAKE = """#!/bin/sh
echo "$1 ${TEST_RANDOM:-0}" >>targets
[ "$1" != "$FAILING_TARGET" ]
"""


@pytest.fixture
def run_gate(tmp_path):
    """Return a function that runs a copy of `.ci/run`, whose `make` only records its targets."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    tools = tmp_path / ".venv-tools" / "bin"
    tools.mkdir(parents=True)
    (tools / "actionlint").touch(0o755)
    (tools / "fake-make").write_text(FAKE_MAKE)
    (tmp_path / "functions").write_text(f'make() {{ sh {tools}/fake-make "$@"; }}')
    (tmp_path / "targets").touch()

    def run(*arguments, failing=""):
        environment = {"PATH": os.environ["PATH"], "BASH_ENV": str(tmp_path / "functions"), "FAILING_TARGET": failing}
        command = ["bash", tmp_path / ".ci" / "run", *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        return result, (tmp_path / "targets").read_text().splitlines()

    return run


def test_gate_stops_at_the_first_failing_step_and_names_it(run_gate):
    result, targets = run_gate("fast", "celery", failing="test")

    assert result.returncode == 1
    assert "fast" in result.stderr
    assert targets == ["system-packages 0", "install 0", "test 0"]


def test_step_of_the_full_gate_runs_alone_with_random_examples(run_gate):
    result, targets = run_gate("--full", "celery")

    assert result.returncode == 0
    assert targets == ["system-packages 1", "install 1", "test-celery 1"]


def test_unknown_step_runs_nothing(run_gate):
    result, targets = run_gate("fast", "celry")

    assert (result.returncode, targets) == (2, [])


@pytest.mark.parametrize(("ci", "outcome"), [("1", pytest.fail), ("true", pytest.fail), ("", pytest.skip)])
def test_missing_program_fails_only_in_ci_and_names_its_package(monkeypatch, ci, outcome):
    monkeypatch.setenv("CI", ci)

    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match="some-package") as raised:
        require_program("no-such-program", package="some-package")

    assert raised.type is outcome.Exception


@pytest.mark.parametrize("replaces_settings", [False, True])
def test_time_budgets_in_the_settings_are_lifted(settings, replaces_settings):
    if replaces_settings:
        settings.DEADLETTERS, settings.QUEUES = {}, {}

    assert conf().section_timeout_seconds == MAX_SECTION_TIMEOUT_SECONDS
    assert conf().page_timeout_seconds == queues_conf().drain_seconds == AMPLE_SECONDS


@pytest.mark.slow
@pytest.mark.essential
def test_conditional_expressions_are_not_nested():
    """Ruff has no rule for this."""

    def find_conditionals(tree):
        return [node for node in ast.walk(tree) if isinstance(node, ast.IfExp)]

    nested = []
    for path in [*ROOT.glob("deadletters/**/*.py"), *ROOT.glob("queues/**/*.py")]:
        for node in find_conditionals(ast.parse(path.read_text())):
            if len(find_conditionals(node)) > 1:
                nested.append(f"{path}:{node.lineno}")

    assert nested == []
