"""A letter with warnings is never recovered automatically, and every interface shows them before sending it."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now
from django.utils import timezone

from deadletters.audit.log import Actor
from deadletters.base.filters.selection import Letters
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.connectors import Batch, ConnectorError
from deadletters.connectors.importing.importer import store_batch
from deadletters.groups import refingerprint
from deadletters.letters import services
from deadletters.letters.services.bulk import bulk_triage
from deadletters.lifecycle.decisions import apply_policies
from deadletters.models import (
    DeadLetter,
    Decision,
    RecoveryRun,
    RecoveryStatus,
    RunKind,
)
from deadletters.recovery import services as run_services
from deadletters.recovery import snapshot, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.queries.letter_waits import get_wait
from deadletters.web.recovery import review as run_review
from queues import Terminal
from queues.core.exceptions import NotReady
from queues.models import Destination, OutboxMessage
from queues.workers import circuits
from tests.support import shell
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector, recover_and_drain
from tests.support.draining import drain
from tests.support.html import get_form_data, get_text, select
from tests.support.runs import ALL_LETTERS, SINGLE_BATCH, reason_counts
from tests.support.scheduling import scan
from tests.support.urls import get_url
from tests.support.waiting import automate_imports

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

WARNING = "The chord will not resume."
SECRET = "hunter" + "2!"


@pytest.fixture
def memory(db, settings):
    return configure_memory_connector(settings)


@pytest.fixture
def letter(memory):
    return memory.add(identity="a", warnings=[WARNING, f"See amqp://shop:{SECRET}@broker/."])


def shows_warning(text):
    return WARNING in text and SECRET not in text


def is_sent():
    dispatch_runs(AMPLE_SECONDS)
    return OutboxMessage.objects.exists()


def gain_warning(memory):
    store_batch(memory, Batch(successes=["a"]))


def warned_by_connector(memory, user):
    return memory.add(warnings=[WARNING])


def redelivered_and_reopened(memory, user):
    letter = recover_and_drain(memory.add(), user)
    services.change_letter(dead_letter_id=letter.pk, user=user, action="reopen")
    return letter


def timed_out_and_released(memory, user):
    memory.sends_receipts = True
    letter = recover_and_drain(memory.add(), user)
    DeadLetter.objects.update(last_recovery_at=Now() - timedelta(days=1), redelivered_at=Now() - timedelta(days=1))
    assert timeouts.sweep() == 1
    services.change_letter(dead_letter_id=letter.pk, user=user, action="release")
    return letter


def warned_by_second_failure(memory, user):
    letter = recover_and_drain(memory.add(), user)
    memory.fail_again(memory.redelivered[0], warnings=[WARNING])
    return letter


def succeeded_before_the_import(memory, user):
    gain_warning(memory)
    return memory.add(identity="a")


def failed_again_without_a_warning(memory, user):
    letter = recover_and_drain(memory.add(), user)
    memory.fail_again(memory.redelivered[0])
    return letter


@pytest.mark.parametrize(
    "create",
    [
        warned_by_connector,
        redelivered_and_reopened,
        timed_out_and_released,
        warned_by_second_failure,
        succeeded_before_the_import,
        failed_again_without_a_warning,
    ],
)
def test_only_a_letter_without_warnings_is_recovered_automatically(memory, operator, create):
    automate_imports(first_delay_seconds=0)
    letter = create(memory, operator)
    is_automatic = create is failed_again_without_a_warning
    refingerprint.update_groups()
    letter.refresh_from_db()

    assert (
        get_wait(letter, now=timezone.now()).decision not in (Decision.HAS_WARNINGS, Decision.IN_FLIGHT)
    ) == is_automatic
    DeadLetter.objects.update(next_recovery_at=Now() - timedelta(minutes=1))
    scan()
    assert is_sent() == is_automatic


@pytest.mark.parametrize("kind", [RunKind.SCHEDULE, RunKind.BUILD_RETRY])
def test_automatic_run_skips_a_letter_with_warnings(letter, kind):
    scope = Letters(ids=[letter.pk])
    run_id = run_services.start_automatic(kind=kind, scope=scope, plan=SINGLE_BATCH, by=Actor(name="schedule"))

    assert not is_sent()
    assert reason_counts(run_id) == {"has_warnings": 1}


def test_requested_retry_does_not_send_a_letter_that_gains_a_warning(memory, operator):
    letter = memory.add(identity="a")
    services.change_letter(dead_letter_id=letter.pk, user=operator, action="retry_now")

    gain_warning(memory)
    apply_policies([letter.pk])
    scan()

    assert not is_sent()


@pytest.mark.parametrize("has_token", [True, False])
def test_reopened_letter_keeps_its_warnings_and_gains_the_new_ones(memory, operator, has_token):
    letter = recover_and_drain(memory.add(identity="a", warnings=["old", "both"]), operator)

    fields = {} if has_token else {"token": None, "failure_id": "2"}
    memory.fail_again(memory.redelivered[0], identity="a", warnings=["both", "new"], **fields)

    assert letter.get_warnings()[:3] == ["old", "both", "new"]


@pytest.mark.parametrize("is_stale", [False, True])
def test_letter_page_sends_only_with_the_warnings_that_it_showed(page, memory, letter, is_stale):
    response = page.get(letter.get_absolute_url())
    assert shows_warning(get_text(response, "#state"))
    if is_stale:
        gain_warning(memory)

    page.post(get_url("letter_recover", letter), get_form_data(response, "#state form[action*=recover]"))

    assert is_sent() != is_stale


@pytest.mark.parametrize("is_stale", [False, True])
def test_edit_page_sends_only_with_the_warnings_that_it_showed(admin_client, memory, letter, is_stale):
    url = get_url("payload_edit", letter)
    changes = {"payload": "[1]", "reason": "typo"}
    response = admin_client.post(url, get_form_data(admin_client.get(url), ".payload-editor") | changes)
    assert shows_warning(get_text(response, ".payload-editor"))
    if is_stale:
        gain_warning(memory)

    admin_client.post(url, get_form_data(response, ".payload-editor") | {"step": "recover"})

    assert is_sent() != is_stale


def test_requests_that_showed_no_warnings_are_refused_with_them(admin_client, letter):
    row = {"action": "recover", "row_version": letter.row_version}
    url = admin_url(DeadLetter, "change", letter.pk)
    retry = get_form_data(admin_client.get(url), "#deadletter_form") | {"action": "retry_now"}

    responses = [
        admin_client.post(get_url("letter_recover", letter)),
        admin_client.post(get_url("letter_row_action", letter), row, headers={"HX-Request": "true"}),
        admin_client.post(url, retry, follow=True),
    ]

    assert all(shows_warning(get_text(response)) for response in responses)
    scan()
    assert not is_sent()
    assert DeadLetter.objects.get().row_version == letter.row_version


def test_bulk_retry_skips_letters_with_warnings(memory, letter, operator):
    other = memory.add()

    result = bulk_triage(user=operator, ids=[letter.pk, other.pk], action="retry_now", description="both")

    assert (result.ids, sum(result.skipped.values())) == ([other.pk], 1)


def test_retry_command_shows_the_warnings_of_a_refused_letter(letter):
    result = shell.run("retry-now", letter.pk)

    assert result.code == 1
    assert shows_warning(result.out)


@pytest.mark.parametrize("inline_limit", [0, 100])
def test_run_review_shows_every_distinct_warning(page, memory, operator, monkeypatch, inline_limit):
    monkeypatch.setattr(run_review, "MAX_INLINE_PREVIEW", inline_limit)
    warnings = [f"Warning {number}." for number in range(30)]
    for start in range(0, 30, 10):
        memory.add(warnings=[WARNING, *warnings[start : start + 10]])
    run = RecoveryRun.objects.get(pk=run_services.prepare(user=operator, scope=ALL_LETTERS))

    response = page.get(run.get_absolute_url())

    assert all(get_text(response, "#preview").count(warning) == 1 for warning in [WARNING, *warnings])
    page.post(get_url("run_start", run), get_form_data(response, "#start form.action-form"))
    assert is_sent()


def test_run_skips_a_letter_whose_warning_it_cannot_show(memory, operator, monkeypatch):
    monkeypatch.setattr(snapshot, "MAX_WARNINGS", 1)
    memory.add(warnings=["a", "b", "c"]), memory.add(warnings=["b"]), memory.add()

    run = RecoveryRun.objects.get(pk=run_services.prepare(user=operator, scope=ALL_LETTERS))

    assert (run.warned_count, run.warnings) == (1, ["b"])
    assert reason_counts(run.pk) == {"too_many_warnings": 1}


@pytest.mark.parametrize("interface", ["page", "api", "command"])
def test_run_can_skip_the_letters_with_warnings(page, memory, letter, operator, interface):
    other = memory.add()
    run = RecoveryRun.objects.get(pk=run_services.prepare(user=operator, scope=ALL_LETTERS))

    if interface == "page":
        response = page.get(run.get_absolute_url())
        assert select(response, "#start input[name=skip_warned]")
        page.post(get_url("run_start", run), get_form_data(response, "#start form.action-form") | {"skip_warned": "on"})
    elif interface == "api":
        APIClient("Operators").post(f"runs/{run.pk}/start/", {"plan": {"skip_warned": True}})
    else:
        shell.run("recover", "--everything", "--yes", "--skip-warned")

    assert is_sent()
    assert OutboxMessage.objects.get().dead_letter_id == other.pk


def test_command_does_not_save_an_edit_that_it_will_not_send(letter, tmp_path):
    (tmp_path / "edit.json").write_text("[1]")
    arguments = ["recover", letter.pk, "--edited-file", tmp_path / "edit.json", "--comment", "typo"]

    assert shows_warning(shell.run(*arguments).err)
    assert shell.run(*arguments, "--acknowledge-warnings").code == 0


def test_token_in_a_key_or_a_build_is_not_shown(page, memory, operator):
    recover_and_drain(memory.add(), operator)
    token = memory.redelivered[0].token
    letter = memory.add(body=f'{{"{token}": 1}}'.encode(), headers={token: 1}, build=token)

    responses = [page.get(letter.get_absolute_url()), APIClient("Viewers").get(f"letters/{letter.pk}/")]

    assert not any(token in response.content.decode() for response in responses)


def test_run_skips_a_letter_that_gained_a_warning_after_its_preview(memory, letter, operator):
    run_id = run_services.prepare(user=operator, scope=ALL_LETTERS)
    gain_warning(memory)

    run_services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH, acknowledge_warnings=True)

    assert not is_sent()
    assert reason_counts(run_id) == {"changed": 1}


@pytest.mark.parametrize("is_run", [False, True])
def test_api_needs_an_acknowledgement(letter, is_run):
    api = APIClient("Operators")
    record, action = f"letters/{letter.pk}/", "recover/"
    if is_run:
        record, action = f"runs/{api.post('runs/', {'letters': [str(letter.pk)]}).json()['run_id']}/", "start/"
    assert shows_warning(" ".join(api.get(record).json()["warnings"]))

    response = api.post(record + action, {})

    assert (response.status_code, response.json()["code"]) == (409, "has_warnings")
    assert shows_warning(response.json()["detail"])
    assert not is_sent()
    api.post(record + action, {"acknowledge_warnings": True})
    assert is_sent()


@pytest.mark.parametrize("command", ["letter", "run", "prepared run"])
def test_command_needs_an_acknowledgement(letter, operator, command):
    arguments = {"letter": ["recover", letter.pk], "run": ["recover", "--everything", "--yes"]}.get(command)
    arguments = arguments or ["runs", "start", run_services.prepare(user=operator, scope=ALL_LETTERS)]

    result = shell.run(*arguments)

    assert result.code != 0
    assert shows_warning(result.err)
    assert not is_sent()
    assert shell.run(*arguments, "--acknowledge-warnings").code == 0
    assert is_sent()


@pytest.mark.parametrize("error", [Terminal, ConnectorError])
def test_refused_redelivery_shows_the_reason_and_keeps_the_original_error(page, memory, operator, error):
    letter = memory.add()
    memory.error = error("PRECONDITION_FAILED - message too large")
    recover_and_drain(letter, operator)
    for _ in range(2):
        OutboxMessage.objects.update(scheduled_for=Now())
        drain("wh_outbox")

    response = page.get(letter.get_absolute_url())

    assert DeadLetter.objects.get().hold_reason == ("refused" if error is Terminal else None)
    assert "message too large" in get_text(response, "[data-refusal]")
    assert "no such order" in get_text(response, "#state .error-message")
    assert not select(response, "[data-letter-warning]")


@pytest.mark.parametrize("error", [Terminal, ConnectorError, NotReady])
def test_policy_sends_an_undeliverable_recovery_again_but_not_a_refused_one(memory, operator, error):
    automate_imports(max_recoveries=3)
    memory.error = error("refused")
    letter = recover_and_drain(memory.add(), operator)
    for _ in range(3):
        OutboxMessage.objects.update(scheduled_for=Now(), created_at=Now() - timedelta(days=9))
        Destination.objects.all().delete()
        drain("wh_outbox")
        circuits.reset()
    refingerprint.update_groups()
    letter.refresh_from_db()
    assert letter.recovery_status == (RecoveryStatus.HELD if error is Terminal else RecoveryStatus.PENDING)

    DeadLetter.objects.update(next_recovery_at=Now() - timedelta(minutes=1), dead_lettered_at=Now() - timedelta(days=1))
    scan()

    assert is_sent() == (error is not Terminal)


@pytest.mark.parametrize("has_receipts", [False, True])
@pytest.mark.parametrize("way", ["policy", "letter", "run", "skip_warned"])
def test_notice_is_shown_and_blocks_nothing(memory, has_receipts, way):
    automate_imports(first_delay_seconds=0)
    memory.sends_receipts = has_receipts
    letter = memory.add(warnings=[LetterWarning(WarningCode.MAY_NOT_RETURN, WARNING)])
    (details,) = APIClient("Viewers").get(f"letters/{letter.pk}/").json()["warning_details"]
    assert (details["code"], details["warning_class"]) == ("may_not_return", "notice" if has_receipts else "person")

    if way == "policy":
        scan()
    else:
        run = ["--everything", "--yes"]
        result = shell.run("recover", *{"letter": [letter.pk], "run": run, "skip_warned": [*run, "--skip-warned"]}[way])
        assert WARNING in result.out + result.err

    assert is_sent() == has_receipts


def test_silent_recovery_with_a_notice_is_held(memory, operator):
    automate_imports(first_delay_seconds=0)
    memory.sends_receipts = True
    recover_and_drain(memory.add(warnings=[LetterWarning(WarningCode.MAY_NOT_RETURN, WARNING)]), operator)
    DeadLetter.objects.update(last_recovery_at=Now() - timedelta(days=1), redelivered_at=Now() - timedelta(days=1))

    timeouts.sweep()
    scan()

    assert (DeadLetter.objects.get().hold_reason, is_sent()) == ("no_outcome", False)
