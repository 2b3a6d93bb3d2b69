"""Generate sample dead letters in bulk, for the benchmarks and the tests that limit a page's queries and size.

Start at `seed_letters`. `groups` and `edge_cases` define the errors, `loading` inserts the letters with the SQL files,
and `triage` gives some failure groups an owner and a state. `views` fills the search index as an optional last step.

Terms:

- The *seeded period* is the 30 days (`loading.SPAN`) over which the letters fail.
- An *age* is a time in that period, as a fraction: 0 is the end of the period, and 1 is its start.
- A *steady* group fails throughout the period. A *temporary* group fails during only a part of it.
"""

from collections.abc import Callable
from datetime import UTC, datetime

from tests.support.seeding import loading, triage
from tests.support.seeding.edge_cases import EDGE_CASE_ERRORS

SEED = 1


def seed_letters(
    *, count: int, groups: int, until: datetime | None = None, on_progress: Callable[[int], None] = lambda done: None
) -> None:
    """Insert reproducible letters with a mix of statuses, causes and sources. The database must have no letters yet.

    Args:
        count: The number of letters. At least `groups`.
        groups: The number of failure groups. At least the number of `EDGE_CASE_ERRORS`.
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
