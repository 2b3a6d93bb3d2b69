"""The sections for Celery's queues on the Queues page."""

from datetime import timedelta
from secrets import token_hex
from uuid import uuid4

import pytest
from django.db import DatabaseError, connection
from django.test.utils import CaptureQueriesContext

from deadletters.base.permissions import TRIAGE
from deadletters.connectors.celery.queue_coverage import MAX_QUEUES
from deadletters.live_queues.queries import usage
from deadletters.models import CeleryQueue, QueueProblem, SourceWorker
from deadletters.monitoring import celery_queues
from tests.support.celery_queues import BROKER, add_samples, add_worker
from tests.support.html import get_links, get_text, select
from tests.support.projecting import delete_subscriptions
from tests.support.teams import join

pytestmark = pytest.mark.django_db


def read_rows(response, selector="#celery-billing > table"):
    """Return the name, chip, length and workers of each row."""
    cells = (".cell-title", ".chip", "[data-label=Waiting]", "[data-label=Workers]")
    rows = select(response, f"{selector} [data-state]")
    return [tuple("".join(map(get_text, select(row, cell))) for cell in cells) for row in rows]


@pytest.fixture
def billing():
    """A source with 512 tasks in a queue without a worker, 362 in a queue that falls behind, and an empty queue."""
    add_worker("billing", "celery", "idle")
    add_samples("billing", "mail", [512] * 6)
    add_samples("billing", "celery", range(62, 363, 10))
    add_samples("billing", "idle", [0])


@pytest.fixture
def no_built_in_queues(monkeypatch, handlers):
    monkeypatch.setattr(usage, "SOURCES", ())
    delete_subscriptions()


def test_faults_come_first_and_empty_queues_with_a_worker_are_folded(page, billing):
    add_samples("billing", "abandoned", [0])

    response = page.get("/queues/")

    assert read_rows(response) == [
        ("mail", "No worker", "512", ""),
        ("celery", "Falling behind", "362", "1"),
        ("abandoned", "", "", ""),
    ]
    assert read_rows(response, "#celery-billing details:not([open])") == [("idle", "", "", "1")]
    assert get_text(response, "[data-state=falling_behind] svg title").endswith("to 362")
    assert get_text(response, "#celery-billing .queue-total") == "874 tasks"
    assert select(response, "#held-tasks")


def test_sentence_counts_the_tasks_of_all_sources_and_does_not_say_that_nothing_is_due(page, billing):
    add_worker("shop", "celery")
    add_samples("shop", "celery", [26])

    response = page.get("/queues/")

    assert get_text(response, "#queue-counts b") == "900 Celery tasks"
    assert "No " not in get_text(response, "#queue-counts")


def test_source_with_a_fault_comes_first(page, billing):
    add_worker("accounts", "celery")
    add_worker("shop", "celery")
    add_samples("shop", "celery", [26])

    sections = select(page.get("/queues/"), "#celery section")

    assert [section["id"] for section in sections] == ["celery-billing", "celery-accounts", "celery-shop"]


def test_sentence_says_that_nothing_waits_only_if_every_queue_is_measured(page):
    add_worker("billing", "celery", "mail")
    add_samples("billing", "celery", [0])
    assert get_text(page.get("/queues/"), "#queue-counts") == "1 Celery queue is not measured."
    assert not select(page.get("/queues/"), "#celery-billing .queue-total")

    add_samples("billing", "mail", [0])
    assert "No Celery task" in get_text(page.get("/queues/"), "#queue-counts")


def test_refused_queue_has_no_length(page, billing):
    CeleryQueue.objects.filter(name="mail").update(problem=QueueProblem.REFUSED)

    response = page.get("/queues/")

    assert ("mail", "Not measured", "Unknown", "") in read_rows(response)
    assert str(QueueProblem.REFUSED.label) in get_text(response, "[data-state=not_measured]")
    assert get_text(response, "#queue-counts b") == "362 Celery tasks"


def test_source_that_cannot_be_measured_has_one_line(page):
    add_worker("billing", "celery", "mail", checks=[])

    response = page.get("/queues/")

    assert read_rows(response) == []
    assert get_text(response, "#celery-billing").count(str(QueueProblem.OLD_CLIENT.label)) == 1


def test_queues_with_different_reasons_each_give_their_own(page):
    add_worker("billing", "celery", "mail", "sms")
    add_samples("billing", "mail", [5])
    CeleryQueue.objects.update(problem=QueueProblem.REFUSED)

    response = page.get("/queues/")

    assert not select(response, "[data-not-measured]")
    assert [chip for _name, chip, _length, _workers in read_rows(response)] == ["Not measured"] * 3


def test_source_whose_workers_have_gone_shows_the_last_lengths(page):
    add_worker("billing", "mail", "idle", is_stopped=True)
    add_samples("billing", "mail", [512], age=timedelta(hours=2))

    response = page.get("/queues/")

    assert str(QueueProblem.NO_LIVE_WORKER.label) in get_text(response, "[data-not-measured]")
    assert read_rows(response) == [("mail", "", "Unknown", "")]
    assert "512" in get_text(response, "#celery-billing > table [data-state] .lane-faults")


def test_names_of_queues_and_brokers_are_masked_text(page):
    secret = token_hex()
    name, broker = f"<i>mail</i>?password={secret}", f"amqp://guest:{secret}@localhost"
    add_worker("billing", name)
    add_worker("billing", name, brokers=[broker])
    add_samples("billing", name, [1], broker=broker)

    response = page.get("/queues/")

    assert "amqp://" in get_text(response, "#celery-billing")
    assert "<i>mail</i>" in get_text(response, "#celery-billing")
    assert secret not in response.text


def test_queues_need_the_permission_to_view_which_no_source_limit_narrows(signed_in, stranger, billing):
    assert signed_in(stranger).get("/queues/").status_code == 403

    assert read_rows(signed_in(join(stranger, ["shop"], TRIAGE)).get("/queues/"))


def test_header_links_to_queues_once_a_celery_worker_has_reported(page, no_built_in_queues):
    assert "/queues/" not in get_links(page.get("/letters/"), "header nav a")
    assert select(page.get("/queues/"), "#no-queues")

    add_worker("billing", "celery")

    assert "/queues/" in get_links(page.get("/letters/"), "header nav a")
    assert "/sources/" in get_links(page.get("/letters/"), "header a")
    assert not select(page.get("/queues/"), "#no-queues")


def test_failed_query_does_not_pass_for_an_absence_of_queues(page, no_built_in_queues, monkeypatch):
    def fail(**_kwargs):
        raise DatabaseError

    monkeypatch.setattr(celery_queues, "list_sources", fail)

    response = page.get("/queues/")

    assert select(response, ".section-error")
    assert not select(response, "#no-queues")


@pytest.mark.slow
@pytest.mark.query_budget
def test_1000_private_queues_and_more_sources_need_no_more_queries(page, billing):
    def count_queries():
        with CaptureQueriesContext(connection) as queries:
            assert page.get("/queues/").status_code == 200
        return len(queries)

    before = count_queries()
    SourceWorker.objects.bulk_create(
        SourceWorker(source="billing", worker_id=uuid4(), brokers=[BROKER], destinations=[f"private-{number}"])
        for number in range(1_000)
    )
    for number in range(5):
        add_worker(f"shop-{number}", "celery")

    assert count_queries() <= before
    response = page.get("/queues/")
    assert read_rows(response)[0] == ("mail", "No worker", "512", "")
    assert len(select(response, "#celery-billing tbody tr")) == MAX_QUEUES
    assert str(1_003 - MAX_QUEUES) in get_text(response, "#celery-billing [data-truncated]")
