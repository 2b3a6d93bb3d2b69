"""Find the event inside an AWS Lambda on-failure record. A recovery sends only that event."""

from deadletters.contents.payloads.json_objects import get_text, load_object, split_object


def get_event(text: str) -> str:
    """Return the JSON text of the event inside a Lambda on-failure record. Return any other text unchanged."""
    # Always parse the text. A search for a key would miss a record whose keys contain JSON escapes.
    return split_record(text).get("requestPayload", text)


def split_record(text: str) -> dict[str, str]:
    """Return the JSON text of each field of an on-failure record, or {} for any other text."""
    fields = load_object(text)
    if fields.get("Type") == "Notification":  # SNS has wrapped the record in a notification.
        text = get_text(fields, "Message")
    elif fields.get("source") == "lambda" and "detail" in fields:  # EventBridge has wrapped it in an event.
        text = split_object(text).get("detail", "")
    context = load_object(text).get("requestContext")
    is_lambda = ":lambda:" in get_text(context, "functionArn")
    # `condition` says why Lambda sent the record. On-success records have the same format, with "Success".
    return split_object(text) if is_lambda and get_text(context, "condition") not in ("", "Success") else {}
