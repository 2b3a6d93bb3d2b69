"""A sequential perspective applies the events of all streams in order, and is rebuilt as a whole."""

import re
from uuid import uuid4

import psycopg
import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import append_event
from queues.conf import UNVERSIONED
from queues.core.messages import stream_uuid
from queues.core.registry import registry
from queues.core.sources import ALL_STREAMS, PERSPECTIVES, Queue
from queues.models import PerspectiveEvent, RebuildReason
from queues.perspectives import rebuild
from queues.perspectives.status import State
from queues.store import controls
from queues.testing import drain
from tests.support.claims import claim_messages
from tests.support.html import select_one
from tests.support.locking import open_connection
from tests.support.read_models import SALE, get_status, give_up, purge, sell, sell_with_sql
from tests.support.unrelated import own

pytestmark = pytest.mark.usefixtures("unrelated_rows")


def reset():
    rebuild.reset(registry.projection("sales"), "sales")


def test_one_drainer_at_a_time_has_the_events_of_all_streams(app):
    app.deploy(app.declare())
    sell(1)
    claim_messages(Queue(PERSPECTIVES, "sales"))
    sell(2)

    drain()

    assert app.read() == []


def test_projection_sees_the_stream_of_its_event(db, project):
    state = project(independent_streams=False)
    append_event("a", "test.Happened", 1)
    drain()

    assert [(each.meta.stream, each.meta.stream_id) for each in state["applied"]] == [("a", stream_uuid("a"))]


@pytest.mark.django_db(transaction=True)
def test_slow_commit_holds_up_nothing_and_is_not_missed(app):
    app.deploy(app.declare())
    with open_connection() as slow:
        sell_with_sql(slow, 1)
        sell(2)
        drain()
        assert app.read() == [2]
    sell(3)
    drain()

    assert app.read() == [2, 1, 3]


@pytest.mark.django_db(transaction=True)
def test_command_rebuilds_in_the_order_of_appending(app, sql):
    app.deploy(app.declare())
    for number, stream in enumerate("abcabcba"):
        sell(number, stream=stream)
    drain()
    sql("UPDATE test_applied SET number = -1")

    with pytest.raises(CommandError, match="--stream"):
        call_command("queues", "rebuild", "sales", "--stream", "a")
    call_command("queues", "rebuild", "sales")

    assert (app.read(), get_status().state) == (list(range(8)), State.UP_TO_DATE)


@pytest.mark.django_db(transaction=True)
def test_command_fails_if_an_event_is_dead_lettered(app):
    sell(1, 2)
    app.broken = {2}
    app.deploy(app.declare())

    with pytest.raises(CommandError, match="dead letter"):
        call_command("queues", "rebuild", "sales")

    assert app.read() == [1]


def test_rebuild_needs_a_reset_function(app):
    app.deploy(app.declare(reset=None))
    sell(1)
    drain()

    with pytest.raises(CommandError, match="reset="):
        call_command("queues", "rebuild", "sales")

    assert app.read() == [1]


def test_versions_that_one_statement_lists_backwards_keep_their_order(app, sql):
    app.deploy(app.declare())
    sql(
        "INSERT INTO wh_event_store (event_id, stream_id, event_type, event_data, version)"
        " SELECT gen_random_uuid(), %s, %s, to_jsonb(n), n FROM generate_series(3, 1, -1) n",
        uuid4(),
        SALE,
    )
    drain()
    assert app.read() == [1, 2, 3]

    reset()
    drain()
    assert app.read() == [1, 2, 3]


def test_letter_keeps_its_place_when_the_perspective_becomes_sequential_and_is_rebuilt(app):
    app.deploy(app.declare(independent=True))
    app.broken = {2}
    sell(1, 2, 3)
    drain()
    sell(4)

    app.deploy(app.declare())
    drain()
    assert sorted(app.read()) == [1, 3]
    assert get_status().perspective.rebuild_reason == RebuildReason.RAN_IN_PARALLEL

    reset()
    drain()
    assert (app.read(), get_status().state) == ([1], State.BLOCKED)

    app.broken.clear()
    recover(own(DeadLetter).get().pk, "ann")
    drain()
    assert (app.read(), get_status().state) == ([1, 2, 3, 4], State.UP_TO_DATE)


def test_rollback_to_a_build_with_independent_streams_stays_sequential(app):
    app.deploy(app.declare())
    app.deploy(app.declare(independent=True))
    sell(1)

    assert own(PerspectiveEvent).get().stream_id == ALL_STREAMS


def test_overtaken_event_asks_for_a_rebuild(app):
    app.deploy(app.declare(after_death="continue"))
    app.broken = {1}
    sell(1, 2)
    drain()
    assert get_status().state == State.DEAD_LETTERS

    app.broken.clear()
    recover(own(DeadLetter).get().pk, "ann")
    drain()
    assert (app.read(), get_status().state) == ([2, 1], State.NEEDS_REBUILD)

    reset()
    drain()
    assert (app.read(), get_status().state) == ([1, 2], State.UP_TO_DATE)


def test_rebuild_that_another_build_continues_asks_for_a_new_one(app, configure):
    app.deploy(app.declare())
    sell(1, 2)
    reset()
    assert State.REBUILDING in get_status().states

    configure(GENERATION="next")
    drain()

    assert get_status().perspective.rebuild_reason == RebuildReason.BUILD_CHANGED


@pytest.mark.django_db(transaction=True)
def test_given_up_event_stays_out_of_a_rebuild_after_its_letter_is_purged(app, independent):
    app.deploy(app.declare(independent=independent))
    app.broken = {5000}
    sell(100, 5000, 1, stream="a")
    drain()
    give_up(own(DeadLetter).get())
    purge(own(DeadLetter).get())
    drain()
    app.broken.clear()

    call_command("queues", "rebuild", "sales")

    assert app.read() == [100, 1]


@pytest.mark.parametrize(("build", "state"), [(UNVERSIONED, State.NEEDS_REBUILD), ("1", State.UP_TO_DATE)])
def test_recovery_during_a_rebuild_may_be_a_deploy_if_builds_have_no_names(app, configure, build, state):
    configure(GENERATION=build)
    app.deploy(app.declare())
    app.broken = {2}
    sell(1, 2)
    reset()
    drain()

    app.broken.clear()
    recover(own(DeadLetter).get().pk, "ann")
    drain()

    assert get_status().state == state


@pytest.mark.django_db(transaction=True)
def test_long_query_does_not_delay_a_rebuild(app):
    app.deploy(app.declare())
    sell(1)
    with open_connection() as report:
        report.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        report.execute("SELECT 1")
        reset()
        drain()

        assert app.read() == [1]


def test_status_names_the_event_that_holds_up_the_others(db, project):
    project(independent_streams=False)["raises"][1] = ValueError("not yet")
    append_event("a", "test.Happened", 1)
    drain()
    assert get_status("totals").state == State.RETRYING

    controls.stop(PERSPECTIVES, own(PerspectiveEvent).get().pk)
    assert get_status("totals").states == [State.EVENT_STOPPED]


def test_letter_is_found_by_the_stream_of_its_event(app, admin_client):
    app.deploy(app.declare())
    app.broken = {1}
    sell(1)
    drain()

    pages = [admin_client.get(reverse("deadletters:letter_list"), {"stream": name}) for name in ("order-1", "order-2")]

    assert [str(own(DeadLetter).get().pk) in page.text for page in pages] == [True, False]


@pytest.mark.parametrize("is_purged", [False, True])
def test_event_that_was_given_up_is_counted_even_after_a_rebuild(app, is_purged):
    app.deploy(app.declare())
    app.broken = {2}
    sell(1, 2, 3)
    drain()
    assert get_status().given_up == 0

    give_up(letter := own(DeadLetter).get())
    if is_purged:
        purge(letter)
    app.broken.clear()
    drain()
    reset()
    drain()

    assert app.read() == [1, 3]
    assert get_status().states == [State.INCOMPLETE]
    assert get_status().given_up == 1


def test_queues_page_counts_only_the_events_that_were_given_up_and_links_to_their_letters(app, admin_client):
    app.deploy(app.declare(after_death="continue"))
    app.broken = {1, 2, 3}
    sell(1, 2, 3)
    drain()
    *given_up, unresolved = own(DeadLetter)
    for letter in given_up:
        give_up(letter)

    state = select_one(admin_client.get("/queues/"), "#queue-perspectives [data-state=incomplete]")

    assert re.findall(r"\d+", state.text) == ["2"]
    letters = admin_client.get(state.a["href"]).text
    assert all(str(letter.pk) in letters for letter in given_up)
    assert str(unresolved.pk) not in letters
