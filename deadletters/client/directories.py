"""Choose the spool directory of a remote source, and find the records that were written under a wrong token.

Services that share a directory must not send each other's records, so each source has a subdirectory. Empty files in
it say which workers have used it, and what the dashboard has made of their token.
"""

import os
import tempfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from celery import Celery

from deadletters.client.brokers import describe_broker
from deadletters.client.spool import Spool
from deadletters.common.tokens import SOURCE_TOKEN_PATTERN

_ACCEPTED = "token-accepted"
"""The dashboard has accepted a token of this source at some time."""
_REJECTED = "token-rejected"
"""The dashboard has not accepted the latest token."""


def choose_directory(app: Celery, root: str, token: str) -> Path:
    """Return the directory for a worker's spool. If `root` is empty, it is a temporary one."""
    default = Path(tempfile.gettempdir(), f"deadletters-{os.getuid()}-{_hash(app.main, describe_broker(app))}")
    match = SOURCE_TOKEN_PATTERN.fullmatch(token)
    root = os.path.expanduser(root)  # noqa: PTH111 - Path.expanduser() raises for a user without a home
    return Path(root or default).absolute() / (match["source"] if match else f"_{_get_marker(app)}")


def mark_token(spool: Spool, *, is_accepted: bool) -> None:
    """Remember the dashboard's answer to the worker's token."""
    with suppress(OSError):
        (spool.directory / (_ACCEPTED if is_accepted else _REJECTED)).touch()
        if is_accepted:
            (spool.directory / _REJECTED).unlink(missing_ok=True)


def adopt_records(spool: Spool, app: Celery) -> list[Spool]:
    """Take over the records that this app has written under a token that was never accepted.

    Returns:
        The spools that may also have records of this worker, but could belong to another service.
    """
    marker, doubtful = _get_marker(app), []
    with suppress(OSError):  # The reporter warns about an unusable spool.
        spool.prepare_directory()
        (spool.directory / marker).touch()
        for directory in {path.parent for path in spool.directory.parent.glob(f"*/{marker}")} - {spool.directory}:
            other = Spool(directory, spool.max_bytes)
            was_accepted = (directory / _ACCEPTED).exists()
            is_rejected = (directory / _REJECTED).exists() or directory.name.startswith("_")  # Or malformed.
            apps = {path.name.rpartition("-")[0] for path in directory.glob("worker-*")}
            if is_rejected and not was_accepted and len(apps) == 1:
                spool.take_over(other)
            elif is_rejected or not was_accepted:
                doubtful.append(other)
    return doubtful


def _get_marker(app: Celery) -> str:
    queues = sorted(queue.name for queue in app.amqp.queues.consume_from.values() if not queue.auto_delete)
    return f"worker-{_hash(app.main, describe_broker(app))}-{_hash(queues)}"


def _hash(*values: object) -> str:
    return sha256(ascii(values).encode()).hexdigest()[:16]
