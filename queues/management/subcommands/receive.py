"""`manage.py queues receive`: move messages from a broker's queue to the inbox."""

import signal
import threading
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from queues.core.exceptions import ConsumerRejected, DestinationMissing
from queues.receiving import receive


class Command(BaseCommand):
    help = "Move messages from a broker queue to the inbox. SIGINT or SIGTERM stops it after the current batch."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--queue", required=True, help="The name of the broker queue.")
        parser.add_argument("--url", help="The broker URL. Defaults to Celery's broker.")
        parser.add_argument("--declare", action="store_true", help="Create the queue if it does not exist.")
        parser.add_argument("--until-empty", action="store_true", help="Exit when the queue is empty.")

    def handle(self, *, queue: str, url: str | None, declare: bool, until_empty: bool, **_options: Any) -> None:
        stop = threading.Event()
        for signal_number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(signal_number, lambda *_: stop.set())
        try:
            counts = receive(queue, url=url, stop=stop, until_empty=until_empty, declare=declare)
        except DestinationMissing as exc:
            message = f'There is no queue "{queue}" on the broker. Check the name, or add --declare to create it.'
            raise CommandError(message) from exc
        except ConsumerRejected as exc:
            raise CommandError(str(exc)) from exc
        for outcome, count in sorted(counts.items()):
            self.stdout.write(f"{outcome}: {count}")
