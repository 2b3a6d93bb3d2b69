"""Build any number of sample failure groups, by combining fictional handlers with fictional exceptions.

Letters are grouped by the *fingerprint* of their error, a hash that depends on the exception and the traceback's
frames. Each combination therefore gives a different group. Start at `build_groups`.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import count, islice
from random import Random

from deadletters.contents.errors.fingerprints import compute_fingerprint
from queues.core.outcomes import Cause, FailureReason
from tests.support.seeding.edge_cases import EDGE_CASE_ERRORS
from tests.support.seeding.errors import NUMBER_PLACEHOLDER, SampleError, format_traceback

STEADY_SHARE = 0.6
"""The fraction of groups that fail throughout the seeded period. The others fail only temporarily."""

_INBOX, _OUTBOX, _PERSPECTIVES, _BROKER = "wh_inbox", "wh_outbox", "wh_perspective_events", "broker"


@dataclass(frozen=True, kw_only=True)
class _Handler:
    """A fictional handler and its location in the code."""

    source: str
    type: str
    file: str
    function: str
    destination: str | None = None
    perspective: str | None = None


@dataclass(frozen=True, kw_only=True)
class _Exception:
    """A fictional exception. `chained` is the summary of its `__cause__`."""

    summary: str
    reason: FailureReason
    cause: Cause = Cause.ATTEMPTS_EXHAUSTED
    chained: str = ""


def _inbox(message_type: str, file: str, function: str) -> _Handler:
    return _Handler(source=_INBOX, type=message_type, file=file, function=function)


def _outbox(message_type: str, destination: str) -> _Handler:
    function = "publish_" + destination.replace(".", "_").replace("-", "_")
    return _Handler(
        source=_OUTBOX, type=message_type, file="outbound/bridges.py", function=function, destination=destination
    )


def _perspective(event_type: str, perspective: str) -> _Handler:
    return _Handler(
        source=_PERSPECTIVES,
        type=event_type,
        file="reports/projections.py",
        function=f"project_{perspective}",
        perspective=perspective,
    )


_HANDLERS = (
    _inbox("shop.PlaceOrder", "orders/handlers.py", "place_order"),
    _inbox("shop.ChargeCard", "payments/handlers.py", "charge_card"),
    _inbox("shop.RefundCard", "payments/handlers.py", "refund_card"),
    _inbox("shop.ShipOrder", "shipping/handlers.py", "ship_order"),
    _inbox("shop.PrintLabel", "shipping/labels.py", "print_label"),
    _inbox("shop.CalculateTax", "tax/handlers.py", "calculate_tax"),
    _inbox("shop.CheckFraud", "fraud/handlers.py", "check_fraud"),
    _inbox("shop.DeclareGoods", "customs/handlers.py", "declare_goods"),
    _inbox("shop.SendReceipt", "mail/handlers.py", "send_receipt"),
    _inbox("shop.SyncStock", "stock/handlers.py", "sync_stock"),
    _inbox("shop.ReserveStock", "stock/handlers.py", "reserve_stock"),
    _inbox("shop.ImportCatalogue", "catalogue/imports.py", "import_catalogue"),
    _inbox("accounts.CloseAccount", "accounts/handlers.py", "close_account"),
    _inbox("accounts.MergeCustomers", "accounts/merging.py", "merge_customers"),
    _inbox("billing.IssueInvoice", "billing/handlers.py", "issue_invoice"),
    _outbox("shop.OrderPlaced", "shop.warehouse"),
    _outbox("shop.OrderShipped", "shop.notifications"),
    _outbox("billing.InvoiceIssued", "billing.ledger"),
    _outbox("shop.StockChanged", "shop.marketplace-feed"),
    _perspective("shop.OrderPlaced", "order_totals"),
    _perspective("shop.PaymentReceived", "customer_balances"),
    _perspective("shop.StockChanged", "stock_levels"),
    _perspective("shop.OrderShipped", "delivery_times"),
    _Handler(source=_BROKER, type="partner.PriceList", file="partners/consumer.py", function="read_price_list"),
)


def _retryable(summary: str, reason: FailureReason, chained: str = "") -> _Exception:
    return _Exception(summary=summary, reason=reason, chained=chained)


def _terminal(summary: str, reason: FailureReason = FailureReason.UNKNOWN) -> _Exception:
    return _Exception(summary=summary, reason=reason, cause=Cause.TERMINAL)


_EXCEPTIONS = (
    _retryable(
        "TimeoutError: POST https://shop:s3cret@pay.example/charges/{n} timed out after 10 s",
        FailureReason.TRANSPORT_EXCEPTION,
    ),
    _terminal("shop.payments.CardDeclined [51]: insufficient funds for order {n}"),
    _retryable("KeyError: 'street'", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "psycopg.errors.DeadlockDetected [40P01]: deadlock detected while updating order {n}", FailureReason.THROTTLED
    ),
    _retryable("AttributeError: 'NoneType' object has no attribute 'strip'", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "shop.stock.WarehouseUnreachable: north is not responding about {n}",
        FailureReason.TRANSPORT_EXCEPTION,
        "ConnectionRefusedError [ECONNREFUSED]: [Errno 111] Connection refused",
    ),
    _retryable(
        "httpx.HTTPStatusError [429]: Client error '429 Too Many Requests' for order {n}", FailureReason.THROTTLED
    ),
    _terminal("shop.orders.EmptyOrder: order {n} has no lines"),
    _retryable(
        "psycopg.errors.UniqueViolation [23505]: Key (order_id)=({n}) already exists.", FailureReason.VALIDATION_ERROR
    ),
    _retryable("ValueError: invalid literal for int() with base 10: '{n},00'", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "json.decoder.JSONDecodeError: Expecting value: line 1 column {n} (char 0)", FailureReason.SERIALIZATION_ERROR
    ),
    _retryable(
        "ssl.SSLCertVerificationError [CERTIFICATE_VERIFY_FAILED]: certificate has expired",
        FailureReason.TRANSPORT_EXCEPTION,
    ),
    _terminal("shop.customs.EmbargoedCountry: parcel {n} may not be sent there", FailureReason.VALIDATION_ERROR),
    _retryable("decimal.InvalidOperation: [<class 'decimal.ConversionSyntax'>]", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "psycopg.errors.CannotConnectNow [57P03]: the database system is starting up", FailureReason.TRANSPORT_NOT_READY
    ),
    _retryable("shop.fraud.ScoreMissing: no score for customer {n}", FailureReason.UNKNOWN),
    _retryable("ZeroDivisionError: division by zero", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "smtplib.SMTPServerDisconnected: Connection unexpectedly closed after {n} bytes",
        FailureReason.TRANSPORT_EXCEPTION,
    ),
    _retryable("IndexError: list index out of range", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable("PermissionError [EACCES]: [Errno 13] Permission denied: '/srv/labels/{n}.pdf'", FailureReason.UNKNOWN),
    _retryable(
        "UnicodeDecodeError: 'utf-8' codec can't decode byte 0xe9 in position {n}", FailureReason.SERIALIZATION_ERROR
    ),
    _retryable(
        "OSError [ENOSPC]: [Errno 28] No space left on device: '/srv/labels/{n}.pdf'",
        FailureReason.EVENT_STORAGE_FAILURE,
    ),
    _retryable("RecursionError: maximum recursion depth exceeded", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable(
        "django.core.exceptions.ValidationError: ['“{n}” value must be a decimal number.']",
        FailureReason.VALIDATION_ERROR,
    ),
    _retryable("TypeError: unsupported operand type(s) for +: 'int' and 'str'", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable("shop.tax.RateUnknown: no rate for region {n}", FailureReason.UNKNOWN),
    _terminal("shop.accounts.AlreadyClosed: account {n} is closed"),
    _retryable(
        "redis.exceptions.ConnectionError: Error 104 while reading from cache-{n}.example:6379",
        FailureReason.TRANSPORT_EXCEPTION,
    ),
    _retryable("OverflowError: Python int too large to convert to C long", FailureReason.MAX_ATTEMPTS_EXCEEDED),
    _retryable("AssertionError: order {n}: 3 lines were reserved, 4 were ordered", FailureReason.MAX_ATTEMPTS_EXCEEDED),
)
_INNER_FUNCTIONS = (
    *("check_lines", "read_address", "round_amount", "call_gateway", "load_customer", "apply_rules", "write_row"),
    *("match_rate", "build_document", "parse_response", "pick_warehouse", "forward_order"),
)


@dataclass(frozen=True, kw_only=True)
class SampleGroup:
    """A sample failure group, with its error and the period in which its letters fail.

    Attributes:
        number: The group's position, starting at 1.
        fingerprint: The hash of the error, or None to let the database compute it.
        version: The version of the algorithm that computed `fingerprint`.
        min_age: When the group stops failing, as a fraction of the seeded period. 0 is the end of that period.
        max_age: When the group starts failing. 1 is the start of the seeded period.
    """

    number: int
    sample: SampleError
    fingerprint: str | None
    version: int | None
    min_age: float
    max_age: float


def build_groups(groups: int, *, seed: int) -> list[SampleGroup]:
    """Return the given number of sample groups, with distinct fingerprints. The same seed gives the same groups."""
    random = Random(seed)
    ordinary = list(islice(_generate_errors(), max(groups - len(EDGE_CASE_ERRORS), 0)))
    random.shuffle(ordinary)
    # The edge cases come last because their errors are large, and the first groups get most of the letters.
    samples = [*ordinary, *EDGE_CASE_ERRORS][:groups]
    steady_count = count_steady_groups(groups)
    return [
        _build_group(number, sample, is_temporary=number > steady_count, random=random)
        for number, sample in enumerate(samples, 1)
    ]


def count_steady_groups(groups: int) -> int:
    """Return how many groups fail throughout the seeded period. These steady groups have the lowest numbers."""
    return max(round(groups * STEADY_SHARE), 1)


def _build_group(number: int, sample: SampleError, is_temporary: bool, random: Random) -> SampleGroup:
    min_age, max_age = 0.0, 1.0
    if is_temporary:
        # Half of the temporary groups start failing within about the last day. 30% are still failing at the end.
        max_age = random.choice((random.uniform(0.002, 0.04), random.uniform(0.04, 0.98)))
        min_age = 0.0 if random.random() < 0.3 else max_age * random.uniform(0.3, 0.97)
    text = None if sample.error is None else sample.error.replace(NUMBER_PLACEHOLDER, "100001")
    fingerprint = compute_fingerprint(
        text, cause=sample.cause, reason=int(sample.reason), message_type=sample.message_type
    )
    return SampleGroup(
        number=number,
        sample=sample,
        fingerprint=None if sample.is_external else fingerprint.value,
        version=None if sample.is_external else fingerprint.version,
        min_age=min_age,
        max_age=max_age,
    )


def _generate_errors() -> Iterator[SampleError]:
    """Yield an endless sequence of errors with distinct fingerprints."""
    for number in count():
        iteration, handler_index = divmod(number, len(_HANDLERS))
        # The offset makes each handler start at another exception. `variant` grows when the exceptions run out.
        variant, exception_index = divmod(iteration + handler_index * 7, len(_EXCEPTIONS))
        yield _build_error(_HANDLERS[handler_index], _EXCEPTIONS[exception_index], variant)


def _build_error(handler: _Handler, exception: _Exception, variant: int) -> SampleError:
    """Return the error of a handler that raises `exception`.

    `variant` selects the name of the traceback's innermost function, so that each variant has its own fingerprint.
    """
    repetition, function_index = divmod(variant, len(_INNER_FUNCTIONS))
    function = _INNER_FUNCTIONS[function_index]
    if repetition:
        function += f"_{repetition}"
    frames = [(handler.file, handler.function), (handler.file.replace("handlers", "rules"), function)]
    sample = SampleError(
        source=handler.source,
        message_type=handler.type,
        destination=handler.destination,
        perspective=handler.perspective,
        cause=exception.cause,
        reason=exception.reason,
        attempts=1 if exception.cause is Cause.TERMINAL else 10,
        error=format_traceback(exception.summary, frames, caused_by=exception.chained),
    )
    if handler.source == _BROKER:
        return replace(sample, cause=Cause.IMPORTED, reason=FailureReason.BROKER_DEAD_LETTER)
    return sample
