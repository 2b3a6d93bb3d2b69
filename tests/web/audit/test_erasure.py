"""A subject's ID can be erased from new audit entries, and nothing else in them can be changed."""

import re
from pathlib import Path
from urllib.parse import quote

import pytest
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.db import DatabaseError, connection, transaction

import deadletters
from deadletters.audit.log import Actor, record
from deadletters.contrib.alerts.models import AlertRule
from deadletters.erasure.copies import Copies
from deadletters.erasure.mentions import Mentions
from deadletters.erasure.services import erase_subject
from deadletters.management.subcommands.base import SystemUser
from deadletters.models import AuditText, LegalHold, OperatorAction, RecoveryPolicy
from queues.core.messages import stream_uuid
from queues.db import fetch_all
from tests.support.action_requests import REQUEST_BUILDERS, prepare_request
from tests.support.admin_rows import admin_url
from tests.support.factories import create_letter
from tests.support.html import get_form_data, get_text, select

pytestmark = pytest.mark.django_db

ANN = "ann@example.com"
LEA = Actor(name="lea", id="1")


def dump(*tables):
    return str([fetch_all(f"SELECT t::text FROM {table} t ORDER BY 1", []) for table in tables])


def erase_texts(subject_type, subject_id):
    return Copies(Mentions(subject_type, subject_id)).erase_audit_texts(AuditText.objects.all())


def assert_is_erased(minimum):
    entries = dump("deadletters_operator_actions")

    assert erase_texts("customer", ANN) >= minimum

    assert dump("deadletters_operator_actions") == entries
    assert "example.com" not in entries + dump("deadletters_audit_texts", "django_admin_log")
    assert erase_texts("customer", ANN) == 0


def test_only_the_log_module_writes_entries():
    writes = re.compile(
        r"\b(OperatorAction|AuditText)(\(\s*\w+=|\.objects\.\w*create)"
        r"|INSERT INTO deadletters_(operator_actions|audit_texts)"
    )
    files = (path for suffix in ("py", "sql") for path in Path(deadletters.__file__).parent.rglob(f"*.{suffix}"))

    assert [path.name for path in files if writes.search(path.read_text())] == ["log.py"]


@pytest.mark.slow
@pytest.mark.usefixtures("woken")
def test_comment_on_any_action_can_be_erased(admin_client):
    commented = set()
    for name in REQUEST_BUILDERS:
        with transaction.atomic():
            (url, data), _count = prepare_request(admin_client, name)
            admin_client.post(url, {**data, "reason": f"requested by {ANN}"})
            commented |= {entry.action for entry in OperatorAction.objects.filter(reason__contains=ANN)}
            assert_is_erased(0)
            transaction.set_rollback(True)

    assert commented >= {"purge", "triage", "bulk_triage", "reveal", "pause", "run_start"}


@pytest.mark.usefixtures("woken")
def test_searches_and_names_can_be_erased(admin_client, signed_in, stranger):
    create_letter(subjects=[("customer", ANN)])
    query = f"subject=customer:{quote(ANN)}"

    admin_client.get(f"/letters/export.csv?{query}&q={ANN}&payload={ANN}&attribute=payload.mail={ANN}&incomplete=yes")
    admin_client.get(f"/audit/export.csv?q={ANN}")
    admin_client.post("/letters/views", {"name": ANN.upper(), "query": query})
    admin_client.post("/runs/prepare", {"scope": "matching", "filter": query})
    admin_client.post(admin_url(LegalHold, "add"), {"subject_type": "customer", "subject_id": ANN, "reason": ANN})
    url = admin_url(RecoveryPolicy, "change", RecoveryPolicy.objects.first().pk)
    admin_client.post(url, {**get_form_data(admin_client.get(url), "#recoverypolicy_form"), "name": f"For {ANN}"})
    signed_in(stranger).get(f"/groups/of/{ANN}")

    assert set(OperatorAction.objects.values_list("action", flat=True)) == {
        *("export", "account_audit_export", "save_view", "run_prepare", "legal_hold_added", "policy_changed", "denied")
    }
    assert "example.com" not in dump("django_admin_log")
    assert_is_erased(7)


@pytest.mark.parametrize(
    ("subject_id", "text", "expected"),
    [
        (ANN, "for Ann@Example.com, not joann@example.com", "for [erased], not joann@example.com"),
        (ANN, "/?subject=customer%3Aann%40example.com&x", "/?subject=customer%3A[erased]&x"),
        ("42", "customer_42, customer 423 and 42 days", "customer_[erased], customer 423 and 42 days"),
        ("+49 30123456", "tel+49 30123456 %2B49+30123456", "tel[erased] [erased]"),
        ('a\\b"%_(', 'customer a\\b"%_( 100%_\\', "customer [erased] 100%_\\"),
        ("zoë@a", "zoë@a zo\\u00eb@a", "[erased] [erased]"),
    ],
)
def test_id_is_replaced_as_a_whole_word(subject_id, text, expected):
    record(actor=LEA, action="new_action", reason=text, after={"new": {"key": [text, 42]}})

    erase_texts("customer", subject_id)

    entry = OperatorAction.objects.get()
    assert (entry.reason, entry.after) == (expected, {"new": {"key": [expected, 42]}})


def test_stream_hash_and_target_of_a_hold_are_erased_but_not_the_entries_of_a_held_letter():
    hold = LegalHold.objects.create(dead_letter_id=create_letter().pk, reason="lawsuit", placed_by="lea")
    held = record(actor=LEA, action="triage", dead_letter_id=hold.dead_letter_id, reason="order 42")
    record(actor=LEA, action="unblock_stream", after={"stream": str(stream_uuid("order-42"))})
    record(actor=LEA, action="legal_hold_added", after={"subject_type": "order", "subject_id": "42", "reason": "x"})

    assert erase_texts("order", "42") == 2
    assert OperatorAction.objects.get(pk=held.pk).reason == "order 42"


def test_codes_and_grants_cannot_be_erased():
    record(actor=LEA, action="recover", after={"outcome": ANN})
    record(actor=LEA, action="user_changed", after={"groups": ANN})

    assert erase_texts("customer", ANN) == 0


def test_older_entries_are_counted_and_the_admin_history_is_erased(operator):
    OperatorAction.objects.create(action="purge", fixed_reason=f"for {ANN}")
    OperatorAction.objects.create(action="export", fixed_after={"filter": f"Subject: customer:{ANN}"})
    OperatorAction.objects.create(action="foreign", fixed_before=[ANN])
    OperatorAction.objects.create(action="purge", fixed_reason=f"for jo{ANN}")
    content_type = ContentType.objects.get_for_model(AlertRule)
    LogEntry.objects.create(user=operator, content_type=content_type, object_repr=ANN, action_flag=CHANGE)

    report = erase_subject(user=SystemUser(), subject_type="customer", subject_id=ANN, reason="request")

    assert [kept.count for kept in report.kept if kept.code == "audit_log"] == [3]
    assert ANN not in dump("django_admin_log")


def test_entry_is_searchable_until_it_is_visibly_erased(page):
    record(actor=LEA, action="purge", reason=f"requested by {ANN}")
    assert select(page.get("/audit/", {"q": ANN}), ".audit-reason")

    erase_texts("customer", ANN)

    assert not select(page.get("/audit/", {"q": ANN}), ".audit-reason")
    response = page.get("/audit/")
    assert get_text(response, ".audit-reason") == "requested by [erased]"
    assert select(response, ".audit-erased time")


def test_database_allows_nothing_but_erasure():
    record(actor=LEA, action="triage", reason="not approved", after={"owner": "vera"})

    for change in [
        "UPDATE {} SET reason = 'approved'",
        "UPDATE {} SET reason = '%'",
        "UPDATE {} SET reason = 'not approve_'",
        "UPDATE {} SET reason = 'not approved[erased]'",
        "UPDATE {} SET reason = 'yes [erased]'",
        "UPDATE {} SET after = NULL",
        "UPDATE {} SET before = '\"[erased]\"'",
        "UPDATE {} SET after = jsonb_build_object('owner', 'olga')",
        "UPDATE {} SET id = id + 1",
        "DELETE FROM {}",
        "TRUNCATE {} CASCADE",
    ]:
        with pytest.raises(DatabaseError, match="append-only"), transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(f"SET CONSTRAINTS ALL IMMEDIATE; {change.format('deadletters_audit_texts')}")

    AuditText.objects.update(reason="[erased] approved")
    AuditText.objects.update(erased_at=None)
    assert OperatorAction.objects.get().erased_at
