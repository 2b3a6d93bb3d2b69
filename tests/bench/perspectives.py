"""How fast a new perspective catches up."""

import subprocess
import time
from functools import partial
from io import StringIO
from pathlib import Path

from django.core.management import call_command
from django.db import transaction

from queues import Message, append_event, projects
from queues.models import Perspective, Stage, StoredEvent
from queues.perspectives import subscribe
from queues.perspectives.streams import build_message
from queues.workers import wakeups
from tests.bench.harness import Bench, Sample, execute
from tests.bench.models import OrderTotal
from tests.bench.workers import MANAGE, ROOT

EVENT_TYPE = "bench.LineAdded"
EVENTS_PER_STREAM = 5
PLAIN_LOOP = "plain loop"
RECORDED_RATIOS = {"independent": 0.73, "sequential": 0.71}
"""The speed of each kind of perspective against the plain loop. It takes more round trips."""
KINDS = tuple(RECORDED_RATIOS)
TIMEOUT_SECONDS = 3_600


def update_total(event: Message) -> None:
    total, _ = OrderTotal.objects.get_or_create(stream_id=event.meta.stream_id)
    total.cents += event.payload["cents"]
    total.save()


def catch_up(bench: Bench) -> None:
    """Apply 1,500 events in 300 streams to a new perspective. A tenth of them shows whether memory grows."""
    store_events(streams=bench.size(30))
    for kind in KINDS:
        bench.report(f"{kind}, a tenth", "events/s", [measure_catch_up(kind)])

    store_events(streams=bench.size(300))
    rates = bench.measure("events/s", {case: partial(measure_catch_up, case) for case in (PLAIN_LOOP, *KINDS)})
    for kind, recorded in RECORDED_RATIOS.items():
        bench.guard(f"{kind} / {PLAIN_LOOP}", rates[kind] / rates[PLAIN_LOOP], recorded=recorded)


def store_events(*, streams: int) -> None:
    """Replace the stored events. The streams take turns, so consecutive events belong to different streams."""
    execute("TRUNCATE wh_event_store CASCADE")
    count = streams * EVENTS_PER_STREAM
    for start in range(0, count, 500):
        with wakeups.suppressed(), transaction.atomic():
            for number in range(start, min(start + 500, count)):
                append_event(f"order-{number % streams}", EVENT_TYPE, {"cents": number + 1})
    execute("VACUUM ANALYZE wh_event_store")


def measure_catch_up(case: str) -> Sample:
    """Run `apply_events` in a new process, verify the totals, and delete the perspective."""
    code = f"from {__name__} import apply_events; apply_events({case!r})"
    output = subprocess.check_output([*MANAGE, "shell", "-c", code], cwd=ROOT, text=True, timeout=TIMEOUT_SECONDS)
    seconds, memory_mb = map(float, output.splitlines()[-1].split())

    expected = execute("SELECT stream_id, sum((event_data ->> 'cents')::int) FROM wh_event_store GROUP BY stream_id")
    if wrong := set(OrderTotal.objects.values_list("stream_id", "cents")) ^ set(expected):
        raise RuntimeError(f"The totals of {case} differ from the events: {sorted(wrong)[:10]}\n{output}")
    execute(
        "TRUNCATE bench_ordertotal, queues_perspectives, queues_perspective_subscriptions, wh_perspective_cursors,"
        " wh_perspective_events, wh_streams CASCADE"
    )
    return Sample(StoredEvent.objects.count() / seconds, memory_mb)


def apply_events(case: str) -> None:
    """Apply every stored event. Print the seconds since the first event, and the process's peak memory in MB."""
    started = 0.0

    def apply(event: Message) -> None:
        nonlocal started
        started = started or time.monotonic()
        update_total(event)

    if case == PLAIN_LOOP:
        for event in StoredEvent.objects.order_by("position").iterator():
            with transaction.atomic():
                apply(build_message(event, EVENT_TYPE))
    else:
        projects(case, EVENT_TYPE, independent_streams=case == "independent")(apply)
        subscribe()
        perspective = Perspective.objects.get(key=case)
        while perspective.stage != Stage.RUNNING or perspective.queued_events.exists():
            call_command("queues", "drain", "perspectives", "--until-empty", stdout=StringIO())
            perspective.refresh_from_db()
    seconds = time.monotonic() - started
    # `getrusage` would include the peak of the parent process.
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    print(seconds, int(status["VmHWM"].removesuffix("kB")) / 1024)
