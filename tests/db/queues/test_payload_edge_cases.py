"""Inbox payloads with NUL, extreme numbers or deep nesting survive dead-lettering, display and recovery."""

import json
import math

import pytest
from django.core.management import CommandError
from django.db import DataError, connection, transaction

from deadletters.models import DeadLetter, RecoveryStatus
from queues import InvalidMessage, Subject, attributed, detail, publish, send
from queues.core.payloads import PLACEHOLDER_KEY
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage
from tests.support import roundtrip
from tests.support.draining import drain
from tests.support.edge_cases import (
    LARGE_IDS_JSON,
)
from tests.support.roundtrip import (
    INBOX_SENDERS,
    download_payload,
    drain_until_dead_lettered,
    filter_matches,
    fix_and_recover,
    insert,
    logged_in_client,
    register_failing_handler,
    render_all_views,
    send_with_command,
    send_with_python,
)
from tests.support.rows import make_messages_due

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


@pytest.mark.sweep
@pytest.mark.parametrize("sender", [send_with_python, send_with_command])
@pytest.mark.parametrize("text", ['{"note":"a\\u0000b"}', '{"a\\u0000b":1}', '{"note":"\\ud800 half"}'])
def test_payload_that_jsonb_rejects_is_preserved(sender, text):
    handler = register_failing_handler(lambda: ValueError("never"), max_attempts=3)
    sender(text)

    letter = drain_until_dead_lettered(3)
    assert handler.payloads == [json.loads(text)] * 3
    assert json.loads(bytes(letter.envelope_raw)) == json.loads(text)
    assert PLACEHOLDER_KEY in json.loads(letter.envelope)["event_data"]
    assert download_payload(letter) == text.encode()
    views = render_all_views(letter)
    for view in ("page", "export", "jsonl"):
        assert PLACEHOLDER_KEY not in views[view]
    assert fix_and_recover(letter, handler)
    assert handler.payloads[3:] == [json.loads(text)]


@pytest.mark.sweep
@pytest.mark.parametrize("sender", INBOX_SENDERS)
def test_escaped_backslash_before_u0000_is_ordinary_text(sender):
    text = r'{"note": "a\\u0000b"}'
    handler = register_failing_handler(lambda: ValueError("never"), max_attempts=3)
    sender(text)

    letter = drain_until_dead_lettered(3)
    assert PLACEHOLDER_KEY not in letter.envelope
    assert handler.payloads == [{"note": "a\\u0000b"}] * 3
    assert download_payload(letter) == text.encode()
    assert PLACEHOLDER_KEY not in render_all_views(letter)["page"]
    assert fix_and_recover(letter, handler)
    assert handler.payloads[-1] == {"note": "a\\u0000b"}


def test_sql_writer_can_supply_nul_as_raw_bytes():
    text = '{"note":"a\\u0000b"}'
    with pytest.raises(DataError) as raised, transaction.atomic():
        insert(text)
    assert raised.value.__cause__.sqlstate == "22P05"
    handler = register_failing_handler()
    insert("{}", raw=text.encode())

    letter = drain_until_dead_lettered()
    assert handler.payloads == [{"note": "a\x00b"}]
    assert download_payload(letter) == text.encode()
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [{"note": "a\x00b"}] * 2


def test_nul_payloads_do_not_stall_the_inbox():
    register_failing_handler(lambda: ValueError("never"), max_attempts=3)
    for text in ('{"note":"a\\u0000b"}', '{"a\\u0000b":1}', r'{"note":"a\\u0000b"}'):
        send_with_command(text)

    for _ in range(3):
        make_messages_due("wh_inbox")
        drain()
    assert DeadLetter.objects.count() == 3
    assert not InboxMessage.objects.exists()
    assert {letter.attempts_when_dlq for letter in DeadLetter.objects.all()} == {3}


def test_non_finite_numbers_in_detail_become_text():
    numbers = {"ratio": math.nan, "max": math.inf, "min": -math.inf, "fine": 1.5, "deep": [math.nan, {"ok": 1}]}
    register_failing_handler(lambda: detail(ValueError("odd numbers"), numbers), max_attempts=2)
    send(roundtrip.TYPE, {})

    letter = drain_until_dead_lettered(2)
    assert letter.attempts_when_dlq == 2
    assert letter.failure_detail["detail"] == {
        "ratio": "nan (not a JSON number)",
        "max": "inf (not a JSON number)",
        "min": "-inf (not a JSON number)",
        "fine": 1.5,
        "deep": ["nan (not a JSON number)", {"ok": 1}],
    }
    views = render_all_views(letter)
    assert "nan (not a JSON number)" in views["page"]
    assert "-inf (not a JSON number)" in views["export"]


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_non_finite_numbers_in_payload_are_rejected(number):
    with pytest.raises(InvalidMessage, match="not JSON"):
        send(roundtrip.TYPE, {"score": number})
    with pytest.raises(InvalidMessage, match="not JSON"):
        publish(roundtrip.TYPE, {"score": number}, destination="orders")
    with pytest.raises(CommandError):
        send_with_command(f'{{"score": {json.dumps(number)}}}')
    assert not InboxMessage.objects.exists()
    assert not OutboxMessage.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize(
    "raw",
    [b'{"score": NaN}', b'{"score": -Infinity}', b"\xff\xfe", b'{"a": 1', b"", b"\xef\xbb\xbf{}", b"'text'"],
)
def test_invalid_json_is_dead_lettered_with_its_bytes(raw):
    handler = register_failing_handler()
    insert('{"stub": true}', raw=raw)

    letter = drain_until_dead_lettered()
    assert handler.payloads == []
    assert (letter.cause, letter.attempts_when_dlq) == ("unreadable", 0)
    assert "The payload cannot be read" in letter.error_text
    assert download_payload(letter) == raw
    assert "The payload cannot be read" in render_all_views(letter)["page"]


@pytest.mark.sweep
@pytest.mark.parametrize("sender", INBOX_SENDERS)
def test_large_integers_keep_every_digit(sender):
    handler = register_failing_handler()
    sender(LARGE_IDS_JSON)

    letter = drain_until_dead_lettered()
    views = render_all_views(letter)
    for digits in ("1970670598291982291", "-9223372036854775808", "9007199254740993", "9007199254740995"):
        for view in ("page", "export", "jsonl"):
            assert digits in views[view], view
        assert digits in download_payload(letter).decode()
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [json.loads(LARGE_IDS_JSON)] * 2


@pytest.mark.sweep
@pytest.mark.parametrize("digits", ["1970670598291982291", "9007199254740993"])
def test_search_does_not_round_large_ids(digits):
    with_id = {"id": int(digits)}

    def declined():
        with attributed(Subject("row", digits), **with_id):
            raise ValueError(f"row {digits} is gone")

    register_failing_handler(lambda: catch_exception(declined), max_attempts=1)
    send(roundtrip.TYPE, with_id)

    letter = drain_until_dead_lettered()
    rounded = str(int(float(digits)))
    assert rounded != digits
    assert filter_matches([letter], q=digits)
    assert filter_matches([], q=rounded)
    assert filter_matches([letter], subject=f"row:{digits}")
    assert filter_matches([], subject=f"row:{rounded}")
    assert letter.failure_detail["detail"] == with_id
    assert digits in render_all_views(letter)["csv"]


@pytest.mark.parametrize("number", ["1e400", "-0.0", "1e3", "9" * 5_000, "0." + "1" * 2_000, "1.10"])
@pytest.mark.slow
def test_extreme_numbers_keep_their_bytes(number):
    handler = register_failing_handler()
    send_with_command(f'{{"n":{number}}}')

    letter = drain_until_dead_lettered()
    assert download_payload(letter).decode().replace(" ", "") == f'{{"n":{number}}}'
    render_all_views(letter)
    assert fix_and_recover(letter, handler)
    first, second = handler.payloads
    assert repr(first) == repr(second) if len(number) < 4_000 else first == second


@pytest.mark.slow
@pytest.mark.parametrize("levels", [101, 1_500, 10_000])
def test_too_deep_payload_does_not_affect_other_messages(levels):
    handler = register_failing_handler()
    deep = "[" * levels + "]" * levels
    insert('{"before": 1}')
    insert(deep)
    insert('{"after": 1}')

    drain()
    assert handler.payloads == [{"before": 1}, {"after": 1}]
    letter = DeadLetter.objects.get(cause="unreadable")
    assert f"nests deeper than {100} levels" in letter.error_text
    assert download_payload(letter).decode() == deep
    views = render_all_views(letter)
    assert "levels" in views["page"]
    assert len(views["page"]) < 200_000
    assert all(str(letter_id) in views["list"] for letter_id in DeadLetter.objects.values_list("pk", flat=True))
    assert len(views["jsonl"].splitlines()) == 5
    for neighbour in DeadLetter.objects.exclude(pk=letter.pk):
        assert render_all_views(neighbour)


def test_payload_at_depth_limit_is_handled():
    handler = register_failing_handler()
    text = "[" * 100 + "]" * 100
    send_with_command(text)

    letter = drain_until_dead_lettered()
    assert letter.cause == "terminal"
    render_all_views(letter)
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [json.loads(text)] * 2


@pytest.mark.sweep
@pytest.mark.parametrize("levels", [101, 1_500, 10_000, 200_000])
def test_senders_reject_too_deep_payload(levels):
    deep = []
    for _ in range(levels - 1):
        deep = [deep]

    with pytest.raises(InvalidMessage, match="deeper than 100 levels"):
        send(roundtrip.TYPE, deep)
    with pytest.raises(CommandError):
        send_with_command("[" * levels + "]" * levels)
    assert not InboxMessage.objects.exists()


def test_deep_failure_detail_is_truncated():
    deep: dict = {}
    for _ in range(2_000):
        deep = {"in": deep}
    register_failing_handler(lambda: detail(ValueError("deep"), {"deep": deep, "flat": 1}))
    send(roundtrip.TYPE, {}, max_attempts=1)

    letter = drain_until_dead_lettered()
    assert letter.failure_detail["detail"]["flat"] == 1
    assert "… (truncated)" in json.dumps(letter.failure_detail, ensure_ascii=False)
    assert "… (truncated)" in render_all_views(letter)["page"]
    assert DeliveryLogEntry.objects.get().failure_detail == letter.failure_detail


@pytest.mark.parametrize("column", ["failure_detail", "metadata", "source_row"])
@pytest.mark.slow
def test_deep_json_column_does_not_break_views(column):
    register_failing_handler()
    send(roundtrip.TYPE, {})
    letter = drain_until_dead_lettered()
    deep = '{"detail":' + "[" * 10_000 + "]" * 10_000 + "}"
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE wh_dead_letters SET {column} = %s::jsonb", [deep])
        if column == "failure_detail":
            cursor.execute("UPDATE deadletters_occurrences SET failure_detail = %s::jsonb", [deep])

    render_all_views(letter)
    assert logged_in_client().post(f"/letters/{letter.pk}/recover").status_code == 302
    assert DeadLetter.objects.defer("failure_detail").get().recovery_status == RecoveryStatus.RECOVERING


def catch_exception(function):
    try:
        function()
    except Exception as exc:
        return exc
    raise AssertionError
