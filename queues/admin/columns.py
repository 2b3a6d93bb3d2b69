"""Short columns for the change lists. Beside the admin's two sidebars, a table has about 800 of 1,440 pixels.

A row's own page has the full values. `admin-pages.css` selects a column by the name of its field.
"""

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any

from django.contrib import admin
from django.utils import dateformat, timezone
from django.utils.html import format_html_join

from deadletters.common.text import escape_controls
from queues.core.error_lines import without_module
from queues.masking.text import mask_and_truncate

MAX_ERROR_LENGTH = 90
MAX_NAME_LENGTH = 50
MAX_MASKED_LENGTH = 300
"""How much of a text is masked before it is shortened. It leaves room for the module path of an exception."""


def build_column(field_name: str, label: str, format_value: Callable[[Any], str]) -> Any:
    """Return a column that shows a field with `format_value`, or the admin's dash if the field is empty."""

    @admin.display(description=label)
    def column(row: Any) -> str | None:
        value = getattr(row, field_name)
        return format_value(value) if value else None

    column.__name__ = field_name  # The admin derives the column's CSS class from it.
    return column


def format_name(name: str, limit: int = MAX_NAME_LENGTH) -> str:
    """Mask a name, such as a message type. A long name loses its middle, because dotted paths differ at the end."""
    name = escape_controls(mask_and_truncate(name, MAX_MASKED_LENGTH))
    if len(name) <= limit:
        return name
    start_length = limit // 3
    end_length = limit - start_length - 1
    return f"{name[:start_length]}…{name[-end_length:]}"


def wrap_name(name: str) -> str:
    """Like `format_name`, as HTML that can wrap after a dot or an underscore instead of in the middle of a word."""
    words = re.findall(r"[^._]+[._]*|[._]+", format_name(name))
    return format_html_join("", "{}<wbr>", [(word,) for word in words])


def format_error(error: str) -> str:
    """Return the masked start of an error's first line, without the exception's module."""
    first_line = mask_and_truncate(error, MAX_MASKED_LENGTH).strip().partition("\n")[0]
    line = escape_controls(without_module(first_line))
    return line if len(line) <= MAX_ERROR_LENGTH else line[: MAX_ERROR_LENGTH - 1] + "…"


def format_time(time: datetime) -> str:
    """Format a time in the current time zone, as in "Jan 4, 09:17:05". Only another year than this one is shown."""
    if timezone.is_aware(time):  # With USE_TZ = False, the time is already local.
        time = timezone.localtime(time)
    is_this_year = time.year == datetime.now(time.tzinfo).year
    return dateformat.format(time, "M j, H:i:s" if is_this_year else "M j, Y, H:i")
