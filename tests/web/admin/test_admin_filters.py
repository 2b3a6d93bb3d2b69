"""The columns and filters of the admin's lists of letters, queued messages and attempts."""

from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.models import DeadLetter
from queues import handles
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage, PerspectiveEvent
from tests.support.admin_rows import SECRET, admin_url, create_log_entry
from tests.support.factories import NOON, create_letter
from tests.support.html import get_text, select

pytestmark = pytest.mark.django_db

ERROR = "shop.payments.CardDeclined: Expired\n  at line 3"


def create_message(model=InboxMessage, **fields):
    values = {"message_id": uuid4(), "message_type": "shop.Ship", "event_data": {}, "position": 0, **fields}
    return model.objects.create(**values)


def create_event(**fields):
    ids = {name: uuid4() for name in ("event_work_id", "stream_id", "event_id")}
    return PerspectiveEvent.objects.create(position=0, **ids, **fields)


NAMED_ROWS = {
    "letter task": (DeadLetter, "task", lambda name: create_letter(message_type=name)),
    "letter source": (DeadLetter, "source", lambda name: create_letter(source_table=name)),
    "inbox": (InboxMessage, "type", lambda name: create_message(message_type=name)),
    "outbox": (OutboxMessage, "destination", lambda name: create_message(OutboxMessage, destination=name)),
    "perspective": (PerspectiveEvent, "perspective", lambda name: create_event(perspective_name=name)),
    "log": (DeliveryLogEntry, "type", lambda name: create_log_entry(message_type=name)),
}
"""A model, the title and parameter of one of its filters, and a function that creates a row with a value for it."""

each_name_filter = pytest.mark.parametrize(("model", "title", "create_row"), NAMED_ROWS.values(), ids=NAMED_ROWS)


def get_choices(client, model, title, query="") -> dict[str, str]:
    """Return the query string of each choice of a filter, except "All", by its label."""
    response = client.get(admin_url(model, "changelist") + query)
    return {get_text(link): link["href"] for link in select(response, f'[data-filter-title="{title}"] a')[1:]}


def list_keys(client, model, query):
    return [row.pk for row in client.get(admin_url(model, "changelist") + query).context["cl"].result_list]


def get_cells(client, model):
    return [get_text(cell) for cell in select(client.get(admin_url(model, "changelist")), "#result_list tbody tr > *")]


def test_letter_starts_with_its_error_subject_and_task(admin_client):
    create_letter(error=ERROR, subjects=[("order", "42"), ("customer", "7")])

    assert get_cells(admin_client, DeadLetter)[:3] == ["CardDeclined: Expired", "order 42", "shop.PlaceOrder"]


@pytest.mark.parametrize("subject", [("api_key", SECRET), (f"password={SECRET}", "1"), ("url", f"password={SECRET}")])
def test_subject_column_is_masked(admin_client, subject):
    create_letter(subjects=[subject])

    assert SECRET not in admin_client.get(admin_url(DeadLetter, "changelist")).text


def test_long_names_that_differ_at_the_end_have_different_labels(admin_client):
    for name in ("reserve", "release"):
        create_letter(message_type="shop.fulfilment." * 5 + name)

    assert len(get_choices(admin_client, DeadLetter, "task")) == 2


def test_message_starts_with_its_type_and_error(admin_client):
    create_message(error=ERROR)

    assert get_cells(admin_client, InboxMessage)[:2] == ["shop.Ship", "CardDeclined: Expired"]


def test_log_shows_the_type_of_a_message_that_has_left_its_queue(admin_client):
    create_log_entry(message_type="shop.Ship", outcome="success")

    assert "shop.Ship" in get_cells(admin_client, DeliveryLogEntry)[:2]


@pytest.mark.parametrize("name", [name for name in NAMED_ROWS if name != "log"])
def test_filter_offers_the_stored_names_and_selects_their_rows(admin_client, name):
    model, title, create_row = NAMED_ROWS[name]
    row = create_row("billing")
    create_row("shipping")

    choices = get_choices(admin_client, model, title)

    assert list(choices) == ["billing", "shipping"]
    assert list_keys(admin_client, model, choices["billing"]) == [row.pk]


@each_name_filter
def test_filter_neither_offers_nor_confirms_a_secret(admin_client, model, title, create_row):
    create_row(f"password={SECRET}")

    assert SECRET not in admin_client.get(admin_url(model, "changelist")).text
    assert list_keys(admin_client, model, f"?{title}=password%3D{SECRET}") == []


@each_name_filter
@pytest.mark.parametrize("value", ["unknown", "%00"])
def test_filter_with_an_unknown_value_selects_nothing(admin_client, model, title, create_row, value):
    create_row("billing")

    assert list_keys(admin_client, model, f"?{title}={value}") == []


@each_name_filter
def test_number_of_queries_does_not_depend_on_the_rows(admin_client, model, title, create_row):
    def count_queries():
        admin_client.get(admin_url(model, "changelist"))  # Fills the caches.
        with CaptureQueriesContext(connection) as queries:
            admin_client.get(admin_url(model, "changelist"))
        return len(queries)

    create_row("first")
    expected = count_queries()
    for number in range(10):
        create_row(f"name{number}")

    assert count_queries() == expected


def test_reason_filter_offers_only_the_reasons_that_occur(admin_client):
    throttled = create_letter(failure_reason=8)
    lost = create_letter(failure_reason=6, source_reason="worker_lost")
    expired = create_letter(failure_reason=6)

    choices = get_choices(admin_client, DeadLetter, "reason")

    assert {label: list_keys(admin_client, DeadLetter, query) for label, query in choices.items()} == {
        "Lease expired": [expired.pk, lost.pk],
        "Throttled": [throttled.pk],
    }
    assert list_keys(admin_client, DeadLetter, "?failure_reason=worker_lost") == [lost.pk]


@pytest.mark.parametrize("value", ["x", "9" * 30, "%00"])
def test_reason_filter_with_an_invalid_value_selects_nothing(admin_client, value):
    create_letter()

    assert list_keys(admin_client, DeadLetter, f"?failure_reason={value}") == []


def test_messages_can_be_limited_to_those_that_are_retrying(admin_client):
    retrying = create_message(failing_since=NOON)
    create_message()

    query = get_choices(admin_client, InboxMessage, "status")["Retrying"]

    assert list_keys(admin_client, InboxMessage, query) == [retrying.pk]


@pytest.mark.parametrize(("title", "label"), [("result", "Worker lost"), ("source", "Outbox"), ("type", "shop.Ship")])
def test_log_can_be_filtered(admin_client, handlers, title, label):
    handles("shop.Ship")(lambda message: None)
    entry = create_log_entry(source="wh_outbox", message_type="shop.Ship", outcome="worker_lost")
    create_log_entry()

    query = get_choices(admin_client, DeliveryLogEntry, title)[label]

    assert list_keys(admin_client, DeliveryLogEntry, query) == [entry.pk]


def test_log_filter_reads_only_the_newest_entries_unless_a_message_is_searched_for(admin_client, monkeypatch):
    monkeypatch.setattr("queues.admin.records.MAX_FILTERED_ENTRIES", 2)
    old, second, newest = (create_log_entry() for _ in range(3))

    assert list_keys(admin_client, DeliveryLogEntry, "?result=failure") == [newest.pk, second.pk]
    assert list_keys(admin_client, DeliveryLogEntry, "?result=failure&q=+") == [newest.pk, second.pk]
    assert list_keys(admin_client, DeliveryLogEntry, f"?result=failure&q={old.message_id}") == [old.pk]
