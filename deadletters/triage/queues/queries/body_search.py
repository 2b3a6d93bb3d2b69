"""Search the payloads and headers of queued messages, which have no index.

PostgreSQL finds the candidates in the stored bodies. A candidate counts only if its masked body matches too, so that no
result or count confirms a masked value. Masking takes time, which could confirm one too. So a part of a value is never
a candidate, nor is a value under a secret name.
"""

import json
import re
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Any, NamedTuple
from uuid import UUID

from django.db import DatabaseError
from django.db.models import (
    BinaryField,
    BooleanField,
    Exists,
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
)
from django.db.models.functions import Cast
from django.db.models.lookups import GreaterThan, IRegex

from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.json_text import dump_json
from deadletters.conf import conf
from deadletters.contents.payloads.bodies import MaskedBody, get_body_column, read_bodies
from deadletters.contents.payloads.identifiers import find_identifiers
from queues.core.payloads import PLACEHOLDER_KEY
from queues.core.sources import PERSPECTIVES
from queues.masking.documents import Masked
from queues.masking.text import find_secret_keys
from queues.models import StoredEvent

MAX_CANDIDATES = 200_000
"""More than can be masked in the time of a request."""
BODIES_PER_QUERY = 200

_LITERAL = re.compile(r"true|false|null|-?(?:0|[1-9][0-9]{0,99})(?:\.[0-9]{1,99})?")


class Matches(NamedTuple):
    """The IDs of matching messages, in the order of the query. With `is_timed_out`, there may be others."""

    ids: list[UUID]
    is_timed_out: bool


class _Search(NamedTuple):
    """A search for `value`. `is_candidate` and `names`, those of the members that have it, read the stored body."""

    value: str
    is_candidate: Q
    names: Func
    is_match: Callable[[MaskedBody], bool]


def find_by_payload(source: str, messages: QuerySet[Any], term: str, *, limit: int) -> Matches:
    """Return up to `limit` messages whose payload has a value, within PAGE_TIMEOUT_SECONDS.

    The term is a whole string or number at any depth, or "name=value" for a field of that name. A part of a value does
    not match, because an action on customer 7 must not reach customer 70.
    """
    name, has_name, value = term.partition("=")
    texts = [term, value] if has_name else [term]
    literals = [*map(json.dumps, texts), *filter(_LITERAL.fullmatch, texts)]
    path = f"$.** ? ({' || '.join(f'@ == {literal}' for literal in literals)})"
    names = _select_names("event_data", " || ".join(f"@.value == {literal}" for literal in literals))
    is_stored = Q(Func("event_data", Value(path), function="jsonb_path_exists", output_field=BooleanField()))
    # A placeholder stands for a payload that is stored only as bytes.
    offset = Func(
        Value(texts[-1].encode(), BinaryField()),
        "envelope_raw",
        template="position(%(expressions)s)",
        arg_joiner=" IN ",
        output_field=IntegerField(),
    )
    is_in_bytes = Q(GreaterThan(offset, 0), envelope_raw__isnull=False, event_data__has_key=PLACEHOLDER_KEY)

    def has_value(body: MaskedBody) -> bool:
        members = () if body.payload.is_hidden else _iter_values("", body.payload.value)
        return any(text == term or (has_name and (key, text) == (name, value)) for key, text in members)

    search = _Search(texts[-1], is_stored | is_in_bytes, names, has_value)
    return _run(search, source, messages, limit, conf().page_timeout_seconds)


def find_by_identifier(source: str, messages: QuerySet[Any], identifiers: list[str], *, limit: int) -> Matches:
    """Return up to `limit` messages with any of the normalized identifiers, within SECTION_TIMEOUT_SECONDS."""
    pattern = "|".join(map(_build_pattern, identifiers))
    is_stored = Q(IRegex(Cast("metadata", TextField()), pattern))
    names = _select_names("metadata", f'@.value like_regex {json.dumps(pattern)} flag "i"')

    def has_identifier(body: MaskedBody) -> bool:
        return not set(identifiers).isdisjoint(find_identifiers(body.metadata))

    search = _Search(identifiers[0], is_stored, names, has_identifier)
    return _run(search, source, messages, limit, conf().section_timeout_seconds)


def _build_pattern(identifier: str) -> str:
    """Return a PostgreSQL regular expression for an identifier as a whole word, with any hyphens and leading zeros."""
    edge = "[^0-9a-f]" if re.fullmatch(r"[0-9a-f]{14,}", identifier) else "[^0-9a-z]"
    return f"(^|{edge}|%[0-9a-f][0-9a-f])[0-]*{'-?'.join(map(re.escape, identifier))}({edge}|$)"


def _select_names(column: str, condition: str) -> Func:
    """Select the names of the members, at any depth, that satisfy a jsonpath condition on `@.value`."""
    path = f'$.** ? (@.type() == "object").keyvalue() ? ({condition}).key'
    return Func(column, Value(path), function="jsonb_path_query_array", output_field=JSONField())


def _select_candidates(search: _Search, source: str, messages: QuerySet[Any]) -> QuerySet[Any, Any]:
    """Select the ID of each candidate, that of its body, and its `names` as JSON text."""
    is_candidate = search.is_candidate
    names: Func | Subquery = search.names
    if source == PERSPECTIVES:
        event = StoredEvent.objects.filter(pk=OuterRef("event_id"))
        is_candidate, names = Q(Exists(event.filter(is_candidate))), Subquery(event.values_list(names))
    return messages.filter(is_candidate).values_list("pk", F(get_body_column(source)), Cast(names, TextField()))


def _run(search: _Search, source: str, messages: QuerySet[Any], limit: int, seconds: float) -> Matches:
    deadline = monotonic() + seconds
    try:
        with statement_timeout(seconds):
            rows = list(_select_candidates(search, source, messages)[:MAX_CANDIDATES])
    except DatabaseError as error:
        if not is_timeout(error):
            raise
        return Matches([], is_timed_out=True)

    masked = {names for names in {row[2] for row in rows} if _are_secret(json.loads(names or "[]"), search.value)}
    candidates = [(pk, body_id) for pk, body_id, names in rows if names not in masked]
    ids: list[UUID] = []
    for start in range(0, len(candidates), BODIES_PER_QUERY):
        batch = candidates[start : start + BODIES_PER_QUERY]
        matching = set()
        for body in read_bodies(source, {body_id for _pk, body_id in batch}):
            if monotonic() >= deadline:
                return Matches(ids, is_timed_out=True)
            if search.is_match(body):
                matching.add(body.id)
        ids += [pk for pk, body_id in batch if body_id in matching]
        if len(ids) >= limit:
            return Matches(ids[:limit], is_timed_out=False)
    return Matches(ids, is_timed_out=len(rows) == MAX_CANDIDATES)


def _are_secret(names: list[str], value: str) -> bool:
    return bool(names) and all(find_secret_keys([(name, value)]) for name in names)


def _iter_values(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield the text of each value that is not masked, with the name of its field. An array's items have its name."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _iter_values(key, item)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_values(name, item)
    elif not isinstance(value, Masked):
        yield name, value if isinstance(value, str) else dump_json(value)
