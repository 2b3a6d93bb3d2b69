"""Importing bodies that are not JSON."""

import gzip
import json
import pickle
import zlib
from base64 import b64encode

import pytest
from django.db import connection
from msgpack import packb

from deadletters.connectors.importing.jsonlines import parse_line
from deadletters.connectors.importing.storage import store_messages
from deadletters.models import DeadLetter
from tests.support.connectors import configure_memory_connector, recover_and_drain
from tests.support.protocol import RemoteWorker

RULES = [{"subject": "order", "id": "kwargs.order_id"}]
TASK = [[], {"order_id": 42, "note": "private-text", "pin": "pin-value"}, {}]
PICKLED = pickle.dumps(TASK, 0)


@pytest.fixture
def memory(db, settings):
    decoders = [{"decoder": f"{__name__}.run_failing_query", "content_type": "application/x-broken"}]
    return configure_memory_connector(settings, SUBJECT_RULES=RULES, DECODERS=decoders)


def run_failing_query(body):
    connection.cursor().execute("SELECT 1 / 0")


def get_view(letter):
    letter.refresh_from_db()
    return json.loads(json.loads(letter.envelope).get("decoded", "null"))


@pytest.mark.parametrize(
    "fields",
    [
        {"body": gzip.compress(json.dumps(TASK).encode())},
        {"body": zlib.compress(packb(TASK)), "headers": {"compression": "gzip", "content-type": "application/msgpack"}},
        {"body": PICKLED, "decoded": TASK},
        {"body": PICKLED, "decoded": frozendict(args=[], kwargs=frozendict(TASK[1]))},
    ],
)
def test_view_is_masked_and_gives_subjects_and_recovery_sends_the_bytes(memory, lead, client, fields):
    letter = recover_and_drain(memory.add(**fields), lead)

    client.force_login(lead)
    page = client.get(letter.get_absolute_url()).text
    assert ("private-text" in page, "pin-value" in page) == (True, False)
    assert letter.subjects.get().id == "42"
    assert memory.redelivered[0].body == fields["body"]
    assert not memory.redelivered[0].properties


@pytest.mark.parametrize("content_type", ["application/x-python-serialize", "application/x-broken"])
def test_undecoded_body_is_stored_only_as_bytes(memory, lead, client, content_type):
    letter = memory.add(body=PICKLED, properties={"content_type": content_type})

    assert bytes(letter.envelope_raw) == PICKLED
    assert "private-text" not in str({**vars(letter), "envelope_raw": None})
    client.force_login(lead)
    assert "private-text" not in client.get(letter.get_absolute_url()).text


def test_record_and_line_can_have_a_view(memory):
    fields = {"type": "charge", "body_base64": b64encode(PICKLED).decode(), "decoded": TASK}

    RemoteWorker().fail(**fields, body=None)
    store_messages(memory, [parse_line(json.dumps(fields).encode())])

    assert [get_view(letter) for letter in DeadLetter.objects.all()] == [TASK, TASK]


@pytest.mark.parametrize(
    "decoded", ["text", ["\x00\ud800", float("nan")], ["x" * 10**6], json.loads("[" * 300 + "]" * 300)], ids=range(4)
)
def test_unusable_view_does_not_lose_the_letter(db, decoded):
    letter = RemoteWorker().fail(body="pickled", decoded=decoded)

    assert (bytes(letter.envelope_raw), len(letter.envelope) < 1_000) == (b"pickled", True)


def test_view_follows_later_failures_of_the_same_body_only(memory, lead):
    letter = memory.add(body=PICKLED, identity="a")
    views = []
    for number, (body, decoded) in enumerate([(PICKLED, [1]), (PICKLED, [2]), (PICKLED, None), (b"retried", [3])]):
        recover_and_drain(letter, lead)
        memory.fail_again(memory.redelivered[-1], body=body, decoded=decoded, identity="a", failure_id=str(number))
        views.append(get_view(letter))

    assert views == [[1], [2], [2], [2]]
    assert letter.occurrence_count == 5
