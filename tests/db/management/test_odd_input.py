"""Commands treat users' text as text, and refuse odd arguments clearly."""

import json

import pytest

from queues.models import SourcePause
from tests.support.factories import create_letter
from tests.support.shell import run

pytestmark = pytest.mark.django_db

HOSTILE = "a\x1b[2J\x9b\u2028\nforged"


@pytest.fixture
def letter():
    letter = create_letter(message_type=HOSTILE, subjects=[("order", HOSTILE)])
    assert run("note", letter.pk, "--text", HOSTILE).code == 0
    assert run("pause", "inbox", "--comment", HOSTILE).code == 0
    return letter


@pytest.mark.parametrize("command", ["list", "pauses", "show"])
def test_text_neither_controls_the_terminal_nor_starts_a_line(letter, command):
    output = run(command, *[letter.pk] * (command == "show")).out

    assert "forged" in output
    assert not {"\x1b", "\x9b"} & set(output)
    assert not [line for line in output.splitlines() if line.startswith("forged")]


def test_json_has_no_raw_control_character_and_keeps_its_values(letter):
    (line,) = run("show", letter.pk, "--json").out.splitlines()

    assert line.isascii()
    assert json.loads(line)["notes"][0]["text"] == HOSTILE


@pytest.mark.parametrize("command", ["give-up", "hold", "show"])
def test_every_subcommand_accepts_yes(command):
    assert run(command, create_letter().pk, "--yes").code == 0


@pytest.mark.parametrize(
    "arguments", [["list", "--as", "\udcff"], ["pause", "inbox", "\udcff"], ["pause", "recovery", "--source", "\udcff"]]
)
def test_argument_that_is_not_utf_8_is_refused(arguments):
    result = run(*arguments)

    assert (result.code, "not valid UTF-8" in result.err) == (2, True)


def test_time_with_an_offset_that_postgresql_refuses_is_stored_in_utc():
    assert run("pause", "inbox", "--until", "2999-01-01T00:00-16:00").code == 0

    assert SourcePause.objects.get().until.isoformat() == "2999-01-01T16:00:00+00:00"


@pytest.mark.parametrize("time", ["9999-12-31T23:00-16:00", "0001-01-01T00:00+01:00", "01/02/2999", "soon"])
@pytest.mark.parametrize(
    "command", [["pause", "inbox", "--until"], ["recover", "--everything", "--yes", "--starts-at"]]
)
def test_unusable_time_is_refused(command, time):
    create_letter()

    result = run(*command, time)

    assert (result.code, "a time" in result.err) == (2, True)
