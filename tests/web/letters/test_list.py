"""The letter list: order, pagination, rows and counts."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.letters import search_index
from deadletters.letters.queries import counts, listing
from deadletters.models import Disposition, RecoveryStatus
from queues.core.error_lines import without_module
from tests.support.factories import NOON, create_letter
from tests.support.html import HTMX, get_links, get_text, select, select_one
from tests.support.listing import get_row_ids, list_ids
from tests.support.polls import Poll

pytestmark = pytest.mark.django_db


def test_newest_letter_is_first(page):
    old, new = create_letter(dead_lettered_at=NOON), create_letter(dead_lettered_at=NOON + timedelta(seconds=1))

    assert list_ids(page) == [new.pk, old.pk]


def test_default_filter_is_open_and_can_be_removed(page):
    held, pending = create_letter(status=RecoveryStatus.HELD), create_letter()

    response = page.get("/letters/")
    (remove_url,) = get_links(response, "[data-filter=status] a")

    assert get_row_ids(response) == [pending.pk]
    assert get_row_ids(page.get(remove_url)) == [pending.pk, held.pk]


def test_pages_cover_each_letter_once_despite_equal_times_and_new_arrivals(page):
    times = [NOON] * 30 + [NOON + timedelta(microseconds=1)] * 11 + [NOON - timedelta(microseconds=1)] * 11
    expected = [create_letter(dead_lettered_at=time).pk for time in times]

    ids, urls = [], ["/letters/?size=25"]
    while urls:
        response = page.get(urls[0])
        ids += get_row_ids(response)
        urls = get_links(response, "a[rel=next]")
        create_letter(dead_lettered_at=NOON + timedelta(hours=1))

    assert sorted(ids) == sorted(expected)


def test_empty_result_offers_a_wider_search(page):
    assert get_links(page.get("/letters/"), ".empty-state a") == ["/sources/"]
    create_letter(status=RecoveryStatus.HELD)

    links = get_links(page.get("/letters/?status=open&q=order"), ".empty-state a")

    assert links == ["/letters/?q=order", "/letters/?status=open&payload=order"]


def test_row_summarises_the_letter(page):
    letter = create_letter(
        error="shop.errors.CardDeclined: " + "x" * 200,
        message_type="shop.Pay",
        owner="vera",
        occurrence_count=2,
        subjects=[("order", "42"), ("customer", "7"), ("sku", "x")],
    )

    row = select_one(page.get("/letters/"), "tbody tr")

    assert get_text(row, ".cell-title") == "order 42"
    assert get_links(row, "a") == [f"{letter.get_absolute_url()}?in=status%3Dopen"]
    assert get_text(row, ".letter-error") == "CardDeclined: " + "x" * 200
    assert get_text(row, ".letter-type") == "shop.Pay"
    assert get_text(row, ".letter-remark") == "vera"
    assert get_text(row, ".chip") == "Failed again"


def test_row_without_a_subject_starts_with_the_task(page):
    create_letter(message_type="shop.Pay")

    row = select_one(page.get("/letters/"), "tbody tr")

    assert get_text(row, ".cell-title") == "shop.Pay"
    assert not get_text(row, ".letter-type")


def test_row_shows_every_status_but_open(page):
    create_letter()
    create_letter(status=RecoveryStatus.HELD)

    assert [get_text(chip) for chip in select(page.get("/letters/?status="), "[data-row] .chip")] == ["Held"]


def test_unfiltered_list_links_to_the_oldest_open_letter(page):
    create_letter(dead_lettered_at=NOON - timedelta(days=2), status=RecoveryStatus.HELD)
    oldest = create_letter(dead_lettered_at=NOON - timedelta(days=1))
    create_letter(dead_lettered_at=NOON, owner="vera")

    assert get_links(page.get("/letters/"), "#oldest a") == [oldest.get_absolute_url()]
    assert get_links(page.get("/letters/?status="), "#oldest a") == [oldest.get_absolute_url()]
    assert not select(page.get("/letters/?owner=vera"), "#oldest")


@pytest.mark.parametrize(
    ("reason", "cause", "label"),
    [(99, "terminal", "Permanent failure"), (4, "terminal", "Validation error"), (0, None, "No reason recorded")],
)
def test_unclassified_reason_falls_back_to_the_cause(page, reason, cause, label):
    letter = create_letter(failure_reason=reason, cause=cause)

    assert label in get_text(page.get(letter.get_absolute_url()), "#details")


@pytest.mark.parametrize("error", [None, ""])
def test_row_without_an_error_still_has_a_link(page, error):
    create_letter(error=error)

    assert get_text(page.get("/letters/"), "a.cell-title")


def test_row_shows_a_decision_that_waits_for_the_recovery(page):
    create_letter(status=RecoveryStatus.RECOVERING, operator_disposition=Disposition.HOLD_INDEFINITELY)

    assert "Hold" in get_text(page.get("/letters/?status="), ".letter-remark")


def test_secrets_in_errors_are_masked(page):
    create_letter(error="HTTPError: https://user:hunter2@pay.example/ returned 401, token=abcdef123")

    content = page.get("/letters/").text

    assert "pay.example" in content
    assert "hunter2" not in content
    assert "abcdef123" not in content


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("psycopg.errors.UniqueViolation [23505]: dup", "UniqueViolation [23505]: dup"),
        ("shop.errors.CardDeclined", "CardDeclined"),
        ("ValueError: a.B: c", "ValueError: a.B: c"),
        ("see shop.Errors: no type", "see shop.Errors: no type"),
    ],
)
def test_module_is_stripped_only_from_a_leading_exception_type(line, expected):
    assert without_module(line) == expected


def test_query_count_does_not_grow_with_rows(page):
    query_counts = []
    for _ in range(2):
        for _ in range(5):
            create_letter(subjects=[("order", "1"), ("order", "2")], owner="vera")
        with CaptureQueriesContext(connection) as queries:
            page.get("/letters/")
        query_counts.append(len(queries))

    assert query_counts[0] == query_counts[1]


def test_large_columns_are_not_loaded(page):
    create_letter()
    search_index.update_index()

    with CaptureQueriesContext(connection) as queries:
        page.get("/letters/", {"q": "no such", "subject": "order:42"})
        page.get("/letters/")

    sql = " ".join(query["sql"] for query in queries if "wh_dead_letters" in query["sql"])
    assert sql
    for column in ("envelope", "error_text", "metadata", "source_row", "failure_detail"):
        assert f'"{column}"' not in sql


@pytest.fixture
def two_pages(monkeypatch):
    """Create more letters than fit on a page of 25, or than the list counts."""
    monkeypatch.setattr(listing, "COUNT_CAP", 2)
    for _ in range(26):
        create_letter()


@pytest.mark.usefixtures("two_pages")
def test_capped_count_links_to_the_exact_count(page):
    response = page.get("/letters/", {"reason": "unknown", "size": "25"})
    (url,) = get_links(response, "#count a")

    assert "+" in get_text(response, "#count")
    assert get_text(page.get(url, headers=HTMX)) == "26 letters"
    assert get_text(page.get(url), "#count") == "26 letters"


@pytest.mark.usefixtures("two_pages")
def test_status_count_is_never_capped(page):
    assert get_text(page.get("/letters/", {"status": "open", "size": "25"}), "#count") == "26 letters"


@pytest.mark.usefixtures("two_pages")
def test_rows_are_shown_when_counting_times_out(page, monkeypatch, settings):
    monkeypatch.setattr(counts, "count_letters", lambda *_, **__: connection.cursor().execute("SELECT pg_sleep(20)"))
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.05}

    response = page.get("/letters/", {"size": "25"})

    assert len(get_row_ids(response)) == 25
    assert get_links(response, "#count a")
    assert get_text(response, "#recover-all button") == "Recover all matching"


def test_recover_button_counts_only_the_letters_that_its_run_sends(page):
    for status in RecoveryStatus:
        create_letter(status=status)

    assert get_text(page.get("/letters/?status="), "#recover-all button") == "Recover 1 letter"
    assert not select(page.get("/letters/?status=recovered"), "#recover-all")


def test_poll_counts_new_letters_that_match_the_filter(page):
    create_letter(dead_lettered_at=NOON)
    poll = Poll.find(page, "/letters/", "#new-letters")
    assert not get_text(poll.send())

    for status in (RecoveryStatus.PENDING, RecoveryStatus.PENDING, RecoveryStatus.HELD):
        create_letter(dead_lettered_at=NOON + timedelta(seconds=1), status=status)

    assert "2" in get_text(poll.send(), "a")


@pytest.mark.parametrize("days", [[3000], [3000, -1]], ids=["alone", "with an older letter"])
def test_future_dated_letter_does_not_hide_new_letters(page, days):
    for offset in days:
        create_letter(dead_lettered_at=timezone.now() + timedelta(days=offset))
    poll = Poll.find(page, "/letters/", "#new-letters")

    create_letter(dead_lettered_at=timezone.now())

    assert poll.send().context["count"] == 1
