"""Settings of the stand-alone product, read from environment variables.

If DATABASE_URL or CELERY_BROKER_URL is unset, the settings point to the embedded PostgreSQL or Valkey server, which
`deadletters run` starts. Structured settings, such as connectors, come from a TOML file (see `config_file`).
"""

import logging
from datetime import timedelta
from pathlib import Path
from typing import Any

import structlog
from django.utils.csp import CSP

from deadletters.common import connections
from deadletters.standalone.config_file import get_sign_in_rules, read_config_file
from deadletters.standalone.embedded import urls as embedded
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import data_dir
from deadletters.standalone.environment import (
    DEMO_QUEUE,
    database_settings,
    env,
    get_alert_channels,
    get_apps,
    get_base_url,
    get_external_broker_url,
    get_external_database_url,
    get_oidc_apps,
    get_secret_key,
    is_demo_enabled,
)
from queues.logs import mask_event

PACKAGE_DIR = Path(__file__).resolve().parent.parent
BASE_DIR = PACKAGE_DIR.parent

try:
    DATA_DIR = data_dir(env.text("DEADLETTERS_DATA_DIR"))
    SECRET_KEY = get_secret_key() or embedded.secret_key(DATA_DIR)
    DATABASE_URL = get_external_database_url() or embedded.database_url(DATA_DIR)
    CELERY_BROKER_URL = get_external_broker_url() or embedded.broker_url(DATA_DIR)
except StartupError as exc:
    raise SystemExit(str(exc)) from None

DEBUG = env.flag("DEADLETTERS_DEBUG", default=False)
ALLOWED_HOSTS = env.comma_list("DEADLETTERS_ALLOWED_HOSTS", ["127.0.0.1", "localhost", "[::1]"])
CSRF_TRUSTED_ORIGINS = env.comma_list("DEADLETTERS_TRUSTED_ORIGINS", [])
# The name of the deployed build, which is recorded with each failure.
GENERATION = env.text("DEADLETTERS_GENERATION") or embedded.source_revision(BASE_DIR)
DEMO = is_demo_enabled()

INSTALLED_APPS = [
    *get_apps(),
    "queues",
    "deadletters",
    "deadletters.contrib.alerts",
    "deadletters.contrib.api",
    *(["deadletters.standalone.demo"] if DEMO else []),
    "allauth",
    "allauth.account",
    "allauth.mfa",
    "allauth.socialaccount",
    "allauth.socialaccount.providers.openid_connect",
    "deadletters.standalone.accounts",
    "django_celery_beat",
    "django_htmx",
    "knox",
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.postgres",
    "django.contrib.staticfiles",
]

MIDDLEWARE = [
    "deadletters.web.health.HealthCheckMiddleware",
    "django.middleware.security.SecurityMiddleware",
    "deadletters.standalone.middleware.WorkerMiddleware",
    "whitenoise.middleware.WhiteNoiseMiddleware",
    "django.middleware.csp.ContentSecurityPolicyMiddleware",
    "deadletters.standalone.accounts.sessions.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "allauth.account.middleware.AccountMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "deadletters.standalone.middleware.UpgradeMiddleware",
    "deadletters.standalone.accounts.sessions.SessionPolicyMiddleware",
    "deadletters.standalone.middleware.AuthenticatedSenderMiddleware",
]

ROOT_URLCONF = "deadletters.standalone.urls"
WSGI_APPLICATION = "deadletters.standalone.wsgi.application"

TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": [PACKAGE_DIR / "standalone" / "templates"],
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ],
        },
    },
]

DATABASES = {"default": database_settings(DATABASE_URL)}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# A drain keeps starting handlers for DRAIN_SECONDS. The last handler may then run for HANDLER_SECONDS, so Celery's time
# limit must exceed the sum.
DRAIN_SECONDS = 10
HANDLER_SECONDS = 300
CELERY_TASK_ACKS_LATE = True
CELERY_TASK_IGNORE_RESULT = True
CELERY_TASK_TIME_LIMIT = DRAIN_SECONDS + HANDLER_SECONDS + 10
CELERY_TASK_SERIALIZER = "json"
CELERY_ACCEPT_CONTENT = ["json"]
CELERY_WORKER_PREFETCH_MULTIPLIER = 1
CELERY_WORKER_PROC_ALIVE_TIMEOUT = 60  # A spawned pool process has to load Django. The default allows it 4 seconds.
# A drain can safely finish without the broker, because its claim on the messages is a lease in PostgreSQL.
CELERY_WORKER_CANCEL_LONG_RUNNING_TASKS_ON_CONNECTION_LOSS = False
CELERY_BROKER_CONNECTION_RETRY_ON_STARTUP = True
CELERY_BROKER_CONNECTION_MAX_RETRIES = None
CELERY_BEAT_SCHEDULER = "deadletters.standalone.beat:Scheduler"
CELERY_TIMEZONE = "UTC"
CELERY_BROKER_HEARTBEAT = connections.HEARTBEAT_SECONDS
_redis_options = {
    **connections.get_broker_timeouts()["redis"],
    "socket_keepalive": True,
    "socket_keepalive_options": connections.get_socket_keepalives(),  # Detects a lost broker while a worker is idle.
    "health_check_interval": connections.BROKER_TIMEOUT_SECONDS,
    # Redeliver a crashed worker's task soon after its time limit has passed. Look for such tasks every 10 seconds.
    "visibility_timeout": CELERY_TASK_TIME_LIMIT + 10,
    "unacked_restore_interval": 10,
    "unacked_restore_throttle": 1,
}
_amqp_options = {**connections.get_broker_timeouts()["amqp"], "socket_settings": connections.get_socket_keepalives()}
CELERY_BROKER_TRANSPORT_OPTIONS = {
    **(_redis_options if CELERY_BROKER_URL.startswith(("redis", "sentinel")) else _amqp_options),
    # Fail fast if the broker is unreachable. If the task that wakes a worker cannot be sent, periodic polling still
    # finds the queued messages.
    "max_retries": 1,
    "interval_start": 0,
    "interval_step": 0.1,
    "interval_max": 0.2,
    **env.json_object("DEADLETTERS_BROKER_OPTIONS"),
}

AUTH_PASSWORD_VALIDATORS = [
    {"NAME": f"django.contrib.auth.password_validation.{name}"}
    for name in ("UserAttributeSimilarityValidator", "MinimumLengthValidator", "CommonPasswordValidator")
]
LOGIN_URL = "login"
LOGIN_REDIRECT_URL = "deadletters:overview"
LOGOUT_REDIRECT_URL = "login"
CSRF_FAILURE_VIEW = "deadletters.web.common.errors.csrf_failure"

USE_TZ = True
TIME_ZONE = "UTC"
LANGUAGE_CODE = "en"
USE_I18N = False  # No translations are shipped, and lookups cost about 10% of rendering time.

STATIC_URL = "static/"
STATIC_ROOT = DATA_DIR / "static"
# W004 asks for `collectstatic`, which the web server runs when it starts.
SILENCED_SYSTEM_CHECKS = ["deadletters.W004"]
STORAGES: dict[str, dict[str, object]] = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "whitenoise.storage.CompressedManifestStaticFilesStorage"},
}

HTTPS = env.flag("DEADLETTERS_HTTPS", default=False)
SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = SECURE_SSL_REDIRECT = HTTPS
SECURE_HSTS_SECONDS = int(timedelta(days=365).total_seconds()) if HTTPS else 0
SECURE_HSTS_INCLUDE_SUBDOMAINS = SECURE_HSTS_PRELOAD = HTTPS
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https") if HTTPS else None
SESSION_COOKIE_HTTPONLY = True
X_FRAME_OPTIONS = "DENY"
SECURE_REFERRER_POLICY = "same-origin"
SECURE_CSP = {
    "default-src": [CSP.NONE],
    "script-src": [CSP.SELF],
    "style-src": [CSP.SELF],
    "img-src": [CSP.SELF],
    "font-src": [CSP.SELF],
    "connect-src": [CSP.SELF],
    "form-action": [CSP.SELF],
    "base-uri": [CSP.NONE],
    "frame-ancestors": [CSP.NONE],
}

SESSION_COOKIE_AGE = env.number("DEADLETTERS_SESSION_HOURS", default=12, minimum=1, maximum=24 * 365) * 3600
_config_file = read_config_file()
REQUIRE_SECOND_FACTOR, IDLE_MINUTES = get_sign_in_rules(_config_file.pop("SIGN_IN", {}))
# The cache holds the counters of the sign-in rate limits. It is in the database, so that all web processes share them.
# MAX_ENTRIES is high so that an attacker cannot easily evict the counters.
CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.db.DatabaseCache",
        "LOCATION": "django_cache",
        "OPTIONS": {"MAX_ENTRIES": 50_000},
    },
}
ACCOUNT_ADAPTER = "deadletters.standalone.accounts.adapters.AccountAdapter"
# In allauth's notation, "5/5m/key" is 5 attempts in 5 minutes for one username. `AccountAdapter` uses "login_username".
ACCOUNT_RATE_LIMITS = {"login": "30/m/ip", "login_failed": "10/m/ip,5/5m/key", "login_username": "5/5m/key"}
ACCOUNT_SESSION_REMEMBER = True
ACCOUNT_EMAIL_VERIFICATION = "none"
ACCOUNT_UNIQUE_EMAIL = False  # An e-mail address never identifies an account.
ACCOUNT_REAUTHENTICATION_METHODS = ["password", "mfa"]
MFA_ADAPTER = "deadletters.standalone.accounts.adapters.MFAAdapter"
MFA_ALLOW_UNVERIFIED_EMAIL = True
MFA_TOTP_ISSUER = "Deadletters"
MFA_TOTP_TOLERANCE = 1
SOCIALACCOUNT_ADAPTER = "deadletters.standalone.accounts.adapters.OIDCAdapter"
SOCIALACCOUNT_PROVIDERS = {"openid_connect": {"APPS": get_oidc_apps(), "OAUTH_PKCE_ENABLED": True}}
OIDC_GROUPS = env.comma_list("DEADLETTERS_OIDC_GROUPS", [])

QUEUES = {
    "GENERATION": GENERATION,
    # Workers note here which messages they are running, to identify the message that caused a crash.
    "JOURNAL_DIR": DATA_DIR / "run",
    "DRAIN_SECONDS": DRAIN_SECONDS,
    "TIME_LIMIT_SECONDS": HANDLER_SECONDS,
    "SERVICE": env.text("DEADLETTERS_SERVICE", "deadletters"),
    # Maps outbox destinations to transports. "inbox" is this project's own inbox, and "kombu" is a message broker.
    "ROUTES": ({"shop.warehouse": "inbox", "shop.*": "kombu"} if DEMO else {}) | env.json_object("DEADLETTERS_ROUTES"),
    **({"DIAGNOSTICS": "full"} if DEMO else {}),
    **env.json_object("DEADLETTERS_QUEUES"),
}

# If set, letters are archived in this directory before they are deleted at the end of their retention period.
ARCHIVE_DIR = env.text("DEADLETTERS_ARCHIVE_DIR")
if ARCHIVE_DIR:
    STORAGES["archive"] = {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {"location": ARCHIVE_DIR, "file_permissions_mode": 0o600},
    }

# A deploy can trigger an automatic retry of letters up to this age. None allows any age.
_deploy_retry_days = None
if env.text("DEADLETTERS_DEPLOY_RETRY_DAYS").lower() != "none":
    _deploy_retry_days = env.number("DEADLETTERS_DEPLOY_RETRY_DAYS", default=7, minimum=1, maximum=36_500)

DEADLETTERS: dict[str, Any] = {
    "ENVIRONMENT": env.text("DEADLETTERS_ENVIRONMENT"),
    "DEPLOY_RETRY_DAYS": _deploy_retry_days,
    "RETENTION_DAYS": {  # The variable is a comma-separated list of `status=days` pairs.
        status: int(days) if days.isdecimal() else days  # The system check reports an invalid value.
        for status, _, days in (period.partition("=") for period in env.comma_list("DEADLETTERS_RETENTION_DAYS", []))
    },
    "RETENTION_STORAGE": "archive" if ARCHIVE_DIR else None,
    "ERASURE_KEYS": env.text("DEADLETTERS_ERASURE_KEYS").split(),
    "ALERT_CHANNELS": get_alert_channels(),
    "INCIDENT_QUIET_SECONDS": env.number("DEADLETTERS_INCIDENT_QUIET_SECONDS", default=3600, minimum=1, maximum=86_400),
    "BASE_URL": get_base_url(ALLOWED_HOSTS, is_https=HTTPS),
    "METRICS_TOKEN": env.text("DEADLETTERS_METRICS_TOKEN"),
    "IN_APP_PATHS": env.comma_list("DEADLETTERS_IN_APP_PATHS", []),
    "SECTION_TIMEOUT_SECONDS": env.number("DEADLETTERS_SECTION_TIMEOUT_SECONDS", default=2, minimum=1, maximum=60),
    "PAGE_TIMEOUT_SECONDS": env.number("DEADLETTERS_PAGE_TIMEOUT_SECONDS", default=10, minimum=1, maximum=600),
    "WEB_THREADS": env.number("DEADLETTERS_WEB_THREADS", default=24, minimum=1, maximum=1000),
    # HTTPS implies one proxy in front, because the web server itself speaks only plain HTTP.
    "PROXY_COUNT": env.number("DEADLETTERS_PROXY_COUNT", default=int(HTTPS), minimum=0, maximum=10),
    **_config_file,
}
if DEMO:
    _tasks = ("award_loyalty_points", "book_revenue", "build_sales_report", "refresh_exchange_rate")
    CELERY_TASK_ROUTES = {f"shop.{name}": {"queue": DEMO_QUEUE} for name in _tasks}
    _repository = "https://git.example.com/shop"
    _links = {
        "root": str(BASE_DIR),
        "code": _repository + "/blob/{build}/{path}#L{line}",
        "compare": _repository + "/compare/{previous}...{build}",
        "issue": _repository + "/issues/new?title={title}&body={body}",
        "logs": "https://logs.example.com/search?query={id}&from={from}&to={to}",
    }
    DEADLETTERS.setdefault("LINKS", [_links])
    DEADLETTERS.setdefault("SUBJECT_LINKS", {"order": "https://shop.example.com/orders/{id}/"})

# The Celery connector captures the failures of this project's own Celery tasks, such as the demo's.
_capture_options = env.json_object("DEADLETTERS_CAPTURE_OPTIONS")
if env.flag("DEADLETTERS_CAPTURE_CELERY", default=DEMO):
    if "celery" not in DEADLETTERS.get("CONNECTORS", {}):
        # The configuration file does not define the connector, so its options come from DEADLETTERS_CAPTURE_OPTIONS.
        # This setting tells the dashboard to name that variable when it suggests changing an option.
        OPTIONS_FROM_ENVIRONMENT = {"celery": _capture_options}
    DEADLETTERS["CONNECTORS"] = {
        "celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": _capture_options},
        **DEADLETTERS.get("CONNECTORS", {}),
    }

LOG_LEVEL = env.choice(
    "DEADLETTERS_LOG_LEVEL", default="INFO", choices=("DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL")
)
# Records from structlog and from the standard library (Django, Celery, Granian, warnings) share one format.
LOG_PROCESSORS: list[structlog.types.Processor] = [
    structlog.contextvars.merge_contextvars,
    structlog.stdlib.add_log_level,
    structlog.stdlib.add_logger_name,
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    structlog.processors.format_exc_info,
]
# The keys of a standard library record's `extra` that are included in the log output.
FAILURE_LOG_FIELDS = ("source", "message_id", "message_type", "perspective", "destination", "attempt", "cause")
structlog.configure(
    processors=[*LOG_PROCESSORS, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
    logger_factory=structlog.stdlib.LoggerFactory(),
    cache_logger_on_first_use=True,
)
logging.captureWarnings(True)


class LogFormatter(structlog.stdlib.ProcessorFormatter):
    """Sets `message` on a record, as Python's formatter does, so that a letter shows it instead of the whole line."""

    def format(self, record: logging.LogRecord) -> str:
        if record.args:
            record.message = record.getMessage()
        return super().format(record)


def filter_out_ticks(record: logging.LogRecord) -> bool:
    """Return False for the line that beat logs whenever it sends the frequent polling task, `queues.tick`.

    At the DEBUG log level, every record is kept.
    """
    return LOG_LEVEL == "DEBUG" or not record.getMessage().endswith(" (queues.tick)")


def filter_out_worker_429s(record: logging.LogRecord) -> bool:
    """Return False for the log record of a 429 response to a worker, which can occur hundreds of times a second.

    At the DEBUG log level, every record is kept.
    """
    is_worker_429 = getattr(record, "status_code", None) == 429 and "/api/v1/worker/" in record.getMessage()
    return LOG_LEVEL == "DEBUG" or not is_worker_429


def name_allowed_hosts_variable(record: logging.LogRecord) -> bool:
    """Make Django's advice about a refused host name the environment variable instead of the setting."""
    record.msg = record.getMessage().replace(" to ALLOWED_HOSTS", " to DEADLETTERS_ALLOWED_HOSTS")
    record.args = ()
    record.exc_info = None  # The traceback would end with the original advice.
    return True


# LOGGING must not contain a lambda. Granian pickles it for worker processes that are not forked, as on macOS.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {
        "structlog": {
            "()": LogFormatter,
            "foreign_pre_chain": [*LOG_PROCESSORS, structlog.stdlib.ExtraAdder(FAILURE_LOG_FIELDS), mask_event],
            "processor": structlog.processors.JSONRenderer()
            if env.flag("DEADLETTERS_JSON_LOGS", default=False)
            else structlog.dev.ConsoleRenderer(colors=False),
        },
    },
    "filters": {
        "no_ticks": {"()": "django.utils.log.CallbackFilter", "callback": filter_out_ticks},
        "no_waits": {"()": "django.utils.log.CallbackFilter", "callback": filter_out_worker_429s},
        "host_advice": {"()": "django.utils.log.CallbackFilter", "callback": name_allowed_hosts_variable},
    },
    "handlers": {
        # Write to the original stderr, because Celery replaces `sys.stderr` with an object that logs.
        "console": {"class": "logging.StreamHandler", "formatter": "structlog", "stream": "ext://sys.__stderr__"},
    },
    "loggers": {
        "django": {"handlers": []},  # Django's own handler would repeat each record when DEBUG is on.
        "django.request": {"filters": ["no_waits"]},
        "django.security.DisallowedHost": {"filters": ["host_advice"]},
        # Keep these two loggers above DEBUG, where they would log the secret parts of an alert channel's URL.
        **{name: {"level": "INFO" if LOG_LEVEL == "DEBUG" else LOG_LEVEL} for name in ("apprise", "urllib3")},
        # At INFO, each of the next three loggers writes a line per `queues.tick` task: 50,000 lines on an idle day.
        "celery.beat": {"filters": ["no_ticks"]},
        **{
            name: {"level": "WARNING" if LOG_LEVEL == "INFO" else LOG_LEVEL}
            for name in ("celery.worker.strategy", "celery.app.trace")
        },
    },
    "root": {"handlers": ["console"], "level": LOG_LEVEL},
}
