"""Read the CPU time of worker processes and of PostgreSQL from Linux's /proc."""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tests.bench.harness import execute
from tests.bench.workers import Workers


class CpuTime(NamedTuple):
    python_ms: float
    postgres_ms: float

    def since(self, start: CpuTime, *, per: float) -> CpuTime:
        return CpuTime((self.python_ms - start.python_ms) / per, (self.postgres_ms - start.postgres_ms) / per)


def read(workers: Workers) -> CpuTime:
    """Return the time that the first worker has used, and that of PostgreSQL without the benchmark's own session."""
    ((own_backend,),) = execute("SELECT pg_backend_pid()")
    postmaster = int(_read_stat(own_backend)[1])
    return CpuTime(_read_ms(workers.processes[0].pid), _read_ms(postmaster) - _read_ms(own_backend))


def _read_stat(process_id: int | str) -> list[str]:
    """Return the fields of a process's status, starting with its state."""
    return Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()


def _read_ms(process_id: int) -> float:
    """Return the CPU time of a process and its children, including those that have exited."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            fields = _read_stat(path.name)
            if process_id in (int(path.name), int(fields[1])):
                ticks += sum(map(int, fields[11:15]))
    return ticks * 1_000 / os.sysconf("SC_CLK_TCK")
