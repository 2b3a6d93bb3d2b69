"""The reader's language: all that the words take from Django."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.utils.translation import gettext, ngettext, override

__all__ = ["english", "gettext", "gettext_noop", "ngettext"]


def gettext_noop(message: str) -> str:
    """Mark a text that is translated where it is shown. Django's own needs settings, which an import must not."""
    return message


@contextmanager
def english() -> Iterator[None]:
    """Translate nothing within: what is stored or exported is the same whoever asked for it."""
    with override(None):
        yield
