"""The support that a worker process needs around the drainer, the loop that runs messages (`queues.drainer`).

- `wakeups` tells workers that there is work. Start reading there.
- `schedule` gives Celery beat its entries.
- `heartbeat` reports which workers are alive, and which handlers they have.
- `connections` divides a process's database connections, and `capacity` warns if they are too many or too few.
- `circuits` suspends publishing to a destination that is down.
- `shutdown` lets running handlers finish when a worker stops.
- `renames` shares renamed message types between deployed versions.

Terms:

- A *source* is the table of the inbox, the outbox or the perspectives. A *drain* runs a source's due messages.
- A *wake-up* is a Celery task that tells a worker to look for work in the database.
- The *tick* is the Celery task that beat sends regularly. It starts a *poll*, which looks for due messages and due
  periodic jobs.
- A *role* is a key of the CELERY_QUEUES setting, such as "inbox" or "recovery". The setting maps it to a Celery queue.
- A *build* is a deployed version of a service. Settings and stored data call it `generation`.
"""
