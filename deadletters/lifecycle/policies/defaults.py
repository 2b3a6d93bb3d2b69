"""The recovery policies of a new database. Administrators can edit them."""

from collections.abc import Mapping, Sequence
from typing import Any

from deadletters.models import PolicyMode
from queues.core.outcomes import Cause, FailureReason

_MANUAL = (
    ("terminal error", Cause.TERMINAL),
    ("no handler", Cause.NO_HANDLER),  # Recovered when a handler appears; see `recovery.missing_handlers`.
    ("unreadable", Cause.UNREADABLE),
    ("too many delays", Cause.DELAY_CAP),
    ("worker lost", Cause.WORKER_LOST),  # A message that crashed one worker would crash the next.
    ("dead-lettered manually", Cause.OPERATOR),
    # Configuring a connector must not resend another system's messages unless someone asks for that.
    ("imported", Cause.IMPORTED),
)

_ATTEMPTS_EXHAUSTED = (
    # name, failure reason, limit, first delay in minutes
    ("throttled", FailureReason.THROTTLED, 3, 30),
    ("transport failed", FailureReason.TRANSPORT_EXCEPTION, 3, 60),
    ("transport not ready", FailureReason.TRANSPORT_NOT_READY, 3, 30),
    ("lease expired", FailureReason.LEASE_EXPIRED, 5, 0),
    ("attempts exhausted", FailureReason.MAX_ATTEMPTS_EXCEEDED, 1, 6 * 60),
    ("event not stored", FailureReason.EVENT_STORAGE_FAILURE, 0, 0),
    ("validation error", FailureReason.VALIDATION_ERROR, 0, 0),
    ("serialization error", FailureReason.SERIALIZATION_ERROR, 0, 0),
    ("dead-lettered by the broker", FailureReason.BROKER_DEAD_LETTER, 3, 60),
    ("redelivery loop", FailureReason.POISON_REDELIVERY_LOOP, 0, 0),
    ("any other reason", None, 1, 60),
)

_POLICIES: Sequence[Mapping[str, Any]] = (
    *({"name": name, "cause": cause, "mode": PolicyMode.MANUAL} for name, cause in _MANUAL),
    *(
        {
            "name": name,
            "cause": Cause.ATTEMPTS_EXHAUSTED,
            "failure_reason": reason,
            "max_recoveries": limit,
            "first_delay_seconds": 60 * minutes,
        }
        for name, reason, limit, minutes in _ATTEMPTS_EXHAUSTED
    ),
)

DEFAULT_POLICIES: Sequence[Mapping[str, Any]] = [
    {**values, "is_default": True, "position": position} for position, values in enumerate(_POLICIES)
]
"""The field values of each `RecoveryPolicy`."""
