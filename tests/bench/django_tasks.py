"""The django.tasks backend against plain handlers and django-tasks-db."""

from collections.abc import Callable
from functools import partial
from itertools import chain

from django.db import transaction
from django.tasks import Task

from tests.bench import peers, task_functions, work
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import drain_inbox, is_empty, measure_drain, reset
from tests.bench.models import Effect
from tests.bench.workers import MANAGE


def django_tasks(bench: Bench) -> None:
    """One ORM insert per task, one task at a time in one process."""
    count = bench.size(2_000)

    def verified(drain: Callable[[], Sample]) -> Sample:
        sample = drain()
        assert sorted(Effect.objects.values_list("number", flat=True)) == list(range(count))
        return sample

    def drain_peer() -> Sample:
        reset()
        command = peers.get_command("tasks_db_worker", count)
        unfinished = "django_tasks_database_dbtaskresult WHERE status <> 'SUCCESSFUL'"
        return measure_drain(command, count, partial(is_empty, unfinished))

    cases = {
        "task": partial(drain_tasks, task_functions.write, count),
        "handler": partial(drain_inbox, "bench.write_autocommit", count),
        "atomic task": partial(drain_tasks, task_functions.write.using(backend="atomic"), count),
        "atomic handler": partial(drain_inbox, "bench.write", count),
        "django-tasks-db": drain_peer,
    }
    rates = bench.measure("tasks/s", {name: partial(verified, drain) for name, drain in cases.items()})
    for prefix in ("", "atomic "):
        bench.check(f"{prefix}task / {prefix}handler", rates[f"{prefix}task"] / rates[f"{prefix}handler"], at_least=0.9)
        bench.check(f"{prefix}task / django-tasks-db", rates[f"{prefix}task"] / rates["django-tasks-db"], at_least=1)
    empty_cases = {
        "empty task": partial(drain_tasks, task_functions.noop, 5 * count),
        "empty handler": partial(drain_inbox, "bench.noop", 5 * count),
    }
    bench.measure("tasks/s", empty_cases)


def drain_tasks(task: Task, count: int) -> Sample:
    reset()
    with transaction.atomic():
        for payload in chain.from_iterable(work.build_backlog(count)):
            task.enqueue(payload)
    execute("VACUUM ANALYZE wh_inbox")
    return measure_drain((*MANAGE, "queues", "drain", "inbox"), count, partial(is_empty, "wh_inbox"))
