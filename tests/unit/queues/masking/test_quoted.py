"""The masked values of a message are hidden where an error quotes them."""

import json
from urllib.parse import quote, quote_plus

import pytest

from deadletters.common.text import truncate
from queues.masking.documents import mask_json
from queues.masking.quoted import Secrets
from queues.masking.text import MASK, TOO_COMPLEX, mentions_secret

SECRET = "hunter" + "2x9k4Q7z"
TRACE = """OperationalError: an error in test 1, which is true for admin users
Traceback (most recent call last):
  File "/app/python3.12/postgres/admin.py", line 1234, in test
    connect(postgres, 1234)
"""


def hide(payload, text, parameters=""):
    return Secrets(mask_json(json.dumps(payload), parameters=parameters)).hide(text)


@pytest.mark.parametrize(
    "payload",
    [
        [[7, SECRET], {}, {}],
        {"users": [{"apiKey": SECRET}]},
        {"credentials": {"any": [SECRET]}},
        {"Message": json.dumps({"pin": SECRET})},
        {"url": f"postgres://bob:{SECRET}@db/shop"},
        {"Authorization": f"Bearer {SECRET}"},
        {"Cookie": f"theme=dark; s={SECRET}"},
    ],
)
def test_value_is_found_wherever_it_is_masked(payload):
    assert hide(payload, f"row (7, bob, {SECRET})", "user_id, password") == f"row (7, bob, {MASK})"


@pytest.mark.parametrize(
    "spell",
    [str, repr, json.dumps, quote, quote_plus, lambda text: text.replace("'", "''"), lambda text: repr(text.encode()),
     lambda text: repr(json.dumps(text)), lambda text: repr(repr(text)), lambda text: f"password={text}",
     lambda text: text.encode()[:64].decode(errors="ignore") + "...", lambda text: f"{text[:24]}...{text[-24:]}",
     lambda text: truncate(text, 40), lambda text: truncate(text, 4)],
)  # fmt: skip
def test_value_is_hidden_in_each_spelling(spell):
    secret = "zebra é'\"\\/& zebra" * 5

    assert "zeb" not in hide({"password": secret}, f"Rejected {spell(secret)} today")


@pytest.mark.parametrize("value", ["1", "true", "error", "test", "admin", "postgres", "recent", 1234, "python3.12"])
def test_common_value_is_not_given_away_by_a_mask(value):
    assert hide({"password": value}, TRACE) == TRACE


@pytest.mark.parametrize("value", ["admin", "postgres", 123, 1234])
def test_common_value_is_hidden_as_a_value(value):
    assert hide({"password": value}, f"row (1, {value}, null)\n{TRACE}") == f"row (1, {MASK}, null)\n{TRACE}"


@pytest.mark.parametrize("start", ["stripe.CardError:", "  | stripe._error.CardError:", "stripe.CardError [expired]:"])
def test_value_is_not_hidden_in_the_name_of_an_exception_class(start):
    payload = {"credentials": {"provider": "stripe", "value": SECRET}}

    assert hide(payload, f"{start} {SECRET}") == f"{start} {MASK}"


def test_hiding_a_name_does_not_expose_its_value():
    assert SECRET not in hide({"auth": {"kind": "api_key"}}, f"Rejected api_key={SECRET}")


def test_preview_of_the_arguments_is_not_a_secret():
    assert hide({"argsrepr": "(1042, 'EUR')"}, "Bad (1042, 'EUR')") == "Bad (1042, 'EUR')"


def test_error_is_hidden_if_searching_it_would_take_too_long():
    assert hide({"pin": "abc"}, "abc" * 10_000) == TOO_COMPLEX
    assert hide({"passwords": [f"a-{number}" for number in range(300)]}, "a" * 900_000) == TOO_COMPLEX


def test_quick_look_tells_secret_names_from_ordinary_ones():
    assert all(map(mentions_secret, ['{"apiKey": 1}', '{"card_number": 1}', '"user, pin"', '"amqp://a:b@c"']))
    assert not mentions_secret('{"routing_key": "shipping", "routing-keys": [], "author": 1, "note": "passed"}')
