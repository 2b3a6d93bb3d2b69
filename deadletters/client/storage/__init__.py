"""Keep a Celery worker's failures, running tasks and task counts until the dashboard has stored them.

Start with `capture`, which turns a failure into a record, and `spool`, which keeps the records on the disk.
`deliveries` reports the tasks of a worker that has crashed, with the help of `journal` and `crashes`. `directories`
chooses the spool's path, and `counts` keeps the task counts for heartbeats.

Crashes are called "deaths" in file names, in JSON keys and in the option `max_worker_deaths`. Those names must stay,
because existing files and configurations use them.
"""
