"""Tell the application's stack frames from those of libraries, and read the statement that failed.

Fingerprints depend on these rules. Changing the rules therefore requires a new `VERSION` in
`contents.errors.fingerprints`.
"""

import ast
import linecache
import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import islice
from textwrap import dedent
from types import CodeType
from typing import Any, NamedTuple

MAX_STATEMENT_LINES = 40

_LIBRARY_PATH = re.compile(
    r"/(?:site|dist)-packages/|/lib(?:64)?/python\d[\d.]*t?/|/Python\d+/Lib/|^/var/runtime/|^<"
    r"|(?:^|/)queues/(?:core|drainer|perspectives|store|task_backend|transports)(?:/|\.py)"
    r"|(?:^|/)deadletters/(?:client|common)/"
    r"|^(?!/|\w:).*\.(?:pyx|pxi|pxd)$|^stringsource$|Modules/[\w/]{1,100}\.c$|^(?:src/gevent|lib/sqlalchemy|pydantic)/"
)
"""Matches the files of installed packages, the standard library and Deadletters, and names such as "<string>".

The last line is for compiled libraries. Their frames have the relative path that the source file had during the build,
such as "src/lxml/etree.pyx". gevent, SQLAlchemy and Pydantic 1 also compile ".py" files.
"""
_PACKAGE_PATH = re.compile(r".*/(?:site|dist)-packages/(?P<name>[^/]+)/?")
"""Matches a path up to its installed package, as in "/venv/lib/python3.12/site-packages/shop/"."""
_RUNNER_PATH = re.compile(r"/celery/app/trace\.py|/queues/(?:drainer/|core/calling|task_backend)")
"""Matches the files that call a task or a handler, in Celery or in the built-in queues."""
_BACKEND_PATH = re.compile(r"/(?:celery/backends|django/db/backends|kombu|queues/transports)/")
"""Matches the files of result backends, database backends and broker transports."""
_TASK_PATH = re.compile(r"/(?:tasks|handlers)(?:\.py|/[^/]+)$")
"""Matches the usual places of tasks and handlers, such as "shop/tasks.py" and "shop/handlers/mail.py"."""
_WRAPPER_PACKAGE = re.compile(
    r"celery(?:_\w+)?|queues|deadletters(?:_client)?|django|asgiref|anyio|gevent|eventlet|billiard|pydantic|tenacity"
    r"|backoff|stamina|sentry_sdk|opentelemetry|ddtrace|newrelic|elasticapm|wrapt|(?:retrying|six|decorator)\.py|retry"
)
"""Matches the packages that run or decorate tasks, and are never the application itself."""
_WRAPPER_FUNCTION = re.compile(r"__call__|^_*inner$|wrappe[dr]|decorat(?:ed|or)")
"""Matches the usual names of a decorator's inner function, such as "wrapper" and "_inner"."""
_FORWARDED_ARGUMENTS = re.compile(r"\*\w+,\s*\*\*\w")
"""Matches a line that passes on its arguments, as a decorator does: "func(*args, **kwargs)"."""
_ESCAPE = re.compile(r"\\(?![N{}])[ -~]")
r"""Matches a backslash escape in source code, such as `\d`."""


def find_application_path(frames: Sequence[tuple[str, str, str]]) -> str:
    """Return the directory of the application's package if it is installed in site-packages, and otherwise "".

    Code in site-packages normally counts as a library, so such an application needs to be recognised. The application
    is the package that contains the task or handler. To find that function, the frames are read from the outside in,
    skipping frameworks such as Celery, and decorators.

    Args:
        frames: The (file, function name, source line) of each frame, outermost first.
    """
    paths = [file.replace("\\", "/") for file, _, _ in frames]
    has_runner = any(map(_RUNNER_PATH.search, paths))
    for path, (file, function, source) in zip(paths, frames, strict=True):
        # Stop at a call to a database or a broker. No deeper frame, such as a driver's, counts as the application.
        if _BACKEND_PATH.search(path):
            break
        package = _PACKAGE_PATH.match(path)
        # The application may be any installed package, so in site-packages only the known wrappers are skipped.
        is_library = _WRAPPER_PACKAGE.fullmatch(package["name"]) if package else _LIBRARY_PATH.search(path)
        if is_library:
            continue
        if not package:  # The application is outside site-packages, so its frames are recognised anyway.
            break
        if _WRAPPER_FUNCTION.search(function):
            continue
        # The frame is the task if it is in a file such as "tasks.py". In a stack from Celery or the built-in queues,
        # any frame qualifies that does more than pass on `*args, **kwargs`.
        if _TASK_PATH.search(path) or (has_runner and not _FORWARDED_ARGUMENTS.search(source)):
            return file[: package.end()]
    return ""


def get_package_path(file: str) -> str:
    """Return the directory of the installed package that contains a file, or "" if there is none."""
    package = _PACKAGE_PATH.match(file.replace("\\", "/"))
    return file[: package.end()] if package else ""


@lru_cache(maxsize=1_024)  # The failures of an outage have the same few files.
def is_application_file(file: str, application_path: str = "") -> bool:
    """Return True if a file belongs to the application, and False if it belongs to a library.

    `application_path` is the result of `find_application_path`. Files below it always belong to the application.
    """
    if application_path and file.startswith(application_path):
        return True
    return not _LIBRARY_PATH.search(file.replace("\\", "/"))


class _Position(NamedTuple):
    """Where an instruction is in its file, as in `co_positions()`. Columns count bytes."""

    line: int | None = None
    end_line: int | None = None
    column: int | None = None
    end_column: int | None = None


@lru_cache(maxsize=1_024)
def read_statement(file: str, code: CodeType, line_number: int, instruction: int) -> str:
    """Return the whole statement at a line, or "" if its file is missing or has changed since it was imported.

    If a later argument or item failed, such as `b()` in `f(a, b())`, a line of carets (^^^) underlines it.

    Args:
        file: The code's file. It is part of the cache key, because code from different files can be equal.
        code: The frame's code.
        line_number: The frame's line.
        instruction: The traceback's `tb_lasti`, or -1 if it is not known.
    """
    linecache.checkcache(file)
    lines = linecache.getlines(file)
    own_line = linecache.getline(file, line_number).strip()
    # An invalid escape sequence would make the parser write a warning to the host's log. Replace each escape with two
    # other characters, which keeps the columns unchanged.
    source = _ESCAPE.sub("__", "".join(lines))
    try:
        nodes: list[Any] = [node for node in ast.walk(ast.parse(source)) if hasattr(node, "end_col_offset")]
    except Exception:  # For example, the frame belongs to a template.
        return own_line
    position = _find_position(code, line_number, instruction)
    end = (position.end_line, position.end_column)
    # If no syntax node ends where the instruction does, the file has changed since it was imported.
    if position.end_column and not any((node.end_lineno, node.end_col_offset) == end for node in nodes):
        return ""

    span = _find_statement_lines(nodes, line_number)
    if span is None or len(span) > MAX_STATEMENT_LINES:
        return own_line
    statement = [lines[number - 1].rstrip() for number in span]
    if position.end_column:
        _insert_carets(statement, span.index(line_number), position)
    return dedent("\n".join(line for line in statement if line))


def _find_position(code: CodeType, line_number: int, instruction: int) -> _Position:
    """Return an instruction's position, or an empty `_Position` if it is unknown or starts on another line."""
    if instruction < 0:
        return _Position()
    positions = islice(code.co_positions(), instruction // 2, None)  # Each instruction has two bytes.
    position = _Position._make(next(positions, _Position()))
    return position if position.line == line_number else _Position()


def _find_statement_lines(nodes: Sequence[Any], line_number: int) -> range | None:
    """Return the line numbers of the statement that contains `line_number`, or None if there is none.

    For a compound statement such as `if`, only the lines above its body count.
    """
    for node in nodes:
        if not isinstance(node, ast.stmt) or isinstance(node, ast.Match):
            continue
        end = node.body[0].lineno if hasattr(node, "body") else (node.end_lineno or 0) + 1
        if node.lineno <= line_number < end:
            return range(node.lineno, end)
    return None


def _insert_carets(statement: list[str], index: int, position: _Position) -> None:
    """Underline the failing expression with carets, to show which of several arguments or items has failed.

    For example:

        charge(user, order["total"])
                     ^^^^^^^^^^^^^^

    The fingerprint counts the commas before the carets, to tell failures in different arguments apart. An expression
    with no comma before it has nothing to count, and gets no carets.

    Args:
        statement: The lines of the statement. The line of carets is inserted into this list.
        index: The index of the line on which the failing expression starts.
        position: The position of the failing expression.
    """
    line = statement[index].encode()  # The columns in `position` count bytes.
    prefix = line[: position.column or 0].decode(errors="replace")
    if "," not in "".join([*statement[:index], prefix]):
        return
    # An expression with several lines is underlined to the end of its first line.
    end_column = position.end_column if position.end_line == position.line else None
    expression = line[position.column : end_column].decode(errors="replace")
    statement.insert(index + 1, " " * len(prefix) + "^" * len(expression))
