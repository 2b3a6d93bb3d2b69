"""The reasons for which a message fails."""

from enum import IntEnum, StrEnum


class FailureReason(IntEnum):
    """The general reason why a message failed.

    The numbers come from Whizbang, the .NET library whose schema the `wh_*` tables mirror.
    """

    NONE = 0
    TRANSPORT_NOT_READY = 1
    TRANSPORT_EXCEPTION = 2
    SERIALIZATION_ERROR = 3
    VALIDATION_ERROR = 4
    MAX_ATTEMPTS_EXCEEDED = 5
    LEASE_EXPIRED = 6
    EVENT_STORAGE_FAILURE = 7
    THROTTLED = 8
    SECURITY_CONTEXT_ESTABLISHMENT_FAILURE = 10
    EMPTY_STREAM_ID = 11
    MESSAGE_BODY_TOO_LARGE = 12
    BODY_CLAIM_PROVIDER_UNKNOWN = 13
    BODY_CLAIM_INTEGRITY_FAILURE = 14
    COMPOSITE_INNER_EVENT_LIMIT_EXCEEDED = 15
    COMPOSITE_EXPANSION_FAILURE = 16
    BROKER_DEAD_LETTER = 17
    POISON_REDELIVERY_LOOP = 18
    UNKNOWN = 99


class SourceReason(StrEnum):
    """The specific reason why a message failed, in the terms of its source, such as Celery or RabbitMQ.

    Each member is defined by its stored value and its `failure_reason`, the more general reason that policies match.
    """

    # Any source: further attempts cannot succeed. A recovery policy matches this reason as the cause `terminal`.
    TERMINAL = "terminal", FailureReason.UNKNOWN
    # Celery
    TASK_REJECTED = "task_rejected", FailureReason.MAX_ATTEMPTS_EXCEEDED
    RETRY_EXPIRED = "retry_expired", FailureReason.MAX_ATTEMPTS_EXCEEDED
    MAX_RETRIES_EXCEEDED = "max_retries_exceeded", FailureReason.MAX_ATTEMPTS_EXCEEDED
    FAILED_AFTER_RETRIES = "failed_after_retries", FailureReason.MAX_ATTEMPTS_EXCEEDED
    TASK_RAISED = "task_raised", FailureReason.MAX_ATTEMPTS_EXCEEDED
    ERROR_LOGGED = "error_logged", FailureReason.MAX_ATTEMPTS_EXCEEDED
    EXCEPTION_LOGGED = "exception_logged", FailureReason.MAX_ATTEMPTS_EXCEEDED
    FAILURE_REPORTED = "failure_reported", FailureReason.MAX_ATTEMPTS_EXCEEDED
    RECOVERY_LOGGED_ERROR = "recovery_logged_error", FailureReason.UNKNOWN
    SOFT_TIME_LIMIT_EXCEEDED = "soft_time_limit_exceeded", FailureReason.LEASE_EXPIRED
    TIME_LIMIT_EXCEEDED = "time_limit_exceeded", FailureReason.LEASE_EXPIRED
    WORKER_LOST = "worker_lost", FailureReason.LEASE_EXPIRED
    TASK_INTERRUPTED = "task_interrupted", FailureReason.LEASE_EXPIRED
    WORKER_DIED = "worker_died", FailureReason.LEASE_EXPIRED
    CRASH_LOOP = "crash_loop", FailureReason.POISON_REDELIVERY_LOOP
    UNREGISTERED_TASK = "unregistered_task", FailureReason.UNKNOWN
    TASK_IGNORED = "task_ignored", FailureReason.UNKNOWN
    TASK_REVOKED = "task_revoked", FailureReason.UNKNOWN
    INVALID_MESSAGE = "invalid_message", FailureReason.SERIALIZATION_ERROR
    # RabbitMQ
    REJECTED = "rejected", FailureReason.BROKER_DEAD_LETTER
    EXPIRED = "expired", FailureReason.BROKER_DEAD_LETTER  # Also a Celery task that a worker received too late.
    MAXLEN = "maxlen", FailureReason.BROKER_DEAD_LETTER
    DELIVERY_LIMIT = "delivery_limit", FailureReason.POISON_REDELIVERY_LOOP
    # Amazon SQS
    MAX_RECEIVES_EXCEEDED = "max_receives_exceeded", FailureReason.BROKER_DEAD_LETTER
    # RabbitMQ or SQS: a framework moved the message to the dead-letter queue, or its headers give no reason.
    DEAD_LETTER_QUEUE = "dead_letter_queue", FailureReason.BROKER_DEAD_LETTER

    failure_reason: FailureReason

    def __new__(cls, value: str, failure_reason: FailureReason = FailureReason.UNKNOWN) -> SourceReason:
        member = str.__new__(cls, value)
        member._value_ = value
        member.failure_reason = failure_reason
        return member


SOURCE_REASONS = {str(reason): reason for reason in SourceReason}
CRASH_REASONS = (SourceReason.WORKER_DIED, SourceReason.CRASH_LOOP)
"""The whole worker crashed, or the task was removed from the broker after repeated crashes."""
EXPIRY_REASONS = (SourceReason.EXPIRED, SourceReason.RETRY_EXPIRED)
"""The sender's deadline has passed, so policies treat these as the cause `expired`."""
TIME_LIMIT_REASONS = (SourceReason.SOFT_TIME_LIMIT_EXCEEDED, SourceReason.TIME_LIMIT_EXCEEDED)
LOST_WORKER_REASONS = (SourceReason.WORKER_LOST, SourceReason.TASK_INTERRUPTED, SourceReason.WORKER_DIED)
"""The task's process or worker was killed or shut down.

Time limits and crash loops are not listed, because they count as the task's own failure.
"""
