"""Capture the Celery tasks that fail for good, and publish them again. See `docs/how-to/celery.md`.

`attempts` observes each task in the pool. `worker` writes the failures to the `spool`, from which the `connector`
imports them.
"""

from deadletters.connectors.celery.connector import CeleryConnector

__all__ = ["CeleryConnector"]
