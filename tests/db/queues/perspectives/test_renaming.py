"""Renamed and retired perspectives, types and hooks, also after a rollback."""

from functools import partial

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, Disposition
from queues import Terminal, append_event, handles, on_dead_letter, read_stream, send
from queues.models import PerspectiveEvent
from queues.perspectives.status import State
from queues.setup.checks import check_subscriptions
from queues.testing import drain
from tests.support.read_models import REFUND, SALE, get_status, give_up, retire, sell
from tests.support.triage import set_disposition


def run_checks():
    return [message.id for message in check_subscriptions(databases=["default"])]


def test_former_name_keeps_cursors_and_letters_through_a_rollback(app, independent):
    old = app.declare(independent=independent)
    app.deploy(old)
    sell(1, stream="a")
    drain()

    app.deploy(app.declare("revenue", independent=independent, former_names=["sales"]))
    app.broken = {100}
    sell(10, 100, 1000, stream="a")
    drain()
    assert (app.read(), run_checks()) == ([1, 10], [])

    app.deploy(old)
    app.broken.clear()
    recover(DeadLetter.objects.get().pk, "ann")
    drain()
    assert (app.read(), run_checks()) == ([1, 10, 100, 1000], [])

    app.deploy(app.declare("revenue", independent=independent))
    sell(2, stream="a")
    drain()
    assert (app.read(), get_status().perspective.name) == ([1, 10, 100, 1000, 2], "revenue")


@pytest.mark.parametrize("start", ["beginning", "now"])
def test_undeclared_rename_waits_until_it_is_declared(app, start):
    app.deploy(app.declare())
    sell(1)
    drain()

    app.deploy(app.declare("revenue", start=start))
    sell(2)
    assert drain().unhandled == {SALE}
    assert (app.read(), run_checks()) == ([1], ["queues.W016"])
    assert (get_status("sales").state, get_status("revenue").state) == (State.MISSING, State.POSSIBLE_RENAME)

    app.deploy(app.declare("revenue", former_names=["sales"]))
    drain()
    assert (app.read(), run_checks(), get_status().state) == ([1, 2], [], State.UP_TO_DATE)


def test_new_perspective_catches_up_once_the_missing_one_is_retired(app):
    app.deploy(app.declare())
    sell(1)
    app.deploy(app.declare("other", table="other"))
    drain()
    assert app.read("other") == []

    retire()
    drain()
    assert app.read("other") == [1]


def test_former_name_cannot_be_reused(app):
    app.deploy(app.declare())
    app.deploy(app.declare("revenue", former_names=["sales"]))
    app.deploy(app.declare("revenue"), app.declare("sales", table="other"))
    sell(1)
    drain()

    assert (app.read(), app.read("other"), run_checks()) == ([1], [], ["queues.E008"])


def test_retired_perspective_catches_up_when_it_returns(app, independent):
    app.deploy(app.declare(independent=independent))
    app.broken = {2}
    sell(1, 2, 3, stream="a")
    drain()
    app.deploy()
    retire()
    sell(4, stream="a")
    assert (PerspectiveEvent.objects.count(), run_checks()) == (0, [])

    app.broken.clear()
    app.deploy(app.declare(independent=independent))
    drain()

    assert (app.read(), get_status().state) == ([1, 2, 3, 4], State.UP_TO_DATE)


@pytest.mark.parametrize("grace_seconds", [0, 3600])
def test_rolled_back_type_holds_its_stream_until_it_is_retired(app, configure, grace_seconds):
    configure(UNHANDLED_GRACE_SECONDS=grace_seconds)
    app.deploy(app.declare(types=(SALE, REFUND)))
    app.deploy(app.declare(after_death="continue"))
    append_event("a", REFUND, 1)
    sell(2, stream="a")
    drain()
    assert (app.read(), run_checks(), get_status().missing_types) == ([], ["queues.W016"], [REFUND])

    retire("sales", REFUND)
    drain(skip_delays=True)
    assert (app.read(), get_status().state) == ([2], State.UP_TO_DATE)

    app.deploy(app.declare(types=(SALE, REFUND)))
    assert get_status().state == State.NEEDS_REBUILD


def test_renamed_type_reaches_handlers_hooks_and_projections_of_both_builds(app):
    seen = []

    def declare_handler(name):
        @handles(name)
        def handle(message):
            seen.append((message.type, message.payload))
            raise Terminal("broken")

        on_dead_letter(name)(lambda letter: seen.append("hook"))

    for number, (registered, sent, renames) in enumerate(
        [("test.Sold", SALE, [(SALE, "test.Sold")]), (SALE, "test.Sold", [])]
    ):
        app.deploy(app.declare(types=(registered,)), partial(declare_handler, registered), renames=renames)
        send(sent, number)
        append_event("a", sent, number)
        assert (drain().unhandled, run_checks()) == (set(), [])

    assert seen == [("test.Sold", 0), "hook", (SALE, 1), "hook"]
    assert app.read() == [0, 1]


def test_message_without_a_handler_blocks_its_stream(db, handlers, configure):
    configure(UNHANDLED_GRACE_SECONDS=0)
    seen = []
    handles("test.Known")(seen.append)
    send("test.Unknown", 1, stream="a")
    send("test.Known", 2, stream="a")
    drain()
    assert seen == []

    handles("test.Unknown")(seen.append)
    recover(DeadLetter.objects.get().pk, "ann")
    drain()
    assert [message.payload for message in seen] == [1, 2]


def test_hook_that_the_build_lacks_is_named(app):
    app.deploy(partial(on_dead_letter(SALE), print))
    drain()
    app.deploy()

    assert run_checks() == ["queues.W016"]


def test_event_that_is_given_up_after_a_retirement_stays_given_up(app):
    app.deploy(app.declare())
    app.broken = {2}
    sell(1, 2, 3)
    drain()
    app.deploy()
    retire()
    set_disposition(DeadLetter.objects.get().pk, Disposition.NONE)
    give_up(DeadLetter.objects.get())

    app.broken.clear()
    app.deploy(app.declare())
    drain()

    assert app.read() == [1, 3]


def read_types():
    return [event.type for event in read_stream("a")]


def test_stream_is_read_with_the_newest_name_of_each_type(app):
    for event_type in ("test.Deposited", "test.MoneyIn", "test.Credit", REFUND):
        append_event("a", event_type, 1)

    app.deploy(renames=[("test.Deposited", "test.MoneyIn"), ("test.MoneyIn", "test.Credit")])

    assert read_types() == ["test.Credit", "test.Credit", "test.Credit", REFUND]


def test_build_that_was_rolled_back_reads_a_stream_with_its_own_name(app, handlers):
    app.deploy(renames=[(SALE, "test.Sold")])
    append_event("a", "test.Sold", 1)
    app.deploy(app.declare())
    handlers.stored_renames = ()  # A web process has not loaded them.

    assert read_types() == [SALE]
