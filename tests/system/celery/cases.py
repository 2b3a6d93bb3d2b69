"""The cases: what is sent, and what must become of each task. To add one, add a `case()` and perhaps a task.

A run has three rounds. The tasks are sent; their letters are recovered while they are still broken; and the letters are
recovered again after the fix.
"""

from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import NAMESPACE_OID, UUID, uuid5

from celery import chord, group

from tests.system.celery.setups import Setup

ROUNDS = ("sent", "recovered while broken", "recovered after the fix")

OWN_ERROR = "the exception that the ledger shows"


@dataclass(frozen=True)
class Expected:
    """The expected outcome of one task ID.

    Attributes:
        runs: How often it starts in each round, or the permitted numbers.
        error: A pattern for the first line of its letter's error, or None if its failure needs no letter.
        reason: The `source_reason` of its first failure, if the case is about that.
        has_warning: Whether its letter must or must not have a warning. A needless one prevents automatic recovery.
        has_own_limits: Its message only repeats the time limits of the task, so recovery must drop them.
        queue: The queue in which it fails, unless its routing key names that queue.
        arguments: The positional arguments of its last run.
    """

    runs: tuple[int | Container[int], ...]
    error: str | None = None
    reason: str | None = None
    has_warning: bool | None = None
    has_own_limits: bool = False
    queue: str | None = None
    arguments: list[Any] | None = None


def fails(error: str = OWN_ERROR, runs: tuple[int, ...] = (1, 1, 1), **options: Any) -> Expected:
    return Expected(runs, error, **options)


def runs(*counts: int | Container[int], **options: Any) -> Expected:
    return Expected(counts, **options)


FAILS = fails()
FAILS_PLAINLY = fails(has_warning=False)
RUNS_ONCE = runs(1, 0, 0)
NEVER_RUNS = runs(0, 0, 0)
CONTINUES = runs(0, 0, 1, arguments=["charged"])
"""Runs once, with the result of the recovered task."""

Limit = tuple[Callable[[Setup], bool], str]

# What Celery does not support: the set-ups in which a case is skipped, and why.
SOFT_LIMITS: Limit = (lambda setup: setup.pool != "prefork", "Only prefork has soft time limits.")
HARD_LIMITS: Limit = (lambda setup: setup.pool in ("threads", "solo"), "This pool has no time limits.")
PROCESSES: Limit = (lambda setup: setup.pool != "prefork", "Killing the task's process would kill the whole worker.")
CONTROL: Limit = (lambda setup: setup.broker != "valkey", "The project has remote control only on Valkey.")
RESULTS: Limit = (lambda setup: setup.backend not in ("redis", "django"), "It needs a result backend.")
EXCHANGES: Limit = (lambda setup: setup.broker == "sqs", "SQS has no exchanges.")
AMQP: Limit = (lambda setup: not setup.is_rabbitmq, "It needs RabbitMQ.")
NO_TTL: Limit = (lambda setup: setup.is_rabbitmq, "RabbitMQ drops an expired task unless a worker is ready for it.")
SURVIVAL: Limit = (
    lambda setup: setup.pool == "solo",
    "The error stops a solo worker before it has acknowledged the message, which then stops the next one.",
)
CLASSIC: Limit = (lambda setup: setup.broker != "classic", "It needs the default exchange of RabbitMQ.")
SQS: Limit = (lambda setup: setup.broker != "sqs", "It needs SQS.")


@dataclass(frozen=True)
class Case:
    """Tasks that are sent together.

    Attributes:
        send: Takes a `client.Sender`, and either sends the tasks or returns their signature.
        tasks: The expectations by label. The main task's label is empty.
        needs: The features without which the case is skipped.
    """

    name: str
    send: Callable[[Any], Any]
    tasks: Mapping[str, Expected]
    needs: tuple[Limit, ...] = field(default=())

    def get_skip_reason(self, setup: Setup) -> str | None:
        return next((reason for applies, reason in self.needs if applies(setup)), None)


CASES: dict[str, Case] = {}


def case(name: str, main: Expected, send: Any = None, *, needs: tuple[Limit, ...] = (), **others: Expected) -> None:
    """Add a case. By default, it sends the task of the same name without arguments."""
    assert name not in CASES
    CASES[name] = Case(name, send or (lambda s: s(name)), {"": main, **others}, needs)


def option(name: str, *, needs: tuple[Limit, ...] = (), **options: Any) -> None:
    """Add a case that sends a failing task with options of `apply_async`."""
    case(name, FAILS_PLAINLY, lambda s: s("fail", {"id": 42}, currency="€").set(**options), needs=needs)


def get_task_id(project_name: str, case_name: str, label: str) -> str:
    return str(uuid5(NAMESPACE_OID, f"{project_name}/{case_name}/{label}"))


def in_seconds(seconds: float) -> datetime:
    return datetime.now(UTC) + timedelta(seconds=seconds)


def send_revoked(s: Any) -> Any:
    # A gevent worker is ready before it listens for commands, so it can miss the first one.
    assert any(s.app.control.revoke(s.id, reply=True, limit=1, timeout=2) for _ in range(60))
    return s("fail")


# No letter
case("succeed", RUNS_ONCE)
case("succeed_late", RUNS_ONCE)
case("ignore", RUNS_ONCE)
case("excluded", RUNS_ONCE, lambda s: s("excluded.fail"))
case("retry_then_succeed", runs(2, 0, 0))
case("requeue_once", runs(2, 0, 0))
case("crash_once", runs(2, 0, 0), needs=(PROCESSES,))
case("call_eagerly", RUNS_ONCE)
case("revoked", NEVER_RUNS, send_revoked, needs=(CONTROL,))
case("terminate", RUNS_ONCE, needs=(PROCESSES, CONTROL))

# Exceptions
case("fail", FAILS_PLAINLY, lambda s: s("fail", {"id": 42}, cart=UUID(int=7), total=Decimal("1.50"), note="é\u2028"))
case("fail_late", fails(reason="task_raised"))
case("fail_late_without_ack", FAILS)
case("fail_expectedly", FAILS)
case("fail_tracked", FAILS)
case("fail_rate_limited", FAILS)
case("fail_without_events", FAILS)
case("custom_request", FAILS)
case("wrong_arguments", FAILS, lambda s: s("one_argument", 1, 2))
case("large_arguments", FAILS, lambda s: s("fail", "x" * 100_000))
case("raise_unpicklable", FAILS)
case("raise_unloadable", FAILS)
case("raise_unprintable", FAILS)
case("raise_unstorable_text", FAILS)
case("raise_group", fails("ExceptionGroup|CardDeclined"))
case("raise_cancelled", FAILS, needs=(SURVIVAL,))
case("raise_base_exception", FAILS, needs=(SURVIVAL,))
case("call_exit", fails("SystemExit|WorkerLostError"), needs=(SURVIVAL,))
case("reject", fails("Not for us", reason="task_rejected"))
case("reject_late", fails("Not for us", reason="task_rejected"))
case("requeue_after_ack", fails("Not for us", reason="task_rejected"), lambda s: s("reject", requeue=True))
case("fail_then_ignore", FAILS)

# Time limits and lost processes
case(
    "soft_limit", fails(reason="soft_time_limit_exceeded", has_warning=True, has_own_limits=True), needs=(SOFT_LIMITS,)
)
case("hard_limit", fails("TimeLimitExceeded", reason="time_limit_exceeded", has_own_limits=True), needs=(HARD_LIMITS,))
case("hard_limit_late", fails("TimeLimitExceeded", has_own_limits=True), needs=(HARD_LIMITS,))
case("fail_with_limits", fails(has_own_limits=True))
case("other_limits", FAILS, lambda s: s("fail_with_limits").set(time_limit=900, soft_time_limit=800))
case("crash", fails("WorkerLostError", reason="worker_lost"), needs=(PROCESSES,))
case(
    "crash_with_other_limits",
    fails("WorkerLostError"),
    lambda s: s("crash_with_limits").set(time_limit=90, soft_time_limit=80),
    needs=(PROCESSES,),
)
case("crash_late", fails("WorkerLostError"), needs=(PROCESSES,))

# Retries
case("retry", fails(runs=(3, 3, 1)))
case("retry_late", fails(runs=(3, 3, 1)))
case("autoretry", fails(reason="failed_after_retries", runs=(3, 3, 1), has_warning=False))
case("retry_without_error", fails(reason="max_retries_exceeded", runs=(2, 2, 1)))
case("retry_then_fail", fails(runs=(2, 2, 2)))
case("retry_without_throwing", fails(runs=(2, 2, 2)))
case("retry_with_other_arguments", fails(runs=(2, 2, 2)), lambda s: s("retry_with_other_arguments", 1))
case("retry_with_other_headers", fails(runs=(2, 2, 2)))
case("fail_after_retrying", fails(runs=(2, 2, 1)))
case("retry_in_other_queue", fails(runs=(2, 2, 2)))
case("retry_after_sending_itself", fails(runs=(3, 3, 1), has_warning=True), lambda s: s("poll", "send itself"))
case("retry_unpublishable", fails("Reject|EncodeError"))

# Hooks that raise. If Celery reports a failure of a task whose body has finished, the letter must have a warning.
case("broken_before_start", fails("The hook is broken"))
case("broken_on_failure", FAILS, needs=(SURVIVAL,))
case("broken_on_failure_late", FAILS, needs=(SURVIVAL,))
case("broken_after_failure", FAILS)
case("broken_on_retry", fails(runs=(2, 2, 1)))
case("broken_errback", FAILS, lambda s: s("fail").on_error(s.app.signature("broken_errback")))
case("broken_on_success", RUNS_ONCE)
case("broken_after_success", RUNS_ONCE)
case("die_on_success", RUNS_ONCE, needs=(PROCESSES,))
case("return_unencodable", RUNS_ONCE, needs=(RESULTS,))
case("fail_then_return_unencodable", FAILS, needs=(RESULTS,))
case("unencodable_for_link", RUNS_ONCE, lambda s: s("return_unencodable") | s("succeed", label="next"), next=NEVER_RUNS)

# Messages that never become a task
UNREADABLE = fails(".", runs=(0, 0, 0))


def send_raw(body: bytes, content_type: str, *, is_task: bool = True, **headers: Any) -> Callable[[Any], None]:
    """The body contains the ID, by which the suite finds the letter of a message that is not a task."""
    return lambda s: s.publish(
        body.replace(b"ID", s.id.encode()),
        content_type=content_type,
        content_encoding="utf-8" if body.isascii() else "binary",
        headers=headers | ({"task": "fail", "id": s.id} if is_task else {}),
    )


case("unknown_task", fails("NotRegistered", runs=(0, 0, 0)), lambda s: s("unregistered", 1))
case("invalid_json", UNREADABLE, send_raw(b'[["ID"', "application/json"))
case("forbidden_content_type", UNREADABLE, send_raw(b"- [ID]\n- {}\n- {}", "application/x-yaml"))
case("not_a_task", UNREADABLE, send_raw(b'{"order": "ID"}', "application/json", is_task=False))
case("binary_garbage", UNREADABLE, send_raw(b"\xff\x00ID", "application/x-msgpack", is_task=False))
case("invalid_compression", UNREADABLE, send_raw(b"\xffID", "application/json", compression="application/x-gzip"))
case("invalid_eta", fails(".", runs=(0, 1, 1)), send_raw(b'[["ID"], {}, {}]', "application/json", eta="soon"))

# Canvas
case(
    "chain",
    FAILS,
    lambda s: s("succeed", label="first") | s("fail") | s("succeed", label="last"),
    first=RUNS_ONCE,
    last=CONTINUES,
)
case("link", FAILS_PLAINLY, lambda s: s("fail").set(link=s("succeed", label="callback")), callback=CONTINUES)
case(
    "link_error",
    fails(has_warning=True),
    lambda s: s("fail").on_error(s("errback", label="errback")),
    errback=runs(1, (0, 1), 0),
)
case(
    "group",
    FAILS,
    lambda s: group(s("fail"), s("succeed", label="sibling"), s("fail", label="twin")),
    sibling=RUNS_ONCE,
    twin=FAILS,
)
case(
    "chain_into_group",
    FAILS,
    lambda s: s("fail") | group(s("succeed", label="a"), s("succeed", label="b")),
    a=CONTINUES,
    b=CONTINUES,
)
case(
    "chord_member",
    fails(has_warning=True),
    lambda s: chord([s("fail"), s("succeed", label="sibling")], s("succeed", label="body")),
    needs=(RESULTS,),
    sibling=RUNS_ONCE,
    body=runs(0, 0, (0, 1)),
)
case(
    "chord_body",
    FAILS,
    lambda s: chord([s("succeed", label="a"), s("succeed", label="b")], s("fail")),
    needs=(RESULTS,),
    a=RUNS_ONCE,
    b=RUNS_ONCE,
)
case("map", FAILS, lambda s: s.app.tasks["fail_on_two"].map([1, 2, 3]).apply_async(task_id=s.id))
case("starmap", FAILS, lambda s: s.app.tasks["fail_on_two"].starmap([(1,), (2,)]).apply_async(task_id=s.id))


def send_chunks(s: Any) -> Any:
    chunks = s.app.tasks["fail_on_two"].chunks([(0,), (1,), (2,), (3,)], 2).group()
    return group(chunk.set(task_id=s.get_id(label)) for chunk, label in zip(chunks.tasks, ["first", ""], strict=True))


def send_stamped(s: Any) -> Any:
    workflow = s("fail") | s("succeed", label="last")
    workflow.stamp(batch="2024-07", owners=["ada", "bob"])
    return workflow


case("chunks", FAILS, send_chunks, first=RUNS_ONCE)
case("stamps", FAILS, send_stamped, last=CONTINUES)
case(
    "replacement_fails",
    fails(runs=(2, 1, 1)),
    lambda s: s("replace", s("fail")) | s("succeed", label="last"),
    last=CONTINUES,
)
case("fail_then_replace", fails(runs=(1, 1, 2)), lambda s: s("fail_then_replace", s("succeed")))
case(
    "fail_then_replace_by_chain",
    fails(runs=(1, 1, 2)),
    lambda s: s("fail_then_replace", s("succeed", label="first") | s("succeed")),
    first=runs(0, 0, 1),
)
case("replace_when_recovered", fails(runs=(1, 2, 1)), lambda s: s("replace_when_recovered", s("fail")))
case("forward_headers", FAILS, lambda s: s("forward_headers", s("succeed", label="child")), child=runs(1, 1, 1))

# Options of apply_async
option("countdown", countdown=1)
case("eta", FAILS, lambda s: s("fail").set(eta=in_seconds(2)))
option("expires", expires=3600)
option("priority", priority=6)
option("headers", headers={"tenant": "é", "count": 3, "on": True, "none": None, "nested": {"list": [1, "a"]}})
option("header_named_headers", headers={"headers": {"tenant": "a"}})
option("shadow", shadow="shop.alias")
option("hidden_arguments", argsrepr="(hidden)", kwargsrepr="{hidden}")
option("gzip", compression="gzip")
option("bzip2", compression="bzip2")
option("time_limits", time_limit=900, soft_time_limit=800)
option("ignore_result", ignore_result=True)
option("reply_to", reply_to="replies", correlation_id="request-7")
option("transient", delivery_mode=1)
option("lineage", root_id=str(UUID(int=1)), parent_id=str(UUID(int=2)), origin="web@shop")
option("amqp_properties", app_id="shop", message_id="order-42", type="charge", timestamp=1_700_000_000)
option("custom_property", tenant="a")
option("user_id", needs=(AMQP,), user_id="guest")
option("amqp_header_types", needs=(AMQP,), headers={"bytes": b"\xff\x00", "price": Decimal("1.5"), "big": 2**40})
option("sqs_attributes", needs=(SQS,), message_attributes={"tenant": {"DataType": "String", "StringValue": "a"}})
option("sqs_group", needs=(SQS,), MessageGroupId="tenant-a", MessageDeduplicationId="order-42")
case(
    "fifo_queue",
    FAILS,
    lambda s: s("fail").set(queue=s.get_name("ordered.fifo"), MessageGroupId="a", MessageDeduplicationId=s.id),
    needs=(SQS,),
)
case(
    "copy_to_other_queue",
    FAILS,
    lambda s: s("fail").set(queue=s.get_name("other"), headers={"CC": [s.get_name("bystander")]}),
    needs=(CLASSIC,),
)
case("queue", FAILS, lambda s: s("fail").set(queue=s.get_name("other")))
case(
    "direct_exchange",
    fails(queue="invoices"),
    lambda s: s("fail").set(exchange=s.get_name("direct"), routing_key="invoice"),
    needs=(EXCHANGES,),
)
case(
    "topic_exchange",
    fails(queue="orders"),
    lambda s: s("fail").set(queue=s.get_name("orders"), routing_key="order.audited"),
    needs=(EXCHANGES,),
)
case(
    "retry_on_topic_exchange",
    fails(runs=(2, 2, 2), queue="refunds"),
    lambda s: s("retry_then_fail").set(queue=s.get_name("refunds"), routing_key="refund.eu"),
    needs=(AMQP,),
)

# Tasks that start too late
EXPIRES = fails("expired|CardDeclined", runs=(0, 1, 1), reason="expired", has_warning=False)
case("expired", EXPIRES, lambda s: s("fail").set(expires=in_seconds(-60)), needs=(NO_TTL,))
case("expired_while_waiting", EXPIRES, lambda s: s("fail").set(countdown=1.5, expires=1), needs=(NO_TTL,))
case("expired_and_revoked", NEVER_RUNS, lambda s: send_revoked(s).set(expires=in_seconds(-60)), needs=(CONTROL,))

# Errors that a task catches
LOGS = fails(reason="error_logged", has_warning=True)
case("fall_back_then_fail", FAILS_PLAINLY)
case("caught_and_logged", RUNS_ONCE, lambda s: s("catch"))
case("caught_and_reported", fails(reason="failure_reported", has_warning=True), lambda s: s("catch", reports=True))
case(
    "caught_in_chain",
    LOGS,
    lambda s: s("mail.send_late", {1}).set(serializer="pickle", compression="gzip") | s("succeed", label="last"),
    last=RUNS_ONCE,
)
case(
    "caught_with_protocol_1",
    LOGS,
    lambda s: s.send_with_protocol_1(s("mail.send"), link=s("succeed", label="callback")),
    callback=RUNS_ONCE,
)
case(
    "caught_in_chord",
    LOGS,
    lambda s: chord([s("mail.send"), s("succeed", label="sibling")], s("succeed", label="body")),
    needs=(RESULTS,),
    sibling=RUNS_ONCE,
    body=RUNS_ONCE,
)

# Serializers and protocols
case(
    "pickle", FAILS, lambda s: s("fail", {1, 2}, b"\xff", day=datetime(2024, 7, 1, tzinfo=UTC)).set(serializer="pickle")
)
case(
    "pickle_chain",
    FAILS,
    lambda s: s("fail").set(serializer="pickle", compression="gzip") | s("succeed", label="last"),
    last=CONTINUES,
)
case("msgpack", FAILS, lambda s: s("fail", b"\xff", 1.5, note="é").set(serializer="msgpack"))
case(
    "protocol_1",
    FAILS,
    lambda s: s.send_with_protocol_1(
        s("fail", {"id": 42}), countdown=1, expires=3600, link=s("succeed", label="callback")
    ),
    callback=CONTINUES,
)
case("protocol_1_retries", fails(runs=(1, 3, 1)), lambda s: s.send_with_protocol_1(s("retry"), retries=2))
case("protocol_1_pickle", FAILS, lambda s: s.send_with_protocol_1(s("fail", {1}), serializer="pickle"))
case("protocol_1_limits", fails(has_own_limits=True), lambda s: s.send_with_protocol_1(s("fail_with_limits")))
case("protocol_1_unknown", fails("NotRegistered", runs=(0, 0, 0)), lambda s: s.send_with_protocol_1(s("unregistered")))


def send_with_many_options(s: Any) -> Any:
    options = {"countdown": 1, "expires": 3600, "priority": 3, "headers": {"tenant": "a"}, "compression": "gzip"}
    options |= {"time_limit": 900, "shadow": "shop.alias", "message_id": "order-42", "serializer": "pickle"}
    return s("fail", {"id": 42}).set(**options)


case("many_options", FAILS_PLAINLY, send_with_many_options)


def get_representative_cases(setup: Setup) -> tuple[str, ...]:
    if (setup.pool, setup.backend) == ("gevent", "redis_down"):
        # In this pool, sending a retry or the next task of a chain subscribes to its result, which fails.
        return ("many_options", "succeed", "link", "fail_late", "invalid_json")
    return ("many_options", "retry_then_fail", "chain", "fail_late", "invalid_json")
