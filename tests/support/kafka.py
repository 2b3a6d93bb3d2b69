"""Run a temporary Kafka broker on 127.0.0.1, and the Java programs in `tests/contrib/kafka/java`.

Both need Java libraries, which `make kafka` downloads. There are two sets of libraries, which the `class_path`
arguments name: "apache" for Apache Kafka itself, and "spring" for Spring Kafka.
"""

import base64
import secrets
import signal
import socket
import subprocess
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import trustme
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec
from cryptography.hazmat.primitives import serialization

from tests.support.programs import require_program, skip_or_fail
from tests.support.workers import ROOT, TIMEOUT, eventually

LIBRARIES = ROOT / ".venv-kafka"
SOURCES = ROOT / "tests" / "contrib" / "kafka" / "java"
QUICK_START = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xms128m", "-Xmx512m")
"""JVM options for a fast start and a small heap."""


def find_libraries(class_path: str) -> str:
    """Return the Java class path entry for the "apache" or "spring" set of libraries.

    If Java or the libraries are not installed, skip the test, or fail it in CI.
    """
    require_program("javac", package="openjdk-25-jdk-headless")
    if not (LIBRARIES / class_path / ".installed").exists():
        skip_or_fail("The Java libraries are not installed. Run `make kafka`.")
    return str(LIBRARIES / class_path / "*")


def write_properties(path: Path, properties: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return path


class JavaProcess(subprocess.Popen[bytes]):
    """A JVM whose standard output and standard error go to the file `log`."""

    def __init__(self, class_path: str, main_class: str, *arguments: object, log: Path) -> None:
        self.log = log
        options = [*QUICK_START, "-Djava.net.preferIPv4Stack=true", f"-Djava.io.tmpdir={log.parent}"]
        command = ["java", *options, "-cp", class_path, main_class, *map(str, arguments)]
        with log.open("wb") as output:
            super().__init__(command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def read_output(self) -> str:
        return self.log.read_text(errors="replace")

    def check_running(self) -> None:
        assert self.poll() is None, self.read_output()[-4000:]

    def wait_for_output(self, text: str) -> None:
        """Wait until the program has printed `text`. If the program exits first, fail and show its output."""
        eventually(lambda: self.poll() is not None or text in self.read_output(), f"{self.log} has {text!r}")
        assert text in self.read_output(), self.read_output()[-4000:]

    def close(self) -> None:
        self.kill()
        self.wait(TIMEOUT)


@contextmanager
def run_java(
    class_path: str, main_class: str, *arguments: object, directory: Path, sources: Iterable[Path] = ()
) -> Iterator[JavaProcess]:
    """Start a Java program, and kill it afterwards.

    Args:
        class_path: The set of libraries to use: "apache" or "spring".
        main_class: A class from the libraries, or from `tests/contrib/kafka/java/{class_path}/src`. A class from that
            folder is compiled with only the classes that it refers to, so that Spring's component scan finds no other
            program.
        arguments: The program's arguments.
        directory: The working directory, where the compiled classes and the log are also written.
        sources: Further Java files to compile.
    """
    libraries = find_libraries(class_path)
    classes = directory / f"{main_class}.classes"
    source_root = SOURCES / class_path / "src"
    main_source = source_root / f"{main_class.replace('.', '/')}.java"
    files = [main_source, *sources] if main_source.exists() else list(sources)
    if files and not classes.exists():
        options = [*(f"-J{option}" for option in QUICK_START), "-proc:none", "-parameters", "--release", "25"]
        command = ["javac", *options, "-cp", libraries, "-sourcepath", source_root, "-d", classes, *files]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        assert result.returncode == 0, result.stderr
    earlier_logs = list(directory.glob(f"{main_class}.*.log"))
    log = directory / f"{main_class}.{len(earlier_logs)}.log"
    with closing(JavaProcess(f"{classes}:{libraries}", main_class, *arguments, log=log)) as process:
        yield process


@contextmanager
def run_broker(directory: Path) -> Iterator[Broker]:
    """Start a Kafka broker, and kill it afterwards. Without Java or the libraries, skip the test (fail in CI)."""
    broker = Broker(directory)
    try:
        broker.start()
        yield broker
    finally:
        broker.kill()


def read_records(servers: str, topic: str) -> list[Message]:
    """Return all records that are currently in `topic`. The records of each partition are in order."""
    config = {"bootstrap.servers": servers, "group.id": "test", "enable.auto.commit": False}
    with closing(Consumer(config | {"enable.partition.eof": True, "fetch.wait.max.ms": 10})) as consumer:
        unfinished_partitions = set(consumer.list_topics(topic, timeout=TIMEOUT).topics[topic].partitions)
        records = []
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unfinished_partitions])
        while unfinished_partitions:
            record = consumer.poll(TIMEOUT)
            assert record is not None, f"Timed out reading {topic}"
            if error := record.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                unfinished_partitions.discard(record.partition())
            else:
                records.append(record)
        return records


def find_free_ports(count: int) -> list[int]:
    """Return `count` different free ports."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


class Broker:
    """A Kafka process that is both the broker and the KRaft controller. Its data and ports survive a restart.

    Attributes:
        servers: The address of a listener without TLS, whose clients have all permissions.
        secure_servers: The address of a listener with TLS and SASL. Its certificate is valid only for "localhost".
        secure_options: The librdkafka properties for connecting to `secure_servers` as the user "deadletters". That
            user has no permissions until a test creates ACLs.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._libraries = find_libraries("apache")
        self._port, secure_port, controller_port = find_free_ports(3)
        self.servers = f"127.0.0.1:{self._port}"
        self.secure_servers = f"localhost:{secure_port}"
        self.secure_options = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(directory / "ca.pem"),
            "sasl.mechanism": "PLAIN",
            "sasl.username": "deadletters",
            "sasl.password": secrets.token_hex(),
        }
        self._process: JavaProcess | None = None
        self._write_certificates()
        self._config = self._write_config(secure_port, controller_port)
        cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        arguments = ["format", f"--cluster-id={cluster_id}", f"--config={self._config}"]
        with run_java("apache", "kafka.tools.StorageTool", *arguments, directory=directory) as tool:
            assert tool.wait(TIMEOUT) == 0, tool.read_output()

    def start(self) -> None:
        """Start the broker unless it is running, and wait until it serves each of its partitions."""
        if self._process is not None:
            return
        self._process = JavaProcess(self._libraries, "kafka.Kafka", self._config, log=self.directory / "broker.log")
        self._process.wait_for_output("Kafka Server started")
        admin = self._connect()
        topics = admin.list_topics(timeout=TIMEOUT).topics
        self._wait_for_leaders(admin, {name: len(topic.partitions) for name, topic in topics.items()})

    def kill(self) -> None:
        """Send SIGKILL, and wait until the broker has exited."""
        if self._process is not None:
            self._process.close()
            self._process = None

    @contextmanager
    def pause(self) -> Iterator[None]:
        """Suspend the broker during the `with` block, so that its connections stay open but get no answers."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def create_topic(self, name: str, partitions: int = 1, config: Mapping[str, str] | None = None) -> None:
        admin = self._connect()
        admin.create_topics([NewTopic(name, partitions, 1, config=dict(config or {}))])[name].result(TIMEOUT)
        self._wait_for_leaders(admin, {name: partitions})

    def delete_topic(self, name: str) -> None:
        admin = self._connect()
        admin.delete_topics([name])[name].result(TIMEOUT)
        eventually(lambda: name not in admin.list_topics(timeout=TIMEOUT).topics, f"{name} is deleted")

    def _connect(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self.servers, "allow.auto.create.topics": False, "log_level": 0})

    def _wait_for_leaders(self, admin: AdminClient, partition_counts: Mapping[str, int]) -> None:
        """Wait until every partition answers a request for its offsets. `partition_counts` is keyed by topic name.

        Checking the metadata is not enough, because it names a partition's leader before that leader answers requests.
        """
        request = {
            TopicPartition(name, partition): OffsetSpec.latest()
            for name, count in partition_counts.items()
            for partition in range(count)
        }

        def have_leaders() -> bool:
            with suppress(KafkaException):
                for future in admin.list_offsets(request, request_timeout=5).values():
                    future.result(TIMEOUT)
                return True
            return False

        if request:
            eventually(have_leaders, "each partition has a leader")

    def _write_certificates(self) -> None:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.directory / "ca.pem")
        certificate = authority.issue_cert("localhost")
        # Kafka reads only PKCS #8 keys.
        key = serialization.load_pem_private_key(certificate.private_key_pem.bytes(), None).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        (self.directory / "server.pem").write_bytes(key + certificate.cert_chain_pems[0].bytes())

    def _write_config(self, secure_port: int, controller_port: int) -> Path:
        controller = f"127.0.0.1:{controller_port}"
        password = self.secure_options["sasl.password"]
        properties = {
            "node.id": 1,
            "process.roles": "broker,controller",
            "log.dirs": self.directory / "data",
            "listeners": f"PLAINTEXT://{self.servers},SASL_SSL://127.0.0.1:{secure_port},CONTROLLER://{controller}",
            "advertised.listeners": f"PLAINTEXT://{self.servers},SASL_SSL://{self.secure_servers}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@{controller}",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.directory / "server.pem",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": (
                f'org.apache.kafka.common.security.plain.PlainLoginModule required user_deadletters="{password}";'
            ),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.dedupe.buffer.size": 2**22,
            # After a kill, the broker cannot register again until its earlier session has expired.
            "broker.heartbeat.interval.ms": 500,
            "broker.session.timeout.ms": 6000,
        }
        return write_properties(self.directory / "server.properties", properties)
