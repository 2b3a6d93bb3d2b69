"""The preview of a large run. Letters arrive as a worker's reports, so that they have every fact that an import stores.

To compare versions, run this file from the root of another checkout: `PYTHONPATH=. python -P /path/to/previews.py`.
"""

import json
import sys
import time
from typing import Any

from django.test import override_settings

from tests.bench.harness import Bench, Sample, execute, temporary_project, timed

BATCH_SIZE = 500


def build_task(number: int) -> dict[str, Any]:
    """Return the fields of a failure record. Every tenth task is the same call."""
    name, task_id = f"shop.task_{number % 5}", f"task-{number}"
    workflow = dict.fromkeys(["callbacks", "errbacks", "chain", "chord"])
    return {
        "id": task_id,
        "type": name,
        "message_format": "celery",
        "parameters": "order_id",
        "body": json.dumps([[number if number % 10 else 0], {"notify": True}, workflow]),
        "headers": {"lang": "py", "task": name, "id": task_id, "root_id": task_id, "retries": 0},
        "properties": {"content_type": "application/json", "content_encoding": "utf-8"},
    }


@override_settings(ALLOWED_HOSTS=["*"])
def celery_preview(bench: Bench) -> None:
    """With the default `--letters`: select 100,000 Celery letters, and preview their run."""
    # As a script, this module is imported before Django is set up.
    from django.contrib.auth.models import User
    from django.core.management import call_command

    from deadletters.base.filters import LetterFilter
    from deadletters.base.filters.selection import Matching
    from deadletters.recovery import preview, services
    from deadletters.recovery.dispatcher import dispatch_runs
    from deadletters.recovery.queries.runs import count_waiting
    from deadletters.triage.groups.refingerprint import update_groups
    from tests.support.protocol import RemoteWorker, failure

    call_command("flush", interactive=False, verbosity=0)
    worker, numbers = RemoteWorker(), range(bench.letters // 10)
    for start in numbers[::BATCH_SIZE]:
        worker.send(*(failure(**build_task(number)) for number in numbers[start : start + BATCH_SIZE]))
    update_groups()
    execute("VACUUM ANALYZE")
    started = time.monotonic()
    run_id = services.prepare(user=User.objects.create_superuser("bench"), scope=Matching(filters=LetterFilter()))
    dispatch_runs(600)
    bench.report("select", "ms", [Sample((time.monotonic() - started) * 1_000)])
    assert count_waiting(run_id) == len(numbers)
    execute("VACUUM ANALYZE")
    worker.beat()

    def build() -> None:
        result = preview.build_preview(run_id)
        if result.is_incomplete or any(risk.count is None for risk in result.risks):
            print("  A section timed out, so the time is too low.")

    build()
    bench.measure("ms", {"preview": lambda: Sample(timed(build) * 1_000)})


if __name__ == "__main__":
    with temporary_project("tests.bench.settings"):
        celery_preview(Bench(repeats=5, scale=1, letters=10 * int(sys.argv[1] if sys.argv[1:] else 100_000)))
