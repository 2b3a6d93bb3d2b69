"""Read-only admin pages for the queue tables."""

from queues.admin import messages, records

__all__ = ["messages", "records"]
