"""The bounds on the lanes and index entries that a claim reads."""

from uuid import uuid4

import pytest

from queues import NewMessage, send, send_many
from queues.core.sources import INBOX, Queue
from queues.store import claims
from queues.store.claims import ClaimKind, Lease
from tests.support.claims import claim_messages
from tests.support.isolation import fresh_tables
from tests.support.queued import create_pause
from tests.support.sources import TYPE

pytestmark = pytest.mark.django_db

# Truncating removes the index entries that earlier tests left when they rolled back. Reading those would be counted.
INSERT_BACKLOG = """
TRUNCATE wh_inbox;
INSERT INTO wh_inbox (message_id, message_type, event_data)
SELECT gen_random_uuid(), 'test.Backlog', '1' FROM generate_series(1, 2000)
"""
INDEX_ENTRIES_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) + pg_stat_get_xact_tuples_returned('wh_inbox'::regclass) AS n
  FROM pg_index WHERE indrelid = 'wh_inbox'::regclass
"""


def test_lanes_are_listed_in_pages(monkeypatch):
    monkeypatch.setattr(claims, "LANE_PAGE_SIZE", 3)
    send_many([NewMessage(type=name, payload=0, stream=name if name in "bd" else None) for name in "aabcd"])
    claims.admit_streams(Queue(INBOX))

    assert [claims.list_lanes(Queue(INBOX)) for _ in range(2)] == [["a", "b", "c"], ["c", "d"]]


def test_claim_does_not_read_the_backlog_of_a_paused_type(sql):
    with fresh_tables("wh_inbox"):
        sql(INSERT_BACKLOG)
    create_pause("test.Backlog")
    message_id = send(TYPE, 0).message_id
    before = sql(INDEX_ENTRIES_READ)[0]["n"]

    assert [row.message_id for row in claim_messages(Queue(INBOX))[0]] == [message_id]
    assert sql(INDEX_ENTRIES_READ)[0]["n"] - before < 200


def test_claim_skips_the_index_entries_of_drained_messages(sql):
    def claim(**options):
        lease = Lease(Queue(INBOX), uuid4())
        return lease.claim("test.Backlog", ClaimKind.UNORDERED, instance_id=uuid4(), per_stream=1, **options)

    sql(INSERT_BACKLOG)
    drained = claim(limit=1990)
    sql("DELETE FROM wh_inbox WHERE lease_token IS NOT NULL")
    before = sql(INDEX_ENTRIES_READ)[0]["n"]

    assert len(claim(limit=10, after=drained[-1])) == 10
    assert sql(INDEX_ENTRIES_READ)[0]["n"] - before < 500
