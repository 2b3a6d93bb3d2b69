"""The gates run the right steps, and never pass by leaving something out."""

import ast
import os
import re
import shutil
import signal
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
[ "$1" != --keep-going ] || shift
echo "$1 ${TEST_RANDOM:-0}" >>targets
echo "$2" >arguments
if [ "$1" = "$INTERRUPTED_TARGET" ]; then
  trap 'exit 2' INT  # Like pytest.
  kill -INT 0
fi
if [ "$1" = "$FAILING_TARGET" ]; then
  echo test_sample.py::test_broken >>"$TEST_FAILURES_FILE"
  exit 1
fi
"""
FAKE_PROGRAMS = """
make() { sh fake-make "$@"; }
actionlint() { make actionlint; }
shellcheck() { make shellcheck; }
python3() { return 1; }
"""
SAMPLE_TESTS = """
from itertools import product
from pytest import mark, param

CHOICES = product([[], [mark.slow]], [[], [mark.essential]], [[], [mark.query_budget]])

@mark.parametrize("n", [param(n, marks=sum(marks, [])) for n, marks in enumerate(CHOICES)])
class TestSample:
    def test_python(self, n): ...

    def test_java_by_fixture(self, n, kafka_broker): ...

    @mark.kafka
    def test_java_by_marker(self, n): ...
"""
FAILING_TESTS = """
def test_passes(): ...

def test_fails():
    assert False

def test_has_an_error(missing_fixture): ...
"""


@pytest.fixture
def run_gate(tmp_path):
    """Return a function that runs a copy of `.ci/run`, whose `make` only records its targets."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "tests").mkdir()
    shutil.copy(QUICK_LIST, tmp_path / "tests")
    (tmp_path / "fake-make").write_text(FAKE_MAKE)
    (tmp_path / "functions").write_text(FAKE_PROGRAMS)
    (tmp_path / "targets").touch()

    def run(*arguments, failing="", interrupted=""):
        environment = {
            "PATH": os.environ["PATH"],
            "BASH_ENV": str(tmp_path / "functions"),
            "FAILING_TARGET": failing,
            "INTERRUPTED_TARGET": interrupted,
        }
        result = subprocess.run(
            ["bash", tmp_path / ".ci" / "run", *arguments],
            env=environment,
            capture_output=True,
            text=True,
            timeout=60,
            start_new_session=True,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # A shell's background jobs ignore it.
        )
        return result, (tmp_path / "targets").read_text().splitlines()

    return run


def read_summary(result):
    """Return the result of each step, by the name of the step."""
    return dict(re.findall(r"^(\w+) +(\w+) +[\d-]+ s$", result.stdout, re.MULTILINE))


@pytest.mark.parametrize("options", [[], ["--full"]])
def test_gate_continues_after_a_failure_and_lists_it(run_gate, options):
    result, _targets = run_gate(*options, "quick", "celery", failing="test")

    assert result.returncode == 1
    assert read_summary(result) == {"setup": "passed", "quick": "FAILED", "celery": "passed"}
    assert result.stdout.count("test_sample.py::test_broken") == 1
    assert result.stdout.rpartition(":")[2].split() == [".ci/run", *options, "quick"]


def test_step_ends_at_its_first_failing_command(run_gate):
    result, targets = run_gate("lint", failing="actionlint")

    assert read_summary(result)["lint"] == "FAILED"
    assert targets == ["install 0", "actionlint 0"]


def test_failing_installer_fails_only_its_step(run_gate):
    result, targets = run_gate("oldest", "quick")

    assert read_summary(result) == {"setup": "passed", "oldest": "FAILED", "quick": "passed"}
    assert targets == ["install 0", "test 0"]


def test_failing_setup_fails_the_gate_but_the_steps_run(run_gate):
    result, _targets = run_gate("quick", failing="install")

    assert result.returncode == 1
    assert read_summary(result) == {"setup": "FAILED", "quick": "passed"}


def test_ctrl_c_stops_the_gate(run_gate):
    result, targets = run_gate("quick", "celery", interrupted="test")

    assert result.returncode == 130
    assert read_summary(result) == {"setup": "passed", "quick": "unfinished", "celery": "unfinished"}
    assert targets == ["install 0", "test 0"]


def test_step_of_the_full_gate_runs_alone_with_random_examples(run_gate):
    result, targets = run_gate("--full", "celery")

    assert result.returncode == 0
    assert targets == ["install 1", "test-celery 1"]


def test_full_gate_lists_every_step(run_gate):
    defined_steps = re.findall(r"^step_(\w+)\(", (ROOT / ".ci" / "run").read_text(), re.MULTILINE)

    result, targets = run_gate("--list", "--full")

    assert sorted(["setup", *result.stdout.split()]) == sorted(defined_steps)
    assert targets == []


@pytest.mark.slow
def test_pytest_records_each_failed_test_once(tmp_path):
    (tmp_path / "test_sample.py").write_text(FAILING_TESTS)
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_terminal_summary")
    environment = os.environ | {"TEST_FAILURES_FILE": str(tmp_path / "failures"), "TEST_RANDOM": "1"}
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-n", "1", "--randomly-seed=7"]

    subprocess.run([*command, "--rootdir", tmp_path, tmp_path], cwd=ROOT, env=environment, timeout=120)

    *tests, seed = (tmp_path / "failures").read_text().splitlines()
    assert tests == ["test_sample.py::test_fails", "test_sample.py::test_has_an_error"]
    assert seed.endswith("--randomly-seed=7")


def test_every_path_of_the_quick_selection_exists():
    paths = [line.partition("::")[0] for line in QUICK_PATHS]

    assert [path for path in paths if not (path.startswith("tests/") and (ROOT / path).exists())] == []


def test_single_test_of_the_quick_selection_is_no_prefix_of_another():
    """The step `fast` would deselect both, so no step would run the other."""
    for line in QUICK_PATHS:
        path, _, name = line.partition("::")
        if name:
            assert re.findall(rf"^def ({name}\w*)", (ROOT / path).read_text(), re.MULTILINE) == [name]


def test_pytest_collects_every_line_of_its_test_paths(pytestconfig):
    """In `make test`, these are the lines of the quick selection."""
    if pytestconfig.args_source == pytest.Config.ArgsSource.TESTPATHS:
        assert pytestconfig.args == pytestconfig.getini("testpaths")


def test_fast_step_runs_all_but_the_quick_selection(run_gate, tmp_path):
    run_gate("fast")

    arguments = (tmp_path / "arguments").read_text().removeprefix("ARGS=").split()
    exclusions = [f"--deselect={path}" if "::" in path else f"--ignore={path}" for path in QUICK_PATHS]
    assert arguments == ["tests", *exclusions]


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
def test_each_test_is_in_one_step_and_only_the_kafka_step_needs_java(run_gate, tmp_path):
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_itemcollected")

    def collect(step):
        run_gate(step)
        make = ["make", "--silent", "test", "PYTEST=printf '%s\\n'", "INSTALLED="]
        make += ["ARGS="]  # Otherwise those of the `make` that runs this test would apply.
        make += (tmp_path / "arguments").read_text().strip().splitlines()
        options = subprocess.check_output(make, cwd=ROOT, text=True, timeout=60).splitlines()
        command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "--collect-only", "-q"]
        output = subprocess.check_output([*command, *options, tmp_path / "test_sample.py"], cwd=ROOT, text=True)
        return sorted(re.findall(r"::TestSample::(.*)", output))

    slow_tests = collect("slow")
    selected = collect("quick") + collect("query_budget") + collect("essential") + slow_tests

    assert sorted(selected) == [f"test_python[{n}]" for n in range(8)]
    assert collect("celery") == slow_tests  # These two steps differ only in their directories.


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
