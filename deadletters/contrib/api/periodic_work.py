"""The periodic job of the REST API."""

from deadletters.contrib.api.models import IdempotencyKey
from deadletters.periodic_work import PeriodicJob
from queues.maintenance import periodic


def list_jobs() -> list[periodic.PeriodicJob]:
    return [PeriodicJob(name="clean up idempotency keys", function=delete_expired_keys, seconds=300)]


def delete_expired_keys() -> None:
    IdempotencyKey.objects.expired().delete()
