"""The code of each recipe solves its problem, and the warnings beside it are true."""

import json
import threading
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock
from uuid import uuid4

import httpx
import pytest
from celery import Celery, current_app
from django.db import connection, models
from django.test.utils import isolate_apps
from django.utils import timezone

from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.models.recovery import PolicyMode
from queues import Terminal, handles, send, testing
from queues.core.outcomes import FailureReason
from queues.core.sources import INBOX
from queues.drainer import drain_inline
from queues.models import InboxMessage
from tests.support.clock import advance
from tests.support.deploys import ORDER, Shop
from tests.support.host_project import read_guide_block
from tests.support.locking import run_concurrently
from tests.support.threads import TIMEOUT, drain_threaded
from tests.support.timeline import Timeline
from tests.support.waiting import create_policy

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


class Gateway:
    """A payment provider that charges the card, and then raises `error` if that is set."""

    def __init__(self):
        self.charges = []
        self.charges_by_key = {}
        self.error = None
        self.is_paid = True
        self.is_pending = False

    def find_charge(self, reference):
        return next((charge for charge in self.charges if charge.reference == reference), None)

    def create_charge(self, cents, reference, idempotency_key):
        if idempotency_key not in self.charges_by_key:
            charge = SimpleNamespace(cents=cents, reference=reference, is_paid=self.is_paid, is_pending=self.is_pending)
            self.charges.append(charge)
            self.charges_by_key[idempotency_key] = charge
        if self.error:
            raise self.error
        return self.charges_by_key[idempotency_key]


@pytest.fixture
def example_models():
    """Create the models that the recipes leave to the reader."""
    with isolate_apps("queues"):

        class Order(models.Model):
            status = models.TextField(default="new")
            reminder_id = models.UUIDField(null=True)

            class Meta:
                app_label = "queues"
                db_table = "test_recipe_orders"

        class Payment(models.Model):
            order = models.ForeignKey(Order, models.CASCADE)
            reference = models.UUIDField(default=uuid4)
            cents = models.IntegerField()
            status = models.TextField()

            class Meta:
                app_label = "queues"
                db_table = "test_recipe_payments"

        class Product(models.Model):
            name = models.TextField()

            class Meta:
                app_label = "queues"
                db_table = "test_recipe_products"

        class Export(models.Model):
            remaining_parts = models.IntegerField()

            class Meta:
                app_label = "queues"
                db_table = "test_recipe_exports"

    created = [Order, Payment, Product, Export]
    with connection.schema_editor() as editor:
        for model in created:
            editor.create_model(model)
    yield {model.__name__: model for model in created}
    with connection.schema_editor() as editor:
        for model in reversed(created):
            editor.delete_model(model)


@pytest.fixture
def load(example_models, monkeypatch):
    """Return a function that runs the blocks with the given titles, and returns their names as attributes."""
    # Unlike `shared_task`, this app does not register the examples with every other Celery app of the process.
    app = Celery(set_as_current=False)
    monkeypatch.setattr("celery.shared_task", lambda *args, **options: app.task(*args, shared=False, **options))

    def run(*titles, guide):
        namespace = {"__name__": "shop.handlers", "TIME_ZONE": "UTC", **example_models}
        namespace |= {"mailer": Mock(), "search": Mock(), "gateway": Gateway(), "storage": Mock()}
        namespace["importer"] = Mock()
        namespace["get_access_token"] = Mock(side_effect=lambda: uuid4().hex)
        for title in titles:
            exec(read_guide_block(title, guide), namespace)
        return SimpleNamespace(**namespace)

    return run


@pytest.fixture
def order(example_models):
    return example_models["Order"].objects.create()


def test_schedule_sends_its_message(load):
    (entry,) = load("Schedule", guide="schedules.md").CELERY_BEAT_SCHEDULE.values()

    current_app.tasks[entry["task"]].apply(kwargs=entry["kwargs"], throw=True)

    message = InboxMessage.objects.exclude(stream_id=None).get()
    assert (message.message_type, json.loads(message.event_data)) == ("carts.ClearOld", {"days": 30})


def test_scheduled_task_sends_one_message_for_each_day(load, monkeypatch):
    recipe = load("Scheduled task", guide="schedules.md")
    today = timezone.localdate()
    tomorrow = today + timedelta(days=1)

    for day in (today, today, tomorrow):
        monkeypatch.setattr(timezone, "localdate", Mock(return_value=day))
        recipe.queue_daily_report()

    days = [json.loads(message.event_data)["day"] for message in InboxMessage.objects.all()]
    assert sorted(days) == [today.isoformat(), tomorrow.isoformat()]


def test_unpaid_order_is_reminded_after_three_days(load, order):
    recipe = load("Reminder", guide="reminders.md")
    recipe.schedule_reminder(order)

    advance(hours=71)
    testing.drain()
    recipe.mailer.send_reminder.assert_not_called()

    advance(hours=2)
    testing.drain()
    recipe.mailer.send_reminder.assert_called_once_with(order)


def test_payment_cancels_the_reminder(load, order):
    recipe = load("Reminder", guide="reminders.md")
    recipe.schedule_reminder(order)

    recipe.mark_as_paid(recipe.Order.objects.get())

    assert not InboxMessage.objects.exists()


def test_reminder_that_is_too_late_to_cancel_sends_no_email(load, order):
    recipe = load("Reminder", guide="reminders.md")
    recipe.schedule_reminder(order)
    recipe.mailer.send_reminder.side_effect = ConnectionRefusedError
    advance(days=4)
    testing.drain()
    recipe.mailer.send_reminder.reset_mock()

    recipe.mark_as_paid(order)

    assert testing.drain(skip_delays=True).counts == {"success": 1}
    recipe.mailer.send_reminder.assert_not_called()


def test_every_change_reaches_the_index(load):
    recipe = load("Reindex", guide="bursts.md")

    for names in (["Mug"], ["Jug", "Pot", "Cup"], ["Mug"]):
        for name in names:
            recipe.Product.objects.update_or_create(pk=7, defaults={"name": name})
            recipe.queue_reindex(7)
        testing.drain(skip_delays=True)
    recipe.search.remove.assert_not_called()
    recipe.Product.objects.all().delete()
    recipe.queue_reindex(7)
    testing.drain(skip_delays=True)

    assert [call.args[0].name for call in recipe.search.index.call_args_list] == ["Mug", "Cup", "Mug"]
    recipe.search.remove.assert_called_once_with(7)


def test_only_messages_of_the_same_product_share_a_stream(load):
    recipe = load("Reindex", guide="bursts.md")

    for product_id in (7, 7, 8):
        recipe.queue_reindex(product_id)

    assert InboxMessage.objects.exclude(stream_id=None).count() == 3
    assert InboxMessage.objects.values("stream_id").distinct().count() == 2


def test_message_for_now_waits_behind_one_for_tomorrow(load):
    load("Reindex", guide="bursts.md")
    send("search.Reindex", {"product_id": 7}, stream="search-7", delay=timedelta(days=1))
    send("search.Reindex", {"product_id": 7}, stream="search-7")

    assert testing.drain().counts == {}

    advance(hours=25)
    assert testing.drain().counts == {"success": 1, "superseded": 1}


def test_id_of_a_finished_message_drops_a_later_message_of_its_type(load):
    load("Reindex", guide="bursts.md")
    receipt = send("search.Reindex", {"product_id": 7}, message_id=uuid4())
    testing.drain()

    send("search.Reindex", {"product_id": 8}, message_id=receipt.message_id)

    assert not InboxMessage.objects.exists()


@pytest.mark.parametrize(("is_paid", "status"), [(True, "paid"), (False, "declined")])
def test_each_payment_gets_its_own_charge(load, order, is_paid, status):
    recipe = load("Charge", guide="payments.md")
    recipe.gateway.is_paid = is_paid
    recipe.start_payment(order, 5000)
    recipe.start_payment(order, 700)

    testing.drain()

    assert sorted(charge.cents for charge in recipe.gateway.charges) == [700, 5000]
    assert {payment.status for payment in recipe.Payment.objects.all()} == {status}


@pytest.mark.parametrize(("has_lookup", "charge_count"), [(True, 1), (False, 2)])
def test_lookup_prevents_a_second_charge_after_the_key_has_expired(load, order, operator, has_lookup, charge_count):
    recipe = load("Charge", guide="payments.md")
    gateway = recipe.gateway
    gateway.error = TimeoutError()
    gateway.find_charge = Mock(return_value=None)  # The provider does not list the charge yet.
    recipe.start_payment(order, 5000)
    testing.drain(skip_delays=True)
    assert len(gateway.charges) == 1

    gateway.error = None
    gateway.charges_by_key.clear()
    if has_lookup:
        del gateway.find_charge
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
    testing.drain()

    assert len(gateway.charges) == charge_count
    assert recipe.Payment.objects.get().status == "paid"


@pytest.mark.parametrize(("is_paid", "status"), [(True, "paid"), (False, "declined")])
def test_payment_is_pending_until_its_charge_has_settled(load, order, is_paid, status):
    recipe = load("Charge", guide="payments.md")
    recipe.gateway.is_paid = False
    recipe.gateway.is_pending = True
    recipe.start_payment(order, 5000)
    testing.drain()
    assert recipe.Payment.objects.get().status == "pending"

    (charge,) = recipe.gateway.charges
    charge.is_paid = is_paid
    charge.is_pending = False
    testing.drain(skip_delays=True)

    assert recipe.Payment.objects.get().status == status
    assert recipe.gateway.charges == [charge]


def test_charge_that_never_settles_becomes_a_letter_about_its_order(load, order):
    recipe = load("Charge", guide="payments.md")
    recipe.gateway.is_paid = False
    recipe.gateway.is_pending = True
    recipe.start_payment(order, 5000)

    testing.drain(skip_delays=True)

    assert DeadLetter.objects.get().failure_detail["subjects"] == [{"type": "order", "id": str(order.pk)}]
    assert recipe.Payment.objects.get().status == "pending"
    assert len(recipe.gateway.charges) == 1


def test_payment_that_is_no_longer_pending_is_not_charged(load, order):
    recipe = load("Charge", guide="payments.md")
    recipe.start_payment(order, 5000)
    recipe.Payment.objects.update(status="cancelled")

    assert testing.drain().counts == {"success": 1}
    assert recipe.gateway.charges == []


@pytest.mark.parametrize("error", [ConnectionRefusedError(), KeyError("total")], ids=["outage", "bug"])
@pytest.mark.parametrize(("is_manual", "status"), [(False, RecoveryStatus.RECOVERED), (True, RecoveryStatus.PENDING)])
def test_manual_policy_stops_recoveries_after_an_outage_and_a_deploy(settings, error, is_manual, status):
    if is_manual:
        create_policy(message_type=ORDER, mode=PolicyMode.MANUAL)
    shop = Shop(settings, Timeline(), max_attempts=2)
    shop.error = error
    shop.order()

    shop.deploy("1.1", minutes=4)

    assert DeadLetter.objects.get().recovery_status == status


@pytest.fixture
def warehouse(load, settings, monkeypatch):
    """Load the recipe for an HTTP service, which records its `requests` and replies with `status` and `code`."""
    service = SimpleNamespace(requests=[], status=201, code="")

    def reply(request):
        service.requests.append(request)
        return httpx.Response(service.status, json={"code": service.code})

    settings.WAREHOUSE_URL = "http://127.0.0.1/shipments"
    load("Post", guide="http-services.md")
    with httpx.Client(transport=httpx.MockTransport(reply)) as client:
        monkeypatch.setattr(httpx, "post", client.post)
        yield service


@pytest.mark.parametrize(
    ("status", "code", "outcome"),
    [
        (201, "", "success"),
        (409, "shipment_exists", "success"),
        (409, "request_in_progress", "failure"),
        (422, "", "terminal"),
        (401, "", "failure"),
        (503, "", "failure"),
    ],
)
def test_response_of_the_http_service_decides_the_outcome(warehouse, status, code, outcome):
    warehouse.status, warehouse.code = status, code
    send("warehouse.CreateShipment", {"order_id": 7})

    assert testing.drain().counts == {outcome: 1}
    assert json.loads(warehouse.requests[0].content) == {"order_id": 7}


def test_each_retry_of_a_request_has_a_new_token_and_the_same_idempotency_key(warehouse):
    warehouse.status = 503
    receipt = send("warehouse.CreateShipment", {"order_id": 7}, max_attempts=3)

    testing.drain(skip_delays=True)

    assert len({request.headers["Authorization"] for request in warehouse.requests}) == 3
    assert {request.headers["Idempotency-Key"] for request in warehouse.requests} == {str(receipt.message_id)}
    assert DeadLetter.objects.get().failure_reason == FailureReason.THROTTLED


@pytest.fixture
def crm(load, settings, monkeypatch):
    """Load the recipe for a rate limit, with an API that accepts `quota` more requests and then answers 429."""
    service = SimpleNamespace(quota=0, retry_after="60", accepted=[], refusal_count=0)

    def reply(request):
        if service.quota == 0:
            service.refusal_count += 1
            return httpx.Response(429, headers={"Retry-After": service.retry_after})
        service.quota -= 1
        service.accepted.append(json.loads(request.content)["customer_id"])
        return httpx.Response(200)

    settings.CRM_URL = "http://127.0.0.1/customers"
    service.queue_customer_sync = load("Rate limit", guide="rate-limits.md").queue_customer_sync
    with httpx.Client(transport=httpx.MockTransport(reply)) as client:
        monkeypatch.setattr(httpx, "post", client.post)
        yield service


@pytest.mark.parametrize("retry_after", ["60", "Mon, 04 Jan 2027 12:00:00 GMT", ""])
def test_backlog_finishes_with_one_refused_request_in_each_minute(crm, retry_after):
    crm.retry_after = retry_after
    for customer_id in range(30):
        crm.queue_customer_sync(customer_id)

    for _ in range(6):
        crm.quota = 5
        testing.drain()
        advance(seconds=61)

    assert crm.accepted == list(range(30))
    assert crm.refusal_count == 5
    assert not InboxMessage.objects.exists()
    assert not DeadLetter.objects.exists()


def test_backlog_outlasts_more_refusals_than_the_setting_max_delays_allows(crm, configure):
    configure(MAX_DELAYS=2)
    crm.queue_customer_sync(7)
    crm.queue_customer_sync(8)
    for _ in range(4):
        assert testing.drain().counts == {"delayed": 1}
        advance(seconds=61)

    crm.quota = 2
    testing.drain()

    assert crm.accepted == [7, 8]


def test_backlog_continues_after_a_refused_customer(load, settings, monkeypatch):
    settings.CRM_URL = url = "http://127.0.0.1/customers"
    responses = [httpx.Response(status, request=httpx.Request("POST", url)) for status in (422, 200)]
    monkeypatch.setattr(httpx, "post", Mock(side_effect=responses))
    recipe = load("Rate limit", guide="rate-limits.md")
    recipe.queue_customer_sync(7)
    recipe.queue_customer_sync(8)

    assert testing.drain().counts == {"terminal": 1, "success": 1}


def test_import_of_a_tenant_continues_after_a_terminal_error(load):
    recipe = load("Tenants", guide="tenants.md")
    recipe.importer.import_row.side_effect = [Terminal("No such column"), None]
    recipe.queue_import("acme", 1)
    recipe.queue_import("acme", 2)

    assert testing.drain().counts == {"terminal": 1, "success": 1}


def test_next_burst_runs_after_a_terminal_error(load):
    recipe = load("Reindex", guide="bursts.md")
    recipe.search.remove.side_effect = [Terminal("No such index"), None]

    for outcome in ("terminal", "success"):
        recipe.queue_reindex(7)
        assert testing.drain(skip_delays=True).counts == {outcome: 1}


def test_next_scheduled_run_happens_after_a_terminal_error(load):
    (entry,) = load("Schedule", guide="schedules.md").CELERY_BEAT_SCHEDULE.values()
    clear_carts = Mock(side_effect=[Terminal("No such table"), None])
    handles("carts.ClearOld")(lambda message: clear_carts())

    for outcome in ("terminal", "success"):
        current_app.tasks[entry["task"]].apply(kwargs=entry["kwargs"], throw=True)
        assert testing.drain().counts == {outcome: 1}


def test_tenant_does_not_wait_for_the_older_backlog_of_another(load):
    small_tenant_has_run = threading.Event()

    def import_row(tenant_id, row_id):
        if tenant_id == "small":
            small_tenant_has_run.set()
        # Each row of the large tenant keeps its thread until the small tenant has had one.
        assert small_tenant_has_run.wait(TIMEOUT)

    recipe = load("Tenants", guide="tenants.md")
    recipe.importer.import_row.side_effect = import_row
    for row_id in range(20):
        recipe.queue_import("large", row_id)
    recipe.queue_import("small", 0)

    assert drain_threaded().counts == {"success": 21}


def test_last_step_is_sent_once_after_the_failed_part_is_recovered(load, operator):
    def fail_on_one_part(export_id, part):
        if part == 1:
            raise KeyError("column")

    recipe = load("Parts", guide="parallel-parts.md")
    last_steps = InboxMessage.objects.filter(message_type="exports.Email")
    recipe.storage.write_part.side_effect = fail_on_one_part
    recipe.start_export(3)
    testing.drain(skip_delays=True)
    assert not last_steps.exists()

    recipe.storage.write_part.side_effect = None
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
    testing.drain()

    assert last_steps.count() == 1


@pytest.fixture
def long_job(load):
    """Start the recipe's job, with 250 products whose primary keys count from 1."""
    recipe = load("Long job", guide="throughput.md")
    recipe.Product.objects.bulk_create(recipe.Product(pk=pk) for pk in range(1, 251))
    send("search.IndexProducts", {"after": 0})
    return recipe


def list_indexed_ids(recipe):
    return [call.args[0].pk for call in recipe.search.index.call_args_list]


def test_long_job_continues_with_its_next_part_after_a_deploy(long_job, settings):
    drain_inline(INBOX, should_stop=lambda: long_job.search.index.called)
    assert list_indexed_ids(long_job) == list(range(1, 101))

    settings.QUEUES = {**settings.QUEUES, "GENERATION": "next"}
    testing.drain()

    assert list_indexed_ids(long_job) == list(range(1, 251))
    assert not InboxMessage.objects.exists()


def test_long_job_repeats_only_its_failed_part_once_that_is_recovered(long_job, operator):
    def fail_in_second_part(product):
        if product.pk == 150:
            raise Terminal("No such field")

    long_job.search.index.side_effect = fail_in_second_part
    assert testing.drain().counts == {"success": 1, "terminal": 1}

    long_job.search.index.side_effect = None
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
    testing.drain()

    assert list_indexed_ids(long_job) == [*range(1, 151), *range(101, 251)]


def test_decorator_below_handles_runs_around_the_handler():
    time_zones = []
    gateway = SimpleNamespace(send_mail=lambda payload: time_zones.append(timezone.get_current_timezone_name()))
    exec(read_guide_block("Decorator", "handlers.md"), {"__name__": "shop.handlers", "gateway": gateway})
    send("mail.SendReceipt", {"time_zone": "Asia/Tokyo"})

    testing.drain()

    assert time_zones == ["Asia/Tokyo"]


def test_old_task_forwards_its_call_to_the_handler(load, order):
    recipe = load("Moved handler", "Forwarding task", guide="move-a-task.md")

    recipe.send_invoice.apply([order.pk], throw=True)
    recipe.mailer.send_invoice.assert_not_called()

    testing.drain()
    recipe.mailer.send_invoice.assert_called_once_with(order)


def test_task_that_a_moved_handler_starts_sees_its_writes(load, order):
    statuses = []

    def read_status():
        statuses.append(type(order).objects.get(pk=order.pk).status)

    def save_and_start_task(order):
        order.status = "invoiced"
        order.save()
        run_concurrently(read_status)  # Like a Celery task, this has its own connection.

    recipe = load("Moved handler", "Forwarding task", guide="move-a-task.md")
    recipe.mailer.send_invoice.side_effect = save_and_start_task
    recipe.send_invoice(order.pk)

    testing.drain()

    assert statuses == ["invoiced"]


def test_moved_handler_is_retried_and_keeps_the_writes_of_failed_attempts(load, order):
    def fail_after_writing(order):
        order.status = "invoiced"
        order.save()
        raise KeyError("address")

    recipe = load("Moved handler", "Forwarding task", guide="move-a-task.md")
    recipe.mailer.send_invoice.side_effect = fail_after_writing
    recipe.send_invoice(order.pk)

    testing.drain(skip_delays=True)

    order.refresh_from_db()
    assert order.status == "invoiced"
    assert recipe.mailer.send_invoice.call_count == 5
    assert DeadLetter.objects.get().message_type == "shop.SendInvoice"
