"""JSON as a tree of folding elements: masked, with every digit of a number, bounded."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.parsing.masked_json import mask_json_prefix
from deadletters.parsing.pointers import MAX_POINTER, join_pointer
from deadletters.templatetags.markup import fill, fill_each
from queues.core.payloads import measure_depth
from queues.core.redaction import MASK, find_secret_keys, is_secret_item, mask_and_truncate, mask_text
from queues.core.text import safe_str, truncate

MAX_CHARACTERS = 256 * 1024
MAX_DEPTH = 60
MAX_NODES = 3_000
MAX_CHILDREN = 500
MAX_TEXT = 4_000
MAX_CUT_TEXT = 16_000
MAX_MASKED = 100
OPEN_DEPTH = 3
OPEN_SIZE = 10
"""How many levels are open at first, and the largest branch among them; the outermost always is."""

NO_LABEL = SafeString("")


class Digits(str):
    """A number as it is written."""

    __slots__ = ()


@dataclass(frozen=True, kw_only=True)
class Drawn:
    """A JSON text as HTML; `masked`: where in it values are masked, as JSON pointers, at most MAX_MASKED of them."""

    html: SafeString
    masked: Sequence[str] = ()


def render(text: str, key: str | None = None) -> SafeString:
    """Render a JSON text, or the value of one of its keys; what is too deep or too long is shown as cut text."""
    return draw(text, key).html


def draw(text: str, key: str | None = None) -> Drawn:
    """Render the same, and say what of it is masked."""
    depth = measure_depth(text)
    if len(text) > MAX_CHARACTERS or depth > MAX_DEPTH:
        return Drawn(html=_as_text(text, depth))
    value = _parse(text)
    if key is not None and isinstance(value, dict):
        value = value.get(key, value)
    tree = _Tree()
    return Drawn(html=fill('<div class="tree">{}</div>', tree.node(value, 0)), masked=tree.masked)


def headers(metadata: str) -> Sequence[tuple[str, str]]:
    """Return the headers in a message's metadata, secrets masked."""
    pairs = list(_headers(metadata).items())[:MAX_CHILDREN]
    secret_keys = find_secret_keys(pairs)
    return [(name, MASK if name in secret_keys else mask_text(safe_str(given))) for name, given in pairs]


def masked_headers(metadata: str) -> Sequence[str]:
    """Return where among the headers values are masked, as JSON pointers."""
    tree = _Tree()
    tree.node(_headers(metadata), 0)
    return tree.masked


def _headers(metadata: str) -> dict[str, Any]:
    if len(metadata) > MAX_CHARACTERS or measure_depth(metadata) > MAX_DEPTH:
        return {}
    value = _parse(metadata)
    found = value.get("headers") if isinstance(value, dict) else None
    return found if isinstance(found, dict) else {}


def _as_text(text: str, depth: int) -> SafeString:
    note = _("Too large to show as a tree (%(size)s characters, %(depth)s levels); this is how it begins.")
    said = note % {"size": f"{len(text):,}", "depth": f"{depth:,}"}
    return fill('<p class="quiet">{}</p><pre class="raw">{}</pre>', said, mask_json_prefix(text, MAX_CUT_TEXT))


def _parse(text: str) -> Any:
    try:
        return json.loads(text, parse_int=Digits, parse_float=Digits, parse_constant=Digits)
    except ValueError:
        return text


class _Tree:
    """One tree being written; counts what it has written, so that a page stays small."""

    def __init__(self) -> None:
        self.left = MAX_NODES
        self.masked: list[str] = []

    def node(self, value: Any, depth: int, label: SafeString = NO_LABEL, place: str = "") -> SafeString:
        """Write a value behind its label: a key, or a place in a list; `place`: where it is, as a JSON pointer."""
        self.left -= 1
        if isinstance(value, dict) and value:
            return self._branch(label, "{}", len(value), depth, self._members(value, depth + 1, place))
        if isinstance(value, list) and value:
            return self._branch(label, "[]", len(value), depth, self._items(value, depth + 1, place))
        if isinstance(value, str) and not isinstance(value, Digits) and mask_text(value[:MAX_TEXT]) != value[:MAX_TEXT]:
            self._note(place)
        return fill("{}{}", label, _leaf(value))

    def _members(self, value: dict[str, Any], depth: int, place: str) -> Iterator[SafeString]:
        secret_keys = find_secret_keys(value.items())
        for name, child in value.items():
            label = fill('<span class="key">{}</span>: ', truncate(name, 200))
            here = join_pointer(place, name)
            if name in secret_keys:
                self._note(here)
                yield fill("{}{}", label, _mask())
            else:
                yield self.node(child, depth, label, here)

    def _items(self, value: list[Any], depth: int, place: str) -> Iterator[SafeString]:
        for at, child in enumerate(value):
            label = fill('<span class="index">{}</span> ', at)
            if is_secret_item(value, at):
                self._note(f"{place}/{at}")
                yield fill("{}{}", label, _mask())
            else:
                yield self.node(child, depth, label, f"{place}/{at}")

    def _note(self, place: str) -> None:
        if len(self.masked) < MAX_MASKED and len(place) <= MAX_POINTER:
            self.masked.append(place)

    def _branch(
        self, label: SafeString, braces: str, size: int, depth: int, children: Iterator[SafeString]
    ) -> SafeString:
        rows: list[tuple[SafeString]] = []
        while len(rows) < min(size, MAX_CHILDREN) and self.left > 0:
            rows.append((next(children),))
        if len(rows) < size:
            rows.append((fill('<span class="quiet">{}</span>', _("… %(n)s more") % {"n": f"{size - len(rows):,}"}),))
        return fill(
            "<details{}><summary>{}{} <span>{}</span> {}</summary><ul>{}</ul></details>",
            SafeString(" open") if depth == 0 or (depth < OPEN_DEPTH and size <= OPEN_SIZE) else "",
            label,
            braces[0],
            f"{size:,}",
            braces[1],
            fill_each("<li>{}</li>", rows),
        )


def _mask() -> SafeString:
    return fill('<span class="mask" title="{}">{}</span>', _("masked"), MASK)


def _leaf(value: Any) -> SafeString:
    if isinstance(value, Digits):
        return fill('<span class="number">{}</span>', truncate(value, MAX_TEXT))
    if isinstance(value, str):
        shown = json.dumps(mask_and_truncate(value, MAX_TEXT), ensure_ascii=False)
        return fill('<span class="string">{}</span>', shown)
    return fill('<span class="word">{}</span>', json.dumps(value))
