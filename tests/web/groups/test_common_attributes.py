"""The common attributes of a group or filter, and the filter behind their links."""

import json

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.models import RecoveryStatus
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.html import HTMX, get_links, get_text, select, select_one
from tests.support.overview import count_listed_letters
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def create_letters(count, error, payload=None, **fields):
    """Create letters with one error, and return their group."""
    for _ in range(count):
        letter = create_letter(error=f"shop.{error}: x", payload=json.dumps(payload or {"country": "DE"}), **fields)
    rollup.roll_up()
    search_index.update_index()
    return get_letter_group(letter)


def get_report(page, group, **terms):
    response = page.get(get_url("common_attributes"), {"group": group.pk, **terms}, headers=HTMX)
    assert response.status_code == 200
    return response


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("fields", "attribute"),
    [
        ({"payload": {"country": "CH"}}, "payload.country=CH"),
        ({"payload": {"country": 'Zürich "&" '}}, r'payload.country="Z\u00fcrich \"&\" "'),
        ({"payload": {"city": "Bern"}}, "payload.city=Bern"),
        ({"metadata": '{"headers": {"tenant": "north"}}'}, "header.tenant=north"),
        ({"subjects": [("customer", "7")]}, "subject=customer:7"),
        ({"generation": "build-2"}, "build=build-2"),
    ],
)
def test_planted_cause_ranks_first_and_links_to_its_letters(page, fields, attribute):
    create_letters(14, "Other")
    create_letters(1, "Tax")
    group = create_letters(12, "Tax", **fields)

    response = get_report(page, group)

    finding = response.context["report"].findings[0]
    assert (finding.attribute, finding.count, finding.total, finding.baseline_total) == (attribute, 12, 13, 14)
    assert {count_listed_letters(page, url) for url in get_links(response, ".findings a")} == {12}
    assert {"13", "14", "shop.PlaceOrder."} <= set(get_text(response, "#attributes-method").split())


def test_masked_values_are_never_reported(page):
    create_letters(12, "Other", {"token": "other"})
    group = create_letters(
        12,
        "Tax",
        {"token": "hunter2"},
        metadata='{"headers": {"Authorization": "hunter2"}}',
        subjects=[("api_key", "hunter2")],
        generation="password=hunter2",
    )

    response = get_report(page, group)

    assert [finding.attribute for finding in response.context["report"].findings] == ["header.Authorization"]
    assert "hunter2" not in response.text


def test_filter_cannot_confirm_a_masked_value(page):
    create_letters(1, "Tax", {"token": "hunter2", "country": "CH"})

    assert count_listed_letters(page, "/letters/?attribute=payload.country=CH") == 1
    assert count_listed_letters(page, "/letters/?attribute=payload.token=hunter2") == 0


def test_recovered_letters_of_the_group_are_not_its_baseline(page):
    create_letters(12, "Other")
    create_letters(10, "Tax", {"country": "CH"}, status=RecoveryStatus.RECOVERED)
    group = create_letters(12, "Tax", {"country": "CH"})

    report = get_report(page, group, status="open").context["report"]

    assert (report.sample_size, report.baseline_size) == (12, 12)


def test_other_types_are_the_fallback_baseline(page):
    create_letters(12, "Other", message_type="shop.Ship")
    group = create_letters(12, "Tax", {"country": "CH", "rate": 8})

    report = get_report(page, group).context["report"]

    assert not report.is_same_type
    assert [finding.attribute for finding in report.findings] == ["payload.country=CH"]
    assert [finding.attribute for finding in report.shared] == ["payload.rate=8"]


def test_only_the_most_common_type_is_sampled(page):
    create_letters(2, "Tax", message_type="shop.Ship")

    report = get_report(page, create_letters(5, "Tax")).context["report"]

    assert (report.message_type, report.sample_size, report.has_other_types) == ("shop.PlaceOrder", 5, True)


def test_small_sample_yields_nothing(page):
    create_letters(12, "Other")

    assert not select(get_report(page, create_letters(4, "Tax", {"country": "CH"})), ".findings")


def test_large_payloads_are_counted_as_skipped(page):
    create_letters(1, "Tax", {"text": "x" * 20_000})

    report = get_report(page, create_letters(5, "Tax")).context["report"]

    assert (report.sample_size, report.skipped) == (5, 1)


def test_query_count_does_not_grow_with_rows(page):
    query_counts = []
    for _ in range(2):
        create_letters(10, "Other")
        group = create_letters(5, "Tax", subjects=[("order", "7")])
        with CaptureQueriesContext(connection) as queries:
            get_report(page, group)
        query_counts.append(len(queries))

    assert query_counts[0] == query_counts[1]


@pytest.mark.parametrize("url", ["/groups/{}/", "/letters/?group={}"])
def test_report_is_reachable_without_javascript(page, url):
    group = create_letters(5, "Tax")

    link = select_one(page.get(url.format(group.pk)), f"a[href^='{get_url('common_attributes')}']")

    assert select(page.get(link["href"]), "main #common-attributes .findings")


@pytest.mark.parametrize("query", ["tpye=x", "attribute=country=CH", "attribute=!payload.country=CH"])
def test_invalid_filter_is_rejected(page, query):
    assert page.get(f"{get_url('common_attributes')}?{query}").status_code == 400


@pytest.mark.parametrize(("subject_id", "labels"), [("CH", ["country CH"]), ("7", ["country CH", "country 7"])])
def test_value_of_both_a_subject_and_a_field_is_shown_once(page, subject_id, labels):
    create_letters(14, "Other")
    group = create_letters(12, "Tax", {"country": "CH"}, subjects=[("country", subject_id)])

    assert sorted(get_text(link) for link in select(get_report(page, group), ".findings a")) == sorted(labels)


@pytest.mark.parametrize("other_letters", [0, 3])
def test_share_of_a_sample_says_so_beside_the_figure(page, other_letters):
    group = create_letters(6, "Declined")
    if other_letters:
        create_letters(other_letters, "Declined", {"country": "CH"}, message_type="shop.Refund")

    report = get_report(page, group)

    assert select(report, ".finding-share")
    samples = {get_text(sample) for sample in select(report, ".finding-share + [data-sample]")}
    assert samples == ({"of 6 sampled"} if other_letters else set())
