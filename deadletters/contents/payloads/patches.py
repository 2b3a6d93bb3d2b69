"""Apply a JSON Patch (RFC 6902) to a payload without exposing its secrets or changing the digits of its numbers.

The patch is applied to a draft in which numbered masks replace the secrets (see `editable_json`), and the secrets are
restored afterwards. A user therefore cannot learn a secret from the outcome, for example with a `test` operation.

In the payload of a task, a path can start with the name of an argument, as in /arguments/order_id.
"""

from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from typing import Any

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _
from jsonpatch import JsonPatch, JsonPatchException, JsonPatchTestFailed
from jsonpointer import JsonPointer, JsonPointerException, resolve_pointer, set_pointer

from deadletters.base.exceptions import field_error
from deadletters.common.calls import read_arguments
from deadletters.common.json_text import JSONObject, RawJSON, dump_json
from deadletters.common.text import make_storable
from deadletters.contents.payloads import editable_json
from deadletters.contents.payloads.editable_json import DiffLine
from deadletters.models.run_reasons import ItemReason
from queues.masking.documents import mask
from queues.masking.text import MASK, mask_text

MAX_PATCH_LENGTH = 20_000
MAX_OPERATIONS = 50
MAX_PAYLOAD_BYTES = 1024 * 1024

_REQUIRED_MEMBERS = {
    "add": ("path", "value"),
    "remove": ("path",),
    "replace": ("path", "value"),
    "move": ("from", "path"),
    "copy": ("from", "path"),
    "test": ("path", "value"),
}


class PatchMismatch(Exception):
    """A valid patch cannot be applied to a particular payload.

    Attributes:
        reason: An `ItemReason` value.
        params: The values for the placeholders in the reason's label. They never contain payload data.
    """

    def __init__(self, reason: str, **params: object) -> None:
        super().__init__(reason)
        self.reason = reason
        self.params = params


class _Number(RawJSON):
    """A number that keeps its digits but compares by value, as the `test` operation requires."""

    def __eq__(self, other: object) -> bool:
        with suppress(InvalidOperation):  # The exponent is too large for Decimal.
            return isinstance(other, _Number) and Decimal(self.text) == Decimal(other.text)
        return False

    __hash__ = None  # type: ignore[assignment]


@dataclass(frozen=True, kw_only=True)
class PatchResult:
    """A patched payload. `text` is unmasked JSON; `before` and `after` are masked documents."""

    text: str
    before: Any
    after: Any
    has_secrets: bool
    parameters: str

    @property
    def is_changed(self) -> bool:
        # Compare the masked forms. Comparing real values would confirm a correctly guessed secret.
        return dump_json(self.before) != dump_json(self.after)

    def diff(self) -> list[DiffLine]:
        """Return the changed lines, with both old and new secrets masked."""
        after = editable_json.dump_indented(editable_json.mask_new_secrets(self.after, self.parameters))
        return list(editable_json.diff_masked(editable_json.dump_indented(self.before), after, context=2))


class Patch:
    """A validated JSON Patch. The constructor raises `ValidationError` for the field "patch"."""

    def __init__(self, text: str) -> None:
        if len(text) > MAX_PATCH_LENGTH or text != make_storable(text):
            raise _invalid(_("Enter at most %(limit)s characters of valid text.") % {"limit": f"{MAX_PATCH_LENGTH:,}"})
        try:
            operations = _to_dicts(editable_json.parse(text))
        except ValidationError as error:
            # The parser's message is about a payload, so keep only the position.
            line = getattr(error.__cause__, "lineno", 1)
            raise _invalid(_("The patch is not valid JSON. Check line %(line)s.") % {"line": line}) from error
        except PatchMismatch as error:
            raise _invalid(_("The patch contains an object with duplicate keys.")) from error
        if not isinstance(operations, list) or not 1 <= len(operations) <= MAX_OPERATIONS:
            raise _invalid(_("The patch must be an array of 1 to %(limit)s operations.") % {"limit": MAX_OPERATIONS})
        if MASK in dump_json(operations):
            raise _invalid(_("The patch must not contain masked values. Enter the whole new value."))
        for number, operation in enumerate(operations, 1):
            _validate_operation(number, operation)
        self.text = text
        self.operations: list[dict[str, Any]] = operations

    def describe(self) -> list[str]:
        """Return a line such as "move /zip → /postcode" for each operation. Values are omitted: they may be secret."""
        lines = []
        for operation in self.operations:
            pointers = [operation[name] for name in _REQUIRED_MEMBERS[operation["op"]] if name != "value"]
            lines.append(make_storable(mask_text(f"{operation['op']} {' → '.join(pointers)}")))
        return lines

    def apply(self, payload: bytes, parameters: str = "") -> PatchResult:
        """Apply the patch to a JSON payload.

        Args:
            payload: The unmasked payload, in UTF-8.
            parameters: The names of a task's positional arguments. See `common.calls`.

        Raises:
            PatchMismatch: The payload is too large or not JSON, an operation fails, or a secret would be exposed.
        """
        if len(payload) > MAX_PAYLOAD_BYTES or _is_too_large(payload.decode(errors="replace")):
            raise PatchMismatch(ItemReason.PATCH_TOO_LARGE)
        try:
            before, secrets = editable_json.mask_secrets(editable_json.parse(payload.decode()), parameters)
        except (UnicodeDecodeError, ValidationError) as error:
            raise PatchMismatch(ItemReason.PATCH_NOT_JSON) from error

        try:
            document = _to_dicts(before)
            for number, operation in enumerate(self.operations, 1):
                located = _locate_arguments(document, number, operation, parameters)
                document = _apply_operation(document, number, located)
            after = editable_json.parse(dump_json(document))
        except (RecursionError, ValidationError) as error:  # Nested too deeply.
            raise PatchMismatch(ItemReason.PATCH_TOO_LARGE) from error

        try:
            text = dump_json(editable_json.restore_secrets(after, secrets, parameters))
        except ValidationError as error:
            raise PatchMismatch(ItemReason.PATCH_EXPOSES_SECRET) from error
        return PatchResult(text=text, before=before, after=after, has_secrets=bool(secrets), parameters=parameters)

    def would_repeat(self, before: bytes, after: bytes, parameters: str = "") -> bool:
        """Return True if an edit from `before` to `after` has applied this patch, which would now have more effect.

        That is the case for a patch that appends to a list, but not for one that sets a value. Only the masked payloads
        are compared, so the result confirms no guess at a secret.
        """
        try:
            texts = (self.apply(before, parameters).text, self.apply(after, parameters).text, after.decode())
        except PatchMismatch:
            return False
        once, twice, edited = (mask(editable_json.parse(text), parameters) for text in texts)
        return bool(once == edited != twice)


def set_arguments(text: str, parameters: str, values: Mapping[str, str]) -> str:
    """Set arguments by name in a task's payload, and return the payload as indented JSON.

    Args:
        text: The payload as the editor shows it, with numbered masks for its secrets.
        parameters: The names of the task's positional arguments. See `common.calls`.
        values: The new value of each argument, as JSON text, by argument name.

    Raises:
        ValidationError: For the field "payload". The payload is not a task, lacks an argument, or a value is invalid.
    """
    try:
        document = _to_dicts(editable_json.parse(text))
        for name, value in values.items():
            arguments = read_arguments(document, parameters) or ()
            pointers = [argument.pointer for argument in arguments if argument.name == name]
            if len(pointers) != 1:
                raise field_error("payload", _("has no single argument named %(name)s") % {"name": mask_text(name)})
            try:
                set_pointer(document, pointers[0], _to_dicts(editable_json.parse(value)))
            except ValidationError as error:
                problem = _("needs a JSON value for %(name)s; put text in double quotes") % {"name": mask_text(name)}
                raise field_error("payload", problem, code="invalid_argument") from error
    except PatchMismatch as error:
        raise field_error("payload", _("has duplicate keys, so it cannot be edited by name")) from error
    return editable_json.dump_indented(document)


def _is_too_large(text: str) -> bool:
    return len(text) > MAX_PAYLOAD_BYTES or editable_json.has_too_many_values(text)


def _invalid(message: str) -> ValidationError:
    return ValidationError({"patch": ValidationError(message, code="invalid")})


def _validate_operation(number: int, operation: Any) -> None:
    """Check the members of an operation. The library reports most mistakes only when it applies the patch."""
    name = operation.get("op") if isinstance(operation, dict) else None
    if not isinstance(name, str) or name not in _REQUIRED_MEMBERS:
        message = _("Operation %(number)s must be an object whose “op” is one of: %(names)s.")
        raise _invalid(message % {"number": number, "names": ", ".join(_REQUIRED_MEMBERS)})
    for member in _REQUIRED_MEMBERS[name]:
        params = {"number": number, "member": member}
        if member not in operation:
            raise _invalid(_("Operation %(number)s has no “%(member)s”.") % params)
        if member != "value":
            try:
                JsonPointer(operation[member])
            except (JsonPointerException, TypeError) as error:
                message = _("“%(member)s” in operation %(number)s must be a JSON Pointer, such as /address/zip.")
                raise _invalid(message % params) from error


def _locate_arguments(document: Any, number: int, operation: dict[str, Any], parameters: str) -> dict[str, Any]:
    """Return `operation` with each /arguments/NAME path translated to the argument's real path in the payload.

    If the task has no argument called NAME, the path points into its keyword arguments. `number` is the operation's
    position in the patch, for error messages.
    """
    arguments = read_arguments(document, parameters)
    # Do not translate if the payload is not a task, or has a real "arguments" key that the path could mean.
    if arguments is None or (isinstance(document, dict) and "arguments" in document):
        return operation
    operation = dict(operation)
    for member in {"from", "path"}.intersection(_REQUIRED_MEMBERS[operation["op"]]):
        match JsonPointer(operation[member]).parts:
            # A name such as "*rest" stands for several arguments, so it is not translated.
            case ["arguments", name, *rest] if name and not name.startswith("*"):
                # Keyword arguments are under "kwargs" in an object, or at index 1 in Celery's [args, kwargs, embed].
                keyword = JsonPointer.from_parts(["kwargs" if isinstance(document, dict) else "1", name]).path
                pointer = next((argument.pointer for argument in arguments if argument.name == name), keyword)
                if pointer != keyword and not rest:  # The path is a whole positional argument, not a part of one.
                    operation["op"] = _adapt_to_positional(operation["op"], member, number)
                operation[member] = pointer + JsonPointer.from_parts(rest).path
    return operation


def _adapt_to_positional(name: str, member: str, number: int) -> str:
    """Return the operation to use on a positional argument in place of the operation `name`.

    Inserting or removing a positional argument would shift the arguments after it to other parameters. "add" therefore
    becomes "replace", and the other operations that insert or remove raise `PatchMismatch`.

    `member` is the operation's key that points to the argument: "from" or "path".
    """
    if name in ("remove", "move") or (name == "copy" and member == "path"):
        raise PatchMismatch(ItemReason.PATCH_PATH_MISSING, number=number)
    return "replace" if name == "add" else name


def _apply_operation(document: Any, number: int, operation: dict[str, Any]) -> Any:
    """Apply one operation with the `jsonpatch` library, and return the document. Raises `PatchMismatch` on failure."""
    name = operation["op"]
    try:
        if name in ("copy", "test"):
            source = resolve_pointer(document, operation["from" if name == "copy" else "path"])
            if MASK in dump_json(source):  # Secrets may be neither copied nor tested.
                raise PatchMismatch(ItemReason.PATCH_EXPOSES_SECRET)
            if name == "copy":  # Older versions of the library cannot copy the whole document.
                operation = {"op": "add", "path": operation["path"], "value": source}
        # Older versions of the library insert the operation's own value into the document. Pass a copy, so that the
        # following operations cannot change the patch through that value.
        document = JsonPatch([deepcopy(operation)]).apply(document, in_place=True)
    except JsonPatchTestFailed as error:
        raise PatchMismatch(ItemReason.PATCH_TEST_FAILED, number=number) from error
    except (JsonPatchException, JsonPointerException, TypeError, ValueError) as error:
        # The library's messages quote the payload, so they are not stored.
        raise PatchMismatch(ItemReason.PATCH_PATH_MISSING, number=number) from error
    # Each copy can double the size of the document.
    if name == "copy" and _is_too_large(dump_json(document)):
        raise PatchMismatch(ItemReason.PATCH_TOO_LARGE)
    return document


def _to_dicts(value: Any) -> Any:
    """Convert a result of `editable_json.parse` to the dicts and lists that the library works on."""
    if isinstance(value, JSONObject):
        members = {key: _to_dicts(child) for key, child in value}
        if len(members) < len(value):
            raise PatchMismatch(ItemReason.PATCH_DUPLICATE_KEYS)
        return members
    if isinstance(value, list):
        return [_to_dicts(child) for child in value]
    return _Number(value.text) if isinstance(value, RawJSON) else value
