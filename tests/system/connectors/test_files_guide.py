"""The `jq` recipes of docs/how-to/files.md turn each broker's output into letters."""

import json
import re
import subprocess
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import pytest

from deadletters.connectors import TOKEN_HEADER, receipts
from deadletters.models import DeadLetter, RecoveryStatus
from tests.contrib.rabbitmq.support import Topology
from tests.support import shell
from tests.support.connectors import recover_and_drain

GUIDE = (Path(__file__).parents[3] / "docs/how-to/files.md").read_text()
RECIPES = dict(re.findall(r'```sh title="(\w+)"\n(.*?)```', GUIDE, re.DOTALL))

pytestmark = pytest.mark.needs("jq", package="jq")


@pytest.fixture
def import_dump(tmp_path):
    def convert_and_import(recipe, dump, *connector):
        (tmp_path / "dump.json").write_text(dump)
        subprocess.run(["sh", "-ec", RECIPES[recipe]], cwd=tmp_path, check=True)
        result = shell.run("import", *connector, "--file", tmp_path / "failed.jsonl")
        assert result.code == 0, result.err
        return list(DeadLetter.objects.order_by("message_type"))

    return convert_and_import


def test_message_from_sqs_is_recovered(sqs_fifo, lea, import_dump):
    attributes = {"ErrorMessage": "KeyError: total", "tenant": "eu"}
    (body,) = sqs_fifo.add_failures(
        1, MessageAttributes={name: {"DataType": "String", "StringValue": text} for name, text in attributes.items()}
    )
    messages = sqs_fifo.client.receive_message(
        QueueUrl=sqs_fifo.dead_letter_url, MessageAttributeNames=["All"], MessageSystemAttributeNames=["All"]
    )["Messages"]
    # AWS sets this attribute, but the emulator does not.
    messages[0]["Attributes"]["DeadLetterQueueSourceArn"] = f"arn:aws:sqs:eu-west-1:123456789012:{sqs_fifo.queue}"

    (letter,) = import_dump("SQS", json.dumps({"Messages": messages}, indent=4), "source")
    recover_and_drain(letter, lea)

    (message,) = sqs_fifo.consume()
    assert (message["Body"].encode(), message["Attributes"]["MessageGroupId"]) == (body, "g")
    assert message["MessageAttributes"]["tenant"]["StringValue"] == "eu"
    assert "KeyError: total" in letter.error_text
    receipts.confirm_recovery(message["MessageAttributes"][TOKEN_HEADER]["StringValue"])
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED


@pytest.mark.slow
def test_message_from_rabbitmq_returns_to_its_queue(rabbitmq4_url, connect, lea, import_dump):
    with closing(Topology(rabbitmq4_url, "classic")) as broker:
        broker.declare_simple()
        connect(broker)
        # The fields are those of `basic_get` in RabbitMQ's rabbit_mgmt_wm_queue_get.erl.
        death = {"count": 1, "exchange": "", "queue": broker.work, "reason": "rejected", "time": 1_767_225_600}
        headers = {"x-death": [death | {"routing-keys": [broker.work]}], "tenant": "eu"}
        rejected = {
            "payload_bytes": 2,
            "redelivered": False,
            "exchange": "",
            "routing_key": broker.dlq,
            "message_count": 1,
            "properties": {"type": "a.Charge", "delivery_mode": 2, "timestamp": 1_767_225_000, "headers": headers},
            "payload": b64encode(b"\xff\x00").decode(),
            "payload_encoding": "base64",
        }
        bare = rejected | {"message_count": 0, "routing_key": "b", "properties": [], "payload_encoding": "string"}

        letter, bare_letter = import_dump("RabbitMQ", json.dumps([rejected, bare]), "source")
        recover_and_drain(letter, lea)

        message = broker.take(broker.work)
    assert (message.body, message.headers["tenant"], message.properties["type"]) == (b"\xff\x00", "eu", "a.Charge")
    assert "rejected" in letter.error_text
    assert bytes(bare_letter.envelope_raw).decode() == bare["payload"]


@pytest.mark.django_db
def test_records_from_kcat_become_letters(import_dump):
    # The fields are those of `fmt_msg_output_json` in kcat's json.c.
    record = {"topic": "orders-dlt", "partition": 0, "tstype": "create", "ts": 1, "broker": 1, "key": "42"}
    headers = ["kafka_dlt-original-topic", "orders", "kafka_dlt-exception-message", "No stock", "empty", None]
    body = '{"id": 12345678901234567890}'
    records = [record | {"offset": 7, "headers": headers, "payload": body}, record | {"offset": 8, "payload": None}]

    letter, tombstone = import_dump("Kafka", "\n".join(map(json.dumps, records)))

    assert (letter.message_type, letter.error_text, bytes(letter.envelope_raw)) == ("orders", "No stock", body.encode())
    assert tombstone.message_type == "orders-dlt"
