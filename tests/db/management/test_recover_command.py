"""The `recover` and `runs` subcommands of `manage.py dead_letters`."""

import json
import sys
import time
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.db import transaction

from deadletters.base.filters.selection import Letters
from deadletters.management.subcommands.base import SystemUser
from deadletters.models import DeadLetter, OperatorAction, RecoveryItem, RecoveryRun, RecoveryStatus
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from queues import Terminal, handles, send
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.factories import create_letter, create_user
from tests.support.shell import parse_json_lines, run

pytestmark = pytest.mark.django_db


@pytest.fixture
def flaky(handlers):
    """Register a handler that fails for the payloads in `state["broken"]`."""
    state = {"broken": set(range(1000))}

    @handles("test.Flaky", max_attempts=1)
    def handler(message):
        if message.payload in state["broken"]:
            raise Terminal("not now")

    return state


@pytest.fixture
def fail_messages(flaky):
    """Return a function that dead-letters `count` messages and returns their letters."""

    def fail(count):
        for number in range(count):
            send("test.Flaky", number)
        drain()
        return list(DeadLetter.objects.order_by("dead_lettered_at"))

    return fail


@pytest.fixture(autouse=True)
def workers(monkeypatch):
    """Dispatch runs and drain the queues whenever the command would sleep."""

    def work(_seconds):
        with transaction.atomic():
            dispatch_runs(AMPLE_SECONDS)
        drain()

    monkeypatch.setattr(time, "sleep", work)


@pytest.fixture
def no_terminal(monkeypatch):
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: False))


def test_single_letter_is_sent_without_a_run(fail_messages, flaky):
    (letter,) = fail_messages(1)
    flaky["broken"].clear()

    assert parse_json_lines(run("recover", letter.pk, "--json"))[0]["outcome"] == "sent"
    assert not RecoveryRun.objects.exists()
    again = run("recover", letter.pk)
    assert (again.code, "recovering, by" in again.out) == (1, True)


@pytest.mark.parametrize(("broken", "code", "outcome"), [(set(), 0, "recovered"), ({0}, 1, "failed")])
def test_wait_reports_result_of_single_letter(fail_messages, flaky, broken, code, outcome):
    (letter,) = fail_messages(1)
    flaky["broken"] = broken

    result = run("recover", letter.pk, "--wait", "--json")
    assert (result.code, parse_json_lines(result)[0]["outcome"]) == (code, outcome)


def test_single_letter_waits_for_its_start_time(fail_messages):
    (letter,) = fail_messages(1)

    result = run("recover", letter.pk, "--starts-at=2999-01-01T00:00+00:00", "--yes")
    dispatch_runs(AMPLE_SECONDS)

    assert result.code == 0, result.err
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING
    assert RecoveryRun.objects.get().starts_at.year == 2999


def test_single_letter_with_a_plan_option_is_recovered_in_a_run(fail_messages):
    (letter,) = fail_messages(1)

    assert run("recover", letter.pk, "--canary=0", "--yes").code == 0
    assert RecoveryRun.objects.get().plan["canary"] == 0


def test_dry_run_prints_json(fail_messages):
    (letter,) = fail_messages(1)

    (summary,) = parse_json_lines(run("recover", letter.pk, "--dry-run", "--json"))

    assert (summary["state"], summary["letters"]) == ("stopped", 1)


def test_edit_and_recover(fail_messages, flaky, tmp_path):
    (letter,) = fail_messages(1)
    flaky["broken"] = {0}
    file = tmp_path / "payload.json"
    file.write_text("7")

    result = run("recover", letter.pk, "--edited-file", file, "--comment=fix payload", "--wait", "--json")
    assert (result.code, parse_json_lines(result)[0]["outcome"]) == (0, "recovered")
    assert DeadLetter.objects.get().original_id == letter.source_id


def test_matching_letters_are_recovered_in_a_run(fail_messages, flaky):
    letters = fail_messages(7)
    other = create_letter(message_type="other.Type")
    flaky["broken"].clear()

    result = run("recover", "--all", "--type=test.Flaky", "--canary=2", "--comment=fixed", "--yes", "--wait", "--json")

    assert result.code == 0, result.err
    (summary,) = parse_json_lines(result)
    assert (summary["state"], summary["letters"], summary["totals"]["recovered"]) == ("finished", 7, 7)
    assert (summary["plan"]["canary"], summary["comment"]) == (2, "fixed")
    assert "7 letters" in result.err
    assert "test.Flaky 7" in result.err
    assert set(DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).values_list("pk", flat=True)) == {
        letter.pk for letter in letters
    }
    other.refresh_from_db()
    assert other.recovery_status == RecoveryStatus.PENDING
    actions = OperatorAction.objects.order_by("id").values_list("action", "actor")
    assert list(actions) == [(name, SystemUser().get_username()) for name in ("run_prepare", "run_start")]


def test_partial_recovery_fails(fail_messages, flaky):
    fail_messages(3)
    flaky["broken"] = {1}

    result = run("recover", "--everything", "--canary=0", "--stop-failures=never", "--yes", "--wait", "--json")
    (summary,) = parse_json_lines(result)
    assert (result.code, summary["totals"]["recovered"], summary["totals"]["failed_again"]) == (1, 2, 1)
    failed = parse_json_lines(run("runs", "items", summary["run_id"], "--state=failed_again", "--json"))
    assert [item["state"] for item in failed] == ["failed_again"]


def test_failed_canary_stops_run(fail_messages, flaky):
    fail_messages(6)

    result = run("recover", "--everything", "--canary=2", "--yes", "--wait", "--json")
    (summary,) = parse_json_lines(result)
    assert (result.code, summary["state"]) == (1, "stopped")
    assert "2 of 2" in summary["stop_message"]
    assert summary["totals"]["skipped"] == 4


def test_several_ids_create_a_run(fail_messages, flaky):
    first, second, _ = fail_messages(3)
    flaky["broken"].clear()

    result = run("recover", first.pk, second.pk, second.pk, "--yes", "--wait", "--json")
    assert (result.code, parse_json_lines(result)[0]["totals"]["recovered"]) == (0, 2)


def test_empty_selection_fails(flaky):
    result = run("recover", "--all", "--type=no.Such", "--yes", "--json")

    assert (result.code, parse_json_lines(result)[0]["state"]) == (1, "finished")


@pytest.mark.parametrize(
    ("args", "error_hint"),
    [
        ([], "--everything"),
        (["--all"], "--all"),
        (["--type=a"], "--everything"),
        (["--everything", "--type=a"], "--all"),
        (["--everything", "--canary=-1", "--yes"], "Canary"),
        (["--everything", "--rate=0", "--yes"], "Rate"),
        (["--everything", "--starts-at=soon", "--yes"], "Start"),
        (["--everything", "--stop-failures=often"], "--stop-failures"),
        (["--everything"], "--yes"),
        (["--all", "--status=broken", "--yes"], "broken"),
    ],
)
def test_invalid_arguments_create_no_run(no_terminal, args, error_hint):
    create_letter()
    result = run("recover", *args)

    assert error_hint in result.err
    assert result.code in (1, 2)
    assert not RecoveryRun.objects.exists()


def test_declining_preview_stops_run(fail_messages, monkeypatch):
    fail_messages(2)
    terminal = SimpleNamespace(isatty=lambda: True, readline=lambda: "no\n")
    monkeypatch.setattr(sys, "stdin", terminal)

    result = run("recover", "--everything")
    assert result.code == 1
    assert "[y/N]" in result.err
    assert "Warning:" in result.err
    assert RecoveryRun.objects.get().state == "stopped"
    assert not DeadLetter.objects.exclude(recovery_status=RecoveryStatus.PENDING).exists()


def test_wait_times_out(fail_messages, monkeypatch):
    fail_messages(2)
    monkeypatch.setattr(time, "sleep", lambda _: None)

    result = run("recover", "--everything", "--yes", "--wait", "--timeout=0", "--json")
    assert (result.code, parse_json_lines(result)[0]["state"]) == (1, "ready")
    assert "Stopped waiting" in result.err


def interrupt(*_args, **_kwargs):
    raise KeyboardInterrupt


@pytest.mark.parametrize("step", ["time.sleep", "deadletters.management.subcommands.wait.get_wait"])
def test_interrupted_wait_leaves_the_run_active_and_says_how_to_stop_it(fail_messages, flaky, monkeypatch, step):
    fail_messages(2)
    flaky["broken"].clear()
    monkeypatch.setattr(step, interrupt)

    result = run("recover", "--everything", "--yes", "--wait")

    assert result.code == 130
    assert f"runs stop {RecoveryRun.objects.get().pk}" in result.err.splitlines()[-1]
    dispatch_runs(AMPLE_SECONDS)
    drain()
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).exists()


@pytest.mark.parametrize("step", ["time.sleep", "deadletters.management.subcommands.wait.get_letter"])
def test_interrupted_wait_leaves_the_letter_recovering(fail_messages, monkeypatch, step):
    (letter,) = fail_messages(1)
    monkeypatch.setattr(step, interrupt)

    result = run("recover", letter.pk, "--wait")

    assert result.code == 130
    (line,) = result.err.splitlines()
    assert f"show {letter.pk}" in line
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERING


def test_interrupted_preview_sends_nothing_and_names_the_run(fail_messages, monkeypatch):
    fail_messages(2)
    monkeypatch.setattr("deadletters.management.subcommands.recover.build_preview", interrupt)

    result = run("recover", "--everything", "--yes", "--wait")

    assert result.code == 130
    assert f"runs stop {RecoveryRun.objects.get().pk}" in result.err
    assert "continues" not in result.err
    dispatch_runs(AMPLE_SECONDS)
    assert not DeadLetter.objects.exclude(recovery_status=RecoveryStatus.PENDING).exists()


def test_interrupted_confirmation_stops_the_run(fail_messages, monkeypatch):
    fail_messages(2)
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=interrupt))

    assert run("recover", "--everything").code == 130
    assert RecoveryRun.objects.get().state == "stopped"


def start_run(**options):
    args = [f"--{name}={value}" for name, value in options.items()]
    result = run("recover", "--everything", "--yes", "--json", *args)
    return parse_json_lines(result)[0]["run_id"]


def test_pause_resume_and_stop(fail_messages):
    fail_messages(4)
    run_id = start_run(canary=0, rate=0.001)
    with transaction.atomic():
        dispatch_runs(AMPLE_SECONDS)

    assert parse_json_lines(run("runs", "pause", run_id, "--comment=lunch", "--json"))[0]["state"] == "paused"
    assert run("runs", "pause", run_id).code == 2
    assert parse_json_lines(run("runs", "resume", run_id, "--json"))[0]["state"] == "running"
    (summary,) = parse_json_lines(run("runs", "stop", run_id, "--json"))
    assert SystemUser().get_username() in summary["stop_message"]
    assert RecoveryItem.objects.filter(state="waiting").count() == 0
    reasons = dict(OperatorAction.objects.values_list("action", "reason"))
    assert reasons["run_pause"] == "lunch"


def test_show_names_the_letters_that_a_run_waits_for_until_the_wait_is_ended(fail_messages):
    fail_messages(1)
    run_id = start_run()
    dispatch_runs(AMPLE_SECONDS)

    assert str(RecoveryItem.objects.get().dead_letter_id) in run("runs", "show", run_id).out
    (summary,) = parse_json_lines(run("runs", "end-wait", run_id, "--json"))
    assert (summary["waiting_for"], summary["totals"]["timed_out"]) == (None, 1)
    assert run("runs", "end-wait", run_id).code == 2


def test_start_checks_expected_count(flaky, fail_messages):
    lead = create_user("lead", "Leads")
    letters = fail_messages(3)
    run_id = services.prepare(user=lead, scope=Letters(ids=[letter.pk for letter in letters]))

    assert run("runs", "start", run_id, "--count=4").code == 2
    assert parse_json_lines(run("runs", "start", run_id, "--count=3", "--canary=1", "--json"))[0]["plan"]["canary"] == 1
    assert run("runs", "start", run_id).code == 2


def test_list_and_show_runs(fail_messages, flaky):
    fail_messages(3)
    flaky["broken"].clear()
    first = start_run(canary=0)
    create_letter(message_type="other.Type")

    assert [row["run_id"] for row in parse_json_lines(run("runs", "list", "--json"))] == [first]
    assert parse_json_lines(run("runs", "list", "--state=paused", "--json")) == []
    (summary,) = parse_json_lines(run("runs", "show", first, "--json"))
    assert (summary["letters"], summary["new_matches"]) == (3, 0)
    assert first in run("runs", "list").out
    assert "3 waiting" in run("runs", "show", first).out
    assert len(parse_json_lines(run("runs", "items", first, "--limit=2", "--json"))) == 2
    assert len(run("runs", "items", first).out.splitlines()) == 3


@pytest.mark.parametrize("action", ["show", "items", "pause", "stop", "start"])
def test_missing_run_fails(action):
    result = run("runs", action, uuid4())

    assert (result.code, result.out) == (1, "")
    assert "not found" in result.err.lower()


@pytest.mark.parametrize("group", ["Viewers", None])
def test_recovery_requires_permission(fail_messages, group):
    letters = fail_messages(2)
    create_user("sam", group)

    assert run("recover", letters[0].pk, "--as=sam").code == 1
    assert run("recover", "--everything", "--yes", "--as=sam").code == 1
    assert not RecoveryRun.objects.exists()
    assert not OperatorAction.objects.exists()
    run_id = start_run()
    for action in ("pause", "stop"):
        assert run("runs", action, run_id, "--as=sam").code == 1
    assert run("runs", "show", run_id, "--as=sam").code == (0 if group else 1)


def test_output_is_masked(fail_messages):
    create_letter(error="password=hunter2!", payload=json.dumps({"password": "hunter2!"}))
    result = run("recover", "--everything", "--yes", "--json")
    outputs = [result, run("runs", "items", parse_json_lines(result)[0]["run_id"]), run("list"), run("list", "--json")]

    assert not any("hunter2!" in output.out + output.err for output in outputs)


@pytest.mark.parametrize("decision", ["hold", "give-up"])
def test_wait_does_not_call_a_withdrawn_recovery_failed(fail_messages, monkeypatch, decision):
    (letter,) = fail_messages(1)
    monkeypatch.setattr(time, "sleep", lambda _seconds: run(decision, str(letter.pk)))

    result = run("recover", str(letter.pk), "--wait", "--json")

    assert (result.code, parse_json_lines(result)[0]["outcome"]) == (1, "withdrawn")
