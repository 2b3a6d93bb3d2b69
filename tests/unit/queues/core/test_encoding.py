"""Encoding payloads that contain values other than JSON."""

import json
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from django.utils.dateparse import parse_duration
from django.utils.translation import gettext_lazy

from queues import InvalidMessage
from queues.core.payloads import PayloadLimits, encode_payload


class Size(Enum):
    LARGE = "L"


@dataclass
class Line:
    price: object


def round_trip(payload):
    return json.loads(encode_payload(payload, limits=PayloadLimits()).json)


@pytest.mark.parametrize(
    ("value", "parse"),
    [
        (UUID(int=7), UUID),
        (Decimal("12345678901234567890.123456789012345678900"), Decimal),
        (datetime(2030, 1, 2, 3, 4, 5, 6, timezone(timedelta(hours=5, minutes=30))), datetime.fromisoformat),
        (date(2030, 1, 2), date.fromisoformat),
        (time(3, 4, 5, 6, UTC), time.fromisoformat),
        (timedelta(days=-400, microseconds=3), parse_duration),
        (Size.LARGE, Size),
    ],
)
def test_json_form_is_lossless(value, parse):
    assert repr(parse(round_trip(value))) == repr(value)


def test_dataclass_fields_are_encoded_recursively():
    assert round_trip(Line([Line(Decimal("1.10")), gettext_lazy("n/a")])) == {"price": [{"price": "1.10"}, "n/a"]}


@pytest.mark.parametrize(
    "value",
    [object(), {1}, b"x", float("nan"), {1: "a"}, Line, 10**5000, "\ud83d\udca5", time(tzinfo=ZoneInfo("Europe/Rome"))],
    ids=lambda value: type(value).__name__,
)
def test_error_names_the_field(value):
    with pytest.raises(InvalidMessage) as excinfo:
        round_trip({"id": 1, "lines": [Line(1), Line(value)]})

    assert excinfo.value.reason.startswith('payload["lines"][1]["price"] ')


def test_encoder_that_never_produces_json_is_rejected():
    class IdentityEncoder(json.JSONEncoder):
        def default(self, o):
            return o

    with pytest.raises(InvalidMessage):
        encode_payload(object(), limits=PayloadLimits(), encoder=IdentityEncoder)


def test_frozendict_becomes_an_object():
    assert round_trip(frozendict(lines=[frozendict(id=UUID(int=7))])) == {"lines": [{"id": str(UUID(int=7))}]}


def test_keys_of_a_frozendict_must_be_strings():
    with pytest.raises(InvalidMessage, match="keys must be strings"):
        round_trip(frozendict({1: "a"}))
