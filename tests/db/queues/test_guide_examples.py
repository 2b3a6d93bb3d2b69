"""The Python examples in the guides to the built-in queues do what the guides say."""

from unittest.mock import Mock

import pytest
from django.db import connection, models
from django.test.utils import isolate_apps

from deadletters.models import DeadLetter
from deadletters.recovery import pausing
from queues import send, testing
from queues.core.outcomes import ErrorAction, classify_error
from queues.models import InboxMessage
from queues.perspectives import subscribe
from tests.support.host_project import read_guide_block
from tests.support.timeline import Timeline

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


class InvalidCard(Exception):
    pass


@pytest.fixture
def example_models():
    """Create the models that the guides leave to the reader."""
    with isolate_apps("queues"):

        class Order(models.Model):
            status = models.TextField()
            address = models.TextField(default="")

            class Meta:
                app_label = "queues"
                db_table = "test_guide_orders"

        class OrderTotal(models.Model):
            stream_id = models.UUIDField()
            cents = models.IntegerField()

            class Meta:
                app_label = "queues"
                db_table = "test_guide_totals"

    with connection.schema_editor() as editor:
        editor.create_model(Order)
        editor.create_model(OrderTotal)
    yield {"Order": Order, "OrderTotal": OrderTotal}
    with connection.schema_editor() as editor:
        editor.delete_model(Order)
        editor.delete_model(OrderTotal)


@pytest.fixture
def gateway():
    return Mock(InvalidCard=InvalidCard, charge=Mock(return_value="paid"))


@pytest.fixture
def run_examples(example_models, gateway):
    """Return a function that runs a page's examples in the test's one namespace, and returns that namespace."""
    namespace = {"__name__": "shop.handlers", "gateway": gateway, "send": send, **example_models}

    def run(page, *titles, **variables):
        namespace.update(variables)
        for title in titles:
            exec(read_guide_block(title, page), namespace)
        return namespace

    return run


@pytest.fixture
def order(run_examples):
    """An order whose message is queued for the guide's handler and hook."""
    run_examples("handlers.md", "Handler")
    run_examples("hooks.md", "Hook")
    return run_examples("sending.md", "Send")["order"]


def test_handler_pays_the_order(order):
    testing.drain()

    order.refresh_from_db()
    assert order.status == "paid"


@pytest.mark.parametrize("status", ["paid", "shipped", "cancelled"])
def test_handler_does_not_charge_an_order_that_needs_no_payment(order, gateway, status):
    order.status = status
    order.save()

    assert testing.drain().counts == {"success": 1}
    gateway.charge.assert_not_called()


def test_handler_keeps_a_change_that_was_made_during_the_charge(order, gateway):
    def change_address(*args, **kwargs):
        type(order).objects.update(address="12 Mill Lane")
        return "paid"

    gateway.charge.side_effect = change_address

    testing.drain()

    order.refresh_from_db()
    assert order.status == "paid"
    assert order.address == "12 Mill Lane"


def test_declined_card_becomes_a_letter_about_its_order_and_runs_the_hook(order, gateway):
    gateway.charge.return_value = "declined"

    testing.drain()

    letter = DeadLetter.objects.get()
    order.refresh_from_db()
    assert letter.cause == "terminal"
    assert letter.failure_detail["subjects"] == [{"type": "order", "id": str(order.pk)}]
    assert order.status == "payment_failed"


def test_order_is_retrying_while_a_policy_waits_for_the_gateway(order, gateway):
    gateway.charge.side_effect = ConnectionRefusedError
    testing.drain(skip_delays=True)
    order.refresh_from_db()
    assert order.status == "payment_retrying"

    gateway.charge.side_effect = None
    Timeline().run(3)

    order.refresh_from_db()
    assert order.status == "paid"


def test_order_fails_when_its_policy_has_no_recovery_left(order, gateway):
    gateway.charge.side_effect = TimeoutError
    statuses = []

    for _ in range(4):
        testing.drain(skip_delays=True)
        order.refresh_from_db()
        statuses.append(order.status)
        Timeline().run(240, step=120)

    assert statuses == [*["payment_retrying"] * 3, "payment_failed"]


@pytest.mark.parametrize(
    ("error", "status"), [(ConnectionRefusedError, "payment_retrying"), (KeyError, "payment_failed")]
)
def test_pause_does_not_change_whether_a_recovery_is_scheduled(order, gateway, operator, error, status):
    pausing.pause(user=operator)
    gateway.charge.side_effect = error

    testing.drain(skip_delays=True)

    order.refresh_from_db()
    assert order.status == status


def test_late_hook_does_not_change_a_paid_order(order):
    testing.drain()

    testing.run_hook("payments.ChargeCard", {"order_id": order.pk}, is_recovery_scheduled=True)

    order.refresh_from_db()
    assert order.status == "paid"


def test_pending_charge_runs_again_with_the_same_key(order, gateway):
    gateway.charge.side_effect = ["pending", "paid"]

    report = testing.drain(skip_delays=True)

    assert report.counts == {"delayed": 1, "success": 1}
    assert len({call.kwargs["idempotency_key"] for call in gateway.charge.call_args_list}) == 1


@pytest.mark.usefixtures("order")
def test_timeout_is_retried_up_to_the_handlers_cap(gateway):
    gateway.charge.side_effect = TimeoutError

    testing.drain(skip_delays=True)

    assert gateway.charge.call_count == 5
    assert DeadLetter.objects.get().cause == "attempts_exhausted"


@pytest.mark.parametrize(("error", "action"), [(InvalidCard, ErrorAction.TERMINAL), (TimeoutError, ErrorAction.RETRY)])
def test_classifier_makes_only_its_exception_terminal(run_examples, error, action):
    classify = run_examples("retries.md", "Classifier")["classify"]

    assert classify_error(error(), [classify]).action is action


def test_messages_share_their_stream(run_examples):
    run_examples("sending.md", "Stream")

    first, second = InboxMessage.objects.all()
    assert first.stream_id is not None
    assert second.stream_id == first.stream_id


def test_duplicate_is_ignored(run_examples):
    receipt = run_examples("sending.md", "Duplicates", "Duplicates", event={"id": "evt-1"})["receipt"]

    assert not receipt.is_new
    assert InboxMessage.objects.count() == 1


def test_renamed_type_reaches_the_handler(run_examples, example_models):
    order = example_models["Order"].objects.create(status="new")
    send("shop.Charge", {"order_id": order.pk})
    run_examples("handlers.md", "Handler")
    run_examples("changes.md", "Rename")

    testing.drain()

    order.refresh_from_db()
    assert order.status == "paid"


def test_example_test_of_a_handler_passes(run_examples, order, gateway):
    gateway.charge.return_value = "declined"

    run_examples("testing.md", "Test a handler")["test_declined_card_is_not_retried"](order)


def test_example_test_of_a_flow_passes(run_examples, example_models):
    order = example_models["Order"].objects.create(status="new")
    run_examples("handlers.md", "Handler")

    run_examples("testing.md", "Test a flow")["test_order_is_paid"](order)


def test_published_message_has_a_route(run_examples, configure):
    configure(**run_examples("outbox.md", "Routes", QUEUES={})["QUEUES"])
    run_examples("outbox.md", "Publish")

    (message,) = testing.drain().published

    assert (message.destination, message.payload) == ("warehouse.orders", {"order_id": 1042})


def test_perspective_adds_up_the_existing_events(run_examples, example_models):
    run_examples("perspectives.md", "Append", "Perspective")
    subscribe()

    testing.drain()

    assert example_models["OrderTotal"].objects.get().cents == 5700


def test_reminder_is_cancelled(run_examples):
    assert run_examples("sending.md", "Cancel")["is_cancelled"]
    assert not InboxMessage.objects.exists()


def test_each_handler_has_its_own_backoff(run_examples, gateway):
    run_examples("retries.md", "Backoff")
    gateway.send_mail.side_effect = gateway.post.side_effect = ConnectionRefusedError
    send("webhooks.Deliver", {})
    send("mail.SendLoginCode", {})

    report = testing.drain(skip_delays=True)

    assert len(report.failures) == 20
    assert [failure.type for failure in report.failures[-8:]] == ["webhooks.Deliver"] * 8
