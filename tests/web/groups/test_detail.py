"""The group page and its actions."""

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.groups import refingerprint
from deadletters.groups.merging import merge_groups
from deadletters.groups.queries import recent
from deadletters.groups.services import change_group
from deadletters.models import DeadLetter, FailureGroup, ItemState, OperatorAction, RecoveryRun, RecoveryStatus
from tests.support.factories import create_letter, create_run
from tests.support.grouping import add_letter, create_group, get_action_data, submit_action
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_links, get_text, select
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def group():
    return create_group()


def test_page_shows_the_message_and_keeps_the_pattern_as_a_detail(page):
    create_letter(error="KeyError: 'country'")
    refingerprint.update_groups()

    response = page.get(FailureGroup.objects.get().get_absolute_url())

    assert (get_text(response, "h1 bdi"), get_text(response, ".error-message")) == ("KeyError", "'country'")
    assert "<value>" in get_text(response, "details#grouping")
    assert "<value>" not in get_text(response, ".page-head > :first-child")


def test_hostile_text_is_escaped_and_masked(page):
    text = "<script>alert(1)</script> password=hunter2"
    create_letter(error=f"shop.Error: {text}", message_type=text, generation=text, subjects=[("order", text)])
    refingerprint.update_groups()
    FailureGroup.objects.update(owner=text, ticket=text, runbook=text)

    for url in ("/groups/", FailureGroup.objects.get().get_absolute_url()):
        response = page.get(url)
        assert not select(response, "main script")
        assert "hunter2" not in response.text


def test_purged_sample_leaves_its_first_line(page, group):
    DeadLetter.objects.all().delete()

    assert group.sample_line in get_text(page.get(group.get_absolute_url()), "#error")


def test_recover_prepares_a_run_of_the_open_letters(page, group):
    add_letter(group, status=RecoveryStatus.HELD)
    url = get_url("run_create")

    page.post(
        url, get_form_data(page.get(group.get_absolute_url()), f"#group-header [action='{url}']:has([data-key=r])")
    )

    assert RecoveryRun.objects.get().snapshot_size == 1


def test_give_up_asks_for_confirmation(page, group):
    url = get_url("bulk_confirm")
    data = get_form_data(page.get(group.get_absolute_url()), f"#group-header [action='{url}']")

    assert page.post(url, data | {"action": "give_up"}, follow=True).status_code == 200
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_viewer_is_offered_no_actions(signed_in, viewer, group):
    assert not select(signed_in(viewer).get(group.get_absolute_url()), "main form")


@pytest.mark.parametrize(("days", "span"), [(0, "1h"), (3, "7d"), (20, "30d")])
def test_chart_covers_the_latest_failure(page, days, span):
    create_letter(dead_lettered_at=timezone.now() - timedelta(days=days))
    refingerprint.update_groups()

    url = FailureGroup.objects.get().get_absolute_url()
    context = page.get(url, headers={**HTMX, "HX-Trigger": "trend"}).context

    assert get_links(page.get(url), "#trend a") == [f"{url}?trend={span}"]
    assert (context["trend"].span.name, context["trend"].chart.total) == (span, 1)


def test_affected_values_come_from_the_newest_letters(page, group, monkeypatch):
    monkeypatch.setattr(recent, "SAMPLE_SIZE", 2)
    for _ in range(2):
        add_letter(group, generation="build-2", stream_id=uuid4())

    response = page.get(group.get_absolute_url())

    assert [get_text(value) for value in select(response, "#breakdown dd:not([data-sample])")] == ["build-2 2", "2"]
    assert "2" in get_text(response, "#breakdown [data-sample]")


def test_runs_of_the_group_are_linked(page, group):
    letters = [add_letter(group) for _ in range(2)]
    run = create_run(letters, state="finished", states=[ItemState.RECOVERED, ItemState.FAILED_AGAIN], group_id=group.pk)

    response = page.get(group.get_absolute_url())

    assert get_links(response, "#runs li a") == [get_url("run_detail", run)]
    assert get_text(response, "#runs li a") == get_text(page.get(get_url("run_list")), ".run-link")


def test_query_count_does_not_grow_with_rows(page, group):
    query_counts = []
    for size in (1, 6):
        for number in range(size):
            create_run([add_letter(group, subjects=[("order", str(number))])], group_id=group.pk)
            group.notes.create(text="note", author="ann")
        with CaptureQueriesContext(connection) as queries:
            page.get(group.get_absolute_url())
        query_counts.append(len(queries))

    assert query_counts[0] == query_counts[1]


def test_merged_id_and_fingerprint_redirect_to_the_combined_group(page, operator, group):
    merged = create_group()
    fingerprint = merged.fingerprints.get().fingerprint
    merge_groups(target_id=group.pk, merged_ids=[merged.pk], user=operator)

    assert page.get(merged.get_absolute_url()).url == group.get_absolute_url()
    assert page.get(get_url("group_by_fingerprint", fingerprint)).url == group.get_absolute_url()
    assert len(page.get(group.get_absolute_url()).context["letter_rows"]) == 2


def test_unknown_group_is_not_found(page):
    assert page.get(get_url("group_detail", uuid4())).status_code == 404
    assert page.get(get_url("group_by_fingerprint", "0" * 16)).status_code == 404
    assert page.post(get_url("group_triage", uuid4()), {"action": "hold"}).status_code == 404


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("action", "data", "expected"),
    [
        ("assign", {}, {"owner": "olga"}),
        ("assign", {"owner": ""}, {"owner": None}),
        (
            "mute",
            {"condition": "muted_until", "muted_until": "2999-01-01T12:00", "zone": "Asia/Kolkata"},
            {"muted_until": datetime(2999, 1, 1, 6, 30, tzinfo=UTC)},
        ),
        ("hold", {}, {"state": "held", "is_held": True}),
        ("resolve", {}, {"state": "resolved"}),
        ("resolve", {"fixed_in_generation": "b2"}, {"state": "fixed", "fixed_in_generation": "b2"}),
        ("links", {"ticket": "PAY-1", "runbook": "https://wiki.example/a"}, {"ticket": "PAY-1"}),
    ],
)
def test_action_is_saved_and_audited(page, action, data, expected):
    group = create_group(owner="vera")

    response = submit_action(page, group, action, **data)

    assert response.url == group.get_absolute_url()
    assert {name: getattr(group, name) for name in expected} == expected
    assert OperatorAction.objects.get().actor == "olga"


@pytest.mark.parametrize(("action", "undo"), [("mute", "unmute"), ("hold", "release"), ("resolve", "reopen")])
def test_action_can_be_undone(page, group, action, undo):
    submit_action(page, group, action)
    submit_action(page, group, undo)

    assert (group.state, group.is_held, group.muted_until) == ("ongoing", False, None)
    assert OperatorAction.objects.count() == 2


def test_unknown_owner_is_saved_with_a_warning(page, group):
    response = submit_action(page, group, "assign", owner="olgaa")

    assert group.owner == "olgaa"
    assert select(page.get(response.url), ".messages .warning")


def test_action_without_effect_is_not_reported_as_a_success(page):
    response = submit_action(page, create_group(owner="olga"), "assign")

    assert select(page.get(response.url), ".messages .info")
    assert not OperatorAction.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("action", "field", "value"),
    [
        ("assign", "owner", "x" * 151),
        ("mute", "muted_until", "2001-01-01T12:00"),
        ("mute", "muted_until", "soon"),
        ("mute", "muted_until", ""),
        ("links", "runbook", "javascript:alert(1)"),
    ],
)
def test_invalid_input_is_kept_in_the_open_form(page, group, action, field, value):
    response = submit_action(page, group, action, **{field: value, "condition": field})

    assert response.status_code == 422
    assert get_invalid_fields(response) == {field}
    assert get_form_data(response, ".popover[open]:not(details:not([open]) *) form")[field] == [value]
    assert not OperatorAction.objects.exists()


def test_action_needs_a_row_version(page, group):
    assert page.post(get_url("group_triage", group), {"action": "hold"}).status_code == 422
    assert not FailureGroup.objects.get().is_held


def test_unknown_action_is_rejected(page, group):
    assert page.post(get_url("group_triage", group), {"action": "x", "row_version": 1}).status_code == 400


def test_stale_action_shows_what_changed_and_can_be_repeated(page, operator, group):
    data = get_action_data(page.get(group.get_absolute_url()), "links", runbook="wiki")
    change_group(group_id=group.pk, user=operator, changes={"ticket": "PAY-1"})

    conflict = page.post(get_url("group_triage", group), data)

    assert conflict.status_code == 409
    assert [get_text(value) for value in select(conflict, ".conflict ins")] == ["Ongoing", "PAY-1"]
    assert FailureGroup.objects.get().runbook is None
    page.post(get_url("group_triage", group), get_action_data(conflict, "links"))
    assert FailureGroup.objects.values_list("ticket", "runbook").get() == ("PAY-1", "wiki")


def test_conflict_is_shown_when_the_action_no_longer_applies(page, group):
    data = get_action_data(page.get(group.get_absolute_url()), "hold")
    submit_action(page, group, "hold")

    response = page.post(get_url("group_triage", group), data)

    assert response.status_code == 409
    assert select(response, "details[open] .conflict")


def test_group_with_unseen_letters_is_not_resolved(page, group):
    data = get_action_data(page.get(group.get_absolute_url()), "resolve")
    add_letter(group)

    conflict = page.post(get_url("group_triage", group), data)

    assert conflict.status_code == 409
    assert (get_text(conflict, ".conflict del"), get_text(conflict, ".conflict ins")) == ("1", "2")
    assert page.post(get_url("group_triage", group), get_action_data(conflict, "resolve")).status_code == 302


def test_action_on_a_merged_group_is_a_conflict(page, operator, group):
    merged = create_group(row_version=2)  # The version that the combined group will have.
    data = get_action_data(page.get(merged.get_absolute_url()), "hold")
    merge_groups(target_id=group.pk, merged_ids=[merged.pk], user=operator)

    assert page.post(get_url("group_triage", merged), data).status_code == 409
    assert not FailureGroup.objects.get().is_held


def test_saving_links_keeps_a_masked_link(page):
    runbook = "https://wiki.example/a?token=hunter2"
    group = create_group(runbook=runbook)

    submit_action(page, group, "links", ticket="PAY-1")

    assert (group.ticket, group.runbook) == ("PAY-1", runbook)


@pytest.mark.parametrize(("headers", "status"), [({}, 302), (HTMX, 200)])
def test_note_is_added(page, group, headers, status):
    assert page.post(get_url("group_add_note", group), {"text": "Called"}, headers=headers).status_code == status
    assert group.notes.get().text == "Called"


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_invalid_note_is_kept(page, group, headers):
    text = "x" * 4_001

    response = page.post(get_url("group_add_note", group), {"text": text}, headers=headers)

    assert response.status_code == 422
    assert get_text(response, "textarea[name=text]") == text


@pytest.mark.parametrize(("state", "is_active"), [("running", True), ("ready", False), ("finished", False)])
def test_status_links_to_an_active_run(page, group, state, is_active):
    run = create_run(state=state, group_id=group.pk)

    assert get_links(page.get(group.get_absolute_url()), "#next a") == [get_url("run_detail", run)] * is_active


def test_letters_start_with_their_masked_subject(page, group):
    letter = add_letter(group, subjects=[("password", "hunter2")])

    response = page.get(group.get_absolute_url())

    assert get_text(response, f"#row-{letter.pk} a") == "password ••••••"
    assert "hunter2" not in response.text
