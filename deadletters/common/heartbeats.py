"""The part of a heartbeat that both ends of the worker protocol avoid repeating."""

DESCRIPTION_FIELDS = (
    *("name", "build", "destinations", "routes", "brokers", "spool_id", "checks"),
    *("fail_on_logged_error", "fail_on_logged_exception", "ignore_logged_errors"),
)
"""The fields that rarely change. A worker can send the `description_id` that it was given in their place."""
