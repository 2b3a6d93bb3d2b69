"""The demo shop's projections.

The `reset` function of a perspective empties its table before the perspective is rebuilt.
"""

from django.db.models import F

from deadletters.standalone.demo.models import CustomerBalance, OrderTotal
from queues import Message, Subject, attributed, projects


@projects(
    "order_totals",
    "shop.OrderPlaced",
    independent_streams=True,  # Each order's events change only that order's row, so orders can run in parallel.
    reset=lambda: OrderTotal.objects.all().delete(),
    max_attempts=3,
)
def order_totals(message: Message) -> None:
    """Store an order's total. This deliberately fails for a gift order, whose event has no total."""
    event = message.payload
    with attributed(Subject("order", event["order_id"])):
        cents = event["total"]["cents"]
        OrderTotal.objects.update_or_create(
            order_id=event["order_id"], defaults={"cents": cents, "lines": event["lines"]}
        )


@projects(
    "customer_balances",
    "shop.PaymentReceived",
    independent_streams=False,  # Payments for different orders can change the same row, so apply one at a time.
    after_death="continue",  # Later events do not wait for an event that has become a dead letter.
    commutative=True,  # Payments can be added in any order.
    reset=lambda: CustomerBalance.objects.all().delete(),
    max_attempts=3,
)
def customer_balances(message: Message) -> None:
    """Add a payment to the customer's balance."""
    event = message.payload
    with attributed(Subject("customer", event["customer"]), Subject("order", event["order_id"])):
        cents = int(event["cents"])
        CustomerBalance.objects.get_or_create(customer=event["customer"], defaults={"cents": 0})
        CustomerBalance.objects.filter(customer=event["customer"]).update(cents=F("cents") + cents)
