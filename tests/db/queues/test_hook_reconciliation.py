"""A realistic `@on_dead_letter` hook that repairs application state in one transaction.

The application is a merge queue, in which each batch contains requests. When a merge.Speculate message is
dead-lettered, the hook fails the batches named by the failure's subjects (by default, the batch in the payload),
marks their requests as errors, logs the reason, and wakes the next active batch.
"""

import pytest

from deadletters.models import DeadLetter
from queues import Subject, attributed, handles, on_dead_letter, send
from queues.hooks import subscribe
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.support.rows import move_with_sql

pytestmark = pytest.mark.django_db

TYPE = "merge.Speculate"
HOOK_TYPE = "dead_letter:" + TYPE
ACTIVE_STATES = ("running", "cancelling")


class MergeQueue:
    """The application's tables, and its hook, `reconcile`."""

    def __init__(self, sql):
        self.sql = sql
        self.handled_wakeups = []
        sql("CREATE TEMP TABLE batches (id text PRIMARY KEY, queue text, state text) ON COMMIT DROP")
        sql("CREATE TEMP TABLE requests (id text PRIMARY KEY, batch text, state text) ON COMMIT DROP")
        sql("CREATE TEMP TABLE request_log (request text, label text, error text, stage text) ON COMMIT DROP")

    def add(self, batch, state="running", *, requests=(), request_state="queued"):
        self.sql("INSERT INTO batches VALUES (%s, 'main', %s)", batch, state)
        for request in requests:
            self.sql("INSERT INTO requests VALUES (%s, %s, %s)", request, batch, request_state)

    def states(self, table="batches"):
        return {row["id"]: row["state"] for row in self.sql(f"SELECT id, state FROM {table}")}

    def log(self):
        return self.sql("SELECT * FROM request_log ORDER BY request")

    def reconcile(self, letter):
        label, batches = self.find_affected_batches(letter)
        newly_failed = [batch for batch in batches if self.fail(batch)]
        for batch in batches:
            self.fail_requests(batch, letter, label)
        if newly_failed:
            self.wake_next_batch()

    def find_affected_batches(self, letter):
        payload_batch = letter.payload["batch_id"]
        if not payload_batch:
            raise ValueError("the batch id is empty")
        if letter.failure is None:
            return "unattributed", [payload_batch]
        if subject_batches := letter.failure.ids("batch"):
            return "batch", list(subject_batches)
        return ("queue" if letter.failure.ids("queue") else "unattributed"), [payload_batch]

    def fail(self, batch):
        """Fail an active batch. Return False if it does not exist or has finished."""
        statement = "UPDATE batches SET state = 'failed' WHERE id = %s AND state = ANY (%s) RETURNING id"
        return bool(self.sql(statement, batch, list(ACTIVE_STATES)))

    def fail_requests(self, batch, letter, label):
        failed = self.sql(
            "UPDATE requests r SET state = 'error' FROM batches b WHERE r.batch = %s AND b.id = r.batch"
            " AND b.state = 'failed' AND r.state <> 'error' RETURNING r.id",
            batch,
        )
        failure = letter.failure
        for row in failed:
            self.write_log(
                row["id"], label, failure and failure.message, failure.detail.get("stage") if failure else None
            )

    def write_log(self, request, label, error, stage):
        self.sql("INSERT INTO request_log VALUES (%s, %s, %s, %s)", request, label, error, stage)

    def wake_next_batch(self):
        active = self.sql(
            "SELECT min(id) AS id FROM batches WHERE queue = 'main' AND state = ANY (%s)", list(ACTIVE_STATES)
        )
        if active[0]["id"]:
            send("merge.WakeUp", {"batch_id": active[0]["id"]})

    def woken(self):
        return [row.event_data for row in InboxMessage.objects.filter(message_type="merge.WakeUp")]


@pytest.fixture
def queue(sql, handlers):
    """Register the hook, and a handler that fails with the subjects and detail given in its payload."""
    merge_queue = MergeQueue(sql)

    @handles(TYPE, max_attempts=1)
    def speculate(message):
        subjects = [Subject(*pair) for pair in message.payload.get("about", ())]
        with attributed(*subjects, **message.payload.get("detail", {})):
            raise ValueError("no path merges")

    handles("merge.WakeUp")(lambda message: merge_queue.handled_wakeups.append(message.payload))
    on_dead_letter(TYPE, max_attempts=3)(lambda letter: merge_queue.reconcile(letter))
    subscribe()
    return merge_queue


def dead_letter_batch(batch, about=(), **detail):
    """Send a failing message for a batch and drain the inbox, which also runs the hook."""
    send(TYPE, {"batch_id": batch, "about": about, "detail": detail})
    drain("wh_inbox")


def test_batch_subject_selects_the_batch_to_fail(queue):
    queue.add("b1", requests=["r1"])
    queue.add("b2", requests=["r2", "r3"])

    dead_letter_batch("b1", [("batch", "b2"), ("request", "r1")], stage="read dependency")

    assert queue.states() == {"b1": "running", "b2": "failed"}
    assert queue.states("requests") == {"r1": "queued", "r2": "error", "r3": "error"}
    expected = {"label": "batch", "error": "ValueError: no path merges", "stage": "read dependency"}
    assert queue.log() == [{"request": name, **expected} for name in ("r2", "r3")]


@pytest.mark.parametrize(
    ("about", "label"),
    [([("queue", "main")], "queue"), ([], "unattributed"), ([("request", "r2")], "unattributed")],
    ids=["a queue subject", "a message only", "a request subject"],
)
def test_payload_batch_fails_without_batch_subject(queue, about, label):
    queue.add("b1", requests=["r1"])
    queue.add("b2", requests=["r2"])

    dead_letter_batch("b1", about)

    assert queue.states() == {"b1": "failed", "b2": "running"}
    assert [(row["request"], row["label"]) for row in queue.log()] == [("r1", label)]


@pytest.mark.parametrize("error", [None, ""])
def test_payload_batch_fails_without_recorded_error(queue, error):
    queue.add("b1", requests=["r1"])

    move_with_sql(send(TYPE, {"batch_id": "b1"}).message_id, error=error)
    drain("wh_inbox")

    assert queue.states() == {"b1": "failed"}
    assert [(row["label"], row["error"]) for row in queue.log()] == [("unattributed", error)]


def test_next_active_batch_is_woken_once(queue):
    for batch in ("b3", "b2", "b1"):
        queue.add(batch)

    dead_letter_batch("b1")

    assert queue.handled_wakeups == [{"batch_id": "b2"}]


def fail_step_once(monkeypatch, name):
    """Make a MergeQueue method raise on its first call, after doing its work."""
    original, calls = getattr(MergeQueue, name), []

    def fail_first_call(queue, *arguments):
        calls.append(name)
        result = original(queue, *arguments)
        if len(calls) == 1:
            raise ConnectionError("the store is unreachable")
        return result

    monkeypatch.setattr(MergeQueue, name, fail_first_call)


@pytest.mark.parametrize("step", ["fail", "write_log", "wake_next_batch"])
def test_error_at_any_step_rolls_back_the_whole_hook(queue, step, monkeypatch, make_all_due):
    """After a partial commit, the retry would see a failed batch and never wake the next one."""
    fail_step_once(monkeypatch, step)
    queue.add("b1", requests=["r1"])
    queue.add("b2")

    dead_letter_batch("b1")
    assert queue.states() == {"b1": "running", "b2": "running"}
    assert (queue.log(), queue.woken()) == ([], [])
    assert [(row.message_type, row.attempts) for row in InboxMessage.objects.all()] == [(HOOK_TYPE, 1)]

    woken = []
    monkeypatch.setattr(f"{__name__}.send", lambda kind, payload: woken.append(payload["batch_id"]))
    make_all_due()
    drain("wh_inbox")
    assert queue.states() == {"b1": "failed", "b2": "running"}
    assert ([row["request"] for row in queue.log()], woken) == (["r1"], ["b2"])


@pytest.mark.parametrize("payload", [{"batch_id": ""}, None])
def test_malformed_payload_dead_letters_the_hook_message(queue, payload, make_all_due):
    queue.add("b1", requests=["r1"])
    move_with_sql(send(TYPE, payload).message_id)
    for _ in range(3):
        drain("wh_inbox")
        make_all_due()

    assert queue.states() == {"b1": "running"}
    letter = DeadLetter.objects.get(message_type=HOOK_TYPE)
    assert (letter.attempts_when_dlq, letter.cause) == (3, "attempts_exhausted")


def test_each_occurrence_is_reconciled(queue, sql):
    queue.add("b1", requests=["r1"])
    dead_letter_batch("b1")
    sql("UPDATE batches SET state = 'running'")
    sql("UPDATE requests SET state = 'queued'")

    sql("SELECT deadletters_recover_letter(%s, 'ann')", DeadLetter.objects.get().pk)
    drain("wh_inbox")

    assert (queue.states(), queue.states("requests")) == ({"b1": "failed"}, {"r1": "error"})
    assert len(queue.log()) == 2
