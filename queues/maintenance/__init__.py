"""Periodic work: polling for due messages, expiring the IDs that detect duplicates, and statistics.

Start with `poller`, which the Celery tasks call. It wakes sources through `polling`, asks `periodic` which work is due,
and passes that work to `runner`. `merging` skips redundant wake-ups. `main_process` is the thread in a worker's main
process, which uses `ticks` to notice that beat has stopped.
"""
