"""The set-ups in which the suite runs."""

from typing import NamedTuple

DIMENSIONS = {
    "pool": ("prefork", "threads", "gevent", "solo"),
    "broker": ("valkey", "classic", "quorum", "sqs"),
    "backend": ("nobackend", "redis", "django", "redis_down", "django_down"),
    "instrumentation": ("plain", "sentry", "otel"),
    "reporting": ("direct", "http"),
}
"""`classic` and `quorum` are the queue types of RabbitMQ 4. `django` is django-celery-results. `direct` is the
connector in a Django project that has the letters' database, and `http` is the client."""


class Setup(NamedTuple):
    pool: str
    broker: str = "valkey"
    backend: str = "nobackend"
    instrumentation: str = "plain"
    reporting: str = "direct"
    start_method: str = "fork"
    """How the prefork pool starts its processes. With "spawn", as on macOS, they inherit nothing from the worker."""

    def __str__(self) -> str:
        return "-".join(self).removesuffix("-fork")

    @property
    def is_rabbitmq(self) -> bool:
        return self.broker in ("classic", "quorum")

    @property
    def is_remote(self) -> bool:
        return self.reporting == "http"

    @property
    def has_django(self) -> bool:
        return not self.is_remote or self.backend.startswith("django")

    @property
    def has_outage(self) -> bool:
        """Whether the result backend is down until the tasks are fixed."""
        return self.backend.endswith("_down")


FULL_LIST = [
    Setup("prefork", backend="redis"),
    Setup("threads", backend="django"),
    Setup("prefork", backend="redis", reporting="http"),
    Setup("gevent", backend="redis", reporting="http"),
    Setup("solo", backend="redis", reporting="http"),
]
"""These run every case, with and without capture. They include each pool, and both ways of reporting."""

MORE_FULL_LISTS = [
    Setup("gevent", backend="redis"),
    Setup("solo", backend="redis"),
    Setup("threads", backend="django", reporting="http"),
    Setup("prefork", "valkey", "django", "sentry", start_method="spawn"),
    Setup("threads", "classic", "redis", "otel"),
    Setup("prefork", "classic", "nobackend", "plain"),
    Setup("gevent", "quorum", "django", "sentry"),
    Setup("prefork", "sqs", "redis", "otel"),
    Setup("gevent", "sqs", "nobackend", "plain"),
    Setup("solo", "classic", "django", "sentry"),
    Setup("prefork", "classic", "redis", "sentry", "http", start_method="spawn"),
    Setup("gevent", "quorum", "redis", "otel", "http"),
    Setup("threads", "sqs", "nobackend", "plain", "http"),
]
"""These do too, but not in CI."""

ESSENTIAL_PAIRS = [
    Setup("prefork", "valkey", "nobackend", "plain", start_method="spawn"),
    Setup("prefork", "quorum", "django", "sentry", "http"),
]
"""These run the representative cases in the short gate, one for each way of reporting and of starting processes."""

MORE_PAIRS = [
    Setup("threads", "classic", "nobackend", "sentry", "http"),
    Setup("gevent", "quorum", "nobackend", "otel"),
    Setup("solo", "sqs", "nobackend", "plain"),
    Setup("prefork", "classic", "redis", "otel", start_method="spawn"),
    Setup("threads", "quorum", "redis", "plain"),
    Setup("gevent", "sqs", "redis", "sentry", "http"),
    Setup("solo", "valkey", "redis", "otel", "http"),
    Setup("threads", "sqs", "django", "otel"),
    Setup("gevent", "valkey", "django", "plain"),
    Setup("solo", "classic", "django", "sentry"),
    Setup("prefork", "sqs", "redis_down", "plain", "http", start_method="spawn"),
    Setup("threads", "valkey", "redis_down", "sentry"),
    Setup("gevent", "classic", "redis_down", "otel"),
    Setup("prefork", "valkey", "django_down", "otel"),
    Setup("threads", "classic", "django_down", "plain", "http"),
    Setup("gevent", "quorum", "django_down", "sentry"),
]
"""These run them in the full gate. Both lists and `SOLO_OUTAGES` together contain every pair of `DIMENSIONS`."""

SOLO_OUTAGES = [
    Setup("solo", "quorum", "redis_down", "sentry"),
    Setup("solo", "sqs", "django_down", "otel"),
]
"""These run one task, because a solo worker exits as soon as it cannot store a result."""
