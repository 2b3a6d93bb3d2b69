"""The context, exit codes and parser setup shared by all subcommands."""

import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.contrib.auth import get_user_model
from django.core.management.base import CommandError, OutputWrapper
from django.utils.functional import cached_property

from deadletters.base.command_line import get_operator_name
from deadletters.common.json_text import dump_json
from deadletters.common.text import escape_controls, escape_json_controls, escape_line
from deadletters.conf import conf
from deadletters.exports.released import RELEASED
from deadletters.letters.queries.released import ReleasedMessages
from queues.management.interrupts import explain_interrupt

SUCCESS = 0
FAILURE = 1


class UsageError(CommandError):
    """Invalid arguments. Exits with status 2, as argparse does."""

    def __init__(self, message: str) -> None:
        super().__init__(message, returncode=2)


class SystemUser:
    """Stands in for a Django user when `--as` is not given. It is named after the operating system user.

    Anyone who can run the command has direct access to the database, so this user has every permission.
    """

    is_authenticated = True
    pk = ""

    def has_perm(self, _permission: str) -> bool:
        return True

    def get_username(self) -> str:
        return get_operator_name()


@dataclass(frozen=True)
class Context:
    """The parsed options and output streams of one invocation."""

    options: Namespace
    stdout: OutputWrapper
    stderr: OutputWrapper

    @cached_property
    def user(self) -> Any:
        """The user named by `--as`, or a `SystemUser`. Raises UsageError if the user is unknown or inactive."""
        return get_active_user(self.options.as_user) if self.options.as_user else SystemUser()

    def write_result(
        self, data: Mapping[str, Any], text: str | Sequence[str], released: ReleasedMessages | None = None
    ) -> None:
        """Write one result to stdout: `data` as a line of JSON if `--json` was given, and otherwise `text`.

        `text` is one line or a list of lines. Line breaks within a line are escaped, because they come from users.

        `released` describes the queued messages that can run because the action has unblocked their streams. If it is
        given, it is added to the output in either format.
        """
        lines = [text] if isinstance(text, str) else list(text)
        if released:
            data = {**data, "released": RELEASED.serialize(released)}
            lines += [released.describe(), *(stream.url for stream in released.streams)]
        if self.options.json:
            self.stdout.write(escape_json_controls(dump_json(data)))
        else:
            self.stdout.write("\n".join(map(escape_line, lines)))

    def write_message(self, text: str) -> None:
        """Write progress or a warning to stderr, which keeps stdout machine-readable."""
        self.stderr.write(escape_controls(text))

    def confirm(self, question: str) -> None:
        """Ask the user to confirm an action. With `--yes`, return without asking.

        Raises:
            CommandError: The user declined or pressed Ctrl-C, or cannot be asked because stdin is not a terminal.
        """
        if self.options.yes:
            return
        # The prefix names the environment, so that the user sees which installation the action affects.
        question = conf().title_prefix + question
        if not sys.stdin.isatty():
            raise UsageError(f"{question} Pass --yes to confirm.")
        with explain_interrupt("The action was cancelled."):
            self.write_message(f"{question} [y/N]")
            answer = sys.stdin.readline()
        if answer.strip().lower() not in ("y", "yes"):
            raise CommandError("Cancelled.")


def get_active_user(username: str) -> Any:
    """Return the Django user with this username. Raises UsageError if the user is unknown or inactive."""
    user_model = get_user_model()
    user = user_model._default_manager.filter(**{user_model.USERNAME_FIELD: username}).first()
    if user is None or not user.is_active:
        raise UsageError(f"There is no active user “{username}”.")
    return user


def parse_non_empty(text: str) -> str:
    """Return an argument unchanged, or reject it if it is blank. For use as an argparse `type`.

    This catches an unset shell variable, as in `--as "$NAME"`, which would silently act like omitting the option.
    """
    if not text.strip():
        raise ArgumentTypeError("must not be empty")
    return text


def add_subcommand(subparsers: Any, name: str, handler: Callable[[Context], int], description: str) -> ArgumentParser:
    """Add a subcommand with the common options `--json`, `--yes` and `--as`, and return its parser."""
    parser: ArgumentParser = subparsers.add_parser(name, help=description, description=description)
    parser.add_argument("--json", action="store_true", help="print JSON, one object per line")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    parser.add_argument(
        "--as",
        dest="as_user",
        metavar="USERNAME",
        type=parse_non_empty,
        help="act as this user, with their permissions",
    )
    parser.set_defaults(handler=handler)
    return parser
