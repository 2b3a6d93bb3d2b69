"""The triage of a failure group: with htmx, without, and too late."""

from uuid import uuid4

import pytest
from django.urls import reverse

from deadletters.groups import services
from deadletters.models import Note, OperatorAction
from tests.support.grouping import create_group, get_triage_data
from tests.support.html import HTMX
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def test_triage_is_saved_and_said_without_script(page):
    group = create_group()
    sent = get_triage_data(
        group,
        owner=" vera ",
        state="fixed",
        fixed_in_generation="build-9",
        muted_until="2030-01-31T12:00",
        muted_until_count="500",
        ticket="PAY-1",
        runbook="https://wiki.example/x",
        reason="shipped",
    )

    response = page.post(get_url("group_triage", group), sent)
    assert response.headers["Location"] == get_url("group_detail", group)
    group.refresh_from_db()
    assert (group.owner, group.state, group.fixed_in_generation) == ("vera", "fixed", "build-9")
    assert (group.muted_until.isoformat(), group.muted_until_count) == ("2030-01-31T12:00:00+00:00", 500)
    action = OperatorAction.objects.get()
    assert (action.actor, action.action, action.reason, action.group_id) == ("olga", "triage", "shipped", group.pk)
    content = page.get(get_url("group_detail", group)).content.decode()
    assert "Saved." in content
    assert '<a href="https://wiki.example/x" rel="noopener noreferrer"' in content
    assert "quiet until 2030-01-31 12:00 UTC, until 500 letters" in content


def test_triage_by_htmx_answers_with_the_changed_regions_only(page):
    group = create_group()

    content = page.post(
        get_url("group_triage", group), get_triage_data(group, owner="vera"), headers=HTMX
    ).content.decode()
    assert "<html" not in content
    assert content.count("hx-swap-oob") == 3
    assert "Ongoing" in content
    assert f'name="row_version" value="{group.row_version + 1}"' in content


@pytest.mark.parametrize("headers", [{}, HTMX])
@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"state": "fixed"}, "fixed_in_generation"),
        ({"state": "held"}, "state"),
        ({"muted_until": "tomorrow"}, "muted_until"),
        ({"muted_until": "2020-01-31T12:00"}, "muted_until"),
        ({"runbook": "javascript:alert(1)"}, "runbook"),
        ({"runbook": " Data:text/html,x"}, "runbook"),
        ({"muted_until_count": "many"}, "muted_until_count"),
        ({"owner": "é" * 151}, "owner"),
    ],
)
def test_triage_that_cannot_be_kept_is_422_and_nothing_typed_is_lost(page, headers, changes, field):
    group = create_group()
    sent = get_triage_data(group, **{"ticket": "PAY-9", "reason": "because", **changes})

    response = page.post(get_url("group_triage", group), sent, headers=headers)
    content = response.content.decode()
    assert response.status_code == 422
    assert field in response.context["form"].errors
    assert 'value="PAY-9"' in content
    assert 'value="because"' in content
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("runbook", ["Data: ask Marta", "https://wiki.example/javascript:x", "javascript is off"])
def test_words_and_web_addresses_are_runbooks(page, runbook):
    group = create_group()

    page.post(get_url("group_triage", group), get_triage_data(group, runbook=runbook))

    group.refresh_from_db()
    assert group.runbook == runbook


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_a_stale_form_is_409_and_shows_what_others_wrote_beside_what_was_typed(page, operator, headers):
    group = create_group()
    services.change_group(group_id=group.pk, user=operator, changes={"owner": "first"})

    response = page.post(get_url("group_triage", group), get_triage_data(group, owner="second"), headers=headers)
    content = response.content.decode()
    assert response.status_code == 409
    assert response.context["form"].theirs
    assert 'value="second"' in content
    assert "<b>first</b>" in content
    group.refresh_from_db()
    assert group.owner == "first"
    assert page.post(get_url("group_triage", group), get_triage_data(group, owner="second")).status_code == 302


@pytest.mark.parametrize("version", ["", "x", "-1", "9" * 30, "²"])
def test_a_form_without_the_version_that_was_seen_changes_nothing(page, version):
    group = create_group()

    assert (
        page.post(get_url("group_triage", group), get_triage_data(group, owner="x", row_version=version)).status_code
        == 409
    )
    assert not OperatorAction.objects.exists()


def test_a_found_out_state_stays_while_other_fields_are_saved(page):
    group = create_group(state="regressed")

    page.post(get_url("group_triage", group), get_triage_data(group, owner="vera"))
    group.refresh_from_db()
    assert (group.state, group.owner) == ("regressed", "vera")


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_a_note_on_a_group_is_kept_or_refused_with_its_text(page, headers):
    group = create_group()

    assert page.post(get_url("group_add_note", group), {"text": "é" * 4_001}, headers=headers).status_code == 422
    answer = page.post(get_url("group_add_note", group), {"text": "ask <Marta>"}, headers=headers)
    shown = answer if headers else page.get(get_url("group_detail", group))
    assert "ask &lt;Marta&gt;" in shown.content.decode()
    assert Note.objects.get().group_id == group.pk


@pytest.mark.parametrize("name", ["group_triage", "group_add_note"])
@pytest.mark.parametrize("headers", [{}, HTMX])
def test_an_unknown_group_is_404_and_leaves_no_trace(page, name, headers):
    response = page.post(reverse(f"deadletters:{name}", args=[uuid4()]), {"text": "x"}, headers=headers)

    assert response.status_code == 404
    assert not OperatorAction.objects.exists()


def test_the_decision_says_how_many_letters_it_holds_or_releases(page):
    group = create_group()
    holds, where = "Hold its 1 open letter, new ones too</option>", get_url("group_triage", group)

    assert holds in page.get(get_url("group_detail", group)).content.decode()
    assert holds in page.post(where, get_triage_data(group, state="fixed"), headers=HTMX).content.decode()
    held = page.post(where, get_triage_data(group, operator_disposition="2"), headers=HTMX)
    assert "Release it: 1 is held</option>" in held.content.decode()


def test_what_was_done_to_a_run_is_not_told_as_done_to_its_group(page):
    group = create_group()
    OperatorAction.objects.create(actor="vera", action="run_pause", group_id=group.pk)

    assert "Recovery run: Paused the run" in page.get(get_url("group_detail", group)).content.decode()
