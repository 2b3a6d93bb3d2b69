"""`manage.py dead_letters`: what operators do on the pages, from a shell."""

import os
import sys
from argparse import ArgumentParser, Namespace
from typing import Any

from django.core.exceptions import ObjectDoesNotExist, PermissionDenied, ValidationError
from django.core.management.base import BaseCommand, CommandError
from django.db import OperationalError

from deadletters.core.exceptions import (
    DeadLettersError,
    StaleChange,
    error_message,
)
from deadletters.management.subcommands import deciding, edit, recover, run_scheduled, runs, show, triage
from deadletters.management.subcommands.base import FINE, NOT_ALL, WRONG_USE, Call

FAMILIES = (show, recover, runs, deciding, triage, edit, run_scheduled)

WRONG = ValidationError
"""What was asked for in a wrong way; any other of our errors says that something is not there or not possible now."""


class Command(BaseCommand):
    help = "List, show, recover, hold, edit and purge dead letters, as on the pages: the same rights, the same audit."

    def add_arguments(self, parser: ArgumentParser) -> None:
        verbs = parser.add_subparsers(metavar="VERB", required=True)
        for family in FAMILIES:
            family.add(verbs)

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the verb; exits with 0 when all of it was done, 1 when something was not, 2 when it was used wrongly."""
        call = Call(options=Namespace(**options), stdout=self.stdout, stderr=self.stderr)
        try:
            code = options["act"](call)
        except BrokenPipeError:  # whoever read the answer has had enough of it
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # else Python complains when it flushes
            code = NOT_ALL
        except WRONG as exc:
            raise CommandError(error_message(exc), returncode=WRONG_USE) from exc
        except StaleChange as exc:
            raise CommandError("Somebody changed it meanwhile. Nothing was done.", returncode=NOT_ALL) from exc
        except PermissionDenied as exc:
            raise CommandError(f"{call.user.get_username()} lacks the right “{exc}”.", returncode=NOT_ALL) from exc
        except OperationalError as exc:
            raise CommandError(f"The database did not do it: {exc}", returncode=NOT_ALL) from exc
        except (DeadLettersError, ObjectDoesNotExist) as exc:
            raise CommandError(_said(exc), returncode=NOT_ALL) from exc
        if code != FINE:
            raise SystemExit(code)


def _said(exc: Exception) -> str:
    if isinstance(exc, ObjectDoesNotExist) and not str(exc).startswith("There is no"):
        return f"There is no such record: {exc}"
    return str(exc)
