"""Fixtures for the admin tests: a row in every table, containing secrets, HTML and deeply nested JSON."""

from typing import Any
from uuid import uuid4

from django.apps import apps
from django.contrib import admin
from django.db import connection
from django.db.models import Model
from django.urls import reverse

from deadletters.audit.log import Actor, record
from deadletters.models import (
    AlertRule,
    DeadLetter,
    DeadLetterPayload,
    FailureGroup,
    Generation,
    GroupAlias,
    GroupDelta,
    GroupFingerprint,
    LastVisit,
    LegalHold,
    Note,
    Occurrence,
    OperatorAction,
    PolicyUpdateJob,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    SavedView,
    SubjectDelta,
)
from queues.models import (
    Arrival,
    CounterDelta,
    CounterTotal,
    DeadLetterSubscription,
    DeliveryLogEntry,
    Destination,
    InboxMessage,
    OutboxMessage,
    PerspectiveCursor,
    PerspectiveEvent,
    PerspectiveSubscription,
    SeenMessage,
    ServiceInstance,
    SourcePause,
    StoredEvent,
    Stream,
)
from tests.support.factories import NOON, create_letter

SECRET = "hunter2hunter2"
ERROR_TEXT = f"ValueError: <script>alert(1)</script> password={SECRET}"
JSON_DEPTH = 3_000
DEEP_JSON = "[" * JSON_DEPTH + "]" * JSON_DEPTH
FINGERPRINT = "0123456789abcdef"

MODELS = [model for label in ("deadletters", "queues") for model in apps.get_app_config(label).get_models()]
ADMIN_MODELS = [model for model in MODELS if admin.site.is_registered(model)]


def admin_url(model: type[Model], view: str, *args: Any) -> str:
    """Return the URL of an admin view, such as "changelist" or "change"."""
    return reverse(f"admin:{model._meta.app_label}_{model._meta.model_name}_{view}", args=args)


def execute_sql(statement: str, *arguments: Any) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments)


def create_admin_rows() -> dict[type[Model], Any]:
    """Create a row in every table and return the primary keys by model."""
    letter = create_letter(
        error=ERROR_TEXT,
        subjects=[("order", "<b>42</b>"), ("api_key", SECRET)],
        error_fingerprint=FINGERPRINT,
        error_fingerprint_version=2,
    )
    execute_sql(
        "UPDATE wh_dead_letters SET envelope = %s::jsonb, metadata = %s::jsonb, failure_detail = %s::jsonb"
        " WHERE dead_letter_id = %s",
        DEEP_JSON, DEEP_JSON, DEEP_JSON, letter.pk,
    )  # fmt: skip
    occurrence_id = letter.occurrences.get().pk
    execute_sql("UPDATE deadletters_occurrences SET failure_detail = %s::jsonb", DEEP_JSON)
    DeadLetterPayload.objects.create(dead_letter=letter, version=1, envelope={}, message_id=letter.source_id)
    group = create_group(letter)
    run = RecoveryRun.objects.create(run_id=uuid4(), kind="manual", scope={"token": SECRET}, plan={}, actor="olga")
    item = RecoveryItem.objects.create(
        item_id=uuid4(), run=run, dead_letter_id=letter.pk, position=1, cycle=1, row_version=1
    )
    action = record(actor=Actor(name="olga"), action="triage", dead_letter_id=letter.pk, after={"password": SECRET})
    return {
        DeadLetter: letter.pk,
        Occurrence: occurrence_id,
        FailureGroup: group.pk,
        GroupAlias: GroupAlias.objects.create(alias=uuid4(), group=group, merged_by="olga").pk,
        GroupDelta: GroupDelta.objects.first().pk,
        SubjectDelta: SubjectDelta.objects.first().pk,
        Note: Note.objects.create(dead_letter=letter, text=ERROR_TEXT, author="olga").pk,
        OperatorAction: action.pk,
        LegalHold: LegalHold.objects.create(dead_letter_id=letter.pk, reason="the auditors", placed_by="lea").pk,
        SavedView: SavedView.objects.create(owner_id="1", owner="olga", page="letters", name="mine", query="q=1").pk,
        LastVisit: LastVisit.objects.create(visitor_id="1", page="letters", seen_at=NOON).pk,
        RecoveryPolicy: RecoveryPolicy.objects.first().pk,
        AlertRule: AlertRule.objects.create(name="On call", kind="new_group", channel="chat").pk,
        PolicyUpdateJob: PolicyUpdateJob.objects.create(cause="terminal").pk,
        RecoveryRun: run.pk,
        RecoveryItem: item.pk,
        Generation: Generation.objects.create(service="shop", build="build-1").pk,
        **_create_queue_rows(),
    }


def create_group(letter: DeadLetter) -> FailureGroup:
    """Create a group for `FINGERPRINT`, with the letter as its sample."""
    group = FailureGroup.objects.create(
        group_id=uuid4(), title=ERROR_TEXT, pattern=ERROR_TEXT, sample_line=ERROR_TEXT, sample_letter_id=letter.pk
    )
    GroupFingerprint.objects.create(fingerprint=FINGERPRINT, version=2, group=group)
    return group


def _create_queue_rows() -> dict[type[Model], Any]:
    stream = uuid4()
    PerspectiveCursor.objects.create(stream_id=stream, perspective_name="totals", error=ERROR_TEXT)
    Stream.objects.create(queue="wh_inbox", stream_id=stream, due_at=NOON)
    subscription = PerspectiveSubscription.objects.create(perspective_name="totals", event_type="shop.Placed")
    event = StoredEvent(event_id=uuid4(), stream_id=stream, event_type="shop.Placed", version=1, event_data={})
    event.save()
    log = DeliveryLogEntry.objects.create(
        source="wh_inbox", message_id=uuid4(), attempt=1, outcome="failure", failure_message=ERROR_TEXT
    )
    instance = ServiceInstance.objects.create(instance_id=uuid4(), service_name="shop", host_name="h", process_id=1)
    keys = {
        InboxMessage: _insert_message("wh_inbox", stream),
        OutboxMessage: _insert_message("wh_outbox", stream),
        PerspectiveEvent: PerspectiveEvent.objects.get().pk,
        StoredEvent: event.pk,
        DeliveryLogEntry: log.pk,
        SeenMessage: SeenMessage.objects.create(message_id=uuid4()).pk,
        ServiceInstance: instance.pk,
        Arrival: Arrival.objects.first().pk,
        CounterDelta: CounterDelta.objects.first().pk,
        CounterTotal: CounterTotal.objects.create(source="wh_inbox").pk,
        Destination: Destination.objects.create(name="broker", last_error=ERROR_TEXT).pk,
        PerspectiveSubscription: subscription.pk,
        DeadLetterSubscription: DeadLetterSubscription.objects.create(message_type="shop.Placed").pk,
        SourcePause: SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea").pk,
    }
    execute_sql(
        "UPDATE wh_event_store SET event_data = %s::jsonb, metadata = %s::jsonb, scope = %s::jsonb",
        DEEP_JSON,
        DEEP_JSON,
        DEEP_JSON,
    )
    execute_sql("UPDATE wh_perspective_events SET failure_detail = %s::jsonb, error = %s", DEEP_JSON, ERROR_TEXT)
    execute_sql("UPDATE delivery_log SET failure_detail = %s::jsonb", DEEP_JSON)
    execute_sql("UPDATE wh_service_instances SET metadata = %s::jsonb", DEEP_JSON)
    return keys


def _insert_message(table: str, stream: Any) -> Any:
    key = uuid4()
    execute_sql(
        f"INSERT INTO {table} (message_id, message_type, event_data, metadata, failure_detail, error, stream_id)"
        " VALUES (%s, 'shop.PlaceOrder', %s::jsonb, %s::jsonb, %s::jsonb, %s, %s)",
        key, DEEP_JSON, DEEP_JSON, DEEP_JSON, ERROR_TEXT, stream,
    )  # fmt: skip
    return key
