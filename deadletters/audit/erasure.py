"""Erase a subject's ID from the audit log. The caller checks the permission and audits the erasure.

An ID is found as a whole word, in any case, also if it is encoded for a URL or for JSON. The rest of the text stays.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator
from typing import Any
from urllib.parse import quote, quote_plus

from django.apps import apps
from django.db import transaction
from django.db.models import Q, QuerySet, TextField
from django.db.models.functions import Cast

from deadletters.audit.log import FIXED_KEYS
from deadletters.audit.queries import parse_values
from deadletters.core.db import fetch_all
from deadletters.models import AuditText, OperatorAction
from deadletters.models.activity import ERASED
from queues.core.messages import stream_uuid

CHUNK_SIZE = 500

_WORD_START = r"(?:(?<![0-9a-z])|(?<=%[0-9a-f]{2})|(?<=\\[nrt]))"  # A word can follow an escape such as %3A.
_WORD_END = r"(?![0-9a-z])"


def compile_pattern(ids: Iterable[str]) -> re.Pattern[str]:
    """Return the expression that finds any of the IDs. "42" is found in "order-42", but not in "1423"."""
    alternatives = [
        (_WORD_START if text[0].isalnum() else "") + re.escape(text) + (_WORD_END if text[-1].isalnum() else "")
        for text in _get_spellings(ids)
    ]
    return re.compile("|".join(alternatives) or "(?!)", re.IGNORECASE)


def remove_id(text: str, subject_id: str) -> str:
    """Replace a subject's ID in a text that is about to be stored, such as the comment on its erasure."""
    return compile_pattern([subject_id]).sub(ERASED, text)


def erase_subject(subject_type: str, subject_id: str, *, aliases: Collection[str] = ()) -> int:
    """Replace a subject's ID, its unkeyed hashes and any `aliases`. Return the number of texts that changed.

    Each text is changed on its own, so an interrupted call can be repeated.
    """
    ids = [*_get_ids(subject_type, subject_id), *aliases]
    pattern, count = compile_pattern(ids), 0
    for text_id in _find_texts(ids):
        with transaction.atomic(savepoint=False):
            texts = AuditText.objects.filter(pk=text_id)
            values = texts.select_for_update(no_key=True).values("before", "after", "reason").get()
            count += texts.update(**{name: _erase(value, pattern) for name, value in values.items() if value})
    if apps.is_installed("django.contrib.admin"):  # Older versions let the admin's history copy the names of rows.
        history = apps.get_model("admin", "LogEntry").objects.filter(_contains(ids, "object_repr"))
        for entry in history.filter(content_type__app_label__in=("deadletters", "queues")):
            entry.object_repr = pattern.sub(ERASED, entry.object_repr)[:200]
            entry.save(update_fields=["object_repr"])
    return count


def count_erasable(subject_type: str, subject_id: str) -> int:
    """Return the number of texts that `erase_subject()` would change."""
    return sum(1 for _ in _find_texts(_get_ids(subject_type, subject_id)))


def count_kept(subject_type: str, subject_id: str) -> int:
    """Count the entries whose fixed part has the ID: mostly those from older versions, and those of such a user."""
    ids = _get_ids(subject_type, subject_id)
    columns = ("fixed_before", "fixed_after", "fixed_reason", "actor", "token_name", "message_id", "ip_address")
    return sum(1 for _ in _find_rows(OperatorAction.objects.all(), ids, columns))


def _get_ids(subject_type: str, subject_id: str) -> list[str]:
    """Return the ID, and the hashes with which a guess at it could be confirmed."""
    ((key,),) = fetch_all("SELECT deadletters_subject_key(%s, %s)", [subject_type, subject_id])
    streams = (stream_uuid(name) for name in (subject_id, *(f"{subject_type}{each}{subject_id}" for each in ":-")))
    return [subject_id, str(key), *map(str, streams)]


def _get_spellings(ids: Iterable[str]) -> list[str]:
    """Return the ways to write the IDs, longest first, so that a match is never only the start of a longer one."""
    spellings = set()
    for text in filter(None, map(str.strip, ids)):
        in_json = (json.dumps(text, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False))
        in_pointer = text.replace("~", "~0").replace("/", "~1")
        spellings |= {text, quote(text), quote(text, safe=""), quote_plus(text), in_pointer, *in_json}
    return sorted(spellings, key=len, reverse=True)


def _contains(ids: Iterable[str], *columns: str) -> Q:
    conditions = (Q(**{f"{column}__icontains": text}) for column in columns for text in _get_spellings(ids))
    return Q(*conditions, _connector=Q.OR)


def _find_texts(ids: Collection[str]) -> Iterator[int]:
    return _find_rows(AuditText.objects.all(), ids, ("before", "after", "reason"))


def _find_rows(rows: QuerySet[Any], ids: Collection[str], columns: Collection[str]) -> Iterator[int]:
    """Yield the primary keys of the rows that have one of the IDs in their text. Numbers and codes do not count."""
    pattern = compile_pattern(ids)
    # Other programs can store JSON that is too deep to parse, so it is read as text.
    casts = {f"{column}_text": Cast(column, TextField()) for column in columns}
    candidates = rows.annotate(**casts).filter(_contains(ids, *casts)).order_by("pk").values_list("pk", *casts)
    chunk = list(candidates[:CHUNK_SIZE])
    while chunk:
        for pk, *texts in chunk:
            values = [_get_searched_value(column, text) for column, text in zip(columns, texts, strict=True)]
            if _erase(values, pattern) != values:
                yield pk
        chunk = list(candidates.filter(pk__gt=chunk[-1][0])[:CHUNK_SIZE]) if len(chunk) == CHUNK_SIZE else []


def _get_searched_value(column: str, text: str | None) -> Any:
    if column.endswith(("before", "after")) and isinstance(values := parse_values(text), dict):
        return {key: value for key, value in values.items() if key not in FIXED_KEYS}
    return text


def _erase(value: Any, pattern: re.Pattern[str]) -> Any:
    if isinstance(value, dict):
        return {key: _erase(item, pattern) for key, item in value.items()}
    if isinstance(value, list):
        return [_erase(item, pattern) for item in value]
    return pattern.sub(ERASED, value) if isinstance(value, str) else value
