"""Notice when Celery beat has stopped, by recording when its tick reaches a worker.

A late tick does not prove that beat has stopped, because the tick may be waiting in the broker for a busy worker. So a
worker then *stands in* for beat: it sends a tick of its own to the same Celery queue. If the worker's tick arrives and
no tick from beat follows, beat has stopped.

The state is stored in the `DueWork` row named TICK, although that row is not a periodic job. Only this module knows
what the columns of that row mean, and `BeatState` describes them.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db.models import Exists
from django.db.models.functions import Now

from queues.conf import conf
from queues.models import DueWork

TICK = "tick"
TICK_PRECISION = timedelta(seconds=15)
"""A process records at most one tick in this time."""
BEAT_PATIENCE = timedelta(minutes=2)
"""After this time without a tick, workers stand in for beat."""
STAND_IN_GRACE = timedelta(minutes=1)
"""Beat counts as stopped once workers have stood in for this long.

The delay avoids a false alarm after an outage, when beat may reconnect later than the workers.
"""


@dataclass(frozen=True, kw_only=True)
class BeatState:
    """The state of Celery beat, as the workers know it at the database time `now`.

    Attributes:
        last_tick_at: When a worker last received a tick from beat. The column is `succeeded_at`.
        standing_in_since: When a worker's own tick first arrived, or None if a tick from beat has arrived since. The
            column is `due_at`.
    """

    now: datetime
    last_tick_at: datetime | None
    standing_in_since: datetime | None

    @property
    def is_late(self) -> bool:
        # With a long poll interval, allow three intervals instead of BEAT_PATIENCE.
        patience = max(BEAT_PATIENCE, timedelta(seconds=3 * conf().poll_interval_seconds))
        return self.last_tick_at is not None and self.last_tick_at < self.now - patience


def _get_beat_state() -> BeatState | None:
    """Decode the tick's row. Return None if no tick from beat has ever arrived."""
    row = DueWork.objects.filter(name=TICK).annotate(now=Now()).first()
    if row is None:
        return None
    return BeatState(now=row.now, last_tick_at=row.succeeded_at, standing_in_since=row.due_at)


def record_tick() -> None:
    """Record that a tick from beat has reached a worker, so that workers no longer stand in for beat."""
    if not DueWork.objects.filter(name=TICK).update(succeeded_at=Now(), due_at=None):
        DueWork.objects.bulk_create([DueWork(name=TICK, succeeded_at=Now())], ignore_conflicts=True)


def record_stand_in() -> None:
    """Record the arrival of a stand-in tick, which a worker sends when the ticks from Celery beat are late.

    Both kinds of tick use the same Celery queue. If beat's ticks had only been waiting there, they would have arrived
    before this one. So if they are still late, beat has probably stopped.
    """
    beat = _get_beat_state()
    if beat is not None and beat.is_late and beat.standing_in_since is None:
        # Compare-and-swap: another process may have recorded a tick or a stand-in since the row was read.
        DueWork.objects.filter(name=TICK, succeeded_at=beat.last_tick_at, due_at=None).update(due_at=Now())


def is_tick_late() -> bool:
    """Return True if beat's ticks have stopped arriving. Beat may be down, or the workers may only be busy."""
    beat = _get_beat_state()
    return beat is not None and beat.is_late


def get_stopped_condition() -> Exists:
    """Return the query condition that is true while Celery beat counts as stopped.

    When beat's ticks are late, workers send ticks of their own. Beat counts as stopped if it has still sent no tick
    STAND_IN_GRACE after the first of those arrived.
    """
    return Exists(DueWork.objects.filter(name=TICK, due_at__lte=Now() - STAND_IN_GRACE))


def is_beat_stopped() -> bool:
    return DueWork.objects.filter(get_stopped_condition()).exists()


def get_last_tick() -> datetime | None:
    """Return when a worker last received a tick from beat, to within TICK_PRECISION."""
    beat = _get_beat_state()
    return beat.last_tick_at if beat else None
