"""Send messages to a temporary database, with the version of Deadletters that PYTHONPATH selects.

Each line of input is a number of messages. It is answered with the rate at which they were sent, one per transaction.
"""

import sys
import time
from contextlib import redirect_stdout

from tests.bench.harness import temporary_project


def main() -> None:
    from queues import send

    for count in map(int, sys.stdin):
        started = time.monotonic()
        for number in range(count):
            send("bench.write", {"number": number})
        print(count / (time.monotonic() - started), file=sys.__stdout__, flush=True)


if __name__ == "__main__":
    with redirect_stdout(sys.stderr), temporary_project("tests.bench.settings"):
        main()
