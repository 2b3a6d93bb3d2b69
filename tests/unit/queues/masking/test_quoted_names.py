"""Subjects' IDs and streams' names that repeat a masked value of their message."""

import json

import pytest

from queues.masking.documents import mask_json
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.masking.text import MASK


def get_secrets(payload, metadata=None):
    return Secrets(mask_json(json.dumps(payload)), mask_json(json.dumps(metadata or {})))


@pytest.mark.parametrize(
    "shown", [{"id": 104277}, {"ids": ["104277"]}, {"url": "/customers/104277"}, {"totals": {"104277": 5}}]
)
@pytest.mark.parametrize("name", ["104277", "eu-104277"])
def test_value_that_the_payload_shows_is_no_secret_of_a_name(shown, name):
    secrets = get_secrets({"auth": {"id": 104277}, **shown})

    assert not secrets.are_in(name)
    assert secrets.hide_in_name(name) == name


@pytest.mark.parametrize("other", [91042770, 104277.5, "104277-01", "a.104277", "104277@shop.example"])
def test_part_of_another_value_does_not_count_as_shown(other):
    assert get_secrets({"ssn": "104277", "other": other}).are_in("104277")


def test_metadata_does_not_count_as_shown():
    assert get_secrets({"ssn": "104277"}, {"stream": "104277", "headers": {"error": "No 104277"}}).are_in("104277")


def test_id_with_a_shown_and_a_hidden_value_is_secret():
    assert get_secrets({"id": 104277, "auth": {"id": 104277, "code": 559911}}).are_in("104277:559911")


@pytest.mark.parametrize(
    ("secret", "name", "shown"),
    [
        ("anna", "user-anna", f"user-{MASK}"),
        ("Anna Berg", "user_anna berg_2", f"user_{MASK}_2"),
        ("104277", "person104277", f"person{MASK}"),
        ("a@shop.example", "mail/a%40shop.example", f"mail/{MASK}"),
        ("anna", "savanna-1", "savanna-1"),
        ("1042", "order-91042", "order-91042"),
    ],
)
def test_secret_is_hidden_in_a_name_unless_it_is_part_of_a_word_or_number(secret, name, shown):
    assert get_secrets({"password": secret}).hide_in_name(name) == shown


def test_name_is_hidden_if_the_payload_was_not_read():
    assert UNKNOWN_SECRETS.hide_in_name("order-7") == MASK
