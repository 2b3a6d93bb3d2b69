"""Attach business context to exceptions, and convert an exception to a `Failure` that can be stored.

The context is stored on the exception object, not in global or thread-local state, so concurrent threads and asyncio
tasks do not affect each other. An exception instance that is raised repeatedly accumulates context.
"""

from asyncio import CancelledError
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import chain, islice
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any

from deadletters.common.diagnostics.stored import Diagnostics
from deadletters.common.failures.chain import walk
from deadletters.common.failures.json_safe import SizeLimit, pairs_to_json_safe
from deadletters.common.failures.tracebacks import HEADER, format_chain, format_summary
from deadletters.common.introspect import safe_isinstance
from deadletters.common.text import escape_controls, excerpt, excerpt_ends, safe_str, truncate

_DICT_DESCRIPTOR = BaseException.__dict__["__dict__"]
_CONTEXT_ATTRIBUTE = "__deadletters_attribution__"
_active_contexts: ContextVar[tuple[_Context, ...]] = ContextVar("active_contexts", default=())


@dataclass(frozen=True)
class Subject:
    """A business entity that a failure concerns, such as `Subject("order", "42")`. Both parts become strings."""

    type: str
    id: str

    if TYPE_CHECKING:  # The ID that is passed can be any object, such as an integer or a UUID.

        def __init__(self, type: str, id: object) -> None: ...  # noqa: A002

    def __post_init__(self) -> None:
        for name, part in (("type", self.type), ("id", self.id)):
            if type(part) is not str:
                object.__setattr__(self, name, safe_str(part))


@dataclass(frozen=True, kw_only=True)
class FailureLimits:
    """Limits on the size of a stored failure.

    Attributes:
        message: Characters in the error message.
        trace: Characters in the whole traceback.
        frames: Stack frames per exception.
        causes: Exceptions in the traceback.
        cause: Characters in the message of each exception in the traceback.
        subjects: Number of subjects.
        subject: Characters in a subject's type or id. A longer id is stored as its start and a hash of the whole.
        detail: Approximate characters in the detail.
        detail_items: Items per collection in the detail.
        detail_depth: Levels of nesting in the detail.
    """

    message: int = 8_000
    trace: int = 32_000
    frames: int = 60
    causes: int = 20
    cause: int = 500
    subjects: int = 100
    subject: int = 500
    detail: int = 16_000
    detail_items: int = 200
    detail_depth: int = 10


DEFAULT_LIMITS = FailureLimits()
MISSING_SUBJECTS_KEY = "… subjects"
"""The key in a failure's detail that says that it had more subjects than were stored. SQL reads it too."""


def shorten_id(subject_id: str, limit: int = DEFAULT_LIMITS.subject) -> str:
    """Return a subject's ID as it is stored. Shortening the result again changes nothing.

    The hash keeps long IDs with the same start apart. The SQL function `deadletters_list_stored_ids` must agree.
    """
    subject_id = escape_controls(subject_id)
    if len(subject_id) <= limit:
        return subject_id
    return f"{truncate(subject_id, limit * 4 // 5)} {sha256(subject_id.encode()).hexdigest()[:32]}"


def limit_subjects(subjects: Iterable[Subject], limits: FailureLimits) -> tuple[tuple[Subject, ...], dict[str, str]]:
    """Return the distinct subjects that a failure stores, and the detail to add if some had to be left out."""
    distinct = dict.fromkeys(subjects)
    kept = tuple(
        Subject(excerpt(subject.type, limits.subject), shorten_id(subject.id, limits.subject))
        for subject in islice(distinct, limits.subjects)
    )
    if len(distinct) > limits.subjects:
        return kept, {MISSING_SUBJECTS_KEY: f"truncated, {len(distinct):,} in all"}
    return kept, {}


@dataclass(frozen=True, kw_only=True)
class Failure:
    """The record of a failed attempt: its error message, traceback, subjects and diagnostic detail.

    `diagnostics` has the attempt's log and variables on their way to a letter. A hook's failure never has them.
    """

    message: str
    trace: str = ""
    subjects: tuple[Subject, ...] = ()
    detail: Mapping[str, Any] = field(default_factory=dict)
    diagnostics: Diagnostics = field(default=Diagnostics(), repr=False, compare=False)

    @property
    def text(self) -> str:
        """The message followed by the traceback, as stored in the `error` column."""
        return f"{self.message}\n{self.trace}" if self.trace else self.message

    def structure(self) -> dict[str, Any] | None:
        """Return the value of the `failure_detail` column, or None if there are no subjects and no detail.

        The shape is `{"subjects": [{"type": ..., "id": ...}], "detail": {...}}`, with empty keys omitted.
        """
        subjects = [{"type": subject.type, "id": subject.id} for subject in self.subjects]
        parts = {"subjects": subjects, "detail": dict(self.detail)}
        return {name: part for name, part in parts.items() if part} or None

    def ids(self, subject_type: str) -> tuple[str, ...]:
        """Return the ids of the subjects of one type, in order."""
        return tuple(subject.id for subject in self.subjects if subject.type == subject_type)

    @classmethod
    def from_stored(cls, text: str | None, structure: Mapping[str, Any] | None) -> Failure:
        """Rebuild a failure from the stored values of `text` and `structure()`. Malformed parts are ignored.

        The message is the text before the first Python traceback. In a text without a traceback, it is the first line.
        The last "other_subject_count" subjects of the structure belong to other attempts, and are left out.
        """
        full_text = text or ""
        message, header, rest = full_text.partition(f"\n{HEADER}\n")
        trace = f"{HEADER}\n{rest}" if header else ""
        if not header:
            message, _, trace = full_text.partition("\n")
        parts = structure if isinstance(structure, Mapping) else {}
        stored = parts.get("detail")
        subjects, other_count = parts.get("subjects"), parts.get("other_subject_count")
        if isinstance(subjects, list) and isinstance(other_count, int) and other_count > 0:
            subjects = subjects[:-other_count]
        return cls(
            message=message,
            trace=trace,
            subjects=tuple(read_subjects(subjects)),
            detail=stored if isinstance(stored, Mapping) else {},
        )


def read_subjects(stored: Any) -> Iterator[Subject]:
    """Yield the subjects of a stored list of `{"type": ..., "id": ...}`. Malformed entries are skipped."""
    for entry in stored if isinstance(stored, list) else []:
        if isinstance(entry, Mapping) and "type" in entry and "id" in entry:
            yield Subject(entry["type"], entry["id"])


@dataclass(frozen=True)
class _Context:
    """The context from one call to `attribute`, `detail` or `attributed`."""

    subjects: tuple[Subject, ...]
    detail: Mapping[Any, Any]


def attribute[E: BaseException | None](exc: E, *subjects: Subject) -> E:
    """Attach subjects to an exception, so that its dead letter can be found by them.

    Args:
        exc: The exception, which is changed in place. If it is None, nothing is attached.
        subjects: The entities that the failure concerns.

    Returns:
        `exc`, so that you can write `raise attribute(exc, Subject("order", "42"))`.
    """
    return _attach(exc, _Context(_as_subjects(subjects), {}))


def detail[E: BaseException | None](exc: E, mapping: Mapping[str, Any]) -> E:
    """Attach diagnostic values to an exception, to be stored with its dead letter.

    Args:
        exc: The exception, which is changed in place. If it is None, nothing is attached.
        mapping: The values by name. Values that JSON cannot represent are stored as strings.

    Returns:
        `exc`, so that you can write `raise detail(exc, {"gateway": "acme"})`.
    """
    try:
        values = dict(mapping)
    except Exception:  # Raising here would hide the original error.
        values = {"detail": mapping}
    return _attach(exc, _Context((), values))


def attributed(*subjects: Subject, **values: Any) -> AbstractContextManager[None, None]:
    """Return a context manager that attaches subjects and detail to any exception raised in its block.

    Args:
        subjects: The entities that a failure would affect. Operators can search for dead letters by subject.
        values: Diagnostic values to store with the error. A value named `error_fingerprint` replaces the automatic
            grouping: letters with the same value share a group.

    Returns:
        The context manager. It raises nothing itself, and lets the block's exception propagate.

    Example:
        with attributed(Subject("order", order.pk), gateway="acme"):
            charge(order)
    """
    return _Attributed(_Context(_as_subjects(subjects), values))


class _Attributed(AbstractContextManager[None, None]):
    """The context manager that `attributed` returns.

    It is a class because `@contextmanager` assigns `__traceback__`, which fails on a frozen exception.
    """

    def __init__(self, context: _Context) -> None:
        self._context = context

    def __enter__(self) -> None:
        _active_contexts.set((*_active_contexts.get(), self._context))

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None
    ) -> None:
        _active_contexts.set(tuple(context for context in _active_contexts.get() if context is not self._context))
        # CancelledError is included for timeouts. A timeout cancels an async handler, so this block sees a
        # CancelledError. That error then becomes the cause of the TimeoutError that is stored.
        if isinstance(exc, Exception | CancelledError):
            _attach(exc, self._context)


def get_active_contexts() -> tuple[_Context, ...]:
    """Return the subjects and detail of the `attributed` blocks that are currently open, outermost first.

    A block attaches its values to an exception when that exception leaves the block. An exception that is caught inside
    the block therefore gets none. To include the values anyway, pass this result to `attribution` as `outer_contexts`.
    """
    return _active_contexts.get()


def _as_subjects(values: tuple[Any, ...]) -> tuple[Subject, ...]:
    """Return the values as subjects. A value that is not a `Subject` becomes one with an empty type.

    Raising a TypeError instead would hide the original error.
    """
    return tuple(value if safe_isinstance(value, Subject) else Subject("", value) for value in values)


def _attach[E: BaseException | None](exc: E, context: _Context) -> E:
    if exc is not None:
        _get_instance_dict(exc).setdefault(_CONTEXT_ATTRIBUTE, []).append(context)
    return exc


def _get_instance_dict(exc: BaseException) -> dict[str, Any]:
    """Return the exception's `__dict__`, even if its class is frozen or overrides attribute access."""
    attributes: dict[str, Any] = _DICT_DESCRIPTOR.__get__(exc)
    return attributes


def attribution(
    exc: BaseException,
    limits: FailureLimits = DEFAULT_LIMITS,
    *,
    callers: Sequence[tuple[FrameType, int]] = (),
    outer_contexts: Sequence[_Context] = (),
) -> Failure:
    """Convert an exception to a `Failure`, with the subjects and detail that are attached anywhere in its chain.

    Args:
        exc: The exception.
        limits: The size limits of the result.
        callers: For an exception that the application has caught, the (frame, line number) of each caller above the
            `except` block, outermost first. The exception's own traceback lacks these frames.
        outer_contexts: For a caught exception, the result of `get_active_contexts()` in the `except` block.

    Returns:
        A failure that can always be stored, because every part is escaped and truncated. Subjects are listed outermost
        first, without duplicates. For a repeated detail key, the outermost value wins.
    """
    contexts = list(outer_contexts)
    # An exception leaves the innermost `attributed` block first, so reverse its contexts to get the outermost first.
    for node in walk(exc):
        contexts.extend(reversed(_get_instance_dict(node).get(_CONTEXT_ATTRIBUTE, ())))
    subjects, remark = limit_subjects((subject for context in contexts for subject in context.subjects), limits)
    merged_detail = pairs_to_json_safe(
        chain.from_iterable(context.detail.items() for context in contexts),
        SizeLimit(characters=limits.detail, items=limits.detail_items, depth=limits.detail_depth),
    )
    trace = format_chain(
        exc, max_exceptions=limits.causes, max_frames=limits.frames, max_summary_length=limits.cause, callers=callers
    )
    return Failure(
        message=excerpt(format_summary(exc), limits.message),
        trace=excerpt_ends(trace, limits.trace),
        subjects=subjects,
        detail=merged_detail | remark,
    )
