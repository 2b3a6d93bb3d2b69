"""Carry OpenTelemetry trace context from the sender of a message to its handler.

The context travels in the message's headers, which retries, the outbox and recovery all preserve. Tracing is active
when `opentelemetry-api` is installed and the project has set a tracer provider.
"""

from collections.abc import Callable, Mapping
from importlib.util import find_spec

from deadletters.common.introspect import qualified_name
from queues.core.outcomes import Delay

IS_INSTALLED = bool(find_spec("opentelemetry") and find_spec("opentelemetry.trace"))
if IS_INSTALLED:
    from opentelemetry import context, propagate, trace


def is_enabled() -> bool:
    """Return True if the project has set a tracer provider."""
    # OpenTelemetry returns a `ProxyTracerProvider` until a provider has been set.
    return IS_INSTALLED and not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def get_trace_headers() -> dict[str, str]:
    """Return the headers, such as `traceparent`, that identify the current span. Empty outside a trace."""
    headers: dict[str, str] = {}
    if is_enabled():
        propagate.inject(headers)
    return headers


def list_header_names() -> list[str]:
    """Return the names of the headers that `get_trace_headers` can return."""
    return sorted(propagate.get_global_textmap().fields) if IS_INSTALLED else []


def call_in_span(
    function: Callable[[], object], *, name: str, headers: Mapping[str, object], attributes: Mapping[str, str | int]
) -> object:
    """Call a handler in a consumer span that continues the trace in `headers`, or starts a new one.

    The span records only the type of an exception, because the exception's text may contain secrets.
    """
    carrier = {key: value for key, value in headers.items() if isinstance(value, str)}
    # Start from an empty context, so that a message without trace headers does not join the current trace.
    token = context.attach(propagate.extract(carrier, context.Context()))
    try:
        with trace.get_tracer("deadletters").start_as_current_span(
            name,
            kind=trace.SpanKind.CONSUMER,
            attributes=attributes,
            record_exception=False,
            set_status_on_exception=False,
        ) as span:
            try:
                return function()
            except Exception as error:
                span.set_attribute("error.type", qualified_name(type(error)))
                if not isinstance(error, Delay):  # `Delay` only postpones the message, so it is not a failure.
                    span.set_status(trace.StatusCode.ERROR)
                raise
    finally:
        context.detach(token)
