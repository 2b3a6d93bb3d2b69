"""Appending events: consecutive versions, optimistic concurrency and fan-out to perspectives."""

import json
import uuid

import pytest
from django.db import IntegrityError, transaction

from queues import Appended, InvalidMessage, VersionConflict, append_event
from queues.core.messages import stream_uuid
from queues.models import PerspectiveEvent, PerspectiveSubscription, StoredEvent
from tests.support.locking import run_concurrently
from tests.support.projecting import UNREPRESENTABLE


def stored_versions(stream):
    events = StoredEvent.objects.filter(stream_id=stream_uuid(stream)).order_by("version")
    return [event.version for event in events]


@pytest.mark.django_db
def test_versions_start_at_one_in_each_stream():
    first, second, other = (append_event(stream, "test.Happened", 1) for stream in ("a", "a", "b"))

    assert (first.version, second.version, other.version) == (1, 2, 1)
    stored = StoredEvent.objects.get(event_id=second.event_id)
    assert (stored.stream_id, stored.event_type) == (stream_uuid("a"), "test.Happened")
    assert json.loads(stored.metadata) == {"stream": "a"}


@pytest.mark.django_db
def test_payload_that_jsonb_rejects_is_stored_as_bytes():
    append_event("a", "test.Happened", UNREPRESENTABLE)

    assert json.loads(bytes(StoredEvent.objects.get().envelope_raw)) == UNREPRESENTABLE


@pytest.mark.django_db
def test_matching_expected_version_appends():
    append_event("a", "test.Happened", 1, expected_version=0)

    assert append_event("a", "test.Happened", 2, expected_version=1).version == 2


@pytest.mark.django_db
@pytest.mark.parametrize("expected", [0, 1, 3])
def test_wrong_expected_version_raises_conflict(expected):
    for _ in range(2):
        append_event("a", "test.Happened", 1)

    with pytest.raises(VersionConflict) as exc:
        append_event("a", "test.Happened", 2, expected_version=expected)

    assert (exc.value.expected, exc.value.present) == (expected, 2)
    assert stored_versions("a") == [1, 2]


@pytest.mark.django_db
@pytest.mark.parametrize("expected", [-1, True, "1", 2**31, 1.0])
def test_invalid_expected_version_is_rejected(expected):
    with pytest.raises(InvalidMessage, match="expected version"):
        append_event("a", "test.Happened", 1, expected_version=expected)


@pytest.mark.django_db
@pytest.mark.parametrize(("stream", "event_type"), [(None, "t"), ("", "t"), ("a", ""), ("a", "x" * 501)])
def test_invalid_stream_or_type_is_rejected(stream, event_type):
    with pytest.raises(InvalidMessage):
        append_event(stream, event_type, 1)


@pytest.mark.django_db
def test_append_with_event_id_is_idempotent():
    event_id = uuid.uuid4()
    append_event("a", "test.Happened", 1, event_id=event_id, expected_version=0)
    append_event("a", "test.Happened", 2)

    repeated = append_event("a", "test.Happened", 1, event_id=event_id, expected_version=0)

    assert repeated == Appended(event_id=event_id, version=1)
    assert stored_versions("a") == [1, 2]


@pytest.mark.django_db
def test_event_id_from_another_stream_is_rejected():
    event_id = append_event("a", "test.Happened", 1).event_id

    with pytest.raises(InvalidMessage, match="in another stream"):
        append_event("b", "test.Happened", 1, event_id=event_id)


@pytest.mark.django_db(transaction=True)
def test_only_one_concurrent_append_gets_the_expected_version():
    def append(name):
        try:
            return append_event("a", "test.Happened", name, expected_version=0).version
        except VersionConflict:
            return "conflict"

    for _ in range(5):
        StoredEvent.objects.all().delete()
        results = run_concurrently(lambda: append("one"), lambda: append("two"))

        assert set(results) == {1, "conflict"}
        assert stored_versions("a") == [1]


@pytest.mark.django_db(transaction=True)
def test_concurrent_appends_get_consecutive_versions():
    def append_batch():
        return [append_event("a", "test.Happened", n).version for n in range(20)]

    batches = run_concurrently(append_batch, append_batch, append_batch)

    assert sorted(version for batch in batches for version in batch) == list(range(1, 61))
    assert stored_versions("a") == list(range(1, 61))


@pytest.mark.django_db(transaction=True)
def test_rollback_leaves_no_gap():
    def append_and_fail():
        append_event("a", "test.Happened", 1)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        transaction.atomic(append_and_fail)()
    append_event("a", "test.Happened", 1)

    assert stored_versions("a") == [1]


@pytest.mark.django_db
def test_event_is_queued_only_for_subscribed_perspectives():
    for perspective, event_type in (("totals", "test.Happened"), ("search", "test.Happened"), ("mail", "test.Other")):
        PerspectiveSubscription.objects.create(perspective_name=perspective, event_type=event_type)

    event = append_event("a", "test.Happened", 1)

    queued = PerspectiveEvent.objects.filter(event_id=event.event_id).values_list("perspective_name", "stream_id")
    assert sorted(queued) == [("search", stream_uuid("a")), ("totals", stream_uuid("a"))]


@pytest.mark.django_db(transaction=True)
def test_commit_sends_one_wakeup(monkeypatch):
    woken_sources = []
    monkeypatch.setattr("queues.workers.wakeups.send", lambda wakeup: woken_sources.extend(wakeup.args))
    with transaction.atomic():
        append_event("a", "test.Happened", 1)
        append_event("b", "test.Happened", 1)

    assert woken_sources == ["wh_perspective_events"]


def insert_versions(*versions):
    """Insert events in one statement, bypassing `append_event` as a service in another language may."""
    StoredEvent.objects.bulk_create(
        StoredEvent(event_id=uuid.uuid4(), stream_id=stream_uuid("a"), event_type="t", event_data={}, version=version)
        for version in versions
    )


@pytest.mark.django_db
@pytest.mark.parametrize("versions", [[2], [1, 3]])
def test_insert_that_leaves_a_gap_is_rejected(versions):
    with pytest.raises(IntegrityError, match="is missing"):
        insert_versions(*versions)


@pytest.mark.django_db(transaction=True)
def test_version_cannot_commit_before_its_predecessor():
    with transaction.atomic():
        insert_versions(1)
        with pytest.raises(IntegrityError):
            run_concurrently(lambda: insert_versions(2))
    insert_versions(3, 2)

    assert stored_versions("a") == [1, 2, 3]
