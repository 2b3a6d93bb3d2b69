"""Keep a Celery worker's failures, running tasks and task counts until the dashboard has stored them.

Start with `capture`, which turns a failure into a record, and `spool`, which keeps the records on the disk.
`deliveries` reports the tasks of a worker that has crashed, with the help of `journal` and `crashes`. `directories`
chooses the spool's path, and `counts` keeps the task counts for heartbeats.

Terms:
- Record: A JSON object that a worker sends to the dashboard. `docs/reference/protocol.md` describes each `kind`, such
  as "failure" or "receipt".
- Spool: The directory where records wait, one file each, until `client.sending` has delivered them.
- Delivery: One arrival of a task's message at a worker. A broker can deliver the same message several times.
- Journal: A file that lists the deliveries in a worker's pool, so that another worker can report them after a crash.
- Recovery token: A secret in a message that the dashboard has sent again, which links the message to its letter.

Crashes are called "deaths" in file names, in JSON keys and in the option `max_worker_deaths`. Those names must stay,
because existing files and configurations use them.
"""
