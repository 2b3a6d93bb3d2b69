"""An erasure keeps and holds an unresolved letter that another subject of the same type shares."""

import json

import pytest
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.connectors.importing.storage import store_messages
from deadletters.erasure import services
from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERED, RECOVERING
from deadletters.models import DeadLetter, DeadLetterSubject, Erasure, OperatorAction, SubjectRule
from deadletters.notes.services import add_note_and_hold
from deadletters.recovery import services as runs
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.preview import build_preview
from deadletters.recovery.restores import hold_backup, release_backup
from deadletters.subjects import scan
from deadletters.subjects.queries import get_subject_key
from deadletters.web.overview.backlog import get_backlog
from queues import Failure, Subject, Terminal
from queues.models import Stream
from tests.db.erasure.test_erasure import erase, get_kept, hold
from tests.db.erasure.test_missed_letters import OTHER_SSN, SSN, fail_handler
from tests.db.recovery.test_noted_letters import deploy_and_wait
from tests.db.recovery.test_pausing import by_deploy, by_policy, by_retry_now, get_decision
from tests.db.recovery.test_pausing import shop as shop
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.factories import create_letter
from tests.support.html import get_form_data, select
from tests.support.runs import drain_inbox, start_run
from tests.support.scheduling import refreshed

pytestmark = pytest.mark.django_db

BOTH = [("customer", "ash"), ("customer", "birch")]
SUBJECT = {"type": "customer", "id": "ash"}


def preview(user, subject_id="ash", subject_type="customer", **options):
    return services.preview_erasure(user=user, subject_type=subject_type, subject_id=subject_id, **options)


def share(letter):
    for position, (subject_type, subject_id) in enumerate(BOTH, 10):
        key = get_subject_key(subject_type, subject_id)
        DeadLetterSubject.objects.create(
            dead_letter=letter, position=position, type=subject_type, id=subject_id, subject_key=key
        )


def get_state(letter):
    return DeadLetter.objects.values_list("recovery_status", "hold_reason").get(pk=letter.pk)


def by_command(_client):
    result = shell.run("erase", "--subject", "customer:ash", "--comment", "Request", "--yes")
    assert result.code == 1
    return result.out


def by_api(_client):
    return APIClient("Leads").post("subjects/erasure/", {**SUBJECT, "count": 1, "comment": "Request"}).text


def on_page(client):
    url = "/subject/erase?type=customer&id=ash"
    response = client.post(url, {**get_form_data(client.get(url), "#erasure form"), "reason": "Request"})
    return str(select(response, "#kept a"))


@pytest.mark.parametrize("interface", [by_command, by_api, on_page])
def test_shared_letter_is_kept_held_and_listed(handlers, client, lead, interface):
    shared, _own = fail_handler("ash", "birch", name="a.A"), fail_handler("ash", name="b.B")
    client.force_login(lead)

    assert str(shared.pk) in interface(client)

    assert DeadLetter.objects.get() == shared
    assert get_state(shared) == (HELD, "erased")
    assert get_decision(shared).needs_attention
    assert OperatorAction.objects.get(action="erase_hold").dead_letter_id == shared.pk


def test_preview_predicts_which_letters_are_kept_and_holds_nothing(lead):
    kept = [create_letter(subjects=BOTH, status=status) for status in (OPEN, HELD)]
    for status in (RECOVERED, GIVEN_UP):
        create_letter(subjects=BOTH, status=status)
    create_letter(subjects=[("customer", "ash"), ("order", "1"), ("order", "2")])

    before = preview(lead)
    assert get_state(kept[0]) == (OPEN, None)
    after = erase(lead, "ash")

    for report in (before, after):
        assert (report.letters, report.remaining_letters, get_kept(report)["shared"]) == (3, 2, 2)
    assert before.other_subjects[0] == {"type": "customer", "id": "birch", "letters": 2}
    assert set(DeadLetter.objects.all()) == set(kept)


def test_preview_of_more_letters_than_it_reads_judges_the_rest_by_their_links(lead, monkeypatch):
    monkeypatch.setattr(services, "MAX_UNSEEN", 1)
    for subjects in (BOTH, BOTH, BOTH, BOTH[:1]):
        create_letter(subjects=subjects)

    assert (preview(lead).letters, preview(lead).remaining_letters) == (1, 3)


@pytest.mark.sweep
@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("sender", [by_deploy, by_policy, by_retry_now])
def test_automation_does_not_send_a_shared_letter(shop, lead, sender, is_queued):
    letter, schedule = sender(shop, lead)
    share(letter)
    if is_queued and sender is not by_retry_now:
        schedule()
        dispatch_runs(AMPLE_SECONDS)
        assert refreshed(letter).recovery_status == RECOVERING

    report = erase(lead, "ash")
    deploy_and_wait(shop)

    assert get_kept(report)["shared"] == 1
    assert shop.calls == 0
    assert [row.share.letters for row in get_backlog(now=timezone.now()).needing_attention] == [1]


def test_recovery_by_an_operator_goes_on_and_its_failure_holds_the_letter(shop, lead):
    (letter,) = shop.fail(Terminal("declined"))
    share(letter)
    recover(dead_letter_id=letter.pk, user=lead)

    assert get_kept(erase(lead, "ash"))["recovering"] == 1
    shop.error = Terminal("declined")
    drain_inbox()

    assert refreshed(letter).occurrence_count == 2
    assert get_state(letter) == (HELD, "erased")


def test_run_that_started_before_the_erasure_skips_a_shared_letter(shop, lead):
    (letter,) = shop.fail(Terminal("declined"))
    share(letter)
    start_run(lead)

    erase(lead, "ash")
    dispatch_runs(AMPLE_SECONDS)

    assert get_state(letter) == (HELD, "erased")


def test_hold_outlasts_a_note_a_restore_and_a_repeated_erasure(lead):
    letter = create_letter(subjects=BOTH)
    erase(lead, "ash")

    add_note_and_hold(dead_letter_id=letter.pk, user=lead, text="Asked the shop")
    hold_backup(user=lead)
    release_backup(user=lead)
    assert get_state(letter) == (HELD, "erased")

    erase(lead, "ash")
    assert OperatorAction.objects.filter(action="erase_hold").count() == 1


def test_shared_letter_under_a_legal_hold_is_held_too(lead):
    letter = create_letter(subjects=BOTH)
    hold(subject_type="customer", subject_id="birch")

    assert get_kept(erase(lead, "ash"))["legal_hold"] == 1
    assert get_state(letter) == (HELD, "erased")


def test_unblocking_streams_does_not_delete_a_shared_letter(lead):
    letter = create_letter(subjects=BOTH, stream_id=get_subject_key("stream", "1"))
    Stream.objects.create(queue="wh_inbox", stream_id=letter.stream_id, due_at=timezone.now(), held_by=letter.pk)

    assert preview(lead).released is None
    assert get_kept(erase(lead, "ash", unblock_streams=True))["shared"] == 1
    assert Stream.objects.get().held_by == letter.pk


def test_letter_is_erased_once_it_is_resolved(lead):
    letter = create_letter(subjects=BOTH)
    erase(lead, "ash")
    change_letter(dead_letter_id=letter.pk, user=lead, action="give_up")

    assert erase(lead, "ash").letters == 1


@pytest.mark.parametrize(("has_key", "erased_count"), [(True, 1), (False, 0)])
def test_letter_is_erased_with_its_last_subject(lead, has_key, erased_count):
    create_letter(subjects=BOTH)
    erase(lead, "ash")
    if not has_key:
        Erasure.objects.update(key_id="lost", digest="unknown")

    assert preview(lead, "birch").letters == erased_count
    assert erase(lead, "birch").letters == erased_count


def test_subject_that_has_returned_since_its_erasure_keeps_its_new_work(lead):
    erase(lead, "birch")
    create_letter(subjects=BOTH, dead_lettered_at=timezone.now())

    assert erase(lead, "ash").letters == 0


def test_masked_subject_shares_a_letter(lead):
    SubjectRule.objects.create(subject_type="person", expression="body.people[].ssn")
    payloads = [json.dumps({"people": [{"ssn": ssn} for ssn in ssns]}) for ssns in ([SSN, OTHER_SSN], [SSN, SSN])]
    shared, _own = (create_letter(payload=payload) for payload in payloads)
    scan.continue_scan(AMPLE_SECONDS)

    for report in (preview(lead, SSN, "person"), erase(lead, SSN, "person")):
        assert (report.letters, get_kept(report)["shared"]) == (1, 1)
    assert get_state(shared) == (HELD, "erased")


@pytest.mark.parametrize("is_named", [True, False], ids=["named", "rule"])
def test_late_report_of_a_shared_failure_is_held_until_both_subjects_are_erased(lead, settings, is_named):
    memory = configure_memory_connector(settings, SUBJECT_RULES=[{"subject": "customer", "id": "body.to"}])
    failure = Failure(message="no", subjects=tuple(Subject(*subject) for subject in BOTH) * is_named)
    body = json.dumps({"cc" if is_named else "to": ["ash", "birch"]}).encode()
    late, later = (build_message(identity=name, failed_at=timezone.now(), failure=failure, body=body) for name in "ab")
    erase(lead, "ash")

    for _ in range(2):  # A source can deliver a report twice.
        store_messages(memory, [late])
        assert get_state(DeadLetter.objects.get()) == (HELD, "erased")
    assert get_kept(erase(lead, "ash"))["shared"] == 1

    erase(lead, "birch")
    store_messages(memory, [later])
    assert not DeadLetter.objects.exists()


def test_release_by_filter_keeps_the_hold(handlers, client):
    shared = fail_handler("ash", "birch")
    by_command(client)

    shell.run("release", "--all", "--status", "held", "--yes")
    assert get_state(shared) == (HELD, "erased")

    shell.run("release", shared.pk)
    assert get_state(shared) == (OPEN, None)


def test_hold_outlasts_a_note_during_a_recovery(shop, lead):
    (letter,) = shop.fail(Terminal("declined"))
    share(letter)
    erase(lead, "ash")
    recover(dead_letter_id=letter.pk, user=lead)

    add_note_and_hold(dead_letter_id=letter.pk, user=lead, text="Asked the shop")
    shop.error = Terminal("declined")
    drain_inbox()

    assert get_state(letter) == (HELD, "erased")


def test_review_of_a_run_counts_the_letters_that_an_erasure_holds(lead):
    shared, other = create_letter(subjects=BOTH), create_letter(status=HELD)
    erase(lead, "ash")

    def count_erased(*letters):
        run_id = runs.prepare(user=lead, scope=Letters(ids=[letter.pk for letter in letters]))
        return [risk.count for risk in build_preview(run_id).risks if risk.key == "erased"]

    assert count_erased(shared, other) == [1]
    assert count_erased(other) == []
