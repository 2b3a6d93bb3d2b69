"""How far an installation has been set up, for the overview. Every query stops at its first row."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from deadletters.alerts.channels import DELIVERED
from deadletters.audit.log import has_recorded
from deadletters.conf import conf
from deadletters.connectors.celery.workers import has_workers
from deadletters.connectors.registry import get_connectors
from deadletters.models import AlertRule, ConnectorState, DeadLetter, FailureGroup, SourceWorker

SETUP_PERIOD = timedelta(days=3)
"""An installation whose first failure is older than this is established, even if it has never sent an alert."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The state of the first steps, and of the settings that are easily forgotten."""

    is_established: bool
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
    return Setup(
        is_established=is_established,
        has_source=has_failure or SourceWorker.objects.exists() or imports.exists(),
        has_failure=has_failure,
        has_alerted=has_recorded(DELIVERED),
        has_alert_rule=AlertRule.objects.filter(is_enabled=True, channel__in=list(conf().alert_channels)).exists(),
        has_channel=has_channel,
        has_retention=bool(conf().retention_days),
    )
