"""`manage.py queues send` stores valid lines and reports invalid ones."""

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
        except SystemExit as exc:
            return exc.code, stderr.getvalue()
        return 0, stderr.getvalue()

    return run


def test_invalid_line_does_not_prevent_valid_ones(send_lines):
    code, stderr = send_lines(b'{"type":"shop.PlaceOrder","payload":{"order_id":"42"}}\nnot json\n')

    assert code == 1
    assert InboxMessage.objects.get().message_type == "shop.PlaceOrder"
    assert "line 2: " in stderr
    assert "1 stored" in stderr


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"type": "a"}', '"payload"'),
        (b"\xff\xfe", "UTF-8"),
        (b"[" * 5000 + b"]" * 5000, "deep"),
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

    assert send_lines(line + line) == (0, "1 stored, 1 duplicate, 0 rejected\n")

    row = InboxMessage.objects.get()
    assert json.loads(row.event_data) == {"n": 1}
    assert json.loads(row.metadata)["headers"] == {"ce-id": "A-1", "ce-source": "/shop", "ce-trace": "t"}


def test_blank_lines_are_ignored(send_lines):
    assert send_lines(b"\n  \n") == (0, "0 stored, 0 duplicate, 0 rejected\n")


def test_reading_continues_after_oversized_line(send_lines, settings):
    settings.QUEUES = {**settings.QUEUES, "MAX_PAYLOAD_BYTES": 2000}
    code, stderr = send_lines(b'{"type":"a","payload":"' + b"x" * 9000 + b'"}\n{"type":"b","payload":1}\n')

    assert code == 1
    assert stderr.startswith("line 1: ")
    assert InboxMessage.objects.get().message_type == "b"


def test_missing_file_is_a_command_error(tmp_path):
    with pytest.raises(CommandError, match="No such file"):
        call_command("queues", "send", str(tmp_path / "missing"))


def test_order_is_preserved_across_batches(send_lines, tmp_path):
    lines = [json.dumps({"type": "n", "payload": n, "id": str(uuid.uuid4())}) for n in range(450)]

    assert send_lines("\n".join(lines).encode())[0] == 0

    stored = InboxMessage.objects.order_by("position").values_list("event_data", flat=True)
    assert [int(text) for text in stored] == list(range(450))
