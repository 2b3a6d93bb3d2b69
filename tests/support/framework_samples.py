"""Sample failed messages in the formats of Dramatiq and AWS Lambda."""

import json

TRACEBACK = """Traceback (most recent call last):
  File "/app/shop/actors.py", line 9, in charge
    raise ValueError("no such card")
ValueError: no such card
"""
DRAMATIQ = {
    "queue_name": "default",
    "actor_name": "charge",
    "args": [7],
    "kwargs": {"coupon": "a"},
    "options": {"max_retries": 2, "retries": 2, "traceback": TRACEBACK, "requeue_timestamp": 2},
    "message_id": "0b1f6a52-5c0e-4f0b-8a55-7d1c2e9b3a41",
    "message_timestamp": 1,
}
FUNCTION = "arn:aws:lambda:eu-west-1:1:function:charge"
EVENT = '{"z": 1.10,  "order_id": 12345678901234567890, "name": "é\\u00e9"}'
"""A Lambda event whose text changes if it is parsed and serialized again, so a test can detect re-encoding."""


def build_lambda_record(event: str | None = EVENT, via: str = "sqs") -> str:
    """Return the JSON record that AWS Lambda sends to an on-failure destination, as it arrives in a queue.

    Args:
        event: The JSON text of the event that the function failed on. With None, the record describes a failed batch of
            a Kinesis stream instead.
        via: The service that delivers the record: "sqs", "sns" or "eventbridge". The last two wrap the record in their
            own envelope.
    """
    fields = {
        "version": "1.0",
        "timestamp": "2020-01-02T03:04:05.000Z",
        "requestContext": {"functionArn": FUNCTION, "condition": "RetriesExhausted", "approximateInvokeCount": 3},
        "responsePayload": {"errorType": "ValueError", "errorMessage": "no such card", "requestId": "r1"},
        **({"requestPayload": "EVENT"} if event else {"KinesisBatchInfo": {"shardId": "1", "batchSize": 5}}),
    }
    # Insert the event after serializing, so that its text stays exactly as given.
    record = json.dumps(fields).replace('"EVENT"', event or "")
    if via == "sns":
        return json.dumps({"Type": "Notification", "Message": record})
    if via == "eventbridge":
        return f'{{"source": "lambda", "detail": {record}}}'
    return record
