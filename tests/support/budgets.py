"""Lift the product's time budgets, so that the result of a test does not depend on the speed of the machine.

A time budget is a limit after which the product stops and leaves work unfinished, such as a query timeout. If a test
is about one of these budgets, that test sets its own value.

Only the test process is patched. Subprocesses keep the real budgets and may need several passes to finish their work,
so tests wait for them with `eventually`.
"""

from dataclasses import dataclass

import pytest
from django.conf import settings

from deadletters import conf as dashboard_settings
from queues import conf as queue_settings

AMPLE_SECONDS = 600
"""A budget that no test uses up, because the test would time out first."""

_BUDGETS = (
    "deadletters.contrib.alerts.incidents.check.CHECK_SECONDS",
    "deadletters.client.sending.queue_probe.PROBE_SECONDS",
    "deadletters.connectors.celery.queue_probes.TIMEOUT_SECONDS",
    "deadletters.client.sending.reporter.SEND_SECONDS",
    "deadletters.client.sending.unsent.READ_SECONDS",
    "deadletters.connectors.celery.reception.WRITE_TIMEOUT_SECONDS",
    "deadletters.connectors.celery.running.LOST_TASKS_SECONDS",
    "deadletters.contrib.rabbitmq.connector.CONSUMER_CHECK_SECONDS",
    "deadletters.contrib.api.uploads.admission.STALLED_SECONDS",
    "deadletters.contrib.api.uploads.batches.LOCK_SECONDS",
    "deadletters.contrib.api.uploads.batches.TIMEOUT_SECONDS",
    "deadletters.contrib.api.uploads.batches.WSGI_LOCK_SECONDS",
    "deadletters.contrib.api.uploads.group_commit.WAIT_SECONDS",
    "deadletters.erasure.services.REQUEST_SECONDS",
    "deadletters.groups.queries.message_types.SEARCH_SECONDS",
    "deadletters.groups.refingerprint.CHECK_SECONDS",
    "deadletters.groups.refingerprint.PARSE_SECONDS",
    "deadletters.groups.refingerprint.REFINGERPRINT_SECONDS",
    "deadletters.groups.rollup.DESCRIBE_SECONDS",
    "deadletters.letters.queries.rows.MASKING_SECONDS",
    "deadletters.store.COUNTS_TIMEOUT_SECONDS",
    "deadletters.lifecycle.schedules.TIMEOUT_SECONDS",
    "deadletters.live_queues.subscriptions.LOCK_TIMEOUT_SECONDS",
    "deadletters.contents.payloads.secrets.PAGE_SECONDS",
    "deadletters.recovery.policies.simulate.SIMULATE_SECONDS",
    "deadletters.recovery.builds.SLOW_SCAN_SECONDS",
    "deadletters.recovery.duplicates.LOCK_TIMEOUT_SECONDS",
    "deadletters.recovery.missing_handlers.QUERY_TIMEOUT_SECONDS",
    "deadletters.recovery.patching.DRY_RUN_SECONDS",
    "deadletters.recovery.patching.LOCK_TIMEOUT_SECONDS",
    "deadletters.recovery.patching.STEP_SECONDS",
    "deadletters.recovery.preview.SECTION_TIMEOUT_SECONDS",
    "deadletters.recovery.scheduler.RUN_LOCK_SECONDS",
    "deadletters.recovery.snapshot.TIMEOUT_SECONDS",
    "deadletters.recovery.window.REFILL_SECONDS",
    "deadletters.monitoring.schedules.sending.PUBLISH_SECONDS",
    "deadletters.monitoring.task_patterns.MATCH_SECONDS",
    "deadletters.standalone.fair_queue.MAX_WAIT_SECONDS",
    "deadletters.subjects.fields.SAMPLE_SECONDS",
    "deadletters.subjects.holds.RULE_SECONDS",
    "deadletters.subjects.scan.ARRIVAL_SECONDS",
    "deadletters.periodic_work.INDEX_SECONDS",
    "deadletters.periodic_work.SCAN_SECONDS",
    "deadletters.periodic_work.SCAN_STEP_SECONDS",
    "deadletters.web.common.polling.MAX_AGE_SECONDS",
    "queues.core.tuning.RELEASE_UNSTARTED_SECONDS",
    "queues.management.subcommands.rebuild.PATIENCE_SECONDS",
    "queues.perspectives.catch_up.LOCK_TIMEOUT_SECONDS",
)


# These subclasses change the defaults of the settings. Overriding the values would not be enough, because many tests
# replace the whole DEADLETTERS or QUEUES dictionary.
@dataclass(frozen=True, kw_only=True)
class _DashboardSettings(dashboard_settings.Conf):
    section_timeout_seconds: float = dashboard_settings.MAX_SECTION_TIMEOUT_SECONDS
    page_timeout_seconds: float = dashboard_settings.MAX_PAGE_TIMEOUT_SECONDS


@dataclass(frozen=True, kw_only=True)
class _QueueSettings(queue_settings.QueueSettings):
    drain_seconds: float = AMPLE_SECONDS


def lift_budgets(patch: pytest.MonkeyPatch) -> None:
    """Raise the time budgets and the upload rate limits so far that no test reaches them."""
    for name in _BUDGETS:
        patch.setattr(name, AMPLE_SECONDS)
    # Tests send requests without pausing, which the real rate limits would treat as a flood.
    patch.setattr("deadletters.contrib.api.uploads.upload_pace.FREE_RATE", 1_000_000)
    patch.setattr("deadletters.contrib.api.throttle.BURST", 10**9)
    # The tests use the stand-alone product's settings, which set these three keys. Remove them so the defaults apply.
    patch.delitem(settings.DEADLETTERS, "SECTION_TIMEOUT_SECONDS")
    patch.delitem(settings.DEADLETTERS, "PAGE_TIMEOUT_SECONDS")
    patch.delitem(settings.QUEUES, "DRAIN_SECONDS")
    patch.setattr(dashboard_settings, "Conf", _DashboardSettings)
    patch.setattr(queue_settings, "QueueSettings", _QueueSettings)
    dashboard_settings.conf.cache_clear()
    queue_settings.conf.cache_clear()
