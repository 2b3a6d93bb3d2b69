"""Handlers that fail until the file FIX exists. A payload holds the outcome that its recovery should then have."""

from django.conf import settings

from deadletters.models import ItemState
from queues import handles
from tests.bench.models import Effect
from tests.bench.modes import register_in_all_modes

FIX = settings.BENCH_DIR / "fixed"
PAUSED_TYPE, RETRIED_TYPE, HELD_TYPE = "recovery.paused", "recovery.retried", "recovery.held"


@handles(PAUSED_TYPE)
def handle(message):
    if not FIX.exists() or message.payload["outcome"] == ItemState.FAILED_AGAIN:
        raise ValueError(f"The tax service rejected {message.type}.")
    if message.payload["outcome"] == ItemState.FAILED_DIFFERENTLY:
        raise KeyError("country")
    Effect.objects.create(number=message.payload["number"], stream=message.meta.stream_id)


@handles(RETRIED_TYPE)
@handles(HELD_TYPE)
def handle_in_own_group(message):
    if message.payload["outcome"] == ItemState.FAILED_AGAIN:
        # The exception class determines the group.
        error_class = LookupError if message.type == HELD_TYPE else ArithmeticError
        raise error_class(f"No rate for {message.type}.")


register_in_all_modes("recovery", handle)
