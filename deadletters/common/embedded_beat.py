"""Load the project in the beat process of `celery worker --beat`.

Where that process is spawned, as on macOS, Celery imports none of the project's modules in it. Django would not be set
up, nothing would receive `beat_init`, and beat's errors would not be logged.
"""

from functools import partial
from typing import Any

from celery import Celery
from celery.beat import Service


def prepare_embedded_beat(sender: Any, **_: Any) -> None:
    """Handle `worker_init`: wrap the scheduler's class, which beat calls just before it sends `beat_init`."""
    if sender.options.get("beat"):
        log_options = {"loglevel": sender.loglevel, "logfile": sender.logfile, "hostname": sender.hostname}
        sender.scheduler = partial(_create_scheduler, sender.scheduler, log_options)


def _create_scheduler(
    scheduler_cls: Any, log_options: dict[str, Any], *, app: Celery, lazy: bool, **options: Any
) -> Any:
    app.loader.init_worker()  # A forked process has already done both of these, and does not repeat them.
    app.log.setup(**log_options)
    return Service(app, scheduler_cls=scheduler_cls, **options).get_scheduler(lazy)
