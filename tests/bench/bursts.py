"""A burst of failures and its recovery, while PostgreSQL's statistics still say that every table is empty.

Queue tables are often empty when they are analyzed. The planner then expects one row, and may join a batch to its table
with a nested loop that takes quadratic time.
"""

import logging
from collections.abc import Callable
from functools import partial

from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import override_settings

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.letters.services.retention import delete_expired
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.recovery import services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import MAX_IN_FLIGHT, Plan
from queues import NewMessage, send_many
from queues.drainer import drain
from queues.drainer.threads import close_threads
from queues.routers import list_app_labels
from queues.store import counters
from tests.bench import work
from tests.bench.harness import Bench, Sample, execute, timed

MESSAGE_TYPE = "bench.write_on_recovery"
INSERT_DELTAS = "INSERT INTO queues_counter_deltas (source) SELECT 'wh_inbox' FROM generate_series(1, %s)"
TABLES = [
    model._meta.db_table
    for model in apps.get_models()
    if model._meta.app_label in list_app_labels() and model._meta.managed
]


@override_settings(DEADLETTERS={"RETENTION_DAYS": {"recovered": 1}})
def outdated_statistics(bench: Bench) -> None:
    """Time each step with current statistics, then with those of empty tables. Each message has its own stream."""
    count = bench.size(5_000)
    steps: dict[str, Callable[[], object]] = {
        "send": partial(send_burst, count),
        "dead-letter": partial(drain, "wh_inbox"),
        "roll up groups": rollup.roll_up,
        "index": search_index.update_index,
        "dispatch": partial(dispatch_recovery, count),
        "check timeouts": timeouts.sweep,
        "recover": partial(drain, "wh_inbox"),
        "add deltas": partial(execute, INSERT_DELTAS, count),  # The drainer has already rolled up its own.
        "roll up counters": counters.roll_up,
        "retention": partial(delete_recovered, count),
    }
    call_command("flush", interactive=False, verbosity=0)
    set_autovacuum(enabled=False)
    logging.disable(logging.ERROR)
    try:
        current = {}
        for name, step in steps.items():
            execute("ANALYZE")
            current[name] = bench.report(f"{name}, current", "ms", [Sample(timed(step) * 1_000)])
        rollup.roll_up()
        counters.roll_up()
        execute("ANALYZE")  # The tables are empty again, but keep their pages.
        for name, step in steps.items():
            outdated = bench.report(f"{name}, outdated", "ms", [Sample(timed(step) * 1_000)])
            bench.check(f"{name}, outdated / current", outdated / current[name], at_most=3)
    finally:
        logging.disable(logging.NOTSET)
        close_threads()
        set_autovacuum(enabled=True)


def set_autovacuum(*, enabled: bool) -> None:
    for (table,) in execute("SELECT relname FROM pg_class WHERE relkind = 'r' AND relname = ANY (%s)", TABLES):
        execute(f"ALTER TABLE {table} SET (autovacuum_enabled = {enabled})")


def send_burst(count: int) -> None:
    send_many([NewMessage(type=MESSAGE_TYPE, payload=work.build_payload(n), stream=str(n)) for n in range(count)])


def dispatch_recovery(count: int) -> None:
    user, _ = User.objects.get_or_create(username="bench", is_superuser=True)
    run_id = services.prepare(user=user, scope=Matching(filters=LetterFilter(type=MESSAGE_TYPE, status="open")))
    dispatch_runs(600)  # Selects the letters.
    plan = Plan(canary=0, ramp=0, in_flight=MAX_IN_FLIGHT, stop_failures=None)
    services.start(user=user, run_id=run_id, plan=plan, count=count)
    dispatch_runs(600)


def delete_recovered(count: int) -> None:
    dispatch_runs(600)  # Ends the run.
    DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).update(
        dead_lettered_at="2020-01-01T00:00Z", recovered_at="2020-01-01T00:00Z"
    )
    assert sum(size for _status, size in delete_expired(seconds=600)) == count
