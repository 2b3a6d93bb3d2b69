"""Migrate the database, create the admin user and collect static files.

The launcher runs this module as a subprocess and parses its last line of output as JSON.
"""

import hashlib
import json
import os
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.contrib.auth.hashers import check_password
from django.contrib.staticfiles.finders import get_finders
from django.core.management import CommandError, call_command, get_commands
from django.db import OperationalError, connection
from kombu.exceptions import OperationalError as BrokerError

from deadletters.standalone.celery import app
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import write_private

ADMIN_USERNAME = "admin"
ADVISORY_LOCK = 0x6465_6164_6C74_7273
LOCK_TIMEOUT_SECONDS = 600
BROKER_TIMEOUT_SECONDS = 10


def main() -> int:
    """Run every set-up step and return the exit code."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "deadletters.standalone.settings")
    django.setup()
    try:
        with _migration_lock():
            call_command("migrate", interactive=False, verbosity=1)
            password = ensure_admin_user(settings.DATA_DIR / "login")
        collect_static(Path(settings.STATIC_ROOT))
        _check_broker()
    except (StartupError, CommandError) as exc:
        sys.stderr.write(f"{exc}\n")
        return 1
    except OperationalError as exc:
        sys.stderr.write(f"Cannot use the database at DATABASE_URL: {str(exc).strip().splitlines()[0]}\n")
        return 1
    sys.stdout.write(json.dumps({"password": password, "has_demo": "demo_shop" in get_commands()}) + "\n")
    return 0


def ensure_admin_user(login_file: Path) -> str | None:
    """Create the admin user if missing. Return its password, or None if it no longer matches the login file."""
    from django.contrib.auth.models import User

    saved_password = _read_password(login_file)
    user = User.objects.filter(username=ADMIN_USERNAME).first()
    if user is not None:
        return saved_password if saved_password and check_password(saved_password, user.password) else None
    password = saved_password or secrets.token_urlsafe(12)
    # Save the password first, so that a crash cannot leave an account with an unknown password.
    write_private(login_file, f"username: {ADMIN_USERNAME}\npassword: {password}")
    User.objects.create_superuser(ADMIN_USERNAME, email="", password=password)
    return password


def collect_static(root: Path) -> None:
    """Hash and compress the static files when one of them has changed."""
    stamp, digest = root.with_name("static.stamp"), _static_digest()
    if stamp.exists() and stamp.read_text() == digest and root.is_dir():
        return
    stamp.unlink(missing_ok=True)
    call_command("collectstatic", interactive=False, clear=root.is_dir(), verbosity=0)
    stamp.write_text(digest)


def _check_broker() -> None:
    """Raise StartupError if the broker is unreachable."""
    try:
        with app.connection_for_write() as broker:
            broker.ensure_connection(max_retries=1, interval_start=0, timeout=BROKER_TIMEOUT_SECONDS)
    except (BrokerError, OSError) as exc:
        raise StartupError(f"Cannot use the broker at CELERY_BROKER_URL: {exc}.") from exc


@contextmanager
def _migration_lock() -> Iterator[None]:
    """Hold an advisory lock so that two hosts do not migrate at the same time.

    The lock is polled. A blocking call would hold a snapshot, and deadlock with CREATE INDEX CONCURRENTLY.
    """
    deadline = time.monotonic() + LOCK_TIMEOUT_SECONDS
    with connection.cursor() as cursor:
        while not _try_lock(cursor):
            if time.monotonic() > deadline:
                raise StartupError("Timed out waiting for another process to finish migrating the database.")
            time.sleep(0.2)
        try:
            yield
        finally:
            cursor.execute("SELECT pg_advisory_unlock(%s)", [ADVISORY_LOCK])


def _try_lock(cursor: Any) -> bool:
    cursor.execute("SELECT pg_try_advisory_lock(%s)", [ADVISORY_LOCK])
    return bool(cursor.fetchone()[0])


def _read_password(login_file: Path) -> str | None:
    try:
        lines = login_file.read_text().splitlines()
    except FileNotFoundError:
        return None
    return next((line.removeprefix("password: ") for line in lines if line.startswith("password: ")), None)


def _static_digest() -> str:
    digest = hashlib.sha256(django.__version__.encode())
    for finder in get_finders():
        for name, storage in finder.list([]):
            stat = Path(storage.path(name)).stat()
            digest.update(f"{name} {stat.st_mtime_ns} {stat.st_size}\n".encode())
    return digest.hexdigest()


if __name__ == "__main__":
    sys.exit(main())
