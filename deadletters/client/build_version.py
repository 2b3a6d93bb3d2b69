"""Compute the version of both distributions when they are built. pip replaces a package only if its version differs."""

import hashlib
import subprocess
from pathlib import Path

LAST_RELEASE = "0.3.0"
ROOT = Path(__file__).resolve().parents[2]
SOURCES = ("pyproject.toml", "deadletters/**/*", "queues/**/*", "static/**/*", "templates/**/*")


def compute_version() -> str:
    """Return a version such as "0.3.0.post1798331876+h3f9a0c1d".

    The time of the commit orders the versions. The digest of the source files tells them apart, even without Git.
    """
    digest = hashlib.sha256()
    for path in sorted(path for pattern in SOURCES for path in ROOT.glob(pattern)):
        if path.is_file() and "__pycache__" not in path.parts:
            digest.update(bytes(path.relative_to(ROOT)) + hashlib.sha256(path.read_bytes()).digest())
    return f"{LAST_RELEASE}.post{_read_commit_time()}+h{digest.hexdigest()[:8]}"


def _read_commit_time() -> int:
    """Return the Unix time of the current commit, or 0 without a repository or the git program."""
    command = ["git", f"--git-dir={ROOT / '.git'}", "log", "-1", "--no-show-signature", "--format=%ct"]
    try:
        return int(subprocess.run(command, capture_output=True, check=True, timeout=30).stdout)
    except (OSError, subprocess.SubprocessError):
        return 0
