"""The client's own wheel. TEST_CLIENT_PYTHON names an environment into which `.ci/run` has installed it with pip."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from deadletters.client.build_version import compute_version
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import DeadLetter, RemoteSource
from tests.contract.test_packaging import PYPROJECT, ROOT, list_files
from tests.support.client_wheel import build_client_wheel, create_environment, read_distribution, read_files
from tests.support.workers import eventually

pytestmark = pytest.mark.slow

APP = """
import pkgutil
from importlib import import_module
from importlib.util import find_spec

import deadletters
from celery import Celery, signals
from deadletters.client import connect

assert not any(map(find_spec, ["django", "psycopg", "redis", "queues"]))
for module in pkgutil.walk_packages(deadletters.__path__, "deadletters."):
    import_module(module.name)

app = Celery(broker="memory://")
connect(app)

@app.task(name="charge")
def charge():
    raise ValueError("declined")

signals.worker_ready.connect(lambda **_: charge.delay(), weak=False)
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_client_wheel(tmp_path_factory.mktemp("wheel"))


def test_wheel_contains_exactly_the_client_and_the_common_code(wheel):
    names = {"deadletters/__init__.py", "deadletters/py.typed", *list_files("deadletters/client", "deadletters/common")}

    files = {f"deadletters_client/{name}": (ROOT / name).read_bytes() for name in names}
    assert read_files(wheel) == files | {"deadletters_client.pth": b"deadletters_client\n"}


def test_wheel_requires_only_celery_and_has_the_versions_of_the_full_project(wheel):
    client, project = read_distribution(wheel), PYPROJECT["project"]

    names = ("amqp>", "billiard>", "celery>", "kombu>", "packaging>")
    floors = [line for line in project["dependencies"] if line.startswith(names)]
    assert set(map(Requirement, client.requires)) == set(map(Requirement, floors))
    assert (client.version, client.metadata["Requires-Python"]) == (compute_version(), project["requires-python"])


def test_git_url_gives_the_same_files(wheel, tmp_path):
    repository = shutil.copytree(ROOT / "deadletters", tmp_path / "repository" / "deadletters", symlinks=True).parent
    for name in (".gitignore", "LICENSE", "README.md", "pyproject.toml"):
        shutil.copy(ROOT / name, repository)
    for command in ("init -q", "add .", "-c user.name=test -c user.email=test@example.com commit -qm test"):
        subprocess.run(["git", *command.split()], cwd=repository, env={"PATH": os.environ["PATH"]}, check=True)

    built = build_client_wheel(tmp_path / "wheel", f"git+{repository.as_uri()}#subdirectory=deadletters/client")

    assert read_files(built) == read_files(wheel)


def test_worker_reports_a_failure_with_the_client_alone(request, live_server, transactional_db, tmp_path):
    python = os.environ.get("TEST_CLIENT_PYTHON") or create_environment(
        tmp_path / "venv", request.getfixturevalue("wheel")
    )
    (tmp_path / "shop.py").write_text(APP)
    environment = {
        "DEADLETTERS_URL": live_server.url,
        "DEADLETTERS_TOKEN": issue_token(RemoteSource.objects.create(name="shop")),
        "TMPDIR": str(tmp_path),
    }

    command = [python, "-m", "celery", "-A", "shop", "worker", "--pool", "solo"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as worker:
        try:
            eventually(lambda: worker.poll() is not None or DeadLetter.objects.exists(), "the failure is reported")
        finally:
            worker.kill()

    assert list(DeadLetter.objects.values_list("source_table", "message_type")) == [("shop", "charge")]
