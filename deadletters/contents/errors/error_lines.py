"""The line that stands for an error in lists, headings and the search index."""

from deadletters.common.failures.chain import RETRY_WRAPPER
from deadletters.common.stack_traces import (
    ParsedException,
    clean_error_text,
    find_headline,
    has_stored_error,
    parse_error_text,
    python,
)
from queues.masking.text import mask_text

MAX_LINE_LENGTH = 300
"""Characters in the line by which lists show an error."""
MAX_SEARCHED_EXCEPTIONS = 5


def get_error_line(masked_error: str | None) -> str | None:
    """Return the line by which lists show an error, given the whole masked error. None stays None."""
    return masked_error and mask_error_line(masked_error)[:MAX_LINE_LENGTH]


def mask_error_line(error: str, limit: int = 4_000) -> str:
    """Return the masked line that names the exception, or else the first line.

    Args:
        error: The whole error text. Python prints the exception at the end.
        limit: How much of the line to mask and return. Pass far more than will be shown, because a truncated secret
            may not be recognised.
    """
    text = error.lstrip(" \t\r\n")
    if _starts_with_headline(text):
        return _mask_first_line(text, limit)
    exception = find_headline(clean_error_text(error))
    first_line = text.partition("\n")[0].rstrip()
    is_first_line = first_line.startswith(exception.type) and first_line.endswith(exception.message.strip())
    if is_first_line:
        return _mask_first_line(text, limit)
    return _find_enclosing_secret(exception, text, limit) or _mask_first_line(_format(exception, text), limit)


def mask_other_error_lines(error: str, limit: int) -> list[str]:
    """Return masked lines by which users may also search for an error, such as those of its causes."""
    text = error.lstrip(" \t\r\n")
    if _starts_with_headline(text) and "\nCaused by:\n" not in text:
        return []
    chain = parse_error_text(clean_error_text(error))[:MAX_SEARCHED_EXCEPTIONS]
    starts = [_format(exception, text) for exception in chain if exception.type]
    if not python.HEADER.search(text.partition("\n")[0]):
        starts.append(text)
    return [_mask_first_line(start, limit) for start in starts]


def _starts_with_headline(text: str) -> bool:
    """Return True for one line, and for what our own workers and SQL functions write, except for a retry wrapper."""
    if "\n" not in text.rstrip():
        return True
    if RETRY_WRAPPER.match(text[:MAX_LINE_LENGTH]):
        return False
    return python.starts_with_summary(text) or has_stored_error(text)


def _format(exception: ParsedException, text: str) -> str:
    """Return the exception's line, followed by whatever follows its message in `text`."""
    name = exception.type
    if exception.code and exception.code not in exception.message:
        name += f" [{exception.code}]"
    rest = text.rpartition(f"{exception.message}\n")[2] if exception.message else ""
    line = ": ".join(filter(None, [name, exception.message]))
    return f"{line}\n{rest}"


def _find_enclosing_secret(exception: ParsedException, text: str, limit: int) -> str:
    """Return the exception's line, masked, if the lines before it make it part of a secret. Otherwise return ""."""
    part = exception.message or exception.type
    if (start := text.rfind(part)) < 0:
        return ""
    context = text[max(start - limit, 0) : start + min(len(part), MAX_LINE_LENGTH)]
    masked_in_context = mask_text(context).rpartition("\n")[2]
    masked_alone = mask_text(context.rpartition("\n")[2])
    return "" if masked_in_context == masked_alone else masked_in_context.strip()


def _mask_first_line(text: str, limit: int) -> str:
    # The second line is included because it may close a secret that starts on the first.
    lines = text[:limit].split("\n", 2)
    # In an object that is still open, any later line can name a value as secret.
    has_open_object = lines[0].count("{") > lines[0].count("}")
    context = lines if has_open_object else lines[:2]
    return mask_text("\n".join(context)).partition("\n")[0]
