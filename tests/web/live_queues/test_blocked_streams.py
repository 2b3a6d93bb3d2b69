"""A confirmation names the streams that it blocks, and a removed message blocks no other stream."""

from datetime import timedelta
from uuid import uuid4

import pytest

from deadletters.letters import services as letter_services
from deadletters.lifecycle.rules import HELD
from deadletters.live_queues import services
from deadletters.live_queues.queries import effects, streams
from deadletters.models import DeadLetter
from queues import append_event, handles, projects, publish, send
from queues.db import fetch_value
from queues.maintenance.stats import get_stats
from queues.models import PerspectiveEvent, Stream
from queues.perspectives import subscribe
from tests.contrib.alerts.conftest import timeline as timeline
from tests.support.html import get_form_data, get_links, get_text, select
from tests.support.queued import block_stream
from tests.web.live_queues.conftest import MAIL, Shop

pytestmark = pytest.mark.django_db

CHARGE = "shop.Charge"


@pytest.fixture
def shop(db, handlers):
    """A shop whose mails do not block their streams, but whose letters are recovered in order."""
    return Shop(coalesce=True)


@pytest.fixture
def charge(shop):
    """Return a function that sends a message whose letter blocks its stream."""
    handles(CHARGE, after_death="hold")(lambda _message: None)
    return lambda stream: send(CHARGE, {}, stream=stream).message_id


@pytest.fixture
def remove(operator):
    return lambda message_id: services.dead_letter(source="wh_inbox", message_id=message_id, user=operator, reason="no")


def get_named_streams(response):
    return [get_text(link) for link in select(response, "[data-blocked-streams] a")]


def count_blocked_streams():
    return Stream.objects.exclude(held_by=None).count()


def get_earlier_letter(letter_id):
    return fetch_value("SELECT deadletters_get_earlier_letter(%s)", [letter_id])


@pytest.mark.parametrize(("independent_streams", "name"), [(True, "basket"), (False, "All streams")])
def test_confirmation_names_the_stream_of_a_perspectives_only_event(
    page, handlers, confirm, submit, independent_streams, name
):
    projects("totals", "shop.Placed", independent_streams=independent_streams)(lambda _message: None)
    subscribe()
    append_event("basket", "shop.Placed", {})
    single = page.get(f"/queues/perspectives/{PerspectiveEvent.objects.get().pk}/")
    confirmation = confirm("dead_letter", source="perspectives")

    submit(confirmation)

    for response in (single, confirmation):
        assert get_named_streams(response) == [name]
        assert "totals" in get_text(response, "[data-blocked-streams]")
    assert count_blocked_streams() == 1


def test_confirmation_names_only_the_streams_that_are_then_blocked(shop, charge, confirm, submit):
    charge("a"), charge("a"), charge("b"), charge(None), shop.mail(1, stream="c")
    assert get_named_streams(confirm("run_now")) == []
    confirmation = confirm("dead_letter")

    submit(confirmation)

    assert get_named_streams(confirmation) == ["a", "b"]
    assert count_blocked_streams() == 2


def test_confirmation_names_an_outbox_stream_that_gets_a_second_block(confirm, submit, settings, operator):
    settings.QUEUES = {"HOLD_OUTBOX_TYPES": ["shop.Placed"]}
    first = publish("shop.Placed", {}, destination="bank", stream="a").message_id
    publish("shop.Placed", {}, destination="bank", stream="a"), publish("shop.Paid", {}, destination="bank", stream="b")
    letter_id = services.dead_letter(source="wh_outbox", message_id=first, user=operator, reason="wrong")
    confirmation = confirm("dead_letter", source="outbox")

    submit(confirmation)
    letter_services.change_letter(dead_letter_id=letter_id, user=operator, action="give_up")

    assert get_named_streams(confirmation) == ["a"]
    assert count_blocked_streams() == 1


def test_confirmation_names_the_stream_of_a_recovery_unless_it_was_unblocked(charge, remove, confirm, submit, operator):
    blocking, unblocked = remove(charge("a")), remove(charge("b"))
    stream = Stream.objects.get(held_by=unblocked)
    services.unblock_stream(queue=stream.queue, stream_id=stream.stream_id, held_by=unblocked, user=operator)
    for letter_id in (blocking, unblocked):
        letter_services.recover(dead_letter_id=letter_id, user=operator)
    confirmation = confirm("dead_letter")

    submit(confirmation)

    assert get_named_streams(confirmation) == ["a"]
    assert count_blocked_streams() == 1


def test_confirmation_counts_the_streams_beyond_its_list(charge, confirm, monkeypatch):
    monkeypatch.setattr(effects, "MAX_NAMED_STREAMS", 1)
    charge("a"), charge("b"), charge("c")

    confirmation = confirm("dead_letter")

    assert get_named_streams(confirmation) == ["a"]
    assert get_text(confirmation, "[data-blocked-streams] b").startswith("3 ")


def test_stop_names_the_stream_that_will_wait(page, shop):
    in_stream, alone = shop.mail(1, stream="ann"), shop.mail(2)

    assert get_text(page.get(f"/queues/inbox/{in_stream}/"), "[data-stopped-stream] a") == "ann"
    assert not select(page.get(f"/queues/inbox/{alone}/"), "[data-stopped-stream]")


@pytest.mark.parametrize(("error", "build"), [(ConnectionRefusedError, "1.0"), (KeyError, "1.1")])
def test_letters_behind_a_removed_message_are_recovered_in_order(timeline, shop, remove, settings, error, build):
    timeline.run(20, step=10)
    removed = remove(shop.mail(1, stream="ann"))
    for order in (2, 3):
        send(MAIL, {"order": order}, stream="ann", max_attempts=1)
    shop.fail(error)
    assert DeadLetter.objects.count() == 3

    settings.QUEUES = {**settings.QUEUES, "GENERATION": build}
    timeline.run(30, step=2)

    assert list(shop.mailed.items()) == [(2, 1), (3, 1)]
    assert DeadLetter.objects.get(pk=removed).recovery_status == HELD


def test_letter_that_failed_still_goes_first_after_a_removed_message(timeline, shop, remove):
    remove(shop.mail(1, stream="ann"))
    for order, error in ((2, KeyError), (3, ConnectionRefusedError)):
        send(MAIL, {"order": order}, stream="ann", max_attempts=1)
        shop.fail(error)

    timeline.run(30, step=5)

    assert shop.mailed == {}


def test_removed_message_goes_first_for_as_long_as_it_blocks_its_stream(shop, charge, remove, operator):
    ordinary = remove(shop.mail(1, stream="ann"))
    blocker = remove(charge("ann"))
    later = remove(shop.mail(2, stream="ann"))
    assert get_earlier_letter(ordinary) is None
    assert get_earlier_letter(blocker) is None
    assert get_earlier_letter(later) == blocker

    services.unblock_stream(queue="wh_inbox", stream_id=Stream.objects.get().stream_id, held_by=blocker, user=operator)

    assert get_earlier_letter(later) is None


def test_finding_the_earlier_letter_reads_no_removed_messages(shop, confirm, submit):
    for order in range(100):
        shop.mail(order, stream="ann")
    submit(confirm("dead_letter"))
    letter_id = DeadLetter.objects.first().pk
    sql = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'wh_dead_letters'"
    before = fetch_value(sql)

    assert get_earlier_letter(letter_id) is None
    assert fetch_value(sql) - before < 10


def test_list_names_the_stream_and_leads_to_its_letter(page, charge, remove):
    letter_id = remove(charge("order-100051"))
    charge("order-100051")

    response = page.get("/queues/streams/")
    confirmation = page.post("/queues/streams/unblock", get_form_data(response, "tbody form"))

    assert get_text(response, "tbody .cell-title") == get_text(confirmation, ".subtitle") == "order-100051"
    assert get_links(response, "tbody .cell-title") == [f"/letters/{letter_id}/"]


def test_name_of_a_blocked_stream_is_masked(page, charge, remove):
    secret = uuid4().hex
    remove(charge(f"password={secret}"))
    charge(f"password={secret}")

    response = page.get("/queues/streams/")
    confirmation = page.post("/queues/streams/unblock", get_form_data(response, "tbody form"))

    assert get_text(response, "tbody .cell-title").startswith("password=")
    assert secret not in response.text + confirmation.text


def test_list_shows_the_id_if_the_letter_has_the_name_of_another_stream(page):
    block_stream(0xABCDEF12 << 96, metadata='{"stream": "order-7"}')

    assert get_text(page.get("/queues/streams/"), "tbody .cell-title") == "Stream abcdef12"


def read_counts(page):
    """Return the Queues page's figures for the type, the lengths of its lists, and the counts of `queues stats`."""
    (row,) = [row for row in select(page.get("/queues/"), "tr[data-row]") if CHARGE in get_text(row)]
    figures = [get_text(row, f"[data-label='{label}']") for label in ("Due now", "Due later")]
    figures.append("".join(get_text(chip).split()[1] for chip in select(row, "[data-blocked]")))
    lists = [page.get("/queues/inbox/", {"state": state}).context["page"] for state in ("waiting", "delayed", "held")]
    states = get_stats().sources[0].states
    counts = [states.waiting, states.delayed, states.blocked]
    assert [each.total for each in lists] == counts
    assert figures == [str(count or "") for count in counts]
    return counts


def test_only_messages_behind_a_letter_are_blocked_and_they_are_not_due(page, charge, remove):
    _before, dead, *_behind = [charge("a") for _ in range(4)]
    remove(dead)

    assert read_counts(page) == [1, 0, 2]


def test_messages_behind_a_delayed_one_are_due_later(page, charge):
    charge("a")
    send(CHARGE, {}, stream="a", delay=timedelta(days=1))
    charge("a"), charge("a"), charge("b")

    assert read_counts(page) == [2, 3, 0]


def test_blocked_messages_that_fill_the_scan_do_not_pass_for_an_exact_count(page, charge, remove, monkeypatch):
    monkeypatch.setattr("deadletters.live_queues.queries.lanes.MAX_EXACT_DEPTH", 2)
    monkeypatch.setattr("deadletters.live_queues.queries.lanes.COUNT_CAP", 2)
    dead, *_ = [charge(stream) for stream in "aaaab"]
    remove(dead)

    response = page.get("/queues/")

    assert "2+" in get_text(response, "[data-blocked]")
    assert get_text(response, "tr:has([data-blocked]) [data-label='Due now']") == "Unknown"


def test_streams_with_the_most_waiting_come_first_on_every_page(page, charge, remove):
    sizes = {f"order-{number}": number % 4 for number in range(27)}
    for name, size in sizes.items():
        remove(charge(name))
        for _ in range(size):
            charge(name)

    first = page.get("/queues/streams/?size=25")
    second = page.get(get_links(first, "a[rel=next]")[0])

    names = [get_text(title) for response in (first, second) for title in select(response, "tbody .cell-title")]
    assert sorted(names) == sorted(sizes)
    assert [sizes[name] for name in names] == sorted(sizes.values(), reverse=True)


def test_only_messages_behind_a_letter_are_counted(charge, remove):
    _before, dead, *_behind = [charge("a") for _ in range(4)]
    remove(dead)
    _before, dead = charge("nothing behind"), charge("nothing behind")
    remove(dead)
    remove(charge("empty")), charge("free")

    assert streams.count_blocked_messages() == streams.count_blocked_messages("wh_inbox") == (2, 1, False)
    assert streams.count_blocked_messages("wh_outbox") == (0, 0, False)


@pytest.mark.parametrize(("limit", "expected"), [("COUNT_CAP", (3, 3, True)), ("MAX_COUNTED_STREAMS", (4, 2, True))])
def test_count_that_reaches_a_limit_is_a_lower_bound(charge, remove, monkeypatch, limit, expected):
    monkeypatch.setattr(streams, limit, 1)
    for name in "abc":
        remove(charge(name)), charge(name), charge(name)

    assert streams.count_blocked_messages() == expected


@pytest.mark.parametrize("independent_streams", [True, False])
def test_perspective_is_blocked_only_while_events_wait(page, handlers, operator, independent_streams):
    projects("totals", "shop.Placed", independent_streams=independent_streams)(lambda _message: None)
    subscribe()
    append_event("basket", "shop.Placed", {})
    event_id = PerspectiveEvent.objects.get().pk
    services.dead_letter(source="wh_perspective_events", message_id=event_id, user=operator, reason="no")
    assert select(page.get("/queues/"), "[data-state]")[0]["data-state"] == "dead_letters"

    append_event("basket", "shop.Placed", {})

    assert select(page.get("/queues/"), "[data-state]")[0]["data-state"] == "blocked"
    assert streams.count_blocked_messages("wh_perspective_events") == (1, 1, False)
