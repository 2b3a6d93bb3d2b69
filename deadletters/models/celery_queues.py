"""The lengths of a source's Celery queues, as the source's own workers have measured them."""

from datetime import datetime, timedelta

from django.db import models
from django.utils.translation import gettext_lazy as _

MAX_SAMPLE_AGE = timedelta(minutes=3)
"""How long a sample describes its queue. A longer time between two samples is a gap, in which anything may happen."""
NO_WORKER_AFTER = timedelta(minutes=5)
NO_WORKER_EVIDENCE = timedelta(minutes=4)
"""How much of `NO_WORKER_AFTER` the samples must span. The rest is the time until the next sample is due."""
HISTORY = timedelta(hours=1)
BEHIND_AFTER = timedelta(minutes=30)
MIN_GROWTH = 100
MIN_GROWTH_FACTOR = 1.5
LENGTH_TOLERANCE = 1.1
"""The factor by which two sources may disagree about the length of one queue."""


class QueueProblem(models.TextChoices):
    """The reason why a queue is not measured. Workers report the first four."""

    REFUSED = "refused", _("The broker refused the request.")
    UNREACHABLE = "unreachable", _("The broker did not answer.")
    UNSUPPORTED = "unsupported", _("Only RabbitMQ, Redis and SQS can be measured.")
    UNKNOWN_QUEUE = "unknown_queue", _("On SQS, only predefined or consumed queues are measured.")
    INVALID = "invalid", _("The queue's name or its reported length is invalid.")
    NO_LIVE_WORKER = "no_live_worker", _("No worker is running that could ask the broker.")
    OLD_CLIENT = "old_client", _("The workers do not measure queues. Upgrade Deadletters on them.")
    NO_RECENT_SAMPLE = "no_recent_sample", _("No worker has reported a length in the last few minutes.")


class CeleryQueue(models.Model):
    """One queue on one broker of a source, with its latest sample and a summary of the earlier ones.

    Attributes:
        broker: One of the addresses in `SourceWorker.brokers`, or "" if the workers report none.
        name: Not masked.
        covered_at: When the queue was last known to be consumed, routed to or scheduled on, or to have tasks.
        probe_worker_id, probe_started_at: The `SourceWorker.worker_id` whose sample is awaited, and since when.
        problem: Why the last probe failed, or "" if it succeeded. A failed probe changes none of the following fields.
        length, measured_at: The latest sample. Tasks that workers already hold are not counted.
        consumers: The broker's own count of consumers, which only AMQP has.
        waiting_since: Since when every sample has had tasks.
        stuck_since: Since when every sample has had tasks, no `consumers`, and at least the previous length. After
            `NO_WORKER_EVIDENCE`, the length may fall while `consumers` is 0.
        base_length: The length at which the queue's present growth began. The growth ends when the queue is empty, or
            gains less than `MIN_GROWTH` in `BEHIND_AFTER`.
        history: `[Unix time, length]` for the last sample of each minute within `HISTORY`, oldest first.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.CharField(max_length=50)
    broker = models.TextField()
    name = models.TextField()
    covered_at = models.DateTimeField()
    probe_worker_id = models.UUIDField(null=True)
    probe_started_at = models.DateTimeField(null=True)
    problem = models.TextField(default="")
    length = models.BigIntegerField(null=True)
    measured_at = models.DateTimeField(null=True)
    consumers = models.BigIntegerField(null=True)
    waiting_since = models.DateTimeField(null=True)
    stuck_since = models.DateTimeField(null=True)
    base_length = models.BigIntegerField(null=True)
    history = models.JSONField(default=list)

    class Meta:
        db_table = "deadletters_celery_queues"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(name="deadletters_celery_queues_key", fields=["source", "broker", "name"])
        ]

    def add_sample(self, length: int, *, at: datetime, consumers: int | None = None) -> None:
        """Update the fields from a successful probe, without saving them."""
        previous_at = self.measured_at or at
        was_stuck = self.stuck_since is not None and min(at, previous_at) - self.stuck_since >= NO_WORKER_EVIDENCE
        # The time goes backwards if the database's clock is stepped.
        if not timedelta(0) <= at - previous_at <= MAX_SAMPLE_AGE:
            self.waiting_since = None
            # A queue that was reported as stuck stays so. Otherwise a gap would resolve its alert, and raise it again.
            if not was_stuck:
                self.stuck_since = None
        # Tasks also expire, so a shorter queue does not outweigh the broker's own count of no consumers.
        if length < (self.length or 0) and not (was_stuck and consumers == 0):
            self.stuck_since = None
        self.waiting_since = (self.waiting_since or at) if length else None
        self.stuck_since = (self.stuck_since or at) if length and not consumers else None

        seconds = int(at.timestamp())
        oldest, this_minute = seconds - HISTORY.total_seconds(), seconds - seconds % 60
        self.history = [sample for sample in self.history if oldest < sample[0] < this_minute] + [[seconds, length]]
        self.length, self.measured_at, self.consumers, self.problem = length, at, consumers, ""
        self._update_base_length(length)

    def _update_base_length(self, length: int) -> None:
        self.base_length = min(self.base_length or length, length)
        if (earlier_length := self._get_earlier_length()) is not None:
            is_growing = length >= earlier_length + MIN_GROWTH
            self.base_length = min(self.base_length, earlier_length) if is_growing else length

    @property
    def is_falling_behind(self) -> bool:
        """True if, at its last sample, the queue had had tasks for `BEHIND_AFTER`, and had grown enough."""
        if not (self.length and self.base_length) or self._get_earlier_length() is None:
            return False
        return self.length >= max(self.base_length + MIN_GROWTH, self.base_length * MIN_GROWTH_FACTOR)

    def agrees_with(self, other: CeleryQueue) -> bool:
        """Return False if the samples of two rows cannot come from one queue.

        Two brokers can have the same address, such as redis://redis:6379/0 in two networks. Sources measure at
        different times, so the older of the two last samples must be among the lengths that the other row had then.
        """
        if not (self.measured_at and other.measured_at):
            return True
        older, newer = (self, other) if self.measured_at <= other.measured_at else (other, self)
        sampled_at, length = older.history[-1]
        nearby = [each for seconds, each in newer.history if abs(seconds - sampled_at) <= MAX_SAMPLE_AGE.seconds]
        nearby = nearby or [newer.length]
        return bool(min(nearby) / LENGTH_TOLERANCE <= length <= max(nearby) * LENGTH_TOLERANCE)

    def _get_earlier_length(self) -> int | None:
        """Return the length `BEHIND_AFTER` before the last sample, or None unless tasks have waited since then."""
        if not (self.waiting_since and self.measured_at) or self.measured_at - self.waiting_since < BEHIND_AFTER:
            return None
        start = int((self.measured_at - BEHIND_AFTER).timestamp())
        return int(next(length for seconds, length in self.history if seconds >= start))
