"""Text and payload search: it covers every letter, never matches a secret, and reports what it skipped."""

import string
from datetime import timedelta
from random import Random

import pytest
from django.core.management import call_command

from deadletters import tasks
from deadletters.letters import search
from deadletters.letters.queries import listing, payload_search
from deadletters.models import DeadLetter, LetterSearchEntry
from queues.core.redaction import MASK
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import get_text, select
from tests.support.listing import get_row_ids, list_ids

pytestmark = pytest.mark.django_db

PAYLOAD = '{"in": {"list": [9007199254740995]}, "note": "Zoë \\"quoted\\"", "card_number": "4242 1111"}'


def get_limits(response):
    return {item["data-limit"] for item in select(response, "[data-limit]")}


def test_text_matches_the_error_line_and_type_ignoring_case(page):
    letter = create_letter(error="CardDeclined: no funds", message_type="billing.ChargeCard")
    create_letter()
    search.update_index()

    assert list_ids(page, q="cARDdeclined") == list_ids(page, q="billing.charge") == [letter.pk]


def test_text_search_has_no_scan_limit(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 2)
    oldest = create_letter(error="needle")
    for _ in range(3):
        create_letter(error="hay")
    search.update_index()

    response = page.get("/letters/", {"q": "needle"})

    assert get_row_ids(response) == [oldest.pk]
    assert get_limits(response) == set()


@pytest.mark.parametrize(
    ("matches", "newer_letters", "sorts_every_match"),
    [(2, 0, True), (3, 3, False), (3, 6, True)],
    ids=["rare", "common, behind a burst", "old incident"],
)
def test_query_suits_the_distribution_of_matches(page, monkeypatch, matches, newer_letters, sorts_every_match):
    for name, value in {"FEW_MATCHES": 2, "PAGE_MATCHES": 2, "RECENT_LETTERS": 6}.items():
        monkeypatch.setattr(search, name, value)
    times = (NOON + timedelta(seconds=number) for number in range(matches + newer_letters))
    expected = [create_letter(error="needle", dead_lettered_at=next(times)).pk for _ in range(matches)]
    search.update_index()
    for at in times:
        create_letter(error="hay", dead_lettered_at=at)

    query = search.filter_letters(DeadLetter.objects.all(), "needle").query

    assert ("ANY(ARRAY(" in str(query)) is sorts_every_match
    assert list_ids(page, q="needle") == expected[::-1]


def test_sql_wildcards_are_ordinary_characters(page):
    letter = create_letter(error="ValueError: 100% wrong_")
    create_letter(error="ValueError: 1000 wrongs")
    search.update_index()

    assert list_ids(page, q="100%") == list_ids(page, q="wrong_") == [letter.pk]
    assert list_ids(page, q="\\") == []


def test_letter_is_searchable_only_after_the_periodic_task_has_masked_it(page):
    letter = create_letter(error="needle")
    response = page.get("/letters/", {"q": "needle"})
    assert (get_row_ids(response), get_limits(response)) == ([], {"index"})

    tasks.roll_up_counts()

    assert list_ids(page, q="needle") == [letter.pk]


def test_secret_cannot_be_guessed_by_searching(page):
    letter = create_letter(error="login failed password=abcdefghijkl")
    search.update_index()

    assert list_ids(page, q="password=") == [letter.pk]
    assert list_ids(page, q="password=a") == list_ids(page, q="cde") == list_ids(page, q="=a") == []


def test_error_line_is_masked_before_it_is_truncated(page):
    # The name that marks the value as secret lies beyond the stored 300 characters.
    create_letter(error="x" * 270 + ' {"value": "hunter2", "padding": 1, "name": "password"}')
    search.update_index()

    assert "hunter2" not in page.get("/letters/").text
    assert list_ids(page, q="hunter2") == []


def test_changed_error_replaces_the_indexed_text(page):
    letter = create_letter(error="first")
    search.update_index()
    DeadLetter.objects.update(error_text="second")
    assert list_ids(page, q="first") == []

    search.update_index()

    assert list_ids(page, q="second") == [letter.pk]


def test_deleting_a_letter_deletes_its_indexed_text():
    create_letter()
    search.update_index()

    DeadLetter.objects.all().delete()

    assert not LetterSearchEntry.objects.exists()


def test_reindex_applies_new_masking_rules(page, settings):
    letter = create_letter(error="rejected tax_id=778899 for ACCT-123456")
    search.update_index()
    assert list_ids(page, q="778899") == list_ids(page, q="ACCT-123456") == [letter.pk]
    settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["tax_id"], "MASK_PATTERNS": [r"ACCT-\d{6}"]}

    call_command("dead_letters", "reindex", "--as", create_user("lea", "Leads").username)

    assert list_ids(page, q="778899") == list_ids(page, q="ACCT-123456") == []
    assert get_text(page.get("/letters/?q=rejected"), ".letter-error") == f"rejected tax_id={MASK} for {MASK}"


def test_unindexed_filter_reports_its_scan_limit(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 2)
    oldest = create_letter(dead_lettered_at=NOON)
    for _ in range(3):
        create_letter(dead_lettered_at=NOON + timedelta(hours=1))

    response = page.get("/letters/", {"generation": "build-1"})
    assert (len(get_row_ids(response)), get_limits(response)) == (2, {"scan"})
    response = page.get("/letters/", {"generation": "build-1", "until": "2026-01-15T12:30"})
    assert (get_row_ids(response), get_limits(response)) == ([oldest.pk], set())


def test_payload_search_finds_exact_numbers_and_text(page):
    letter = create_letter(payload=PAYLOAD)
    create_letter()

    for text in ("9007199254740995", "zoë", '"quoted"'):
        assert list_ids(page, payload=text) == [letter.pk], text


def test_payload_search_ignores_masked_values_and_the_envelope(page):
    create_letter(payload=PAYLOAD)

    for text in ("4242 1111", "9007199254740996", "100%", "event_data"):
        assert list_ids(page, payload=text) == [], text


def test_payload_scan_limit_applies_after_other_filters(page, monkeypatch):
    monkeypatch.setattr(payload_search, "SCAN_LIMIT", 1)
    older, newer = create_letter(payload=PAYLOAD, message_type="shop.Old"), create_letter(payload=PAYLOAD)

    response = page.get("/letters/", {"payload": "quoted"})

    assert get_row_ids(response) == [newer.pk]
    assert "scan" in get_limits(response)
    assert list_ids(page, payload="quoted", type="shop.Old") == [older.pk]


def test_payload_search_reports_that_it_skips_large_payloads(page):
    deep = create_letter(payload="[" * 100 + "77777" + "]" * 100)
    incompressible = "".join(Random(1).choices(string.ascii_letters + string.digits, k=200_000))
    create_letter(payload=f'{{"n": 77777, "noise": "{incompressible}"}}')

    response = page.get("/letters/", {"payload": "77777"})

    assert (get_row_ids(response), get_limits(response)) == ([deep.pk], {"payload-size"})
