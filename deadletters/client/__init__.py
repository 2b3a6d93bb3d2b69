"""Connect a Celery app to a dashboard over HTTP, with or without Django. See `docs/how-to/services.md`.

Start reading at `connecting.connect`. The subpackages follow the path of a failure: `hooks` observes each task,
`storage` writes the failures to the local disk, and `sending` takes them to the dashboard. `messaging` reads Celery's
messages, and `replay` runs an exported letter on a developer's machine. A worker that has the dashboard's database runs
the same code, but sends through `deadletters.connectors.celery` instead of HTTP.

Example:
    from deadletters.client import Subject, Terminal, attributed, connect, detail

    connect(app)

    @app.task
    def charge(order_id):
        with attributed(Subject("order", order_id)):
            response = gateway.charge(order_id)
            if response.status == "declined":
                raise detail(Terminal("The card was declined"), {"code": response.code})

Terms:
    Capture: To notice that a task has failed, and to write the failure to the spool.
    Record: A JSON object that a worker reports, such as a failure. `docs/reference/protocol.md` lists the kinds.
    Spool: The local directory in which records wait until the dashboard has stored them.
    Journal: A file that lists the tasks in a worker's pool, so that they get letters if the whole worker crashes.
    Workflow: The chain, chord and callbacks of a task, which Celery calls a canvas.

`deadletters.connectors` defines recovery tokens, receipts and refusals.
"""

from deadletters.client.connecting import connect
from deadletters.client.hooks.caught import report_failure
from deadletters.common.exceptions import Terminal
from deadletters.common.failures.failure import Subject, attribute, attributed, detail

__all__ = ["Subject", "Terminal", "attribute", "attributed", "connect", "detail", "report_failure"]
