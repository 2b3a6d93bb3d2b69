"""Whose a letter or a group is: who is offered, and what is said of a name that is nobody's."""

import pytest

from deadletters.groups import rollup
from deadletters.models import DeadLetter, FailureGroup
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def group():
    create_letter()
    rollup.roll_up()
    return FailureGroup.objects.get()


def assign(page, group, owner, **headers):
    form = {"owner": owner, "row_version": str(group.row_version)}
    return page.post(get_url("group_triage", group), form, headers=headers)


def test_those_who_may_triage_are_offered(page, viewer, stranger):
    create_user("root", is_superuser=True)
    create_user("gone", "Operators", is_active=False)

    assert page.get(get_url("user_autocomplete"), headers=HTMX).content.decode().split("\n")[0] == (
        '<option value="olga"></option><option value="root"></option>'
    )


@pytest.mark.parametrize(
    ("owner", "doubt"),
    [
        ("ogla", "No user with triage permission is named “ogla”. Did you mean “olga”?"),
        ("OLGA", "No user with triage permission is named “OLGA”. Did you mean “olga”?"),
        ("payments", "No user with triage permission is named “payments”."),
    ],
)
def test_a_name_that_is_nobodys_is_kept_and_doubted(page, group, owner, doubt):
    assert doubt in assign(page, group, owner, **HTMX).content.decode()
    group.refresh_from_db()
    assert group.owner == owner

    assign(page, group, "")
    group.refresh_from_db()
    assign(page, group, owner)
    assert doubt in page.get(get_url("group_detail", group)).content.decode()


def test_the_name_of_an_account_is_not_doubted(page, group):
    assert "No account" not in assign(page, group, "olga", **HTMX).content.decode()


def test_an_owner_of_many_letters_is_doubted_too(page, group):
    letter = DeadLetter.objects.get()
    asked = page.post(
        get_url("bulk_confirm"), {"action": "assign", "scope": "selected", "letter": str(letter.pk)}, follow=True
    )
    form = {"verb": "assign", "scope": "selected", "letter": str(letter.pk), "count": "1", "value": "ogla"}

    done = page.post(get_url("bulk_apply"), {**form, "requested_at": asked.context["requested_at"]}, follow=True)

    assert "Did you mean “olga”?" in done.content.decode()
