"""Cancel the queued recoveries of automation when the recovery schedule is disabled."""

from typing import Any

from django.db import DEFAULT_DB_ALIAS, transaction
from django.db.models import Q

from deadletters.lifecycle.policies.apply import cancel_unwanted_recoveries, lock_policies
from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.models import RecoveryRun, RunKind
from deadletters.recovery import store
from queues.setup.migrating import is_migrated


def after_schedule_change(**_: Any) -> None:
    """Handle a change in django-celery-beat's admin. The dispatcher notices any other, but a drainer could be first."""
    if is_recovery_enabled() or not is_migrated("deadletters", DEFAULT_DB_ALIAS):
        return
    with transaction.atomic():
        lock_policies()
        is_automatic = Q(has_gate=True) | Q(kind=RunKind.BUILD_RETRY)
        for run in RecoveryRun.objects.filter(is_automatic, finished_at=None).order_by("pk").select_for_update():
            store.withdraw_items(run.pk)
        cancel_unwanted_recoveries(is_schedule_enabled=False)  # A run can end before its messages have left.
