"""The claim that a drain makes while it runs the one before: found in time, given back when it is not wanted."""

import time
from importlib import import_module

import pytest
from django.db import connection

from queues.drainer import drain, speed
from queues.drainer.batch import Batch
from queues.models import DeliveryLogEntry
from queues.store import claims
from tests.support.locking import run_concurrently
from tests.support.sources import TYPE

pytestmark = pytest.mark.django_db(transaction=True)
BATCH = 2
SECOND = 3
"""Its run is the first of the second batch: from there on a drain claims ahead."""


@pytest.fixture
def batches(work, configure, monkeypatch):
    """Let messages wait in batches of two, events in streams of two; the demo's perspectives take no turns."""
    monkeypatch.setattr(import_module("queues.drainer.drain"), "queues_of", lambda source: [work.queue])
    configure(CLAIM_BATCH=BATCH, COMMIT_BATCH_MS=60_000, RELEASE_UNSTARTED_SECONDS=60, RENEWAL_SECONDS=0.2)
    for number in range(1, 9):
        work.put(number, stream=f"s{(number - 1) // BATCH}" if work.queue.perspective else None)
    speed.note_duration((work.queue, work.queue.perspective or TYPE), 0)


def claims_held(work):
    """Return how many claims hold rows or streams, as another session sees them."""

    def count():
        with connection.cursor() as cursor:
            cursor.execute(
                f"SELECT count(DISTINCT lease_token) FROM (SELECT lease_token FROM {work.source}"
                " UNION ALL SELECT lease_token FROM wh_streams) AS held"
            )
            return cursor.fetchone()[0]

    return run_concurrently(count)[0]


def until(is_so):
    """Return once it is so; the deadline is for what never comes."""
    deadline = time.monotonic() + 30
    while not is_so():
        assert time.monotonic() < deadline


def test_the_next_batch_is_claimed_while_one_runs_and_all_run_once(work, batches):
    seen = []

    def look(run):
        if len(work.calls) == SECOND:
            until(lambda: claims_held(work) == 2)
            seen.append(len(work.calls))

    work.side_effect = look
    report = work.drain()

    assert seen == [SECOND]
    assert sorted(work.payloads) == list(range(1, 9))
    assert report.counts == {"success": 8}
    assert work.rows() == []


def test_what_was_claimed_ahead_is_given_back_uncharged_when_a_run_turns_out_to_be_slow(work, batches, configure):
    def be_slow(run):
        if len(work.calls) == SECOND:
            until(lambda: claims_held(work) == 2)
            configure(CLAIM_BATCH=BATCH, COMMIT_BATCH_MS=60_000, RELEASE_UNSTARTED_SECONDS=0.01, RENEWAL_SECONDS=0.2)
            until(lambda: claims_held(work) == 1)

    work.side_effect = be_slow
    work.drain()

    assert sorted(work.payloads) == list(range(1, 9))
    assert work.rows() == []
    assert not DeliveryLogEntry.objects.exists()


def test_a_drain_that_is_to_end_gives_back_what_it_has_claimed_ahead(work, batches):
    def look(run):
        if len(work.calls) == SECOND:
            until(lambda: claims_held(work) == 2)

    work.side_effect = look
    report = drain(work.source, seconds=None, stopping=lambda: len(work.calls) >= SECOND)

    assert report.more
    rows = work.rows()
    assert [(row["attempts"], row["lease_token"]) for row in rows] == [(0, None)] * len(rows)
    assert len(rows) == 8 - len(work.payloads)
    assert claims_held(work) == 0


def test_a_claim_ahead_that_fails_ends_the_drain_and_the_next_one_finds_all(work, batches, monkeypatch):
    whole, broken = claims.claim, []

    def fail_once(*args, **named):
        rows = whole(*args, **named)
        if rows and len(work.calls) >= SECOND and not broken:
            broken.append(rows)
            raise ConnectionError("gone after the claim")
        return rows

    monkeypatch.setattr(claims, "claim", fail_once)
    with pytest.raises(ConnectionError):
        work.drain()
    work.drain()

    assert len(broken) == 1
    assert sorted(work.payloads) == list(range(1, 9))
    assert work.rows() == []
    assert not DeliveryLogEntry.objects.exclude(outcome="released").exists()


def test_a_connection_that_went_between_claims_ahead_is_made_anew(work, batches, monkeypatch):
    sessions = []

    def end_session(batch):
        sessions.append(connection.connection.info.backend_pid)
        run_concurrently(lambda: connection.cursor().execute("SELECT pg_terminate_backend(%s, 30000)", sessions[-1:]))

    monkeypatch.setattr(Batch, "read_ahead", end_session)

    assert work.drain().counts == {"success": 8}
    assert len(set(sessions)) == 2
