"""`manage.py queues SUBCOMMAND`: dispatch to the commands in `queues.management.subcommands`.

They share one top-level name, so that names such as `send` cannot collide with the host project's commands.
"""

from typing import Any

from django.core.management.base import BaseCommand, CommandParser

from queues.management.interrupts import explain_interrupt
from queues.management.subcommands import dev, drain, rebuild, receive, send, stats

SUBCOMMANDS: dict[str, type[BaseCommand]] = {
    "dev": dev.Command,
    "drain": drain.Command,
    "send": send.Command,
    "receive": receive.Command,
    "stats": stats.Command,
    "rebuild": rebuild.Command,
}


class Command(BaseCommand):
    help = "Process, send, receive and inspect queued messages, and rebuild perspectives."

    def add_arguments(self, parser: CommandParser) -> None:
        subparsers = parser.add_subparsers(dest="subcommand", required=True)
        for name, command in SUBCOMMANDS.items():
            command().add_arguments(subparsers.add_parser(name, help=command.help, description=command.help))

    def execute(self, *args: Any, **options: Any) -> str | None:
        if options["subcommand"] == "dev":
            # `dev` runs the system checks in its child process, so that it can wait for a fix instead of exiting.
            options["skip_checks"] = True
        return super().execute(*args, **options)

    def handle(self, *args: Any, **options: Any) -> None:
        command = SUBCOMMANDS[options["subcommand"]]()
        command.stdout, command.stderr, command.style = self.stdout, self.stderr, self.style
        with explain_interrupt():
            command.handle(*args, **options)
