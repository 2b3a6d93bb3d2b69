"""Text and payload search: it covers every letter, never matches a secret, and reports what it skipped."""

import json
import unicodedata
from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError
from django.core.management import call_command
from django.db import connection
from django.db.models import F, Func, TextField
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.filters import LetterFilter
from deadletters.common.json_view import WORKER_LIMITS, build_view
from deadletters.contents.payloads import letters as masked
from deadletters.groups import refingerprint, rollup
from deadletters.letters import search_index
from deadletters.letters.queries import keyset, listing, omissions, pages, text_search
from deadletters.letters.queries.omissions import Omission, select_for_action
from deadletters.models import DeadLetter, FailureGroup, IndexVersion, LetterSearchEntry
from deadletters.subjects.queries import get_subject_key
from queues.maintenance import periodic
from queues.masking.text import MASK
from tests.support.api import APIClient
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import get_text, select, select_one
from tests.support.listing import get_row_ids, list_ids
from tests.support.rows import send_numbers
from tests.support.runs import OrderHandler

pytestmark = pytest.mark.django_db

PAYLOAD = '{"in": {"list": [9007199254740995]}, "note": "Zoë \\"quoted\\"", "card_number": "4242 1111", "a": "Straße"}'


def get_limits(response):
    return {item["data-limit"] for item in select(response, "[data-limit]")}


def select_ids(**terms):
    querysets = select_for_action(LetterFilter(**terms), now=timezone.now())
    return sorted(pk for letters in querysets for pk in letters.values_list("pk", flat=True))


def add_rule(settings):
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}


def is_index_due():
    (state,) = periodic.get_states([work for work in periodic_work.list_jobs() if work.name == "index letters"])
    return state.is_needed


def test_text_matches_the_error_line_and_type_ignoring_case(page):
    letter = create_letter(error="CardDeclined: no funds", message_type="billing.ChargeCard")
    create_letter()
    search_index.update_index()

    assert list_ids(page, q="cARDdeclined") == list_ids(page, q="billing.charge") == [letter.pk]


def test_text_search_has_no_scan_limit(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 2)
    oldest = create_letter(error="needle")
    for _ in range(3):
        create_letter(error="hay")
    search_index.update_index()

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
        monkeypatch.setattr(text_search, name, value)
    times = (NOON + timedelta(seconds=number) for number in range(matches + newer_letters))
    expected = [create_letter(error="needle", dead_lettered_at=next(times)).pk for _ in range(matches)]
    search_index.update_index()
    for at in times:
        create_letter(error="hay", dead_lettered_at=at)

    query = text_search.filter_letters(DeadLetter.objects.all(), "needle").query

    assert ("ANY(ARRAY(" in str(query)) is sorts_every_match
    assert list_ids(page, q="needle") == expected[::-1]


def test_sql_wildcards_are_ordinary_characters(page):
    letter = create_letter(error="ValueError: 100% wrong_")
    create_letter(error="ValueError: 1000 wrongs")
    search_index.update_index()

    assert list_ids(page, q="100%") == list_ids(page, q="wrong_") == [letter.pk]
    assert list_ids(page, q="\\") == []


def test_letter_is_searchable_only_after_the_periodic_task_has_masked_it(page):
    letter = create_letter(error="needle")
    response = page.get("/letters/", {"q": "needle"})
    assert (get_row_ids(response), get_limits(response)) == ([], {"index"})

    periodic_work.update_index()

    assert list_ids(page, q="needle") == [letter.pk]


def test_index_job_continues_at_once_while_it_has_a_backlog(monkeypatch):
    monkeypatch.setattr(periodic_work, "INDEX_SECONDS", 0)  # Each call indexes one letter.
    for _ in range(2):
        create_letter()

    assert [periodic_work.update_index() for _ in range(3)] == [True, True, False]
    assert not search_index.has_stale_rows()


def test_index_job_lets_due_messages_go_first(monkeypatch, handlers):
    monkeypatch.setattr(periodic_work, "INDEX_SECONDS", 0)
    for _ in range(2):
        create_letter()
    OrderHandler()
    send_numbers(1)

    assert periodic_work.update_index() is False
    assert search_index.get_current_entries().count() == 1


def test_secret_cannot_be_guessed_by_searching(page):
    letter = create_letter(error="login failed password=abcdefghijkl")
    search_index.update_index()

    assert list_ids(page, q="password=") == [letter.pk]
    assert list_ids(page, q="password=a") == list_ids(page, q="cde") == list_ids(page, q="=a") == []


def test_error_line_is_masked_before_it_is_truncated(page):
    # The name that marks the value as secret lies beyond the stored 300 characters.
    create_letter(error="x" * 270 + ' {"value": "hunter2", "padding": 1, "name": "password"}')
    assert "hunter2" not in page.get("/letters/").text
    search_index.update_index()

    assert "hunter2" not in page.get("/letters/").text
    assert list_ids(page, q="hunter2") == []


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("change", "old", "new"),
    [
        ({"error_text": "second"}, {"q": "first"}, {"q": "second"}),
        ({"envelope": {"event_data": "second"}}, {"payload": "first"}, {"payload": "second"}),
        ({"envelope_raw": b'"second"'}, {"payload": "first"}, {"payload": "second"}),
        ({"metadata": {"headers": {"a": 2}}}, {"attribute": "header.a=1"}, {"attribute": "header.a=2"}),
    ],
)
def test_change_to_the_original_resets_the_view(page, change, old, new):
    letter = create_letter(error="first", payload='"first"', metadata='{"headers": {"a": 1}}')
    search_index.update_index()
    assert list_ids(page, **old) == [letter.pk]
    DeadLetter.objects.update(**change)
    assert list_ids(page, **old) == []

    search_index.update_index()

    assert list_ids(page, **new) == [letter.pk]


def test_view_of_a_letter_that_changes_while_it_is_masked_is_not_saved(page, monkeypatch):
    letter, mask_letter = create_letter(error="first"), search_index.mask_letter

    def change_and_mask(loaded):
        DeadLetter.objects.filter(error_text="first").update(error_text="second")
        return mask_letter(loaded)

    monkeypatch.setattr(search_index, "mask_letter", change_and_mask)
    search_index.update_index()
    search_index.update_index()

    assert (list_ids(page, q="first"), list_ids(page, q="second")) == ([], [letter.pk])


def test_letter_that_cannot_be_masked_is_hidden_and_does_not_stop_the_others(page, monkeypatch):
    broken, letter = create_letter(payload=PAYLOAD), create_letter(payload=PAYLOAD)
    mask_letter = search_index.mask_letter
    monkeypatch.setattr(search_index, "mask_letter", lambda row: 1 / 0 if row.pk == broken.pk else mask_letter(row))

    search_index.update_index()

    response = page.get("/letters/", {"payload": "quoted"})
    assert (get_row_ids(response), get_limits(response)) == ([letter.pk], {"hidden"})
    assert "ZeroDivisionError" in LetterSearchEntry.objects.get(pk=broken.pk).hidden_reason
    assert not is_index_due()


def test_letter_that_exceeds_the_statement_timeout_does_not_stop_the_others(page, monkeypatch):
    _slow, letter = create_letter(payload=PAYLOAD, message_type="slow"), create_letter(payload=PAYLOAD)
    cancel = "CASE WHEN message_type = 'slow' THEN pg_cancel_backend(pg_backend_pid())::text || pg_sleep(5) END"
    wait = Func(template=cancel, output_field=TextField())
    with_contents = masked.with_contents
    monkeypatch.setattr(masked, "with_contents", lambda letters: with_contents(letters).annotate(wait=wait))

    search_index.update_index()

    response = page.get("/letters/", {"payload": "quoted"})
    assert (get_row_ids(response), get_limits(response)) == ([letter.pk], {"hidden"})


def test_small_letters_are_indexed_before_large_ones(page):
    large = json.dumps([f"token{number}" for number in range(5_000)])
    _before, letter, _after = (create_letter(payload=payload) for payload in (large, '"needle"', large))

    assert search_index.update_index(seconds=0) == 1
    assert list_ids(page, payload="needle") == [letter.pk]


def test_long_run_of_combining_marks_is_normalized_in_parts(monkeypatch):
    parts, normalize = [], unicodedata.normalize
    monkeypatch.setattr(unicodedata, "normalize", lambda form, text: parts.append(text) or normalize(form, text))

    assert search_index.fold("a" + "\u0301\u0316\u0f73" * 1_000 + " Zoe\u0308").endswith(" zo\u00eb")
    assert max(map(len, parts)) < 100


def test_groups_that_are_slow_to_describe_are_left_for_the_next_roll_up(monkeypatch):
    create_letter(error="KeyError: a"), create_letter(error="OSError: b")
    monkeypatch.setattr(rollup, "DESCRIBE_SECONDS", 0)

    for remaining in (1, 0):
        refingerprint.update_groups()
        assert FailureGroup.objects.filter(title="").count() == remaining


def test_deleting_a_letter_deletes_its_indexed_text():
    create_letter()
    search_index.update_index()

    DeadLetter.objects.all().delete()

    assert not LetterSearchEntry.objects.exists()


@pytest.mark.slow
def test_stale_text_is_never_used_and_is_rebuilt_by_itself(page, settings):
    # Each stored copy ends within the value, so masking the copy again would not recognise it.
    letters = [
        create_letter(
            error="x" * (length - 11) + " ACCT-123456", payload='"ACCT-123456"', subjects=[("a", "ACCT-123456")]
        )
        for length in (120, 300, 500)
    ]
    refingerprint.update_groups()
    search_index.update_index()
    urls = ["/letters/", "/groups/", "/groups/?q=acct-1", "/subjects/?q=ACCT-1", "/admin/deadletters/deadletter/"]
    urls += [group.get_absolute_url() for group in FailureGroup.objects.all()]
    page.force_login(create_user("root", is_superuser=True, is_staff=True))
    assert "ACCT-12345" in page.get("/groups/?q=acct-1").text
    assert not is_index_due()

    add_rule(settings)

    for is_stale in (True, False):
        assert is_index_due() is is_stale
        assert [url for url in urls if "ACCT-12345" in page.get(url).text] == []
        assert not select(page.get("/groups/?q=acct-1"), "[data-row]")
        assert not select(page.get("/subjects/?q=ACCT-1"), ".subject")
        for terms in ({"q": "acct-1"}, {"payload": "acct-1"}, {"attribute": "payload=ACCT-123456"}):
            response = page.get("/letters/", terms)
            assert (get_row_ids(response), get_limits(response)) == ([], {"index"} if is_stale else set())
        periodic_work.update_index()
    assert len(list_ids(page, payload=MASK)) == len(letters)


def test_group_keeps_its_title_if_its_sample_has_failed_differently(page, settings):
    create_letter(error="KeyError: first")
    refingerprint.update_groups()
    DeadLetter.objects.update(error_text="OSError: second", error_fingerprint="0" * 16)
    add_rule(settings)

    search_index.update_index()

    assert FailureGroup.objects.get().title == "KeyError"


def test_workers_with_different_rules_do_not_undo_each_other(settings):
    create_letter()
    old_options = settings.QUEUES
    search_index.update_index()
    add_rule(settings)
    assert search_index.update_index() == 1

    settings.QUEUES = old_options
    assert search_index.update_index() == 0
    create_letter()
    assert search_index.update_index() == 1

    IndexVersion.objects.update(
        last_used_at=F("last_used_at") - search_index.TAKEOVER_DELAY
    )  # The change was rolled back.
    assert search_index.update_index() == 1


def test_new_letters_are_indexed_before_a_rebuild(page, settings):
    create_letter(), create_letter()
    search_index.update_index()
    add_rule(settings)
    letter = create_letter(error="needle")

    assert search_index.update_index(seconds=0) == 1
    assert list_ids(page, q="needle") == [letter.pk]


def test_reindex_rebuilds_current_views(page):
    letter = create_letter(error="needle")
    search_index.update_index()
    LetterSearchEntry.objects.update(text="", error_line="")

    call_command("dead_letters", "reindex", "--as", create_user("lea", "Leads").username)

    assert list_ids(page, q="needle") == [letter.pk]
    assert get_text(page.get("/letters/"), ".letter-error") == "needle"


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("url", "field"),
    [
        ("/letters/?type=", "message_type"),
        ("/letters/?destination=", "destination"),
        ("/letters/?perspective=", "perspective_name"),
        ("/letters/?generation=", "generation"),
        ("/groups/?type=", "message_type"),
        ("/groups/?by=type&q=", "message_type"),
    ],
)
def test_exact_filter_does_not_confirm_a_masked_value(page, settings, url, field):
    create_letter(**{field: "ACCT-123456"})
    refingerprint.update_groups()
    assert select(page.get(f"{url}ACCT-123456"), "tbody tr")
    add_rule(settings)

    with CaptureQueriesContext(connection) as queries:
        assert not select(page.get(f"{url}ACCT-123456"), "tbody tr")

    assert not any("ACCT-123456" in query["sql"] for query in queries)


def test_api_does_not_confirm_a_masked_source(settings):
    create_letter(source_table="ACCT-123456")
    refingerprint.update_groups()
    api = APIClient("Viewers")

    for count in (1, 0):
        for path in ("letters/", "groups/"):
            assert len(api.get(path, source="ACCT-123456").json()["results"]) == count, path
        add_rule(settings)


def test_cursor_does_not_show_a_plain_hash_of_a_subject(page):
    for number in range(26):
        create_letter(subjects=[("api_key", str(number))])
    refingerprint.update_groups()
    keys = [str(get_subject_key("api_key", str(number))) for number in range(26)]

    link = select_one(page.get("/subjects/?type=api_key&size=25"), "a[rel=next]")["href"]

    assert not any(key in link or key.replace("-", "") in link for key in keys)
    assert len(select(page.get("/subjects/" + link[link.index("?") :]), "tr[data-row]")) == 1


def test_unindexed_filter_reports_its_scan_limit(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 2)
    oldest = create_letter(dead_lettered_at=NOON)
    for _ in range(3):
        create_letter(dead_lettered_at=NOON + timedelta(hours=1))

    response = page.get("/letters/", {"generation": "build-1"})
    assert (len(get_row_ids(response)), get_limits(response)) == (2, {"scan"})
    response = page.get("/letters/", {"generation": "build-1", "until": "2026-01-15T12:30"})
    assert (get_row_ids(response), get_limits(response)) == ([oldest.pk], set())


@pytest.mark.parametrize("is_indexed", [True, False])
def test_payload_search_finds_what_the_page_shows_and_no_secret(page, is_indexed):
    letter = create_letter(payload=PAYLOAD)
    create_letter()
    if is_indexed:
        search_index.update_index()

    for text in ("9007199254740995", "ZOË", "zoe\u0308", '"quoted"', r"\"quoted\"", '"note": "Zoë', "STRASSE"):
        assert select_ids(payload=text) == [letter.pk], text
        assert list_ids(page, payload=text) == [letter.pk] * is_indexed, text
    for text in ("4242 1111", "9007199254740996", "100%", "event_data"):
        assert select_ids(payload=text) == list_ids(page, payload=text) == [], text


def test_payload_search_reads_no_original(page):
    create_letter(payload=PAYLOAD)
    search_index.update_index()

    with CaptureQueriesContext(connection) as queries:
        page.get("/letters/", {"payload": "4242", "attribute": "payload.card_number=4242"})

    assert not any(f'letters"."{column}' in query["sql"] for query in queries for column in ("envelope", "metadata"))


def test_payload_search_pages_through_every_window(page, monkeypatch):
    monkeypatch.setattr(pages, "FIRST_WINDOW", 1)
    monkeypatch.setattr(pages, "WINDOW_GROWTH", 2)
    letters = [create_letter(payload=PAYLOAD if number % 3 else "{}", dead_lettered_at=NOON) for number in range(12)]
    search_index.update_index()

    results = list(pages.iter_pages(LetterFilter(payload="quoted"), 100, size=3, now=NOON))

    expected = sorted((letter.pk for number, letter in enumerate(letters) if number % 3), reverse=True)
    assert [row.letter.pk for result in results for row in result.rows] == expected
    assert not any(result.skipped for result in results)


def test_payload_search_stops_at_its_deadline_and_can_be_continued(page, monkeypatch, capsys):
    oldest, newest = (create_letter(payload=PAYLOAD, dead_lettered_at=NOON + timedelta(hours=n)) for n in range(2))
    search_index.update_index()
    monkeypatch.setattr(pages, "FIRST_WINDOW", 1)
    get_keys = keyset.merge_newest

    def time_out_in_second_window(querysets, limit, offset=0):
        if offset:
            with connection.cursor() as cursor:
                cursor.execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(5)")
        return get_keys(querysets, limit, offset)

    monkeypatch.setattr(keyset, "merge_newest", time_out_in_second_window)

    response = page.get("/letters/", {"payload": "quoted"})
    assert (get_row_ids(response), get_limits(response)) == ([newest.pk], {"deadline"})
    assert get_row_ids(page.get(select_one(response, "[data-limit] a")["href"])) == [oldest.pk]
    export = page.get("/letters/export.csv", {"payload": "quoted"}).text
    call_command("dead_letters", "list", "--payload", "quoted", "--as", create_user("lea", "Leads").username)
    messages = capsys.readouterr().err
    assert str(Omission.DEADLINE.label) in export
    assert str(Omission.DEADLINE.label) in messages
    assert "--after" in messages


@pytest.mark.sweep
@pytest.mark.parametrize("is_indexed", [True, False])
@pytest.mark.parametrize("terms", [{"payload": "77777"}, {"attribute": "payload.n=77777"}, {"attribute": "!payload.m"}])
def test_action_refuses_to_skip_a_hidden_payload_silently(terms, is_indexed):
    letter = create_letter(payload='{"n": 77777}')
    hidden = [
        create_letter(payload="[" * 3000 + "77777" + "]" * 3000).pk,
        create_letter(envelope_raw=b"\xff77777", metadata='{"headers": {"a": 1}}').pk,
    ]
    if is_indexed:
        search_index.update_index()
        assert pages.get_page(LetterFilter(**terms), now=NOON).skipped == ["hidden"]

    with pytest.raises(ValidationError, match="searchable:yes"):
        select_ids(**terms)
    assert select_ids(**terms, searchable="yes") == select_ids(searchable="yes") == [letter.pk]
    assert select_ids(**terms, searchable="no") == select_ids(searchable="no") == sorted(hidden)
    assert select_ids(attribute="header.a=1") == hidden[1:]


@pytest.mark.parametrize(
    ("argument", "limits"),
    [
        ([0] * 600 + ["needle"], {"hidden"}),
        (dict.fromkeys([*range(600), "needle"]), {"hidden"}),
        ("hay " * 20_000 + "needle", {"hidden"}),
        (b"hay", set()),
    ],
    ids=["items", "members", "characters", "bytes"],
)
def test_search_reports_a_view_from_which_a_limit_has_removed_a_part(page, argument, limits):
    create_letter(envelope_raw=b"\x80\x04")
    DeadLetter.objects.update(envelope={"decoded": json.dumps(build_view([argument], WORKER_LIMITS).value)})
    search_index.update_index()

    response = page.get("/letters/", {"payload": "needle"})

    assert (get_row_ids(response), get_limits(response)) == ([], limits)


@pytest.mark.parametrize("terms", [{"q": "needle"}, {"payload": "needle"}])
def test_action_checks_a_few_unindexed_letters_and_refuses_many(monkeypatch, terms):
    fields = {"error": "needle", "payload": '"needle"'}
    indexed = create_letter(**fields)
    search_index.update_index()
    new, _other = create_letter(**fields), create_letter()
    assert select_ids(**terms) == sorted([indexed.pk, new.pk])

    monkeypatch.setattr(omissions, "MAX_UNINDEXED", 1)

    with pytest.raises(ValidationError, match="indexed"):
        select_ids(**terms)
