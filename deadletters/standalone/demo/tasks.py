"""Plain Celery tasks, whose failures the Celery connector captures."""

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
    """Fail while the loyalty service is down. Recovery succeeds once it is back."""
    with attributed(Subject("order", order_id), Subject("customer", customer), points=points):
        if is_down("loyalty service"):
            raise LoyaltyServiceError("The loyalty service answered 503 Service Unavailable")


@shared_task(name="shop.book_revenue")  # type: ignore[untyped-decorator]
def book_revenue(order_id: str, customer_id: str, country: str, cents: int) -> str:
    """Fail for orders from Japan. The task names no subjects, so they have to come from rules."""
    return f"Account {REVENUE_ACCOUNTS[country]}: {cents} cents from {customer_id} for order {order_id}"


@shared_task(name="shop.refresh_exchange_rate")  # type: ignore[untyped-decorator]
def refresh_exchange_rate(currency: str, *, response: str = '{"NOK": 0.085}') -> float:
    """Run every hour with the same argument, so an outage of the bank leaves identical calls."""
    return float(json.loads(response)[currency])


@shared_task(name="shop.build_sales_report")  # type: ignore[untyped-decorator]
def build_sales_report(country: str) -> str:
    """Never fail. In the demo's history, its worker was killed."""
    return f"sales-{country}.csv"
