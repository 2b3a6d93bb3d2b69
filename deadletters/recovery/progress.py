"""Display a run's progress: a summary, a time estimate and the geometry of an SVG meter."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from django.utils.text import capfirst
from django.utils.translation import gettext as _

from deadletters.base.labels import format_time_unit, get_label
from deadletters.lifecycle.rules import MAX_BUILD_CANARIES
from deadletters.models import ItemState, RecoveryRun, RunState
from deadletters.models.run_reasons import StopReason, format_reason

DISPLAY_ORDER = (
    ItemState.RECOVERED,
    ItemState.REDELIVERED,
    ItemState.FAILED_AGAIN,
    ItemState.FAILED_DIFFERENTLY,
    ItemState.TIMED_OUT,
    ItemState.SKIPPED,
    ItemState.SENT,
    ItemState.WAITING,
)
_UNSUCCESSFUL = (ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY, ItemState.TIMED_OUT)

MIN_SEGMENT_WIDTH = 3
"""The minimum width of a meter's segment, in SVG units, so that even one failure in 100,000 is visible."""

_TIME_UNITS = (("s", 1, 60), ("min", 60, 60), ("h", 3_600, 24))
"""Each unit's name, its length in seconds, and the amount at which the next unit replaces it."""


def describe_stop(run: RecoveryRun, counts: Mapping[str, int]) -> str:
    """Return a run's stop reason. A number of failures includes the letters that were still in flight at the stop."""
    stored = run.stop_params or {}
    failed = sum(counts.get(state, 0) for state in _UNSUCCESSFUL)
    completed = failed + counts.get(ItemState.RECOVERED, 0) + counts.get(ItemState.REDELIVERED, 0)
    if "completed" in stored and completed > stored["completed"]:
        return format_reason(StopReason, run.stop_reason, {"failed": failed, "completed": completed})
    return run.stop_message


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The progress of a run.

    Attributes:
        state: A `RunState`, or "starting" for a started run that waits for its start time or for a worker.
        counts: The number of items in each `ItemState`.
        canary: The number of canaries, or 0 if the run has none or has passed its canary phase.
        is_waiting_for_canary: The run's gate is closed.
        stop_message: The translated stop reason, if any.
        pause_message: The translated reason for which the run has paused itself, if any.
        closed_duplicates: The number of letters that were given up because an identical call was recovered.
        planned: The run's `snapshot_size`.
    """

    state: str
    counts: Mapping[str, int]
    canary: int = 0
    is_waiting_for_canary: bool = False
    stop_message: str = ""
    pause_message: str = ""
    closed_duplicates: int = 0
    planned: int | None = None

    @classmethod
    def for_run(cls, run: RecoveryRun, counts: Mapping[str, int], *, canary: int) -> Self:
        """Build the progress of `run` from its item `counts` by state, and the number of canaries in its plan."""
        state = "starting" if run.state == RunState.READY and run.starts_at else run.state
        if run.is_build_retry and canary:
            canary = MAX_BUILD_CANARIES  # A build retry replaces failed canaries, up to this number.
        closes_duplicates = (run.plan or {}).get("duplicates") == "newest"
        return cls(
            state=state,
            counts=counts,
            canary=0 if run.has_passed_canary else canary,
            is_waiting_for_canary=run.is_waiting_for_canary,
            stop_message=describe_stop(run, counts),
            pause_message=run.pause_message,
            closed_duplicates=run.count_closed_duplicates() if closes_duplicates else 0,
            planned=run.snapshot_size,
        )

    @property
    def total(self) -> int:
        return sum(self.counts.values())

    @property
    def unskipped(self) -> int:
        """The number of items that were sent, or still may be."""
        return self.total - self.counts.get(ItemState.SKIPPED, 0)

    @property
    def to_send(self) -> int:
        """Like `unskipped`, but without the waiting items that the run is expected to skip when their turn comes."""
        sent = self.unskipped - self.waiting
        return self.unskipped if self.planned is None else max(min(self.planned, self.unskipped), sent)

    @property
    def waiting(self) -> int:
        return self.counts.get(ItemState.WAITING, 0)

    @property
    def in_flight(self) -> int:
        return self.counts.get(ItemState.SENT, 0)

    @property
    def ended(self) -> int:
        """The number of items that are neither waiting nor in flight."""
        return self.total - self.waiting - self.in_flight

    @property
    def completed(self) -> int:
        """The number of items that were sent, and are now recovered, unconfirmed, failed or timed out."""
        return self.ended - self.counts.get(ItemState.SKIPPED, 0)

    @property
    def failed(self) -> int:
        return self.counts.get(ItemState.FAILED_AGAIN, 0) + self.counts.get(ItemState.FAILED_DIFFERENTLY, 0)

    @property
    def is_active(self) -> bool:
        """True if the counts can still change, so a page should poll."""
        return self.state not in (RunState.READY, RunState.STOPPED, RunState.FINISHED) or self.in_flight > 0

    def describe(self) -> str:
        """Return a translated one-line summary."""
        if self.state == RunState.PREPARING:
            return _("Selecting letters")
        if self.state == RunState.READY:
            return _("Ready to start: %(count)s not sent yet") % {"count": f"{self.to_send:,}"}
        if self.state == "starting":
            return _("Starting: %(count)s not sent yet") % {"count": f"{self.to_send:,}"}
        if self.stop_message or self.state in (RunState.STOPPED, RunState.FINISHED):
            return self._describe_end()
        if self.pause_message:
            return str(capfirst(self.pause_message))
        if self.is_waiting_for_canary:
            text = _("Waiting for the error to clear")
        elif self.canary:
            # `size` is the number of canaries to expect. A small run may have fewer letters than its plan has canaries.
            # Leave out the canaries that timed out, because the run may have sent other letters in their place.
            timed_out = self.counts.get(ItemState.TIMED_OUT, 0)
            size = min(self.canary, self.to_send - timed_out)
            text = _("Tried first: %(count)s of %(total)s completed") % {
                "count": f"{min(self.completed - timed_out, size):,}",
                "total": f"{size:,}",
            }
        else:
            text = _("%(count)s of %(total)s sent") % {
                "count": f"{self.unskipped - self.waiting:,}",
                "total": f"{self.to_send:,}",
            }
        return _("Paused. %(progress)s") % {"progress": text} if self.state == RunState.PAUSED else text

    def _describe_end(self) -> str:
        if self.stop_message:
            sentences = [capfirst(self.stop_message.rstrip("."))]
        elif self.state == RunState.STOPPED:
            sentences = [_("Stopped")]
        elif not self.unskipped:
            sentences = [_("Finished: no letter was sent")]
        else:
            # A letter that was skipped unexpectedly still counts, as it does in the run's title.
            total = self.total if self.planned is None else max(self.planned, self.unskipped)
            numbers = {"count": f"{self.counts.get(ItemState.RECOVERED, 0):,}", "total": f"{total:,}"}
            sentences = [_("Finished: %(count)s of %(total)s recovered") % numbers]
        if self.closed_duplicates:
            sentences.append(_("%(count)s closed as duplicates") % {"count": f"{self.closed_duplicates:,}"})
        if redelivered := self.counts.get(ItemState.REDELIVERED):
            sentences.append(_("%(count)s unconfirmed") % {"count": f"{redelivered:,}"})
        if self.waiting:
            sentences.append(_("%(count)s will not be sent") % {"count": f"{self.waiting:,}"})
        if self.in_flight:
            sentences.append(_("%(count)s still recovering") % {"count": f"{self.in_flight:,}"})
        return ". ".join(sentences)

    def seconds_left(self, *, rate: float | None, elapsed: float) -> float | None:
        """Estimate the remaining seconds from the rate limit or the speed so far, whichever is slower.

        `rate` is the limit in letters per second, if any, and `elapsed` is the run's duration so far in seconds.
        Returns None if there is no basis for an estimate.
        """
        remaining = self.waiting + self.in_flight
        if self.state != RunState.RUNNING or not remaining or self.canary or self.is_waiting_for_canary:
            return None
        estimates = [self.waiting / rate] if rate else []
        if elapsed > 0 and self.completed:
            estimates.append(remaining * elapsed / self.completed)
        return max(estimates, default=None)


@dataclass(frozen=True, kw_only=True)
class MeterSegment:
    """The part of a `Meter` for one item state. Coordinates are strings so that templates do not localise them."""

    state: str
    label: str
    count: int
    x: str
    width: str


@dataclass(frozen=True, kw_only=True)
class Meter:
    """A stacked bar of a run's items. `summary` is its text alternative."""

    width: int
    height: int
    segments: Sequence[MeterSegment]
    total: int
    summary: str


def meter(counts: Mapping[str, int], *, width: int, height: int) -> Meter:
    """Lay out a stacked bar with one segment for each item state in `counts`.

    A segment is at least `MIN_SEGMENT_WIDTH` wide, and the larger segments shrink to make room.
    """
    counts = {state.value: counts[state] for state in DISPLAY_ORDER if counts.get(state)}
    total = sum(counts.values())
    # These states would get less than the minimum width. The other states share the remaining width.
    narrow = {state for state, count in counts.items() if count * width < MIN_SEGMENT_WIDTH * total}
    remaining_width = width - MIN_SEGMENT_WIDTH * len(narrow)
    remaining_count = total - sum(counts[state] for state in narrow)

    segments = []
    x = 0.0
    for state, count in counts.items():
        size = MIN_SEGMENT_WIDTH if state in narrow else count * remaining_width / remaining_count
        segments.append(
            MeterSegment(
                state=state,
                label=get_label(state),
                count=count,
                x=f"{x:.1f}",
                width=f"{max(size - 1, 1):.1f}",  # Leaves a gap of one unit.
            )
        )
        x += size
    summary = ", ".join(f"{segment.count:,} {segment.label}" for segment in segments) or _("no letters")
    return Meter(width=width, height=height, segments=segments, total=total, summary=summary)


def format_duration(seconds: float) -> str:
    """Round a duration to one unit, as in "40 s", "59 min", "1 h" or "3 d".

    `times.js` formats durations in the browser, and must give the same results.
    """
    for unit, size, limit in _TIME_UNITS:
        amount = int(seconds / size + 0.5)  # round() would round a half to even.
        if amount < limit:
            return format_time_unit(amount, unit)
    return format_time_unit(f"{int(seconds / 86_400 + 0.5):,}", "d")


def format_exact_duration(seconds: int) -> str:
    """Format a duration that a user has set, without rounding it, as in "90 s" or "2 h"."""
    unit, size = next((unit, size) for unit, size, _limit in reversed(_TIME_UNITS) if seconds % size == 0)
    return format_time_unit(f"{seconds // size:,}", unit)
