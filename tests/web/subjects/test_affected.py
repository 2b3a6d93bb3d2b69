"""The subjects that a group, a run or a filter affects."""

import csv
import io
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection

from deadletters.groups import rollup
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupFingerprint,
    ItemState,
    OperatorAction,
    RecoveryStatus,
    RunState,
    SubjectRule,
)
from deadletters.subjects import scan
from deadletters.templatetags.deadletters_subjects import type_noun
from deadletters.web.subjects import affected_queries
from queues.masking.text import MASK
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import HTMX, get_form_data, get_links, get_text, select

pytestmark = pytest.mark.django_db

URL = "/subjects/affected"


def load_counts(page, url):
    """Return the responses for the counts that a page loads separately."""
    return [page.get(loader["hx-get"], headers=HTMX) for loader in select(page.get(url), ".affected[hx-get]")]


def load_figure(page, group):
    (loader,) = select(page.get(group.get_absolute_url()), "#affected-figure")
    return page.get(loader["hx-get"], headers={**HTMX, "HX-Target": loader["id"]})


def get_sentence(response):
    return get_text(response, "[data-counts]")


def get_rows(response):
    return [
        [get_text(cell) for cell in select(row, "td:not(.latest-error, .cell-time)")]
        for row in select(response, "[data-row]")
    ]


def download(page, url=f"{URL}.csv"):
    """Return the rows of an export, and the warning that had to be confirmed, if any."""
    response, warning = page.get(url), ""
    if response.status_code == 409:
        warning = get_text(response, "[role=alert]")
        response = page.get(f"{URL}.csv" + select(response, ".empty-state a")[0]["href"])
    assert ("incomplete" in response["Content-Disposition"]) == bool(warning)
    return list(csv.DictReader(io.StringIO(response.getvalue().decode("utf-8-sig"), newline=""))), warning


def create_orders(count):
    return [create_letter(subjects=[("order", str(number))]) for number in range(count)]


def test_export_tells_a_spreadsheet_its_encoding(page):
    create_letter(subjects=[("customer", "björk")])

    assert page.get(f"{URL}.csv").getvalue().startswith("type,".encode("utf-8-sig"))


def test_figures_of_a_merged_group_lead_to_its_subjects(page):
    create_letter(subjects=[("customer", "ann"), ("order", "1")], error="OSError: disk")
    create_letter(subjects=[("customer", "bob"), ("order", "2")], error="OSError: disk", status=RecoveryStatus.HELD)
    latest = create_letter(
        subjects=[("customer", "ann"), ("order", "3")], error="KeyError: sku", status=RecoveryStatus.RECOVERED
    )
    rollup.roll_up()
    group = FailureGroup.objects.first()
    GroupFingerprint.objects.update(group=group)
    create_letter(subjects=[("customer", "ann"), ("customer", "eve")], error="TypeError: other group")

    figure = load_figure(page, group)
    _orders, customers = get_links(figure, "a")
    (customers_csv,) = get_links(page.get(customers), "a[href*='.csv']")

    assert [get_text(link) for link in select(figure, "a")] == ["3 orders", "2 customers"]
    assert get_rows(page.get(customers)) == [["customer ann", "1 open, 1 recovered"], ["customer bob", "1 held"]]
    assert get_links(page.get(customers), ".latest-error a")[0] == latest.get_absolute_url()
    (ann, bob), warning = download(page, customers_csv)
    assert (ann["id"], ann["open"], ann["recovered"], ann["latest_error"]) == ("ann", "1", "1", "KeyError: sku")
    assert (bob["held"], warning) == ("1", "")
    assert OperatorAction.objects.get(action="export").after["subjects"] == 2
    assert customers in get_links(page.get(URL, {"group": group.pk}), "#affected-types a")  # Without JavaScript.


def test_sentence_of_the_overview_suits_a_single_letter(page):
    create_orders(1)

    phrase = page.get(URL, {"status": "open"}, headers={**HTMX, "HX-Target": "affected-phrase"})

    assert get_text(phrase).startswith("This affects 1 order")


def test_page_of_one_type_loads_the_tabs_of_the_others(page):
    create_letter(subjects=[("customer", "ann"), ("order", "1"), ("order", "2")])
    (tabs,) = select(page.get(URL, {"subject_type": "customer"}), "#affected-types")

    loaded = page.get(tabs["hx-get"], headers={**HTMX, "HX-Target": tabs["id"]})

    assert [get_text(tab) for tab in select(tabs, "a")] == ["All", "customers"]
    assert [get_text(tab) for tab in select(loaded, "a")] == ["All", "orders 2", "customers 1"]
    assert get_text(loaded, "[aria-current]") == "customers 1"
    assert not select(loaded, "[hx-get]")


def test_choosing_a_status_keeps_the_other_terms(page):
    create_letter(subjects=[("order", "1")], owner="vera")
    create_letter(subjects=[("order", "2"), ("customer", "ann")], owner="vera", status=RecoveryStatus.HELD)
    create_letter(subjects=[("order", "3")], status=RecoveryStatus.HELD)
    response = page.get(URL, {"owner": "vera", "subject_type": "order"})

    held = page.get(URL, get_form_data(response, "main .filter-bar") | {"status": "held"})

    assert get_rows(held) == [["order 2", "1 held"]]
    assert [chip["data-filter"] for chip in select(held, "[data-filter]")] == ["owner"]


def test_letter_list_counts_the_subjects_of_its_filter(page):
    create_orders(2)
    create_letter(subjects=[("order", "9")], message_type="100%s", status=RecoveryStatus.HELD)

    assert get_sentence(*load_counts(page, "/letters/")) == "Affected: 2 orders"
    assert get_sentence(*load_counts(page, "/letters/?type=100%25s")) == "Affected: 1 order"


def test_ended_run_shows_who_is_still_affected(page):
    statuses = {"ann": "RECOVERED", "bob": "PERMANENTLY_FAILED", "eve": "REDELIVERED", "joe": "PENDING"}
    letters = [create_letter(subjects=[("customer", name)], status=RecoveryStatus[s]) for name, s in statuses.items()]
    letters.append(create_letter(subjects=[("customer", "joe")], status=RecoveryStatus.RECOVERED))
    DeadLetter.objects.filter(pk=letters[1].pk).update(duplicate_of=letters[0].pk)
    create_letter(subjects=[("customer", "ann")])
    run = create_run(letters, state=RunState.FINISHED)

    everyone, still = load_counts(page, run.get_absolute_url())

    assert (get_sentence(still), get_sentence(everyone)) == ("Still affected: 2 customers", "Affected: 4 customers")
    rows = get_rows(page.get(get_links(still, "a")[0]))
    assert rows == [["customer joe", "1 open, 1 recovered"], ["customer eve", "1 unconfirmed"]]


def test_export_menus_cover_the_subjects_of_their_page(page):
    letters = [*create_orders(2), create_letter(subjects=[("order", "9")], status=RecoveryStatus.RECOVERED)]
    rollup.roll_up()
    group, run = FailureGroup.objects.get(), create_run(letters[1:], state=RunState.FINISHED)
    create_letter(subjects=[("order", "7")], error="OSError: disk", status=RecoveryStatus.HELD)

    for url, sizes in {group.get_absolute_url(): [3], run.get_absolute_url(): [2, 1], "/letters/": [2]}.items():
        links = get_links(page.get(url), f".menu a[href^='{URL}.csv']")
        assert [len(download(page, link)[0]) for link in links] == sizes


def test_letters_without_subjects_are_no_all_clear(page):
    run = create_run([create_letter()], states=[ItemState.FAILED_AGAIN], state=RunState.FINISHED)

    everyone, unrecovered = map(get_sentence, load_counts(page, run.get_absolute_url()))

    assert "No known subject" in unrecovered
    assert "name no subject" in everyone


def test_subject_that_is_still_affected_shows_its_latest_unrecovered_error(page):
    failed = create_letter(subjects=[("customer", "ann")], error="OSError: disk")
    recovered = create_letter(subjects=[("customer", "ann")], error="KeyError: sku", status=RecoveryStatus.RECOVERED)
    query = f"run={create_run([failed, recovered], state=RunState.FINISHED).pk}&unrecovered=yes"

    (record,), _warning = download(page, f"{URL}.csv?{query}")

    assert record["latest_error"] == "OSError: disk"
    assert get_links(page.get(f"{URL}?{query}"), ".latest-error a") == [failed.get_absolute_url()]


@pytest.mark.parametrize(
    ("state", "unrecovered"), [(ItemState.FAILED_AGAIN, "at least 1 order"), (ItemState.RECOVERED, "1 order")]
)
def test_run_with_a_deleted_letter_has_a_lower_bound(page, state, unrecovered):
    deleted, kept = create_orders(2)
    run = create_run([deleted, kept], states=[state, ItemState.FAILED_AGAIN], state=RunState.FINISHED)
    deleted.delete()

    sentences = [get_sentence(counts) for counts in load_counts(page, run.get_absolute_url())]

    assert sentences == ["Affected: at least 1 order", f"Still affected: {unrecovered}"]
    assert download(page, f"{URL}.csv?run={run.pk}")[1]


def test_subject_whose_latest_letter_has_no_error_is_listed(page):
    letter = create_letter(subjects=[("order", "1")], error=None)

    assert get_links(page.get(URL), ".latest-error a") == [letter.get_absolute_url()]


def test_pages_contain_every_subject_once(page):
    create_letter(subjects=[("order", str(number)) for number in range(27)])
    create_letter(subjects=[("order", "5")], dead_lettered_at=NOON + timedelta(days=1))

    first = page.get(URL, {"size": 25})
    second = page.get(get_links(first, "a[rel=next]")[0])

    names = [row[0] for row in get_rows(first) + get_rows(second)]
    assert (names[0], len(names), len(set(names))) == ("order 5", 27, 27)
    assert get_text(second, "#total") == "27 subjects"


def test_result_that_reaches_its_deadline_is_a_lower_bound(page, monkeypatch):
    create_orders(3)
    rollup.roll_up()
    select_newest = affected_queries.listing.select_newest

    def time_out_without_limit(filters, condition, limit, *, now):
        if limit is None:
            connection.cursor().execute("SET LOCAL statement_timeout = 1; SELECT pg_sleep(5)")
        return select_newest(filters, condition, limit, now=now)

    monkeypatch.setattr(affected_queries.listing, "select_newest", time_out_without_limit)
    monkeypatch.setattr(affected_queries, "SAMPLE_SIZE", 2)

    figure = load_figure(page, FailureGroup.objects.get())
    records, warning = download(page)

    assert get_text(figure, "a:has(b)") == "2+ orders"
    assert select(figure, "[data-limit]")
    assert get_text(page.get(URL), "#total") == "At least 2 subjects"
    assert {record["id"] for record in records} == {"1", "2"}
    assert "newest 2 letters" in warning


def test_export_beyond_the_limit_is_marked(page, monkeypatch):
    create_orders(3)
    monkeypatch.setattr(affected_queries, "MAX_EXPORTED", 2)

    records, warning = download(page)

    assert (len(records), "first 2" in warning) == (2, True)


def test_letters_that_wait_for_the_index_or_a_rule_make_the_result_incomplete(page):
    create_orders(1)
    assert download(page, f"{URL}.csv?payload=anything")[1]
    assert not download(page)[1]

    SubjectRule.objects.create(subject_type="customer", expression="payload.customer")
    assert get_sentence(page.get(URL, headers=HTMX)) == "Affected: at least 1 order"


def test_failed_rule_makes_only_the_results_with_its_letter_incomplete(page):
    create_letter(payload='{"order": 1}', message_type="good")
    create_letter(payload='{"order": ' + "[" * 3000 + "]" * 3000 + "}", message_type="too deep")
    SubjectRule.objects.create(subject_type="order", expression="body.order")
    scan.continue_scan()

    assert get_sentence(page.get(URL, headers=HTMX)) == "Affected: at least 1 order"
    assert get_sentence(page.get(URL, {"type": "good"}, headers=HTMX)) == "Affected: 1 order"


def test_secrets_are_masked_and_cannot_be_guessed(page):
    subjects = [("api_key", "hunter2"), ("token=hunter2", "1"), ("order", "=1+1")]
    create_letter(subjects=subjects, error="KeyError: password=hunter2")

    records, _warning = download(page)

    assert sorted(record["id"] for record in records) == sorted([MASK, MASK, "'=1+1"])
    assert "hunter2" not in str(records) + page.get(URL).text + page.get(URL, headers=HTMX).text
    assert not get_rows(page.get(URL, {"subject_type": "token=hunter2"}))


@pytest.mark.parametrize("name", ["group", "run"])
def test_unknown_group_or_run_has_no_subjects(page, name):
    create_orders(1)

    assert select(page.get(URL, {name: uuid4()}), ".empty-state")


@pytest.mark.parametrize("query", ["gruop=1", "source=nowhere", f"after=1_{'0' * 32}"])
def test_invalid_export_is_refused(page, query):
    assert page.get(f"{URL}.csv?{query}").status_code == 400


def test_types_get_english_plurals():
    names = ["company", "day", "address", "orders", "订单"]

    assert [type_noun(name, 2) for name in names] == ["companies", "days", "addresses", "orders", "订单"]


@pytest.mark.parametrize("target", ["affected-figure", "affected-phrase", "other"])
@pytest.mark.parametrize(("type_count", "named", "others"), [(2, 2, None), (3, 3, None), (5, 2, "3")])
def test_each_type_of_subject_is_shown_or_counted(page, target, type_count, named, others):
    create_letter(subjects=[(f"type{number}", "1") for number in range(type_count)])

    response = page.get(URL, headers={**HTMX, "HX-Target": target})

    assert len(select(response, "a[href*='subject_type=']")) == named
    assert [get_text(link).split()[0] for link in select(response, "[data-other-types]")] == (
        [others] if others else []
    )
