"""Turn on capture for the workers of a Celery app."""

import logging
import os
import tempfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

from celery import Celery, signals

from deadletters.client.brokers import describe_broker
from deadletters.client.capture import Capture, Options
from deadletters.client.spool import Spool
from deadletters.common.tokens import SOURCE_TOKEN_PATTERN

log = logging.getLogger(__package__)

_INSTALLER = "deadletters_installer"
"""The attribute of a connected app that holds the function which turns on capture in a worker."""


def connect(
    app: Celery,
    *,
    url: str | None = None,
    token: str | None = None,
    build: str | None = None,
    spool_dir: str | Path | None = None,
    ca_file: str | Path | None = None,
    **options: Any,
) -> None:
    """Make the app's workers report their failed tasks to a dashboard, and publish the tasks that are recovered there.

    It does nothing until a worker starts, so a web process can call it too. The worker then reads each argument that
    is None from the environment. If it finds neither a URL nor a token, it logs a warning and captures nothing.

    Args:
        app: The Celery app.
        url: The address of the dashboard or of its API. Defaults to DEADLETTERS_URL.
        token: The source's token, from the Sources page. Defaults to DEADLETTERS_TOKEN.
        build: The version of the application, such as a commit. Defaults to DEADLETTERS_BUILD.
        spool_dir: A local directory that outlives the worker. Defaults to DEADLETTERS_SPOOL_DIR, or a temporary one.
        ca_file: The authorities to trust, in PEM format. Defaults to DEADLETTERS_CA_FILE, or those of the system.
        **options: `exclude`, `shutdown_seconds`, `broker_aliases` and `max_spool_bytes`, as for the Celery connector.

    Raises:
        TypeError: `app` is not a Celery app, or an option is unknown.
        ValueError: An option is invalid.
    """
    if not isinstance(app, Celery):
        raise TypeError(f"connect() takes the Celery app, not {type(app).__name__}.")
    checked = Options(**options)
    arguments = {"URL": url, "TOKEN": token, "BUILD": build, "SPOOL_DIR": spool_dir, "CA_FILE": ca_file}

    def install(worker: Any) -> None:
        values = {name: str(value or os.getenv(f"DEADLETTERS_{name}", "")).strip() for name, value in arguments.items()}
        _install(worker, values, checked)

    setattr(app, _INSTALLER, install)
    signals.worker_init.connect(_on_worker_init)


def is_connected(app: Celery) -> bool:
    """Return True if `connect()` has been called for the app."""
    return hasattr(app, _INSTALLER)


def _on_worker_init(sender: Any, **_: Any) -> None:
    if install := getattr(sender.app, _INSTALLER, None):
        install(sender)


def _install(controller: Any, values: dict[str, str], options: Options) -> None:
    if not values["URL"] and not values["TOKEN"]:
        signals.worker_ready.connect(_warn_about_missing_settings)  # Logging has not been set up yet.
        return
    from deadletters.client import api, remote, worker  # Importing `worker` connects signal receivers.

    app = controller.app
    default = Path(tempfile.gettempdir(), f"deadletters-{os.getuid()}-{_hash(app.main, describe_broker(app))}")
    root = Path(values["SPOOL_DIR"] or default).absolute()
    # Workers that consume the same queues of the same broker are one service, whatever their tokens say.
    queues = sorted(queue.name for queue in app.amqp.queues.consume_from.values() if not queue.auto_delete)
    service = f"service-{_hash(app.main, describe_broker(app), queues)}"
    # Services that share a directory must not send each other's records.
    token = SOURCE_TOKEN_PATTERN.fullmatch(values["TOKEN"])
    capture = Capture(root / (token["source"] if token else f"_{service}"), values["BUILD"], options)
    with suppress(OSError):  # The reporter warns about it.
        _adopt_records(capture.spool, service)
    dashboard = remote.RemoteDashboard(api.API(values["URL"], values["TOKEN"], values["CA_FILE"] or None), capture, app)
    worker.install(controller, capture, dashboard)


def _hash(*values: object) -> str:
    return sha256(ascii(values).encode()).hexdigest()[:16]


def _adopt_records(spool: Spool, service: str) -> None:
    """Take over the records that only this service has written under a wrong token. A file marks its directories."""
    spool.prepare_directory()
    (spool.directory / service).touch()
    for marker in spool.directory.parent.glob(f"*/{service}"):
        if marker.parent != spool.directory and list(marker.parent.glob("service-*")) == [marker]:
            spool.take_over(Spool(marker.parent, spool.max_bytes))


def _warn_about_missing_settings(**_: Any) -> None:
    log.warning("Failed tasks are not captured, because DEADLETTERS_URL and DEADLETTERS_TOKEN are not set.")
