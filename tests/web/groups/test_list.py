"""The group list and the actions on selected groups."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.messages import get_messages
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.groups import refingerprint, rollup
from deadletters.groups.queries import group_rows, listing
from deadletters.groups.services import change_group
from deadletters.letters import search_index
from deadletters.models import FailureGroup, LegalHold, OperatorAction, RecoveryStatus
from deadletters.notes import services as note_services
from tests.support.factories import create_letter
from tests.support.grouping import add_letter, create_group, get_row_titles, submit_action
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.support.overview import create_visit
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

LIST = "/groups/"


def get_selection(page):
    return [checkbox["value"] for checkbox in select(page.get(LIST), "[name=groups]")]


def submit_selection(page, action, selection):
    headers = {"Referer": f"http://testserver{LIST}?state=new"}
    return page.post(get_url("group_bulk_triage"), {"action": action, "groups": selection}, headers=headers)


def test_row_counts_include_pending_deltas(page):
    group = create_group()
    add_letter(group, dead_lettered_at=timezone.now() - timedelta(hours=30))
    add_letter(group, status=RecoveryStatus.HELD)
    add_letter(group, occurrence_count=2)

    response = page.get(LIST)

    (row,) = response.context["page"].rows
    assert (row.open, row.held, row.failed_again, row.total, row.recent_failures) == (3, 1, 1, 4, 3)
    assert get_text(response, ".cell-count") == "4"


def test_failed_again_count_is_marked_when_capped(page, monkeypatch):
    monkeypatch.setattr(group_rows, "FAILED_AGAIN_CAP", 2)
    group = create_group()
    for _ in range(3):
        add_letter(group, occurrence_count=2)

    assert get_text(page.get(LIST), ".failed-again").startswith("2+")


@pytest.mark.parametrize(
    ("error", "title", "messages"),
    [
        ("KeyError: 'country'", "KeyError", ["'country'"]),
        ("not utf-8 at byte 17", "not utf-8 at byte 17", []),
        ("LoginError: order 7, password=hunter2", "LoginError", ["order 7, password=••••••"]),
    ],
)
def test_row_shows_a_real_masked_message(page, error, title, messages):
    create_letter(error=error)
    refingerprint.update_groups()

    response = page.get(LIST)

    assert get_row_titles(response) == [title]
    assert [get_text(message) for message in select(response, ".group-message")] == messages


def test_row_shows_owner_and_newest_note(page, operator):
    group = create_group(owner="vera")
    for text in ("older", "newest"):
        note_services.add_note(text=text, user=operator, group_id=group.pk)

    response = page.get(LIST)

    assert (get_text(response, ".group-owner"), get_text(response, ".group-note")) == ("vera", "newest")


def test_row_leads_to_the_group_instead_of_recovering_it(page):
    group = create_group(2)

    response = page.get(LIST)

    assert get_links(response, "#group-rows a") == [group.get_absolute_url()]
    assert not select(response, "#group-rows button")


def test_viewer_is_offered_no_actions(signed_in, viewer):
    create_group()

    assert not select(signed_in(viewer).get(LIST), "#results :is(form, button, input)")


def test_groups_since_the_previous_visit_are_marked(page):
    before = create_visit(page) - timedelta(days=1)
    create_group(first_seen_at=before)
    marked = {create_group().title, create_group(first_seen_at=before, state="regressed").title}

    assert {get_text(title) for title in select(page.get(LIST), "tr:has(.group-unread) .group-title")} == marked


@pytest.mark.sweep
@pytest.mark.parametrize("sort", ["last_seen", "first_seen", "open", "total", "rate"])
def test_pages_cover_every_group_once(page, sort):
    for number in range(27):
        create_letter(error=f"shop.E{'x' * number}Error: gone", dead_lettered_at=timezone.now())
    rollup.roll_up()

    first = page.get(LIST, {"sort": sort, "size": 25})
    second = page.get(*get_links(first, "[rel=next]"))

    assert sorted(get_row_titles(first) + get_row_titles(second)) == sorted(g.title for g in FailureGroup.objects.all())


def test_sort_orders(page):
    groups = {name: create_group() for name in ("first_seen", "open", "total", "rate", "last_seen")}
    yesterday = timezone.now() - timedelta(days=1)
    for _ in range(3):
        add_letter(groups["open"], dead_lettered_at=yesterday)
        add_letter(groups["rate"], status=RecoveryStatus.HELD)
    for _ in range(5):
        add_letter(groups["total"], status=RecoveryStatus.HELD, dead_lettered_at=yesterday)
    add_letter(groups["last_seen"])
    rollup.roll_up()
    FailureGroup.objects.filter(pk=groups["first_seen"].pk).update(first_seen_at=timezone.now())

    leaders = {sort: get_row_titles(page.get(LIST, {"sort": sort}))[0] for sort in groups}

    assert leaders == {sort: group.title for sort, group in groups.items()}


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("fields", "query"),
    [
        ({"state": "resolved"}, {"state": "resolved"}),
        ({"owner": "vera"}, {"owner": "vera"}),
        ({"owner": None}, {"owner": "-"}),
        ({"message_type": "shop.Ship"}, {"type": "shop.Ship"}),
        ({"ticket": "PAY-100%"}, {"q": "pay-100%"}),
    ],
)
def test_filter_selects_matching_groups(page, fields, query):
    create_group(owner="olga", ticket="PAY-1000", muted_until=timezone.now())
    group = create_group(**fields)
    search_index.update_index()

    assert get_row_titles(page.get(LIST, query)) == [group.title]


def test_secret_cannot_be_guessed_by_searching(page):
    create_letter(error="ValueError: login failed password=abcdefghijkl")
    rollup.roll_up()
    search_index.update_index()

    assert len(get_row_titles(page.get(LIST, {"q": "password="}))) == 1
    for guess in ("password=a", "abcdef"):
        assert get_row_titles(page.get(LIST, {"q": guess})) == []


def test_truncated_search_is_reported(page, monkeypatch):
    monkeypatch.setattr(listing, "SCAN_LIMIT", 1)
    create_group()
    newest = create_group()

    response = page.get(LIST, {"state": "new"})

    assert get_row_titles(response) == [newest.title]
    assert select(response, "[data-limit=scan]")


@pytest.mark.parametrize("headers", [{}, HTMX])
@pytest.mark.parametrize("query", ["state=x", "stat=new", "by=shape", "by=type&owner=vera", "by=type&sort=rate"])
def test_invalid_filter_is_rejected(page, query, headers):
    response = page.get(f"{LIST}?{query}", headers=headers)

    assert response.status_code == 400
    assert select(response, "#results [role=alert]")


@pytest.mark.sweep
@pytest.mark.parametrize("by", ["error", "type"])
@pytest.mark.query_budget
def test_query_count_does_not_grow_with_rows(page, by):
    page.get(LIST)
    query_counts = []
    for size in (1, 6):
        for number in range(size):
            name = f"n{number}"
            add_letter(create_group(), subjects=[("order", name)], message_type=name)
        rollup.roll_up()
        with CaptureQueriesContext(connection) as queries:
            page.get(LIST, {"by": by})
        query_counts.append(len(queries))

    assert query_counts[0] == query_counts[1]


def test_refresh_keeps_the_order_and_counts_new_groups(page):
    older, newer = create_group(state="ongoing"), create_group(state="ongoing")
    url = select_one(page.get(LIST), "#group-rows")["hx-get"]
    add_letter(older)
    create_group(state_at=timezone.now())

    response = page.get(url, headers=HTMX)

    assert get_row_titles(response) == [newer.title, older.title]
    assert response.context["new_count"] == 1


@pytest.mark.parametrize("ids", ["x", "0" * 32 * 101])
def test_refresh_rejects_invalid_ids(page, ids):
    assert page.get(get_url("group_rows"), {"ids": ids}, headers=HTMX).status_code == 400


@pytest.mark.parametrize(
    ("action", "lookup"),
    [
        ("assign", {"owner": "olga"}),
        ("mute", {"muted_until__isnull": False}),
        ("hold", {"state": "held"}),
        ("resolve", {"state": "resolved"}),
    ],
)
def test_action_applies_to_selected_groups(page, action, lookup):
    _unselected, *selected = create_group(), create_group(), create_group()

    response = submit_selection(page, action, get_selection(page)[:2])

    assert response.url == f"{LIST}?state=new"
    assert set(FailureGroup.objects.filter(**lookup)) == set(selected)
    assert OperatorAction.objects.count() == 2


def test_one_stale_group_rejects_the_whole_selection(page, operator):
    stale = max(create_group(), create_group(), key=lambda group: group.pk)  # The last to be changed.
    selection = get_selection(page)
    change_group(group_id=stale.pk, user=operator, changes={"owner": "vera"})

    response = submit_selection(page, "hold", selection)

    assert response.status_code == 409
    assert get_row_titles(response) == [stale.title]
    assert not FailureGroup.objects.filter(state="held").exists()


def test_selection_with_unseen_letters_is_not_resolved(page):
    group = create_group()
    selection = get_selection(page)
    add_letter(group)

    assert submit_selection(page, "resolve", selection).status_code == 409
    assert FailureGroup.objects.get().state == "new"


@pytest.mark.parametrize("selection", [[], ["x"], [f"{uuid4()}:1"], [f"{uuid4()}:a:b"]], ids=range(4))
def test_invalid_selection_is_rejected(page, selection):
    assert submit_selection(page, "hold", selection).status_code == 422


@pytest.fixture
def merge_form(page):
    """The URL and data of the form that merges a group of one letter into a group of two."""
    create_group(2)
    create_group()
    url = submit_selection(page, "merge", get_selection(page)).url
    return url, get_form_data(page.get(url))


def test_merge_keeps_the_largest_group_by_default(page, merge_form):
    largest = FailureGroup.objects.get(letters=2)

    response = page.post(*merge_form)

    assert response.url == largest.get_absolute_url()
    assert [(group.pk, group.letters) for group in FailureGroup.objects.all()] == [(largest.pk, 3)]


def test_stale_merge_is_rejected(page, operator, merge_form):
    change_group(group_id=FailureGroup.objects.get(letters=1).pk, user=operator, changes={"owner": "vera"})

    assert page.post(*merge_form).status_code == 409
    assert FailureGroup.objects.count() == 2


def test_repeated_merge_is_a_conflict(page, merge_form):
    page.post(*merge_form)

    assert page.post(*merge_form).status_code == 409


def test_unmerge_restores_the_group(page, merge_form):
    largest, merged = FailureGroup.objects.order_by("-letters")
    page.post(*merge_form)

    submit_action(page, largest, "unmerge", merged_id=merged.pk)

    assert dict(FailureGroup.objects.values_list("pk", "letters")) == {largest.pk: 2, merged.pk: 1}


def test_merge_confirmation_shows_the_owners_and_the_mute_and_what_is_not_kept(page):
    until = timezone.now() + timedelta(days=1)
    create_group(2, owner="ann")
    create_group(owner="bob", muted_until=until)

    response = page.get(submit_selection(page, "merge", get_selection(page)).url)

    first, second = select(response, ".field-choice")
    assert "bob" in get_text(first, "[data-lost]")
    assert "ann" in get_text(second, "[data-lost]")
    assert not select(first, "time")
    assert select_one(second, "time")["datetime"] == until.isoformat()
    assert select_one(response, ".status time")["datetime"] == until.isoformat()


def test_filter_finds_a_merged_group_by_each_of_its_errors(page, merge_form):
    largest, merged = FailureGroup.objects.order_by("-letters")
    other = create_group()
    page.post(*merge_form)
    search_index.update_index()

    for text in (largest.title, merged.title, f"{largest.title}: gone", f"{merged.title}: gone"):
        assert get_row_titles(page.get("/groups/", {"q": text})) == [largest.title]
    assert get_row_titles(page.get("/groups/", {"q": other.title})) == [other.title]

    submit_action(page, largest, "unmerge", merged_id=merged.pk)
    search_index.update_index()
    assert get_row_titles(page.get("/groups/", {"q": merged.title})) == [merged.title]


@pytest.mark.parametrize("is_held", [True, False])
def test_unmerge_says_which_holds_stay(page, merge_form, is_held):
    largest, merged = FailureGroup.objects.order_by("-letters")
    page.post(*merge_form)
    if is_held:
        submit_action(page, largest, "hold")
        LegalHold.objects.create(group_id=merged.pk, reason="Audit", placed_by="ann")
    page.get(largest.get_absolute_url())

    response = submit_action(page, largest, "unmerge", merged_id=merged.pk)

    (message,) = map(str, get_messages(response.wsgi_request))
    assert ("held" in message) is is_held
    assert ("legal hold" in message) is is_held


def test_list_by_task_has_visible_column_headings(page):
    create_group()

    assert select(page.get("/groups/?by=type"), ".group-table thead:not(.visually-hidden) th")


def test_unknown_task_suggests_the_nearest(page):
    create_group()

    assert get_links(page.get("/groups/?type=PlaceOrder"), "[data-nearest] a") == ["?type=shop.PlaceOrder"]
