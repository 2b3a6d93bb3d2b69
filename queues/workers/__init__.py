"""The support that a worker process needs around the drainer (`queues.drainer`).

- `wakeups` tells workers that there is work. Start reading there.
- `targets` decides which Celery queue's workers run a message, and defines *target*.
- `schedule` gives Celery beat its entries.
- `heartbeat` reports which workers are alive, and which handlers they have.
- `connections` divides a process's database connections, and `capacity` warns if they are too many or too few.
- `circuits` suspends publishing to a destination that is down.
- `shared_state` tells a pool process about its worker.
- `shutdown` lets running handlers finish when a worker stops.

Terms:

- A *role* is a key of the CELERY_QUEUES setting, such as "inbox" or "recovery". The setting maps it to a Celery queue.
"""
