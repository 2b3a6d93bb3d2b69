"""Store the batches of records that the workers of a remote source send."""

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any

from deadletters.common.text import excerpt
from deadletters.common.typed_json import MAX_DEPTH
from deadletters.connectors.base import ImportedMessage, Receipt, Refusal, Retry
from deadletters.connectors.celery.running import save_running
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.importing.records import ParsedRecord, build_batch, parse_record, parse_running
from deadletters.connectors.importing.storage import try_lock_source
from deadletters.connectors.remote import claims
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.core.timeouts import statement_timeout
from queues.conf import conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.json_text import RawJSON
from queues.core.payloads import exceeds_depth, fold_nested, parse_members
from queues.masking.text import mask_tokens

MAX_RECORDS = 500
MAX_JSON_PARTS = 1_000_000
"""The most strings and brackets in a request. They decide how much time and memory parsing takes."""
TIMEOUT_SECONDS = 30

_MAX_RECORD_DEPTH = 3 * MAX_DEPTH + 5  # A level of a typed value can take three levels of JSON.


class SourceBusy(Exception):
    """Other requests of the source are in progress. Waiting for them would hold a thread that others need."""


def check_busy(source: str, body: bytes) -> None:
    """Raise SourceBusy if `store_batch` is about to. Parsing the requests that it turns away could use a whole CPU."""
    if b'"failure"' in body and b'"acknowledgement"' not in body and not try_lock_source(RemoteConnector(source)):
        raise SourceBusy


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


def store_batch(source: str, texts: list[str], url: str = "") -> list[dict[str, Any]]:
    """Commit the valid records, and return a result for each record, in order. `url` is that of the request.

    Raises:
        SourceBusy: Only the acknowledgements and running records have been committed.
    """
    results, records, acknowledgements, running = [], [], [], []
    for text in texts:
        result = {"record_id": None, "outcome": "stored", "detail": ""}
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
        with statement_timeout(TIMEOUT_SECONDS):
            refused = save_running(source, running, url)
        for result in results:
            if result["record_id"] in refused:
                result.update(outcome="refused", detail="the source has too many running records")
    if records:
        _commit_records(source, records)
    return results


def _commit_records(source: str, records: list[ParsedRecord]) -> None:
    """Store records and end the claims that they overtake. Raises `SourceBusy` if the source's lock is taken."""
    connector, batch = RemoteConnector(source), build_batch(records)
    with statement_timeout(TIMEOUT_SECONDS):
        if (batch.messages or batch.successes) and not try_lock_source(connector):
            raise SourceBusy
        store_records(connector, batch)
        claims.end_overtaken(
            source, [each.token for each in records if isinstance(each, ImportedMessage | Receipt | Refusal | Retry)]
        )


def _load(text: str) -> dict[str, Any]:
    if exceeds_depth(text, _MAX_RECORD_DEPTH):
        raise ValueError(f"the record nests deeper than {_MAX_RECORD_DEPTH} levels")
    record = json.loads(text)
    if not isinstance(record, dict):
        raise ValueError("a record must be an object")  # noqa: TRY004 - the data is invalid
    if record.get("payload") is not None:  # Its exact text is kept.
        limits = replace(conf().payload_limits(), max_depth=_MAX_RECORD_DEPTH)
        record["payload"] = RawJSON(parse_members(text.encode(), limits=limits)["payload"][1].decode())
    return record


def _find_id(text: str) -> str | None:
    """Return the id of a record that has a value which cannot be parsed."""
    with suppress(ValueError, TypeError, KeyError):
        record_id = json.loads(fold_nested(text, depth=1)[0], parse_int=float)["record_id"]
        return record_id if isinstance(record_id, str) else None
    return None
