"""Recover many dead letters with real Celery workers, and check the outcome of each."""
