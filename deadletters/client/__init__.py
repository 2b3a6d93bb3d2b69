"""Connect a Celery app to a dashboard over HTTP, with or without Django. See `docs/how-to/services.md`.

`hooks` observes each task. `storage` writes the failures to the spool, from which `sending` takes them to the
dashboard: over HTTP, or through the Celery connector if the worker has the dashboard's database.
"""

from deadletters.client.connecting import connect
from deadletters.client.hooks.caught import report_failure
from deadletters.common.exceptions import Terminal
from deadletters.common.failures.failure import Subject, attribute, attributed, detail

__all__ = ["Subject", "Terminal", "attribute", "attributed", "connect", "detail", "report_failure"]
