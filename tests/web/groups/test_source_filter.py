"""With a source filter, the overview and the group pages count only that source, and their links keep the filter."""

from datetime import datetime, timedelta
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

import pytest
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters import GroupFilter
from deadletters.base.filters.groups import GROUP_SORTS, GROUPED_BY
from deadletters.groups import rollup
from deadletters.groups.merging import merge_groups
from deadletters.groups.queries import listing
from deadletters.models import (
    FailureGroup,
    GroupState,
    Occurrence,
    RecoveryStatus,
    RemoteSource,
    RunState,
    SourceWorker,
)
from deadletters.web.overview.views import SECTIONS
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_run, create_user
from tests.support.grouping import get_action_data, get_letter_group
from tests.support.html import HTMX, select
from tests.support.overview import create_visit, get_section, get_section_value

pytestmark = pytest.mark.django_db

GROUPS = reverse("deadletters:group_list")
BILLING = {"source": "billing"}


def fail(source, error="shop.Timeout: slow", *, minutes=0, **fields):
    failed_at = timezone.now() - timedelta(minutes=minutes)
    return create_letter(source_table=source, error=error, dead_lettered_at=failed_at, **fields)


@pytest.fixture
def client(signed_in):
    return signed_in(create_user("rita", is_superuser=True))


@pytest.fixture(params=["rolled up", "pending"])
def shared(request):
    """A group with five letters from shipping and two from billing. Shipping also has a group of its own."""
    RemoteSource.objects.bulk_create(RemoteSource(name=name) for name in ("billing", "shipping", "idle"))
    for minutes in (1, 2, 3, 4, 300):
        letter = fail("shipping", minutes=minutes, subjects=[("order", "42"), ("parcel", "7")])
    fail("shipping", "shop.NoLabel: none")
    rollup.roll_up()
    fail("billing", minutes=10, subjects=[("order", "42")])
    fail("billing", minutes=120, subjects=[("order", "42")], status=RecoveryStatus.HELD)
    if request.param == "rolled up":
        rollup.roll_up()
    return get_letter_group(letter)


def get_age(at):
    return round((timezone.now() - at) / timedelta(minutes=10)) * 10


def assert_links_keep_the_source(response, within="main"):
    """Check the links, polls and letter filters that lead to a page that has a source filter."""
    paths = ("/groups/", reverse("deadletters:overview_section", args=["runs"]).removesuffix("runs"))
    urls = [
        tag[name]
        for name in ("href", "hx-get", "hx-post", "action")
        for tag in select(
            response,
            f"{within} [{name}]:not([role=search], .source-tabs a, .table-summary p *, #group-selection)",
        )
        if tag[name].startswith(paths) or urlsplit(tag[name]).path == reverse("deadletters:letter_list")
    ]
    urls += [f"?{tag['value']}" for tag in select(response, "[name=filter]")]
    assert urls
    assert [url for url in urls if parse_qs(urlsplit(url).query).get("source") != ["billing"]] == []


@pytest.mark.slow
def test_overview_counts_only_the_source(client, shared):
    SourceWorker.objects.bulk_create(SourceWorker(source=name, worker_id=uuid4()) for name in ("shipping", "shipping"))
    for source in ("billing", "shipping"):
        create_run(state=RunState.RUNNING, sources=[source])
    recovered = fail("shipping", status=RecoveryStatus.RECOVERED, minutes=30)
    assert Occurrence.objects.filter(dead_letter=recovered, outcome="recovered").exists()
    create_visit(client)
    assert_links_keep_the_source(client.get("/", BILLING))

    values = {name: get_section_value(client, name, **BILLING) for name in SECTIONS}

    assert (values["status"]["open"], values["status"]["held"]) == (1, 1)
    for source, lines in [("billing", ["The source billing has no worker."]), ("shipping", [])]:
        assert [line.text for line in get_section(client, "groups", source=source).context["not_running"]] == lines
    assert [(row.group, row.share.open_letters) for row in values["groups"].needing_attention] == [(shared, 1)]
    assert values["activity"]["changes"]["letters"] == 2
    assert [row.run.sources for row in values["runs"].rows] == [["billing"]]
    assert values["recovered"].rows == []
    assert not any(values["queues"].values())
    assert get_section_value(client, "recovered", source="shipping").recovered == 1
    for trend, count in [("1h", 1), ("24h", 2)]:
        assert get_section_value(client, "failures", trend=trend, **BILLING).chart.total == count
    for name in SECTIONS:
        assert_links_keep_the_source(get_section(client, name, **BILLING), "")


def test_group_list_and_its_poll_count_only_the_source(client, shared):
    create_run(state=RunState.RUNNING, group_id=shared.pk, sources=["shipping"])

    page = client.get(GROUPS, BILLING)
    poll = client.get(select(page, "#group-rows")[0]["hx-get"], headers=HTMX)

    assert page.context["page"].total == 1
    for (row,) in (page.context["page"].rows, poll.context["rows"]):
        assert (row.open, row.total, row.recent_failures, row.active_run_id) == (1, 2, 2, None)
        assert (get_age(row.first_seen_at), get_age(row.last_seen_at)) == (120, 10)
    assert_links_keep_the_source(page)
    assert_links_keep_the_source(poll, "tr")


@pytest.mark.parametrize("sort", GROUP_SORTS)
def test_groups_are_sorted_and_paged_by_the_letters_of_the_source(sort):
    errors = ["shop.First: a", "shop.Second: b", "shop.Third: c"]
    for index, error in enumerate(errors):
        for _ in range(3 - index):
            fail("billing", error, minutes=index + 1)
        for _ in range(3 * index):
            fail("shipping", error, minutes=0.5 / (index + 1))
    rollup.roll_up()

    lines, after = [], None
    for _ in errors:
        page = listing.get_page(GroupFilter(source="billing", sort=sort, size=1, after=after), now=timezone.now())
        lines, after = [*lines, *(row.group.sample_line for row in page.rows)], page.next
        assert page.total == 3

    assert (lines, after) == (errors, None)


def test_source_combines_with_other_terms_and_follows_a_merge(client, shared):
    other = FailureGroup.objects.exclude(pk=shared.pk).get()
    merge_groups(target_id=other.pk, merged_ids=[shared.pk], user=create_user("mo", is_superuser=True))

    (row,) = client.get(GROUPS, {**BILLING, "owner": "-"}).context["page"].rows

    assert (row.group, row.total) == (other, 2)
    assert not client.get(GROUPS, {**BILLING, "state": "held"}).context["page"].rows
    assert client.get(shared.get_absolute_url(), BILLING).url == f"{other.get_absolute_url()}?source=billing"


def test_every_grouping_counts_only_the_source(client, shared):
    for by in GROUPED_BY:
        response = client.get(GROUPS, {**BILLING, "by": by})

        assert [(row.open, row.total) for row in response.context["page"].rows] == [(1, 2)], by
        assert_links_keep_the_source(response)


def test_group_page_shows_only_the_source_and_keeps_it_after_an_action(client, shared):
    response = client.get(shared.get_absolute_url(), BILLING, headers=HTMX)

    context = response.context
    assert (context["row"].total, context["trend"].chart.total) == (2, 2)
    assert {row.letter.source_table for row in context["letter_rows"]} == {"billing"}
    assert context["sample_letter"].pk == context["letter_rows"][0].letter.pk
    assert_links_keep_the_source(response)

    resolved = client.post(context["action"], get_action_data(response, "resolve"))

    assert resolved.url == f"{shared.get_absolute_url()}?source=billing"
    assert FailureGroup.objects.get(pk=shared.pk).state == GroupState.RESOLVED


@pytest.mark.slow
def test_known_source_without_letters_is_empty_and_an_unknown_one_is_an_error(client, shared):
    for url in ("/", GROUPS, shared.get_absolute_url(), reverse("deadletters:letter_list")):
        assert [client.get(url, {"source": name}).status_code for name in ("idle", "outbox", "")] == [200] * 3, url
        assert [client.get(url, {"source": name}).status_code for name in ("idel", "\0")] == [400] * 2, url
    assert [option["value"] for option in select(client.get("/"), "[name=source] option")] == [
        "", "billing", "idle", "shipping"
    ]  # fmt: skip


def test_subject_page_has_every_source_with_its_own_counts(client, shared):
    response = client.get(reverse("deadletters:subject_detail"), {"type": "order", "id": "42"})

    links = select(response, "#sources a")
    listed = [client.get(link["href"]).context["page"].rows for link in links]
    assert [(rows[0].letter.source_table, len(rows)) for rows in listed] == [
        ("billing", 1), ("billing", 1), ("shipping", 5)
    ]  # fmt: skip
    assert [link.text.split()[0] for link in links] == ["1", "1", "5"]
    assert [error.sources for error in response.context["summary"].errors] == [["billing", "shipping"]]


def test_api_lists_the_groups_of_a_source_with_its_figures(shared):
    (group,) = APIClient("Operators").get("groups/", **BILLING).json()["results"]

    assert (group["letters"]["open"], group["letters"]["held"]) == (1, 1)
    assert get_age(datetime.fromisoformat(group["last_seen_at"])) == 10


def test_group_that_one_team_has_muted_still_needs_the_attention_of_another(client, shared):
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(hours=1), muted_sources=["shipping"])

    assert [row.group for row in get_section_value(client, "groups", **BILLING).needing_attention] == [shared]
    assert get_section_value(client, "groups", source="shipping").needing_attention == []
