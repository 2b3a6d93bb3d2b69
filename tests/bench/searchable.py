"""Import and index a topic in a temporary database, with the version of Deadletters that PYTHONPATH selects.

Prints the CPU milliseconds for each record, in Python and in its PostgreSQL session, and the peak megabytes.
This needs Linux, and PostgreSQL on the same machine.
"""

import json
import sys
import time
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from tests.bench.harness import execute, temporary_project
from tests.bench.importers import get_peak_megabytes, import_kafka


def read_cpu_seconds(process_id: int) -> float:
    return int(Path(f"/proc/{process_id}/schedstat").read_text().split()[0]) / 1e9


def main(servers: str, count: int) -> None:
    package = "deadletters.triage" if find_spec("deadletters.triage") else "deadletters"  # 0.3.0 had no `triage`.
    refingerprint, search = (import_module(f"{package}.{name}") for name in ("groups.refingerprint", "letters.search"))

    ((session_id,),) = execute("SELECT pg_backend_pid()")
    python_start, postgres_start = time.process_time(), read_cpu_seconds(session_id)
    import_kafka(servers, "orders-dlt", count)
    refingerprint.update_groups()
    search.update_index(3600)
    seconds = [time.process_time() - python_start, read_cpu_seconds(session_id) - postgres_start]

    assert execute("SELECT pg_backend_pid()") == [(session_id,)]
    assert search.get_current_entries().filter(text__contains="order").count() == count
    print(json.dumps([*(1_000 * each / count for each in seconds), get_peak_megabytes()]))


if __name__ == "__main__":
    with temporary_project("tests.bench.settings"):
        main(sys.argv[1], int(sys.argv[2]))
