"""Constants about heartbeats, the periodic status reports that workers send to the dashboard. Both sides use them."""

REPLACED_OPTIONS = ("fail_on_logged_error", "fail_on_logged_exception", "ignore_logged_errors")
"""Old client options, which the option `logged_errors` has replaced. Clients of version 0.3.0 still report them."""

DESCRIPTION_FIELDS = (
    *("name", "build", "destinations", "routes", "brokers", "visibility_timeout", "spool_id", "checks"),
    *(*REPLACED_OPTIONS, "logged_errors"),
)
"""The heartbeat fields that rarely change.

Instead of repeating them, a worker can send the `description_id` that the dashboard has returned for them.
"""

DEFAULT_VISIBILITY_TIMEOUTS = {"redis": 3_600, "sqs": 1_800}
"""The seconds until an unacknowledged message is delivered again, by the scheme of the broker's URL.

These are kombu's defaults. RabbitMQ has no entry, because it redelivers a lost message at once.
"""
