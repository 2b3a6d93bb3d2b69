"""The Celery options that draining relies on."""

from deadletters.standalone.celery import app


def test_every_task_is_exempt_from_the_project_time_limits():
    tasks = [task for name, task in app.tasks.items() if name.rpartition(".")[0] in ("queues", "deadletters")]

    assert tasks
    for task in tasks:
        assert task.soft_time_limit == task.time_limit > app.conf.task_time_limit, task.name
