"""Property tests: any graph of exceptions can be recorded and classified, however broken their classes are."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from deadletters.common.failures.failure import (
    Failure,
    FailureLimits,
    Subject,
    attribute,
    attributed,
    attribution,
    detail,
)
from queues.core.classifiers import DEFAULT_CLASSIFIERS
from queues.core.outcomes import Delay, ErrorAction, Terminal, classify_error
from tests.support.raising import BrokenGetattribute, RecursiveStr, Unprintable
from tests.support.storable import is_storable, iter_strings

# --- broken exception classes


class NonStringStr(Exception):
    def __str__(self) -> Any:
        return 7


class BrokenProperties(Exception):
    """Raises on access to every attribute that failure recording reads."""

    @property
    def _raising(self) -> Any:
        raise LookupError("not now")

    sqlstate = pgcode = response = status = status_code = code = errno = _raising
    __cause__ = __context__ = __traceback__ = __dict__ = __class__ = _raising  # type: ignore[assignment]


class WrongAttributeTypes(Exception):
    """Has standard attributes of the wrong type."""

    __module__ = 7  # type: ignore[assignment]
    __cause__ = "a text"  # type: ignore[assignment]
    __traceback__ = 7  # type: ignore[assignment]
    sqlstate = code = response = object()


class Slotted(Exception):
    __slots__ = ("code",)


@dataclass(frozen=True)
class Frozen(Exception):
    code: str = "x\x00"


class BrokenMetaclass(type):
    """Makes every attribute access on a class raise."""

    def __getattribute__(cls, name: str) -> Any:
        raise RuntimeError(name)


class UnprintableBrokenClass(Unprintable, metaclass=BrokenMetaclass):
    pass


class BrokenClass(Exception, metaclass=BrokenMetaclass):
    pass


class BrokenGroup(ExceptionGroup[Exception]):
    @property
    def exceptions(self) -> Any:
        raise RuntimeError("no leaves")


class NonIterableGroup(ExceptionGroup[Exception]):
    exceptions = 7  # type: ignore[assignment]


class BrokenComparison(Exception):
    def __eq__(self, other: object) -> bool:
        raise RuntimeError("no")

    def __hash__(self) -> int:
        raise RuntimeError("no")

    def __bool__(self) -> bool:
        raise RuntimeError("no")


def cycle() -> list[Any]:
    value: list[Any] = [1]
    value.append(value)
    return value


# Strategies generate descriptions rather than objects, because the broken objects would crash Hypothesis itself.

EXCEPTION_FACTORIES: dict[str, Callable[[str], BaseException]] = {
    kind.__name__: kind
    for kind in (
        ValueError,
        KeyError,
        Unprintable,
        RecursiveStr,
        NonStringStr,
        BrokenGetattribute,
        BrokenProperties,
        WrongAttributeTypes,
        Slotted,
        Frozen,
        BrokenComparison,
        Terminal,
    )
}
EXCEPTION_FACTORIES |= {
    "BrokenClass": BrokenClass,
    "UnprintableBrokenClass": UnprintableBrokenClass,
    "Delay": lambda text: Delay(1, text),
    "OSError": lambda text: OSError(13, text),
    "UnicodeDecodeError": lambda text: UnicodeDecodeError("utf-8", b"\xff", 0, 1, text),
    "SystemExit": SystemExit,
    "BrokenGroup": lambda text: BrokenGroup(text, [ValueError(text)]),
    "NonIterableGroup": lambda text: NonIterableGroup(text, [ValueError(text)]),
    "Named": lambda text: type(f"Named {text[:50]!a}", (Exception,), {})(text),
    "Terminal of BrokenGetattribute": lambda text: Terminal(BrokenGetattribute(text)),
}
VALUE_FACTORIES: dict[str, Callable[[str], Any]] = EXCEPTION_FACTORIES | {
    "digits": lambda _: 10**5_000,
    "class": lambda _: BrokenClass,
    "object": lambda _: object(),
    "cycle": lambda _: cycle(),
}
LONG = {"long": "x" * 10_000, "nuls": "\x00" * 3_000}
TEXTS = st.sampled_from(["", "text", "a\x00b", "\ud800", "\x1b[31m", "line\nline", "'" * 9, "💥", *LONG])
LEAF = st.tuples(st.sampled_from(sorted(EXCEPTION_FACTORIES)), TEXTS)
PLAIN = TEXTS | st.integers() | st.floats() | st.none() | st.binary(max_size=9)
VALUE = st.recursive(
    PLAIN | st.tuples(st.sampled_from(sorted(VALUE_FACTORIES)), TEXTS),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXTS | st.integers(), inner, max_size=4),
    max_leaves=8,
)
EDGE = st.tuples(st.sampled_from(["__cause__", "__context__"]), st.integers(0, 9), st.integers(0, 9))
ATTACHED = st.tuples(st.integers(0, 9), st.lists(st.tuples(VALUE, VALUE), max_size=4), VALUE)


@dataclass(frozen=True, kw_only=True)
class ExceptionGraph:
    """A description of exceptions linked by causes, contexts and groups. Integers are indexes of nodes."""

    leaves: list[tuple[str, str]]
    groups: list[list[int]]
    edges: list[tuple[str, int, int]]
    attached: list[tuple[int, list[tuple[Any, Any]], Any]]
    outermost: int
    is_raised: bool

    def build(self) -> BaseException:
        nodes = [build_value(leaf) for leaf in self.leaves]
        for members in self.groups:
            nodes.append(BaseExceptionGroup("several", [nodes[number % len(nodes)] for number in members]))
        for name, outer, inner in self.edges:
            BaseException.__dict__[name].__set__(nodes[outer % len(nodes)], nodes[inner % len(nodes)])
        for number, subjects, values in self.attached:
            node = nodes[number % len(nodes)]
            attribute(
                node, *(Subject(build_value(kind), build_value(name)) for kind, name in subjects), build_value(values)
            )
            detail(node, build_value(values))
        outermost = nodes[self.outermost % len(nodes)]
        return raised(outermost) if self.is_raised else outermost


GRAPHS = st.builds(
    ExceptionGraph,
    leaves=st.lists(LEAF, min_size=1, max_size=6),
    groups=st.lists(st.lists(st.integers(0, 9), min_size=1, max_size=4), max_size=2),
    edges=st.lists(EDGE, max_size=6),
    attached=st.lists(ATTACHED, max_size=4),
    outermost=st.integers(0, 9),
    is_raised=st.booleans(),
)


def build_value(value: Any) -> Any:
    """Build the value that Hypothesis described. A tuple is a factory name and its argument."""
    match value:
        case tuple():
            return VALUE_FACTORIES[value[0]](build_value(value[1]))
        case str():
            return LONG.get(value, value)
        case list():
            return [build_value(inner) for inner in value]
        case dict():
            return {build_value(key): build_value(inner) for key, inner in value.items()}
        case _:
            return value


def raised(exc: BaseException) -> BaseException:
    try:
        with attributed(Subject("order", "42")):
            raise exc
    except BaseException as caught:
        return caught


SMALL_LIMITS = FailureLimits(
    message=200, trace=1_000, frames=3, causes=3, cause=100, subjects=3, subject=20, detail=300, detail_items=4
)


@given(GRAPHS, st.sampled_from([SMALL_LIMITS, FailureLimits()]))
@settings(max_examples=60)
def test_any_exception_graph_is_storable_and_within_limits(graph: ExceptionGraph, limits: FailureLimits) -> None:
    failure = attribution(graph.build(), limits)

    structure = failure.structure()
    stored = json.dumps(structure, allow_nan=False)
    assert is_storable(failure.text)
    assert all(is_storable(text) for text in iter_strings(structure))
    assert failure.message
    assert len(failure.text) <= limits.message + limits.trace + 200
    assert len(failure.subjects) <= limits.subjects
    assert len(json.dumps(structure, ensure_ascii=False)) <= 2 * limits.detail + limits.subjects * (
        2 * limits.subject + 150
    )
    assert Failure.from_stored(failure.text, json.loads(stored)).structure() == structure


@given(GRAPHS)
@settings(max_examples=60)
def test_any_exception_graph_is_classified_deterministically(graph: ExceptionGraph) -> None:
    exc = graph.build()

    handling = classify_error(exc, DEFAULT_CLASSIFIERS)

    assert handling == classify_error(exc, DEFAULT_CLASSIFIERS)
    assert (handling.delay is not None) == (handling.action is ErrorAction.DELAY)
