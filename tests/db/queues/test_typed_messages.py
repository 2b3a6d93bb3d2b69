"""Typed payloads pass through PostgreSQL, and one that does not fit becomes a letter that a deploy retries."""

import enum
import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from asgiref.sync import async_to_sync
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field

from deadletters.groups.refingerprint import update_groups
from deadletters.models import DeadLetter, FailureGroup
from queues import (
    InvalidMessage,
    MessageType,
    NewMessage,
    append_event,
    asend,
    handles,
    publish,
    send,
    send_many,
    testing,
)
from queues.models import InboxMessage
from queues.tasks import send as send_task
from tests.support.host_project import ROOT, read_guide_block
from tests.support.timeline import Timeline

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

NAME = "exports.Build"


class Format(enum.Enum):
    CSV = "csv"
    SHEET = 2


@dataclass
class Export:
    job_id: int

    def __post_init__(self):
        if self.job_id < 0:
            raise LookupError("no such job")


class Everything(BaseModel):
    job_id: int = Field(alias="jobId")
    key: UUID
    until: datetime
    day: date
    span: timedelta
    total: Decimal
    share: float
    format: Format
    cells: list[list[str | None]]
    by_number: dict[int, bool]


PAYLOADS = st.builds(
    Everything,
    jobId=st.integers() | st.integers(10**30, 10**1200),
    key=st.uuids(),
    until=st.datetimes(datetime(1990, 1, 1), timezones=st.sampled_from([None, UTC, ZoneInfo("Europe/Oslo")])),  # noqa: DTZ001
    day=st.dates(),
    span=st.timedeltas(timedelta(days=-999), timedelta(days=999)),
    total=st.decimals(allow_nan=False, allow_infinity=False),
    share=st.floats(allow_nan=False, allow_infinity=False),
    format=st.sampled_from(Format),
    cells=st.lists(st.lists(st.none() | st.text(max_size=5), max_size=3), max_size=3),
    by_number=st.dictionaries(st.integers(), st.booleans(), max_size=3),
)


def declare(payload_class=Export, name=NAME, **options):
    """Return a declaration, and the list of the payloads that its handler receives."""
    received = []
    declaration = MessageType(name, payload_class)
    handles(declaration, **options)(lambda message: received.append(message.payload))
    return declaration, received


@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(payloads=st.lists(PAYLOADS, min_size=1, max_size=5))
def test_payloads_round_trip(payloads):
    build, received = declare(Everything)

    send_many([NewMessage(type=build, payload=payload, stream="exports") for payload in payloads])
    testing.drain()

    def as_instant(payload):
        until = payload.until.astimezone(UTC) if payload.until.tzinfo else payload.until
        return payload.model_copy(update={"until": until})

    assert list(map(as_instant, received)) == list(map(as_instant, payloads))


def test_every_way_of_sending_stores_plain_json_and_reaches_the_handler():
    build, received = declare()

    send(build, Export(1))
    async_to_sync(asend)(build, Export(2))
    send(NAME, {"job_id": 3})
    send_task.apply(args=[NAME, {"job_id": 4}])

    assert sorted(json.loads(row.event_data)["job_id"] for row in InboxMessage.objects.all()) == [1, 2, 3, 4]
    testing.drain()
    assert sorted(export.job_id for export in received) == [1, 2, 3, 4]


def test_async_handler_gets_the_object():
    received = []

    @handles(MessageType(NAME, Export))
    async def build(message):
        received.append(message.payload)

    send(NAME, {"job_id": 1})
    testing.drain()

    assert received == [Export(1)]


def test_published_body_is_plain_json_and_an_event_takes_no_declaration(settings):
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"reports": "kombu"}}
    build = MessageType(NAME, Export)

    publish(build, Export(1), destination="reports")

    assert [(each.type, each.payload) for each in testing.drain().published] == [(NAME, {"job_id": 1})]
    with pytest.raises(InvalidMessage, match="plain JSON"):
        append_event("export-1", build, Export(1))


def test_mismatch_is_a_letter_after_one_attempt_and_equal_ones_form_a_group():
    _, received = declare()
    declare(name="exports.Other")
    for name, payload in [(NAME, {"job_id": "ann"}), (NAME, {"job_id": "bob"}), (NAME, {}), ("exports.Other", {})]:
        send(name, payload)

    testing.drain()
    update_groups()

    assert received == []
    assert set(DeadLetter.objects.values_list("cause", "attempts_when_dlq")) == {("attempts_exhausted", 1)}
    assert not DeadLetter.objects.filter(error_text__regex="ann|bob").exists()
    assert sorted(FailureGroup.objects.values_list("letters", flat=True)) == [1, 1, 2]


def test_other_exception_of_a_validator_is_an_ordinary_failure():
    declare(max_attempts=3)
    send(NAME, {"job_id": -1})

    report = testing.drain(skip_delays=True)

    assert [type(failed.exception) for failed in report.failures] == [LookupError] * 3


def test_deploy_retries_a_mismatch(settings, handlers):
    @dataclass
    class Fixed:
        job_id: int = 0

    timeline = Timeline()
    with handlers.temporary():
        settings.QUEUES = {"GENERATION": "1.0"}
        declare()
        send(NAME, {})
        timeline.run(20, step=10)
    assert DeadLetter.objects.get().occurrence_count == 1

    settings.QUEUES = {"GENERATION": "1.1"}
    _, received = declare(Fixed)
    timeline.run(30, step=2)

    assert received == [Fixed()]


STUBS = "from typing import Any\n\nOrder: Any\ngateway: Any\n"
MISTAKES = """\
from dataclasses import dataclass
from queues import Message, handles, send
from guide import CHARGE_CARD, ChargeCard
@dataclass
class Refund: order_id: int
send(CHARGE_CARD, ChargeCard(order=1))  # mistake
send(CHARGE_CARD, Refund(order_id=1))  # mistake
send(CHARGE_CARD, {"order_id": 1})  # mistake
@handles(CHARGE_CARD)  # mistake
def refund(message: Message[Refund]) -> None: ...
@handles(CHARGE_CARD)
def misspelt(message: Message[ChargeCard]) -> None:
    print(message.payload.order)  # mistake
@handles(CHARGE_CARD, max_attempts=3)
async def bare(message: Message) -> None:
    send("payments.ChargeCard", message.payload["anything"])
@handles("payments.Refund")
def plain(message: Message) -> None:
    send("payments.Refund", {})
"""


@pytest.mark.slow
@pytest.mark.essential
def test_mypy_accepts_the_guides_example_and_reports_each_mistake(tmp_path):
    guide = read_guide_block("Handler", "handlers.md") + read_guide_block("Sender", "handlers.md")
    (tmp_path / "guide.py").write_text(f"{STUBS}order: Any\n{guide}")
    (tmp_path / "mistakes.py").write_text(MISTAKES)
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "guide.py", "mistakes.py"]

    result = subprocess.run(command, cwd=tmp_path, env={"MYPYPATH": str(ROOT)}, capture_output=True, text=True)

    reported = {line.partition(": error")[0] for line in result.stdout.splitlines() if ": error:" in line}
    lines = enumerate(MISTAKES.splitlines(), 1)
    assert reported == {f"mistakes.py:{number}" for number, line in lines if "# mistake" in line}, result.stdout
