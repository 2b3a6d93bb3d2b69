"""An audit entry says what has changed, and to what."""

from unittest.mock import Mock

import pytest
from django.db import OperationalError

from deadletters.audit import log
from deadletters.erasure.services import erase_subject
from deadletters.groups import rollup
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.letters.services import bulk
from deadletters.lifecycle.rules import HELD
from deadletters.models import FailureGroup, LegalHold, OperatorAction
from tests.support.admin_rows import SECRET, admin_url
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import get_text, select

pytestmark = pytest.mark.django_db


def get_sentences(client):
    return [get_text(sentence) for sentence in select(client.get("/audit/"), ".audit-sentence")]


def test_legal_hold_names_its_subject_until_that_is_erased(admin_client, admin_user):
    create_letter(subjects=[("customer", "70033")])
    hold = {"subject_type": "customer", "subject_id": "70033", "reason": "Lawsuit"}
    admin_client.post(admin_url(LegalHold, "add"), hold)
    admin_client.post(admin_url(LegalHold, "change", LegalHold.objects.get().pk), hold | {"lift": "on"})

    assert get_sentences(admin_client) == [
        "admin lifted the legal hold on customer 70033",
        "admin placed a legal hold on customer 70033",
    ]

    erase_subject(user=admin_user, subject_type="customer", subject_id="70033", reason="Asked")

    for url in ("/audit/", "/admin/", admin_url(LegalHold, "changelist")):
        assert "70033" not in admin_client.get(url).text


def test_legal_hold_on_a_secret_is_masked(admin_client):
    hold = {"subject_type": "api_key", "subject_id": SECRET, "reason": "Lawsuit", "confirm": "on"}

    response = admin_client.post(admin_url(LegalHold, "add"), hold, follow=True)

    assert SECRET not in response.text
    assert SECRET not in admin_client.get("/audit/").text


@pytest.mark.parametrize(
    ("action", "before", "after", "sentence"),
    [
        ("user_changed", {"is_active": "True"}, {"is_active": "False"}, "deactivated the user “x”"),
        ("user_changed", {"is_active": "False"}, {"is_active": "True"}, "reactivated the user “x”"),
        ("user_changed", {"groups": "A"}, {"groups": "A, B"}, "changed the user “x” (added B)"),
        ("user_changed", {"is_staff": "False"}, {"is_staff": "True"}, "(staff status from no to yes)"),
        ("policy_changed", {"max_recoveries": 3}, {"max_recoveries": 5}, "(limit from 3 to 5)"),
        ("alert_rule_changed", {"source": ""}, {"source": "wh_inbox"}, "(source set to Inbox)"),
    ],
)
def test_sentence_says_what_has_changed(admin_client, action, before, after, sentence):
    log.record(actor=log.Actor(name="lea"), action=action, before={"name": "x", **before}, after={"name": "x", **after})

    assert get_sentences(admin_client)[0].endswith(sentence)


def test_details_leave_out_unchanged_and_empty_values_but_not_a_changed_secret(admin_client):
    before = {"id": 1, "name": "x", "minutes": 5, "threshold": 1, "source": "", "token": "a"}
    after = before | {"minutes": 0, "token": "b", "channel": None}
    log.record(actor=log.Actor(name="lea"), action="alert_rule_changed", before=before, after=after)

    labels = [get_text(label) for label in select(admin_client.get("/audit/"), ".audit dt")]

    assert sorted(labels) == ["Action", "Minutes", "Token"]


@pytest.mark.parametrize("batch_rows", [500, 3])
def test_bulk_action_counts_the_letters_that_it_has_changed(page, operator, monkeypatch, batch_rows):
    monkeypatch.setattr(bulk, "BATCH_ROWS", batch_rows)
    ids = [create_letter().pk for _ in range(6)] + [create_letter(status=HELD).pk, create_letter(status=3).pk]
    bulk.bulk_triage(user=create_user("ann", "Operators"), ids=ids[6:7], action="hold", description="")

    bulk.bulk_triage(user=operator, ids=ids, action="hold", description="Selected letters")

    assert get_sentences(page)[0] == "olga applied “Hold” to 6 letters"


def test_interrupted_bulk_action_leaves_an_entry_with_its_selection(page, operator, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_ROWS", 3)
    monkeypatch.setattr(bulk, "find_refused_retries", Mock(side_effect=[set(), OperationalError]))
    ids = [create_letter().pk for _ in range(8)]

    with pytest.raises(OperationalError):
        bulk.bulk_triage(user=operator, ids=ids, action="hold", description="Status: Open")

    assert "olga began to apply “Hold” to 8 selected letters" in get_sentences(page)
    assert OperatorAction.objects.filter(after__scope="Status: Open").exists()


def test_unmerge_records_what_the_kept_group_has_lost(operator):
    letters = [create_letter(error="KeyError: total"), create_letter(error="OSError: full")]
    rollup.roll_up()
    kept, merged = map(get_letter_group, letters)
    FailureGroup.objects.filter(pk=merged.pk).update(owner="bob")
    merge_groups(target_id=kept.pk, merged_ids=[merged.pk], user=operator)

    unmerge_group(group_id=merged.pk, user=operator)

    entry = OperatorAction.objects.get(action="unmerge_group")
    assert entry.before == {"owner": "bob"}
    assert entry.after == {"group": str(merged.pk), "owner": None}


def test_result_of_an_erasure_names_no_table(admin_user):
    letter = create_letter(subjects=[("customer", "acme-70033")])
    letter.notes.create(text="Ask acme-70033", author="olga")
    LegalHold.objects.create(dead_letter_id=letter.pk, reason="Lawsuit", placed_by="lea")

    report = erase_subject(user=admin_user, subject_type="customer", subject_id="acme-70033", reason="Asked")

    assert "other_rows" in [kept.code for kept in report.kept]
    assert [kept.reason for kept in report.kept if "_" in kept.reason] == []
