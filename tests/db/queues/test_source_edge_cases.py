"""The payload and error edge cases of the inbox, repeated for the outbox and perspectives."""

import html
import json
import math
import re
from hashlib import sha256

import pytest

from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.models import DeadLetter, Occurrence
from queues import Subject, append_event, attribute, detail, projects, publish
from queues.core.messages import stream_uuid
from queues.core.payloads import PLACEHOLDER_KEY
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.models import DeliveryLogEntry, OutboxMessage, PerspectiveEvent
from queues.perspectives import subscribe
from tests.support.draining import drain
from tests.support.edge_cases import (
    LARGE_IDS_JSON,
    MAX_FAILURE_BYTES,
    long_texts,
    make_huge_error,
    random_text,
    stored_bytes,
)
from tests.support.roundtrip import (
    DESTINATION,
    NON_INBOX_SOURCES,
    PERSPECTIVE,
    FailingHandler,
    download_payload,
    drain_until_dead_lettered,
    filter_matches,
    fix_and_recover,
    logged_in_client,
    post_recover,
    register_failing_transport,
    render_all_views,
)

pytestmark = [pytest.mark.slow, pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

MAX_ATTEMPTS = 2
NUL = '{"a\\u0000b":"c\\u0000d","half":"\\ud800"}'
DIGITS = ("1970670598291982291", "-9223372036854775808", "9007199254740993", "9007199254740995")


@pytest.fixture(params=NON_INBOX_SOURCES, ids=[case.source for case in NON_INBOX_SOURCES])
def case(request, settings):
    """Run the test for the outbox and for a perspective, with two attempts per message."""
    settings.QUEUES = {**settings.QUEUES, "MAX_ATTEMPTS": MAX_ATTEMPTS, "ROUTES": {DESTINATION: "inbox"}}
    return request.param


@pytest.fixture
def register_failing(case, monkeypatch):
    """Return a function that makes the source's messages fail with `error()`."""
    return lambda error=lambda: ValueError("never"): case.register_failing(monkeypatch, error)


def drain_and_check_letter(case, attempts=MAX_ATTEMPTS):
    """Drain until the message is dead-lettered, check the letter's origin, and return it."""
    letter = drain_until_dead_lettered(attempts, case.source)
    assert letter.source_table == case.source
    expected = (DESTINATION, None) if case.source == OUTBOX else (None, PERSPECTIVE)
    assert (letter.destination, letter.perspective_name) == expected
    assert (DESTINATION if case.source == OUTBOX else PERSPECTIVE) in render_all_views(letter)["page"]
    assert not OutboxMessage.objects.exists()
    assert not PerspectiveEvent.objects.exists()
    return letter


def sent_bytes(handler, letter):
    """Return the distinct bodies that the transport received. For a projection, use the downloaded payload."""
    return set(handler.sent) if letter.source_table == OUTBOX else {download_payload(letter)}


@pytest.mark.parametrize("by_sql", [False, True], ids=["python", "sql"])
def test_nul_payload_is_delivered_exactly(case, register_failing, by_sql):
    handler = register_failing()
    if by_sql:
        case.insert("{}", raw=NUL.encode())
    else:
        case.write(NUL)

    letter = drain_and_check_letter(case)
    assert (letter.cause, letter.attempts_when_dlq) == ("attempts_exhausted", MAX_ATTEMPTS)
    assert bytes(letter.envelope_raw) == download_payload(letter) == NUL.encode()
    views = render_all_views(letter)
    for view in ("page", "export", "jsonl"):
        assert r"\\x00" in views[view], view
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [json.loads(NUL)] * (MAX_ATTEMPTS + 1)
    assert sent_bytes(handler, letter) == {NUL.encode()}


@pytest.mark.parametrize("sender", ["write", "insert"])
def test_escaped_backslash_before_u0000_is_ordinary_text(case, register_failing, sender):
    text = r'{"note": "a\\u0000b"}'
    handler = register_failing()
    getattr(case, sender)(text)

    letter = drain_and_check_letter(case)
    assert PLACEHOLDER_KEY not in letter.envelope
    assert PLACEHOLDER_KEY not in render_all_views(letter)["page"]
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [{"note": "a\\u0000b"}] * (MAX_ATTEMPTS + 1)
    assert [json.loads(body) for body in sent_bytes(handler, letter)] == [json.loads(text)]


def test_non_finite_numbers_in_detail_become_text(case, register_failing):
    numbers = {"ratio": math.nan, "max": math.inf, "min": -math.inf, "fine": 1.5}
    handler = register_failing(lambda: detail(ValueError("odd numbers"), numbers))
    case.write("{}")

    letter = drain_and_check_letter(case)
    assert letter.attempts_when_dlq == MAX_ATTEMPTS
    assert letter.failure_detail["detail"] == {
        "ratio": "nan (not a JSON number)",
        "max": "inf (not a JSON number)",
        "min": "-inf (not a JSON number)",
        "fine": 1.5,
    }
    assert "-inf (not a JSON number)" in render_all_views(letter)["export"]
    assert fix_and_recover(letter, handler)


@pytest.mark.parametrize("raw", [b'{"score": NaN}', b"\xff\xfe", b""])
def test_invalid_json_is_never_delivered(case, register_failing, configure, raw):
    configure(HOLD_OUTBOX_TYPES=[])
    handler = register_failing()
    handler.is_fixed = True
    case.insert('{"stub": true}', raw=raw, stream="one")
    case.insert('{"behind": 1}', stream="one")
    case.insert('{"beside": 1}')

    drain(case.source)
    letter = DeadLetter.objects.get()
    assert (letter.cause, letter.attempts_when_dlq) == ("unreadable", 0)
    assert "The payload cannot be read" in render_all_views(letter)["page"]
    assert download_payload(letter) == raw
    post_recover(letter)
    drain(case.source)
    letter.refresh_from_db()
    assert (letter.cause, letter.occurrence_count, letter.recovery_status) == ("unreadable", 2, 0)
    assert download_payload(letter) == raw
    assert sorted(map(str, handler.payloads)) == ["{'behind': 1}", "{'beside': 1}"]
    assert case.source != OUTBOX or raw not in handler.sent


@pytest.mark.parametrize("sender", ["write", "insert"])
def test_large_integers_keep_every_digit(case, register_failing, sender):
    handler = register_failing()
    getattr(case, sender)(LARGE_IDS_JSON)

    letter = drain_and_check_letter(case)
    views = render_all_views(letter)
    for digits in DIGITS:
        assert all(digits in views[view] for view in ("page", "export", "jsonl")), digits
        assert digits in download_payload(letter).decode()
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [json.loads(LARGE_IDS_JSON)] * (MAX_ATTEMPTS + 1)
    (delivered,) = sent_bytes(handler, letter)
    assert all(digits in delivered.decode() for digits in DIGITS)


@pytest.mark.parametrize("levels", [101, 1_500, 10_000])
def test_too_deep_payload_does_not_affect_other_messages(case, register_failing, configure, levels):
    configure(HOLD_OUTBOX_TYPES=[])
    handler = register_failing()
    handler.is_fixed = True
    deep = "[" * levels + "]" * levels
    case.insert('{"before": 1}', stream="one")
    deep_id = case.insert(deep, stream="one")
    case.insert('{"after": 1}', stream="one")
    assert_admin_pages_load(case, deep_id)

    drain(case.source)
    letter = DeadLetter.objects.get()
    assert letter.cause == "unreadable"
    assert "nests deeper than 100 levels" in letter.error_text
    assert handler.payloads == [{"before": 1}, {"after": 1}]
    assert case.source != OUTBOX or len(handler.sent) == 2
    assert download_payload(letter).decode() == deep
    assert len(render_all_views(letter)["page"]) < 200_000


def assert_admin_pages_load(case, row_id):
    """Open the admin pages of a queued message, and of its event if it has one."""
    work_id = PerspectiveEvent.objects.filter(event_id=row_id).values_list("pk", flat=True).first()
    pages = (
        [f"outboxmessage/{row_id}"]
        if case.source == OUTBOX
        else [f"storedevent/{row_id}", f"perspectiveevent/{work_id}"]
    )
    for page in pages:
        for url in (f"/admin/queues/{page.partition('/')[0]}/", f"/admin/queues/{page}/change/"):
            assert logged_in_client(admin=True).get(url).status_code == 200, url


@pytest.mark.parametrize("levels", [100, 500, 10_000])
def test_too_deep_metadata_is_dead_lettered(case, register_failing, sql, levels):
    register_failing()
    case.insert("{}")
    table = "wh_outbox" if case.source == OUTBOX else "wh_event_store"
    sql(f"UPDATE {table} SET metadata = %s::jsonb", '{"deep":' + "[" * levels + "]" * levels + "}")

    letter = drain_until_dead_lettered(source=case.source)
    assert (letter.cause, letter.attempts_when_dlq) == ("unreadable", 0)
    assert "the metadata nests deeper than 100 levels" in letter.error_text
    render_all_views(letter)


def test_deep_failure_detail_is_truncated(case, register_failing):
    deep: dict = {}
    for _ in range(2_000):
        deep = {"in": deep}
    handler = register_failing(lambda: detail(ValueError("deep"), {"deep": deep, "flat": 1}))
    case.write("{}")

    letter = drain_and_check_letter(case)
    assert letter.failure_detail["detail"]["flat"] == 1
    assert "… (truncated)" in render_all_views(letter)["page"]
    assert fix_and_recover(letter, handler)


def test_control_characters_in_error_are_escaped(case, register_failing):
    def error():
        exc = attribute(ValueError("bad header \x00\x01\x1b[31mred\x1b[0m"), Subject("or\x00der", "4\x002"))
        return detail(exc, {"k\x00": "v\x00"})

    handler = register_failing(error)
    case.write('{"order_id":"42"}')

    letter = drain_and_check_letter(case)
    assert letter.attempts_when_dlq == MAX_ATTEMPTS
    assert letter.error_line == r"ValueError: bad header \x00\x01\x1b[31mred\x1b[0m"
    assert letter.failure_detail["detail"] == {r"k\x00": r"v\x00"}
    log = DeliveryLogEntry.objects.filter(source=case.source).order_by("id")
    assert list(log.values_list("attempt", "outcome")) == [(1, "failure"), (2, "failure")]
    assert all(entry.failure_message.startswith(r"ValueError: bad header \x00") for entry in log)
    views = render_all_views(letter)
    assert not [name for name, content in views.items() if re.search(r"[\x00\x01\x1b]", content)]
    assert all(r"bad header \x00\x01\x1b[31mred" in views[name] for name in ("list", "page", "admin log", "csv"))
    assert filter_matches([letter], subject=r"or\x00der:4\x002")
    post_recover(letter)
    drain_until_dead_lettered(MAX_ATTEMPTS, case.source)
    first, second = Occurrence.objects.order_by("number")
    assert (first.error_fingerprint, first.outcome) == (second.error_fingerprint, "failed_again")
    assert fix_and_recover(letter, handler)


def test_huge_failure_is_truncated(case, register_failing):
    handler = register_failing(make_huge_error)
    case.write('{"order_id":"42"}')

    letter = drain_and_check_letter(case)
    assert (letter.cause, letter.attempts_when_dlq) == ("attempts_exhausted", MAX_ATTEMPTS)
    assert "(truncated, 6,000,0" in letter.error_text
    assert "frames)" in letter.error_text
    assert letter.subjects.count() == DEFAULT_LIMITS.subjects
    assert "(truncated, 6,000,000 characters)" in letter.failure_detail["detail"]["blob"]
    size = stored_bytes(
        "SELECT octet_length(error_text) + octet_length(failure_detail::text) + octet_length(source_row::text)"
        "  FROM wh_dead_letters"
    )
    assert size < 2 * MAX_FAILURE_BYTES
    assert max(map(len, render_all_views(letter).values())) < 1_000_000
    assert fix_and_recover(letter, handler)


@long_texts
def test_long_error_and_subjects_are_truncated(case, register_failing, text):
    def error():
        return detail(attribute(ValueError(text), Subject("thing", text), Subject(text, "thing")), {text: text})

    handler = register_failing(error)
    case.write(json.dumps({text: text}))

    letter = drain_and_check_letter(case)
    assert (text[: DEFAULT_LIMITS.message - 100] if len(text) > DEFAULT_LIMITS.message else text) in letter.error_text
    marker = f"… (truncated, {len(text):,} characters)"
    first, second = letter.subjects.order_by("position")
    assert first.id == f"{text[:400]}{marker} {sha256(text.encode()).hexdigest()[:32]}"
    assert second.type == text[: DEFAULT_LIMITS.subject] + marker
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [{text: text}] * (MAX_ATTEMPTS + 1)
    assert stream_uuid("order-1") == letter.stream_id or case.source == OUTBOX


@pytest.mark.parametrize("text", [random_text(500, 4), "🦊" * 500], ids=["characters", "emoji"])
def test_longest_destination_is_supported(settings, monkeypatch, text):
    settings.QUEUES = {**settings.QUEUES, "MAX_ATTEMPTS": 1, "ROUTES": {text: "inbox"}}
    handler = register_failing_transport(monkeypatch)
    publish(text, {}, destination=text, stream=text)

    letter = drain_until_dead_lettered(source=OUTBOX)
    assert (letter.destination, letter.message_type) == (text, text)
    assert text in render_all_views(letter)["page"]
    assert fix_and_recover(letter, handler)


@pytest.mark.parametrize("name", [random_text(100, 5), "🦊" * 100], ids=["characters", "emoji"])
def test_longest_perspective_and_event_type_are_supported(settings, name):
    settings.QUEUES = {**settings.QUEUES, "MAX_ATTEMPTS": 1}
    handler = FailingHandler()
    projects(name, name * 5, independent_streams=True)(handler)
    subscribe()
    append_event(name * 5, name * 5, {})

    letter = drain_until_dead_lettered(source=PERSPECTIVES)
    assert (letter.perspective_name, letter.message_type) == (name, name * 5)
    assert html.escape(name) in render_all_views(letter)["page"]
    assert fix_and_recover(letter, handler)
