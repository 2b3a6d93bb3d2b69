"""Store the batches of records that the workers of a remote source send."""

import json
import re
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from django.db import OperationalError

from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.json_text import RawJSON
from deadletters.common.text import excerpt
from deadletters.common.typed_json import MAX_DEPTH
from deadletters.connectors.base import ImportedMessage, Receipt, Refusal, Retry, Success
from deadletters.connectors.celery.running import save_running
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.importing.records import ParsedRecord, RunningTask, build_batch, parse_record, parse_running
from deadletters.connectors.importing.storage import lock_imports, try_lock_source
from deadletters.connectors.remote import admission, claims
from deadletters.connectors.remote.admission import SourceBusy
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.connectors.remote.group_commit import GroupCommitter
from queues.conf import conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import exceeds_depth, fold_nested, parse_members
from queues.masking.text import mask_tokens

MAX_RECORDS = 500
MAX_JSON_PARTS = 1_000_000
"""The most strings and brackets in a request. They decide how much time and memory parsing takes."""
TIMEOUT_SECONDS = 30
LOCK_SECONDS = 3
"""The longest wait for another process that is storing failures of the same source."""
WSGI_LOCK_SECONDS = 0.5
"""The same on a plain WSGI server, whose process may be able to serve nothing else meanwhile."""

_MAX_RECORD_DEPTH = 3 * MAX_DEPTH + 5  # A level of a typed value can take three levels of JSON.
_KIND = re.compile(rb'"kind"\s*:\s*"(\w+)"')

_committers: dict[str, GroupCommitter] = {}


def can_wait(body: bytes) -> bool:
    """Return True if a request has records that need the import lock, and no urgent ones.

    The body is not parsed. A payload that resembles a record changes only how long its request may wait.
    """
    kinds = {match[1] for match in _KIND.finditer(body)}
    return bool(kinds & {b"failure", b"success"}) and not kinds & {b"acknowledgement", b"running"}


def is_paced(body: bytes) -> bool:
    """Return True if `upload_seconds` applies. A large batch gains nothing, and a run waits for a recovery's token."""
    return len(body) <= admission.MAX_SMALL_BYTES and can_wait(body) and b'"dlr_' not in body


def find_worker(body: bytes) -> str | None:
    """Return the ID of a small upload's sender, or the name in the first record of a client that sends no ID."""
    with suppress(ValueError, RecursionError, LookupError, TypeError):
        upload = json.loads(body)
        worker = upload["worker_id"] if "worker_id" in upload else upload["records"][0]["worker"]
        return worker[:200] if isinstance(worker, str) else None
    return None


def split_records(body: bytes) -> list[str]:
    """Return the JSON text of each record in a request, so that one that cannot be parsed does not affect the others.

    Raises:
        ValueError: The body is not an object with an array of records.
        OverflowError: The request has too many records or values.
    """
    outline, parts = fold_nested(body.decode(errors="surrogateescape"), depth=2, max_tokens=MAX_JSON_PARTS)
    envelope = json.loads(outline)
    if not isinstance(envelope, dict) or not isinstance(envelope.get("records"), list):
        raise ValueError('"records" must be an array')  # noqa: TRY004 - the data is invalid
    if len(envelope["records"]) > MAX_RECORDS:
        raise OverflowError(f"a request can have at most {MAX_RECORDS} records")
    return [parts[item[0]] if isinstance(item, list) else "null" for item in envelope["records"]]


def store_batch(source: str, texts: list[str], url: str, *, was_queued: bool, gather: bool) -> list[dict[str, Any]]:
    """Commit the valid records, and return a result for each record, in order.

    Args:
        source: The name of the source.
        texts: The result of `split_records`.
        url: The URL at which to probe the web server that has received the request.
        was_queued: Whether the web server limits the threads of each source itself.
        gather: Whether failures may wait briefly for those of other requests.

    Raises:
        SourceBusy: Only the acknowledgements and running records are certain to have been committed.
    """
    results: list[dict[str, Any]] = []
    records: list[ParsedRecord] = []
    acknowledgements: list[claims.Acknowledgement] = []
    running: list[RunningTask] = []
    for text in texts:
        result: dict[str, Any] = {"record_id": None, "outcome": "stored", "detail": ""}
        results.append(result)
        try:
            record = _load(text)
            result["record_id"] = record["record_id"] if isinstance(record.get("record_id"), str) else None
            if record.get("kind") == "acknowledgement":
                acknowledgements.append(claims.Acknowledgement.parse(record))
            elif record.get("kind") == "running":
                running.append(parse_running(record))
            else:
                records.append(parse_record(record))
        except (ValueError, PayloadUnreadable) as error:
            detail = excerpt(mask_tokens(str(error)), 500)
            result.update(record_id=result["record_id"] or _find_id(text), outcome="refused", detail=detail)

    if acknowledgements:
        with statement_timeout(TIMEOUT_SECONDS):
            claims.acknowledge(source, acknowledgements)
    if running:
        _commit_running(source, running, url, results)
    if records:
        _commit_in_turn(source, records, was_queued=was_queued, gather=gather)
    return results


def _commit_running(source: str, running: list[RunningTask], url: str, results: list[dict[str, Any]]) -> None:
    """Commit running records, and change the results of those for which the source has no room."""
    with statement_timeout(TIMEOUT_SECONDS):
        refused = save_running(source, running, url)
    for result in results:
        if result["record_id"] in refused:
            result.update(outcome="refused", detail="the source has too many running records")


def _commit_in_turn(source: str, records: list[ParsedRecord], *, was_queued: bool, gather: bool) -> None:
    """Commit records, together with those of other requests if they need the source's lock."""
    lock_seconds = LOCK_SECONDS if was_queued else WSGI_LOCK_SECONDS
    store = partial(_commit_records, source, lock_seconds=lock_seconds)
    committer = _committers.setdefault(source, GroupCommitter())
    if not any(isinstance(record, ImportedMessage | Success) for record in records):
        store(records)
    elif was_queued:
        committer.commit(records, store, gather=gather)
    else:
        with admission.limit_imports(source):
            committer.commit(records, store, gather=False)


def _commit_records(source: str, records: list[ParsedRecord], *, lock_seconds: float) -> None:
    """Store records and end the claims that they overtake. Raises `SourceBusy` if the source's lock stays taken."""
    connector = RemoteConnector(source)
    batch = build_batch(records)
    with statement_timeout(TIMEOUT_SECONDS):
        if (batch.messages or batch.successes) and not try_lock_source(connector):
            try:
                with statement_timeout(lock_seconds):
                    lock_imports(connector, batch.messages)
            except OperationalError as error:
                if is_timeout(error):
                    raise SourceBusy from error
                raise
        store_records(connector, batch)
        tokens = [record.token for record in records if isinstance(record, ImportedMessage | Receipt | Refusal | Retry)]
        claims.end_overtaken(source, tokens)


def _load(text: str) -> dict[str, Any]:
    if exceeds_depth(text, _MAX_RECORD_DEPTH):
        raise ValueError(f"the record nests deeper than {_MAX_RECORD_DEPTH} levels")
    record = json.loads(text)
    if not isinstance(record, dict):
        raise ValueError("a record must be an object")  # noqa: TRY004 - the data is invalid
    if record.get("payload") is not None:  # Its exact text is kept.
        limits = replace(conf().payload_limits(), max_depth=_MAX_RECORD_DEPTH)
        _value, payload_bytes = parse_members(text.encode(), limits=limits)["payload"]
        record["payload"] = RawJSON(payload_bytes.decode())
    return record


def _find_id(text: str) -> str | None:
    """Return the id of a record that has a value which cannot be parsed."""
    with suppress(ValueError, TypeError, KeyError):
        outline, _parts = fold_nested(text, depth=1)
        record_id = json.loads(outline, parse_int=float)["record_id"]
        return record_id if isinstance(record_id, str) else None
    return None
