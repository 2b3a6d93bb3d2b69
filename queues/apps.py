"""The Django app of the queues. At start-up, it validates the settings, imports handlers and connects signals."""

from celery.signals import beat_init, worker_init
from django.apps import AppConfig
from django.core.exceptions import ImproperlyConfigured
from django.db.backends.signals import connection_created
from django.db.models.signals import post_migrate, pre_migrate
from django.utils.module_loading import autodiscover_modules

import queues
from deadletters.common.embedded_beat import prepare_embedded_beat
from deadletters.common.interpreter import require_eager_imports

try:
    import psycopg  # noqa: F401 - this import also fails if psycopg cannot find libpq
except ImportError as exc:
    raise ImproperlyConfigured(
        "Deadletters needs a working psycopg 3. Run `pip install 'psycopg[binary]'`, or install the system's libpq."
    ) from exc


class QueuesConfig(AppConfig):
    name = "queues"
    verbose_name = "Queues"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        require_eager_imports()
        # Importing `tasks` registers the Celery tasks, and importing `checks` registers the system checks.
        from queues import db, schema, sql, task_backend, tasks  # noqa: F401
        from queues.conf import conf
        from queues.core.registry import registry
        from queues.maintenance import periodic
        from queues.routers import list_app_labels
        from queues.setup import bootstrap, checks, definitions, fixtures, migrating  # noqa: F401
        from queues.workers import schedule

        for name in queues.__all__:  # `mock.patch` would take an unresolved lazy import for the object to imitate.
            getattr(queues, name)
        for label in list_app_labels():  # Read them now, before an upgrade in place can replace the files.
            schema.list_migrations(label)
        conf()  # Invalid settings fail at start-up rather than at the first message.
        registry.reserve_celery_queues(lambda: conf().get_celery_queues())
        autodiscover_modules("handlers")
        task_backend.discover()
        # `migrate` installs this app's SQL functions, views and triggers from the registered definitions.
        definitions.register(self.label, sql.render_definitions)
        periodic.register(self.label, "queues.tasks.list_jobs")
        connection_created.connect(db.on_connection_created)
        pre_migrate.connect(migrating.before_migrate, sender=self)
        post_migrate.connect(bootstrap.after_migrate, sender=self)
        beat_init.connect(schedule.add_to_beat)
        worker_init.connect(prepare_embedded_beat)
        fixtures.connect_receivers()
