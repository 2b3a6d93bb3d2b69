"""`manage.py seed_dead_letters`: generate sample dead letters for demos and benchmarks."""

import time
from argparse import ArgumentParser
from datetime import UTC, datetime
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from deadletters.models import DeadLetter
from deadletters.standalone.demo.seeding import loading, triage
from deadletters.standalone.demo.seeding.edge_cases import EDGE_CASE_ERRORS

MAX_SEED = 2**31


class Command(BaseCommand):
    help = "Generate reproducible sample dead letters covering the queues' statuses, causes and sources."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--count", type=int, default=10_000, help="number of letters (default: 10,000)")
        parser.add_argument("--groups", type=int, default=400, help="number of failure groups (default: 400)")
        parser.add_argument(
            "--subjects", type=int, default=None, help="approximate number of subjects (default: count / 10)"
        )
        parser.add_argument("--seed", type=int, default=1, help="random seed (default: 1)")
        parser.add_argument(
            "--until", type=parse_timestamp, default=None, help="ISO time of the newest letter (default: this hour)"
        )
        parser.add_argument("--add", action="store_true", help="allow a database that already has letters")

    def handle(self, *args: Any, **options: Any) -> None:
        plan = _build_plan(options)
        if DeadLetter.objects.exists() and not options["add"]:
            raise CommandError("This database already has dead letters. Use --add to add more.")
        if loading.is_loaded(plan):
            raise CommandError("These letters have already been loaded. Choose another --seed.")
        started_at = time.monotonic()
        loading.load(plan, on_progress=lambda done: self._report(f"{done:,} letters", started_at))
        self._report(f"{loading.roll_up_all():,} counter deltas rolled up", started_at)
        self._report(f"{triage.triage_groups(plan.seed):,} groups triaged", started_at)
        loading.analyze()
        self._report(f"Done: {plan.count:,} letters of {plan.groups:,} groups, seed {plan.seed}", started_at)

    def _report(self, text: str, started_at: float) -> None:
        self.stdout.write(f"{text}, {time.monotonic() - started_at:.1f} s")


def _build_plan(options: dict[str, Any]) -> loading.Plan:
    count, groups, seed = options["count"], options["groups"], options["seed"]
    if groups < len(EDGE_CASE_ERRORS):
        raise CommandError(f"--groups must be {len(EDGE_CASE_ERRORS)} or more to cover every cause and reason.")
    if count < groups:
        raise CommandError("--count must not be less than --groups.")
    if not 0 <= seed < MAX_SEED:
        raise CommandError(f"--seed must be from 0 to {MAX_SEED - 1:,}.")
    subjects = options["subjects"] if options["subjects"] is not None else max(count // 10, 100)
    if not 1 <= subjects < 2**31:
        raise CommandError("--subjects must be 1 or more.")
    until = options["until"] or datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
    return loading.Plan(count=count, groups=groups, subjects=subjects, seed=seed, until=until)


def parse_timestamp(text: str) -> datetime:
    timestamp = datetime.fromisoformat(text)
    return timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=UTC)
