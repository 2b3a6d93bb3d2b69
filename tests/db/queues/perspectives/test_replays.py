"""A perspective's function can tell a replay from a live event, so a side effect happens once."""

import json
import re
from pathlib import Path

import pytest
from django.core.management import CommandError, call_command
from django.db import transaction

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import Terminal, append_event, asend, projects, publish, send
from queues.core.sources import PERSPECTIVES
from queues.models import InboxMessage, OutboxMessage, StoredEvent
from queues.perspectives import subscribe
from queues.testing import drain
from tests.support.draining import drain as drain_source
from tests.support.read_models import SALE, get_open_letters, sell

pytestmark = pytest.mark.django_db(transaction=True)

GUIDE = Path(__file__).parents[4] / "docs/how-to/perspectives.md"


@pytest.fixture
def deploy(app):
    """Return a function that deploys a perspective which mails the number of each live sale."""

    def apply(event):
        if not event.meta.is_replay:
            send("test.Mail", event.payload)
        if event.payload in app.broken:
            raise ValueError if event.payload < 0 else Terminal("broken")

    def deploy(independent=True, **options):
        options |= {"rewind": lambda stream_id: None} if independent else {"reset": lambda: None}
        app.deploy(lambda: projects("sales", SALE, independent_streams=independent, **options)(apply))

    return deploy


def get_mails():
    return [json.loads(message.event_data) for message in InboxMessage.objects.order_by("position")]


def rebuild(*args):
    call_command("queues", "rebuild", "sales", *args)


def fix_and_recover(app):
    app.broken.clear()
    recover(get_open_letters().get().pk, "ann")
    drain()


def test_example_of_the_guide_mails_only_for_live_events(handlers):
    (code,) = [block for block in re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.S) if "is_replay" in block]
    append_event("order-1", "shop.OrderPlaced", {"order_id": 1})
    exec(code, {})
    subscribe()
    append_event("order-2", "shop.OrderPlaced", {"order_id": 2})

    drain()

    assert get_mails() == [{"order_id": 2}]


def test_catch_up_replays_only_the_events_before_the_deploy(deploy, independent):
    sell(1, stream="a")
    deploy(independent)
    sell(2, stream="a")

    drain()

    assert get_mails() == [2]


def test_event_that_is_queued_when_a_rebuild_starts_stays_live(deploy, independent):
    deploy(independent)
    sell(1, stream="a")
    drain()
    sell(2, stream="a")

    rebuild()
    rebuild()

    assert get_mails() == [1, 2]


def test_rebuild_of_one_stream_is_a_replay(deploy):
    deploy()
    sell(1, stream="a")
    drain()

    rebuild("--stream", "a")

    assert get_mails() == [1]


def test_retry_of_a_live_event_is_live(app, deploy):
    deploy()
    app.broken = {-1}
    sell(-1)
    drain()
    app.broken.clear()

    drain(skip_delays=True)

    assert get_mails() == [-1]


def test_letter_of_a_live_event_stays_live_through_a_rebuild(app, deploy, independent):
    deploy(independent)
    app.broken = {2}
    sell(1, 2, stream="a")
    drain()
    with pytest.raises(CommandError):
        rebuild()

    fix_and_recover(app)

    assert get_mails() == [1, 2]


def test_recovery_that_rewinds_replays_the_other_events(app, deploy):
    deploy(after_death="continue")
    app.broken = {2}
    sell(1, 2, 3, stream="a")
    drain()

    fix_and_recover(app)

    assert get_mails() == [1, 3, 2]


def test_letter_of_a_replayed_event_stays_a_replay(app, deploy, independent):
    deploy(independent)
    sell(1)
    drain()
    app.broken = {1}
    with pytest.raises(CommandError):
        rebuild()
    recover(DeadLetter.objects.get().pk, "ann")  # It fails a second time.
    drain()

    fix_and_recover(app)

    assert not DeadLetter.objects.unrecovered().exists()
    assert get_mails() == [1]


async def send_async(event):
    await asend("test.Mail", event.payload)


@pytest.mark.parametrize(
    "function",
    [
        lambda event: send("test.Mail", event.payload),
        lambda event: publish("test.Mail", event.payload, destination="mailer"),
        lambda event: append_event("mails", "test.Mailed", event.payload),
        send_async,
    ],
    ids=["send", "publish", "append_event", "asend"],
)
def test_unguarded_message_fails_an_old_event_at_once_but_not_a_new_one(app, function):
    append_event("old", SALE, 1)
    app.deploy(lambda: projects("sales", SALE, independent_streams=True)(function))
    append_event("new", SALE, 2)

    drain_source(PERSPECTIVES)

    created = [*InboxMessage.objects.all(), *OutboxMessage.objects.all(), *StoredEvent.objects.exclude(event_type=SALE)]
    assert [json.loads(row.event_data) for row in created] == [2]
    letter = get_open_letters().get()
    assert (letter.cause, letter.attempts_when_dlq) == ("terminal", 1)
    assert "sends_on_replay" in letter.error_text


def mail(event):
    send("test.Mail", event.payload)


def test_rebuild_of_one_stream_sends_nothing(app, capsys):
    app.deploy(lambda: projects("sales", SALE, independent_streams=True, rewind=print)(mail))
    append_event("order", SALE, 1)
    drain_source(PERSPECTIVES)

    with pytest.raises(CommandError):
        rebuild("--stream", "order")

    assert "is_replay" in capsys.readouterr().err
    assert get_mails() == [1]


def test_callback_sends_only_for_a_new_event(app):
    def mail_after_commit(event):
        transaction.on_commit(lambda: mail(event))

    append_event("old", SALE, 1)
    app.deploy(lambda: projects("sales", SALE, independent_streams=True, rewind=print)(mail_after_commit))
    append_event("new", SALE, 2)

    drain_source(PERSPECTIVES)
    with pytest.raises(CommandError):
        rebuild("--stream", "new")

    assert get_mails() == [2]


def test_backfill_may_send_for_old_events(app):
    append_event("old", SALE, 1)
    app.deploy(lambda: projects("sales", SALE, independent_streams=True, sends_on_replay=True)(mail))

    drain_source(PERSPECTIVES)

    assert get_mails() == [1]
