"""Mask the secrets in a JSON value. Display, exports, search, reveal and editing all use this one walker.

`masking.text` decides which names and texts are secret. This module applies those rules to every key and value, at any
size and depth. A value is either examined completely or hidden, because a part of a secret may not be recognised. The
limits are counts rather than seconds, so every process gets the same result.
"""

import re
import sys
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Any, Self

from deadletters.common.argument_reprs import REPR_HEADERS
from deadletters.common.calls import BUILD_SEPARATOR, HIDDEN, UNREGISTERED, get_linked_parameters, name_positions
from deadletters.common.json_text import (
    MAX_DEPTH,
    Gap,
    JSONObject,
    JSONReader,
    RawJSON,
    dump_json,
    read_document,
)
from deadletters.common.text import join_pointer, make_storable
from queues.masking.text import MASK, MAX_STEPS, TOO_COMPLEX, Budget, find_secret_keys, is_secret_item, mask_text

WALKER_VERSION = 5
"""Increase this when a change to this module or to `quoted` changes its results, so that stored views are rebuilt."""

MAX_VALUES = 50_000
MAX_CHARACTERS = 1_000_000
"""The characters that are examined in all the keys and values of a document, and in any one of them."""

_MAX_DIGITS = 4_000
"""A longer number is hidden, because clients such as `json.loads` would reject the whole response."""
_MAX_LATER_BUILDS = 20  # As in deadletters_get_later_parameters.
_MAX_NAME_LENGTH = 100
_MAX_ESCAPE_LEVELS = 10
_DOCUMENT_COST = 4
"""Each attempt to read JSON inside a string counts as this many further values."""
# Each alternative starts with a character, so that a search can skip ahead to it.
_JSON_START = re.compile(r"""\{\s*+" | \[\s*+["{\[] | "(?<!\\")(?=[\[{ ]{0,9}+\\)""", re.VERBOSE)
_TRUNCATION_MARKER = re.compile(r"… \(truncated, [\d,]+ characters\)\Z")
_SCIENTIFIC_INTEGER = re.compile(r"\d\.\d{11,18}[eE]\+?1\d")

_BYTES_KEYS = frozenset({"$base64", "$text", "body_base64", "data_base64"})
"""The keys under which `typed_json`, JSON Lines and CloudEvents store bytes or escaped text."""
_REPR_HEADERS = {"argsrepr": "(...)", "kwargsrepr": "{...}"}
"""Celery's truncated previews of a task's arguments, and the values that say nothing about them."""
_UNREAD_SIBLINGS = {"name": "password", "kty": "RSA", "__type__": "base64", "properties": {"body_encoding": "base64"}}
"""The worst that the unread members of an object could say about the others."""
_REASONS = {
    Gap.TOO_DEEP: "Values that are nested too deeply to be masked are hidden.",
    Gap.TOO_LARGE: "Values beyond the size that can be masked are hidden.",
    Gap.INVALID: "The text is not valid JSON.",
    None: "",
}


class Masked(str):
    """The text that is shown instead of a key or value. It contains `MASK`.

    Attributes:
        original: What it replaces, or a `Gap`. Only the audited reveal and the editor may use it.
        is_by_position: The value is masked because of its key or its neighbours, and might be shown elsewhere.
    """

    __slots__ = ("is_by_position", "original")
    original: Any
    is_by_position: bool

    def __new__(cls, text: str, original: Any = None, *, is_by_position: bool = False) -> Self:
        masked = super().__new__(cls, text)
        masked.original = original
        masked.is_by_position = is_by_position
        return masked


@dataclass(frozen=True)
class MaskedJSON:
    """A masked document.

    Attributes:
        value: The result of `mask`, or None if nothing can be shown.
        hidden_reason: A sentence that says why all or part of the document was not examined and is hidden, or "".
        is_decoded: The document is a decoder's view of bytes that are not JSON.
        has_decoder_error: A configured decoder has raised an exception. It may succeed later.
        secrets: Each masked value, including those of JSON inside strings. See `masking.quoted`.
    """

    value: Any
    hidden_reason: str = ""
    is_decoded: bool = False
    has_decoder_error: bool = False
    secrets: Sequence[Masked] = field(default=(), compare=False, repr=False)

    @cached_property
    def text(self) -> str:
        """The value as compact JSON."""
        return dump_json(self.value)

    @property
    def is_hidden(self) -> bool:
        return self.value is None and bool(self.hidden_reason)

    def get(self, key: str) -> "MaskedJSON | None":
        """Return a member of an object, or None if there is no such member."""
        return MaskedJSON(self.value[key]) if isinstance(self.value, dict) and key in self.value else None

    def iter_secrets(self, max_pointer: int = 500) -> Iterator[tuple[str, Masked]]:
        """Yield each masked value whose original was read, with its JSON Pointer, unless that is too long.

        The pointers consist of masked keys, so they can be shown.
        """

        def visit(value: Any, pointer: str) -> Iterator[tuple[str, Masked]]:
            if isinstance(value, Masked) and not isinstance(value.original, Gap):
                yield pointer, value
            elif isinstance(value, dict | list):
                children = value.items() if isinstance(value, dict) else enumerate(value)
                for key, child in children:
                    child_pointer = join_pointer(pointer, str(key))
                    if len(child_pointer) <= max_pointer:
                        yield from visit(child, child_pointer)

        return visit(self.value, "")


def mask_json(
    text: str,
    *,
    is_complete: bool = True,
    max_steps: int = MAX_STEPS,
    parameters: str = "",
    only: Set[str] | None = None,
) -> MaskedJSON:
    """Mask a JSON text of any size and depth. Any other text is hidden.

    Args:
        text: The text to mask.
        is_complete: False if `text` is only the beginning of the document.
        max_steps: The `Budget` that all its keys and values share.
        parameters: If the text is the payload of a task, the names of its positional arguments. See `common.calls`.
        only: The keys that the caller reads, at any depth. Other members may be left out, which saves time.
    """
    value, gap = read_document(text, max_values=MAX_VALUES, is_complete=is_complete)
    if gap is Gap.INVALID:
        return MaskedJSON(None, _REASONS[gap])
    if isinstance(value, Gap):
        return MaskedJSON(None, _REASONS[value])
    walker = _Walker(characters_left=MAX_CHARACTERS, values_left=MAX_VALUES, budget=Budget(max_steps), only=only)
    masked = walker.visit_payload(value, parameters)
    return MaskedJSON(masked, _REASONS[gap or walker.hidden_reason], secrets=walker.secrets)


def mask(value: Any, parameters: str = "") -> Any:
    """Return a copy of a parsed value in which each secret is a `Masked` text. The caller limits the value's size.

    Objects become dicts with the same number and order of members. A key that would repeat an earlier one gets a
    suffix such as " (2)". NUL and lone surrogates are escaped. For `parameters`, see `mask_json`.
    """
    walker = _Walker(characters_left=sys.maxsize, values_left=sys.maxsize, budget=Budget())
    return walker.visit_payload(value, parameters)


@dataclass(kw_only=True)
class _Walker:
    """Masks one document.

    Attributes:
        characters: How many more characters may be examined.
        values: How many more values may be read from JSON inside strings.
        budget: How much more work the rules may do.
        only, masked_keys: See `mask_json`. Those few keys are masked only once.
        masks: How many keys and values have been masked.
        secret_arguments: By their `id()`, the `args` and `kwargs` of tasks, with the indexes or keys of their secrets.
        linked_parameters: The parameters of the tasks whose signatures may be in the document, in each build.
        masks_unnamed: The task was unregistered, so any positional string without a name may be a secret.
    """

    characters_left: int
    values_left: int
    budget: Budget
    only: Set[str] | None = None
    masked_keys: dict[str, str] = field(default_factory=dict)
    mask_count: int = 0
    secrets: list[Masked] = field(default_factory=list)
    escape_level: int = 0
    hidden_reason: Gap | None = None
    secret_arguments: dict[int, tuple[Any, set[Any]]] = field(default_factory=dict)
    linked_parameters: dict[str, list[str]] = field(default_factory=dict)
    masks_unnamed: bool = False

    def visit_payload(self, payload: Any, parameters: str) -> Any:
        if parameters and isinstance(payload, Mapping | list | tuple):
            call = _get_pairs(payload) or list(zip(("args", "kwargs"), payload, strict=False))
            self.masks_unnamed = parameters.endswith(UNREGISTERED)
            if self.masks_unnamed:
                self.mark_unnamed(call, parameters)
            _, _, after_marker = parameters.partition(HIDDEN)
            hidden_arguments, _, _ = after_marker.partition(BUILD_SEPARATOR)
            self.mark_hidden(call, set(hidden_arguments.split()))
            for build_parameters in parameters.split(BUILD_SEPARATOR, _MAX_LATER_BUILDS + 1):
                self.mark_arguments(call, build_parameters)
                for task, names in get_linked_parameters(build_parameters).items():
                    self.linked_parameters.setdefault(task, []).append(names)
        members = dict(_get_pairs(payload))
        is_hook_message = {"dead_letter_id", "occurrence_count", "failure"} <= members.keys()
        if is_hook_message:
            # The message of a dead-letter hook copies an error, which can quote the secrets of another payload.
            self.secret_arguments[id(members["failure"])] = members["failure"], {"text", "detail"}
        return self.visit(payload)

    def get_marks(self, container: Any) -> set[Any]:
        """Return the set of marked indexes or keys of a list or object, for the caller to add to."""
        _, marks = self.secret_arguments.setdefault(id(container), (container, set()))
        return marks

    def mark_arguments(self, call: Sequence[tuple[Any, Any]], parameters: str, skip: int = 0) -> None:
        """Find the arguments that would be masked if they had all been passed by keyword.

        Unlike `read_arguments`, this accepts a call that is truncated or has duplicate keys. The first `skip`
        positional arguments are not in the call yet.
        """
        arguments = []
        for member, part in call:
            if member == "kwargs":
                arguments += [(part, key, key, value) for key, value in _get_pairs(part)]
            elif member == "args" and type(part) in (list, tuple):
                names = name_positions(parameters, skip + len(part))[skip:]
                arguments += [(part, index, names[index].lstrip("*"), value) for index, value in enumerate(part)]
        # `visit_object` examines longer keys, within the limits of the document.
        items = [(name, _unwrap(value)) for *_, name, value in arguments if 0 < len(str(name)) <= _MAX_NAME_LENGTH]
        secret_names = find_secret_keys(items)
        for part, key, name, _ in arguments:
            if name in secret_names:
                self.get_marks(part).add(key)

    def mark_hidden(self, call: Sequence[tuple[Any, Any]], hidden_arguments: Collection[str]) -> None:
        """Mark the arguments of a call that its sender has hidden. `members` has the words that follow `HIDDEN`."""
        for member, part in call:
            if member in hidden_arguments:
                keys = range(len(part)) if type(part) in (list, tuple) else dict(_get_pairs(part))
                hidden = (key for key in keys if f"{member}:{key}" not in hidden_arguments)
                self.get_marks(part).update(hidden)

    def mark_hidden_signature(self, pairs: Sequence[tuple[Any, Any]]) -> None:
        """If an object is a Celery signature, mark the arguments for which its options have a repr."""
        members = dict(pairs)
        if "task" in members and (options := dict(_get_pairs(members.get("options")))):
            hidden = [member for member, name in REPR_HEADERS.items() if options.get(name) is not None]
            if hidden and members.get("subtask_type"):
                # A group or chain passes its options on to its tasks, which are among its own keyword arguments.
                hidden = list(REPR_HEADERS)
            self.mark_hidden(pairs, hidden)

    def mark_unnamed(self, call: Sequence[tuple[Any, Any]], parameters: str = "") -> None:
        """Mark unnamed positional strings as secrets, also inside lists. Objects are masked by their keys."""
        pending: list[tuple[Any, int]] = []
        for member, part in call:
            if member in ("args", "it") and type(part) in (list, tuple):  # "it" has the rows of Celery's maps.
                names = name_positions(parameters, len(part))
                pending += [(part, index) for index, name in enumerate(names) if not name.isidentifier()]
        while pending:
            part, index = pending.pop()
            value = _unwrap(part[index])
            if type(value) in (list, tuple):
                pending += [(value, position) for position in range(len(value))]
            elif isinstance(value, str) and not isinstance(value, Gap):
                self.get_marks(part).add(index)

    def mark_workflow_step(self, pairs: Sequence[tuple[Any, Any]]) -> None:
        """If an object is a step of an unregistered task's workflow, mark its unnamed positional strings."""
        if task := dict(pairs).get("task"):
            parameters = self.linked_parameters.get(task, [""])[0] if isinstance(task, str) else ""
            self.mark_unnamed(pairs, parameters)

    def mark_signature(self, pairs: Sequence[tuple[Any, Any]]) -> None:
        """If an object is the Celery signature of a task whose parameters are known, find its secret arguments."""
        members = dict(pairs)
        task = members.get("task")
        if isinstance(task, str) and task in self.linked_parameters:
            # Celery may prepend a result, or for an error callback the request, the exception and the traceback.
            prepended_counts = (0,) if members.get("immutable") is True else (0, 1, 3)
            for skip in prepended_counts:
                for parameters in self.linked_parameters[task]:
                    self.mark_arguments(pairs, parameters, skip)
        elif type(members.get("it")) in (list, tuple):
            mapped_signature = dict(_get_pairs(task))
            self.mark_mapped_arguments(mapped_signature.get("task"), members["it"])

    def mark_mapped_arguments(self, task: Any, rows: Sequence[Any]) -> None:
        """Find the secrets in the rows of Celery's `starmap` and `chunks`, or in the single arguments of its `map`."""
        if not isinstance(task, str):
            return
        for parameters in self.linked_parameters.get(task, ()):
            first_name = name_positions(parameters, 1)[0].lstrip("*")
            for index, row in enumerate(rows):
                self.mark_arguments([("args", row)], parameters)
                if find_secret_keys([(first_name, _unwrap(row))]):
                    self.get_marks(rows).add(index)

    def visit(self, value: Any, depth: int = 0, *, is_secret: bool = False) -> Any:
        if is_secret:
            self.mask_count += 1
            self.secrets.append(Masked(MASK, value, is_by_position=True))
            return self.secrets[-1]
        if isinstance(value, Gap):
            # Broken JSON is found only inside strings. The sender's text ends there, so it is not a limit of ours.
            return "…" if value is Gap.INVALID else self.hide(value, value)
        if value is None or isinstance(value, bool):
            return value
        if not isinstance(value, Mapping | list | tuple):
            return self.visit_scalar(value, depth)
        if depth >= MAX_DEPTH:
            return self.hide(value, Gap.TOO_DEEP)
        _, marks = self.secret_arguments.get(id(value), (value, frozenset()))
        if isinstance(value, Mapping | JSONObject):
            return self.visit_object(_get_pairs(value), depth + 1, marks)
        items = [_unwrap(item) for item in value if item is not Gap.TOO_LARGE and item is not Gap.INVALID]
        return [
            self.visit(item, depth + 1, is_secret=index in marks or is_secret_item(items, index))
            for index, item in enumerate(value)
        ]

    def visit_object(self, pairs: Sequence[tuple[Any, Any]], depth: int, marks: Set[Any]) -> dict[Any, Any]:
        if self.masks_unnamed and depth > 1:
            self.mark_workflow_step(pairs)
        if self.linked_parameters:
            self.mark_signature(pairs)
        self.mark_hidden_signature(pairs)
        siblings = pairs
        pairs, keys = self.visit_keys(siblings, depth)
        # The rules do not get a key that is too long to examine. Its value is masked instead.
        unread = {original for key, (original, _) in zip(keys, pairs, strict=True) if key == _describe(Gap.TOO_LARGE)}
        secret_keys = _find_secret_members(siblings, unread) | marks

        result: dict[Any, Any] = {}
        repeats: Counter[Any] = Counter()
        for key, (original_key, value) in zip(keys, pairs, strict=True):
            unique_key = key
            while unique_key in result:
                repeats[key] += 1
                unique_key = f"{key} ({repeats[key] + 1})"
            if isinstance(key, Masked):
                unique_key = Masked(unique_key, original_key)
            result[unique_key] = self.visit(value, depth, is_secret=original_key in secret_keys)
            if original_key in _REPR_HEADERS and original_key in secret_keys:
                self.secrets.pop()  # The payload tells which of these arguments are secret.
        return result

    def visit_keys(self, pairs: Sequence[tuple[Any, Any]], depth: int) -> tuple[Sequence[tuple[Any, Any]], list[Any]]:
        """Return the members of an object that `only` selects, and their masked keys."""
        if self.only is None or self.escape_level:
            return pairs, [self.visit(key, depth) for key, _ in pairs]
        selected = [(key, value) for key, value in pairs if key in self.only or len(key) > _MAX_NAME_LENGTH]
        self.masked_keys |= {key: self.visit(key, depth) for key, _ in selected if key not in self.masked_keys}
        return selected, [self.masked_keys[key] for key, _ in selected]

    def visit_scalar(self, value: Any, depth: int) -> Any:
        text = value.text if isinstance(value, RawJSON) else str(value)
        max_length = MAX_CHARACTERS if isinstance(value, str) else _MAX_DIGITS
        if len(text) > min(self.characters_left, max_length):
            return self.hide(value, Gap.TOO_LARGE)
        self.characters_left -= len(text)
        if isinstance(value, str):
            masked = self.mask_string(text, depth)
        else:
            if _SCIENTIFIC_INTEGER.fullmatch(text):  # A card number that has passed through a double.
                text = f"{Decimal(text):f}"
            masked = mask_text(text)
        if masked == TOO_COMPLEX:
            return self.hide(value, Gap.TOO_LARGE)
        if masked == text:
            return make_storable(text) if isinstance(value, str) else value
        self.mask_count += 1
        self.secrets.append(Masked(make_storable(masked), value))
        return self.secrets[-1]

    def mask_string(self, text: str, depth: int) -> str:
        """Mask the JSON documents in a text by their structure, and then the text as a whole."""
        parts: list[str] = []
        copied = 0  # `parts` replaces the text before this offset.
        index = 0  # The search for the next document starts here.
        is_complete = not _TRUNCATION_MARKER.search(text[-50:])  # It may have been truncated before it was stored.
        while start := _JSON_START.search(text, index):
            if self.escape_level == _MAX_ESCAPE_LEVELS:
                return self.hide(text, Gap.TOO_DEEP)
            reader = JSONReader(text, start.start(), max_values=self.values_left, is_complete=is_complete)
            value = reader.read()
            mask_count_before = self.mask_count
            self.values_left -= reader.values + _DOCUMENT_COST
            self.escape_level += 1
            masked = self.visit(value, depth)
            self.escape_level -= 1
            index = max(reader.index, start.start() + 1)
            if self.mask_count > mask_count_before:
                parts += [text[copied : start.start()], dump_json(masked)]
                if reader.gap:  # After a syntax error, nothing shows where the secret ends, so drop the rest.
                    index = len(text)
                copied = index
            is_whole_text = start.start() == 0 and reader.index == len(text) and not reader.gap
            if is_whole_text:
                return "".join(parts) or text
        return mask_text("".join(parts) + text[copied:], self.budget)

    def hide(self, value: Any, reason: Gap) -> Masked:
        self.mask_count += 1
        self.hidden_reason = self.hidden_reason or reason
        return Masked(_describe(reason), value)


def _describe(reason: Gap) -> str:
    return f"{MASK} (hidden: {reason})"


def _get_pairs(value: Any) -> Sequence[tuple[Any, Any]]:
    """Return the members of an object. Any other value has none."""
    if isinstance(value, Mapping):
        return list(value.items())
    if isinstance(value, JSONObject):
        return value
    return ()


def _unwrap(value: Any) -> Any:
    """Return a value as the rules expect it: an object as a dict, and a name that was sent as bytes as its text."""
    if isinstance(value, JSONObject) and len(members := dict(value)) == len(value):
        value = members
    match value:
        case {"$bytes": str(text)} | {"__type__": "bytes", "__value__": str(text)} if len(value) <= 2:
            return text
    return value


def _find_secret_members(pairs: Sequence[tuple[Any, Any]], unread: Set[Any]) -> set[Any]:
    """Return the keys of an object whose values must be masked. They include the `unread` keys."""
    items = [(key, _unwrap(value)) for key, value in pairs if key not in unread]
    # `JSONReader` and `to_json_safe` both put this key in the place of the members that they leave out.
    if unread or any(key == "…" and value is not Gap.INVALID for key, value in pairs):
        items += _UNREAD_SIBLINGS.items()
    keys = find_secret_keys(items) | _find_opaque_keys(items) | unread
    members = dict(items)
    if "key_number" in members:  # The bytes of a Kafka record's key, as an integer.
        text = members.get("key")
        if "key" in keys or (isinstance(text, str) and mask_text(text) != text):
            keys.add("key_number")
    return keys


def _find_opaque_keys(items: Sequence[tuple[Any, Any]]) -> set[Any]:
    """Return the keys whose values hold other data in a form in which the rules cannot find secrets."""
    keys = set()
    for key, value in items:
        if key in _BYTES_KEYS or (key in _REPR_HEADERS and value != _REPR_HEADERS[key]):
            keys.add(key)
        elif key == "__type__" and value == "base64":  # Bytes in kombu's JSON.
            keys.add("__value__")
        elif key == "properties" and isinstance(value, dict | JSONObject) and "body_encoding" in dict(value):
            keys.add("body")  # A whole kombu message, as Redis and SQS hold it.
    return keys
