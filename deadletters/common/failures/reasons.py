"""The reasons for which a message fails."""

from enum import IntEnum


class FailureReason(IntEnum):
    """Why a message failed. The numbers are those of Whizbang, whose tables the `wh_*` tables mirror."""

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
