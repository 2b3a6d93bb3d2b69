"""Exceptions, including deliberately broken ones, and subjects for tests of failure recording."""

from collections.abc import Iterator, Mapping

from deadletters.common.failures.failure import Subject

ORDER, QUEUE, TENANT = Subject("order", "42"), Subject("queue", "q"), Subject("tenant", "t")


class CardDeclined(Exception): ...


class Unprintable(Exception):
    def __str__(self) -> str:
        raise ZeroDivisionError("no")

    __repr__ = __str__


class RecursiveStr(Exception):
    def __str__(self) -> str:
        return str(self)


class BrokenGetattribute(Exception):
    """Raises on every attribute access, including `__traceback__` and `__dict__`."""

    def __getattribute__(self, name: str) -> object:
        raise RuntimeError(name)


class BrokenMapping(Mapping[str, int]):
    """A mapping that lists one key, but raises when the key's value is read."""

    def __getitem__(self, key: str) -> int:
        raise RuntimeError("no")

    def __iter__(self) -> Iterator[str]:
        return iter(["a"])

    def __len__(self) -> int:
        return 1


def raised(exc: BaseException, *, cause: BaseException | None = None) -> BaseException:
    """Raise and catch `exc`, so that it has a traceback."""
    try:
        raise exc from cause
    except BaseException as caught:
        return caught
