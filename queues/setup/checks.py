"""Django system checks for the settings, the database and the Celery configuration that the queues need.

The checks tagged `database` query the database, so a plain `check` skips them. `migrate` and `check --database default`
run them. No other check may connect, even if it is given `databases`, because a worker must start without a database.
"""

import json
import os
import socket
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from celery import current_app
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, register
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, connection, connections, router
from django.db.backends.dummy.base import DatabaseWrapper as DummyDatabase
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import Model
from kombu.serialization import registry
from psycopg import IsolationLevel

from deadletters.common.connections import HEARTBEAT_SECONDS, get_broker_timeouts
from deadletters.common.text import escape_controls
from queues.conf import UNVERSIONED, conf, dead_letter_store, get_json_encoder, parse_route
from queues.core.exceptions import PayloadMismatch
from queues.core.payloads import decode_payload, encode_payload
from queues.core.registry import registry as handlers
from queues.db import fetch_value, get_missing_options
from queues.maintenance import stranded
from queues.masking.text import mask_text
from queues.models import Perspective, Stage
from queues.perspectives.missing import SubscriptionKind, find_missing_in_build
from queues.perspectives.subscriptions import find_reused_names
from queues.routers import list_app_labels
from queues.setup.definitions import list_missing_apps
from queues.setup.migrating import describe_drift, is_migrated, reject_old_database
from queues.store import partitions
from queues.transports.kombu import KombuTransport
from queues.workers.schedule import get_entries
from queues.workers.targets import get_celery_queue, list_targets
from queues.workers.wakeups import DEFAULT_APP_HINT

MIN_POSTGRESQL_VERSION = 15
MAX_NAMES = 20
"""The maximum number of message types or destinations that one warning lists."""

_STRICT_ISOLATION = (
    "The default database uses an isolation level above READ COMMITTED, at which slow handlers always fail."
)
_MISSING_MESSAGES = {
    SubscriptionKind.PERSPECTIVE: "Events are queued for the perspective {name}, which this build lacks.",
    SubscriptionKind.EVENT_TYPE: "The perspective {name} subscribes to {type}, which this build does not apply.",
    SubscriptionKind.HOOK: "Messages are queued for a dead-letter hook of {type}, which this build lacks.",
}


@register()
def check_dead_letter_store(**_: Any) -> list[CheckMessage]:
    """Check that a dead letter store is configured. Without one, failed messages never leave their queue."""
    hint = 'Add "deadletters" to INSTALLED_APPS, and leave QUEUES["DEAD_LETTER_STORE"] unset.'
    try:
        store = dead_letter_store()
    except ImportError as exc:
        return [checks.Error(f"The dead letter store cannot be imported: {exc}", hint=hint, id="queues.E001")]
    if store is None:
        message = "There is no dead letter store, so failed messages stay in their queue."
        return [checks.Warning(message, hint=hint, id="queues.W001")]
    return []


@register()
def check_build_name(**_: Any) -> list[CheckMessage]:
    """Check that QUEUES["GENERATION"], the name of the deployed build, is set and is not just the host name."""
    if conf().generation == UNVERSIONED:
        message = "The build has no name, so failures are not retried after a deployment."
    elif conf().generation == socket.gethostname():
        message = "The build is named after this host, so a new host looks like a deployment."
    else:
        return []
    hint = 'Set QUEUES["GENERATION"] to a name that all workers of a build share, such as its Git revision.'
    return [checks.Warning(message, hint=hint, id="queues.W007")]


@register()
def check_routes(**_: Any) -> list[CheckMessage]:
    """Check the outbox routes that publish to a broker through Kombu, without connecting to the broker."""
    messages: list[CheckMessage] = []
    for destination, route in conf().routes.items():
        transport, options = parse_route(route)
        if transport != "kombu":
            continue
        if hint := KombuTransport(**options).find_route_error():
            message = f'The route QUEUES["ROUTES"][{destination!r}] cannot publish messages.'
            messages.append(checks.Error(message, hint=hint, id="queues.E009"))
    return messages


@register()
def check_time_zones(**_: Any) -> list[CheckMessage]:
    """Check that USE_TZ is on. The queues compare datetimes with the database's clock, so they must be aware."""
    if settings.USE_TZ:
        return []
    return [checks.Error("Deadletters needs time zone support.", hint="Set USE_TZ = True.", id="queues.E002")]


@register()
def check_database_settings(**_: Any) -> list[CheckMessage]:
    """Check the settings of the default database, without connecting to it."""
    if connection.vendor != "postgresql":
        # Not an error, because a project may run its own tests on SQLite.
        message = "The default database is not PostgreSQL, so the queues and the dashboard are unavailable."
        excluded = " --exclude ".join(list_app_labels())
        hint = (
            "Use PostgreSQL. In settings for tests that do not use Deadletters, silence this check. "
            f"The tables do not exist, so give dumpdata the options `--exclude {excluded}`."
        )
        return [checks.Warning(message, hint=hint, id="queues.W002")]

    messages: list[CheckMessage] = []
    misrouted = sorted({model._meta.app_label for model in apps.get_models() if _is_misrouted(model)})
    if misrouted:
        message = f"A database router keeps models of {' and '.join(misrouted)} away from the default database."
        hint = (
            'Put "queues.routers.DefaultDatabaseRouter" first in DATABASE_ROUTERS. The allow_migrate() of later '
            "routers must not refuse these apps on the default database. With django-tenants, add them to SHARED_APPS."
        )
        messages.append(checks.Error(message, hint=hint, id="queues.E003"))
    if connection.settings_dict["OPTIONS"].get("server_side_binding"):
        message = "Deadletters does not support server-side parameter binding."
        hint = 'Remove "server_side_binding" from the OPTIONS of the default database.'
        messages.append(checks.Warning(message, hint=hint, id="queues.W004"))
    return messages


@register()
def check_isolation_option(**_: Any) -> list[CheckMessage]:
    """Check that the settings let transactions use READ COMMITTED.

    At a higher level, a handler's transaction cannot delete a message whose lease was renewed while the handler ran.
    Lowering the level for workers instead would silently remove a guarantee that the project's code may rely on.
    """
    option = connection.settings_dict["OPTIONS"].get("isolation_level")
    if connection.vendor != "postgresql" or option not in (IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE):
        return []
    hint = 'Remove "isolation_level" from the OPTIONS of the default database.'
    return [checks.Error(_STRICT_ISOLATION, hint=hint, id="queues.E010")]


@register(checks.Tags.database)
def check_default_isolation(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check that PostgreSQL's default is READ COMMITTED. `check_isolation_option` gives the reason."""
    if DEFAULT_DB_ALIAS not in (databases or ()) or connection.vendor != "postgresql":
        return []
    if fetch_value("SHOW default_transaction_isolation") not in ("repeatable read", "serializable"):
        return []
    hint = "Set default_transaction_isolation to 'read committed' for the role or the options of this connection."
    return [checks.Error(_STRICT_ISOLATION, hint=hint, id="queues.E010")]


@register(deploy=True)
def check_database_limits(**_: Any) -> list[CheckMessage]:
    """Check that the default database's OPTIONS have the timeouts that detect an unreachable server or client.

    A connection over a Unix socket is not checked, because it does not cross a network.
    """
    database = connection.settings_dict
    options = database["OPTIONS"]
    # Without a host, libpq uses a Unix socket, which "/" stands for. A `service` may name a remote host.
    host = database["HOST"] or options.get("host") or options.get("service") or os.environ.get("PGHOST") or "/"
    is_unix_socket = str(host).startswith("/")
    if connection.vendor != "postgresql" or is_unix_socket:
        return []
    missing = get_missing_options(database)
    if not missing:
        return []
    message = "If a host becomes unreachable, connections to the default database can hang and hold locks for hours."
    return [checks.Warning(message, hint=f'Add {missing} to DATABASES["default"]["OPTIONS"].', id="queues.W013")]


@register(deploy=True)
def check_broker_limits(**_: Any) -> list[CheckMessage]:
    """Check that Celery has the timeouts and heartbeats that detect a broker which has stopped responding."""
    celery = current_app.conf
    scheme = str(celery.broker_write_url or celery.broker_url).partition("://")[0]
    if "amqp" in scheme:
        driver = "amqp"
    elif scheme.endswith(("redis", "rediss", "sentinel")):
        driver = "redis"
    else:
        driver = ""
    defaults = get_broker_timeouts().get(driver, {})
    missing = {name: value for name, value in defaults.items() if name not in celery.broker_transport_options}
    hints = [f"Add {missing} to CELERY_BROKER_TRANSPORT_OPTIONS."] if missing else []
    # A dead connection is noticed after two missed heartbeats. An interval of up to 30 seconds limits that to a minute.
    if driver == "amqp" and not 0 < (celery.broker_heartbeat or 0) <= 30:
        hints.append(f"Set CELERY_BROKER_HEARTBEAT = {HEARTBEAT_SECONDS}.")
    message = "If the broker becomes unreachable, Celery's workers and beat can wait for it for many minutes."
    return [checks.Warning(message, hint=" ".join(hints), id="queues.W014")] if hints else []


def _is_misrouted(model: type[Model]) -> bool:
    """Return True if a database router keeps a model of our apps off the default database."""
    # django-tenants also runs checks inside a tenant's schema, where its router rightly refuses to migrate shared apps.
    public_schema = getattr(settings, "PUBLIC_SCHEMA_NAME", "public")
    is_in_tenant = getattr(connection, "schema_name", public_schema) != public_schema
    if model._meta.app_label not in list_app_labels():
        return False
    uses_default = router.db_for_read(model) == router.db_for_write(model) == DEFAULT_DB_ALIAS
    if not uses_default:
        return True
    return not is_in_tenant and not router.allow_migrate_model(DEFAULT_DB_ALIAS, model)


@register(checks.Tags.database)
def check_database_version(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check the server's version. Django runs this before `migrate`."""
    if DEFAULT_DB_ALIAS not in (databases or ()) or connection.vendor != "postgresql":
        return []
    if connection.get_database_version() >= (MIN_POSTGRESQL_VERSION,):
        return []
    message = f"Deadletters needs PostgreSQL {MIN_POSTGRESQL_VERSION} or later."
    return [checks.Error(message, hint="Upgrade the server of the default database.", id="queues.E004")]


@register(checks.Tags.database)
def check_schema(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check that the database has this version's migrations and SQL functions, and next month's log partition.

    A mismatch is only a warning, because an error would stop `migrate`, which is the command that fixes it. The
    exception is a database that is too old for `migrate` to upgrade.
    """
    if DEFAULT_DB_ALIAS not in (databases or ()) or connection.vendor != "postgresql":
        return []
    try:
        reject_old_database()
    except CommandError as exc:
        return [checks.Error(str(exc), id="queues.E007")]
    applied = MigrationRecorder(connection).applied_migrations()
    apps_with_migrations = {app_label for app_label, _name in applied}
    if not apps_with_migrations.issuperset(list_app_labels()):
        return []  # An app is about to be migrated for the first time, or is being removed.
    hint = "`migrate` fixes this. It needs the newest installed version, and the role that owns the tables."
    if drift := describe_drift():
        message = f"The database is not ready for this version of Deadletters. {drift}."
        return [checks.Warning(message, hint=hint, id="queues.W010")]
    if conf().delivery_log_months_ahead and not partitions.exists_for_next_month():
        message = "The delivery log has no partition for next month. Attempts are not logged in a month without one."
        return [checks.Warning(message, hint=hint, id="queues.W011")]
    if missing := ", ".join(list_missing_apps(connection)):
        message = f"The database still runs the triggers and functions of {missing}, which is not installed."
        hint = "Install the app again, and migrate it to zero. If another project uses it, silence this check."
        return [checks.Warning(message, hint=hint, id="queues.W020")]
    return []


@register(checks.Tags.database)
def check_subscriptions(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check that the stored perspectives and dead-letter hooks match the code. Also report any needed rebuilds."""
    if DEFAULT_DB_ALIAS not in (databases or ()) or not is_migrated("queues", DEFAULT_DB_ALIAS):
        return []
    stored = list(Perspective.objects.order_by("key"))
    messages: list[CheckMessage] = []
    for name, owner in find_reused_names(stored).items():
        message = f"The perspective {name} uses a former name of {owner}, so they would share their cursors."
        messages.append(checks.Error(message, hint="Give it a name that has never been used.", id="queues.E008"))
    for missing in find_missing_in_build():
        message = _MISSING_MESSAGES[missing.kind].format(name=missing.name, type=missing.type)
        hint = "Restore it, declare its former name if it was renamed, or retire it on the Queues page."
        messages.append(checks.Warning(message, hint=hint, id="queues.W016"))
    return messages + list_rebuild_warnings()


def list_rebuild_warnings() -> list[CheckMessage]:
    """Return a warning for each perspective that needs a rebuild, with the command as its hint."""
    messages: list[CheckMessage] = []
    for perspective in Perspective.objects.exclude(rebuild_reason="").exclude(stage=Stage.RETIRED).order_by("key"):
        message = f"The perspective {perspective.name} needs a rebuild. {perspective.get_rebuild_reason_display()}"
        hint = f"Run `manage.py queues rebuild {perspective.name}`."
        messages.append(checks.Warning(message, hint=hint, id="queues.W017"))
    return messages


@register(checks.Tags.database)
def check_queued_messages(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check that the queued messages have routes and handlers."""
    if DEFAULT_DB_ALIAS not in (databases or ()) or not is_migrated("queues", DEFAULT_DB_ALIAS) or describe_drift():
        return []
    messages: list[CheckMessage] = []
    if destinations := stranded.find_missing_routes():
        message = f"Messages are queued for destinations that have no route: {_join_names(destinations)}."
        hint = 'Add them to QUEUES["ROUTES"], or dead-letter their messages on the Queues page.'
        messages.append(checks.Warning(message, hint=hint, id="queues.W018"))
    if types := stranded.find_missing_handlers():
        message = f"Messages are queued for types that have no handler: {_join_names(types)}."
        hint = "Deploy their handlers, or call rename_type(). After UNHANDLED_GRACE_SECONDS, they are dead-lettered."
        messages.append(checks.Warning(message, hint=hint, id="queues.W019"))
    return messages


def _join_names(names: Sequence[str]) -> str:
    text = escape_controls(", ".join(map(mask_text, names[:MAX_NAMES])))
    return f"{text} and others" if len(names) > MAX_NAMES else text


@register()
def check_schedule_payloads(**_: Any) -> list[CheckMessage]:
    """Check that the payloads of the `queues.send` entries in Celery's `beat_schedule` fit their declared classes."""
    entries = current_app.conf.beat_schedule.items()
    return _check_payloads(
        (name, entry.get("args"), entry.get("kwargs"))
        for name, entry in entries
        if isinstance(entry, Mapping) and entry.get("task") == "queues.send"
    )


@register(checks.Tags.database)
def check_periodic_task_payloads(*, databases: Sequence[str] | None = None, **_: Any) -> list[CheckMessage]:
    """Check the rows of django-celery-beat, like `check_schedule_payloads`."""
    label = "django_celery_beat"
    if not apps.is_installed(label) or DEFAULT_DB_ALIAS not in (databases or ()):
        return []
    rows = apps.get_model(label, "PeriodicTask").objects.filter(task="queues.send", enabled=True)
    rows = rows.exclude(name__in=current_app.conf.beat_schedule)  # Beat overwrites these from the setting.
    if rows.db != DEFAULT_DB_ALIAS or rows.model._meta.db_table not in connection.introspection.table_names():
        return []
    entries = []
    for name, args, kwargs in rows.values_list("name", "args", "kwargs"):
        with suppress(ValueError, RecursionError):
            entries.append((name, json.loads(args or "[]"), json.loads(kwargs or "{}")))
    return _check_payloads(entries)


def _check_payloads(entries: Iterable[tuple[str, Any, Any]]) -> list[CheckMessage]:
    """Check the `(name, args, kwargs)` of beat's entries. An error would keep every worker from starting, so warn."""

    def check(name: str, args: Any, kwargs: Any) -> CheckMessage | None:
        for alias in connections:  # A validator may make a query, but a check must not connect.
            connections[alias] = DummyDatabase(connections.settings[alias], alias)
        try:
            arguments = dict(zip(("message_type", "payload"), args or (), strict=False)) | dict(kwargs or {})
            if adapter := handlers.get_adapter(arguments["message_type"]):
                limits = conf().payload_limits()
                encoded = encode_payload(arguments["payload"], limits=limits, encoder=get_json_encoder())
                adapter.load(decode_payload(encoded.json, encoded.raw, limits=limits))
        except PayloadMismatch as error:
            message = f"The payload of the beat entry {name!r} does not fit its declared class: {error.explain()}."
            return checks.Warning(message, hint="Correct the entry. Each run becomes a dead letter.", id="queues.W021")
        except Exception:  # The arguments are invalid, or a validator needs the database, so the result is unknown.
            return None
        return None

    with ThreadPoolExecutor(max_workers=1) as executor:  # A thread has its own `connections`.
        results = [executor.submit(check, *entry) for entry in entries]
    return [message for result in results if (message := result.result())]


@register()
def check_celery(**_: Any) -> list[CheckMessage]:
    """Check that Celery can deliver our tasks, which wake workers and run periodic jobs.

    Celery must have the same broker URL in every thread, and its workers must accept the task serializer. If Celery
    does not create missing queues, the queues of these tasks must be declared.
    """
    if conf().celery_queues is None:
        return []
    celery = current_app.conf
    messages: list[CheckMessage] = []
    if not (celery.broker_url or celery.broker_write_url):
        message = "Celery has no broker URL, so new messages cannot wake a worker."
        hint = (
            "Set CELERY_BROKER_URL, and import your Celery app in the project's __init__.py. "
            'If you use `manage.py queues dev` or `queues drain` instead, set QUEUES["CELERY_QUEUES"] to None.'
        )
        messages.append(checks.Warning(message, hint=hint, id="queues.W005"))
    else:
        with ThreadPoolExecutor() as executor:  # Like the threads of a web server, a new thread gets the default app.
            name, url = executor.submit(lambda: (current_app.main, current_app.conf.broker_write_url)).result()
        if url != celery.broker_write_url:
            message = f"The Celery apps {current_app.main!r} and {name!r} would send wake-ups to different brokers."
            messages.append(checks.Warning(message, hint=DEFAULT_APP_HINT, id="queues.W005"))
    serializer = celery.task_serializer
    content_type = registry.name_to_type.get(serializer)
    if not {serializer, content_type}.intersection(celery.accept_content):
        message = f"Celery's workers do not accept the task serializer {serializer!r}, so they discard wake-ups."
        hint = "Add it to CELERY_ACCEPT_CONTENT, or set CELERY_TASK_SERIALIZER to an accepted serializer."
        messages.append(checks.Warning(message, hint=hint, id="queues.W006"))
    declared = {getattr(queue, "name", queue) for queue in celery.task_queues or ()}  # Queue objects or a dictionary.
    # The Celery queues of the beat entries and of the wake-ups.
    needed = {entry.queue for entry in get_entries()} | set(map(get_celery_queue, list_targets()))
    missing = sorted(needed - declared)
    if missing and not celery.task_create_missing_queues:
        message = f"Celery's task_create_missing_queues is off, and these queues are not declared: {missing}."
        messages.append(checks.Error(message, hint="Add them to CELERY_TASK_QUEUES.", id="queues.E005"))
    return messages
