"""Migrate the database, create the admin user, collect static files and add the demo's history.

`deadletters run` runs this module as a subprocess, which performs every step. The last line of its output is a JSON
object with the admin's `password`, the longest `time_limit` of a task, and the `moving_connectors`. `deadletters run`
uses that limit to decide how long to wait for the worker to stop. Other subcommands import only the steps that they
need.
"""

import fcntl
import hashlib
import json
import secrets
import sys
from pathlib import Path
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.contrib.auth.hashers import check_password
from django.contrib.staticfiles.finders import get_finders
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import OperationalError
from django.db.models.signals import pre_migrate
from kombu.exceptions import OperationalError as BrokerError

from deadletters.conf import conf
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.standalone.celery import app
from deadletters.standalone.embedded.exceptions import StartupError, report_errors
from deadletters.standalone.embedded.paths import write_private
from deadletters.standalone.environment import (
    ADMIN_USERNAME,
    DEMO_SCHEDULE_DESCRIPTION,
    INVALID_ALERT_URL,
    PROGRESS_PREFIX,
    env,
    use_settings,
)
from queues.conf import conf as queues_conf
from queues.core.exceptions import InvalidSetting
from queues.core.registry import registry
from queues.setup.locks import hold_advisory_lock
from queues.setup.migrating import guard, reject_newer_database, reject_old_database

ADVISORY_LOCK = 0x6465_6164_6C74_7273
"""The key of the PostgreSQL advisory lock for migrations. It is "deadltrs" in ASCII."""
BROKER_TIMEOUT_SECONDS = 10


def main() -> int:
    """Run every set-up step and return the exit code."""
    try:
        load_settings()
        django.setup()
        pre_migrate.connect(_report_migrations, sender=apps.get_app_config("queues"))
        migrate()
        with hold_advisory_lock(ADVISORY_LOCK):
            password = ensure_admin_user(settings.DATA_DIR / "login")
        collect_static(Path(settings.STATIC_ROOT))
        _check_broker()
        if apps.is_installed("deadletters.standalone.demo"):
            _report_progress("Preparing the demo")
            call_command("demo_history")
        else:  # No worker has the demo's tasks any more.
            apps.get_model("django_celery_beat.PeriodicTask").objects.filter(
                description=DEMO_SCHEDULE_DESCRIPTION
            ).delete()
    except CommandError as exc:
        raise StartupError(str(exc)) from exc
    except ModuleNotFoundError as exc:
        raise StartupError(f"{exc}. Install it, or check DEADLETTERS_APPS.") from exc
    # Only warn about an unknown environment variable, because the configuration file can use any name as `${NAME}`.
    for name, similar in env.find_misspelt():
        sys.stderr.write(f"Warning: {name} is not a setting. Did you mean {similar}?\n")
    output = {
        "password": password,
        "time_limit": get_longest_time_limit(),
        "moving_connectors": _list_moving_connectors(),
    }
    sys.stdout.write(json.dumps(output) + "\n")
    return 0


def _list_moving_connectors() -> list[str]:
    """Return the names of the connectors that delete each message from its broker once it is imported."""
    from deadletters.connectors.brokers import BrokerConnector
    from deadletters.connectors.registry import get_connectors

    return [
        name
        for name, connector in get_connectors().items()
        if isinstance(connector, BrokerConnector) and connector.polls and not connector.source_keeps_messages
    ]


def _report_progress(step: str) -> None:
    sys.stdout.write(f"{PROGRESS_PREFIX}{step} ...\n")
    sys.stdout.flush()


def _report_migrations(plan: Any, **_: Any) -> None:
    """Announce the planned migrations, if there are any. This is a `pre_migrate` receiver."""
    if plan:
        _report_progress("Applying 1 migration" if len(plan) == 1 else f"Applying {len(plan)} migrations")


def get_longest_time_limit() -> float:
    """Return the longest time, in seconds, for which any Celery task or message handler may run.

    Handlers have their own time limits, which can exceed Celery's limit.
    """
    handlers = [registry.get(message_type) for message_type in registry.types()]
    handlers += [projection.handler for projection in registry.projections()]
    limits = [handler.time_limit.total_seconds() for handler in handlers if handler and handler.time_limit]
    return float(max(app.conf.task_time_limit or 0, queues_conf().time_limit_seconds, *limits))


def load_settings() -> None:
    """Select the settings module and validate DEADLETTERS and QUEUES. Raises StartupError for an invalid value."""
    use_settings()
    try:
        conf()
        alerts_conf()
        queues_conf()
    except InvalidSetting as exc:
        raise StartupError(f"Invalid setting: {exc}.") from exc


def migrate() -> None:
    """Apply the migrations of every app, one host at a time and with a lock timeout.

    Raises:
        StartupError: A check failed, the database is unusable, or a lock was not granted in time.
    """
    from deadletters.contrib.alerts.channels import is_valid_url

    # A system check would reject an invalid URL too, but its message does not name the environment variable.
    alert_url = env.text("DEADLETTERS_ALERT_URL")
    if alert_url and not is_valid_url(alert_url):
        raise StartupError(INVALID_ALERT_URL)
    pre_migrate.connect(_limit_all_lock_waits, sender=apps.get_app_config("queues"))
    try:
        with hold_advisory_lock(ADVISORY_LOCK):
            reject_old_database()
            reject_newer_database()
            # Run the system checks here, because Django's `migrate` would bury an error among the warnings.
            messages = [message for message in checks.run_checks(databases=["default"]) if not message.is_silenced()]
            if error := next((message for message in messages if message.is_serious()), None):
                raise StartupError(f"{error.msg} {error.hint or ''} ({error.id})")
            call_command("migrate", interactive=False)
        for warning in messages:
            if warning.id != "queues.W010":  # It says that the database needs `migrate`, which has just run.
                sys.stderr.write(f"Warning: {warning.msg} {warning.hint or ''} ({warning.id})\n")
    except (ImproperlyConfigured, InvalidSetting) as exc:
        raise StartupError(f"Invalid setting: {exc}.") from exc
    except CommandError as exc:
        raise StartupError(str(exc)) from exc
    except OperationalError as exc:
        raise StartupError(f"Cannot use the database at DATABASE_URL: {str(exc).strip().splitlines()[0]}") from exc


def _limit_all_lock_waits(plan: Any, **_: Any) -> None:
    """Give the planned migrations of all apps a lock timeout. This is a `pre_migrate` receiver."""
    for migration, _is_backwards in plan:
        guard(migration)


def ensure_admin_user(login_file: Path) -> str | None:
    """Create the superuser "admin" on a new installation, and save its password in `login_file`.

    Nothing is created if the database already has a superuser or a user named "admin".

    Returns:
        The current password of "admin" if `login_file` has it, and otherwise None.
    """
    from django.contrib.auth.models import User

    saved_password = _read_password(login_file)
    user = User.objects.filter(username=ADMIN_USERNAME).first()
    if user is not None:
        return saved_password if saved_password and check_password(saved_password, user.password) else None
    if User.objects.filter(is_superuser=True).exists():
        return None
    password = saved_password or secrets.token_urlsafe(12)
    # Save the password first, so that a crash cannot leave an account with an unknown password.
    write_private(login_file, f"username: {ADMIN_USERNAME}\npassword: {password}")
    User.objects.create_superuser(ADMIN_USERNAME, email="", password=password)
    return password


def collect_static(root: Path) -> None:
    """Run `collectstatic` if a static file has changed since the last run.

    The file `static.stamp` holds a hash of the files at the last run. It is also a lock for concurrent processes.
    """
    root.parent.mkdir(parents=True, exist_ok=True)
    with root.with_name("static.stamp").open("a+") as stamp:
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        digest = _static_digest()
        if stamp.read() != digest or not root.is_dir():
            stamp.truncate(0)
            call_command("collectstatic", interactive=False, clear=root.is_dir(), verbosity=0)
            stamp.write(digest)


def _check_broker() -> None:
    """Raise StartupError if the broker is unreachable."""
    try:
        with app.connection_for_write() as broker:
            broker.ensure_connection(max_retries=1, interval_start=0, timeout=BROKER_TIMEOUT_SECONDS)
    except (BrokerError, OSError) as exc:
        raise StartupError(f"Cannot use the broker at CELERY_BROKER_URL: {exc}.") from exc
    except ValueError:  # The message may quote a part of the password.
        raise StartupError("CELERY_BROKER_URL: invalid URL.") from None


def _read_password(login_file: Path) -> str | None:
    try:
        lines = login_file.read_text().splitlines()
    except FileNotFoundError:
        return None
    return next((line.removeprefix("password: ") for line in lines if line.startswith("password: ")), None)


def _static_digest() -> str:
    """Return a hash of Django's version and of each static file's name, modification time and size."""
    digest = hashlib.sha256(django.__version__.encode())
    for finder in get_finders():
        for name, storage in finder.list([]):
            stat = Path(storage.path(name)).stat()
            digest.update(f"{name} {stat.st_mtime_ns} {stat.st_size}\n".encode())
    return digest.hexdigest()


if __name__ == "__main__":
    sys.exit(report_errors(main, join_lines=True))  # `deadletters run` shows only an error's last line.
