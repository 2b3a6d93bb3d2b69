"""The guides' upgrade and restore commands stop at the first failure, in a script and when they are pasted."""

import os
import subprocess

import pytest

from tests.support.host_project import read_guide_block

# Records its call, and fails if that is call number $FAILING_STEP.
PROGRAM = """#!/bin/sh
echo "${0##*/} $*" >> calls
[ "$(wc -l < calls)" -ne "$FAILING_STEP" ]
"""
SHELLS = {"script": ["sh"], "pasted": ["bash", "--norc", "-i"]}


@pytest.fixture(params=SHELLS)
def run_block(request, tmp_path):
    """Return a function that runs commands, and returns their exit status and the calls that they made."""
    for name in ("systemctl", "deadletters", "pip", "python", "pg_dump", "docker", "cat", "cp"):
        (tmp_path / name).write_text(PROGRAM)
        (tmp_path / name).chmod(0o755)

    def run(block, failing_step=0):
        (tmp_path / "calls").write_text("")
        environment = {"PATH": f"{tmp_path}:{os.defpath}", "HOME": str(tmp_path), "DATABASE_URL": "postgresql://"}
        result = subprocess.run(
            SHELLS[request.param],
            input=f"{block}status=$?\nfalse\necho $status\n",  # The shell must stay open, also after a later failure.
            env=environment | {"FAILING_STEP": str(failing_step)},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=True,
            start_new_session=True,
            timeout=60,
        )
        return int(result.stdout), (tmp_path / "calls").read_text().splitlines()

    return run


@pytest.mark.parametrize(
    ("page", "title", "steps"),
    [
        ("deploy.md", "Upgrade", 4),
        ("scale.md", "Move", 3),
        ("upgrade.md", "Upgrade", 6),
        ("upgrade.md", "Upgrade the containers", 4),
        ("upgrade.md", "Upgrade a client", 3),
        ("upgrade.md", "Upgrade the servers", 3),
        ("backup.md", "After a restore", 2),
    ],
)
def test_nothing_runs_after_a_failed_step(run_block, page, title, steps):
    block = read_guide_block(title, page)
    status, calls = run_block(block)
    assert (status, len(calls)) == (0, steps)

    for step in range(1, steps + 1):
        status, calls = run_block(block, failing_step=step)
        assert (status, len(calls)) == (1, step)


@pytest.mark.parametrize(
    ("page", "title", "options"),
    [
        ("deploy.md", "Upgrade", "--upgrade --upgrade-strategy eager"),
        ("upgrade.md", "Upgrade the containers", "build --pull --no-cache"),
    ],
)
def test_upgrade_of_the_stand_alone_product_includes_its_dependencies(page, title, options):
    assert options in read_guide_block(title, page)
