"""Prepare a payload for editing, and restore its secrets afterwards.

Each secret is replaced by a numbered mask that the user can leave in place. Exact digits, key order and duplicate
keys survive the round trip.

An editor must learn nothing about a secret. So after an edit, the walker must again mask every value that was
restored, and nothing that the editor enters is compared with those values.

`parameters` names the positional arguments of a task. See `common.calls`.
"""

import difflib
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import repeat
from typing import Any

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.base.exceptions import field_error
from deadletters.common.json_text import MAX_DEPTH, Gap, JSONObject, JSONReader, RawJSON, dump_json
from deadletters.common.text import excerpt
from queues.core.payloads import exceeds_depth
from queues.masking.documents import Masked, mask
from queues.masking.text import MASK

MAX_DIFF_LINES = 2_000
MAX_COMPARED_LINES = 5_000
MAX_VALUES = 100_000
"""The most values in a payload that is patched, or edited in a browser. Each edit is masked several times."""
MAX_COPIES = 10
"""How often one mask may be used. Each use stands for a value of any size."""

_NUMBERED_MASK = re.compile(re.escape(MASK) + r"#(\d{1,9})#?")
_STAND_INS = (RawJSON("1"), "word", "x7Kq2mZ9vR4tW8bN3cY6hJ1dF5gL0pSa")
"""Values that look more and more like a secret. Some names, such as "tokens", do not hide every value."""


@dataclass(frozen=True, kw_only=True)
class Secret:
    """The key or value behind a numbered mask.

    Attributes:
        placeholder: The string shown in the editor.
        value: The original.
        shown: What the walker shows for it. That is a plain string if the sender wrote the mask's characters.
        stand_in: What represents it in the first check of an edit. For a value that is masked by its position, this is
            the least suspicious value that would be masked there.
        owner: For a key, a number that identifies its object.
    """

    placeholder: str
    value: Any
    shown: str
    stand_in: Any
    owner: int | None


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


def has_too_many_values(text: str) -> bool:
    """Return True if a JSON text has more than `MAX_VALUES` values."""
    if len(text) <= MAX_VALUES:
        return False
    reader = JSONReader(text, max_values=MAX_VALUES)
    reader.read()
    return reader.gap is Gap.TOO_LARGE


def dump_indented(value: Any) -> str:
    """Serialize a result of `parse` with one member per line."""
    return dump_json(value, newline="\n")


def mask_secrets(document: Any, parameters: str = "") -> tuple[Any, dict[int, Secret]]:
    """Replace the secrets in a result of `parse` with numbered masks. Return it and the secrets by number."""
    secrets: dict[int, Secret] = {}

    def number_mask(value: Any, shown: str, owner: int | None) -> str:
        number = len(secrets) + 1
        # A second "#" separates the number from digits that follow the mask.
        placeholder = re.sub(rf"{MASK}(?=([\d#])?)", lambda m: f"{MASK}#{number}{'#' if m[1] else ''}", shown)
        stand_in = _STAND_INS[0] if _is_masked_by_position(shown) else value
        secrets[number] = Secret(placeholder=placeholder, value=value, shown=shown, stand_in=stand_in, owner=owner)
        return placeholder

    draft = _replace_masked(document, mask(document, parameters), number_mask)
    if not secrets:
        return draft, secrets
    for stand_in in (*_STAND_INS[1:], None):
        shown = mask(_fill(draft, secrets, "stand_in"), parameters)
        exposed = list(_find_exposed(draft, shown, secrets))
        if not exposed:
            break
        for number, _path in exposed:
            secrets[number] = replace(secrets[number], stand_in=stand_in or secrets[number].value)
    return draft, secrets


def restore_secrets(document: Any, secrets: Mapping[int, Secret], parameters: str = "") -> Any:
    """Replace the numbered masks in an edited document with their original values.

    Store the result with its exact bytes if there are secrets. jsonb would sort a masked key among the editor's own.

    Raises:
        ValidationError: A mask has no known number ("unknown_mask"), the text around it was edited ("edited_mask"),
            it is used too often ("copied_mask"), or it is where its value could become known ("moved_mask").
    """
    restored = _fill(document, secrets, "value")
    if secrets:
        # Stand-ins are tried first, because a refusal that depended on the real value would describe that value.
        for candidate in (_fill(document, secrets, "stand_in"), restored):
            for _number, path in _find_exposed(document, mask(candidate, parameters), secrets):
                raise _refuse("moved_mask", path)
    return restored


def mask_new_secrets(document: Any, parameters: str = "") -> Any:
    """Mask the secrets that the user has entered, for a preview. Numbered masks are left unchanged."""

    def describe(value: Any, shown: str, _owner: int | None) -> str:
        if isinstance(value, str) and MASK in value:
            return value
        return _("%(mask)s (new)") % {"mask": MASK} if _is_masked_by_position(shown) else str(shown)

    return _replace_masked(document, mask(document, parameters), describe)


def _replace_masked(
    value: Any, shown: Any, convert: Callable[[Any, str, int | None], str], owner: int | None = None
) -> Any:
    """Copy a document, with `convert(original, shown, owner)` for each key and value that is shown with a mask."""
    if isinstance(shown, str) and MASK in shown:
        return convert(value, shown, owner)
    if isinstance(value, JSONObject):
        return JSONObject(
            (_replace_masked(key, shown_key, convert, id(value)), _replace_masked(child, shown[shown_key], convert))
            for (key, child), shown_key in zip(value, shown, strict=True)
        )
    if isinstance(value, list):
        return [_replace_masked(child, shown[index], convert) for index, child in enumerate(value)]
    return value


def _fill(document: Any, secrets: Mapping[int, Secret], attribute: str) -> Any:
    """Copy a document, with an attribute of each secret in the place of its mask. See `restore_secrets` for errors."""
    uses: Counter[int] = Counter()

    def find_secret(value: Any, path: tuple[str, ...], *, is_key: bool) -> Secret | None:
        number = _get_mask_number(value)
        if number is None:
            return None
        uses[number] += 1
        if code := _find_mask_error(value, secrets.get(number), uses=uses[number], is_key=is_key):
            raise _refuse(code, path)
        return secrets[number]

    def visit(value: Any, path: tuple[str, ...]) -> Any:
        if isinstance(value, JSONObject):
            keys = [(key, find_secret(key, path, is_key=True)) for key, _child in value]
            _check_masked_keys(keys, path)
            return JSONObject(
                (secret.value if secret else key, visit(child, (*path, ".", key)))
                for (key, secret), (_key, child) in zip(keys, value, strict=True)
            )
        if isinstance(value, list):
            return [visit(child, (*path, f"[{index}]")) for index, child in enumerate(value)]
        secret = find_secret(value, path, is_key=False)
        return getattr(secret, attribute) if secret else value

    return visit(document, ("$",))


def _find_mask_error(text: str, secret: Secret | None, *, uses: int, is_key: bool) -> str | None:
    """Return the code of the error if a text with a mask may not stand for its secret, or None if it may."""
    if secret is None:
        return "unknown_mask"
    if secret.placeholder != text:
        return "edited_mask"
    was_key = secret.owner is not None
    if is_key != was_key:
        return "moved_mask"
    if uses > MAX_COPIES:
        return "copied_mask"
    return None


def _check_masked_keys(keys: Sequence[tuple[str, Secret | None]], path: tuple[str, ...]) -> None:
    """Refuse masked keys that come from different objects, or stand beside a key that looks like a secret."""
    # A guess beside a masked key would be a duplicate key if it were right.
    owners = {secret.owner for _key, secret in keys if secret}
    if len(owners) > 1 or (owners and any(not secret and MASK in mask(key) for key, secret in keys)):
        raise _refuse("moved_mask", path)


def _find_exposed(
    value: Any, shown: Any, secrets: Mapping[int, Secret], path: tuple[str, ...] = ("$",)
) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield the number and path of each mask whose value the walker hides less than before.

    Keys are not checked, because the walker masks a key in the same way wherever it is.
    """
    if _is_masked_by_position(shown):
        return
    if isinstance(value, list):
        is_object = isinstance(value, JSONObject)
        for index, (member, shown_child) in enumerate(zip(value, _get_children(shown), strict=False)):
            if is_object:
                key, child = member
                yield from _find_exposed(child, shown_child, secrets, (*path, ".", key))
            else:
                yield from _find_exposed(member, shown_child, secrets, (*path, f"[{index}]"))
    elif (number := _get_mask_number(value)) is not None:
        before = secrets[number].shown
        if _is_masked_by_position(before) or shown != before:
            yield number, path


def _get_children(shown: Any) -> Iterable[Any]:
    """Return what the walker shows for each member of an object or array. If it shows no members, each is None."""
    if isinstance(shown, dict):
        return shown.values()
    if isinstance(shown, list):
        return shown
    return repeat(None)


def _get_mask_number(value: Any) -> int | None:
    """Return the number of the mask in a string, 0 if the mask has none, or None if there is no mask."""
    if not isinstance(value, str) or MASK not in value:
        return None
    match = _NUMBERED_MASK.search(value)
    return int(match[1]) if match else 0


def _is_masked_by_position(shown: Any) -> bool:
    return isinstance(shown, Masked) and shown.is_by_position


def _refuse(code: str, path: Sequence[str]) -> ValidationError:
    problems = {
        "unknown_mask": _("has an unknown mask at %(path)s; keep each mask with its number"),
        "edited_mask": _("has edited text around the mask at %(path)s; enter the whole value"),
        "copied_mask": _("has too many copies of the mask at %(path)s"),
        "moved_mask": _("has a mask at %(path)s, where its value would be shown"),
    }
    return field_error("payload", problems[code] % {"path": excerpt("".join(path), 300)}, code=code)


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
