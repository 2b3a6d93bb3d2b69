"""Tasks for the tests of the django.tasks backend. They are defined on Django's default, the immediate backend."""

from django.tasks import task


@task
def elsewhere(number):
    return number
