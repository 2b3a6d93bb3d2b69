"""Attempts that must not be repeated: those of non-atomic handlers with one attempt, and connectors' recoveries."""

from contextlib import suppress
from functools import cache
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.core.exceptions import ValidationError

from deadletters.common.tokens import format_token
from deadletters.connectors.receipts import confirm_recovery
from deadletters.lifecycle.transitions import recover
from deadletters.live_queues import services
from deadletters.models import DeadLetter, RecoveryPolicy, RecoveryStatus, RecoveryToken
from queues import Terminal, handles, send
from queues.core.sources import INBOX, OUTBOX, Queue
from queues.db import execute
from queues.drainer import crash_journal
from queues.drainer.crash_journal import ClaimJournal, State, open_journal
from queues.drainer.loop import drain_inline
from queues.models import InboxMessage, OutboxMessage
from tests.support.claims import claim_messages
from tests.support.connectors import configure_memory_connector
from tests.support.rows import expire_message_leases
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows", "handlers")]

INTERRUPTIONS = [
    [State.RUNNING],
    [State.UNRECORDED],
    [State.RUNNING, State.RUNNING],
    [State.RUNNING, State.TIMED_OUT],
]


@pytest.fixture
def crash(configure, tmp_path):
    """Return a function that claims all messages and leaves the journal of a crashed drain."""
    configure(JOURNAL_DIR=tmp_path)

    def leave_journal(source, states):
        with suppress(SystemExit), open_journal(tmp_path, uuid4()) as directory:
            rows, lease = claim_messages(Queue(source))
            journal = ClaimJournal(directory, lease)
            journal.add_messages(rows)
            for index, state in enumerate(states):
                journal.set_state(index, state)
                if source == INBOX:
                    lease.record_start(rows[index].message_id)
            raise SystemExit

    return leave_journal


@pytest.fixture
def connector(settings, monkeypatch):
    connector = configure_memory_connector(settings)
    connector.calls = []
    monkeypatch.setattr(connector, "redeliver", connector.calls.append)
    return connector


def expire_leases():
    expire_message_leases(INBOX)
    expire_message_leases(OUTBOX)


def count_warned():
    return sum(
        bool(letter.get_warnings()) and not letter.next_recovery_at
        for letter in own(DeadLetter).filter(recovery_status__in=[RecoveryStatus.PENDING, RecoveryStatus.HELD])
    )


@pytest.mark.parametrize("states", [*INTERRUPTIONS, pytest.param([State.IDLE], id="stale_journal")])
def test_interrupted_handler_gets_a_warning_and_unstarted_messages_run(crash, states):
    RecoveryPolicy.objects.create(name="lost workers", cause="worker_lost")
    calls = []
    handles("test.N", atomic=False, max_attempts=1)(lambda message: calls.append(message.payload))
    for number in range(4):
        send("test.N", number)

    crash(INBOX, [*states, State.STARTING])
    drain_inline(INBOX)

    assert (sorted(calls), count_warned()) == (list(range(len(states), 4)), len(states))


@pytest.mark.parametrize("stream", [None, "order"])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_handler_that_loses_its_lease_runs_once(stream, is_stopped):
    calls = []

    @handles("test.N", atomic=False, after_death="continue")
    def handler(message):
        calls.append(message.payload)
        if len(calls) == 1:
            if is_stopped:
                execute("SELECT queues_stop_wh_inbox(%s, queues_never())", [message.id])
                execute("SELECT queues_run_now_wh_inbox(%s)", [message.id])
            expire_leases()
            drain_inline(INBOX)

    for number in range(3):
        send("test.N", number, stream=stream, max_attempts=1)
    drain_inline(INBOX)

    assert (calls, count_warned()) == ([0, 1, 2], 1)


@pytest.mark.parametrize(("max_attempts", "warned"), [(1, 1), (None, 0)])
def test_canary_is_judged_by_its_own_limit_and_a_warning_outlasts_later_failures(crash, max_attempts, warned):
    @handles("test.N", atomic=False)
    def handler(message):
        raise Terminal("Declined")

    send("test.N", 1, max_attempts=max_attempts)
    drain_inline(INBOX)
    recover(own(DeadLetter).get().pk, actor="olga")
    own(InboxMessage).update(max_attempts=1)
    crash(INBOX, [State.UNRECORDED])
    drain_inline(INBOX)
    assert (count_warned(), own(InboxMessage).count()) == (warned, 0)

    recover(own(DeadLetter).get().pk, actor="olga")
    drain_inline(INBOX)
    assert (count_warned(), own(InboxMessage).count()) == (warned, 0)


@pytest.mark.parametrize("states", INTERRUPTIONS)
def test_interrupted_recovery_gets_a_warning_and_unstarted_ones_are_published(crash, connector, states):
    for number in range(3):
        recover(connector.add(identity=str(number)).pk, actor="olga")

    crash(OUTBOX, states)
    drain_inline(OUTBOX)

    assert (len(connector.calls), count_warned()) == (3 - len(states), len(states))


@pytest.mark.parametrize("max_attempts", [1, 3])
@pytest.mark.parametrize("is_receipt_early", [False, True])
def test_recovery_of_a_lost_drainer_is_not_published_again(connector, is_receipt_early, max_attempts):
    recover(connector.add().pk, actor="olga")
    own(OutboxMessage).update(max_attempts=max_attempts)
    token = format_token(own(RecoveryToken).get().secret)
    claim_messages(Queue(OUTBOX))
    expire_leases()

    if is_receipt_early:
        confirm_recovery(token)
    drain_inline(OUTBOX)
    assert (connector.calls, count_warned(), own(OutboxMessage).count()) == ([], not is_receipt_early, 0)

    confirm_recovery(token)
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.RECOVERED


@pytest.mark.parametrize("stream", [None, "order"])
def test_handler_that_is_stopped_after_an_earlier_claim_expired_runs_once(stream):
    calls = []

    @handles("test.N", atomic=False, max_attempts=1)
    def handler(message):
        calls.append(message.payload)
        if len(calls) == 1:
            execute("SELECT queues_stop_wh_inbox(%s, queues_never())", [message.id])
            execute("SELECT queues_run_now_wh_inbox(%s)", [message.id])

    send("test.N", 1, stream=stream)
    claim_messages(Queue(INBOX))
    expire_leases()
    drain_inline(INBOX)
    drain_inline(INBOX)

    assert (calls, count_warned()) == ([1], 1)


@pytest.mark.parametrize("stream_id", [None, uuid4()], ids=["unordered", "stream"])
@pytest.mark.parametrize("is_expired", [False, True])
def test_stopping_a_claimed_recovery_does_not_publish_it_again(connector, operator, stream_id, is_expired):
    letter = connector.add()
    own(DeadLetter).update(stream_id=stream_id)
    recover(letter.pk, actor="olga")
    (row,), _ = claim_messages(Queue(OUTBOX))
    message = {"source": OUTBOX, "message_id": row.message_id, "user": operator}

    if not is_expired:
        with suppress(ValidationError):
            services.stop(**message)
    expire_leases()
    services.stop(**message)
    drain_inline(OUTBOX)
    services.run_now(**message)
    drain_inline(OUTBOX)

    assert (connector.calls, count_warned()) == ([], 1)


def test_journal_from_before_a_restart_of_the_host_does_not_prove_a_recovery_unsent(crash, connector, monkeypatch):
    recover(connector.add().pk, actor="olga")
    crash(OUTBOX, [State.IDLE])
    monkeypatch.setattr(crash_journal, "get_boot_id", lambda: "restarted", raising=False)

    drain_inline(OUTBOX)
    expire_leases()
    drain_inline(OUTBOX)

    assert (connector.calls, count_warned()) == ([], 1)


def test_restart_of_a_mac_is_noticed(monkeypatch, tmp_path):
    def boot(session_id):
        monkeypatch.setattr(crash_journal, "MACOS_BOOT_ID_COMMAND", ["echo", session_id])
        monkeypatch.setattr(crash_journal, "get_boot_id", cache(crash_journal.get_boot_id.__wrapped__))

    monkeypatch.setattr(crash_journal, "sys", SimpleNamespace(platform="darwin"))
    boot("first-session")
    with crash_journal.open_journal(tmp_path, uuid4()) as directory:
        assert not crash_journal.is_from_earlier_boot(directory)
        boot("second-session")
        assert crash_journal.is_from_earlier_boot(directory)


def test_journal_from_before_a_restart_of_the_host_does_not_prove_a_handler_uncalled(crash, monkeypatch):
    calls = []
    handles("test.N", atomic=False, max_attempts=1)(lambda message: calls.append(message.payload))
    send("test.N", 1), send("test.N", 2)
    crash(INBOX, [State.STARTING])
    monkeypatch.setattr(crash_journal, "get_boot_id", lambda: "restarted")

    drain_inline(INBOX)
    expire_leases()
    drain_inline(INBOX)

    assert (calls, count_warned()) == ([2], 1)


@pytest.mark.parametrize("stream_id", [None, uuid4()], ids=["unordered", "stream"])
@pytest.mark.parametrize("claim", ["none", "active", "expired"])
def test_dead_lettering_a_claimed_recovery_gives_a_warning(connector, operator, stream_id, claim):
    letter = connector.add()
    own(DeadLetter).update(stream_id=stream_id)
    recover(letter.pk, actor="olga")
    message = {"source": OUTBOX, "message_id": own(OutboxMessage).get().pk, "user": operator}
    if claim != "none":
        claim_messages(Queue(OUTBOX))
    if claim == "expired":
        expire_leases()
        services.stop(**message)
        drain_inline(OUTBOX)

    services.dead_letter(**message, reason="Stuck")

    assert count_warned() == (claim != "none")


@pytest.mark.parametrize("moment", ["claimed", "started", "stopped"])
def test_dead_lettering_a_started_handler_gives_a_warning(operator, moment):
    handles("test.N", atomic=False, max_attempts=1)(print)
    send("test.N", 1)
    (row,), lease = claim_messages(Queue(INBOX))
    message = {"source": INBOX, "message_id": row.message_id, "user": operator}
    if moment != "claimed":
        lease.record_start(row.message_id, runs_once=True)
    if moment == "stopped":
        services.stop(**message)

    services.dead_letter(**message, reason="Stuck")

    assert count_warned() == (moment != "claimed")
