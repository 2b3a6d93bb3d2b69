"""Read-only admin pages for the queue tables. Start with `base`."""

from queues.admin import messages, records

__all__ = ["messages", "records"]
