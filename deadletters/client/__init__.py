"""Connect a Celery app to a dashboard over HTTP, with or without Django. See `docs/how-to/services.md`.

`attempts` observes each task in the pool, and `worker` follows its message. `capture` writes the failures to the
`spool`, from which the `reporter` sends them to the dashboard: through `remote`, or through the Celery connector if the
worker has the dashboard's database.
"""

from deadletters.client.caught import report_failure
from deadletters.client.connecting import connect
from deadletters.common.failures.failure import Subject, attribute, attributed, detail

__all__ = ["Subject", "attribute", "attributed", "connect", "detail", "report_failure"]
