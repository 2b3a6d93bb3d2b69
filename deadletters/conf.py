"""The `DEADLETTERS` setting, with defaults and validation.

Call `conf()` to read the settings. `docs/reference/settings.md` describes them for users.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from functools import cache
from typing import Any

import jmespath
from django.apps import apps
from django.conf import settings
from django.core.signals import setting_changed
from jmespath.exceptions import JMESPathError

from queues.core.exceptions import InvalidSetting
from queues.masking.text import MASK

MAX_SECTION_TIMEOUT_SECONDS = 60
MAX_PAGE_TIMEOUT_SECONDS = 600
MAX_ENVIRONMENT_LENGTH = 40
MAX_PATHS = 100
MAX_PROXIES = 10
MAX_RETENTION_DAYS = 36_500
MAX_DEPLOY_RETRY_DAYS = 36_500
MIN_TOKEN_LENGTH = 16
CLOSED_STATUSES = ("recovered", "redelivered", "given_up")
"""The letter statuses that RETENTION_DAYS accepts as keys. The pages show "redelivered" as Unconfirmed."""
MAX_OBSERVATION_SECONDS = 24 * 3600
OPTIONAL_SETTINGS = {
    "alert_channels": "deadletters.contrib.alerts",
    "incident_quiet_seconds": "deadletters.contrib.alerts",
}
"""The keys that belong to an optional app, each with the name of that app, which validates their values."""


@dataclass(frozen=True, kw_only=True)
class Conf:
    """The validated settings. Each attribute is the lower-case form of a key in `DEADLETTERS`."""

    environment: str = ""
    """The name of this installation, such as "production". Each page and each notification shows it."""

    in_app_paths: Sequence[str] = ()
    """Path prefixes whose traceback frames count as application code, even if they look like library frames."""

    section_timeout_seconds: float = 2
    """The statement timeout for optional sections (overview panels and counts). The page renders without them."""

    page_timeout_seconds: float = 10
    """The statement timeout for all other queries of a dashboard request. Exceeding it returns 503."""

    connectors: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The connectors, as `{name: {"BACKEND": dotted path, "OPTIONS": {...}}}`. `connectors.registry` validates them."""

    subject_rules: Sequence[Mapping[str, str]] = ()
    """Rules that find a letter's subjects in its message, such as `{"subject": "order", "id": "body.order_id"}`.

    "id" is a JMESPath expression. The optional patterns "type" and "source" limit a rule to some letters.
    """

    decoders: Sequence[Mapping[str, str]] = ()
    """Functions that decode payloads in other formats, such as Protobuf.

    Each entry has the function's dotted path as "decoder", and optionally a "version". At least one of the patterns
    "content_type", "source" and "type" selects the letters to decode.
    """

    links: Sequence[Mapping[str, str]] = ()
    """URL templates for the links from a letter to its code, issues, logs and traces."""

    subject_links: Mapping[str, str] = field(default_factory=dict)
    """URL templates of the application's own pages, by subject type."""

    observation_seconds: float = 120
    """How long a recovery run waits to see whether its trial letters (canaries) fail again before it sends the rest.

    This applies to consumers that do not report their results.
    """

    deploy_retry_days: int | None = 7
    """The maximum age, in days, of the letters that are retried after a deploy. None removes the limit.

    A deploy can retry letters because the new code may have fixed their error. The age counts from when the message
    first became a dead letter.
    """

    retention_days: Mapping[str, int] = field(default_factory=dict)
    """The number of days to keep closed letters, by status. Letters with a status that is not listed never expire."""

    retention_storage: str | None = None
    """The alias in Django's STORAGES setting where expired letters are archived. With None, they are only deleted."""

    erasure_keys: Sequence[str] = field(default=(), repr=False)
    """Secret keys for hashing the IDs of subjects whose data has been erased, such as a customer who asked for it.

    New erasures use the first key. Without any key, SECRET_KEY is used.
    """

    metrics_token: str = field(default="", repr=False)
    """The bearer token for the metrics endpoint. Without a token, only signed-in users can read the metrics."""

    base_url: str = ""
    """The scheme, host and any script prefix, such as "https://shop.example", for links that leave the dashboard."""

    web_threads: int = 4
    """The number of threads in each web process. A service that uploads failures may occupy up to half of them."""

    proxy_count: int = 0
    """The number of trusted proxies that append to X-Forwarded-For. With 0, that header is ignored."""

    send_content_security_policy: bool = True
    """Whether the dashboard sends a Content-Security-Policy header. Set it to False if the host project sends one."""

    def __post_init__(self) -> None:
        if not isinstance(self.send_content_security_policy, bool):
            raise InvalidSetting("SEND_CONTENT_SECURITY_POLICY", self.send_content_security_policy, "True or False")
        if type(self.web_threads) is not int or self.web_threads < 1:
            raise InvalidSetting("WEB_THREADS", self.web_threads, "a positive integer")
        if type(self.proxy_count) is not int or not 0 <= self.proxy_count <= MAX_PROXIES:
            raise InvalidSetting("PROXY_COUNT", self.proxy_count, f"an integer from 0 to {MAX_PROXIES}")
        _check_environment(self.environment)
        if self.base_url:
            check_base_url(self.base_url)
        _check_deploy_retry_days(self.deploy_retry_days)
        _check_retention(self.retention_days, self.retention_storage)
        # These two values are secrets, so their errors show MASK instead.
        if not (isinstance(self.erasure_keys, list | tuple) and all(map(_is_key, self.erasure_keys))):
            raise InvalidSetting("ERASURE_KEYS", MASK, f"a list of strings of at least {MIN_TOKEN_LENGTH} characters")
        if not isinstance(self.metrics_token, str) or 0 < len(self.metrics_token) < MIN_TOKEN_LENGTH:
            raise InvalidSetting("METRICS_TOKEN", MASK, f"a string of at least {MIN_TOKEN_LENGTH} characters")
        check_seconds("OBSERVATION_SECONDS", self.observation_seconds, MAX_OBSERVATION_SECONDS)
        _check_subject_rules(self.subject_rules)
        _check_decoders(self.decoders)
        if not isinstance(self.connectors, Mapping):
            raise InvalidSetting("CONNECTORS", type(self.connectors), "a dictionary of connectors by name")
        check_seconds("SECTION_TIMEOUT_SECONDS", self.section_timeout_seconds, MAX_SECTION_TIMEOUT_SECONDS)
        check_seconds("PAGE_TIMEOUT_SECONDS", self.page_timeout_seconds, MAX_PAGE_TIMEOUT_SECONDS)
        paths = self.in_app_paths
        if not (isinstance(paths, list | tuple) and len(paths) <= MAX_PATHS and all(map(_is_path, paths))):
            raise InvalidSetting("IN_APP_PATHS", paths, f"a list of at most {MAX_PATHS} non-empty path prefixes")

    @property
    def title_prefix(self) -> str:
        """The text that starts a page's title, a notification or a prompt, such as "[production] "."""
        return f"[{self.environment}] " if self.environment else ""


def check_seconds(name: str, value: object, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value <= maximum:
        raise InvalidSetting(name, value, f"a number of seconds, more than 0 and at most {maximum}")


def _check_environment(name: object) -> None:
    if not (isinstance(name, str) and name.isprintable() and len(name) <= MAX_ENVIRONMENT_LENGTH):
        raise InvalidSetting("ENVIRONMENT", name, f"one line of at most {MAX_ENVIRONMENT_LENGTH} characters")


def check_base_url(base_url: object) -> None:
    if not re.fullmatch(r"https?://([^/?#\[\]\s]+|\[[\da-fA-F:.]+\](:\d+)?)(/[^?#\s]*)?", str(base_url)):
        raise InvalidSetting("BASE_URL", base_url, "a URL such as https://shop.example or https://shop.example/ops")


def _check_deploy_retry_days(days: object) -> None:
    if days is not None and not (type(days) is int and 1 <= days <= MAX_DEPLOY_RETRY_DAYS):
        expected = f"a whole number of days from 1 to {MAX_DEPLOY_RETRY_DAYS:,}, or None for no limit"
        raise InvalidSetting("DEPLOY_RETRY_DAYS", days, expected)


def _check_retention(periods: object, storage: object) -> None:
    if not (
        isinstance(periods, Mapping)
        and periods.keys() <= set(CLOSED_STATUSES)
        and all(type(days) is int and 1 <= days <= MAX_RETENTION_DAYS for days in periods.values())
    ):
        expected = f"a mapping of {', '.join(CLOSED_STATUSES)} to a number of days from 1 to {MAX_RETENTION_DAYS:,}"
        raise InvalidSetting("RETENTION_DAYS", periods, expected)
    if storage not in [None, *settings.STORAGES]:
        raise InvalidSetting("RETENTION_STORAGE", storage, "a key of the STORAGES setting")


def _check_subject_rules(rules: object) -> None:
    if not isinstance(rules, list | tuple):
        raise InvalidSetting("SUBJECT_RULES", rules, "a list of rules")
    for index, rule in enumerate(rules):
        name = f"SUBJECT_RULES[{index}]"
        if not (
            isinstance(rule, Mapping)
            and {"subject", "id"} <= rule.keys() <= {"subject", "id", "type", "source"}
            and all(isinstance(value, str) and value for value in rule.values())
        ):
            raise InvalidSetting(name, rule, 'a dictionary of strings: "subject", "id" and optionally "type", "source"')
        try:
            jmespath.compile(rule["id"])
        except JMESPathError as error:
            raise InvalidSetting(f'{name}["id"]', rule["id"], f"a JMESPath expression: {error}") from error


def _check_decoders(entries: object) -> None:
    if not isinstance(entries, list | tuple):
        raise InvalidSetting("DECODERS", entries, "a list of dictionaries")
    conditions = {"content_type", "source", "type"}
    for index, entry in enumerate(entries):
        name = f"DECODERS[{index}]"
        if not (
            isinstance(entry, Mapping)
            and {"decoder"} <= entry.keys() <= {"decoder", "version", *conditions}
            and entry.keys() & conditions
            and all(isinstance(value, str) and value for value in entry.values())
        ):
            keys = '"decoder", at least one of "content_type", "source" and "type", and optionally "version"'
            raise InvalidSetting(name, entry, f"a dictionary of strings: {keys}")
        # Matches "application/protobuf" or "*/*", but not "text/plain; charset=utf-8".
        if not re.fullmatch(r"[^\s/;]+/[^\s/;]+", entry.get("content_type", "*/*")):
            expected = "a media type without parameters, such as application/protobuf"
            raise InvalidSetting(f'{name}["content_type"]', entry["content_type"], expected)


def _is_key(value: object) -> bool:
    return isinstance(value, str) and len(value) >= MIN_TOKEN_LENGTH


def _is_path(value: object) -> bool:
    return isinstance(value, str) and bool(value.strip())


@cache
def conf() -> Conf:
    """Return the current settings. Raises InvalidSetting for an unknown key or an invalid value."""
    values = _read_setting()
    known_names = {attribute.name for attribute in fields(Conf)} | OPTIONAL_SETTINGS.keys()
    for name, value in values.items():
        if name not in known_names:
            known_keys = ", ".join(sorted(key.upper() for key in known_names))
            raise InvalidSetting(name.upper(), value, f"a known setting: {known_keys}")
    return Conf(**{name: value for name, value in values.items() if name not in OPTIONAL_SETTINGS})


def reject_settings_of_missing_apps() -> None:
    """Raise InvalidSetting if a key belongs to an optional app that is not installed. Its value may be a secret."""
    for name in _read_setting():
        app_name = OPTIONAL_SETTINGS.get(name)
        if app_name and not apps.is_installed(app_name):
            raise InvalidSetting(name.upper(), MASK, f'removed, or "{app_name}" must be added to INSTALLED_APPS')


def get_app_settings(app_name: str) -> dict[str, Any]:
    """Return the values of an optional app's keys, by lower-case name."""
    return {name: value for name, value in _read_setting().items() if OPTIONAL_SETTINGS.get(name) == app_name}


def _read_setting() -> dict[str, Any]:
    return {name.lower(): value for name, value in getattr(settings, "DEADLETTERS", {}).items()}


def _clear_cache(*, setting: str, **_: Any) -> None:
    if setting == "DEADLETTERS":
        conf.cache_clear()


setting_changed.connect(_clear_cache)
