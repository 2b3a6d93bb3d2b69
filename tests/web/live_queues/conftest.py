"""A shop with real handlers and every default, whose mails fail on request."""

from collections import Counter

import pytest

from queues import Delay, Subject, attributed, handles, send
from tests.support.draining import drain
from tests.support.html import get_form_data

MAIL, SHIP = "shop.SendMail", "shop.SendParcel"


class Shop:
    """Counts the orders for which each type was handled. The mail handler fails while `make_error` is set."""

    def __init__(self, **mail_options):
        self.make_error, self.mailed, self.shipped = None, Counter(), Counter()
        handles(MAIL, **mail_options)(self.handle_mail)
        handles(SHIP)(lambda message: self.shipped.update([message.payload["order"]]))

    def handle_mail(self, message):
        with attributed(Subject("order", message.payload["order"])):
            if self.make_error:
                raise self.make_error()
        self.mailed[message.payload["order"]] += 1

    def mail(self, order, *, customer="ann", stream=None, **payload):
        return send(MAIL, {"order": order, "customer": customer, **payload}, stream=stream).message_id

    def ship(self, order, *, stream=None):
        return send(SHIP, {"order": order}, stream=stream).message_id

    def fail(self, make_error=lambda: KeyError("total")):
        """Let the due mails fail once."""
        self.make_error = make_error
        drain()
        self.make_error = None

    def delay(self):
        self.fail(lambda: Delay(3600))


@pytest.fixture
def shop(db, handlers):
    return Shop()


@pytest.fixture
def confirm(page):
    """Return a function that opens the confirmation of an action on checked messages, or on all that match a query."""

    def open_confirmation(action, query="", *, ids=None, source="inbox", client=page):
        data = {"scope": "matching"} if ids is None else {"scope": "selected", "message": ids}
        return client.post(f"/queues/{source}/many", {"action": action, "filter": query, **data})

    return open_confirmation


@pytest.fixture
def submit(page):
    """Return a function that submits a confirmation or a progress page, which acts on one batch."""

    def submit_form(response, *, client=page, reason="wrong mail"):
        return client.post("/queues/many", get_form_data(response) | {"reason": reason})

    return submit_form
