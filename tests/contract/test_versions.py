"""Only a release has a plain version, and pip installs newer code over older code, with or without Git."""

import os
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path
from runpy import run_path

import pytest
from packaging.version import Version

from deadletters.client.build_version import VERSION
from tests.contract.test_packaging import CLIENT_BUILD_FILES, ROOT

SCRIPT = "deadletters/client/build_version.py"
MODULE = "deadletters/common/example.py"


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The project's build files, with packages that are almost empty."""
    root = tmp_path / "source"
    for name in (
        MODULE,
        "deadletters/__init__.py",
        "deadletters/py.typed",
        "queues/a.sql",
        "static/a.js",
        "templates/a.html",
    ):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    (root / SCRIPT).parent.mkdir()
    (root / SCRIPT).with_name("__init__.py").touch()
    for name in (*CLIENT_BUILD_FILES, ".gitignore", "LICENSE", "pyproject.toml"):
        shutil.copy(ROOT / name, root / name)
    return root


def commit(source: Path, year: int) -> None:
    environment = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": f"{year}-01-01T00:00:00Z"}
    for command in ("init -q", "add .", "-c user.name=a -c user.email=a@example.com commit --allow-empty -qm a"):
        subprocess.run(["git", *command.split()], cwd=source, env=environment, check=True)


def tag(source: Path, name: str = f"v{VERSION}") -> None:
    subprocess.run(["git", "tag", name], cwd=source, env={"PATH": os.environ["PATH"]}, check=True)


def get_version(source: Path) -> Version:
    return Version(run_path(str(source / SCRIPT))["compute_version"]())


@pytest.mark.slow
@pytest.mark.parametrize(("directory", "name"), [(".", "deadletters"), ("deadletters/client", "deadletters_client")])
def test_release_builds_with_a_plain_version(source, directory, name):
    commit(source, 2030)
    tag(source)

    subprocess.run([sys.executable, "-m", "build", "--no-isolation"], cwd=source / directory, check=True)

    files = {path.name for path in (source / directory / "dist").iterdir()}
    assert files == {f"{name}-{VERSION}.tar.gz", f"{name}-{VERSION}-py3-none-any.whl"}
    assert get_version(source) == Version(VERSION)


@pytest.mark.parametrize("difference", ["another tag", "later commit", "edited file", "new file"])
def test_any_other_build_has_a_local_part_and_precedes_the_release(source, difference):
    commit(source, 2030)
    tag(source, f"v{VERSION}rc1" if difference == "another tag" else f"v{VERSION}")
    if difference == "later commit":
        commit(source, 2031)
    elif difference == "edited file":
        (source / MODULE).write_text("changed")
    elif difference == "new file":
        (source / "queues" / "new.py").touch()

    version = get_version(source)

    assert version.local
    assert version.base_version == VERSION
    assert version < Version(VERSION)


def test_later_commit_has_a_higher_version_even_in_a_shallow_clone(source, tmp_path):
    commit(source, 2030)
    older = get_version(source)
    commit(source, 2031)
    subprocess.run(["git", "clone", "-q", "--depth=1", source.as_uri(), tmp_path / "clone"], check=True)

    assert Version("0.3.0.post2000000000") < older < get_version(source) == get_version(tmp_path / "clone")


@pytest.mark.parametrize("name", [MODULE, "queues/a.sql", "static/a.js", "templates/a.html", "pyproject.toml"])
def test_version_follows_the_files_without_git(source, name, monkeypatch):
    older = get_version(source)
    monkeypatch.setenv("PATH", "")
    assert get_version(source) == older

    (source / name).write_text("changed")

    assert Version("0.3.0") < get_version(source) != older


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fragment", "directory"), [("", "."), ("#subdirectory=deadletters/client", "deadletters_client")]
)
def test_pip_upgrades_to_the_next_commit(source, tmp_path, fragment, directory):
    venv.create(tmp_path / "venv", symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": tmp_path / "venv"}))
    (site / "tools.pth").write_text(sysconfig.get_path("purelib"))  # For hatchling.
    pip = [sys.executable, "-m", "pip", "--python", tmp_path / "venv", "install", "--upgrade", "--no-cache-dir"]

    for content in ("# first", "# second"):
        (source / MODULE).write_text(content)
        commit(source, 2030)
        url = f"git+{source.as_uri()}{fragment}"
        subprocess.run([*pip, "--no-index", "--no-deps", "--no-build-isolation", url], check=True)

        assert (site / directory / MODULE).read_text() == content
