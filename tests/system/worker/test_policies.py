"""The default policies, with real drainers."""

import pytest
from django.utils import timezone

from deadletters.letters import services
from deadletters.lifecycle.decisions import decide
from deadletters.models import DeadLetter, Decision
from deadletters.recovery.dispatcher import dispatch_runs
from queues import append_event
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import RECOVERY_MODELS, advance
from tests.support.factories import create_user
from tests.support.scheduling import scan

pytestmark = pytest.mark.slow


def test_event_that_fails_through_a_long_outage_is_held_and_can_be_applied_in_order(shop):
    payloads = ["first", "outage", "last"]
    for payload in payloads:
        append_event("account", "test.Added", payload)

    for hours in (2, 2, 2, 24, 24):
        assert shop.drainer("perspectives").wait() == 0, shop.log()
        advance(hours=hours, only=RECOVERY_MODELS)
        scan()
        dispatch_runs(AMPLE_SECONDS)

    letter = DeadLetter.objects.get()
    assert letter.recoveries_total == 3
    assert letter.hold_reason == Decision.EXHAUSTED
    assert decide([letter.pk], now=timezone.now())[letter.pk].needs_attention
    assert shop.effects() == ["first"]

    shop.gate.touch()
    services.recover(dead_letter_id=letter.pk, user=create_user("olga", "Operators"))

    assert shop.drainer("perspectives").wait() == 0, shop.log()
    assert shop.effects() == payloads
