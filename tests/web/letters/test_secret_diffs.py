"""Diffs show that a secret was replaced, without confirming a guess for a user who may not reveal it."""

import json
from secrets import token_hex

import pytest

from queues.masking.text import MASK
from tests.support.editing import edit
from tests.support.factories import create_letter
from tests.support.html import get_text, select
from tests.support.letter_page import submit
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

OLD, NEW, OTHER = (token_hex(8) for _ in range(3))


def replace_secret(user, secret):
    """Return a letter whose second version has this secret, and keeps its password."""
    letter = create_letter(payload=json.dumps({"city": "Bonn", "secret": OLD, "password": OTHER}))
    edit(letter, json.dumps({"city": "Bonn", "secret": secret, "password": f"{MASK}#2"}), user)
    letter.refresh_from_db()
    return letter


def list_added_keys(response, selector=".diff ins"):
    assert not any(secret in response.text for secret in (OLD, NEW, OTHER))
    return [get_text(line).split('"')[1] for line in select(response, selector)]


@pytest.mark.parametrize(("secret", "keys"), [(NEW, ["secret"]), (f"{MASK}#2", ["secret"]), (OLD, [])], ids=range(3))
def test_replaced_secret_is_a_change(signed_in, lead, secret, keys):
    response = signed_in(lead).get(get_url("payload_version", replace_secret(lead, secret), 2))

    assert list_added_keys(response) == keys


def test_comparison_with_the_original_includes_a_secret_that_was_replaced_earlier(signed_in, lead):
    text = json.dumps({"city": "Ulm", "secret": f"{MASK}#1", "password": f"{MASK}#2"})

    response = submit(
        signed_in(lead), "payload_edit", replace_secret(lead, NEW), payload=text, reason="x", step="preview"
    )

    assert list_added_keys(response, "details .diff ins") == ["city", "secret"]


def test_user_who_may_not_reveal_cannot_tell_a_right_guess_from_a_wrong_one(page, lead):
    right, wrong = (page.get(get_url("payload_version", replace_secret(lead, guess), 2)) for guess in (OLD, NEW))

    assert get_text(right, ".diff") == get_text(wrong, ".diff")
    assert "not compared" in get_text(wrong, ".diff")
