"""Success rates of a group's past recoveries, by how they were started."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django.utils.translation import ngettext

from deadletters.models import DeadLetter, ItemState, Occurrence, RunKind

SINGLE = "single"
"""The kind of a recovery that was not part of a run."""
MAX_SINGLE_RECOVERIES = 1_000

_COMPLETED = (ItemState.RECOVERED, ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY, ItemState.TIMED_OUT)


@dataclass(frozen=True, kw_only=True)
class PastRecovery:
    """A run or a single recovery. `kind` is a `RunKind` or `SINGLE`, and `totals` counts letters by `ItemState`."""

    kind: str
    actor: str
    started_at: datetime
    totals: Mapping[str, int]

    @property
    def completed(self) -> int:
        """The number of letters that were sent and have an outcome."""
        return sum(self.totals.get(state, 0) for state in _COMPLETED)


@dataclass(frozen=True, kw_only=True)
class RecoverySummary:
    """The totals of `count` recoveries of one kind. `completed` and `recovered` are numbers of letters."""

    kind: str
    count: int
    completed: int
    recovered: int
    latest: PastRecovery

    @property
    def label(self) -> str:
        labels: dict[str, str] = {
            RunKind.MANUAL: ngettext("manual run", "manual runs", self.count),
            RunKind.SCHEDULE: ngettext("scheduled run", "scheduled runs", self.count),
            RunKind.BUILD_RETRY: ngettext("run for a new build", "runs for a new build", self.count),
            SINGLE: ngettext("single recovery", "single recoveries", self.count),
        }
        return labels[self.kind]

    @property
    def success_rate(self) -> int:
        """The percentage recovered. It is rounded down, so 100 means every letter."""
        return self.recovered * 100 // self.completed


def get_single_recoveries(letters: Sequence[DeadLetter]) -> list[PastRecovery]:
    """Return the latest recoveries of these letters that were not part of a run."""
    occurrences = Occurrence.objects.filter(dead_letter__in=letters, recovery_item_id=None).exclude(
        recovery_sent_at=None
    )
    rows = occurrences.order_by("-recovery_sent_at").values_list("recovery_actor", "recovery_sent_at", "outcome")
    return [
        PastRecovery(kind=SINGLE, actor=actor or "", started_at=sent_at, totals={outcome: 1})
        for actor, sent_at, outcome in rows[:MAX_SINGLE_RECOVERIES]
        if sent_at and outcome
    ]


def summarize_recoveries(recoveries: Iterable[PastRecovery]) -> Sequence[RecoverySummary]:
    """Summarize recoveries by kind, most successful first. Recoveries without any outcome are ignored."""
    by_kind = defaultdict(list)
    for recovery in recoveries:
        if recovery.completed:
            by_kind[recovery.kind].append(recovery)
    summaries = [
        RecoverySummary(
            kind=kind,
            count=len(history),
            completed=sum(recovery.completed for recovery in history),
            recovered=sum(recovery.totals.get(ItemState.RECOVERED, 0) for recovery in history),
            latest=max(history, key=lambda recovery: recovery.started_at),
        )
        for kind, history in by_kind.items()
    ]
    return sorted(summaries, key=lambda row: (-row.recovered / row.completed, -row.recovered, row.kind))
