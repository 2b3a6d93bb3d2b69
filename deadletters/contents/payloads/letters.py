"""Read a letter's contents from the database, and mask them for pages, the API, exports and the search index.

There are two stages. `with_contents` or `read_letters` loads only the start of each large column, into attributes such
as `payload_start`. `mask_letter` then wraps the letter in a `MaskedLetter`, the letter's masked view. Only recovery,
editing and the audited reveal action use the unmasked contents.

A letter stores its payload in the jsonb column `envelope`, or as bytes in `envelope_raw`. Editing replaces that payload
and sets `edited_version`. The original is then kept as version 1 in `DeadLetterPayload`.

Masking never raises: a part that cannot be processed is hidden, and `MaskedJSON.hidden_reason` says why.
"""

import json
import re
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import cache
from hashlib import sha256
from typing import Any
from uuid import UUID

from django.db import DataError, OperationalError, transaction
from django.db.models import (
    BinaryField,
    Case,
    Expression,
    F,
    Func,
    IntegerField,
    JSONField,
    OuterRef,
    Q,
    QuerySet,
    Subquery,
    TextField,
    Value,
    When,
)
from django.db.models.fields.json import KT, KeyTransform
from django.db.models.functions import Coalesce, Concat, Greatest, Left, Substr
from django.utils.functional import cached_property
from psycopg import errors

from deadletters.common.calls import BUILD_SEPARATOR, HIDDEN, MAX_HIDDEN_LENGTH, MAX_PARAMETERS_LENGTH, UNREGISTERED
from deadletters.common.diagnostics.stored import MAX_BYTES, Diagnostics
from deadletters.common.failures.reasons import SourceReason
from deadletters.contents.payloads.decoders import describe_decoders
from deadletters.contents.payloads.masked import MAX_PAYLOAD_BYTES, MAX_SEARCHED_BYTES, mask_payload
from deadletters.models import DeadLetter, DeadLetterPayload
from queues.masking.diagnostics import mask_diagnostics
from queues.masking.documents import Masked, MaskedJSON, mask_json
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets, iter_texts
from queues.masking.text import MASK, Budget, get_rules_version, mask_and_truncate

VERSION = 8
"""Increase this after changing the output of this module or `letters.search_index`, to rebuild the search index."""

MAX_JSON_LENGTH = 1024 * 1024
"""How many characters of the metadata and of the failure detail are read."""
MAX_JSON_STEPS = 1_000_000
"""The limit on masking work (see `Budget`) for the metadata, and separately for the failure detail."""
MAX_FIELD_LENGTH = 256 * 1024
LETTERS_PER_QUERY = 50
STORED_BYTES_PER_QUERY = 256 * 1024
"""Limits the stored size of the letters in one batch. It is low because PostgreSQL can compress them 100 to 1."""
SIZE_CLASS_BYTES = 2_048
"""With `smallest_first`, sizes are rounded down to this step, so letters of similar size keep their order."""
SMALL_BYTES = 32_000
"""The size limit for `skip_large`, as measured by `select_size`.

A page that shows an error must also load the message, to hide the secrets that the error quotes. This bounds that work.
"""
_LETTER_ERRORS = (
    errors.DataError,
    errors.OutOfMemory,
    errors.ProgramLimitExceeded,
    errors.QueryCanceled,
    errors.StatementTooComplex,
)
"""The database errors that one letter's contents can cause. They must not keep other letters from being read."""
_ERROR_HEADER = re.compile("error|exception|fault|fail|reason|stack|traceback", re.IGNORECASE)
_STREAM_KEY = re.compile(r"stream|key|MessageGroupId|.*partitionkey")
"""Matches the members of the metadata that name a stream: in the built-in queues, Kafka, SQS and CloudEvents."""

CONTENT_COLUMNS = ("envelope", "envelope_raw", "metadata", "failure_detail", "diagnostics", "source_row")
DIAGNOSTICS = Func("diagnostics", Value(2 * MAX_BYTES), function="deadletters_json_start", output_field=TextField())
"""Selects the text for `parse_diagnostics`."""
LETTER_PAYLOAD = Coalesce(KeyTransform("event_data", "envelope"), "envelope", output_field=JSONField())
"""Selects the jsonb payload: `envelope["event_data"]`, or the whole `envelope` if another client stored it so."""
PARAMETERS = Coalesce(Left(KT("metadata__parameters"), MAX_PARAMETERS_LENGTH), Value(""), output_field=TextField())
"""The names of a task's positional arguments, with which its payload must be masked. See `common.calls`."""
# A deploy can rename a task's parameters after the task has failed. When a worker refuses to run the recovery, it
# reports the names in its own code. Masking uses these *later* names as well as the original names.
_LATER_PARAMETERS = Func("pk", function="deadletters_get_later_parameters", output_field=TextField())
# Later names are looked up only if the letter was sent again, has failed again, or its task was unknown to a worker.
_MAY_HAVE_LATER = (
    Q(recoveries_total__gt=0) | Q(occurrence_count__gt=1) | Q(source_reason=SourceReason.UNREGISTERED_TASK.value)
)
# The arguments that the sender has hidden from its logs. They are masked too.
_HIDDEN = Concat(Value(HIDDEN), Left(KT("metadata__hidden_arguments"), MAX_HIDDEN_LENGTH), output_field=TextField())
LETTER_PARAMETERS = Concat(
    PARAMETERS,
    Case(When(metadata__has_key="hidden_arguments", then=_HIDDEN)),
    Case(When(_MAY_HAVE_LATER, then=_LATER_PARAMETERS)),
    output_field=TextField(),
)
"""All that masking needs to know about a letter's arguments, as one text in the format of `common.calls`.

It joins `PARAMETERS`, the hidden arguments and the later names. It ends with the `UNREGISTERED` marker if a worker has
reported that it does not know the task.
"""


@dataclass(frozen=True)
class MaskedLetter:
    """The masked contents of a letter. Each part is masked when it is first used.

    `_letter` has the annotations of `with_contents`. `_only` lists the JSON keys that are needed, or is None for all.
    For `_is_shown`, see `mask_json`.
    """

    _letter: Any
    _only: Set[str] | None = None
    _is_shown: bool = True

    @cached_property
    def payload(self) -> MaskedJSON:
        letter = self._letter
        return mask_payload(
            letter.payload_start,
            source=letter.source_table,
            message_type=letter.message_type,
            metadata=letter.metadata_start,
            worker_view=letter.worker_view,
            parameters=letter.parameters,
            only=self._only,
            is_shown=self._is_shown,
        )

    @property
    def is_too_large(self) -> bool:
        """True if the payload or the metadata exceeds a limit of masking."""
        return self.payload.is_too_large or self._metadata.is_too_large

    @cached_property
    def secrets(self) -> Secrets:
        return self.read_secrets()

    def read_secrets(self) -> Secrets:
        """Return the values that are masked in the payload and metadata, for hiding them in errors that quote them.

        For an edited letter, the original payload is used. Otherwise a user could put a guessed secret into the
        payload, and see whether it disappears from the error.
        """
        letter = self._letter
        length = MAX_SEARCHED_BYTES if self._is_shown else MAX_PAYLOAD_BYTES
        changes: dict[str, Any] = {}
        if self._is_shown and _is_truncated(letter):
            row = with_contents(DeadLetter.objects.filter(pk=letter.pk), length)
            whole = row.values_list("payload_start", "worker_view", select_json(F("metadata"), length + 1)).first()
            if whole is None:
                return UNKNOWN_SECRETS
            changes["payload_start"], changes["worker_view"], changes["metadata_start"] = whole
        if letter.edited_version:
            versions = DeadLetterPayload.objects.filter(dead_letter=letter.pk, version=1)
            for original in versions.values_list(select_payload(LETTER_PAYLOAD, length + 1), flat=True):
                changes["payload_start"] = original
        if is_beyond_search(*changes.values()):
            return UNKNOWN_SECRETS

        view = self
        # The cached parts may be truncated, have the edited payload, or lack the keys outside `_only`.
        if changes or self._only is not None:
            view = MaskedLetter(copy(letter), None, self._is_shown)
            for name, value in changes.items():
                setattr(view._letter, name, value)
        documents = (view.payload, view._metadata)
        if not self._is_shown:  # Hiding every word of a large payload in the headers would cost a rule its subjects.
            return Secrets(*(replace(document, unexamined="", is_searchable=True) for document in documents))
        return Secrets(*documents)

    @property
    def parameters(self) -> str:
        """The names of a task's positional arguments. They are not masked."""
        return str(self._letter.parameters).partition(BUILD_SEPARATOR)[0]

    @property
    def was_unregistered(self) -> bool:
        """True if a worker has reported that it does not know the task.

        Masking then covers every positional string argument whose parameter name is unknown.
        """
        return str(self._letter.parameters).endswith(UNREGISTERED)

    @cached_property
    def _metadata(self) -> MaskedJSON:
        return mask_column(self._letter.metadata_start, self._only, is_shown=self._is_shown)

    @cached_property
    def metadata(self) -> MaskedJSON:
        """The masked headers and properties.

        The payload's secrets are also hidden in the stream's name, and in headers in which a consumer may have recorded
        its error.
        """
        metadata = self._metadata
        if self._is_shown:  # The secrets are loaded only if there is a name.
            metadata = hide_in_stream_names(metadata, lambda name: self.secrets.hide_in_name(name))
        if not self._error_headers:
            return metadata
        hidden = {name: self.secrets.hide_in_json(value) for name, value in self._error_headers.items()}
        return replace(metadata, value=metadata.value | {"headers": metadata.value["headers"] | hidden})

    def list_stream_names(self) -> list[str]:
        """Return the texts to which `metadata` applies `Secrets.hide_in_name`."""
        return [members[key] for members, key in _find_stream_names(self._metadata.value)]

    @cached_property
    def _error_headers(self) -> dict[str, Any]:
        headers = self._metadata.get("headers")
        if not headers or not isinstance(headers.value, dict):
            return {}
        return {name: value for name, value in headers.value.items() if _ERROR_HEADER.search(name)}

    def list_detail_texts(self) -> list[str]:
        """Return the keys and values in which `metadata`, `detail` and `diagnostics` hide the message's secrets."""
        texts = [*iter_texts(self._error_headers), *iter_texts(mask_column(self._letter.detail_start).value)]

        def collect(text: str) -> str:
            texts.append(text)
            return text

        mask_diagnostics(parse_diagnostics(self._letter.diagnostics_start), collect)
        return texts

    @cached_property
    def detail(self) -> MaskedJSON:
        """The masked `failure_detail` column. Its "detail" member holds the data that the handler reported."""
        return mask_detail(self._letter.detail_start, self.secrets)

    @cached_property
    def diagnostics(self) -> Diagnostics:
        """The masked log and variables of the latest failure.

        The secrets of an edited payload are hidden last, in the masked text, where they cannot confirm a guess.
        """
        stored = parse_diagnostics(self._letter.diagnostics_start)
        masked = stored and mask_diagnostics(stored, self.secrets.hide)
        return masked.rewrite(Secrets(self.payload).hide) if masked and self._letter.edited_version else masked

    @cached_property
    def error(self) -> str | None:
        return mask_field(self.secrets.hide(self._letter.error_text))

    @property
    def headers(self) -> dict[str, Any]:
        headers = self.metadata.get("headers")
        return headers.value if headers and isinstance(headers.value, dict) else {}


def get_view_version() -> str:
    """Return a short hash of everything that affects masking: code versions, masking rules and decoders.

    Stored masked data, such as the search index, is outdated if it was built with another hash.
    """
    return _hash_versions(get_rules_version(), describe_decoders())


@cache
def _hash_versions(rules: str, decoders: str) -> str:
    return sha256(f"{VERSION} {rules} {decoders}".encode()).hexdigest()[:12]


def with_contents(letters: QuerySet[DeadLetter], max_length: int = MAX_PAYLOAD_BYTES) -> QuerySet[DeadLetter]:
    """Annotate `letters` with the contents that `mask_letter` needs, and defer the columns of unlimited size.

    The contents are cut off one character after their limit, so a value longer than the limit is known to be truncated.
    A row can still take several MB. `source_table` and `message_type` must not be deferred.

    If you lower `max_length`, skip the letters whose `payload_start` or `worker_view` exceeds it. Masking knows only
    the default limit, so it would treat those truncated values as complete.
    """
    json_length = min(max_length, MAX_JSON_LENGTH) + 1
    return letters.defer(*CONTENT_COLUMNS).annotate(
        payload_start=select_payload(LETTER_PAYLOAD, max_length + 1),
        worker_view=_select_worker_view(max_length),
        parameters=LETTER_PARAMETERS,
        metadata_start=select_json(F("metadata"), json_length),
        detail_start=select_json(F("failure_detail"), json_length),
        diagnostics_start=DIAGNOSTICS,
    )


def _select_worker_view(max_length: int) -> Case:
    """For a payload that is stored as bytes, select the JSON form that a worker may have reported."""
    return Case(When(envelope_raw__isnull=False, then=Left(KT("envelope__decoded"), max_length + 1)))


def mask_version(letter: DeadLetter, number: int) -> MaskedJSON:
    """Return one version of an edited letter's payload, masked like the current one. `letter` needs `with_contents`."""
    version = DeadLetterPayload.objects.filter(dead_letter=letter.pk, version=number)
    contents = version.values_list(select_payload(LETTER_PAYLOAD), _select_worker_view(MAX_PAYLOAD_BYTES)).get()
    earlier = copy(letter)
    vars(earlier).update(zip(("payload_start", "worker_view"), contents, strict=True))
    return MaskedLetter(earlier).payload


def read_letters(
    letter_ids: Sequence[UUID], *, smallest_first: bool = False, skip_large: bool = False
) -> Iterator[tuple[UUID, DeadLetter | Exception]]:
    """Yield `(id, letter)` for each letter that exists, loaded for `mask_letter` in batches that fit in memory.

    If a letter's contents cause a database error, that exception is yielded in place of the letter.

    Args:
        letter_ids: The letters to read.
        smallest_first: Read small letters first, so that large letters do not use up a caller's time limit.
        skip_large: Leave out the letters over `SMALL_BYTES`.
    """
    if not letter_ids:
        return
    columns = ("envelope", "envelope_raw", "metadata", "failure_detail", "error_text")
    size: Any = sum(select_stored_size(name) for name in columns)
    batches: list[list[UUID]] = []
    batch_bytes = 0
    sizes = dict(_filter_letters(letter_ids, skip_large=skip_large).values_list("pk", size))
    existing = [pk for pk in letter_ids if pk in sizes]
    if smallest_first:
        existing.sort(key=lambda pk: sizes[pk] // SIZE_CLASS_BYTES)
    # Start a new batch whenever the current one would have too many letters or too many bytes.
    for letter_id in existing:
        stored_bytes = sizes[letter_id]
        batch_bytes += stored_bytes
        if not batches or len(batches[-1]) == LETTERS_PER_QUERY or batch_bytes > STORED_BYTES_PER_QUERY:
            batches.append([])
            batch_bytes = stored_bytes
        batches[-1].append(letter_id)
    for batch in batches:
        yield from read_batch(batch)


def read_batch(
    letter_ids: Sequence[UUID], *, skip_large: bool = False
) -> Iterator[tuple[UUID, DeadLetter | Exception]]:
    """Load letters for `mask_letter` in one query, and yield `(id, letter)`. They must fit in memory together.

    If a letter's contents make the query fail, each letter is read separately, and the exception is yielded in place of
    the letter that caused it.
    """
    fields = (
        "source_table", "source_id", "message_type", "edited_version", "occurrence_count", "error_class", "error_code",
        "cause", "failure_reason",
    )  # fmt: skip
    rows = with_contents(_filter_letters(letter_ids, skip_large=skip_large).only(*fields))
    try:
        with transaction.atomic():
            letters = rows.annotate(error_start=Left("error_text", 2 * MAX_FIELD_LENGTH)).in_bulk()
    except (DataError, OperationalError) as error:
        if not isinstance(error.__cause__, _LETTER_ERRORS):
            raise
        if len(letter_ids) == 1:
            yield letter_ids[0], error
        else:
            for letter_id in letter_ids:
                yield from read_batch([letter_id], skip_large=skip_large)
        return
    for letter_id in letter_ids:
        if letter := letters.get(letter_id):
            # `error_text` is deferred. Fill it with the start of the error, so that using it needs no query.
            letter.error_text = letter.error_start
            yield letter.pk, letter


def _filter_letters(letter_ids: Sequence[UUID], *, skip_large: bool) -> QuerySet[DeadLetter]:
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    if skip_large:
        # The secrets of an edited letter are those of its original payload.
        original = DeadLetterPayload.objects.filter(dead_letter=OuterRef("pk"), version=1)
        original_size = Subquery(original.values(size=select_size("envelope")))
        message_size = Greatest(select_size("envelope", "metadata"), original_size)
        letters = letters.alias(message_size=message_size).filter(message_size__lte=SMALL_BYTES)
    return letters


def mask_letter(letter: DeadLetter, only: Set[str] | None = None, *, is_shown: bool = True) -> MaskedLetter:
    """Return the masked view of a letter that was loaded with `with_contents` or `read_letters`.

    `only` lists the JSON keys that the caller will read. Other members may then be left out, which saves time. For
    `is_shown`, see `mask_json`. If the query for the letter's page has already stored a view in `letter.masked_view`,
    that view is returned.
    """
    return getattr(letter, "masked_view", None) or MaskedLetter(letter, only, is_shown)


def select_size(payload_column: str, *other_columns: str) -> Any:
    """Return an SQL expression for the size in bytes of a row's payload and `other_columns`, without reading them.

    The result can be too low, because PostgreSQL reports sizes after compression. Some rows also record the payload's
    uncompressed size in `envelope_bytes`, and that size is used if it is larger.
    """
    payload_size = Greatest("envelope_bytes", select_stored_size(payload_column), select_stored_size("envelope_raw"))
    sizes: list[Any] = [payload_size, *map(select_stored_size, other_columns)]
    return sum(sizes)


def select_stored_size(column: str) -> Coalesce:
    """Select the bytes that a value takes after compression, without reading it."""
    return Coalesce(Func(column, function="pg_column_size", output_field=IntegerField()), 0)


def select_json(column: Expression | F, length: int = MAX_JSON_LENGTH + 1) -> Func:
    """Select the first `length` characters of a jsonb value."""
    return Func(column, Value(length), function="deadletters_json_start", output_field=TextField())


def select_payload(column: Expression | F, length: int = MAX_PAYLOAD_BYTES + 1) -> Substr:
    """Return an SQL expression for the first `length` bytes of a row's payload.

    The payload is `envelope_raw` if that is set, or else the jsonb value in `column`. When `envelope_raw` is set, the
    jsonb value may be only a placeholder that quotes the raw bytes, so it is ignored.
    """
    encoded = Func(select_json(column, length), Value("UTF8"), function="convert_to", output_field=BinaryField())
    return Substr(Coalesce("envelope_raw", encoded), 1, length, output_field=BinaryField())  # type: ignore[arg-type]


def mask_column(text: str | None, only: Set[str] | None = None, *, is_shown: bool = True) -> MaskedJSON:
    """Mask the JSON text that `select_json` has loaded, which may be truncated. For the options, see `mask_json`."""
    if text is None:
        return MaskedJSON(None)
    is_complete = 0 < len(text) <= MAX_JSON_LENGTH
    return mask_json(text, is_complete=is_complete, max_steps=MAX_JSON_STEPS, only=only, is_shown=is_shown)


def _is_truncated(letter: Any) -> bool:
    """Return True if `with_contents` has loaded only the start of a letter's payload or metadata."""
    payload_length = max(len(letter.payload_start), len(letter.worker_view or ""))
    return payload_length > MAX_PAYLOAD_BYTES or len(letter.metadata_start or "") > MAX_JSON_LENGTH


def is_beyond_search(*contents: bytes | str | None) -> bool:
    """Return True if a payload or its metadata is too long to search for the words that an error quotes."""
    return any(len(content or "") > MAX_SEARCHED_BYTES for content in contents)


def mask_detail(text: str | None, secrets: Secrets) -> MaskedJSON:
    """Mask the JSON text of a `failure_detail` column, and hide any of the payload's `secrets` that it quotes."""
    detail = mask_column(text)
    if isinstance(detail.value, dict) and detail.value.keys() <= {"subjects", "other_subject_count", "detail"}:
        # These keys are ours. They must stay, even if a large payload has the same words.
        return replace(detail, value={key: secrets.hide_in_json(part) for key, part in detail.value.items()})
    return replace(detail, value=secrets.hide_in_json(detail.value))


def parse_diagnostics(text: str | None) -> Diagnostics:
    """Return the unmasked log and variables that `DIAGNOSTICS` has selected. They are empty if the text is cut off."""
    with suppress(ValueError, RecursionError):
        return Diagnostics.from_json(json.loads(text or "null"))
    return Diagnostics()


def hide_in_stream_names(metadata: MaskedJSON, hide: Callable[[str], str]) -> MaskedJSON:
    """Return a copy of masked metadata with `hide` applied to the name of the message's stream."""
    if not isinstance(metadata.value, dict):
        return metadata
    value = {key: copy(part) if isinstance(part, dict) else part for key, part in metadata.value.items()}
    for members, key in _find_stream_names(value):
        name = members[key]
        if (hidden := hide(name)) != name:
            members[key] = Masked(hidden, getattr(name, "original", name))
            if members.get(f"{key}_number") is not None:  # The Kafka connector also gives a short key as an integer.
                members[f"{key}_number"] = MASK
    return replace(metadata, value=value)


def _find_stream_names(metadata: object) -> list[tuple[dict[str, Any], str]]:
    """Return the object and the key of each name of a stream in the metadata, its headers and its properties."""
    if not isinstance(metadata, dict):
        return []
    objects = [part for part in (metadata, metadata.get("headers"), metadata.get("properties")) if type(part) is dict]
    return [
        (members, key)
        for members in objects
        for key, value in members.items()
        if isinstance(value, str) and _STREAM_KEY.fullmatch(key)
    ]


def mask_field(text: str | None, budget: Budget | None = None) -> str | None:
    """Mask a text column, such as an error or a build, and then truncate it."""
    return text and mask_and_truncate(text, MAX_FIELD_LENGTH, budget)
