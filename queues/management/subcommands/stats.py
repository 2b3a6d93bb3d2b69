"""`manage.py queues stats [--json]`: print counters and message counts for the inbox, outbox and perspectives."""

import json
from argparse import ArgumentParser
from dataclasses import asdict
from typing import Any

from django.core.management.base import BaseCommand

from queues.core.sources import SHORT_NAMES
from queues.maintenance.stats import get_stats


class Command(BaseCommand):
    help = "Show exact message counts for the inbox, the outbox and the perspectives."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--json", action="store_true", help="print a JSON object instead of a table")

    def handle(self, *args: Any, **options: Any) -> None:
        stats = get_stats()
        metrics = {
            SHORT_NAMES[source.source]: {
                **asdict(source.counters),
                "depth": source.counters.depth,
                **asdict(source.states),
                "oldest_seconds": None if source.oldest_seconds is None else round(source.oldest_seconds, 3),
                "circuits_open": source.circuits_open,
                "pauses": source.pauses,
                "adds_up": source.adds_up,
            }
            for source in stats.sources
        }
        if options["json"]:
            document = {"at": stats.at.isoformat(), "adds_up": stats.adds_up, "sources": metrics}
            self.stdout.write(json.dumps(document, indent=2))
            return
        self._write_row("", list(metrics))
        for name in metrics["inbox"]:
            cells = [_format_value(source_metrics[name]) for source_metrics in metrics.values()]
            self._write_row(name.replace("_", " "), cells)

    def _write_row(self, label: str, cells: list[str]) -> None:
        self.stdout.write(" ".join([label.ljust(16), *(cell.rjust(15) for cell in cells)]))


def _format_value(value: bool | float | None) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "NO"
    return f"{value:,}"
