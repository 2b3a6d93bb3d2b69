"""The tables of the queues in Django's admin, to read."""

from queues.admin import messages, records

__all__ = ["messages", "records"]
