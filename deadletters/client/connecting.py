"""Make the workers of a Celery app capture their failed tasks.

Connecting has two stages, so that processes which only send tasks are not affected. `connect()` stores an *opener* on
the app: a function that builds the app's `Connection`. When a worker starts, a signal receiver calls the opener and
installs the hooks.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from celery import Celery, signals

from deadletters.client.logs import log
from deadletters.client.sending.dashboard import Dashboard
from deadletters.client.storage.capture import Capture, Options
from deadletters.client.storage.directories import SpoolLocation
from deadletters.common.embedded_beat import prepare_embedded_beat
from deadletters.common.interpreter import require_eager_imports

Connection = tuple[Capture, Dashboard]
"""The `Capture` that writes a worker's failures to its spool, and the `Dashboard` to which they are sent."""

_OPENER = "deadletters_opener"
"""The name of the attribute in which `connect()` stores the opener on a Celery app."""
_PROBLEM = "deadletters_problem"
"""The name of the attribute, on a Celery worker, that holds the reason why the worker captures nothing."""
_default_openers: list[Callable[[Celery], Connection | None]] = []
"""Empty, or the single opener that was passed to `connect_by_default`."""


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

    Nothing happens until a worker or Celery beat starts, so a web process can call this too. When a worker starts, it
    reads each argument that is None from the environment. If it finds neither a URL nor a token, it logs a warning and
    captures nothing.

    Args:
        app: The Celery app.
        url: The URL of the dashboard or of its API. Defaults to DEADLETTERS_URL.
        token: The source's token, from the Sources page. Defaults to DEADLETTERS_TOKEN.
        build: The version of the application, such as a commit hash. Defaults to DEADLETTERS_BUILD.
        spool_dir: The local directory in which failures wait until the dashboard has stored them. Defaults to
            DEADLETTERS_SPOOL_DIR, or else a temporary directory, whose failures are also kept in the broker during an
            outage.
        ca_file: A PEM file with the certificate authorities to trust. Defaults to DEADLETTERS_CA_FILE, or else the
            system's authorities.
        **options: The fields of `deadletters.client.storage.capture.Options`, such as `exclude`.

    Raises:
        TypeError: `app` is not a Celery app, or an option is unknown.
        ValueError: An option has an invalid value.
        RuntimeError: Python treats every import as lazy.

    Example:
        app = Celery("shop")
        connect(app, exclude=["shop.ping"], logged_errors={"mail.*": "exceptions"})
    """
    if not isinstance(app, Celery):
        raise TypeError(f"connect() takes the Celery app, not {type(app).__name__}.")
    require_eager_imports()
    capture_options = Options(**options)
    arguments = {"URL": url, "TOKEN": token, "BUILD": build, "SPOOL_DIR": spool_dir, "CA_FILE": ca_file}

    def open_remote(app: Celery) -> Connection | None:
        config = {name: str(value or os.getenv(f"DEADLETTERS_{name}", "")).strip() for name, value in arguments.items()}
        if not config["URL"] and not config["TOKEN"]:
            return None
        from deadletters.client.sending import api, remote

        client = api.API(config["URL"], config["TOKEN"], config["CA_FILE"] or None)
        location = SpoolLocation(app, config["SPOOL_DIR"], client.url, client.token)
        source = "" if location.source == location.unknown_source else location.source
        capture = Capture(
            location.directory,
            config["BUILD"],
            capture_options,
            location.find_spools,
            source=source,
            address=[client.url],
        )
        return capture, remote.RemoteDashboard(client, capture, app)

    setattr(app, _OPENER, open_remote)
    signals.beat_init.connect(_on_beat_init)
    signals.worker_init.connect(prepare_embedded_beat)
    signals.worker_init.connect(_on_worker_init)
    signals.worker_ready.connect(_warn_unless_capturing)


def connect_by_default(opener: Callable[[Celery], Connection | None]) -> None:
    """Set the function that builds the `Connection` of every app for which `connect()` has not been called.

    `opener` receives the Celery app when a worker starts. It returns None if the worker should capture nothing.
    """
    _default_openers[:] = [opener]
    signals.beat_init.connect(_on_beat_init)
    signals.worker_init.connect(_on_worker_init)


def open_connection(app: Celery) -> Connection | None:
    """Build the app's `Capture` and `Dashboard`, or return None if the app is not configured to capture failures."""
    opener = getattr(app, _OPENER, None) or next(iter(_default_openers), None)
    return opener(app) if opener else None


def _on_beat_init(sender: Any, **_: Any) -> None:
    from deadletters.client.hooks import beat

    beat.install(sender)


def _on_worker_init(sender: Any, **_: Any) -> None:
    try:
        if connection := open_connection(sender.app):
            from deadletters.client.hooks import worker  # Importing it connects signal receivers.

            worker.install(sender, *connection)
        # `connect()` was called, but its opener has found no settings.
        elif hasattr(sender.app, _OPENER):
            setattr(sender, _PROBLEM, "DEADLETTERS_URL and DEADLETTERS_TOKEN are not set")
    except Exception as error:  # Celery would start the worker despite the error, so keep the reason for a warning.
        setattr(sender, _PROBLEM, f"the set-up has failed ({type(error).__name__}: {error})")
        signals.worker_ready.connect(_warn_unless_capturing)


def _warn_unless_capturing(sender: Any, **_: Any) -> None:
    """Log a warning with the reason if a worker has started without capturing failures.

    The warning waits for the `worker_ready` signal, because the worker's log file is not open yet during `worker_init`.
    """
    # `sender` is the worker's consumer. It has the attribute `capture` only if `hooks.worker.install` has run.
    if not hasattr(sender, "capture"):
        default = "connect() was not called for this app before its worker started"
        log.warning("Failed tasks are not captured, because %s.", getattr(sender.controller, _PROBLEM, default))
