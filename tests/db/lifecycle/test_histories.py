"""A letter's state depends on its own history, and never on that of another letter.

Each history is a list of steps, which are the methods of `Task`. All letters have the same source, type and error, and
a policy that allows three recoveries. They go through their histories in one database: one after another, so that each
meets the others in every state, and side by side, so that one call of a SQL function has letters in different states.
"""

from datetime import timedelta
from itertools import zip_longest
from typing import NamedTuple
from uuid import uuid4

import pytest
from django.db.models import DateTimeField, F
from django.utils import timezone

from deadletters.groups.refingerprint import update_groups
from deadletters.letters import services
from deadletters.letters.services.edit import edit_payload
from deadletters.lifecycle.decisions import decide
from deadletters.models import (
    DeadLetter,
    Occurrence,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryStatus,
    RecoveryToken,
    RunState,
)
from deadletters.recovery import timeouts
from queues.db import execute, fetch_value
from queues.models import OutboxMessage
from tests.support.factories import create_run
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt, retry
from tests.support.unrelated import protect_existing_rows

pytestmark = [pytest.mark.slow, pytest.mark.essential, pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


class State(NamedTuple):
    """The stored history of a letter. Lists are written as words, oldest first.

    Attributes:
        outcomes: The outcome of each occurrence's recovery, or else "unsent" or "sent".
        items: The state of the letter's item in each of its runs, with any reason.
        sends: The recoveries that count as sent. `policy_sends` are those that count against the policy.
        is_queued: The outbox has a message for the letter.
    """

    decision: str
    outcomes: str
    items: str = ""
    warnings: str = ""
    cycle: int = 2
    sends: int = 1
    policy_sends: int = 0
    is_queued: bool = False


HISTORIES = {
    # The recovery is under way.
    "recover_by_policy": State("queued", "sent", cycle=1, policy_sends=1, is_queued=True),
    "recover_in_run": State("queued", "sent", "sent", cycle=1, is_queued=True),
    "recover_in_run claim": State("sent", "sent", "sent", cycle=1, is_queued=True),
    "recover_in_run publish": State("sent", "sent", "sent"),
    "recover_in_run publish retry": State("retrying", "sent", "sent"),
    "recover_in_run publish retry wait": State("retrying", "sent", "sent"),
    "recover_in_run claim release": State("queued", "sent", "sent", cycle=1, is_queued=True),
    "recover publish fail recover_by_policy": State(
        "queued", "failed_again sent", sends=2, policy_sends=1, is_queued=True
    ),
    "recover_elsewhere": State("queued", "sent", cycle=1, is_queued=True),
    "prepare_run recover publish retry dispatch_run": State("retrying", "sent", "skipped:recovering"),
    # The recovery has an outcome.
    "recover_in_run publish succeed": State("recovered", "recovered", "recovered"),
    "recover_in_run publish fail": State("scheduled", "failed_again unsent", "failed_again"),
    "recover_in_run publish refuse_to_run": State("refused", "refused", "failed_differently:refused"),
    "recover_in_run publish fail_child": State("sent", "sent", "failed_differently:other_letter"),
    "recover_in_run publish fail_child succeed": State("recovered", "recovered", "failed_differently:other_letter"),
    "recover_in_run publish fail_child retry": State("retrying", "sent", "failed_differently:other_letter"),
    "recover_in_run claim refuse_to_publish": State("refused", "refused", "failed_differently:refused"),
    "recover_in_run claim succeed acknowledge": State("recovered", "recovered", "recovered"),
    "recover_in_run claim fail acknowledge": State("scheduled", "failed_again unsent", "failed_again"),
    "recover_in_run claim fail refuse_to_publish": State("scheduled", "failed_again unsent", "failed_again"),
    "recover_in_run publish succeed fail": State(
        "has_warnings", "recovered unsent", "recovered", warnings="done_before"
    ),
    "recover_in_run publish succeed fail succeed": State("recovered", "recovered unsent", "recovered"),
    "recover_in_run publish succeed refuse_to_run": State("recovered", "recovered", "recovered"),
    "recover_in_run publish fail refuse_to_run": State("refused", "failed_again unsent", "failed_again"),
    # The recovery is withdrawn, unless that comes too late.
    "recover hold": State("held", "unsent", cycle=1, sends=0),
    "recover_by_policy hold": State("held", "unsent", cycle=1, sends=0),
    "recover_in_run pause_run": State("scheduled", "unsent", "waiting", cycle=1, sends=0),
    "recover_in_run claim pause_run": State("sent", "sent", "sent", cycle=1, is_queued=True),
    "recover_in_run claim hold release": State("held", "unsent", "skipped:withdrawn", cycle=1, sends=0),
    "recover_in_run claim hold release recover hold": State("held", "unsent", "skipped:withdrawn", cycle=1, sends=0),
    "recover_in_run fail_copy": State("scheduled", "unsent unsent", "skipped:changed", cycle=1, sends=0),
    "recover_in_run claim fail_copy": State(
        "in_flight", "failed_again unsent", "failed_again", warnings="in_flight", is_queued=True
    ),
    "recover_in_run publish fail_copy": State("in_flight", "failed_again unsent", "failed_again", warnings="in_flight"),
    "recover_in_run publish hold fail": State("held", "failed_again unsent", "failed_again"),
    "recover_by_policy publish fail recover hold": State("held", "failed_again unsent", policy_sends=1),
    # The recovery has no outcome in time.
    "recover wait": State("scheduled", "timed_out", cycle=1),
    "recover_in_run wait": State("queued", "timed_out", "timed_out", cycle=1, is_queued=True),
    "recover_in_run wait wait": State("scheduled", "timed_out", "timed_out", cycle=1),
    "recover_in_run lose_message wait": State("inspect", "timed_out", "timed_out", warnings="in_flight", cycle=1),
    "recover_in_run claim leave_unconfirmed wait wait": State(
        "inspect", "timed_out", "timed_out", warnings="in_flight", cycle=1
    ),
    "recover_in_run publish wait": State("inspect", "timed_out", "timed_out:no_receipt", warnings="in_flight"),
    "recover_in_run end_wait": State("queued", "timed_out", "timed_out:wait_ended", cycle=1, is_queued=True),
    "recover_in_run publish end_wait": State("inspect", "timed_out", "timed_out:wait_ended", warnings="in_flight"),
    # A report comes late.
    "recover_in_run claim leave_unconfirmed wait wait retry": State("retrying", "sent", "sent"),
    "recover_in_run publish wait succeed": State("recovered", "recovered", "recovered"),
    "recover_in_run publish wait fail": State("scheduled", "failed_again unsent", "failed_again"),
    "recover_in_run publish wait retry": State("retrying", "sent", "sent"),
    "recover_in_run publish end_wait retry": State("retrying", "sent", "timed_out:wait_ended"),
    "recover_in_run publish wait edit succeed": State("has_warnings", "recovered", "recovered", warnings="done_before"),
    "recover_in_run publish wait edit retry": State(
        "inspect", "timed_out", "timed_out:no_receipt", warnings="in_flight"
    ),
    "recover_in_run publish succeed reopen refuse_to_run": State(
        "held", "recovered", "recovered", warnings="done_before"
    ),
    "recover_in_run publish succeed reopen recover succeed": State(
        "queued", "sent", "recovered", warnings="done_before", sends=2, is_queued=True
    ),
    # The letter has two recoveries.
    "recover_in_run publish fail recover_in_run publish succeed": State(
        "recovered", "failed_again recovered", "failed_again recovered", cycle=3, sends=2
    ),
    "recover_in_run publish fail recover_in_run publish retry": State(
        "retrying", "failed_again sent", "failed_again sent", cycle=3, sends=2
    ),
    "recover_in_run publish fail recover_in_run publish refuse_to_run": State(
        "refused", "failed_again refused", "failed_again failed_differently:refused", cycle=3, sends=2
    ),
    "recover_in_run publish wait recover_in_run hold": State(
        "held", "withdrawn", "timed_out:no_receipt skipped:withdrawn", warnings="in_flight"
    ),
    "recover_in_run publish wait recover_in_run retry": State(
        "inspect", "withdrawn", "timed_out:no_receipt skipped:withdrawn", warnings="in_flight"
    ),
    "recover_in_run publish wait recover_in_run refuse_to_run": State(
        "queued", "sent", "failed_differently:refused sent", sends=2, is_queued=True
    ),
    "recover_in_run publish wait recover_in_run publish switch_delivery succeed": State(
        "recovered", "recovered", "recovered skipped:recovered_earlier", cycle=3, sends=2
    ),
    "recover_in_run publish wait recover_in_run publish switch_delivery fail": State(
        "in_flight", "failed_again unsent", "failed_again sent", warnings="in_flight", cycle=3, sends=2
    ),
    "recover publish wait recover_in_run publish switch_delivery fail end_wait": State(
        "in_flight", "failed_again unsent", "timed_out:wait_ended", warnings="in_flight", cycle=3, sends=2
    ),
    "recover_in_run publish wait recover_in_run publish fail switch_delivery succeed": State(
        "recovered", "recovered unsent", "recovered failed_again", cycle=3, sends=2
    ),
}


class Task:
    """A failed task of a remote source. A step acts at once, or returns a record for the worker to send."""

    def __init__(self, worker, user):
        self.worker = worker
        self.user = user
        name = uuid4().hex
        # With a destination of its own, a claim leaves the other tasks' recoveries in the queue.
        self.message = {"id": name, "destination": name, "body": f'"{name}"'}
        self.letter_id = worker.fail(**self.message).pk
        self.recoveries = []

    @property
    def letter(self):
        return DeadLetter.objects.get(pk=self.letter_id)

    # The dashboard and its operators

    def recover(self):
        assert services.recover(dead_letter_id=self.letter_id, user=self.user, acknowledge_warnings=True).is_sent

    def recover_by_policy(self):
        assert fetch_value("SELECT deadletters_recover_letter(%s, 'policy', true)", [self.letter_id]) == "sent"

    def recover_elsewhere(self):
        assert services.recover(dead_letter_id=self.letter_id, user=self.user, destination="elsewhere").is_sent

    def recover_in_run(self):
        self.prepare_run()
        self.dispatch_run()

    def prepare_run(self):
        self.run = create_run([self.letter], state=RunState.RUNNING, confirmed_at=timezone.now())

    def dispatch_run(self):
        statement = "SELECT source FROM deadletters_send_recovery_items(%s, 'ann', 'manual', NULL, '1 hour', true)"
        execute(statement, [[self.run.items.get().pk]])

    def pause_run(self):
        execute("SELECT deadletters_withdraw_items(%s)", [self.run.pk])

    def end_wait(self):
        execute("SELECT deadletters_end_wait(%s, clock_timestamp(), 1)", [self.run.pk])

    def hold(self):
        services.change_letter(dead_letter_id=self.letter_id, user=self.user, action="hold")

    def reopen(self):
        services.change_letter(dead_letter_id=self.letter_id, user=self.user, action="reopen_recovered", reason="Again")

    def edit(self):
        version = self.letter.row_version
        edit_payload(user=self.user, dead_letter_id=self.letter_id, text='"edited"', reason="Typo", row_version=version)

    def lose_message(self):
        OutboxMessage.objects.filter(dead_letter_id=self.letter_id).delete()

    def wait(self):
        """Let 90 minutes pass for this letter alone, which is longer than a recovery may take."""
        for model in (DeadLetter, Occurrence, RecoveryItem, RecoveryToken, OutboxMessage):
            names = [field.name for field in model._meta.fields if isinstance(field, DateTimeField)]
            earlier = {name: F(name) - timedelta(minutes=90) for name in names}
            model.objects.filter(dead_letter_id=self.letter_id).update(**earlier)

    # The worker that publishes a recovery

    def claim(self):
        (recovery,) = self.worker.claim(destinations=[self.message["destination"]])
        self.recoveries.append(recovery)

    def acknowledge(self):
        return acknowledgement(self.recoveries[-1])

    def publish(self):
        self.claim()
        return self.acknowledge()

    def leave_unconfirmed(self):
        return acknowledgement(self.recoveries[-1], "unconfirmed")

    def release(self):
        return acknowledgement(self.recoveries[-1], "released")

    def refuse_to_publish(self):
        return acknowledgement(self.recoveries[-1], "refused")

    # The worker that runs the task

    def switch_delivery(self):
        """Make the next reports be about the other of two recoveries."""
        self.recoveries.reverse()

    def succeed(self):
        return receipt(self.recoveries[-1]["token"], succeeded_at=timezone.now().isoformat())

    def retry(self):
        return retry(self.recoveries[-1]["token"], timezone.now() + timedelta(hours=1))

    def refuse_to_run(self):
        return {**receipt(self.recoveries[-1]["token"]), "kind": "refusal", "code": "changed", "text": "It differs."}

    def fail(self):
        return {**self.fail_copy(), "token": self.recoveries[-1]["token"]}

    def fail_copy(self):
        return failure(**self.message, failed_at=timezone.now().isoformat())

    def fail_child(self):
        return failure(type="billing.mail", id=uuid4().hex, token=self.recoveries[-1]["token"])

    def get_decision(self):
        if self.letter.recovery_status == RecoveryStatus.RECOVERED:
            return "recovered"
        return str(decide([self.letter_id], now=timezone.now())[self.letter_id].decision)

    def get_state(self):
        letter = self.letter
        outcomes = []
        for occurrence in letter.occurrences.order_by("number"):
            outcomes.append(occurrence.outcome or ("sent" if occurrence.recovery_sent_at else "unsent"))
        items = RecoveryItem.objects.filter(dead_letter_id=letter.pk).order_by("run__created_at")
        warnings = fetch_value("SELECT string_agg(DISTINCT code, ' ') FROM deadletters_get_warnings(%s)", [letter.pk])
        return State(
            decision=self.get_decision(),
            outcomes=" ".join(outcomes),
            items=" ".join(f"{item.state}:{item.reason}".rstrip(":") for item in items),
            warnings=warnings or "",
            cycle=letter.cycle,
            sends=letter.recoveries_total,
            policy_sends=letter.recovery_attempts,
            is_queued=OutboxMessage.objects.filter(dead_letter_id=letter.pk).exists(),
        )


@pytest.fixture
def worker(configure):
    configure(LEASE_SECONDS=1200)  # A claim must expire only if its history waits, however slow the test is.
    RecoveryPolicy.objects.create(source="billing", cause="imported", max_recoveries=3, first_delay_seconds=0)
    worker = RemoteWorker()
    RemoteWorker().beat(destinations=["elsewhere"])
    worker.fail()
    update_groups()  # Until the error has a group, the policy sends none of its letters.
    return worker


def play(histories, worker, user):
    """Take the steps of several histories side by side, and return the task of each history."""
    tasks = {history: Task(worker, user) for history in histories}
    for steps in zip_longest(*map(str.split, histories)):
        results = [getattr(task, step)() for task, step in zip(tasks.values(), steps, strict=True) if step]
        if records := [result for result in results if result]:
            assert set(worker.send(*records)) == {"stored"}
        if "wait" in steps:
            timeouts.sweep()
    timeouts.sweep()
    return tasks


def test_history_changes_no_other_letter(worker, lead):
    tasks = {}
    for history in HISTORIES:
        with protect_existing_rows():
            tasks |= play([history], worker, lead)

    assert {history: task.get_state() for history, task in tasks.items()} == HISTORIES


def test_letters_of_one_batch_each_follow_their_own_history(worker, lead):
    tasks = play(list(reversed(HISTORIES)), worker, lead)

    assert {history: task.get_state() for history, task in tasks.items()} == HISTORIES
