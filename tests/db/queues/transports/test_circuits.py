"""Circuit breakers: messages for an unreachable destination wait without using attempts."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.db import transaction
from django.db.models.functions import Now

from deadletters.models import DeadLetter
from queues import publish
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import FailureReason
from queues.core.sources import OUTBOX
from queues.models import DeliveryLogEntry, Destination, InboxMessage, OutboxMessage
from queues.outbox import deliver
from queues.store.circuits import DestinationStatus, update_circuits
from queues.transports.inbox import InboxTransport
from queues.workers import circuits
from tests.support.brokers import build_outgoing
from tests.support.draining import drain
from tests.support.locking import run_concurrently


@pytest.fixture(autouse=True)
def routes(settings):
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"bank": "inbox", "shop": "inbox"}}


@pytest.fixture
def transport(monkeypatch):
    """Make publishing raise `errors[destination]`, and record each destination in `calls`."""
    original_publish = InboxTransport.publish
    state = SimpleNamespace(errors={}, calls=[])

    def publish_or_raise(self, message):
        state.calls.append(message.destination)
        if message.destination in state.errors:
            raise state.errors[message.destination]
        original_publish(self, message)

    monkeypatch.setattr(InboxTransport, "publish", publish_or_raise)
    return state


def make_messages_due(sql):
    sql("UPDATE wh_outbox SET scheduled_for = now() - interval '1 second'")


def make_circuits_due(sql):
    """Fast-forward to the time when open circuits allow a trial message."""
    sql("UPDATE queues_circuits SET retry_at = now() - interval '1 second' WHERE state <> 'closed'")
    circuits.reset()


def save_failures(failures, *, wait=timedelta(0)):
    """Save consecutive failures, or a success if `failures` is 0. Return the state changes."""
    return update_circuits([DestinationStatus(destination="bank", failures=failures, wait=wait, error="refused")])


def get_backoff_seconds(sql):
    ((row,),) = [sql("SELECT extract(epoch FROM retry_at - changed_at)::float8 AS wait FROM queues_circuits")]
    return row["wait"]


@pytest.mark.django_db
def test_not_ready_never_uses_an_attempt(transport, sql):
    transport.errors["bank"] = NotReady("connection refused")
    publish("test.Paid", 1, destination="bank", max_attempts=1)
    for _ in range(12):
        drain(OUTBOX)
        make_messages_due(sql)
        make_circuits_due(sql)

    row = OutboxMessage.objects.get()
    assert row.attempts - row.delays - row.releases == 0
    assert row.error is None
    assert not DeadLetter.objects.exists()
    assert set(DeliveryLogEntry.objects.values_list("outcome", flat=True)) == {"released"}


@pytest.mark.django_db
def test_stream_order_survives_outage(transport, sql):
    transport.errors["bank"] = NotReady("connection refused")
    ids = [publish("test.Paid", n, destination="bank", stream="s").message_id for n in range(3)]
    drain(OUTBOX)
    assert OutboxMessage.objects.filter(attempts__gt=0).count() == 1, "only the first message was tried"

    del transport.errors["bank"]
    sql("UPDATE wh_outbox SET scheduled_for = now() - interval '1 second'")
    sql("UPDATE wh_streams SET due_at = now() - interval '1 second'")
    make_circuits_due(sql)
    drain(OUTBOX)

    assert list(InboxMessage.objects.order_by("position").values_list("message_id", flat=True)) == ids
    assert not Destination.objects.exclude(state="closed").exists()


@pytest.mark.django_db
def test_consecutive_failures_open_circuit(transport):
    transport.errors["bank"] = NotReady("connection refused")
    for n in range(10):
        publish("test.Paid", n, destination="bank")
        publish("test.Paid", n, destination="shop")
    drain(OUTBOX)

    assert transport.calls.count("bank") == 3
    circuit = Destination.objects.get()
    assert (circuit.name, circuit.state, circuit.failures) == ("bank", "open", 3)
    assert "connection refused" in circuit.last_error
    assert OutboxMessage.objects.filter(destination="bank").count() == 10
    assert InboxMessage.objects.count() == 10, "the other destination's messages arrived"


@pytest.mark.django_db
def test_open_circuit_allows_one_trial_when_due(transport, sql):
    transport.errors["bank"] = NotReady("connection refused")
    save_failures(3)
    for n in range(10):
        publish("test.Paid", n, destination="bank")
    drain(OUTBOX)
    assert transport.calls == []

    make_circuits_due(sql)
    drain(OUTBOX)
    assert transport.calls == ["bank"]
    assert Destination.objects.get().state == "open"
    assert get_backoff_seconds(sql) == 10

    del transport.errors["bank"]
    make_circuits_due(sql)
    make_messages_due(sql)
    drain(OUTBOX)
    assert InboxMessage.objects.count() == 10, "the trial let the others through, in the same drain"
    assert not OutboxMessage.objects.exists()


@pytest.mark.django_db
def test_successful_trial_resumes_all_streams(transport, sql):
    transport.errors["bank"] = NotReady("connection refused")
    save_failures(3)
    for n in range(6):
        publish("test.Paid", n, destination="bank", stream=f"s{n % 3}")
    drain(OUTBOX)

    del transport.errors["bank"]
    sql("UPDATE wh_streams SET due_at = now() - interval '1 second'")
    make_circuits_due(sql)
    drain(OUTBOX)
    assert InboxMessage.objects.count() == 6


@pytest.mark.django_db
def test_healthy_destination_has_no_circuit_row(transport):
    publish("test.Paid", 1, destination="shop")
    drain(OUTBOX)

    assert not Destination.objects.exists()


@pytest.mark.django_db
def test_rejected_message_closes_circuit(transport, sql):
    save_failures(3)
    transport.errors["bank"] = ValueError("no such account")
    publish("test.Paid", 1, destination="bank")
    make_circuits_due(sql)
    drain(OUTBOX)

    assert OutboxMessage.objects.get().releases == 0
    assert "no such account" in OutboxMessage.objects.get().error
    assert Destination.objects.get().state == "closed"


@pytest.mark.django_db
def test_attempts_count_after_max_wait(transport, settings, sql):
    settings.QUEUES = {**settings.QUEUES, "TRANSPORT_MAX_WAIT_SECONDS": 3600}
    transport.errors["bank"] = NotReady("connection refused")
    publish("test.Old", 1, destination="bank", max_attempts=1)
    sql("UPDATE wh_outbox SET created_at = now() - interval '61 minutes'")
    publish("test.Young", 1, destination="bank", max_attempts=1)
    drain(OUTBOX)

    letter = DeadLetter.objects.get()
    assert (letter.message_type, letter.failure_reason) == ("test.Old", FailureReason.TRANSPORT_NOT_READY)
    assert letter.cause == "attempts_exhausted"
    assert "DestinationTimeout" in letter.error_text
    assert OutboxMessage.objects.get().message_type == "test.Young"


@pytest.mark.django_db
def test_max_wait_starts_when_circuit_opens(transport, settings, sql):
    settings.QUEUES = {**settings.QUEUES, "TRANSPORT_MAX_WAIT_SECONDS": 3600}
    transport.errors["bank"] = NotReady("connection refused")
    publish("test.Old", 1, destination="bank", max_attempts=1)
    sql("UPDATE wh_outbox SET created_at = now() - interval '9 days'")
    save_failures(3)
    make_circuits_due(sql)
    drain(OUTBOX)
    assert OutboxMessage.objects.get().releases == 1

    sql("UPDATE queues_circuits SET opened_at = now() - interval '61 minutes'")
    make_circuits_due(sql)
    make_messages_due(sql)
    drain(OUTBOX)
    assert DeadLetter.objects.get().failure_reason == FailureReason.TRANSPORT_NOT_READY


@pytest.mark.django_db
def test_backoff_doubles_until_success(sql):
    assert save_failures(2) == []
    assert [state for _, state, _ in save_failures(1)] == ["open"]
    waits = [get_backoff_seconds(sql)]
    for _ in range(8):
        make_circuits_due(sql)
        assert save_failures(1) == []
        waits.append(get_backoff_seconds(sql))
    assert waits == [5, 10, 20, 40, 80, 160, 300, 300, 300]

    assert [state for _, state, _ in save_failures(0)] == ["closed"]
    circuit = Destination.objects.get()
    assert (circuit.failures, circuit.retry_at, circuit.opened_at) == (0, None, None)
    save_failures(3)
    assert get_backoff_seconds(sql) == 5


@pytest.mark.django_db
def test_requested_wait_is_capped_at_one_day(sql):
    save_failures(3, wait=timedelta(seconds=42))
    assert get_backoff_seconds(sql) == 42

    make_circuits_due(sql)
    save_failures(1, wait=timedelta(days=400))
    assert get_backoff_seconds(sql) == 86_400


@pytest.mark.django_db
def test_failures_are_ignored_while_circuit_is_open(sql):
    save_failures(3)
    before = Destination.objects.values().get()

    assert save_failures(3) == []
    assert Destination.objects.values().get() == before


@pytest.mark.django_db
def test_failed_trial_doubles_backoff(sql):
    save_failures(3)
    sql("UPDATE queues_circuits SET state = 'half_open'")

    assert [state for _, state, _ in save_failures(1)] == ["open"]
    assert get_backoff_seconds(sql) == 10


@pytest.mark.django_db
def test_success_resets_failure_count():
    save_failures(2)
    assert save_failures(0) == []
    assert save_failures(2) == []

    assert Destination.objects.get().state == "closed"


@pytest.mark.django_db
def test_last_error_is_masked(transport):
    transport.errors["bank"] = NotReady("cannot reach amqp://app:hunter2@broker/")
    for n in range(3):
        publish("test.Paid", n, destination="bank")
    drain(OUTBOX)

    assert "hunter2" not in Destination.objects.get().last_error


@pytest.mark.django_db(transaction=True)
def test_concurrent_updates_count_every_failure(configure):
    configure(CIRCUIT_FAILURES=1000)
    names = [f"bank-{n}" for n in range(20)]

    def update_all(order):
        statuses = [
            DestinationStatus(destination=name, failures=1, wait=timedelta(0), error="refused") for name in order
        ]
        for _ in range(10):
            update_circuits(statuses)

    run_concurrently(lambda: update_all(names), lambda: update_all(names[::-1]))

    assert set(Destination.objects.values_list("name", "failures")) == {(name, 20) for name in names}


@pytest.mark.django_db
@pytest.mark.parametrize("error", [NotReady, PublishUnconfirmed])
def test_failures_survive_rollback(transport, error):
    transport.errors["bank"] = error("timed out")
    for _ in range(3):
        with pytest.raises(error), transaction.atomic():
            deliver(build_outgoing("bank"))
    circuits.write()

    assert Destination.objects.get().state == "open"


@pytest.mark.django_db(transaction=True)
def test_failures_recorded_during_write_are_not_lost(configure):
    configure(CIRCUIT_FAILURES=100_000)

    def record():
        for _ in range(2000):
            circuits.record_failure("bank", NotReady("refused"))

    run_concurrently(record, record, lambda: [circuits.write() for _ in range(50)])
    circuits.write()

    assert Destination.objects.get().failures == 4000


@pytest.mark.django_db
@pytest.mark.parametrize(("state", "other_state"), [("open", "closed"), ("closed", "open")])
def test_success_reports_a_change_only_if_its_own_circuit_was_open(state, other_state):
    times = {"opened_at": Now(), "retry_at": Now()}
    Destination.objects.create(name="another", state=other_state, failures=1, **times)
    Destination.objects.create(name="bank", state=state, failures=1, **times)

    assert bool(save_failures(0)) is (state == "open")
    assert Destination.objects.get(name="another").failures == 1
