"""`manage.py queues send` stores every line, or none."""

import io
import json
import uuid

import pytest
from django.core.management import call_command
from django.core.management.base import CommandError

from queues.models import InboxMessage

pytestmark = pytest.mark.django_db


@pytest.fixture
def send_lines(monkeypatch):
    """Return a function that pipes bytes to the command and returns (exit code, stderr)."""

    def run(data):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
        stderr = io.StringIO()
        try:
            call_command("queues", "send", "-", stderr=stderr)
        except CommandError as exc:
            return exc.returncode, str(exc)
        return 0, stderr.getvalue()

    return run


def test_file_with_an_invalid_line_sends_nothing(send_lines):
    code, stderr = send_lines(b'{"type":"shop.PlaceOrder","payload":{"order_id":"42"}}\nnot json\n')

    assert code == 1
    assert not InboxMessage.objects.exists()
    assert "Line 2: " in stderr


def test_file_from_windows_is_sent(send_lines):
    assert send_lines('{"type":"a","payload":"é"}\r\n'.encode("utf-8-sig") * 2) == (0, "2 stored, 0 duplicate\n")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"type": "a"}', '"payload"'),
        (b"\xff\xfe", "UTF-8"),
        (b'{"a":' + b"[" * 5000 + b"]" * 5000 + b"}", "deep"),
        (b'[\n{"type": "a", "payload": 1},\n{"type": "a", "payload": 2}\n]', "jq -c '.[]'"),
        (b'{\n  "type": "a",\n  "payload": 1\n}', "jq -c . "),
    ],
)
def test_invalid_line_is_reported_with_its_reason(send_lines, line, reason):
    code, stderr = send_lines(line + b"\n")

    assert code == 1
    assert reason in stderr
    assert not InboxMessage.objects.exists()


def test_cloud_event_is_stored_once_with_its_attributes(send_lines):
    event = {
        "specversion": "1.0",
        "type": "order.placed",
        "source": "/shop",
        "id": "A-1",
        "data": {"n": 1},
        "trace": "t",
    }
    line = json.dumps(event).encode() + b"\n"

    assert send_lines(line + line) == (0, "1 stored, 1 duplicate\n")

    row = InboxMessage.objects.get()
    assert json.loads(row.event_data) == {"n": 1}
    assert json.loads(row.metadata)["headers"] == {"ce-id": "A-1", "ce-source": "/shop", "ce-trace": "t"}


def test_blank_lines_are_ignored(send_lines):
    assert send_lines(b"\n  \n") == (0, "0 stored, 0 duplicate\n")


def test_oversized_line_is_refused(send_lines, settings):
    settings.QUEUES = {**settings.QUEUES, "MAX_PAYLOAD_BYTES": 2000}
    code, stderr = send_lines(b'{"type":"a","payload":"' + b"x" * 9000 + b'"}\n{"type":"b","payload":1}\n')

    assert code == 1
    assert "Line 1: longer than 2,000 bytes" in stderr
    assert not InboxMessage.objects.exists()


def test_missing_file_is_a_command_error(tmp_path):
    with pytest.raises(CommandError, match="No such file"):
        call_command("queues", "send", str(tmp_path / "missing"))


def test_order_is_preserved_across_batches(send_lines, tmp_path):
    lines = [json.dumps({"type": "n", "payload": n, "id": str(uuid.uuid4())}) for n in range(450)]

    assert send_lines("\n".join(lines).encode())[0] == 0

    stored = InboxMessage.objects.order_by("position").values_list("event_data", flat=True)
    assert [int(text) for text in stored] == list(range(450))
