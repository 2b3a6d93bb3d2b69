"""What the heartbeats of a source's Celery workers say about its queues."""

from collections.abc import Collection
from contextlib import suppress
from typing import Any
from uuid import UUID

from django.urls import NoReverseMatch

from deadletters.client import check_task
from deadletters.common.failures.reasons import FailureReason
from deadletters.conf import conf
from deadletters.connectors.base import Connector
from deadletters.models import DeadLetter, SourceWorker
from queues.db import fetch_value

MAX_WORKERS = 200
FAILED_ROUTE_SQL = "l.metadata #>> '{properties, deadletters, route}'"
"""A task's route when it failed. If that has not changed, the sender chose the letter's queue on purpose."""


def load_routes(sources: Collection[str]) -> dict[tuple[str, str], str]:
    """Return the queue of each (source, task). During a deployment, the live worker that started last decides."""
    workers = SourceWorker.objects.live().filter(source__in=sources)
    newest = workers.order_by("source", "destinations", "-pk").distinct("source", "destinations")
    rows = sorted(newest.values_list("pk", "source", "routes")[:MAX_WORKERS])
    return {(source, task): queue for _pk, source, routes in rows for task, queue in routes.items()}


def find_new_route(letter: DeadLetter) -> str | None:
    """Return the queue to which a letter's task has moved, unless that is its destination."""
    queue = load_routes([letter.source_table]).get((letter.source_table, letter.message_type))
    sql = f"SELECT {FAILED_ROUTE_SQL} FROM wh_dead_letters l WHERE dead_letter_id = %s"  # noqa: S608 - a constant
    return None if queue in (letter.destination, fetch_value(sql, [letter.pk])) else queue


def describe_check(source: str, task_id: UUID) -> dict[str, Any]:
    """Return what the client's `check` command asks for: the live workers, and the letter of its task."""
    workers = SourceWorker.objects.live().filter(source=source).order_by("-last_seen_at")
    letters = DeadLetter.objects.filter(source_table=source, source_id=task_id, message_type=check_task.NAME)
    url = None
    if letter := letters.only("pk").first():
        url = str(letter.pk)  # A worker's settings may lack the dashboard's URLs.
        with suppress(NoReverseMatch, AttributeError):
            url = conf().base_url.rstrip("/") + letter.get_absolute_url()
    fields = ("name", "destinations", "brokers", "checks", "spool_id", "warnings")
    return {"source": source, "workers": list(workers.values(*fields)[:MAX_WORKERS]), "letter_url": url}


class WorkerConnector(Connector):
    """A source whose workers send heartbeats."""

    reason_labels = {
        FailureReason.MAX_ATTEMPTS_EXCEEDED: "Exception or rejection",
        FailureReason.LEASE_EXPIRED: "Time limit or lost worker",
        FailureReason.UNKNOWN: "Unregistered task or other failure",
        FailureReason.SERIALIZATION_ERROR: "Invalid message",
        FailureReason.POISON_REDELIVERY_LOOP: "Worker crash loop",
    }

    def list_queues(self) -> Collection[str]:
        return self._list_consumed() | set(load_routes([self.name]).values())

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:
        return set(queues) - self._list_consumed()

    def _list_consumed(self) -> set[str]:
        workers = SourceWorker.objects.live().filter(source=self.name)
        return {name for names in workers.values_list("destinations", flat=True).distinct() for name in names}
