"""The Celery app of the sample project, with the instrumentation of its set-up."""

import gc
import os
import signal
import socket
from typing import Any

import billiard
from celery import Celery, signals

from tests.system.celery.project import settings
from tests.system.celery.project.settings import SETUP

app = Celery("shop", include=[f"{__package__}.{name}" for name in ("tasks", "releases", "recording")])
app.config_from_object("django.conf:settings" if SETUP.has_django else settings.__name__, namespace="CELERY")
app.set_default()

if SETUP.start_method == "spawn":  # As on macOS, this also applies to the process of `worker --beat`.
    billiard.set_start_method("spawn", force=True)


@signals.worker_process_init.connect
def shorten_garbage_collections(**_: Any) -> None:
    """A full collection in a new process can outlast a soft time limit, whose exception Python would then ignore."""
    gc.freeze()


if SETUP.is_remote and settings.PROJECT["captures"]:
    from deadletters.client import connect

    connect(app, **settings.CAPTURE_OPTIONS)

if SETUP.instrumentation == "sentry":
    import sentry_sdk
    from sentry_sdk.integrations.celery import CeleryIntegration

    integrations = [CeleryIntegration()]
    if SETUP.has_django:
        from sentry_sdk.integrations.django import DjangoIntegration

        integrations.append(DjangoIntegration())

    class NullTransport(sentry_sdk.Transport):
        def capture_envelope(self, envelope: Any) -> None:
            pass

    sentry_sdk.init(
        dsn="http://key@127.0.0.1:1/1",
        transport=NullTransport,
        release="1.0",
        traces_sample_rate=1.0,
        integrations=integrations,
        auto_enabling_integrations=False,  # They would import every library that is installed.
    )


@signals.worker_ready.connect
def allow_disconnection(sender: Any, **_: Any) -> None:
    """Let a test break the worker's connection."""

    def disconnect(*_: Any) -> None:
        connection = sender.connection
        descriptors = [connection.connection.sock.fileno()] if SETUP.is_rabbitmq else connection.transport.cycle.fds
        for descriptor in descriptors:
            with socket.socket(fileno=os.dup(descriptor)) as copy:
                copy.shutdown(socket.SHUT_RDWR)

    signal.signal(signal.SIGUSR2, disconnect)


def start_tracing(**_: Any) -> None:
    if SETUP.instrumentation == "otel":
        from opentelemetry.instrumentation.celery import CeleryInstrumentor
        from opentelemetry.sdk.trace import TracerProvider

        CeleryInstrumentor().instrument(tracer_provider=TracerProvider())


(signals.worker_process_init if SETUP.pool == "prefork" else signals.worker_init).connect(start_tracing)
