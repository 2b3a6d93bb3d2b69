"""Failed attempts in the project's log and in its Sentry."""

import json
import logging
import secrets
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest
import sentry_sdk
import structlog
from django.conf import settings
from django.db import Error, connection, transaction
from opentelemetry import baggage, context
from sentry_sdk.integrations.logging import LoggingIntegration

from deadletters.common.log_records import RecordFactory
from deadletters.models import DeadLetter
from queues import Delay, Terminal, handles, on_dead_letter, send
from queues.conf import dead_letter_store
from queues.core.exceptions import NotReady
from queues.core.sources import INBOX, OUTBOX
from queues.logs import get_logger
from queues.models import InboxMessage
from queues.store.controls import run_now
from tests.support.draining import drain
from tests.support.prices import parse_price
from tests.support.sources import DESTINATION, TYPE, always_fail
from tests.support.threads import drain_threaded

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


@pytest.fixture
def events(request):
    """Initialise Sentry, and return the events that it sends. An indirect parameter has further options."""
    sent = []

    class Capture(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            sent.extend(filter(None, [envelope.get_event()]))

    # The other integrations would patch Django and Celery for the rest of the session.
    options = {"default_integrations": False, "integrations": [LoggingIntegration()], "attach_stacktrace": True}
    sentry_sdk.init("http://key@127.0.0.1/1", transport=Capture, **options | getattr(request, "param", {}))
    yield sent
    sentry_sdk.get_client().close()
    sentry_sdk.Scope.get_global_scope().set_client(None)


@pytest.fixture
def get_records(caplog):
    return lambda: [record for record in caplog.records if record.name == "queues.failures"]


def fail_for_good(call):
    raise Terminal("declined")


def test_each_attempt_is_logged_and_the_last_gives_one_event(work, get_records, events):
    def read_total(call):
        return call.payload["total"]

    work.side_effect = read_total
    work.put({})
    work.drain_repeatedly(10)

    *earlier, last = get_records()
    assert [(record.levelname, record.attempt) for record in earlier] == [("WARNING", n) for n in range(1, 10)]
    assert last.levelname == "ERROR"
    assert "in read_total" in last.getMessage()
    place = DESTINATION if work.source == OUTBOX else work.queue.perspective
    for record in get_records():
        assert [part for part in (TYPE, place or "", "KeyError: 'total'") if part not in record.getMessage()] == []
    (event,) = events
    (exception,) = event["exception"]["values"]
    assert (exception["type"], exception["value"]) == ("KeyError", "'total'")
    assert exception["stacktrace"]["frames"][-1]["function"] == "read_total"
    assert event["tags"]["queues.message_type"] == TYPE


def test_reports_have_no_secret_payload_or_locals(work, get_records, events, caplog):
    password, address = secrets.token_hex(6), secrets.token_hex(6)

    def log_in(call):
        sentry_sdk.set_extra("payload", call.payload)
        sentry_sdk.set_context("order", call.payload)
        sentry_sdk.add_breadcrumb(message=str(call.payload))
        sentry_sdk.Scope.get_isolation_scope().add_event_processor(lambda event, _: {**event, "extra": call.payload})
        raise RuntimeError(f"rejected {call.payload['password']}") from ValueError(call.payload["password"])

    work.side_effect = log_in
    work.put({"password": password, "address": address}, max_attempts=2)
    work.drain_repeatedly(2)

    assert len(get_records()) == 2
    (event,) = events
    assert [each["type"] for each in event["exception"]["values"]] == ["ValueError", "RuntimeError"]
    output = caplog.text + json.dumps(event)
    assert password not in output
    assert address not in output
    assert '"vars"' not in output


def drop_breadcrumb(_crumb, _hint):
    return None


@pytest.mark.parametrize(
    ("level", "events", "names", "has_breadcrumb"),
    [
        ("full", {}, {"message", "raw", "quoted"}, True),
        ("warnings", {}, set(), False),
        ("full", {"data_collection": {"stack_frame_variables": False}}, set(), True),
        ("full", {"data_collection": {"stack_frame_variables": {"mode": "allowlist", "terms": ["RA"]}}}, {"raw"}, True),
        ("full", {"max_breadcrumbs": 0}, {"message", "raw", "quoted"}, False),
        ("full", {"before_breadcrumb": drop_breadcrumb}, {"message", "raw", "quoted"}, False),
    ],
    indirect=["events"],
)
def test_event_has_the_masked_variables_and_log_that_the_sdk_allows(configure, level, events, names, has_breadcrumb):
    configure(DIAGNOSTICS=level)
    password = secrets.token_hex(6)

    @handles(TYPE, max_attempts=1)
    def parse(message):
        sentry_sdk.add_breadcrumb(message="not from the log")
        parse_price(message)

    send(TYPE, {"price": "12,50", "password": password})
    drain()

    (event,) = events
    variables = event["exception"]["values"][0]["stacktrace"]["frames"][-1].get("vars", {})
    assert set(variables) == names
    assert variables.get("raw") == ('"12,50"' if names else None)
    messages = [crumb["message"] for crumb in event.get("breadcrumbs", {}).get("values", ())]
    assert messages == (["Rejected ••••••"] if has_breadcrumb else [])
    assert password not in json.dumps(event)


def test_error_of_a_hook_hides_the_secrets_of_its_letter(get_records, events, caplog):
    secret = secrets.token_hex(6)
    handles(TYPE)(fail_for_good)

    @on_dead_letter(TYPE)
    def notify(letter):
        raise Terminal("cannot use " + letter.payload["password"])

    send(TYPE, {"password": secret})
    drain()

    assert "cannot use" in get_records()[-1].getMessage()
    assert secret not in caplog.text
    assert secret not in json.dumps(events, default=str)
    assert not DeadLetter.objects.filter(error_text__contains=secret).exists()


def test_error_is_withheld_if_it_cannot_be_masked(inbox, get_records, monkeypatch, configure):
    configure(DELIVERY_LOG="off")
    monkeypatch.setattr(type(dead_letter_store()), "hide_secrets", lambda *_: 1 / 0)
    inbox.side_effect = always_fail
    message_id = inbox.put({"password": secrets.token_hex(6)})
    inbox.drain()

    assert inbox.row(message_id)["attempts"] == 1
    (record,) = get_records()
    assert "ValueError" not in record.getMessage()


def test_delay_and_refund_are_not_failures(work, get_records):
    def wait(call):
        raise NotReady("down") if work.source == OUTBOX else Delay(60)

    work.side_effect = wait
    work.put()
    work.drain()

    assert (len(work.calls), get_records()) == (1, [])


def test_letter_that_was_not_stored_is_reported_only_once_it_is(inbox, get_records, monkeypatch):
    inbox.side_effect = always_fail
    inbox.put(max_attempts=1)
    with monkeypatch.context() as patch:
        patch.setattr(type(dead_letter_store()), "move", lambda *_: 1 / 0)
        inbox.drain()
    assert [record.levelname for record in get_records()] == ["WARNING"]

    inbox.drain_repeatedly(1)

    assert [record.levelname for record in get_records()] == ["WARNING", "ERROR"]
    assert "in always_fail" in get_records()[-1].getMessage()


def test_lost_workers_are_reported(inbox, get_records, events):
    inbox.put(max_attempts=1)
    inbox.start_and_crash()
    inbox.drain()

    assert [(record.levelname, record.cause) for record in get_records()] == [("ERROR", "worker_lost")]
    assert len(events) == 1


def test_lost_worker_with_attempts_left_is_a_warning(inbox, get_records):
    inbox.put()
    inbox.start_and_crash()
    inbox.drain()

    assert [(record.levelname, record.attempt) for record in get_records()] == [("WARNING", 1)]


def test_missing_handler_is_reported(get_records, events):
    send("test.Misspelt", {})
    InboxMessage.objects.update(scheduled_for=InboxMessage.objects.get().scheduled_for - timedelta(hours=2))
    drain()

    assert [(record.levelname, record.cause) for record in get_records()] == [("ERROR", "no_handler")]
    assert len(events) == 1


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("kind", ["sync", "async", "batch", "on_commit"])
def test_monitoring_context_does_not_reach_the_next_message(kind, events):
    seen = []

    def tell_monitors(name):
        sentry_sdk.set_tag(name, "yes")
        sentry_sdk.set_user({"id": name})
        sentry_sdk.Scope.get_current_scope().set_context(name, {"seen": True})
        sentry_sdk.add_breadcrumb(message=name)
        structlog.contextvars.bind_contextvars(**{name: True})
        context.attach(baggage.set_baggage(name, "yes"))

    def handle(message):
        if message.payload == 1:
            return transaction.on_commit(lambda: tell_monitors("ann")) if kind == "on_commit" else tell_monitors("ann")
        seen.extend([*structlog.contextvars.get_contextvars(), *baggage.get_all()])
        sentry_sdk.capture_message("probe")
        tell_monitors("bob")
        raise Terminal("declined")

    async def handle_async(message):
        handle(message)

    handles(TYPE, batch_commit=kind == "batch")(handle_async if kind == "async" else handle)
    send(TYPE, 1, stream="s")
    send(TYPE, 2, stream="s")
    drain_threaded()

    probe, event = events
    assert seen == []
    assert '"ann"' not in json.dumps([probe.get(key) for key in ("tags", "user", "contexts", "breadcrumbs")])
    assert "ann" not in event["tags"]
    assert (event["tags"]["bob"], event["user"]) == ("yes", {"id": "bob"})


def test_frozen_exception_passes_through_the_scopes(inbox, events):
    @dataclass(frozen=True)
    class Declined(Exception):
        pass

    def decline(call):
        raise Declined

    inbox.side_effect = decline
    inbox.put(max_attempts=1)
    inbox.drain()

    assert "Declined" in DeadLetter.objects.get().error_line


def test_own_records_are_not_logged_errors_of_the_caller(inbox, get_records, monkeypatch):
    noticed = []
    monkeypatch.setattr(RecordFactory, "listeners", [noticed.append])
    inbox.side_effect = fail_for_good
    inbox.put()
    inbox.drain()
    logging.getLogger("shop").error("declined")

    assert len(get_records()) == 1
    assert [record.name for record in noticed] == ["shop"]


@pytest.mark.parametrize("broken", ["emit", "filter", "before_send", "transport"])
def test_failing_monitor_changes_no_outcome(inbox, events, broken, monkeypatch, caplog):
    def fail(*_):
        raise RuntimeError("The monitor is down.")

    caplog.set_level(logging.INFO)
    inbox.side_effect = lambda call: call.payload == "good" or always_fail(call)
    inbox.put("bad", max_attempts=2)
    inbox.put("good")
    with monkeypatch.context() as patch:
        if broken == "before_send":
            patch.setitem(sentry_sdk.get_client().options, "before_send", fail)
        elif broken == "transport":
            patch.setattr(sentry_sdk.get_client().transport, "capture_envelope", fail)
        else:
            patch.setattr(caplog.handler, broken, fail)
        inbox.drain_repeatedly(2)

    assert inbox.payloads == ["bad", "good", "bad"]
    assert (DeadLetter.objects.get().error_line, inbox.rows()) == ("ValueError: attempt 2", [])
    assert len(events) == (broken in ("emit", "filter"))


def test_log_handler_whose_insert_fails_does_not_abort_the_transaction(inbox):
    class DatabaseHandler(logging.Handler):
        def emit(self, record):
            with suppress(Error), connection.cursor() as cursor:
                cursor.execute("INSERT INTO missing_log_table VALUES (1)")

    handler = DatabaseHandler()
    inbox.side_effect = fail_for_good
    inbox.put("order")
    logging.getLogger().addHandler(handler)
    try:
        with transaction.atomic():
            get_logger("queues.test").warning("in_transaction")
            drain()
    finally:
        logging.getLogger().removeHandler(handler)

    assert DeadLetter.objects.count() == 1


def test_stand_alone_json_log_has_the_fields(inbox, get_records):
    inbox.side_effect = fail_for_good
    inbox.put()
    inbox.drain()
    chain = settings.LOGGING["formatters"]["structlog"]["foreign_pre_chain"]
    formatter = structlog.stdlib.ProcessorFormatter(structlog.processors.JSONRenderer(), foreign_pre_chain=chain)

    line = json.loads(formatter.format(*get_records()))

    assert (line["level"], line["message_type"], line["cause"]) == ("error", TYPE, "terminal")
    assert "in fail_for_good" in line["event"]


@pytest.mark.parametrize("control", ["\n", "\r", "\N{LINE SEPARATOR}", "\x1b[2K"])
def test_name_cannot_forge_a_line_of_the_log(get_records, configure, control):
    configure(MAX_ATTEMPTS=2)
    name = f"shop.Ship{control}INFO all is well"

    @handles(name)
    def refuse(message):
        raise ValueError(f"no stock for {name}")

    message_id = send(name, 1).message_id
    drain()
    run_now(INBOX, message_id)
    drain()

    warning, error = get_records()
    assert warning.getMessage().isprintable()
    assert warning.message_type.isprintable()
    headline, *traceback = error.getMessage().splitlines()
    assert headline.count("all is well") == 2
    assert any("in refuse" in line for line in traceback)
    assert f"{control}INFO" not in error.getMessage()
