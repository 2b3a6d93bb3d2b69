"""The demo shop's scenarios produce the intended dead letters."""

from collections.abc import Callable
from itertools import islice
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.client.messaging.routes import list_routes
from deadletters.connectors.base import Batch
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.registry import get_connectors
from deadletters.letters.queries.common_attributes import get_report
from deadletters.models import DeadLetter, FailureGroup, RecoveryStatus
from deadletters.standalone import commands
from deadletters.standalone.demo import history, outages
from deadletters.standalone.demo.management.commands.demo_shop import DEFAULT_RATE, MESSAGES_PER_ORDER
from deadletters.standalone.demo.models import CustomerBalance, FailedOrder, OrderTotal
from deadletters.standalone.demo.orders import ORDERS_PER_FAILURE, SCENARIOS, generate_orders
from deadletters.standalone.demo.tasks import award_loyalty_points, book_revenue
from deadletters.web.overview.backlog import MAX_GROUPS, get_backlog
from queues import attribution, send
from queues.maintenance.stats import get_stats
from tests.support.draining import drain
from tests.support.timeline import Timeline

pytestmark = pytest.mark.django_db

SOURCES = ("wh_inbox", "wh_outbox", "wh_perspective_events")
NO_OUTAGE = 3 * 60.0
WAREHOUSE_OUTAGE = outages.OUTAGES["warehouse north"].start * 60.0
BUGGY_RELEASE = outages.RELEASE_MINUTES * 60.0 + 60 * 1


@pytest.fixture(autouse=True)
def set_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Return a function that sets the outage clock."""

    def set_clock(now: float) -> None:
        monkeypatch.setattr(outages, "_now", lambda timestamp: now if timestamp is None else timestamp)

    set_clock(NO_OUTAGE)
    return set_clock


def process_orders(orders: list[dict[str, Any]]) -> None:
    for order in orders:
        send("shop.PlaceOrder", order, stream=f"order-{order['order_id']}")
    drain_all()


def drain_all() -> None:
    """Drain every queue until only blocked messages remain, skipping retry delays."""
    for _ in range(60):
        for source in SOURCES:
            drain(source)
        with connection.cursor() as cursor:
            for source in SOURCES:
                cursor.execute(f"UPDATE {source} SET scheduled_for = now() - interval '1 second'")
            cursor.execute("UPDATE wh_streams SET due_at = now() - interval '1 second' WHERE due_at > now()")
        if all(source.counters.depth == source.states.blocked for source in get_stats().sources):
            return
    pytest.fail("The queues did not drain.")


def build_order(scenario: str, number: int = 1, **overrides: Any) -> dict[str, Any]:
    order = next(islice(generate_orders(1), number, None))
    address = {**order["address"], "country": "NO"}
    return {**order, "scenario": scenario, "warehouse": "south", "address": address, **overrides}


def get_letters(**filters: Any) -> list[DeadLetter]:
    return list(DeadLetter.objects.filter(**filters).defer("envelope"))


def test_successful_order_creates_no_letter() -> None:
    process_orders([build_order("success")])

    assert get_letters() == []
    assert OrderTotal.objects.count() == CustomerBalance.objects.count() == 1


@pytest.mark.sweep
@pytest.mark.parametrize("scenario", sorted(set(SCENARIOS) - {"bank pending", "flaky gateway"}))
def test_failure_scenario_creates_letter(scenario: str, set_time: Callable[[float], None]) -> None:
    if scenario == "discount invoice":
        set_time(BUGGY_RELEASE)

    process_orders([build_order(scenario)])

    assert get_letters(), scenario


@pytest.mark.sweep
@pytest.mark.parametrize("scenario", ["bank pending", "flaky gateway"])
def test_transient_scenario_creates_no_letter(scenario: str) -> None:
    process_orders([build_order(scenario)])

    assert get_letters() == []


@pytest.mark.slow
def test_deploy_is_still_the_first_of_a_few_groups_after_an_hour(set_time, settings) -> None:
    connectors = {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": connectors}
    history.create_history()
    orders = generate_orders(1)
    timeline = Timeline()
    step_minutes = 5
    orders_per_step = round(step_minutes * 60 * DEFAULT_RATE / MESSAGES_PER_ORDER)

    def place_orders() -> None:
        set_time(timeline.minute * 60.0)
        for index, order in enumerate(islice(orders, orders_per_step)):
            # Other orders fail only during an outage, and all in the same way. A few of them are enough.
            if order["scenario"] != "success" or index in (1, 3):
                send("shop.PlaceOrder", order, stream=f"order-{order['order_id']}")
            report_booking(order)

    timeline.run(60, place_orders, step=step_minutes)
    timeline.work()

    backlog = get_backlog(now=timezone.now(), limit=MAX_GROUPS)
    assert DeadLetter.objects.filter(source_table="wh_outbox").exists()
    errors = [row.group.title for row in backlog.needing_attention]
    assert len(errors) <= 15, errors
    assert "RateExpired" in errors[0], errors


@pytest.mark.slow
def test_history_points_at_the_variable_that_caused_the_deploys_failures() -> None:
    history.create_history()

    group = FailureGroup.objects.get(title__contains="RateExpired")
    report = get_report(LetterFilter.parse({"group": str(group.pk)}), now=timezone.now())

    assert [row.field.rpartition(".")[2] for row in report.statement] == ["valid_until"]
    assert not DeadLetter.objects.filter(diagnostics__icontains="expired tax rate").exists()


def report_booking(order: dict[str, Any]) -> None:
    """Run an order's `book_revenue` task, and store its failure as a worker would."""
    args = order["order_id"], order["customer"], order["address"]["country"], 100
    if book_revenue.apply(args).failed():
        now = timezone.now()
        failure = history._capture_failure(book_revenue, *args)
        message = history._describe_task(book_revenue, args, failure, now, now)
        store_records(get_connectors()["celery"], Batch(messages=[message]))


def test_unknown_destination_creates_outbox_letter() -> None:
    process_orders([build_order("misspelt destination")])

    (letter,) = get_letters(source_table="wh_outbox")
    assert letter.destination == "shop.warehosue"


def test_invalid_event_creates_perspective_letter() -> None:
    process_orders([build_order("gift")])

    (letter,) = get_letters(source_table="wh_perspective_events")
    assert letter.perspective_name == "order_totals"


def test_recovery_succeeds_after_outage(set_time: Callable[[float], None]) -> None:
    set_time(WAREHOUSE_OUTAGE)
    process_orders([build_order("success", warehouse="north")])
    (letter,) = get_letters()
    assert "WarehouseUnreachable" in (letter.error_text or "")

    set_time(NO_OUTAGE)
    recover(letter)

    letter.refresh_from_db(fields=["recovery_status"])
    assert letter.recovery_status == RecoveryStatus.RECOVERED


def test_recovery_succeeds_only_after_fixed_release(set_time: Callable[[float], None]) -> None:
    set_time(BUGGY_RELEASE)
    process_orders([build_order("discount invoice")])
    (letter,) = get_letters()
    recover(letter)
    assert DeadLetter.objects.get(pk=letter.pk).occurrence_count == 2

    set_time(NO_OUTAGE)
    recover(letter)

    letter.refresh_from_db(fields=["recovery_status"])
    assert letter.recovery_status == RecoveryStatus.RECOVERED


def recover(letter: DeadLetter) -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT deadletters_recover_letter(%s, 'olga')", [letter.pk])
        assert cursor.fetchone() == ("sent",)
    drain_all()


def test_every_scenario_appears_in_first_round() -> None:
    rounds = islice(generate_orders(7), len(SCENARIOS) * ORDERS_PER_FAILURE)

    assert {order["scenario"] for order in rounds} == {*SCENARIOS, "success"}


def test_order_is_marked_failed_until_payment_succeeds():
    declined = next(order for order in generate_orders(1) if order["scenario"] == "declined")
    process_orders([declined])
    assert FailedOrder.objects.get().reason.endswith("51 insufficient funds")

    send("shop.ChargeCard", {**declined, "cents": 1, "scenario": "success"})
    drain_all()
    assert not FailedOrder.objects.exists()


def test_plain_celery_task_fails_only_during_its_outage(set_time: Callable[[float], None]) -> None:
    task = award_loyalty_points.s("42", customer="ada", points=7)

    set_time(outages.OUTAGES["loyalty service"].start * 60.0)
    assert attribution(task.apply().result).ids("order") == ("42",)

    set_time(NO_OUTAGE)
    assert task.apply().successful()


@pytest.mark.parametrize(("demo", "expected"), [("on", {"shop", "inbox"}), ("off", {"inbox"})])
def test_worker_consumes_the_queues_of_new_and_earlier_tasks(monkeypatch, demo, expected) -> None:
    arguments: list[str] = []
    monkeypatch.setenv("DEADLETTERS_DEMO", demo)
    monkeypatch.setattr(commands.prepare, "load_settings", lambda: None)
    monkeypatch.setattr(commands, "_exec_celery", lambda *given: arguments.extend(given))

    commands.worker([])

    consumed = set(arguments[arguments.index("--queues") + 1].split(","))
    assert consumed & {list_routes(award_loyalty_points.app)[award_loyalty_points.name], "inbox"} == expected
