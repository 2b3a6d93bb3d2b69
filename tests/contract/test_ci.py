"""The gates run the right steps, and never pass by leaving something out."""

import ast
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from deadletters.conf import MAX_SECTION_TIMEOUT_SECONDS, conf
from queues.conf import conf as queues_conf
from tests.support.budgets import AMPLE_SECONDS
from tests.support.programs import require_program

ROOT = Path(__file__).parents[2]
QUICK_LIST = ROOT / "tests" / "quick.txt"
QUICK_PATHS = [line for line in QUICK_LIST.read_text().splitlines() if line and not line.startswith("#")]
FAKE_MAKE = """#!/bin/sh
echo "$1 ${TEST_RANDOM:-0}" >>targets
echo "$2" >arguments
[ "$1" != "$FAILING_TARGET" ]
"""
SAMPLE_TESTS = """
from pytest import mark, param

@mark.parametrize("n", [1, param(2, marks=mark.slow), param(3, marks=[mark.slow, mark.essential])])
class TestSample:
    def test_python(self, n): ...

    def test_java_by_fixture(self, n, kafka_broker): ...

    @mark.kafka
    def test_java_by_marker(self, n): ...
"""


@pytest.fixture
def run_gate(tmp_path):
    """Return a function that runs a copy of `.ci/run`, whose `make` only records its targets."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "tests").mkdir()
    shutil.copy(QUICK_LIST, tmp_path / "tests")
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
    result, targets = run_gate("quick", "celery", failing="test")

    assert result.returncode == 1
    assert "quick" in result.stderr
    assert targets == ["system-packages 0", "install 0", "test 0"]


def test_step_of_the_full_gate_runs_alone_with_random_examples(run_gate):
    result, targets = run_gate("--full", "celery")

    assert result.returncode == 0
    assert targets == ["system-packages 1", "install 1", "test-celery 1"]


def test_every_path_of_the_quick_selection_exists():
    """Pytest would ignore a missing one."""
    assert [path for path in QUICK_PATHS if not (path.startswith("tests/") and (ROOT / path).exists())] == []


def test_fast_step_runs_all_but_the_quick_selection(run_gate, tmp_path):
    run_gate("fast")

    arguments = (tmp_path / "arguments").read_text().removeprefix("ARGS=").split()
    assert arguments == ["tests", *(f"--ignore={path}" for path in QUICK_PATHS)]


def test_only_the_full_gate_has_the_kafka_step(run_gate):
    usage = run_gate("--help")[0].stderr.splitlines()

    assert [line.split()[1] for line in usage if "kafka" in line.split()] == ["--full"]
    assert run_gate("--full", "kafka")[1][-1] == "test-kafka 1"


def test_kafka_tests_fail_without_java_even_if_the_libraries_are_installed(tmp_path):
    command = [shutil.which("make"), "test-kafka", "PYTEST=true", "INSTALLED="]

    result = subprocess.run(command, cwd=ROOT, env={"PATH": str(tmp_path)}, capture_output=True, text=True, timeout=60)

    assert result.returncode != 0
    assert "JDK" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("step", ["quick", "essential", "slow", "celery"])
def test_other_steps_select_no_test_that_needs_java(run_gate, tmp_path, step):
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_itemcollected")
    run_gate(step)
    make = ["make", "--silent", "test", "PYTEST=printf '%s\\n'", "INSTALLED="]
    make += ["ARGS="]  # Otherwise those of the `make` that runs this test would apply.
    make += (tmp_path / "arguments").read_text().strip().splitlines()
    options = subprocess.check_output(make, cwd=ROOT, text=True, timeout=60).splitlines()
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "--collect-only", "-q"]

    selected = subprocess.check_output([*command, *options, tmp_path / "test_sample.py"], cwd=ROOT, text=True)

    assert "::test_python" in selected
    assert "::test_java" not in selected


def test_unknown_step_runs_nothing(run_gate):
    result, targets = run_gate("fast", "celry")

    assert result.returncode == 2
    assert targets == []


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
