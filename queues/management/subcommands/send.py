"""`manage.py queues send FILE`: send messages from a JSON Lines file to the inbox."""

import sys
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import islice
from pathlib import Path
from typing import IO, Any

from django.core.management.base import BaseCommand, CommandError

from queues.conf import conf
from queues.core.exceptions import IdConflict, InvalidMessage
from queues.core.messages import NewMessage, parse_line
from queues.inbox import Receipt, send_many
from queues.management.interrupts import explain_interrupt

BATCH_SIZE = 200


class Command(BaseCommand):
    help = 'Send messages to the inbox. Each line is a JSON object with "type" and "payload", or a CloudEvent.'

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("file", help="the file to read, or - for standard input")

    def handle(self, *args: Any, **options: Any) -> None:
        """Store the valid lines and report the invalid ones. Exit with status 1 if any line was invalid."""
        path = options["file"]
        stored = duplicates = self.rejected = 0
        try:
            with (
                explain_interrupt("Some lines may have been stored, so sending them again can repeat their messages."),
                nullcontext(sys.stdin.buffer) if path == "-" else Path(path).open("rb") as file,
            ):
                messages = self._parse_messages(file)
                while batch := list(islice(messages, BATCH_SIZE)):
                    receipts = self._send(batch)
                    new_receipts = [receipt for receipt in receipts if receipt.is_new]
                    stored += len(new_receipts)
                    duplicates += len(receipts) - len(new_receipts)
        except OSError as error:
            raise CommandError(f"{path}: {error.strerror}") from error
        self.stderr.write(f"{stored} stored, {duplicates} duplicate, {self.rejected} rejected")
        if self.rejected:
            sys.exit(1)

    def _send(self, lines: list[tuple[int, NewMessage]]) -> list[Receipt]:
        """Send (line number, message) pairs. If an ID is refused, send them one by one to find its line."""
        try:
            return send_many([message for _number, message in lines])
        except IdConflict as error:
            if len(lines) > 1:
                return [receipt for line in lines for receipt in self._send([line])]
            ((number, _message),) = lines
            self._reject(number, error)
            return []

    def _reject(self, number: int, error: InvalidMessage) -> None:
        self.rejected += 1
        self.stderr.write(f"line {number}: {error}")

    def _parse_messages(self, file: IO[bytes]) -> Iterator[tuple[int, NewMessage]]:
        limits = conf().payload_limits()
        for number, line in enumerate(_read_lines(file, limits.max_bytes), start=1):
            if line == b"":
                continue
            try:
                if line is None:
                    raise InvalidMessage(f"longer than {limits.max_bytes:,} bytes")
                message = parse_line(line, limits=limits)
                message.encode(limits)  # Validate now, because one invalid payload would fail its whole batch.
            except InvalidMessage as error:
                self._reject(number, error)
            else:
                yield number, message


def _read_lines(file: IO[bytes], max_bytes: int) -> Iterator[bytes | None]:
    """Yield stripped lines. Yield None for a line that is too long, without loading it into memory."""
    while line := file.readline(max_bytes + 1):
        if line.endswith(b"\n") or len(line) <= max_bytes:
            yield line.strip()
            continue
        # Skip the rest of the long line.
        while line and not line.endswith(b"\n"):
            line = file.readline(max_bytes)
        yield None
