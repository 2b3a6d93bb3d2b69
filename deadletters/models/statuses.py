"""The status of a dead letter, and the decisions of operators and of the system that override its policy."""

from django.db import models
from django.utils.translation import gettext_lazy


class RecoveryStatus(models.IntegerChoices):
    """The recovery state of a dead letter.

    `RECOVERED` means that the code that handles the message returned without an error. `REDELIVERED` means only that
    another system accepted the message: its consumer has neither confirmed the message nor failed again.
    """

    PENDING = 0, gettext_lazy("Open")
    RECOVERING = 1, gettext_lazy("Recovering")
    HELD = 2, gettext_lazy("Held")
    RECOVERED = 3, gettext_lazy("Recovered")
    PERMANENTLY_FAILED = 4, gettext_lazy("Given up")
    REDELIVERED = 5, gettext_lazy("Unconfirmed")


UNRESOLVED = (RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD)
"""The statuses of a letter that still needs a recovery or a decision."""


class Disposition(models.IntegerChoices):
    """An operator's decision about a letter or group. It overrides the recovery policies."""

    NONE = 0, gettext_lazy("None")
    RETRY_NOW = 1, gettext_lazy("Recover")
    HOLD_INDEFINITELY = 2, gettext_lazy("Hold")
    MARK_PERMANENTLY_FAILED = 3, gettext_lazy("Give up")


class HoldReason(models.TextChoices):
    """The reason why the system, and not an operator, has put a letter on hold.

    If two reasons apply, the letter keeps the reason that is listed first. `NOTED` marks a letter that got a note while
    it was being recovered. Unlike `INSPECT`, which it becomes, it outlasts the failure of that recovery.
    """

    ERASED = "erased", gettext_lazy("Subject erased")
    RESTORED = "restored", gettext_lazy("Database restored")
    INSPECT = "inspect", gettext_lazy("Work may be done")
    NOTED = "noted", gettext_lazy("Note added during recovery")
    REFUSED = "refused", gettext_lazy("Recovery refused")
    NEEDS_BUILD = "needs_build", gettext_lazy("Needs a new build")
    NO_OUTCOME = "no_outcome", gettext_lazy("No result")
    OLDER_RUN = "older_run", gettext_lazy("Older run of a schedule")
    EXHAUSTED = "exhausted", gettext_lazy("Automatic recovery ended")
