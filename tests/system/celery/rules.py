"""Compare the ledger with the letters, and each recovered message with the message that failed.

Each check yields sentences that name the broken rule. The rules are at the end of `docs/limits.md`.
"""

import json
import pickle
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from deadletters.models import DeadLetter, RecoveryStatus
from tests.system.celery.cases import OWN_ERROR, Expected
from tests.system.celery.ledger import Record

ANYTHING = sentinel("ANYTHING")

RECOVERY_CHANGES = {
    # The task starts afresh.
    "headers.retries": 0,
    "headers.expires": None,
    "properties.expiration": None,
    "headers.timelimit": None,  # Only if it repeated the task's own limits.
    # These could reveal secrets, or reach other queues.
    "*.argsrepr": ANYTHING,
    "*.kwargsrepr": ANYTHING,
    "headers.CC": None,
    "headers.BCC": None,
    # The broker's own records of a delivery.
    "headers.x-death": ANYTHING,
    "headers.x-*-death-*": ANYTHING,
    "headers.x-delivery-count": ANYTHING,
    "*.redelivered": ANYTHING,
    "*.delivery_tag": ANYTHING,
    "delivery_info.consumer_tag": ANYTHING,
    "delivery_info.sqs_message.MessageId": ANYTHING,
    "delivery_info.sqs_message.ReceiptHandle": ANYTHING,
    "delivery_info.sqs_message.*Body": ANYTHING,  # The whole message again, and its checksum.
    "delivery_info.sqs_message.Attributes.*Timestamp": ANYTHING,
    "delivery_info.sqs_message.Attributes.SequenceNumber": ANYTHING,
    # The broker would discard or refuse the message.
    "*.MessageDeduplicationId": ANYTHING,
    "properties.user_id": ANYTHING,  # Only if it is not the publisher's.
    # The token.
    "headers.deadletters-*": ANYTHING,
    "headers.headers.deadletters-*": ANYTHING,
    # Only if they become the default exchange and the queue's name, which reach no other queue.
    "delivery_info.exchange": ANYTHING,
    "delivery_info.routing_key": ANYTHING,
}
"""The only fields in which a recovered message may differ, with the values that they must have. None means absent."""


class Outcome(NamedTuple):
    """How a task ended in one round: as "succeeded", "failed", "failed after its work" or "dropped"."""

    name: str
    error: str = ""


@dataclass
class History:
    """The ledger's records and the letters of one task ID."""

    expected: Expected
    records: list[Record]
    letters: list[DeadLetter]

    def select(self, round_number: int, *events: str) -> list[Record]:
        return [record for record in self.records if record["round"] == round_number and record["event"] in events]

    def get_outcome(self, round_number: int) -> Outcome | None:
        """Return the outcome of the last run of a round, or None if the worker did not receive the task."""
        if not self.select(round_number, "received"):
            return None
        starts = self.select(round_number, "started")
        last_attempt = max((start["attempt"] for start in starts), default=None)
        reports = ("killed", "task_failure", "task_internal_error")
        events = self.select(round_number, "started", "finished", "raised", *reports)
        ending, was_reported = None, False
        for record in (record for record in events if record["attempt"] == last_attempt):
            if record["event"] in reports:
                was_reported = True
            else:
                ending, was_reported = record, False

        if self.expected.error and self.select(round_number, "caught"):
            return Outcome("failed", "CardDeclined")
        if ending and ending["event"] == "finished":
            return Outcome("failed after its work", ".") if was_reported else Outcome("succeeded")
        if self.expected.error is None or (ending and ending.get("error") in ("Ignore", "Retry")):
            return Outcome("dropped")
        own_error = ending.get("cause", "") if ending else ""
        return Outcome("failed", own_error if self.expected.error == OWN_ERROR else self.expected.error)


def drop_repeated_crashes(records: Sequence[Record]) -> list[Record]:
    """Return a task's records with at most one start and one death for each delivery that killed its process.

    Celery's prefork pool occasionally gives such a delivery to a second process, also in a worker without Deadletters.
    A task that was sent again is received again, so it still counts twice.
    """
    deliveries: list[list[Record]] = [[]]
    for record in records:
        if record["event"] == "received":
            deliveries.append([])
        deliveries[-1].append(record)
    for delivery in deliveries:
        starts, deaths = ([each for each in delivery if each["event"] == event] for event in ("started", "killed"))
        if len(starts) == len(deaths):
            for repeat in starts[1:] + deaths[1:]:
                delivery.remove(repeat)
    return [record for delivery in deliveries for record in delivery]


def check_runs(history: History, round_number: int) -> Iterator[str]:
    """The task ran as often as the case says, and each run has ended."""
    starts, expected = history.select(round_number, "started"), history.expected
    permitted = expected.runs[round_number]
    if len(starts) not in ([permitted] if isinstance(permitted, int) else permitted):
        yield f"runs: it started {len(starts)} times instead of {permitted}"
    elif starts and expected.arguments is not None and starts[-1]["arguments"] != repr((expected.arguments, {})):
        yield f"runs: its arguments were {starts[-1]['arguments']}"
    if round_number == 0 and expected.error and not history.select(0, "received"):
        yield "runs: the worker did not receive it"
    if len(history.select(round_number, "task_postrun", "task_failure", "killed")) < min(len(starts), 1):
        yield "runs: it has not ended"


def check_letter(history: History, round_number: int) -> Iterator[str]:
    """Rule 1: each final failure is one letter, headed by its error. Rule 4: the letter tells the truth."""
    outcomes = [outcome for number in range(round_number + 1) if (outcome := history.get_outcome(number))]
    failures = [outcome for outcome in outcomes if outcome.name.startswith("failed")]
    if len(history.letters) != bool(failures):
        summary = ", then ".join(outcome.name for outcome in outcomes) or "was not received"
        yield f"rule 1: it {summary}, and has {len(history.letters)} letters: {[*map(_get_headline, history.letters)]}"
        return
    if not failures:
        return

    (letter,), latest = history.letters, outcomes[-1]
    status = RecoveryStatus(letter.recovery_status)
    if latest.name == "failed after its work" and len(failures) > 1 and status == RecoveryStatus.RECOVERED:
        return  # The recovered task has done its work, so this is true as well.
    if latest.name == "dropped":
        if status == RecoveryStatus.RECOVERED:
            yield "rule 4: the letter is Recovered, but the task did not succeed"
        return
    if status != (RecoveryStatus.RECOVERED if latest.name == "succeeded" else RecoveryStatus.PENDING):
        yield f"rule 4: it {latest.name}, but the letter is {status.label}: {_get_headline(letter)}"
    elif letter.occurrence_count != len(failures):
        yield f"rule 1: it failed {len(failures)} times, but the letter counts {letter.occurrence_count}"
    elif not re.search(failures[-1].error, _get_headline(letter)):
        yield f"rule 1: the error is {failures[-1].error}, but the letter is headed by {_get_headline(letter)!r}"
    if round_number == 0 and history.expected.reason not in (None, letter.source_reason):
        yield f"rule 4: the reason is {history.expected.reason}, but the letter has {letter.source_reason}"
    yield from _check_recovery_safeguards(history, letter, latest)
    yield from _check_decoding(history, letter)


def _check_recovery_safeguards(history: History, letter: DeadLetter, latest: Outcome) -> Iterator[str]:
    warnings = letter.warnings
    if latest.name == "failed after its work" and not warnings:
        yield "rule 4: its work was done, but the letter has no warning"
    if latest.name == "failed" and history.expected.has_warning and not warnings:
        yield "rule 4: recovery cannot repair its workflow, but the letter has no warning"
    if latest.name == "failed" and history.expected.has_warning is False and warnings:
        yield f"rule 4: the letter has a needless warning: {warnings}"
    if latest.name == "failed" and letter.next_recovery_at:
        yield "rule 4: the letter is scheduled for automatic recovery"


def _check_decoding(history: History, letter: DeadLetter) -> Iterator[str]:
    is_pickled = any("python" in str(each["message"]["content_type"]) for each in history.select(0, "received"))
    if is_pickled and history.select(0, "started") and "decoded" not in json.loads(letter.envelope):
        yield "rule 1: the letter has no view of its pickled arguments"
    if not is_pickled and history.select(0, "started") and ["*", ""] in letter.origin.get("linked_tasks", []):
        yield "rule 1: the letter's linked tasks could not be read"


def check_recovered_message(history: History, round_number: int) -> Iterator[str]:
    """Rule 3: the recovered message is the message that failed."""
    received = history.select(round_number, "received")
    if not received:
        yield "rule 3: the letter was recovered, but the worker received no message"
        return
    # If the task failed more than once, the letter may hold any of the messages that failed.
    failed = [records[-1] for number in range(round_number) if (records := history.select(number, "received"))]
    comparisons = [list(_compare(record["message"], received[0]["message"], history.expected)) for record in failed]
    yield from min(comparisons, key=len)

    for start in history.select(round_number, "started")[:1]:
        if start["retries"] or start["expires"]:
            yield f"rule 3: it did not start afresh: { {name: start[name] for name in ('retries', 'expires')} }"


def _compare(
    original_message: Mapping[str, Any], recovered_message: Mapping[str, Any], expected: Expected
) -> Iterator[str]:
    original, recovered = _list_fields(original_message), _list_fields(recovered_message)
    changes = dict(RECOVERY_CHANGES)
    if not expected.runs[0] and expected.reason != "expired":  # Other tasks have a valid ETA in the past.
        changes["headers.eta"] = None
    if not expected.has_own_limits:
        del changes["headers.timelimit"]
    if original.get("properties.user_id") == "guest":
        del changes["properties.user_id"]
    old_key, new_key = (fields.get("delivery_info.routing_key") or "" for fields in (original, recovered))
    is_queue_name = new_key.endswith(f"-{expected.queue}") if expected.queue else new_key and old_key.endswith(new_key)
    if recovered.get("delivery_info.exchange") or not is_queue_name:
        del changes["delivery_info.exchange"], changes["delivery_info.routing_key"]

    for name in sorted(original.keys() | recovered.keys()):
        before, after = original.get(name), recovered.get(name)
        wanted = next((value for pattern, value in changes.items() if fnmatchcase(name, pattern)), before)
        if wanted is not ANYTHING and repr(after) != repr(wanted):
            yield f"rule 3: {name} was {before!r:.100} and is {after!r:.100}"


def _list_fields(message: Mapping[str, Any]) -> dict[str, Any]:
    """Flatten a message into values by dotted name, without the copies that kombu makes."""
    copies = ("application_headers", "delivery_info", "content_type", "content_encoding")
    message = {**message, "properties": {k: v for k, v in message["properties"].items() if k not in copies}}
    if (body := _decode_protocol_1(message)) is not None:
        # Celery takes these fields from the headers if they are there, and otherwise from the body.
        options = {name: body.pop(name) for name in ("retries", "eta", "expires", "timelimit")}
        message |= {"body": body, "headers": options | message["headers"]}

    def flatten(prefix: str, values: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
        for name, value in values.items():
            if isinstance(value, Mapping) and value:
                yield from flatten(f"{prefix}{name}.", value)
            elif name == "timelimit":
                yield f"{prefix}{name}", list(value) if value and any(value) else None
            else:
                yield f"{prefix}{name}", value

    return dict(flatten("", {name: value for name, value in message.items() if value != {}}))


def _decode_protocol_1(message: Mapping[str, Any]) -> dict[str, Any] | None:
    loaders = {"application/json": json.loads, "application/x-python-serialize": pickle.loads}
    try:
        body = loaders[message["content_type"]](message["body"])
    except KeyError, ValueError:
        return None
    return body if isinstance(body, dict) and "task" in body else None


def compare_behaviour(captured: Sequence[Record], uncaptured: Sequence[Record]) -> Iterator[str]:
    """Rule 5: in the first round, a task's ledger is the same with and without capture."""

    def summarize(records: Sequence[Record]) -> Counter[str]:
        # Times and the messages themselves differ between any two runs.
        ignored = ("id", "round", "message", "eta", "expires")
        lines = (
            repr({k: v for k, v in record.items() if k not in ignored}) for record in records if not record["round"]
        )
        return Counter(re.sub(r"[0-9a-f-]{36}|shop[0-9a-f]{8}", "…", line) for line in lines)

    with_capture, without_capture = summarize(captured), summarize(uncaptured)
    for line in with_capture - without_capture:
        yield f"rule 5: only with capture: {line:.300}"
    for line in without_capture - with_capture:
        yield f"rule 5: only without capture: {line:.300}"


def _get_headline(letter: DeadLetter) -> str:
    return (letter.error_text or "").partition("\n")[0][:200]
