"""The recovery policies of a new database. Administrators can edit them.

They cover only the exhausted attempts of the built-in queues. A letter that no policy matches needs attention.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from deadletters.models import PolicyMode
from queues.core.outcomes import Cause, FailureReason

_POLICIES: Sequence[Mapping[str, Any]] = (
    {"name": "throttled", "failure_reason": FailureReason.THROTTLED},
    # Unlike a throttled or refused request, this one may have taken effect.
    {
        "name": "transport failed",
        "failure_reason": FailureReason.TRANSPORT_EXCEPTION,
        "max_recoveries": 3,
        "first_delay_seconds": 15 * 60,
    },
    {"name": "transport not ready", "failure_reason": FailureReason.TRANSPORT_NOT_READY},
    # Waiting does not fix a bug, but another build may.
    {"name": "any other reason", "mode": PolicyMode.MANUAL},
)

DEFAULT_POLICIES: Sequence[Mapping[str, Any]] = [
    {
        **policy,
        "cause": Cause.ATTEMPTS_EXHAUSTED,
        "retries_after_deploy": True,
        "is_default": True,
        "position": position,
    }
    for position, policy in enumerate(_POLICIES)
]
"""The field values of each `RecoveryPolicy`."""
