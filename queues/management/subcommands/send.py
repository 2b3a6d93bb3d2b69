"""`manage.py queues send FILE`: send messages from a JSON Lines file to the inbox."""

from argparse import ArgumentParser
from itertools import batched
from typing import IO, Any

from django.core.management.base import BaseCommand, CommandError
from django.db import transaction

from queues.conf import conf
from queues.core.exceptions import IdConflict
from queues.core.lines import UnreadableFile, open_seekable, read_lines, validate_lines
from queues.core.message_formats import parse_line
from queues.inbox import send_many
from queues.management.interrupts import explain_interrupt

BATCH_SIZE = 200
ADVICE = 'A valid line is: {"type": "shop.PlaceOrder", "payload": {"order_id": 42}}'


class Command(BaseCommand):
    help = 'Send messages to the inbox. Each line is a JSON object with "type" and "payload", or a CloudEvent.'

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("file", help="the file to read, or - for standard input")

    def handle(self, *args: Any, **options: Any) -> None:
        """Send every line or none, so that a corrected file can be sent without repeating a message."""
        path = options["file"]
        try:
            with explain_interrupt("Either every line was stored, or none."), open_seekable(path) as file:
                stored, total = _send_file(file)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from error
        except (UnreadableFile, IdConflict) as error:
            raise CommandError(f"Nothing was sent. {error}") from error
        self.stderr.write(f"{stored} stored, {total - stored} duplicate")


def _send_file(file: IO[bytes]) -> tuple[int, int]:
    """Return the number of new messages, and the number of all messages."""
    limits = conf().payload_limits()
    total = validate_lines(
        file, lambda line: parse_line(line, limits=limits).encode(limits), max_bytes=limits.max_bytes, advice=ADVICE
    )
    messages = (parse_line(line, limits=limits) for _number, line in read_lines(file))
    stored = 0
    with transaction.atomic():
        for batch in batched(messages, BATCH_SIZE):
            stored += sum(receipt.is_new for receipt in send_many(batch))
    return stored, total
