"""The message id and bytes that are sent when an edited letter is recovered."""

import json
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.letters.queries import pages, timeline
from deadletters.letters.queries.detail import get_letter
from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, DeadLetterPayload, RecoveryStatus
from queues import Terminal, handles, send
from queues.maintenance import deduplication
from tests.support.draining import drain
from tests.support.editing import edit, restore, set_raw
from tests.support.factories import create_letter
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def received(handlers):
    """Register a handler that rejects every order except 43, and return the messages that it receives."""
    messages = []

    @handles("test.Order", max_attempts=1)
    def handler(message):
        messages.append(message)
        if message.payload["order"] != 43:
            raise Terminal("no such order")

    return messages


def dead_letter_order(message_id=None):
    send("test.Order", {"order": 42}, stream="s", message_id=message_id)
    drain()
    return own(DeadLetter).get()


def test_edited_message_gets_a_new_id_and_records_the_original(received, lead, inbox_row):
    letter = dead_letter_order()
    original = letter.source_id
    edit(letter, '{"order": 43}', lead)
    new = own(DeadLetterPayload).get(version=2).message_id

    assert recover(letter.pk, "ann") is RecoverResult.SENT
    row = inbox_row(new)
    assert (row["dead_letter_id"], json.loads(row["metadata"])["original_id"]) == (letter.pk, str(original))
    assert inbox_row(original) is None
    drain()

    letter.refresh_from_db()
    assert (letter.recovery_status, letter.source_id, letter.original_id) == (RecoveryStatus.RECOVERED, new, original)
    assert received[-1].payload == {"order": 43}


def test_edited_message_that_fails_again_keeps_its_id_and_letter(received, lead):
    letter = dead_letter_order()
    original = letter.source_id
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()

    letter = own(DeadLetter).get()
    assert (letter.occurrence_count, letter.original_id, letter.edited_version) == (2, original, 2)
    edited_id = letter.source_id
    recover(letter.pk, "ann")
    drain()
    letter.refresh_from_db()
    assert (letter.occurrence_count, letter.source_id, letter.original_id) == (3, edited_id, original)


def test_restored_original_is_sent_under_the_original_id(received, lead, sql):
    letter = dead_letter_order()
    original = letter.source_id
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()
    restore(letter, 1, lead)
    recover(letter.pk, "ann")

    row = sql(f"SELECT message_id, metadata FROM wh_inbox WHERE {own_sql('wh_inbox')}")[0]
    assert row["message_id"] == original
    assert "original_id" not in json.loads(row["metadata"])
    letter.refresh_from_db()
    assert (letter.source_id, letter.original_id) == (original, None)


def test_unedited_message_keeps_its_id(received):
    letter = dead_letter_order()
    recover(letter.pk, "ann")
    drain()

    again = own(DeadLetter).get()
    assert (again.source_id, again.original_id) == (letter.source_id, None)


def test_original_id_is_still_deduplicated_after_an_edit(received, lead, sql, configure):
    configure(DEDUPLICATION_DAYS=1)
    message_id = uuid4()
    letter = dead_letter_order(message_id)
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()
    sql("UPDATE wh_message_deduplication SET first_seen_at = now() - interval '2 days'")

    assert deduplication.delete_expired() == 0
    assert not send("test.Order", {"order": 42}, message_id=message_id).is_new


def test_id_used_by_another_letter_is_a_conflict(received, lead):
    letter = dead_letter_order()
    original = letter.source_id
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()
    restore(letter, 1, lead)
    create_letter(source_id=original)

    assert recover(letter.pk, "ann") is RecoverResult.CONFLICT
    letter.refresh_from_db()
    assert (letter.recovery_status, letter.original_id) == (RecoveryStatus.PENDING, original)


def test_edited_outbox_message_is_published_under_its_new_id(lead, sql):
    letter = create_letter(source_table="wh_outbox", destination="shop.eu")
    edit(letter, '{"order": 43}', lead)
    recover(letter.pk, "ann")

    row = sql(
        "SELECT message_id, destination, event_data::text AS body, metadata::text AS meta FROM wh_outbox"
        f" WHERE {own_sql('wh_outbox')}"
    )[0]
    assert (row["destination"], json.loads(row["body"])) == ("shop.eu", {"order": 43})
    assert row["message_id"] != letter.source_id
    assert json.loads(row["meta"])["original_id"] == str(letter.source_id)


def test_exact_bytes_of_an_edit_reach_the_handler(handlers, lead):
    messages = []
    handles("test.Taken")(lambda message: messages.append(message.payload))
    letter = create_letter(message_type="test.Taken")
    edit(letter, '{"a": "\\u0000", "n": 123456789012345678901234567890}', lead)
    recover(letter.pk, "ann")
    drain()

    assert messages == [{"a": "\x00", "n": 123456789012345678901234567890}]


def test_unreadable_broker_message_is_handled_after_an_edit(handlers, lead, sql):
    messages = []
    handles("test.Taken")(lambda message: messages.append(message.payload))
    letter = create_letter(source_table="broker", cause="unreadable", message_type="test.Taken")
    set_raw(sql, letter, b"\xff\xfe")
    edit(letter, '{"order": 43}', lead)
    recover(letter.pk, "ann")
    drain()

    assert messages == [{"order": 43}]
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.RECOVERED


def test_both_ids_find_the_letter(received, lead):
    letter = dead_letter_order()
    original = letter.source_id
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()
    letter.refresh_from_db()

    for message_id in (original, letter.source_id):
        rows = pages.get_page(LetterFilter(q=str(message_id)), now=timezone.now()).rows
        assert [row.letter.pk for row in rows] == [letter.pk]


def test_timeline_includes_the_attempts_under_both_ids(received, lead):
    letter = dead_letter_order()
    edit(letter, '{"order": 44}', lead)
    recover(letter.pk, "ann")
    drain()

    events = timeline.for_letter(get_letter(letter.pk)).events

    assert [attempt.outcome for event in events for attempt in event.attempts] == ["terminal", "terminal"]
