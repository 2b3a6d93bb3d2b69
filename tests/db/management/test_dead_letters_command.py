"""Listing, triaging, editing and purging with `manage.py dead_letters`."""

import io
import json
import os
import sys
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest
import time_machine
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.base import permissions
from deadletters.base.filters import LetterFilter
from deadletters.groups import rollup
from deadletters.letters.services import bulk
from deadletters.management.subcommands.base import SystemUser
from deadletters.models import DeadLetter, Disposition, FailureGroup, Note, OperatorAction, RecoveryStatus
from queues.masking.text import MASK
from tests.support.factories import create_letter, create_user
from tests.support.shell import parse_json_lines, run

pytestmark = pytest.mark.django_db


@pytest.fixture
def set_stdin(monkeypatch):
    """Make standard input non-interactive, and return a function that sets its content."""

    def set_content(text):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))

    set_content("")
    return set_content


def test_every_filter_has_an_option(capsys):
    assert run("list", "--help").code == 0

    help_text = capsys.readouterr().out
    for name in LetterFilter.get_term_fields():
        assert f"--{name}".replace("_", "-") in help_text


def test_list_prints_json_lines_newest_first():
    old, new = create_letter(message_type="a.A"), create_letter(message_type="b.B", subjects=[("order", "42")])

    rows = parse_json_lines(run("list", "--json"))
    assert [row["dead_letter_id"] for row in rows] == [str(new.pk), str(old.pk)]
    assert (rows[0]["type"], rows[0]["status"], rows[0]["subjects"]) == ("b.B", "open", ["order:42"])
    assert [row["type"] for row in parse_json_lines(run("list", "--type=a.A", "--json"))] == ["a.A"]


def test_list_continues_from_cursor():
    letters = [create_letter() for _ in range(3)]
    first = run("list", "--limit=2", "--json")
    cursor = first.err.partition("--after=")[2].strip()

    assert [row["dead_letter_id"] for row in parse_json_lines(first)] == [str(letters[2].pk), str(letters[1].pk)]
    rest = run("list", "--limit=2", f"--after={cursor}", "--json")
    assert [row["dead_letter_id"] for row in parse_json_lines(rest)] == [str(letters[0].pk)]
    assert not rest.err


def test_closed_pipe_exits_without_traceback(monkeypatch):
    class Pipe(io.StringIO):
        def write(self, text):
            raise BrokenPipeError

    redirects = []
    monkeypatch.setattr(os, "dup2", lambda *files: redirects.append(files))
    create_letter()

    with pytest.raises(SystemExit) as raised:
        call_command("dead_letters", "list", stdout=Pipe())
    assert (raised.value.code, len(redirects)) == (1, 1)


def test_show_masks_secrets():
    letter = create_letter(payload='{"password": "hunter2!", "n": 1.10}', error="ValueError: no\npassword=hunter2!")

    for args in (["--json"], []):
        result = run("show", letter.pk, *args)
        assert result.code == 0
        assert "hunter2!" not in result.out
        assert MASK in result.out
        assert "1.10" in result.out
    assert parse_json_lines(run("show", letter.pk, "--json"))[0]["dead_letter_id"] == str(letter.pk)


@pytest.mark.parametrize(
    ("subcommand", "before", "after"),
    [
        ("hold", RecoveryStatus.PENDING, RecoveryStatus.HELD),
        ("release", RecoveryStatus.HELD, RecoveryStatus.PENDING),
        ("give-up", RecoveryStatus.PENDING, RecoveryStatus.PERMANENTLY_FAILED),
        ("reopen", RecoveryStatus.PERMANENTLY_FAILED, RecoveryStatus.PENDING),
    ],
)
def test_decision_is_applied_and_audited(subcommand, before, after):
    letter = create_letter(status=before)

    assert parse_json_lines(run(subcommand, letter.pk, "--comment=night", "--json"))[0]["success"] is True

    letter.refresh_from_db()
    assert letter.recovery_status == after
    action = OperatorAction.objects.get(dead_letter_id=letter.pk)
    assert (action.actor, action.reason) == (SystemUser().get_username(), "night")
    assert action.actor.endswith("(command line)")


def test_partial_failure_reports_each_letter():
    open_letter, recovered, missing_id = create_letter(), create_letter(status=RecoveryStatus.RECOVERED), uuid4()

    result = run("hold", open_letter.pk, recovered.pk, missing_id, "--json")
    assert result.code == 1
    assert [row["success"] for row in parse_json_lines(result)] == [True, False, False]
    assert "recovered" in parse_json_lines(result)[1]["message"]


def test_results_keep_the_order_of_the_ids_across_batches(monkeypatch):
    monkeypatch.setattr(bulk, "MAX_LETTERS", 3)
    held, opened, recovered = create_letter(), create_letter(), create_letter(status=RecoveryStatus.RECOVERED)
    missing_id = uuid4()
    run("hold", held.pk)

    result = run("hold", missing_id, held.pk, recovered.pk, opened.pk, held.pk)

    assert result.out.splitlines() == [
        f"{missing_id}  not found",
        f"{held.pk}  unchanged",
        f"{recovered.pk}  “Hold” is not possible: the letter is recovered.",
        f"{opened.pk}  updated",
    ]


def test_missing_comment_is_reported_for_each_letter():
    result = run("reopen-recovered", create_letter(status=RecoveryStatus.RECOVERED).pk)

    assert result.code == 1
    assert "--comment" in result.out


def test_number_of_queries_does_not_grow_with_the_ids():
    counts = []
    for letter_count in (2, 12):
        ids = [create_letter().pk for _ in range(letter_count)]
        with CaptureQueriesContext(connection) as queries:
            assert run("give-up", *ids).code == 0
        counts.append(len(queries))

    assert counts[1] <= counts[0]


@pytest.mark.parametrize(
    ("subcommand", "before"),
    [
        ("hold", RecoveryStatus.PENDING),
        ("release", RecoveryStatus.HELD),
        ("give-up", RecoveryStatus.PENDING),
        ("reopen", RecoveryStatus.PERMANENTLY_FAILED),
    ],
)
def test_decision_for_a_filter_needs_confirmation(set_stdin, subcommand, before):
    letter, other = (create_letter(message_type=name, status=before) for name in ("a.A", "b.B"))
    create_letter(message_type="a.A", status=RecoveryStatus.RECOVERED)

    refused = run(subcommand, "--all", "--type=a.A")
    assert refused.code == 2
    assert " 1 dead letter?" in refused.err
    assert not OperatorAction.objects.exists()

    result = run(subcommand, "--all", "--type=a.A", "--yes", "--json")
    assert result.code == 0
    assert [row["dead_letter_id"] for row in parse_json_lines(result)] == [str(letter.pk)]
    assert DeadLetter.objects.get(recovery_status=before) == other


@pytest.mark.parametrize(
    "args",
    [[], ["--all"], ["--type=a.A"], [uuid4(), "--all", "--type=a.A"]],
    ids=["none", "no filter", "no --all", "both"],
)
def test_decision_needs_one_kind_of_selection(args):
    create_letter(message_type="a.A")

    assert run("give-up", *args, "--yes").code == 2
    assert not OperatorAction.objects.exists()


def test_note_on_letter_or_group():
    letter = create_letter()
    rollup.roll_up()

    assert run("note", letter.pk, "--text=look").code == 0
    assert run("note", "--group", FailureGroup.objects.get().pk, "--text", "all of them").code == 0
    assert set(Note.objects.values_list("text", "author")) == {
        ("look", SystemUser().get_username()),
        ("all of them", SystemUser().get_username()),
    }
    assert run("note", "--text=x").code == 2


def test_triage_sets_and_clears_fields():
    letter = create_letter()
    rollup.roll_up()
    group = FailureGroup.objects.get()

    result = run("triage", letter.pk, "--owner=ann", "--comment=night", "--json")
    assert parse_json_lines(result)[0]["after"] == {"owner": "ann"}
    assert run("triage", letter.pk, "--owner=").out.strip() == "owner: ann → -"
    assert parse_json_lines(run("triage", letter.pk, "--owner=", "--json")) == [{"before": {}, "after": {}}]
    args = ["--state=fixed", "--fixed-in-build=b9", "--ticket=OPS-1", "--decision=hold"]
    assert run("triage", "--group", group.pk, *args).code == 0
    group.refresh_from_db()
    assert (group.fixed_in_generation, group.ticket) == ("b9", "OPS-1")
    assert group.operator_disposition == Disposition.HOLD_INDEFINITELY
    assert OperatorAction.objects.first().reason == "night"


@pytest.mark.parametrize(
    ("args", "error_hint"),
    [
        (["--owner=x"], "--group"),
        (["ID"], "--owner"),
        (["--group=ID", "--mute-until=soon"], "--mute-until"),
        (["ID", "--mute-until=2099-01-01T12:00"], "Mute"),
        (["ID", "--ticket=x"], "Ticket"),
        (["--group=ID", "--decision=retry"], "--decision"),
        (["--group=ID", "--decision=give_up"], "none or hold"),
        (["--group=ID", "--decision=retry_now"], "none or hold"),
    ],
)
def test_invalid_triage_is_a_usage_error(args, error_hint):
    letter = create_letter()
    rollup.roll_up()
    ids = {"ID": str(letter.pk), "--group=ID": f"--group={FailureGroup.objects.get().pk}"}

    result = run("triage", *(ids.get(arg, arg) for arg in args))
    assert (result.code, error_hint in result.err) == (2, True)
    assert not OperatorAction.objects.exists()


def test_mute_until_a_letter_count_is_refused():
    create_letter()
    rollup.roll_up()

    result = run("triage", f"--group={FailureGroup.objects.get().pk}", "--owner=olga", "--mute-until-count=5")

    assert result.code != 0
    assert "--mute-until-count" in result.err
    assert not OperatorAction.objects.exists()


def test_as_option_uses_name_and_permissions():
    letter = create_letter()
    create_user("olga", "Operators")
    create_user("vic", "Viewers")

    assert run("hold", letter.pk, "--as=olga").code == 0
    assert set(OperatorAction.objects.values_list("actor", flat=True)) == {"olga"}
    result = run("release", letter.pk, "--as=vic")
    assert (result.code, permissions.RECOVER in result.err) == (1, True)
    assert run("list", "--as=vic").code == 0


@pytest.mark.parametrize("subcommand", ["list", "show", "hold", "note", "edit", "purge", "recover", "run-scheduled"])
def test_user_without_permissions_is_denied(subcommand, set_stdin):
    letter = create_letter(error="the secret of the letter")
    create_user("sam")
    args = {
        "list": [],
        "run-scheduled": [],
        "note": [letter.pk, "--text=x"],
        "edit": [letter.pk, "--show"],
        "purge": [letter.pk, "--comment=x", "--yes"],
    }.get(subcommand, [letter.pk])

    result = run(subcommand, *args, "--as=sam")
    assert (result.code, result.out) == (1, "")
    assert "secret" not in result.err
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize(
    ("args", "error_hint"),
    [
        (["list", "--status=exploded"], "exploded"),
        (["list", "--limit=0"], "--limit"),
        (["list", "--after=yesterday"], "cursor"),
        (["list", "--as=nobody"], "nobody"),
        (["list", "--subject=42"], "type:id"),
        (["show", "42"], "invalid UUID"),
        (["hold"], "--all"),
        (["explode"], "invalid choice"),
        ([], "required"),
    ],
)
def test_invalid_arguments_are_reported(args, error_hint):
    result = run(*args)

    assert error_hint in result.err
    assert result.code in (1, 2)  # call_command() turns argparse errors into exit code 1.
    if "=" in "".join(args):
        assert result.code == 2


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("recover {id} --timeout=5", "--timeout"),
        ("recover {id} --dry-run --wait", "--wait"),
        ("recover {id} --edited-file={file} --rate=1", "--edited-file"),
        ("recover {id} --edited-file=", "--edited-file"),
        ("recover {id} --patch-file=", "--patch-file"),
        ("recover {id} --yes --starts-at=", "--starts-at"),
        ("edit {id} --show --row-version=0", "--row-version"),
        ("edit {id} --show --comment=x", "--comment"),
        ("apply-retention --dry-run --seconds=5", "--seconds"),
        ("purge --all --status=open --type= --comment=x --yes", "--type"),
        ("hold {id} --as=", "--as"),
        ("import --file=", "argument --file"),
    ],
)
def test_option_that_would_have_no_effect_is_rejected(command, option, tmp_path):
    letter = create_letter()
    file = tmp_path / "payload.json"
    file.write_text("7")

    result = run(*(argument.format(id=letter.pk, file=file) for argument in command.split()))

    assert result.code != 0
    assert option in result.err
    assert not OperatorAction.objects.exists()


def test_missing_letter_fails():
    result = run("show", uuid4())

    assert (result.code, result.out) == (1, "")
    assert "Not found" in result.err


def test_oversized_payload_is_replaced_from_a_file(tmp_path):
    letter = create_letter()
    DeadLetter.objects.update(envelope_raw=b" " * 17_000_000 + b"1")
    file = tmp_path / "payload.json"
    file.write_text("2")

    assert run("edit", letter.pk, f"--file={file}", "--comment=x").code == 0
    assert DeadLetter.objects.get().edited_version == 2


def test_edit_from_file_preserves_masked_values(tmp_path):
    letter = create_letter(payload='{"password": "hunter2!", "city": "Bonn"}')
    draft = parse_json_lines(run("edit", letter.pk, "--show", "--json"))[0]
    assert "hunter2!" not in draft["payload"]
    file = tmp_path / "payload.json"
    file.write_text(draft["payload"].replace("Bonn", "Ulm"))

    args = ["--comment=moved", f"--row-version={draft['row_version']}"]
    result = run("edit", letter.pk, "--file", file, *args, "--json")

    assert parse_json_lines(result) == [{"dead_letter_id": str(letter.pk), "version": 2}]
    assert json.loads(DeadLetter.objects.get().envelope)["event_data"] == {"password": "hunter2!", "city": "Ulm"}
    assert run("edit", letter.pk, "--file", file, *args).code == 1
    assert run("edit", letter.pk, "--restore=1", "--comment=was right").code == 0
    assert json.loads(DeadLetter.objects.get().envelope)["event_data"]["city"] == "Bonn"


def test_edit_from_stdin(set_stdin):
    letter = create_letter()
    set_stdin('{"order_id": "43"}')

    assert run("edit", letter.pk, "--file=-", "--comment=typo").code == 0
    assert json.loads(DeadLetter.objects.get().envelope)["event_data"] == {"order_id": "43"}


@pytest.mark.parametrize(
    ("text", "args", "error_hint"),
    [
        ("{", ["--comment=x"], "line 1"),
        ("{}", [], "comment"),
    ],
)
def test_invalid_edit_is_a_usage_error(set_stdin, text, args, error_hint):
    set_stdin(text)
    result = run("edit", create_letter().pk, "--file=-", *args)

    assert (result.code, error_hint in result.err) == (2, True)


def test_missing_file_is_a_usage_error():
    assert run("edit", create_letter().pk, "--file=/nowhere/at/all", "--comment=x").code == 2


def test_purge_by_id_and_filter(set_stdin):
    first, *others = [create_letter(message_type="a.A") for _ in range(3)]
    other = create_letter(message_type="b.B")

    assert parse_json_lines(run("purge", first.pk, "--comment=requested", "--yes", "--json")) == [
        {"purged": 1, "skipped": 0}
    ]
    result = run("purge", "--all", "--type=a.A", "--status=open", "--comment=requested", "--yes")
    assert (result.code, "2 purged" in result.out) == (0, True)
    assert DeadLetter.objects.get() == other
    assert OperatorAction.objects.filter(action="purge").count() == len(others) + 1


def test_purge_age_counts_from_resolution_on_the_database_clock():
    now = timezone.now()
    _old, recent = (
        create_letter(status=RecoveryStatus.RECOVERED, dead_lettered_at=now - timedelta(days=30)) for _ in range(2)
    )
    DeadLetter.objects.filter(pk=recent.pk).update(recovered_at=now)

    with time_machine.travel(now + timedelta(days=365)):  # Only this process's clock is wrong.
        result = run("purge", "--all", "--status=recovered", "--until=14d", "--comment=x", "--yes")

    assert result.code == 0
    assert [letter.pk for letter in DeadLetter.objects.all()] == [recent.pk]


def test_purge_reports_skipped_letters(set_stdin):
    purgeable, in_flight = create_letter(), create_letter(status=RecoveryStatus.RECOVERING)

    result = run("purge", purgeable.pk, in_flight.pk, "--comment=requested", "--yes", "--json")
    assert result.code == 1
    assert parse_json_lines(result) == [{"purged": 1, "skipped": 1}]
    assert str(in_flight.pk) in result.err


@pytest.mark.parametrize(
    "args",
    [
        ["--comment=x", "--yes"],
        ["--comment=x", "--yes", "--all"],
        ["--comment=x", "--yes", "--everything", "--type=a"],
        ["--comment=x", "--yes", "--type=a"],
        ["--comment=x", "--all", "--type=shop.PlaceOrder"],
    ],
)
def test_purge_requires_selection_and_confirmation(set_stdin, args):
    create_letter()

    assert run("purge", *args).code == 2
    assert DeadLetter.objects.count() == 1


@pytest.mark.parametrize("selection", [["--everything"], ["--all", "--until=0m"], ["--all", "--source=inbox"]])
def test_purge_keeps_unresolved_letters_unless_it_names_their_status(selection):
    for status in RecoveryStatus:
        create_letter(status=status)
    statuses = DeadLetter.objects.order_by("recovery_status").values_list("recovery_status", flat=True)

    result = run("purge", *selection, "--comment=x", "--yes")

    assert (result.code, "--status" in result.err) == (0, True)
    assert list(statuses.all()) == [RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD]
    assert run("purge", "--all", "--status=held", "--comment=x", "--yes").code == 0
    assert list(statuses.all()) == [RecoveryStatus.PENDING, RecoveryStatus.RECOVERING]


def test_purge_until_a_date_keeps_that_day():
    create_letter(dead_lettered_at="2026-01-30T23:59Z")
    kept = create_letter(dead_lettered_at="2026-01-31T00:00Z")

    result = run("purge", "--all", "--status=open", "--until=2026-01-31", "--yes", "--comment=x")

    assert list(DeadLetter.objects.all()) == [kept]
    assert "2026-01-31 00:00 UTC" in result.err


def test_preview_shows_the_end_of_the_last_day():
    create_letter()

    result = run("recover", "--dry-run", "--all", "--until=2026-01-31")

    assert "2026-02-01 00:00 UTC" in result.out + result.err


@pytest.mark.parametrize(("reply", "remaining"), [("n", 1), ("y", 0)])
def test_purge_prompts_on_a_terminal(monkeypatch, reply, remaining):
    letter = create_letter()
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: reply))

    result = run("purge", letter.pk, "--comment=x")

    assert "1 dead letter? [y/N]" in result.err
    assert DeadLetter.objects.count() == remaining


def test_prompt_names_the_environment(monkeypatch, settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {"ENVIRONMENT": "production"}
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: "n"))

    assert "[production] " in run("purge", create_letter().pk, "--comment=x").err
