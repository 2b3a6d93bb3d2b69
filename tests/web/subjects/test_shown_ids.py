"""A subject's ID is not masked if the masked payload shows it anyway."""

import pytest

from deadletters.letters.search_index import clear_index, update_index
from deadletters.models import DeadLetter, DeadLetterSubject
from queues import Subject, Terminal, attribute, handles, send
from queues.masking.quoted import Secrets
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


def fail(error):
    @handles("test.Check")
    def check(_message):
        raise attribute(error, Subject("customer", "104277"))

    send("test.Check", {"customer_id": 104277, "auth": {"customer_id": 104277}})
    drain()


def test_letter_is_found_by_an_id_that_a_masked_field_repeats(page):
    fail(Terminal("no"))

    assert str(DeadLetter.objects.get().pk) in page.get(get_url("letter_list"), {"subject": "customer:104277"}).text


def test_retrying_message_is_found_by_an_id_that_a_masked_field_repeats(page):
    fail(ValueError("no"))

    text = page.get(get_url("message_list", "inbox"), {"subject": "customer:104277"}).text

    assert str(InboxMessage.objects.get().pk) in text


def test_id_that_earlier_rules_have_masked_is_restored():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Secrets, "are_in", lambda *_: True)
        fail(Terminal("no"))
    assert DeadLetterSubject.objects.get().secret_id == "104277"

    clear_index()
    update_index()

    assert DeadLetterSubject.objects.values_list("id", "secret_id").get() == ("104277", None)
