"""Routes and receivers connect as Celery does, or verify the broker that their own URL names."""

import socket
import socketserver
import ssl
import threading
from collections import Counter
from contextlib import ExitStack, closing, suppress
from secrets import token_hex
from uuid import uuid4

import pytest
import trustme
from celery import Celery, current_app
from kombu import Exchange, Queue

from queues.core.exceptions import ConsumerRejected, NotReady
from queues.receiving import receive
from queues.transports import consumers, kombu
from queues.transports.kombu import KombuTransport
from tests.support.brokers import build_outgoing

PASSWORD = token_hex()
TLS_HANDSHAKE = b"\x16"


class Listener(socketserver.TCPServer):
    """A TLS server that hangs up after a client's first bytes.

    Attributes:
        clients: How many clients sent "plain" text, "refused" the certificate, or "accepted" it and sent data.
    """

    def __init__(self, certificate):
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        certificate.configure_cert(self.context)
        self.address = f"shop:{PASSWORD}@localhost:{self.server_address[1]}"
        self.clients = Counter()

    def finish_request(self, request, client_address):
        request.settimeout(10)
        outcome = "plain"
        if request.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
            outcome = "refused"
            with suppress(OSError), self.context.wrap_socket(request, server_side=True) as client:
                if client.recv(1):
                    outcome = "accepted"
        self.clients[outcome] += 1

    def get_outcomes(self):
        self.shutdown()  # Waits for the current client.
        return set(self.clients)


@pytest.fixture
def authority(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    return authority


@pytest.fixture
def trusted(authority, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))


@pytest.fixture
def listen(authority):
    """Return a function that starts a `Listener` with a certificate for a host name."""
    with ExitStack() as stack:

        def start(name="localhost"):
            listener = stack.enter_context(Listener(authority.issue_cert(name)))
            threading.Thread(target=listener.serve_forever, args=[0.01]).start()
            stack.callback(listener.shutdown)
            return listener

        yield start


@pytest.fixture
def use_celery(monkeypatch):
    """Return a function that gives the transport a Celery app with a broker URL and other settings."""

    def use(url, **settings):
        monkeypatch.setenv("CELERY_BROKER_WRITE_URL", url)  # The environment overrides an app's settings.
        app = Celery(set_as_current=False, fixups=[])
        app.conf.update(settings)
        monkeypatch.setattr(kombu, "current_app", app)
        monkeypatch.setattr(consumers, "current_app", app)
        return app

    yield use
    kombu.close_all()


def try_to_publish(url=""):
    with pytest.raises(NotReady):
        KombuTransport(url=url).publish(build_outgoing())


def try_to_receive(url=None):
    stop = threading.Event()
    stop.wait = lambda _seconds: stop.set()  # Give up instead of reconnecting.
    with suppress(ConsumerRejected):
        receive("orders", url=url, stop=stop)


on_both_sides = pytest.mark.parametrize("connect", [try_to_publish, try_to_receive])


@on_both_sides
@pytest.mark.parametrize(("scheme", "option"), [("amqp", "ca_certs"), ("redis", "ssl_ca_certs")])
def test_default_broker_has_the_tls_settings_of_celery(listen, use_celery, tmp_path, connect, scheme, option):
    listener = listen()
    use_celery(f"{scheme}://{listener.address}/0", broker_use_ssl={option: str(tmp_path / "ca.pem")})

    connect()

    assert listener.get_outcomes() == {"accepted"}


def test_default_broker_has_the_options_in_the_url_of_celery(listen, use_celery):
    listener = listen()
    use_celery(f"rediss://{listener.address}/0?ssl_cert_reqs=required")

    try_to_publish()

    assert listener.get_outcomes() == {"refused"}


def test_default_broker_has_the_failover_hosts_of_celery(listen, use_celery):
    listeners = [listen(), listen()]
    use_celery(";".join(f"amqp://{listener.address}//" for listener in listeners))

    try_to_publish()

    assert [listener.get_outcomes() for listener in listeners] == [{"plain"}, {"plain"}]


def test_own_url_has_no_settings_of_celery(listen, use_celery):
    listener = listen()
    use_celery("memory://", broker_use_ssl=True)

    try_to_publish(f"amqp://{listener.address}//")

    assert listener.get_outcomes() == {"plain"}


@on_both_sides
@pytest.mark.parametrize("scheme", ["amqps", "rediss"])
@pytest.mark.parametrize(("name", "outcome"), [("localhost", "accepted"), ("other.example", "refused")])
def test_trusted_certificate_must_name_the_host(listen, trusted, connect, scheme, name, outcome):
    listener = listen(name)

    connect(f"{scheme}://{listener.address}/0")

    assert listener.get_outcomes() == {outcome}


@pytest.mark.parametrize("scheme", ["amqps", "rediss"])
def test_untrusted_certificate_is_refused(listen, scheme):
    listener = listen()

    try_to_publish(f"{scheme}://{listener.address}/0")

    assert listener.get_outcomes() == {"refused"}


@pytest.mark.parametrize("scheme", ["amqps", "rediss"])
@pytest.mark.parametrize(("name", "outcome"), [("127.0.0.1", "accepted"), ("localhost", "refused")])
def test_failover_host_is_verified_by_its_own_name(listen, trusted, scheme, name, outcome):
    first, second = listen(), listen(name)

    try_to_publish(f"{scheme}://{first.address}/0;{scheme}://{second.address.replace('localhost', '127.0.0.1')}/0")

    assert second.get_outcomes() == {outcome}


@pytest.mark.parametrize("query", ["ssl_ca_certs={directory}/ca.pem", "ssl_cert_reqs=none"])
def test_redis_url_can_have_tls_options(listen, tmp_path, query):
    listener = listen()

    try_to_publish(f"rediss://{listener.address}/0?{query.format(directory=tmp_path)}")

    assert listener.get_outcomes() == {"accepted"}


@pytest.mark.parametrize("priority", [0, 9])
def test_messages_are_published_and_acknowledged_under_the_key_prefix_of_celery(use_celery, priority):
    url = current_app.conf.broker_write_url
    if not url.startswith("redis"):
        pytest.skip("Only Redis has key prefixes.")
    app = use_celery(url, broker_transport_options={"global_keyprefix": f"{uuid4()}:"})
    with app.connection_for_write() as broker:
        queue = Queue("orders", Exchange("orders"), routing_key="orders")(broker.default_channel)
        queue.declare()
        KombuTransport().publish(build_outgoing("orders"))
        broker.Producer().publish("second", routing_key="orders", priority=priority)

        received = []
        with closing(consumers.open_consumer("", "orders")) as consumer:
            for _ in range(2):
                batch = consumer.fetch(wait=0)
                consumer.acknowledge(batch)
                received += [message.body for message in batch]

        assert received == [b'{"a": 1}', b"second"]
        assert queue.get(no_ack=True) is None
        queue.delete()
