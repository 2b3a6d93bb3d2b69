"""Shorten the first line of an error for display."""

import re

_MODULE_PREFIX = re.compile(r"^(?:[A-Za-z_]\w*\.)+(?=[A-Z]\w*(?: \[[^\]\n]{1,40}\])?(?::|\n|$))")


def without_module(line: str) -> str:
    """Remove the module path from an error line: "billing.CardDeclined: Expired" becomes "CardDeclined: Expired"."""
    return _MODULE_PREFIX.sub("", line)
