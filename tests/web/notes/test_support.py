"""The permission `add_note`, which allows notes and nothing else."""

import pytest
from django.contrib.auth.models import Group

from deadletters.base.permissions import ADD_NOTE, GROUPS, TRIAGE
from deadletters.bootstrap import after_migrate, before_migrate
from deadletters.groups import rollup
from deadletters.letters import services
from deadletters.models import Note
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import select
from tests.support.teams import join
from tests.support.unrelated import own
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def create_pages(source):
    """Create a letter of `source` with its own group and subject. Return `(page URL, note URL)` for all three."""
    letter = create_letter(source_table=source, subjects=[("order", source)])
    rollup.roll_up()
    group = get_letter_group(letter)
    return [
        (letter.get_absolute_url(), get_url("letter_add_note", letter)),
        (group.get_absolute_url(), get_url("group_add_note", group)),
        (f"/subject/?type=order&id={source}", f"/subject/notes?type=order&id={source}"),
    ]


@pytest.mark.parametrize(("role", "is_allowed"), [("Viewers", False), ("Support", True), ("Operators", True)])
def test_role_is_offered_and_allowed_notes(signed_in, role, is_allowed):
    client = signed_in(create_user("sue", role))

    for page_url, note_url in create_pages("billing"):
        assert bool(select(client.get(page_url), "#note-text")) == is_allowed
        assert client.post(note_url, {"text": "Called"}).status_code == (302 if is_allowed else 403)
    assert own(Note).count() == (3 if is_allowed else 0)


@pytest.mark.parametrize(("source", "is_allowed"), [("billing", True), ("shop", True), ("payroll", False)])
def test_each_permission_allows_notes_for_its_own_sources(signed_in, stranger, source, is_allowed):
    client = signed_in(join(join(stranger, ["billing"], ADD_NOTE), ["shop"], TRIAGE))

    for page_url, note_url in create_pages(source):
        assert bool(select(client.get(page_url), "#note-text")) == is_allowed
        assert client.post(note_url, {"text": "Called"}).status_code == (302 if is_allowed else 403)
    assert own(Note).count() == (3 if is_allowed else 0)


def test_bulk_note_reaches_the_sources_of_both_permissions(stranger):
    user = join(join(stranger, ["billing"], ADD_NOTE), ["shop"], TRIAGE)
    ids = [create_letter(source_table=source).pk for source in ("billing", "shop", "payroll")]

    services.bulk_triage(user=user, ids=ids, action="note", changes={"text": "Called"}, description="")

    assert set(own(Note).values_list("dead_letter__source_table", flat=True)) == {"billing", "shop"}


@pytest.mark.parametrize("action", ["hold", "give_up", "assign"])
def test_support_cannot_use_other_bulk_actions(signed_in, action):
    client = signed_in(create_user("sue", "Support"))
    data = {"action": action, "scope": "selected", "letter": create_letter().pk, "requested_at": "2026-01-01T00:00Z"}

    assert client.post(get_url("bulk_confirm"), data).status_code == 403
    assert client.post(get_url("bulk_apply"), data).status_code == 403


def test_support_adds_notes_through_the_api_and_cannot_triage():
    api, letter = APIClient("Support"), create_letter(subjects=[("order", "42")])

    assert api.post("subjects/notes/", {"type": "order", "id": "42", "text": "Called"}).status_code == 201
    assert api.patch(f"letters/{letter.pk}/", {"action": "hold"}).status_code == 403


def test_upgrade_creates_the_support_group():
    Group.objects.get(name="Deadletters Support").delete()

    before_migrate(using="default")
    after_migrate(using="default")

    granted = Group.objects.get(name="Deadletters Support").permissions
    names = {f"{app}.{codename}" for app, codename in granted.values_list("content_type__app_label", "codename")}
    assert names == {*GROUPS["Deadletters Viewers"], ADD_NOTE}
