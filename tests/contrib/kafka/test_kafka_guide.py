"""A new project follows `docs/how-to/kafka.md` to recover the failed records of a Spring and a Python consumer."""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urljoin

import pytest
from confluent_kafka import Consumer, Producer
from playwright.sync_api import Page, expect

from deadletters.models import RecoveryStatus, RunState
from tests.browser.conftest import _allow_orm_in_event_loop as _allow_orm_in_event_loop
from tests.browser.conftest import chromium as chromium
from tests.browser.conftest import host_page as host_page
from tests.support.host_project import HostProject, create_host_project, read_guide_block
from tests.support.kafka import Broker, JavaProcess, read_records, run_broker, run_java
from tests.support.workers import TIMEOUT, eventually

pytestmark = pytest.mark.kafka

LISTENER_CLASS = """
package shop;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.kafka.annotation.KafkaListener;

@org.springframework.stereotype.Component
class OrderListener {
    @org.springframework.beans.factory.annotation.Autowired
    BillingApplication billing;

    %s
}
"""
API_URLS = 'urlpatterns = [path("dead-letters/api/v1/", include("deadletters.contrib.api.urls")), *urlpatterns]'
# Otherwise each receipt takes a new database connection, and waits 40 ms for a delayed ACK of the development server.
QUICK_REQUESTS = """
from django.core.servers.basehttp import WSGIRequestHandler
WSGIRequestHandler.disable_nagle_algorithm = True
DATABASES["default"]["CONN_MAX_AGE"] = 600
"""
CAUSES = {"NoSuchElementException": 600, "IllegalArgumentException": 400}
CANARY_SIZE = 5
PYTHON_BILLING = """
import json
from pathlib import Path

def charge(key, value):
    if not Path("fixed").exists():
        currency = json.loads(value)["currency"]
        if currency != "EUR":
            raise ValueError(f"Order {key.decode()} has no exchange rate")
    with open("charges", "a") as file:
        print(key.decode(), value.decode(), file=file)
"""
# The team's own function. It names no origin and drops all headers, including the token.
OWN_DEAD_LETTER = """
def dead_letter(record, error):
    envelope = {
        "original_message": record.value().decode(),
        "original_key": record.key().decode(),
        "error_message": f"{type(error).__name__}: {error}",
    }
    producer.produce("orders-dlt", json.dumps(envelope), on_delivery=check_delivery)


"""


@pytest.fixture
def broker(tmp_path_factory) -> Iterator[Broker]:
    """A broker of its own, because the guide's topics have fixed names."""
    with run_broker(tmp_path_factory.mktemp("kafka")) as broker:
        for topic, partitions in {"orders": 3, "orders-dlt": 2, "orders-billing-replay": 4}.items():
            broker.create_topic(topic, partitions)
        yield broker


@pytest.fixture
def host(tmp_path, broker) -> Iterator[HostProject]:
    with create_host_project(tmp_path) as host:
        settings = read_guide_block("settings.py", "kafka.md")
        host.append("mysite/settings.py", settings.replace("kafka:9092", broker.servers))
        host.append("mysite/settings.py", "INSTALLED_APPS += ['deadletters.contrib.api', 'knox']")
        host.append("mysite/settings.py", QUICK_REQUESTS)
        host.append("mysite/urls.py", API_URLS)
        host.manage("migrate")
        yield host


@pytest.fixture
def token(host) -> str:
    host.evaluate(
        """
        from django.contrib.auth.models import Group, User
        User.objects.create_user("billing").groups.add(Group.objects.get(name="Deadletters Reporters"))
        """
    )
    return host.manage("dead_letters", "tokens", "create", "billing").stdout.strip()


@pytest.fixture
def billing(token, host_page, broker, tmp_path_factory) -> Iterator[JavaProcess]:
    """The Spring Boot application, with the guide's listener and configuration."""
    directory = tmp_path_factory.mktemp("billing")
    listener, configuration = directory / "OrderListener.java", directory / "Deadletters.java"
    listener.write_text(LISTENER_CLASS % read_guide_block(listener.name, "kafka.md"))
    configuration.write_text(read_guide_block(configuration.name, "kafka.md"))
    with run_java(
        "spring",
        "shop.BillingApplication",
        f"--spring.kafka.bootstrap-servers={broker.servers}",
        "--spring.kafka.consumer.auto-offset-reset=earliest",
        "--spring.kafka.consumer.fetch-max-wait=10ms",  # Spring seeks after each failure, and then waits for this.
        f"--deadletters.api-url={urljoin(host_page.url, 'api/v1/')}",
        f"--deadletters.api-token={token}",
        directory=directory,
        sources=[listener, configuration],
    ) as process:
        process.wait_for_output("Started BillingApplication")
        yield process


def send_orders(broker: Broker, payments: int = 10) -> list[str]:
    """Send payments for each of 110 orders, of which 60 and 40 fail. Return "KEY VALUE" for each, in order."""
    currencies = [{"currency": "NOK"}] * 60 + [{}] * 40 + [{"currency": "EUR"}] * 10
    producer, sent = Producer({"bootstrap.servers": broker.servers, "enable.idempotence": True}), []
    for payment in range(payments):
        for order, currency in enumerate(currencies):
            key, value = str(1000 + order), json.dumps({"payment": payment, **currency})
            producer.produce("orders", value, key, headers={"tenant": "north"})
            sent.append(f"{key} {value}")
    assert producer.flush(TIMEOUT) == 0
    return sent


def read_as_shipping(broker: Broker) -> list[str]:
    """Return the records of the original topic that a second consumer group has not yet processed."""
    config = {"bootstrap.servers": broker.servers, "group.id": "shipping", "auto.offset.reset": "earliest"}
    with closing(Consumer(config | {"enable.partition.eof": True})) as consumer:
        consumer.subscribe(["orders"])
        finished, received = set(), []
        while len(finished) < 3:
            record = consumer.poll(TIMEOUT)
            if record.error():
                finished.add(record.partition())
            else:
                received.append(f"{record.key().decode()} {record.value().decode()}")
        return received


def recover_group(page: Page, host: HostProject, cause: str, count: int) -> str:
    """Recover a group from the overview, and return the state in which its run ends."""
    page.goto("/dead-letters/")
    page.locator(".group-table").get_by_role("link", name=cause).click()
    page.get_by_role("button", name=f"Recover {count} letters").click()
    page.wait_for_url("**/runs/*/")
    page.get_by_role("button", name=re.compile(f"Recover (up to )?{count} letters")).click()
    expect(page.locator("#progress")).to_be_visible(timeout=TIMEOUT * 1000)
    query = "SELECT state FROM deadletters_recovery_runs WHERE run_id = %s AND state <> ALL (%s)"
    active = [RunState.READY.value, RunState.RUNNING.value]  # A confirmed run is ready until a worker starts it.
    ((state,),) = eventually(lambda: host.query(query, [Path(page.url).name, active]), "the run ends")
    return state


def count_letters(host: HostProject) -> dict[int, int]:
    return dict(host.query("SELECT recovery_status, count(*) FROM wh_dead_letters GROUP BY 1"))


def get_key(line: str) -> str:
    return line.split()[0]


def test_failed_records_are_grouped_stop_at_the_canary_and_are_recovered_once_after_the_fix(
    broker, host, host_page, billing
):
    page, charges = host_page, billing.log.with_name("charges")
    sent = send_orders(broker)
    assert sorted(read_as_shipping(broker)) == sorted(sent)
    eventually(lambda: read_records(broker.servers, "orders-dlt"), "a record has failed")
    assert "NoSuchElementException" in host.manage("dead_letters", "import", "kafka", "--dry-run").stdout
    assert count_letters(host) == {}

    host.start_worker_and_beat()
    eventually(lambda: count_letters(host) == {RecoveryStatus.PENDING: 1000}, "the letters are imported")
    groups = page.locator(".group-table [data-row]")
    eventually(lambda: page.goto("/dead-letters/") and groups.count() == 2, "the overview has two groups")
    page.goto("/dead-letters/letters/?search=subject:order:1007")
    expect(page.locator("[data-row]")).to_have_count(10)

    assert recover_group(page, host, "NoSuchElementException", 600) == RunState.STOPPED
    eventually(lambda: count_letters(host) == {RecoveryStatus.PENDING: 1000}, "the canaries have returned")
    assert len(read_records(broker.servers, "orders-billing-replay")) == CANARY_SIZE
    assert all("EUR" in line for line in charges.read_text().splitlines())

    billing.log.with_name("fixed").touch()
    for cause, count in CAUSES.items():
        assert recover_group(page, host, cause, count) == RunState.FINISHED
        page.reload()
        expect(page.locator("#items .outcome-recovered").first).to_be_visible()

    assert count_letters(host) == {RecoveryStatus.RECOVERED: 1000}
    # A stable sort keeps the order of each key's records.
    assert sorted(charges.read_text().splitlines(), key=get_key) == sorted(sent, key=get_key)
    assert len(read_records(broker.servers, "orders-billing-replay")) == CANARY_SIZE + 1000
    assert read_as_shipping(broker) == []


def test_backlog_of_a_python_consumer_with_its_own_envelope_stops_at_the_canary_and_is_recovered_once(
    broker, host, host_page, token
):
    page, charges, causes = host_page, host.directory / "charges", {"ValueError": 60, "KeyError": 40}
    consumer = read_guide_block("consumer.py", "kafka.md").replace("kafka:9092", broker.servers)
    host.append("consumer.py", consumer.replace("def confirm(", f"{OWN_DEAD_LETTER}def confirm("))
    host.append("billing.py", PYTHON_BILLING)
    host.environment |= {"API_URL": urljoin(page.url, "api/v1/"), "API_TOKEN": token}
    host.start("consumer")
    sent = send_orders(broker, payments=1)
    eventually(lambda: len(read_records(broker.servers, "orders-dlt")) == 100, "the backlog is complete")

    host.append("shop/envelopes.py", read_guide_block("shop/envelopes.py", "../reference/formats.md"))
    host.append("mysite/settings.py", read_guide_block("Envelope reader", "../reference/formats.md"))
    host.start_worker_and_beat()
    eventually(lambda: count_letters(host) == {RecoveryStatus.PENDING: 100}, "the letters are imported")
    groups = page.locator(".group-table [data-row]")
    eventually(lambda: page.goto("/dead-letters/") and groups.count() == 2, "the overview has two groups")

    assert recover_group(page, host, "ValueError", 60) == RunState.STOPPED
    eventually(lambda: count_letters(host) == {RecoveryStatus.PENDING: 100}, "the canaries have returned")
    assert len(read_records(broker.servers, "orders-billing-replay")) == CANARY_SIZE

    (host.directory / "fixed").touch()
    for cause, count in causes.items():
        assert recover_group(page, host, cause, count) == RunState.FINISHED

    assert count_letters(host) == {RecoveryStatus.RECOVERED: 100}
    assert sorted(charges.read_text().splitlines()) == sorted(sent)
