"""Find the letters that a retry after a deploy did not try, because too many of its other letters failed."""

from typing import NamedTuple
from uuid import UUID

from deadletters.models import RecoveryRun, RunKind
from deadletters.models.recovery import HAS_FAILED, IS_UNTRIED


class UntriedLetters(NamedTuple):
    run: RecoveryRun
    letters: int


def find_untried(group_id: UUID, source: str | None) -> UntriedLetters | None:
    """Return what a group's latest run left untried, if that run is a retry after a deploy that failures stopped."""
    runs = RecoveryRun.objects.filter(group_id=group_id)
    if source:
        runs = runs.filter(sources__contains=[source])
    latest = runs.exclude(starts_at=None).order_by("-created_at").values("pk")[:1]
    run = RecoveryRun.objects.filter(HAS_FAILED, pk=latest, kind=RunKind.BUILD_RETRY).only("pk").first()
    letters = run.items.filter(IS_UNTRIED).count() if run else 0
    return UntriedLetters(run, letters) if run and letters else None
