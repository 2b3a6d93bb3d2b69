"""The options of a recovery run: canary, window, rate limit and stop rule."""

import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from datetime import datetime
from typing import Any, Self

from django.core.exceptions import ValidationError
from django.db import models
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.base.exceptions import field_error
from deadletters.base.fields import EXPECTED_TIME, parse_iso_time
from deadletters.lifecycle.rules import MAX_BUILD_CANARIES
from deadletters.models import RecoveryRun
from deadletters.recovery.progress import format_exact_duration

MAX_CANARY = 1_000
MAX_RAMP = 1_000.0
MAX_RATE = 100_000.0
MAX_IN_FLIGHT = 100_000
MAX_COUNTED = 10**9
"""An upper bound on the results of `Plan.get_success_limit` and `Plan.get_successes_per_failure`."""
MAX_DEADLINE_SECONDS = 7 * 24 * 3600


class Duplicates(models.TextChoices):
    """How a run sends identical calls: letters that would run the same task with the same arguments."""

    SEQUENTIAL = "sequential", gettext_lazy("Send all, one at a time")
    CONCURRENT = "concurrent", gettext_lazy("Send all, concurrently")
    NEWEST = "newest", gettext_lazy("Send only the newest, and give up the others once it is recovered")


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The options of a run. The constructor raises `ValidationError` for an invalid value.

    Attributes:
        canary: Letters to try first; 0 for no canary and no window. A canary gets a single attempt, so a handler that
            is still broken is detected without waiting for retries.
        ramp: The growth factor of the window. With 4, a window of 5 letters becomes 20 once they have all succeeded.
            With 0, the window has its full size as soon as the canaries have passed.
        rate: Maximum letters per second, or None for no limit.
        in_flight: The full size of the window. This limit keeps the run from starving live messages.
        stop_failures: Minimum number of failures for an automatic stop, or None to never stop.
        stop_share: Minimum failure rate, from 0 to 1, for an automatic stop.
        deadline_seconds: Time after which a sent item without an outcome times out.
        duplicates: A value of `Duplicates`.
        ignore_eta: Send Celery tasks at once, even if their sender has scheduled them for later.
        include_held: Also send held letters, whatever the reason for their hold.
        skip_warned: Skip letters that have warnings, instead of acknowledging them.
        skip_noted: When the run is started, skip and hold the letters that have a note. See `noted`.
        by_name: Make the worker pass a task's positional arguments by the parameter names stored with the letter. This
            is for letters that a worker has refused, because the task's parameters have changed since the failure.
        by_position: The alternative to `by_name`. The worker passes the arguments in their stored order.
        refused_signatures: The signatures (source, task and parameter names) to which `by_name` or `by_position`
            applies. The list is stored because sending a letter removes the record of its refusal.
        starts_at: The start time, or None to start immediately.
    """

    canary: int = 5
    ramp: float = 4.0
    rate: float | None = None
    in_flight: int = 1_000
    stop_failures: int | None = 10
    stop_share: float = 0.2
    deadline_seconds: int = 3600
    duplicates: str = Duplicates.SEQUENTIAL.value
    ignore_eta: bool = False
    include_held: bool = False
    skip_warned: bool = False
    skip_noted: bool = False
    by_name: bool = False
    by_position: bool = False
    refused_signatures: list[str] | None = None
    starts_at: datetime | None = None

    def __post_init__(self) -> None:
        _validate_integer("canary", self.canary, 0, MAX_CANARY)
        if not (_is_number(self.ramp) and (self.ramp == 0 or 1 <= self.ramp <= MAX_RAMP)):
            raise field_error("ramp", _("must be 0 or from 1 to %(max)s") % {"max": f"{MAX_RAMP:g}"})
        if self.rate is not None and not (_is_number(self.rate) and 0.001 <= self.rate <= MAX_RATE):
            raise field_error("rate", _("must be from 0.001 to %(max)s") % {"max": f"{MAX_RATE:g}"})
        _validate_integer("in_flight", self.in_flight, 1, MAX_IN_FLIGHT)
        if self.stop_failures is not None:
            _validate_integer("stop_failures", self.stop_failures, 1, 1_000_000)
        if not (_is_number(self.stop_share) and 0 < self.stop_share <= 1):
            raise field_error("stop_share", _("must be more than 0 and at most 1"))
        _validate_integer("deadline_seconds", self.deadline_seconds, 1, MAX_DEADLINE_SECONDS)
        self._validate_letter_options()
        if self.starts_at is not None and self.starts_at.tzinfo is None:
            raise field_error("starts_at", _("must include a time zone"))

    def _validate_letter_options(self) -> None:
        for name in ("ignore_eta", "include_held", "skip_warned", "skip_noted", "by_name", "by_position"):
            if not isinstance(getattr(self, name), bool):
                raise field_error(name, _("must be true or false"))
        if self.duplicates not in Duplicates.values:
            raise field_error("duplicates", _("must be one of %(values)s") % {"values": ", ".join(Duplicates.values)})
        if self.by_name and self.by_position:
            raise field_error("by_name", _("cannot be combined with a recovery by position"))

    @classmethod
    def from_json(cls, values: Mapping[str, Any]) -> Self:
        """Parse the output of `as_json`. Missing keys get their defaults; unknown keys raise `ValidationError`."""
        if unknown := set(values) - {field.name for field in fields(cls)}:
            raise field_error(min(unknown), _("is not a plan option"))
        try:
            starts_at = parse_iso_time(str(values.get("starts_at") or ""))
        except ValidationError:
            raise field_error("starts_at", str(EXPECTED_TIME)) from None
        return cls(**{**values, "starts_at": starts_at})

    def as_json(self) -> dict[str, Any]:
        return asdict(self) | {"starts_at": self.starts_at.isoformat() if self.starts_at else None}

    def is_in_canary(self, run: RecoveryRun) -> bool:
        """Return True if `run` is in its canary phase: the plan has canaries, and the run has not passed them yet."""
        return self.canary > 0 and not run.has_passed_canary

    def get_window(self, succeeded: int) -> int:
        """Return how many letters may be in flight after the canary, once `succeeded` letters have succeeded."""
        if self.canary == 0 or self.ramp == 0:
            return self.in_flight
        # Each success adds `ramp - 1` places. With a `ramp` of 4, 5 successes turn a window of 5 into 5 + 3 * 5 = 20.
        return min(self.canary + int((self.ramp - 1) * succeeded), self.in_flight)

    def get_success_limit(self) -> int:
        """Return a number of successes that is enough to pass the canary phase and to open the window fully.

        More successes would not change the window, so a large run can stop counting them at this number.
        """
        to_open_window = self.in_flight / (self.ramp - 1) if self.ramp > 1 else 0
        return math.ceil(min(max(self.canary, to_open_window), MAX_COUNTED)) + 1

    def get_successes_per_failure(self) -> int:
        """Return a number of successes per failure that is enough to keep the failure rate below `stop_share`.

        For example, this is 5 for a `stop_share` of 0.2.
        """
        return math.ceil(min(1 / self.stop_share, MAX_COUNTED))

    def should_stop(self, *, failed: int, completed: int, is_canary: bool) -> bool:
        """Return True if `failed` failures among `completed` outcomes are enough to stop the run.

        The failure rate must reach `stop_share`, and the number of failures must reach `stop_failures`. With
        `is_canary`, the outcomes are those of the run's canaries, and the failure rate alone decides.
        """
        if self.stop_failures is None or not failed:
            return False
        if failed / completed < self.stop_share:
            return False
        return is_canary or failed >= self.stop_failures

    def describe(self) -> str:
        """Return a translated one-line summary."""
        parts = [_("%(count)s tried first") % {"count": f"{self.canary:,}"} if self.canary else _("none tried first")]
        if self.canary and self.ramp:
            parts.append(_("then %(count)s more for each success") % {"count": f"{self.ramp:g}"})
        if self.rate:
            parts.append(_("%(rate)s per second") % {"rate": f"{self.rate:g}"})
        parts.append(_("at most %(count)s at a time") % {"count": f"{self.in_flight:,}"})
        if self.stop_failures:
            rule = _("stop after %(count)s failures if the failure rate reaches %(rate)s")
            parts.append(rule % {"count": f"{self.stop_failures:,}", "rate": f"{self.stop_share:.0%}"})
        else:
            parts.append(_("no automatic stop"))
        parts.append(_("time out after %(duration)s") % {"duration": format_exact_duration(self.deadline_seconds)})
        return ", ".join(parts + self._describe_letter_options())

    def describe_build_retry(self) -> str:
        """Return translated sentences that say when a build retry with this plan stops. See `window`."""
        text = _(
            "The run tries letters until one succeeds, and stops if the first %(canaries)s all fail. After a success, "
            "it stops if %(failures)s of the remaining letters fail and the failure rate reaches %(rate)s."
        )
        return text % {"canaries": MAX_BUILD_CANARIES, "failures": self.stop_failures, "rate": f"{self.stop_share:.0%}"}

    def _describe_letter_options(self) -> list[str]:
        """Describe the options for special letters, such as identical calls and held letters."""
        parts = []
        if self.duplicates == Duplicates.CONCURRENT:
            parts.append(_("identical calls concurrently"))
        elif self.duplicates == Duplicates.NEWEST:
            parts.append(_("only the newest of identical calls"))
        if self.ignore_eta:
            parts.append(_("sending scheduled tasks now"))
        if self.include_held:
            parts.append(_("including held letters"))
        if self.skip_warned:
            parts.append(_("skipping letters with warnings"))
        if self.skip_noted:
            parts.append(_("skipping and holding letters with notes"))
        if self.by_name:
            parts.append(_("passing refused arguments by name"))
        if self.by_position:
            parts.append(_("passing refused arguments by position"))
        return parts


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _validate_integer(field: str, value: object, minimum: int, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        bounds = {"min": f"{minimum:,}", "max": f"{maximum:,}"}
        raise field_error(field, _("must be a whole number from %(min)s to %(max)s") % bounds)
