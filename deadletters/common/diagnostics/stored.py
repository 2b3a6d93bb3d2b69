"""The log and the variables of a failed attempt, and their JSON form. `docs/reference/protocol.md` describes that."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import StrEnum
from itertools import islice
from typing import NamedTuple

from deadletters.common.diagnostics.values import MAX_STRING_LENGTH, NotKept, Value, convert
from deadletters.common.json_text import dump_json
from deadletters.common.text import escape_controls, escape_line

MAX_BYTES = 16_000
"""The limit on the JSON. If there are variables, the log gets at most half."""
MAX_RECORDS = 20
MAX_MESSAGE_LENGTH = 2_000
MAX_FRAMES = 5
MAX_VARIABLES = 30
"""The limit for each frame."""
MAX_FILE_LENGTH = 500
_MARGIN_BYTES = 50
"""Room for the keys and the punctuation around the log and the frames."""


class Level(StrEnum):
    """The values of the setting DIAGNOSTICS, and of the client's option `diagnostics`."""

    OFF = "off"
    WARNINGS = "warnings"
    FULL = "full"


class LogLine(NamedTuple):
    time: datetime
    level: str
    logger: str
    message: str

    def as_json(self) -> dict[str, object]:
        return {**self._asdict(), "time": self.time.isoformat()}


class Variable(NamedTuple):
    """A variable for display. `text` is its value as JSON, or None if only its type was stored."""

    name: str
    type: str
    text: str | None
    is_in_statement: bool


class Frame(NamedTuple):
    """A frame of the application's code.

    Attributes:
        types: The type of each variable, by name.
        variables: The values that were kept, by name.
        statement: The variables in the statement that failed, such as "raw", or "row.price" for `row["price"]`.
            Only the innermost frame has any.
    """

    file: str
    line: int
    function: str
    types: Mapping[str, str]
    variables: Mapping[str, Value]
    statement: Sequence[str] = ()

    @property
    def heading(self) -> str:
        """The frame's first line in a traceback."""
        return f'  File "{self.file}", line {self.line}, in {self.function}'

    def list_variables(self) -> list[Variable]:
        """Return the variables of the failing statement, then the others that have a value, and then the rest."""
        in_statement = {path.partition(".")[0] for path in self.statement}
        texts = {name: dump_json(value) for name, value in self.variables.items()}
        variables = [Variable(name, cls, texts.get(name), name in in_statement) for name, cls in self.types.items()]
        return sorted(variables, key=lambda each: (not each.is_in_statement, each.text is None, each.name))


@dataclass(frozen=True)
class Diagnostics:
    """The attempt's `log`, oldest first, and its `frames`, innermost first. It is false if both are empty."""

    log: Sequence[LogLine] = ()
    frames: Sequence[Frame] = ()

    def __bool__(self) -> bool:
        return bool(self.log or self.frames)

    def as_json(self) -> dict[str, object] | None:
        """Return the value to store, without the older lines and the last variables that do not fit."""
        if not self:
            return None
        room = MAX_BYTES - _MARGIN_BYTES
        log: list[dict[str, object]] = []
        for line in reversed(self.log):
            size = _measure(line.as_json())
            if size > room - (MAX_BYTES // 2 if self.frames else 0):
                continue
            log.insert(0, line.as_json())
            room -= size
        frames = []
        for frame in self.frames:
            fields = _fit_frame(frame, room)._asdict()
            room -= _measure(fields)
            if room < 0:
                break
            frames.append(fields)
        return {"log": log, "frames": frames}

    @classmethod
    def from_json(cls, stored: object) -> Diagnostics:
        """Reverse `as_json`. Any program may have written the JSON, so a malformed or oversized part is left out."""
        lines, frames = _get_part(stored, "log", list), _get_part(stored, "frames", list)
        return cls(list(_read_lines(lines[-MAX_RECORDS:])), list(_read_frames(frames[:MAX_FRAMES])))

    def rewrite(self, change: Callable[[str], str]) -> Diagnostics:
        """Return a copy with `change` applied to each logged message, and to each text and number in a variable."""
        log = [line._replace(message=change(line.message)) for line in self.log]
        frames = [
            frame._replace(variables={name: _rewrite(value, change) for name, value in frame.variables.items()})
            for frame in self.frames
        ]
        return replace(self, log=log, frames=frames)


def clean_message(text: str) -> str:
    """Return a logged message as it is stored."""
    if len(text) <= MAX_MESSAGE_LENGTH and len(escaped := escape_controls(text)) <= MAX_MESSAGE_LENGTH:
        return escaped
    return f"({len(text):,} characters, too long to store)"


def clean_name(name: str, limit: int = MAX_STRING_LENGTH) -> str:
    if len(name) <= limit and not name.isprintable():
        name = escape_line(name)
    return name if len(name) <= limit else "…"


def _measure(value: object) -> int:
    """Return the bytes that a value adds to a JSON array or object, as PostgreSQL prints it."""
    return len(json.dumps(value, ensure_ascii=False).encode()) + len(", ")


def _fit_frame(frame: Frame, room: int) -> Frame:
    """Drop the values of a frame's last variables until it fits in `room` bytes, or none is left."""
    variables = dict(frame.variables)
    excess = _measure(frame._asdict()) - room
    while excess > 0 and variables:
        name, value = variables.popitem()
        excess -= _measure(name) + _measure(value) - len(", ")
    return frame._replace(variables=variables)


def _read_lines(lines: Sequence[object]) -> Iterator[LogLine]:
    for line in lines:
        match line:
            case {"time": str(time), "level": str(level), "logger": str(logger), "message": str(message)}:
                with suppress(ValueError, OverflowError):
                    at = datetime.fromisoformat(time)
                    at = at.replace(tzinfo=at.tzinfo or UTC).astimezone(UTC)
                    if 1970 <= at.year < 9999:  # The time must be valid in every zone.
                        yield LogLine(at, clean_name(level), clean_name(logger), clean_message(message))


def _read_frames(frames: Sequence[object]) -> Iterator[Frame]:
    for frame in frames:
        match frame:
            case {"file": str(file), "line": int(line), "function": str(function)} if 0 <= line < 2**31:
                types, variables = _read_variables(_get_part(frame, "types", dict), _get_part(frame, "variables", dict))
                paths = _get_part(frame, "statement", list)[:MAX_VARIABLES]
                statement = [clean_name(path) for path in paths if isinstance(path, str)]
                yield Frame(clean_name(file, MAX_FILE_LENGTH), line, clean_name(function), types, variables, statement)


def _read_variables(
    stored_types: dict[str, object], values: dict[str, object]
) -> tuple[dict[str, str], dict[str, Value]]:
    types, variables = {}, {}
    for name in islice(values | stored_types, MAX_VARIABLES):
        if clean_name(name) == name:
            types[name] = clean_name(_get_part(stored_types, name, str))
            with suppress(KeyError, NotKept):
                variables[name] = convert(values[name])
    return types, variables


def _get_part[T](stored: object, key: str, cls: type[T]) -> T:
    """Return a member of a JSON object, or an empty `cls` if it is missing or has another type."""
    part = stored.get(key) if isinstance(stored, dict) else None
    return part if isinstance(part, cls) else cls()


def _rewrite(value: Value, change: Callable[[str], str]) -> Value:
    if isinstance(value, dict):
        return {change(key): _rewrite(item, change) for key, item in value.items()}
    if isinstance(value, list):
        return [_rewrite(item, change) for item in value]
    if value is None or isinstance(value, bool):
        return value
    text = value if isinstance(value, str) else dump_json(value)
    return value if (changed := change(text)) == text else changed
