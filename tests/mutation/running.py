"""Run tests against changed SQL, in a copy of the project so that the working tree is never changed."""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.mutation.conditions import Condition, add_probes, drop_condition
from tests.mutation.plugin import RESULTS_FILE, SELECTION_FILE

TEST_TIMEOUT_SECONDS = 90
"""Without one of its conditions, a loop may never end."""
FIRST_SQL_FILE = Path("queues/sql/delivery_log.sql")

# A probe sends a notice, once per transaction, because a row would be rolled back with the test. Its cost makes the
# planner check the other conditions first.
_PROBE_SQL = """
CREATE FUNCTION mutation_probe(p_number integer) RETURNS boolean LANGUAGE plpgsql STABLE COST 200 AS $$
BEGIN
    IF current_setting('mutation.probe_' || p_number, true) IS DISTINCT FROM 'recorded' THEN
        PERFORM set_config('mutation.probe_' || p_number, 'recorded', true);
        RAISE INFO 'mutation probe' USING DETAIL = p_number;
    END IF;
    RETURN false;
END $$;
"""


@dataclass
class Result:
    """The result of one test, with the numbers of the probes that it has reached."""

    test: str
    has_failed: bool = False
    seconds: float = 0
    probes: set[int] = field(default_factory=set)


class ProjectCopy:
    """A copy of the working tree in an empty directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        ignored = shutil.ignore_patterns(".git", ".venv*", ".*_cache", "__pycache__", "build", "dist")
        shutil.copytree(".", directory, ignore=ignored, symlinks=True, dirs_exist_ok=True)

    def find_related_tests(self, conditions: list[Condition], pytest_args: list[str]) -> dict[Condition, list[str]]:
        """Return the ids of the tests that could notice the absence of each condition, fastest first.

        Raises:
            RuntimeError: A test fails with the original SQL.
        """
        files = {}
        for path in {FIRST_SQL_FILE, *(condition.path for condition in conditions)}:
            numbered = {number: condition for number, condition in enumerate(conditions) if condition.path == path}
            files[path] = add_probes(self._read(path), numbered)
        files[FIRST_SQL_FILE] = _PROBE_SQL + files[FIRST_SQL_FILE]

        results = sorted(self._run_pytest(files, ["--create-db", *pytest_args]), key=lambda result: result.seconds)
        self.require_passing([result.test for result in results if result.has_failed])
        return {
            condition: [result.test for result in results if number in result.probes or result.has_failed]
            for number, condition in enumerate(conditions)
        }

    def find_failing_test(self, tests: list[str], *, without: Condition | None = None) -> str | None:
        """Run tests in the given order, optionally without a condition. Return the id of the first that fails."""
        if not tests:
            return None
        files = {without.path: drop_condition(self._read(without.path), without)} if without else {}
        modules = sorted({test.partition("::")[0] for test in tests})
        (self.directory / SELECTION_FILE).write_text(json.dumps(tests))
        results = self._run_pytest(files, ["--exitfirst", *modules])
        (self.directory / SELECTION_FILE).unlink()
        return next((result.test for result in results if result.has_failed), None)

    def require_passing(self, tests: list[str]) -> None:
        """Raise RuntimeError unless the tests pass with the original SQL. A broken test would catch anything."""
        if broken_test := self.find_failing_test(tests):
            raise RuntimeError(f"Nothing can be measured, because {broken_test} fails with the original SQL.")

    def _read(self, path: Path) -> str:
        return (self.directory / path).read_text()

    def _run_pytest(self, files: dict[Path, str], pytest_args: list[str]) -> list[Result]:
        """Run pytest while `files` have the given text. Its call of `migrate` installs the changed functions.

        Raises:
            RuntimeError: pytest could not run the tests.
        """
        originals = {path: self._read(path) for path in files}
        self._write({**files, RESULTS_FILE: ""})
        options = ["-p", "tests.mutation.plugin", "--reuse-db", "--tb=no", f"--timeout={TEST_TIMEOUT_SECONDS}"]
        process = subprocess.run(
            [sys.executable, "-m", "pytest", *options, *pytest_args],
            cwd=self.directory,
            env={**os.environ, "PYTHONPATH": str(self.directory)},
            capture_output=True,
            text=True,
        )
        self._write(originals)
        if process.returncode not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            raise RuntimeError(f"pytest could not run the tests:\n{process.stdout}{process.stderr}")

        results: dict[str, Result] = {}
        for line in self._read(RESULTS_FILE).splitlines():
            phase = json.loads(line)
            result = results.setdefault(phase["test"], Result(phase["test"]))
            result.has_failed |= phase["has_failed"]
            result.seconds += phase["seconds"]
            result.probes.update(phase["probes"])
        return list(results.values())

    def _write(self, files: dict[Path, str]) -> None:
        for path, text in files.items():
            (self.directory / path).write_text(text)
