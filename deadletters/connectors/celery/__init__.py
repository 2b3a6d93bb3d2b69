"""Celery's tasks and workers, as the dashboard sees them, and the Celery connector. See `docs/how-to/celery.md`.

- `connector` is for workers that share the dashboard's database. The other modules also serve workers that report over
  HTTP, except for `standby`.
- `standby` has the few writes that such a worker still makes during an upgrade.
- `task_messages`, `broker_tasks` and `calls` read Celery's message formats.
- `heartbeats` and `task_counts` store what workers report about themselves. `workers` and `task_queues` query it.
- `queue_coverage` lists a source's queues, and `queue_probes` has its workers measure them.
- `running` detects crashed workers. `reception` and `reachability` rule out an outage of the dashboard itself.

Terms:

- Live, silent, gone: a worker is *live* while its heartbeats arrive, and *silent* when they stop. It is *gone* once it
  has shut down or has stayed silent.
- Reception: whether the dashboard was able to receive a source's heartbeats at a given time.
"""

# The connector imports `connectors.importing`, which imports this package in turn.
lazy from deadletters.connectors.celery.connector import CeleryConnector

__all__ = ["CeleryConnector"]
