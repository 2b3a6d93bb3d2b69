"""Hook into a Celery worker and its pool, to observe how each task ends."""
