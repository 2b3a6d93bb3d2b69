"""The RabbitMQ connector on versions 3 and 4.

`tests/system/connectors/test_contract.py` covers the guarantees that all connectors share.
"""

import json
import os
import re
from contextlib import closing, contextmanager
from functools import reduce
from hashlib import md5
from uuid import uuid4

import pytest
import trustme
from amqp import Channel, Message, NotFound
from django.db import OperationalError, connection
from kombu import Connection, Producer

from deadletters.base.filters.selection import Letters
from deadletters.client.messaging.messages import ROUTING_HEADER, get_own_token
from deadletters.connectors import TOKEN_HEADER, ConnectorError, destinations
from deadletters.connectors.importing.importer import run_import, store_batch
from deadletters.connectors.registry import get_connector
from deadletters.contrib.rabbitmq import connector as rabbitmq
from deadletters.contrib.rabbitmq import conversion, wire
from deadletters.letters.services import choose_destination, edit
from deadletters.models import ConnectorState, DeadLetter, RecoveryRun, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import build_preview
from deadletters.recovery.services import prepare
from queues.core.outcomes import FailureReason
from tests.contrib.rabbitmq.support import FIELDS, Topology, encode_table
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import import_from_source, recover_all, recover_and_drain
from tests.support.draining import drain
from tests.support.runs import start_run
from tests.support.workers import eventually
from tests.system.connectors import test_celery
from tests.system.worker.cluster import start_cluster

pytestmark = pytest.mark.slow

KEY = "order.created"
everywhere = pytest.mark.parametrize("broker", ["3-classic", "3-quorum", "4-classic", "4-quorum"], indirect=True)
on_both_versions = pytest.mark.parametrize("broker", ["3-classic", "4-quorum"], indirect=True)
on_quorum_queues = pytest.mark.parametrize("broker", ["3-quorum", "4-quorum"], indirect=True)


@pytest.fixture
def broker(request, connect):
    """An empty topology, by default of quorum queues on RabbitMQ 4, whose `dlq` the connector imports."""
    version, queue_type = getattr(request, "param", "4-quorum").split("-")
    node = request.getfixturevalue(f"rabbitmq{version}")
    with closing(Topology(node.url, queue_type)) as topology:
        topology.node = node
        connect(topology)
        yield topology


def import_letter(broker):
    broker.wait_for(1)
    (letter,) = import_from_source()
    return letter


def fail(broker, body=b"x", headers=None, **properties):
    broker.publish("", broker.work, body, headers, **properties)
    broker.reject(broker.work)


def get_warnings(letter):
    return [warning["text"] for warning in letter.warnings or ()]


def declare_shop(broker, **arguments):
    """Declare `work` and a sibling on one topic exchange, and return that exchange."""
    shop = broker.exchange("shop", "topic")
    broker.queue("work", (shop, "order.*"), **arguments)
    broker.queue("sibling", (shop, "#"), queue_type="classic")
    return shop


def assert_fails_again(broker, lea, letter, cause_failure):
    """Recover the letter. Only its queue may get the message, whose second failure must reopen the letter."""
    assert letter.destination == broker.work
    broker.channel.queue_purge(broker.name("sibling"))
    recover_and_drain(letter, lea)

    cause_failure()

    returned = import_letter(broker)
    assert (returned.pk, returned.occurrence_count) == (letter.pk, 2)
    assert returned.recovery_status == RecoveryStatus.PENDING
    assert broker.count(broker.name("sibling")) == 0


# Routing


@everywhere
@pytest.mark.parametrize(
    ("kind", "binding", "routing_key"),
    [
        ("direct", (KEY,), None),
        ("direct", ("dead",), "dead"),
        ("direct", ("copied",), None),
        ("topic", ("order.#",), None),
        ("fanout", ("",), None),
        ("headers", ("", {"x-match": "all", "tenant": "acme"}), None),
        ("default", None, None),
    ],
    ids=["own key", "fixed key", "CC key", "topic", "fanout", "headers", "default exchange"],
)
def test_recovery_keeps_its_routing_key_reaches_one_queue_and_returns(broker, lea, kind, binding, routing_key):
    if binding:
        exchange = broker.exchange("dlx", kind)
        broker.queue("dlq", (exchange, *binding))
    else:
        exchange, routing_key = "", broker.queue("dlq")
    fixed_key = {"dead_letter_routing_key": routing_key} if routing_key else {}
    shop = declare_shop(broker, dead_letter_exchange=exchange, **fixed_key)
    broker.publish(shop, KEY, headers={"tenant": "acme", "CC": ["copied"], "BCC": ["hidden"]})
    broker.reject(broker.work)

    def reject():
        message = broker.reject(broker.work)
        assert message.delivery_info["routing_key"] == KEY
        assert message.headers.keys() - {"x-delivery-count"} == {"tenant", TOKEN_HEADER}

    letter = import_letter(broker)
    assert (get_warnings(letter), ConnectorState.objects.get().warnings) == ([], {})
    assert_fails_again(broker, lea, letter, reject)


@everywhere
@pytest.mark.parametrize("reason", ["queue TTL", "message TTL", "length limit"])
def test_message_that_the_broker_drops_returns_when_it_is_dropped_again(broker, lea, reason):
    exchange = broker.exchange("dlx", "direct")
    broker.queue("dlq", (exchange, KEY))
    limit = {"queue TTL": {"message_ttl": 1}, "length limit": {"max_length_bytes": 1}}.get(reason, {})
    shop = declare_shop(broker, dead_letter_exchange=exchange, **limit)
    broker.publish(shop, KEY, b"long", expiration="1" if reason == "message TTL" else None)

    letter = import_letter(broker)
    assert bool(get_warnings(letter)) == (reason != "length limit")  # Without consumers, it may be a delay queue.
    assert_fails_again(broker, lea, letter, lambda: None)


@on_quorum_queues
@pytest.mark.parametrize("strategy", ["at-most-once", "at-least-once"])
def test_message_that_reaches_the_delivery_limit_returns(broker, lea, strategy):
    exchange = broker.exchange("dlx", "direct")
    broker.queue("dlq", (exchange, KEY))
    arguments = {"dead_letter_strategy": strategy, "overflow": "reject-publish", "delivery_limit": 1}
    broker.publish(declare_shop(broker, dead_letter_exchange=exchange, **arguments), KEY)

    def requeue_twice():
        for _ in range(2):
            broker.reject(broker.work, requeue=True)

    requeue_twice()
    letter = import_letter(broker)
    assert (letter.failure_reason, get_warnings(letter)) == (FailureReason.POISON_REDELIVERY_LOOP, [])
    assert_fails_again(broker, lea, letter, requeue_twice)


@on_both_versions
def test_queues_that_share_a_dead_letter_queue_by_policy_get_their_own_copies_back(broker, lea):
    exchange = broker.exchange("dlx", "topic")
    policy = json.dumps({"dead-letter-exchange": exchange})
    broker.node.control("set_policy", broker.prefix, f"^{broker.prefix}.(work|sibling)", policy, "--apply-to", "queues")
    broker.queue("dlq", (exchange, "order.*"))
    broker.publish(declare_shop(broker), KEY, message_id="m")

    for count in (1, 2):
        for queue in (broker.work, broker.name("sibling")):
            broker.reject(queue)
            assert broker.count(queue) == 0
        broker.wait_for(2)
        assert [letter.occurrence_count for letter in import_from_source()] == [count, count]
        recover_all(lea)
        drain("wh_outbox")


@on_both_versions
@pytest.mark.parametrize("has_fixed_key", [False, True])
def test_routing_key_that_names_another_queue_is_replaced_with_a_warning_if_it_matters(broker, lea, has_fixed_key):
    key, exchange = broker.name("sibling"), broker.exchange("dlx", "direct")
    broker.queue("dlq", (exchange, key), (exchange, "dead"))
    fixed_key = {"dead_letter_routing_key": "dead"} if has_fixed_key else {}
    shop = declare_shop(broker, dead_letter_exchange=exchange, **fixed_key)
    broker.channel.queue_bind(broker.work, shop, key)
    broker.publish(shop, key)
    broker.take(key)
    broker.reject(broker.work)

    letter = recover_and_drain(import_letter(broker), lea)

    assert bool(get_warnings(letter)) != has_fixed_key
    assert (broker.take(broker.work).delivery_info["routing_key"], broker.count(key)) == (broker.work, 0)


def test_nothing_is_sent_if_a_new_queue_has_the_name_of_the_routing_key(broker, lea):
    broker.declare_simple()
    broker.publish("", broker.name("new"), headers={"BCC": [broker.work]})
    broker.reject(broker.work)
    letter = import_letter(broker)
    queue = broker.queue("new")

    assert recover_and_drain(letter, lea).recovery_status == RecoveryStatus.HELD
    assert (broker.count(queue), broker.count(broker.work)) == (0, 0)

    choose_destination(dead_letter_id=letter.pk, user=lea, destination=broker.work)
    recover_and_drain(letter, lea)
    assert broker.take(broker.work).delivery_info["routing_key"] == broker.work


def declare_retry_loop(broker):
    """Declare a delay queue that takes what `work` rejects, and returns it through the exchange with the same key."""
    retries = broker.exchange("retries", "direct")
    shop = declare_shop(broker, dead_letter_exchange=retries)
    broker.queue("retry", (retries, KEY), message_ttl=1, dead_letter_exchange=shop)
    broker.queue("dlq")
    return shop, retries


def park(broker, exchange="", key=None, **headers):
    """Take a message from `work` and publish it to the dead-letter queue, as a consumer that gives up does."""
    message = broker.take(broker.work)
    key = broker.dlq if key is None else key.format(**message.delivery_info)
    broker.publish(exchange, key, message.body, {**(message.headers or {}), **headers})


@everywhere
def test_message_from_a_retry_loop_goes_to_the_queue_that_rejected_it(broker, lea):
    shop, _ = declare_retry_loop(broker)
    broker.publish(shop, KEY)

    def retry_and_park():
        broker.reject(broker.work)
        park(broker)
        broker.take(broker.name("sibling"))  # The loop's own copy.

    retry_and_park()
    letter = import_letter(broker)
    assert any("adds the routing key" in warning for warning in get_warnings(letter))
    assert conversion.PARKED_WARNING.text in get_warnings(letter)
    assert_fails_again(broker, lea, letter, retry_and_park)


@everywhere
def test_delay_queue_is_never_the_destination(broker):
    _, retries = declare_retry_loop(broker)
    broker.publish(retries, KEY)
    park(broker)

    letter = import_letter(broker)

    assert (letter.destination, bool(letter.unrecoverable_reason)) == (None, True)


@on_both_versions
@pytest.mark.parametrize("consumer", ["Spring", "MassTransit", "NServiceBus", "own key", "own queue"])
def test_message_that_its_consumer_moves_returns(broker, connect, lea, consumer):
    errors = broker.exchange("errors", "direct")
    broker.queue("dlq", (errors, f"error.{KEY}"), (errors, KEY))
    broker.publish(declare_shop(broker), KEY)
    if consumer not in ("MassTransit", "NServiceBus"):
        connect(broker, destinations={broker.dlq: broker.work})
    stale = {"x-death": [{"queue": "unrelated.retry", "reason": "expired", "count": 1}]}
    spring = {"x-exception-message": "No", "x-original-exchange": "shop", "x-original-routingKey": KEY}
    exchange, key, headers = {
        "Spring": (errors, "error.{routing_key}", spring),
        "MassTransit": (errors, "{routing_key}", {"MT-Reason": "fault", "MT-Fault-InputAddress": f"/{broker.work}"}),
        "NServiceBus": ("", None, {"NServiceBus.FailedQ": broker.work}),
        "own key": (errors, "{routing_key}", {}),
        "own queue": ("", None, {}),
    }[consumer]
    park(broker, exchange, key, **headers, **stale)

    letter = import_letter(broker)
    assert bool(get_warnings(letter)) == (consumer in ("own key", "own queue"))
    assert_fails_again(broker, lea, letter, lambda: park(broker, exchange, key, **headers))


@pytest.mark.parametrize("consumer", ["Spring", "MassTransit"])
def test_second_failure_that_is_recorded_differently_reopens_the_letter(broker, lea, consumer):
    exchange = broker.exchange("dlx", "fanout")
    broker.queue("dlq", (exchange, ""))
    broker.publish(declare_shop(broker, dead_letter_exchange=exchange), KEY, message_id="m")
    broker.reject(broker.work)
    headers = {
        "Spring": {"x-exception-message": "No", "x-original-exchange": "", "x-original-routingKey": KEY},
        "MassTransit": {"MT-Reason": "fault", "MT-Fault-InputAddress": f"/{broker.work}", "MT-Fault-MessageType": "A"},
    }[consumer]

    def move():
        broker.publish("", broker.dlq, headers=broker.take(broker.work).headers | headers, message_id="m")

    assert_fails_again(broker, lea, import_letter(broker), move)


@on_both_versions
def test_message_from_an_alternate_exchange_needs_a_configured_destination(broker, connect, lea):
    alternate = broker.exchange("unrouted", "fanout")
    shop = broker.exchange("shop", "direct", **{"alternate-exchange": alternate})
    broker.queue("dlq", (alternate, ""))
    broker.queue("work")
    broker.publish(shop, KEY)
    assert import_letter(broker).unrecoverable_reason

    connect(broker, destinations={broker.dlq: broker.work})
    letter = recover_and_drain(import_from_source()[0], lea)

    assert get_warnings(letter)
    assert broker.take(broker.work).delivery_info["routing_key"] == KEY


def test_message_whose_consumer_seems_to_publish_retries_gets_a_warning(broker):
    shop = declare_shop(broker, dead_letter_exchange="", dead_letter_routing_key=broker.queue("dlq"))
    broker.publish(shop, KEY, headers={"x-retry-count": 3})
    broker.reject(broker.work)

    assert "x-retry-count" in get_warnings(import_letter(broker))[0]


def test_queue_where_a_message_failed_precedes_the_configured_destination(broker, connect):
    broker.declare_simple()
    connect(broker, destinations={broker.dlq: "other"})
    fail(broker)

    letter = import_letter(broker)

    assert (letter.destination, get_warnings(letter)) == (broker.work, [])


def test_import_applies_new_rules_to_existing_letters(broker, connect):
    errors = broker.exchange("errors", "fanout")
    broker.queue("dlq", (errors, ""))
    for key in ("ship.parcel", "bill.card", "other"):
        broker.publish(errors, key)
    broker.wait_for(3)
    import_from_source()

    connect(
        broker, destinations={broker.dlq: [{"routing_key": f"{name}.*", "queue": name} for name in ("ship", "bill")]}
    )

    assert [letter.destination for letter in import_from_source()] == ["ship", "bill", None]


@pytest.mark.parametrize("first", ["rejected", "parked", "configured"])
def test_chosen_queue_alone_gets_the_message_whose_failures_reopen_the_letter(broker, connect, lea, first):
    broker.declare_simple()
    big = broker.queue("big", dead_letter_exchange="", dead_letter_routing_key=broker.dlq)
    connect(broker, known_queues=[big], destinations={broker.dlq: broker.work} if first == "configured" else None)
    if first == "rejected":
        fail(broker, message_id="m")
    else:
        broker.publish("", broker.dlq, message_id="m")
    letter = import_letter(broker)
    choose_destination(dead_letter_id=letter.pk, user=lea, destination=big)

    recover_and_drain(letter, lea)
    broker.reject(big)
    recover_and_drain(import_letter(broker), lea)
    broker.publish("", broker.dlq, headers=broker.take(big).headers, message_id="m")

    letter = import_letter(broker)
    assert (letter.occurrence_count, letter.destination, broker.count(broker.work)) == (3, big, 0)


def test_operator_is_told_of_a_queue_without_consumers_and_of_the_changed_exchange(broker, lea):
    shop = declare_shop(broker, dead_letter_exchange="", dead_letter_routing_key=broker.queue("dlq"))
    broker.publish(shop, KEY)
    broker.reject(broker.work)
    letter = import_letter(broker)
    run_id = prepare(user=lea, scope=Letters(ids=[letter.pk]))

    def check():
        risks = {risk.key for risk in build_preview(run_id).risks if risk.count}
        return risks & {"unclaimed", "exchange"}, len(destinations.get_notices(letter))

    assert check() == ({"unclaimed", "exchange"}, 2)
    broker.channel.basic_consume(broker.work, on_cancel=lambda _tag: None)
    assert check() == ({"exchange"}, 1)


# Content


@on_both_versions
def test_properties_and_field_types_survive_redelivery(broker, lea):
    broker.declare_simple()
    # The flags name every property. The correlation ID is not UTF-8.
    before = b"\xff\xfc\x0atext/plain\x07latin-1"
    after = b"\x01\x03\x02\xff\xfe\x01r\x0560000\x01m" + bytes(7) + b"\x09\x06Charge\x05guest\x04shop\x01c"
    framing = {"frame_handler": wire.create_frame_handler, "frame_writer": wire.create_frame_writer}
    with Connection(broker.url, transport_options=framing) as raw:
        channel = raw.channel()
        channel.basic_publish(Message(b"\xe9", encoded=before + encode_table(FIELDS) + after), routing_key=broker.work)
        channel.basic_reject(eventually(lambda: channel.basic_get(broker.work), "it is queued").delivery_tag, False)

        letter = recover_and_drain(import_letter(broker), lea)

        message = channel.basic_get(broker.work, no_ack=True)
    assert (message.body, letter.message_type, letter.attempts_when_dlq) == (b"\xe9", "Charge", 1)
    assert message.encoded.startswith(before)
    assert message.encoded.endswith(after)
    assert [name for name, field in FIELDS.items() if encode_table({name: field})[4:] not in message.encoded] == []
    assert wire.decode_properties(message.encoded)[0].keys() == {*FIELDS, TOKEN_HEADER}


def test_malformed_messages_do_not_block_the_queue(broker):
    exchange, deep = broker.exchange("dlx", "fanout"), {}
    broker.queue("dlq", (exchange, ""))
    for _ in range(40):
        deep = {"a": deep}
    odd = {"x-death": [{"queue": "q" * 300, "reason": "expired", "routing-keys": ["k" * 300]}], TOKEN_HEADER: [1]}
    broker.publish(exchange, b"\xff", b"1")
    broker.publish(exchange, "", b"2", deep)
    broker.publish(exchange, "", b"", odd, type=b"\xff", message_id=b"\xff")

    assert [bytes(letter.envelope_raw) for letter in import_from_source()] == [b"1", b"2", b""]


@on_both_versions
def test_routing_key_that_cannot_be_looked_up_does_not_block_the_queue(broker):
    exchange = broker.exchange("dlx", "fanout")
    broker.queue("dlq", (exchange, ""))
    broker.queue("work", (shop := broker.exchange("shop", "fanout"), ""), dead_letter_exchange=exchange)
    for key in ("a." + "注文" * 40, "ab." + "注文" * 40, "amq.rabbitmq.reply-to.g1h2.abc", "k" * 255):
        broker.publish(shop, key)
        broker.reject(broker.work)
    broker.wait_for(4)

    assert [bool(get_warnings(letter)) for letter in import_from_source()] == [True, True, True, False]


def test_messages_with_one_id_and_body_but_other_headers_or_routing_stay_separate(broker):
    exchange = broker.exchange("dlx", "fanout")
    broker.queue("dlq", (exchange, ""))
    shop = declare_shop(broker, dead_letter_exchange=exchange)
    for key, tenant, reply_to in [(KEY, "a", "r"), (KEY, "b", "r"), ("order.paid", "a", "r"), (KEY, "a", "s")]:
        broker.publish(shop, key, headers={"tenant": tenant}, message_id="m", reply_to=reply_to)
        broker.reject(broker.work)
    broker.wait_for(4)

    assert len(import_from_source()) == 4


def test_message_that_only_resembles_a_celery_task_is_sent_unchanged(broker, lea):
    broker.declare_simple()
    headers = {"task": "resize", "id": "7", "retries": 5}
    fail(broker, b"\x89PNG", headers, expiration="600000")

    recover_and_drain(import_letter(broker), lea)

    message = broker.take(broker.work)
    assert message.headers == {**headers, TOKEN_HEADER: message.headers[TOKEN_HEADER]}
    assert message.expiration == "600000"


def test_identical_messages_without_an_id_stay_separate_and_return_by_token(broker, lea):
    broker.declare_simple()
    for _ in range(3):
        fail(broker)
    broker.wait_for(3)
    recover_and_drain(import_from_source()[0], lea)

    broker.reject(broker.work)

    broker.wait_for(1)
    assert [letter.occurrence_count for letter in import_from_source()] == [2, 1, 1]


def test_edited_message_gets_a_new_id_and_returns_to_its_letter(broker, lea):
    broker.declare_simple()
    fail(broker, b'{"a": 1}', message_id="m", user_id="guest")
    letter = import_letter(broker)
    edit.edit_payload(
        user=lea, dead_letter_id=letter.pk, text='{"a": 2}', reason="typo", row_version=letter.row_version
    )
    recover_and_drain(letter, lea)

    message = broker.reject(broker.work)

    assert json.loads(message.body) == {"a": 2}
    assert message.message_id != "m"
    assert "user_id" not in message.properties
    assert import_letter(broker).occurrence_count == 2


def test_celery_task_starts_afresh_and_can_be_retried_and_confirmed(broker, lea):
    exchange = broker.exchange("dlx", "direct")
    broker.queue("dlq", (exchange, KEY))
    task = {"task": "shop.charge", "id": str(uuid4()), "retries": 3, "expires": "2020-01-01T00:00:00+00:00"}
    shop = declare_shop(broker, dead_letter_exchange=exchange)
    broker.publish(shop, KEY, b"[[1], {}, {}]", {**task, "argsrepr": "(1,)"}, expiration="60000")
    broker.reject(broker.work)

    def reject():
        message = broker.reject(broker.work)
        assert (message.headers["retries"], message.headers["expires"]) == (0, None)
        assert "expiration" not in message.properties
        assert message.delivery_info["routing_key"] == broker.work
        assert message.headers[ROUTING_HEADER] == {"exchange": shop, "routing_key": KEY}
        assert message.headers["argsrepr"] == "(...)"
        assert get_own_token(message.headers, task["id"])

    assert_fails_again(broker, lea, import_letter(broker), reject)


@pytest.mark.parametrize(("serializer", "compression"), [("json", None), ("json", "gzip"), ("pickle", None)])
def test_celery_task_of_protocol_1_starts_afresh_and_keeps_its_token(broker, lea, serializer, compression):
    broker.declare_simple()
    task = {"task": "shop.charge", "id": str(uuid4()), "args": [], "kwargs": {}, "retries": 3}
    options = {"serializer": serializer, "compression": compression, "correlation_id": task["id"], "expiration": 60}
    Producer(broker.channel).publish(task, routing_key=broker.work, **options)
    broker.reject(broker.work)
    letter = import_letter(broker)
    assert get_warnings(letter) == ([] if serializer == "json" else [conversion.UNPAIRED_TASK_WARNING.text])

    recover_and_drain(letter, lea)

    message = broker.reject(broker.work)
    assert (message.headers["retries"], message.properties.get("expiration")) == (0, None)
    assert import_letter(broker).occurrences.get(number=1).outcome == "failed_again"


def test_expired_celery_task_runs_and_is_confirmed_by_a_capturing_worker(broker, lea, tmp_path, monkeypatch):
    config = f"""
        [connectors.source]
        backend = "{broker.config["BACKEND"]}"
        options = {{url = "{broker.url}", queues = ["{broker.dlq}"]}}
        [connectors.celery]
        backend = "deadletters.connectors.celery.CeleryConnector"
    """
    monkeypatch.setattr(test_celery, "CONFIG", config)
    broker.queue("dlq")
    with closing(test_celery.Worker(tmp_path, broker.url, {})) as worker:
        worker.send("record", "ready")
        eventually(worker.get_records, "the worker is ready")
        death = {"queue": worker.queue, "reason": "expired", "count": 1, "original-expiration": "0"}
        task = {"task": "record", "id": str(uuid4()), "expires": "2020-01-01T00:00:00+00:00", "x-death": [death]}
        broker.publish("", broker.dlq, b'[["late"], {}, {}]', task, content_type="application/json")
        letter = import_letter(broker)
        assert get_warnings(letter) == []  # Its queue has a consumer, so it is not a delay queue.

        recover_and_drain(letter, lea)

        eventually(DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).exists, "it is confirmed")
        assert worker.get_records() == {"ready", "late"}


def test_message_that_could_expire_unnoticed_gets_a_warning(broker):
    broker.declare_simple()
    broker.publish("", broker.dlq, headers={"NServiceBus.FailedQ": broker.work}, expiration="60000")

    assert get_warnings(import_letter(broker))


def test_expired_events_are_recovered_in_the_order_of_their_queue(broker, connect, lea, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "OBSERVATION_SECONDS": 0.01}
    connect(broker)
    broker.queue("work", message_ttl=1, dead_letter_exchange="", dead_letter_routing_key=broker.queue("dlq"))
    bodies = [b"%d" % number for number in range(30)]
    for number, body in enumerate(bodies):
        broker.publish("", broker.work, body, type=f"event.{number // 10}")
    broker.wait_for(30)
    import_from_source()
    broker.channel.queue_delete(broker.work)
    broker.declare_simple()  # The recoveries must not expire.

    run_id = start_run(lea, Letters(ids=list(DeadLetter.objects.values_list("pk", flat=True))), Plan())
    eventually(lambda: advance_run(run_id).has_ended, "the run has ended")

    assert [broker.take(broker.work).body for _ in bodies] == bodies


def advance_run(run_id):
    dispatch_runs(AMPLE_SECONDS)
    drain("wh_outbox")
    import_from_source()
    return RecoveryRun.objects.get(pk=run_id)


def test_silence_does_not_pass_the_canaries_of_parked_messages(broker, connect, lea, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "OBSERVATION_SECONDS": 0.01}
    connect(broker, destinations={broker.queue("dlq"): broker.queue("work")})
    for number in range(12):
        broker.publish("", broker.dlq, b"%d" % number)
    broker.wait_for(12)

    run_id = start_run(lea, Letters(ids=[letter.pk for letter in import_from_source()]), Plan())
    eventually(lambda: advance_run(run_id).state != "running", "the run has judged its canaries")

    assert RecoveryRun.objects.get().pause_reason == "canary_may_not_return"
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING).count() == 7


def test_message_of_an_unsupported_framework_is_stored_and_sent_unchanged(broker, connect, lea):
    connect(broker, destinations={broker.queue("dlq"): broker.queue("work")})
    body = b'O:36:"Symfony\\Component\\Messenger\\Envelope":2:{s:44:"\0stamps";a:0:{}}'
    stamp = "X-Message-Stamp-Symfony\\Component\\Messenger\\Stamp\\RedeliveryStamp"
    broker.publish("", broker.dlq, body, {stamp: '[{"retryCount":3}]'})
    letter = import_letter(broker)
    assert get_warnings(letter) == [conversion.PARKED_WARNING.text]

    recover_and_drain(letter, lea)

    message = broker.take(broker.work)
    assert message.body == body
    assert message.headers[stamp] == '[{"retryCount":3}]'


# Refusals


@on_both_versions
def test_refused_messages_reopen_their_letters_and_do_not_block_others(broker, lea):
    broker.declare_simple()
    full = broker.queue("full", queue_type="classic", max_length=0, overflow="reject-publish")
    for queue in [full] * 6 + ["missing", "q" * 300] + [broker.work] * 4:
        broker.publish("", broker.dlq, headers={"NServiceBus.FailedQ": queue})
    *_, bad_property, unsendable, long_header, healthy = import_from_source()
    with connection.cursor() as cursor:
        for letter, path, value in [
            (bad_property, "{properties,expiration}", "soon"),
            (unsendable, "{properties,priority}", 1_000),
            (long_header, "{headers,long}", "x" * 200_000),
        ]:
            statement = "UPDATE wh_dead_letters SET metadata = jsonb_set(metadata, %s, %s) WHERE dead_letter_id = %s"
            cursor.execute(statement, [path, json.dumps(value), letter.pk])

    recover_all(lea)
    drain("wh_outbox")

    assert DeadLetter.objects.exclude(recovery_status=RecoveryStatus.HELD).get() == healthy
    assert "invalid expiration" in DeadLetter.objects.get(pk=bad_property.pk).refusal
    assert broker.count(broker.work) == 1


def test_message_that_is_too_large_reopens_its_letter_with_the_reason(broker, lea):
    broker.declare_simple()
    fail(broker)
    letter = import_letter(broker)
    DeadLetter.objects.update(envelope_raw=bytes(17 * 2**20))

    recover_and_drain(letter, lea)

    assert (letter.recovery_status, "max size" in letter.refusal) == (RecoveryStatus.HELD, True)


def test_redelivery_waits_while_the_broker_is_unreachable(broker, connect, lea):
    broker.declare_simple()
    fail(broker)
    letter = import_letter(broker)
    connect(broker, url="amqp://127.0.0.1:1//")

    assert recover_and_drain(letter, lea).recovery_status == RecoveryStatus.RECOVERING


@on_both_versions
def test_documented_permissions_are_enough_and_missing_ones_are_reported(broker, connect, lea):
    broker.declare_simple()
    user, password, other = broker.prefix, uuid4().hex, broker.queue("other")
    broker.node.control("add_user", user, password)
    broker.node.control("set_permissions", user, "^$", "^amq.default$", f"^{broker.dlq}$")
    connect(broker, url=broker.url.replace("guest:guest", f"{user}:{password}"), queues=[other, broker.dlq])
    fail(broker, user_id="guest")
    broker.wait_for(1)

    with pytest.raises(ConnectorError, match=f"{other}.*ACCESS_REFUSED"):  # Although that queue is empty.
        import_from_source()
    recover_and_drain(DeadLetter.objects.get(), lea)
    assert "user_id" not in broker.reject(broker.work).properties  # Only an impersonator can send another's.

    broker.wait_for(1)
    assert not try_import()
    broker.node.control("set_permissions", user, "^$", "^$", "^$")
    get_connector("source").close()
    letter = recover_and_drain(DeadLetter.objects.get(), lea)
    assert (letter.recovery_status, "ACCESS_REFUSED" in letter.refusal) == (RecoveryStatus.HELD, True)


@pytest.fixture
def permit(broker, connect, monkeypatch):
    """Connect as a user whose lookups are checked as on RabbitMQ 4.2.7. Return a function that sets what it may write.

    An older broker checks only a real declaration, and refuses it with the same error. So a forbidden lookup is sent
    as a real declaration.
    """
    user, password = broker.prefix, uuid4().hex
    broker.node.control("add_user", user, password)
    patterns = {"read": f"^{broker.dlq}$"}
    declare = Channel.queue_declare

    def declare_with_check(channel, queue, *, passive=False, **options):
        is_user = channel.connection.authentication[0].username == user
        is_refused = is_user and not any(re.search(pattern, queue) for pattern in patterns.values())
        return declare(channel, queue, passive=passive and not is_refused, **options)

    def permit(write):
        patterns["write"] = write
        broker.node.control("set_permissions", user, "^$", write, patterns["read"])
        connect(broker, url=broker.url.replace("guest:guest", f"{user}:{password}"))

    monkeypatch.setattr(Channel, "queue_declare", declare_with_check)
    return permit


def fail_with_routing_key(broker):
    shop = declare_shop(broker, dead_letter_exchange="", dead_letter_routing_key=broker.queue("dlq"))
    broker.publish(shop, KEY)
    broker.reject(broker.work)
    broker.wait_for(1)


def test_import_names_the_permission_for_a_refused_lookup_and_keeps_the_message(broker, permit, lea):
    fail_with_routing_key(broker)
    permit("^amq.default$")

    with pytest.raises(ConnectorError, match=f"{KEY}.*write permission.*ACCESS_REFUSED"):
        import_from_source()

    permit(".*")
    recover_and_drain(import_letter(broker), lea)
    assert broker.take(broker.work).delivery_info["routing_key"] == KEY


def test_refused_lookup_is_not_reported_as_a_queue_or_as_no_consumers(broker, permit, lea):
    fail_with_routing_key(broker)
    letter = import_letter(broker)
    permit("^amq.default$")

    letter = recover_and_drain(letter, lea)

    assert letter.recovery_status == RecoveryStatus.HELD
    assert "write permission" in letter.refusal
    assert broker.count(broker.work) == 0
    with pytest.raises(ConnectorError, match="write permission"):
        get_connector("source").find_unconsumed([broker.work])


def test_routing_key_that_names_an_unavailable_queue_is_not_used(broker, lea, monkeypatch):
    fail_with_routing_key(broker)
    declare = Channel.queue_declare

    def declare_on_stopped_node(channel, queue, **options):
        if queue == KEY:
            raise NotFound(f"NOT_FOUND - queue '{KEY}' in vhost '/' process is stopped by supervisor")
        return declare(channel, queue, **options)

    monkeypatch.setattr(Channel, "queue_declare", declare_on_stopped_node)

    recover_and_drain(import_letter(broker), lea)

    assert broker.take(broker.work).delivery_info["routing_key"] == broker.work


@on_both_versions
def test_tls_verifies_the_server_and_presents_a_client_certificate(broker, connect, lea, tmp_path):
    broker.declare_simple()
    fail(broker, bytes(300_000))
    url, options = broker.node.tls_url, broker.node.tls_options
    trustme.CA().cert_pem.write_to_path(tmp_path / "other.pem")
    for wrong, error in [
        ({"url": url, "ssl": {**options, "ca_certs": str(tmp_path / "other.pem")}}, "CERTIFICATE_VERIFY_FAILED"),
        ({"url": url, "ssl": {"certfile": options["certfile"]}}, "CERTIFICATE_VERIFY_FAILED"),
        ({"url": url.replace("localhost", "127.0.0.1"), "ssl": options}, "mismatch"),
        ({"url": url, "ssl": {"ca_certs": options["ca_certs"]}}, "failed"),
    ]:
        connect(broker, **wrong)
        with pytest.raises(ConnectorError, match=error):
            import_from_source()

    connect(broker, url=url, ssl=options)
    recover_and_drain(import_letter(broker), lea)

    assert broker.take(broker.work).body == bytes(300_000)


# Importing


@on_quorum_queues
def test_queues_that_cannot_be_read_are_reported_and_do_not_stop_the_others(broker, connect):
    broker.declare_simple()
    unreadable = [broker.queue("log", queue_type="stream"), broker.queue("single", single_active_consumer=True)]
    unreadable += [broker.channel.queue_declare(broker.name("exclusive"), exclusive=True).queue, "missing"]
    connect(broker, queues=[*unreadable, broker.dlq])
    broker.publish("", broker.dlq)

    for _ in range(2):
        with pytest.raises(ConnectorError, match=".*".join(f'"{queue}"' for queue in unreadable)):
            import_from_source()

    assert DeadLetter.objects.count() == 1


@on_both_versions
def test_queue_with_another_consumer_is_not_up_to_date(broker):
    broker.queue("dlq")
    broker.channel.basic_consume(broker.dlq, callback=lambda message: None, on_cancel=lambda tag: None)
    broker.publish("", broker.dlq)

    import_from_source()

    state = ConnectorState.objects.get()
    assert (state.caught_up_at, len(state.warnings)) == (None, 1)


def fill(broker, count, size=1):
    bodies = [b"%03d" % number * size for number in range(count)]
    for body in bodies:
        broker.publish("", broker.dlq, body, message_id=str(uuid4()))
    return bodies


def get_bodies():
    return sorted(bytes(body) for body in DeadLetter.objects.values_list("envelope_raw", flat=True))


@on_quorum_queues
def test_slices_return_no_message_to_the_queue(broker, monkeypatch):
    monkeypatch.setattr(rabbitmq, "BATCH_BYTES", 3_000)
    broker.queue("dlq", delivery_limit=0)  # One return would discard a message.
    bodies = fill(broker, 10, size=300)

    counts = [run_import(get_connector("source"), seconds=0).counts.total() for _ in range(3)]

    assert (counts, get_bodies()) == ([4, 4, 2], bodies)
    assert ConnectorState.objects.get().warnings == {}


@contextmanager
def failing_store(body=None):
    """Make PostgreSQL fail to store any message, or a batch with this body."""

    def execute(run, sql, params, *arguments):
        if "deadletters_import(" in sql and (body is None or body in params[2]):
            raise OperationalError("could not extend file")
        return run(sql, params, *arguments)

    with connection.execute_wrapper(execute):
        yield


def try_import():
    try:
        import_from_source()
    except ConnectorError:
        return False
    return True


@on_quorum_queues
def test_database_that_keeps_failing_costs_no_message(broker):
    broker.queue("dlq", delivery_limit=1)
    bodies = fill(broker, 3)

    with failing_store():
        for _ in range(10):
            assert not try_import()
            broker.wait_for(3)

    assert "delivery limit" in str(ConnectorState.objects.get().warnings)
    assert try_import()
    assert get_bodies() == bodies


@on_both_versions
def test_message_that_cannot_be_stored_does_not_block_the_others(broker):
    broker.queue("dlq")
    poison, *others = fill(broker, 5)

    with failing_store(poison):
        eventually(lambda: not try_import() and get_bodies() == others, "the other messages are imported")

    broker.wait_for(1)
    assert try_import()
    assert get_bodies() == [poison, *others]


def import_without_acknowledging(broker, count):
    with closing(get_connector("source").fetch(None)) as batches:
        batch = next(batches)
        store_batch(get_connector("source"), batch)
        ConnectorState.objects.update(cursor=batch.cursor)
    broker.wait_for(count)


def test_second_letter_of_an_interrupted_import_has_a_warning(broker):
    broker.queue("dlq")
    for _ in range(2):
        broker.publish("", broker.dlq)
    import_without_acknowledging(broker, 2)
    broker.publish("", broker.dlq)

    letters = import_from_source()

    is_repeat = [conversion.REPEAT_WARNING.text in get_warnings(letter) for letter in letters]
    assert is_repeat == [False, False, True, True, False]
    assert ConnectorState.objects.get().cursor == {}


@pytest.mark.parametrize("was_stored", [False, True])
def test_failure_without_a_time_is_not_ignored_after_its_letter_was_recovered(broker, connect, lea, was_stored):
    broker.declare_simple()
    connect(broker, destinations={broker.dlq: broker.work})
    broker.publish("", broker.dlq, message_id="m")
    if was_stored:
        import_without_acknowledging(broker, 1)
        recover_and_drain(DeadLetter.objects.get(), lea)
    else:
        recover_and_drain(import_letter(broker), lea)
        broker.publish("", broker.dlq, message_id="m")
        with failing_store():
            assert not try_import()

    letter = import_letter(broker)

    assert (letter.recovery_status, letter.occurrence_count) == (RecoveryStatus.PENDING, 2)
    assert (conversion.REPEAT_WARNING.text in get_warnings(letter)) == was_stored


@pytest.mark.parametrize("depth", [0, 40], ids=["readable", "unreadable"])
def test_imports_that_keep_being_killed_do_not_reach_the_default_delivery_limit(broker, monkeypatch, depth):
    broker.queue("dlq")
    broker.publish("", broker.dlq, b"x", reduce(lambda inner, _: {"a": inner}, range(depth), {}))
    sessions = []
    connector = get_connector("source")
    connect = connector._connect
    monkeypatch.setattr(connector, "_connect", lambda *args: sessions.append(connect(*args)) or sessions[-1])

    for _ in range(25):
        with closing(connector.fetch(None)) as batches:
            first = len(sessions)
            next(batches)
            sessions[first].connection.collect()  # Drops the socket, as a killed process does.
        broker.wait_for(1)

    import_from_source()
    assert get_bodies() == [b"x"]


def test_store_that_outlasts_the_consumer_timeout_neither_loses_nor_repeats_a_message(broker):
    broker.queue("dlq")
    bodies = fill(broker, 2)
    configure = "application:set_env([{{rabbit, [{{consumer_timeout, {}}}, {{channel_tick_interval, {}}}]}}])."

    def has_timed_out():
        return any("acknowledgement on channel" in log.read_text() for log in broker.node.directory.glob("log/*.log"))

    def wait_for_timeout(run, sql, *arguments):
        if "deadletters_import(" in sql:
            eventually(has_timed_out, "the broker closes the channel")
        return run(sql, *arguments)

    broker.node.control("eval", configure.format(200, 100))
    try:
        with connection.execute_wrapper(wait_for_timeout):
            try_import()
    finally:
        broker.node.control("eval", configure.format(1_800_000, 60_000))

    assert has_timed_out()
    broker.wait_for(2)
    import_from_source()
    assert (get_bodies(), broker.count(broker.dlq)) == (bodies, 0)
    assert {letter.occurrence_count for letter in DeadLetter.objects.all()} == {1}


def test_backlog_leaves_a_default_quorum_queue_through_the_imports_of_beat(broker, tmp_path, monkeypatch):
    """Every 50th message has 1 MB. Set TEST_BACKLOG=10000 for the full size."""
    count = int(os.environ.get("TEST_BACKLOG", 1_000))
    broker.queue("dlq")
    digests = set()
    with Connection(broker.url) as unconfirmed:
        channel = unconfirmed.channel()
        for number in range(count):
            body = os.urandom(100 if number % 50 else 2**20)
            digests.add(md5(body).hexdigest())
            channel.basic_publish(Message(body, delivery_mode=2), routing_key=broker.dlq)
    broker.wait_for(count)
    monkeypatch.setenv("TEST_CONNECTORS", json.dumps({"source": broker.config}))

    with start_cluster(tmp_path) as cluster:
        is_caught_up = "SELECT 1 FROM deadletters_connector_states WHERE caught_up_at IS NOT NULL"
        eventually(lambda: cluster.execute(is_caught_up), "the imports have caught up")
        rows = cluster.execute(
            "SELECT md5(envelope_raw), metadata #> '{headers,x-delivery-count}' FROM wh_dead_letters"
        )

    assert sorted(rows) == [(digest, None) for digest in sorted(digests)]  # No message was ever returned.
    assert broker.count(broker.dlq) == 0


@on_quorum_queues
def test_acknowledgement_of_a_full_batch_is_not_lost_when_the_import_ends(broker):
    broker.queue("dlq")
    with Connection(broker.url) as unconfirmed:
        channel = unconfirmed.channel()
        for _ in range(rabbitmq.BATCH_SIZE):
            channel.basic_publish(Message(b"x"), routing_key=broker.dlq)
        broker.wait_for(rabbitmq.BATCH_SIZE)

    with closing(get_connector("source").fetch(None)) as batches:
        next(batches).acknowledge()

    eventually(lambda: not broker.channel.queue_declare(broker.dlq, passive=True).consumer_count, "it has left")
    assert broker.count(broker.dlq) == 0
