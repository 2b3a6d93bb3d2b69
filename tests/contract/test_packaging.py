"""The contents of the wheel and the lock file."""

import re
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.support.host_project import create_host_project

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
CLIENT_BUILD_FILES = {
    f"deadletters/client/{name}"
    for name in (
        "LICENSE",
        "README.md",
        "build_version.py",
        "deadletters_client.pth",
        "hatch_build.py",
        "pyproject.toml",
    )
}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    return next(folder.glob("*.whl"))


def list_files(*folders: str) -> set[str]:
    names = {
        str(path.relative_to(ROOT))
        for folder in folders
        for path in (ROOT / folder).rglob("*")
        if path.is_file() and path.suffix != ".pyc" and path.name != ".keep"
    }
    return names - CLIENT_BUILD_FILES


def test_wheel_contains_exactly_the_source_files(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        packaged = {name for name in archive.namelist() if ".dist-info/" not in name and not name.endswith(".keep")}

    assets = {f"deadletters/{name}" for name in list_files("templates", "static")}
    assert packaged == list_files("deadletters", "queues") | assets
    assert {"deadletters/py.typed", "queues/py.typed"} <= packaged
    assert any(name.endswith(".sql") for name in packaged)
    assert any(name.endswith(".html") for name in packaged)


@pytest.mark.slow
def test_wheel_works_in_new_django_project(wheel: Path, tmp_path: Path) -> None:
    installed = tmp_path / "installed"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(installed)

    with create_host_project(tmp_path / "host", PYTHONPATH=str(installed)) as host:
        host.manage("migrate")
        status, template = host.evaluate("""
            from django.template.loader import get_template
            result = sign_in().get("/dead-letters/").status_code, get_template("deadletters/base.html").origin.name
        """)

    assert status == 200
    assert Path(template).is_relative_to(installed)


@pytest.mark.parametrize(
    ("filename", "extra_names"),
    [("requirements.lock", ["standalone", "dev"]), ("requirements-run.lock", ["standalone"])],
)
def test_lock_pins_every_dependency_with_hashes(filename: str, extra_names: list[str]) -> None:
    lock = (ROOT / filename).read_text()
    pinned = {re.split(r"[ =]", line)[0] for line in lock.splitlines() if re.match(r"\w", line)}
    extras = PYPROJECT["project"]["optional-dependencies"]
    requirements = [*PYPROJECT["project"]["dependencies"], *(line for name in extra_names for line in extras[name])]
    names = {re.split(r"[\[<>=! ]", line)[0] for line in requirements} - {"deadletters"}

    assert names <= pinned
    assert ("pytest" in pinned) == ("dev" in extra_names)
    assert "://" not in lock
    assert all(re.match(r"[\w-]+==", line) for line in lock.splitlines() if re.match(r"\w", line))
    assert all("--hash=sha256:" in entry for entry in re.split(r"\n(?=\w)", lock))


def test_uv_is_pinned_with_hashes() -> None:
    assert re.fullmatch(r"uv==[\d.]+( \\\n +--hash=sha256:\w+)+\n", (ROOT / "requirements-uv.lock").read_text())


def test_requirements_leave_versions_and_builds_to_the_host():
    """Each has a floor, which `.ci/run` tests, and no extra. Only Celery has an upper bound."""
    extras = PYPROJECT["project"]["optional-dependencies"]
    optional = [line for name in ("alerts", "api", "kafka", "sqs") for line in extras[name]]
    requirements = [*PYPROJECT["project"]["dependencies"], *optional]

    assert [line for line in requirements if not re.fullmatch(r"[\w-]+>=[\d.]+", line)] == ["celery>=5.7,<6"]


def test_no_message_suggests_installing_the_package_by_name() -> None:
    """The package is not on PyPI, so the name could install someone else's code."""
    sources = [path for package in ("deadletters", "queues") for path in (ROOT / package).rglob("*.py")]

    assert [path for path in sources if re.search(r"deadletters\[|pip install \W?deadletters", path.read_text())] == []
