"""The time of an alert check during a large incident."""

from functools import partial

from tests.bench.checkouts import BASELINE, CURRENT, start_in_checkouts
from tests.bench.harness import Bench, Sample

CATCH_UP_CHECKS = 5
"""A check has a time budget, so the first one may leave some of the new letters to the following checks."""


def alert_check(bench: Bench) -> None:
    """Check a chat rule and a pager rule. BENCH_BASELINE names a checkout to compare with."""
    letters = max(bench.size(bench.letters), 1_000)
    with start_in_checkouts("alert_checker.py") as checkers:
        cases = {name: partial(check, letters) for name, check in checkers.items()}
        first_times = {}
        for name, case in cases.items():
            first_times[name] = bench.report(f"{name}, first check", "ms", [case()])
            total = sum(case().value for _ in range(CATCH_UP_CHECKS))
            bench.report(f"{name}, next {CATCH_UP_CHECKS} together", "ms", [Sample(total)])
        later_times = bench.measure("ms for a later check", cases)
    if BASELINE in cases:
        bench.check("first check / baseline", first_times[CURRENT] / first_times[BASELINE], at_most=1)
        bench.check("later checks / baseline", later_times[CURRENT] / later_times[BASELINE], at_most=1)
