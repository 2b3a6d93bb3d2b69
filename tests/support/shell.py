"""Run `manage.py dead_letters` in the test process."""

import io
import json
from dataclasses import dataclass
from typing import Any

from django.core.management import call_command
from django.core.management.base import CommandError


@dataclass(frozen=True)
class CommandResult:
    """The exit code, standard output and standard error of a command."""

    code: int
    out: str
    err: str


def run(*args: object) -> CommandResult:
    """Run `manage.py dead_letters` with `args`, and return its exit code and output.

    Invalid arguments give the exit code 1 here, although they give 2 in a real shell.
    """
    out, err = io.StringIO(), io.StringIO()
    code = 0
    try:
        call_command("dead_letters", *map(str, args), stdout=out, stderr=err)
    except SystemExit as exc:
        code = exc.code
    except CommandError as exc:
        code = exc.returncode
        err.write(str(exc))
    return CommandResult(code, out.getvalue(), err.getvalue())


def parse_json_lines(result: CommandResult) -> list[dict[str, Any]]:
    """Parse the output of a command that was run with `--json`."""
    return [json.loads(line) for line in result.out.splitlines()]
