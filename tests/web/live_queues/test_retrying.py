"""Failing work is seen, and found, before it becomes a letter."""

from datetime import timedelta
from unittest.mock import ANY
from uuid import uuid4

import pytest
from django.db.models import F

from deadletters.letters.search_index import update_index
from deadletters.live_queues import services
from deadletters.live_queues.queries import body_search, lanes
from deadletters.models import DeadLetter, Note, RecoveryStatus
from deadletters.subjects.holds import purge_unless_held
from queues import Delay, Subject, append_event, attribute, handles, projects, publish, send
from queues.core.payloads import PayloadLimits
from queues.maintenance.stats import get_stats
from queues.models import Destination, InboxMessage, SourcePause
from queues.perspectives import subscribe
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import get_form_data, get_links, get_text, select, select_one
from tests.support.queued import create_message, create_worker
from tests.support.rows import insert_row
from tests.web.common.test_source_limits import join
from tests.web.live_queues.conftest import MAIL, SHIP

pytestmark = pytest.mark.django_db

SUBJECT_URL = "/subject/?type=order&id=1042"


@pytest.fixture(params=["short", "long"])
def queue_length(request, monkeypatch):
    """Run a test with both ways of searching. In a long queue, PostgreSQL chooses the bodies that are masked."""
    if request.param == "long":
        monkeypatch.setattr(body_search, "MIN_MASKED", 0)


def get_row_ids(response):
    return [url.split("/")[-2] for url in get_links(response, ".message-table .cell-title")]


def get_lane(response, name):
    """Return the texts of a lane's cells by their labels."""
    (row,) = [row for row in select(response, ".lanes tbody tr") if get_text(row, ".cell-title") == name]
    return {cell["data-label"]: get_text(cell) for cell in select(row, "[data-label]")}


def test_overview_names_the_type_its_error_and_its_first_failure(page, shop):
    for order in range(28):
        shop.mail(order)
    shop.ship(1)
    for _ in range(3):
        shop.fail()
        advance(minutes=2)
    send(MAIL, {"order": 99}, delay=timedelta(hours=1))

    lane = select_one(page.get("/"), "#overview-retrying tr")

    assert [get_text(lane, part) for part in (".cell-count", "a", "[data-error]")] == ["28", MAIL, "KeyError: 'total'"]
    assert get_text(lane, "time") == "6 min ago"
    rows = page.get(get_links(lane)[0])
    assert [get_text(each) for each in select(rows, "[data-attempt]")] == ["attempt 4 of 10"] * 28


def test_overview_is_quiet_once_the_retries_have_succeeded(page, shop):
    shop.mail(1)
    shop.fail()
    advance(minutes=1)
    drain()

    assert not select(page.get("/"), "#overview-retrying tr, #retrying-sentence *")
    assert "retrying" not in get_text(page.get("/letters/"), ".empty-state")


def test_overview_counts_the_types_that_it_does_not_list(page, monkeypatch):
    monkeypatch.setattr("deadletters.web.overview.queries.TOP_RETRYING", 3)
    for number in range(5):
        for _ in range(number + 1):
            create_message(message_type=f"type.{number}", failing_since=NOON)

    response = page.get("/")

    assert get_text(response, "#retrying-sentence").startswith("15 messages")
    assert [get_text(each) for each in select(response, ".retrying-count")] == ["5", "4", "3"]
    assert get_text(response, ".backlog-more").startswith("2 more")


def test_overview_shows_an_unreachable_destination(page, shop):
    Destination.objects.create(name="bank", state="open", failures=4, opened_at=NOON, retry_at=NOON)

    assert "bank" in get_text(page.get("/"), "#unreachable")
    assert "unreachable" in get_text(page.get("/letters/"), ".empty-state")


def test_empty_list_does_not_look_healthy_while_messages_retry(page, shop):
    shop.mail(1)
    assert "retrying" not in get_text(page.get("/letters/"), ".empty-state")

    shop.fail()

    assert "retrying" in get_text(page.get("/letters/"), ".empty-state")


def test_delay_and_stop_end_the_retrying(page, shop, operator):
    delayed, stopped, retrying = shop.mail(1), shop.mail(2), shop.mail(3)
    shop.fail()
    services.run_now(source="wh_inbox", message_id=delayed, user=operator)
    shop.delay()
    services.stop(source="wh_inbox", message_id=stopped, user=operator)

    for state, message_id in {"delayed": delayed, "stopped": stopped, "retrying": retrying}.items():
        assert get_row_ids(page.get("/queues/inbox/", {"state": state})) == [str(message_id)]
    states = get_stats().sources[0].states
    assert (states.delayed, states.stopped, states.retrying) == (1, 1, 1)


def test_paused_type_still_counts_as_retrying(page, shop):
    shop.mail(1)
    shop.fail()
    form = select_one(page.get("/"), "#overview-retrying form")

    page.post(form["action"], get_form_data(form.parent, "form") | {"scope": select_one(form, "button")["value"]})

    assert SourcePause.objects.get().value == MAIL
    lane = select_one(page.get("/"), "#overview-retrying tr")
    assert (get_text(lane, ".cell-count"), get_text(lane, ".chip")) == ("1", "Paused")


def test_queues_page_sums_up_each_type(page, shop):
    shop.ship(1)
    shop.mail(1), shop.mail(2)
    shop.fail()
    shop.mail(3)
    send(MAIL, {}, delay=timedelta(hours=1))
    InboxMessage.objects.update(failing_since=F("failing_since") - timedelta(minutes=9))

    response = page.get("/queues/")

    assert get_lane(response, MAIL) == {
        "Due now": "1",
        "Retrying": "2",
        "Due later": "1",
        "Oldest": "9 min",
        "Attempts": "2",
        "Failed": "100%",
        "Mean time": ANY,
        "Last success": "",
    }
    assert get_lane(response, SHIP)["Attempts"] == "1"
    assert get_text(response, "[data-error] :not(.chip)") == "KeyError: 'total'"


def test_queues_page_sums_up_destinations_and_perspectives(page, project_totals):
    append_event("order-1", "shop.Placed", {"order": 1})
    drain("wh_perspective_events")
    publish("shop.Placed", {}, destination="bank")

    response = page.get("/queues/")

    assert (get_lane(response, "totals")["Retrying"], get_lane(response, "bank")["Due now"]) == ("1", "1")
    assert "ZeroDivisionError" in get_text(page.get("/"), "#overview-retrying tr")


@pytest.fixture
def project_totals(db, handlers):
    @projects("totals", "shop.Placed", independent_streams=True)
    def apply(message):
        raise attribute(ZeroDivisionError(), Subject("order", message.payload["order"]))

    subscribe()


@pytest.mark.parametrize(("max_depth", "waiting"), [(6, "3"), (5, "2+")])
def test_only_retrying_messages_are_counted_exactly_in_a_deep_queue(page, monkeypatch, max_depth, waiting):
    monkeypatch.setattr(lanes, "MAX_EXACT_DEPTH", max_depth)
    monkeypatch.setattr(lanes, "COUNT_CAP", 2)
    for failing_since in (None, NOON) * 3:
        create_message(message_type=MAIL, failing_since=failing_since)

    lane = get_lane(page.get("/queues/"), MAIL)

    assert (lane["Due now"], lane["Retrying"]) == (waiting, "3")


def test_outbox_messages_without_a_destination_are_counted(page):
    for destination in (None, None, "warehouse"):
        insert_row("wh_outbox", destination=destination)

    response = page.get("/queues/")

    assert get_lane(response, "No destination")["Due now"] == "2"
    assert get_lane(response, "warehouse")["Due now"] == "1"


def test_lanes_beyond_the_limit_are_announced(page, monkeypatch):
    monkeypatch.setattr(lanes, "MAX_LANES", 2)
    create_worker(metadata={"types": list("abc")})
    for name in "abc":
        create_message(message_type=name, failing_since=NOON if name == "c" else None)

    response = page.get("/queues/")

    assert [get_text(each) for each in select(response, "#queue-inbox .cell-title")] == ["c", "a"]
    assert select(response, "[data-truncated]")


def test_row_has_a_subject_or_a_stream_and_no_payload(page, shop):
    password = uuid4().hex
    shop.mail(1042, password=password)
    shop.fail(lambda: ValueError(f"rejected {password}"))
    shop.mail(7, stream="basket-7")

    response = page.get("/queues/inbox/")

    assert sorted(get_text(each) for each in select(response, ".message-subject")) == ["basket-7", "order 1042"]
    assert "customer" not in get_text(response, ".message-table")
    for url in ("/", "/queues/", "/queues/inbox/", SUBJECT_URL):
        assert password not in page.get(url).text


@pytest.mark.parametrize("outcome", ["fail", "delay"])
@pytest.mark.parametrize("text", ["1042", "#1042", "order 1042", "Order:1042"])
def test_search_leads_to_a_subject_that_has_only_a_queued_message(page, shop, outcome, text):
    message_id = shop.mail(1042)
    shop.mail(10420)
    getattr(shop, outcome)()

    response = page.get("/search", {"q": text}, follow=True)
    if response.request["PATH_INFO"] == "/search":
        response = page.get(select_one(response, "#subjects .subject")["href"])

    assert get_row_ids(response) == [str(message_id)]
    assert get_links(page.get("/subjects/", {"q": text}), "a.subject") == [SUBJECT_URL]


def test_subject_keeps_a_message_whose_later_attempts_name_another(page, handlers, operator):
    errors = [
        attribute(ValueError(), Subject("order", 1042)),
        attribute(Delay(1), Subject("bank", "north")),
        KeyError(),
    ]

    @handles("shop.Charge")
    def charge(_message):
        raise errors.pop(0)

    message_id = send("shop.Charge", {}).message_id
    for _ in range(3):
        drain()
        advance(minutes=1)

    assert not errors
    for url in (SUBJECT_URL, "/subject/?type=bank&id=north"):
        assert get_row_ids(page.get(url)) == [str(message_id)]
    letter_id = services.dead_letter(source="wh_inbox", message_id=message_id, user=operator, reason="wrong")
    assert str(letter_id) in page.get(SUBJECT_URL).text


def test_letter_keeps_the_subjects_of_earlier_attempts(page, handlers):
    errors = [attribute(ValueError(), Subject("order", 1042)), KeyError()]

    @handles("shop.Charge", max_attempts=2)
    def charge(_message):
        raise errors.pop(0)

    send("shop.Charge", {})
    for _ in range(2):
        drain()
        advance(minutes=1)

    assert str(DeadLetter.objects.get().pk) in page.get(SUBJECT_URL).text


def test_note_outlasts_the_last_letter_while_a_message_names_its_subject(page, shop):
    shop.mail(1042)
    shop.fail()
    for order in ("1042", "7"):
        create_letter(subjects=[("order", order)], status=RecoveryStatus.RECOVERED)
        page.post(f"/subject/notes?type=order&id={order}", {"text": f"About {order}"})

    purge_unless_held(list(DeadLetter.objects.values_list("pk", flat=True)))

    assert (DeadLetter.objects.count(), [note.text for note in Note.objects.all()]) == (0, ["About 1042"])


def test_subject_shows_the_events_of_a_perspective(page, project_totals):
    append_event("order-1042", "shop.Placed", {"order": 1042})
    drain("wh_perspective_events")

    assert get_text(page.get(SUBJECT_URL), "#queued-perspectives .cell-title") == "totals"


def test_note_on_a_subject_without_letters_outlasts_its_message(page, shop):
    shop.mail(1042)
    shop.fail()

    page.post("/subject/notes?type=order&id=1042", {"text": "The customer has phoned."})
    advance(minutes=1)
    drain()

    assert shop.mailed == {1042: 1}
    assert page.get("/search", {"q": "order 1042"}).url == SUBJECT_URL
    assert "has phoned" in get_text(page.get(SUBJECT_URL), "#notes")


@pytest.mark.parametrize(("source", "status"), [("wh_inbox", 302), ("billing", 403)])
def test_note_needs_the_permission_for_the_subjects_queue(signed_in, shop, source, status):
    shop.mail(1042)
    shop.fail()

    response = signed_in(join(create_user("ines"), [source])).post(
        "/subject/notes?type=order&id=1042", {"text": "Phoned."}
    )

    assert (response.status_code, Note.objects.exists()) == (status, status == 302)


@pytest.mark.parametrize("key", ["id", "hex", "stream", "request", "trace", "type"])
@pytest.mark.usefixtures("queue_length")
def test_search_finds_a_message_that_has_never_run(page, shop, key):
    trace = uuid4().hex
    headers = {"x-request-id": "req-77123", "traceparent": f"00-{trace}-{'1' * 16}-01"}
    message_id = send(SHIP, {}, stream="basket-7", headers=headers).message_id
    send(MAIL, {}, stream="basket-70", headers={"x-request-id": "req-771234"})
    texts = {"id": message_id, "hex": message_id.hex, "stream": "basket-7", "request": "REQ-77123", "trace": trace}

    response = page.get("/search", {"q": texts.get(key, SHIP)})

    assert response.url == f"/queues/inbox/{message_id}/"


def test_search_shows_both_letters_and_messages(page, shop):
    create_letter(message_type=MAIL)
    update_index()
    message_id = shop.mail(1)

    assert get_row_ids(page.get("/search", {"q": MAIL})) == [str(message_id)]


@pytest.mark.parametrize("text", ["1042", "#1042", "order 1042", "order:1042"])
def test_search_without_results_offers_the_payloads(page, shop, text):
    message_id = shop.mail(1042)

    (url,) = get_links(page.get("/search", {"q": text}), "#payloads a[href^='/queues/']")

    assert get_row_ids(page.get(url)) == [str(message_id)]


@pytest.mark.parametrize(
    ("term", "orders"),
    [("7", [1, 2, 7]), ("customer=7", [1, 2]), ("ann", [7]), ("an", []), ("a=b", [4]), ('Zoë "Z"', [5]), ("1.50", [])],
)
@pytest.mark.usefixtures("queue_length")
def test_payload_filter_matches_whole_values(page, shop, term, orders):
    customers = {1: 7, 2: ["7"], 3: 70, 4: "a=b", 5: {"name": 'Zoë "Z"'}, 7: "ann"}
    ids = {order: str(shop.mail(order, customer=customer)) for order, customer in customers.items()}

    assert get_row_ids(page.get("/queues/inbox/", {"payload": term})) == [ids[order] for order in orders]


@pytest.mark.usefixtures("queue_length")
def test_payload_filter_reads_payloads_that_are_stored_as_bytes(page, shop):
    message_id = shop.mail(1042, note="a NUL: \0")

    assert get_row_ids(page.get("/queues/inbox/", {"payload": "order=1042"})) == [str(message_id)]


@pytest.mark.usefixtures("queue_length")
def test_payload_filter_reads_the_events_of_perspectives(page, project_totals):
    append_event("a", "shop.Placed", {"order": 1042}), append_event("b", "shop.Placed", {"order": 7})

    assert get_text(page.get("/queues/perspectives/", {"payload": "1042"}), ".message-subject") == "a"


@pytest.mark.usefixtures("queue_length")
def test_no_result_or_count_confirms_a_masked_value(page, shop, confirm):
    secret, guess = uuid4().hex, uuid4().hex
    send(MAIL, {"order": 1, "login": {"password": secret}}, headers={"x-api-key": secret})
    shop.fail(lambda: attribute(ValueError(), Subject("api_key", secret)))

    def ask(text):
        responses = [
            page.get("/search", {"q": text}),
            page.get("/subjects/", {"q": text}),
            *(page.get("/queues/inbox/", {"payload": term}) for term in (text, f"password={text}")),
            page.get("/queues/inbox/", {"subject": f"api_key:{text}"}),
            confirm("dead_letter", f"payload={text}"),
        ]
        return [(each.status_code, get_text(each, "main").replace(text, "")) for each in responses]

    assert ask(secret) == ask(guess)


def test_running_out_of_time_confirms_no_masked_value_or_part_of_one(page, shop, monkeypatch):
    secret = f"z{uuid4().hex}"
    send(MAIL, {"login": [{"password": secret}]}, headers={"authorization": f"Bearer {secret}", "note": secret * 2})
    clock = iter(range(0, 10**9, 10**6))
    monkeypatch.setattr("deadletters.live_queues.queries.body_search.monotonic", lambda: next(clock))

    for text in (secret[:20], secret, f"z{uuid4().hex}"):
        assert " 1 " in get_text(page.get("/search", {"q": text}), "[data-unexamined]")
        assert get_text(page.get("/queues/inbox/", {"payload": text}), "[data-unexamined]").startswith("1 ")


def test_search_that_runs_out_of_time_says_so(page, shop, confirm, monkeypatch):
    send(MAIL, {"order": 1042}, headers={"x-request-id": "req-77123"})
    clock = iter(range(0, 10**9, 10**6))
    monkeypatch.setattr("deadletters.live_queues.queries.body_search.monotonic", lambda: next(clock))

    for response in (page.get("/queues/inbox/", {"payload": "1042"}), page.get("/search", {"q": "req-77123"})):
        assert select(response, "[data-timed-out]")
        assert not select(response, ".empty-state")
        assert "No queued message" not in response.text
    assert confirm("dead_letter", "payload=1042").status_code == 400


@pytest.mark.usefixtures("queue_length")
def test_search_counts_the_payloads_that_it_could_not_examine(page, shop, confirm, submit):
    too_long = "x" * PayloadLimits().offload_bytes
    found = [shop.mail(1042, text=too_long), shop.mail(1042), shop.mail(1042, text="x" * 50_000)]
    others = {shop.mail(1, text=too_long), shop.mail(2, text=too_long), shop.mail(3, text="x" * 50_000), shop.mail(4)}

    response = page.get("/queues/inbox/", {"payload": "1042"})
    confirmation = confirm("dead_letter", "payload=1042")
    submit(confirmation)

    assert get_row_ids(response) == [str(pk) for pk in found]
    assert get_text(response, "[data-unexamined]").startswith("2 ")
    assert get_text(confirmation, "[data-unexamined]").endswith(" 2")
    assert set(InboxMessage.objects.values_list("pk", flat=True)) == others


def test_search_of_letters_counts_the_payloads_that_it_could_not_examine(page, shop, confirm, submit):
    too_long = "x" * PayloadLimits().offload_bytes
    shop.mail(1, text=too_long), shop.mail(2, text=too_long), shop.mail(3)
    submit(confirm("dead_letter"))
    update_index()

    assert get_text(page.get("/letters/", {"payload": "1042"}), "[data-limit=hidden]").startswith("2 ")


def test_large_payloads_that_use_up_the_time_do_not_hide_small_ones(page, shop, monkeypatch):
    shop.mail(1042, text="x" * 50_000)
    small = shop.mail(1042)
    clock = iter([0, 0, 10**6])
    monkeypatch.setattr(body_search, "monotonic", lambda: next(clock))

    response = page.get("/queues/inbox/", {"payload": "1042"})

    assert get_row_ids(response) == [str(small)]
    assert get_text(response, "[data-unexamined]").startswith("1 ")
