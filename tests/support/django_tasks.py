"""Tasks for the tests of our `django.tasks` backend.

These tasks are defined on Django's default backend, `ImmediateBackend`, rather than on ours.
"""

from django.tasks import task


@task
def elsewhere(number):
    return number
