"""Find what a due message still waits for, so that an action does not promise a run that will not happen."""

from collections import Counter
from collections.abc import Collection
from datetime import datetime

from django.db.models import Case, Count, Q, Value, When
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.live_queues.queries import pauses, workers
from deadletters.live_queues.queries.messages import find_unreachable, get_queued, is_after, is_behind_delay
from deadletters.models import DeadLetter
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.sources import BROKER, INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.models import Perspective, ServiceInstance, Source
from queues.models.events import Stage
from queues.store.controls import database_now

OBSTACLES = {
    "blocked": gettext_lazy("the dead letter that blocks the stream"),
    "behind": gettext_lazy("an earlier message of the stream, which is delayed or stopped"),
    "paused": gettext_lazy("a paused queue or type to be resumed"),
    "unreachable": gettext_lazy("an unreachable destination"),
    "preparing": gettext_lazy("a perspective that is not running"),
    "unserved": gettext_lazy("a worker, because no running worker handles the type"),
}
"""The words that follow "waits for", by the code of an obstacle."""


def count_obstacles(source: str, condition: Q) -> Counter[str]:
    """Count the unclaimed messages that match `condition` by their first obstacle. Those without any are left out."""
    now = database_now()
    in_stream = Case(
        When(Q(stream_id__isnull=False) & Q(is_after(source, "blocked")), then=Value("blocked")),
        When(is_behind_delay(source, now), then=Value("behind")),
        default=Value(""),
    )
    messages = get_queued(source).filter(condition).exclude(lease_expiry__gt=now).annotate(obstacle=in_stream)
    rows = list(messages.values_list(pauses.LANE_FIELDS[Source(source)], "obstacle").annotate(count=Count("*")))
    by_lane = _find_lane_obstacles(source, {lane for lane, _obstacle, _count in rows}, now) if rows else {}
    counts = Counter[str]()
    for lane, obstacle, count in rows:
        if code := obstacle or by_lane.get(lane):
            counts[code] += count
    return counts


def _find_lane_obstacles(source: str, lanes: set[str], now: datetime) -> dict[str, str]:
    unserved: Collection[str] = ()
    preparing: Collection[str] = ()
    if source == INBOX:
        unserved = workers.find_unserved(workers.get_workers(), source, lanes)
    elif source == PERSPECTIVES:
        stored = Perspective.objects.in_bulk(lanes)
        handled = workers.get_handled_lanes(workers.get_workers())[source]
        # A renamed perspective keeps its first name as its key, whereas workers report the current name.
        unserved = [key for key in lanes if handled.isdisjoint(stored[key].names if key in stored else [key])]
        preparing = [key for key, perspective in stored.items() if perspective.stage != Stage.RUNNING]
    elif not ServiceInstance.objects.working().exists():  # Workers do not report their destinations.
        unserved = [lane for lane in lanes if not (lane or "").startswith(REMOTE_PREFIX)]
    return (  # A later obstacle replaces an earlier one.
        dict.fromkeys(unserved, "unserved")
        | dict.fromkeys(preparing, "preparing")
        | dict.fromkeys(find_unreachable(source, lanes - {None}), "unreachable")
        | dict.fromkeys(pauses.get_for_lanes(source, lanes, now), "paused")
    )


def describe_obstacle(source: str, condition: Q) -> str:
    """Return a sentence that says what the message which matches `condition` waits for, or "" if it can run."""
    code = next(iter(count_obstacles(source, condition)), None)
    return _("The message still waits for %(obstacle)s.") % {"obstacle": OBSTACLES[code]} if code else ""


def describe_recovery_obstacle(letter: DeadLetter) -> str:
    """Return `describe_obstacle` for the queued message that recovers a letter."""
    source = INBOX if letter.source_table == BROKER else letter.source_table
    return describe_obstacle(source if source in SOURCES else OUTBOX, Q(dead_letter_id=letter.pk))
