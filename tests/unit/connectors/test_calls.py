"""The digests of messages that Celery has built."""

from uuid import uuid4

import pytest
from celery import Celery, chord, group

from deadletters.connectors.celery.calls import compute_digest
from deadletters.connectors.celery.task_messages import read_task

WORKFLOWS = {
    "countdown": (lambda task: task().set(countdown=5, expires=60), True),
    "chain": (lambda task: task() | task() | task(), True),
    "errback": (lambda task: (task() | task()).on_error(task()), True),
    "group": (lambda task: group([task()]), True),
    "later_group": (lambda task: task() | group(task(), task()), True),
    "later_chord": (lambda task: task() | group(task(), task()) | task(), True),
    "chord": (lambda task: chord([task(), task()], task()), False),
    "chain_in_chord": (lambda task: chord([task() | task(), task()], task()), False),
}


@pytest.mark.parametrize(("build", "is_same"), WORKFLOWS.values(), ids=WORKFLOWS)
def test_a_repeated_workflow_is_the_same_call_unless_a_chord_waits_for_it(build, is_same):
    digests, name = [], str(uuid4())
    with Celery(set_as_current=False, fixups=[]) as app, app.connection_for_write("memory://") as connection:
        app.conf.update(broker_write_url="memory://", result_backend="cache+memory://", task_default_queue=name)
        queue = connection.SimpleQueue(name)
        for _ in range(2):
            build(lambda: app.signature("sync", args=[42])).apply_async()
            message = queue.get_nowait()
            message.ack()
            queue.clear()
            task = read_task(message.body, message.headers, {}, is_for_celery=True)
            digests.append(compute_digest(task, message.body, message.headers))

    assert (digests[0] is not None and digests[0] == digests[1]) == is_same
