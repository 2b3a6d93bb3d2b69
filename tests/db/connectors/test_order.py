"""A run sends imported letters in the order in which they first failed, or its preview says that it cannot."""

from dataclasses import replace
from datetime import UTC, datetime
from uuid import uuid4

import pytest
from django.urls import reverse

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.receipts import confirm_recovery
from deadletters.models import DeadLetter
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import build_preview
from queues.core.outcomes import Terminal
from queues.core.sources import OUTBOX, Queue
from queues.store import claims
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import build_message, recover_all, recover_and_drain
from tests.support.draining import drain
from tests.support.html import get_text
from tests.support.runs import start_run

pytestmark = pytest.mark.django_db

OPEN_LETTERS = Matching(filters=LetterFilter(status="open"))
SAME_SECOND = datetime(2024, 1, 1, tzinfo=UTC)
BODIES = [b"%d" % number for number in range(12)]


@pytest.fixture
def memory(memory):
    memory.keeps_order = True
    return memory


def add_events(connector, **fields):
    """Import one batch of events, of which the later ones have other types."""
    messages = [build_message(body=body, type=f"event.{int(body) // 4}", failed_at=SAME_SECOND) for body in BODIES]
    store_messages(connector, [replace(message, **fields) for message in messages])


def get_bodies(connector):
    return [message.body for message in connector.redelivered]


def prepare_run(user):
    run_id = services.prepare(user=user, scope=OPEN_LETTERS)
    dispatch_runs(AMPLE_SECONDS)
    return run_id


def test_canaries_are_the_oldest_letters(memory, operator):
    add_events(memory)
    start_run(operator, OPEN_LETTERS, Plan())

    for _ in range(4):
        dispatch_runs(AMPLE_SECONDS)
        drain(OUTBOX)
        for message in memory.redelivered:
            confirm_recovery(message.token)

    assert get_bodies(memory) == BODIES


def test_letter_that_has_failed_again_keeps_its_place(memory, operator):
    add_events(memory)
    recover_and_drain(DeadLetter.objects.earliest("pk"), operator)
    memory.fail_again(memory.redelivered.pop(), type="event.0")

    recover_all(operator)
    drain(OUTBOX)

    assert get_bodies(memory) == BODIES


def test_messages_that_share_an_id_keep_their_place(memory, operator):
    store_messages(memory, [build_message(body=body, identity=str(int(body) // 2)) for body in BODIES])

    recover_all(operator)
    drain(OUTBOX)

    assert get_bodies(memory) == BODIES


def test_second_drainer_cannot_overtake_the_first(memory, operator):
    add_events(memory)
    recover_all(operator)
    claims.admit_streams(Queue(OUTBOX))

    def claim():
        lease = claims.Lease(Queue(OUTBOX), uuid4())
        options = {"instance_id": uuid4(), "limit": 2, "per_stream": 2}
        return [row for kind in claims.ClaimKind for row in lease.claim("connector:memory", kind, **options)]

    assert len(claim()) == 2
    assert claim() == []


def test_refused_letter_does_not_block_the_others(memory, configure, operator, monkeypatch):
    configure(HOLD_OUTBOX_TYPES=["*"])
    add_events(memory)

    def redeliver(message):
        if message.body == BODIES[0]:
            raise Terminal("Too large.")
        memory.redelivered.append(message)

    monkeypatch.setattr(memory, "redeliver", redeliver)
    recover_all(operator)
    drain(OUTBOX)

    assert get_bodies(memory) == BODIES[1:]


@pytest.mark.parametrize(("keeps_order", "stream", "unordered"), [(True, None, 0), (False, "a", 0), (False, None, 12)])
def test_preview_counts_the_letters_whose_destination_keeps_no_order(memory, operator, keeps_order, stream, unordered):
    memory.keeps_order = keeps_order
    add_events(memory, stream=stream)

    assert build_preview(prepare_run(operator)).order.unordered == unordered


def test_preview_says_that_a_canary_that_may_not_return_goes_ahead(memory, operator, client):
    add_events(memory)
    memory.add(warnings=[LetterWarning(WarningCode.MAY_NOT_RETURN, "It was parked.")])
    client.force_login(operator)

    response = client.get(reverse("deadletters:run_preview", args=[prepare_run(operator)]))

    assert "cannot be kept" in get_text(response, "[data-order]")
