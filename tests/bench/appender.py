"""Append events to a temporary database, with the version of Deadletters that PYTHONPATH selects.

Each line of input is a number of events. It is answered with the rate at which they were appended, one per transaction.
"""

import inspect
import sys
import time
from contextlib import redirect_stdout

from tests.bench.harness import execute, temporary_project


def main() -> None:
    from queues import append_event, projects
    from queues.perspectives import subscribe

    has_kinds = "independent_streams" in inspect.signature(projects).parameters
    for name, is_independent in {"totals": True, "revenue": False}.items():
        if has_kinds:
            projects(name, "bench.Sold", independent_streams=is_independent)(lambda event: None)
        else:
            projects(name, "bench.Sold")(lambda event: None)
    subscribe()

    total = 0
    for count in map(int, sys.stdin):
        started = time.monotonic()
        for number in range(total, total + count):
            append_event(f"order-{number // 5}", "bench.Sold", {"cents": number})
        rate = count / (time.monotonic() - started)
        total += count
        assert execute("SELECT count(*) FROM wh_perspective_events") == [(2 * total,)]
        print(rate, file=sys.__stdout__, flush=True)


if __name__ == "__main__":
    with redirect_stdout(sys.stderr), temporary_project("tests.bench.settings"):
        main()
