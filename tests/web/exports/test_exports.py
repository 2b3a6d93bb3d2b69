"""Exports of letter lists, single letters and payloads."""

import codecs
import csv
import io
import json
from datetime import timedelta
from decimal import Decimal
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from deadletters.audit import log
from deadletters.base.exceptions import StaleChange
from deadletters.exports import audit as export_audit
from deadletters.exports import letters as export_letters
from deadletters.exports import queries as export_queries
from deadletters.exports.formats import IncompleteExport
from deadletters.letters import search_index
from deadletters.models import DeadLetter, Note, OperatorAction
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import get_invalid_fields, get_text, select_one

pytestmark = pytest.mark.django_db

LIST_URLS = ("/letters/export.jsonl", "/letters/export.csv")


def read_body(response):
    assert response.status_code == 200, response.content
    return response.getvalue() if response.streaming else response.content


def export_json_lines(page, **filters):
    """Return the header, the letters and the footer of a JSON Lines export."""
    lines = read_body(page.get(LIST_URLS[0], filters)).decode().splitlines()
    header, *letters, end = (json.loads(line, parse_float=Decimal) for line in lines)
    return header["export"], letters, end["end"]


def export_csv(page, **filters):
    """Return the rows of a CSV export as dictionaries."""
    names, *letters = csv.reader(
        io.StringIO(read_body(page.get(LIST_URLS[1], filters)).decode("utf-8-sig"), newline="")
    )
    return [dict(zip(names, letter, strict=True)) for letter in letters]


def export_letter(page, letter):
    return json.loads(read_body(page.get(reverse("deadletters:letter_export", args=[letter.pk]))), parse_float=Decimal)


def download(client, letter, reason="requested by the bank"):
    return client.post(reverse("deadletters:payload_download", args=[letter.pk]), {"reason": reason})


def test_list_export_contains_the_matching_letters_newest_first(page):
    matching = [create_letter(message_type="shop.Pay") for _ in range(3)]
    create_letter(message_type="shop.Ship")

    header, letters, end = export_json_lines(page, type="shop.Pay")
    assert [letter["dead_letter_id"] for letter in letters] == [str(letter.pk) for letter in reversed(matching)]
    assert (header["filter"], header["letters"]) == ("Dead letters (Task: shop.Pay)", 3)
    assert end["letters"] == 3
    assert end["summary"].startswith("Dead letters (Task: shop.Pay): 3 letters as of ")
    rows = export_csv(page, type="shop.Pay")
    assert [row["dead_letter_id"] for row in rows] == [str(letter.pk) for letter in reversed(matching)]


def test_both_formats_have_the_same_columns(page):
    create_letter(subjects=[("order", "42"), ("customer", "7")], destination="bank", owner="vera")

    (as_json,), (as_row,) = export_json_lines(page)[1], export_csv(page)
    assert [name for name in as_json if name not in ("payload", "payload_hidden", "payload_is_decoded")] == list(as_row)
    assert as_json["subjects"] == ["order:42", "customer:7"]
    assert as_row["subjects"] == "order:42\ncustomer:7"
    assert (as_row["owner"], as_row["status"], as_row["disposition"]) == ("vera", "open", "none")


def test_empty_export_has_no_records(page):
    assert export_json_lines(page, type="none")[1] == []
    assert export_csv(page, type="none") == []


@pytest.mark.parametrize("count", [0, 230])
@pytest.mark.parametrize("url", [LIST_URLS[1], "/audit/export.csv", "/subjects/affected.csv"])
def test_postgresql_loads_each_kind_of_csv(page, url, count):
    text = 'björk, "a"\r\n\\.\n;b'
    for number in range(count):
        create_letter(message_type=text, subjects=[("order", f"{number}{text}")])
        log.record(actor=log.Actor(name="vera"), action="hold", reason=text)

    content = read_body(page.get(url))

    assert content.startswith(codecs.BOM_UTF8)
    columns = content.decode("utf-8-sig").partition("\r\n")[0].split(",")
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE TEMPORARY TABLE loaded ({', '.join(f'c_{name} text' for name in columns)})")
        with cursor.copy("COPY loaded FROM STDIN (FORMAT csv, HEADER)") as copy:
            copy.write(content)
        assert cursor.rowcount == count


@pytest.mark.parametrize("url", LIST_URLS)
@pytest.mark.parametrize("query", ["nonsense=1", "type=a&type=b", "after=20260101T000000.000000_" + "0" * 32])
def test_invalid_filter_is_rejected(page, url, query):
    create_letter(error="the letter")

    response = page.get(f"{url}?{query}")
    assert response.status_code == 400
    assert "the letter" not in response.content.decode()
    assert not OperatorAction.objects.exists()


def test_unknown_format_returns_404(page):
    assert page.get("/letters/export.xml").status_code == 404
    assert page.get("/letters/export.csvx").status_code == 404


def test_every_export_is_audited(lead_page):
    letter = create_letter(message_type="shop.Pay")
    create_letter()
    for url in LIST_URLS:
        lead_page.get(url, {"type": "shop.Pay"})
    export_letter(lead_page, letter)
    download(lead_page, letter)

    actions = list(OperatorAction.objects.order_by("id").values_list("actor", "action", "dead_letter_id", "after"))
    details = {"filter": "Dead letters (Task: shop.Pay)", "letters": 1}
    assert actions == [
        ("lea", "export", None, {"format": "jsonl", **details}),
        ("lea", "export", None, {"format": "csv", **details}),
        ("lea", "export", letter.pk, {"format": "json"}),
        ("lea", "download_payload", letter.pk, {"bytes": len('{"order_id": "42"}')}),
    ]


@pytest.mark.parametrize("name", ["export.jsonl", "export.csv", "{}/export.json"])
def test_exports_need_the_view_permission(client, signed_in, stranger, name):
    url = f"/letters/{name.format(create_letter(error='the letter').pk)}"

    assert client.get(url).status_code == 302
    response = signed_in(stranger).get(url)
    assert (response.status_code, b"the letter" in response.content) == (403, False)
    assert signed_in(create_user("lea", "Leads")).post(url).status_code == 405
    assert not OperatorAction.objects.exclude(action="denied").exists()


def test_payload_download_needs_the_reveal_permission(page, lead_page):
    letter = create_letter(payload='{"password": "hunter2"}')

    response = download(page, letter)
    assert (response.status_code, b"hunter2" in response.content) == (403, False)
    assert read_body(download(lead_page, letter)) == b'{"password": "hunter2"}'


def test_payload_download_needs_a_reason(lead_page):
    letter = create_letter(payload='{"password": "hunter2"}')

    for reason in ("", "  "):
        response = download(lead_page, letter, reason)
        assert response.status_code == 422
        assert "reason" in get_invalid_fields(response)
        assert b"hunter2" not in response.content
    assert not OperatorAction.objects.exists()
    download(lead_page, letter, " requested by the bank ")
    assert OperatorAction.objects.get().reason == "requested by the bank"
    assert lead_page.get(reverse("deadletters:payload_download", args=[letter.pk])).status_code == 405


def test_responses_are_uncached_attachments(lead_page):
    letter = create_letter()
    urls = [*LIST_URLS, reverse("deadletters:letter_export", args=[letter.pk])]

    for response in (download(lead_page, letter), *(lead_page.get(url) for url in urls)):
        assert response["Content-Disposition"].startswith('attachment; filename="')
        assert response["X-Content-Type-Options"] == "nosniff"
        assert "no-store" in response["Cache-Control"]


def test_raw_payload_is_streamed_in_full(lead_page, monkeypatch):
    raw = bytes(range(256)) * 40
    letter = create_letter()
    DeadLetter.objects.filter(pk=letter.pk).update(envelope_raw=raw)
    monkeypatch.setattr(export_queries, "DOWNLOAD_CHUNK_BYTES", 1_000)

    response = download(lead_page, letter)
    assert response["Content-Type"] == "application/octet-stream"
    assert response["Content-Length"] == str(len(raw))
    assert read_body(response) == raw


def test_download_fails_if_the_letter_changes(lead_page, monkeypatch):
    letter = create_letter()
    DeadLetter.objects.filter(pk=letter.pk).update(envelope_raw=b"x" * 10)
    monkeypatch.setattr(export_queries, "DOWNLOAD_CHUNK_BYTES", 4)

    iter_bytes = export_queries.get_stored_payload(letter.pk).iter_bytes()
    next(iter_bytes)
    DeadLetter.objects.filter(pk=letter.pk).update(row_version=9)
    with pytest.raises(StaleChange):
        list(iter_bytes)


def test_numbers_keep_all_their_digits(page):
    numbers = [
        "1970670598291982291",
        "-9223372036854775808",
        "12345678901234567890123",
        "0.1000000000000000055",
        "1.10",
    ]
    letter = create_letter(payload=f'{{"n": [{", ".join(numbers)}]}}')

    texts = [
        read_body(page.get(LIST_URLS[0])),
        read_body(page.get(reverse("deadletters:letter_export", args=[letter.pk]))),
    ]
    for text in texts:
        assert f'"payload":{{"n":[{",".join(numbers)}]}}' in text.decode()


def test_secrets_are_masked_in_every_format(page):
    letter = create_letter(
        payload='{"user": {"password": "hunter2", "list": ["Bearer abcdefghij"]}, "card_number": 4111111111111111}',
        metadata='{"headers": {"Authorization": "Basic hunter2", "Cookie": "sid=hunter2"}}',
        error="OperationalError: postgresql://app:hunter2@db/x\nAuthorization: Bearer abcdefghij",
        last_reported="password=hunter2",
        subjects=[("session", "token=hunter2")],
        destination="amqp://app:hunter2@mq/",
    )
    DeadLetter.objects.filter(pk=letter.pk).update(failure_detail={"detail": {"api_key": "hunter2"}})
    Note.objects.create(dead_letter=letter, text="try password=hunter2", author="olga")

    texts = [read_body(page.get(url)).decode() for url in LIST_URLS]
    texts.append(read_body(page.get(reverse("deadletters:letter_export", args=[letter.pk]))).decode())
    for text in texts:
        assert "••••" in text
        assert not [secret for secret in ("hunter2", "abcdefghij", "4111111111111111") if secret in text]


@pytest.mark.parametrize("text", ["\t=1", '=cmd|" /C calc"!A0'])
def test_csv_cells_cannot_be_formulas(page, text):
    create_letter(message_type=text, error=text, destination=text, owner=text, generation=text, subjects=[(text, text)])

    (row,) = export_csv(page)
    assert not [cell for cell in row.values() if cell.startswith(("=", "+", "-", "@", "\t", "\r"))]
    assert row["type"].replace("'", "") == text


def test_export_beyond_the_limit_must_be_confirmed(page, monkeypatch):
    monkeypatch.setattr(export_letters, "MAX_LETTERS", 3)
    for _ in range(3):
        create_letter()
    assert len(export_csv(page)) == 3
    create_letter()

    for url in LIST_URLS:
        response = page.get(url, {"status": "open"})
        assert (response.status_code, "first 3" in get_text(response, "[role=alert]")) == (409, True)
    assert OperatorAction.objects.count() == 1

    download = page.get(LIST_URLS[1] + select_one(response, ".empty-state a")["href"])
    assert "incomplete" in download["Content-Disposition"]
    assert len(export_csv(page, incomplete="yes")) == 3
    _, letters, end = export_json_lines(page, incomplete="yes")
    assert (len(letters), "first 3" in end["summary"]) == (3, True)


def test_audit_export_beyond_the_limit_must_be_confirmed(page, monkeypatch):
    monkeypatch.setattr(export_audit, "MAX_ACTIONS", 1)
    OperatorAction.objects.bulk_create(OperatorAction(actor="vera", action="hold") for _ in range(2))

    assert page.get("/audit/export.csv").status_code == 409
    assert len(read_body(page.get("/audit/export.csv?incomplete=yes")).splitlines()) == 2


@pytest.mark.parametrize("url", LIST_URLS)
def test_download_fails_if_more_letters_match_than_were_counted(page, monkeypatch, url):
    monkeypatch.setattr(export_letters, "MAX_LETTERS", 1)
    create_letter()
    response = page.get(url)
    create_letter(dead_lettered_at=NOON)

    with pytest.raises(IncompleteExport):
        read_body(response)


def test_download_fails_if_a_search_starts_to_miss_letters(page):
    create_letter(error="needle")
    search_index.update_index()
    response = page.get(LIST_URLS[1], {"q": "needle"})
    create_letter(error="needle", dead_lettered_at=NOON)

    with pytest.raises(IncompleteExport, match="indexed"):
        read_body(response)


def test_chunks_contain_each_letter_once_despite_equal_times(page, monkeypatch):
    monkeypatch.setattr(export_queries, "PAGE_SIZE", 3)
    monkeypatch.setattr(export_queries, "CHUNK_SIZE", 2)
    letters = [create_letter(dead_lettered_at=NOON + timedelta(microseconds=n // 4)) for n in range(10)]

    _, exported, end = export_json_lines(page)
    assert sorted(letter["dead_letter_id"] for letter in exported) == sorted(str(letter.pk) for letter in letters)
    assert end["letters"] == 10


def test_letters_that_fail_during_an_export_are_excluded(operator, monkeypatch):
    monkeypatch.setattr(export_queries, "PAGE_SIZE", 1)
    old = [create_letter() for _ in range(3)]
    export = export_letters.export_letters(
        filters=export_letters.LetterFilter(),
        file_format=export_letters.ExportFormat.JSON_LINES,
        user=operator,
        now=timezone.now(),
    )

    create_letter(dead_lettered_at=timezone.now() + timedelta(seconds=1))
    lines = [next(export), next(export)]
    create_letter(dead_lettered_at=timezone.now() + timedelta(seconds=1))
    lines += export
    assert [json.loads(line)["dead_letter_id"] for line in lines[1:-1]] == [str(letter.pk) for letter in reversed(old)]
    assert json.loads(lines[-1])["end"]["letters"] == 3


def test_csv_export_uses_constant_queries_without_large_columns(operator):
    def capture_queries():
        search_index.update_index()
        export = export_letters.export_letters(
            filters=export_letters.LetterFilter(),
            file_format=export_letters.ExportFormat.CSV,
            user=operator,
            now=timezone.now(),
        )
        with CaptureQueriesContext(connection) as queries:
            list(export)
        return [query["sql"] for query in queries]

    create_letter()
    few = capture_queries()
    for _ in range(20):
        create_letter(subjects=[("order", "1")])
    many = capture_queries()
    assert len(many) == len(few)
    for column in ('"envelope"', '"error_text"', '"metadata"', '"source_row"', '"failure_detail"'):
        assert not [sql for sql in many if f".{column}" in sql], column


@pytest.mark.parametrize("size", [None, 2_000_020])
def test_large_payload_is_omitted_from_lists_and_partly_hidden_in_a_single_export(page, size):
    letter = create_letter(payload=json.dumps({"text": "x" * 2_000_000, "a": 1}))
    DeadLetter.objects.filter(pk=letter.pk).update(envelope_bytes=size)

    (listed,), exported = export_json_lines(page)[1], export_letter(page, letter)
    assert (listed["payload"], "payload_omitted" in listed) == (None, True)
    assert (exported["payload"]["a"], bool(exported["payload_hidden"])) == (1, True)
    assert len(json.dumps(exported)) < 20_000


def test_secrets_in_a_truncated_payload_are_masked(page):
    letter = create_letter(payload=json.dumps({"password": "hunter2", "token": {"deep": "hunter2"}, "x": "x" * 70_000}))

    for text in (
        read_body(page.get(LIST_URLS[0])),
        read_body(page.get(reverse("deadletters:letter_export", args=[letter.pk]))),
    ):
        assert b"hunter2" not in text


def test_deep_payload_is_truncated_without_affecting_other_letters(page):
    deep, flat = create_letter(payload="[" * 10_000 + "]" * 10_000), create_letter()

    newest, oldest = export_json_lines(page)[1]
    assert newest["payload"] == {"order_id": "42"}
    assert oldest["payload_hidden"]
    assert export_letter(page, deep)["payload"] == oldest["payload"]
    assert export_letter(page, flat)["payload"] == {"order_id": "42"}


def test_missing_letter_returns_404(lead_page):
    assert lead_page.get(reverse("deadletters:letter_export", args=[uuid4()])).status_code == 404
    assert lead_page.post(reverse("deadletters:payload_download", args=[uuid4()]), {"reason": "x"}).status_code == 404


def test_single_export_includes_history_notes_and_metadata(page):
    letter = create_letter(
        metadata='{"headers": {"trace": "t1"}}',
        subjects=[("order", "42")],
        occurrence_count=2,
        error="Declined: no\nTraceback",
    )
    Note.objects.create(dead_letter=letter, text="look at this", author="olga")

    exported = export_letter(page, letter)
    assert exported["error"] == "Declined: no\nTraceback"
    assert exported["subjects"] == [{"type": "order", "id": "42"}]
    assert [occurrence["number"] for occurrence in exported["occurrences"]] == [2, 1]
    assert exported["notes"][0]["text"] == "look at this"
    assert exported["metadata"] == {"headers": {"trace": "t1"}}
    assert exported["payload"] == {"order_id": "42"}


def test_list_links_to_exports_of_its_filter(page):
    create_letter(message_type="shop.Pay")

    results = page.get("/letters/", {"type": "shop.Pay"}).content.decode()
    for url in LIST_URLS:
        assert f'href="{url}?type=shop.Pay"' in results
