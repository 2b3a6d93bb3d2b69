"""Every interface shows the same masked view of a letter, however its payload is stored."""

import gzip
import json

import pytest
from django.core.exceptions import ValidationError
from django.db.models import JSONField, Value
from django.db.models.functions import Cast
from django.urls import reverse

from deadletters.contents.payloads import letters as masked
from deadletters.letters import services
from deadletters.letters.services.edit import get_draft
from deadletters.models import DeadLetter, OperatorAction
from queues.masking.text import MASK
from tests.support.editing import edit
from tests.support.factories import create_letter
from tests.support.html import get_text, select
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

SECRET = "hunter" + "2x"
CARD = "4111" + "1" * 12
FIELDS = f'"order": "A-17", "pin": "{SECRET}", "auth": {{"user": "{SECRET}"}}'


def create_raw_letter(raw):
    """Store bytes beside the placeholder that earlier versions wrote."""
    letter = create_letter(payload=json.dumps({"$deadletters": "stored as raw bytes", "preview": SECRET}))
    DeadLetter.objects.update(envelope_raw=raw, envelope_bytes=len(raw))
    return letter


def read_everywhere(client, letter):
    """Return the letter's page and its export, after checking that no interface shows the secret."""
    urls = [get_url(name, letter) for name in ("letter_detail", "letter_export", "payload_edit")]
    responses = [client.get(url) for url in [*urls, reverse("deadletters:letter_list_export", args=["jsonl"])]]
    bodies = [response.getvalue() for response in responses]
    assert {response.status_code for response in responses} == {200}
    assert not any(SECRET.encode() in body for body in bodies)
    return responses[0], json.loads(bodies[1])


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("build", "is_partly_hidden"),
    [
        (lambda: f'{{"padding": "{"x" * 300_000}", {FIELDS}}}', False),
        (lambda: f'{{"padding": "{"x" * 2_000_000}", {FIELDS}}}', True),
        (lambda: f'{{{FIELDS}, "value": "{SECRET}", "z": "{"x" * masked.MAX_PAYLOAD_BYTES}", "name": "token"}}', True),
        (lambda: f'{{"costly": "{"pw " * 100_000}", {FIELDS}}}', True),
        (lambda: '{"a": ' * 70 + f"{{{FIELDS}}}" + "}" * 70, False),
        (lambda: f'{{{FIELDS}, "order": "\\u0000\\ud800"}}', False),
    ],
    ids=["padded", "long value", "cut off", "costly", "nested", "not jsonb"],
)
def test_payload_stored_as_bytes_is_masked_and_can_be_revealed(lead_page, lead, build, is_partly_hidden):
    letter = create_raw_letter(build().encode())

    page, exported = read_everywhere(lead_page, letter)

    assert "A-17" in get_text(page, "#payload pre")
    assert bool(select(page, "#payload [data-hidden]")) is bool(exported["payload_hidden"]) is is_partly_hidden
    (field,) = (option["value"] for option in select(page, "#reveal option[value$='/pin']"))
    assert services.reveal_value(dead_letter_id=letter.pk, user=lead, field=field, reason="test").text == SECRET


@pytest.mark.parametrize("raw", [b"\x80\x04\x8c\x03pin\x8c%s.", b"<pin>%s</pin>", b'{"a": "%s",}'])
def test_bytes_that_are_not_decoded_have_no_preview(lead_page, raw):
    letter = create_raw_letter(raw % SECRET.encode())

    page, exported = read_everywhere(lead_page, letter)

    assert select(page, "#payload [data-hidden]")
    assert (exported["payload"], bool(exported["payload_hidden"])) == (None, True)


def test_decoded_payload_is_labelled_and_cannot_be_edited(lead_page, lead):
    letter = create_raw_letter(gzip.compress(f"{{{FIELDS}}}".encode()))
    DeadLetter.objects.update(origin={"label": "File"}, destination="orders")

    page, exported = read_everywhere(lead_page, letter)

    assert select(page, "#payload [data-decoded]")
    assert not select(page, f"a[href='{get_url('payload_edit', letter)}']")
    assert (exported["payload"]["order"], exported["payload_is_decoded"]) == ("A-17", True)
    with pytest.raises(ValidationError):
        edit(letter, "{}", lead)


def test_secret_in_a_key_stays_out_of_the_reveal_form_and_the_audit_log(lead_page, lead):
    letter = create_letter(payload=json.dumps({f"password={SECRET}": {"pin": 1234}}))

    page, _exported = read_everywhere(lead_page, letter)
    (field,) = (option["value"] for option in select(page, "#reveal option[value$='/pin']"))

    assert services.reveal_value(dead_letter_id=letter.pk, user=lead, field=field, reason="test").text == "1234"
    assert SECRET not in str(OperatorAction.objects.get(action="reveal").after)


def test_order_of_an_edited_payload_does_not_depend_on_a_masked_key(lead):
    letter = create_letter(payload=json.dumps({CARD: 1}))

    edit(letter, json.dumps({"5" * 16: 1, f"{MASK}#1": 1, "3" * 16: 1}), lead)

    assert list(json.loads(get_draft(dead_letter_id=letter.pk, user=lead).text)) == ["5" * 16, f"{MASK}#1", "3" * 16]


def test_names_are_masked_in_exports_and_in_the_admin(lead_page, admin_client):
    letter, text = create_letter(), f"password={SECRET}"
    names = dict.fromkeys(["message_type", "destination", "perspective_name", "generation", "cause"], text)
    DeadLetter.objects.update(**names, retried_on_generations=[text], origin={"label": text, "identity": text})
    letter.occurrences.update(generation=text, skip_reason=text, cause=text)

    read_everywhere(lead_page, letter)
    assert SECRET not in admin_client.get(reverse("admin:deadletters_deadletter_change", args=[letter.pk])).text


@pytest.mark.slow
@pytest.mark.exhaustive
def test_payload_that_postgresql_cannot_print_is_hidden():
    create_letter()
    DeadLetter.objects.update(envelope=Cast(Value("[" + ",".join(["1e131000"] * 9_000) + "]"), JSONField()))

    assert masked.mask_letter(masked.with_contents(DeadLetter.objects.all()).get()).payload.is_hidden


def test_occurrences_of_an_export_share_one_budget(lead_page):
    letter = create_letter(occurrence_count=3)
    letter.occurrences.update(error_text="pw " * 20_000)

    occurrences = json.loads(lead_page.get(get_url("letter_export", letter)).getvalue())["occurrences"]

    assert [MASK in occurrence["error"] for occurrence in occurrences] == [False, False, True]
