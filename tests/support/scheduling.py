"""What the tests of the schedule share: letters that are due, a scan, and the runs that came of it."""

from datetime import timedelta
from typing import Any

from django.utils import timezone

from deadletters.models import DeadLetter, RecoveryRun, RunKind
from deadletters.recovery import scheduler
from tests.support.factories import create_letter

AGO = timedelta(hours=2)


def create_due_letter(**fields: Any) -> DeadLetter:
    """Make a letter of a policy that recovers it once; its time came a minute ago."""
    now = timezone.now()
    return create_letter(**{"dead_lettered_at": now - AGO, "next_recovery_at": now - timedelta(minutes=1), **fields})


def scan() -> int:
    return scheduler.recover_due(seconds=60).scanned


def scheduled_letter_ids() -> list[set[Any]]:
    """Return the letters of each of the schedule's runs, in order."""
    found = RecoveryRun.objects.filter(kind=RunKind.SCHEDULE).order_by("created_at", "run_id")
    return [set(run.scope["letters"]) for run in found]


def id_set(*letters: DeadLetter) -> set[str]:
    return {str(letter.pk) for letter in letters}


def refreshed(letter: DeadLetter) -> DeadLetter:
    letter.refresh_from_db()
    return letter
