"""Pick the one line of an error text that is shown in lists and headings, and the lines that search indexes.

The line that names the exception is not always the first: Python prints it last. Every returned line is masked.
Neighbouring lines are masked together with it, because a secret can span several lines.
"""

from deadletters.common.failures.chain import RETRY_WRAPPER
from deadletters.common.stack_traces import (
    ParsedException,
    clean_error_text,
    find_headline,
    has_stored_error,
    parse_error_text,
    python,
)
from deadletters.common.text import remove_colours
from queues.masking.text import mask_text

MAX_LINE_LENGTH = 300
"""The maximum length of an error line in a list."""
MAX_SEARCHED_EXCEPTIONS = 5


def get_error_line(masked_error: str | None) -> str | None:
    """Return the line that lists show for an error, given its whole masked text. None and "" are returned as is."""
    return masked_error and mask_error_line(masked_error)[:MAX_LINE_LENGTH]


def mask_error_line(error: str, limit: int = 4_000) -> str:
    """Return the masked line that names the exception, or else the first line.

    Args:
        error: The whole error text. Python prints the exception at the end.
        limit: How much of the line to mask and return. Pass far more than will be shown, because a truncated secret
            may not be recognised.
    """
    error = _remove_trace_colours(error)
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
    """Return further masked lines of an error for the search index, such as the lines of its causes."""
    error = _remove_trace_colours(error)
    text = error.lstrip(" \t\r\n")
    # The first line is already indexed, and the text has no causes to add.
    if _starts_with_headline(text) and "\nCaused by:\n" not in text:
        return []
    # Each of `starts` is a text whose first line is to be indexed. Its other lines are context for masking.
    chain = parse_error_text(clean_error_text(error))[:MAX_SEARCHED_EXCEPTIONS]
    starts = [_format(exception, text) for exception in chain if exception.type]
    # Also index the first line of the text, unless it is only "Traceback (most recent call last):".
    if not python.HEADER.search(text.partition("\n")[0]):
        starts.append(text)
    return [_mask_first_line(start, limit) for start in starts]


def _remove_trace_colours(error: str) -> str:
    """Return a stack trace without its colours. A text that starts with its headline is returned unchanged."""
    if remove_colours(error) == error or _starts_with_headline(error.lstrip(" \t\r\n")):
        return error
    return remove_colours(mask_text(error))  # Mask first, because a colour may be all that separates two words.


def _starts_with_headline(text: str) -> bool:
    """Return True if the first line of an error text is already the best line to show, so no parsing is needed.

    This is the case for a single line, and usually for the errors that the built-in queues write.
    """
    if "\n" not in text.rstrip():
        return True
    # A first line such as `MaxRetriesExceeded` only says that retries have ended. The real error is further down.
    if RETRY_WRAPPER.match(text[:MAX_LINE_LENGTH]):
        return False
    # The built-in queues write errors in two forms: the exception's line above its traceback, and
    # "<why the message was dead-lettered> last error: <error>".
    return python.starts_with_summary(text) or has_stored_error(text)


def _format(exception: ParsedException, text: str) -> str:
    """Return the line "Type [code]: message" for `exception`, followed by the rest of the error `text`.

    The rest is needed for masking, because a secret can continue on the next line.
    """
    name = exception.type
    if exception.code and exception.code not in exception.message:
        name += f" [{exception.code}]"
    rest = text.rpartition(f"{exception.message}\n")[2] if exception.message else ""
    line = ": ".join(filter(None, [name, exception.message]))
    return f"{line}\n{rest}"


def _find_enclosing_secret(exception: ParsedException, text: str, limit: int) -> str:
    """Return the masked line of `exception` if it is inside a multi-line secret in `text`, or else "".

    A line inside such a secret can look like an exception, and masking that line by itself would expose it. The line
    is therefore masked twice, alone and with the lines before it. If the results differ, the second is returned.
    """
    part = exception.message or exception.type
    if (start := text.rfind(part)) < 0:
        return ""
    context = text[max(start - limit, 0) : start + min(len(part), MAX_LINE_LENGTH)]
    masked_in_context = mask_text(context).rpartition("\n")[2]
    masked_alone = mask_text(context.rpartition("\n")[2])
    return "" if masked_in_context == masked_alone else masked_in_context.strip()


def _mask_first_line(text: str, limit: int) -> str:
    """Return the first line of `text`, masked together with the following lines that could affect it."""
    # The second line is included because it may close a secret that starts on the first.
    lines = text[:limit].split("\n", 2)
    # If the first line opens an object, a key on any later line can show that a value on the first line is a secret.
    has_open_object = lines[0].count("{") > lines[0].count("}")
    context = lines if has_open_object else lines[:2]
    return mask_text("\n".join(context)).partition("\n")[0]
