"""The pages of subjects and letters say that a legal hold exists."""

import pytest
from django.contrib.auth.models import Permission
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import LegalHold
from deadletters.subjects.secret_ids import update_secret_ids
from tests.support.admin_rows import admin_url
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import get_links, select
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

NOTICE = "[data-legal-hold]"


def place_hold(**fields):
    return LegalHold.objects.create(reason="Smith v. Shop", placed_by="lea", **fields)


def subject_url(subject_type, subject_id):
    return f"/subject/?type={subject_type}&id={subject_id}"


@pytest.mark.parametrize("target", ["letter", "group", "subject"])
def test_hold_is_shown_only_where_it_applies_and_until_it_is_lifted(page, target):
    letter = create_letter(subjects=[("order", "1"), ("customer", "7")])
    other = create_letter(subjects=[("order", "7")], error="KeyError: total")
    rollup.roll_up()
    targets = {
        "letter": {"dead_letter_id": letter.pk},
        "group": {"group_id": get_letter_group(letter).pk},
        "subject": {"subject_type": "customer", "subject_id": "7"},
    }
    place_hold(**targets[target])
    held_urls = [letter.get_absolute_url(), subject_url("customer", "7"), subject_url("order", "1")]
    urls = [*held_urls, other.get_absolute_url(), subject_url("order", "7")]

    assert [url for url in urls if select(page.get(url), NOTICE)] == held_urls

    LegalHold.objects.update(lifted_at=timezone.now(), lifted_by="lea")

    assert [url for url in urls if select(page.get(url), NOTICE)] == []


@pytest.mark.parametrize("is_staff", [True, False])
def test_only_a_user_who_can_read_holds_sees_the_comment(signed_in, is_staff):
    hold = place_hold(subject_type="customer", subject_id="7")

    response = signed_in(create_user("vic", "Viewers", is_staff=is_staff)).get(subject_url("customer", "7"))

    assert select(response, NOTICE)
    assert (hold.reason in response.text) is is_staff
    assert get_links(response, f"{NOTICE} a") == [admin_url(LegalHold, "change", hold.pk)] * is_staff


def test_delete_is_refused_before_its_form(signed_in):
    letter, client = create_letter(), signed_in(create_user("lea", "Leads"))
    url = get_url("letter_purge", letter)
    assert url in get_links(client.get(letter.get_absolute_url()))
    assert select(client.get(url), "main [name=reason]")

    place_hold(dead_letter_id=letter.pk)

    assert url not in get_links(client.get(letter.get_absolute_url()))
    assert select(client.get(url), NOTICE)
    assert not select(client.get(url), "main [name=reason]")


@pytest.mark.parametrize("subject_type", ["api_key", "person"])
def test_placing_a_hold_confirms_no_guess_at_a_masked_id(signed_in, page, subject_type):
    letter = create_letter(payload='{"password": "Quokka-4711"}', subjects=[(subject_type, "Quokka-4711")])
    update_secret_ids([letter.pk])
    place_hold(subject_type=subject_type, subject_id="Quokka-4711")
    clerk = create_user("cleo", "Viewers")
    clerk.user_permissions.add(Permission.objects.get(codename="add_legalhold"))

    assert select(page.get(letter.get_absolute_url()), NOTICE)
    assert not select(signed_in(clerk).get(letter.get_absolute_url()), NOTICE)
    assert "data-legal-hold" not in page.get(subject_url("api_key", "Quokka-4711")).text


@pytest.mark.parametrize(("role", "is_linked"), [("Viewers", False), ("Leads", True)])
def test_link_to_the_hold_on_a_masked_id_needs_the_reveal_permission(signed_in, role, is_linked):
    letter = create_letter(payload='{"password": "Quokka-4711"}', subjects=[("person", "Quokka-4711"), ("order", "1")])
    update_secret_ids([letter.pk])
    hold = place_hold(subject_type="person", subject_id="Quokka-4711")
    client = signed_in(create_user("vic", role, is_staff=True))

    for url in (letter.get_absolute_url(), subject_url("order", "1")):
        response = client.get(url)

        assert select(response, NOTICE)
        assert (hold.reason in response.text) is is_linked
        assert get_links(response, f"{NOTICE} a") == [admin_url(LegalHold, "change", hold.pk)] * is_linked
