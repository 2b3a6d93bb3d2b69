"""Parse and store the uploads that the workers of a remote source send over HTTP.

An upload is a JSON object with a list of `records`, whose kinds are described in `docs/reference/protocol.md`.
`split_records` separates the records, and `store_batch` validates and commits them. An invalid record is refused
without affecting the others.

Storing failures and successes needs the source's *import lock*, a database lock that serialises its imports. Such
uploads can therefore be slow. `can_wait`, `is_paced` and `find_worker` classify an upload cheaply, so that the web
server can delay or refuse it under load.
"""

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
from deadletters.connectors.remote import claims
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.contrib.api.uploads import admission
from deadletters.contrib.api.uploads.admission import SourceBusy
from deadletters.contrib.api.uploads.group_commit import GroupCommitter
from queues.conf import conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import exceeds_depth, fold_nested, parse_members
from queues.masking.text import mask_tokens

MAX_RECORDS = 500
MAX_JSON_PARTS = 1_000_000
"""The maximum number of JSON strings and brackets in a request. It bounds the time and memory that parsing takes."""
TIMEOUT_SECONDS = 30
LOCK_SECONDS = 3
"""The longest wait for another process that is storing failures of the same source."""
WSGI_LOCK_SECONDS = 0.5
"""Replaces `LOCK_SECONDS` on a plain WSGI server, whose process may be unable to serve other requests meanwhile."""

# `typed_json` can use three levels of JSON for each level of a value. The record itself adds a few more.
_MAX_RECORD_DEPTH = 3 * MAX_DEPTH + 5
_KIND = re.compile(rb'"kind"\s*:\s*"(\w+)"')  # Matches `"kind": "failure"`.

_committers: dict[str, GroupCommitter] = {}


def can_wait(body: bytes) -> bool:
    """Return True if an upload has low priority.

    An upload has low priority if it reports failures or successes. However, an acknowledgement or a report of a running
    task makes the whole upload urgent.
    """
    # The body is searched instead of parsed, so text in a task's payload can cause a false match. That affects only how
    # long the request may wait.
    kinds = {match[1] for match in _KIND.finditer(body)}
    return bool(kinds & {b"failure", b"success"}) and not kinds & {b"acknowledgement", b"running"}


def is_paced(body: bytes) -> bool:
    """Return True if the worker should be asked to send such uploads less often while the dashboard is busy.

    This applies to small uploads of low priority (see `can_wait`), which the worker can combine into larger ones. An
    upload with a recovery token ("dlr_...") is exempt, because a recovery run is waiting for the result in it.
    """
    return len(body) <= admission.MAX_SMALL_BYTES and can_wait(body) and b'"dlr_' not in body


def find_worker(body: bytes) -> str | None:
    """Return text that identifies the worker that sent an upload, or None if the upload has none.

    This is the upload's `worker_id`, or else the worker name in its first record. The whole body is parsed, so call
    this only for small uploads.
    """
    with suppress(ValueError, RecursionError, LookupError, TypeError):
        upload = json.loads(body)
        worker = upload["worker_id"] if "worker_id" in upload else upload["records"][0]["worker"]
        return worker[:200] if isinstance(worker, str) else None
    return None


def split_records(body: bytes) -> list[str]:
    """Return the JSON text of each record in an upload, without parsing the records.

    The caller can then parse them one by one, so that a malformed record does not affect the others.

    Raises:
        ValueError: The body is not an object with an array of records.
        OverflowError: The request has too many records or values.
    """
    # In `outline`, each record is replaced by `[n]`, where `parts[n]` is its text. A record that is a scalar stays in
    # place, and is returned as "null".
    outline, parts = fold_nested(body.decode(errors="surrogateescape"), depth=2, max_tokens=MAX_JSON_PARTS)
    envelope = json.loads(outline)
    if not isinstance(envelope, dict) or not isinstance(envelope.get("records"), list):
        raise ValueError('"records" must be an array')  # noqa: TRY004 - the data is invalid
    if len(envelope["records"]) > MAX_RECORDS:
        raise OverflowError(f"a request can have at most {MAX_RECORDS} records")
    return [parts[item[0]] if isinstance(item, list) else "null" for item in envelope["records"]]


def store_batch(source: str, texts: list[str], url: str, *, was_queued: bool, gather: bool) -> list[dict[str, Any]]:
    """Validate the records of an upload, and commit the valid ones.

    Args:
        source: The name of the remote source.
        texts: The JSON text of each record, from `split_records`.
        url: The URL at which the dashboard can later check that this web server is reachable.
        was_queued: True if the stand-alone product's web server has queued the request. That server limits each
            source's threads itself. False on a plain WSGI server, where `admission` limits them.
        gather: Whether failures may wait briefly, to be committed together with those of other requests.

    Returns:
        For each record, in order, a dictionary with `record_id`, `outcome` ("stored" or "refused") and `detail`.

    Raises:
        SourceBusy: The source is overloaded. Acknowledgements and reports of running tasks have been committed, but the
            other records may not have been.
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
    """Save the reports of running tasks. Mark those over the source's limit as refused in `results`."""
    with statement_timeout(TIMEOUT_SECONDS):
        refused = save_running(source, running, url)
    for result in results:
        if result["record_id"] in refused:
            result.update(outcome="refused", detail="the source has too many running records")


def _commit_in_turn(source: str, records: list[ParsedRecord], *, was_queued: bool, gather: bool) -> None:
    """Commit the records of an upload. The arguments are those of `store_batch`.

    Failures and successes need the source's import lock. An upload that has any therefore shares one transaction with
    concurrent uploads. Any other upload is committed by itself.
    """
    lock_seconds = LOCK_SECONDS if was_queued else WSGI_LOCK_SECONDS
    store = partial(_commit_records, source, lock_seconds=lock_seconds)
    committer = _committers.setdefault(source, GroupCommitter())
    if not any(isinstance(record, ImportedMessage | Success) for record in records):
        store(records)
    elif was_queued:
        committer.commit(records, store, gather=gather)
    else:
        # On a plain WSGI server, limit the threads that this source blocks, and do not wait for more uploads.
        with admission.limit_imports(source):
            committer.commit(records, store, gather=False)


def _commit_records(source: str, records: list[ParsedRecord], *, lock_seconds: float) -> None:
    """Store records in one transaction. If a record reports a recovery's result, also end that recovery.

    Raises:
        SourceBusy: The source's import lock was not available within `lock_seconds`.
    """
    connector = RemoteConnector(source)
    batch = build_batch(records)
    with statement_timeout(TIMEOUT_SECONDS):
        # Failures and successes need the import lock. If it is taken, wait for it here, with a shorter timeout.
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
    """Parse the JSON text of one record. Its `payload` is kept as the exact text that the worker sent."""
    if exceeds_depth(text, _MAX_RECORD_DEPTH):
        raise ValueError(f"the record nests deeper than {_MAX_RECORD_DEPTH} levels")
    record = json.loads(text)
    if not isinstance(record, dict):
        raise ValueError("a record must be an object")  # noqa: TRY004 - the data is invalid
    if record.get("payload") is not None:
        limits = replace(conf().payload_limits(), max_depth=_MAX_RECORD_DEPTH)
        _value, payload_bytes = parse_members(text.encode(), limits=limits)["payload"]
        record["payload"] = RawJSON(payload_bytes.decode())
    return record


def _find_id(text: str) -> str | None:
    """Return the `record_id` in the JSON text of an invalid record, or None if the ID is unreadable too."""
    with suppress(ValueError, TypeError, KeyError):
        # Avoid the errors that `_load` may have met: skip nested values, and read integers as floats, because Python
        # refuses very long integers.
        outline, _parts = fold_nested(text, depth=1)
        record_id = json.loads(outline, parse_int=float)["record_id"]
        return record_id if isinstance(record_id, str) else None
    return None
