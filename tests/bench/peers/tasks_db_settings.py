"""The peers' project, with django-tasks-db."""

from tests.bench.peers.settings import *  # noqa: F403

INSTALLED_APPS = ["tests.bench", "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
