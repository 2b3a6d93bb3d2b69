"""A week of history for the demo: incidents, deployments, notes and finished recovery runs.

The history ends with a bad deploy that needs attention, an outage that the default policies recover, and messages that
are still retrying. `INCIDENTS` and the constants after it describe the failures, and `create_history` creates them.

The errors come from the demo's real handlers and tasks. The letters are dead-lettered and recovered by the same SQL
functions as in production. Those functions accept the current time as an argument, so the history can be backdated.

An *incident* here is a series of failures with one cause.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any
from uuid import UUID, uuid4

from celery import Task
from django.db import transaction
from django.db.models.functions import Now, TruncHour

from deadletters.audit.log import Actor, record_many
from deadletters.base.filters.letters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import ARGUMENT_HEADERS, ORIGINAL_PROPERTY
from deadletters.client.storage.deliveries import WORKER_DIED
from deadletters.common.calls import describe_parameters
from deadletters.common.diagnostics.stored import Diagnostics
from deadletters.common.diagnostics.values import Value
from deadletters.common.diagnostics.variables import read_variables
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import WORKER_DIED_WARNING
from deadletters.connectors.base import Batch, ImportedMessage
from deadletters.connectors.celery.task_counts import add_counts
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.registry import get_connectors
from deadletters.contents.errors.fingerprints import compute_fingerprint
from deadletters.groups.refingerprint import update_groups
from deadletters.letters.search_index import update_index
from deadletters.lifecycle import policy_updates
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    Generation,
    GroupState,
    Note,
    Occurrence,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RunKind,
    RunState,
    SubjectRule,
)
from deadletters.recovery.plan import Plan
from deadletters.standalone.demo.handlers.common import get_stream
from deadletters.standalone.demo.orders import build_order
from deadletters.standalone.demo.tasks import (
    award_loyalty_points,
    book_revenue,
    build_sales_report,
    refresh_exchange_rate,
)
from deadletters.standalone.environment import DEMO_QUEUE
from queues import attribution, send, testing
from queues.conf import classifiers, conf
from queues.core.outcomes import Cause, ErrorAction, FailureReason, OutcomeKind, classify_error
from queues.core.registry import registry
from queues.core.sources import INBOX
from queues.db import execute, fetch_value
from queues.models import DeliveryLogEntry, InboxMessage
from queues.store.controls import database_now

HOUR = timedelta(hours=1)
WEEK = timedelta(days=7)
FIRST_ORDER_NUMBER = 1_000
ORDER_INTERVAL = timedelta(seconds=7)

EARLIER_BUILDS = {
    "2026.9.0": timedelta(days=9),
    "2026.9.1": timedelta(days=4, hours=7),
    "2026.9.2": timedelta(days=4),
    "2026.10.0": timedelta(days=1, hours=20),
}
"""The time since each build was deployed."""
CURRENT_BUILD_AGE = timedelta(minutes=45)
RECOVERY_DELAY = timedelta(minutes=2)
"""How long the automatic recoveries are postponed, so that a visitor has time to sign in and see them waiting."""


@dataclass(frozen=True, kw_only=True)
class Incident:
    """Describes a series of failures with one cause, to be created in the demo's history.

    Attributes:
        message_type: The type of the messages that fail.
        scenario: The order scenario that makes the handler fail.
        count: The number of failures.
        age: How long ago the incident began.
        duration: The period over which the failures are spread.
        country: The only affected country, if any.
        owner: The operator who is assigned to the failures' group.
        ticket: The group's ID in an issue tracker.
        note: A note that the owner wrote about the group.
        is_held: The owner has held the group.
        recovered_after: The time from the last failure to the recovery run, if there was one.
        failed_again: The number of letters that failed in that run.
    """

    message_type: str
    scenario: str
    count: int
    age: timedelta = WEEK
    duration: timedelta = WEEK - timedelta(hours=2)
    country: str | None = None
    owner: str | None = None
    ticket: str | None = None
    note: str = ""
    is_held: bool = False
    recovered_after: timedelta | None = None
    failed_again: int = 0


INCIDENTS = (
    Incident(
        message_type="shop.ChargeCard",
        scenario="gateway timeout",
        count=110,
        age=timedelta(days=6, hours=3),
        duration=timedelta(hours=3),
        owner="olga",
        ticket="SHOP-388",
        note="The payment provider confirmed an outage. Charges use an idempotency key, so recovery is safe.",
        recovered_after=timedelta(minutes=35),
    ),
    Incident(
        message_type="shop.CalculateTax",
        scenario="bad tax amount",
        count=90,
        age=timedelta(days=4, hours=7),
        duration=timedelta(hours=6, minutes=50),
        owner="tomasz",
        ticket="SHOP-402",
        note="Build 2026.9.1 formats amounts before it calculates the tax. Fixed in 2026.9.2.",
        recovered_after=timedelta(minutes=25),
    ),
    Incident(
        message_type="shop.ShipOrder",
        scenario="carrier throttles",
        count=64,
        age=timedelta(days=2, hours=9),
        duration=timedelta(hours=5),
        owner="mei",
        note="The sale exceeded our quota with the carrier. They have raised it to 600 requests a minute.",
        recovered_after=timedelta(hours=2),
        failed_again=6,
    ),
    Incident(
        message_type="shop.SendReceipt",
        scenario="old template",
        count=26,
        age=timedelta(days=1, hours=19),
        duration=timedelta(days=1, hours=17),
        owner="amara",
        ticket="SHOP-412",
        note="The receipt template still used {title}. It has been corrected, so these can be recovered.",
    ),
    # The README and the tutorial name one of this incident's orders. Changing an earlier incident changes the random
    # numbers, and with them that order's number.
    Incident(
        message_type="shop.CalculateTax",
        scenario="expired tax rate",
        count=72,
        age=CURRENT_BUILD_AGE - timedelta(minutes=2),
        duration=timedelta(minutes=30),
        country="NO",
        owner="tomasz",
        note="Today's deploy shipped last year's rates for Norway. I have reloaded them, so these can be recovered.",
    ),
    Incident(
        message_type="shop.ChargeCard",
        scenario="declined",
        count=38,
        owner="support",
        note="Support asks these customers for another card. Do not recover without their confirmation.",
        is_held=True,
    ),
    Incident(message_type="shop.SendReceipt", scenario="mail refused", count=17),
    Incident(message_type="shop.ReserveStock", scenario="out of stock", count=14),
    Incident(message_type="shop.ShipOrder", scenario="no address", count=9, owner="mei", ticket="SHOP-371"),
    Incident(message_type="shop.DeclareGoods", scenario="no tariff", count=5, country="JP"),
    Incident(
        message_type="shop.SendReceipt",
        scenario="mail server down",
        count=24,
        age=timedelta(minutes=3),
        duration=timedelta(minutes=3),
    ),
)
RETRYING = Incident(
    message_type="shop.ShipOrder",
    scenario="carrier throttles",
    count=12,
    age=timedelta(minutes=5),
    duration=timedelta(minutes=2),
)
"""Messages that are left in the inbox, where they keep failing and retrying while the demo runs."""
RETRYING_ATTEMPTS = 20
"""The attempt cap of the `RETRYING` messages. With the default backoff, 20 attempts take about an hour."""
TASK_INCIDENT = Incident(
    message_type=book_revenue.name,
    scenario="success",
    count=31,
    age=timedelta(days=1, hours=18),
    duration=timedelta(days=1, hours=17, minutes=55),
    country="JP",
)
"""Failures of a plain Celery task, as opposed to a message handler."""
BANK_OUTAGE_HOURS = range(14, 2, -1)
"""How many hours ago each failed call of `refresh_exchange_rate` ran."""
KILLED_REPORTS = ("AT", "CH", "DE", "DK", "ES", "FR", "IT", "JP", "NO", "SE")
"""The countries whose `build_sales_report` calls were lost when a worker crashed."""
KILLED_WORKER_AGE = timedelta(minutes=2)
HOURLY_RUNS = {refresh_exchange_rate.name: 1, build_sales_report.name: len(KILLED_REPORTS)}
"""How many times an hour these tasks run. A task that is not listed runs once for each order."""


@transaction.atomic
def create_history() -> int:
    """Create a week of demo failures and return the number of letters. If letters already exist, just return 0."""
    if DeadLetter.objects.exists():
        return 0
    now = database_now()
    # The delivery log has a partition for each month, and the history may begin in the previous month.
    execute("SELECT queues_create_log_partitions(1, %s)", [now - WEEK])
    # A `Generation` row records the deployment of a build.
    for build, age in {**EARLIER_BUILDS, conf().generation: CURRENT_BUILD_AGE}.items():
        Generation.objects.update_or_create(
            service=conf().service,
            build=build,
            defaults=dict.fromkeys(["first_seen_at", "last_seen_at", "deployed_at"], now - age),
        )

    # Automatically recover the task that fails during the loyalty service's outages while the demo runs.
    # `Cause.IMPORTED` is for letters that come from a connector, here the Celery connector.
    RecoveryPolicy.objects.get_or_create(
        source="celery",
        message_type=award_loyalty_points.name,
        cause=Cause.IMPORTED,
        defaults={"name": "loyalty service outages", "max_recoveries": 10},
    )

    random = Random(1)  # noqa: S311 - sample data
    # Create each incident's letters, and then record what the operators did about them.
    for incident in INCIDENTS:
        failures = list(_generate_failures(incident, random, now))
        letter_ids = []
        for order, failed_at in failures:
            # Store the payload without its scenario, so that a recovery succeeds. `_dead_letter` gets the error from
            # `order`, which keeps the scenario.
            payload = {name: value for name, value in order.items() if name != "scenario"}
            receipt = send(incident.message_type, payload, stream=get_stream(order))
            InboxMessage.objects.filter(pk=receipt.message_id).update(received_at=failed_at - timedelta(minutes=1))
            letter_ids.append(_dead_letter(receipt.message_id, incident, order, failed_at, now))
        update_groups()  # Creates the group of the new letters.

        fingerprint = DeadLetter.objects.get(pk=letter_ids[0]).error_fingerprint
        group = FailureGroup.objects.get(fingerprints__fingerprint=fingerprint)
        _triage(group, incident, now)
        if incident.recovered_after:
            _recover(group, incident, letter_ids, [order for order, _ in failures], now)

    # Add the failures of plain Celery tasks, if the Celery connector is enabled.
    if connector := get_connectors().get("celery"):
        # `book_revenue` does not name its subjects, so this rule reads the order's ID from the task's arguments.
        SubjectRule.objects.get_or_create(
            subject_type="order", expression="arguments.order_id", message_type=book_revenue.name
        )
        store_records(connector, Batch(messages=list(_generate_task_failures(random, now))))
    # The letters for `KILLED_REPORTS` were stored with the current time, which may be in a later hour than `now`.
    # Read the clock again, so that the hourly counts include them.
    _add_task_counts(database_now())

    for order, _ in _generate_failures(RETRYING, random, now):
        send(RETRYING.message_type, order, stream=get_stream(order), max_attempts=RETRYING_ATTEMPTS)

    # Postpone the automatic recoveries, so that a visitor can see them waiting.
    scheduled = DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING, next_recovery_at__isnull=False)
    scheduled.update(next_recovery_at=Now() + RECOVERY_DELAY)
    # Postpone the automatic retry of letters after a deploy. It would recover most of the history as the demo starts.
    Generation.objects.update(next_scan_at=Now() + timedelta(hours=6))
    update_groups()
    update_index()
    return DeadLetter.objects.count()


def _generate_failures(incident: Incident, random: Random, now: datetime) -> Iterator[tuple[dict[str, Any], datetime]]:
    """Yield orders with their failure times, oldest first. Order numbers grow with time, as in a real shop."""
    orders_during_incident = incident.duration // ORDER_INTERVAL
    for index in sorted(random.sample(range(orders_during_incident), incident.count)):
        failed_at = now - incident.age + index * ORDER_INTERVAL
        history_start = now - WEEK
        number = FIRST_ORDER_NUMBER + (failed_at - history_start) // ORDER_INTERVAL
        order = build_order(random, number, incident.scenario, incident.country)
        order["cents"] = sum(line["quantity"] * line["cents"] for line in order["lines"])
        if incident.message_type == "shop.ShipOrder":
            order["warehouse"] = "south"  # The north warehouse has outages, which would cause another error.
        yield order, failed_at


def _get_build(age: timedelta) -> str:
    """Return the build that was running `age` ago."""
    if age <= CURRENT_BUILD_AGE:
        return conf().generation
    already_deployed = [name for name, build_age in EARLIER_BUILDS.items() if build_age >= age]
    return already_deployed[-1]


def _generate_task_failures(random: Random, now: datetime) -> Iterator[ImportedMessage]:
    """Yield the failures of Celery tasks: a bug, identical calls during an outage, and a killed worker."""
    for order, failed_at in _generate_failures(TASK_INCIDENT, random, now):
        args = order["order_id"], order["customer"], order["address"]["country"], order["cents"]
        yield _describe_task(book_revenue, args, _capture_failure(book_revenue, *args), failed_at, now)

    failure = _capture_failure(refresh_exchange_rate, "NOK", response="<h1>Down for maintenance</h1>")
    for hours in BANK_OUTAGE_HOURS:
        yield _describe_task(refresh_exchange_rate, ("NOK",), failure, now - timedelta(hours=hours), now)

    for country in KILLED_REPORTS:
        message = _describe_task(build_sales_report, (country,), WORKER_DIED, now - KILLED_WORKER_AGE, now)
        yield replace(
            message, reason=SourceReason.WORKER_DIED, failure_id=message.identity, warnings=[WORKER_DIED_WARNING]
        )


def _capture_failure(task: Task, *args: Any, **kwargs: Any) -> Failure:
    """Run a Celery task that is expected to raise, and return its exception as a `Failure`."""
    try:
        task.run(*args, **kwargs)
    except Exception as exc:
        traceback = exc.__traceback__.tb_next if exc.__traceback__ else None  # Skip this function's frame.
        return _describe_error(exc.with_traceback(traceback))
    raise ValueError(f"{task.name} does not fail for {args}.")


def _describe_error(error: Exception) -> Failure:
    """Return a failure with its variables. Like the stored payloads, they leave out the order's scenario."""
    frames = [frame._replace(variables=_drop_scenario(frame.variables)) for frame in read_variables(error).frames]
    return replace(attribution(error), diagnostics=Diagnostics(frames=frames))


def _drop_scenario(values: Mapping[str, Value]) -> dict[str, Value]:
    return {
        name: _drop_scenario(value) if isinstance(value, dict) else value
        for name, value in values.items()
        if name != "scenario"
    }


def _add_task_counts(now: datetime) -> None:
    """Store each task's hourly counts of failed and successful runs for the past week, as workers would report them.

    A task is assumed to run once for each order, or as often as `HOURLY_RUNS` says. Its failures are counted from the
    stored letters, and its remaining runs count as successes. The delivery log adds the failed attempts of the inbox's
    letters, and their successful recoveries.
    """
    occurrences = Occurrence.objects.values_list("dead_letter__source_table", "dead_letter__message_type")
    # The keys are `(source, task, hour)`.
    failures = Counter(occurrences.annotate(hour=TruncHour("dead_lettered_at", tzinfo=UTC)).iterator())
    message_types = dict(DeadLetter.objects.filter(source_table=INBOX).values_list("source_id", "message_type"))
    entries = DeliveryLogEntry.objects.filter(source=INBOX, message_id__in=list(message_types))
    attempts = entries.annotate(hour=TruncHour("logged_at", tzinfo=UTC)).values_list("message_id", "outcome", "hour")
    failed_attempts: Counter[tuple[str, str, datetime]] = Counter()
    recoveries: Counter[tuple[str, str, datetime]] = Counter()
    for message_id, outcome, hour in attempts:
        counter = recoveries if outcome == OutcomeKind.SUCCESS else failed_attempts
        counter[INBOX, message_types[message_id], hour] += 1

    tasks = {(source, task) for source, task, _ in failures}
    current_hour = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    for hours_ago in range(WEEK // HOUR):
        hour = current_hour - hours_ago * HOUR
        order_count = min(now - hour, HOUR) // ORDER_INTERVAL  # The current hour is not over yet.
        counts: dict[str, dict[str, dict[str, int]]] = defaultdict(dict)
        for source, task in tasks:
            runs = HOURLY_RUNS.get(task, order_count)
            failed = failures[source, task, hour]
            counts[source][task] = {
                "failed": failed,
                "failed_attempts": failed_attempts[source, task, hour],
                "succeeded": max(runs - failed, 0) + recoveries[source, task, hour],
            }
        for source, batch in counts.items():
            # The last argument is the age of the counts in seconds, which backdates them to `hour`.
            add_counts(source, batch, (database_now() - hour).total_seconds())


def _describe_task(
    task: Task, args: tuple[Any, ...], failure: Failure, failed_at: datetime, now: datetime
) -> ImportedMessage:
    """Return a task's failure as a worker would report it."""
    app = task.app
    task_id = str(uuid4())
    message = app.amqp.as_task_v2(task_id, task.name, args)
    return ImportedMessage(
        type=task.name,
        identity=task_id,
        parameters=describe_parameters(task.run),
        body=json.dumps(message.body).encode(),
        headers={name: value for name, value in message.headers.items() if name not in ARGUMENT_HEADERS},
        properties={
            **message.properties,
            "content_type": "application/json",
            "content_encoding": "utf-8",
            ORIGINAL_PROPERTY: {"broker": describe_broker(app)},
        },
        destination=DEMO_QUEUE,
        imported_from="worker@shop",
        failure=failure,
        reason=SourceReason.TASK_RAISED,
        attempts=1,
        failed_at=failed_at,
        build=_get_build(now - failed_at),
    )


def _dead_letter(
    message_id: UUID, incident: Incident, order: dict[str, Any], failed_at: datetime, now: datetime, cycle: int = 1
) -> UUID:
    """Turn a queued inbox message into a dead letter that failed at `failed_at`, and return the letter's ID.

    The real handler is run with `order` to get the error, and the failed attempts are written to the delivery log.
    `cycle` is 1 for a message's first delivery, and 2 for a failure after a recovery.
    """
    try:
        testing.run(incident.message_type, order)
    except Exception as exc:
        traceback = exc.__traceback__  # Drop the frames above the handler's own.
        while traceback and ".handlers." not in traceback.tb_frame.f_globals["__name__"]:
            traceback = traceback.tb_next
        error = exc.with_traceback(traceback)
    else:
        raise ValueError(f"The scenario {incident.scenario!r} does not fail in {incident.message_type}.")

    # Describe and classify the error. A terminal error fails after one attempt, and any other uses all its attempts.
    failure = _describe_error(error)
    handling = classify_error(error, classifiers())
    is_terminal = handling.action is ErrorAction.TERMINAL
    cause = Cause.TERMINAL if is_terminal else Cause.ATTEMPTS_EXHAUSTED
    reason = handling.reason
    if reason is FailureReason.UNKNOWN and not is_terminal:
        reason = FailureReason.MAX_ATTEMPTS_EXCEEDED
    max_attempts = conf().get_retry_limits(INBOX, registry.get(incident.message_type)).max_attempts or 1
    attempts = 1 if is_terminal else max_attempts
    build = _get_build(now - failed_at)

    DeliveryLogEntry.objects.bulk_create(
        DeliveryLogEntry(
            logged_at=failed_at - timedelta(seconds=5 * (attempts - attempt)),
            source=INBOX,
            message_id=message_id,
            message_type=incident.message_type,
            cycle=cycle,
            attempt=attempt,
            outcome=OutcomeKind.TERMINAL if is_terminal else OutcomeKind.FAILURE,
            failure_message=failure.message,
            duration_ms=12,
            generation=build,
        )
        for attempt in range(1, attempts + 1)
    )
    fingerprint = compute_fingerprint(failure.text, cause=cause, reason=reason, message_type=incident.message_type)
    move = {  # The description of the failure that the SQL function needs to move the message out of the inbox.
        "dead_letter_id": str(uuid4()),
        "source_id": str(message_id),
        "failure_reason": reason,
        "error_text": failure.text,
        "failure_detail": failure.structure(),
        "diagnostics": failure.diagnostics.as_json(),
        "cause": cause,
        "attempts": attempts,
        "fingerprint": fingerprint.value,
        "fingerprint_version": fingerprint.version,
        "error_class": fingerprint.error_class,
        "error_code": fingerprint.error_code,
    }
    letter_id: UUID = fetch_value(
        "SELECT dead_letter_id FROM deadletters_move_batch(%s, %s, NULL, %s, p_now => %s)",
        [INBOX, json.dumps([move]), build, failed_at],
    )
    return letter_id


def _triage(group: FailureGroup, incident: Incident, now: datetime) -> None:
    """Give the group its owner, ticket, note and hold, as an operator would have during the incident."""
    triaged_at = now - incident.age + incident.duration / 2
    # A group that began over a day ago is no longer shown as "New".
    if incident.age > timedelta(days=1):
        FailureGroup.objects.filter(pk=group.pk).update(state=GroupState.ONGOING, state_at=triaged_at)
    if not incident.owner:
        return
    changes = {"owner": incident.owner}
    if incident.ticket:
        changes["ticket"] = incident.ticket
    FailureGroup.objects.filter(pk=group.pk).update(**changes)
    entry = {"at": triaged_at, "group_id": group.pk, "before": dict.fromkeys(changes), "after": changes}
    record_many([entry], actor=Actor(name=incident.owner), action="triage")
    if incident.note:
        written_at = now - incident.age + incident.duration + timedelta(minutes=10)
        Note.objects.create(group=group, text=incident.note, author=incident.owner, written_at=written_at)
    if incident.is_held:
        hold = {"operator_disposition": Disposition.HOLD_INDEFINITELY.value, "state": GroupState.HELD.value}
        FailureGroup.objects.filter(pk=group.pk).update(**hold, held_at=triaged_at)
        policy_updates.enqueue_group_update(group.pk)
        before = {"operator_disposition": Disposition.NONE.value, "state": GroupState.ONGOING.value}
        entry = {"at": triaged_at, "group_id": group.pk, "before": before, "after": hold}
        record_many([entry], actor=Actor(name=incident.owner), action="triage")


def _recover(
    group: FailureGroup,
    incident: Incident,
    letter_ids: list[UUID],
    orders: Sequence[dict[str, Any]],
    now: datetime,
) -> None:
    """Record a finished recovery run of the incident's letters. The last `incident.failed_again` letters fail again."""
    started_at = now - incident.age + incident.duration + (incident.recovered_after or timedelta(0))
    finished_at = started_at + timedelta(seconds=40)
    plan = Plan()  # The default options of a run.
    scope = Matching(filters=LetterFilter.parse({"group": str(group.pk)}))
    run = RecoveryRun.objects.create(
        run_id=uuid4(),
        kind=RunKind.MANUAL,
        state=RunState.FINISHED,
        scope=scope.as_json(),
        scope_label=scope.describe(),
        plan=plan.as_json(),
        group_id=group.pk,
        actor=incident.owner or "",
        snapshot_size=len(letter_ids),
        **dict.fromkeys(["created_at", "snapshot_at", "starts_at", "started_at"], started_at),
        finished_at=finished_at,
    )
    after = {"plan": run.plan, "letters": len(letter_ids)}
    entry = {"at": started_at, "run_id": run.pk, "group_id": group.pk, "after": after}
    record_many([entry], actor=Actor(name=run.actor), action="run_start")
    letters = DeadLetter.objects.in_bulk(letter_ids)
    # A run has one item for each letter, with a copy of the letter's values at the time it was selected.
    items = RecoveryItem.objects.bulk_create(
        RecoveryItem(
            item_id=uuid4(),
            run=run,
            dead_letter_id=letter_id,
            position=position,
            is_canary=position < plan.canary,  # A run sends its first few letters, the canaries, as a test.
            cycle=letters[letter_id].cycle,
            row_version=letters[letter_id].row_version,
            fingerprint=letters[letter_id].error_fingerprint,
            fingerprint_version=letters[letter_id].error_fingerprint_version,
        )
        for position, letter_id in enumerate(letter_ids)
    )

    recovered_count = len(letter_ids) - incident.failed_again
    # Put the letters' messages back in the inbox (the table `wh_inbox`).
    execute(
        "SELECT deadletters_send_recovery_items(%s, %s, %s, NULL, interval '1 hour', false, %s)",
        [[item.pk for item in items], run.actor, run.kind, started_at],
    )
    # Simulate success as a worker would: log it, delete the messages, and mark their letters as recovered.
    DeliveryLogEntry.objects.bulk_create(
        DeliveryLogEntry(
            logged_at=finished_at,
            source=INBOX,
            message_id=letters[letter_id].source_id,
            message_type=incident.message_type,
            cycle=2,
            attempt=1,
            outcome=OutcomeKind.SUCCESS,
            duration_ms=12,
            generation=_get_build(now - finished_at),
        )
        for letter_id in letter_ids[:recovered_count]
    )
    message_ids = [letters[letter_id].source_id for letter_id in letter_ids[:recovered_count]]
    execute("SELECT queues_record_wh_inbox(%s, '[]')", [message_ids])
    execute("SELECT deadletters_settle_recovered(%s, p_now => %s)", [letter_ids[:recovered_count], finished_at])
    # The remaining messages fail again. A letter's `source_id` is the ID of its message.
    for letter_id, order in zip(letter_ids[recovered_count:], orders[recovered_count:], strict=True):
        _dead_letter(letters[letter_id].source_id, incident, order, finished_at, now, cycle=2)
    if not incident.failed_again:
        FailureGroup.objects.filter(pk=group.pk).update(state=GroupState.RESOLVED, state_at=finished_at)
