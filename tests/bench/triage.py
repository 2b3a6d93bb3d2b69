"""Triage of many letters from the command line."""

from functools import partial
from io import StringIO

from django.core.management import call_command

from deadletters.letters.services import bulk_triage
from deadletters.management.subcommands.base import SystemUser
from deadletters.models import DeadLetter, RecoveryStatus
from tests.bench.harness import Bench, Sample, timed
from tests.bench.letters import create_letters


def give_up(bench: Bench) -> None:
    """Give up 10,000 letters by ID with the command, against the service that the pages call."""

    def measure(*, uses_command: bool) -> Sample:
        create_letters(bench.size(10_000), [RecoveryStatus.PENDING])
        ids = list(DeadLetter.objects.values_list("pk", flat=True))
        command = partial(call_command, "dead_letters", "give-up", *ids, stdout=StringIO())
        service = partial(bulk_triage, user=SystemUser(), ids=ids, action="give_up", description="")
        return Sample(timed(command if uses_command else service))

    cases = {"service": partial(measure, uses_command=False), "command": partial(measure, uses_command=True)}
    seconds = bench.measure("s", cases)
    bench.check("command / service", seconds["command"] / seconds["service"], at_most=2)
