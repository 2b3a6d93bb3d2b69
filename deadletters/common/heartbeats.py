"""What both ends of the worker protocol know about heartbeats."""

REPLACED_OPTIONS = ("fail_on_logged_error", "fail_on_logged_exception", "ignore_logged_errors")
"""The options that `logged_errors` has replaced. Clients of version 0.3.0 report them."""

DESCRIPTION_FIELDS = (
    *("name", "build", "destinations", "routes", "brokers", "visibility_timeout", "spool_id", "checks"),
    *(*REPLACED_OPTIONS, "logged_errors"),
)
"""The fields that rarely change. A worker can send the `description_id` that it was given in their place."""

DEFAULT_VISIBILITY_TIMEOUTS = {"redis": 3_600, "sqs": 1_800}
"""Kombu's defaults in seconds, by the scheme of a broker's address. RabbitMQ redelivers a lost message at once."""
