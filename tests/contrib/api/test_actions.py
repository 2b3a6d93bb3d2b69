"""Triage, recovery and idempotency keys."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Barrier

import psycopg
import pytest
from django.db import connection
from django.utils import timezone

from deadletters.contrib.api import periodic_work
from deadletters.contrib.api.models import IdempotencyKey
from deadletters.models import ItemState, OperatorAction, RecoveryRun, RecoveryStatus, RunState
from tests.support.api import ROOT, APIClient, get_invalid_fields
from tests.support.factories import create_letter, create_run
from tests.support.runs import drain_inbox
from tests.support.workers import database_url

OPEN_LETTERS = {"filter": {"status": "open"}}


def test_letter_is_triaged_and_audited(api, letter):
    path = f"letters/{letter.pk}/"
    changes = {"owner": "olga", "disposition": "hold", "comment": "Waiting", "version": api.get(path).json()["version"]}

    assert api.patch(path, changes).status_code == 200

    letter.refresh_from_db()
    assert (letter.owner, letter.recovery_status) == ("olga", RecoveryStatus.HELD)
    assert OperatorAction.objects.get(action="triage", actor=api.user.username).reason == "Waiting"


def test_group_is_triaged(api, group):
    changes = {"state": "fixed", "fixed_in_build": "42", "version": group.row_version}

    result = api.patch(f"groups/{group.pk}/", changes).json()

    assert (result["state"], result["fixed_in_build"], result["version"]) == ("fixed", "42", group.row_version + 1)


def test_stale_version_changes_nothing(api, letter, group):
    run_id = api.post("runs/", OPEN_LETTERS).json()["run_id"]
    audited = OperatorAction.objects.count()

    responses = [
        api.patch(f"letters/{letter.pk}/", {"owner": "olga", "version": 0}),
        api.patch(f"groups/{group.pk}/", {"owner": "olga", "version": 0}),
        api.post(f"letters/{letter.pk}/recover/", {"version": 0}),
        api.post(f"runs/{run_id}/start/", {"version": 0}),
    ]

    assert {(response.status_code, response.json()["code"]) for response in responses} == {(409, "stale_version")}
    assert OperatorAction.objects.count() == audited


def test_version_prevents_a_second_recovery_after_another_failure(api, letter):
    assert api.post(f"letters/{letter.pk}/recover/", {"version": letter.row_version}).status_code == 202
    drain_inbox()

    assert api.post(f"letters/{letter.pk}/recover/", {"version": letter.row_version}).status_code == 409


def test_rejected_recovery_is_audited(api, letter):
    api.post(f"letters/{letter.pk}/recover/")

    response = api.post(f"letters/{letter.pk}/recover/", idempotency_key="a")

    assert (response.status_code, response.json()["code"]) == (409, "recovering")
    assert OperatorAction.objects.filter(action="recover").count() == 2


def test_errors_name_the_fields_of_the_request(api, letter, group):
    run_id = api.post("runs/", OPEN_LETTERS).json()["run_id"]
    cases = [
        ("PATCH", f"letters/{letter.pk}/", {"disposition": "later"}, "disposition"),
        ("PATCH", f"letters/{letter.pk}/", {"verison": 1}, "verison"),
        ("PATCH", f"groups/{group.pk}/", {"muted_until": "9999-12-31T23:00Z"}, "muted_until"),
        ("PATCH", f"groups/{group.pk}/", {"state": "fixed"}, "fixed_in_build"),
        ("PATCH", f"groups/{group.pk}/", {"muted_until_count": 5}, "muted_until_count"),
        ("POST", "runs/", {}, None),
        ("POST", "runs/", {"filter": {"group": ""}}, "filter.group"),
        ("POST", "runs/", {"filter": {"tpye": "x"}}, "filter"),
        ("POST", "runs/", {"filter": {"size": "25"}}, "filter"),
        ("POST", f"runs/{run_id}/start/", {"count": 2}, "count"),
        ("POST", f"runs/{run_id}/start/", {"plan": {"canray": 1}}, "plan.canray"),
        ("POST", f"runs/{run_id}/start/", {"plan": {"canary": -1}}, "plan.canary"),
    ]

    for method, path, data, field in cases:
        response = api.request(method, path, data)
        assert (response.status_code, get_invalid_fields(response)) == (422, [field]), data


@pytest.mark.parametrize(
    ("body", "content_type", "status"),
    [
        ("[]", "application/json", 400),
        ("[" * 100_000, "application/json", 400),
        (b'{"\xff": 1}', "application/json", 400),
        ('{"\\ud800": 1}', "application/json", 422),
        ("a=1", "application/x-www-form-urlencoded", 415),
        (" " * 3_000_000, "application/json", 413),
    ],
    ids=["array", "nested", "encoding", "surrogate", "form", "large"],
)
def test_malformed_body_gets_a_json_error(api, body, content_type, status):
    response = api.client.post(f"{ROOT}runs/", body, content_type)

    assert (response.status_code, response["Content-Type"]) == (status, "application/json")


def test_run_is_started_paused_resumed_and_stopped(api, letter):
    run_id = api.post("runs/", {"letters": [str(letter.pk)]}).json()["run_id"]

    states = [api.post(f"runs/{run_id}/{action}/").json()["state"] for action in ("start", "pause", "resume", "stop")]

    assert states == ["ready", "paused", "ready", "stopped"]
    assert api.post(f"runs/{run_id}/start/").status_code == 409


def test_run_shows_its_wait_until_that_is_ended(api, letter):
    run = create_run([letter], states=[ItemState.SENT], state=RunState.RUNNING)

    wait = api.get(f"runs/{run.pk}/").json()["waiting_for"]
    ended = api.post(f"runs/{run.pk}/end-wait/").json()

    assert (wait["kind"], wait["dead_letter_ids"], wait["can_end"]) == ("canary", [str(letter.pk)], True)
    assert (ended["waiting_for"], ended["totals"]["timed_out"]) == (None, 1)
    assert api.post(f"runs/{run.pk}/end-wait/").status_code == 409


def test_repeated_request_gets_the_first_response(api, letter):
    first = api.post(f"letters/{letter.pk}/recover/", idempotency_key="a")
    drain_inbox()  # The message fails again, so a second recovery would be possible.

    second = api.post(f"letters/{letter.pk}/recover/", idempotency_key="a")

    assert (second.status_code, second.content, second["Idempotent-Replayed"]) == (202, first.content, "true")
    letter.refresh_from_db()
    assert letter.recoveries_total == 1


@pytest.mark.django_db(transaction=True)
def test_concurrent_requests_with_one_key_make_one_change(api):
    create_letter()
    barrier = Barrier(2)

    def prepare(_):
        try:
            barrier.wait(timeout=60)
            return api.post("runs/", OPEN_LETTERS, idempotency_key="a").json()["run_id"]
        finally:
            connection.close()

    with ThreadPoolExecutor(2) as pool:
        run_ids = set(pool.map(prepare, range(2)))

    assert run_ids == {str(RecoveryRun.objects.get().pk)}


@pytest.mark.django_db(transaction=True)
def test_request_that_times_out_can_be_retried(api, settings):
    letter = create_letter()
    request = (f"letters/{letter.pk}/notes/", {"text": "Checked"})

    with psycopg.connect(database_url()) as other:
        other.execute("SELECT FROM wh_dead_letters FOR UPDATE")
        settings.DEADLETTERS = {"PAGE_TIMEOUT_SECONDS": 0.2}
        assert api.post(*request, idempotency_key="a").status_code == 503
    settings.DEADLETTERS = {}

    assert api.post(*request, idempotency_key="a").status_code == 201


def test_key_cannot_be_reused_for_another_request(api):
    api.post("runs/", OPEN_LETTERS, idempotency_key="a")

    assert api.post("runs/", {"filter": {"status": "held"}}, idempotency_key="a").status_code == 422
    assert RecoveryRun.objects.count() == 1


def test_key_cannot_be_reused_for_the_same_action_on_another_letter(api):
    paths = [f"letters/{create_letter().pk}/notes/" for _ in range(2)]

    assert [api.post(path, {"text": "Checked"}, idempotency_key="a").status_code for path in paths] == [201, 422]


def test_keys_belong_to_one_user(api):
    for client in (api, APIClient("Leads")):
        client.post("runs/", OPEN_LETTERS, idempotency_key="a")

    assert RecoveryRun.objects.count() == 2


def test_failed_request_does_not_use_up_its_key(api):
    api.post("runs/", {}, idempotency_key="a")

    assert api.post("runs/", OPEN_LETTERS, idempotency_key="a").status_code == 201


def test_cleanup_deletes_only_expired_keys(api):
    api.post("runs/", OPEN_LETTERS, idempotency_key="old")
    IdempotencyKey.objects.update(created_at=timezone.now() - timedelta(hours=25))
    api.post("runs/", OPEN_LETTERS, idempotency_key="new")

    periodic_work.delete_expired_keys()

    assert IdempotencyKey.objects.get().created_at > timezone.now() - timedelta(hours=1)
