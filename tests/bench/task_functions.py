"""The tasks of the `django_tasks` benchmark, for our backend and its peer."""

from django.tasks import task

from tests.bench import work


@task
def write(payload):
    work.write(payload)


@task
def noop(payload):
    work.noop(payload)
