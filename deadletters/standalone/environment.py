"""Read and validate the environment variables that configure the stand-alone product.

`env` has a method for each type of value. The functions below it read particular variables, for the Django settings
and for the `deadletters` command.
"""

import ipaddress
import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from difflib import get_close_matches
from importlib.util import find_spec
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import urlsplit

import environ
from django.core.exceptions import ImproperlyConfigured

from deadletters.common.connections import get_database_options
from deadletters.standalone.embedded.exceptions import StartupError

PREFIX = "DEADLETTERS_"
TRUE = ("1", "on", "true", "yes")
FALSE = ("0", "off", "false", "no", "")
MIN_SECRET_KEY_LENGTH = 50
ADMIN_USERNAME = "admin"
DEFAULT_PORT = 8300
DEMO_QUEUE = "shop"
DEMO_SCHEDULE_DESCRIPTION = "Part of the Deadletters demo. It is deleted when the demo is turned off."
PROGRESS_PREFIX = "Progress: "
"""Marks the lines in the output of `prepare` that `deadletters run` shows at once."""
INVALID_ALERT_URL = (
    "DEADLETTERS_ALERT_URL: use an Apprise URL, such as slack://A/B/C or, for a webhook, jsons://host/path."
)


class Environment(environ.FileAwareEnv):  # type: ignore[misc]
    """A stricter django-environ: an invalid value raises SystemExit with a message that names the variable.

    A value can also be read from the file named by `<VARIABLE>_FILE`.
    """

    known_variables: ClassVar[set[str]] = {
        PREFIX + name for name in ("BIND", "PORT", "CACHE_DIR", "POSTGRES_VERSION", "THIRD_PARTY_SERVERS")
    }
    """The correctly spelt variable names, for `find_misspelt`.

    A name is added whenever its variable is read. The initial names are listed in advance, because this process might
    not read them through this class.
    """

    def get_value(self, var: str, *args: Any, **kwargs: Any) -> Any:
        self.known_variables.add(var)
        try:
            return super().get_value(var, *args, **kwargs)
        except (ImproperlyConfigured, OSError, UnicodeError, ValueError) as exc:
            raise SystemExit(f"{var}: {exc}") from None

    def find_misspelt(self) -> Iterator[tuple[str, str]]:
        """Yield `(name, suggested name)` for each unknown DEADLETTERS_ variable that resembles a known variable."""
        known = {variable.removeprefix(PREFIX): variable for variable in self.known_variables}
        for variable in sorted(variable for variable in os.environ if variable.startswith(PREFIX)):
            name = variable.removeprefix(PREFIX).removesuffix("_FILE")
            similar = get_close_matches(name, known, cutoff=0.78)  # The minimum similarity, from 0 to 1.
            if similar and variable.removesuffix("_FILE") not in self.known_variables:
                yield variable, known[similar[0]]

    def text(self, var: str, default: str = "") -> str:
        """Return a string with surrounding whitespace removed."""
        return str(self.str(var, default=default)).strip()

    def flag(self, var: str, *, default: bool) -> bool:
        """Return a boolean, accepting only the spellings in `TRUE` and `FALSE`."""
        value = self.text(var).lower()
        if not value:
            return default
        if value not in TRUE + FALSE:
            raise SystemExit(f"{var}: {value!r} must be 'on' or 'off'.")
        return value in TRUE

    def number(self, var: str, *, default: int, minimum: int, maximum: int) -> int:
        """Return an integer between `minimum` and `maximum`, inclusive."""
        value = self.text(var) or str(default)
        if not (value.isascii() and value.isdigit() and minimum <= int(value) <= maximum):
            raise SystemExit(f"{var}: {value!r} is not an integer from {minimum} to {maximum}.")
        return int(value)

    def comma_list(self, var: str, default: list[str]) -> list[str]:
        """Return the items of a comma-separated variable, or `default` if there are none."""
        return [item.strip() for item in self.text(var).split(",") if item.strip()] or default

    def json_object(self, var: str) -> dict[str, Any]:
        """Return a JSON object, or an empty one if the variable is unset. Errors never quote the value."""
        try:
            value = json.loads(self.text(var) or "{}")
        except ValueError as exc:
            raise SystemExit(f"{var}: invalid JSON ({exc}).") from None
        if not isinstance(value, dict):
            raise SystemExit(f"{var}: the value must be a JSON object.")
        return value

    def choice(self, var: str, *, default: str, choices: tuple[str, ...]) -> str:
        """Return one of `choices`, matched case-insensitively."""
        value = self.text(var) or default
        for item in choices:
            if item.lower() == value.lower():
                return item
        raise SystemExit(f"{var}: {value!r} is not one of {', '.join(choices)}.")

    def service_url(self, var: str, *, schemes: tuple[str, ...]) -> str:
        """Return a URL that uses one of `schemes`, or an empty string if the variable is unset."""
        value = self.text(var)
        try:
            scheme = urlsplit(value).scheme
        except ValueError:
            raise SystemExit(f"{var}: invalid URL.") from None
        if value and scheme not in schemes:
            raise SystemExit(f"{var}: the URL must start with {' or '.join(f'{scheme}://' for scheme in schemes)}.")
        return value


env = Environment()
DATABASE_SCHEMES = ("postgresql", "postgres")
BROKER_SCHEMES = ("redis", "rediss", "redis+socket", "sentinel", "amqp", "amqps", "pyamqp", "memory")


def get_external_database_url() -> str:
    """Return DATABASE_URL, or an empty string if the embedded PostgreSQL should be used."""
    return env.service_url("DATABASE_URL", schemes=DATABASE_SCHEMES)


def get_external_broker_url() -> str:
    """Return CELERY_BROKER_URL, or an empty string if the embedded Valkey should be used."""
    return env.service_url("CELERY_BROKER_URL", schemes=BROKER_SCHEMES)


def get_secret_key() -> str:
    """Return DEADLETTERS_SECRET_KEY, or an empty string if a generated key should be used."""
    key = env.text("DEADLETTERS_SECRET_KEY")
    if 0 < len(key) < MIN_SECRET_KEY_LENGTH:
        raise SystemExit(
            f"DEADLETTERS_SECRET_KEY: use at least {MIN_SECRET_KEY_LENGTH} random characters, such as the output of "
            "`openssl rand -hex 48`."
        )
    return key


def get_bind_address(option: str | None = None) -> str:
    """Return the IP address to listen on. The `--bind` value (`option`) overrides DEADLETTERS_BIND and 127.0.0.1."""
    address = option or env.text("DEADLETTERS_BIND") or "127.0.0.1"
    try:
        return str(ipaddress.ip_address(address))
    except ValueError:
        name = "--bind" if option else "DEADLETTERS_BIND"
        raise StartupError(f"{name}: {address!r} is not an IP address, such as 0.0.0.0 or ::1.") from None


def get_port() -> int:
    """Return the port to listen on."""
    # For a Service named "deadletters", Kubernetes sets this variable in every pod to an address such as
    # "tcp://10.0.0.11:80". That is the Service's port, not ours.
    # https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables
    if env.text("DEADLETTERS_PORT").startswith("tcp://"):
        return DEFAULT_PORT
    return env.number("DEADLETTERS_PORT", default=DEFAULT_PORT, minimum=1, maximum=65535)


def check_port(address: str, port: int) -> None:
    """Raise StartupError if the port is unavailable.

    Without this check, the Granian web server would silently share the port with a server that is already using it.
    """
    try:
        socket.create_server((address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET).close()
    except (OSError, OverflowError) as exc:
        reason = os.strerror(exc.errno).lower() if isinstance(exc, OSError) and exc.errno else exc
        raise StartupError(
            f"Cannot listen on {address} port {port} ({reason}). Choose another port with --port or DEADLETTERS_PORT, "
            "or another address with DEADLETTERS_BIND."
        ) from None


def get_apps() -> list[str]:
    """Return the additional Django apps that DEADLETTERS_APPS lists. Raises SystemExit if one is not installed.

    Only the top-level package of each app is checked. Checking a dotted name would import that package, which must
    not happen while the settings are loading.
    """
    names = env.comma_list("DEADLETTERS_APPS", [])
    for name in names:
        package = name.partition(".")[0]
        if not (package and find_spec(package)):
            raise SystemExit(f"DEADLETTERS_APPS: {name!r} is neither installed nor in the working directory.")
    return names


def is_demo_enabled() -> bool:
    """Return True if DEADLETTERS_DEMO turns on the demo shop, as it does in `make run`."""
    return env.flag("DEADLETTERS_DEMO", default=False)


def get_alert_channels() -> dict[str, str]:
    """Return the URL of each alert channel, by channel name.

    DEADLETTERS_ALERT_CHANNELS holds `name=URL` pairs, separated by whitespace. DEADLETTERS_ALERT_URL adds the channel
    named "default". Error messages never quote a URL, because it may contain a secret.
    """
    channels: dict[str, str] = {}
    for pair in env.text("DEADLETTERS_ALERT_CHANNELS").split():
        name, _, channel_url = pair.partition("=")
        channels[name] = channel_url
    if url := env.text("DEADLETTERS_ALERT_URL"):
        if "://" not in url:
            raise SystemExit(INVALID_ALERT_URL)
        if channels.setdefault("default", url) != url:
            raise SystemExit("DEADLETTERS_ALERT_URL: DEADLETTERS_ALERT_CHANNELS also has a channel named 'default'.")
    return channels


def get_base_url(allowed_hosts: list[str], *, is_https: bool) -> str:
    """Return the dashboard's public URL for links in notifications, or "" if there is none.

    DEADLETTERS_BASE_URL is used if it is set. Otherwise a URL is guessed when DEADLETTERS_ALERT_URL turns on
    notifications. The guess uses the first public name in `allowed_hosts`, and falls back to 127.0.0.1.
    """
    if url := env.text("DEADLETTERS_BASE_URL"):
        if "/" in url.partition("://")[2].rstrip("/"):
            raise SystemExit("DEADLETTERS_BASE_URL: remove the path. The dashboard is served at the root of its host.")
        return url
    if not env.text("DEADLETTERS_ALERT_URL"):
        return ""
    local_hosts = ("*", "localhost", "127.0.0.1", "[::1]", "web")  # "web" is the service in deploy/compose.yaml.
    public_hosts = [host for host in allowed_hosts if host not in local_hosts]
    host = public_hosts[0].lstrip(".") if public_hosts else "127.0.0.1"
    port = get_port()
    return f"https://{host}" if is_https else f"http://{host}:{port}"


def get_oidc_apps() -> list[dict[str, Any]]:
    """Return the OpenID Connect provider in django-allauth's format, or an empty list if none is configured."""
    issuer = env.service_url("DEADLETTERS_OIDC_ISSUER", schemes=("https", "http"))
    client_id = env.text("DEADLETTERS_OIDC_CLIENT_ID")
    if bool(issuer) != bool(client_id):
        raise SystemExit("Set both DEADLETTERS_OIDC_ISSUER and DEADLETTERS_OIDC_CLIENT_ID, or neither.")
    if not issuer:
        return []
    # TLS is the only proof that an ID token comes from the provider (OpenID Connect Core 1.0, section 3.1.3.7).
    if urlsplit(issuer).scheme == "http" and urlsplit(issuer).hostname not in ("localhost", "127.0.0.1", "::1"):
        raise SystemExit("DEADLETTERS_OIDC_ISSUER: the URL must start with https://, except on this machine.")
    return [
        {
            "provider_id": "sso",
            "name": env.text("DEADLETTERS_OIDC_NAME") or "single sign-on",
            "client_id": client_id,
            "secret": env.text("DEADLETTERS_OIDC_CLIENT_SECRET"),
            "settings": {"server_url": issuer.rstrip("/")},
        }
    ]


def use_settings() -> None:
    """Set DJANGO_SETTINGS_MODULE for this process and its children, from DEADLETTERS_SETTINGS or the default.

    The current directory is added to `sys.path`, so that a custom settings module can be there.
    """
    os.environ["DJANGO_SETTINGS_MODULE"] = env.text("DEADLETTERS_SETTINGS") or "deadletters.standalone.settings"
    if str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))
    name = os.environ["DJANGO_SETTINGS_MODULE"]
    spec = None
    with suppress(ImportError):
        spec = find_spec(name)
    if spec is None:
        raise SystemExit(f"DEADLETTERS_SETTINGS: {name!r} is neither installed nor in the working directory.")


def database_settings(url: str) -> dict[str, Any]:
    """Convert a PostgreSQL URL to a DATABASES entry. Query parameters such as sslmode become OPTIONS."""
    try:
        config: dict[str, Any] = env.db_url_config(url)
    except (ImproperlyConfigured, ValueError) as exc:
        raise SystemExit(f"DATABASE_URL: invalid URL ({type(exc).__name__}).") from None
    options = config.get("OPTIONS", {})
    config["HOST"] = options.pop("host", config["HOST"])  # Only `?host=` preserves the case of a socket path.
    if not config["NAME"]:
        raise SystemExit("DATABASE_URL: the database name is missing.")
    return config | {
        "OPTIONS": get_database_options(config["HOST"]) | options,
        "CONN_HEALTH_CHECKS": True,
        "CONN_MAX_AGE": config.get("CONN_MAX_AGE", 60),
        "DISABLE_SERVER_SIDE_CURSORS": True,  # They do not work with PgBouncer's transaction pooling.
    }
