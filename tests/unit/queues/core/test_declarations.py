"""A `MessageType` checks a payload at the sender, and converts it for the handler."""

import subprocess
import sys
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Literal
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr, computed_field, field_serializer, field_validator
from pydantic_core import PydanticCustomError

from deadletters.common.failures.failure import attribution
from queues import InvalidMessage, MessageType, NewMessage, handles, on_dead_letter, rename_type, testing
from queues.core.exceptions import InvalidDeclaration, PayloadMismatch
from queues.core.payloads import PayloadLimits
from queues.core.registry import registry

pytestmark = pytest.mark.usefixtures("handlers")

NAME = "exports.Build"


@dataclass
class Line:
    sku: str
    price: float = 1.0


@dataclass
class Export:
    job_id: int
    until: datetime | None = None
    lines: list[Line] = field(default_factory=list)
    by_customer: dict[str, Line] = field(default_factory=dict)
    extra: Any = None
    total: Decimal = Decimal(0)
    token: SecretStr | None = field(default=None, compare=False)


@dataclass
class LongExport(Export):
    pages: int = 1


class Card(BaseModel):
    kind: Literal["card"]
    last_digits: int = Field(alias="lastDigits")


class Invoice(BaseModel):
    kind: Literal["invoice"]


class Payment(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True)

    method: Card | Invoice = Field(discriminator="kind")
    paid_at: datetime | None = None
    note: str = ""

    @computed_field
    def is_paid(self) -> bool:
        return self.paid_at is not None

    @field_validator("note")
    @classmethod
    def check_note(cls, note):
        if note.startswith("custom"):
            raise PydanticCustomError(note, note)
        if note:
            raise ValueError(f"{note} is rude")
        return note


class Report(BaseModel):
    model_config = ConfigDict(extra="allow")

    columns: OrderedDict[str, int] = OrderedDict()
    author: str = ""
    _draft: bool = False

    @field_serializer("author")
    def dump_author(self, author):
        if author:
            raise ValueError(f"{author} is unknown")
        return author


def declare(payload_class):
    declaration = MessageType(NAME, payload_class)
    handles(declaration)(lambda message: message.payload)
    return declaration


@pytest.mark.parametrize(
    ("payload", "named"),
    [
        (Export(job_id="42"), "payload.job_id"),
        (Export(job_id=None), "job_id (int_type)"),
        (Export(1, token=SecretStr("hunter2")), "payload.token"),
        (Export(1, lines=[Line("a"), Line("b", float("inf"))]), "lines.*.price"),
        (Export(1, extra=float("inf")), "payload.extra"),
        (Export(1, extra={"at": datetime.now(UTC)}), "payload.extra[*]"),
        (Export(1, extra=object()), "payload.extra"),
        (LongExport(1), "Expected Export, got LongExport"),
        ({"job_id": 1}, "Expected Export, got dict"),
        (Line("a"), "Expected Export, got Line"),
        (Invoice(kind="invoice"), "Expected Export, got Invoice"),
        (None, "Expected Export, got NoneType"),
    ],
)
def test_sender_refuses_a_payload_that_would_not_arrive_equal(payload, named):
    with pytest.raises(InvalidMessage) as raised:
        testing.run(declare(Export), payload)

    assert named in str(raised.value)
    assert "hunter2" not in attribution(raised.value).text


@pytest.mark.parametrize(
    ("fields", "named"),
    [({"author": "hunter2"}, "payload.author"), ({"hunter2": datetime.now(UTC)}, "payload.model_extra[*]")],
)
def test_senders_error_quotes_neither_a_serializer_nor_an_unknown_field(fields, named):
    with pytest.raises(InvalidMessage) as raised:
        testing.run(declare(Report), Report(**fields))

    assert named in str(raised.value)
    assert "hunter2" not in str(raised.value)
    assert raised.value.__context__ is None


def test_sender_refuses_an_ordered_dictionary_because_jsonb_sorts_its_keys():
    with pytest.raises(InvalidMessage, match=r"payload\.columns"):
        testing.run(declare(Report), Report(columns=OrderedDict(total=1, id=2)))


def test_sender_refuses_a_private_attribute_that_would_be_lost():
    declaration, report = declare(Report), Report(pages=2)
    assert testing.run(declaration, report) == report

    report._draft = True

    with pytest.raises(InvalidMessage, match=r"payload\._draft"):
        testing.run(declaration, report)


@pytest.mark.parametrize("fold", [0, 1])
def test_time_in_the_repeated_hour_arrives_as_the_same_instant(fold):
    until = datetime(2027, 11, 7, 1, 30, fold=fold, tzinfo=ZoneInfo("America/New_York"))

    assert testing.run(declare(Export), Export(1, until)).until.timestamp() == until.timestamp()


def test_strict_model_with_an_alias_and_a_computed_field_round_trips():
    payment = Payment(method=Card(kind="card", lastDigits=42), paid_at=datetime.now(UTC))

    assert testing.run(declare(Payment), payment) == payment


def test_plain_json_with_a_missing_optional_field_is_accepted():
    declare(Export)

    assert testing.run(NAME, {"job_id": 1}) == Export(1)


def test_number_that_a_float_would_round_keeps_its_digits():
    adapter = declare(Export).adapter
    total = Decimal("0.12345678901234567890123")

    assert adapter.load({"job_id": 1, "total": total, "until": "2027-01-05T06:00:00Z"}).total == total


@pytest.mark.parametrize(
    ("payload_class", "payload", "problems"),
    [
        (Export, {"until": "ann"}, "job_id (missing), until (datetime_from_date_parsing)"),
        (Export, {"job_id": 1, "lines": [{"sku": 1}, {"sku": 2}]}, "lines.*.sku (string_type)"),
        (Export, {"job_id": 1, "by_customer": {"ann": {}, "job_id": {}}}, "by_customer.*.sku (missing)"),
        (Export, ["ann"], "payload (dataclass_type)"),
        (Payment, {"method": {"kind": "card", "lastDigits": "ann"}}, "method.lastDigits (int_parsing)"),
        (Payment, {"method": {"kind": "ann"}}, "method (union_tag_invalid)"),
        (Payment, {"method": {"kind": "invoice"}, "ann": 1}, "* (extra_forbidden)"),
        (Payment, {"method": {"kind": "invoice"}, "note": "ann"}, "note (value_error)"),
        (Payment, {"method": {"kind": "invoice"}, "note": "custom ann"}, "note (value_error)"),
    ],
)
def test_mismatch_names_only_declared_fields_and_kinds_of_error(payload_class, payload, problems):
    declare(payload_class)

    with pytest.raises(PayloadMismatch) as raised:
        testing.run(NAME, payload)

    assert raised.value.problems == problems
    assert raised.value.__context__ is None


def test_raw_payload_is_checked_too():
    with pytest.raises(InvalidMessage, match="job_id"):
        NewMessage(type=declare(Export), raw=b"{}").encode(PayloadLimits())


def test_hook_and_handler_by_name_get_plain_json():
    build = MessageType(NAME, Line)
    handles(NAME)(lambda message: message.payload)
    on_dead_letter(build)(lambda letter: letter.payload)

    assert testing.run(build, Line("a")) == testing.run_hook(build, Line("a")) == {"sku": "a", "price": 1.0}


def test_former_name_has_the_same_declaration():
    declaration = declare(Export)
    rename_type("exports.Old", NAME)

    assert registry.get_adapter("exports.Old") is declaration.adapter
    assert testing.run("exports.Old", {"job_id": 1}) == Export(1)


@dataclass
class Undefined:
    line: Later  # noqa: F821


@dataclass
class Opaque:
    process: subprocess.Popen


@pytest.mark.parametrize("payload_class", [Undefined, Opaque, PayloadMismatch, Line("a")])
def test_class_that_cannot_be_adapted_is_refused(payload_class):
    with pytest.raises(InvalidDeclaration, match="dataclass or a Pydantic model"):
        MessageType(NAME, payload_class)


def test_declarations_must_agree():
    MessageType(NAME, Export)
    MessageType(NAME, Export)

    with pytest.raises(InvalidDeclaration, match="Keep one"):
        MessageType(NAME, Line)


def test_pydantic_is_imported_only_by_a_declaration_which_names_the_extra():
    code = (
        "import sys, queues; assert not {'pydantic', 'queues.core.declarations'} & set(sys.modules);"
        "sys.modules['pydantic'] = None; queues.MessageType('a', dict)"
    )

    error = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr.splitlines()[-1]

    assert "InvalidDeclaration" in error
    assert "extra `pydantic`" in error


def test_frozendict_arrives_as_a_dict():
    payload = Export(1, by_customer=frozendict(ada=Line("a")), extra=frozendict(tags=frozendict(gift=True)))

    result = testing.run(declare(Export), payload)

    assert result == Export(1, by_customer={"ada": Line("a")}, extra={"tags": {"gift": True}})
