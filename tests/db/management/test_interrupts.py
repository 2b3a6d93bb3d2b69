"""Ctrl-C ends a command with one line and the exit status 130. `recover` and `rebuild` have tests of their own."""

import io

import pytest
from django.core.management import CommandError, call_command

from tests.support import shell
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter

pytestmark = pytest.mark.django_db

ERASE = ["erase", "--subject=order:42", "--comment=request", "--yes"]


def interrupt(*_args, **_kwargs):
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("arguments", "step", "advice"),
    [
        (ERASE, "erase.erase_subject", "incomplete"),
        (ERASE, "erase.preview_erasure", "committed"),
        (["after-restore"], "maintenance.restores.hold_backup", "before you start a worker"),
        (["reindex"], "maintenance.search_index.update_index", "--pending"),
        (["run-scheduled"], "maintenance.job_runner.wait_for_takeover", "committed"),
        (["purge", "--all", "--status=open", "--comment=old", "--yes"], "purge.purge_selection", "committed"),
    ],
)
def test_interrupted_subcommand_says_what_is_left_to_do(monkeypatch, arguments, step, advice):
    create_letter(subjects=[("order", "42")])
    monkeypatch.setattr(f"deadletters.management.subcommands.{step}", interrupt)

    result = shell.run(*arguments)

    assert result.code == 130
    assert advice in result.err.splitlines()[-1]


def test_interrupted_import_can_be_repeated_at_once(settings):
    memory = configure_memory_connector(settings)
    memory.error = KeyboardInterrupt()

    assert shell.run("import").code == 130

    memory.error = None
    assert shell.run("import").code == 0


@pytest.mark.parametrize(
    ("arguments", "step", "advice"),
    [(["send", "-"], "send.send_many", "or none"), (["stats"], "stats.Command.handle", "committed")],
)
def test_interrupted_queues_subcommand_says_what_is_left_to_do(monkeypatch, arguments, step, advice):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b'{"type": "test.N", "payload": 1}')))
    monkeypatch.setattr(f"queues.management.subcommands.{step}", interrupt)

    with pytest.raises(CommandError, match=advice) as error:
        call_command("queues", *arguments)

    assert error.value.returncode == 130
