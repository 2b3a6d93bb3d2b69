"""`make soak`: deliver a mixed workload in a temporary database while workers are killed."""

import os
from argparse import ArgumentParser

from tests.bench.harness import report_errors, temporary_project


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.bench.soak", description=__doc__)
    parser.add_argument("--count", type=int, default=200_000, help="number of messages (default: 200000)")
    parser.add_argument("--workers", type=int, default=2, help="number of workers (default: 2)")
    parser.add_argument("--kills", type=int, default=20, help="kills, spread evenly over the messages (default: 20)")
    parser.add_argument("--timeout", type=float, default=3_600, help="seconds allowed for delivery (default: 3600)")
    parser.add_argument("--broker", default="", help="publish the outbox through the broker at this URL")
    parser.add_argument("--celery", action="store_true", help="use Celery workers instead of `queues drain`")
    options = parser.parse_args()

    os.environ["SOAK_BROKER"] = options.broker
    with temporary_project("tests.bench.soak.settings"):
        from tests.bench.soak.scenario import run

        report_errors(run(options))


if __name__ == "__main__":
    main()
