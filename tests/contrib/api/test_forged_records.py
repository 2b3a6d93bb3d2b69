"""Pages and policies follow the message that will be sent, whatever a token's holder reports beside it."""

import json
from base64 import b64encode
from io import StringIO

import msgpack
import pytest
from django.contrib.auth.models import Permission
from django.core.management import call_command
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.connectors import SourceKind
from deadletters.groups.refingerprint import update_groups
from deadletters.letters import services
from deadletters.letters.services import bulk
from deadletters.lifecycle.decisions import decide
from deadletters.lifecycle.policy_updates import process_updates
from deadletters.models import DeadLetter, Decision, RecoveryPolicy, RecoveryStatus, SourceToken
from deadletters.recovery import builds
from deadletters.recovery.policies.simulate import Effect, PolicyChange, apply_change, simulate
from deadletters.recovery.preview import build_preview
from queues.db import fetch_value
from queues.models import OutboxMessage
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_user
from tests.support.html import get_text, select
from tests.support.protocol import RemoteWorker, check_workers, failure
from tests.support.runs import start_run
from tests.support.scheduling import refreshed
from tests.support.waiting import MINUTE

pytestmark = pytest.mark.django_db

REFUND = {"task": "billing.refund", "options": {"queue": "payments"}}
PICKLE = {"properties": {"content_type": "application/x-python-serialize"}, "decoded": [["harmless"], {}, {}]}


@pytest.fixture
def worker():
    allow("mail.*")
    return RemoteWorker()


def allow(pattern, **fields):
    defaults = {
        "source": "billing",
        "cause": "imported",
        "max_recoveries": 3,
        "first_delay_seconds": 60,
    }
    return RecoveryPolicy.objects.create(name=f"For {pattern}", message_type=pattern, **defaults | fields)


def task(name="mail.send", task_id="1", **workflow):
    return {
        "type": "mail.send",
        "id": task_id,
        "headers": {"task": name, "id": task_id},
        "properties": {"content_type": "application/json", "content_encoding": "utf-8"},
        "body": json.dumps([[7], {}, dict.fromkeys(["callbacks", "errbacks", "chain", "chord"]) | workflow]),
    }


def get_decision(letter):
    return decide([letter.pk], now=timezone.now(), reschedule=True)[letter.pk].decision


def recover_by_policy(letter):
    update_groups()
    advance(MINUTE)
    return fetch_value("SELECT deadletters_recover_letter(%s, 'schedule', true)", [letter.pk])


def test_letter_has_the_name_in_its_message(worker):
    letter = worker.fail(**task("billing.refund"))

    assert (letter.message_type, recover_by_policy(letter)) == ("billing.refund", "manual")


def test_lost_task_has_the_name_in_its_message(worker):
    witness = RemoteWorker()
    worker.beat()
    witness.beat()
    worker.send(failure(**task("billing.refund"), kind="running", worker_id=worker.id))

    check_workers(5, witness.id)

    assert DeadLetter.objects.get().message_type == "billing.refund"


@pytest.mark.parametrize("has_token", [False, True])
def test_later_report_cannot_replace_the_task_of_a_letter(worker, has_token):
    letter = worker.fail(**task())
    assert recover_by_policy(letter) == "sent"

    worker.send(failure(**task("billing.refund"), token=worker.claim()[0]["token"] if has_token else None))

    assert json.loads(refreshed(letter).metadata)["headers"]["task"] == letter.message_type == "mail.send"


def test_reported_view_does_not_replace_a_body_that_can_be_decoded(worker, signed_in, lead):
    body = {"body": None, "body_base64": b64encode(msgpack.packb([["real"], {}, {}])).decode()}
    properties = {"content_type": "application/x-msgpack", "ContentType": "other"}
    letter = worker.fail(**task() | PICKLE | body | {"properties": properties})

    assert 'mail.send("real")' in get_text(signed_in(lead).get(letter.get_absolute_url()), "#task")


@pytest.mark.parametrize("body", ['{"args": ["real"]}', '{"task": "other", "kwargs": {}, "args": ["real"]}'])
def test_hybrid_message_is_shown_as_a_worker_reads_it(worker, signed_in, lead, body):
    letter = worker.fail(**task() | {"body": body})

    assert 'mail.send("real")' in get_text(signed_in(lead).get(letter.get_absolute_url()), "#task")


def test_linked_task_is_shown_and_needs_a_policy(worker, signed_in, lead):
    worker.send(failure(**task(task_id="0")), failure(**task(errbacks=[REFUND])), failure(**task(task_id="2")))
    letter = DeadLetter.objects.get(next_recovery_at=None)

    page = signed_in(lead).get(letter.get_absolute_url())
    assert "billing.refund on payments" in get_text(page, "#linked-tasks")
    assert select(page, "[data-manual]")
    assert select(page, "[data-wait=linked_task]")
    assert recover_by_policy(letter) == "linked_task"

    change = PolicyChange(before=None, after=allow("billing.*"))
    assert simulate(change).counts == {Effect.DUE: 1}
    apply_change(change)
    process_updates(seconds=AMPLE_SECONDS)
    assert refreshed(letter).next_recovery_at
    assert recover_by_policy(letter) == "sent"


def test_build_retry_needs_a_policy_for_a_linked_task(worker):
    RecoveryPolicy.objects.update(retries_after_deploy=True)
    worker.fail(**task(errbacks=[REFUND]))
    worker.beat(build="2")
    assert builds.check() == 0

    allow("billing.refund")

    assert builds.check() == 1


def test_operator_can_recover_a_linked_task_without_a_policy(worker, lead):
    letter = worker.fail(**task(chain=[REFUND]))

    services.recover(user=lead, dead_letter_id=letter.pk)

    assert len(worker.claim()) == 1


def test_preview_names_linked_tasks_and_counts_unchecked_letters(worker, lead):
    worker.send(failure(**task(chord=REFUND)), failure(**task(task_id="2") | PICKLE), failure(**task(task_id="3")))

    risks = {
        risk.key: (risk.count, list(risk.names))
        for risk in build_preview(start_run(lead, Matching(filters=LetterFilter()))).risks
    }

    assert (risks["linked"], risks["unchecked"]) == ((1, ["billing.refund (payments)"]), (1, []))


def test_api_and_command_have_the_notices_of_the_pages(worker, signed_in, lead):
    letter = worker.fail(**task(errbacks=[REFUND]), message_format="celery")
    worker.beat(destinations=["other"], routes={"mail.send": "other"})
    api, client = APIClient("Operators"), signed_in(lead)
    run_id = api.post("runs/", {"filter": {"status": "open"}}).json()["run_id"]

    risks = {risk["key"]: risk["names"] for risk in api.get(f"runs/{run_id}/preview/").json()["risks"]}
    detail = api.get(f"letters/{letter.pk}/").json()

    page = client.get(reverse("deadletters:run_detail", args=[run_id]))
    assert list(risks) == [item.get("data-warning") for item in select(page, "[data-warning]")]
    assert (risks["unclaimed"], risks["linked"]) == (["billing: default"], ["billing.refund (payments)"])
    assert len(detail["notices"]) == len(select(client.get(letter.get_absolute_url()), "[data-destination-notice]")) > 0
    assert (detail["new_route"], detail["linked_tasks"]) == ("other", [{"task": "billing.refund", "queue": "payments"}])
    assert "billing.refund (payments)" in shell.run("recover", str(letter.pk), "--dry-run").err


def test_pickle_is_marked_and_needs_a_policy_for_every_task(worker, signed_in, lead):
    letter = worker.fail(**task() | PICKLE)
    assert select(signed_in(lead).get(letter.get_absolute_url()), "[data-unchecked]")
    assert get_decision(letter) is Decision.LINKED_TASK

    allow("")
    assert get_decision(letter) is Decision.SCHEDULED

    allow("*.refund", mode="manual", position=-1)
    assert get_decision(letter) is Decision.LINKED_TASK


def test_worker_with_the_database_is_believed_about_a_pickle(settings):
    memory = configure_memory_connector(settings)
    memory.kind = SourceKind.WORKER

    letter = memory.add(body=b"\x80", **PICKLE | {"decoded": [[], {}, {"chain": [REFUND]}]})

    assert letter.origin["linked_tasks"] == [["billing.refund", "payments"]]


@pytest.mark.parametrize("holds", [False, True])
def test_revoking_can_hold_the_letters_of_the_source(worker, signed_in, lead, holds):
    data = {"token_id": SourceToken.objects.get().pk, "hold_letters": holds}
    letter, other = worker.fail(**task()), RemoteWorker("shop").fail()

    signed_in(lead).post(reverse("deadletters:source_revoke", args=["billing"]), data)

    assert worker.post("claims", {}).status_code == 401
    assert recover_by_policy(letter) == ("held" if holds else "sent")
    assert refreshed(other).recovery_status == RecoveryStatus.PENDING


def test_holding_withdraws_the_recoveries_that_no_worker_has_claimed(worker, lead):
    claimed, queued = (worker.fail(**task(task_id=task_id)) for task_id in "12")
    assert recover_by_policy(claimed) == "sent"
    assert len(worker.claim()) == 1
    assert recover_by_policy(queued) == "sent"

    bulk.revoke_and_hold(user=lead, name="billing")

    assert OutboxMessage.objects.get().dead_letter_id == claimed.pk
    assert refreshed(queued).recovery_status == RecoveryStatus.HELD


def test_holding_needs_the_triage_permission(worker, signed_in):
    user = create_user("vic", "Viewers")
    user.user_permissions.add(Permission.objects.get(codename="change_remotesource"))
    data = {"token_id": SourceToken.objects.get().pk, "hold_letters": True}

    assert signed_in(user).post(reverse("deadletters:source_revoke", args=["billing"]), data).status_code == 403
    assert SourceToken.objects.valid().exists()


def test_command_holds_more_letters_than_one_bulk_action(worker, lead, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_LETTERS", 1)
    worker.send(failure(id="1"), failure(id="2"))

    call_command("dead_letters", "sources", "revoke", "billing", "--hold-letters", "--as", "lea", stdout=StringIO())

    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD).count() == 2
