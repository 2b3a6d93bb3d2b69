"""Handlers of the demo shop. Their bugs are deliberate.

Each order has a `scenario` that selects the failure to simulate. Some failures are permanent, and others clear with
time or on recovery. Most are raised in small helper functions so that the dashboard has realistic tracebacks to show.

Start with `orders`. An order then passes through `fraud` and `payments`. After that, two branches follow:

- `tax`, then `invoices`, then `mail`.
- `stock`, then `shipping` and `customs`.
"""

from deadletters.standalone.demo.handlers import (
    carts,
    customs,
    fraud,
    invoices,
    mail,
    orders,
    payments,
    projections,
    shipping,
    stock,
    tax,
)

__all__ = [
    "carts",
    "customs",
    "fraud",
    "invoices",
    "mail",
    "orders",
    "payments",
    "projections",
    "shipping",
    "stock",
    "tax",
]
