"""Periodic work: polling for due messages, expiring the IDs that detect duplicates, and statistics.

Start with `poller`, which the Celery tasks call. It wakes sources through `polling`, and asks `periodic` which work is
due. `merging` skips redundant wake-ups, and `main_process` is the thread in a worker's main process.
"""
