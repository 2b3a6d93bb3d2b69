"""Connect a Celery app to a dashboard over HTTP, with or without Django."""

from deadletters.common.failures.failure import Subject, attribute, attributed, detail

__all__ = ["Subject", "attribute", "attributed", "detail"]
