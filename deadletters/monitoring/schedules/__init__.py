"""Watch the project's own entries in Celery beat, and notice a job that has not run. See `docs/how-to/schedules.md`.

`entries` finds and stores the entries, `timing` says when each is due, and `status` compares that with the facts
that beat and the workers have recorded about its runs. Nothing here is called by a job.

Terms:

- An entry's *job* is its Celery task, or the handler of its message type if the task is `queues.send`.
- The *grace* is how long after a due time the entry's run has to succeed or fail.
"""
