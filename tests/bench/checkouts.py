"""Compare this version with the checkout whose directory is in BENCH_BASELINE."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.bench.harness import Sample
from tests.bench.workers import ROOT

CURRENT, BASELINE = "this version", "baseline"
Measure = Callable[[int], Sample]


def find_checkouts() -> dict[str, Path]:
    """Return the directory of this version and, if there is one, of the baseline."""
    checkouts = {CURRENT: ROOT}
    if baseline := os.environ.get("BENCH_BASELINE"):
        checkouts[BASELINE] = Path(baseline).resolve()
    else:
        print("  To compare, set BENCH_BASELINE to the directory of another checkout.")
    return checkouts


@contextmanager
def start_in_checkouts(script: str) -> Iterator[dict[str, Measure]]:
    """Run a script of this directory with the code of each checkout, and yield a function for each, by name.

    The function writes an amount of work as a line of the script's input, and returns the number that it answers.
    """
    with ExitStack() as stack:
        yield {name: stack.enter_context(_start(script, checkout)) for name, checkout in find_checkouts().items()}


@contextmanager
def _start(script: str, checkout: Path) -> Iterator[Measure]:
    with subprocess.Popen(
        [sys.executable, "-P", Path(__file__).with_name(script)],
        cwd=checkout,
        env=os.environ | {"PYTHONPATH": str(checkout)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:

        def measure(count: int) -> Sample:
            assert process.stdout is not None
            print(count, file=process.stdin, flush=True)
            return Sample(float(process.stdout.readline()))

        yield measure
