"""Random histories of deploys, rollbacks, outages, unfixable orders, holds and pauses, under the default policies.

The test keeps its own record of what has happened to each order. It checks that nothing is sent that must not be, and
that every order is completed unless that record gives a reason.
"""

import os
from collections import Counter
from datetime import timedelta

import hypothesis
import pytest
from django.db import transaction
from hypothesis import HealthCheck, Phase, example, given
from hypothesis import strategies as st

from deadletters.letters.services import change_letter
from deadletters.lifecycle.rules import HELD, OPEN
from deadletters.models import Occurrence, RecoveryItem, RunKind
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery import pausing
from queues import Terminal
from queues.core.registry import registry
from queues.store.controls import database_now
from tests.support.clock import advance
from tests.support.deploys import BUG, Shop
from tests.support.timeline import Timeline

# Each example is rolled back.
pytestmark = [pytest.mark.slow, pytest.mark.essential, pytest.mark.django_db(transaction=True)]

BUILDS = {"1.0": None, "1.1": BUG, "1.2": BUG, "1.3": None}
OUTAGE = ConnectionRefusedError()
AGE_LIMIT = timedelta(days=7)

ORDERS = st.tuples(
    st.just("place"),
    st.integers(1, 3),
    st.sampled_from([None, None, "customer-7"]),
    st.sampled_from([None, None, BUG, Terminal("The card was declined")]),
)
DEPLOYS = st.tuples(st.just("switch_build"), st.sampled_from(list(BUILDS)))
OTHER_EVENTS = st.one_of(
    st.tuples(st.just("toggle_hold"), st.integers(0, 20)),
    st.tuples(st.sampled_from(["toggle_outage", "toggle_pause"])),
    st.tuples(st.just("skip_days"), st.sampled_from([1, 4])),
)
ROUNDS = st.tuples(ORDERS, OTHER_EVENTS, DEPLOYS, OTHER_EVENTS)


class MessyShop(Shop):
    """A shop that checks each call of its handler. An outage hides a build's bug, which hides an order's own error."""

    def __init__(self, settings, operator):
        self.operator = operator
        self.has_outage = self.is_paused = False
        self.held, self.forbidden_calls = set(), []
        self.streams = {}
        super().__init__(settings, Timeline())

    def handle(self, message):
        number = message.payload
        if number in self.held or number in self.completed or (self.is_paused and message.meta.dead_letter_id):
            self.forbidden_calls.append(number)
        self.calls[number].append(self.build)
        error = OUTAGE if self.has_outage else self.error or self.errors.get(number)
        if error:
            raise error.with_traceback(None)
        self.completed.append(number)

    def place(self, quantity, stream, own_error):
        numbers = range(len(self.streams), len(self.streams) + quantity)
        self.streams.update(dict.fromkeys(numbers, stream))
        if own_error:
            self.fail(numbers, own_error)
        self.order(quantity, stream=stream)

    def switch_build(self, build):
        self.deploy(build, BUILDS[build], minutes=1)

    def toggle_hold(self, index):
        # An order that waits behind its stream's letter has not been tried.
        letters = {number: self.get_letter(number) for number in self.list_unfinished() if self.calls[number]}
        numbers = [number for number, letter in letters.items() if letter.recovery_status in (OPEN, HELD)]
        if numbers:
            number = numbers[index % len(numbers)]
            action = "release" if number in self.held else "hold"
            change_letter(dead_letter_id=letters[number].pk, user=self.operator, action=action)
            self.held ^= {number}

    def toggle_outage(self):
        self.has_outage = not self.has_outage

    def toggle_pause(self):
        if self.is_paused:
            pausing.resume(user=self.operator)
        else:
            pausing.pause(user=self.operator)
        self.is_paused = not self.is_paused

    def skip_days(self, days):
        advance(days=days)

    def list_unfinished(self):
        return [number for number in self.streams if number not in self.completed]

    def settle(self):
        """Work until a round calls no handler. A stream whose letters are in several groups needs several rounds."""
        for _ in range(20):
            calls = sum(map(len, self.calls.values()))
            self.work(3)
            self.use_attempts()
            if calls == sum(map(len, self.calls.values())):
                return
        raise AssertionError("Automatic recovery does not end.")

    def check_sends(self):
        assert not self.forbidden_calls
        retries = RecoveryItem.objects.filter(run__kind=RunKind.BUILD_RETRY)
        builds = dict(retries.values_list("pk", "run__generation"))
        counts = Counter()
        for failure in Occurrence.objects.filter(recovery_item_id__in=builds).exclude(outcome="withdrawn"):
            build = builds[failure.recovery_item_id]
            assert build != failure.generation
            assert failure.recovery_sent_at - failure.dead_letter.first_dead_lettered_at <= AGE_LIMIT
            counts[failure.dead_letter_id, build] += 1
        assert set(counts.values()) <= {1}

    def check_recoveries(self):
        """On a good build, each unfinished order must have a reason."""
        blocked_streams = set()
        for number in self.list_unfinished():
            assert self.streams[number] in blocked_streams or self.has_reason_to_wait(number), number
            if self.streams[number]:
                blocked_streams.add(self.streams[number])

    def has_reason_to_wait(self, number):
        letter = self.get_letter(number)
        if number in self.errors or number in self.held or database_now() - letter.first_dead_lettered_at > AGE_LIMIT:
            return True
        if self.calls[number][-1] == self.build or self.build in letter.retried_on_generations:
            return True  # It has met an outage on this build, and waits for its policy or for another build.
        items = RecoveryItem.objects.filter(dead_letter_id=letter.pk, run__generation=self.build)
        for item in items.filter(reason=ItemReason.RUN_STOPPED):
            limit = 20 if item.run.stop_reason == StopReason.CANARY_FAILED else 10
            if item.run.items.filter(state__startswith="failed").count() >= limit:
                return True
        return False


@hypothesis.settings(
    max_examples=int(os.environ.get("MESSY_DAY_EXAMPLES", "6")),
    phases=[Phase.explicit, Phase.generate],  # Shrinking a failure would take longer than the test may.
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(rounds=st.lists(ROUNDS, min_size=2, max_size=5))
@example(rounds=[[("place", 21, None, BUG), ("place", 3, None, None)]])  # Reaches the stop rule.
def test_orders_are_recovered_exactly_when_they_may_be(settings, operator, rounds):
    with registry.temporary(), transaction.atomic():
        shop = MessyShop(settings, operator)
        shop.switch_build("1.1")
        for events in rounds:
            for name, *arguments in events:
                getattr(shop, name)(*arguments)
                shop.work(1)
                shop.check_sends()

        shop.has_outage = False
        if shop.is_paused:
            shop.toggle_pause()
        for build in ("1.0", "2.0"):  # A rollback, and then a build that no letter has met.
            shop.deploy(build, minutes=0)
            shop.settle()
            shop.check_sends()
            shop.check_recoveries()
        transaction.set_rollback(True)
