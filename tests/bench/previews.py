"""The preview of a large run."""

from functools import partial

from tests.bench.checkouts import BASELINE, CURRENT, start_in_checkouts
from tests.bench.harness import Bench


def celery_preview(bench: Bench) -> None:
    """Preview a run of 30,000 Celery letters. BENCH_BASELINE names a checkout of 0.3.0 to compare with."""
    with start_in_checkouts("previewer.py") as previewers:
        cases = {name: partial(preview, bench.size(30_000)) for name, preview in previewers.items()}
        for case in cases.values():
            case()  # Stores the letters, and warms up.
        times = bench.measure("ms", cases)
    if BASELINE in times:
        bench.check("speed, this version / baseline", times[BASELINE] / times[CURRENT], at_least=1.5)
