"""Sources with many workers: what the Sources page shows, and how much is read."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.exceptions import ValidationError
from django.db import connection

from deadletters.connectors.celery import heartbeats, queue_coverage, task_queues
from deadletters.connectors.destinations import check_choice, list_known_queues
from deadletters.models import Generation, SourceWorker
from deadletters.models.sources import MAX_VARIANTS
from deadletters.monitoring import fleets, task_patterns
from deadletters.monitoring.fleets import MAX_EXPANDED, MAX_LISTED, describe_fleets
from deadletters.monitoring.logged_errors import list_logged_errors
from deadletters.recovery import builds
from queues.db import fetch_value
from tests.support.connectors import create_worker
from tests.support.factories import create_user
from tests.support.fleets import create_fleet, prepare_readers
from tests.support.html import get_text, select, select_one
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def worker():
    return RemoteWorker()


def count_scanned():
    sql = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = %s"
    return fetch_value(sql, ["deadletters_source_workers"])


def count_loaded(read):
    """Return the number of rows in the result of each query that mentions workers."""
    counts = []

    def record(execute, sql, params, many, context):
        result = execute(sql, params, many, context)
        if "deadletters_source_workers" in sql:
            counts.append(context["cursor"].rowcount)
        return result

    with connection.execute_wrapper(record):
        read()
    return counts


def test_no_reader_loads_a_row_for_each_worker_or_compares_each_pair(monkeypatch):
    size = 100
    monkeypatch.setattr(task_queues, "MAX_WORKERS", MAX_LISTED)
    monkeypatch.setattr(task_queues, "MAX_VARIANTS", 3)
    monkeypatch.setattr(queue_coverage, "MAX_QUEUES", 3)
    monkeypatch.setattr(builds, "MAX_SOURCE_BUILDS", MAX_LISTED)
    readers = prepare_readers(create_user("lea", "Leads"))
    create_fleet(size, variants=size, routes=5)

    for name, read in readers.items():
        before = count_scanned()
        if name != "search":  # It masks each name before comparing it.
            assert max(count_loaded(read), default=0) <= MAX_LISTED, name
        assert count_scanned() - before < size * size, name


@pytest.mark.parametrize("source", ["billing", "wh_inbox"])
def test_question_about_one_letter_reads_at_most_one_worker(source):
    create_fleet(50, variants=1, routes=0)
    before = count_scanned()

    assert bool(fetch_value("SELECT deadletters_workers_since(%s)", [source])) == (source == "billing")
    assert count_scanned() - before <= 1


def test_groups_count_live_workers_and_each_spool_once():
    for name, spool_id, spooled in [("a", "shared", 4), ("b", "shared", 4), ("c", "", 1), ("d", "", 1)]:
        create_worker("billing", build="1", destinations=["mail", f"{name}.dq2"], spool_id=spool_id, spooled=spooled)
    create_worker("billing", build="2")
    create_worker("billing", timedelta(hours=1), build="0", destinations=["mail"])

    groups = describe_fleets(["billing"])["billing"].groups

    totals = {(group.build, group.queue): (group.workers, group.spooled) for group in groups}
    assert totals == {("1", "mail"): (4, 6), ("1", "*.dq2"): (4, 6), ("2", ""): (1, 0)}


def invent_queues(worker_number):
    return [f"queue-{worker_number}-{number}" for number in range(1_000)]


def test_invented_queues_are_not_all_read_and_hide_no_worker():
    create_worker("billing", build="real", destinations=["mail"])
    for number in range(10):
        create_worker("billing", build="invented", destinations=invent_queues(number))

    groups = describe_fleets(["billing"])["billing"].groups

    assert groups[0].total <= MAX_EXPANDED
    assert (groups[0].queue, groups[0].workers) == ("", 8)
    assert ("real", "mail") in {(group.build, group.queue) for group in groups}


def test_workers_that_differ_only_in_their_direct_queue_count_once(monkeypatch):
    monkeypatch.setattr(fleets, "MAX_EXPANDED", 2)
    for name in "abc":
        create_worker("billing", name=name, destinations=["mail", f"{name}.dq2"])

    groups = describe_fleets(["billing"])["billing"].groups

    assert {group.queue: group.workers for group in groups} == {"mail": 3, "*.dq2": 3}


def test_invented_warnings_are_not_all_read(monkeypatch):
    monkeypatch.setattr(fleets, "MAX_EXPANDED", 5)
    create_fleet(10, variants=10, routes=0)

    assert len(describe_fleets(["billing"])["billing"].warnings) == 5


@pytest.mark.parametrize(("limit", "value"), [("MAX_WORKERS", 1), ("MAX_QUEUE_BYTES", 60_000)])
@pytest.mark.parametrize("endpoint", ["heartbeats", "claims"])
def test_full_source_refuses_only_its_own_new_workers(monkeypatch, limit, value, endpoint):
    monkeypatch.setattr(heartbeats, limit, value)
    first, second, other = RemoteWorker(), RemoteWorker(), RemoteWorker("mail")

    def report(worker):
        return worker.post(
            endpoint, {"worker_id": worker.id, "claim_id": str(uuid4()), "destinations": invent_queues(1)}
        )

    assert [report(each).status_code for each in (first, second, other, first)] == [200, 429, 200, 200]
    assert SourceWorker.objects.filter(source="billing").count() == 1


def test_stopped_worker_makes_room_for_another(monkeypatch, worker):
    monkeypatch.setattr(heartbeats, "MAX_WORKERS", 1)
    worker.beat(is_stopped=True)

    RemoteWorker().beat()

    assert SourceWorker.objects.live().count() == 1


def test_queues_of_one_worker_share_a_row(page):
    create_worker("billing", name="alpha", destinations=["cards", "invoices"])
    create_worker("billing", name="bravo", destinations=["mail"])

    rows = select(page.get("/sources/"), ".worker-groups tbody tr")

    cells = [[get_text(cell) for cell in select(row, "td")[:2]] for row in rows]
    assert ["cards, invoices", "alpha"] in cells
    assert ["mail", "bravo"] in cells


def test_common_warning_appears_once_and_hides_no_lost_records(page):
    create_fleet(30, variants=1, routes=0)
    create_worker("billing", name="zulu", dropped=1)

    response = page.get("/sources/")

    (note,) = (text for text in map(get_text, select(response, "[role=note]")) if "Warning 0" in text)
    assert "30" in note.split()
    assert get_text(select(response, ".worker-list .cell-title")[0]) == "zulu"
    assert "31" in get_text(select_one(response, "[data-truncated]"))


@pytest.mark.parametrize(("search", "first"), [("HOST-1", ["celery@host-1"]), ("%", []), ("\0", [])])
def test_search_puts_the_closest_name_first(page, search, first):
    create_fleet(30, variants=1, routes=0)

    names = select(page.get("/sources/", {"worker": search}), ".worker-list .cell-title")

    assert [get_text(name) for name in names[:1]] == first


def test_many_equal_workers_hide_no_routes_or_patterns_of_another(worker):
    worker.beat(routes={"render": "reports"}, logged_errors={"render": "none"})
    for number in range(30):
        create_worker("billing", destinations=[f"private-{number}"], routes={"send": "mail"})

    assert task_queues.load_routes(["billing"], ["render"]) == {("billing", "render"): "reports"}
    assert list_logged_errors("billing")[0].option == {"render": "none"}


def test_workers_with_other_tasks_hide_no_moved_task(worker):
    letter = worker.fail(message_format="celery")
    for queue in ("before", "after"):
        create_worker("billing", routes={letter.message_type: queue})
    for number in range(MAX_VARIANTS):
        create_worker("billing", routes={f"task_{number}": "mail"})

    assert task_queues.find_new_route(letter) == "after"


def test_page_says_when_patterns_were_left_unread(page, worker):
    worker.beat(
        counts_sequence=1,
        task_counts={"mail.send": {"logged_error": 1}},
        logged_errors={"mail.*": "none"},
    )
    for number in range(MAX_VARIANTS):
        create_worker("billing", logged_errors=[[f"task_{number}", "none"]])

    assert select(page.get("/sources/"), "[data-unmatched]")


def test_many_queues_hide_no_build_and_no_spooled_records():
    for _ in range(2):
        create_worker("billing", build="2", destinations=[f"queue-{number}" for number in range(MAX_LISTED)])
    create_worker("billing", build="1", destinations=["mail"])
    create_worker("billing", build="2", destinations=["pdf"], spooled=500)

    groups = describe_fleets(["billing"])["billing"].groups

    assert {(group.build, group.queue) for group in groups} > {("1", "mail"), ("2", "pdf")}


@pytest.mark.parametrize("search", ["default", "v0"])
def test_search_for_a_queue_or_build_puts_the_fullest_spool_first(search):
    create_fleet(30, variants=1, routes=0)
    stuck = create_worker("billing", name="zulu" * 10, build="v0", destinations=["default"], spooled=500)

    workers = describe_fleets(["billing"], search)["billing"].workers

    assert [(worker, worker.total) for worker in workers[:1]] == [(stuck, 31)]


@pytest.mark.parametrize("search", ["", "zulu"])
def test_new_masking_settings_apply_to_stored_warnings(page, settings, search):
    create_worker("billing", name="zulu", warnings=["Cannot connect with tenant='roberta'"])
    assert "roberta" in page.get("/sources/", {"worker": search}).text

    settings.QUEUES = settings.QUEUES | {"MASK_KEYS": ["tenant"]}

    assert "roberta" not in page.get("/sources/", {"worker": search}).text


def test_check_sees_the_odd_workers_among_many_with_private_queues(monkeypatch):
    monkeypatch.setattr(task_queues, "MAX_WORKERS", 5)
    create_worker("billing", name="old", destinations=["mail", "private"])
    create_worker("billing", name="lone", destinations=["mail", "pdf"], checks=["new"], routes={"render": "pdf"})
    for number in range(10):
        create_worker("billing", name="usual", destinations=["mail", f"private-{number}"], checks=["new"])

    workers = task_queues.describe_check("billing", uuid4())["workers"]

    assert {worker["name"] for worker in workers} == {"old", "lone", "usual"}


def test_consumed_queue_can_be_chosen_even_if_it_is_not_offered(monkeypatch):
    monkeypatch.setattr(task_queues, "MAX_OFFERED_QUEUES", 1)
    for name in "ab":
        create_worker("billing", destinations=["mail", name])

    assert list_known_queues("billing") == ["mail"]
    check_choice(["billing"], "b")
    with pytest.raises(ValidationError):
        check_choice(["billing"], "c")


def test_builds_over_the_limit_are_registered_by_the_next_check(monkeypatch):
    monkeypatch.setattr(builds, "MAX_SOURCE_BUILDS", 2)
    create_fleet(4, variants=4, routes=0)

    for expected in (2, 4):
        builds.check()
        assert Generation.objects.filter(source="billing").count() == expected


def test_tasks_that_could_not_be_compared_in_time_stay_listed(page, worker, monkeypatch):
    monkeypatch.setattr(task_patterns, "MATCH_SECONDS", -1)
    counts = {name: {"logged_error": 1} for name in ("mail.send", "chat.post")}
    worker.beat(counts_sequence=1, task_counts=counts, logged_errors={"mail.*": "none", "chat.post": "none"})

    response = page.get("/sources/")

    assert get_text(select_one(response, ".logged-errors bdi")) == "mail.send"
    assert select(response, "[data-unmatched]")
