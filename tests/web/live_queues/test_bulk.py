"""Run now and Dead-letter, on a selection of queued messages."""

from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.messages import get_messages

from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.letters import services as letter_services
from deadletters.live_queues import bulk, services
from deadletters.models import DeadLetter, OperatorAction, RecoveryStatus, SourceLimit
from queues import (
    NewMessage,
    Terminal,
    append_event,
    handles,
    hooks,
    on_dead_letter,
    projects,
    publish,
    send,
    send_many,
)
from queues.core.dead_letters import CONNECTOR_PREFIX
from queues.maintenance.stats import get_stats
from queues.models import InboxMessage, OutboxMessage, PerspectiveEvent, Stream
from queues.perspectives import subscribe
from tests.contrib.alerts.conftest import timeline as timeline
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.support.locking import open_connection
from tests.support.queued import create_pause, lease_columns
from tests.support.rows import insert_row
from tests.web.common.test_source_limits import join
from tests.web.live_queues.conftest import MAIL, SHIP

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def late_retries(settings):
    """After the default delay of a few seconds, a failed message could run again during a slow test."""
    settings.QUEUES = settings.QUEUES | {"BACKOFF_BASE_SECONDS": 120}


@pytest.fixture
def one_per_batch(monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_ROWS", 1)


@pytest.fixture
def finish(submit):
    """Return a function that submits a confirmation and every progress page, and returns the last response."""

    def submit_all(response, **options):
        for _ in range(100):
            if (response := submit(response, **options)).status_code != 200:
                break
        return response

    return submit_all


def get_result(response):
    return str(list(get_messages(response.wsgi_request))[-1])


def get_queued_ids():
    return set(InboxMessage.objects.values_list("pk", flat=True))


def test_one_filter_and_one_action_remove_the_mails_of_one_customer(page, shop, confirm, submit):
    pause = create_pause(MAIL)
    send_many([NewMessage(type=MAIL, payload={"order": n, "customer": "c7" if n < 300 else "c70"}) for n in range(320)])
    form = get_form_data(page.get("/queues/inbox/", {"payload": "c7"}), "#bulk-matching")

    confirmation = confirm("dead_letter", form["filter"][0])
    response = submit(confirmation)
    pause.delete()
    drain()

    assert get_text(confirmation, "h1") == "Dead-letter 300 messages"
    assert shop.mailed == Counter(range(300, 320))
    assert get_text(page.get(response.url), "#count").startswith("300 ")
    assert get_stats().adds_up


def test_run_now_moves_all_retrying_messages(shop, confirm, submit):
    for order in range(60):
        shop.mail(order, stream=f"order-{order}" if order % 2 else None)
    shop.fail()
    send(MAIL, {"order": 99}, delay=timedelta(hours=1))

    response = submit(confirm("run_now", "state=retrying"), reason="")
    drain()

    assert shop.mailed == Counter(range(60))
    assert get_result(response) == "60 messages are due now."


def test_paused_messages_include_those_that_are_retrying(page, shop, confirm, submit):
    shop.mail(1)
    shop.fail()
    create_pause(MAIL)
    shop.mail(2)
    shipment = shop.ship(3)
    assert get_text(page.get("/queues/"), "#queue-inbox a[href$='state=paused'] b") == "2"

    submit(confirm("dead_letter", "state=paused"))

    assert get_queued_ids() == {shipment}


def test_confirmation_of_run_now_names_the_messages_behind_a_recovery(shop, confirm, submit, operator):
    errors = [Terminal("declined"), KeyError()]

    @handles("shop.Charge", after_death="hold")
    def charge(_message):
        if errors:
            raise errors.pop(0)

    send("shop.Charge", {}, stream="a"), shop.ship(1, stream="a")
    drain()
    letter_services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
    drain()

    confirmation = confirm("run_now", "state=retrying")
    submit(confirmation)
    drain()

    assert f"{SHIP} (1)" in get_text(confirmation, "[data-released]")
    assert shop.shipped == {1: 1}


def test_checked_messages_are_selected_whatever_the_filter(shop, confirm, submit):
    first, second, third = shop.mail(1), shop.mail(2), shop.mail(3)

    submit(confirm("dead_letter", f"type={MAIL}", ids=[first, third]))

    assert get_queued_ids() == {second}


@pytest.mark.parametrize("data", [{"ids": []}, {"ids": ["x"]}, {"query": "tpye=x"}, {"query": "state=gone"}])
def test_invalid_selection_is_refused(shop, confirm, data):
    shop.mail(1)

    assert confirm("dead_letter", **data).status_code == 400


def test_dead_lettering_needs_a_reason(shop, confirm, submit):
    shop.mail(1)

    rejected = submit(confirm("dead_letter"), reason=" ")

    assert (rejected.status_code, DeadLetter.objects.count()) == (422, 0)
    submit(rejected)
    assert DeadLetter.objects.count() == 1


def test_running_and_gone_messages_are_skipped_and_counted(shop, confirm, submit):
    running, streamed, gone, _waiting = shop.mail(1), shop.mail(2, stream="s"), shop.mail(3), shop.mail(4)
    confirmation = confirm("dead_letter")
    InboxMessage.objects.filter(pk=running).update(**lease_columns())
    stream_id = InboxMessage.objects.get(pk=streamed).stream_id
    Stream.objects.create(queue="wh_inbox", stream_id=stream_id, due_at="2020-01-01T00:00Z", **lease_columns())
    InboxMessage.objects.filter(pk=gone).delete()

    response = submit(confirmation)

    assert get_queued_ids() == {running, streamed}
    assert [word for word in get_result(response).split() if word.isdigit()] == ["1", "2", "1"]


def test_messages_that_arrive_or_begin_to_match_after_the_confirmation_are_left_out(shop, confirm, submit, operator):
    returning, selected = shop.mail(1), shop.mail(2)
    shop.fail()
    not_yet_failed = shop.mail(3)
    confirmation = confirm("dead_letter", "state=retrying")
    letter_id = services.dead_letter(source="wh_inbox", message_id=returning, user=operator, reason="by mistake")
    letter_services.recover(dead_letter_id=letter_id, user=operator)
    later = shop.mail(4)
    shop.fail()

    submit(confirmation)

    assert get_queued_ids() == {returning, not_yet_failed, later}
    assert DeadLetter.objects.filter(source_id=selected).exists()


@pytest.mark.django_db(transaction=True)
def test_message_whose_sender_commits_after_the_confirmation_is_left_out(shop, confirm, submit):
    late = uuid4()
    with open_connection() as sender:
        sender.execute(
            "INSERT INTO wh_inbox (message_id, message_type, event_data) VALUES (%s, %s, '{}')", [late, MAIL]
        )
        shop.mail(1)
        confirmation = confirm("dead_letter")

    submit(confirmation)

    assert get_queued_ids() == {late}


@pytest.mark.usefixtures("one_per_batch")
def test_no_selected_message_runs_between_two_batches_of_its_stream(shop, confirm, submit):
    for order in range(4):
        shop.mail(order, stream="ann")
    shop.fail()
    response = confirm("dead_letter")

    for done in range(1, 4):
        response = submit(response)
        drain()
        assert select_one(response, "progress")["value"] == str(done)
        assert DeadLetter.objects.count() + InboxMessage.objects.count() == 4
    submit(response)

    assert (shop.mailed, DeadLetter.objects.count()) == ({}, 4)


@pytest.mark.usefixtures("one_per_batch")
def test_first_message_stays_if_a_later_one_of_its_stream_was_skipped(shop, confirm, submit):
    ids = {shop.mail(order, stream="ann") for order in range(2)}
    shop.fail()
    confirmation = confirm("dead_letter")
    Stream.objects.update(**lease_columns())
    progress = submit(confirmation)
    Stream.objects.update(lease_token=None, lease_expiry=None, instance_id=None)

    submit(progress)
    drain()

    assert (get_queued_ids(), shop.mailed) == (ids, {})


def test_failed_batch_leaves_each_message_queued(page, shop, confirm, submit, monkeypatch):
    ids = {shop.mail(order) for order in range(3)}
    confirmation = confirm("dead_letter")
    monkeypatch.setattr(hooks, "wake", lambda: 1 / 0)

    with pytest.raises(ZeroDivisionError):
        submit(confirmation)

    assert (get_queued_ids(), DeadLetter.objects.count(), OperatorAction.objects.count()) == (ids, 0, 0)


def test_large_payloads_make_smaller_batches(page, shop, confirm, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_BYTES", 1_500)
    for order in range(5):
        shop.mail(order, text="x" * 1_000)
    data = get_form_data(confirm("dead_letter")) | {"reason": "wrong"}

    progress = page.post("/queues/many", data, headers=HTMX)

    assert (select_one(progress, "progress")["value"], InboxMessage.objects.count()) == ("2", 3)


def test_selection_beyond_the_limit_takes_the_newest_and_says_so(shop, confirm, submit, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_MESSAGES", 2)
    oldest, *_others = [shop.mail(order) for order in range(3)]

    confirmation = confirm("dead_letter")
    submit(confirmation)

    assert select(confirmation, "#has-more")
    assert get_queued_ids() == {oldest}


def test_confirmation_names_the_hooks_and_the_messages_that_then_run(shop, confirm, submit):
    calls = []

    @on_dead_letter(MAIL)
    def apologize(letter):
        calls.append(letter.payload["order"])

    hooks.subscribe()
    handles(MAIL, after_death="continue")(shop.handle_mail)
    shop.mail(1, stream="a"), shop.mail(1, stream="a"), shop.mail(2)
    shipment = shop.ship(1, stream="a")
    shop.fail()
    send(SHIP, {"order": 3}, stream="b", delay=timedelta(hours=1))

    confirmation = confirm("dead_letter", f"type={MAIL}")
    submit(confirmation)
    drain()

    assert get_text(confirmation, "[data-effect=hooks]").endswith("apologize (3)")
    assert get_text(confirmation, "[data-effect=released]").endswith(f"{SHIP} (1)")
    assert get_links(confirmation, "#released .cell-title") == [f"/queues/inbox/{shipment}/"]
    assert (sorted(calls), shop.shipped, shop.mailed) == ([1, 1, 2], {1: 1}, {})


def test_confirmation_names_the_messages_that_the_letters_will_block(page, shop, confirm, submit):
    handles("shop.Charge", after_death="hold")(lambda _message: None)
    charge = send("shop.Charge", {}, stream="a").message_id
    shop.ship(1, stream="a")
    single = page.get(f"/queues/inbox/{charge}/")

    confirmation = confirm("dead_letter", "type=shop.Charge")
    submit(confirmation)
    drain()

    for response in (single, confirmation):
        assert get_text(response, "[data-effect]").endswith(f"{SHIP} (1)")
        assert select(response, "[data-effect=blocked]")
    assert shop.shipped == {}


def test_confirmation_of_run_now_counts_paused_and_stopped_messages(shop, confirm, operator):
    create_pause(MAIL)
    shop.mail(1), shop.mail(2)
    services.stop(source="wh_inbox", message_id=shop.ship(1), user=operator)

    confirmation = confirm("run_now")

    assert (get_text(confirmation, "#paused")[-2:], get_text(confirmation, "#stopped")[-2:]) == (" 2", " 1")


def test_outbox_letter_blocks_its_stream_if_its_type_keeps_the_order(confirm, submit, settings):
    settings.QUEUES = {"HOLD_OUTBOX_TYPES": ["shop.*"]}
    first = publish("shop.Placed", {}, destination="bank", stream="a").message_id
    publish("shop.Paid", {}, destination="bank", stream="a")

    submit(confirm("dead_letter", ids=[first], source="outbox"))

    assert Stream.objects.get().held_by == DeadLetter.objects.get().pk


@pytest.mark.usefixtures("one_per_batch")
def test_events_of_several_perspectives_are_dead_lettered(handlers, confirm, finish):
    for name in ("totals", "search"):
        projects(name, "shop.Placed", independent_streams=name == "totals")(lambda _message: None)
    subscribe()
    for order in (1, 2, 3):
        append_event("basket", "shop.Placed", {"order": order})

    confirmation = confirm("dead_letter", "payload=2", source="perspectives")
    finish(confirmation)

    assert get_text(confirmation, "[data-effect=blocked] b").startswith("2 ")
    assert sorted(DeadLetter.objects.values_list("perspective_name", flat=True)) == ["search", "totals"]
    assert PerspectiveEvent.objects.count() == 4


def test_letters_are_set_aside_page_nobody_and_can_be_recovered(timeline, shop, confirm, submit, operator, settings):
    AlertRule.objects.create(name="Spike", kind=AlertKind.SPIKE, channel="pager", threshold=2, minutes=60)
    for order in range(3):
        shop.mail(order)
    shop.fail(ConnectionRefusedError)

    submit(confirm("dead_letter"))
    timeline.run(20, step=10)
    settings.QUEUES = {**settings.QUEUES, "GENERATION": "1.1"}
    timeline.run(120, step=60)

    assert (dict(timeline.sent), shop.mailed) == ({}, {})
    for letter in DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD):
        letter_services.recover(dead_letter_id=letter.pk, user=operator)
    drain()
    assert shop.mailed == Counter(range(3))


def test_recovery_that_is_dead_lettered_returns_to_its_letter_with_a_hold(shop, confirm, submit, operator):
    send(MAIL, {"order": 1}, max_attempts=1)
    shop.fail(ConnectionRefusedError)
    letter_services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)

    submit(confirm("dead_letter"))

    letter = DeadLetter.objects.get()
    assert (letter.recovery_status, letter.occurrence_count, letter.next_recovery_at) == (RecoveryStatus.HELD, 2, None)


@pytest.mark.usefixtures("one_per_batch")
@pytest.mark.parametrize("action", ["run_now", "dead_letter"])
def test_request_and_each_message_are_audited(shop, confirm, finish, action):
    ids = {shop.mail(1), shop.mail(2)}

    finish(confirm(action, f"type={MAIL}"))

    start, result = OperatorAction.objects.filter(message_id=None).order_by("pk")
    assert (start.actor, start.after["action"], start.after["selected"]) == ("olga", action, 2)
    assert (result.actor, result.after["action"], result.after["messages"]) == ("olga", action, 2)
    entries = OperatorAction.objects.exclude(message_id=None)
    assert {(each.action, each.message_id, each.reason) for each in entries} == {
        (action, pk, "wrong mail") for pk in ids
    }


def test_selection_cannot_be_forged(page, shop, confirm):
    shop.mail(1)
    confirmation = confirm("dead_letter")
    (token,) = get_form_data(confirmation)["selection"]

    assert page.post("/queues/many", {"selection": token[1:], "reason": "wrong"}).status_code == 400
    assert InboxMessage.objects.exists()


def test_each_action_needs_its_permission_when_it_is_applied(signed_in, shop, confirm, submit):
    shop.mail(1)
    user = join(create_user("ines"), ["wh_inbox"], "deadletters.triage")
    client = signed_in(user)
    confirmation = confirm("dead_letter", client=client)

    assert confirm("run_now", client=client).status_code == 403
    SourceLimit.objects.update(sources=["billing"])
    assert submit(confirmation, client=client).status_code == 403
    assert confirm("dead_letter", client=client).status_code == 403
    assert not DeadLetter.objects.exists()


def test_messages_of_other_sources_are_left_out_of_the_outbox(signed_in, confirm, submit):
    publish("shop.Placed", {}, destination="bank")
    insert_row("wh_outbox", destination=f"{CONNECTOR_PREFIX}billing", stream_id=None)
    client = signed_in(join(create_user("ines"), ["wh_outbox"]))

    confirmation = confirm("dead_letter", source="outbox", client=client)
    submit(confirmation, client=client)

    assert get_text(confirmation, "#left-out").endswith(" 1")
    assert OutboxMessage.objects.get().destination == f"{CONNECTOR_PREFIX}billing"


def test_confirmation_names_each_filter_once(shop, confirm):
    shop.mail(1, customer="ann")

    response = confirm("dead_letter", f"type={MAIL}&payload=customer=ann")

    assert [get_text(value) for value in select(response, "#bulk-confirm dd")] == [f"{MAIL} (1)", "customer=ann"]
