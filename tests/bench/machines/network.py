"""Machines are network namespaces on one bridge. The bridge is in the namespace of this process."""

import os
import subprocess
from pathlib import Path
from typing import Any

NAMES = ("test", "primary", "standby", "broker", "web1", "web2", "worker1", "worker2", "beat")
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate(NAMES, 1)}
"""The machine `test` is this process."""

# Packets are dropped on arrival. A sender whose own kernel dropped them would get an error.
DROP = """
table ip silence {{
    chain input {{
        type filter hook input priority 0;
        iif lo accept; ip saddr {address} drop; ip daddr {address} drop;
    }}
}}
"""


class Network:
    """Has no clean-up, because the namespaces and all processes end with this process."""

    def __init__(self) -> None:
        is_isolated = os.getpid() == 1 and not subprocess.check_output(["ip", "route"])
        assert is_isolated, "Use `make test-machines`, which protects the host's network."
        self.pids = {"test": os.getpid()}
        self.processes: list[tuple[str, subprocess.Popen[bytes]]] = []
        self.run("test", "ip", "link", "add", "eth0", "type", "bridge")
        for name in NAMES[1:]:
            command = ["unshare", "--net", "sh", "-c", "echo created && exec sleep infinity"]
            holder = subprocess.Popen(command, stdout=subprocess.PIPE)
            assert holder.stdout.readline()
            self.pids[name] = holder.pid
            link = f"link add {name} up master eth0 type veth peer name eth0 netns {holder.pid}"
            self.run("test", "ip", *link.split())
        for name, address in ADDRESSES.items():
            commands = f"address add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
            self.run(name, "ip", "-batch", "-", input=commands)

    def run(self, machine: str, *command: str, **options: Any) -> str:
        """Run a command to its end, and return its output."""
        return subprocess.check_output([*self._enter(machine), *command], text=True, timeout=300, **options)

    def start(self, machine: str, *command: str, **environment: str) -> None:
        """Start a server, which is not expected to exit."""
        with Path(f"{machine}.log").open("ab") as log:
            options = {"stdout": log, "stderr": log, "env": os.environ | environment, "start_new_session": True}
            self.processes.append((machine, subprocess.Popen([*self._enter(machine), *command], **options)))

    def disconnect(self, machine: str) -> None:
        """Drop all packets from and to a machine. Its processes keep running."""
        for name in NAMES:
            self.run(name, "nft", "--file", "-", input=DROP.format(address=ADDRESSES[machine]))

    def reconnect(self) -> None:
        for name in NAMES:
            self.run(name, "nft", "delete", "table", "ip", "silence")

    def is_connected(self, machine: str, peer: str) -> bool:
        """Return whether a machine believes that it has a TCP connection to another."""
        return bool(self.run(machine, "ss", "-Htn", "state", "established", "dst", ADDRESSES[peer]))

    def _enter(self, machine: str) -> list[str]:
        return ["nsenter", f"--net=/proc/{self.pids[machine]}/ns/net"]
