"""Generate sample dead letters in bulk, for the benchmarks and the page budget tests."""

from collections.abc import Callable
from datetime import UTC, datetime

from tests.support.seeding import loading, triage
from tests.support.seeding.edge_cases import EDGE_CASE_ERRORS

SEED = 1


def seed_letters(
    *, count: int, groups: int, until: datetime | None = None, on_progress: Callable[[int], None] = lambda done: None
) -> None:
    """Fill a database that has no letters with reproducible letters of every status, cause and source.

    Args:
        count: The number of letters. At least `groups`.
        groups: The number of failure groups. At least one per edge case.
        until: The time of the newest letter. Defaults to the start of this hour.
        on_progress: Called with the number of letters so far.
    """
    assert count >= groups >= len(EDGE_CASE_ERRORS)
    until = until or datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
    plan = loading.Plan(count=count, groups=groups, subjects=max(count // 10, 100), seed=SEED, until=until)
    loading.load(plan, on_progress=on_progress)
    loading.roll_up_all()
    triage.triage_groups(SEED)
    loading.analyze()
