"""A short ID without its type is erased from the subject's own texts. Elsewhere it is counted."""

import json
import random
from urllib.parse import urlencode

import pytest

from deadletters import periodic_work
from deadletters.audit.log import Actor, record, record_many
from deadletters.base.filters.selection import Letters
from deadletters.erasure import steps
from deadletters.letters import search_index
from deadletters.letters.saved_views import create_view
from deadletters.letters.services import change_letter
from deadletters.letters.services.reveal import reveal_value
from deadletters.models import DeadLetter, FailureGroup, LegalHold, OperatorAction, RecoveryPolicy, SavedView
from deadletters.notes.services import add_note, add_subject_note
from deadletters.recovery import services as runs
from queues import send
from tests.db.erasure.test_erasure import create_purger, erase, get_kept, hold, log_attempt
from tests.db.erasure.test_erasure import select as select_letters
from tests.support import shell
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.catalogue import find_in_database
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, select

pytestmark = pytest.mark.django_db

EMRE = "emre-46"
COMMENT = f"{EMRE} phoned"
LEA = Actor(name="lea", id="1")


def create_customer_letter(*subject_ids, **fields):
    subjects = [("customer", subject_id) for subject_id in subject_ids]
    return create_letter(subjects=subjects, **{"payload": json.dumps({"password": "x" * 8}), **fields})


def reveal(user, letter, comment=COMMENT):
    reveal_value(dead_letter_id=letter.pk, user=user, field="payload:/password", reason=comment)


def place_and_lift_hold(client, comment, **target):
    client.post(admin_url(LegalHold, "add"), {**target, "reason": comment, "confirm": "on"})
    url = admin_url(LegalHold, "change", LegalHold.objects.get(lifted_at=None).pk)
    client.post(url, {**get_form_data(client.get(url), "#legalhold_form"), "lift": "on"})
    assert not LegalHold.objects.filter(lifted_at=None).exists()


def get_bare(report):
    """Return the entries about bare IDs, by their first table."""
    return {kept.tables[0]: kept for kept in report.kept if kept.code in ("notes", "bare_id")}


def test_own_texts_lose_the_bare_id_and_a_view_is_reported(admin_client, client, lead):
    letter = create_customer_letter(EMRE)
    reveal(lead, letter)
    place_and_lift_hold(admin_client, COMMENT, subject_type="customer", subject_id=EMRE)
    place_and_lift_hold(admin_client, COMMENT, dead_letter_id=letter.pk)
    runs.prepare(user=lead, scope=Letters(ids=[letter.pk]), reason=COMMENT)
    record(actor=LEA, action="run_now", message_id=letter.source_id, reason=COMMENT)
    view = create_view(user=lead, name="Complaint", query=f"q={EMRE}", is_shared=True)

    report = erase(lead, EMRE)

    assert find_in_database(EMRE) == {(SavedView._meta.db_table, "query")}
    assert OperatorAction.objects.get(action="reveal").reason == "[erased] phoned"
    client.force_login(create_user("vic", "Viewers"))
    assert EMRE not in client.get("/audit/").text
    (kept,) = get_bare(report).values()
    assert kept.count == 1
    assert [example.url for example in kept.examples] == [f"/letters/views/{view.saved.pk}"]
    assert EMRE not in json.dumps(report.as_json())


def test_texts_that_also_belong_to_others_stay_and_are_counted(admin_client, lead):
    own, other = create_customer_letter(EMRE), create_customer_letter("ada-1")
    held = create_customer_letter(EMRE)
    hold(dead_letter_id=held.pk)
    reveal(lead, other)
    reveal(lead, held)
    entries = [{"dead_letter_id": letter.pk} for letter in (own, other)]
    record_many(entries, actor=LEA, action="triage", reason=COMMENT)
    run_id = runs.prepare(user=lead, scope=Letters(ids=[own.pk, other.pk]), reason=COMMENT)

    bare = get_bare(erase(lead, EMRE))

    assert OperatorAction.objects.filter(reason=COMMENT).count() == 5
    assert bare["deadletters_audit_texts"].count == 4
    assert [example.url for example in bare["deadletters_recovery_runs"].examples] == [f"/runs/{run_id}/"]


def test_comment_on_own_letters_is_erased_across_batches(lead, monkeypatch):
    monkeypatch.setattr(steps, "PURGE_BATCH_SIZE", 1)
    entries = [{"dead_letter_id": create_customer_letter(EMRE).pk} for _ in range(3)]
    record_many(entries, actor=LEA, action="triage", reason=COMMENT)

    erase(lead, EMRE)

    assert not find_in_database(EMRE)


def test_number_within_a_uuid_or_a_time_is_neither_erased_nor_counted(lead):
    text = "Sent 0192f3c4-2026-7abc-8def-0123456789ab at 2026-03-14T10:20:30Z"
    reveal(lead, create_customer_letter("2026"), f"{text} for 2026")
    reveal(lead, create_customer_letter("1"), text)

    report = erase(lead, "2026")

    comments = OperatorAction.objects.filter(action="reveal").order_by("pk").values_list("reason", flat=True)
    assert list(comments) == [f"{text} for [erased]", text]
    assert "deadletters_audit_texts" not in get_bare(report)


def test_every_interface_shows_the_first_examples(client, lead):
    for number in range(21):
        record(actor=LEA, action="pause", reason=f"{COMMENT} {number}")
    record(actor=LEA, action="pause", reason="unrelated")
    client.force_login(lead)

    body = {"type": "customer", "id": EMRE, "count": 0, "comment": "Request"}
    (kept,) = (kept for kept in APIClient("Leads").post("subjects/erasure/", body).json()["kept"] if kept["examples"])
    output = shell.run("erase", "--subject", f"customer:{EMRE}", "--comment", "Request", "--yes").out
    response = client.post(f"/subject/erase?type=customer&id={EMRE}", {"count": 0, "reason": "Request"})

    urls = [example["url"] for example in kept["examples"]]
    assert (kept["count"], len(urls)) == (21, 20)
    assert all(url in output for url in urls)
    assert [link["href"] for link in select(response, "#kept a")] == urls
    assert select(client.get(urls[3]), ".audit-reason")[0].get_text(strip=True) == f"{COMMENT} 3"


def test_other_letters_with_the_bare_id_are_counted(lead):
    letters = [create_letter(payload=json.dumps({"referrer": EMRE})) for _ in range(3)]
    create_letter(payload=json.dumps({"password": EMRE, "referrer": f"{EMRE}1"}))
    search_index.update_index()

    (kept,) = get_bare(erase(lead, EMRE)).values()
    assert (kept.count, set(kept.letters)) == (3, {str(letter.pk) for letter in letters})


def test_counting_of_bare_ids_stops_but_mentions_are_still_found(lead, monkeypatch):
    monkeypatch.setattr(steps, "MAX_BARE_ROWS", 2)
    for number in range(3):
        send("test.Later", {"referrer": EMRE, "number": number})
    send("test.Later", {"customer": EMRE})

    kept = get_kept(erase(lead, EMRE))

    assert (kept["bare_id"], kept["queued_messages"]) == (2, 1)


def test_count_does_not_confirm_a_guess_at_a_masked_value(lead):
    user, secret = create_purger(), f"s3-{random.randrange(1000, 9999)}"
    letter = create_letter(payload=json.dumps({"password": secret}), error=f"Refused {secret}")
    add_note(dead_letter_id=letter.pk, user=lead, text=f"password={secret}")
    for name, query in enumerate([{"q": f"password={secret}"}, {"attribute": f"payload.password={secret}"}]):
        create_view(user=lead, name=f"View {name}", query=urlencode(query), is_shared=True)
    record(actor=LEA, action="policy_added", after={"password": secret}, reason=COMMENT)
    periodic_work.roll_up_counts()

    assert erase(user, secret) == erase(user, "s3-0")
    assert get_bare(erase(user, EMRE))["deadletters_audit_texts"].count == 1


def list_actions(client, user, generator, subject_id):
    """Return functions that each store the text that they are given, about a random letter or about none."""

    api = APIClient("Leads")

    def pick():
        return generator.choice(DeadLetter.objects.order_by("dead_lettered_at"))

    def pick_subject():
        return generator.choice([subject_id, "other-1"])

    def name():
        return str(generator.randrange(10**8, 10**9))

    return [
        lambda text: reveal(user, pick(), text),
        lambda text: add_note(dead_letter_id=pick().pk, user=user, text=text),
        lambda text: add_note(group_id=FailureGroup.objects.first().pk, user=user, text=text),
        lambda text: add_subject_note(subject_type="customer", subject_id=pick_subject(), user=user, text=text),
        lambda text: change_letter(dead_letter_id=pick().pk, user=user, action="hold", reason=text),
        lambda text: runs.prepare(user=user, scope=Letters(ids=[pick().pk, pick().pk]), reason=text),
        lambda text: runs.prepare(user=user, scope=select_letters(q=text)),
        lambda text: create_view(user=user, name=name(), query=urlencode({"q": text}), is_shared=True),
        lambda text: create_view(user=user, name=f"{text} {name()}", query="status=open", is_shared=False),
        lambda text: place_and_lift_hold(client, text, subject_type="customer", subject_id=pick_subject()),
        lambda text: b"".join(client.get("/audit/export.csv", {"q": text}).streaming_content),
        lambda text: create_customer_letter("other-1", error=f"ValueError: {text}"),
        lambda text: create_customer_letter(subject_id, "other-1", error=f"KeyError: {text}"),
        lambda text: send("test.Later", {"about": text}),
        lambda text: log_attempt(failure_message=text),
        lambda text: FailureGroup.objects.update(ticket=text),
        lambda text: RecoveryPolicy.objects.filter(pk=RecoveryPolicy.objects.first().pk).update(name=text),
        lambda text: api.post(f"letters/{pick().pk}/notes/", {"text": text}, **{"Idempotency-Key": name()}),
    ]


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(12))
def test_each_mention_is_erased_or_reported(admin_client, lead, seed):
    generator = random.Random(seed)
    number = generator.randrange(10, 100)
    subject_id = [f"emre-{number}", f"{number}q", f"Zoë{number}", f"emre.{number}@mail.example"][seed % 4]
    texts = [f"{subject_id} phoned", f"Asked customer {subject_id}", f"See ({subject_id.upper()})", subject_id]
    for subject in (subject_id, subject_id, "other-1"):
        create_customer_letter(subject)
    periodic_work.roll_up_counts()
    actions = list_actions(admin_client, lead, generator, subject_id)
    for action in generator.choices(actions, k=12):
        action(generator.choice(texts))
    periodic_work.roll_up_counts()
    search_index.update_index()

    report = erase(lead, subject_id)

    remaining = {table for table, _column in find_in_database(subject_id)}
    assert remaining <= {table for kept in report.kept for table in kept.tables}
    # The entries of kept letters name all tables of letters, so check those letters one by one.
    listed = {letter_id for kept in report.kept for letter_id in kept.letters}
    mentioning = DeadLetter.objects.filter(error_text__icontains=subject_id).values_list("pk", flat=True)
    assert set(map(str, mentioning)) <= listed
    assert subject_id.lower() not in json.dumps(report.as_json(), ensure_ascii=False).lower()


@pytest.mark.parametrize(
    "text", ["2027-01-08 {} phoned", "2027-01-08 {}: phoned", "2027-01-08 10:20 {}", "ticket 55:{}"]
)
def test_number_after_a_date_or_a_colon_is_erased(lead, text):
    reveal(lead, create_customer_letter("104277"), text.format("104277"))

    erase(lead, "104277")

    assert OperatorAction.objects.get(action="reveal").reason == text.format("[erased]")


@pytest.mark.parametrize(
    ("text", "is_counted"),
    [("invoice 5817-1", True), ("5817_2027.pdf", True), ("5817.5 EUR", False), ("2027-01-08 10:20:30.5817", False)],
)
def test_part_of_a_longer_number_stays_and_is_counted_unless_it_is_a_decimal(lead, text, is_counted):
    reveal(lead, create_customer_letter("5817"), text)

    report = erase(lead, "5817")

    assert OperatorAction.objects.get(action="reveal").reason == text
    assert ("deadletters_audit_texts" in get_bare(report)) is is_counted
