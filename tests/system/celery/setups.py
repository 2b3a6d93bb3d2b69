"""The set-ups in which the suite runs."""

from typing import NamedTuple

DIMENSIONS = {
    "pool": ("prefork", "threads", "gevent", "solo"),
    "broker": ("valkey", "classic", "quorum", "sqs"),
    "version": ("oldest", "newest"),
    "backend": ("nobackend", "redis", "django", "redis_down", "django_down"),
    "instrumentation": ("plain", "sentry", "otel"),
    "reporting": ("direct", "http"),
}
"""`classic` and `quorum` are the queue types of RabbitMQ 4. `django` is django-celery-results. `direct` is the
connector in a Django project that has the letters' database, and `http` is the client."""

UNSUPPORTED_PAIRS = {
    ("quorum", "oldest"): "Celery supports quorum queues from version 5.5.",
}


class Setup(NamedTuple):
    pool: str
    broker: str = "valkey"
    version: str = "newest"
    backend: str = "nobackend"
    instrumentation: str = "plain"
    reporting: str = "direct"

    def __str__(self) -> str:
        return "-".join(self)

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
    Setup("prefork", "valkey", "oldest", "django", "sentry"),
    Setup("threads", "classic", "oldest", "redis", "otel"),
    Setup("prefork", "classic", "newest", "nobackend", "plain"),
    Setup("gevent", "quorum", "newest", "django", "sentry"),
    Setup("prefork", "sqs", "newest", "redis", "otel"),
    Setup("gevent", "sqs", "oldest", "nobackend", "plain"),
    Setup("solo", "classic", "oldest", "django", "sentry"),
    Setup("prefork", "classic", "oldest", "redis", "sentry", "http"),
    Setup("gevent", "quorum", "newest", "redis", "otel", "http"),
    Setup("threads", "sqs", "newest", "nobackend", "plain", "http"),
]
"""These do too, but not in CI."""

ESSENTIAL_PAIRS = [
    Setup("prefork", "valkey", "oldest", "nobackend", "plain"),
    Setup("prefork", "quorum", "newest", "django", "sentry", "http"),
]
"""These run the representative cases in the short gate, one for each way of reporting."""

MORE_PAIRS = [
    Setup("threads", "classic", "oldest", "nobackend", "sentry", "http"),
    Setup("gevent", "quorum", "newest", "nobackend", "otel"),
    Setup("solo", "sqs", "oldest", "nobackend", "plain"),
    Setup("prefork", "classic", "oldest", "redis", "otel"),
    Setup("threads", "quorum", "newest", "redis", "plain"),
    Setup("gevent", "sqs", "newest", "redis", "sentry", "http"),
    Setup("solo", "valkey", "newest", "redis", "otel", "http"),
    Setup("threads", "sqs", "oldest", "django", "otel"),
    Setup("gevent", "valkey", "oldest", "django", "plain"),
    Setup("solo", "classic", "oldest", "django", "sentry"),
    Setup("prefork", "sqs", "oldest", "redis_down", "plain", "http"),
    Setup("threads", "valkey", "newest", "redis_down", "sentry"),
    Setup("gevent", "classic", "newest", "redis_down", "otel"),
    Setup("prefork", "valkey", "newest", "django_down", "otel"),
    Setup("threads", "classic", "oldest", "django_down", "plain", "http"),
    Setup("gevent", "quorum", "newest", "django_down", "sentry"),
]
"""These run them in the full gate. Both lists and `SOLO_OUTAGES` together contain every supported pair of values."""

SOLO_OUTAGES = [
    Setup("solo", "quorum", "newest", "redis_down", "sentry"),
    Setup("solo", "sqs", "oldest", "django_down", "otel"),
]
"""These run one task, because a solo worker exits as soon as it cannot store a result."""
