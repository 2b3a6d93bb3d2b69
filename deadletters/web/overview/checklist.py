"""Find out which set-up steps an installation has completed, for the checklist and reminders on the overview page.

The queries only test whether a row exists, so they are cheap.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta

from django.apps import apps

from deadletters.conf import conf
from deadletters.connectors.celery.workers import has_workers
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.models import ConnectorState, DeadLetter, FailureGroup, SourceWorker
from queues.models import ServiceInstance
from queues.workers.targets import list_celery_queues

SETUP_PERIOD = timedelta(days=3)
"""Once the first failure is this old, the checklist is hidden, even if steps are left."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    """Which set-up steps an installation has completed, and whether it has the settings that are easily forgotten.

    Attributes:
        is_established: The first failure is older than `SETUP_PERIOD`.
        uses_client: The checklist should explain how to connect a Celery service, rather than how to write a handler
            for the built-in queues.
        celery_queues: The Celery queues that a worker must consume.
        has_failure: At least one failure has been recorded. If so, `has_worker` and `has_source` are True as well.
        has_worker: A worker for the built-in queues is live.
        has_source: A source's worker has reported, or a connector has imported.
        has_retention: The settings limit how long closed letters are kept.
    """

    is_established: bool
    uses_client: bool
    celery_queues: list[str]
    has_worker: bool
    has_source: bool
    has_failure: bool
    has_retention: bool


def get_setup(now: datetime) -> Setup:
    is_established = FailureGroup.objects.filter(first_seen_at__lt=now - SETUP_PERIOD).exists()
    # Groups are checked too, because a group remains after its letters have been deleted.
    has_failure = is_established or FailureGroup.objects.exists() or DeadLetter.objects.exists()
    # Ignore the connectors that rely on workers, because their import succeeds even if no worker has ever connected.
    importing = [name for name, connector in get_connectors().items() if not has_workers(connector)]
    imports = ConnectorState.objects.filter(name__in=importing, last_import_at__isnull=False)
    # Users of the stand-alone product have no Django app of their own in which to write a handler.
    is_standalone = apps.is_installed("deadletters.standalone.accounts")
    return Setup(
        is_established=is_established,
        uses_client=is_standalone or any(map(has_workers, load_all_connectors().values())),
        celery_queues=list_celery_queues(),
        has_worker=has_failure or ServiceInstance.objects.workers().working().exists(),
        has_source=has_failure or SourceWorker.objects.exists() or imports.exists(),
        has_failure=has_failure,
        has_retention=bool(conf().retention_days),
    )
