"""The demo shop's tables. Two are maintained by perspectives."""

from django.db import models


class OrderTotal(models.Model):
    """The total of an order, maintained by the `order_totals` perspective."""

    order_id = models.TextField(primary_key=True)
    cents = models.BigIntegerField()
    lines = models.IntegerField()

    class Meta:
        db_table = "deadletters_demo_order_totals"
        constraints = [
            models.CheckConstraint(name="deadletters_demo_order_totals_have_lines", condition=models.Q(lines__gte=1))
        ]


class CustomerBalance(models.Model):
    """The sum of a customer's payments, maintained by the `customer_balances` perspective."""

    customer = models.TextField(primary_key=True)
    cents = models.BigIntegerField()

    class Meta:
        db_table = "deadletters_demo_customer_balances"
        constraints = [
            models.CheckConstraint(
                name="deadletters_demo_customer_balances_not_negative", condition=models.Q(cents__gte=0)
            )
        ]


class FailedOrder(models.Model):
    """An order whose payment has become a dead letter.

    The `fail_order` hook creates the row, and `charge_card` deletes it when the payment succeeds.
    """

    order_id = models.TextField(primary_key=True)
    reason = models.TextField()

    class Meta:
        db_table = "deadletters_demo_failed_orders"
