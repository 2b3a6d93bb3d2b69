"""Load the project in the beat process of `celery worker --beat`.

Where that process is spawned, as on macOS, Celery imports none of the project's modules in it. Django would not be set
up, and nothing would receive `beat_init`.
"""

from functools import partial
from typing import Any

from celery import Celery
from celery.beat import Service


def prepare_embedded_beat(sender: Any, **_: Any) -> None:
    """Handle `worker_init`: wrap the scheduler's class, which beat calls just before it sends `beat_init`."""
    if sender.options.get("beat"):
        sender.scheduler = partial(_create_scheduler, sender.scheduler)


def _create_scheduler(scheduler_cls: Any, *, app: Celery, lazy: bool, **options: Any) -> Any:
    app.loader.init_worker()  # This does nothing if the modules have been imported.
    return Service(app, scheduler_cls=scheduler_cls, **options).get_scheduler(lazy)
