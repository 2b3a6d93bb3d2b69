"""Prepare a payload for editing, and restore its secrets afterwards.

Each secret is replaced by a numbered mask that the user can leave in place. Exact digits, key order and duplicate
keys survive the round trip.
"""

import difflib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.core.exceptions import field_error
from deadletters.parsing.masked_json import MAX_DEPTH, RawJSON
from queues.core.payloads import exceeds_depth
from queues.core.redaction import MASK, find_secret_keys, is_secret_item, mask_text

MAX_DIFF_LINES = 2_000
MAX_COMPARED_LINES = 5_000

_NUMBERED_MASK = re.compile(re.escape(MASK) + r"#(\d{1,9})")
_encode = json.JSONEncoder(ensure_ascii=False).encode


class JSONObject(list[tuple[str, Any]]):
    """The (key, value) pairs of a JSON object, in order and including duplicates."""


@dataclass(frozen=True, kw_only=True)
class Secret:
    """The value behind a numbered mask.

    Attributes:
        placeholder: The string shown in the editor.
        value: The original value.
        masked_by_key: True if the value is masked because of its key, False if because of its content.
    """

    placeholder: str
    value: Any
    masked_by_key: bool


@dataclass(frozen=True, kw_only=True)
class DiffLine:
    """A line of a diff. `kind` is "same", "added", "removed" or "gap", which stands for omitted lines."""

    kind: str
    text: str


def parse(text: str, max_depth: int = MAX_DEPTH) -> Any:
    """Parse JSON, with objects as `JSONObject` and numbers as `RawJSON`.

    Raises:
        ValidationError: For the field "payload", with the code "too_deep" or "invalid_json".
    """
    if exceeds_depth(text, max_depth):
        raise field_error(
            "payload", _("is nested deeper than %(limit)s levels") % {"limit": max_depth}, code="too_deep"
        )
    if text.startswith("\ufeff"):
        raise field_error("payload", _("must not start with a byte order mark"), code="invalid_json")
    try:
        return json.loads(
            text, object_pairs_hook=JSONObject, parse_int=RawJSON, parse_float=RawJSON, parse_constant=_reject_constant
        )
    except json.JSONDecodeError as exc:
        params = {"line": f"{exc.lineno:,}", "column": f"{exc.colno:,}", "error": exc.msg}
        problem = _("is not valid JSON at line %(line)s, column %(column)s: %(error)s") % params
        raise field_error("payload", problem, code="invalid_json") from exc
    except (ValueError, RecursionError) as exc:
        raise field_error("payload", _("is not valid JSON: %(error)s") % {"error": exc}, code="invalid_json") from exc


def _reject_constant(name: str) -> Any:
    raise ValueError(_("%(name)s is not allowed") % {"name": name})


def dump_compact(value: Any) -> str:
    """Serialize a result of `parse` without whitespace."""
    return _dump(value, newline="")


def dump_indented(value: Any) -> str:
    """Serialize a result of `parse` with one member per line."""
    return _dump(value, newline="\n")


def _dump(value: Any, newline: str) -> str:
    """Serialize a value. `newline` is a line break plus the current indentation, or "" for compact output."""
    if isinstance(value, RawJSON):
        return value.text
    if not isinstance(value, list):
        # Escape lone surrogates, which neither HTML nor PostgreSQL can represent.
        return _encode(value).encode("utf-8", "backslashreplace").decode()
    child_newline, colon = (newline + "  ", ": ") if newline else ("", ":")
    if isinstance(value, JSONObject):
        opening, closing = "{", "}"
        members = [child_newline + dump_compact(key) + colon + _dump(child, child_newline) for key, child in value]
    else:
        opening, closing = "[", "]"
        members = [child_newline + _dump(child, child_newline) for child in value]
    return opening + ",".join(members) + (newline if members else "") + closing


def mask_secrets(document: Any) -> tuple[Any, dict[int, Secret]]:
    """Replace the secrets in a result of `parse` with numbered masks. Return it and the secrets by number."""
    secrets: dict[int, Secret] = {}

    def visit(value: Any, *, has_secret_key: bool = False) -> Any:
        if has_secret_key or (isinstance(value, str) and (MASK in value or mask_text(value) != value)):
            number = len(secrets) + 1
            placeholder = (MASK if has_secret_key else mask_text(value)).replace(MASK, f"{MASK}#{number}")
            secrets[number] = Secret(placeholder=placeholder, value=value, masked_by_key=has_secret_key)
            return placeholder
        if isinstance(value, JSONObject):
            secret_keys = find_secret_keys(value)
            return JSONObject((key, visit(child, has_secret_key=key in secret_keys)) for key, child in value)
        if isinstance(value, list):
            return [visit(child, has_secret_key=is_secret_item(value, index)) for index, child in enumerate(value)]
        return value

    return visit(document), secrets


def restore_secrets(document: Any, secrets: dict[int, Secret]) -> Any:
    """Replace the numbered masks in an edited document with their original values.

    Raises:
        ValidationError: A mask has no known number ("unknown_mask"), the text around it was edited ("edited_mask"),
            or it was moved to a key where its value would become visible ("moved_mask").
    """

    def visit(value: Any, path: tuple[str, ...], *, under_secret_key: bool) -> Any:
        if isinstance(value, JSONObject):
            # Pages use the last of duplicate keys, so an overridden "name" must not count as masking the value.
            secret_keys = find_secret_keys(dict(value).items())
            return JSONObject(
                (key, visit(child, (*path, f".{key}"), under_secret_key=under_secret_key or key in secret_keys))
                for key, child in value
            )
        if isinstance(value, list):
            return [
                visit(child, (*path, f"[{index}]"), under_secret_key=under_secret_key or is_secret_item(value, index))
                for index, child in enumerate(value)
            ]
        if not isinstance(value, str) or MASK not in value:
            return value

        match = _NUMBERED_MASK.search(value)
        secret = secrets.get(int(match[1])) if match else None
        if secret is None:
            code, problem = "unknown_mask", _("has an unknown mask at %(path)s; keep each mask with its number")
        elif secret.placeholder != value:
            code, problem = "edited_mask", _("has edited text around the mask at %(path)s; enter the whole value")
        elif secret.masked_by_key and not under_secret_key:
            code, problem = "moved_mask", _("has a mask at %(path)s, where its value would be shown")
        else:
            return secret.value
        raise field_error("payload", problem % {"path": "".join(path)}, code=code)

    return visit(document, ("$",), under_secret_key=False)


def mask_new_secrets(value: Any, *, has_secret_key: bool = False) -> Any:
    """Mask the secrets that the user has entered, for a preview. Existing masks are left unchanged."""
    if has_secret_key and not (isinstance(value, str) and _NUMBERED_MASK.fullmatch(value)):
        return _("%(mask)s (new)") % {"mask": MASK}
    if isinstance(value, JSONObject):
        secret_keys = find_secret_keys(value)
        return JSONObject((key, mask_new_secrets(child, has_secret_key=key in secret_keys)) for key, child in value)
    if isinstance(value, list):
        return [
            mask_new_secrets(child, has_secret_key=is_secret_item(value, index)) for index, child in enumerate(value)
        ]
    return mask_text(value) if isinstance(value, str) and MASK not in value else value


def strip_mask_numbers(text: str) -> str:
    """Replace numbered masks with plain ones."""
    return _NUMBERED_MASK.sub(MASK, text)


class _BoundedMatcher(difflib.SequenceMatcher[str]):
    """A matcher that reports the remaining ranges as replaced once it has scanned a fixed number of lines.

    difflib rescans a range after every match, which takes cubic time in the worst case.
    """

    remaining_lines = 20 * MAX_COMPARED_LINES

    def find_longest_match(
        self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None
    ) -> difflib.Match:
        self.remaining_lines -= (ahi or 0) - alo
        if self.remaining_lines < 0:
            return difflib.Match(alo, blo, 0)
        return super().find_longest_match(alo, ahi, blo, bhi)


def diff_lines(before: str, after: str, *, context: int = 3) -> Sequence[DiffLine]:
    """Return a diff with `context` unchanged lines around each change, or an empty list if the texts are equal."""
    old, new = before.splitlines(), after.splitlines()
    if max(len(old), len(new)) > MAX_COMPARED_LINES:
        message = _("Payloads with more than %(limit)s lines are not compared.") % {"limit": f"{MAX_COMPARED_LINES:,}"}
        return [DiffLine(kind="gap", text=message)]
    lines = []
    for hunk in _BoundedMatcher(a=old, b=new).get_grouped_opcodes(context):
        for index, (operation, old_start, old_end, new_start, new_end) in enumerate(hunk):
            if index == 0:
                lines.append(DiffLine(kind="gap", text=f"@@ -{old_start + 1} +{new_start + 1} @@"))
            if operation == "equal":
                lines += [DiffLine(kind="same", text=text) for text in old[old_start:old_end]]
            else:
                lines += [DiffLine(kind="removed", text=text) for text in old[old_start:old_end]]
                lines += [DiffLine(kind="added", text=text) for text in new[new_start:new_end]]
    if (omitted := len(lines) - MAX_DIFF_LINES) > 0:
        message = ngettext("… %(count)s more line", "… %(count)s more lines", omitted) % {"count": f"{omitted:,}"}
        lines[MAX_DIFF_LINES:] = [DiffLine(kind="gap", text=message)]
    return lines
