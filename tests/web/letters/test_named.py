"""A filter names in words what it filters by: the title of a fault, not its id."""

import pytest
from django.urls import reverse

from deadletters.models import FailureGroup, GroupAlias, GroupFingerprint, OperatorAction
from deadletters.reports import saved_views
from tests.support.bulk import request_confirmation
from tests.support.factories import create_letter, create_run
from tests.web.groups.test_group_rows import a_group

pytestmark = pytest.mark.django_db

SECRET = "password=hunter2hunter2"


@pytest.fixture
def group():
    made = a_group()
    FailureGroup.objects.update(title=f"CardDeclined {SECRET}")
    made.refresh_from_db()
    return made


def words_of(response):
    """Return the page without its attributes: what a person reads."""
    import re

    text = re.sub(r"<head>.*?</head>|<[^>]*>", " ", response.content.decode(), flags=re.DOTALL)
    return " ".join(text.split())


@pytest.mark.parametrize(
    ("address", "said"),
    [
        ("/letters/?group={0.pk}", "Group: “CardDeclined"),
        ("/letters/?group={0.pk.hex}&status=open", "Group: “CardDeclined"),
        ("/runs/?group={0.pk}", "Group: “CardDeclined"),
        ("/audit/?group={0.pk}", "Group: “CardDeclined"),
    ],
)
def test_a_list_of_a_group_is_named_after_its_fault(page, group, address, said):
    response = page.get(address.format(group))

    assert said in words_of(response)
    assert SECRET not in response.content.decode()
    assert str(group.pk) not in words_of(response).partition("Administration")[0].partition("Command line")[0]


def test_a_fingerprint_is_named_with_its_fault_and_one_of_no_group_alone(page, group):
    value = GroupFingerprint.objects.get().fingerprint

    assert f"Fingerprint: {value}, “CardDeclined" in words_of(page.get(f"/letters/?fingerprint={value}"))
    assert "Fingerprint: 0123456789abcdef clear" in words_of(
        page.get("/letters/?fingerprint=0123456789abcdef")
    ).replace(" 0 ", " ")


def test_a_merged_group_is_named_by_the_one_that_took_its_place(page, group):
    old = create_letter().pk
    GroupAlias.objects.create(alias=old, group=group)

    assert "Group: “CardDeclined" in words_of(page.get(f"/letters/?group={old}"))


def test_an_unknown_group_keeps_its_id(page):
    unknown = create_letter().pk

    assert f"Group: {unknown}" in words_of(page.get(f"/letters/?group={unknown}"))


def test_the_wizard_and_what_is_asked_before_many_are_triaged_name_the_fault(page, group):
    filters = f"group={group.pk.hex}&status=open"

    run = page.post(reverse("deadletters:run_create"), {"scope": "matching", "filter": filters})
    assert "Group: “CardDeclined" in words_of(page.get(run.headers["Location"]))
    assert "Group: “CardDeclined" in words_of(request_confirmation(page, scope="matching", filter=filters))


def test_a_run_of_a_fingerprint_is_named_after_its_fault(page, group):
    value = GroupFingerprint.objects.get().fingerprint

    sent = {"scope": "matching", "filter": f"fingerprint={value}"}
    run = page.post(reverse("deadletters:run_create"), sent).headers["Location"]
    response = page.get(run)
    assert f"Fingerprint: {value}, “CardDeclined" in words_of(response)
    assert SECRET not in response.content.decode()
    assert "Fingerprint:" in words_of(page.get("/runs/"))


def test_a_letter_in_the_list_of_a_group_and_a_saved_view_name_it(page, operator, group):
    letter = create_letter(error=f"shop.{group.title}: gone")
    view = saved_views.create_view(user=operator, name="mine", query=f"group={group.pk}", is_shared=False)

    crumbs = page.get(reverse("deadletters:letter_detail", args=[letter.pk]), {"in": f"group={group.pk}"})
    assert "Group: “CardDeclined" in words_of(crumbs)
    assert "Group: “CardDeclined" in words_of(page.get(reverse("deadletters:saved_view_detail", args=[view.id])))


def test_the_audit_of_a_run_and_of_a_letter_names_them(page):
    letter = create_letter(message_type="shop.Pay")
    run = create_run([letter])
    OperatorAction.objects.create(actor="olga", action="note", dead_letter_id=letter.pk)

    assert "Dead letter: shop.Pay" in words_of(page.get(f"/audit/?letter={letter.pk}"))
    assert f"Recovery run: “{run.scope_label}”" in words_of(page.get(f"/audit/?run={run.pk}"))
