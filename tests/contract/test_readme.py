"""The README's examples do what the README says."""

import re
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from deadletters.models import DeadLetter
from queues import send, testing
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support.host_project import read_guide_block

README = (Path(__file__).parents[2] / "README.md").read_text()
CELERY_SETTING, HANDLER, CONNECT_CLIENT = re.findall(r"^```python\n(.*?)^```", README, re.MULTILINE | re.DOTALL)


@pytest.fixture
def gateway(db, handlers, monkeypatch):
    """Register the README's handler, send its message, and return the payment gateway that the handler calls."""
    gateway = SimpleNamespace(replies=[], keys=Counter())

    def charge(order_id, idempotency_key):
        gateway.keys[idempotency_key] += 1
        if not gateway.replies:
            raise ConnectionError("The bank is down")
        return gateway.replies.pop(0)

    gateway.charge = charge
    monkeypatch.setitem(sys.modules, "billing", SimpleNamespace(gateway=gateway))
    exec(HANDLER, {"__name__": "billing.handlers"})
    (call,) = re.findall(r"`queues\.(send\(.*?\))`", README)
    exec(call, {"send": send})
    return gateway


@pytest.mark.parametrize(("replies", "cause", "calls"), [(["declined"], "terminal", 1), ([], "attempts_exhausted", 5)])
def test_failure_leaves_a_letter_about_the_order(gateway, replies, cause, calls):
    gateway.replies = list(replies)

    testing.drain(skip_delays=True)

    letter = DeadLetter.objects.get()
    assert letter.cause == cause
    assert letter.failure_detail["subjects"] == [{"type": "order", "id": "42"}]
    assert list(gateway.keys.values()) == [calls]


def test_delivery_log_has_each_failed_attempt(gateway):
    testing.drain(skip_delays=True)

    assert sorted(DeliveryLogEntry.objects.values_list("attempt", flat=True)) == [1, 2, 3, 4, 5]


def test_successful_payment_leaves_no_letter(gateway):
    gateway.replies = ["paid"]

    testing.drain(skip_delays=True)

    assert list(gateway.keys.values()) == [1]
    assert not InboxMessage.objects.exists()
    assert not DeadLetter.objects.exists()


def test_celery_setting_is_that_of_the_guide():
    """`test_celery_guide.py` runs the guide's setting with a real worker, and recovers its task."""
    assert read_guide_block("settings.py", "celery.md") == CELERY_SETTING


def test_client_example_is_that_of_the_guide():
    """`test_deploy_guide.py` runs the guide's lines and variables against `deadletters run`."""
    assert read_guide_block("Connect the app", "deploy.md") == CONNECT_CLIENT
    for variable in re.findall(r"(\w+)=", read_guide_block("Worker variables", "deploy.md")):
        assert f"`{variable}`" in README
