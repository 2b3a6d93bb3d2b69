"""Adding and managing remote sources, and what the Sources page says about workers."""

import json
from contextlib import nullcontext
from datetime import timedelta
from io import StringIO
from uuid import uuid4

import pytest
from celery import Celery
from django.contrib.auth.models import Group
from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.urls import include, path
from django.utils import timezone

from deadletters import periodic_work
from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.connectors.celery.connector import LocalDashboard
from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connector, load_all_connectors
from deadletters.connectors.remote import services
from deadletters.connectors.remote.tokens import authenticate
from deadletters.contrib.alerts.conditions import find_silent_connectors
from deadletters.contrib.alerts.models import AlertRule
from deadletters.letters.services import recover
from deadletters.models import DeadLetter, OperatorAction, RemoteSource, SourceLimit, SourceToken, SourceWorker
from deadletters.monitoring.fleets import MAX_LISTED
from tests.support.connectors import build_message, configure_memory_connector, create_worker
from tests.support.factories import create_user
from tests.support.html import HTMX, get_form_data, get_text, select, select_one
from tests.support.protocol import RemoteWorker
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

PAGE = "/sources/billing/"
HOUR, DAY = timedelta(hours=1), timedelta(days=1)


@pytest.fixture
def lea(client):
    user = create_user("lea", "Leads")
    client.force_login(user)
    return user


@pytest.fixture
def token(lea):
    token = services.add_source(user=lea, name="billing")
    authenticate(token)
    return token


def get_health(client):
    return select_one(client.get(get_url("source_list")), "section.connector")["data-health"]


def get_rotation(client, **data):
    return {**get_form_data(client.get(PAGE), f"form[action='{PAGE}rotate']"), **data}


def test_added_source_shows_its_token_once_and_stores_it_nowhere(client, lea):
    response = client.post(get_url("source_add"), {"name": "billing"})
    token = get_text(response, "#source-token")

    assert authenticate(token).name == "billing"
    assert "no-store" in response["Cache-Control"]
    variables = get_text(response, "#source-environment").split()[1::2]
    assert variables[:2] == ["DEADLETTERS_URL=http://testserver/", f"DEADLETTERS_TOKEN={token}"]

    reloaded = client.post(get_url("source_add"), {"name": "billing"})
    assert (reloaded.status_code, SourceToken.objects.count()) == (409, 1)
    sessions = [session.get_decoded() for session in Session.objects.all()]
    traces = [reloaded.content, client.get(PAGE).content, client.cookies, sessions, *OperatorAction.objects.values()]
    assert token[-48:] not in str(traces)
    assert OperatorAction.objects.get().action == "source_add"


@pytest.mark.sweep
@pytest.mark.parametrize("name", ["", "Billing", "9", "a b", "a" * 51, "é", "a\0", "inbox", "wh_outbox", "memory"])
def test_invalid_reserved_and_configured_names_are_refused(client, lea, settings, name):
    configure_memory_connector(settings)

    response = client.post(get_url("source_add"), {"name": name})

    assert (response.status_code, RemoteSource.objects.count()) == (422, 0)
    assert select(response, "details[open] .field-error")


def test_poll_confirms_the_first_heartbeat(client, token):
    url = select_one(client.get(PAGE), "#source-status")["hx-get"]
    assert not select(client.get(url, headers=HTMX), ".source-connected")

    create_worker("billing", build="1.2")

    assert select(client.get(url, headers=HTMX), ".source-connected")
    assert "1.2" in get_text(client.get(PAGE), ".connector table")


def test_snippet_uses_the_base_url(client, token, settings):
    settings.DEADLETTERS = {"BASE_URL": "https://letters.example/"}

    assert "=https://letters.example/ " in " ".join(get_text(client.get(PAGE), "#source-environment").split())


def test_page_says_when_the_api_is_not_installed(client, token, settings):
    assert not select(client.get(PAGE), "#api-missing")
    settings.ROOT_URLCONF = (path("", include("deadletters.urls")),)

    assert select(client.get(PAGE), "#api-missing")


def test_old_token_works_during_the_grace_period_which_is_never_extended(client, token):
    new = get_text(client.post(f"{PAGE}rotate", get_rotation(client, grace_hours=1)), "#source-token")
    client.post(f"{PAGE}rotate", get_rotation(client, grace_hours=48))

    assert authenticate(token)
    assert authenticate(new)
    first, second, third = SourceToken.objects.order_by("pk").values_list("expires_at", flat=True)
    assert (first < timezone.now() + HOUR, second > timezone.now() + DAY, third) == (True, True, None)


@pytest.mark.parametrize("grace_hours", [0, 24])
def test_rotation_is_confirmed_only_by_the_new_token(client, lea, token, grace_hours):
    authenticate(token)
    create_worker("billing")

    new = services.rotate_token(user=lea, name="billing", grace_hours=grace_hours)
    assert (select(client.get(PAGE), ".source-connected"), get_health(client)) == ([], "warning")

    authenticate(new)
    assert select(client.get(PAGE), ".source-connected")
    assert get_health(client) == ("warning" if grace_hours else "ok")
    SourceToken.objects.exclude(expires_at=None).update(last_used_at=timezone.now() - HOUR)
    assert get_health(client) == "ok"


def test_one_new_worker_does_not_hide_those_with_an_ended_token(client, lea, token):
    authenticate(services.rotate_token(user=lea, name="billing", grace_hours=0))
    create_worker("billing")

    assert (authenticate(token), get_health(client)) == (None, "warning")
    rule = AlertRule(minutes=0, created_at=timezone.now())
    assert [finding.key for finding in find_silent_connectors(rule, timezone.now())] == ["billing"]


def test_repeated_rotation_issues_no_token_even_after_a_revocation(client, lea, token):
    data = get_rotation(client)
    client.post(f"{PAGE}rotate", data)
    services.revoke_tokens(user=lea, name="billing", token_id=SourceToken.objects.latest("pk").pk)

    response = client.post(f"{PAGE}rotate", data)

    assert (response.status_code, SourceToken.objects.count()) == (409, 2)
    assert not select(response, "#source-token")


def test_revoking_ends_one_token_of_this_source_at_once(client, lea, token):
    new = services.rotate_token(user=lea, name="billing")
    other = services.add_source(user=lea, name="shop")
    old_id, _, other_id = SourceToken.objects.order_by("pk").values_list("pk", flat=True)

    statuses = [client.post(f"{PAGE}revoke", {"token_id": pk}).status_code for pk in (old_id, old_id, other_id, 10**30)]

    assert statuses == [302, 409, 409, 409]
    assert [bool(authenticate(each)) for each in (token, new, other)] == [False, True, True]


def test_removed_source_keeps_its_letters_and_can_be_added_again(client, lea, token):
    store_messages(load_all_connectors()["billing"], [build_message()])
    create_worker("billing")

    client.post(f"{PAGE}remove", {"reason": "retired"})

    assert (DeadLetter.objects.count(), get_health(client)) == (1, "unconfigured")
    services.add_source(user=lea, name="billing")
    assert (authenticate(token), get_health(client)) == (None, "connecting")


def test_team_manages_only_its_own_sources(signed_in, lea, token):
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["shop"])
    client = signed_in(lea)
    token_id = SourceToken.objects.get().pk
    data = {"name": "mail", "grace_hours": 0, "newest_token_id": token_id, "token_id": token_id, "reason": "x"}

    for url in (get_url("source_add"), f"{PAGE}rotate", f"{PAGE}revoke", f"{PAGE}remove"):
        assert client.post(url, data).status_code == 403
    assert not select(client.get(PAGE), "main form")
    assert client.post(get_url("source_add"), {"name": "shop"}).status_code == 403


def test_command_manages_a_source():
    def run(*arguments):
        call_command("dead_letters", "sources", *arguments, stdout=(output := StringIO()), stderr=StringIO())
        return output.getvalue().strip()

    first = run("add", "billing")
    assert authenticate(first)
    second = json.loads(run("rotate", "billing", "--grace-hours=0", "--json"))["token"]
    assert (authenticate(first), authenticate(second).name) == (None, "billing")
    run("revoke", "billing")
    assert authenticate(second) is None
    run("remove", "billing")
    actions = OperatorAction.objects.order_by("at").values_list("action", flat=True)
    assert sorted(actions) == ["source_add", "source_remove", "source_revoke", "source_rotate"]


WORKERS = {
    "none": ([], "connecting"),
    "live": ([{}], "ok"),
    "stopped": ([{"is_stopped": True}], "offline"),
    "silent": ([{"age": timedelta(minutes=2)}], "offline"),
    "spooled": ([{"spooled": 2}], "behind"),
    "refused": ([{"refused": 1}], "warning"),
    "warning": ([{"warnings": ["The spool is temporary."]}], "warning"),
    "gone with a warning": ([{}, {"age": HOUR, "warnings": ["The spool is temporary."]}], "ok"),
    "gone after dropping": ([{}, {"age": 3 * DAY, "dropped": 1}], "warning"),
    "dropped long ago": ([{}, {"age": 8 * DAY, "dropped": 1}], "ok"),
    "one of many dropped": ([*[{"name": "a"}] * MAX_LISTED, {"name": "z", "dropped": 1}], "warning"),
    "gone with records": ([{"name": "w@a"}, {"name": "w@b", "age": HOUR, "spooled": 1}], "warning"),
    "same name without a spool ID": ([{"name": "w@a"}, {"name": "w@a", "age": HOUR, "spooled": 1}], "warning"),
    "restarted with a new spool": ([{"spool_id": "b"}, {"spool_id": "a", "age": HOUR, "spooled": 1}], "warning"),
    "spool moved to another host": (
        [{"name": "w@b", "spool_id": "a"}, {"name": "w@a", "spool_id": "a", "age": HOUR, "spooled": 1}],
        "ok",
    ),
}


@pytest.mark.sweep
@pytest.mark.parametrize(("workers", "expected"), WORKERS.values(), ids=WORKERS)
def test_state_follows_the_workers(client, token, workers, expected):
    create_worker("other")
    for fields in workers:
        create_worker("billing", **fields)

    assert get_health(client) == expected


def test_records_in_an_abandoned_spool_are_reported_until_a_worker_has_it(client, token):
    def get_reports():
        findings = find_silent_connectors(AlertRule(minutes=5, created_at=timezone.now()), timezone.now())
        metric = 'deadletters_source_records{source="billing",state="abandoned"} 500.0'
        on_overview = select(client.get(get_url("overview")), "#sources-with-problems")
        return bool(list(findings)), metric in client.get(get_url("metrics")).text, bool(on_overview)

    worker = RemoteWorker("billing")
    worker.fail()
    create_worker("billing", HOUR, spool_id="a", spooled=500)
    worker.beat(spool_id="b")
    assert get_reports() == (True, True, True)

    worker.beat(spool_id="a")
    assert get_reports() == (False, False, False)


@pytest.mark.parametrize(("others", "notice"), [([], "temporary-spool"), (["No pool."], "sources-with-problems")])
def test_temporary_spool_alone_is_a_quiet_line_on_the_overview(client, token, others, notice):
    worker = RemoteWorker("billing")
    worker.beat(warnings=[f"The spool /tmp/a {TEMPORARY_SPOOL} are lost.", *others])
    SourceToken.objects.update(last_used_at=timezone.now())

    response = client.get(get_url("overview"))

    assert [tag["id"] for tag in select(response, "#temporary-spool, #sources-with-problems")] == [notice]
    assert get_health(client) == "warning"


def test_recovery_for_a_queue_without_a_live_worker_needs_attention(client, lea, token):
    worker = RemoteWorker("billing")
    worker.beat(destinations=["default"])
    create_worker("billing", HOUR, destinations=["mail"])
    create_worker("shop", destinations=["mail"])
    for queue in ("default", "mail"):
        recover(dead_letter_id=worker.fail(id=queue, destination=queue).pk, user=lea)

    assert "mail" in get_text(select_one(client.get(PAGE), "[data-health=warning] [role=note]"))
    worker.beat(destinations=["default", "mail"])
    assert get_health(client) == "ok"


def test_source_without_letters_has_no_counts_and_links_to_an_empty_list(client, token):
    links = select(client.get(PAGE), ".connector a[href*=letters]")

    assert [client.get(link["href"]).status_code for link in links] == [200]


def test_source_without_a_valid_token_needs_attention(client, lea, token):
    create_worker("billing")
    services.revoke_tokens(user=lea, name="billing")

    assert get_health(client) == "warning"


@pytest.mark.parametrize(
    ("queues", "has_tasks", "expected"),
    [
        (["inbox", "recovery"], False, "connecting"),
        (["outbox", "recovery"], True, "connecting"),
        (["inbox", "recovery"], True, "ok"),
        (["mail", "recovery"], True, "ok"),
    ],
)
def test_celery_connector_is_up_to_date_only_if_a_worker_captures(
    client, lea, settings, tmp_path, monkeypatch, queues, has_tasks, expected
):
    monkeypatch.setattr(
        "deadletters.connectors.celery.connector._use_database", nullcontext
    )  # It closes the connection.
    config = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": {"spool_dir": tmp_path}}
    settings.DEADLETTERS = {"CONNECTORS": {"celery": config}}
    app = Celery(set_as_current=False, task_default_queue="inbox")
    app.amqp.queues.select(queues)
    for name in [name for name in app.tasks if not name.startswith(("celery.", "deadletters.", "queues."))]:
        app.tasks.unregister(name)  # Shared tasks of the demo and of other tests.
    if has_tasks:
        app.task(name="shop.charge", shared=False)(get_health)

    run_import(get_connector("celery"))
    LocalDashboard(get_connector("celery"), app).send_heartbeat({"worker_id": str(uuid4()), "dropped": 0})

    assert get_health(client) == expected


def test_metrics_report_the_workers_of_a_remote_source(client, token):
    store_messages(load_all_connectors()["billing"], [build_message()])
    create_worker("billing", spooled=4)
    create_worker("billing", spooled=4)
    create_worker("billing", age=HOUR, dropped=3)

    assert {
        'deadletters_letters{source="billing",status="open"} 1.0',
        'deadletters_source_workers{source="billing"} 2.0',
        'deadletters_source_records{source="billing",state="spooled"} 4.0',
        'deadletters_source_records{source="billing",state="dropped"} 3.0',
    } <= set(client.get(get_url("metrics")).text.splitlines())


def test_cleanup_deletes_old_workers_except_the_last_of_a_source():
    kept = [create_worker("billing"), create_worker("billing", 6 * DAY), create_worker("shop", 8 * DAY)]
    create_worker("billing", 8 * DAY)
    create_worker("shop", 9 * DAY)

    periodic_work.cleanup()

    assert list(SourceWorker.objects.order_by("pk")) == kept


def test_source_waits_for_a_worker_only_while_it_has_a_valid_token(client, lea, token):
    assert "Waiting" in get_text(client.get(PAGE), "#source-status > .status")

    services.revoke_tokens(user=lea, name="billing")
    assert "Waiting" not in get_text(client.get(PAGE), "#source-status > .status")

    client.post(f"{PAGE}rotate", get_rotation(client))
    assert "Waiting" in get_text(client.get(PAGE), "#source-status > .status")
