"""The recovery policies of a new database. Administrators can edit them."""

from collections.abc import Mapping, Sequence
from typing import Any

from deadletters.models import ExhaustedAction
from queues.core.outcomes import Cause, FailureReason

_MANUAL = (
    ("terminal error", Cause.TERMINAL),
    ("no handler", Cause.NO_HANDLER),  # Recovered when a handler appears; see `recovery.missing_handlers`.
    ("unreadable", Cause.UNREADABLE),
    ("too many delays", Cause.DELAY_CAP),
    ("worker lost", Cause.WORKER_LOST),  # A message that crashed one worker would crash the next.
    ("dead-lettered manually", Cause.OPERATOR),
)

_ATTEMPTS_EXHAUSTED = (
    # name, failure reason, recoveries, cooldown in minutes, exhausted action
    ("throttled", FailureReason.THROTTLED, 3, 30, ExhaustedAction.GIVE_UP),
    ("transport failed", FailureReason.TRANSPORT_EXCEPTION, 3, 60, ExhaustedAction.GIVE_UP),
    ("transport not ready", FailureReason.TRANSPORT_NOT_READY, 3, 30, ExhaustedAction.GIVE_UP),
    ("lease expired", FailureReason.LEASE_EXPIRED, 5, 0, ExhaustedAction.GIVE_UP),
    ("attempts exhausted", FailureReason.MAX_ATTEMPTS_EXCEEDED, 1, 6 * 60, ExhaustedAction.HOLD),
    ("event not stored", FailureReason.EVENT_STORAGE_FAILURE, 0, 0, ExhaustedAction.HOLD),
    ("validation error", FailureReason.VALIDATION_ERROR, 0, 0, ExhaustedAction.HOLD),
    ("serialization error", FailureReason.SERIALIZATION_ERROR, 0, 0, ExhaustedAction.HOLD),
    ("dead-lettered by the broker", FailureReason.BROKER_DEAD_LETTER, 3, 60, ExhaustedAction.HOLD),
    ("redelivery loop", FailureReason.POISON_REDELIVERY_LOOP, 0, 0, ExhaustedAction.HOLD),
    ("any other reason", None, 1, 60, ExhaustedAction.HOLD),
)

DEFAULT_POLICIES: Sequence[Mapping[str, Any]] = (
    *({"name": name, "cause": cause, "is_automatic": False, "cooldown_seconds": 0} for name, cause in _MANUAL),
    # Configuring a connector must not resend another system's messages unless someone asks for that.
    {"name": "imported", "cause": Cause.IMPORTED, "is_automatic": False, "max_recoveries": 3, "cooldown_seconds": 3600},
    *(
        {
            "name": name,
            "cause": Cause.ATTEMPTS_EXHAUSTED,
            "failure_reason": reason,
            "max_recoveries": recoveries,
            "cooldown_seconds": 60 * minutes,
            "exhausted_action": action,
        }
        for name, reason, recoveries, minutes, action in _ATTEMPTS_EXHAUSTED
    ),
)
"""The field values of each `RecoveryPolicy`."""
