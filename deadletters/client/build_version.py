"""Compute the version of the distributions `deadletters` and `deadletters-client` when they are built.

pip replaces an installed package only if the version differs, so every change to the code must give a new version.

A wheel that is built from an sdist does not run this code. Hatchling reads its version from the sdist's `PKG-INFO`.
"""

import hashlib
import subprocess
from pathlib import Path

VERSION = "0.10.0"
"""The release that this code is, or will become."""

ROOT = Path(__file__).resolve().parents[2]
SOURCES = ("pyproject.toml", "deadletters/**/*", "queues/**/*", "static/**/*", "templates/**/*")
GENERATED = {"__pycache__", "dist"}


def compute_version() -> str:
    """Return `VERSION` in an unchanged checkout of the release's tag, and otherwise a development version.

    An example is "0.10.0.dev1798331876+h3f9a0c1d". The number after "dev" is the time of the commit, which orders the
    versions. The text after "+h" is a digest of the source files, which tells versions apart even without Git.
    """
    tag = f"v{VERSION}"
    is_tagged = _run_git("tag", "--no-column", "--points-at=HEAD", "--list", tag) == tag
    if is_tagged and _run_git("status", "--porcelain", "--untracked-files=normal") == "":
        return VERSION
    commit_time = _run_git("log", "-1", "--no-show-signature", "--format=%ct") or 0
    return f"{VERSION}.dev{commit_time}+h{_compute_digest()}"


def _compute_digest() -> str:
    digest = hashlib.sha256()
    for path in sorted(path for pattern in SOURCES for path in ROOT.glob(pattern)):
        name = path.relative_to(ROOT)
        if path.is_file() and GENERATED.isdisjoint(name.parts):
            digest.update(bytes(name) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:8]


def _run_git(*arguments: str) -> str | None:
    """Return the output of a Git command, or None without a repository or the git program."""
    command = ["git", f"--git-dir={ROOT / '.git'}", f"--work-tree={ROOT}", "--no-optional-locks", *arguments]
    try:
        result = subprocess.run(command, capture_output=True, check=True, timeout=30)
    except OSError, subprocess.SubprocessError:
        return None
    return result.stdout.decode(errors="replace").strip()
