"""Every way of ending a letter's block on its stream names the queued messages that will then run."""

from uuid import UUID

import pytest

from deadletters.letters import services
from deadletters.letters.queries import released as queries
from deadletters.letters.queries.released import find_released_messages
from deadletters.management.subcommands.base import SystemUser
from deadletters.models import DeadLetter, DeadLetterSubject, RecoveryStatus
from queues import Terminal, handles, projects, send
from queues.core.sources import PERSPECTIVES
from queues.models import Stream, StreamBlock
from queues.perspectives import subscribe
from queues.store import controls
from tests.support import shell
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.bulk import confirm, request_confirmation
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.html import HTMX, get_form_data, get_links, get_text, select
from tests.support.projecting import append_events
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

CHARGE, SHIP, MAIL = "store.Charge", "store.ShipOrder", "store.SendMail"
STREAM = UUID(int=1042)
URL = f"/queues/inbox/?stream={STREAM}"
SUMMARY = f"{MAIL} (1), {SHIP} (1)"
JSON = {
    "count": 2,
    "is_capped": False,
    "types": [{"name": MAIL, "count": 1}, {"name": SHIP, "count": 1}],
    "streams": [{"queue": "wh_inbox", "stream_id": str(STREAM), "url": URL}],
    "stream_count": 1,
}


@pytest.fixture
def handled(handlers):
    """Register a charge that is always declined, and return the types of the other messages that have run."""
    types = []

    @handles(CHARGE, after_death="hold")
    def charge(message):
        raise Terminal("declined")

    handles(SHIP)(lambda message: types.append(SHIP))
    handles(MAIL)(lambda message: types.append(MAIL))
    return types


def place_order(*later, stream=STREAM):
    """Queue messages behind a declined charge, and return its letter."""
    for message_type in (CHARGE, *later):
        send(message_type, {}, stream=stream)
    drain()
    return DeadLetter.objects.get(stream_id=stream)


@pytest.fixture
def letter(handled):
    return place_order(SHIP, MAIL)


def find(*letters):
    return find_released_messages(DeadLetter.objects.filter(pk__in=[letter.pk for letter in letters]))


def assert_announced(response):
    assert SUMMARY in get_text(response, "[data-released]")
    assert get_links(response, "[data-released] a") == [URL]
    assert Stream.objects.get().held_by is not None


def test_announced_messages_are_those_that_run(page, letter, handled):
    response = page.get(letter.get_absolute_url())
    assert_announced(response)

    page.post(get_url("letter_set_status", letter), get_form_data(response, "[data-released] + form"))
    drain()

    assert handled == [SHIP, MAIL]


def test_message_that_arrives_after_the_page_was_shown_is_a_conflict(page, handled):
    letter = place_order()
    shown = page.get(letter.get_absolute_url())
    confirmation = request_confirmation(page, "give_up", scope="selected", letter=letter.pk)
    assert not select(shown, "[data-released]")
    assert not select(confirmation, "[data-released]")
    send(SHIP, {}, stream=STREAM)
    send(MAIL, {}, stream=STREAM)

    data = get_form_data(shown, "form:has([name=decision][value=give_up])")
    for response in (page.post(get_url("letter_set_status", letter), data), confirm(page, confirmation)):
        assert response.status_code == 409
        assert_announced(response)


@pytest.mark.parametrize(("headers", "location"), [({}, "Location"), (HTMX, "HX-Redirect")])
def test_row_menu_asks_first(page, letter, handled, headers, location):
    data = {"action": "give_up", "row_version": letter.row_version}
    confirmation = page.get(page.post(get_url("letter_row_action", letter), data, headers=headers)[location])
    assert_announced(confirmation)

    confirm(page, confirmation)
    drain()

    assert handled == [SHIP, MAIL]


def test_only_giving_up_has_a_notice(page, letter):
    assert not select(request_confirmation(page, "hold", scope="selected", letter=letter.pk), "[data-released]")


def test_unblock_asks_first(page, letter, handled):
    confirmation = page.post(get_url("stream_unblock"), get_form_data(page.get("/queues/streams/"), "tbody form"))
    assert_announced(confirmation)

    page.post(get_url("stream_unblock"), get_form_data(confirmation))
    drain()

    assert handled == [SHIP, MAIL]


def test_admin_and_purge_page_announce(admin_client, letter):
    assert_announced(admin_client.get(admin_url(DeadLetter, "change", letter.pk)))
    assert_announced(admin_client.get(get_url("letter_purge", letter)))


def add_subject(letter, subject_id):
    other = create_letter(subjects=[("order", subject_id)])
    DeadLetterSubject.objects.filter(dead_letter=other).update(dead_letter=letter)


def test_erasure_announces(admin_client, letter):
    add_subject(letter, "A-1042")

    assert_announced(admin_client.get(get_url("subject_erase"), {"type": "order", "id": "A-1042"}))
    assert SUMMARY in shell.run("erase", "--subject=order:A-1042", "--unblock-streams", "--comment=asked").err


def test_erasure_report_does_not_name_a_stream_that_has_the_subjects_id(letter):
    add_subject(letter, str(STREAM))

    result = shell.run("erase", f"--subject=order:{STREAM}", "--dry-run", "--json")

    assert shell.parse_json_lines(result)[0]["released"] == JSON | {"streams": []}


def test_api_reports_once(letter):
    api = APIClient("Operators")

    results = [api.patch(f"letters/{letter.pk}/", {"action": "give_up"}).json() for _ in range(2)]

    assert results[0]["released"] == JSON
    assert not results[1].get("released")


@pytest.mark.parametrize(
    "command", ["give-up", "triage --decision=give_up", "purge --unblock-streams --yes --comment=test"]
)
def test_command_reports(letter, command):
    (result,) = shell.parse_json_lines(shell.run(*command.split(), letter.pk, "--json"))

    assert result["released"] == JSON


@pytest.mark.parametrize(("cap", "expected"), [(100, [2, 0, 4, 2]), (3, [2, 0, 3, 2])])
def test_give_up_reports_the_messages_of_each_letter(handled, monkeypatch, cap, expected):
    monkeypatch.setattr(queries, "COUNT_CAP", cap)
    letters = [place_order(*[SHIP] * count, stream=UUID(int=n)) for n, count in enumerate([2, 0, 4, 2], start=1)]

    results = shell.parse_json_lines(shell.run("give-up", *(letter.pk for letter in letters), "--json"))

    assert [result.get("released", {"count": 0})["count"] for result in results] == expected


@pytest.mark.parametrize("command", ["purge --unblock-streams --comment=test", "give-up"])
def test_command_announces_before_it_asks(letter, command):
    result = shell.run(*command.split(), "--all", "--status=open")

    assert SUMMARY in result.err
    assert URL in result.err.splitlines()
    assert DeadLetter.objects.exists()


def test_messages_behind_another_letter_do_not_count(handled):
    first = place_order(MAIL, CHARGE, SHIP)
    position = StreamBlock.objects.get().position
    second = create_letter(stream_id=STREAM)
    StreamBlock.objects.create(dead_letter_id=second.pk, queue="wh_inbox", stream_id=STREAM, position=position + 2)

    assert find(first).types == [(MAIL, 1)]
    assert find(second) is None
    assert find(first, second).count == 3
    assert find_released_messages(stream=queries.StreamKey("wh_inbox", STREAM)).count == 3


def test_letter_that_blocks_nothing_releases_nothing(letter):
    assert find(create_letter(stream_id=STREAM)) is None

    controls.unblock_stream("wh_inbox", STREAM)

    assert find(letter) is None


def test_cancelled_recovery_does_not_count(letter, handled):
    services.recover(dead_letter_id=letter.pk, user=SystemUser())

    changed = services.change_letter(dead_letter_id=letter.pk, user=SystemUser(), action="give_up")
    drain()

    assert changed.released.type_names == sorted(handled) == [MAIL, SHIP]
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PERMANENTLY_FAILED


def test_perspective_is_named(handlers):
    @projects("totals", "test.Happened", independent_streams=True, after_death="hold")
    def apply(event):
        raise Terminal("broken")

    subscribe()
    append_events(STREAM, 3)
    drain(PERSPECTIVES)

    released = find(DeadLetter.objects.get())

    assert released.types == [("totals", 2)]
    assert released.streams[0].url.startswith("/queues/perspectives/?stream=")


def test_counts_and_links_are_bounded(page, handled, monkeypatch):
    monkeypatch.setattr(queries, "COUNT_CAP", 3)
    monkeypatch.setattr(queries, "MAX_LISTED", 1)
    letters = [place_order(SHIP, MAIL, stream=UUID(int=number)) for number in (1, 2)]

    response = request_confirmation(page, "give_up", scope="selected", letter=[letter.pk for letter in letters])

    assert get_text(response, "[data-released] b").startswith("3+ ")
    assert get_links(response, "[data-released] a") == [f"/queues/inbox/?stream={UUID(int=1)}", "/queues/streams/"]


def test_names_are_masked(handled):
    letter = place_order("https://shop:hunter2secret@example.com/")

    assert "hunter2secret" not in find(letter).describe()
