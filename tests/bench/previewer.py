"""Preview a run in a temporary database, with the version of Deadletters that PYTHONPATH selects.

Each line of input is the run's number of letters, and is answered with the milliseconds that a preview took. The first
line also stores the letters. They arrive as a worker's reports, so that they have every fact that an import stores.
"""

import json
import sys
from contextlib import redirect_stdout
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from uuid import UUID

from django.test import override_settings

from tests.bench.harness import execute, temporary_project, timed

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


@cache
@override_settings(ALLOWED_HOSTS=["*"])
def prepare_run(count: int) -> UUID:
    # This module is imported before Django is set up.
    from django.contrib.auth.models import User

    from deadletters.recovery import services
    from deadletters.recovery.dispatcher import dispatch_runs
    from deadletters.recovery.queries.runs import count_waiting
    from tests.support.protocol import RemoteWorker, failure

    # Version 0.3.0 had these two packages at the top level.
    base, triage = ("base.", "triage.") if find_spec("deadletters.base") else ("", "")
    filters = import_module(f"deadletters.{base}filters").LetterFilter()
    scope = import_module(f"deadletters.{base}filters.selection").Matching(filters=filters)

    worker, numbers = RemoteWorker(), range(count)
    for start in numbers[::BATCH_SIZE]:
        worker.send(*(failure(**build_task(number)) for number in numbers[start : start + BATCH_SIZE]))
    import_module(f"deadletters.{triage}groups.refingerprint").update_groups()
    execute("VACUUM ANALYZE")
    run_id = services.prepare(user=User.objects.create_superuser("bench"), scope=scope)
    dispatch_runs(600)
    assert count_waiting(run_id) == count
    execute("VACUUM ANALYZE")
    return run_id


def build_preview(run_id: UUID) -> None:
    from deadletters.recovery import preview

    result = preview.build_preview(run_id)
    if result.is_incomplete or any(risk.count is None for risk in result.risks):
        print("  A section timed out, so the time is too low.")


if __name__ == "__main__":
    with redirect_stdout(sys.stderr), temporary_project("tests.bench.settings"):
        for line in sys.stdin:
            print(1_000 * timed(partial(build_preview, prepare_run(int(line)))), file=sys.__stdout__, flush=True)
