"""Let a user edit a JSON payload without seeing its secrets.

`mask_secrets` produces a draft, whose masks are `MASK` followed by a number, such as "#1". After the edit,
`restore_secrets` puts the original values back. Exact digits, key order and duplicate keys are preserved.

An edit must not reveal a secret. A value is often masked only *by position*, for example because its key is "password".
Moving its mask to the key "comment" would expose it. `restore_secrets` therefore masks the edited payload again, and
rejects the edit if a secret is no longer hidden.

That check runs twice: first with dummy values (*stand-ins*), and then with the secrets. A rejection in the first run
says nothing about the real values. An edit never compares user input with a secret.

Throughout this module, `shown` is the output of `queues.masking.documents.mask` for a value, and `parameters` has the
names of a task's positional arguments (see `common.calls`).
"""

import difflib
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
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
"""The maximum number of values in a payload that is patched or edited in a browser. Each edit masks it repeatedly."""
MAX_COPIES = 10
"""How often one mask may appear in an edit. Each copy expands to the secret, which can have any size."""

_NUMBERED_MASK = re.compile(re.escape(MASK) + r"#(\d{1,9})#?")
_STAND_INS = (RawJSON("1"), "word", "x7Kq2mZ9vR4tW8bN3cY6hJ1dF5gL0pSa")
"""Dummy values, from the least to the most secret-looking.

Several are needed because some keys, such as "tokens", mask only the values that look like a secret.
"""


@dataclass(frozen=True, kw_only=True)
class Secret:
    """The original key or value behind a numbered mask.

    Attributes:
        placeholder: The string in the editor. It is `shown` with the number added to each mask.
        value: The original key or value.
        shown: The masked form, without a number. It is normally a `Masked` string. It is a plain `str` if the original
            already contained the mask's characters.
        stand_in: A dummy value that is masked at the same position, so that an edit can be checked without the secret.
            The original value is used instead if it is masked at any position, or if no dummy is masked at this one.
        owner: For a masked key, the `id()` of the object that contains it. None for a value.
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
    """Replace the secrets in a document from `parse` with numbered masks. Return `(draft, {number: secret})`."""
    secrets: dict[int, Secret] = {}

    def number_mask(value: Any, shown: str, owner: int | None) -> str:
        number = len(secrets) + 1
        # A second "#" separates the number from digits that follow the mask.
        placeholder = re.sub(rf"{MASK}(?=([\d#])?)", lambda m: f"{MASK}#{number}{'#' if m[1] else ''}", shown)
        # A value that is masked for its own text is hidden at any position, so it needs no dummy.
        stand_in = _STAND_INS[0] if _is_masked_by_position(shown) else value
        secrets[number] = Secret(placeholder=placeholder, value=value, shown=shown, stand_in=stand_in, owner=owner)
        return placeholder

    draft = _replace_masked(document, mask(document, parameters), number_mask)
    if not secrets:
        return draft, secrets
    # Find a stand-in for each secret. Fill the draft with the current stand-ins, and mask it. Each secret whose
    # stand-in stays visible gets the next of `_STAND_INS`. The final None falls back to the real value.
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

    If there are secrets, store the result as exact bytes, not as jsonb. jsonb sorts keys, so a user could add keys of
    their own, see where a masked key sorts among them, and so work out that key.

    Raises:
        ValidationError: A mask is misused. The code is one of these:
            - "unknown_mask": The mask has no known number.
            - "edited_mask": The text around the mask was edited.
            - "copied_mask": The mask is used too often.
            - "moved_mask": The mask was moved to a place where its value could become known.
    """
    restored = _fill(document, secrets, "value")
    if secrets:
        # Check the stand-ins first. A rejection that depended on the real value would tell the user something about it.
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
    """Return a copy of `value` in which each masked key or value is replaced by the result of `convert`.

    `shown` is the masked form of `value`. `convert` receives the original, its masked form and its `Secret.owner`.
    """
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
    """Return a copy of `document` in which each numbered mask is replaced by its secret.

    `attribute` is "value" to insert the real values, or "stand_in" for the dummy values. Masked keys always get their
    real value. Raises `ValidationError` if a mask is misused, as described in `restore_secrets`.
    """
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
    """Return the error code if `text` is an invalid use of the mask for `secret`, or None if it is valid."""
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
    """Raise `ValidationError` if the keys of one edited object could be used to guess a masked key.

    A user could put a guess next to a masked key, and see whether the two become duplicates. Two edits are therefore
    refused: adding a key that looks like a secret, and combining masked keys from different objects.
    """
    owners = {secret.owner for _key, secret in keys if secret}
    # Several owners mean that the masked keys come from different objects. A key that would be masked but has no
    # `secret` was added by the user.
    if len(owners) > 1 or (owners and any(not secret and MASK in mask(key) for key, secret in keys)):
        raise _refuse("moved_mask", path)


def _find_exposed(
    value: Any, shown: Any, secrets: Mapping[int, Secret], path: tuple[str, ...] = ("$",)
) -> Iterator[tuple[int, tuple[str, ...]]]:
    """Yield `(mask number, path)` for each secret that would no longer be masked as it was before the edit.

    `value` is the draft with its numbered masks. `shown` is the result of filling in those masks and masking the
    document again. Keys are not checked, because a key is masked in the same way wherever it is.
    """
    if _is_masked_by_position(shown):  # This whole value is hidden, including any secrets inside it.
        return
    if isinstance(value, list):
        is_object = isinstance(value, JSONObject)  # A `JSONObject` is a list of (key, value) pairs.
        for index, (member, shown_child) in enumerate(zip(value, _get_children(shown), strict=False)):
            if is_object:
                key, child = member
                yield from _find_exposed(child, shown_child, secrets, (*path, ".", key))
            else:
                yield from _find_exposed(member, shown_child, secrets, (*path, f"[{index}]"))
    elif (number := _get_mask_number(value)) is not None:
        before = secrets[number].shown
        # Its position no longer hides this secret. It is exposed if it relied on its position before the edit, or if
        # its own text is now masked differently.
        if _is_masked_by_position(before) or shown != before:
            yield number, path


def _get_children(shown: Any) -> Iterable[Any]:
    """Return the values in a masked object or array. For anything else, yield None for each child to be compared."""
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
    """Return True if a value is masked because of its key or its neighbours, rather than its own content."""
    return isinstance(shown, Masked) and shown.is_by_position


def _refuse(code: str, path: Sequence[str]) -> ValidationError:
    problems = {
        "unknown_mask": _("has an unknown mask at %(path)s; keep each mask with its number"),
        "edited_mask": _("has edited text around the mask at %(path)s; enter the whole value"),
        "copied_mask": _("has too many copies of the mask at %(path)s"),
        "moved_mask": _("has a mask at %(path)s, where its value would be shown"),
    }
    return field_error("payload", problems[code] % {"path": excerpt("".join(path), 300)}, code=code)


def diff_masked(
    before: str, after: str, secrets: Sequence[Mapping[int, Secret]] = (), *, context: int = 3
) -> Sequence[DiffLine]:
    """Return the diff of two texts with numbered masks, without the numbers. A mask that has no number is a change.

    `secrets` has the secrets of `before` and of `after`. Pass it only for a user who may reveal them, because the diff
    would confirm a guess. Without it, all numbered masks are equal.
    """
    numbers: dict[str, int] = {}

    def number_by_value(own_secrets: Mapping[int, Secret], match: re.Match[str]) -> str:
        secret = own_secrets.get(int(match[1]))
        value = dump_json(secret.value) if secret else ""
        return f"{MASK}#{numbers.setdefault(value, len(numbers))}#"

    old_secrets, new_secrets = secrets or ({}, {})
    before = _NUMBERED_MASK.sub(partial(number_by_value, old_secrets), before)
    after = _NUMBERED_MASK.sub(partial(number_by_value, new_secrets), after)
    return [
        replace(line, text=_NUMBERED_MASK.sub(MASK, line.text)) for line in diff_lines(before, after, context=context)
    ]


class _BoundedMatcher(difflib.SequenceMatcher[str]):
    """A `SequenceMatcher` with a limit on its work, because difflib takes cubic time in the worst case.

    After scanning a fixed number of lines, it stops looking for matches. The diff then shows the rest as replaced.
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
            if index == 0 and old_start > 0:  # Unchanged lines are left out before this hunk.
                lines.append(DiffLine(kind="gap", text=_("… line %(number)s") % {"number": f"{new_start + 1:,}"}))
            if operation == "equal":
                lines += [DiffLine(kind="same", text=text) for text in old[old_start:old_end]]
            else:
                lines += [DiffLine(kind="removed", text=text) for text in old[old_start:old_end]]
                lines += [DiffLine(kind="added", text=text) for text in new[new_start:new_end]]
    if (omitted := len(lines) - MAX_DIFF_LINES) > 0:
        message = ngettext("… %(count)s more line", "… %(count)s more lines", omitted) % {"count": f"{omitted:,}"}
        lines[MAX_DIFF_LINES:] = [DiffLine(kind="gap", text=message)]
    return lines
