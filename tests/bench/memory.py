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


def measure(python: str) -> float:
    """Print the proportional set size (PSS) of each Python process, and return their sum in megabytes."""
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
                total = 0.0
                for process in (Path(f"/proc/{pid}") for pid in list_tree(launcher.pid)):
                    if "python" in (process / "exe").resolve().name:
                        (kibibytes,) = re.findall(r"\nPss:\s+(\d+)", (process / "smaps_rollup").read_text())
                        size = int(kibibytes) * 1024 / 1e6
                        arguments = (process / "cmdline").read_text().split("\0")
                        print(f"  {size:6.0f} MB  {' '.join(arguments[1:8])}")
                        total += size
            finally:
                launcher.terminate()
    return total


if __name__ == "__main__":
    sizes = [measure(python) for python in sys.argv[1:] or [sys.executable]]
    for size in sizes:
        print(f"{size:.0f} MB, {size / sizes[0]:.2f} x the first")
