"""Celery's tasks and workers, as the dashboard sees them, and the Celery connector. See `docs/how-to/celery.md`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from deadletters.connectors.celery.connector import CeleryConnector

__all__ = ["CeleryConnector"]


if not TYPE_CHECKING:  # Otherwise a type checker would accept any name.

    def __getattr__(name: str) -> "type[CeleryConnector]":
        """Import the connector on first use: it needs the import pipeline, which reads tasks with this package."""
        if name != "CeleryConnector":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from deadletters.connectors.celery.connector import CeleryConnector

        return CeleryConnector
