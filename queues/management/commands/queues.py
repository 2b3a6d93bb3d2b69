"""`manage.py queues SUBCOMMAND`: one command name, so that ours cannot collide with a host project's."""

from typing import Any

from django.core.management.base import BaseCommand, CommandParser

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
        if options["subcommand"] == "dev":  # It runs the checks after each reload, and outlives their errors.
            options["skip_checks"] = True
        return super().execute(*args, **options)

    def handle(self, *args: Any, **options: Any) -> None:
        command = SUBCOMMANDS[options["subcommand"]]()
        command.stdout, command.stderr, command.style = self.stdout, self.stderr, self.style
        command.handle(*args, **options)
