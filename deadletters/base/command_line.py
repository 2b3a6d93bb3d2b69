"""Name the operator who runs a command. This needs no Django, so it also works before the database is migrated."""

import getpass
import os


def get_operator_name() -> str:
    """Return the name under which pauses and the audit log record the operating system's user."""
    try:
        name = getpass.getuser()
    except OSError, KeyError:  # Containers often run with a UID that has no passwd entry.
        name = f"uid {os.getuid()}"
    return f"{name} (command line)"
