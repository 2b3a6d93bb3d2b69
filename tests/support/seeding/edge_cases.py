"""Unusual errors, payloads and subject ids that exercise escaping, truncation and masking."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from queues.core.exceptions import InvalidMessage
from queues.core.outcomes import Cause, FailureReason
from queues.core.payloads import PLACEHOLDER_KEY, PayloadLimits, encode_bytes
from tests.support.seeding.errors import SampleError, format_traceback

XSS = "<img src=x onerror=alert(1)>\"'><script>alert('order')</script>{{ 7*7 }}"
ARABIC = "رفضت البطاقة"
REVERSED = "\u202egnp.yppah\u202c"  # A right-to-left override makes this display as "happy.png".
EMOJI = "👩‍👩‍👧‍👦🏴‍☠️"

EDGE_CASE_SUBJECTS = (
    *(XSS, ARABIC, REVERSED, EMOJI, "Zoë Ångström", "a:b:c", "../../etc/passwd", " ", "'; DROP TABLE orders; --"),
    *("x" * 500, "%00", "line\nbreak", "¡Ñandú!", "100% off & more"),
)


def _build_error(
    error: str | None,
    *,
    cause: Cause = Cause.ATTEMPTS_EXHAUSTED,
    reason: FailureReason = FailureReason.UNKNOWN,
    source: str = "wh_inbox",
    message_type: str = "shop.PlaceOrder",
    destination: str | None = None,
    perspective: str | None = None,
    attempts: int = 10,
    is_external: bool = False,
) -> SampleError:
    return SampleError(
        source=source,
        message_type=message_type,
        cause=cause,
        reason=reason,
        attempts=attempts,
        error=error,
        destination=destination,
        perspective=perspective,
        is_external=is_external,
    )


def _errors_with_unusual_text() -> Iterator[SampleError]:
    frames = [("orders/handlers.py", "place_order")]
    yield _build_error(
        format_traceback(f"ValueError: {XSS} in order {{n}}", [*frames, ("orders/names.py", "read_name")])
    )
    yield _build_error(
        format_traceback(f"shop.payments.CardDeclined: {ARABIC} {REVERSED} {{n}}", [*frames, ("x/bank.py", "ask")])
    )
    yield _build_error(
        format_traceback(f"LookupError: no stock of {EMOJI} {{n}}", [*frames, ("stock/emoji.py", "find")])
    )
    yield _build_error(
        format_traceback(
            "PermissionError: Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2VjcmV0 was refused, password=hunter2 for {n}",
            [*frames, ("accounts/tokens.py", "check_token")],
        )
    )
    yield _build_error(
        "shop.imports.BadFile: row {n}\n" + "\n".join(f"row {index}: a cell was empty" for index in range(1500))
    )
    yield _build_error("MemoryError: " + "A" * 20_000, message_type="shop.ImportCatalogue")
    yield _build_error("the printer rejected the job (order {n})", message_type="shop.PrintLabel")
    yield _build_error("  \n\n  SomethingBad: after blank lines, order {n}", message_type="shop.PrintLabel")
    yield _build_error("Unknown", reason=FailureReason.UNKNOWN, message_type="X" * 480)
    yield _build_error(
        "System.InvalidOperationException: order {n}\r\n   at Shop.Orders.Place(Order order)\r\n   at Shop.Host.Run()",
        message_type="Shop.Orders.PlaceOrder, Shop",
        reason=FailureReason.MAX_ATTEMPTS_EXCEEDED,
        is_external=True,
    )
    for function in ("read_total", "read_totals"):
        yield _build_error(
            format_traceback("KeyError: 'total'", [("reports/totals.py", function)]),
            source="wh_perspective_events",
            perspective="order_totals",
            message_type="shop.OrderPlaced",
        )


def _errors_without_text() -> Iterator[SampleError]:
    yield _build_error(None, cause=Cause.ATTEMPTS_EXHAUSTED, reason=FailureReason.MAX_ATTEMPTS_EXCEEDED)
    yield _build_error("", cause=Cause.TERMINAL, reason=FailureReason.UNKNOWN, attempts=1)
    yield _build_error(
        " \n ",
        cause=Cause.ATTEMPTS_EXHAUSTED,
        reason=FailureReason.TRANSPORT_EXCEPTION,
        source="wh_outbox",
        destination="shop.warehouse",
    )
    yield _build_error(
        None,
        cause=Cause.IMPORTED,
        reason=FailureReason.BROKER_DEAD_LETTER,
        source="broker",
        message_type="partner.PriceList",
    )


def _errors_for_each_cause() -> Iterator[SampleError]:
    yield _build_error(
        "exceeded retry limit",
        cause=Cause.WORKER_LOST,
        reason=FailureReason.LEASE_EXPIRED,
        message_type="shop.ResizePicture",
        attempts=2,
    )
    yield _build_error("Delayed for 3:00:00", cause=Cause.DELAY_CAP, message_type="shop.ChargeCard", attempts=101)
    yield _build_error("No live worker handles messages of type shop.OldCommand.", cause=Cause.NO_HANDLER, attempts=0)
    yield _build_error(
        "The payload cannot be read: NaN is not JSON",
        cause=Cause.UNREADABLE,
        reason=FailureReason.SERIALIZATION_ERROR,
        attempts=0,
    )
    yield _build_error(
        "The payload cannot be read: it nests deeper than 100 levels",
        cause=Cause.UNREADABLE,
        reason=FailureReason.SERIALIZATION_ERROR,
        attempts=0,
    )
    yield _build_error("Moved by olga: duplicates of last week's import", cause=Cause.OPERATOR, attempts=0)
    yield _build_error(
        "DestinationMissing: there is no queue shop.warehosue on the broker",
        source="wh_outbox",
        destination="shop.warehosue",
        message_type="shop.OrderPlaced",
    )
    yield _build_error(
        "amqp.exceptions.NotFound [404]: NOT_FOUND - no exchange 'prices' in vhost '/'",
        cause=Cause.IMPORTED,
        reason=FailureReason.BROKER_DEAD_LETTER,
        source="broker",
        destination="prices",
        message_type="partner.PriceList",
    )


_RARE_REASONS = (0, 1, 7, 8, 10, 11, 12, 13, 14, 15, 16, 18)
"""The numbers of the uncommon `FailureReason` members. Each gets one sample error."""


def _errors_for_rare_reasons() -> Iterator[SampleError]:
    for reason in map(FailureReason, _RARE_REASONS):
        name = reason.name.lower().replace("_", " ")
        frames = [("platform/limits.py", f"check_{reason.value}")]
        yield _build_error(format_traceback(f"shop.platform.Refused: {name}, message {{n}}", frames), reason=reason)


EDGE_CASE_ERRORS: Sequence[SampleError] = (
    *_errors_with_unusual_text(),
    *_errors_without_text(),
    *_errors_for_each_cause(),
    *_errors_for_rare_reasons(),
)


@dataclass(frozen=True, kw_only=True)
class Body:
    """A payload as the database stores it.

    Attributes:
        json: The JSON text for the jsonb column.
        raw: The exact bytes if jsonb cannot represent the payload, otherwise None.
        size: The size in bytes.
    """

    json: str
    raw: bytes | None
    size: int


_JSON_ESCAPED_XSS = XSS.replace('"', '\\"')
_READABLE = (
    f'{{"order_id": "1", "note": "{_JSON_ESCAPED_XSS}"}}',
    f'{{"order_id": "2", "name": "{ARABIC}", "file": "{REVERSED}", "family": "{EMOJI}"}}',
    '{"order_id": "3", "name": "nul \\u0000 inside", "half": "\\ud83d"}',
    '{"order_id": "4", "order_id": "5", "total": 1e3}',
    f'{{"order_id": "6", "total": {"9" * 60}.{"1" * 40}, "huge": {"7" * 5000}}}',
    '{"order_id": "7", "password": "hunter2", "nested": {"api_key": "sk_live_51H", "list": [{"secret": "x"}]}}',
    '{"callback": "https://shop:s3cret@callback.example/7", "authorization": "Bearer eyJhbGciOiJIUzI1NiJ9.e30.x"}',
    '{"order_id": "8", "tree": ' + '{"a":[' * 45 + "null" + "]}" * 45 + "}",
    '"a plain string"',
    "[]",
    "null",
    "-0.0",
    '{"": "", " ": null, "a\\nb": true, "<b>": {"<i>": "</script>"}}',
    '{"order_id": "9", "lines": ['
    + ",".join(f'{{"sku": "sku-{index}", "quantity": {index}}}' for index in range(400))
    + "]}",
)
_UNREADABLE = (
    b'{"order_id": "10", "total": NaN}',
    b'{"name": "caf\xe9"}',
    b"[" * 500 + b"]" * 500,
    b"",
    b"\x89PNG\r\n",
)


def build_edge_case_bodies() -> list[Body]:
    """Return readable and unreadable edge-case payloads in their stored form."""
    limits = PayloadLimits()
    bodies = [encode_bytes(text.encode(), limits=limits) for text in _READABLE]
    readable = [Body(json=body.json, raw=body.raw, size=body.size) for body in bodies]
    return readable + [_build_unreadable_body(raw, limits) for raw in _UNREADABLE]


def _build_unreadable_body(raw: bytes, limits: PayloadLimits) -> Body:
    """Return the stored form of a payload that cannot be parsed: a JSON placeholder, with the original bytes."""
    try:
        encode_bytes(raw, limits=limits)
    except InvalidMessage:
        return Body(json=f'{{"{PLACEHOLDER_KEY}": "unreadable"}}', raw=raw, size=len(raw))
    raise ValueError("Expected an unreadable payload.")
