"""Canary batches and build restrictions in runs."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.audit.log import Actor
from deadletters.base.filters.selection import Letters
from deadletters.models import RunKind, RunState
from deadletters.recovery import services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from queues import Delay, handles
from queues.models import InboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.rows import move_with_sql
from tests.support.runs import (
    SINGLE_BATCH,
    OrderHandler,
    dead_letter_messages,
    drain_inbox,
    item_counts,
    run_to_completion,
    start_and_dispatch,
)

pytestmark = pytest.mark.django_db(transaction=True)


def test_canary_is_judged_after_all_outcomes(handlers, operator):
    shop = OrderHandler()
    dead_letter_messages(10)
    run_id = start_and_dispatch(operator, Plan(canary=4, ramp=0, stop_share=0.5))
    first = InboxMessage.objects.first()
    others = InboxMessage.objects.exclude(pk=first.pk)
    others.update(scheduled_for=timezone.now() + timedelta(hours=1))
    drain_inbox()
    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run_id) == {"failed_again": 1, "sent": 3, "waiting": 6}
    assert (runs.get_run(run_id).state, runs.get_run(run_id).stop_reason) == (RunState.RUNNING, "")

    shop.fix()
    others.update(scheduled_for=timezone.now())
    run_to_completion(run_id)
    assert item_counts(run_id) == {"failed_again": 1, "recovered": 9}


def test_delayed_canary_keeps_its_place(handlers, operator, sql):
    outcomes = [ValueError("no")] * 10 + [Delay(timedelta(hours=5))]

    @handles("test.N", max_attempts=1)
    def handle(message):
        if outcomes:
            raise outcomes.pop(0)

    dead_letter_messages(10)
    run_id = start_and_dispatch(operator, Plan(canary=2, ramp=0))
    drain_inbox()
    assert item_counts(run_id) == {"recovered": 1, "sent": 1, "waiting": 8}

    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run_id) == {"recovered": 1, "sent": 1, "waiting": 8}
    sql("UPDATE wh_inbox SET scheduled_for = now()")
    drain_inbox()
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(run_id) == {"recovered": 2, "sent": 8}


def test_timeout_lifts_the_build_restriction(work, sql):
    work_id = work.put(1)
    letter_id = move_with_sql(work_id, source=work.source)
    run_id = services.start_automatic(
        kind=RunKind.BUILD_RETRY,
        scope=Letters(ids=[letter_id]),
        plan=SINGLE_BATCH,
        by=Actor(name="build b-9"),
        group_id=uuid4(),
        generation="b-9",
    )
    dispatch_runs(AMPLE_SECONDS)
    work.drain()
    assert (work.row(work_id)["only_generation"], work.payloads, item_counts(run_id)) == ("b-9", [], {"sent": 1})
    sql("UPDATE deadletters_recovery_items SET deadline_at = now() - interval '1 second'")

    assert timeouts.sweep() == 1

    assert work.row(work_id)["only_generation"] is None
    assert item_counts(run_id) == {"timed_out": 1}
    work.make_all_due()  # The stream was postponed while it waited for the build.
    work.drain()
    assert (work.payloads, item_counts(run_id)) == ([1], {"recovered": 1})
