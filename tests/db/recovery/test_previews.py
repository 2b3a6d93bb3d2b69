"""What a frozen run would do, counted from its letters, and what speaks against it."""

from datetime import timedelta
from uuid import UUID, uuid4

import pytest
from django.db import connection
from django.utils import timezone
from structlog.testing import capture_logs

from deadletters.models import Disposition, ItemState, RecoveryStatus, RunState
from deadletters.recovery.preview import build_preview
from deadletters.recovery.queries import preview as previews
from queues.models import (
    Destination,
    PerspectiveCursor,
    SeenMessage,
    ServiceInstance,
    SourcePause,
    Stream,
)
from tests.support.factories import create_letter, create_run
from tests.support.rows import store_event

pytestmark = pytest.mark.django_db

STREAM = UUID(int=9)
EVENT = UUID(int=5)


def risk_of(run, key):
    return next((risk for risk in build_preview(run.pk).risks if risk.key == key), None)


def a_worker(*types, perspectives=()):
    ServiceInstance.objects.create(
        instance_id=uuid4(),
        service_name="shop",
        host_name="host-a",
        process_id=7,
        metadata={"types": list(types), "perspectives": list(perspectives)},
    )


def log(letter, outcome="success", source=None):
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO delivery_log (source, message_id, attempt, outcome) VALUES (%s, %s, 1, %s)",
            [source or letter.source_table, letter.source_id, outcome],
        )


def an_event(perspective="totals", **fields):
    return create_letter(
        source_table="wh_perspective_events",
        message_type="shop.OrderPlaced",
        perspective_name=perspective,
        stream_id=STREAM,
        source_row={"event_id": str(EVENT)},
        **fields,
    )


def test_letters_are_counted_by_source_type_target_age_and_stream():
    now = timezone.now()
    letters = [
        create_letter(message_type="a.A", stream_id=STREAM, dead_lettered_at=now - timedelta(minutes=5)),
        create_letter(message_type="a.A", stream_id=STREAM, dead_lettered_at=now - timedelta(hours=5)),
        create_letter(source_table="wh_outbox", destination="bank", dead_lettered_at=now - timedelta(days=90)),
        an_event(dead_lettered_at=now - timedelta(days=3)),
    ]
    run = create_run(
        [*letters, create_letter(message_type="not.Sent")], states=[ItemState.WAITING] * 4 + [ItemState.SKIPPED]
    )

    found = build_preview(run.pk)

    assert dict(found.sources.rows) == {
        "wh_inbox": 2,
        "wh_outbox": 1,
        "wh_perspective_events": 1,
    }
    assert found.types.rows[0] == ("a.A", 2)
    assert dict(found.targets.rows) == {"bank": 1, "totals": 1}
    assert dict(found.ages.buckets) == {
        "1 hour": 1,
        "1 day": 1,
        "7 days": 1,
        "30 days": 0,
        "longer": 1,
    }
    assert (found.ages.oldest, found.ages.newest) == (letters[2].dead_lettered_at, letters[0].dead_lettered_at)
    assert (found.streams.count, found.streams.letters_without_stream) == (1, 1)
    assert (found.streams.largest_id, found.streams.largest_size) == (STREAM, 3)
    assert found.scan_limit is None


def test_a_breakdown_tells_the_first_names_and_how_many_others_there_are():
    run = create_run([create_letter(message_type=f"type.Number{n}") for n in range(10)])

    types = build_preview(run.pk).types

    assert (len(types.rows), types.other_letters, types.other_values) == (8, 2, 2)


def test_the_samples_are_of_as_many_types_and_targets_as_there_are():
    many = [create_letter(message_type="a.A") for _ in range(6)]
    run = create_run(
        [*many, create_letter(message_type="b.B"), create_letter(source_table="wh_outbox", destination="bank")]
    )

    sampled = build_preview(run.pk).samples

    assert len(sampled) == 5
    assert [letter.message_type for letter in sampled[:3]] == ["a.A", "b.B", "shop.PlaceOrder"]
    assert sampled[0].pk == many[0].pk


def test_what_changed_since_the_freeze_and_what_a_person_holds_is_told_apart():
    held = create_letter(status=RecoveryStatus.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)
    changed, gone, fine = create_letter(), create_letter(), create_letter()
    run = create_run([held, changed, gone, fine])
    type(changed).objects.filter(pk=changed.pk).update(row_version=7)
    gone.delete()

    found = build_preview(run.pk).unsendable

    assert (found.changed, found.held) == (2, 1)


@pytest.mark.parametrize("source", ["wh_inbox", "wh_outbox"])
def test_a_message_that_was_handled_before_is_told(source):
    done, failed, other = (create_letter(source_table=source) for _ in range(3))
    log(done)
    log(failed, "failure")
    log(other, source="wh_perspective_events")

    assert risk_of(create_run([done, failed, other]), "handled_before").count == 1


def test_a_message_that_was_published_or_received_before_is_told():
    published = create_letter(source_table="wh_outbox", source_row={"published_at": "2026-01-01T00:00:00+00:00"})
    pending = create_letter(source_table="wh_outbox", source_row={"published_at": None})
    received, unknown = create_letter(source_table="broker"), create_letter(source_table="broker")
    SeenMessage.objects.create(message_id=received.source_id)

    assert risk_of(create_run([published, pending, received, unknown]), "handled_before").count == 2


@pytest.mark.parametrize(("version", "n"), [(3, None), (4, 1)])
def test_an_event_that_its_perspective_has_gone_past_is_told(version, n):
    store_event(EVENT)
    PerspectiveCursor.objects.create(stream_id=STREAM, perspective_name="totals", version=version)
    run = create_run([an_event(), an_event("others")])

    risk = risk_of(run, "overtaken")

    assert (risk.count if risk else None) == n


def test_a_message_whose_later_ones_were_recovered_is_told():
    letters = [create_letter(stream_id=STREAM, source_row={"position": place}) for place in (1, 2, 4)]
    create_letter(stream_id=STREAM, source_row={"position": 3}, status=RecoveryStatus.RECOVERED)

    assert risk_of(create_run(letters), "overtaken").count == 2


def test_a_fault_that_is_happening_now_is_told_with_its_fingerprint():
    known = {"error_fingerprint": "a" * 16, "error_fingerprint_version": 2}
    run = create_run([create_letter(**known), create_letter(**known), create_letter(error_fingerprint="b" * 16)])
    assert risk_of(run, "failing_now") is None

    create_letter(**known, dead_lettered_at=timezone.now() - timedelta(minutes=1))

    risk = risk_of(run, "failing_now")
    assert (risk.count, list(risk.names)) == (2, ["a" * 16])


def test_no_worker_alive_is_told_and_then_what_the_living_do_not_handle():
    run = create_run(
        [create_letter(message_type="a.A"), create_letter(message_type="b.B"), an_event(), an_event("other")]
    )
    assert risk_of(run, "no_worker").count == 4

    a_worker("a.A", perspectives=["totals"])

    assert risk_of(run, "no_worker") is None
    risk = risk_of(run, "unhandled")
    assert (risk.count, set(risk.names)) == (2, {"b.B", "other"})


def test_what_is_paused_or_down_is_told():
    run = create_run(
        [
            create_letter(message_type="a.A"),
            create_letter(source_table="broker", message_type="a.A"),
            create_letter(message_type="b.B"),
            create_letter(source_table="wh_outbox", destination="bank"),
            create_letter(source_table="wh_outbox", destination="post"),
            an_event(),
        ]
    )
    now = timezone.now()
    SourcePause.objects.create(source="wh_inbox", kind="type", value="a.A", paused_by="lea")
    SourcePause.objects.create(source="wh_perspective_events", kind="source", paused_by="lea")
    SourcePause.objects.create(source="wh_outbox", kind="destination", value="post", paused_by="lea", until=now)
    Destination.objects.create(name="bank", state="open", opened_at=now, retry_at=now)
    Destination.objects.create(name="post")

    paused, down = risk_of(run, "paused"), risk_of(run, "unreachable")

    assert (paused.count, set(paused.names)) == (3, {"a.A", "totals"})
    assert (down.count, list(down.names)) == (1, ["bank"])


def test_a_stream_that_waits_behind_a_letter_outside_the_run_is_told():
    holder, behind, alone = create_letter(stream_id=STREAM), create_letter(stream_id=STREAM), an_event()
    for queue, letter in (("wh_inbox", holder), ("wh_perspective_events:totals", alone)):
        Stream.objects.create(queue=queue, stream_id=STREAM, due_at=timezone.now(), held_by=letter.pk)

    assert risk_of(create_run([behind, alone]), "stream_blocked").count == 1
    assert risk_of(create_run([holder, behind, alone]), "stream_blocked") is None


def test_more_letters_than_are_looked_at_are_said_so(monkeypatch):
    monkeypatch.setattr(previews, "MAX_ITEMS", 2)
    run = create_run([create_letter() for _ in range(3)])

    found = build_preview(run.pk)

    assert found.scan_limit == 2
    assert sum(count for _, count in found.types.rows) == 2


def test_a_part_that_takes_too_long_is_missing_and_the_rest_is_there(monkeypatch):
    run = create_run([create_letter()])
    monkeypatch.setattr("deadletters.recovery.preview.SECTION_TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr(
        previews, "summarize_streams", lambda run_id: previews.query_items("SELECT pg_sleep(60)", run_id)
    )

    found = build_preview(run.pk)

    assert found.streams is None
    assert found.is_incomplete
    assert found.types.rows[0][1] == 1
    with connection.cursor() as cursor:
        cursor.execute("SHOW statement_timeout")
        assert cursor.fetchone() == ("0",)


def test_a_part_that_the_database_refuses_is_missing_too_and_the_log_says_why(monkeypatch):
    run = create_run([create_letter()])
    monkeypatch.setattr(
        previews, "summarize_ages", lambda run_id, now: previews.query_items("SELECT 'x'::uuid", run_id)
    )

    with capture_logs() as logged:
        found = build_preview(run.pk)

    assert found.ages is None
    assert found.types.rows[0][1] == 1
    assert [(line["event"], line["sqlstate"]) for line in logged] == [("region_not_read", "22P02")]


def test_a_run_without_letters_has_an_empty_preview():
    found = build_preview(create_run(state=RunState.READY).pk)

    assert (found.types.rows, found.streams.count, found.ages.oldest, found.samples) == ([], 0, None, [])
    assert [risk.key for risk in found.risks] == ["no_worker"]


def test_the_letters_are_read_by_their_indexes():
    run = create_run([create_letter() for _ in range(3)])
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL enable_seqscan = off")
        cursor.execute(
            "EXPLAIN " + previews.ITEMS_CTE + "SELECT 1 FROM items JOIN wh_dead_letters USING (dead_letter_id)",
            {"run": run.pk, "max_items": previews.MAX_ITEMS},
        )
        plan = "\n".join(line for (line,) in cursor.fetchall())

    assert "deadletters_items_state" in plan
    assert "wh_dead_letters_pkey" in plan
