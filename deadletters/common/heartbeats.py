"""Constants about heartbeats, the periodic status reports that workers send to the dashboard. Both sides use them."""

DESCRIPTION_FIELDS = (
    *("name", "build", "destinations", "routes", "brokers"),
    *("visibility_timeout", "spool_id", "checks", "logged_errors"),
)
"""The heartbeat fields that rarely change.

Instead of repeating them, a worker can send the `description_id` that the dashboard has returned for them.
"""

TEMPORARY_SPOOL = "is temporary. Failures that wait there during an outage are lost"
"""The words by which the dashboard recognises a worker's warning about its spool. Older workers send them too."""

DEFAULT_VISIBILITY_TIMEOUTS = {"redis": 3_600, "sqs": 1_800}
"""The seconds until an unacknowledged message is delivered again, by the scheme of the broker's URL.

These are kombu's defaults. RabbitMQ has no entry, because it redelivers a lost message at once.
"""

MEASURES_QUEUES = "queue_lengths"
"""The entry in a heartbeat's `checks` by which a worker offers to measure the queues of its broker."""
