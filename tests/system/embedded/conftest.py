"""Fixtures for tests that start their own embedded servers."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from deadletters.standalone.__main__ import main
from tests.support.launcher import Starter, get_free_port


@pytest.fixture
def shared_tmp() -> Iterator[Path]:
    """A world-readable temporary directory. Under root, the server user cannot enter pytest's `tmp_path`."""
    directory = Path(tempfile.mkdtemp(prefix="dl-"))
    directory.chmod(0o755)
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(autouse=True)
def _clear_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("DATABASE_URL", "CELERY_BROKER_URL", "DEADLETTERS_DATA_DIR", "DEADLETTERS_PORT", "DEADLETTERS_DEMO"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def start(shared_tmp: Path) -> Iterator[Starter]:
    """Return a function that starts `deadletters` with merged output. Processes are killed after the test.

    The output goes to a pipe, unless `log` is given. Pass it for a long-running process, which a full pipe would block.
    TEST_STANDALONE_SCRIPT can name the `deadletters` script of another installation.
    """
    started: list[subprocess.Popen[str]] = []
    defaults = {"DEADLETTERS_DATA_DIR": str(shared_tmp / "data"), "DEADLETTERS_PORT": str(get_free_port())}

    def start(*arguments: str, log: Path | None = None, **environment: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "deadletters.standalone", *arguments]
        if script := os.environ.get("TEST_STANDALONE_SCRIPT"):
            command = [script, *arguments]
        variables = os.environ | defaults | environment
        with log.open("w") if log else nullcontext(subprocess.PIPE) as output:
            process = subprocess.Popen(
                command, env=variables, stdout=output, stderr=subprocess.STDOUT, text=True, start_new_session=True
            )
        started.append(process)
        return process

    yield start
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


@pytest.fixture
def run_failing(
    shared_tmp: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[..., str]:
    """Return a function that runs a `deadletters` command in this process, expects it to fail, and returns the error.

    Use `start` for an error in the Django settings, because this process has already loaded them.
    """
    defaults = {"DEADLETTERS_DATA_DIR": str(shared_tmp / "data"), "DEADLETTERS_PORT": str(get_free_port())}

    def run_failing(command: str, **environment: str) -> str:
        with monkeypatch.context() as patch:
            patch.setattr(signal, "signal", lambda *_: None)
            patch.setattr(os, "execv", lambda *_: pytest.fail("The command has started."))
            for name, value in (defaults | environment).items():
                patch.setenv(name, value)
            try:
                assert main([command]) == 1
            except SystemExit as error:
                return f"{error.code}\n"  # Python prints the message, and exits with 1.
        return capsys.readouterr().err

    return run_failing
