"""Errors with control characters, markup or huge content are stored within limits and displayed safely."""

import json
import re
from hashlib import sha256

import pytest
from django.core.exceptions import ValidationError
from django.db import DataError, transaction
from django.urls import reverse

from deadletters.base.fields import MAX_NOTE
from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.contents.errors.fingerprints import compute_fingerprint
from deadletters.groups import rollup
from deadletters.models import DeadLetter, FailureGroup, Occurrence
from deadletters.notes import services as note_services
from queues import InvalidMessage, Subject, Terminal, attribute, detail, send
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support import roundtrip
from tests.support.draining import drain
from tests.support.edge_cases import (
    MAX_FAILURE_BYTES,
    long_texts,
    make_huge_error,
    random_text,
    stored_bytes,
)
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX
from tests.support.roundtrip import (
    drain_until_dead_lettered,
    filter_matches,
    fix_and_recover,
    insert,
    logged_in_client,
    register_failing_handler,
    render_all_views,
)

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

HOSTILE = (
    "<img src=x onerror=\"document.title='owned'\">",
    "</textarea></pre><script>document.title='owned'</script>",
    '"><svg onload="document.title=\'owned\'">',
    "javascript:alert(1)",
    '<b hx-get="/accounts/logout/" hx-trigger="load">x</b>',
    "\x1b]8;;http://x\x07link",
)
UNESCAPED_MARKUP = re.compile(r"<(img src=x|svg onload|b hx|script>document)|href=.?javascript:|</textarea></pre>")
EXPORT_VIEWS = ("export", "jsonl", "csv")


@pytest.mark.slow
def test_control_characters_in_error_are_escaped():
    text = "bad header \x00\x01\x1b[31mred\x1b[0m"
    handler = register_failing_handler(lambda: ValueError(text), max_attempts=2)
    send(roundtrip.TYPE, {"order_id": "42"})

    letter = drain_until_dead_lettered(2)
    assert letter.attempts_when_dlq == 2
    assert letter.error_line == r"ValueError: bad header \x00\x01\x1b[31mred\x1b[0m"
    log = list(DeliveryLogEntry.objects.order_by("id").values_list("attempt", "outcome", "failure_message"))
    assert [(attempt, outcome) for attempt, outcome, _ in log] == [(1, "failure"), (2, "failure")]
    assert all(message.startswith(r"ValueError: bad header \x00") for *_, message in log)
    views = render_all_views(letter)
    assert not [name for name, content in views.items() if re.search(r"[\x00\x01\x1b]", content)]
    assert all(r"bad header \x00\x01\x1b[31mred" in views[name] for name in ("list", "page", "admin log", "csv"))
    assert r"bad header \\x00\\x01\\x1b[31mred" in views["export"]
    logged_in_client().post(reverse("deadletters:letter_recover", args=[letter.pk]))
    drain_until_dead_lettered(2)
    first, second = Occurrence.objects.order_by("number")
    assert (first.error_fingerprint, first.outcome) == (second.error_fingerprint, "failed_again")
    assert len({compute_fingerprint(message, cause="", reason=99).value for *_, message in log}) == 1
    assert fix_and_recover(letter, handler)


@pytest.mark.slow
def test_nul_and_surrogates_in_subjects_and_detail_are_escaped():
    def error():
        exc = attribute(KeyError("x\x00"), Subject("or\x00der", "4\x002"), Subject("half", "\ud800"))
        return detail(exc, {"k\x00": "v\x00", "half": "\udfff"})

    handler = register_failing_handler(error, max_attempts=2)
    send(roundtrip.TYPE, {})

    letter = drain_until_dead_lettered(2)
    assert [(s.type, s.id) for s in letter.subjects.order_by("position")] == [
        (r"or\x00der", r"4\x002"), ("half", r"\ud800"),
    ]  # fmt: skip
    assert letter.failure_detail["detail"] == {r"k\x00": r"v\x00", "half": r"\udfff"}
    assert letter.error_line == r"KeyError: 'x\x00'"
    render_all_views(letter)
    assert filter_matches([letter], subject=r"or\x00der:4\x002")
    assert fix_and_recover(letter, handler)


@pytest.mark.slow
def test_huge_failure_is_truncated():
    handler = register_failing_handler(make_huge_error, max_attempts=2)
    send(roundtrip.TYPE, {"order_id": "42"})

    letter = drain_until_dead_lettered(2)
    assert (letter.attempts_when_dlq, letter.cause) == (2, "attempts_exhausted")
    assert not InboxMessage.objects.exists()
    error = letter.error_text
    assert "(truncated, 6,000,0" in error
    assert "frames)" in error
    assert "… (truncated, 301 exceptions" in error
    assert len(error) <= DEFAULT_LIMITS.message + DEFAULT_LIMITS.trace + 200
    assert letter.subjects.count() == DEFAULT_LIMITS.subjects
    stored_detail = letter.failure_detail["detail"]
    assert stored_detail["… subjects"] == "truncated, 50,000 in all"
    assert "(truncated, 6,000,000 characters)" in stored_detail["blob"]
    assert fix_and_recover(letter, handler)


@pytest.mark.slow
def test_huge_failure_has_bounded_size_in_every_table():
    register_failing_handler(make_huge_error, max_attempts=2)
    send(roundtrip.TYPE, {})
    drain()
    assert stored_bytes("SELECT octet_length(error) + pg_column_size(failure_detail) FROM wh_inbox") < MAX_FAILURE_BYTES

    letter = drain_until_dead_lettered()
    sizes = {
        "letter": "SELECT octet_length(error_text) + pg_column_size(failure_detail::text) FROM wh_dead_letters",
        "occurrence": "SELECT octet_length(error_text || failure_detail::text) FROM deadletters_occurrences",
        "log": "SELECT max(octet_length(failure_message) + octet_length(failure_detail::text)) FROM delivery_log",
        "subjects": "SELECT sum(octet_length(type) + octet_length(id)) FROM deadletters_subjects",
        "source row": "SELECT octet_length(source_row::text) FROM wh_dead_letters",
    }
    for name, statement in sizes.items():
        assert stored_bytes(statement) < MAX_FAILURE_BYTES, name
    for name, content in render_all_views(letter).items():
        assert len(content) < 1_000_000, name


@pytest.mark.slow
def test_dead_lettering_a_huge_failure_is_atomic(monkeypatch):
    from queues.drainer import record

    def fail(results):
        if results:
            raise RuntimeError("after the move, before the commit")

    register_failing_handler(make_huge_error, max_attempts=1)
    send(roundtrip.TYPE, {})
    with monkeypatch.context() as broken:
        broken.setattr(record, "write_log", fail)
        with pytest.raises(RuntimeError, match="after the move"), transaction.atomic():
            drain()
    assert not DeadLetter.objects.exists()
    assert not Occurrence.objects.exists()
    assert InboxMessage.objects.count() == 1


@pytest.mark.slow
@pytest.mark.parametrize("text", HOSTILE)
def test_markup_is_escaped_in_every_view(text):
    def error():
        exc = Terminal(f"upstream said:\n{text}")
        return detail(attribute(exc, Subject(text, text)), {text: text, "list": [text]})

    handler = register_failing_handler(error)
    send(roundtrip.TYPE, {text: text, "list": [text]}, headers={"X-From": text, text: text}, stream=text)
    letter = drain_until_dead_lettered()
    note_services.add_note(dead_letter_id=letter.pk, text=text, user=create_user(text[:100], "Operators"))
    rollup.roll_up()

    views = render_all_views(letter)
    views |= {
        "groups": get_page("/groups/"),
        "group": get_page(f"/groups/{FailureGroup.objects.get().pk}/"),
        "subjects": get_page("/subjects/"),
        "search": get_page("/letters/", q=text[:200], subject=f"{text}:{text}"),
        "bad filter": get_page("/letters/", status=text, expect=400),
    }
    for name, content in views.items():
        assert name in EXPORT_VIEWS or not UNESCAPED_MARKUP.search(content), (name, UNESCAPED_MARKUP.search(content))
        assert name not in EXPORT_VIEWS or not re.search(r"[\x07\x1b]", content), name
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [{text: text, "list": [text]}] * 2


@pytest.mark.parametrize("text", HOSTILE)
@pytest.mark.slow
def test_markup_in_message_type_is_escaped(text, configure):
    configure(UNHANDLED_GRACE_SECONDS=0)
    send(text, {})

    letter = drain_until_dead_lettered()
    assert letter.cause == "no_handler"
    for name, content in render_all_views(letter).items():
        assert name in EXPORT_VIEWS or not UNESCAPED_MARKUP.search(content), name
    assert filter_matches([letter], type=text)


@pytest.mark.parametrize("name", ["letter_export", "payload_download", "jsonl", "csv"])
def test_downloads_are_never_served_as_html(name):
    register_failing_handler(lambda: Terminal(HOSTILE[1]))
    send(roundtrip.TYPE, {HOSTILE[1]: HOSTILE[1]})
    letter = drain_until_dead_lettered()

    url = f"/letters/export.{name}" if name in ("jsonl", "csv") else reverse(f"deadletters:{name}", args=[letter.pk])
    request, data = (
        (logged_in_client().post, {"reason": HOSTILE[1]})
        if name == "payload_download"
        else (logged_in_client().get, {})
    )
    response = request(url, data, headers={"User-Agent": HOSTILE[1], **HTMX})
    assert not response["Content-Type"].startswith(("text/html", "application/xhtml", "image/svg"))
    assert response["Content-Disposition"].startswith("attachment")
    assert response["X-Content-Type-Options"] == "nosniff"


def get_page(url, expect=200, **filters):
    response = logged_in_client("Viewers").get(url, filters)
    assert response.status_code == expect
    return response.content.decode()


@long_texts
@pytest.mark.slow
def test_long_error_and_subjects_are_truncated(text):
    def error():
        return detail(attribute(ValueError(text), Subject("thing", text), Subject(text, "thing")), {text: text})

    handler = register_failing_handler(error, max_attempts=2)
    send(roundtrip.TYPE, {text: text})

    letter = drain_until_dead_lettered(2)
    assert (text[: DEFAULT_LIMITS.message - 100] if len(text) > DEFAULT_LIMITS.message else text) in letter.error_text
    assert len(letter.error_line) <= 300
    marker = f"… (truncated, {len(text):,} characters)"
    first, second = letter.subjects.order_by("position")
    assert first.id == f"{text[:400]}{marker} {sha256(text.encode()).hexdigest()[:32]}"
    assert second.type == text[: DEFAULT_LIMITS.subject] + marker
    assert marker not in letter.error_text.partition("\n")[0] or len(text) > DEFAULT_LIMITS.message - 20
    rollup.roll_up()
    render_all_views(letter)
    get_page(f"/groups/{FailureGroup.objects.get().pk}/")
    get_page("/subjects/")
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [{text: text}] * 3


@long_texts
def test_oversized_type_or_stream_is_rejected(text):
    with pytest.raises(InvalidMessage, match="the type must be text of 1 to 500 characters"):
        send(text, {})
    with pytest.raises(InvalidMessage, match="the stream must be text of 1 to 500 characters"):
        send(roundtrip.TYPE, {}, stream=text)
    with pytest.raises(DataError), transaction.atomic():
        insert("{}", message_type=text)
    assert not InboxMessage.objects.exists()


@pytest.mark.slow
@pytest.mark.parametrize("text", [random_text(500, 3), "🦊" * 500], ids=["characters", "emoji"])
def test_longest_type_and_stream_are_supported(text, configure):
    configure(UNHANDLED_GRACE_SECONDS=0)
    send(text, {}, stream=text)

    letter = drain_until_dead_lettered()
    assert (letter.message_type, letter.cause) == (text, "no_handler")
    assert json.loads(letter.metadata)["stream"] == text
    render_all_views(letter)
    assert filter_matches([letter], type=text)


@long_texts
@pytest.mark.slow
def test_external_letter_with_long_fields_is_displayed(text):
    letter = create_letter(
        message_type=text, error=text, destination=text, perspective_name=text, generation=text, owner=text,
        subjects=[(text, "1"), ("order", text), (text, text)], last_reported=text, cause=text,
        metadata=json.dumps({"headers": {text: text}, "stream": text}), payload=json.dumps({text: text}),
    )  # fmt: skip
    rollup.roll_up()

    render_all_views(letter)
    get_page("/groups/")
    get_page("/subjects/")
    assert DeadLetter.objects.get().error_text == text


@pytest.mark.sweep
@long_texts
def test_note_length_limit_is_enforced(text):
    letter = create_letter()
    user = create_user("nora", "Operators")

    if len(text) > MAX_NOTE:
        with pytest.raises(ValidationError, match=r"4,?000"):
            note_services.add_note(dead_letter_id=letter.pk, text=text, user=user)
        response = logged_in_client().post(reverse("deadletters:letter_add_note", args=[letter.pk]), {"text": text})
        assert response.status_code == 422
        assert text in response.content.decode()
    else:
        note_services.add_note(dead_letter_id=letter.pk, text=text, user=user)
        assert letter.notes.get().text == text
        assert text in render_all_views(letter)["page"]


@pytest.mark.sweep
@long_texts
def test_subjects_with_long_common_prefix_are_distinct(text):
    register_failing_handler(
        lambda: attribute(Terminal("x"), Subject("thing", text[:400] + "1"), Subject("thing", text[:400] + "2"))
    )
    send(roundtrip.TYPE, {})

    letter = drain_until_dead_lettered()
    assert letter.subjects.count() == 2
    assert filter_matches([letter], subject=f"thing:{text[:400]}1")
    assert filter_matches([], subject=f"thing:{text[:400]}3")
