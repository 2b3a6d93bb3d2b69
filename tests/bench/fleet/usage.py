"""The CPU time and memory of process trees, on Linux."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

ROLES = {
    "postgres": "PostgreSQL",
    "valkey": "Valkey",
    "redis": "Valkey",
    "web": "web",
    "worker": "worker",
    "beat": "beat",
}


def list_processes(pid: int, role: str = "launcher") -> Iterator[tuple[int, str]]:
    """Yield a process and its descendants, each with its role. Children have the role of a server that forked them."""
    children: list[str] = []
    with suppress(FileNotFoundError, ProcessLookupError):
        program, *arguments = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").split(" ")
        if role == "launcher":
            words = [Path(program).name.removesuffix("-server"), *arguments]
            role = next((ROLES[word] for word in words if word in ROLES), role)
        for path in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):  # A thread has ended.
                children += (path / "children").read_text().split()
    yield pid, role
    for child in children:
        yield from list_processes(int(child), role)


def read_cpu_seconds(pid: int) -> float:
    """Return the time of a process and of its children that have ended, such as database sessions."""
    with suppress(FileNotFoundError, ProcessLookupError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")  # utime, stime, cutime and cstime.
    return 0


def read_megabytes(pid: int) -> float:
    """Return the proportional set size (PSS), which divides each shared page among its processes."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return sum(map(int, re.findall(r"\nPss:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()))) * 1024 / 1e6
    return 0
