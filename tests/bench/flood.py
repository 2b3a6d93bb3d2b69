"""An outage from end to end, with beat, two worker processes and the default settings."""

import time
from collections.abc import Callable

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Sum

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.letters import search_index
from deadletters.models import DeadLetter, FailureGroup, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery import services
from deadletters.recovery.plan import Plan
from tests.bench import failures, inbox, work
from tests.bench.harness import Bench, Sample
from tests.bench.incidents import run_deployment
from tests.bench.models import Effect
from tests.bench.workers import Workers
from tests.support.notifications import receive_webhooks

MESSAGE_TYPE = "bench.charge_and_write"
TIMEOUT_SECONDS = 1_800


def flood(bench: Bench) -> None:
    for count in (bench.size(2_000), bench.size(20_000)):
        print(f"  {count:,} messages", flush=True)
        with (
            receive_webhooks() as (url, alerts),
            run_deployment(BENCH_FAILURES="1", DEADLETTERS_ALERT_URL=url) as workers,
        ):
            fail(bench, workers, count, is_alerted=lambda: bool(alerts))
            recover(bench, workers, count)


def fail(bench: Bench, workers: Workers, count: int, *, is_alerted: Callable[[], bool]) -> None:
    """Report the seconds from the commit of the messages to each stage."""
    work.get_outage_path().touch()
    with transaction.atomic():
        failures.send_orders(MESSAGE_TYPE, count)
    started = time.monotonic()
    stages = {
        "alerted": is_alerted,
        "all have failed": lambda: inbox.is_empty("wh_inbox"),
        "all are grouped": lambda: FailureGroup.objects.aggregate(total=Sum("open_letters"))["total"] == count,
        "all are searchable": lambda: "all have failed" not in stages and not search_index.has_stale_rows(),
    }

    def report_finished_stages() -> bool:
        for name in [name for name, is_finished in stages.items() if is_finished()]:
            bench.report(name, "s", [Sample(time.monotonic() - started, inbox.get_peak_memory())])
            del stages[name]
        return not stages

    workers.wait_until(report_finished_stages, timeout=TIMEOUT_SECONDS, interval=0.25)
    assert DeadLetter.objects.count() == count


def recover(bench: Bench, workers: Workers, count: int) -> None:
    """Report the seconds until the review of a recovery is ready, and those of the run with the default plan."""
    work.get_outage_path().unlink()
    user, _ = User.objects.get_or_create(username="bench", is_superuser=True)
    started = time.monotonic()
    scope = Matching(filters=LetterFilter(type=MESSAGE_TYPE, status="open"))
    run = RecoveryRun.objects.filter(pk=services.prepare(user=user, scope=scope))
    workers.wait_until(run.filter(state=RunState.READY).exists, timeout=TIMEOUT_SECONDS, interval=0.1)
    bench.report("preparing the recovery", "s", [Sample(time.monotonic() - started)])
    started = time.monotonic()
    services.start(user=user, run_id=run.get().pk, plan=Plan(), count=count)
    workers.wait_until(run.filter(state=RunState.FINISHED).exists, timeout=TIMEOUT_SECONDS, interval=0.25)
    bench.report("recovering", "s", [Sample(time.monotonic() - started)])
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).count() == count
    assert sorted(Effect.objects.values_list("number", flat=True)) == list(range(count))
