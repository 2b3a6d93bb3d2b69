"""The real code of the previous release, for the tests of an upgrade. It needs the Git history and a package index."""

import fcntl
import io
import re
import shutil
import subprocess
import sys
import tarfile
from functools import cache
from importlib.metadata import distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
COMMIT = "36cae914"
"""The Git commit of version 0.9.0."""
LAST_MIGRATION = "0004"
"""The latest migration of `queues` in that commit."""
SOURCE_DIRECTORIES = ("deadletters", "queues", "static", "templates")


@cache
def install() -> Path:
    """Return a directory for PYTHONPATH, with which this interpreter runs the previous release.

    The directory has that release's packages, and its locked libraries where the installed versions differ. It is kept
    in `.venv-previous`.
    """
    cache_directory = ROOT / ".venv-previous"
    cache_directory.mkdir(exist_ok=True)
    directory, stamp = cache_directory / "packages", cache_directory / "installed.txt"
    requirements = _list_missing_requirements()
    expected = "\n".join([COMMIT, sys.version, *requirements])
    with (cache_directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Tests run in parallel.
        if not stamp.exists() or stamp.read_text() != expected:
            stamp.unlink(missing_ok=True)
            shutil.rmtree(directory, ignore_errors=True)
            with tarfile.open(fileobj=io.BytesIO(_run_git("archive", COMMIT, *SOURCE_DIRECTORIES))) as archive:
                archive.extractall(directory)
            if requirements:
                options = ["--quiet", "--no-deps", "--no-compile", "--target", str(directory)]
                subprocess.run([sys.executable, "-m", "pip", "install", *options, *requirements], check=True)
            stamp.write_text(expected)
    return directory


def _list_missing_requirements() -> list[str]:
    """Return the pins of the previous release's lock file that this environment does not satisfy."""
    installed = {canonicalize_name(package.name): package.version for package in distributions()}
    lock_file = _run_git("show", f"{COMMIT}:requirements-run.lock").decode()
    missing = []
    for line in re.findall(r"^(\w.*) \\$", lock_file, re.MULTILINE):
        pin = Requirement(line)
        is_needed = pin.marker is None or pin.marker.evaluate()
        if is_needed and installed.get(canonicalize_name(pin.name), "0") not in pin.specifier:
            missing.append(f"{pin.name}{pin.specifier}")
    return missing


def _run_git(*arguments: str) -> bytes:
    result = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)
    assert result.returncode == 0, f"Commit {COMMIT} is needed. Try `git fetch --unshallow`. {result.stderr.decode()}"
    return result.stdout
