"""The SQL policy functions agree with `policies.rules`."""

from datetime import timedelta
from typing import Any

import pytest

from deadletters.models import RecoveryPolicy
from deadletters.policies.rules import DEFAULT_POLICIES, cooldown_after, get_policy
from queues.core.outcomes import Cause, FailureReason

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("cause", [*Cause, None, "", "of_the_future"])
def test_policy_lookup_matches_python(cause: str | None, sql: Any) -> None:
    for reason in (*FailureReason, 77):
        (row,) = sql("SELECT (deadletters_get_policy(%s, %s)).name", cause, reason)

        assert (row["name"] or "none") == get_policy(cause, reason, DEFAULT_POLICIES).name


def test_lookup_uses_edited_policies(sql: Any) -> None:
    RecoveryPolicy.objects.filter(cause="attempts_exhausted", failure_reason=8).update(name="edited")
    RecoveryPolicy.objects.filter(cause="no_handler").delete()

    assert sql("SELECT (deadletters_get_policy('attempts_exhausted', 8)).name") == [{"name": "edited"}]
    assert sql("SELECT (deadletters_get_policy('no_handler', 99)).id") == [{"id": None}]


@pytest.mark.parametrize("policy", DEFAULT_POLICIES, ids=lambda policy: policy.name)
def test_cooldown_matches_python(policy: Any, sql: Any) -> None:
    seconds = policy.cooldown.total_seconds()
    for attempts, jitter in ((0, 0.0), (1, 0.5), (3, 0.25), (10**9, 0.75)):
        (row,) = sql("SELECT deadletters_cooldown_after(%s, %s, %s) AS wait", int(seconds), attempts, jitter)

        assert abs(row["wait"] - cooldown_after(policy, attempts, jitter=jitter)) <= timedelta(microseconds=1)


def test_cooldown_has_jitter(sql: Any) -> None:
    waits = {
        row["wait"] for row in sql("SELECT deadletters_cooldown_after(600, 1) AS wait FROM generate_series(1, 200)")
    }

    assert len(waits) > 100
    assert timedelta(minutes=10) <= min(waits) < timedelta(minutes=12)
    assert timedelta(minutes=18) < max(waits) <= timedelta(minutes=20)
