"""Services that pause and resume queues, retry destinations and unblock streams."""

from datetime import timedelta
from uuid import UUID

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.utils import timezone

from deadletters.base.exceptions import AlreadyPaused, error_field
from deadletters.live_queues import pauses, services
from deadletters.live_queues.queries import pauses as pause_queries
from deadletters.models import OperatorAction
from queues import handles, send
from queues.models import Destination, SourcePause, Stream
from queues.workers import wakeups
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.locking import run_concurrently

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def woken(monkeypatch):
    """Record the sources for which a drain is requested."""
    sources = []
    monkeypatch.setattr(wakeups, "wake", sources.append)
    return sources


@pytest.mark.parametrize("limit", [2, 100])
def test_paused_lane_is_found_among_more_pauses_than_a_page_loads(other_operator, monkeypatch, limit):
    monkeypatch.setattr(pause_queries, "_MAX_LOADED", limit)
    for name in ("oldest", "middle", "newest"):
        pauses.pause(
            source="wh_inbox", kind="type", value=name, user=other_operator, reason="deploy", allow_unknown=True
        )
    pauses.pause(
        source="wh_outbox", kind="destination", value="free", user=other_operator, reason="deploy", allow_unknown=True
    )

    assert set(pause_queries.get_for_lanes("wh_inbox", {"oldest", "free"}, timezone.now())) == {"oldest"}


def last_action():
    return OperatorAction.objects.latest("id")


@pytest.mark.parametrize("stream", [None, "s"])
@pytest.mark.parametrize(("kind", "value"), [("source", ""), ("type", "t.T")])
def test_paused_messages_wait_until_resumed(other_operator, handlers, woken, stream, kind, value):
    payloads = []
    handles("t.T")(lambda message: payloads.append(message.payload))
    send("t.T", 1, stream=stream)

    pause = pauses.pause(source="wh_inbox", kind=kind, value=value, user=other_operator, reason="the bank is down")
    drain()
    assert payloads == []
    assert (last_action().action, last_action().after["value"], last_action().reason) == (
        "pause",
        value,
        "the bank is down",
    )

    woken.clear()
    pauses.resume(pause_id=pause.pk, user=other_operator, reason="it is back")
    assert woken == ["wh_inbox"]
    drain()
    assert payloads == [1]
    assert (last_action().action, last_action().reason) == ("resume", "it is back")


def test_expired_pause_is_ignored_and_replaced(other_operator, handlers):
    payloads = []
    handles("t.T")(lambda message: payloads.append(message.payload))
    send("t.T", 1)
    past = timezone.now() - timedelta(seconds=1)
    SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea", until=past)

    drain()
    assert payloads == [1]
    pauses.pause(source="wh_inbox", kind="source", user=other_operator)
    assert SourcePause.objects.get().paused_by == "olga"


@pytest.mark.parametrize(
    ("field", "params"),
    [
        ("source", {"source": "broker", "kind": "source"}),
        ("kind", {"source": "wh_inbox", "kind": "destination", "value": "x"}),
        ("kind", {"source": "wh_outbox", "kind": "type", "value": "x"}),
        ("value", {"source": "wh_inbox", "kind": "source", "value": "x"}),
        ("value", {"source": "wh_inbox", "kind": "type", "value": " "}),
        ("value", {"source": "wh_inbox", "kind": "type", "value": "x" * 501}),
        ("value", {"source": "wh_inbox", "kind": "type", "value": "a\x00b"}),
        ("until", {"source": "wh_inbox", "kind": "source", "until": timezone.now() - timedelta(days=1)}),
    ],
)
def test_invalid_pause_names_the_field(other_operator, field, params):
    with pytest.raises(ValidationError) as raised:
        pauses.pause(user=other_operator, **params)

    assert error_field(raised.value) == field
    assert not SourcePause.objects.exists()
    assert not OperatorAction.objects.exists()


def test_duplicate_pause_reports_the_existing_one(other_operator):
    pauses.pause(source="wh_inbox", kind="source", user=other_operator)

    with pytest.raises(AlreadyPaused):
        pauses.pause(source="wh_inbox", kind="source", user=other_operator)
    assert SourcePause.objects.get().paused_by == "olga"
    assert OperatorAction.objects.count() == 1


@pytest.mark.django_db(transaction=True)
def test_concurrent_pause_and_resume_each_succeed_once(other_operator):
    def pause():
        try:
            return pauses.pause(source="wh_inbox", kind="source", user=other_operator).pk
        except AlreadyPaused:
            return None

    def resume():
        try:
            return pauses.resume(pause_id=pause_id, user=other_operator).pk
        except SourcePause.DoesNotExist:
            return "gone"

    pause_id = next(pk for pk in run_concurrently(pause, pause) if pk)
    assert SourcePause.objects.count() == 1
    assert run_concurrently(resume, resume).count("gone") == 1
    assert OperatorAction.objects.count() == 2


def test_retry_destination_advances_retry_time(other_operator, woken):
    later = timezone.now() + timedelta(minutes=5)
    row = Destination.objects.create(name="bank", state="open", failures=3, opened_at=later, retry_at=later)

    assert pauses.retry_destination(name="bank", user=other_operator)
    row.refresh_from_db()
    assert row.retry_at < later
    assert woken == ["wh_outbox"]
    assert last_action().action == "retry_destination"

    Destination.objects.update(state="closed")
    assert not pauses.retry_destination(name="bank", user=other_operator)
    with pytest.raises(Destination.DoesNotExist):
        pauses.retry_destination(name="elsewhere", user=other_operator)
    assert OperatorAction.objects.count() == 1


def test_unblock_requires_the_current_blocking_letter(other_operator, woken):
    Stream.objects.create(
        queue="wh_inbox", stream_id=UUID(int=1), due_at=timezone.now() + timedelta(days=1), held_by=UUID(int=5)
    )
    params = {"queue": "wh_inbox", "stream_id": UUID(int=1), "user": other_operator}

    assert not services.unblock_stream(**params, held_by=UUID(int=6))
    assert Stream.objects.get().held_by == UUID(int=5)
    assert services.unblock_stream(**params, held_by=UUID(int=5), reason="give it up")
    stream = Stream.objects.get()
    assert (stream.held_by, stream.due_at <= timezone.now()) == (None, True)
    assert (last_action().action, last_action().dead_letter_id) == ("unblock_stream", UUID(int=5))
    assert not services.unblock_stream(**params, held_by=UUID(int=5))
    assert OperatorAction.objects.count() == 1
    assert woken == ["wh_inbox"]


def test_actions_require_permission(db):
    viewer = create_user("vic", "Viewers")
    pause = SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea")
    Destination.objects.create(name="bank")
    actions = [
        lambda: pauses.pause(source="wh_outbox", kind="source", user=viewer),
        lambda: pauses.change_pause(pause_id=pause.pk, user=viewer, reason="x", until=None),
        lambda: pauses.resume(pause_id=pause.pk, user=viewer),
        lambda: pauses.retry_destination(name="bank", user=viewer),
        lambda: services.unblock_stream(queue="wh_inbox", stream_id=UUID(int=1), held_by=UUID(int=1), user=viewer),
    ]

    for action in actions:
        with pytest.raises(PermissionDenied):
            action()
    assert SourcePause.objects.count() == 1
