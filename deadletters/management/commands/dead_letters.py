"""`manage.py dead_letters`: the dashboard's actions, from the command line.

Each module in `SUBCOMMAND_MODULES` registers its subcommands with a handler function. `Command` calls the chosen
handler, and turns the expected exceptions into error messages and exit codes.
"""

import os
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Mapping
from importlib import import_module
from typing import Any

from django.apps import apps
from django.core.exceptions import ObjectDoesNotExist, PermissionDenied, ValidationError
from django.core.management.base import BaseCommand, CommandError
from django.db import OperationalError
from django.utils.module_loading import module_has_submodule

from deadletters.base.exceptions import DeadLettersError, StaleChange, error_message
from deadletters.base.fields import clean_reason
from deadletters.base.source_permissions import SourceDenied
from deadletters.common.text import escape_controls, is_storable_text
from deadletters.management.subcommands import (
    edit,
    erase,
    import_letters,
    maintenance,
    pauses,
    purge,
    recover,
    replay,
    retention,
    retire,
    run_now,
    runs,
    show,
    sources,
    triage,
)
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError
from queues import schema
from queues.management.interrupts import explain_interrupt
from queues.routers import list_app_labels

SUBCOMMAND_MODULES = (
    show,
    replay,
    recover,
    runs,
    run_now,
    pauses,
    triage,
    edit,
    purge,
    erase,
    retire,
    import_letters,
    retention,
    sources,
    maintenance,
)


class Command(BaseCommand):
    help = (
        "List, recover, triage, edit and purge dead letters. Changes are recorded in the audit log. "
        "Exit status: 0 on success, 1 if any part failed, 2 for invalid arguments, 130 after Ctrl-C."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        subparsers = parser.add_subparsers(metavar="SUBCOMMAND", required=True)
        for module in SUBCOMMAND_MODULES:
            module.register(subparsers)
        for app in map(apps.get_app_config, list_app_labels()):
            if module_has_submodule(app.module, "subcommands"):
                import_module(f"{app.name}.subcommands").register(subparsers)

    def handle(self, *args: Any, **options: Any) -> None:
        context = Context(options=Namespace(**options), stdout=self.stdout, stderr=self.stderr)
        try:
            _check_encoding(options)
            clean_reason(options.get("comment") or "")  # Refuse a long comment before any question or slow work.
            _check_schema(options)
            with explain_interrupt():
                exit_code = options["handler"](context)
        except BrokenPipeError:
            # The reader, such as `head`, has exited. Redirect stdout so that Python's final flush does not fail too.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            exit_code = FAILURE
        except ValidationError as exc:
            raise UsageError(escape_controls(error_message(exc))) from exc
        except StaleChange as exc:
            raise CommandError("The record has changed since it was read. Nothing was saved.") from exc
        except SourceDenied as exc:
            raise CommandError(escape_controls(str(exc))) from exc
        except PermissionDenied as exc:
            raise CommandError(f"{context.user.get_username()} does not have the permission “{exc}”.") from exc
        except ObjectDoesNotExist as exc:
            raise CommandError(f"Not found: {exc}") from exc
        except OperationalError as exc:
            raise CommandError(f"Database error: {exc}") from exc
        except DeadLettersError as exc:
            raise CommandError(escape_controls(str(exc))) from exc
        if exit_code != SUCCESS:
            raise SystemExit(exit_code)


def _check_schema(options: Mapping[str, object]) -> None:
    # A replay needs none of our tables.
    if options["handler"] is not replay.handle_replay and schema.is_newer():
        raise CommandError(schema.NEWER_ADVICE)


def _check_encoding(options: Mapping[str, object]) -> None:
    """Refuse an argument with bytes that are not UTF-8, which Python passes on as surrogates. A path may have them."""
    for name, value in options.items():
        for text in value if isinstance(value, list) else [value]:
            if isinstance(text, str) and not name.endswith(("file", "files")) and not is_storable_text(text):
                raise UsageError(f"The argument “{escape_controls(text)}” is not valid UTF-8.")
