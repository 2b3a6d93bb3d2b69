"""The query that selects the texts which may mention an ID."""

import json
from urllib.parse import quote, quote_plus

import pytest
from django.db.models import TextField, Value

from deadletters.common.failures.failure import shorten_id
from deadletters.erasure.mentions import Mentions
from deadletters.models import DeadLetter
from queues.core.messages import stream_uuid
from tests.support.factories import create_letter

pytestmark = pytest.mark.django_db


def is_candidate(mentions, text, **options):
    return DeadLetter.objects.filter(mentions.as_filter(Value(text, TextField()), **options)).exists()


@pytest.mark.parametrize(
    "subject_id", ["Ann@shop.example", "42", "1042", "Zoë Straße 12", "ИВАН", "张三", 'a%b_c\\"d,{e}', "x1" * 300]
)
def test_every_form_of_the_id_is_a_candidate(subject_id):
    create_letter()
    mentions = Mentions("customer", subject_id)
    escaped = json.dumps(subject_id)[1:-1]
    forms = [subject_id, subject_id.upper(), subject_id.lower(), quote(subject_id), quote_plus(subject_id)]
    forms += [escaped, json.dumps(escaped)[1:-1], shorten_id(subject_id)]
    texts = [f"No Customer {form}!" for form in forms] + [str(stream_uuid(f"customer:{subject_id}")).upper()]

    for text in texts:
        assert mentions.are_in(text)
        assert is_candidate(mentions, text), text
        assert is_candidate(mentions, text, with_bare=True), text
    assert not is_candidate(mentions, "customer 7, order 42")


@pytest.mark.parametrize("subject_type", ["customer", "x86"])
@pytest.mark.parametrize("text", ["42", "see 42.", "{}:42", "{}_42", "q=a%2042", "{}%3A42", r'"a\n42"', "line 7:42"])
def test_bare_id_is_a_candidate(subject_type, text):
    create_letter()
    mentions = Mentions(subject_type, "42")

    assert mentions.has_bare_id(text.format(subject_type))
    assert is_candidate(mentions, text.format(subject_type), with_bare=True)


def test_pattern_is_not_tried_on_a_text_without_the_id(monkeypatch):
    create_letter()
    mentions = Mentions("customer", "ann@shop.example")
    monkeypatch.setattr(mentions, "_sql_pattern", "(")  # PostgreSQL refuses this pattern as soon as it is used.

    assert not is_candidate(mentions, "bob@shop.example")
