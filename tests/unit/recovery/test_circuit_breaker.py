"""The scheduler's circuit breaker."""

from datetime import UTC, datetime, timedelta

import pytest

from deadletters.lifecycle.policies.breaker import Scan, suspended_until

NOW = datetime(2026, 1, 31, 3, tzinfo=UTC)


def scans(*minutes_ago: float, letters: int = 2, recent: int = 2) -> list[Scan]:
    return [Scan(started_at=NOW - timedelta(minutes=ago), letters=letters, recent=recent) for ago in minutes_ago]


@pytest.mark.parametrize(
    ("latest", "minutes"),
    [
        (scans(1, 2, 3), 59),
        (scans(59, 90, 119), 1),
        (scans(60, 61, 62), None),
        (scans(1, 2), None),
        (scans(1, 2, 62), None),
        (scans(1, 2, 61), 59),
        (scans(1, 2, 3, recent=1), 59),
        (scans(1, 2, 3, letters=3, recent=1), None),
        ([*scans(1, 2), *scans(3, recent=0)], None),
        ([*scans(1, 2, 3), *scans(4, recent=0)], 59),
        (scans(1, 2, 3, letters=0, recent=0), None),
        ([], None),
    ],
)
def test_circuit_breaker(latest: list[Scan], minutes: int | None) -> None:
    until = None if minutes is None else NOW + timedelta(minutes=minutes)

    assert suspended_until(latest, now=NOW) == until
