"""Fixtures for the admin tests: a row for every admin page, containing secrets, HTML and deeply nested JSON."""

from typing import Any
from uuid import uuid4

from django.apps import apps
from django.contrib import admin
from django.db import connection
from django.db.models import Model
from django.urls import reverse

from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    FailureGroup,
    GroupAlias,
    GroupFingerprint,
    LegalHold,
    Note,
    RecoveryPolicy,
    SourceLimit,
    SubjectRule,
)
from queues.models import (
    DeliveryLogEntry,
    InboxMessage,
    OutboxMessage,
    PerspectiveCursor,
    PerspectiveEvent,
    PerspectiveSubscription,
    SourcePause,
    StoredEvent,
    Stream,
)
from queues.routers import list_app_labels
from tests.support.factories import NOON, create_letter

SECRET = "hunter2hunter2"
ERROR_TEXT = f"ValueError: <script>alert(1)</script> password={SECRET}"
JSON_DEPTH = 3_000
DEEP_JSON = "[" * JSON_DEPTH + "]" * JSON_DEPTH
FINGERPRINT = "0123456789abcdef"

MODELS = [model for label in list_app_labels() for model in apps.get_app_config(label).get_models()]
ADMIN_MODELS = [model for model in MODELS if admin.site.is_registered(model)]


def admin_url(model: type[Model], view: str, *args: Any) -> str:
    """Return the URL of an admin view, such as "changelist" or "change"."""
    return reverse(f"admin:{model._meta.app_label}_{model._meta.model_name}_{view}", args=args)


def execute_sql(statement: str, *arguments: Any) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments)


def create_admin_rows() -> dict[type[Model], Any]:
    """Create a row for every admin page and return the primary keys by model."""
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
    execute_sql("UPDATE deadletters_occurrences SET failure_detail = %s::jsonb", DEEP_JSON)
    DeadLetterPayload.objects.create(dead_letter=letter, version=1, envelope={}, message_id=letter.source_id)
    group = create_group(letter)
    GroupAlias.objects.create(alias=uuid4(), group=group, merged_by="olga")
    Note.objects.create(dead_letter=letter, text=ERROR_TEXT, author="olga")
    return {
        DeadLetter: letter.pk,
        FailureGroup: group.pk,
        LegalHold: LegalHold.objects.create(dead_letter_id=letter.pk, reason="the auditors", placed_by="lea").pk,
        RecoveryPolicy: RecoveryPolicy.objects.first().pk,
        AlertRule: AlertRule.objects.create(name="On call", kind="incident", channel="chat").pk,
        SubjectRule: SubjectRule.objects.create(subject_type="order", expression="body.order_id").pk,
        SourceLimit: SourceLimit.objects.create(auth_group_id=0, sources=["<script>alert(1)"]).pk,
        **_create_queue_rows(),
    }


def create_group(letter: DeadLetter) -> FailureGroup:
    """Create a group for `FINGERPRINT`, with the letter as its sample."""
    group = FailureGroup.objects.create(
        group_id=uuid4(), title=ERROR_TEXT, pattern=ERROR_TEXT, sample_line=ERROR_TEXT, sample_letter_id=letter.pk
    )
    GroupFingerprint.objects.create(fingerprint=FINGERPRINT, version=2, group=group)
    return group


def create_log_entry(**fields: Any) -> DeliveryLogEntry:
    """Log a failed attempt of a message in the inbox."""
    values = {"source": "wh_inbox", "message_id": uuid4(), "attempt": 1, "outcome": "failure", **fields}
    return DeliveryLogEntry.objects.create(**values)


def _create_queue_rows() -> dict[type[Model], Any]:
    """Create a row for every admin page of the `queues` app, and return the primary keys by model."""
    stream = uuid4()
    PerspectiveCursor.objects.create(stream_id=stream, perspective_name="totals", error=ERROR_TEXT)
    Stream.objects.create(queue="wh_inbox", stream_id=stream, due_at=NOON)
    PerspectiveSubscription.objects.create(perspective_name="totals", event_type="shop.Placed")
    event = StoredEvent(event_id=uuid4(), stream_id=stream, event_type="shop.Placed", version=1, event_data={})
    event.save()  # A trigger queues the `PerspectiveEvent` for the subscription above.
    log = create_log_entry(failure_message=ERROR_TEXT)
    keys = {
        InboxMessage: _insert_message("wh_inbox", stream),
        OutboxMessage: _insert_message("wh_outbox", stream),
        PerspectiveEvent: PerspectiveEvent.objects.get().pk,
        StoredEvent: event.pk,
        DeliveryLogEntry: log.pk,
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
    return keys


def _insert_message(table: str, stream: Any) -> Any:
    key = uuid4()
    execute_sql(
        f"INSERT INTO {table} (message_id, message_type, event_data, metadata, failure_detail, error, stream_id)"
        " VALUES (%s, 'shop.PlaceOrder', %s::jsonb, %s::jsonb, %s::jsonb, %s, %s)",
        key, DEEP_JSON, DEEP_JSON, DEEP_JSON, ERROR_TEXT, stream,
    )  # fmt: skip
    return key
