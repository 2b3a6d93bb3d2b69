"""Reported letters, their redelivery to a webhook, and receipts."""

import json
import re
from base64 import b64encode
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from uuid import UUID, uuid4

import pytest
from django.db.models.functions import Now

from deadletters.connectors import Redelivery
from deadletters.connectors.importing.jsonlines import parse_line
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connectors
from deadletters.connectors.webhook import WebhookConnector
from deadletters.letters.services import change_letter
from deadletters.models import DeadLetter, OperatorAction, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.models import OutboxMessage
from tests.support import shell
from tests.support.api import WEBHOOK_SECRET
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.launcher import get_free_port
from tests.support.runs import drain_inbox

GUIDE = (Path(__file__).parents[3] / "docs/how-to/webhook.md").read_text()
PATH = "sources/billing/letters/"
REPORT = {"id": "invoice-1", "type": "billing.SendInvoice", "body": "text", "error": "TimeoutError: no answer"}
MESSAGE = Redelivery(
    id=uuid4(), token="t", type="T", destination="d", identity="1", body=b"", headers={}, properties={}, is_edited=False
)


@pytest.fixture
def redeliver(api, reporter, webhook):
    """Return a function that reports a message, recovers its letter and drains the outbox."""

    def redeliver(report=REPORT) -> DeadLetter:
        letter_id = reporter.post(PATH, report).json()["dead_letter_id"]
        assert api.post(f"letters/{letter_id}/recover/").status_code == 202
        drain("wh_outbox")
        return DeadLetter.objects.get(pk=letter_id)

    return redeliver


def test_reported_letter_is_redelivered_and_confirmed(reporter, webhook, redeliver):
    letter = redeliver(re.search(r"--json '(\{\n.*?\n\})'", GUIDE, re.DOTALL)[1])
    (message,) = webhook.messages
    assert (message["id"], message["body"]) == ("invoice-1042", '{"invoice": 1042, "total": 19.90}')
    assert letter.recovery_status == RecoveryStatus.RECOVERING

    assert [reporter.post("receipts/", {"token": message["token"]}).status_code for _ in range(2)] == [200, 200]

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
    actions = OperatorAction.objects.filter(actor=reporter.user.username, dead_letter_id=letter.pk).order_by("id")
    assert [entry.action for entry in actions] == ["report", "receipt"]


def test_documented_function_verifies_the_signature(webhook, redeliver):
    example = {}
    exec(re.search(r"```python\n(import base64.*?)```", GUIDE, re.DOTALL)[1], example)
    redeliver()
    ((headers, content),) = webhook.requests

    assert example["is_authentic"](WEBHOOK_SECRET, headers, content)
    assert not example["is_authentic"](WEBHOOK_SECRET, headers, content + b" ")
    assert headers["deadletters-token"] == webhook.messages[0]["token"]


def test_binary_body_is_redelivered_exactly(webhook, redeliver):
    body = b64encode(b"\x00\xff").decode()

    redeliver({"id": "1", "type": "T", "body_base64": body})

    assert webhook.messages[0]["body_base64"] == body


@pytest.mark.parametrize("key", ["headers", "properties"])
def test_reported_numbers_are_redelivered_without_rounding(webhook, redeliver, key):
    numbers = "[12345678901234567.89, 1e400, 1.5, 9007199254740993]"

    redeliver(f'{{"id": "1", "type": "T", "body": "", "{key}": {{"n": {numbers}}}}}')

    assert webhook.messages[0][key] == {"n": ["12345678901234567.89", "1e400", 1.5, 9007199254740993]}


def test_repeated_report_is_ignored(reporter, webhook):
    assert [reporter.post(PATH, REPORT).json()["outcome"] for _ in range(2)] == ["created", "duplicate"]
    assert DeadLetter.objects.get().occurrence_count == 1


def post_reports(reporter, *changes):
    return [reporter.post(PATH, REPORT | change).json()["outcome"] for change in changes]


def test_report_without_a_time_reopens_a_closed_letter_only_with_another_error(reporter, webhook, redeliver):
    redeliver()
    reporter.post("receipts/", {"token": webhook.messages[0]["token"]})
    other = {"error": "ValueError: no address"}

    assert post_reports(reporter, {}) == ["duplicate"]
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERED

    assert post_reports(reporter, other, other, {}) == ["reopened", "duplicate", "duplicate"]
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_report_without_a_time_counts_if_its_payload_differs(reporter, webhook, redeliver):
    redeliver()
    again = {"token": webhook.messages[0]["token"]}
    changed = again | {"body": "other"}

    assert post_reports(reporter, again, changed, changed) == ["reopened", "reopened", "duplicate"]
    assert post_reports(reporter, {"body": "third"}, {"body": "third"}) == ["created", "duplicate"]


@pytest.mark.parametrize(
    ("failed_at", "outcome"),
    [
        ("2020-01-02T11:15:00+01:00", "duplicate"),
        ("2020-01-02 10:15:00.000+00:00", "duplicate"),
        ("2020-01-02T10:15:00+01:00", "reopened"),
        ("2020-01-02T10:15:00.001Z", "reopened"),
    ],
)
def test_failure_times_are_compared_as_instants(reporter, webhook, failed_at, outcome):
    reporter.post(PATH, REPORT | {"failed_at": "2020-01-02T10:15:00Z"})

    assert post_reports(reporter, {"failed_at": failed_at}) == [outcome]


@pytest.mark.parametrize(
    ("fields", "change"),
    [
        ({}, {"error": "ValueError: no address"}),
        ({"error": None}, {"error": "ValueError: no address"}),
        ({"error": "ValueError: \x00" + "long " * 5_000}, {"error": None}),
        ({"failed_at": "2020-01-02T11:15:00+01:00"}, {"failed_at": "2020-01-02T11:16:00+01:00"}),
    ],
    ids=["no time", "no error", "shortened error", "time"],
)
def test_report_stored_by_version_0_8_is_told_from_a_new_failure(reporter, webhook, fields, change):
    message = parse_line(json.dumps(REPORT | fields).encode())
    old_message = replace(message, destination="billing", failure_id=fields.get("failed_at", ""))
    store_messages(get_connectors()["billing"], [old_message])

    assert post_reports(reporter, fields, fields | change, fields) == ["duplicate", "reopened", "duplicate"]


def test_file_does_not_repeat_a_reported_failure(reporter, webhook, tmp_path):
    reporter.post(PATH, REPORT)
    (tmp_path / "failed.jsonl").write_text(json.dumps(REPORT | {"destination": "billing"}))

    assert shell.run("import", "billing", "--file", tmp_path / "failed.jsonl").code == 0

    assert DeadLetter.objects.get().occurrence_count == 1


def test_report_of_another_type_with_the_same_id_gets_its_own_letter(reporter, webhook):
    reporter.post(PATH, REPORT)

    assert reporter.post(PATH, {**REPORT, "type": "billing.Other"}).json()["outcome"] == "created"


def test_second_failure_reopens_the_letter_until_a_receipt_follows(reporter, webhook, redeliver):
    redeliver()
    token = webhook.messages[0]["token"]

    assert reporter.post(PATH, {**REPORT, "token": token}).json()["outcome"] == "reopened"
    assert reporter.post("receipts/", {"token": token}).json()["outcome"] == "recovered"
    assert reporter.post(PATH, {**REPORT, "token": token, "failed_at": "2020-01-01T00:00Z"}).status_code == 200
    assert reporter.post("receipts/", {"token": token}).status_code == 409
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_run_continues_after_confirmed_canaries(api, reporter, webhook):
    for number in range(2):
        reporter.post(PATH, {**REPORT, "id": str(number)})
    run_id = api.post("runs/", {"filter": {"source": "billing"}}).json()["run_id"]
    api.post(f"runs/{run_id}/start/", {"plan": {"canary": 1}})

    for number in range(2):
        dispatch_runs(AMPLE_SECONDS)
        drain("wh_outbox")
        assert len(webhook.messages) == number + 1
        reporter.post("receipts/", {"token": webhook.messages[-1]["token"]})

    assert api.get(f"runs/{run_id}/").json()["totals"]["recovered"] == 2


@pytest.mark.parametrize(
    ("path", "changes", "status"),
    [
        (PATH, {"id": None}, 422),
        (PATH, {"url": "http://127.0.0.1/"}, 422),
        (PATH, {"failed_at": "9999-12-31T23:59-23:00"}, 200),
        (PATH, {"failed_at": "2026-01-01T00:00+23:00"}, 200),
        (PATH, {"error": "\x00\ud800", "type": "\x00", "headers": {"\x00": "\ud800"}}, 200),
        ("sources/inbox/letters/", {}, 404),
    ],
)
def test_report_is_stored_only_if_it_is_accepted(reporter, webhook, path, changes, status):
    assert reporter.post(path, REPORT | changes).status_code == status
    assert DeadLetter.objects.exists() == (status == 200)


def test_token_cannot_be_derived_from_a_letter(api, reporter, webhook, letter):
    api.post(f"letters/{letter.pk}/recover/")
    drain_inbox()

    for token, status in [(f"{letter.pk.hex}.2", 422), (f"dlr_{letter.pk.hex}", 404)]:
        assert reporter.post("receipts/", {"token": token}).status_code == status
        assert reporter.post(PATH, {**REPORT, "type": letter.message_type, "token": token}).status_code == 200
    assert DeadLetter.objects.get(pk=letter.pk).occurrence_count == 2


@pytest.mark.parametrize(
    ("status", "expected"),
    [(307, RecoveryStatus.HELD), (400, RecoveryStatus.HELD), (500, RecoveryStatus.RECOVERING)],
)
def test_only_server_errors_are_retried(webhook, redeliver, status, expected):
    webhook.status = status

    assert redeliver().recovery_status == expected
    assert len(webhook.requests) == 1


@pytest.mark.parametrize("status", [502, 504, 524])
def test_gateway_error_is_not_retried_and_leaves_a_warning(webhook, redeliver, status):
    webhook.status = status
    letter = redeliver()

    OutboxMessage.objects.update(scheduled_for=Now())
    drain("wh_outbox")

    assert (len(webhook.requests), len(letter.get_warnings())) == (1, 1)


def test_refusal_reopens_the_letter_with_the_masked_reason(webhook, redeliver):
    webhook.status = None
    webhook.on_request = lambda handler: handler.wfile.write(b"HTTP/1.0 422 No\r\n\r\nUnknown invoice password=hunter2")

    error = redeliver().refusal

    assert "Unknown invoice" in error
    assert "hunter2" not in error


def test_unavailable_webhook_counts_no_attempt(webhook):
    webhook.status = 503

    for url in (webhook.url, f"http://127.0.0.1:{get_free_port()}"):
        with pytest.raises(NotReady):
            WebhookConnector("billing", url=url, secret=WEBHOOK_SECRET).redeliver(MESSAGE)


def test_endless_response_times_out(webhook):
    def drip(handler):
        handler.connection.settimeout(0.05)
        with suppress(ConnectionError):
            while True:
                handler.wfile.write(b"H")
                with suppress(TimeoutError):
                    if not handler.connection.recv(1):
                        return

    webhook.status, webhook.on_request = None, drip

    with pytest.raises(PublishUnconfirmed):
        WebhookConnector("billing", url=webhook.url, secret=WEBHOOK_SECRET, timeout=0.5).redeliver(MESSAGE)


@pytest.mark.parametrize(
    "options", [{"url": "file:///etc/passwd"}, {"url": "https://a:b@host/"}, {"secret": "short"}, {"timeout": 0}]
)
def test_invalid_option_is_rejected(options):
    with pytest.raises(ValueError, match=next(iter(options))):
        WebhookConnector("billing", **{"url": "https://host/", "secret": WEBHOOK_SECRET, **options})


@pytest.mark.parametrize(
    ("actions", "outcome", "status"),
    [
        (["give_up"], "closed", RecoveryStatus.PERMANENTLY_FAILED),
        (["give_up", "reopen"], "reopened", RecoveryStatus.PENDING),
        (["hold"], "reopened", RecoveryStatus.HELD),
    ],
)
def test_outcome_says_whether_another_failure_leaves_the_letter_closed(
    reporter, webhook, admin_user, actions, outcome, status
):
    letter_id = reporter.post(PATH, REPORT).json()["dead_letter_id"]
    for action in actions:
        change_letter(dead_letter_id=UUID(letter_id), user=admin_user, action=action)
    other = {"error": "ValueError: no address"}

    assert post_reports(reporter, other, other) == [outcome, "duplicate"]

    letter = DeadLetter.objects.get()
    assert (letter.recovery_status, letter.occurrence_count) == (status, 2)
    assert OperatorAction.objects.filter(action="report").count() == 2
