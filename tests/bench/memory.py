"""The memory of an idle `deadletters run`, on Linux.

To compare versions, name the Python of each installation: `python -m tests.bench.memory OLD/bin/python NEW/bin/python`.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

from tests.support.launcher import get_free_port, wait_until

IDLE_SECONDS = 120
"""Long enough for each pool process to run the periodic work and collect its garbage."""


def list_tree(pid: int) -> Iterator[int]:
    """Yield a process and its descendants."""
    yield pid
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in path.read_text().split():
            yield from list_tree(int(child))


def report_process(pid: int) -> float:
    """Print and return the proportional set size (PSS) of a Python process in megabytes. Other processes count as 0."""
    try:
        program, *arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        if "python" not in Path(program).name:
            return 0
        (kibibytes,) = re.findall(r"\nPss:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text())
    except (FileNotFoundError, ProcessLookupError):  # A database session has ended.
        return 0
    megabytes = int(kibibytes) * 1024 / 1e6
    print(f"  {megabytes:6.0f} MB  {' '.join(arguments[:7])}")
    return megabytes


def measure(python: str) -> float:
    """Return the megabytes of all the Python processes."""
    port = get_free_port()
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)  # Under root, the embedded servers run as another user.
        variables = {"DATA_DIR": f"{directory}/data", "DEMO": "off", "PORT": str(port)}
        environment = os.environ | {f"DEADLETTERS_{name}": value for name, value in variables.items()}
        command = [python, "-m", "deadletters.standalone", "run"]
        with subprocess.Popen(command, env=environment, cwd=directory, stdout=subprocess.DEVNULL) as launcher:
            try:
                wait_until(Path(directory, "data/run/worker-ready").exists, "the worker is ready")
                time.sleep(IDLE_SECONDS)
                urlopen(f"http://127.0.0.1:{port}/accounts/login/", timeout=30).close()
                return sum(map(report_process, list_tree(launcher.pid)))
            finally:
                launcher.terminate()


if __name__ == "__main__":
    sizes = [measure(python) for python in sys.argv[1:] or [sys.executable]]
    for size in sizes:
        print(f"{size:.0f} MB, {size / sizes[0]:.2f} x the first")
