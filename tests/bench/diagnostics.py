"""The cost of an attempt's log and variables: each level of DIAGNOSTICS, against "off"."""

import json
import os
from collections.abc import Callable
from functools import partial
from unittest.mock import patch

from tests.bench import failures
from tests.bench.capture import TASKS, Project, run_backlog
from tests.bench.harness import Bench, Sample


def diagnostics(bench: Bench) -> None:
    os.environ["BENCH_FAILURES"] = "1"
    count = bench.size(2_000)
    cases: dict[str, tuple[Callable[[], Sample], dict[str, float]]] = {
        "silent success": (lambda: Sample(failures.succeed(count).rate), {"warnings": 0.97}),
        "success with five warnings": (lambda: Sample(failures.succeed(count, "bench.warn").rate), {"warnings": 0.93}),
        "letter": (lambda: Sample(failures.fail("bench.dead", count).rate), {"warnings": 0.95, "full": 0.8}),
        "Celery failure": (
            partial(run_backlog, Project(), bench.size(TASKS), is_failing=True, captures=True),
            {"warnings": 0.95, "full": 0.8},
        ),
    }
    for name, (run, targets) in cases.items():
        rates = bench.measure(
            "a second", {f"{name}, {level}": partial(run_at, level, run) for level in ("off", *targets)}
        )
        for level, target in targets.items():
            bench.check(f"{name}, {level} / off", rates[f"{name}, {level}"] / rates[f"{name}, off"], at_least=target)


def run_at(level: str, run: Callable[[], Sample]) -> Sample:
    with patch.dict(os.environ, DEADLETTERS_QUEUES=json.dumps({"DIAGNOSTICS": level})):
        return run()
