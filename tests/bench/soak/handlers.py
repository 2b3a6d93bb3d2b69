import os
import signal
import sys

from django.conf import settings

from queues import Delay, handles, projects
from tests.bench.models import Effect
from tests.bench.modes import MODES, is_atomic, register_in_all_modes
from tests.bench.soak import bursts
from tests.bench.soak.workload import EVENT_TYPE, PERSPECTIVE, Behaviour


def handle(message):
    number, behaviour = message.payload["number"], message.payload["behaviour"]
    is_delayed = behaviour == Behaviour.DELAY_ONCE and not message.meta.delays
    will_succeed = not is_delayed and behaviour not in (Behaviour.FAIL, Behaviour.CRASH)
    # Atomic handlers also write before they fail, which tests the rollback.
    if will_succeed or is_atomic(message.payload["mode"]):
        Effect.objects.create(number=number, stream=message.payload["stream"])
    if is_delayed:
        raise Delay(0.2)
    if behaviour == Behaviour.FAIL:
        raise ValueError("This message always fails.")
    if behaviour == Behaviour.CRASH:
        with (settings.BENCH_DIR / "crashes").open("a") as file:
            file.write(f"{number}\n")
        os.kill(os.getpid(), signal.SIGKILL)


register_in_all_modes("soak", handle, after_death="continue")
projects(PERSPECTIVE, EVENT_TYPE, independent_streams=True, after_death="continue", **MODES["concurrent"])(handle)


# `queues drain` runs every type that it has, and would leave nothing to the dedicated worker.
if "drain" not in sys.argv:

    @handles(bursts.TYPE, coalesce=True, celery_queue=bursts.CELERY_QUEUE, max_attempts=None)
    def copy_row(message):
        bursts.copy_row(message.payload)
