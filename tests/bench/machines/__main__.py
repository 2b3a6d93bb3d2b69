"""`make test-machines`: run each scenario on a new deployment, in network namespaces that have no route out."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from argparse import ArgumentParser
from pathlib import Path

from deadletters.standalone.embedded.account import NOBODY, ServerUser
from deadletters.standalone.embedded.binaries import POSTGRES, REDIS, VALKEY, find_program

SCENARIOS = ("failover", "web", "worker", "broker")
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
PACKAGES = {"ip": "iproute2", "ss": "iproute2", "nft": "nftables"} | dict.fromkeys(
    ["unshare", "nsenter", "setpriv"], "util-linux"
)
# The namespaces have no names, and the kernel ends them and all their processes with this one, however it ends.
ISOLATE = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
if os.geteuid() != 0:
    ISOLATE += ["--map-current-user", "--keep-caps"]


def main() -> None:
    parser = ArgumentParser(prog="python -m tests.bench.machines", description=__doc__)
    parser.add_argument("scenarios", nargs="*", help=f"any of {', '.join(SCENARIOS)} (default: all)")
    parser.add_argument("--timeout", type=int, default=150, help="seconds allowed for each wait (default: 150)")
    options = parser.parse_args()
    if unknown := set(options.scenarios).difference(SCENARIOS):
        parser.error(f"unknown scenario: {min(unknown)}")
    if obstacle := find_obstacle():
        sys.exit(f"The test on several machines {obstacle}")

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    failed = [name for name in options.scenarios or SCENARIOS if not run(name, options.timeout)]
    sys.exit(f"Failed: {', '.join(failed)}" if failed else 0)


def find_obstacle() -> str:
    """Return what this machine lacks, or an empty string."""
    if missing := {package for program, package in PACKAGES.items() if not shutil.which(program, path=PATH)}:
        return f"needs Linux with these packages: {', '.join(sorted(missing))}."
    probe = "ip link add lan type bridge && ip link add type veth && nft add table ip probe"
    result = subprocess.run([*ISOLATE, "sh", "-c", probe], env={"PATH": PATH}, capture_output=True, text=True)
    if result.returncode:
        error = result.stderr.partition("\n")[0]
        return f"needs root or user namespaces, to create a network with nftables rules ({error})."
    return ""


def run(scenario: str, timeout: int) -> bool:
    """Return whether a scenario passes. If it fails, its logs are kept."""
    print(f"Scenario: {scenario}", flush=True)
    server_user = ServerUser(uid=NOBODY, gid=NOBODY) if os.geteuid() == 0 else None
    environment = {
        "PATH": f"{find_program([POSTGRES], None, server_user).path.parent}:{PATH}",
        "PYTHONPATH": str(Path(__file__).parents[3]),
        "MACHINES_BROKER": str(find_program([VALKEY, REDIS], None, server_user).path),
        "MACHINES_TIMEOUT": str(timeout),
    }
    with tempfile.TemporaryDirectory(prefix="deadletters-machines-") as directory:
        command = [*ISOLATE, sys.executable, "-m", "tests.bench.machines.deployment", scenario]
        if has_failed := subprocess.run(command, cwd=directory, env=environment).returncode:
            logs = tempfile.mkdtemp(prefix="deadletters-machines-logs-")
            for log in Path(directory).glob("*.log"):
                shutil.move(log, logs)
            print(f"The logs are in {logs}", flush=True)
    return not has_failed


if __name__ == "__main__":
    main()
