"""Low-water marks: a claim does not walk through what was drained, and nothing before a mark is left behind."""

from datetime import timedelta
from uuid import uuid4

import pytest

from queues.core.sources import INBOX, OUTBOX, Queue
from queues.drainer import lanes
from queues.store import claims
from tests.support.factories import NOON
from tests.support.rows import insert_row

pytestmark = pytest.mark.django_db

BACKLOG = """
INSERT INTO wh_inbox (message_id, message_type, event_data, scheduled_for)
SELECT gen_random_uuid(), 'test.N', '1', now() FROM generate_series(1, 2010)
"""
ENTRIES_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) FROM pg_index WHERE indrelid = 'wh_inbox'::regclass
"""


def a_moment_later(known):
    known.due()
    known._asked_at -= 2 * lanes.FOR_SECONDS
    known.due()
    return known


def claim(known):
    lease = {"instance_id": uuid4(), "token": uuid4(), "lease": timedelta(seconds=30)}
    rows = claims.claim(
        known.queue, **lease, limit=10, per_stream=1, generation=None, lanes=known._due, marks=known.marks
    )
    return [row.message_id for row in rows]


def test_a_claim_reads_nothing_of_what_was_drained_before_its_mark(sql):
    sql(BACKLOG)
    sql("DELETE FROM wh_inbox WHERE position <= (SELECT max(position) - 10 FROM wh_inbox)")
    known = a_moment_later(lanes.Lanes(Queue.named(INBOX)))
    before = sql(ENTRIES_READ)[0]["sum"]

    assert len(claim(known)) == 10
    assert sql(ENTRIES_READ)[0]["sum"] - before < 500  # the planner looks at the ends of an index, too


@pytest.mark.parametrize("source", [INBOX, OUTBOX])
@pytest.mark.parametrize("look_again", [a_moment_later, lanes.Lanes.renewed])
def test_a_row_before_the_mark_is_found_with_the_next_one_or_when_nothing_else_is_due(source, look_again):
    first = insert_row(source, stream_id=None)
    known = a_moment_later(lanes.Lanes(Queue.named(source)))
    late = insert_row(source, stream_id=None, scheduled_for=NOON.replace(year=2000))
    assert claim(known) == [first]

    assert look_again(known)

    assert claim(known) == [late]
