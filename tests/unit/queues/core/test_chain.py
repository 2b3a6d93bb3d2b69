"""Traversing chains of exceptions."""

from deadletters.common.failures.chain import MAX_NODES, walk


def catch(function: object) -> BaseException:
    try:
        function()  # type: ignore[operator]
    except BaseException as exc:
        return exc
    raise AssertionError("nothing was raised")


def test_walk_follows_causes_outermost_first() -> None:
    def fail() -> None:
        try:
            raise KeyError("inner")
        except KeyError as exc:
            raise ValueError("outer") from exc

    assert [type(node) for node in walk(catch(fail))] == [ValueError, KeyError]


def test_walk_follows_implicit_context() -> None:
    def fail() -> None:
        try:
            raise KeyError("first")
        except KeyError:
            raise ValueError("while handling")  # noqa: B904

    assert [type(node) for node in walk(catch(fail))] == [ValueError, KeyError]


def test_walk_stops_at_suppressed_context() -> None:
    def fail() -> None:
        try:
            raise KeyError("hidden")
        except KeyError:
            raise ValueError("alone") from None

    assert [type(node) for node in walk(catch(fail))] == [ValueError]


def test_walk_prefers_cause_to_context() -> None:
    outer, cause, context = ValueError(), KeyError(), OSError()
    outer.__context__ = context
    outer.__cause__ = cause

    assert list(walk(outer)) == [outer, cause]


def test_walk_visits_nested_groups_depth_first() -> None:
    cause = OSError()
    first, second, third = KeyError(), ValueError(), TypeError()
    second.__cause__ = cause
    inner = ExceptionGroup("inner", [second, third])
    group = ExceptionGroup("outer", [first, inner])

    assert list(walk(group)) == [group, first, inner, second, cause, third]


def test_walk_terminates_on_cycle() -> None:
    first, second = KeyError(), ValueError()
    first.__cause__, second.__cause__ = second, first

    assert list(walk(first)) == [first, second]


def test_walk_yields_shared_exception_once() -> None:
    shared = OSError()
    first, second = KeyError(), ValueError()
    first.__cause__ = second.__cause__ = shared

    assert list(walk(ExceptionGroup("g", [first, second]))).count(shared) == 1


def test_walk_is_limited_to_max_nodes() -> None:
    group = ExceptionGroup("many", [KeyError(number) for number in range(MAX_NODES + 5)])

    assert sum(1 for _ in walk(group)) == MAX_NODES
