"""The commands shown on a page run, and have the same effect as its buttons."""

import shlex

import pytest
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.models import DeadLetter, FailureGroup, Note, RecoveryRun, RecoveryStatus
from deadletters.triage.groups import rollup
from deadletters.triage.letters import search
from deadletters.web.common.cli_hints import build_command
from tests.support.factories import create_letter, create_user
from tests.support.html import select
from tests.support.letter_page import submit
from tests.support.shell import parse_json_lines, run

pytestmark = pytest.mark.django_db


@pytest.fixture
def lead(signed_in):
    return signed_in(create_user("lea", "Leads"))


def get_commands(client, url):
    """Return the argument list of each command shown on a page."""
    buttons = select(client.get(url), '[data-copy^="python manage.py"]')
    return [shlex.split(button["data-copy"])[3:] for button in buttons]


def letter_url(letter):
    return reverse("deadletters:letter_detail", args=[letter.pk])


def find_command(commands, *prefix):
    (command,) = [args for args in commands if tuple(args[: len(prefix)]) == prefix]
    return command


EFFECTS = {
    "recover": RecoveryStatus.RECOVERING,
    "hold": RecoveryStatus.HELD,
    "give-up": RecoveryStatus.PERMANENTLY_FAILED,
}


@pytest.mark.parametrize("subcommand", EFFECTS)
def test_status_command_matches_its_button(page, subcommand):
    by_page, by_command = create_letter(), create_letter()
    commands = get_commands(page, letter_url(by_command))
    if subcommand == "recover":
        page.post(reverse("deadletters:letter_recover", args=[by_page.pk]))
    else:
        submit(page, "letter_set_status", by_page, decision=subcommand.replace("-", "_"))

    assert run(*find_command(commands, subcommand)).code == 0
    for letter in (by_page, by_command):
        letter.refresh_from_db()
        assert letter.recovery_status == EFFECTS[subcommand]
    assert by_page.operator_disposition == by_command.operator_disposition


@pytest.mark.parametrize(
    ("status", "subcommand"), [(RecoveryStatus.HELD, "release"), (RecoveryStatus.PERMANENTLY_FAILED, "reopen")]
)
def test_command_reopens_closed_letter(page, status, subcommand):
    letter = create_letter(status=status)

    assert run(*find_command(get_commands(page, letter_url(letter)), subcommand)).code == 0
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.PENDING


def test_letter_commands_run(lead, tmp_path, monkeypatch):
    letter = create_letter()
    commands = get_commands(lead, letter_url(letter))
    monkeypatch.chdir(tmp_path)

    assert parse_json_lines(run(*find_command(commands, "show"), "--json"))[0]["dead_letter_id"] == str(letter.pk)
    assert run(*find_command(commands, "note")).code == 0
    assert Note.objects.get().text == "…"
    assert run(*find_command(commands, "triage")).code == 0
    assert DeadLetter.objects.get().owner == "…"
    (tmp_path / "payload.json").write_text(
        run(*find_command(commands, "edit", str(letter.pk), "--show")).out.replace("42", "43")
    )
    assert run(*find_command(commands, "edit", str(letter.pk), "--file=payload.json")).code == 0
    assert DeadLetter.objects.get().edited_version == 2
    assert run(*find_command(commands, "purge"), "--yes").code == 0
    assert not DeadLetter.objects.exists()


SPECIAL_FILTERS = {"type": 'it\'s.A "type"', "owner": "-", "q": "$(touch x); `id` --all", "since": "7d"}


def test_list_commands_quote_special_characters(page):
    expected = [
        create_letter(
            message_type=SPECIAL_FILTERS["type"], error=f"x {SPECIAL_FILTERS['q']}", dead_lettered_at=timezone.now()
        )
        for _ in "ab"
    ]
    create_letter()
    search.update_index()
    url = f"{reverse('deadletters:letter_list')}?{LetterFilter(**SPECIAL_FILTERS).query()}"
    commands = get_commands(page, url)

    rows = parse_json_lines(run(*find_command(commands, "list"), "--json"))
    assert {row["dead_letter_id"] for row in rows} == {str(letter.pk) for letter in expected}
    result = run(*find_command(commands, "recover"), "--yes", "--json")
    assert (result.code, parse_json_lines(result)[0]["letters"]) == (0, 2)


def test_unfiltered_recover_uses_everything_flag(page):
    create_letter()
    args = find_command(get_commands(page, "/letters/?status="), "recover")

    assert args == ["recover", "--everything"]
    assert run(*args, "--yes").code == 0
    assert RecoveryRun.objects.get().snapshot_size == 1


def test_group_commands_run(page):
    create_letter(error="KeyError: 'a'", error_fingerprint="a" * 16)
    create_letter(error="ValueError: b", error_fingerprint="b" * 16)
    rollup.roll_up()
    group = FailureGroup.objects.first()
    commands = get_commands(page, reverse("deadletters:group_detail", args=[group.pk]))

    assert len(parse_json_lines(run(*find_command(commands, "list"), "--json"))) == 1
    assert run(*find_command(commands, "note")).code == 0
    assert Note.objects.get().group_id == group.pk
    assert run(*find_command(commands, "triage")).code == 0
    assert FailureGroup.objects.get(pk=group.pk).owner == "…"
    assert run(*find_command(commands, "recover"), "--yes").code == 0
    assert RecoveryRun.objects.get().snapshot_size == 1


def test_purge_command_requires_permission(page, lead):
    url = reverse("deadletters:letter_list", query={"status": "open"})
    create_letter()

    assert not any(args[0] == "purge" for args in get_commands(page, url))
    assert run(*find_command(get_commands(lead, url), "purge"), "--yes").code == 0
    assert not DeadLetter.objects.exists()


def test_build_command_quotes_and_omits_unset_options():
    line = build_command("runs stop", "id", comment="it's $HOME", json=False, count=None, wait=True)

    assert line == "python manage.py dead_letters runs stop id '--comment=it'\"'\"'s $HOME' --wait"


def test_subject_commands_run(page):
    expected = create_letter(subjects=[("order", "it's 42")])
    create_letter(subjects=[("order", "43")])
    commands = get_commands(page, f"{reverse('deadletters:subject_detail')}?type=order&id=it%27s+42")

    assert [row["dead_letter_id"] for row in parse_json_lines(run(*find_command(commands, "list"), "--json"))] == [
        str(expected.pk)
    ]
    assert run(*find_command(commands, "recover"), "--yes").code == 0
    assert RecoveryRun.objects.get().snapshot_size == 1
