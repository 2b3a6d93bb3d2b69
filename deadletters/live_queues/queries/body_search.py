"""Search the payloads or headers (the *bodies*) of queued messages, without revealing the secrets in them.

A body is masked before it is compared with the search term, so a result never confirms a guess at a secret. The
response time must not confirm a guess either. Masking is slow, so masking only the bodies that contain the term would
make a correct guess take longer. As far as possible, `_run` therefore masks the same bodies for every term:

- Large bodies, and those that are stored only as bytes, are all masked, until the time runs out.
- Small bodies are all masked too, if there are at most `MIN_MASKED` of them.
- A queue with more small bodies is *long*, and cannot be masked within a request. PostgreSQL then chooses *candidates*:
  the small bodies that contain the term as a whole value. `_choose_candidates` hides the effect on the response time.

For example, a search for "7" in a long queue makes `{"customer": 7}` a candidate, but not `{"customer": 70}`.

Never let PostgreSQL compare a part of a stored value, because a secret could then be guessed piece by piece.
"""

import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched
from time import monotonic
from typing import Any, NamedTuple
from uuid import UUID

from django.db import DatabaseError
from django.db.models import BooleanField, Exists, F, Func, JSONField, OuterRef, Q, QuerySet, Subquery, TextField, Value
from django.db.models.functions import Cast
from django.db.models.lookups import GreaterThan

from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.json_text import dump_json
from deadletters.common.request_ids import TRACE_FORMATS
from deadletters.conf import conf
from deadletters.contents.payloads.bodies import get_body_column, read_metadata, read_payloads
from deadletters.contents.payloads.identifiers import find_identifiers
from deadletters.contents.payloads.letters import SMALL_BYTES, select_size, select_stored_size
from queues.core.payloads import PLACEHOLDER_KEY
from queues.core.sources import PERSPECTIVES
from queues.masking.documents import Masked, MaskedJSON
from queues.masking.text import find_secret_keys
from queues.models import StoredEvent

MIN_MASKED = 200
"""A queue with more small bodies than this is *long*.

A search of a long queue still masks at least this many, so that it takes as long with a few candidates as with none.
"""
MAX_CANDIDATES = 200_000
"""The limit on the messages that one query lists for masking. This is more than a request has time to mask."""
BODIES_PER_QUERY = 200

# Matches a term that could be a JSON value other than a string, such as 42, -1.5, true or null.
_LITERAL = re.compile(r"true|false|null|-?(?:0|[1-9][0-9]{0,99})(?:\.[0-9]{1,99})?")


@dataclass
class Matches:
    """The result of searching the payloads or headers (the *bodies*) of queued messages.

    Attributes:
        ids: The IDs of the matching messages, in no particular order.
        unexamined: The number of other messages that might match, because their body is wholly or partly hidden, or
            because the time ran out. This is 0 if the time ran out before the messages were counted.
        is_timed_out: The time ran out while the small bodies were being searched. Large bodies are searched last, and
            running out of time on those only increases `unexamined`.
    """

    ids: list[UUID] = field(default_factory=list)
    unexamined: int = 0
    is_timed_out: bool = False


@dataclass(frozen=True, kw_only=True)
class _Search:
    """The parts in which a search of payloads differs from a search of headers.

    The query expressions apply to the row that stores the body: the message or, for a perspective, its `StoredEvent`.

    Attributes:
        value: The value to find. It is needed only for `_are_secret`, because the expressions already contain it.
        size: The size of the body, in bytes.
        is_large: Matches the bodies that are always masked, instead of being compared by PostgreSQL.
        is_candidate: Matches the bodies that contain the whole value, even if masking would hide it.
        names: Selects the names of the body's fields that contain the value, as a JSON array.
        read: Takes a source and the IDs of bodies, and yields each ID with its masked body.
        is_match: Returns True if a masked body matches the search.
    """

    value: str
    size: Func
    is_large: Q
    is_candidate: Q
    names: Func
    read: Callable[[str, Collection[UUID]], Iterator[tuple[UUID, MaskedJSON]]]
    is_match: Callable[[MaskedJSON], bool]


class _Message(NamedTuple):
    id: UUID
    body_id: UUID


@dataclass
class _Findings:
    """The result of masking and searching a list of messages.

    Attributes:
        matching_ids: The messages that match.
        ruled_out: The number of messages that do not match, or have left the queue.
        hidden: The number of messages that might match, because their body is wholly or partly hidden.
        is_timed_out: The time ran out before all messages had been searched.
    """

    matching_ids: list[UUID] = field(default_factory=list)
    ruled_out: int = 0
    hidden: int = 0
    is_timed_out: bool = False

    @property
    def decided(self) -> int:
        return len(self.matching_ids) + self.ruled_out


def find_by_payload(source: str, messages: QuerySet[Any], term: str, *, limit: int) -> Matches:
    """Find the `messages` whose payload contains `term` as a whole value.

    The term is a string or number at any depth, or "name=value" for a field of that name. A part of a value does not
    match, because an action on customer 7 must not reach customer 70. The PAGE_TIMEOUT_SECONDS setting limits the time
    of the search.
    """
    # "customer=7" matches a field `customer` with the value 7 or "7", and also the string "customer=7" in any field.
    name, has_name, value = term.partition("=")
    texts = [term, value] if has_name else [term]
    # Compare each text as a JSON string ("7"), and also as a bare literal (7) if it is one.
    literals = [*map(json.dumps, texts), *filter(_LITERAL.fullmatch, texts)]
    # These are jsonpath conditions. `@` is the current item, and `$.**` below visits the items at every depth.
    # `item_matches` tests any value, and finds the candidates. `member_matches` tests a key-value pair of an object,
    # and finds the names of the matching fields.
    item_matches = " || ".join(f"@ == {literal}" for literal in literals)
    member_matches = " || ".join(f"@.value == {literal}" for literal in literals)
    size = select_size("event_data")
    # The payload is stored as bytes in `envelope_raw`, and the jsonb column `event_data` has only a placeholder.
    is_only_bytes = Q(envelope_raw__isnull=False, event_data__has_key=PLACEHOLDER_KEY)

    def has_value(payload: MaskedJSON) -> bool:
        if payload.is_hidden:
            return False
        members = _iter_values("", payload.value)
        return any(text == term or (has_name and (key, text) == (name, value)) for key, text in members)

    search = _Search(
        value=texts[-1],
        size=size,
        is_large=Q(GreaterThan(size, SMALL_BYTES)) | is_only_bytes,
        is_candidate=_has_path("event_data", f"$.** ? ({item_matches})"),
        names=_select_names("event_data", member_matches),
        read=read_payloads,
        is_match=has_value,
    )
    return _run(search, source, messages, limit, conf().page_timeout_seconds)


def find_by_identifier(source: str, messages: QuerySet[Any], identifiers: list[str], *, limit: int) -> Matches:
    """Find the `messages` whose headers contain any of `identifiers`, such as a request or trace ID.

    `identifiers` must be normalized by `parse_search_term`. The SECTION_TIMEOUT_SECONDS setting limits the time of the
    search.

    In a long queue (more than `MIN_MASKED` messages with small headers), PostgreSQL chooses the candidates. It finds an
    identifier only as the whole value of a header, or as a whole field of a tracing header such as `traceparent`.
    """
    spellings = "|".join("-?".join(map(re.escape, identifier)) for identifier in identifiers)
    pattern = f"[0-]*({spellings})"  # Allows hyphens and leading zeros: "ab12" also matches "00ab-12".
    # Only tracing headers are searched for a part of their value. Leave out those that masking treats as secret.
    trace_headers = [name for name in TRACE_FORMATS if not _are_secret([name], identifiers[0])]
    is_whole_value = _like_regex("@.value", f"^{pattern}$")
    is_trace_header = _like_regex("@.key", f"^({'|'.join(trace_headers)})$")
    # Matches the identifier between separators, as in "00-<identifier>-01". "%3A" is a URL-encoded colon.
    has_field = _like_regex("@.value", f"(^|[^0-9a-z]|%3A){pattern}([^0-9a-z]|$)")
    condition = f"{is_whole_value} || ({is_trace_header} && {has_field})"
    size = select_stored_size("metadata")

    def has_identifier(metadata: MaskedJSON) -> bool:
        return not set(identifiers).isdisjoint(find_identifiers(metadata))

    search = _Search(
        value=identifiers[0],
        size=size,
        is_large=Q(GreaterThan(size, SMALL_BYTES)),
        is_candidate=_has_path("metadata", _build_member_path(condition)),
        names=_select_names("metadata", condition),
        read=read_metadata,
        is_match=has_identifier,
    )
    return _run(search, source, messages, limit, conf().section_timeout_seconds)


def _like_regex(operand: str, pattern: str) -> str:
    return f'{operand} like_regex {json.dumps(pattern)} flag "i"'


def _build_member_path(condition: str) -> str:
    """Return the jsonpath of the members, at any depth, that satisfy a condition on `@.key` and `@.value`."""
    return f'$.** ? (@.type() == "object").keyvalue() ? ({condition})'


def _has_path(column: str, path: str) -> Q:
    return Q(Func(column, Value(path), function="jsonb_path_exists", output_field=BooleanField()))


def _select_names(column: str, condition: str) -> Func:
    """Return an expression for the names of the JSON members in `column` that satisfy a jsonpath condition."""
    path = f"{_build_member_path(condition)}.key"
    return Func(column, Value(path), function="jsonb_path_query_array", output_field=JSONField())


def _match_body(source: str, condition: Q) -> Q:
    """Match the messages whose body satisfies a condition. The body of a perspective's message is its event."""
    if source == PERSPECTIVES:
        return Q(Exists(StoredEvent.objects.filter(condition, pk=OuterRef("event_id"))))
    return condition


def _select_from_body(source: str, expression: Func) -> Func | Subquery:
    if source == PERSPECTIVES:
        return Subquery(StoredEvent.objects.filter(pk=OuterRef("event_id")).values_list(expression))
    return expression


def _run(search: _Search, source: str, messages: QuerySet[Any], limit: int, seconds: float) -> Matches:
    """Search the small bodies of `messages`, and then the large ones, for at most `seconds` in total.

    The search of the small bodies stops at `limit` matches. The large bodies are searched smallest first and without
    that limit, so the result can have more than `limit` IDs.
    """
    deadline = monotonic() + seconds
    small = messages.filter(_match_body(source, ~search.is_large))
    large = messages.filter(_match_body(source, search.is_large)).order_by(_select_from_body(source, search.size))
    total = 0
    try:
        with statement_timeout(seconds):
            total = messages.values("position").count()
            large_messages = _list_messages(source, large, MAX_CANDIDATES)
            large_count = large.count() if len(large_messages) == MAX_CANDIDATES else len(large_messages)
            small_messages = _list_messages(source, small, MIN_MASKED + 1)
            is_long = len(small_messages) > MIN_MASKED
            is_capped = False
            if is_long:
                small_messages, is_capped = _choose_candidates(search, source, small, padding=small_messages)
    except DatabaseError as error:
        if not is_timeout(error):
            raise
        return Matches(unexamined=total, is_timed_out=True)

    in_small = _examine(search, source, small_messages, limit, deadline)
    # The search is also incomplete if it stopped at `MAX_CANDIDATES` without `limit` matches. Report that as a timeout.
    if in_small.is_timed_out or (is_capped and len(in_small.matching_ids) < limit):
        return Matches(in_small.matching_ids, unexamined=max(total - in_small.decided, 0), is_timed_out=True)
    in_large = _examine(search, source, large_messages, MAX_CANDIDATES, deadline)
    unexamined = large_count - in_large.decided
    # Hidden small bodies count as unexamined, except in a long queue. There, PostgreSQL chose the bodies by their
    # unmasked values, so showing the user how many are hidden could confirm a guess at a secret.
    if not is_long:
        unexamined += in_small.hidden
    return Matches([*in_small.matching_ids, *in_large.matching_ids], unexamined=unexamined)


def _list_messages(source: str, messages: QuerySet[Any], limit: int) -> list[_Message]:
    return [_Message(*row) for row in messages.values_list("pk", F(get_body_column(source)))[:limit]]


def _choose_candidates(
    search: _Search, source: str, messages: QuerySet[Any], *, padding: Sequence[_Message]
) -> tuple[list[_Message], bool]:
    """Let PostgreSQL choose which messages to mask, when there are too many to mask them all.

    PostgreSQL compares unmasked values, so a correct guess at a secret could add candidates and slow the response. Two
    measures hide this:

    - A message is left out if the value occurs only in fields with secret names, such as "password".
    - Messages from `padding` fill the list up to `MIN_MASKED`.

    Returns:
        The chosen messages, and whether the query reached `MAX_CANDIDATES`.
    """
    names_as_text = Cast(_select_from_body(source, search.names), TextField())
    candidates = messages.filter(_match_body(source, search.is_candidate))
    rows = list(candidates.values_list("pk", F(get_body_column(source)), names_as_text)[:MAX_CANDIDATES])
    # `names` is the JSON text of a list: the fields of one message that contain the value. Check each list only once.
    distinct_names = {names for _pk, _body_id, names in rows}
    secret_names = {names for names in distinct_names if _are_secret(json.loads(names or "[]"), search.value)}
    chosen = [_Message(pk, body_id) for pk, body_id, names in rows if names not in secret_names]
    for message in padding:
        if len(chosen) < MIN_MASKED and message not in chosen:
            chosen.append(message)
    return chosen, len(rows) == MAX_CANDIDATES


def _examine(search: _Search, source: str, messages: Sequence[_Message], limit: int, deadline: float) -> _Findings:
    """Mask and test the bodies of messages in batches, until `limit` match or the `monotonic` deadline has passed."""
    result = _Findings()
    for batch in batched(messages, BODIES_PER_QUERY):
        # Messages can share a body, because one event can be queued for several perspectives.
        ids_by_body: dict[UUID, list[UUID]] = {}
        for message in batch:
            ids_by_body.setdefault(message.body_id, []).append(message.id)
        for body_id, document in search.read(source, list(ids_by_body)):
            if monotonic() >= deadline:
                result.is_timed_out = True
                return result
            message_ids = ids_by_body.pop(body_id)
            if search.is_match(document):
                result.matching_ids += message_ids
            elif document.hidden_reason:
                result.hidden += len(message_ids)
            else:
                result.ruled_out += len(message_ids)
        result.ruled_out += sum(map(len, ids_by_body.values()))  # These messages have left the queue.
        if len(result.matching_ids) >= limit:
            break
    return result


def _are_secret(names: list[str], value: str) -> bool:
    """Return True if `names` is not empty, and every one of these field names would cause `value` to be masked."""
    return bool(names) and all(find_secret_keys([(name, value)]) for name in names)


def _iter_values(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield (field name, value as text) for each scalar in a JSON document, skipping masked values.

    The items of an array are yielded with the name of the array's field.
    """
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _iter_values(key, item)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_values(name, item)
    elif not isinstance(value, Masked):
        text = value if isinstance(value, str) else dump_json(value)
        yield name, text
