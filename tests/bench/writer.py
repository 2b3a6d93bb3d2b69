"""Run the default case of `inbox_write`, with the version of Deadletters that PYTHONPATH selects.

Each line of input is a number of messages. It is answered with the rate at which a worker handled them.
"""

import sys
from contextlib import redirect_stdout

from tests.bench.harness import temporary_project


def main() -> None:
    from tests.bench.inbox import drain_inbox

    for count in map(int, sys.stdin):
        print(drain_inbox("bench.write", count).value, file=sys.__stdout__, flush=True)


if __name__ == "__main__":
    with redirect_stdout(sys.stderr), temporary_project("tests.bench.settings"):
        main()
