"""The Celery app of the stand-alone product."""

import gc
import os
from pathlib import Path
from typing import Any

from celery import Celery
from celery.signals import import_modules, setup_logging, worker_init, worker_ready

from queues.conf import conf

READY_FILE_ENV = "_DEADLETTERS_READY_FILE"
"""An environment variable with the path of a file that the worker creates once it is ready for tasks."""

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "deadletters.standalone.settings")
# Skip Django's system checks in Celery processes. The checks import every URLconf and view, and Celery discards their
# messages anyway. The `migrate` and `check` commands report those messages.
os.environ.setdefault("CELERY_SKIP_CHECKS", "1")
app = Celery("deadletters")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.add_defaults(lambda: {"task_default_queue": conf().get_celery_queue("inbox")})
app.autodiscover_tasks()


@setup_logging.connect  # type: ignore[untyped-decorator]
def use_django_logging(**_: Any) -> None:
    """Keep Django's LOGGING instead of Celery's own formats, and log the output of `print()` too."""
    app.log.redirect_stdouts("INFO")


@import_modules.connect(sender=app)  # type: ignore[untyped-decorator]
def validate_settings(**_: Any) -> None:
    """Stop the worker or beat if a setting is invalid. Raises InvalidSetting."""
    from deadletters.checks import check_settings  # Imported late, because that module imports models.

    check_settings()


@worker_init.connect  # type: ignore[untyped-decorator]
def share_memory_with_pool(**_: Any) -> None:
    """Exclude all existing objects from garbage collection, before the worker forks its pool processes.

    The collector writes to the objects that it examines. Each pool process would then get its own copy of the memory
    that holds the imported modules, instead of sharing it.
    """
    gc.freeze()


@worker_init.connect  # type: ignore[untyped-decorator]
def share_default_queue(**_: Any) -> None:
    """Turn the default queue into a setting of the app. A spawned pool process does not get the app's defaults."""
    app.conf.task_default_queue = app.conf.task_default_queue


@worker_ready.connect  # type: ignore[untyped-decorator]
def create_ready_file(**_: Any) -> None:
    """Create the file that tells `deadletters run` that the worker is ready, if that command started this worker."""
    if path := os.environ.get(READY_FILE_ENV):
        Path(path).touch()
