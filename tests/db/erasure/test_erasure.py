"""Erasing a subject leaves its ID only where the report says so, and damages nothing else."""

import json
from datetime import timedelta
from urllib.parse import urlencode
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Letters, Matching
from deadletters.connectors.importing.storage import store_messages
from deadletters.contents.errors import fingerprints
from deadletters.contents.payloads.patches import Patch
from deadletters.contrib.alerts.models import AlertRule
from deadletters.contrib.alerts.services import check_rules
from deadletters.erasure import steps
from deadletters.erasure.services import erase_subject, preview_erasure
from deadletters.groups import rollup
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.letters import search_index, services
from deadletters.letters.saved_views import create_view
from deadletters.letters.services import retention
from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.models import (
    ConnectorState,
    DeadLetter,
    Erasure,
    FailureGroup,
    LegalHold,
    Note,
    OperatorAction,
    RecoveryRun,
    RecoveryStatus,
    RunState,
    SavedView,
    SourceLimit,
    SubjectCount,
    SubjectRule,
)
from deadletters.notes import services as note_services
from deadletters.recovery import services as runs
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.subjects.queries import get_subject_key
from queues import Failure, Subject, Terminal, attribute, handles, send
from queues.models import (
    DeadLetterSubscription,
    DeliveryLogEntry,
    Destination,
    DueWork,
    InboxMessage,
    OutboxMessage,
    PerspectiveCursor,
    StoredEvent,
    Stream,
)
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.catalogue import find_in_database
from tests.support.connectors import build_message, configure_memory_connector, create_worker
from tests.support.draining import drain
from tests.support.factories import create_letter, create_run, create_user
from tests.support.grouping import get_letter_group
from tests.support.locking import run_concurrently, run_in_lock_order

pytestmark = pytest.mark.django_db

EMAIL = "Zoë.Ash+shop@mail.example"
NAME = "Ashgrove"
"""Personal data other than the ID, which only the subject's letters and their copies contain."""
CUSTOMER = [("customer", EMAIL)]


def erase(user, subject_id=EMAIL, subject_type="customer", **options):
    options = {"reason": "request", "seconds": 60, **options}
    return erase_subject(user=user, subject_type=subject_type, subject_id=subject_id, **options)


def get_kept(report):
    return {kept.code: kept.count for kept in report.kept if kept.tables}


def hold(**target):
    return LegalHold.objects.create(**{"reason": "lawsuit", "placed_by": "lea", **target})


def log_attempt(**fields):
    return DeliveryLogEntry.objects.create(
        source="wh_inbox", message_id=uuid4(), attempt=1, outcome="failure", **fields
    )


def select(**terms):
    return Matching(filters=LetterFilter.parse(terms))


def create_purger(sources=None, codenames=("view_deadletter", "purge")):
    user, group = create_user("pia"), Group.objects.create(name="purgers")
    group.permissions.set(Permission.objects.filter(codename__in=codenames))
    user.groups.add(group)
    if sources:
        SourceLimit.objects.create(auth_group_id=group.pk, sources=sources)
    return User.objects.get(pk=user.pk)


def spread_subject(lead, settings, subject_id):
    """Fail messages about a customer, and use every feature that copies something from their letters."""
    settings.DEADLETTERS = {"BASE_URL": "http://localhost", "ALERT_CHANNELS": {"chat": "json://localhost:9"}}
    AlertRule.objects.create(name=f"Watch customer {subject_id}", kind="incident", channel="chat")
    mention, subject = f"customer {subject_id}", f"customer:{subject_id}"

    @handles("test.Mail", after_death="continue")
    def mail(message):
        error = Terminal(f"{NAME} {message.payload['step']}, {mention}")
        error.__class__ = type(f"{message.payload['step']}Error", (Terminal,), {})
        raise attribute(error, Subject("customer", subject_id), Subject("account", NAME))

    for step in ("Send", "Render", "Bounce"):
        payload = {"step": step, "customer": subject_id, "name": NAME}
        send("test.Mail", payload, stream=f"customer-{subject_id}", headers={"customer": subject_id})
        drain()
    first, second, _third = DeadLetter.objects.order_by("dead_lettered_at")
    periodic_work.roll_up_counts()
    check_rules()
    create_letter(subjects=[("customer", subject_id)], error=f"mail to {NAME} bounced", envelope_raw=mention.encode())
    create_letter(subjects=[("customer", subject_id), ("order", "7")], payload=json.dumps({"name": NAME}))
    other = create_letter(error="KeyError: unrelated")
    periodic_work.roll_up_counts()
    AlertRule.objects.create(name="Summary", kind="spike", threshold=1, minutes=525_600, channel="chat")
    check_rules()
    move_manually(
        "wh_outbox",
        [ManualMove(OutboxMessage.objects.filter(event_data__body__icontains=NAME)[0].pk, blocks_stream=False)],
        error="The channel is down",
    )

    api = APIClient("Leads")
    for path, data in {
        f"letters/{first.pk}/notes/": {"text": f"Called {NAME}"},
        "subjects/notes/": {"type": "customer", "id": subject_id, "text": f"{NAME} has moved"},
        f"letters/{other.pk}/notes/": {"text": f"Same as {mention.lower()}"},
        f"groups/{get_letter_group(first).pk}/notes/": {"text": f"See ?{urlencode({'subject': subject})}"},
        "runs/": {"filter": {"subject": subject}, "comment": f"For {mention}"},
    }.items():
        assert api.post(path, data, **{"Idempotency-Key": path}).status_code == 201
    group_path = f"groups/{get_letter_group(first).pk}/"
    assert api.patch(group_path, {"owner": "vera"}, **{"Idempotency-Key": "group"}).status_code == 200

    edited = json.dumps({"customer": subject_id, "name": NAME})
    services.edit_payload(user=lead, dead_letter_id=second.pk, text=edited, reason=mention, row_version=1)
    merge_groups(target_id=get_letter_group(other).pk, merged_ids=[get_letter_group(second).pk], user=lead)
    patch = Patch(json.dumps([{"op": "add", "path": "/note", "value": mention}]))
    runs.set_patch(user=lead, run_id=runs.prepare(user=lead, scope=Letters(ids=[other.pk])), patch=patch)
    create_view(user=lead, name="Complaint", query=urlencode({"subject": subject}), is_shared=True)
    create_view(user=lead, name=mention, query="status=open", is_shared=False)
    hold(subject_type="customer", subject_id=subject_id, reason=mention, lifted_by="lea", lifted_at=timezone.now())
    run = create_run([other], stop_reason="invalid_scope", stop_params={"error": mention}, warnings=[mention])
    run.items.update(reason_params={"user": mention})
    ConnectorState.objects.create(name="shop", last_error=mention, warnings={mention: 1})
    create_worker("shop", warnings=[mention])
    Destination.objects.create(name="mail", last_error=mention)
    DueWork.objects.create(name="import shop", error=mention)
    PerspectiveCursor.objects.create(stream_id=uuid4(), perspective_name="totals", error=mention)
    log_attempt(failure_message=mention, failure_detail={"to": mention})
    detail = {"subjects": [{"type": "customer", "id": subject_id}]}
    log_attempt(failure_message=NAME, failure_detail=detail)
    periodic_work.roll_up_counts()
    search_index.update_index()
    return api, other


@pytest.mark.sweep
@pytest.mark.usefixtures("handlers")
@pytest.mark.parametrize("subject_id", [EMAIL, "42"])
def test_erased_subject_is_in_no_table(lead, settings, subject_id):
    api, other = spread_subject(lead, settings, subject_id)
    forms = [EMAIL] if subject_id == EMAIL else ["customer 42", "customer:42", "customer-42", '"customer": "42"']
    traces = [*forms, NAME, str(get_subject_key("customer", subject_id))]
    assert len({table for table, _column in find_in_database(*traces)}) >= 22
    alerts = OutboxMessage.objects.count()

    result = shell.run("erase", "--subject", f"customer:{subject_id}", "--comment", forms[0], "--yes", "--json")

    (report,) = shell.parse_json_lines(result)
    assert (result.code, report["letters"], report["remaining_letters"]) == (0, 5, 0)
    assert [kept for kept in report["kept"] if kept["tables"] and kept["code"] != "bare_id"] == []
    assert find_in_database(*traces) == set()
    periodic_work.roll_up_counts()
    search_index.update_index()
    assert find_in_database(*traces) == set()
    assert list(DeadLetter.objects.exclude(message_type="deadletters.Alert")) == [other]
    assert OutboxMessage.objects.count() == alerts

    run_count = RecoveryRun.objects.count()
    body = {"filter": {"subject": f"customer:{subject_id}"}, "comment": f"For customer {subject_id}"}
    repeat = api.post("runs/", body, **{"Idempotency-Key": "runs/"})
    assert (repeat.status_code, RecoveryRun.objects.count()) == (201, run_count)
    assert api.get(f"runs/{repeat.json()['run_id']}/").status_code == 200


@pytest.mark.slow
@pytest.mark.usefixtures("handlers")
def test_report_names_exactly_the_tables_that_keep_the_id(lead, settings):
    spread_subject(lead, settings, EMAIL)
    payload = json.dumps({"to": EMAIL})
    held = create_letter(subjects=CUSTOMER, payload=payload)
    hold(dead_letter_id=held.pk, reason=f"Claim of {EMAIL}")
    note = note_services.add_note(user=lead, dead_letter_id=held.pk, text=EMAIL)
    attempt = log_attempt(failure_message=EMAIL)
    held.payloads.create(version=1, envelope={}, message_id=attempt.message_id)
    create_letter(subjects=CUSTOMER, status=RecoveryStatus.RECOVERING)
    blocking = create_letter(subjects=CUSTOMER, stream_id=uuid4())
    Stream.objects.create(queue="wh_inbox", stream_id=blocking.stream_id, due_at=timezone.now(), held_by=blocking.pk)
    mentioning = create_letter(envelope_raw=b"\xff" + EMAIL.encode())
    send("test.Later", {"to": EMAIL})
    StoredEvent.objects.create(event_id=uuid4(), stream_id=uuid4(), event_type="x", event_data={"to": EMAIL}, version=1)
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO deadletters_operator_actions (actor, action, reason) VALUES ('x', 'x', %s)", [EMAIL]
        )
    preview = preview_erasure(user=lead, subject_type="customer", subject_id=EMAIL)

    report = erase(lead)

    kept_letters = {"recovering": 1, "legal_hold": 1, "blocks_stream": 1}
    assert (preview.letters, get_kept(preview)) == (5, kept_letters)
    assert (report.letters, report.remaining_letters) == (5, 3)
    others = {"other_letters": 1, "queued_messages": 1, "events": 1, "audit_log": 1, "legal_holds": 1}
    assert get_kept(report).items() >= {**kept_letters, **others}.items()
    tables = {table for table, _column in find_in_database(EMAIL)}
    reported = {table for kept in report.kept for table in kept.tables}
    assert tables <= reported
    assert reported - tables <= {*steps.LETTER_TABLES, "deadletters_subject_deltas"}
    assert [kept.letters for kept in report.kept if kept.code == "other_letters"] == [[str(mentioning.pk)]]
    assert Note.objects.get(pk=note.pk).text == EMAIL
    assert DeliveryLogEntry.objects.get(pk=attempt.pk).failure_message == EMAIL
    assert InboxMessage.objects.count() == 1
    assert EMAIL not in json.dumps(report.as_json(), ensure_ascii=False)

    result = shell.run("erase", "--subject", f"customer:{EMAIL}", "--comment", "x", "--yes", "--unblock-streams")
    assert result.code == 1
    assert DeadLetter.objects.filter(subjects__id=EMAIL).count() == 2


def test_every_table_with_text_is_searched(sql):
    tables = sql(
        "SELECT DISTINCT c.relname FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid"
        " WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relname ~ '^(wh_|deadletters_|queues_|delivery)'"
        " AND c.relname !~ '_demo_' AND a.atttypid = ANY ('{text,varchar,jsonb,bytea,uuid,text[]}'::regtype[])"
    )

    assert {row["relname"] for row in tables} <= {model._meta.db_table for model in steps.list_searched_models()}


@pytest.mark.sweep
@pytest.mark.parametrize("subject_id", ["42", "%_.*(\\", EMAIL])
def test_other_subjects_and_unrelated_text_are_untouched(lead, subject_id):
    create_letter(subjects=[("customer", subject_id)])
    other = create_letter(subjects=[("order", subject_id)], error=f"KeyError: {subject_id}")
    unrelated = create_letter(subjects=[("customer", "421")], error="OSError: 42 of 50 at customer 421")
    rollup.roll_up()
    note_services.add_note(user=lead, dead_letter_id=other.pk, text=f"Refunded {subject_id}")
    note_services.add_note(user=lead, dead_letter_id=unrelated.pk, text="42 days, 5% of a_b, customer 421")
    note_services.add_subject_note(user=lead, subject_type="order", subject_id=subject_id, text=subject_id)
    create_view(user=lead, name="Order", query=urlencode({"subject": f"order:{subject_id}"}), is_shared=True)
    runs.prepare(user=lead, scope=select(subject=f"order:{subject_id}"))
    detail = {"subjects": [{"type": "order", "id": subject_id}]}
    log_attempt(failure_message=subject_id, failure_detail=detail)
    tables = [model.objects.order_by("pk") for model in (Note, SavedView, RecoveryRun, DeliveryLogEntry)]
    tables += [SubjectCount.objects.filter(type="order"), FailureGroup.objects.filter(title="KeyError")]
    before = [list(rows.values()) for rows in tables]

    report = erase(lead, subject_id)

    assert [list(rows.values()) for rows in tables] == before
    assert set(DeadLetter.objects.all()) == {other, unrelated}
    assert subject_id == EMAIL or get_kept(report).keys() <= {"notes", "bare_id"}


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("subject_id", "other_id"), [("acme-corp", "acme-corp-eu"), ("42", "42/b"), ("AbCd1234", "abcd1234")]
)
def test_subject_whose_id_contains_the_id_is_untouched(lead, subject_id, other_id):
    for stored_id in (subject_id, other_id):
        create_letter(subjects=[("customer", stored_id)])
    other = create_letter()
    create_view(user=lead, name="Other", query=urlencode({"subject": f"customer:{other_id}"}), is_shared=True)
    runs.prepare(user=lead, scope=select(subject=f"customer:{other_id}"))
    log_attempt(failure_detail={"subjects": [{"type": "customer", "id": other_id}]})
    note_services.add_note(user=lead, dead_letter_id=other.pk, text=f"customer {other_id}, customer {subject_id}")
    tables = [model.objects.values() for model in (SavedView, RecoveryRun, DeliveryLogEntry)]
    before = [list(rows.all()) for rows in tables]

    erase(lead, subject_id)

    assert [list(rows.all()) for rows in tables] == before
    assert Note.objects.get().text == f"customer {other_id}, customer [erased]"


def test_text_of_a_held_group_or_subject_is_kept_and_reported(lead):
    letter = create_letter(subjects=[("order", "7")])
    rollup.roll_up()
    FailureGroup.objects.update(ticket=EMAIL)
    note_services.add_subject_note(user=lead, subject_type="order", subject_id="7", text=EMAIL)
    hold(group_id=get_letter_group(letter).pk)

    report = erase(lead)

    assert (FailureGroup.objects.get().ticket, Note.objects.get().text) == (EMAIL, EMAIL)
    assert {FailureGroup._meta.db_table, Note._meta.db_table} <= {name for kept in report.kept for name in kept.tables}


def test_run_loses_its_patch_with_its_last_letter(lead):
    letter, other = create_letter(subjects=CUSTOMER), create_letter()
    run_ids = [runs.prepare(user=lead, scope=Letters(ids=ids)) for ids in ([letter.pk], [letter.pk, other.pk])]
    for run_id in run_ids:
        runs.set_patch(user=lead, run_id=run_id, patch=Patch(json.dumps([{"op": "add", "path": "/to", "value": NAME}])))

    erase(lead)

    assert [NAME in RecoveryRun.objects.get(pk=run_id).patch for run_id in run_ids] == [False, True]


@pytest.mark.parametrize(
    ("subject_id", "diagnostics"),
    [(EMAIL, {"log": [{"message": f"No mail to {EMAIL}"}]}), ("42", {"frames": [{"variables": {"customer_id": 42}}]})],
)
def test_letter_whose_log_or_variables_mention_the_subject_is_reported(lead, subject_id, diagnostics):
    letter = create_letter(diagnostics=diagnostics)

    report = erase(lead, subject_id=subject_id)

    assert [kept.letters for kept in report.kept if kept.code == "other_letters"] == [[str(letter.pk)]]


def test_group_of_another_letter_loses_the_id_but_the_letter_is_kept(lead):
    create_letter(error=f"KeyError: {EMAIL}")
    periodic_work.roll_up_counts()
    search_index.update_index()

    assert get_kept(erase(lead)) == {"other_letters": 1}
    assert {table for table, _column in find_in_database(EMAIL)} <= set(steps.LETTER_TABLES)


def test_runs_neither_widen_nor_send_without_their_patch(lead):
    create_letter(subjects=CUSTOMER)
    other = create_letter()
    scope = select(subject=f"customer:{EMAIL}", status="open").as_json()
    preparing = create_run(state=RunState.PREPARING, scope=scope, snapshot_at=None, snapshot_size=None)
    patched = runs.prepare(user=lead, scope=Letters(ids=[other.pk]))
    runs.set_patch(user=lead, run_id=patched, patch=Patch(json.dumps([{"op": "add", "path": "/to", "value": EMAIL}])))
    runs.start(user=lead, run_id=patched, plan=Plan())

    erase(lead)
    dispatch_runs(AMPLE_SECONDS)

    assert set(RecoveryRun.objects.values_list("state", "stop_reason")) == {(RunState.STOPPED, "erased")}
    assert not preparing.items.exists()
    assert not InboxMessage.objects.exists()


def test_erasure_can_be_interrupted_after_any_batch(lead, monkeypatch):
    monkeypatch.setattr(steps, "PURGE_BATCH_SIZE", 2)
    for _ in range(5):
        create_letter(subjects=CUSTOMER, error=f"ValueError: {EMAIL}")
    create_view(user=lead, name="Complaint", query=urlencode({"q": EMAIL}), is_shared=True)

    progress = [erase(lead, seconds=0, count=5) for _ in range(3)]
    assert [(report.state, report.letters) for report in progress] == [("running", 2), ("running", 4), ("running", 5)]
    assert OperatorAction.objects.filter(action="purge").count() == 5
    assert SavedView.objects.exists()

    Erasure.objects.update(advanced_at=timezone.now() - timedelta(days=1))
    assert erase(lead).state == "finished"
    assert find_in_database(EMAIL) == set()


def test_batch_that_times_out_is_repeated_in_smaller_batches(lead, settings, monkeypatch, sql):
    create_letter(subjects=CUSTOMER)
    with monkeypatch.context() as patch:
        timeout = "DO $$ BEGIN RAISE query_canceled; END $$"
        patch.setattr("deadletters.erasure.copies.Copies.erase_attempts", lambda *_: sql(timeout))
        assert (erase(lead).state, DeadLetter.objects.count()) == ("running", 1)

    assert Erasure.objects.get().batch_size < steps.PURGE_BATCH_SIZE
    assert erase(lead).letters == 1


def test_only_attempts_with_an_error_count_as_erased(lead):
    letter = create_letter(subjects=CUSTOMER)
    log_attempt(failure_message=NAME)
    log_attempt(failure_detail={"message": NAME})
    log_attempt()
    DeliveryLogEntry.objects.update(message_id=letter.source_id)

    report = erase(lead)

    assert report.copies["delivery_log"] == 2
    assert set(DeliveryLogEntry.objects.values_list("failure_message", "failure_detail")) == {(None, None)}


def test_hold_on_the_subject_stops_the_erasure(lead, monkeypatch):
    monkeypatch.setattr(steps, "PURGE_BATCH_SIZE", 1)
    for _ in range(2):
        create_letter(subjects=CUSTOMER)
    create_view(user=lead, name="Complaint", query=urlencode({"q": EMAIL}), is_shared=True)
    erase(lead, seconds=0)
    hold(subject_type="customer", subject_id=EMAIL)

    with pytest.raises(ValidationError):
        erase(lead)

    assert shell.run("erase", "--subject", f"customer:{EMAIL}", "--comment", "x", "--yes").code == 1
    assert (DeadLetter.objects.count(), SavedView.objects.count()) == (1, 1)


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["--subject", "order:42", "--dry-run"], 0),
        (["--subject", "order:42", "--comment", "x"], 2),
        (["--subject", "order:42", "--yes"], 2),
        (["--subject", "order:", "--comment", "x", "--yes"], 2),
        (["--subject", "42", "--comment", "x", "--yes"], 2),
        (["--subject", "order:42", "--comment", "x", "--yes", "--as", "ann"], 1),
    ],
)
def test_command_erases_nothing_without_subject_comment_confirmation_and_permission(operator, arguments, code):
    create_letter(subjects=[("order", "42")])

    assert shell.run("erase", *arguments).code == code
    assert (DeadLetter.objects.count(), Erasure.objects.count()) == (1, 0)


def test_user_who_is_limited_to_some_sources_cannot_erase():
    user = create_purger(["wh_inbox"])
    create_letter(subjects=CUSTOMER)

    with pytest.raises(PermissionDenied):
        preview_erasure(user=user, subject_type="customer", subject_id=EMAIL)
    with pytest.raises(PermissionDenied):
        erase(user)


def test_preview_names_the_other_subjects_that_lose_letters(lead, client):
    client.force_login(lead)
    secret = uuid4().hex
    create_letter(subjects=[*CUSTOMER, ("api_key", secret), ("customer", "birch")], status=RecoveryStatus.RECOVERED)
    hold(dead_letter_id=create_letter(subjects=[*CUSTOMER, ("customer", "cedar")]).pk)
    subject = {"type": "customer", "id": EMAIL}

    others = APIClient("Leads").post("subjects/erasure/", subject).json()["other_subjects"]
    page = client.get(reverse("deadletters:subject_erase"), subject).content.decode()
    output = shell.run("erase", "--subject", f"customer:{EMAIL}", "--dry-run").out

    assert others[0] == {"type": "customer", "id": "birch", "letters": 1}
    for text in (str(others), page, output):
        assert [value in text for value in ("birch", "cedar", secret)] == [True, False, False]


@pytest.mark.parametrize("is_named", [True, False], ids=["named", "rule"])
def test_late_report_of_an_earlier_failure_does_not_bring_the_subject_back(lead, settings, is_named):
    memory = configure_memory_connector(settings, SUBJECT_RULES=[{"subject": "customer", "id": "body.to"}])
    failure = Failure(message=NAME, subjects=(Subject("customer", EMAIL),) * is_named)
    fields = {"failure": failure, "body": json.dumps({"cc" if is_named else "to": EMAIL}).encode()}
    late = build_message(failed_at=timezone.now(), **fields)
    DeadLetterSubscription.objects.create(message_type=late.type)
    erase(lead)

    store_messages(memory, [late])

    assert find_in_database(EMAIL, NAME) == set()
    assert OperatorAction.objects.filter(action="purge").count() == 1
    assert memory.add(failed_at=timezone.now(), **fields).subjects.get().id == EMAIL


@pytest.mark.parametrize(
    "change",
    [
        lambda: hold(subject_type="order", subject_id="42"),
        lambda: Erasure.objects.update(key_id="lost", digest="unknown"),
    ],
    ids=["held", "lost key"],
)
def test_late_report_is_kept_unless_the_erasure_would_have_deleted_it(lead, settings, change):
    memory = configure_memory_connector(settings, SUBJECT_RULES=[{"subject": "order", "id": "body.order_id"}])
    late = build_message(failed_at=timezone.now())
    erase(lead, "42", "order")
    change()

    store_messages(memory, [late])

    assert DeadLetter.objects.exists()


def test_new_failure_is_kept_although_its_source_rounds_the_time_down(lead, settings):
    memory = configure_memory_connector(settings, SUBJECT_RULES=[{"subject": "order", "id": "body.order_id"}])
    erase(lead, "42", "order")
    same_second = Erasure.objects.get().started_at.replace(microsecond=0)
    times = [same_second - timedelta(seconds=1), same_second]

    store_messages(memory, [build_message(identity=str(time), failed_at=time) for time in times])

    assert list(DeadLetter.objects.values_list("dead_lettered_at", "subjects__id")) == [(same_second, "42")]


def test_late_reports_of_one_message_leave_no_hook_messages(lead, settings):
    failure = Failure(message=NAME, subjects=(Subject("customer", EMAIL),))
    late = [build_message(identity="same", failure_id=n, failed_at=timezone.now(), failure=failure) for n in "12"]
    DeadLetterSubscription.objects.create(message_type=late[0].type)
    erase(lead)

    store_messages(configure_memory_connector(settings), late)

    assert find_in_database(EMAIL, NAME) == set()


def test_report_does_not_confirm_a_guess_at_a_masked_value():
    user, secret = create_purger(), f"s3{uuid4().hex[:10]}"
    create_letter(payload=json.dumps({"password": secret}), subjects=[("api_key", secret)])
    log_attempt(failure_message=f"password={secret}")

    assert erase(user, secret) == erase(user, f"{secret}x")
    for guess in (secret, "wrong"):
        with pytest.raises(PermissionDenied):
            preview_erasure(user=user, subject_type="api_key", subject_id=guess)


def test_purge_and_retention_replace_what_a_group_copied(lead, settings):
    settings.DEADLETTERS = {"RETENTION_DAYS": {"recovered": 1}}
    same_error = {"error_fingerprint": "a" * 16, "error_fingerprint_version": fingerprints.VERSION}
    older = create_letter(error="mailbox of Birchwood is full", status=RecoveryStatus.RECOVERED, **same_error)
    sample = create_letter(error=f"mailbox of {NAME} is full", subjects=CUSTOMER, **same_error)
    periodic_work.roll_up_counts()
    group = FailureGroup.objects.get(title__contains=NAME)

    services.purge_letters(user=lead, dead_letter_ids=[sample.pk], reason="x")
    assert find_in_database(NAME, EMAIL) == set()
    periodic_work.roll_up_counts()
    assert FailureGroup.objects.get().title == older.error_text

    periodic_work.apply_retention()
    assert find_in_database("Birchwood") == set()

    newer = create_letter(error="mailbox of Cedar is full", **same_error)
    periodic_work.roll_up_counts()
    assert FailureGroup.objects.get(pk=group.pk).title == newer.error_text


def test_purge_replaces_a_title_that_only_looks_like_an_exception_type(lead):
    letter = create_letter(error=f"{NAME}: no such user")
    periodic_work.roll_up_counts()

    services.purge_letters(user=lead, dead_letter_ids=[letter.pk], reason="x")

    assert find_in_database(NAME) == set()


def test_purge_keeps_the_exception_type_and_cleans_a_merged_group(lead):
    kept, first, second = (create_letter(error=f"{name}Error: {NAME}") for name in ("Key", "Value", "Type"))
    DeadLetter.objects.filter(pk=kept.pk).update(error_text="KeyError: x", error_line="KeyError: x")
    kept.occurrences.update(error_text="")
    rollup.roll_up()
    titled, merged = get_letter_group(first), get_letter_group(second)
    merge_groups(target_id=get_letter_group(kept).pk, merged_ids=[merged.pk], user=lead)

    services.purge_letters(user=lead, dead_letter_ids=[first.pk, second.pk], reason="x")
    periodic_work.roll_up_counts()

    assert find_in_database(NAME) == set()
    assert FailureGroup.objects.get(pk=titled.pk).title == "ValueError"
    assert unmerge_group(group_id=merged.pk, user=lead).title


def test_cleanup_replaces_the_sample_of_a_letter_that_no_longer_exists():
    FailureGroup.objects.create(group_id=uuid4(), sample_letter_id=uuid4(), title=NAME, sample_message=NAME)

    rollup.cleanup()

    assert find_in_database(NAME) == set()


@pytest.fixture
def archive(settings, tmp_path):
    """Return a function that archives the recovered letters, and returns the file's name."""
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path}}
    settings.STORAGES = {**settings.STORAGES, "archive": storage}
    settings.DEADLETTERS = {"RETENTION_DAYS": {"recovered": 1}, "RETENTION_STORAGE": "archive"}

    def apply_retention():
        list(retention.delete_expired(seconds=AMPLE_SECONDS))
        return OperatorAction.objects.filter(action="retention").latest("pk").after["archive"]

    return apply_retention


def restore(name):
    (counts,) = shell.parse_json_lines(shell.run("unarchive", name, "--json"))
    return counts["restored"], counts.get("erased", 0)


def test_archive_restores_only_what_failed_after_the_erasure(lead, archive):
    recovered = {"status": RecoveryStatus.RECOVERED}
    create_letter(subjects=CUSTOMER, **recovered)
    former = create_letter(subjects=CUSTOMER, occurrence_count=2, **recovered)
    former.occurrences.filter(number=1).update(failure_detail={"subjects": [{"type": "customer", "id": EMAIL}]})
    DeadLetter.objects.filter(pk=former.pk).update(failure_detail=None)
    create_letter(subjects=[("order", "42")], **recovered)
    before = archive()
    legal_hold = hold(dead_letter_id=create_letter(subjects=CUSTOMER, **recovered).pk)

    report = erase(lead)
    legal_hold.delete()
    Erasure.objects.update(started_at=timezone.now() - timedelta(days=3))
    new = create_letter(subjects=CUSTOMER, dead_lettered_at=timezone.now() - timedelta(days=2), **recovered)
    after = archive()

    assert [kept.count for kept in report.kept if kept.code == "archives"] == [1]
    assert restore(before) == (1, 2)
    assert find_in_database(EMAIL) == set()
    assert restore(after) == (1, 1)
    assert DeadLetter.objects.get(subjects__id=EMAIL) == new


def test_restored_letters_get_the_subjects_of_newer_rules_unless_those_were_erased(lead, archive):
    for order in (42, 43):
        create_letter(payload=json.dumps({"order_id": order}), status=RecoveryStatus.RECOVERED)
    name = archive()
    SubjectRule.objects.create(subject_type="order", expression="body.order_id")
    erase(lead, "42", "order")

    assert restore(name) == (1, 1)
    assert DeadLetter.objects.get().subjects.get().id == "43"


def test_archive_is_refused_without_the_key_of_an_erasure(lead, archive, settings):
    create_letter(subjects=CUSTOMER, status=RecoveryStatus.RECOVERED)
    name, old_key = archive(), uuid4().hex
    settings.SECRET_KEY = old_key
    erase(lead)
    settings.SECRET_KEY = uuid4().hex

    result = shell.run("unarchive", name)
    assert (result.code, "ERASURE_KEYS" in result.err, DeadLetter.objects.count()) == (2, True, 0)

    settings.SECRET_KEY_FALLBACKS = [old_key]
    assert restore(name) == (0, 1)
    settings.SECRET_KEY_FALLBACKS = []
    settings.DEADLETTERS = {**settings.DEADLETTERS, "ERASURE_KEYS": [uuid4().hex, old_key]}
    assert restore(name) == (0, 1)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_erasure_waits_for_an_archive_that_is_being_written_or_restored(lead, archive):
    create_letter(subjects=CUSTOMER, status=RecoveryStatus.RECOVERED)
    name, report = run_in_lock_order(archive, lambda: erase(lead))
    assert [kept.count for kept in report.kept if kept.code == "archives"] == [1]
    assert restore(name) == (0, 1)

    Erasure.objects.all().delete()
    counts, report = run_in_lock_order(lambda: restore(name), lambda: erase(lead))
    assert (counts, report.letters) == ((1, 0), 1)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_concurrent_erasures_purge_each_letter_once(lead, monkeypatch):
    monkeypatch.setattr(steps, "PURGE_BATCH_SIZE", 2)
    users = [lead, lead, create_user("leo", "Leads")]
    for _ in range(9):
        create_letter(subjects=CUSTOMER, error=f"ValueError: {EMAIL}")
    rollup.roll_up()

    def finish(user):
        return next(report for report in (erase(user) for _ in range(5)) if report.state == "finished")

    reports = run_concurrently(*(lambda user=user: finish(user) for user in users))

    assert [report.remaining_letters for report in reports] == [0, 0, 0]
    assert OperatorAction.objects.filter(action="purge").count() == 9
    assert find_in_database(EMAIL) == set()


def test_latest_note_and_actor_of_another_letter_are_erased_unless_it_is_held(lead):
    other = create_letter(operator_notes=f"Like {EMAIL}", operator_actor=EMAIL)
    held = create_letter(subjects=[("order", "7")], operator_notes=f"Like {EMAIL}")
    hold(subject_type="order", subject_id="7")

    erase(lead)

    other.refresh_from_db()
    held.refresh_from_db()
    assert other.operator_notes.startswith("Like")
    assert EMAIL not in other.operator_notes
    assert EMAIL not in other.operator_actor
    assert EMAIL in held.operator_notes
