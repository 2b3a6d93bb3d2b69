"""Publishing and receiving with real RabbitMQ and Valkey servers, including crashes and lost replies."""

import json
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from uuid import uuid4

import pytest
from django.db.models.functions import Now
from kombu import Connection, Exchange, Producer, Queue

from deadletters.letters.services import recover
from deadletters.models import DeadLetter
from deadletters.standalone.embedded.paths import DataPaths, make_data_dir
from deadletters.standalone.embedded.services import create_services, lock_data_dir
from deadletters.standalone.embedded.valkey import SETTINGS
from queues import NewMessage, publish
from queues.core.exceptions import ConsumerRejected, DestinationMissing, NotReady, PublishUnconfirmed
from queues.core.outcomes import FailureReason, OutcomeKind
from queues.core.sources import OUTBOX
from queues.inbox import build_row
from queues.masking.text import mask_text
from queues.models import DeliveryLogEntry, InboxMessage, OutboxMessage
from queues.receiving import receive
from queues.store.messages import insert_outgoing
from queues.transports.consumers import open_consumer
from queues.transports.kombu import KombuTransport, close_all
from queues.workers import circuits
from tests.support.brokers import build_outgoing, drop_replies
from tests.support.draining import drain
from tests.support.editing import edit
from tests.support.host_project import read_guide_block
from tests.support.rows import make_messages_due
from tests.support.workers import eventually
from tests.system.worker import rabbitmq


@dataclass(frozen=True, kw_only=True)
class Broker:
    """A temporary broker. Confirmed messages survive `kill`."""

    url: str
    kill: Callable[[], None]
    start: Callable[[], None]
    control: Callable[..., None] | None = None


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """These tests kill the node, so they do not share one with the others."""
    with rabbitmq.run_node(tmp_path_factory.mktemp("rabbitmq"), 3) as node:
        yield Broker(url=node.url, kill=lambda: node.stop(signal.SIGKILL), start=node.start, control=node.control)


@pytest.fixture(scope="module")
def valkey() -> Iterator[Broker]:
    data = make_data_dir(Path(tempfile.mkdtemp(prefix="dl-broker-")))
    try:
        with lock_data_dir(DataPaths(data=data)), pytest.MonkeyPatch.context() as patch:
            # By default, Valkey may confirm a write before it reaches the disk.
            patch.setitem(SETTINGS, "appendfsync", "always")
            servers = create_services(DataPaths(data=data), database=False, broker=True)
            server = servers.valkey
            assert server is not None

            def kill() -> None:
                assert server.process is not None
                server.process.kill()
                server.process.wait()

            try:
                servers.start()
                yield Broker(url=servers.environment["CELERY_BROKER_URL"], kill=kill, start=server.start)
            finally:
                servers.stop()
                shutil.rmtree(servers.paths.sockets, ignore_errors=True)
    finally:
        shutil.rmtree(data, ignore_errors=True)


@pytest.fixture(params=[pytest.param("rabbit", marks=pytest.mark.slow), "valkey"])
def broker(request: pytest.FixtureRequest) -> Iterator[Broker]:
    yield request.getfixturevalue(request.param)
    close_all()
    circuits.reset()


@dataclass(frozen=True, kw_only=True)
class Route:
    """A broker queue, with helpers to start the processes that publish to it and receive from it."""

    shop: object
    broker: Broker
    queue: str

    def declare(self) -> None:
        open_consumer(self.broker.url, self.queue, declare=True).close()

    def start_publisher(self, *options: str):
        route = {self.queue: {"transport": "kombu", "url": self.broker.url}}
        overrides = {"ROUTES": route, "TRANSPORT_TIMEOUT_SECONDS": 2, "POLL_INTERVAL_SECONDS": 0.05}
        return self.shop.run("queues", "drain", "outbox", *options, TEST_QUEUES=json.dumps(overrides))

    def start_receiver(self, *options: str):
        variables = {"TEST_RECEIVE_BATCH": "20", "TEST_QUEUES": json.dumps({"TRANSPORT_TIMEOUT_SECONDS": 2})}
        return self.shop.run(
            "queues", "receive", "--queue", self.queue, "--url", self.broker.url, *options, **variables
        )

    def publish(self, count: int) -> set:
        return {publish("test.Good", n, destination=self.queue).message_id for n in range(count)}

    def peek(self) -> list:
        """Return the messages on the broker without acknowledging them."""
        consumer = open_consumer(self.broker.url, self.queue)
        try:
            return consumer.fetch(wait=0.2)
        finally:
            consumer.close()


@pytest.fixture
def route(shop, broker) -> Route:
    route = Route(shop=shop, broker=broker, queue=f"q-{uuid4()}")
    route.declare()
    return route


def get_inbox_ids() -> set:
    ids = list(InboxMessage.objects.values_list("message_id", flat=True))
    assert len(ids) == len(set(ids))
    return set(ids)


def test_message_is_published_as_binary_cloud_event(route):
    metadata = {"stream": "order-1", "headers": {"trace": "t1", "ce-id": "another"}}
    message = build_outgoing(route.queue, envelope_raw=b"1.0e2", metadata=metadata)
    KombuTransport(url=route.broker.url).publish(message)

    (incoming,) = route.peek()
    assert (incoming.body, incoming.content_type) == (b"1.0e2", "application/json")
    assert incoming.message_id == str(message.message_id)
    assert incoming.headers == {
        "ce-specversion": "1.0",
        "ce-id": str(message.message_id),
        "ce-type": "test.Good",
        "ce-source": "deadletters",
        "ce-time": message.sent_at.isoformat(),
        "ce-partitionkey": "order-1",
        "trace": "t1",
    }


@pytest.mark.slow
@pytest.mark.parametrize("advice", ["error", "guide"])
def test_remedy_for_a_missing_queue_creates_it_without_consuming(shop, broker, settings, advice):
    route = Route(shop=shop, broker=broker, queue=f"warehouse.{advice}")
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {route.queue: {"transport": "kombu", "url": broker.url}}}
    route.publish(1)
    drain(OUTBOX)
    if advice == "error":
        remedy = mask_text(DeliveryLogEntry.objects.get().failure_message).partition("shell: ")[2]
    else:
        remedy = read_guide_block("Create a queue", "outbox.md").replace("warehouse.orders", route.queue)

    subprocess.run([sys.executable, "-c", f"BROKER_URL = {broker.url!r}\n{remedy}"], check=True, timeout=60)

    make_messages_due(OUTBOX)
    drain(OUTBOX)
    assert not OutboxMessage.objects.exists()
    assert not InboxMessage.objects.exists()
    assert len(route.peek()) == 1


def test_missing_queue_does_not_affect_next_publish(route):
    with pytest.raises(DestinationMissing, match="misspelled"):
        KombuTransport(url=route.broker.url).publish(build_outgoing("misspelled"))

    KombuTransport(url=route.broker.url, queue=route.queue).publish(build_outgoing("anything"))
    assert len(route.peek()) == 1


@pytest.mark.slow
def test_publisher_reconnects_after_broker_restart(route):
    transport = KombuTransport(url=route.broker.url)
    transport.publish(build_outgoing(route.queue))
    route.broker.kill()
    with pytest.raises(NotReady):
        transport.publish(build_outgoing(route.queue))
    route.broker.start()
    transport.publish(build_outgoing(route.queue))

    route.broker.kill()
    route.broker.start()
    transport.publish(build_outgoing(route.queue))  # The pooled connection is stale and must be replaced.
    assert len(route.peek()) == 3


@pytest.mark.slow
def test_messages_are_delivered_between_processes(route):
    sent_ids = route.publish(150)

    assert route.start_publisher("--until-empty").wait() == 0, route.shop.log()
    assert route.start_receiver("--until-empty").wait() == 0, route.shop.log()

    assert get_inbox_ids() == sent_ids
    assert not OutboxMessage.objects.exists()
    assert route.peek() == []


@pytest.mark.slow
def test_broker_crash_loses_no_messages(route):
    sent_ids = route.publish(200)
    publisher, receiver = route.start_publisher(), route.start_receiver()
    eventually(lambda: len(get_inbox_ids()) > 10, "messages arrive")

    route.broker.kill()
    sent_ids |= route.publish(50)
    route.broker.start()

    eventually(lambda: get_inbox_ids() == sent_ids, "all have arrived")
    eventually(lambda: not OutboxMessage.objects.exists(), "the outbox is empty")
    assert set(DeliveryLogEntry.objects.values_list("outcome", flat=True)) <= {"released", "unconfirmed", "success"}
    for process in (publisher, receiver):
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 0
    assert route.peek() == []


@pytest.mark.slow
def test_receiver_crashes_lose_no_messages(route):
    sent_ids = set()
    for _ in range(4):
        sent_ids |= route.publish(150)  # The previous receiver may have emptied the queue before it was killed.
        assert route.start_publisher("--until-empty").wait() == 0, route.shop.log()
        before = len(get_inbox_ids())
        receiver = route.start_receiver()
        eventually(lambda before=before: len(get_inbox_ids()) > before, "messages arrive")
        receiver.kill()
        receiver.wait()

    eventually(
        lambda: route.start_receiver("--until-empty").wait() == 0 and get_inbox_ids() == sent_ids, "all have arrived"
    )
    assert route.peek() == []


@pytest.mark.slow
def test_receiver_exits_cleanly_on_sigterm(route):
    sent_ids = route.publish(200)
    assert route.start_publisher("--until-empty").wait() == 0, route.shop.log()
    receiver = route.start_receiver()
    eventually(lambda: get_inbox_ids(), "messages arrive")

    receiver.send_signal(signal.SIGTERM)

    assert receiver.wait() == 0
    assert route.start_receiver("--until-empty").wait() == 0
    assert get_inbox_ids() == sent_ids


@pytest.mark.slow
def test_concurrent_receivers_store_each_message_once(route):
    sent_ids = route.publish(300)
    receivers = [route.start_receiver(), route.start_receiver()]
    assert route.start_publisher("--until-empty").wait() == 0, route.shop.log()

    eventually(lambda: get_inbox_ids() == sent_ids, "all have arrived")
    for receiver in receivers:
        receiver.send_signal(signal.SIGTERM)
        assert receiver.wait() == 0


@pytest.mark.slow
def test_republished_id_is_handled_once(route):
    row = build_row(NewMessage(type="test.Good", payload=1, id=uuid4()))
    for _ in range(2):
        assert insert_outgoing(row, route.queue)
        assert route.start_publisher("--until-empty").wait() == 0
        assert route.start_receiver("--until-empty").wait() == 0
        assert route.shop.drainer().wait() == 0

    assert route.shop.effects() == ["1"]


@pytest.mark.slow
def test_content_encoding_is_ignored(route):
    with Connection(route.broker.url) as broker:
        exchange = Exchange(route.queue)
        for encoding in ("utf-16", "nonsense", "utf-8"):
            Producer(broker.channel(), auto_declare=False).publish(
                b'"\xc3\xa4"',
                exchange=exchange,
                routing_key=route.queue,
                headers={"ce-type": "test.Good", "claims": encoding},
                content_type="application/json",
                content_encoding=encoding,
            )
    assert route.start_receiver("--until-empty").wait() == 0

    assert list(InboxMessage.objects.values_list("event_data", flat=True)) == ['"ä"'] * 3


@pytest.mark.parametrize("raw", [b"\x00\xff", b'{"a": 1}', b'{"body": 1, "properties": 2}', b"[" * 5000])
@pytest.mark.slow
def test_foreign_redis_list_item_is_dead_lettered(shop, valkey, raw):
    route = Route(shop=shop, broker=valkey, queue=f"q-{uuid4()}")
    with Connection(valkey.url) as broker:
        broker.channel().client.lpush(route.queue, raw)
    assert route.start_receiver("--until-empty").wait() == 0, route.shop.log()

    assert bytes(DeadLetter.objects.get().envelope_raw) == raw
    assert route.peek() == []


@pytest.mark.slow
def test_all_priorities_are_received(shop, valkey):
    route = Route(shop=shop, broker=valkey, queue=f"q-{uuid4()}")
    route.declare()
    with Connection(valkey.url) as broker:
        producer = Producer(broker.channel(), auto_declare=False)
        for priority in range(10):
            headers = {"ce-type": "test.Good"}
            producer.publish(b"1", exchange=route.queue, routing_key=route.queue, headers=headers, priority=priority)
    assert route.start_receiver("--until-empty").wait() == 0

    assert len(get_inbox_ids()) == 10


@pytest.fixture
def short_timeout(settings):
    settings.QUEUES = {**settings.QUEUES, "TRANSPORT_TIMEOUT_SECONDS": 1}
    yield
    close_all()


@pytest.mark.slow
def test_publish_during_memory_alarm_is_unconfirmed(rabbit, short_timeout):
    queue = f"q-{uuid4()}"
    open_consumer(rabbit.url, queue, declare=True).close()
    transport = KombuTransport(url=rabbit.url)
    transport.publish(build_outgoing(queue))
    rabbit.control("set_vm_memory_high_watermark", "0")
    try:
        with pytest.raises(PublishUnconfirmed):
            transport.publish(build_outgoing(queue))
    finally:
        rabbit.control("set_vm_memory_high_watermark", "0.4")

    transport.publish(build_outgoing(queue))


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_message_over_the_size_limit_gives_a_letter_at_once_and_can_be_repaired(rabbit, settings, admin_user):
    queue = f"q-{uuid4()}"
    open_consumer(rabbit.url, queue, declare=True).close()
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {queue: {"transport": "kombu", "url": rabbit.url}}}
    close_all()  # A channel reads the limit when it opens.
    rabbit.control("eval", "application:set_env(rabbit, max_message_size, 4096).")
    try:
        for payload in ("x" * 17_000_000, "next"):
            publish("test.Good", payload, destination=queue, stream="order-1")

        assert drain(OUTBOX).counts == {OutcomeKind.TERMINAL: 1}
        letter = DeadLetter.objects.get()
        assert (letter.failure_reason, letter.next_recovery_at) == (FailureReason.MESSAGE_BODY_TOO_LARGE, None)

        edit(letter, '"small"', admin_user)
        recover(dead_letter_id=letter.pk, user=admin_user, acknowledge_warnings=True)
        assert drain(OUTBOX).counts == {OutcomeKind.SUCCESS: 2}
    finally:
        rabbit.control("eval", f"application:set_env(rabbit, max_message_size, {128 * 2**20}).")
        close_all()


@pytest.mark.slow
def test_full_queue_is_not_ready(rabbit, short_timeout):
    queue = f"q-{uuid4()}"
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    with Connection(rabbit.url) as broker:
        Queue(queue, Exchange(queue), routing_key=queue, queue_arguments=full)(broker.channel()).declare()
    transport = KombuTransport(url=rabbit.url)
    transport.publish(build_outgoing(queue))

    with pytest.raises(NotReady):
        transport.publish(build_outgoing(queue))


@pytest.mark.slow
def test_wrong_password_is_not_ready(rabbit, short_timeout):
    with pytest.raises(NotReady) as excinfo:
        KombuTransport(url=rabbit.url.replace("guest:guest", "guest:hunter2")).publish(build_outgoing("any"))

    assert "hunter2" not in str(excinfo.value)


@pytest.mark.slow
def test_exchange_without_queue_is_missing(rabbit, short_timeout):
    name = f"q-{uuid4()}"
    with Connection(rabbit.url) as broker:
        Exchange(name, durable=True)(broker.channel()).declare()
    transport = KombuTransport(url=rabbit.url)

    for _ in range(2):
        with pytest.raises(DestinationMissing):
            transport.publish(build_outgoing(name))


@pytest.mark.slow
@pytest.mark.parametrize("disconnect", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["closed", "timeout"])
def test_lost_replies_are_limited_by_max_attempts(route, settings, short_timeout, disconnect):
    with drop_replies(route.broker.url, after=b"test.Lost", disconnect=disconnect) as url:
        settings.QUEUES = {**settings.QUEUES, "ROUTES": {route.queue: {"transport": "kombu", "url": url}}}
        KombuTransport(url=url).publish(build_outgoing(route.queue))  # The first attempt below reuses this connection.
        publish("test.Lost", 1, destination=route.queue, max_attempts=3)
        for _ in range(6):
            drain(OUTBOX)
            OutboxMessage.objects.update(scheduled_for=Now())

    assert [message.get_type() for message in route.peek()].count("test.Lost") == 3
    assert "PublishUnconfirmed" in DeadLetter.objects.get().error_text
    assert list(DeliveryLogEntry.objects.values_list("outcome", flat=True)) == ["unconfirmed"] * 3
    assert not OutboxMessage.objects.exists()


@pytest.mark.slow
def test_broker_that_never_replies_is_not_ready(route, short_timeout):
    with drop_replies(route.broker.url, after=b"", disconnect=False) as url, pytest.raises(NotReady):
        KombuTransport(url=url).publish(build_outgoing(route.queue))

    assert route.peek() == []


@pytest.mark.slow
def test_silently_dropped_connection_is_detected_before_sending(route, short_timeout):
    # These bytes belong to the request that checks the connection: AMQP's basic.qos, or the lookup of bindings.
    check = b"\x00\x3c\x00\x0a" if route.broker.url.startswith("amqp") else b"SMEMBERS"
    with drop_replies(route.broker.url, after=check, disconnect=False) as url, pytest.raises(NotReady):
        KombuTransport(url=url).publish(build_outgoing(route.queue))

    assert route.peek() == []


@pytest.mark.slow
def test_threads_publish_concurrently(route):
    messages = [build_outgoing(route.queue) for _ in range(80)]
    with ThreadPoolExecutor(8) as executor:
        list(executor.map(KombuTransport(url=route.broker.url).publish, messages))

    assert receive(route.queue, url=route.broker.url, stop=Event(), until_empty=True) == {"stored": 80}


def test_receiver_does_not_create_missing_queue(broker):
    for _ in range(2):
        with pytest.raises(DestinationMissing):
            receive("misspelled", url=broker.url, stop=Event(), until_empty=True)


@pytest.mark.parametrize("declare", [False, True])
@pytest.mark.parametrize(
    "arguments", [{"x-queue-type": "quorum"}, {"x-message-ttl": 600_000}, {"x-dead-letter-exchange": "dlx"}], ids=str
)
@pytest.mark.slow
def test_existing_queue_with_arguments_is_consumed(rabbit, shop, arguments, declare):
    queue = f"q-{uuid4()}"
    with Connection(rabbit.url) as connection:
        Queue(queue, queue_arguments=arguments)(connection.channel()).declare()
    KombuTransport(url=rabbit.url).publish(build_outgoing(queue))
    close_all()

    assert receive(queue, url=rabbit.url, stop=Event(), until_empty=True, declare=declare) == {"stored": 1}


@pytest.mark.slow
def test_receiver_does_not_retry_wrong_password_or_virtual_host(rabbit):
    for url in (rabbit.url.replace("guest:guest", "guest:wrong"), rabbit.url + "missing"):
        with pytest.raises(ConsumerRejected):
            receive("orders", url=url, stop=Event())
