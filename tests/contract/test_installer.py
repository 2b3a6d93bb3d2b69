"""`.ci/install` chooses between uv and pip, and explains its failures. Shell scripts stand in for both programs."""

import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

PYTHON = r"""#!/bin/sh
case "$*" in
  "-m venv"*) [ -z "$NO_VENV" ] && rm -rf .venv && mkdir -p .venv/bin && cp "$0" .venv/bin/python ;;
  "-m pip --version") [ -z "$NO_VENV" ] ;;
  "-m pip config list") echo "$PIP_SETTING" ;;
  *requirements-uv.lock) [ -z "$NO_UV_WHEEL$PIP_ERROR" ] && cp uv .venv/bin/uv ;;
  "-m pip install"*) echo "pip $*" >>calls; echo "$PIP_ERROR"; [ -z "$PIP_ERROR" ] ;;
esac
"""
UV = r"""#!/bin/sh
echo "uv $*" >>calls
[ -z "$INTERRUPT" ] || kill -KILL $PPID
[ -z "$UV_FAILS" ]
"""


@pytest.fixture
def install(tmp_path):
    """Return a function that runs the installer, and returns its result and the words of each installing command."""
    for name, script in (("python", PYTHON), ("uv", UV)):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)

    def install(stage, **variables):
        calls = tmp_path / "calls"
        calls.write_text("")
        command = [ROOT / ".ci/install", stage, tmp_path / "python"]
        environment = {"PATH": os.defpath, **variables}
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
        return result, [line.split() for line in calls.read_text().splitlines()]

    return install


@pytest.mark.parametrize(
    ("variables", "programs"),
    [
        ({}, ["uv", "uv"]),
        ({"PIP_SETTING": "global.cert='/company.pem'"}, ["uv", "uv"]),
        ({"PIP_SETTING": "global.index-url='https://mirror.example'"}, ["pip", "pip"]),
        ({"PIP_SETTING": ":env:.proxy='http://proxy.example'"}, ["pip", "pip"]),
        ({"NO_UV_WHEEL": "1"}, ["pip", "pip"]),
        ({"UV_FAILS": "1"}, ["uv", "pip", "pip"]),
    ],
)
def test_pip_takes_over_where_uv_cannot_work(install, variables, programs):
    result, calls = install("run", **variables)

    assert result.returncode == 0
    assert [call[0] for call in calls] == programs
    assert all(call[-3:] == ["--require-hashes", "-r", "requirements-run.lock"] for call in calls[:-1])


@pytest.mark.parametrize(
    ("variables", "remedy"),
    [
        ({"NO_VENV": "1"}, "python3-venv"),
        ({"PIP_ERROR": "WARNING: Retrying after connection broken by 'NewConnectionError'"}, "PIP_INDEX_URL"),
        ({"PIP_ERROR": "ERROR: No space left on device"}, "install.log"),
    ],
)
def test_failure_is_one_line_with_a_remedy(install, variables, remedy):
    result, _calls = install("run", **variables)

    (line,) = result.stderr.splitlines()
    assert result.returncode == 1
    assert remedy in line


def test_only_an_interrupted_installation_is_followed_by_a_reinstallation(install):
    install("run")
    install("dev", INTERRUPT="1")

    _result, (repair,) = install("dev")
    _result, (update,) = install("dev")

    assert "--reinstall" in repair
    assert "--reinstall" not in update
    assert update[-3:] == ["--require-hashes", "-r", "requirements.lock"]
