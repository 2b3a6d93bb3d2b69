"""Notice that `migrate` has changed the schema under a running worker. `queues.setup.readiness` then takes over."""

from queues import schema
from queues.workers import shared_state


def stand_down_if_changed() -> bool:
    """If the schema has changed, make all processes of this Celery worker skip our tasks, and return True.

    Outside a Celery worker, this returns False without a query.
    """
    if shared_state.current.worker_id is None or schema.is_current():
        return False
    shared_state.current.is_waiting.value = True
    return True
