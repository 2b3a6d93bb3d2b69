"""The client's commands: `python -m deadletters.client COMMAND --app APP`."""

import os
import sys
import traceback
from argparse import ArgumentParser
from collections.abc import Sequence

from celery import Celery
from celery.app.utils import find_app

from deadletters.client import check
from deadletters.client.logs import mask_credentials
from deadletters.client.replay import command as replay
from deadletters.common.exceptions import QueuesError
from deadletters.common.text import escape_controls

COMMANDS = {"check": check, "replay": replay}
"""Each module has `HELP`, `add_arguments(parser)` and `handle(app, options)`, which returns the exit status."""

_APP_HELP = 'the value that follows "celery -A" when you start a worker'


def main(arguments: Sequence[str] | None = None) -> int:
    """Load the Celery app, run the command named in `arguments`, and return its exit status.

    If the app cannot be loaded or the command cannot run, print the reason and exit with the status 2.
    """
    parser = ArgumentParser(prog="python -m deadletters.client")
    subparsers = parser.add_subparsers(dest="command", required=True)
    default_app = os.getenv("CELERY_APP")
    for name, command in COMMANDS.items():
        subparser = subparsers.add_parser(name, help=command.HELP, description=command.HELP)
        subparser.add_argument("-A", "--app", default=default_app, required=not default_app, help=_APP_HELP)
        subparser.add_argument("--json", action="store_true", help="print the result as JSON")
        command.add_arguments(subparser)
    options = parser.parse_args(arguments)

    try:
        app = find_app(options.app)
        if not isinstance(app, Celery):
            parser.exit(2, f"{options.app} gives a {type(app).__name__}. Name the Celery app: --app MODULE:NAME.\n")
        app.loader.import_default_modules()
    except Exception as error:  # Importing the application can raise anything.
        # A traceback helps with an error inside the application, but not with a mistyped --app.
        is_app_missing = isinstance(error, ModuleNotFoundError) and options.app.startswith(str(error.name))
        if not is_app_missing:
            sys.stderr.write(mask_credentials(traceback.format_exc()))
        parser.exit(2, f"The app cannot be loaded: {mask_credentials(str(error))}. Set --app to {_APP_HELP}.\n")
    try:
        return int(COMMANDS[options.command].handle(app, options))
    except QueuesError as error:
        parser.exit(2, f"{escape_controls(str(error))}\n")


if __name__ == "__main__":
    sys.exit(main())
