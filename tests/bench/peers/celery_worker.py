"""Publish COUNT tasks that each insert a row, and run a Celery worker with one process of the given POOL."""

import os
import sys
from uuid import uuid4

from celery import Celery

from tests.bench import peers, work

if __name__ == "__main__":
    pool, count = sys.argv[1], int(sys.argv[2])
    peers.set_up_django()
    # Without its Django fixup, Celery keeps the database connection open between tasks.
    app = Celery(broker=os.environ["CELERY_BROKER_URL"], fixups=[])
    app.conf.update(
        task_default_queue=f"bench-{uuid4()}",
        task_acks_late=True,  # At least once, like the other queues.
        task_ignore_result=True,
        worker_prefetch_multiplier=128,
    )
    write = app.task(name="write")(work.write)
    for payloads in work.build_backlog(count):
        for payload in payloads:
            write.delay(payload)
    app.worker_main(["worker", "--pool", pool, "-c", "1", "--without-mingle", "--without-gossip"])
