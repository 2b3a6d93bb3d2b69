"""The pages that edit, compare and restore a payload, and purge a letter."""

import json
from secrets import token_hex

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, LegalHold, OperatorAction, RecoveryStatus
from deadletters.recovery import pausing
from queues.masking.text import MASK
from queues.models import InboxMessage
from tests.support.editing import edit, payload_of
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_invalid_fields, get_links, get_text, select
from tests.support.letter_page import submit
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def letter():
    return create_letter(payload='{"password": "hunter2!", "city": "Bonn"}')


@pytest.fixture
def edited(letter, lead):
    """The letter with three versions: Bonn, Köln and Ulm."""
    for city in ("Köln", "Ulm"):
        edit(letter, with_city(city), lead, reason=f"to {city}")
    return DeadLetter.objects.get()


def with_city(city):
    return f'{{"city": "{city}", "password": "{MASK}#1"}}'


def preview(client, letter, text):
    return submit(client, "payload_edit", letter, payload=text, reason="wrong city", step="preview")


def resubmit(client, letter, response, step, **changes):
    return client.post(get_url("payload_edit", letter), {**get_form_data(response), "step": step, **changes})


@pytest.mark.parametrize("is_paused", [False, True])
def test_save_and_recover_has_a_message_only_about_a_refused_recovery(lead_page, lead, letter, is_paused):
    previewed = preview(lead_page, letter, with_city("Köln"))
    if is_paused:
        pausing.pause(user=lead)

    resubmit(lead_page, letter, previewed, "recover")

    response = lead_page.get(letter.get_absolute_url())
    assert [get_text(message) for message in select(response, ".messages .success")] == ["Saved as version 2."]
    assert bool(select(response, ".messages .error")) is is_paused
    assert bool(select(response, ".status.recovering")) is not is_paused


@pytest.mark.parametrize("name", ["payload_edit", "letter_purge", "subject_rule_create", "letter_destination"])
def test_subpage_shows_the_subject_and_the_error_without_its_secret(signed_in, name):
    secret = token_hex(8)
    error = f"LoginError: {secret} was rejected"
    letter = create_letter(payload=json.dumps({"password": secret}), error=error, subjects=[("order", "7")])

    response = signed_in(create_user("rita", is_superuser=True)).get(get_url(name, letter))

    if name != "subject_rule_create":
        assert get_text(response, ".error-message") == f"LoginError: {MASK} was rejected"
    assert get_text(response, ".page-head .subject") == "order 7"
    assert secret not in response.text


def test_editor_says_once_why_a_payload_cannot_be_edited(lead_page):
    response = lead_page.get(get_url("payload_edit", create_letter(status=RecoveryStatus.RECOVERED)))

    assert get_text(response, ".conflict").count("Payload") == 1


def test_editor_masks_secrets(lead_page, letter):
    response = lead_page.get(get_url("payload_edit", letter))

    assert json.loads(get_form_data(response)["payload"][0]) == json.loads(with_city("Bonn"))
    assert "hunter2!" not in response.text


def test_preview_shows_the_diff_without_saving(lead_page, letter):
    response = preview(lead_page, letter, with_city("Köln"))

    assert "Köln" in get_text(response, ".diff ins")
    assert "Bonn" in get_text(response, ".diff del")
    assert "hunter2!" not in response.text
    assert payload_of(letter)["city"] == "Bonn"


def test_save_keeps_masked_values_and_sends_nothing(lead_page, letter):
    response = resubmit(lead_page, letter, preview(lead_page, letter, with_city("Köln")), "save")

    assert response.url == letter.get_absolute_url()
    assert payload_of(letter) == {"password": "hunter2!", "city": "Köln"}
    assert not InboxMessage.objects.exists()


def test_save_and_recover_sends_the_new_payload(lead_page, letter):
    resubmit(lead_page, letter, preview(lead_page, letter, with_city("Köln")), "recover")

    assert json.loads(InboxMessage.objects.get().event_data)["city"] == "Köln"


@pytest.mark.parametrize("step", ["save", "recover"])
def test_text_changed_after_the_preview_is_previewed_again(lead_page, letter, step):
    response = resubmit(
        lead_page, letter, preview(lead_page, letter, with_city("Ulm")), step, payload=with_city("Wien")
    )

    assert "Wien" in get_text(response, ".diff ins")
    assert not OperatorAction.objects.exists()


def test_save_requires_a_reason(lead_page, letter):
    response = resubmit(lead_page, letter, preview(lead_page, letter, with_city("Köln")), "save", reason="")

    assert (response.status_code, get_invalid_fields(response)) == (422, {"reason"})
    assert resubmit(lead_page, letter, response, "save", reason="wrong city").status_code == 302


@pytest.mark.parametrize("text", ['{"a": }', f'{{"note": "{MASK}#1"}}'], ids=["not JSON", "moved mask"])
def test_invalid_payload_is_kept_in_the_form(lead_page, letter, text):
    response = preview(lead_page, letter, text)

    assert (response.status_code, get_invalid_fields(response)) == (422, {"payload"})
    assert get_form_data(response)["payload"] == [text]


def test_concurrent_edit_restarts_from_the_new_payload(lead_page, lead, letter):
    previewed = preview(lead_page, letter, with_city("Köln"))
    edit(letter, '{"city": "Ulm"}', lead)

    response = resubmit(lead_page, letter, previewed, "save")

    assert response.status_code == 409
    assert json.loads(get_form_data(response)["payload"][0]) == payload_of(letter) == {"city": "Ulm"}
    assert "Köln" in get_text(response, "#unsaved")


def test_new_failure_keeps_the_edit_in_the_form(lead_page, letter):
    previewed = preview(lead_page, letter, with_city("Köln"))
    DeadLetter.objects.update(occurrence_count=2)

    response = resubmit(lead_page, letter, previewed, "save")

    assert response.status_code == 409
    assert get_form_data(response)["payload"] == [with_city("Köln")]


def test_edit_of_a_letter_that_started_recovering_shows_the_unsaved_text(lead_page, letter):
    previewed = preview(lead_page, letter, with_city("Köln"))
    recover(letter.pk, "ann")

    response = resubmit(lead_page, letter, previewed, "save")

    assert response.status_code == 409
    assert "Köln" in get_text(response, "#unsaved")


@pytest.mark.parametrize("fields", [{"source_table": "wh_perspective_events"}, {"status": RecoveryStatus.RECOVERED}])
def test_uneditable_letter_has_no_editor(lead_page, fields):
    response = lead_page.get(get_url("payload_edit", create_letter(**fields)))

    assert select(response, "main [role=alert]")
    assert not select(response, "textarea")


def test_large_payload_is_referred_to_the_command_line(lead_page):
    letter = create_letter(payload=json.dumps("x" * 300_000))

    response = lead_page.get(get_url("payload_edit", letter))

    assert f"dead_letters edit {letter.pk} --show" in get_text(response, "[data-command=show]")
    assert f"dead_letters edit {letter.pk} --file" in get_text(response, "[data-command=replace]")
    assert not select(response, "textarea")


def test_payload_that_is_not_json_is_not_shown(lead_page):
    letter = create_letter(source_table="broker")
    DeadLetter.objects.update(envelope_raw=b"\xff<script>password=hunter2!", envelope_bytes=26)

    response = lead_page.get(get_url("payload_edit", letter))

    assert select(response, "[data-not-json]")
    assert "password" not in get_text(response, "textarea[name=payload]")


def test_recovered_edit_shows_both_message_ids(page, edited):
    recover(edited.pk, "ann")
    new_id = DeadLetter.objects.get().source_id

    copyable = {button["data-copy"] for button in select(page.get(edited.get_absolute_url()), "#details [data-copy]")}
    exported = json.loads(b"".join(page.get(get_url("letter_export", edited))))

    assert new_id != edited.source_id
    assert {str(new_id), str(edited.source_id)} <= copyable
    assert (exported["original_message_id"], exported["payload_version"]) == (str(edited.source_id), 3)


def test_versions_are_listed_with_editor_and_reason(page, edited):
    newest, *older = map(get_text, select(page.get(edited.get_absolute_url()), ".payload-versions li"))

    assert "lea" in newest
    assert "to Ulm" in newest
    assert len(older) == 2


@pytest.mark.parametrize(
    ("number", "params", "old", "new"),
    [
        (3, {}, "Köln", "Ulm"),
        (3, {"with": 1}, "Bonn", "Ulm"),
        (1, {}, "Bonn", "Köln"),
        (2, {"with": 7}, "Bonn", "Köln"),
    ],
)
def test_version_is_compared_with_another(page, edited, number, params, old, new):
    response = page.get(get_url("payload_version", edited, number), params)

    assert old in get_text(response, ".diff del")
    assert new in get_text(response, ".diff ins")
    assert "hunter2!" not in response.text


def test_unknown_version_is_404(lead_page, edited):
    assert lead_page.get(get_url("payload_version", edited, 9)).status_code == 404
    assert submit(lead_page, "payload_restore", edited, 9, reason="x").status_code == 404


def test_operator_is_not_offered_edit_restore_or_purge(page, edited):
    links = get_links(page.get(edited.get_absolute_url()))

    assert not {get_url("payload_edit", edited), get_url("letter_purge", edited)} & set(links)
    assert not select(page.get(get_url("payload_version", edited, 1)), "main form")


def test_version_is_restored(lead_page, edited):
    data = get_form_data(lead_page.get(get_url("payload_version", edited, 1)))

    response = lead_page.post(get_url("payload_restore", edited, 1), {**data, "reason": "it was right"})

    assert response.url == edited.get_absolute_url()
    assert payload_of(edited)["city"] == "Bonn"


@pytest.mark.parametrize(("name", "args"), [("payload_restore", [1]), ("letter_purge", [])])
def test_restore_and_purge_require_a_reason(lead_page, edited, name, args):
    response = submit(lead_page, name, edited, *args, reason=" ")

    assert (response.status_code, get_invalid_fields(response)) == (422, {"reason"})
    assert payload_of(edited)["city"] == "Ulm"


def test_purge_deletes_the_letter(lead_page, letter):
    url = get_url("letter_purge", letter)

    response = lead_page.post(url, {**get_form_data(lead_page.get(url)), "reason": "erasure request"})

    assert response.url == get_url("letter_list")
    assert not DeadLetter.objects.exists()
    assert OperatorAction.objects.get().reason == "erasure request"


def test_purge_under_a_legal_hold_is_409(lead_page, letter):
    LegalHold.objects.create(dead_letter_id=letter.pk, reason="court", placed_by="lea")

    response = submit(lead_page, "letter_purge", letter, reason="erasure request")

    assert response.status_code == 409
    assert "legal hold" in get_text(response, ".conflict")
    assert DeadLetter.objects.exists()


@pytest.mark.parametrize("name", ["payload_edit", "letter_purge"])
def test_purged_letter_is_404(lead_page, letter, name):
    DeadLetter.objects.all().delete()

    assert lead_page.get(get_url(name, letter)).status_code == 404
    assert submit(lead_page, name, letter, reason="x").status_code == 404


def test_whole_original_can_be_read_after_an_edit_with_its_secrets_masked(page, lead):
    fields = {f"field{number:02}": number for number in range(20)}
    letter = create_letter(payload=json.dumps({"city": "Bonn", **fields, "password": "hunter2!"}))
    edit(letter, json.dumps({"city": "Ulm", **fields}), lead)

    response = page.get(f"{letter.get_absolute_url()}versions/1")

    assert json.loads(get_text(response, "#version-payload pre")) == {"city": "Bonn", **fields, "password": MASK}
    assert "hunter2" not in response.text


def test_diff_has_no_hunk_header(lead_page, edited):
    response = lead_page.get(f"{edited.get_absolute_url()}versions/2")

    assert select(response, ".diff ins")
    assert not select(response, ".diff .gap")


@pytest.mark.parametrize("step", ["preview", "save", "recover"])
def test_saving_a_text_that_was_not_previewed_says_that_nothing_was_saved(lead_page, letter, step):
    response = resubmit(
        lead_page, letter, preview(lead_page, letter, with_city("Köln")), step, payload=with_city("Ulm")
    )

    assert bool(select(response, "#not-saved[role=alert]")) is (step != "preview")
    assert payload_of(letter)["city"] == "Bonn"

    resubmit(lead_page, letter, response, "save")

    assert payload_of(letter)["city"] == "Ulm"
