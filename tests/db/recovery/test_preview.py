"""The counts and risks in the preview of a prepared run."""

from datetime import timedelta
from uuid import UUID, uuid4

import pytest
from django.db import connection
from django.utils import timezone
from structlog.testing import capture_logs

from deadletters.models import Disposition, ItemState, RecoveryStatus, RunState
from deadletters.recovery.preview import build_preview
from deadletters.recovery.queries import preview as queries
from queues.models import (
    Destination,
    PerspectiveCursor,
    SeenMessage,
    ServiceInstance,
    SourcePause,
    Stream,
)
from tests.support.factories import create_letter, create_run
from tests.support.isolation import fresh_tables
from tests.support.rows import store_event

pytestmark = pytest.mark.django_db

STREAM = UUID(int=9)
EVENT = UUID(int=5)


def get_risk(run, key):
    return next((risk for risk in build_preview(run.pk).risks if risk.key == key), None)


def create_worker(*types, perspectives=()):
    ServiceInstance.objects.create(
        instance_id=uuid4(),
        service_name="shop",
        host_name="host-a",
        process_id=7,
        metadata={"types": list(types), "perspectives": {name: [] for name in perspectives}},
    )


def log_delivery(letter, outcome="success", source=None):
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO delivery_log (source, message_id, attempt, outcome) VALUES (%s, %s, 1, %s)",
            [source or letter.source_table, letter.source_id, outcome],
        )


def create_event_letter(perspective="totals", **fields):
    return create_letter(
        source_table="wh_perspective_events",
        message_type="shop.OrderPlaced",
        perspective_name=perspective,
        stream_id=STREAM,
        source_row={"event_id": str(EVENT)},
        **fields,
    )


def test_preview_counts_waiting_letters():
    now = timezone.now()
    letters = [
        create_letter(message_type="a.A", stream_id=STREAM, dead_lettered_at=now - timedelta(minutes=5)),
        create_letter(message_type="a.A", stream_id=STREAM, dead_lettered_at=now - timedelta(hours=5)),
        create_letter(source_table="wh_outbox", destination="bank", dead_lettered_at=now - timedelta(days=90)),
        create_event_letter(dead_lettered_at=now - timedelta(days=3)),
    ]
    run = create_run(
        [*letters, create_letter(message_type="not.Sent")], states=[ItemState.WAITING] * 4 + [ItemState.SKIPPED]
    )

    preview = build_preview(run.pk)

    assert dict(preview.breakdowns[0].rows) == {
        "wh_inbox": 2,
        "wh_outbox": 1,
        "wh_perspective_events": 1,
    }
    assert preview.breakdowns[1].rows[0] == ("a.A", 2)
    assert dict(preview.breakdowns[2].rows) == {"bank": 1, "totals": 1}
    assert dict(preview.ages.buckets) == {
        "under 1 hour": 1,
        "under 1 day": 1,
        "under 7 days": 1,
        "under 30 days": 0,
        "older": 1,
    }
    assert (preview.ages.oldest, preview.ages.newest) == (letters[2].dead_lettered_at, letters[0].dead_lettered_at)
    assert preview.order.streams == 1
    assert preview.scan_limit is None


def test_breakdown_summarizes_rare_values():
    run = create_run([create_letter(message_type=f"type.Number{n}") for n in range(10)])

    types = build_preview(run.pk).breakdowns[1]

    assert (len(types.rows), types.other_letters, types.other_values) == (8, 2, 2)


def test_changed_and_held_letters_are_counted_separately():
    held = create_letter(status=RecoveryStatus.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)
    changed, gone, unchanged = create_letter(), create_letter(), create_letter()
    run = create_run([held, changed, gone, unchanged])
    type(changed).objects.filter(pk=changed.pk).update(row_version=7)
    gone.delete()

    preview = build_preview(run.pk).unsendable

    assert (preview.changed, preview.held) == (2, 1)


@pytest.mark.parametrize("source", ["wh_inbox", "wh_outbox"])
def test_risk_already_handled(source):
    done, failed, other = (create_letter(source_table=source) for _ in range(3))
    log_delivery(done)
    log_delivery(failed, "failure")
    log_delivery(other, source="wh_perspective_events")

    assert get_risk(create_run([done, failed, other]), "handled_before").count == 1


def test_risk_already_published_or_received():
    published = create_letter(source_table="wh_outbox", source_row={"published_at": "2026-01-01T00:00:00+00:00"})
    pending = create_letter(source_table="wh_outbox", source_row={"published_at": None})
    received, unknown = create_letter(source_table="broker"), create_letter(source_table="broker")
    SeenMessage.objects.create(message_id=received.source_id)

    assert get_risk(create_run([published, pending, received, unknown]), "handled_before").count == 2


@pytest.mark.parametrize(("version", "n"), [(1, None), (2, 1)])
def test_risk_event_behind_cursor(version, n):
    store_event(EVENT)
    PerspectiveCursor.objects.create(stream_id=STREAM, perspective_name="totals", version=version)
    run = create_run([create_event_letter(), create_event_letter("others")])

    risk = get_risk(run, "overtaken")

    assert (risk.count if risk else None) == n


def test_risk_later_message_recovered():
    letters = [create_letter(stream_id=STREAM, source_row={"position": position}) for position in (1, 2, 4)]
    create_letter(stream_id=STREAM, source_row={"position": 3}, status=RecoveryStatus.RECOVERED)

    assert get_risk(create_run(letters), "overtaken").count == 2


def test_risk_error_still_occurring():
    fingerprint = {"error_fingerprint": "a" * 16, "error_fingerprint_version": 2}
    run = create_run(
        [create_letter(**fingerprint), create_letter(**fingerprint), create_letter(error_fingerprint="b" * 16)]
    )
    assert get_risk(run, "failing_now") is None

    create_letter(**fingerprint, dead_lettered_at=timezone.now() - timedelta(minutes=1))

    risk = get_risk(run, "failing_now")
    assert (risk.count, list(risk.names)) == (2, ["a" * 16])


def test_risk_no_worker_or_handler():
    run = create_run(
        [
            create_letter(message_type="a.A"),
            create_letter(message_type="b.B"),
            create_event_letter(),
            create_event_letter("other"),
        ]
    )
    assert get_risk(run, "no_worker").count == 4

    create_worker("a.A", perspectives=["totals"])

    assert get_risk(run, "no_worker") is None
    risk = get_risk(run, "unhandled")
    assert (risk.count, set(risk.names)) == (2, {"b.B", "other"})


def test_risk_paused_or_unreachable():
    run = create_run(
        [
            create_letter(message_type="a.A"),
            create_letter(source_table="broker", message_type="a.A"),
            create_letter(message_type="b.B"),
            create_letter(source_table="wh_outbox", destination="bank"),
            create_letter(source_table="wh_outbox", destination="post"),
            create_event_letter(),
        ]
    )
    now = timezone.now()
    SourcePause.objects.create(source="wh_inbox", kind="type", value="a.A", paused_by="lea")
    SourcePause.objects.create(source="wh_perspective_events", kind="source", paused_by="lea")
    SourcePause.objects.create(source="wh_outbox", kind="destination", value="post", paused_by="lea", until=now)
    Destination.objects.create(name="bank", state="open", opened_at=now, retry_at=now)
    Destination.objects.create(name="post")

    paused, unreachable = get_risk(run, "paused"), get_risk(run, "unreachable")

    assert (paused.count, set(paused.names)) == (3, {"a.A", "totals"})
    assert (unreachable.count, list(unreachable.names)) == (1, ["bank"])


def test_risk_stream_blocked_outside_the_run():
    blocker, follower, alone = create_letter(stream_id=STREAM), create_letter(stream_id=STREAM), create_event_letter()
    for queue, letter in (("wh_inbox", blocker), ("wh_perspective_events:totals", alone)):
        Stream.objects.create(queue=queue, stream_id=STREAM, due_at=timezone.now(), held_by=letter.pk)

    assert get_risk(create_run([follower, alone]), "stream_blocked").count == 1
    assert get_risk(create_run([blocker, follower, alone]), "stream_blocked") is None


def test_preview_reports_its_scan_limit(monkeypatch):
    monkeypatch.setattr(queries, "MAX_ITEMS", 2)
    run = create_run([create_letter() for _ in range(3)])

    preview = build_preview(run.pk)

    assert preview.scan_limit == 2
    assert sum(count for _, count in preview.breakdowns[1].rows) == 2


def test_slow_section_is_omitted(monkeypatch):
    run = create_run([create_letter()])
    monkeypatch.setattr("deadletters.recovery.preview.SECTION_TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr(queries, "summarize_order", lambda run_id: queries.query_items("SELECT pg_sleep(60)", run_id))

    preview = build_preview(run.pk)

    assert preview.order is None
    assert preview.is_incomplete
    assert preview.breakdowns[1].rows[0][1] == 1
    with connection.cursor() as cursor:
        cursor.execute("SHOW statement_timeout")
        assert cursor.fetchone() == ("0",)


def test_failed_section_is_omitted_and_logged(monkeypatch):
    run = create_run([create_letter()])
    monkeypatch.setattr(
        queries, "summarize_failures", lambda run_id, now: queries.query_items("SELECT 'x'::uuid", run_id)
    )

    with capture_logs() as logged:
        preview = build_preview(run.pk)

    assert preview.ages is None
    assert preview.breakdowns[1].rows[0][1] == 1
    assert [(line["event"], line["sqlstate"]) for line in logged] == [("section_failed", "22P02")]


def test_empty_run_has_an_empty_preview():
    preview = build_preview(create_run(state=RunState.READY).pk)

    assert (preview.breakdowns, preview.order.streams, preview.ages.oldest) == ([], 0, None)
    assert [risk.key for risk in preview.risks] == ["no_worker"]


def test_preview_uses_indexes():
    with fresh_tables("wh_dead_letters", "deadletters_recovery_runs", "deadletters_recovery_items"):
        run = create_run([create_letter() for _ in range(3)])
    with connection.cursor() as cursor:
        # The tables are too small for the planner to prefer an index, so only check that it can use one.
        for method in ("seqscan", "bitmapscan", "sort"):
            cursor.execute(f"SET LOCAL enable_{method} = off")
        cursor.execute(
            "EXPLAIN " + queries.ITEMS_CTE + "SELECT 1 FROM items JOIN wh_dead_letters USING (dead_letter_id)",
            {"run": run.pk, "max_items": queries.MAX_ITEMS},
        )
        plan = "\n".join(line for (line,) in cursor.fetchall())

    assert "deadletters_items_state" in plan
    assert "wh_dead_letters_pkey" in plan
