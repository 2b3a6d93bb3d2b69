"""A temporary RabbitMQ node on 127.0.0.1, with its own ports and data directory."""

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import trustme
from kombu import Connection

from tests.support.programs import skip_or_fail
from tests.support.workers import eventually

# Created by `make rabbitmq4`.
CONDA_PREFIX = Path(__file__).parents[3] / ".venv-rabbitmq4"
# Without busy waiting, an idle node leaves the processors to the tests.
_ERLANG_OPTIONS = "+sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}"


def find_start_script(version: int) -> Path | None:
    """Return the start script of RabbitMQ 3 or 4, if installed. Debian's wrapper on PATH only runs as root."""
    if version == 4:
        script = CONDA_PREFIX / "lib/rabbitmq/sbin/rabbitmq-server"
        return script if script.exists() else None
    debian_scripts = sorted(Path("/usr/lib/rabbitmq/lib").glob("rabbitmq_server-*/sbin/rabbitmq-server"))
    if debian_scripts:
        return debian_scripts[-1]
    on_path = shutil.which("rabbitmq-server")
    return Path(on_path) if on_path else None


@contextmanager
def run_node(directory: Path, version: int) -> Iterator[Node]:
    """Start a node. Skip the test if that version is not installed, except in CI."""
    script = find_start_script(version)
    if script is None:
        skip_or_fail(f"RabbitMQ {version} is not installed")
    with closing(Node(directory, script)) as node:
        node.start()
        yield node


def _free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in sockets]
    for listener in sockets:
        listener.close()
    return ports


class Node:
    """A RabbitMQ process. Durable queues and persistent messages survive a restart.

    Attributes:
        tls_url: A listener that requires a client certificate. Its own certificate is valid only for "localhost".
        tls_options: The `ssl` options with which a client can connect to it.
    """

    def __init__(self, directory: Path, script: Path) -> None:
        self.directory, self.script = directory, script
        self.port, tls_port, self._epmd_port, self._distribution_port = _free_ports(4)
        self.url = f"amqp://guest:guest@127.0.0.1:{self.port}//"
        self.tls_url = f"amqps://guest:guest@localhost:{tls_port}//"
        self.tls_options = {"ca_certs": f"{directory}/ca.pem", "certfile": f"{directory}/client.pem"}
        self._configure_tls(tls_port)
        self._epmd: subprocess.Popen[bytes] | None = None
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the node and wait until it accepts connections."""
        if self._epmd is None:
            command = ["epmd", "-address", "127.0.0.1", "-port", str(self._epmd_port)]
            self._epmd = subprocess.Popen(command, env=self._environment())
        with (self.directory / "output").open("ab") as output:
            self._process = subprocess.Popen(
                [self.script], env=self._environment(), stdout=output, stderr=output, start_new_session=True
            )
        eventually(self._accepts_connections, "RabbitMQ accepts connections")

    def stop(self, signal_number: int = signal.SIGTERM) -> None:
        if self._process is not None:
            os.killpg(self._process.pid, signal_number)
            self._process.wait(60)
            self._process = None

    def control(self, *command: str) -> None:
        """Run rabbitmqctl."""
        subprocess.run(
            [self.script.with_name("rabbitmqctl"), *command], env=self._environment(), check=True, capture_output=True
        )

    def close(self) -> None:
        self.stop(signal.SIGKILL)
        if self._epmd is not None:
            self._epmd.kill()
            self._epmd.wait()

    def _configure_tls(self, port: int) -> None:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.directory / "ca.pem")
        authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(self.directory / "client.pem")
        authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(self.directory / "server.pem")
        settings = {
            "listeners.ssl.default": f"127.0.0.1:{port}",
            "ssl_options.cacertfile": self.directory / "ca.pem",
            "ssl_options.certfile": self.directory / "server.pem",
            "ssl_options.keyfile": self.directory / "server.pem",
            "ssl_options.verify": "verify_peer",
            "ssl_options.fail_if_no_peer_cert": "true",
        }
        (self.directory / "rabbitmq.conf").write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))

    def _accepts_connections(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, (self.directory / "output").read_text()[-2000:]
        try:
            with Connection(self.url, connect_timeout=5) as connection:
                connection.connect()
        except OSError:
            return False
        return True

    def _environment(self) -> dict[str, str]:
        directory = str(self.directory)
        # RabbitMQ 4 needs the Erlang that was installed with it.
        erlang = [str(CONDA_PREFIX / "bin")] if self.script.is_relative_to(CONDA_PREFIX) else []
        return {
            "PATH": os.pathsep.join([*erlang, os.environ["PATH"]]),
            "HOME": directory,
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(self._epmd_port),
            "RABBITMQ_NODENAME": f"test{self.port}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._distribution_port),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": _ERLANG_OPTIONS,
            "RABBITMQ_CONF_ENV_FILE": f"{directory}/none",
            "RABBITMQ_CONFIG_FILE": f"{directory}/rabbitmq.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{directory}/plugins",
            "RABBITMQ_MNESIA_BASE": f"{directory}/data",
            "RABBITMQ_LOG_BASE": f"{directory}/log",
            "RABBITMQ_PID_FILE": f"{directory}/pid",
        }
