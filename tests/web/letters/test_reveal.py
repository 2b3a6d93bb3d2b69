"""Revealing one masked value: it needs a reason, is audited, and is shown only in that response."""

import json

import pytest
from django.db import transaction

from deadletters.letters import services
from deadletters.models import DeadLetter, OperatorAction
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX, get_invalid_fields, get_text, select
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

PAYLOAD = {
    "order": "42",
    "card": {"card_number": 4242424242424242424242, "pin": 0.10000000000000001},
    "a/b~c": [{"password": "hunter2"}],
    "note": "the token=abcdef1234 was sent",
}
METADATA = {"headers": {"Authorization": "Basic c2VjcmV0", "x-trace": "1"}}


@pytest.fixture
def letter():
    text = json.dumps(PAYLOAD).replace("0.1,", "0.10000000000000001,")
    return create_letter(payload=text, metadata=json.dumps(METADATA))


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("payload:/card/card_number", "4242424242424242424242"),
        ("payload:/a~1b~0c/0/password", "hunter2"),
        ("payload:/note", "the token=abcdef1234 was sent"),
        ("header:/Authorization", "Basic c2VjcmV0"),
        ("bytes", "00000000 7b 22"),
    ],
)
@pytest.mark.parametrize("headers", [{}, HTMX])
def test_value_is_shown_and_audited_without_its_content(lead_page, letter, field, value, headers):
    response = lead_page.post(
        get_url("letter_reveal", letter), {"field": field, "reason": "chargeback"}, headers=headers, follow=True
    )

    assert response.status_code == 200
    assert value in get_text(response, "#revealed pre")
    assert "no-store" in response.headers["Cache-Control"]
    action = OperatorAction.objects.get()
    assert (action.action, action.actor, action.reason) == ("reveal", "lea", "chargeback")
    assert action.dead_letter_id == letter.pk
    assert value not in json.dumps(action.after)
    assert bool(select(response, "html")) == (not headers)


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("field", "secrets"),
    [("error", ["latest1"]), ("detail:/detail/password", ["latest2"]), ("occurrence:1", ["old1", "old2", "old3"])],
)
def test_error_text_is_offered_revealed_and_audited(lead_page, letter, field, secrets):
    error = "Traceback\n" + "  frame\n" * 3_000 + "LoginError: password=latest1"
    DeadLetter.objects.update(error_text=error, failure_detail={"detail": {"password": "latest2"}})
    letter.occurrences.all().delete()
    for number in (1, 2):
        letter.occurrences.create(
            number=number, cause="terminal", failure_reason=99, attempts=1, error_text="password=old1",
            last_reported_error="password=old2", failure_detail={"password": "old3"},
        )  # fmt: skip

    page = lead_page.get(letter.get_absolute_url())
    response = lead_page.post(get_url("letter_reveal", letter), {"field": field, "reason": "chargeback"})

    assert field in {option["value"] for option in select(page, "#reveal option")}
    action = OperatorAction.objects.get(action="reveal")
    for secret in secrets:
        assert secret in get_text(response, "#revealed pre")
        assert secret not in page.text + json.dumps(action.after)


@pytest.mark.parametrize("number", ["7", "", "-1", "x", "9" * 30])
def test_unknown_occurrence_is_refused(lead_page, letter, number):
    response = lead_page.post(get_url("letter_reveal", letter), {"field": f"occurrence:{number}", "reason": "x"})

    assert response.status_code == 422
    assert not OperatorAction.objects.exists()


def test_get_after_reveal_redirects_without_showing_the_value(lead_page, letter):
    lead_page.post(get_url("letter_reveal", letter), {"field": "payload:/a~1b~0c/0/password", "reason": "chargeback"})

    assert lead_page.get(get_url("letter_reveal", letter)).headers["Location"] == letter.get_absolute_url()
    assert OperatorAction.objects.count() == 1


def test_menu_lists_the_masked_values(lead_page, letter):
    options = select(lead_page.get(letter.get_absolute_url()), "#reveal option")

    assert {option["value"] for option in options} == {
        "payload:/card/card_number",
        "payload:/card/pin",
        "payload:/a~1b~0c/0/password",
        "payload:/note",
        "header:/Authorization",
        "bytes",
    }


def test_letter_page_stays_masked_after_a_reveal(lead_page, letter):
    lead_page.post(get_url("letter_reveal", letter), {"field": "payload:/a~1b~0c/0/password", "reason": "x"})

    assert "hunter2" not in lead_page.get(letter.get_absolute_url()).text


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("field", "message"),
    [
        ("payload:/order", "is not masked"),
        ("payload:/nowhere", "does not exist"),
        ("payload:/a~1b~0c/7/password", "does not exist"),
        ("payload:/a~1b~0c/-1", "does not exist"),
        ("payload:card", "does not exist"),
        ("header:/x-trace", "is not masked"),
        ("source_row", "cannot be revealed"),
        ("", "required"),
        ("payload:/" + "x" * 9_000, "does not exist"),
        ("payload:/\x00", "Null"),
    ],
)
def test_invalid_field_is_rejected_without_an_audit_entry(lead_page, letter, field, message):
    response = lead_page.post(get_url("letter_reveal", letter), {"field": field, "reason": "x"})

    assert response.status_code == 422
    assert message in get_text(response, ".field-error")
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("reason", ["", "  \n "])
def test_reason_is_required(lead_page, letter, reason):
    response = lead_page.post(
        get_url("letter_reveal", letter), {"field": "payload:/a~1b~0c/0/password", "reason": reason}
    )

    assert response.status_code == 422
    assert "hunter2" not in response.content.decode()
    assert get_invalid_fields(response) == {"reason"}
    assert not OperatorAction.objects.exists()


def test_audit_failure_prevents_the_reveal(letter, monkeypatch):
    def fail(**fields):
        raise RuntimeError("no audit")

    monkeypatch.setattr("deadletters.letters.services.reveal.log.record", fail)

    with pytest.raises(RuntimeError), transaction.atomic():
        services.reveal_value(
            dead_letter_id=letter.pk,
            user=create_user("lea", "Leads"),
            field="payload:/card/pin",
            reason="chargeback",
        )


def test_operator_cannot_reveal(page, letter):
    html = page.get(letter.get_absolute_url()).content.decode()

    assert get_url("letter_reveal", letter) not in html
    assert page.post(get_url("letter_reveal", letter), {"field": "bytes", "reason": "x"}).status_code == 403


def test_revealed_value_is_escaped(lead_page):
    hostile = "<script>alert(1)</script>\x1b[31m"
    letter = create_letter(payload=json.dumps({"password": hostile, "secret": {"<u>": [hostile]}}))

    for field in ("payload:/password", "payload:/secret", "bytes"):
        for headers in ({}, HTMX):
            sent = {"field": field, "reason": "<i>x</i>"}
            html = lead_page.post(get_url("letter_reveal", letter), sent, headers=headers, follow=True).content.decode()
            assert "<script>alert" not in html
            assert "<u>" not in html
            assert "\x1b" not in html


def test_raw_bytes_are_shown_as_a_bounded_hex_dump(lead_page):
    letter = create_letter()
    DeadLetter.objects.update(envelope_raw=b'\x00\xff{"n":1}' + b"x" * 5_000)

    html = lead_page.post(
        get_url("letter_reveal", letter), {"field": "bytes", "reason": "x"}, follow=True
    ).content.decode()
    assert "00000000  00 ff 7b 22 6e 22 3a 31 7d" in html
    assert "00000ff0" in html
    assert "00001000" not in html


@pytest.mark.parametrize("raw", [b"\xff\xfe", b"{", b"[" * 500 + b"]" * 500])
def test_unparsable_payload_is_referred_to_the_download(lead_page, raw):
    letter = create_letter()
    DeadLetter.objects.update(envelope_raw=raw)

    response = lead_page.post(get_url("letter_reveal", letter), {"field": "payload:/card", "reason": "x"})
    assert response.status_code == 422
    assert "download it" in response.content.decode()
