"""A subject whose ID is masked in its letter's payload is masked too, but hooks, holds and erasure still have it."""

import json

import pytest
from django.urls import reverse

from deadletters.erasure.services import erase_subject
from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.letters.services import purge_letters
from deadletters.models import DeadLetter, LegalHold
from deadletters.notes.services import add_subject_note, add_subject_note_and_hold
from deadletters.subjects.queries import get_subject_key, select_subject_letters
from queues import Subject, attribute, handles, send
from queues.db import fetch_all
from queues.masking.text import MASK
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.catalogue import find_in_database
from tests.support.draining import drain
from tests.support.factories import create_letter, create_user
from tests.support.html import get_text
from tests.support.protocol import RemoteWorker
from tests.support.shell import run

pytestmark = pytest.mark.django_db

SSN = "-".join(["219", "09", "9999"])
SUBJECTS = [{"type": "person", "id": SSN}, {"type": "order", "id": "7001"}]


@pytest.fixture
def staff_lead():
    return create_user("lea", "Leads", is_staff=True)


def report():
    return RemoteWorker().fail(body=json.dumps({"ssn": SSN, "order": "7001"}), subjects=SUBJECTS)


def update_lists():
    rollup.roll_up()
    fetch_all("SELECT deadletters_roll_up_subjects(1000)", [])


def is_listed(subject_type, subject_id):
    return select_subject_letters(get_subject_key(subject_type, subject_id)).exists()


@pytest.mark.parametrize("failures", [1, 2])
def test_subject_is_masked_wherever_it_is_shown(signed_in, staff_lead, failures):
    for _ in range(failures):
        letter = report()
    update_lists()
    client, api = signed_in(staff_lead), APIClient("Viewers")
    admin_url = reverse("admin:deadletters_deadletter_change", args=[letter.pk])

    for url in (letter.get_absolute_url(), "/", "/letters/", "/subjects/", "/subject/?type=order&id=7001", admin_url):
        assert SSN not in client.get(url, follow=True).text, url
    for path in ("letters/", f"letters/{letter.pk}/", "subjects/"):
        assert SSN not in api.get(path).text, path
    assert SSN not in run("show", letter.pk).out
    assert get_text(client.get(letter.get_absolute_url()), ".subject-line").split() in (
        ["person", MASK, "order", "7001"],
        ["order", "7001", "person", MASK],
    )


def test_guess_at_the_id_finds_nothing(page):
    letter = report()
    update_lists()
    search_index.update_index(AMPLE_SECONDS)

    for url in (
        f"/search?q={SSN}",
        f"/search?q=person {SSN}",
        f"/letters/?subject=person:{SSN}",
        f"/subject/?type=person&id={SSN}",
    ):
        assert str(letter.pk) not in page.get(url, follow=True).text, url
    assert SSN not in page.get(f"/subjects/?q={SSN[:6]}").text
    assert is_listed("order", "7001")


def test_guess_at_the_id_finds_no_retrying_message(handlers, page):
    @handles("test.Check")
    def check(_message):
        raise attribute(ValueError("no"), Subject("person", SSN), Subject("order", "7001"))

    send("test.Check", {"ssn": SSN, "order": "7001"})
    drain()

    assert "test.Check" not in page.get(f"/subject/?type=person&id={SSN}").text
    assert not page.get(f"/search?q={SSN}").context["subjects"].rows
    assert "test.Check" in page.get("/subject/?type=order&id=7001").text


def test_legal_hold_and_erasure_still_find_the_letter(staff_lead):
    letter = report()
    update_lists()
    LegalHold.objects.create(subject_type="person", subject_id=SSN, reason="Lawsuit", placed_by="lea")
    assert purge_letters(user=staff_lead, dead_letter_ids=[letter.pk], reason="x").skipped
    LegalHold.objects.all().delete()

    erase_subject(user=staff_lead, subject_type="person", subject_id=SSN, reason="Request", seconds=AMPLE_SECONDS)

    assert not DeadLetter.objects.exists()
    assert not find_in_database(SSN)


def test_existing_subject_follows_the_masking_rules(settings):
    create_letter(payload='{"email": "ann@shop.example"}', subjects=[("customer", "ann@shop.example")])

    for keys in ([], ["email"], ["phone"]):
        settings.QUEUES = settings.QUEUES | {"MASK_KEYS": keys}
        search_index.update_index(AMPLE_SECONDS)

        assert is_listed("customer", "ann@shop.example") == ("email" not in keys)


def test_note_follows_a_subject_that_becomes_masked(page, staff_lead, settings):
    letter = create_letter(payload=json.dumps({"email": "ann-7"}), subjects=[("customer", "ann-7")])
    add_subject_note(subject_type="customer", subject_id="ann-7", text="Refunded by hand", user=staff_lead)

    settings.QUEUES = settings.QUEUES | {"MASK_KEYS": ["email"]}
    search_index.update_index()

    assert not is_listed("customer", "ann-7")
    assert "Refunded by hand" in page.get(letter.get_absolute_url()).text


def test_note_on_a_subject_also_holds_the_letters_that_mask_it(staff_lead):
    report()
    create_letter(subjects=[("person", SSN)])

    _note, hold = add_subject_note_and_hold(subject_type="person", subject_id=SSN, text="Refunded", user=staff_lead)

    assert hold.held == 2
