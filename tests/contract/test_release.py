"""The files of a release: their metadata, their types, and how the two distributions share an environment."""

import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.contract.test_packaging import ROOT
from tests.support.client_wheel import (
    CLIENT,
    OLDEST_RELEASE,
    build_client_wheel,
    create_environment,
    read_distribution,
    read_files,
)
from tests.support.programs import skip_or_fail

pytestmark = pytest.mark.slow

FULL_NAME, CLIENT_NAME = "deadletters", "deadletters-client"
SOURCES = {FULL_NAME: ROOT, CLIENT_NAME: CLIENT}
each_distribution = pytest.mark.parametrize("name", SOURCES)

HANDLERS = """
from datetime import timedelta

from queues import Delay, Message, Subject, Terminal, attributed, handles, send


@handles("shop.Charge", max_attempts=3)
def charge(message: Message) -> None:
    with attributed(Subject("order", 42), gateway="acme"):
        if message.meta.attempts == 1:
            raise Delay(timedelta(minutes=1))
        raise Terminal("The card was declined")


def place_order(order_id: int) -> None:
    send("shop.Charge", {"order_id": order_id}, stream=str(order_id))
"""
SERVICE = """
from celery import Celery  # type: ignore[import-untyped]

from deadletters.client import Subject, Terminal, attributed, connect

app = Celery()
connect(app, build="1")


def refund(order_id: int) -> None:
    with attributed(Subject("order", order_id)):
        raise Terminal("The card was declined")
"""
MISTAKES = {
    FULL_NAME: "from queues import send\nsend('shop.Charge', {}, delay=60)\nfrom queues import sned\n",
    CLIENT_NAME: "from deadletters.client import connect\nconnect(None, token=1)\nfrom deadletters.client import con\n",
}


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Build as `make dist` does: an sdist, and from that the wheel beside it."""
    wheels = {}
    for name, source in SOURCES.items():
        directory = tmp_path_factory.mktemp(name)
        subprocess.run([sys.executable, "-m", "build", "--no-isolation", "--outdir", directory, source], check=True)
        (wheels[name],) = directory.glob("*.whl")
    return wheels


def pip(python: Path, *arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "--quiet", *arguments], check=True)


def install(python: Path, wheel: Path) -> None:
    pip(python, "install", "--no-index", "--no-deps", "--no-compile", wheel)


def run_client(python: Path) -> Path:
    """Run the client's command line, and return the directory from which it imports `deadletters`."""
    subprocess.run([python, "-I", "-m", "deadletters.client", "--help"], check=True)
    code = "import deadletters.client; print(deadletters.__file__)"
    return Path(subprocess.check_output([python, "-I", "-c", code], text=True)).parents[1]


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """An environment that has only Celery."""
    return create_environment(tmp_path / "venv", None, "celery")


def test_twine_accepts_every_file(wheels):
    files = [path for wheel in wheels.values() for path in wheel.parent.iterdir()]

    assert len(files) == 4
    subprocess.run([sys.executable, "-m", "twine", "check", "--strict", *files], check=True)


@each_distribution
def test_wheel_has_the_licence_and_a_description_without_relative_links(wheels, name):
    distribution = read_distribution(wheels[name])

    assert distribution.metadata["License-Expression"] == "Apache-2.0"
    assert distribution.metadata.get_all("License-File") == ["LICENSE"]
    assert distribution.read_text("licenses/LICENSE") == (ROOT / "LICENSE").read_text()
    assert "](" not in distribution.metadata["Description"].replace("](https://", "")


@each_distribution
def test_no_requirement_makes_pip_ask_an_index_for_our_names(wheels, name):
    assert SOURCES.keys().isdisjoint(Requirement(line).name for line in read_distribution(wheels[name]).requires)


@each_distribution
def test_sdist_gives_the_same_wheel_as_the_checkout(wheels, name, tmp_path):
    direct = build_client_wheel(tmp_path, SOURCES[name])

    assert direct.name == wheels[name].name
    assert read_files(direct) == read_files(wheels[name])


@pytest.mark.parametrize(
    ("name", "contents"),
    [
        (FULL_NAME, "CHANGELOG.md SECURITY.md deadletters deploy docs queues static templates"),
        (CLIENT_NAME, "deadletters_client deadletters_client.pth hatch_build.py"),
    ],
)
def test_sdist_contains_only_sources(wheels, name, contents):
    with tarfile.open(next(wheels[name].parent.glob("*.tar.gz"))) as archive:
        paths = [Path(member) for member in archive.getnames()]

    common = {"LICENSE", "PKG-INFO", "README.md", "pyproject.toml"}
    assert {path.parts[1] for path in paths} - {".gitignore"} == {*common, *contents.split()}
    assert [path for path in paths if path.suffix == ".pyc"] == []


def test_wheels_share_no_path(wheels):
    with zipfile.ZipFile(wheels[FULL_NAME]) as full, zipfile.ZipFile(wheels[CLIENT_NAME]) as client:
        assert set(full.namelist()).isdisjoint(client.namelist())


@pytest.mark.parametrize(("name", "remaining"), [(FULL_NAME, "deadletters_client"), (CLIENT_NAME, "site-packages")])
def test_full_distribution_wins_and_either_can_be_uninstalled(wheels, python, name, remaining):
    for wheel in wheels.values():
        install(python, wheel)
    assert run_client(python).name == "site-packages"

    pip(python, "uninstall", "--yes", name)

    assert run_client(python).name == remaining


@each_distribution
def test_wheel_replaces_the_oldest_release(wheels, python, name, tmp_path):
    archive, old = tmp_path / "old.tar", tmp_path / "old"
    if subprocess.run(["git", "archive", "-o", archive, OLDEST_RELEASE], cwd=ROOT, check=False).returncode:
        skip_or_fail("This test needs the Git history")
    old.mkdir()
    subprocess.run(["tar", "-xf", archive, "-C", old], check=True)
    install(python, build_client_wheel(tmp_path / "wheel", old / SOURCES[name].relative_to(ROOT)))
    (site,) = python.parents[1].glob("lib/*/site-packages")
    assert run_client(python).is_relative_to(site)

    install(python, wheels[name])

    modules = {str(path.relative_to(site)) for path in site.glob("deadletters*/**/*.py")}
    assert modules == {path for path in read_files(wheels[name]) if path.startswith("dead") and path.endswith(".py")}
    assert run_client(python).is_relative_to(site)


def test_editable_client_is_imported_from_the_checkout(python, tmp_path):
    build = f"from hatchling.build import build_editable; build_editable({str(tmp_path)!r})"
    subprocess.run([sys.executable, "-c", build], cwd=CLIENT, check=True)

    install(python, *tmp_path.glob("*.whl"))

    assert run_client(python) == ROOT


@pytest.mark.parametrize(("name", "code"), [(FULL_NAME, HANDLERS), (CLIENT_NAME, SERVICE)], ids=SOURCES)
def test_mypy_accepts_a_typed_project_and_finds_a_wrong_argument_or_name(wheels, name, code, tmp_path):
    python = create_environment(tmp_path / "venv", wheels[name])
    (tmp_path / "shop.py").write_text(code)
    (tmp_path / "mistake.py").write_text(MISTAKES[name])
    command = [sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "shop.py", "mistake.py"]

    result = subprocess.run(command, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)

    errors = [(line.split()[0], line.split()[-1]) for line in result.stdout.splitlines() if ": error:" in line]
    assert errors == [("mistake.py:2:", "[arg-type]"), ("mistake.py:3:", "[attr-defined]")], (
        result.stdout + result.stderr
    )
