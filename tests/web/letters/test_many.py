"""The triage of many letters: exactly the picked or those that match, confirmed by their number, each audited."""

import html
import re
from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.filters import LetterFilter
from deadletters.letters import services
from deadletters.letters.services import bulk
from deadletters.models import DeadLetter, Disposition, Note, OperatorAction, RecoveryRun, RecoveryStatus
from tests.support.bulk import confirm, request_confirmation, statuses
from tests.support.factories import NOON, create_letter, create_user

pytestmark = pytest.mark.django_db

OPEN, HELD, GIVEN_UP = RecoveryStatus.PENDING, RecoveryStatus.HELD, RecoveryStatus.PERMANENTLY_FAILED


def said(page):
    return page.get("/letters/").content.decode()


def test_all_that_match_are_exactly_those_and_the_filter_survives_to_the_end(page):
    wanted = [create_letter(message_type="a", error="needle", dead_lettered_at=NOON).pk for _ in range(5)]
    create_letter(message_type="a", error="hay", dead_lettered_at=NOON)
    create_letter(message_type="a", error="needle", dead_lettered_at=NOON - timedelta(days=9))
    for _ in range(20):
        create_letter(message_type="b", error="needle", dead_lettered_at=NOON)
    query = "type=a&q=needle&since=2026-01-14"

    asked = request_confirmation(page, scope="matching", filter=query)
    content = asked.content.decode()
    assert "Hold 5 letters" in content
    assert "Type: a, Text: needle, Since: 2026-01-14 00:00 UTC" in content
    assert not OperatorAction.objects.exists()

    response = confirm(page, asked, reason="night shift")
    assert response.headers["Location"] == f"/letters/?{query}"
    held = DeadLetter.objects.filter(recovery_status=HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)
    assert set(held.values_list("pk", flat=True)) == set(wanted)
    assert "Held 5 of 5 letters." in said(page)


def test_each_letter_and_the_whole_are_audited_with_the_reason(page):
    one, two = create_letter(), create_letter(status=HELD)
    confirm(page, request_confirmation(page, "give_up", scope="matching", filter="q=no+such"), reason="a lost cause")

    whole = OperatorAction.objects.get(action="triage_many")
    assert whole.after == {"verb": "give_up", "letters": 2, "scope": "Dead letters (Text: no such)"}
    each = {action.dead_letter_id: action for action in OperatorAction.objects.filter(action="triage")}
    assert each[one.pk].before == {"operator_disposition": 0, "recovery_status": 0}
    assert each[two.pk].after == {"operator_disposition": 3, "recovery_status": 4}
    assert {action.reason for action in [whole, *each.values()]} == {"a lost cause"}
    assert ", 2 letters" in page.get("/audit/").content.decode()


def test_no_filter_is_never_everything_unless_everything_is_said(page):
    create_letter()

    for form in (
        {},
        {"scope": "matching"},
        {"scope": "matching", "filter": ""},
        {"scope": "matching", "filter": "size=25"},
    ):
        for address in ("/letters/many", "/letters/many/do"):
            assert page.post(address, {"verb": "hold", **form}).status_code == 422
    assert request_confirmation(page, scope="everything", filter="status=open").status_code == 422
    assert request_confirmation(page, scope="everything", filter="").context["n"] == 1
    assert statuses() == [OPEN]


@pytest.mark.parametrize("query", ["stauts=open", "status=zombie", "status=open&status=held"])
def test_a_filter_that_is_not_understood_is_refused_and_nothing_is_done(page, query):
    create_letter()

    response = request_confirmation(page, scope="matching", filter=query)
    assert response.status_code == 422
    assert "Nothing was done." in response.content.decode()


def test_a_run_of_everything_and_of_the_picked_takes_the_same_forms(page):
    letter = create_letter()

    page.post("/runs/prepare", {"scope": "everything", "filter": ""})
    page.post("/runs/prepare", {"scope": "picked", "letter": [str(letter.pk)], "filter": "status=open"})
    refused = page.post("/runs/prepare", {"scope": "everything", "filter": "status=open"})
    assert [run.scope for run in RecoveryRun.objects.order_by("created_at")] == [
        {"filter": {}},
        {"letters": [str(letter.pk)]},
    ]
    assert refused.status_code == 422


def test_who_is_picked_is_changed_and_nobody_else(page):
    picked = [create_letter(), create_letter()]
    create_letter()

    asked = request_confirmation(page, scope="picked", letter=[str(each.pk) for each in picked], filter="status=open")
    response = confirm(page, asked)
    assert response.headers["Location"] == "/letters/?status=open"
    assert set(DeadLetter.objects.filter(recovery_status=HELD)) == set(picked)


def test_other_letters_by_now_are_409_with_the_new_number_and_nothing_done(page):
    create_letter()
    gone = create_letter()
    asked = request_confirmation(page, scope="matching", filter="status=open")
    DeadLetter.objects.filter(pk=gone.pk).update(recovery_status=HELD)

    response = confirm(page, asked)
    assert response.status_code == 409
    assert "Other letters match by now: 1." in response.content.decode()
    assert statuses() == [OPEN, HELD]
    confirm(page, response)
    assert statuses() == [HELD, HELD]


def test_letters_that_die_after_it_was_asked_are_left_out(page):
    create_letter()
    asked = request_confirmation(page, scope="matching", filter="status=open")
    late = create_letter(dead_lettered_at=timezone.now() + timedelta(hours=1))

    assert confirm(page, asked).status_code == 302
    assert DeadLetter.objects.get(pk=late.pk).recovery_status == OPEN


@pytest.mark.parametrize(
    ("until", "ends"), [("", NOON), ("2026-01-01", NOON - timedelta(days=14, hours=12)), ("2999-01-31", NOON)]
)
def test_a_frozen_filter_ends_now_or_sooner(until, ends):
    filters = LetterFilter(until=until).frozen_at(NOON)

    assert filters.times(NOON + timedelta(days=9))[1] == ends


@pytest.mark.parametrize(("n", "is_typed"), [(100, False), (101, True)])
def test_a_hundred_letters_are_confirmed_without_their_number_and_more_with_it(page, n, is_typed):
    for _ in range(n):
        create_letter()
    asked = request_confirmation(page, scope="matching", filter="status=open")

    assert (f"Type how many letters they are: {n}" in asked.content.decode()) is is_typed
    assert confirm(page, asked).status_code == (422 if is_typed else 302)
    assert statuses() == [OPEN if is_typed else HELD] * n


def test_above_the_threshold_the_number_is_typed(page, monkeypatch):
    monkeypatch.setattr(bulk, "CONFIRM_ABOVE", 1)
    for _ in range(2):
        create_letter()
    asked = request_confirmation(page, scope="matching", filter="status=open")
    assert "Type how many letters they are: 2" in asked.content.decode()

    for typed in ("", "1", "two"):
        response = confirm(page, asked, typed=typed, reason="kept")
        assert response.status_code == 422
        assert 'value="kept"' in response.content.decode()
    assert statuses() == [OPEN, OPEN]
    assert confirm(page, asked, typed=" 2 ").status_code == 302
    assert statuses() == [HELD, HELD]


def test_more_than_one_call_may_triage_is_refused(page, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_LETTERS", 1)
    for _ in range(2):
        create_letter()

    response = request_confirmation(page, scope="matching", filter="status=open")
    assert response.status_code == 422
    assert "More than 1 letters match; narrow it down." in response.content.decode()


def test_letters_that_cannot_be_changed_so_are_left_alone_and_said_by_why(page):
    letters = [
        create_letter(status=status)
        for status in (OPEN, HELD, RecoveryStatus.RECOVERED, RecoveryStatus.RECOVERED, GIVEN_UP)
    ]
    letters.append(create_letter(status=HELD, operator_disposition=Disposition.HOLD_INDEFINITELY))

    confirm(page, request_confirmation(page, scope="picked", letter=[str(each.pk) for each in letters]))
    assert "Held 2 of 6 letters. Left alone: 2 recovered, 1 given up, 1 already up to date." in said(page)
    assert OperatorAction.objects.filter(action="triage").count() == 2


@pytest.mark.parametrize(
    ("verb", "before", "after"),
    [("hold", OPEN, HELD), ("release", HELD, OPEN), ("give_up", OPEN, GIVEN_UP), ("reopen", GIVEN_UP, OPEN)],
)
def test_each_decision_does_what_it_does_to_one_letter(page, operator, verb, before, after):
    one, other = create_letter(status=before), create_letter(status=before)
    changes = {"operator_disposition": bulk.next_disposition(0, bulk.DECISIONS[verb])}
    services.change_letter(dead_letter_id=other.pk, user=operator, changes=changes)

    confirm(page, request_confirmation(page, verb, scope="picked", letter=[str(one.pk)]))
    columns = ("recovery_status", "operator_disposition", "row_version", "next_recovery_at")
    rows = DeadLetter.objects.values_list(*columns)
    assert rows.get(pk=one.pk)[:3] == rows.get(pk=other.pk)[:3]
    assert (rows.get(pk=one.pk)[3] is None) == (rows.get(pk=other.pk)[3] is None)
    assert DeadLetter.objects.get(pk=one.pk).recovery_status == after


@pytest.mark.parametrize(
    ("verb", "before", "offered", "after"),
    [
        ("hold", OPEN, "Release 2 letters…", OPEN),
        ("release", HELD, "Hold 2 letters…", HELD),
        ("give_up", OPEN, "Reopen 2 letters…", OPEN),
        ("reopen", GIVEN_UP, "Give up 2 letters…", GIVEN_UP),
    ],
)
def test_after_a_decision_the_opposite_is_offered_for_exactly_what_it_changed(page, verb, before, offered, after):
    changed = [create_letter(status=before) for _ in range(2)]
    left = create_letter(status=RecoveryStatus.RECOVERED)
    confirm(page, request_confirmation(page, verb, scope="picked", letter=[str(each.pk) for each in [*changed, left]]))

    address, words = re.search(r'href="(/letters/many[^"]*)">([^<]*)<', said(page)).groups()
    assert words == offered
    asked = page.get(html.unescape(address))
    assert set(asked.context["chosen"].ids) == {each.pk for each in changed}
    confirm(page, asked)
    assert set(DeadLetter.objects.filter(recovery_status=after)) == set(changed)


def test_no_opposite_is_offered_where_nothing_was_decided_or_too_many_were(page, monkeypatch):
    letter = create_letter()
    picked = {"scope": "picked", "letter": [str(letter.pk)]}
    confirm(page, request_confirmation(page, "release", **picked))
    assert "/letters/many?" not in said(page)

    asked = request_confirmation(page, **picked)
    monkeypatch.setattr("deadletters.web.letters.bulk.MAX_UNDO_LETTERS", 0)
    confirm(page, asked)
    assert "Held 1 of 1 letter." in (content := said(page))
    assert "/letters/many?" not in content


def test_what_somebody_decided_after_it_was_asked_is_not_decided_again(page):
    held, free = create_letter(), create_letter()
    asked = request_confirmation(page, "give_up", scope="picked", letter=[str(held.pk), str(free.pk)])
    services.bulk_triage(
        user=create_user("mei", "Operators"), ids=[held.pk], action=services.BulkAction(name="hold"), description="one"
    )

    confirm(page, asked)

    assert "Given up 1 of 2 letters. Left alone: 1 changed by another user." in said(page)
    assert DeadLetter.objects.get(pk=held.pk).operator_disposition == Disposition.HOLD_INDEFINITELY
    assert DeadLetter.objects.get(pk=free.pk).recovery_status == RecoveryStatus.PERMANENTLY_FAILED

    confirm(page, request_confirmation(page, "give_up", scope="picked", letter=[str(held.pk)]))
    assert DeadLetter.objects.get(pk=held.pk).recovery_status == RecoveryStatus.PERMANENTLY_FAILED


def test_whom_somebody_assigned_after_it_was_asked_stays_the_owner(page):
    taken, free = create_letter(), create_letter()
    asked = request_confirmation(page, "assign", scope="picked", letter=[str(taken.pk), str(free.pk)])
    services.change_letter(dead_letter_id=taken.pk, user=create_user("mei", "Operators"), changes={"owner": "mei"})

    confirm(page, asked, value="vera")

    assert "Assigned 1 of 2 letters. Left alone: 1 assigned by another user." in said(page)
    assert [DeadLetter.objects.get(pk=letter.pk).owner for letter in (taken, free)] == ["mei", "vera"]

    confirm(page, request_confirmation(page, "assign", scope="picked", letter=[str(taken.pk)]), value="vera")
    assert DeadLetter.objects.get(pk=taken.pk).owner == "vera"


def test_an_owner_is_assigned_and_a_note_written_on_each(page):
    one, two = create_letter(owner="olga"), create_letter()
    picked = {"scope": "picked", "letter": [str(one.pk), str(two.pk)]}

    confirm(page, request_confirmation(page, "assign", **picked), value=" olga ")
    assert "Assigned 1 of 2 letters. Left alone: 1 already up to date." in said(page)
    confirm(page, request_confirmation(page, "note", **picked), value="called the bank")
    assert {note.dead_letter_id: note.text for note in Note.objects.all()} == dict.fromkeys(
        (one.pk, two.pk), "called the bank"
    )
    assert DeadLetter.objects.get(pk=two.pk).owner == "olga"
    assert OperatorAction.objects.filter(action="note").count() == 2


def test_a_bad_owner_or_note_is_422_with_what_was_typed_and_nothing_done(page):
    letter = create_letter()
    picked = {"scope": "picked", "letter": [str(letter.pk)]}

    long = confirm(page, request_confirmation(page, "assign", **picked), value="x" * 151)
    empty = confirm(page, request_confirmation(page, "note", **picked), value=" ")
    assert (long.status_code, empty.status_code) == (422, 422)
    assert "x" * 151 in long.content.decode()
    assert "A note needs some text." in empty.content.decode()
    assert request_confirmation(page, "burn", **picked).status_code == 422
    assert not OperatorAction.objects.exists()


def test_letters_are_triaged_in_batches_and_the_gone_are_counted(operator, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_ROWS", 2)
    made = [create_letter().pk for _ in range(5)]
    survivor = create_letter()
    superseded = create_letter(source_id=survivor.source_id, superseded_by=survivor.pk)

    done = services.bulk_triage(
        user=operator, ids=[*made, superseded.pk], action=services.BulkAction(name="hold"), description="six"
    )
    assert (done.count, dict(done.skipped)) == (5, {"gone": 1})
    assert OperatorAction.objects.filter(action="triage_many").count() == 1


def test_it_takes_few_statements_for_many_letters(operator, django_assert_max_num_queries):
    made = [create_letter().pk for _ in range(40)]

    with django_assert_max_num_queries(14):
        services.bulk_triage(user=operator, ids=made, action=services.BulkAction(name="hold"), description="forty")


def test_the_list_offers_it_by_right_and_without_script(page, signed_in, viewer):
    create_letter()

    content = page.get("/letters/", {"status": "open"}).content.decode()
    for part in ('name="scope" value="picked" checked', 'value="matching"', 'name="filter" value="status=open"'):
        assert part in content
    assert 'value="everything"' in page.get("/letters/").content.decode()
    assert 'id="pick"' not in signed_in(viewer).get("/letters/").content.decode()
