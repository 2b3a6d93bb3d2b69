"""`tick`: once, here, what the beat has workers do for recoveries."""

from typing import Any

from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.groups import rollup
from deadletters.management.subcommands.base import FINE, Call, verb
from deadletters.policies import apply
from deadletters.recovery import builds, dispatcher, scheduler, timeouts

DEFAULT_SECONDS = 60.0


def add(verbs: Any) -> None:
    told = "step the runs, recover what is due, look for new builds and for answers that are overdue, as the beat does"
    parser = verb(verbs, "tick", run_tick, told)
    parser.add_argument(
        "--seconds", type=float, default=DEFAULT_SECONDS, help="how long at most, for each of these (60)"
    )


def run_tick(call: Call) -> int:
    authorize(call.user, permissions.RECOVER)
    seconds = call.options.seconds
    values = {
        "aligned": apply.process_updates(seconds=seconds),
        "looked_at": scheduler.recover_due(seconds=seconds),
        "replays": builds.check(),
        "has_more": dispatcher.dispatch_runs(seconds),
        "without_answer": timeouts.sweep(),
    }
    rollup.roll_up()
    said = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in values.items())
    call.answer(values, said)
    return FINE
