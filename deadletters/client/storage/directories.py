"""Choose a worker's spool directory, and find the spools that its service has used with earlier settings.

A spool's name is "SOURCE.URL_HASH.TOKEN_HASH.APP_HASH". The hashes stand for three settings: the dashboard's URL, the
source's token, and the Celery app with its broker. Changing a setting therefore starts a new spool, and may leave
unsent records in the old one.

To find those records, a worker compares an old spool's name with the name of its current spool. The old spool is the
worker's *own* if the source is the same and at least two of the three hashes are equal. For example, correcting the URL
or rotating the token changes only one hash. If more hashes have changed, the spool may belong to another deployment.
"""

import os
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

from celery import Celery

from deadletters.client.messaging.brokers import describe_broker
from deadletters.common.disks import get_temporary_directory
from deadletters.common.tokens import SOURCE_TOKEN_PATTERN


class SpoolLocation:
    """Builds the path of a worker's spool from the worker's settings.

    The spool is a subdirectory of `root`. If `root` is "", the spool is in the system's temporary directory.

    Attributes:
        directory: The path of the spool.
        source: The name of the worker's source on the dashboard, as read from `token`.
        unknown_source: The name that is used as `source` if `token` is malformed.
    """

    def __init__(self, app: Celery, root: str, url: str, token: str) -> None:
        self.app_hash = hash_values(app.main, describe_broker(app))
        self.hashes = [hash_values(url), hash_values(token), self.app_hash]
        # A malformed token names no source, so the worker's queues stand in for the name.
        queues = sorted(queue.name for queue in app.amqp.queues.consume_from.values() if not queue.auto_delete)
        self.unknown_source = f"_worker-{self.app_hash}-{hash_values(queues)}"
        token_match = SOURCE_TOKEN_PATTERN.fullmatch(token)
        self.source = token_match["source"] if token_match else self.unknown_source

        default = get_temporary_directory() / f"deadletters-{os.getuid()}-{self.app_hash}"
        root = os.path.expanduser(root)  # noqa: PTH111 - Path.expanduser() raises for a user without a home
        self.directory = Path(root or default).absolute() / ".".join([self.source, *self.hashes])

    def find_spools(self) -> Iterator[tuple[Path, bool]]:
        """Yield (directory, is_own) for each spool in the root directory that has this worker's source or app.

        `is_own` is True if the spool has this worker's source, and if its URL, token and app hashes differ from this
        worker's in at most one place.
        """
        for path in filter(os.path.isdir, self.directory.parent.iterdir()):
            source, *hashes = path.name.split(".")
            # A spool named after `unknown_source` was written while the token was malformed.
            has_same_source = source in (self.source, self.unknown_source)
            if has_same_source or self.app_hash in hashes:
                yield path, has_same_source and self._is_same_deployment(hashes)

    def _is_same_deployment(self, hashes: list[str]) -> bool:
        """Return True if the hashes in a spool's name differ from this worker's in at most one setting."""
        if len(hashes) != len(self.hashes):
            return False
        differences = sum(1 for old, new in zip(hashes, self.hashes, strict=True) if old != new)
        return differences <= 1


def hash_values(*values: object) -> str:
    """Return a short hash of the values, for a file or directory name that must not reveal them."""
    return sha256(ascii(values).encode()).hexdigest()[:16]
