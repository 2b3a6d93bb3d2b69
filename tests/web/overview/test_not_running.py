"""The overview's notice about work that is not running, and the title above it."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.common.scheduled_runs import Step
from deadletters.groups import rollup
from deadletters.models import CeleryQueue, QueueProblem, RecoveryStatus, RemoteSource, SourceWorker
from deadletters.web.overview import not_running
from queues.db import execute
from tests.support.celery_queues import add_samples, add_worker
from tests.support.clock import advance
from tests.support.factories import create_user
from tests.support.grouping import create_group
from tests.support.html import HTMX, get_links, get_text, select, select_one
from tests.support.overview import OVERVIEW
from tests.support.queued import block_stream, create_message, from_now
from tests.support.schedules import record_step, sends, start_beat
from tests.web.common.test_source_limits import join

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

NOT_RUNNING = "Some work is not running"


def miss_schedules():
    start_beat({"carts": sends(), "mails": sends("shop.Mail")})
    advance(hours=3)


def fail_to_send():
    start_beat({"carts": sends()})
    advance(hours=1)
    record_step(Step.NOT_SENT, error="TypeError: unexpected keyword")
    advance(minutes=61)


def strand_tasks(name="mail"):
    add_worker("billing", "celery")
    add_samples("billing", name, [512] * 7)


def fall_behind():
    add_worker("billing", "celery")
    add_samples("billing", "celery", range(200, 520, 10))


def stop_source(name="crm", **fields):
    add_worker(name, "celery", **fields)
    SourceWorker.objects.filter(source=name).update(last_seen_at=from_now(hours=-1))


def block_messages():
    for number in (1, 2):
        letter = block_stream(number, status=RecoveryStatus.HELD)
        for _ in range(3):
            create_message(stream_id=letter.stream_id)


def cause_everything():
    for arrange in (miss_schedules, block_messages, fall_behind, strand_tasks, stop_source):
        arrange()
    rollup.roll_up()


def list_causes(response):
    return [line["data-cause"] for line in select(response, "#not-running li")]


@pytest.mark.parametrize(
    ("arrange", "cause", "words", "url"),
    [
        (miss_schedules, "missed", ["2"], "/queues/schedules/"),
        (fail_to_send, "unsent", ["1"], "/queues/schedules/"),
        (strand_tasks, "no_worker", ["mail", "512"], "/queues/#celery-billing"),
        (fall_behind, "falling_behind", ["celery", "510"], "/queues/#celery-billing"),
        (stop_source, "sources", ["crm"], "/sources/"),
        (block_messages, "blocked", ["6", "2"], "/queues/streams/"),
    ],
)
def test_each_cause_has_a_line_and_changes_the_title(page, arrange, cause, words, url):
    arrange()

    response = page.get(OVERVIEW)

    assert list_causes(response) == [cause]
    assert set(words) <= set(get_text(response, "#not-running li").split())
    assert get_links(response, "#not-running a") == [url]
    assert get_text(response, "h1") == NOT_RUNNING


def test_ordinary_work_has_no_notice(page):
    start_beat({"carts": sends()})
    add_worker("billing", "celery")
    add_samples("billing", "celery", [900, 800, 700, 800, 900, 800, 700])
    add_samples("billing", "mail", [0] * 6 + [5])
    add_samples("billing", "exports", [0] * 7)
    RemoteSource.objects.create(name="new")
    block_stream(status=RecoveryStatus.HELD)

    response = page.get(OVERVIEW)

    assert not select(response, "#not-running *")
    assert get_text(response, "h1") != NOT_RUNNING


def test_worst_cause_comes_first_and_groups_keep_the_title(page):
    cause_everything()
    create_group()

    response = page.get(OVERVIEW)

    assert list_causes(response) == ["sources", "no_worker", "missed", "falling_behind", "blocked"]
    assert get_text(response, "h1").endswith("attention")


def test_muted_letter_does_not_hide_the_messages_behind_it(page):
    group = create_group(muted_until=timezone.now() + timedelta(days=1))
    letter = block_stream(error_fingerprint=group.fingerprints.get().fingerprint, error_fingerprint_version=2)
    create_message(stream_id=letter.stream_id)

    assert list_causes(page.get(OVERVIEW)) == ["blocked"]


def test_queues_with_one_cause_share_a_line(page):
    strand_tasks()
    add_worker("shop", "celery")
    add_samples("shop", "exports", [1000] * 7)

    line = select_one(page.get(OVERVIEW), "#not-running li")

    assert {"exports", "1,512"} <= set(get_text(line).split())
    assert get_links(line) == ["/queues/#celery-shop"]


@pytest.mark.parametrize(("length", "total"), [(512, "512"), (100, "612")])
def test_queue_that_two_sources_share_is_counted_once(page, length, total):
    strand_tasks()
    add_worker("shop", "celery")
    add_samples("shop", "mail", [length] * 7)

    assert total in get_text(page.get(OVERVIEW), "#not-running li").split()
    assert total in get_text(page.get("/queues/"), "#queue-counts").split()


def test_notice_follows_the_source_filter(page):
    cause_everything()
    RemoteSource.objects.create(name="new")
    expected = {
        "inbox": ["missed", "blocked"],
        "outbox": [],
        "billing": ["no_worker", "falling_behind"],
        "crm": ["sources"],
        "new": ["sources"],
    }

    assert {source: list_causes(page.get(OVERVIEW, {"source": source})) for source in expected} == expected


def test_viewer_and_limited_user_can_follow_every_link(signed_in, viewer):
    cause_everything()

    for user in (viewer, join(create_user("ines"), ["billing"])):
        client = signed_in(user)
        links = get_links(client.get(OVERVIEW), "#not-running a")
        assert [client.get(link).status_code for link in links] == [200] * 5


@pytest.mark.parametrize("params", [{}, {"source": "crm"}])
@pytest.mark.parametrize(("spooled", "notices"), [(0, []), (5, ["sources-with-problems"])])
def test_source_without_a_worker_has_another_notice_only_for_another_problem(page, params, spooled, notices):
    stop_source(spooled=spooled)

    response = page.get(OVERVIEW, params)

    assert list_causes(response) == ["sources"]
    assert [notice["id"] for notice in select(response, "#sources-with-problems")] == notices
    assert bool(select(response, "#no-workers")) == (not params)


def test_poll_brings_and_removes_the_notice_although_no_letter_changes(page):
    url = select_one(page.get(OVERVIEW), "#overview-groups")["hx-get"]

    def poll(previous):
        return page.get(url, headers={**HTMX, "X-Version": previous["X-Version"]})

    quiet = poll({"X-Version": ""})
    assert poll(quiet).status_code == 204

    strand_tasks()
    stranded = poll(quiet)
    assert get_text(stranded, "h1[hx-swap-oob]") == NOT_RUNNING
    assert select(stranded, "#not-running[hx-swap-oob] li")
    assert poll(stranded).status_code == 204

    add_worker("billing", "mail")
    repaired = poll(stranded)
    assert get_text(repaired, "h1[hx-swap-oob]") == "No dead letters yet"
    assert not select(select_one(repaired, "#not-running[hx-swap-oob]"), "*")


@pytest.mark.parametrize(
    "query", ["load_all_connectors", "celery_queues.list_sources", "list_statuses", "count_blocked_messages"]
)
def test_failed_check_does_not_look_healthy(page, monkeypatch, query):
    monkeypatch.setattr(f"{not_running.__name__}.{query}", lambda *_args, **_kwargs: execute("SELECT 1 / 0"))

    response = page.get(OVERVIEW)

    assert list_causes(response) == ["unchecked"]
    assert get_text(response, "h1").startswith("Could not check")


def test_failed_queries_do_not_hide_the_other_lines(page, monkeypatch):
    strand_tasks()
    monkeypatch.setattr(not_running, "list_statuses", lambda _now: execute("SELECT 1 / 0"))
    monkeypatch.setattr("deadletters.web.overview.backlog._UNFINISHED_SQL", "SELECT 1 / 0")

    assert list_causes(page.get(OVERVIEW)) == ["no_worker", "unchecked"]


def test_queue_without_a_worker_stays_in_the_notice_when_its_probe_fails(page):
    strand_tasks()
    add_samples("billing", "celery", [3])
    CeleryQueue.objects.update(problem=QueueProblem.REFUSED)

    text = get_text(page.get(OVERVIEW), "#not-running [data-cause=unchecked]")

    assert "mail" in text
    assert "other" not in text


def test_queue_that_falls_behind_stays_in_the_notice_when_its_probe_fails(page):
    fall_behind()
    CeleryQueue.objects.update(problem=QueueProblem.UNREACHABLE)

    assert "510" in get_text(page.get(OVERVIEW), "#not-running [data-cause=unchecked]").split()


@pytest.mark.parametrize(("lengths", "consumers"), [([90, 40, 3], None), ([5] * 7, 4)])
def test_failed_probe_gives_a_queue_no_fault_that_it_did_not_have(page, lengths, consumers):
    add_worker("billing", "celery")
    add_samples("billing", "celery", [0])
    add_samples("billing", "mail", lengths, consumers=consumers, age=timedelta(days=3))
    CeleryQueue.objects.filter(name="mail").update(problem=QueueProblem.UNREACHABLE)

    assert list_causes(page.get(OVERVIEW)) == []


@pytest.mark.parametrize(
    ("problem", "worker_fields", "causes"),
    [
        (QueueProblem.REFUSED, {}, ["unchecked"]),
        ("", {}, ["unchecked"]),
        (QueueProblem.UNSUPPORTED, {}, []),
        ("", {"checks": []}, []),
    ],
    ids=["refused", "no recent sample", "other transport", "old client"],
)
def test_broker_whose_probes_all_fail_is_not_checked(page, problem, worker_fields, causes):
    add_worker("billing", "celery", **worker_fields)
    add_samples("billing", "celery", [0], age=timedelta(hours=1))
    CeleryQueue.objects.update(problem=problem)

    assert list_causes(page.get(OVERVIEW)) == causes


@pytest.mark.parametrize(("queue", "causes"), [("mail", ["no_worker"]), ("celery", [])], ids=["lost", "moved"])
def test_broker_that_has_lost_its_last_worker_has_a_line(page, queue, causes):
    secret = uuid4().hex
    add_worker("billing", "celery")
    add_worker("billing", queue, brokers=[f"amqp://guest:{secret}@localhost/"], last_seen_at=from_now(hours=-1))

    response = page.get(OVERVIEW)

    assert list_causes(response) == causes
    assert secret not in response.text


def test_name_of_a_queue_is_masked_and_escaped(page):
    secret = uuid4().hex
    strand_tasks(f"<i>%(queues)s</i> password={secret}")

    response = page.get(OVERVIEW)

    assert "<i>%(queues)s</i>" in get_text(response, "#not-running li")
    assert secret not in response.text


def test_query_count_does_not_grow_with_sources_or_queues():
    cause_everything()

    def count_queries():
        with CaptureQueriesContext(connection) as queries:
            not_running.list_lines(now=timezone.now(), source=None)
        return len(queries)

    before = count_queries()
    for number in range(3):
        stop_source(f"stopped-{number}")
        strand_tasks(f"mail-{number}")
        create_message(stream_id=block_stream(10 + number).stream_id)

    assert count_queries() == before
