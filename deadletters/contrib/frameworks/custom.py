"""Read dead letters in a format that a team has invented itself, on any broker.

Some consumers catch an error and publish the failed message to a dead-letter queue with their own code. Two connector
options describe the result:

- `header_names` names the headers in which the consumer put the error and the original queue.
- `envelope_reader` is the team's function that unwraps an envelope.

In this module, a *record* is a message as it was found in the dead-letter queue. A connector passes each record to
`CustomFormat.read`, builds an `ImportedMessage` from the resulting `Reading`, and passes that to `Reading.complete`.
"""

import json
from annotationlib import Format
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from hashlib import sha256
from inspect import signature
from typing import Any

from django.utils.module_loading import import_string

from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, attribution
from deadletters.common.failures.json_safe import SizeLimit, to_json_safe
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.introspect import class_name
from deadletters.common.redelivery import Redelivery, remove_failure_headers
from deadletters.connectors.base import ConnectorError, ImportedMessage, Likeness, OriginalMessage, RawRecord
from deadletters.contents.payloads.json_objects import get_text
from deadletters.contrib.frameworks.reports import get_number, parse_number, read_traceback
from queues.core.outcomes import Terminal
from queues.masking.documents import mask_json

Pairs = Sequence[tuple[str, Any]]

UNWRAPPED = "is_unwrapped"
"""The name of a letter property, which is True if the body was unwrapped. Otherwise, the body may be an envelope."""
MAX_GROWTH_BYTES = 8 * 1024 * 1024
"""The number of bytes by which an unwrapped message may exceed the size of its envelope."""
MAX_NAME_LENGTH = 255

UNREAD_WARNING = LetterWarning(
    WarningCode.OTHER,
    "The envelope reader failed on this record. The error is the reader's, and the payload is the raw record. "
    "Recovery calls the reader again, and sends nothing if it still fails.",
)
MAY_NOT_RETURN_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "If this message fails again, it returns only if its consumer sends it to an imported dead-letter queue.",
)

_NAME_FIELDS = ("origin", "consumer_group")
_TEXT_FIELDS = ("error_message", "error_type", "stack_trace", *_NAME_FIELDS)
_NUMBER_FIELDS = ("partition", "offset", "attempts")
_OWN_PREFIX = "deadletters-"
"""The prefix of the headers that Deadletters adds, such as the recovery token."""


@dataclass(frozen=True, kw_only=True)
class Reading:
    """The result of applying the options `header_names` and `envelope_reader` to a dead-lettered record.

    An empty string or None means that a value is unknown.

    Attributes:
        body, key: The body and key of the message that failed.
        headers: That message's headers in order, plus any that a broker, a framework or a recovery added to the record.
            The headers that `header_names` lists are removed once they have been read.
        failure: The error that the consumer recorded.
        detail: Further facts about the failure, from the envelope or from headers.
        origin: The queue or topic in which the message failed.
        is_custom: The envelope reader unwrapped the record, or the record has a header that `header_names` lists.
        is_unwrapped: The record was an envelope, and `body` is the message from inside it.
        is_unread: The envelope reader failed. `failure` is the reader's error, and `body` is the raw record.
    """

    body: bytes
    key: bytes | None
    headers: Pairs
    failure: Failure | None = None
    origin: str = ""
    consumer_group: str = ""
    partition: int | None = None
    offset: int | None = None
    attempts: int | None = None
    detail: Mapping[str, Any] = field(default_factory=dict)
    is_custom: bool = False
    is_unwrapped: bool = False
    is_unread: bool = False

    def complete(self, message: ImportedMessage, compared: Mapping[str, Any]) -> ImportedMessage:
        """Return a copy of `message` with this reading's error, attempts, detail and warnings added.

        The copy also gets a hash of its contents (`likeness`). When a recovered message fails again, a team's own
        dead-letter code may drop the recovery token. The import then finds the existing letter by this hash.

        A message that matched neither option is returned unchanged. If the envelope reader failed, the copy gets only
        the reader's error and the warnings.

        Args:
            message: The message that the connector has built from this reading.
            compared: The headers and properties to include in the hash, in addition to the key and the body.
        """
        if not (self.is_custom or self.is_unread):
            return message
        warnings = list(message.warnings)
        codes = (warning.code for warning in warnings if isinstance(warning, LetterWarning))
        if WarningCode.MAY_NOT_RETURN not in codes:
            warnings.append(MAY_NOT_RETURN_WARNING)
        if self.is_unread:
            return replace(message, failure=self.failure, warnings=[UNREAD_WARNING, *warnings])
        properties = {**message.properties, UNWRAPPED: True} if self.is_unwrapped else {**message.properties}
        failure = self.failure or message.failure
        if self.detail:
            failure = failure or Failure(message="")
            failure = replace(failure, detail={**failure.detail, **self.detail})
        if secrets := {name: value for name, value in self.detail.items() if _has_secret(name, value)}:
            # Copy the secrets to the properties, so that they are masked if the error text quotes them. Masking looks
            # for secrets in a letter's properties, but not in its failure's detail.
            properties["detail"] = secrets
        # Deadletters' own headers differ between the first failure and a failed recovery, so the hash omits them.
        compared_values = sorted(ascii(item) for item in compared.items() if not str(item[0]).startswith(_OWN_PREFIX))
        digest_input = ascii([message.imported_from, self.consumer_group, self.key, compared_values])
        return replace(
            message,
            failure=failure,
            attempts=self.attempts or message.attempts,
            properties=properties,
            warnings=warnings,
            likeness=Likeness(sha256(digest_input.encode() + self.body).hexdigest(), self.origin),
        )


class CustomFormat:
    """Applies a connector's `header_names` and `envelope_reader` options to dead-lettered records.

    If neither option is set, records are returned unchanged.

    Args:
        header_names: Maps field names of `OriginalMessage` to header names, as in `{"error_message": "x-error"}`. The
            key "other" takes a list of patterns, such as `["dlq.*"]`, for further headers that describe the failure.
        envelope_reader: The dotted path of a function that takes a `RawRecord`, and returns an `OriginalMessage` or
            None. It is imported when it is first needed, because its module may need Django's models.
        keep: A function that takes headers, and returns them without the failure headers of brokers and frameworks.
        needs_text: Whether the broker requires bodies and keys to be valid UTF-8.

    Raises:
        ValueError: An option is invalid.
    """

    def __init__(
        self,
        header_names: Mapping[str, Any] | None = None,
        envelope_reader: str | None = None,
        *,
        keep: Callable[[Mapping[str, Any]], Mapping[str, Any]] = remove_failure_headers,
        needs_text: bool = False,
    ) -> None:
        if not (envelope_reader is None or (isinstance(envelope_reader, str) and "." in envelope_reader)):
            raise ValueError('envelope_reader must be the dotted path of a function, such as "shop.envelopes.read".')
        self.names, self.patterns = _parse_header_names({} if header_names is None else header_names)
        self.reader_path = envelope_reader
        self.keep = keep
        self.needs_text = needs_text

    def load_reader(self) -> Callable[[RawRecord], object] | None:
        """Import and return the `envelope_reader` function, or return None if the option is not set.

        Raises:
            ConnectorError: The function cannot be imported, or does not accept one argument.
        """
        if self.reader_path is None:
            return None
        try:
            reader: Callable[[RawRecord], object] = import_string(self.reader_path)
            signature(reader, annotation_format=Format.FORWARDREF).bind(None)
        except Exception as error:  # Importing runs the team's own code, which can raise anything.
            text = f"envelope_reader must be the dotted path of a function with one argument: {error}"
            raise ConnectorError(text) from error
        return reader

    def read(self, body: bytes, key: bytes | None, headers: Pairs, *, may_be_envelope: bool = True) -> Reading:
        """Apply the options `envelope_reader` and `header_names` to a dead-lettered message.

        First the envelope reader unwraps the message. `may_be_envelope=False` skips that step. Then the failure is read
        from the headers. If the envelope reader raises an exception, the result has `is_unread` set and holds that
        error.

        Raises:
            ConnectorError: The envelope reader cannot be loaded.
        """
        reading = Reading(body=body, key=key, headers=headers)
        if may_be_envelope and (reader := self.load_reader()):
            record = RawRecord(body=body, key=key, headers=dict(headers))
            try:
                if (original := reader(record)) is not None:
                    reading = self._unwrap(reading, original)
            except (Exception, SystemExit) as error:
                return replace(reading, failure=attribution(error), is_unread=True)
        return self._read_headers(reading) if self.names or self.patterns else reading

    def read_letter(self, letter: Redelivery, key: bytes | None, headers: Pairs, origins: Collection[str]) -> Reading:
        """Apply the current options to a stored letter, just before the letter is sent again.

        The letter may have been imported before the options were set, or before a bug in the envelope reader was fixed.

        Args:
            letter: The letter that is being recovered.
            key, headers: The letter's key and headers, in the form that `read` takes.
            origins: Further queues or topics in which the message may say that it failed. The letter's destination is
                always accepted.

        Raises:
            Terminal: The envelope reader failed, or the message says that it failed somewhere else. The second check is
                skipped for a letter whose destination has been changed.
        """
        # A body is never unwrapped twice. A tombstone is a Kafka record without a value, so it has nothing to unwrap.
        may_be_envelope = not (letter.properties.get(UNWRAPPED) or letter.properties.get("is_tombstone"))
        reading = self.read(letter.body, key, headers, may_be_envelope=may_be_envelope)
        if reading.is_unread and reading.failure:
            # Report only the exception's class. Its text may quote secrets from the payload, and those would not be
            # masked in this error.
            name = reading.failure.message.partition(":")[0]
            raise Terminal(f"The envelope reader {self.reader_path} failed with {name}. Fix it, and recover again.")
        if reading.origin not in ("", letter.destination, *origins) and not letter.is_rerouted:
            raise Terminal(f'The message says that it failed in "{reading.origin}". Choose its destination.')
        return reading

    def _is_named(self, header: object) -> bool:
        """Return True if `header_names` lists a header, by name or pattern. Deadletters' own headers never match."""
        name = str(header)
        is_listed = name in self.names.values() or any(fnmatchcase(name, pattern) for pattern in self.patterns)
        return is_listed and not name.startswith(_OWN_PREFIX)

    def _read_headers(self, reading: Reading) -> Reading:
        """Return a copy of `reading` whose error and origin are filled in from the headers that `header_names` lists.

        Those headers are removed from the copy. A field that the envelope has already filled in keeps its value.
        Headers that are listed under `header_names["other"]` go into `detail`.
        """
        failure_headers = {name: value for name, value in reading.headers if self._is_named(name)}
        if not failure_headers:
            return reading
        texts = {name: get_text(failure_headers, self.names.get(name, "")) for name in _TEXT_FIELDS}
        numbers = {name: get_number(failure_headers, self.names.get(name, "")) for name in _NUMBER_FIELDS}
        field_values: dict[str, Any] = {name: texts[name] for name in _NAME_FIELDS} | numbers
        detail_headers = {
            str(name): value for name, value in failure_headers.items() if name not in self.names.values()
        }
        failure = reading.failure or _build_failure(texts["error_type"], texts["error_message"], texts["stack_trace"])
        missing_fields = {name: value for name, value in field_values.items() if getattr(reading, name) in ("", None)}
        return replace(
            reading,
            headers=[(name, value) for name, value in reading.headers if name not in failure_headers],
            failure=failure,
            detail={**reading.detail, **detail_headers},
            is_custom=True,
            **missing_fields,
        )

    def _unwrap(self, record: Reading, original: object) -> Reading:
        """Validate `original`, the envelope reader's result for `record`, and convert it to a `Reading`.

        Raises an exception, usually `TypeError` or `ValueError`, if the result is invalid.
        """
        if not isinstance(original, OriginalMessage):
            raise TypeError(f"The envelope reader returned {class_name(original)}, not an OriginalMessage or None.")
        _check_fields(original)
        outer = dict(record.headers)
        body = _encode(original.body)
        key = record.key if original.key is None else _encode(original.key)
        headers = _list_headers(original.headers or ())
        _check_size(original, headers, record)
        if self.needs_text:  # Decode only to raise an error for invalid UTF-8.
            body.decode()
            (key or b"").decode()

        # Merge the envelope's headers (`outer`) with the headers that the reader returned (`inner`).
        application_headers = self.keep(outer)
        inner = dict(headers)
        # Outer headers about the failure or a recovery stay on the message, and replace inner headers of the same name.
        added_names = {
            name
            for name in outer
            if name not in application_headers or self._is_named(name) or str(name).startswith(_OWN_PREFIX)
        }
        # Headers that belong only to the envelope are not sent again. They are saved in the failure's detail.
        envelope_headers = {
            name: value for name, value in outer.items() if name not in added_names and name not in inner
        }
        detail = {**(original.detail or {})}
        if envelope_headers:
            detail["envelope_headers"] = envelope_headers
        limit = SizeLimit(
            characters=DEFAULT_LIMITS.detail, items=DEFAULT_LIMITS.detail_items, depth=DEFAULT_LIMITS.detail_depth
        )
        original_headers = [(name, value) for name, value in headers if name not in added_names]
        added_headers = [(name, value) for name, value in record.headers if name in added_names]
        return Reading(
            body=body,
            key=key,
            headers=original_headers + added_headers,
            failure=_build_failure(original.error_type or "", original.error_message or "", original.stack_trace or ""),
            origin=original.origin or "",
            consumer_group=original.consumer_group or "",
            partition=parse_number(original.partition),
            offset=parse_number(original.offset),
            attempts=parse_number(original.attempts),
            detail=to_json_safe(detail, limit),
            is_custom=True,
            is_unwrapped=True,
        )


def _has_secret(name: str, value: object) -> bool:
    return bool(mask_json(json.dumps({name: value}, default=repr)).secrets)


def _parse_header_names(option: object) -> tuple[dict[str, str], list[str]]:
    """Validate the `header_names` option. Return `{field: header name}` and the list of "other" patterns.

    Raises:
        ValueError: The option is invalid.
    """
    fields = (*_TEXT_FIELDS, *_NUMBER_FIELDS)
    if not isinstance(option, Mapping):
        raise ValueError('header_names must map fields to headers, as in {"error_message": "error"}.')  # noqa: TRY004
    names = {name: header for name, header in option.items() if name != "other"}
    patterns = option.get("other", [])
    for name, header in names.items():
        if name not in fields:
            raise ValueError(f'header_names has no field "{name}". Its fields are {", ".join(fields)} and other.')
        if not _is_name(header):
            raise ValueError(f'header_names["{name}"] must be the name of a header.')
    if not (isinstance(patterns, list | tuple) and all(map(_is_name, patterns))):
        raise ValueError('header_names["other"] must be a list of names or patterns, such as ["dlq.*"].')
    return names, list(patterns)


def _check_fields(original: OriginalMessage) -> None:
    """Raise `TypeError` or `ValueError` if a field of the envelope reader's result is invalid.

    The error messages never quote the value, because it may be a secret.
    """
    types: dict[str, tuple[type, ...]] = {
        "body": (bytes, str),
        "key": (bytes, str),
        "headers": (Mapping, list, tuple),
        "detail": (Mapping,),
        **dict.fromkeys(_TEXT_FIELDS, (str,)),
        **dict.fromkeys(_NUMBER_FIELDS, (int, str)),
    }
    for name, allowed in types.items():
        value = getattr(original, name)
        if value is None and name != "body":
            continue
        if isinstance(value, bool) or not isinstance(value, allowed):
            expected = " or ".join(allowed_type.__name__ for allowed_type in allowed)
            raise TypeError(f"OriginalMessage.{name} must be {expected}, not {class_name(value)}.")
        if name in _NUMBER_FIELDS and parse_number(str(value)) is None:
            raise ValueError(f"OriginalMessage.{name} must be an integer of up to 19 digits.")
        if name in _NAME_FIELDS and value and not _is_name(value):
            raise ValueError(f"OriginalMessage.{name} must be up to {MAX_NAME_LENGTH} printable characters.")


def _list_headers(headers: Mapping[str, Any] | Pairs) -> Pairs:
    """Return headers as a list of (name, value) pairs. Raises `ValueError` for an invalid pair or name."""
    pairs = []
    for pair in headers.items() if isinstance(headers, Mapping) else headers:
        match pair:
            case [name, value] if _is_name(name):
                pairs.append((name, value))
            case _:
                raise ValueError("Each of OriginalMessage.headers must have a printable name and a value.")
    return pairs


def _check_size(original: OriginalMessage, headers: Pairs, record: Reading) -> None:
    """Raise `ValueError` if the unwrapped message is more than `MAX_GROWTH_BYTES` larger than the record's body.

    Headers that the reader has copied from the record do not count.
    """
    outer = dict(record.headers)
    size = sum(len(getattr(original, name) or "") for name in ("body", "key", *_TEXT_FIELDS))
    size += sum(len(name) + _measure(value) for name, value in headers if value is not outer.get(name))
    if size > len(record.body) + MAX_GROWTH_BYTES:
        raise ValueError(f"The envelope reader's result exceeds the record by over {MAX_GROWTH_BYTES:,} bytes.")


def _measure(header: object) -> int:
    """Return the size of a header's value in bytes. Raises an exception if the value cannot be encoded as JSON."""
    return len(header if isinstance(header, bytes) else json.dumps(header, ensure_ascii=False).encode())


def _encode(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(value)


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= MAX_NAME_LENGTH and value.isprintable()


def _build_failure(error_type: str, message: str, trace: str) -> Failure | None:
    """Combine an exception's type, message and stack trace into a `Failure`. Return None if all three are empty."""
    from_trace = read_traceback(trace.rstrip())
    # Use the trace alone if its summary already has the exception's type and message.
    if from_trace and error_type in from_trace.message and message in from_trace.message:
        return from_trace
    summary = message if message.startswith(f"{error_type}:") else ": ".join(filter(None, [error_type, message]))
    return Failure(message=summary, trace=trace.rstrip()) if summary else None
