"""The demo shop's plain Celery tasks. They fail on purpose, and the Celery connector captures their failures."""

import json

from celery import shared_task

from deadletters.standalone.demo.outages import is_down
from queues import Subject, attributed

REVENUE_ACCOUNTS = {"CH": "3200", "NO": "3210"}  # Deliberate bug: the shop also sells to Japan.


class LoyaltyServiceError(Exception):
    pass


@shared_task(  # type: ignore[untyped-decorator]
    name="shop.award_loyalty_points", autoretry_for=[LoyaltyServiceError], max_retries=2, default_retry_delay=1
)
def award_loyalty_points(order_id: str, *, customer: str, points: int) -> None:
    """Pretend to award loyalty points. The task fails while the simulated loyalty service is down."""
    with attributed(Subject("order", order_id), Subject("customer", customer), points=points):
        if is_down("loyalty service"):
            raise LoyaltyServiceError("The loyalty service answered 503 Service Unavailable")


@shared_task(name="shop.book_revenue")  # type: ignore[untyped-decorator]
def book_revenue(order_id: str, customer_id: str, country: str, cents: int) -> str:
    """Pretend to book an order's revenue. The task fails for orders from Japan, which has no revenue account.

    The task deliberately does not name the affected order with `attributed()`. It demonstrates the alternative: a
    `SubjectRule` in the dashboard, which reads the order's ID from the task's arguments.
    """
    return f"Account {REVENUE_ACCOUNTS[country]}: {cents} cents from {customer_id} for order {order_id}"


@shared_task(name="shop.refresh_exchange_rate")  # type: ignore[untyped-decorator]
def refresh_exchange_rate(currency: str, *, response: str = '{"NOK": 0.085}') -> float:
    """Return a currency's exchange rate from `response`, which stands in for the reply of a bank.

    In the demo's history, this task runs hourly with the same argument. An outage of the bank therefore leaves several
    letters for identical calls.
    """
    return float(json.loads(response)[currency])


@shared_task(name="shop.build_sales_report")  # type: ignore[untyped-decorator]
def build_sales_report(country: str) -> str:
    """Pretend to build a sales report. The demo's history uses this task to show calls lost in a worker crash."""
    return f"sales-{country}.csv"
