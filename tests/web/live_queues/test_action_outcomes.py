"""An action on queued messages ends with its outcome, or with what the messages still wait for."""

from uuid import UUID, uuid4

import pytest

from deadletters.live_queues import bulk
from deadletters.models import DeadLetter, OperatorAction
from queues import Terminal
from queues.core.sources import STOPPED_UNTIL
from queues.models import Destination, InboxMessage, SourcePause
from tests.support.admin_rows import create_log_entry
from tests.support.draining import drain
from tests.support.html import get_form_data, get_links, get_text, select
from tests.support.queued import block_stream, create_message, create_pause, create_worker, from_now
from tests.support.rows import insert_row
from tests.support.urls import get_url
from tests.web.live_queues.conftest import MAIL

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

STREAM = UUID(int=1)


def run_now(page, message_id, source="inbox"):
    """Press Run now, and return the URL to which the browser is sent."""
    url = get_url("message_run_now", source, message_id)
    detail = page.get(get_url("message_detail", source, message_id))
    return page.post(url, get_form_data(detail, f"form[action='{url}']"))["Location"]


def start_worker():
    create_worker(metadata={"types": [MAIL], "sources": ["wh_inbox"]})


def block():
    start_worker()
    block_stream(STREAM.int)


def pause():
    start_worker()
    create_pause(MAIL)


def stop_earlier_message():
    start_worker()
    create_message(stream_id=STREAM, scheduled_for=STOPPED_UNTIL)


each_obstacle = pytest.mark.parametrize(
    ("set_up", "word"), [(block, "blocks"), (pause, "paused"), (stop_earlier_message, "earlier"), (list, "worker")]
)


@pytest.mark.parametrize(("mode", "is_known"), [("failures", True), ("off", False)])
def test_successful_run_ends_on_a_page_that_says_what_the_log_knows(page, shop, settings, mode, is_known):
    settings.QUEUES = {**settings.QUEUES, "DELIVERY_LOG": mode}
    message_id = shop.mail(1)
    shop.fail()
    url = run_now(page, message_id)
    drain()

    response = page.get(url)

    assert response.status_code == 200
    assert bool(select(response, "#state.recovered")) is is_known
    assert "wrong" not in get_text(response, "#state")


def test_failed_run_ends_on_a_page_that_links_to_the_letter(page, shop):
    message_id = shop.mail(1)
    shop.fail()
    url = run_now(page, message_id)
    shop.fail(lambda: Terminal("declined"))

    response = page.get(url)

    assert response.status_code == 200
    assert not select(response, "#state.recovered")
    assert get_links(response, "#actions a") == [DeadLetter.objects.get().get_absolute_url()]


@pytest.mark.parametrize("entries", [[{"source": "wh_outbox", "outcome": "success"}], [{"outcome": "success"}, {}]])
def test_success_in_another_queue_or_before_a_failure_is_not_the_outcome(page, entries):
    message_id = uuid4()
    for fields in entries:
        create_log_entry(message_id=message_id, **fields)

    assert not select(page.get(get_url("message_detail", "inbox", message_id)), "#state.recovered")


def test_unknown_message_is_not_found(page):
    assert page.get(get_url("message_detail", "inbox", uuid4())).status_code == 404


@each_obstacle
@pytest.mark.parametrize("has_failed", [False, True])
def test_run_now_says_what_the_message_still_waits_for(page, set_up, word, has_failed):
    set_up()
    failing_since = from_now(minutes=-1) if has_failed else None
    columns = {"stream_id": STREAM, "scheduled_for": from_now(hours=1), "failing_since": failing_since}

    response = page.get(run_now(page, create_message(message_type=MAIL, **columns)))

    assert word in get_text(response, ".messages .warning")
    assert not select(response, ".messages .success")


def test_run_now_names_an_unreachable_destination(page):
    start_worker()
    Destination.objects.create(name="bank", state="open", opened_at=from_now(), retry_at=from_now(hours=1))

    response = page.get(run_now(page, insert_row("wh_outbox", destination="bank"), "outbox"))

    assert "unreachable" in get_text(response, ".messages .warning")


def test_run_now_is_a_success_if_nothing_is_in_the_way(page):
    start_worker()
    create_pause("shop.Other")

    response = page.get(run_now(page, create_message(message_type=MAIL, scheduled_for=from_now(hours=1))))

    assert select(response, ".messages .success")


@each_obstacle
def test_bulk_run_now_counts_the_messages_that_still_wait(page, confirm, submit, set_up, word):
    set_up()
    ids = [create_message(message_type=MAIL, stream_id=STREAM, scheduled_for=from_now(hours=1)) for _ in range(2)]

    response = page.get(submit(confirm("run_now", ids=ids))["Location"])

    assert "2 still wait" in get_text(response, ".messages .warning")
    assert word in get_text(response, ".messages .warning")


def test_bulk_run_now_of_a_stream_waits_for_nothing_and_audits_the_changed_count(page, confirm, submit, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_ROWS", 2)
    start_worker()
    ids = [create_message(message_type=MAIL, stream_id=STREAM, scheduled_for=from_now(hours=1)) for _ in range(4)]
    confirmation = confirm("run_now", ids=ids)
    InboxMessage.objects.filter(pk=ids[0]).delete()

    response = page.get(submit(submit(confirmation))["Location"])

    assert select(response, ".messages .success")
    result = OperatorAction.objects.get(action="bulk_messages").after
    assert (result["messages"], result["selected"]) == (3, 4)


def test_recovery_of_a_paused_type_says_so_until_the_pause_ends(page, shop):
    shop.mail(7)
    shop.fail(lambda: Terminal("declined"))
    letter = DeadLetter.objects.get()
    pause()
    page.post(get_url("letter_recover", letter))
    urls = [letter.get_absolute_url(), "/subject/?type=order&id=7"]

    assert ["paused" in get_text(page.get(url), "[data-sentence]") for url in urls] == [True, True]

    SourcePause.objects.all().delete()

    assert ["waits for" in get_text(page.get(url), "[data-sentence]") for url in urls] == [False, False]
