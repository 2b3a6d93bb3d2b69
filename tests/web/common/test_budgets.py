"""Query count and response size budgets."""

import gzip
from contextlib import contextmanager
from urllib.parse import urlencode

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from structlog.testing import capture_logs

from deadletters.base.display import sections
from deadletters.models import DeadLetter, DeadLetterSubject, FailureGroup, GroupFingerprint
from queues.db import execute
from tests.support.access_table import ACCESS_RULES
from tests.support.factories import create_user
from tests.support.seeding import seed_letters
from tests.support.urls import get_url

pytestmark = [pytest.mark.slow, pytest.mark.query_budget, pytest.mark.django_db]

MAX_QUERIES = 51
MAX_BYTES = 60_000
QUERY_OVERRIDES = {"overview": 40, "run_detail": 60, "run_preview": 60, "queue_overview": 69, "search": 60}
"""The home page has a lower budget. The others include a recovery preview, or read each of the three queues."""
PAGES = [name for name, rule in ACCESS_RULES.items() if rule.kind == "page" and "get" in rule.methods]


@pytest.fixture
def seeded_client(signed_in):
    """A superuser's client, with more than one page of every kind of row in the database."""
    seed_letters(count=2_000, groups=120)
    return signed_in(create_user("rita", is_superuser=True))


def measure(seeded_client, url: str) -> tuple[int, int]:
    """Return a page's number of statements, including savepoints and timeouts, and its gzipped size in bytes."""
    with CaptureQueriesContext(connection) as queries:
        response = seeded_client.get(url)
    assert response.status_code in (200, 302), url
    return len(queries), len(gzip.compress(response.content, 6))


def test_every_page_is_within_budget(seeded_client):
    costs = {name: measure(seeded_client, get_url(name)) for name in PAGES}

    assert {name: cost for name, cost in costs.items() if cost[0] > QUERY_OVERRIDES.get(name, MAX_QUERIES)} == {}
    assert {name: cost for name, cost in costs.items() if cost[1] > MAX_BYTES} == {}


def test_no_section_writes(seeded_client, monkeypatch):
    isolate, loaded = sections._SharedSavepoint.isolate, []

    @contextmanager
    def isolate_read_only(shared, seconds):
        with isolate(shared, seconds), transaction.atomic():
            execute("SET TRANSACTION READ ONLY")
            yield
        loaded.append(seconds)

    monkeypatch.setattr(sections._SharedSavepoint, "isolate", isolate_read_only)
    with capture_logs() as logs:
        for name in PAGES:
            measure(seeded_client, get_url(name))

    assert len(loaded) > len(PAGES)
    assert [entry["section"] for entry in logs if entry["event"] == "section_failed"] == []


def test_detail_pages_are_within_budget_for_varied_errors(seeded_client):
    groups = FailureGroup.objects.exclude(sample_letter_id=None).order_by("title", "location", "message_type")
    budgets = {}
    for group in groups[:15]:
        budgets[group.get_absolute_url()] = MAX_QUERIES
        budgets[reverse("deadletters:letter_detail", args=[group.sample_letter_id])] = MAX_QUERIES

    costs = {url: measure(seeded_client, url) for url in budgets}

    assert len(costs) == 30
    assert {url: cost for url, cost in costs.items() if cost[0] > budgets[url]} == {}


def test_pages_of_one_source_are_within_budget(seeded_client):
    group = FailureGroup.objects.latest("letters")
    urls = [get_url("overview"), get_url("group_list"), group.get_absolute_url()]

    costs = {url: measure(seeded_client, f"{url}?source=inbox") for url in urls}

    assert {url: cost for url, cost in costs.items() if cost[0] > MAX_QUERIES} == {}


def test_filtered_lists_are_within_budget(seeded_client):
    group, *others = FailureGroup.objects.order_by("-letters")[:5]
    GroupFingerprint.objects.filter(group__in=others).update(group=group)
    letter = DeadLetter.objects.exclude(owner=None).exclude(stream_id=None)[0]
    subject = DeadLetterSubject.objects.all()[0]
    filters = [
        {"group": str(group.pk)},
        {"group": str(group.pk), "status": "open"},
        {"subject": f"{subject.type}:{subject.id}"},
        {"stream": str(letter.stream_id)},
        {"owner": letter.owner},
        {"owner": "-"},
        {"type": letter.message_type, "since": "30d"},
        {"reason": "max_attempts_exceeded", "q": "a"},
        {"fingerprint": letter.error_fingerprint},
        {"again": "yes"},
        {"generation": letter.generation},
        {"source": "other"},
    ]

    costs = {
        str(params): measure(seeded_client, f"{reverse('deadletters:letter_list')}?{urlencode(params)}")
        for params in filters
    }

    assert {params: cost for params, cost in costs.items() if cost[0] > MAX_QUERIES} == {}
    assert {params: cost for params, cost in costs.items() if cost[1] > MAX_BYTES} == {}
