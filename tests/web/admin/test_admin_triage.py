"""Triage in the admin uses the same permissions, state changes and audit entries as the dashboard."""

from datetime import UTC, datetime

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.models import DeadLetter, FailureGroup, OperatorAction, RecoveryStatus
from tests.support.admin_rows import FINGERPRINT, admin_url, create_group
from tests.support.factories import create_letter, create_user
from tests.support.html import select, select_one

pytestmark = pytest.mark.django_db

LATER = datetime(2031, 5, 6, 7, 8, 9, tzinfo=UTC)
TIME = {"muted_until_0": "2031-05-06", "muted_until_1": "07:08:09"}
LETTER_EDITS = [
    ("owner", {"owner": "ann"}, "ann"),
]
GROUP_EDITS = [
    ("owner", {"owner": "ann"}, "ann"),
    ("state", {"state": "resolved"}, "resolved"),
    ("fixed_in_generation", {"fixed_in_generation": "build-9"}, "build-9"),
    ("muted_until", TIME, LATER),
    ("ticket", {"ticket": "OPS-7"}, "OPS-7"),
    ("runbook", {"runbook": "https://wiki/run"}, "https://wiki/run"),
]


@pytest.fixture
def staff_client(signed_in):
    """A client signed in as a staff user with the Operators role."""
    return signed_in(create_user("olga", "Operators", is_staff=True))


@pytest.fixture
def letter():
    return create_letter(error_fingerprint=FINGERPRINT, error_fingerprint_version=2)


@pytest.fixture
def group(letter):
    return create_group(letter)


def get_post_data(staff_client, row, **overrides):
    """Return the POST data of a row's change form, with some values overridden."""
    response = staff_client.get(admin_url(type(row), "change", row.pk))
    form = response.context["adminform"].form
    values = {}
    for name in form.fields:
        value = form[name].value()
        if name == "muted_until":
            values |= {f"{name}_0": value.strftime("%Y-%m-%d"), f"{name}_1": f"{value:%H:%M:%S}"} if value else {}
        else:
            values[name] = "" if value is None else value
    return {**values, **overrides}


def save(staff_client, row, data):
    return staff_client.post(admin_url(type(row), "change", row.pk), data)


@pytest.mark.parametrize(("column", "overrides", "stored"), LETTER_EDITS, ids=[edit[0] for edit in LETTER_EDITS])
def test_letter_edit_is_saved_and_audited(staff_client, letter, column, overrides, stored):
    response = save(staff_client, letter, get_post_data(staff_client, letter, **overrides, reason="requested"))

    assert response.status_code == 302
    after = DeadLetter.objects.get()
    assert getattr(after, column) == stored
    assert after.row_version == letter.row_version + 1
    action = OperatorAction.objects.get()
    assert (action.actor, action.action, action.dead_letter_id, action.reason) == (
        "olga", "triage", letter.pk, "requested",
    )  # fmt: skip
    audited = stored.isoformat() if isinstance(stored, datetime) else stored
    assert action.after == {column: audited}
    assert set(action.before) == {column}


@pytest.mark.sweep
@pytest.mark.parametrize(("column", "overrides", "stored"), GROUP_EDITS, ids=[edit[0] for edit in GROUP_EDITS])
def test_group_edit_is_saved_and_audited(staff_client, group, column, overrides, stored):
    response = save(staff_client, group, get_post_data(staff_client, group, **overrides, reason="requested"))

    assert response.status_code == 302
    assert getattr(FailureGroup.objects.get(), column) == stored
    action = OperatorAction.objects.get()
    assert (action.actor, action.action, action.group_id, action.reason) == ("olga", "triage", group.pk, "requested")
    assert action.after[column] == (stored.isoformat() if isinstance(stored, datetime) else stored)
    assert column in action.before


def test_decision_updates_recovery_status(staff_client, letter):
    save(staff_client, letter, get_post_data(staff_client, letter, action="hold"))
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.HELD

    save(staff_client, letter, get_post_data(staff_client, letter, action="release"))
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_cleared_fields_become_null(staff_client, group):
    save(staff_client, group, get_post_data(staff_client, group, owner="ann", **TIME))
    save(staff_client, group, get_post_data(staff_client, group, owner="", muted_until_0="", muted_until_1=""))

    after = FailureGroup.objects.get()
    assert (after.owner, after.muted_until) == (None, None)


@pytest.mark.parametrize("model", [DeadLetter, FailureGroup])
@pytest.mark.parametrize(("owner", "is_note"), [("team  a", True), ("team a", True), ("ann", False)])
def test_comment_is_a_note_unless_a_change_records_it(staff_client, group, model, owner, is_note):
    model.objects.update(owner="team a")
    row = model.objects.get()

    save(staff_client, row, get_post_data(staff_client, row, owner=owner, reason="Asked the bank"))

    assert [note.text for note in row.notes.all()] == ["Asked the bank"] * is_note
    assert OperatorAction.objects.filter(action="triage", reason="Asked the bank").exists() is not is_note


def test_unchanged_form_writes_nothing(staff_client, letter, group):
    for row in (letter, group):
        assert save(staff_client, row, get_post_data(staff_client, row, reason="")).status_code == 302

    assert not OperatorAction.objects.exists()
    assert DeadLetter.objects.get().row_version == letter.row_version


@pytest.mark.parametrize("model", [DeadLetter, FailureGroup])
def test_stale_form_redirects_to_current_values(staff_client, group, model):
    row = model.objects.get()
    stale = get_post_data(staff_client, row, owner="ann")
    save(staff_client, row, get_post_data(staff_client, row, owner="bob"))

    response = staff_client.post(admin_url(model, "change", row.pk), stale, follow=True)

    assert model.objects.get().owner == "bob"
    assert select(response, ".messagelist .error")
    assert select_one(response, "#id_owner")["value"] == "bob"
    assert OperatorAction.objects.count() == 1


def test_service_error_is_shown_with_input_preserved(staff_client, signed_in):
    recovered = create_letter(status=RecoveryStatus.RECOVERED)

    response = save(staff_client, recovered, get_post_data(staff_client, recovered, action="hold", owner="ann"))

    assert response.status_code == 200
    errors = response.context["adminform"].form.errors
    assert list(errors) == ["action"]
    assert select_one(response, "#id_owner")["value"] == "ann"
    assert DeadLetter.objects.get().owner is None
    assert not OperatorAction.objects.exists()


def test_fixed_state_requires_build(staff_client, group):
    response = save(staff_client, group, get_post_data(staff_client, group, state="fixed"))

    assert list(response.context["adminform"].form.errors) == ["fixed_in_generation"]
    assert FailureGroup.objects.get().state == "new"


def test_automatic_state_cannot_be_selected(staff_client, group):
    response = save(staff_client, group, get_post_data(staff_client, group, state="regressed"))

    assert "state" in response.context["adminform"].form.errors


def test_automatic_state_survives_other_edits(staff_client, group):
    FailureGroup.objects.update(state="regressed")

    assert save(staff_client, group, get_post_data(staff_client, group, owner="ann")).status_code == 302
    assert FailureGroup.objects.get().state == "regressed"


@pytest.mark.parametrize("column", ["message_type", "recovery_status", "attempts_when_dlq", "error_line", "envelope"])
def test_read_only_fields_are_ignored(staff_client, letter, column):
    before = DeadLetter.objects.values().get()

    save(staff_client, letter, get_post_data(staff_client, letter, **{column: "3"}))

    assert DeadLetter.objects.values().get() == before
    assert not OperatorAction.objects.exists()


def test_row_version_is_required(staff_client, letter):
    data = get_post_data(staff_client, letter, owner="ann")
    del data["row_version"]

    assert save(staff_client, letter, data).status_code == 200
    assert DeadLetter.objects.get().owner is None


def test_save_updates_only_triage_columns(staff_client, letter):
    data = get_post_data(staff_client, letter, owner="ann")
    with CaptureQueriesContext(connection) as queries:
        save(staff_client, letter, data)

    updates = [query["sql"] for query in queries if query["sql"].startswith('UPDATE "wh_dead_letters"')]
    assert len(updates) == 2  # The second stores the actor.
    assert "message_type" not in "".join(updates)


def test_viewer_cannot_edit(signed_in, letter, group):
    staff_client = signed_in(create_user("vic", "Viewers", is_staff=True))

    for row in (letter, group):
        content = staff_client.get(admin_url(type(row), "change", row.pk)).content.decode()
        assert not select(content, "[name=owner]")
        assert not select(content, "[name=_save]")
        assert (
            staff_client.post(admin_url(type(row), "change", row.pk), {"owner": "vic", "row_version": 1}).status_code
            == 403
        )
    assert not OperatorAction.objects.exclude(action="denied").exists()


def test_csrf_token_is_required(signed_in, letter):
    staff_client = signed_in(create_user("olga", "Operators", is_staff=True), csrf=True)

    assert staff_client.post(admin_url(DeadLetter, "change", letter.pk), {"owner": "ann"}).status_code == 403
