"""Tell whether a directory outlives the machine's next restart."""

import os
import tempfile
from contextlib import suppress
from pathlib import Path

_TEMPORARY_DIRECTORIES = ("/tmp", "/dev/shm", "/run")  # noqa: S108 - only compared
_CONTAINER_MARKERS = ("/.dockerenv", "/run/.containerenv")


def get_temporary_directory() -> Path:
    """Return the system's temporary directory, even if it cannot be written, as on a read-only root file system."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        return Path(_TEMPORARY_DIRECTORIES[0])


def is_temporary(directory: Path) -> bool:
    """Return True if a restart of the host, or the replacement of its container, would delete the directory."""
    directory = directory.resolve()
    mount = next(path for path in (directory, *directory.parents) if os.path.ismount(path))
    for temporary in {Path(path).resolve() for path in (get_temporary_directory(), *_TEMPORARY_DIRECTORIES)}:
        # The second condition excludes a volume that is mounted inside the temporary directory, such as /tmp/data.
        if directory.is_relative_to(temporary) and temporary.is_relative_to(mount):
            return True
    with suppress(OSError):
        if b" %s tmpfs " % os.fsencode(mount) in Path("/proc/mounts").read_bytes():
            return True
    # A container's root file system is discarded with the container.
    is_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_MARKERS))
    return is_container and mount == Path(mount.root)
