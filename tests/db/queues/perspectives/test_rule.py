"""Whatever happens, a read model equals a plain loop over its events, or its status says that it is behind."""

import json
import os
import sys
from contextlib import ExitStack, suppress
from itertools import count
from typing import NamedTuple

import pytest
from django.db import transaction
from django.db.models.functions import Now
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from deadletters.lifecycle.transitions import recover
from queues import Terminal, append_event
from queues.core.messages import stream_uuid
from queues.core.registry import registry
from queues.core.sources import PERSPECTIVES
from queues.drainer import drain_inline
from queues.models import Stream
from queues.perspectives import catch_up, rebuild
from queues.perspectives.missing import find_missing_everywhere
from queues.perspectives.status import State
from queues.store import controls
from tests.support.claims import claim_messages
from tests.support.read_models import (
    REFUND,
    SALE,
    create_application,
    get_all_statuses,
    get_open_letters,
    get_status,
    give_up,
    purge,
    retire,
)

SOLD = "test.Sold"
"""A later name of SALE."""
SETTLED = (State.UP_TO_DATE, State.INCOMPLETE)
STREAMS = "abc"


class Build(NamedTuple):
    has_perspective: bool
    is_independent: bool
    has_refunds: bool
    renames_perspective: bool
    renames_sales: bool


class Event(NamedTuple):
    number: int
    stream: str
    is_refund: bool


builds = st.builds(Build, has_perspective=st.sampled_from([True, True, True, False]))
batches = st.lists(st.tuples(st.sampled_from(STREAMS), st.booleans(), st.booleans()), min_size=1, max_size=4)


class Shop(RuleBasedStateMachine):
    """Any build can follow any other, so each change is also rolled back."""

    def __init__(self):
        super().__init__()
        self.cleanup = ExitStack()
        self.cleanup.enter_context(transaction.atomic())
        self.cleanup.callback(transaction.set_rollback, True)
        self.app = self.cleanup.enter_context(create_application())
        self.build = Build(False, False, False, False, False)
        self.events = []
        self.given_up = set()

    @initialize(batch=batches, build=builds)
    def start(self, batch, build):
        self.append(batch, is_drained=False)
        self.deploy(build, is_drained=True)

    @rule(batch=batches, is_drained=st.booleans())
    def append(self, batch, is_drained):
        sale = SOLD if self.build.renames_sales else SALE
        for stream, is_refund, is_broken in batch:
            number = len(self.events)
            append_event(stream, REFUND if is_refund else sale, number)
            self.events.append(Event(number, stream, is_refund))
            if is_broken:
                self.app.broken.add(number)
        if is_drained:
            self.drain()

    @rule(build=builds, is_drained=st.booleans())
    def deploy(self, build, is_drained):
        self.build = build
        declaration = self.app.declare(
            "revenue" if build.renames_perspective else "sales",
            former_names=["sales"] * build.renames_perspective,
            types=[SOLD if build.renames_sales else SALE] + [REFUND] * build.has_refunds,
            independent=build.is_independent,
        )
        self.app.deploy(*[declaration] * build.has_perspective, renames=[(SALE, SOLD)] * build.renames_sales)
        if is_drained:
            self.drain()

    @rule()
    def drain(self):
        Stream.objects.filter(lease_token__isnull=False).update(lease_expiry=Now())
        drain_inline(PERSPECTIVES)

    @rule(steps=st.integers(1, 6))
    def crash_while_draining(self, steps):
        counter = count()
        drain_inline(PERSPECTIVES, should_stop=lambda: next(counter) >= steps)
        if status := get_all_statuses().get("sales"):
            claim_messages(status.perspective.queue)  # Nothing releases this claim.

    @rule(is_fixed=st.booleans(), is_drained=st.booleans())
    def recover(self, is_fixed, is_drained):
        if is_fixed:
            self.app.broken.clear()
        for letter in get_open_letters():
            assert recover(letter.pk, "ann") == "sent"
        if is_drained:
            self.drain()

    @rule(is_purged=st.booleans())
    def give_up(self, is_purged):
        if letter := get_open_letters().first():
            give_up(letter)
            self.given_up.add(json.loads(letter.envelope)["event_data"])
            if is_purged:
                purge(letter)

    @rule()
    def unblock(self):
        for stream in Stream.objects.filter(held_by__isnull=False):
            controls.unblock_stream(stream.queue, stream.stream_id)
        self.drain()

    @rule()
    def retire(self):
        for missing in find_missing_everywhere():
            retire(missing.key, missing.type)

    @rule()
    def rebuild(self):
        if self.build.has_perspective and not get_status().missing_types:
            rebuild.reset(registry.projection("sales"), get_status().perspective.key)

    @rule(stream=st.sampled_from(STREAMS))
    def rebuild_stream(self, stream):
        if self.build.has_perspective and self.build.is_independent:
            with suppress(rebuild.RebuildError, Terminal):
                rebuild.rebuild_stream(registry.projection("sales"), get_status().perspective.key, stream_uuid(stream))

    @invariant()
    def equals_the_loop_or_is_behind(self):
        applied = self.app.read()
        assert len(applied) == len(set(applied))
        status = get_all_statuses().get("sales")
        if status is None or status.state not in SETTLED:
            return
        expected = [
            event.number
            for event in self.events
            if event.number not in self.given_up and (self.build.has_refunds or not event.is_refund)
        ]
        if self.build.is_independent:
            for numbers in (applied, expected):
                numbers.sort(key=lambda number: self.events[number].stream)
        assert applied == expected

    @rule()
    def follow_the_dashboard(self):
        """Doing what the status asks for always ends with a perspective that is up to date."""
        self.deploy(self.build._replace(has_perspective=True), is_drained=False)
        self.retire()
        for _round in range(3):
            self.recover(is_fixed=True, is_drained=True)
            if get_status().state == State.NEEDS_REBUILD:
                self.rebuild()
                self.drain()
            if get_status().state in SETTLED:
                return
        pytest.fail(f"Still behind: {get_status()}")

    def teardown(self):
        with self.cleanup:
            if sys.exception() is None:
                self.follow_the_dashboard()
                self.equals_the_loop_or_is_behind()


@pytest.mark.slow
@pytest.mark.essential
def test_read_model_equals_a_loop_over_its_events_or_is_behind(db, configure, monkeypatch):
    configure(UNHANDLED_GRACE_SECONDS=0)
    monkeypatch.setattr(catch_up, "BATCH_SIZE", 2)
    examples = int(os.environ.get("PERSPECTIVE_EXAMPLES", "15"))
    # Shrinking a failure would take longer than the test may.
    run_state_machine_as_test(
        Shop, settings=settings(max_examples=examples, stateful_step_count=20, phases=[Phase.explicit, Phase.generate])
    )
