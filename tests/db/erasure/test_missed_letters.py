"""An erasure finds the letters and searches of a subject that are hard to find, or says that it has not searched."""

import json
from itertools import islice

import pytest
from django.contrib.auth.models import Permission

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.common.text import excerpt
from deadletters.erasure.services import erase_subject, preview_erasure
from deadletters.groups import rollup
from deadletters.letters.services import purge_letters
from deadletters.models import DeadLetter, LegalHold, Note, OperatorAction, RecoveryRun, RecoveryStatus, SubjectRule
from deadletters.notes.services import add_note, add_subject_note
from deadletters.recovery import services as runs
from deadletters.subjects import scan
from queues import Subject, Terminal, attribute, handles, send
from queues.models import InboxMessage
from queues.store.controls import database_now
from tests.support.budgets import AMPLE_SECONDS
from tests.support.catalogue import find_in_database
from tests.support.draining import drain
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import select
from tests.support.protocol import RemoteWorker
from tests.support.shell import run

pytestmark = pytest.mark.django_db

SSN, OTHER_SSN = "-".join(["219", "09", "9999"]), "-".join(["457", "55", "5462"])
LONG_ID, SIMILAR_ID = "é" * 600 + "a", "é" * 600 + "b"


@pytest.fixture
def purger():
    """A user who may erase, but not reveal."""
    user = create_user("pat", "Viewers")
    user.user_permissions.add(Permission.objects.get(codename="purge"))
    return user


def erase(user, subject_type, subject_id):
    while True:
        report = erase_subject(user=user, subject_type=subject_type, subject_id=subject_id, reason="Request")
        if report.state == "finished":
            return report


def get_kept(report):
    return {kept.code: kept for kept in report.kept}


def place_hold(subject_type, subject_id):
    LegalHold.objects.create(subject_type=subject_type, subject_id=subject_id, reason="Lawsuit", placed_by="lea")


def create_masked_letters(**fields):
    """Return letters about `SSN` and `OTHER_SSN`, whose subject only a rule on a masked field finds."""
    SubjectRule.objects.create(subject_type="person", expression="body.ssn")
    letters = [create_letter(payload=json.dumps({"ssn": ssn}), **fields) for ssn in (SSN, OTHER_SSN)]
    scan.continue_scan(AMPLE_SECONDS)
    return letters


def report_failure(*subject_ids, name="task-1"):
    return RemoteWorker().fail(id=name, subjects=[{"type": "customer", "id": each} for each in subject_ids])


def fail_handler(*subject_ids, name="test.Fail"):
    @handles(name)
    def fail(_message):
        raise attribute(Terminal("no"), *(Subject("customer", each) for each in subject_ids))

    send(name, {})
    drain()
    return DeadLetter.objects.get(message_type=name)


def test_letter_whose_rule_reads_a_masked_field_is_erased(lead):
    _letter, other = create_masked_letters()
    assert preview_erasure(user=lead, subject_type="person", subject_id=SSN).letters == 1

    result = run("erase", "--subject", f"person:{SSN}", "--comment", "Request", "--yes", "--json")

    assert (result.code, json.loads(result.out)["letters"]) == (0, 1)
    assert DeadLetter.objects.get() == other
    assert not find_in_database(SSN)


def test_masked_letter_that_cannot_be_erased_is_reported(lead):
    letter, _other = create_masked_letters(status=RecoveryStatus.RECOVERING)

    report = erase(lead, "person", SSN)

    assert (report.letters, report.remaining_letters) == (0, 1)
    assert get_kept(report)["recovering"].letters == [str(letter.pk)]


def test_user_who_may_not_reveal_is_told_that_masked_letters_were_not_searched(lead, purger):
    create_masked_letters()

    right, wrong = (erase(purger, "person", guess) for guess in (SSN, "-".join(["123", "45", "6780"])))

    assert DeadLetter.objects.count() == 2
    assert right == wrong
    assert get_kept(right)["masked_subjects"].count == 2
    assert "masked_subjects" in get_kept(preview_erasure(user=purger, subject_type="person", subject_id=SSN))
    assert "masked_subjects" not in get_kept(erase(purger, "order", "7"))
    assert "masked_subjects" not in get_kept(erase(lead, "person", SSN))


def test_late_report_of_an_erased_masked_subject_is_not_stored(lead):
    SubjectRule.objects.create(subject_type="person", expression="body.ssn")
    erase(lead, "person", SSN)
    record = {"type": "a.B", "id": "1", "body": json.dumps({"ssn": SSN}), "failed_at": "2020-01-01T00:00:00Z"}

    RemoteWorker().send({"record_id": "0" * 32, "kind": "failure", "destination": "default", **record})

    assert not DeadLetter.objects.exists()


@pytest.mark.parametrize("fail", [report_failure, fail_handler])
def test_long_ids_are_told_apart(handlers, lead, fail):
    fail(LONG_ID, name="a.A")
    similar = fail(SIMILAR_ID, name="b.B")
    place_hold("customer", SIMILAR_ID)

    assert erase(lead, "customer", LONG_ID).letters == 1
    assert purge_letters(user=lead, dead_letter_ids=[similar.pk], reason="x").skipped
    assert DeadLetter.objects.get() == similar


def test_long_id_finds_its_page_and_its_letters(client, lead):
    letter = report_failure(LONG_ID)
    client.force_login(lead)

    for url, query in [("/subject/", {"type": "customer", "id": LONG_ID}), ("/letters/", {"subject": "customer:"})]:
        if "subject" in query:
            query["subject"] += LONG_ID
        assert letter.get_absolute_url() in client.get(url, query, follow=True).text


@pytest.mark.parametrize("cuts", [1, 2], ids=["by the dashboard", "by the client too"])
def test_id_that_an_earlier_version_has_cut_is_held_and_erased(lead, cuts):
    stored_id = LONG_ID
    for _ in range(cuts):
        stored_id = excerpt(stored_id, DEFAULT_LIMITS.subject)
    letter = create_letter(subjects=[("customer", stored_id)])
    place_hold("customer", LONG_ID)
    assert purge_letters(user=lead, dead_letter_ids=[letter.pk], reason="x").skipped
    LegalHold.objects.all().delete()

    assert erase(lead, "customer", LONG_ID).letters == 1


@pytest.mark.parametrize("count", [100, 101])
@pytest.mark.parametrize("fail", [report_failure, fail_handler])
def test_letter_with_too_many_subjects_says_so_and_is_kept_for_any_hold(handlers, client, lead, fail, count):
    letter = fail(*(f"c{number}" for number in range(count)))
    lacks_subjects = count > DEFAULT_LIMITS.subjects
    client.force_login(lead)

    assert bool(select(client.get(letter.get_absolute_url()), "[data-lacks-subjects]")) == lacks_subjects
    assert ("missing_subjects" in get_kept(erase(lead, "customer", "c100"))) == lacks_subjects

    place_hold("customer", "c100")
    assert bool(purge_letters(user=lead, dead_letter_ids=[letter.pk], reason="x").skipped) == lacks_subjects
    LegalHold.objects.all().delete()
    purge_letters(user=lead, dead_letter_ids=[letter.pk], reason="x")
    assert not DeadLetter.objects.exists()


def test_letter_whose_attempts_together_name_too_many_subjects_is_not_searched(handlers, lead):
    numbers = iter(range(120))

    @handles("test.Fail", max_attempts=2)
    def fail(_message):
        raise attribute(ValueError("no"), *(Subject("customer", number) for number in islice(numbers, 60)))

    send("test.Fail", {})
    while drain().messages:
        InboxMessage.objects.update(scheduled_for=database_now())

    assert get_kept(erase(lead, "customer", "59"))["missing_subjects"].count == 1


def test_number_goes_from_the_searches_in_the_audit_log(client, lead):
    create_letter(subjects=[("customer", "70011")])
    create_letter(subjects=[("order", "1")])
    client.force_login(lead)
    for query in ({"q": "70011"}, {"payload": "70011"}, {"q": "payload:70011"}, {"q": "id=70011"}):
        assert b"".join(client.get("/letters/export.csv", query | {"incomplete": "yes"}).streaming_content)
    runs.prepare(user=lead, scope=Matching(filters=LetterFilter.parse({"q": "70011"})))

    erase(lead, "customer", "70011")

    assert not find_in_database("70011")
    assert OperatorAction.objects.filter(action="export").count() == 4


def test_searches_for_other_numbers_and_subjects_stay(lead):
    for terms in ({"q": "700110"}, {"subject": "order:70011"}):
        runs.prepare(user=lead, scope=Matching(filters=LetterFilter.parse(terms)))
    entries = OperatorAction.objects.filter(action="run_prepare").order_by("pk").values_list("after", flat=True)
    labels = RecoveryRun.objects.order_by("pk").values_list("scope_label", "scope")
    before = list(entries.all()), list(labels.all())

    erase(lead, "customer", "70011")

    assert (list(entries.all()), list(labels.all())) == before


def test_notes_with_the_bare_number_stay_and_are_counted_and_linked(client, lead):
    on_letter, on_subject = create_letter(), create_letter(subjects=[("order", "1")])
    rollup.roll_up()
    add_note(dead_letter_id=on_letter.pk, user=lead, text="see also 70011")
    add_subject_note(subject_type="order", subject_id="1", user=lead, text="as in 70011.")
    add_note(group_id=get_letter_group(on_letter).pk, user=lead, text="not 700110, password=70011")
    add_note(dead_letter_id=create_letter().pk, user=lead, text="customer 70011 called")

    kept = get_kept(erase(lead, "customer", "70011"))["notes"]

    assert kept.count == 2
    assert set(kept.letters) == {str(on_letter.pk), str(on_subject.pk)}
    assert Note.objects.filter(text="see also 70011").exists()
