"""Identify the version of the masking code, so that any change to it invalidates the stored masked copies."""

import ast
from collections.abc import Iterable, Iterator
from functools import cache
from hashlib import sha256
from pathlib import Path

# Read the files on import, because an upgrade can replace them while this process still runs the old code.
_SOURCES = [path.read_bytes() for path in sorted(Path(__file__).parent.rglob("*.py"))]


@cache
def get_code_hash() -> str:
    """Return a hash of the code of this package."""
    return hash_code(_SOURCES)


def hash_code(sources: Iterable[bytes]) -> str:
    """Return a hash of Python modules that ignores their comments, docstrings and formatting."""
    return sha256("\n".join(line for source in sources for line in _describe(ast.parse(source))).encode()).hexdigest()


def _describe(node: ast.AST) -> Iterator[str]:
    """Yield the parts of a syntax tree. Unlike `ast.dump`, leave out empty fields, which vary with Python's version."""
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    if is_docstring:
        return
    yield type(node).__name__
    for name, value in ast.iter_fields(node):
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, ast.AST):
                yield from (f"{name}.{line}" for line in _describe(item))
            elif item is not None:
                yield f"{name}={item!a}"
