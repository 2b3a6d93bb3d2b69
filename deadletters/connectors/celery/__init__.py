"""Capture the Celery tasks that fail for good, and publish them again. See `docs/how-to/celery.md`.

`worker` hooks into the worker and writes each failure to the `spool`, from which the `connector` imports it.
"""

from deadletters.connectors.celery.connector import CeleryConnector

__all__ = ["CeleryConnector"]
