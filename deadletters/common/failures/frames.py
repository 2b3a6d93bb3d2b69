"""Tell the application's stack frames from those of libraries, and read the statement that failed.

Fingerprints depend on these rules, so changing them requires a new `fingerprints.VERSION`.
"""

import ast
import linecache
import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import islice
from textwrap import dedent
from types import CodeType
from typing import Any

MAX_STATEMENT_LINES = 40

_LIBRARY_PATH = re.compile(
    r"/(?:site|dist)-packages/|/lib(?:64)?/python\d[\d.]*t?/|/Python\d+/Lib/|^/var/runtime/|^<"
    r"|(?:^|/)queues/(?:core|drainer|perspectives|store|task_backend|transports)(?:/|\.py)"
    r"|(?:^|/)deadletters/(?:client|common)/"
)
_PACKAGE_PATH = re.compile(r".*/(?:site|dist)-packages/(?P<name>[^/]+)/?")
_RUNNER_PATH = re.compile(r"/celery/app/trace\.py|/queues/(?:drainer/|core/calling|task_backend)")
_BACKEND_PATH = re.compile(r"/(?:celery/backends|django/db/backends|kombu|queues/transports)/")
_TASK_PATH = re.compile(r"/(?:tasks|handlers)(?:\.py|/[^/]+)$")
_WRAPPER_PACKAGE = re.compile(
    r"celery(?:_\w+)?|queues|deadletters|django|asgiref|anyio|gevent|eventlet|billiard|pydantic|tenacity|backoff|stamina"
    r"|sentry_sdk|opentelemetry|ddtrace|newrelic|elasticapm|wrapt|(?:retrying|six|decorator)\.py|retry"
)
_WRAPPER_FUNCTION = re.compile(r"__call__|^_*inner$|wrappe[dr]|decorat(?:ed|or)")
_FORWARDED_ARGUMENTS = re.compile(r"\*\w+,\s*\*\*\w")
_ESCAPE = re.compile(r"\\(?![N{}])[ -~]")


def find_application_path(frames: Sequence[tuple[str, str, str]]) -> str:
    """Return the path of the task's or handler's package if it is installed like a library, and otherwise "".

    The task is the first function below Celery or the drainer that does not merely wrap another.

    Args:
        frames: The file, function and source of each frame, outermost first.
    """
    paths = [file.replace("\\", "/") for file, _, _ in frames]
    has_runner = any(map(_RUNNER_PATH.search, paths))
    for path, (file, function, source) in zip(paths, frames, strict=True):
        if _BACKEND_PATH.search(path):
            break
        package = _PACKAGE_PATH.match(path)
        is_library = _WRAPPER_PACKAGE.fullmatch(package["name"]) if package else _LIBRARY_PATH.search(path)
        if is_library:
            continue
        if not package:
            break
        if _WRAPPER_FUNCTION.search(function):
            continue
        if _TASK_PATH.search(path) or (has_runner and not _FORWARDED_ARGUMENTS.search(source)):
            return file[: package.end()]
    return ""


def is_application_file(file: str, application_path: str = "") -> bool:
    """Return True unless a file belongs to a library. The path is the result of `find_application_path`."""
    if application_path and file.startswith(application_path):
        return True
    return not _LIBRARY_PATH.search(file.replace("\\", "/"))


@lru_cache(maxsize=1_024)
def read_statement(file: str, code: CodeType, line_number: int, instruction: int) -> str:
    """Return the whole statement at a line, or "" if its file is missing or has changed since it was imported.

    If a comma precedes the expression that failed, carets mark it, as in Python's own tracebacks.

    Args:
        file: The code's file. It is part of the cache key, because code from different files can be equal.
        code: The frame's code.
        line_number: The frame's line.
        instruction: The traceback's `tb_lasti`, or -1 if it is not known.
    """
    linecache.checkcache(file)
    lines = linecache.getlines(file)
    own_line = linecache.getline(file, line_number).strip()
    # An invalid escape sequence would make the parser write a warning to the host's log.
    source = _ESCAPE.sub("__", "".join(lines))
    try:
        nodes: list[Any] = [node for node in ast.walk(ast.parse(source)) if hasattr(node, "end_col_offset")]
    except Exception:  # For example, the frame belongs to a template.
        return own_line
    position = next(islice(code.co_positions(), instruction // 2, None), None) if instruction >= 0 else None
    _, end_line, column, end_column = position if position and position[0] == line_number else (None,) * 4
    if end_column and not any((node.end_lineno, node.end_col_offset) == (end_line, end_column) for node in nodes):
        return ""

    # The body of a statement such as `if` is left out.
    spans = [
        range(node.lineno, node.body[0].lineno if hasattr(node, "body") else (node.end_lineno or 0) + 1)
        for node in nodes
        if isinstance(node, ast.stmt) and not isinstance(node, ast.Match)
    ]
    span = next((span for span in spans if line_number in span), None)
    if span is None or len(span) > MAX_STATEMENT_LINES:
        return own_line
    statement = [lines[number - 1].rstrip() for number in span]
    index = span.index(line_number)
    line = statement[index].encode()  # Columns count bytes.
    prefix = line[: column or 0].decode(errors="replace")
    if end_column and "," in "".join([*statement[:index], prefix]):
        expression = line[column : end_column if end_line == line_number else None].decode(errors="replace")
        statement.insert(index + 1, " " * len(prefix) + "^" * len(expression))
    return dedent("\n".join(filter(None, statement)))
