"""Find a subject's ID in stored text, and replace it with "[erased]".

The ID can appear in any case, URL-encoded or escaped. A short ID such as 42 can also appear by chance. `Mentions`
builds regular expressions that allow for both. A search has two stages: PostgreSQL selects candidate rows with
substrings and a simple pattern (`as_filter`), and Python checks each candidate with the exact pattern (`are_in`).
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote, quote_plus

from django.contrib.postgres.fields import ArrayField
from django.db.models import BooleanField, Expression, F, Field, Func, Model, Q, TextField, Value
from django.db.models.functions import Cast
from django.db.models.lookups import IRegex

from deadletters.common.failures.failure import shorten_id
from deadletters.models.activity import ERASED
from queues.core.messages import as_uuid, stream_uuid

_TEXT_FIELDS = ("ArrayField", "BinaryField", "CharField", "JSONField", "TextField", "UUIDField")
# Matches the text between the type and the ID in `order 42`, `order:42`, `"order_id": "42"`, `"order", "id": "42"` and
# `orders%2F42`.
_SEPARATOR = r"""s?(?:(?:[_ .-]?|", ?"(?:subject_)?)id)?(?:[\s:=#/"'\\+_(-]|%3A|%3D|%2F|%20){1,8}"""
# Thai, Chinese, Japanese and other scripts without spaces between words. Their letters do not continue a Latin word.
_UNSPACED = r"\u0e00-\u109f\u1780-\u17ff\u2e80-\ud7ff"
# A letter or digit that continues a word.
_LETTER = rf"[^\W_{_UNSPACED}]"
# Escapes such as %20, \n and \u003c end with a letter or a digit, but the text after them still starts a new word.
_ESCAPES = (
    r"%[0-9a-f]{2}",
    r"\\[nrt]",
    r"\\[0-7]{3}",
    r"\\x[0-9a-f]{2}",
    r"\\u00[0-7][0-9a-f]",
    r"\\u[2-9][0-9a-f]{3}",
)
_AFTER_ESCAPE = "|".join(f"(?<={escape})" for escape in _ESCAPES)
_WORD_START = f"(?:(?<!{_LETTER})|{_AFTER_ESCAPE})"
_METACHARACTER = re.compile(r"[\\^$.|?*+()\[\]{}]")
_MIN_SUBSTRING_LENGTH = 4  # Most texts have a shorter substring, such as 42, so testing for it would save no time.
# A number within a UUID, a date or a time is not a bare ID.
_UUID_OR_TIME = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\d(?:(?:T| (?=\d\d?:\d\d))[\d:.+]{4,24})?"
_UUID_LENGTH = 36
_NON_ASCII = re.compile(r"[^\x00-\x7f]")


class Mentions:
    """Finds and replaces the occurrences of one subject's ID, in any case, and also URL-encoded or escaped.

    A distinctive ID, such as an email address, matches wherever it is a whole word. Any other ID, such as 42, matches
    only next to the subject's type, as in "order 42".

    `other_ids` are similar IDs that belong to other subjects. They never count as mentions. For example, pass
    acme-corp-eu to leave it unchanged when acme-corp is erased.
    """

    def __init__(self, subject_type: str, subject_id: str, other_ids: Iterable[str] = ()) -> None:
        self.type, self.id = subject_type, subject_id
        self.is_distinctive = _is_distinctive(subject_id)
        forms = _list_forms(subject_id) | _list_forms(shorten_id(subject_id))
        type_forms, id_forms = _build_forms_pattern(_list_forms(subject_type)), _build_forms_pattern(forms)
        type_before = f"{type_forms}{_SEPARATOR}"
        type_after = f'", "(?:subject_)?type": "{type_forms}"'  # jsonb writes a subject's ID before its type.
        start, end = _build_start_pattern(subject_id), _build_end_pattern(subject_id)
        stream_ids = "|".join(self._list_stream_ids())

        # There are two patterns. For order 42:
        # - `anywhere` matches 42 as a whole word, with or without the type before it.
        # - `next_to_type` needs the type before the ID ("order 42") or after it (`"id": "42", "type": "order"`).
        # In both, group 1 is the text before the ID, such as "order ", which a redaction keeps. Both also match the
        # UUID of a stream that is named after the subject (see `_list_stream_ids`).
        id_or_stream = f"{id_forms}{end}|{stream_ids}"
        anywhere = f"({_WORD_START}{type_before}|{start}){id_or_stream}"
        next_to_type = f'({_WORD_START}{type_before}|id": "(?={id_forms}{type_after})){id_or_stream}'
        # In a match of `_bare` or `_counted`, group 1 is None unless the match is the ID.
        skipped = f"{_UUID_OR_TIME}|" if subject_id.isalnum() else ""
        self._bare = re.compile(skipped + anywhere, re.IGNORECASE)
        # "42-1" and "42_2027.pdf" may be about order 42, so they are counted, although they are not replaced.
        prefix_or_stream = rf"{id_forms}(?:{end}|(?=[_-]\d))|{stream_ids}"
        self._counted = re.compile(f"{skipped}({_WORD_START}{type_before}|{start}){prefix_or_stream}", re.IGNORECASE)
        # In a search, the ID starts a value or follows a space. "order:42" and the time "10:42" are something else.
        value_start = r"""(?:(?<![^\s"'“#=,])|(?<=payload:)|(?<=error:))"""
        self._searched = re.compile(f"{value_start}{id_forms}{end}(?!:)", re.IGNORECASE)
        self._forms = re.compile(id_forms, re.IGNORECASE)
        self._others = _compile_other_ids(other_ids, end)
        # Every mention contains one of these. Only ASCII is used, because its case does not depend on the locale.
        ascii_parts = {max(_NON_ASCII.split(form), key=len).lower() for form in forms}
        self._substrings = [*ascii_parts, *self._list_stream_ids()]

        # `_sql_pattern` is looser than `_regex`. It leaves out the lookarounds, which are slow in PostgreSQL.
        if self.is_distinctive:
            self._regex = re.compile(anywhere, re.IGNORECASE)
            self._sql_pattern = f"{id_forms}|{stream_ids}"
        else:
            self._regex = re.compile(next_to_type, re.IGNORECASE)
            self._sql_pattern = f"{type_before}{id_forms}|{id_forms}{type_after}|{stream_ids}"
        # This also matches the ID next to its type. A word can start after an escape, as in `_ESCAPES`.
        word_start = r"(?:%..|\\[0-9a-z]{1,5}|^|[^0-9a-z])" if subject_id[0].isalnum() else ""
        # Skip times such as 10:42, which most rows have.
        if subject_id.isdigit() and len(subject_id) <= 2 and not subject_type[-1].isdigit():
            word_start = r"(?:%..|\\[0-9a-z]{1,5}|^|[^0-9a-z:]|[^0-9]:|[^0-9][0-9]:)"
        self._sql_bare_pattern = f"{word_start}{id_forms}(?:$|[^0-9a-z])|{stream_ids}"

    def _list_stream_ids(self) -> list[str]:
        """Return the UUIDs of the message streams that could be named after the subject, such as "order:42".

        A stream's UUID is an unkeyed hash of its name, so anyone could use the UUID to confirm a guess at the ID. These
        UUIDs are therefore erased like the ID.
        """
        names = [f"{self.type}:{self.id}", f"{self.type}-{self.id}"]
        if self.is_distinctive:
            names.append(self.id)
        # A name that is already a UUID is not hashed, so it has no second form to search for.
        return [str(stream_uuid(name)) for name in names if not as_uuid(name)]

    def _split(self, text: str) -> list[str]:
        """Split `text` at the IDs of other subjects, as `[text, other ID, text, other ID, ..., text]`."""
        return self._others.split(text) if self._others else [text]

    def are_in(self, text: str) -> bool:
        """Return True if `text` mentions the subject's ID."""
        between_other_ids = self._split(text)[::2]
        return any(map(self._regex.search, between_other_ids))

    def are_in_filter(self, terms: Mapping[str, Any]) -> bool:
        """Return True if the values of a letter filter, such as `{"subject": "order:42"}`, mention the subject.

        When customer 42 is erased, a filter for the subject "order:42" does not count as a mention.
        """
        subject_type, _colon, subject_id = str(terms.get("subject", "")).partition(":")
        if subject_id == self.id and subject_type != self.type:
            terms = {**terms, "subject": ""}
        return any(self.are_in(str(value)) for value in terms.values())

    def redact(self, value: Any, *, is_own: bool = False) -> Any:
        """Return a copy of a string, list or dictionary with the ID replaced. Dictionary keys are not changed.

        With `is_own`, the value is known to be about the subject, so a bare ID is replaced too.
        """
        if isinstance(value, list):
            return [self.redact(item, is_own=is_own) for item in value]
        if isinstance(value, dict):
            # The patterns see one string at a time, so they would miss a short ID whose type is under another key.
            if value.get("subject_type") == self.type and value.get("subject_id") == self.id:
                value, is_own = {**value, "subject_id": ERASED}, True
            return {key: self.redact(item, is_own=is_own) for key, item in value.items()}
        if not isinstance(value, str):
            return value
        parts = self._split(value)
        parts[::2] = [self._regex.sub(rf"\1{ERASED}", part) for part in parts[::2]]
        if is_own and not self.is_distinctive:
            parts[::2] = [self._bare.sub(_replace_bare, part) for part in parts[::2]]
        return "".join(parts)

    def redact_search(self, search: Any) -> Any:
        """Replace even a bare ID in a recorded search: a filter's terms, or a description such as "Letters (Text: 42)".

        A description without terms, such as "42 selected letters", is returned unchanged.
        """
        if isinstance(search, dict):
            return {name: self._redact_searched(value) for name, value in search.items()}
        if not isinstance(search, str):
            return search
        start, colon, terms = search.partition(": ")
        return start + colon + self._redact_searched(terms)

    def _redact_searched(self, value: Any) -> Any:
        if not isinstance(value, str):
            return value
        parts = self._split(value)
        parts[::2] = [self._searched.sub(ERASED, part) for part in parts[::2]]
        return "".join(parts)

    def has_bare_id(self, text: str) -> bool:
        """Return True if `text` has the ID as a word, with or without its type."""
        for part in self._split(text)[::2]:
            # `_counted` is slow, so try it only around each occurrence.
            for form in self._forms.finditer(part):
                nearby = self._counted.finditer(part, max(form.start() - _UUID_LENGTH, 0), form.end() + _UUID_LENGTH)
                if any(match[1] is not None and match.end() == form.end() for match in nearby):
                    return True
        return False

    def as_filter(self, text: Expression | F, *, with_bare: bool = False) -> Q:
        """Return a query condition that selects the rows whose `text` may mention the ID, or may have the bare ID.

        The condition also matches some other rows, so check each result with `are_in` or `has_bare_id`.
        """
        pattern = self._sql_bare_pattern if with_bare else self._sql_pattern
        if min(map(len, self._substrings)) < _MIN_SUBSTRING_LENGTH:
            return Q(IRegex(text, pattern))
        return Q(_Search(text, Cast(Value(self._substrings), ArrayField(TextField())), Value(pattern)))


def _replace_bare(match: re.Match[str]) -> str:
    return match[0] if match[1] is None else match[1] + ERASED


class _Search(Func):
    """`_Search(text, substrings, pattern)` is true if the text has any of the substrings, and matches the pattern.

    Both tests ignore case. The substrings must be lower-case ASCII. They are tested first, which is faster.
    """

    output_field = BooleanField()
    # `OFFSET 0` makes PostgreSQL build the text only once. The collation "C" is the fastest at changing case.
    template = """(
        SELECT CASE WHEN EXISTS (SELECT FROM unnest(substrings) AS part WHERE strpos(lowercase, part) > 0)
                    THEN original ~* pattern ELSE false END
          FROM (SELECT *, lower(original COLLATE "C") AS lowercase
                  FROM (SELECT %(expressions)s OFFSET 0) AS given(original, substrings, pattern) OFFSET 0) AS searched)
    """


def join_columns(model: type[Model], *names: str) -> Expression:
    """Return an SQL expression that joins the named columns into one text. Without `names`, join all text columns."""
    fields = list_text_fields(model)
    if names:
        fields = [field for field in fields if field.name in names]
    return Func(Value("\n"), *map(_cast_to_text, fields), function="concat_ws", output_field=TextField())


def _cast_to_text(field: Field[Any, Any]) -> Expression:
    if field.get_internal_type() == "BinaryField":  # A cast would give hexadecimal digits.
        return Func(F(field.attname), Value("escape"), function="encode", output_field=TextField())
    return Cast(field.attname, TextField())


def list_text_fields(model: type[Model]) -> list[Field[Any, Any]]:
    """Return the fields of a model that can contain a subject's ID."""
    return [field for field in model._meta.concrete_fields if field.get_internal_type() in _TEXT_FIELDS]


def _is_distinctive(subject_id: str) -> bool:
    """Return True if the ID is unusual enough not to appear in a text by chance, as a word, a number or a date."""
    if re.fullmatch(r"[^@\s]+@[^@\s]+", subject_id):  # An email address
        return True
    if subject_id.isalpha():  # Only letters, so it could be an ordinary word
        return len(subject_id) >= 16
    if any(map(str.isalpha, subject_id)):  # Letters with digits or punctuation
        return len(subject_id) >= 8
    digit_count = sum(map(str.isdigit, subject_id))
    return digit_count >= 10


def _list_forms(text: str) -> set[str]:
    """Return `text` as it is, URL-encoded, and escaped for JSON or `bytea`."""
    forms: set[str] = set()
    for cased in (text, text.lower(), text.upper()):  # The database's locale may not know the cases of every letter.
        in_json = {_escape_json(cased, ensure_ascii=True), _escape_json(cased, ensure_ascii=False)}
        forms |= {cased, quote(cased), quote(cased, safe=""), quote_plus(cased), _escape_bytea(cased), *in_json}
        forms |= {_escape_json(form, ensure_ascii=False) for form in in_json}  # JSON in a JSON string.
    return {form.lower() if form.isascii() else form for form in forms}


def _build_forms_pattern(forms: Iterable[str]) -> str:
    """Return a pattern that matches any of `forms`, and is valid in both PostgreSQL and Python."""
    longest_first = sorted(forms, key=len, reverse=True)
    alternatives = "|".join(_METACHARACTER.sub(r"\\\g<0>", form) for form in longest_first)
    return f"(?:{alternatives})"


def _escape_json(text: str, *, ensure_ascii: bool) -> str:
    """Return a text as it stands between the quotes of a JSON string."""
    return json.dumps(text, ensure_ascii=ensure_ascii)[1:-1]


def _escape_bytea(text: str) -> str:
    """Return the UTF-8 bytes of a text as PostgreSQL's `encode(bytes, 'escape')` shows them."""
    data = text.replace("\\", r"\\").encode()
    return "".join(chr(byte) if byte < 128 else f"\\{byte:o}" for byte in data)


def _build_start_pattern(subject_id: str) -> str:
    """Return a lookbehind that stops the ID from matching the end of a longer word, such as 42 in 142."""
    if not subject_id[0].isalnum():
        return ""
    if "@" in subject_id:  # jo.ann@shop.example is not ann@shop.example.
        return rf"{_WORD_START}(?<![^\W_][._-])"
    return _WORD_START


def _build_end_pattern(subject_id: str) -> str:
    """Return a lookahead that stops the ID from matching the start of a longer word, such as 42 in 421."""
    # A Chinese or Thai letter, for example, continues the ID only if the ID ends in a non-ASCII character.
    letter = _LETTER if subject_id[-1].isascii() else r"[^\W_]"
    if "@" in subject_id:  # ann@shop.example.org is not ann@shop.example.
        return rf"(?!{letter}|[.-]{letter})"
    return rf"(?!{letter}|[._-]\d)"  # 42.5 is not 42.


def _compile_other_ids(other_ids: Iterable[str], end: str) -> re.Pattern[str] | None:
    """Compile a case-sensitive pattern that captures any of `other_ids`, or return None if there are none."""
    forms: set[str] = set()
    for other_id in other_ids:
        forms.update((other_id, quote_plus(other_id), _escape_json(other_id, ensure_ascii=True)))
    if not forms:
        return None
    longest_first = sorted(forms, key=len, reverse=True)
    alternatives = "|".join(map(re.escape, longest_first))
    return re.compile(f"((?i:{_WORD_START})(?:{alternatives}){end})")
