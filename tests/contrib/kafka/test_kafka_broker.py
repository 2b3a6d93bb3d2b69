"""Tests that need a real Kafka: kills, timeouts, TLS, ACLs, retention, transactions and refused records."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from django.db.models.functions import Now

from deadletters.connectors import ConnectorError
from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.registry import get_connector
from deadletters.contrib.kafka import reader, transport
from deadletters.models import ConnectorState, DeadLetter, RecoveryStatus
from queues import publish
from queues.core.exceptions import NotReady, Unpublishable
from queues.models import OutboxMessage
from queues.workers import circuits
from tests.support.connectors import import_from_source, recover_and_drain
from tests.support.draining import drain
from tests.support.html import select
from tests.support.workers import TIMEOUT, eventually

pytestmark = [pytest.mark.kafka, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def admin(kafka_broker):
    return AdminClient({"bootstrap.servers": kafka_broker.servers, "log_level": 0})


@pytest.fixture
def route(kafka, settings):
    """Route every destination to the topic of that name."""
    settings.QUEUES = {**settings.QUEUES, "ROUTES": {"*": {"transport": "kafka", "servers": kafka.servers}}}


@pytest.fixture
def read_sources(client, lea):
    """Return a function that returns the health and the text of the source on the Sources page."""

    def read():
        client.force_login(lea)
        (section,) = select(client.get("/sources/"), "section.connector")
        return section["data-health"], section.text

    return read


def allow(admin, topic, operation):
    resource = ResourceType.TOPIC, topic, ResourcePatternType.LITERAL
    binding = AclBinding(*resource, "User:deadletters", "*", operation, AclPermissionType.ALLOW)
    admin.create_acls([binding])[binding].result(TIMEOUT)


def drain_again():
    circuits.reset()
    OutboxMessage.objects.update(scheduled_for=Now())
    drain("wh_outbox")
    return not OutboxMessage.objects.exists()


def test_user_with_the_documented_acls_imports_and_recovers_over_tls(kafka, kafka_broker, admin, connect, lea):
    connect(kafka, servers=kafka_broker.secure_servers, client=kafka_broker.secure_options)
    bodies = kafka.add_failures(1)
    with pytest.raises(ConnectorError, match="ACL"):
        import_from_source()

    allow(admin, kafka.dead_letter_topic, AclOperation.READ)
    allow(admin, kafka.queue, AclOperation.WRITE)

    def has_access():
        config = transport.build_config(kafka_broker.secure_servers, kafka_broker.secure_options)
        return kafka.queue in AdminClient(config).list_topics(timeout=TIMEOUT).topics

    eventually(has_access, "the ACLs apply")
    recover_and_drain(import_from_source()[0], lea)

    assert kafka.take_redelivered() == bodies


@pytest.mark.parametrize(("mistake", "advice"), [("password", "credentials"), ("host", "certificate")])
def test_refused_connection_shows_on_sources(kafka, kafka_broker, connect, read_sources, mistake, advice):
    servers, options = kafka_broker.secure_servers, kafka_broker.secure_options
    if mistake == "password":
        options = options | {"sasl.password": "hunter2"}
    else:
        servers = servers.replace("localhost", "127.0.0.1")
    connect(kafka, servers=servers, client=options)

    with pytest.raises(ConnectorError):
        import_from_source()

    health, text = read_sources()
    assert (health, advice in text, "hunter2" in text) == ("failing", True, False)
    with pytest.raises(NotReady, match=advice):
        transport.get_producer(servers, options).send(kafka.queue, key=None, value=b"", headers=[])


def test_missing_topic_is_not_created_and_does_not_stop_the_others(kafka, admin, connect, route):
    missing = f"{kafka.topic}-missing"
    connect(kafka, topics={missing: [], kafka.dead_letter_topic: []})
    kafka.add_failures(1)
    publish("shop.Paid", 1, destination=missing)

    with pytest.raises(ConnectorError, match=missing):
        import_from_source()
    drain("wh_outbox")

    assert (DeadLetter.objects.count(), OutboxMessage.objects.get().attempts) == (1, 1)
    assert missing not in admin.list_topics(timeout=TIMEOUT).topics


def test_missing_replay_topic_shows_on_sources_until_it_is_created(kafka, read_sources):
    kafka.remove_work_queue()
    import_from_source()
    health, text = read_sources()
    assert (health, kafka.queue in text) == ("warning", True)

    kafka.create_topic(kafka.queue)
    import_from_source()
    assert read_sources()[0] == "ok"


def test_records_lost_to_retention_show_on_sources_for_a_week(kafka, admin, read_sources, monkeypatch):
    import_from_source()
    for number in range(5):
        kafka.fail(b"%d" % number, partition=2)
    (deletion,) = admin.delete_records([TopicPartition(kafka.dead_letter_topic, 2, 3)]).values()
    deletion.result(TIMEOUT)

    import_from_source()
    letters = import_from_source()

    assert [bytes(letter.envelope_raw) for letter in letters] == [b"3", b"4"]
    health, text = read_sources()
    assert (health, "up to 3 records" in text) == ("warning", True)
    monkeypatch.setattr(reader, "WARNING_SECONDS", 0)
    import_from_source()
    assert read_sources()[0] == "ok"


def test_recreated_topic_shows_on_sources_and_loses_no_new_record(kafka, kafka_broker, read_sources):
    kafka.fail(b"{}", partition=0, timestamp=1)
    import_from_source()
    kafka_broker.delete_topic(kafka.dead_letter_topic)
    kafka.create_topic(kafka.dead_letter_topic)
    kafka.producer = Producer({"bootstrap.servers": kafka.servers})
    for _ in range(2):  # The topic is longer than before, and its first record looks the same.
        kafka.fail(b"{}", partition=0, timestamp=1)

    assert len(import_from_source()) == 3
    health, text = read_sources()
    assert (health, "recreated" in text) == ("warning", True)


def test_records_that_replace_imported_ones_get_letters(kafka, kafka_broker, read_sources, tmp_path):
    """An older copy of the partitions takes the place of a replica that wins an unclean leader election."""
    directories = [kafka_broker.directory / "data" / f"{kafka.dead_letter_topic}-{number}" for number in (0, 1, 3)]

    def write(*values, partition):
        for value in values:
            kafka.fail(value, partition=partition)

    write(b"kept", b"purged", partition=0)
    for directory in directories:
        shutil.copytree(directory, tmp_path / directory.name)
    write(b"lost-0", b"lost-1", partition=0)
    write(b"lost-2", b"lost-3", partition=1)
    write(b"intact", partition=2)
    write(b"lost-4", partition=3)
    import_from_source()
    DeadLetter.objects.filter(envelope_raw=b"purged").delete()
    kafka_broker.kill()
    try:
        for directory in directories:
            shutil.rmtree(directory)
            shutil.copytree(tmp_path / directory.name, directory)
    finally:
        kafka_broker.start()

    kafka.producer = Producer({"bootstrap.servers": kafka.servers})
    write(b"new-0", b"new-1", b"new-2", partition=0)
    write(b"new-3", partition=2)
    write(b"new-6", partition=3)  # This partition is as long as before.
    # In partition 1, the marker of a commit gets the offset of the last imported record.
    producer = Producer({"bootstrap.servers": kafka.servers, "transactional.id": kafka.topic, "log_level": 0})
    producer.init_transactions(TIMEOUT)
    for value in (b"new-4", b"new-5"):
        producer.begin_transaction()
        producer.produce(kafka.dead_letter_topic, value, partition=1)
        producer.commit_transaction(TIMEOUT)

    eventually(lambda: import_from_source() and not ConnectorState.objects.get().has_backlog, "the import catches up")

    letters = import_from_source()
    expected = [b"intact", b"kept", *(b"lost-%d" % n for n in range(5)), *(b"new-%d" % n for n in range(7)), b"purged"]
    assert sorted(bytes(letter.envelope_raw) for letter in letters) == expected
    copies = [letter for letter in letters if "has_copy" in {warning.code for warning in letter.get_warning_details()}]
    assert [bytes(letter.envelope_raw) for letter in copies] == [b"purged"]
    assert get_connector("source").count_pending(ConnectorState.objects.get().cursor) == 0
    health, text = read_sources()
    assert (health, [f"Partition {number} " in text for number in range(4)]) == ("warning", [True, True, False, True])


def test_only_committed_records_are_imported(kafka):
    producer = Producer({"bootstrap.servers": kafka.servers, "transactional.id": kafka.topic, "log_level": 0})
    producer.init_transactions(TIMEOUT)

    def begin(value):
        producer.begin_transaction()
        producer.produce(kafka.dead_letter_topic, value, partition=0)
        producer.flush(TIMEOUT)

    begin(b"aborted")
    producer.abort_transaction(TIMEOUT)
    begin(b"committed")
    assert (import_from_source(), ConnectorState.objects.get().has_backlog) == ([], True)
    producer.commit_transaction(TIMEOUT)

    eventually(lambda: import_from_source() and not ConnectorState.objects.get().has_backlog, "the import catches up")
    assert [bytes(letter.envelope_raw) for letter in import_from_source()] == [b"committed"]
    assert ConnectorState.objects.get().warnings == {}


def test_killed_broker_costs_no_letter_no_recovery_and_no_outbox_message(
    kafka, kafka_broker, route, lea, monkeypatch, settings
):
    monkeypatch.setattr("deadletters.contrib.kafka.connector.BATCH_SIZE", 1)
    monkeypatch.setattr(reader, "SILENCE_SECONDS", 3)
    small_fetches = {"queued.min.messages": 1, "fetch.max.bytes": 1_000, "message.max.bytes": 1_000}
    get_connector("source").client = small_fetches
    bodies = sorted(kafka.add_failures(40))
    original_settings = settings.QUEUES
    try:
        with pytest.raises(ConnectorError):
            run_import(get_connector("source"), on_progress=lambda _count: kafka_broker.kill())
        get_connector("source").client = {}
        settings.QUEUES = {**settings.QUEUES, "TRANSPORT_TIMEOUT_SECONDS": 0.5}
        letter = recover_and_drain(DeadLetter.objects.earliest("pk"), lea)
        publish("shop.Paid", 1, destination=kafka.topic)
        drain("wh_outbox")
        assert DeadLetter.objects.count() < 40
        assert [row.attempts - row.releases for row in OutboxMessage.objects.all()] == [0, 0]
    finally:
        settings.QUEUES = original_settings
        kafka_broker.start()

    eventually(drain_again, "the outbox is empty")
    assert sorted(bytes(each.envelope_raw) for each in import_from_source()) == bodies
    assert kafka.take_redelivered() == [bytes(letter.envelope_raw)]
    assert [record.value() for record in kafka.consume(kafka.topic)] == [b"1"]


def test_timeout_is_an_unknown_outcome(kafka, kafka_broker, route, lea, monkeypatch):
    monkeypatch.setattr(transport, "TOPIC_CHECK_SECONDS", 600)
    kafka.add_failures(2)
    first, second = import_from_source()
    recover_and_drain(first, lea)
    publish("shop.Paid", 1, destination=kafka.topic)
    drain("wh_outbox")

    with kafka_broker.pause():
        publish("shop.Paid", 2, destination=kafka.topic)
        recover_and_drain(second, lea)
    assert OutboxMessage.objects.filter(destination=kafka.topic).exists()
    eventually(drain_again, "the outbox is empty")

    second.refresh_from_db()
    assert (second.recovery_status, second.redelivered_at) == (RecoveryStatus.HELD, None)
    assert [warning.code for warning in second.get_warning_details()] == ["may_not_return", "in_flight"]
    assert kafka.take_redelivered().count(bytes(second.envelope_raw)) <= 1
    assert {record.value() for record in kafka.consume(kafka.topic)} == {b"1", b"2"}


def test_topics_own_limits_decide_and_refuse_only_their_own_record(kafka):
    small, large = f"{kafka.topic}-small", f"{kafka.topic}-large"
    kafka.create_topic(small, **{"max.message.bytes": "20000", "cleanup.policy": "compact"})
    kafka.create_topic(large, **{"max.message.bytes": "20000000"})
    producer = transport.get_producer(kafka.servers, {})

    def send(topic, size, key=b"k"):
        try:
            producer.send(topic, key=key, value=b"x" * size, headers=[])
        except Unpublishable:
            return False
        return True

    with ThreadPoolExecutor(8) as executor:
        assert list(executor.map(send, [small] * 40, [10, 30_000] * 20)) == [True, False] * 20
    assert (send(small, 10, key=None), send(large, 10_000_000)) == (False, True)


def test_record_that_is_larger_than_a_batch_is_imported(kafka, connect):
    topic, body = f"{kafka.topic}-large", b"x" * (reader.BATCH_BYTES + 1)
    kafka.create_topic(topic, **{"max.message.bytes": "20000000"})
    transport.get_producer(kafka.servers, {}).send(topic, key=None, value=body, headers=[])
    connect(kafka, topics={topic: []})

    assert [bytes(letter.envelope_raw) for letter in import_from_source()] == [body]


def test_sources_warns_of_a_compacted_dead_letter_topic(kafka, connect):
    topic = f"{kafka.topic}-compacted"
    kafka.create_topic(topic, **{"cleanup.policy": "compact,delete"})
    connect(kafka, topics={topic: [], kafka.dead_letter_topic: []})

    import_from_source()

    (warning,) = ConnectorState.objects.get().warnings
    assert f'"{topic}" is compacted' in warning
