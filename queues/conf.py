"""Read and validate the `QUEUES` setting. Call `conf()` to get the current values.

Each key of `QUEUES` is the upper-case name of a field of `QueueSettings`. Some settings can differ by source (see
`queues.core.sources`).
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from datetime import timedelta
from fnmatch import fnmatchcase
from functools import cache
from hashlib import sha256
from importlib.util import find_spec
from json import JSONEncoder
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from django.apps import apps
from django.conf import settings
from django.core.signals import setting_changed
from django.dispatch import receiver
from django.utils.functional import cached_property
from django.utils.module_loading import import_string

from deadletters.common.diagnostics.stored import Level
from deadletters.common.disks import get_temporary_directory
from queues.core.classifiers import DEFAULT_CLASSIFIERS
from queues.core.dead_letters import DeadLetterStore
from queues.core.exceptions import InvalidSetting
from queues.core.handlers import AfterDeath, Handler, is_celery_queue_name
from queues.core.outcomes import Classifier, RetryLimits
from queues.core.payloads import PayloadLimits
from queues.core.sources import OUTBOX, SHORT_NAMES
from queues.masking.documents import mask
from queues.masking.secrets.names import normalize_key, split_name

PerSourceLimit = int | None | Mapping[str, int | None]
"""One value for all sources, or a mapping with any of the keys "inbox", "outbox" and "perspectives"."""

UNVERSIONED = "unversioned"
"""The build name of a project that has not set GENERATION."""
OWN_TYPE_PREFIX = "deadletters."
"""The start of the types of the messages that the dashboard publishes, such as alerts."""

DEFAULT_CELERY_QUEUES: Mapping[str, str] = {
    "inbox": "inbox",
    "outbox": "outbox",
    "perspectives": "perspective",
    "recovery": "recovery",
}
"""The default name of the Celery queue for each role."""

DASHBOARD_STORE = "deadletters.store.Store"
"""The default DEAD_LETTER_STORE. It is a dotted path because `queues` must also work without the dashboard."""

MIN_CONNECTIONS = 4
"""The lowest MAX_CONNECTIONS: one connection each for the drain loop, short queries, periodic jobs and handlers."""

LOG_MODES = ("off", "failures", "all")
TRANSPORTS: Mapping[str, str] = {
    "inbox": "queues.transports.inbox.InboxTransport",
    "kafka": "deadletters.contrib.kafka.transport.KafkaTransport",
    "kombu": "queues.transports.kombu.KombuTransport",
}
"""The built-in transports, by the name that ROUTES uses."""
TRANSPORT_OPTIONS: Mapping[str, Mapping[str, type]] = {
    "inbox": {},
    "kafka": {"servers": str, "topic": str, "client": Mapping},
    "kombu": {"url": str, "queue": str, "exchange": str, "routing_key": str},
}
"""The options that a route may give each transport, with the type of each option."""
BROKER_SCHEMES = ("amqp", "amqps", "pyamqp", "redis", "rediss", "redis+socket", "sentinel", "memory")


def _default_journal_dir() -> Path:
    """Return the default directory for crash journals, which record the messages that a worker is running.

    The name depends on the system user and the database, so that projects on one host do not read each other's
    journals.
    """
    database = settings.DATABASES["default"]
    name = ":".join(str(database.get(key, "")) for key in ("HOST", "PORT", "NAME"))
    return get_temporary_directory() / f"deadletters-{os.getuid()}-{sha256(name.encode()).hexdigest()[:16]}"


@dataclass(frozen=True, kw_only=True)
class QueueSettings:
    """The validated values of the `QUEUES` setting, with their defaults.

    Raises:
        InvalidSetting: A value cannot be used.
    """

    dead_letter_store: str | None = DASHBOARD_STORE
    """Dotted path of a `DeadLetterStore`. With None, failed messages stay in their queue."""
    service: str = "queues"
    """The service name that this project's workers put in their heartbeats."""
    generation: str = UNVERSIONED
    """The name of the deployed build, such as a Git revision. All workers of a deployment must have the same one."""
    celery_queues: Mapping[str, str] | None = field(default_factory=dict)
    """Other names for the Celery queues, under the keys "inbox", "outbox", "perspectives" and "recovery".

    None turns the wake-ups off, for a project without a broker. The queues then have their default names.
    """

    max_attempts: PerSourceLimit = 10
    """Failed attempts after which a message is dead-lettered. None means no limit."""
    max_delays: PerSourceLimit = 100
    """How often a handler may raise `Delay` for one message. None means no limit."""
    min_attempts_override: PerSourceLimit = None
    """A lower bound on the `max_attempts` of handlers and messages."""
    max_attempts_override: PerSourceLimit = None
    """An upper bound on the `max_attempts` of handlers and messages."""
    max_delays_override: PerSourceLimit = None
    """An upper bound on the `max_delays` of handlers and messages."""
    backoff_base_seconds: float = 5
    """The wait after the first failed attempt."""
    backoff_factor: float = 2
    """The factor by which the wait grows with each failed attempt."""
    backoff_max_seconds: float = 300
    """The longest wait between attempts."""
    classifiers: tuple[str, ...] = ()
    """Dotted paths of error classifiers, which are tried before the built-in ones."""
    time_limit_seconds: float = 300
    """The time limit of handlers that do not set their own."""
    shutdown_grace_seconds: float = 30
    """A process exits when a sync handler exceeds its time limit. Its other handlers get this long to finish."""
    unhandled_grace_seconds: float = 3600
    """How long a message waits for a worker that handles its type before it is dead-lettered."""

    max_connections: int = 15
    """Connections to the default database per worker process. The default lets 10 atomic handlers run at once."""
    journal_dir: Path = field(default_factory=_default_journal_dir)
    """A local directory for the files that record which messages a worker was running. It should survive a crash."""
    lease_seconds: float = 30
    """How long a worker's claim on a message lasts unless it is renewed."""
    renewal_seconds: float = 10
    """How often claims are renewed."""
    commit_batch_size: int = 50
    """Messages per transaction for handlers with `batch_commit`.

    Each message uses a savepoint, and more than 64 savepoints in a transaction slow down other PostgreSQL sessions.
    """
    drain_seconds: float = 10
    """How long a Celery task keeps claiming messages before it frees its process for other tasks."""
    poll_interval_seconds: float = 5
    """How often Celery beat polls for delayed messages, missed wake-ups and due periodic jobs."""
    instance_timeout_seconds: float = 60
    """A worker without a heartbeat for this long is considered stopped."""

    routes: Mapping[str, str | Mapping[str, Any]] = field(default_factory=dict)
    """Maps outbox destinations, or patterns with * and ?, to a transport name or `{"transport": name, **options}`."""
    hold_outbox_types: tuple[str, ...] = ("*",)
    """Outbox message types, or patterns, that block their stream when they are dead-lettered."""
    circuit_failures: int = 3
    """Consecutive failures to reach a destination after which its circuit breaker suspends publishing."""
    transport_timeout_seconds: float = 5
    """The timeout for connecting to a broker and for its confirmation."""
    transport_max_wait_seconds: float = 3 * 24 * 3600
    """How long a message waits for an unreachable destination before its attempts start to count."""

    json_encoder: str = "queues.PayloadEncoder"
    """Dotted path of the `json.JSONEncoder` subclass whose `default()` converts payload values that are not JSON."""
    max_payload_bytes: int = 64 * 1024 * 1024
    """Larger payloads are rejected."""
    max_payload_depth: int = 100
    """The maximum nesting depth of a payload."""
    deduplication_days: int | None = 30
    """How long a sender's message ID is remembered, or None for ever. Queued and dead-lettered IDs never expire."""

    diagnostics: str = Level.WARNINGS.value
    """What a letter keeps of its last attempt: "off", "warnings", or "full" for a longer log and the variables."""
    mask_keys: tuple[str, ...] = ()
    """Field names whose values are masked, in addition to the built-in names such as "password"."""
    mask_exempt_keys: tuple[str, ...] = ()
    """Field names that should not cause masking. A value that has the format of a secret is still masked."""
    mask_patterns: tuple[str, ...] = ()
    """Regular expressions whose matches are masked in error texts and string values."""

    delivery_log: str | Mapping[str, str] = "failures"
    """The attempts to log, for all sources or per source: "off", "failures" or "all". Recoveries are always logged."""
    delivery_log_months_ahead: int = 3
    """Monthly partitions to create in advance."""
    delivery_log_retention_days: int | None = 90
    """Days to keep a monthly partition of the delivery log after its month ends. None keeps it for ever."""

    def __post_init__(self) -> None:
        if not self.generation or not isinstance(self.generation, str):
            raise InvalidSetting("GENERATION", self.generation, "a non-empty build name")
        if isinstance(self.hold_outbox_types, str) or not all(isinstance(t, str) for t in self.hold_outbox_types):
            raise InvalidSetting("HOLD_OUTBOX_TYPES", self.hold_outbox_types, "a list of types or patterns")
        if self.diagnostics not in Level:
            raise InvalidSetting("DIAGNOSTICS", self.diagnostics, f"one of {', '.join(Level)}")
        _check_masking(self.mask_keys, self.mask_exempt_keys, self.mask_patterns)
        _check_routes(self.routes)
        if self.celery_queues is not None:
            _check_celery_queues(self.celery_queues)
        self._check_numbers()
        for source in SHORT_NAMES:
            self._check_source_settings(source)

    def _check_numbers(self) -> None:
        """Validate the numeric settings that are the same for all sources."""
        _check_integer("MAX_CONNECTIONS", self.max_connections, MIN_CONNECTIONS, 10_000)
        numeric_names = [setting.name for setting in fields(self) if setting.type in (int, float)]
        for name in numeric_names:
            value = getattr(self, name)
            allows_zero = name in ("unhandled_grace_seconds", "delivery_log_months_ahead")
            is_valid = isinstance(value, int | float) and (value > 0 or (allows_zero and value == 0))
            if not is_valid:
                raise InvalidSetting(name.upper(), value, "0 or more" if allows_zero else "more than 0")
        if self.renewal_seconds >= self.lease_seconds:
            expected = f"less than LEASE_SECONDS ({self.lease_seconds})"
            raise InvalidSetting("RENEWAL_SECONDS", self.renewal_seconds, expected)
        _check_integer("DELIVERY_LOG_MONTHS_AHEAD", self.delivery_log_months_ahead, 0, 120)
        for name in ("delivery_log_retention_days", "deduplication_days"):
            if getattr(self, name) is not None:
                _check_integer(name.upper(), getattr(self, name), 1, 36_525)  # 100 years

    def _check_source_settings(self, source: str) -> None:
        """Validate one source's values of the settings that can differ by source."""
        # The upper bound below, 2**31 - 1, is the largest value of a PostgreSQL integer.
        floor = self._get_for_source("min_attempts_override", source)
        ceiling = self._get_for_source("max_attempts_override", source)
        for name, value in (("MIN_ATTEMPTS_OVERRIDE", floor), ("MAX_ATTEMPTS_OVERRIDE", ceiling)):
            if value is not None:
                _check_integer(name, value, 1, 2**31 - 1)
        if floor is not None and ceiling is not None and floor > ceiling:
            raise InvalidSetting("MIN_ATTEMPTS_OVERRIDE", floor, f"at most MAX_ATTEMPTS_OVERRIDE ({ceiling})")
        delay_ceiling = self._get_for_source("max_delays_override", source)
        if delay_ceiling is not None:
            _check_integer("MAX_DELAYS_OVERRIDE", delay_ceiling, 0, 2**31 - 1)
        self.get_retry_limits(source)  # Validates MAX_ATTEMPTS and MAX_DELAYS.
        if self.log_mode(source) not in LOG_MODES:
            raise InvalidSetting("DELIVERY_LOG", self.log_mode(source), f"one of {', '.join(LOG_MODES)}")

    def _get_for_source(self, name: str, source: str) -> Any:
        """Return the value of the setting `name` for one source.

        The setting is either one value for all sources, or a mapping such as `{"inbox": 5}`. A source that the mapping
        omits gets the setting's default.
        """
        value = getattr(self, name)
        if not isinstance(value, Mapping):
            return value
        if not set(value) <= set(SHORT_NAMES.values()):
            expected = f"one value, or a mapping whose keys are among {', '.join(SHORT_NAMES.values())}"
            raise InvalidSetting(name.upper(), value, expected)
        default = getattr(QueueSettings, name)
        return value.get(SHORT_NAMES[source], default)

    def get_retry_limits(
        self,
        source: str,
        handler: Handler | None = None,
        max_attempts: int | None = None,
        max_delays: int | None = None,
    ) -> RetryLimits:
        """Return the limits on attempts and delays that apply to a message.

        The message's own limits take precedence over the handler's, and the handler's over the MAX_ATTEMPTS and
        MAX_DELAYS settings. The result is then kept within the bounds of the *_OVERRIDE settings.

        Args:
            source: The table that holds the message.
            handler: The message's handler, if it has one.
            max_attempts: The limit stored on the message's row. None means not set, and -1 means no limit.
            max_delays: The same for delays.
        """
        limits = RetryLimits(
            max_attempts=self._get_for_source("max_attempts", source),
            max_delays=self._get_for_source("max_delays", source),
        )
        if handler:
            limits = handler.get_retry_limits(limits)
        floor = self._get_for_source("min_attempts_override", source)
        ceiling = self._get_for_source("max_attempts_override", source)
        delay_ceiling = self._get_for_source("max_delays_override", source)
        return limits.clamped(max_attempts, max_delays, floor, ceiling, delay_ceiling)

    def get_celery_queue(self, role: str) -> str:
        """Return the name of the Celery queue for a role: "inbox", "outbox", "perspectives" or "recovery"."""
        return (self.celery_queues or {}).get(role, DEFAULT_CELERY_QUEUES[role])

    def get_celery_queues(self) -> list[str]:
        """Return the distinct names of all the Celery queues."""
        return list(dict.fromkeys(map(self.get_celery_queue, DEFAULT_CELERY_QUEUES)))

    def blocks_stream(self, source: str, message_type: str, handler: Handler | None, *, is_periodic: bool) -> bool:
        """Return True if dead-lettering a message makes the later messages of its stream wait.

        Args:
            handler: None if this process does not have the handler. Ignored for the outbox.
            is_periodic: A schedule has sent the message.
        """
        if source == OUTBOX:
            is_held = any(fnmatchcase(message_type, pattern) for pattern in self.hold_outbox_types)
            return is_held and not message_type.startswith(OWN_TYPE_PREFIX)  # One dead alert would silence its channel.
        if handler and handler.after_death:
            return handler.after_death is AfterDeath.HOLD
        # In both cases the next message repeats the work with the current data, so it does not depend on this one.
        return not (is_periodic or (handler and handler.coalesce))

    def log_mode(self, source: str) -> str:
        """Return which attempts of a source go to the delivery log: "off" (none), "failures" or "all"."""
        return str(self._get_for_source("delivery_log", source))

    def payload_limits(self) -> PayloadLimits:
        return self._payload_limits

    @cached_property
    def _payload_limits(self) -> PayloadLimits:
        return PayloadLimits(max_bytes=self.max_payload_bytes, max_depth=self.max_payload_depth)

    @property
    def lease(self) -> timedelta:
        return timedelta(seconds=self.lease_seconds)


def parse_route(route: object) -> tuple[object, Mapping[str, Any]]:
    """Return the transport name and the options of a route, which is a value in the ROUTES setting.

    A route is either a name, such as "inbox", or a mapping, such as `{"transport": "kombu", "queue": "orders"}`.
    """
    if not isinstance(route, Mapping):
        return route, {}
    return route.get("transport"), {name: value for name, value in route.items() if name != "transport"}


def _check_routes(routes: object) -> None:
    choices = ", ".join(sorted(TRANSPORTS))
    if not isinstance(routes, Mapping):
        raise InvalidSetting("ROUTES", routes, f"a mapping of destinations to transports: {choices}")
    for destination, route in routes.items():
        transport, options = parse_route(route)
        if not isinstance(destination, str) or not destination or transport not in list(TRANSPORTS):
            expected = f"destinations with a known transport: {choices}"
            raise InvalidSetting("ROUTES", mask({destination: route}), expected)
        _check_route_options(destination, str(transport), options)
        if transport == "kafka":
            _check_kafka_route(destination, options)


def _check_route_options(destination: str, transport: str, options: Mapping[str, Any]) -> None:
    """Raise `InvalidSetting` for an unknown or invalid option of a route. Only `routing_key` may be empty."""
    allowed = TRANSPORT_OPTIONS[transport]
    for name, value in options.items():
        has_valid_type = name in allowed and isinstance(value, allowed[name])
        if not has_valid_type or (value == "" and name != "routing_key"):
            expected = f"a valid option of the {transport} transport ({', '.join(allowed) or 'it has none'})"
            raise InvalidSetting(f"ROUTES[{destination!r}]", mask({name: value}), expected)
    url = options.get("url")
    if url and urlsplit(url).scheme not in BROKER_SCHEMES:
        expected = f"a URL that starts with {', '.join(f'{scheme}://' for scheme in BROKER_SCHEMES)}"
        raise InvalidSetting(f"ROUTES[{destination!r}]", mask({"url": url}), expected)


def _check_kafka_route(destination: str, options: Mapping[str, Any]) -> None:
    if "servers" not in options:
        raise InvalidSetting(f"ROUTES[{destination!r}]", mask(options), 'a route with the option "servers"')
    if find_spec("deadletters.contrib") is None or find_spec("deadletters.contrib.kafka") is None:
        expected = "another transport, because deadletters.contrib.kafka is not installed"
        raise InvalidSetting(f"ROUTES[{destination!r}]", "kafka", expected)
    if find_spec("confluent_kafka") is None:
        expected = "another transport, unless you install confluent-kafka or the `kafka` extra"
        raise InvalidSetting(f"ROUTES[{destination!r}]", "kafka", expected)


def _check_celery_queues(names: object) -> None:
    if not isinstance(names, Mapping) or not all(
        role in DEFAULT_CELERY_QUEUES and is_celery_queue_name(name) for role, name in names.items()
    ):
        expected = f"None, or a mapping of {', '.join(DEFAULT_CELERY_QUEUES)} to queue names without spaces or commas"
        raise InvalidSetting("CELERY_QUEUES", names, expected)


def _check_masking(keys: Any, exempt_keys: Any, patterns: object) -> None:
    """Validate the settings MASK_KEYS, MASK_EXEMPT_KEYS and MASK_PATTERNS."""
    for setting, names in (("MASK_KEYS", keys), ("MASK_EXEMPT_KEYS", exempt_keys)):
        if not isinstance(names, list | tuple) or not all(
            isinstance(name, str) and normalize_key(name) and "*" not in name for name in names
        ):
            raise InvalidSetting(setting, names, "a list of field names, without wildcards")
    # Names are compared by their words, so that "apiKey" and "api_key" are the same name.
    masked_names = {tuple(split_name(key)) for key in keys}
    exempt_names = {tuple(split_name(key)) for key in exempt_keys}
    if masked_names & exempt_names:
        raise InvalidSetting("MASK_EXEMPT_KEYS", exempt_keys, "a list of field names that are not in MASK_KEYS")
    try:  # Searching the empty string compiles each pattern, and also reveals a pattern that would match any text.
        is_valid = isinstance(patterns, list | tuple) and not any(re.search(pattern, "") for pattern in patterns)
    except re.error, TypeError:
        is_valid = False
    if not is_valid:
        raise InvalidSetting("MASK_PATTERNS", patterns, "a list of regular expressions that do not match empty text")


def _check_integer(name: str, value: object, minimum: int, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise InvalidSetting(name, value, f"an integer from {minimum} to {maximum}")


@cache
def conf() -> QueueSettings:
    """Return the current settings. Raises InvalidSetting for an invalid value or an unknown key."""
    values: dict[str, Any] = {name.lower(): value for name, value in getattr(settings, "QUEUES", {}).items()}
    allowed = sorted(setting.name for setting in fields(QueueSettings))
    for name, value in values.items():
        if name not in allowed:
            raise InvalidSetting(name.upper(), value, f"a known setting: {', '.join(allowed).upper()}")
    if "journal_dir" in values:
        if not values["journal_dir"] or not isinstance(values["journal_dir"], str | Path):
            raise InvalidSetting("JOURNAL_DIR", values["journal_dir"], "the path of a directory")
        values["journal_dir"] = Path(values["journal_dir"])
    return QueueSettings(**values)


@cache
def dead_letter_store() -> DeadLetterStore | None:
    """Return an instance of the class that the DEAD_LETTER_STORE setting names.

    Return None if the project has no store. That is the case if the setting is empty. It is also the case if the
    setting has its default, the dashboard's store, while the app `deadletters` is not installed.
    """
    path = conf().dead_letter_store
    if not path or (path == DASHBOARD_STORE and not apps.is_installed("deadletters")):
        return None
    store: DeadLetterStore = import_string(path)()
    return store


@cache
def classifiers() -> tuple[Classifier, ...]:
    """Return the functions that classify handlers' errors: first the CLASSIFIERS setting, then the built-in ones."""
    return (*(import_string(path) for path in conf().classifiers), *DEFAULT_CLASSIFIERS)


def get_json_encoder() -> type[JSONEncoder]:
    """Return the class named by JSON_ENCODER, or raise `InvalidSetting`."""
    path = conf().json_encoder
    expected = "the dotted path of a json.JSONEncoder subclass"
    try:
        encoder = import_string(str(path))
    except ImportError as exc:
        raise InvalidSetting("JSON_ENCODER", path, expected) from exc
    if not (isinstance(encoder, type) and issubclass(encoder, JSONEncoder)):
        raise InvalidSetting("JSON_ENCODER", path, expected)
    return encoder


@receiver(setting_changed)
def _clear_caches(*, setting: str, **_: Any) -> None:
    if setting == "QUEUES":
        conf.cache_clear()
        dead_letter_store.cache_clear()
        classifiers.cache_clear()
