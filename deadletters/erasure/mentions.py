"""Find a subject's ID in text, and replace it."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote, quote_plus

from django.db.models import Expression, F, Field, Func, Model, Q, TextField, Value
from django.db.models.functions import Cast
from django.db.models.lookups import IRegex

from deadletters.models.activity import ERASED
from queues.core.messages import as_uuid, stream_uuid

_TEXT_FIELDS = ("ArrayField", "BinaryField", "CharField", "JSONField", "TextField", "UUIDField")
# What stands between the type and the ID in `order 42`, `order:42`, `"order_id": "42"`, `"order", "id": "42"` and
# `orders%2F42`.
_SEPARATOR = r"""s?(?:(?:[_ .-]?|", ?"(?:subject_)?)id)?(?:[\s:=#/"'\\+_(-]|%3A|%3D|%2F|%20){1,8}"""
# Thai, Chinese, Japanese and other scripts without spaces between words. Their letters do not continue a Latin word.
_UNSPACED = r"\u0e00-\u109f\u1780-\u17ff\u2e80-\ud7ff"
_LETTER = rf"[^\W_{_UNSPACED}]"
# A word starts after an escape such as %20, \n or \u003c, although these end with a letter or a digit.
_ESCAPES = (
    r"%[0-9a-f]{2}",
    r"\\[nrt]",
    r"\\[0-7]{3}",
    r"\\x[0-9a-f]{2}",
    r"\\u00[0-7][0-9a-f]",
    r"\\u[2-9][0-9a-f]{3}",
)
_WORD_START = f"(?:(?<!{_LETTER})|{'|'.join(f'(?<={escape})' for escape in _ESCAPES)})"


class Mentions:
    """The occurrences of one subject's ID, in any case, and also URL-encoded or escaped.

    An ID that could be anything, such as 42, counts only next to the subject's type, as in "order 42". Nothing counts
    within one of `other_ids`, so that acme-corp can be erased without touching acme-corp-eu.
    """

    def __init__(self, subject_type: str, subject_id: str, other_ids: Iterable[str] = ()) -> None:
        self.type, self.id = subject_type, subject_id
        self.is_distinctive = _is_distinctive(subject_id)
        type_forms, id_forms = _list_forms(subject_type), _list_forms(subject_id)
        qualified = f"{type_forms}{_SEPARATOR}"
        stored_type = f'", "(?:subject_)?type": "{type_forms}"'  # jsonb writes a subject's ID before its type.
        # A stream's id is an unkeyed hash of its name, so it would confirm a guess at the ID.
        names = [f"{subject_type}:{subject_id}", f"{subject_type}-{subject_id}", *[subject_id] * self.is_distinctive]
        streams = "|".join(str(stream_uuid(name)) for name in names if not as_uuid(name))
        # PostgreSQL narrows the rows down with this pattern. It has no lookarounds, which are slow there.
        required = id_forms if self.is_distinctive else f"{qualified}{id_forms}|{id_forms}{stored_type}"
        self._sql_pattern = f"{required}|{streams}"

        # Neither jo.ann@shop.example nor ann@shop.example.org is ann@shop.example, and 42.5 is not 42.
        start = rf"{_WORD_START}(?<![^\W_][._-])" if "@" in subject_id else _WORD_START
        letter = _LETTER if subject_id[-1].isascii() else r"[^\W_]"
        end = rf"(?!{letter}|[.-]{letter})" if "@" in subject_id else rf"(?!{letter}|[._-]\d)"
        rest = f"{id_forms}{end}|{streams}"
        start = start if subject_id[0].isalnum() else ""
        self._anywhere = re.compile(rf"({_WORD_START}{qualified}|{start}){rest}", re.IGNORECASE)
        next_to_type = rf'({_WORD_START}{qualified}|id": "(?={id_forms}{stored_type})){rest}'
        self._regex = self._anywhere if self.is_distinctive else re.compile(next_to_type, re.IGNORECASE)

        others = {form for other in other_ids for form in (other, quote_plus(other), json.dumps(other)[1:-1])}
        others_pattern = "|".join(map(re.escape, sorted(others, key=len, reverse=True)))
        self._others = re.compile(f"((?i:{_WORD_START})(?:{others_pattern}){end})") if others else None

    def _split(self, text: str) -> list[str]:
        """Split a text at the IDs of other subjects, which are the parts at odd positions."""
        return self._others.split(text) if self._others else [text]

    def are_in(self, text: str) -> bool:
        return any(map(self._regex.search, self._split(text)[::2]))

    def are_in_filter(self, terms: Mapping[str, Any]) -> bool:
        """Return True if the terms of a letter filter name the subject, rather than another type with the same ID."""
        subject_type, _colon, subject_id = str(terms.get("subject", "")).partition(":")
        if subject_id == self.id and subject_type != self.type:
            terms = {**terms, "subject": ""}
        return any(self.are_in(str(value)) for value in terms.values())

    def redact(self, value: Any) -> Any:
        """Replace the ID in a text, or in the strings of a list or dictionary. Keys stay as they are."""
        if isinstance(value, list):
            return [self.redact(item) for item in value]
        if isinstance(value, dict):
            if (value.get("subject_type"), value.get("subject_id")) == (self.type, self.id):
                value = {**value, "subject_id": ERASED}
            return {key: self.redact(item) for key, item in value.items()}
        if not isinstance(value, str):
            return value
        parts = self._split(value)
        parts[::2] = [self._regex.sub(rf"\1{ERASED}", part) for part in parts[::2]]
        return "".join(parts)

    def redact_comment(self, comment: str) -> str:
        """Replace the ID in a text that is known to be about the subject, where even a bare 42 is the ID."""
        return self._anywhere.sub(rf"\1{ERASED}", comment)

    def as_filter(self, text: Expression) -> Q:
        """Return a condition that the rows with a mention meet, and a few others. Check them with `are_in`."""
        return Q(IRegex(text, self._sql_pattern))


def join_columns(model: type[Model], *names: str) -> Expression:
    """Return the named columns of a row as one text. The default is every column that can hold an ID."""
    fields = [field for field in list_text_fields(model) if field.name in names or not names]
    columns = [
        Func(F(field.attname), Value("escape"), function="encode", output_field=TextField())
        if field.get_internal_type() == "BinaryField"
        else Cast(field.attname, TextField())
        for field in fields
    ]
    return Func(Value("\n"), *columns, function="concat_ws", output_field=TextField())


def list_text_fields(model: type[Model]) -> "list[Field[Any, Any]]":
    return [field for field in model._meta.concrete_fields if field.get_internal_type() in _TEXT_FIELDS]


def _is_distinctive(subject_id: str) -> bool:
    """Return True if the ID is unlikely to be an ordinary word, a number or a date that stands for something else."""
    if re.fullmatch(r"[^@\s]+@[^@\s]+", subject_id):
        return True
    letters, digits = sum(map(str.isalpha, subject_id)), sum(map(str.isdigit, subject_id))
    if not letters:
        return digits >= 10
    return len(subject_id) >= (16 if subject_id.isalpha() else 8)


def _list_forms(text: str) -> str:
    """Return a pattern for the ways in which a text is stored, which PostgreSQL and Python both understand."""
    forms = set()
    for cased in (text, text.lower(), text.upper()):  # The database's locale may not know the cases of every letter.
        escaped = {json.dumps(cased, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False)}
        as_bytea = "".join(chr(byte) if byte < 128 else f"\\{byte:o}" for byte in cased.replace("\\", r"\\").encode())
        forms |= {cased, quote(cased), quote(cased, safe=""), quote_plus(cased), as_bytea, *escaped}
        forms |= {json.dumps(form, ensure_ascii=False)[1:-1] for form in escaped}  # JSON in a JSON string.
    forms = {form.lower() if form.isascii() else form for form in forms}
    patterns = (re.sub(r"[\\^$.|?*+()\[\]{}]", r"\\\g<0>", form) for form in sorted(forms, key=len, reverse=True))
    return f"(?:{'|'.join(patterns)})"
