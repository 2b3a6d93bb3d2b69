"""Refuse a mode of the interpreter in which Deadletters would lose work without an error."""

import sys


def require_eager_imports() -> None:
    """Raise `RuntimeError` if Python treats every import as lazy.

    Modules connect signal receivers and register tasks and handlers when they are imported, in Celery and in the host
    project too. A lazy import whose name is never used does not run its module.
    """
    if sys.get_lazy_imports() == "all":
        raise RuntimeError(
            "Deadletters cannot run when all imports are lazy, because signal receivers and tasks would be missing. "
            "Start Python without -X lazy_imports=all and without PYTHON_LAZY_IMPORTS=all."
        )
