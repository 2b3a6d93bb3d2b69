"""How far an installation has been set up, for the overview. Every query stops at its first row."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from django.apps import apps

from deadletters.alerts.channels import DELIVERED
from deadletters.audit.log import has_recorded
from deadletters.conf import conf
from deadletters.connectors.celery.workers import has_workers
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.models import AlertRule, ConnectorState, DeadLetter, FailureGroup, SourceWorker
from queues.conf import DEFAULT_CELERY_QUEUES
from queues.conf import conf as queues_conf
from queues.models import ServiceInstance

SETUP_PERIOD = timedelta(days=3)
"""An installation whose first failure is older than this is established, even if it has never sent an alert."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The state of the first steps, and of the settings that are easily forgotten.

    Attributes:
        uses_client: The steps are for a Celery service, instead of for a handler of the built-in queues.
    """

    is_established: bool
    uses_client: bool
    celery_queues: list[str]
    has_worker: bool
    has_source: bool
    has_failure: bool
    has_alerted: bool
    has_alert_rule: bool
    has_channel: bool
    has_retention: bool

    @property
    def is_unfinished(self) -> bool:
        return not self.is_established and not (self.has_failure and self.has_alerted)


def get_setup(now: datetime) -> Setup:
    is_established = FailureGroup.objects.filter(first_seen_at__lt=now - SETUP_PERIOD).exists()
    # Groups outlive their letters.
    has_failure = is_established or FailureGroup.objects.exists() or DeadLetter.objects.exists()
    # An import of a source with workers succeeds even if it has none.
    importing = [name for name, connector in get_connectors().items() if not has_workers(connector)]
    imports = ConnectorState.objects.filter(name__in=importing, last_import_at__isnull=False)
    has_channel = bool(conf().alert_channels)
    is_standalone = apps.is_installed("deadletters.standalone.accounts")  # Its users have no app for a handler.
    return Setup(
        is_established=is_established,
        uses_client=is_standalone or any(map(has_workers, load_all_connectors().values())),
        celery_queues=list(dict.fromkeys(map(queues_conf().get_celery_queue, DEFAULT_CELERY_QUEUES))),
        has_worker=has_failure or ServiceInstance.objects.workers().live().exists(),
        has_source=has_failure or SourceWorker.objects.exists() or imports.exists(),
        has_failure=has_failure,
        has_alerted=has_recorded(DELIVERED),
        has_alert_rule=AlertRule.objects.filter(is_enabled=True, channel__in=list(conf().alert_channels)).exists(),
        has_channel=has_channel,
        has_retention=bool(conf().retention_days),
    )
