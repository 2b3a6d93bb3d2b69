"""The built-in queues mask a subject whose ID is masked in its message, but give it to hooks."""

import pytest
from django.urls import reverse

from deadletters.models import DeadLetter
from queues import Subject, Terminal, attribute, handles, send
from queues.conf import dead_letter_store
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.web.subjects.test_secret_subjects import SSN

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


def fail(error, **fields):
    @handles("test.Check")
    def check(_message):
        raise attribute(error, Subject("person", SSN), Subject("order", "7001"))

    send("test.Check", {"ssn": SSN, "order": "7001", **fields})
    drain()


def test_new_letter_masks_the_subject_but_not_for_hooks(page):
    fail(Terminal("no"))
    letter = DeadLetter.objects.get()

    assert SSN not in page.get(letter.get_absolute_url()).text
    assert dead_letter_store().read(letter.pk).subjects == (Subject("person", SSN), Subject("order", "7001"))


def test_retrying_message_masks_the_subject(page):
    fail(ValueError("no"))
    message_id = InboxMessage.objects.get().pk
    list_url = reverse("deadletters:message_list", args=["inbox"])

    for url in (list_url, reverse("deadletters:message_detail", args=["inbox", message_id])):
        assert "person" in page.get(url).text
        assert SSN not in page.get(url).text
    assert str(message_id) not in page.get(list_url, {"subject": f"person:{SSN}"}).text
    assert str(message_id) in page.get(list_url, {"subject": "order:7001"}).text


@pytest.mark.parametrize("error", [Terminal("no"), ValueError("no")], ids=["letter", "retrying"])
def test_subject_is_masked_if_the_payload_is_too_large_to_examine(page, error):
    fail(error, rows=list(range(60_000)))

    pages = [page.get(url).text for url in ("/letters/", reverse("deadletters:message_list", args=["inbox"]))]
    pages += [page.get(letter.get_absolute_url()).text for letter in DeadLetter.objects.all()]
    assert any("person" in text for text in pages)
    assert not any(SSN in text for text in pages)
