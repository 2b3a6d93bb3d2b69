"""The tasks of the worker in `test_celery.py`. They succeed once the file `fixed` exists in TEST_DIR."""

import json
import logging
import os
import threading
from contextlib import suppress
from pathlib import Path

from celery import shared_task
from celery.exceptions import Ignore, SoftTimeLimitExceeded

from deadletters.client import report_failure
from queues import Subject, Terminal, attributed

DIRECTORY = Path(os.environ["TEST_DIR"])


def is_fixed():
    return (DIRECTORY / "fixed").exists()


@shared_task(name="record")
def record(value):
    with (DIRECTORY / "records").open("a") as file:
        file.write(f"{value}\n")


@shared_task(name="charge", acks_late=False)
def charge(order, **options):
    order_id = order.pop("id")
    with attributed(Subject("customer", "ada"), gateway="acme"):
        if not is_fixed():
            raise ValueError("The card was declined") from TimeoutError("The bank is slow")
    return f"charged {order_id}"


@shared_task(name="unpicklable")
def unpicklable():
    class LocalError(Exception):
        pass

    raise LocalError(threading.Lock())


@shared_task(name="soft_limit", soft_time_limit=0.2)
def soft_limit():
    threading.Event().wait()


@shared_task(name="hide_soft_limit", soft_time_limit=0.2)
def hide_soft_limit():
    with suppress(SoftTimeLimitExceeded):
        threading.Event().wait()
    raise ValueError("Not finished")


@shared_task(name="decline", autoretry_for=[Exception], default_retry_delay=0)
def decline():
    raise Terminal(ValueError("The card was declined"))


@shared_task(name="poll", bind=True)
def poll(task):
    if not task.request.retries:
        unpicklable.apply_async(headers=task.request.headers, queue=task.request.delivery_info["routing_key"])
        raise task.retry(countdown=0, headers={})
    raise ValueError("Not polled")


@shared_task(name="forward_headers", bind=True)
def forward_headers(task):
    if not is_fixed():
        raise ValueError("Not forwarded")
    options = {"headers": task.request.headers, "queue": task.request.delivery_info["routing_key"]}
    record.apply_async(["forwarded"], **options)
    unpicklable.apply_async(**options)  # Fails with the same body as this task.
    raise Ignore


@shared_task(name="sign_in", bind=True)
def sign_in(task, name, *, answer):
    if not task.request.retries:
        raise task.retry(countdown=0)
    if not is_fixed():
        raise ValueError(f"{name} did not answer {answer}")
    record(json.dumps([name, answer, task.request.argsrepr, task.request.kwargsrepr]))


@shared_task(name="use_answers", bind=True)
def use_answers(task, answers):
    """Empty the argument, and retry with a copy of it."""
    if not task.request.retries:
        copy = [*answers]
        answers.clear()
        raise task.retry([copy], countdown=0)
    record(task.request.argsrepr)


@shared_task(name="crash_once", bind=True, retry_on_worker_lost=True, default_retry_delay=0)
def crash_once(task, answers):
    if not task.request.retries:
        os._exit(1)
    record(task.request.argsrepr)


def wait_in_helper():
    threading.Event().wait()


@shared_task(name="build_report", soft_time_limit=0.3)
def build_report(place):
    if place == "task":
        threading.Event().wait()
    if place == "library":
        json.loads("{}", object_hook=lambda _: wait_in_helper())
    try:
        if place == "handler":
            raise KeyError(place)
        wait_in_helper()
    except KeyError:
        wait_in_helper()
    except SoftTimeLimitExceeded as error:
        if place == "wrapped":
            raise ConnectionError("Connection aborted") from error
        if place == "replaced":
            raise LookupError("No such report") from None
        if place != "logged":
            raise
        logging.getLogger(__name__).exception("Out of time")
        report_failure()


@shared_task(name="wait_until_fixed")
def wait_until_fixed():
    while not is_fixed():
        threading.Event().wait(0.05)
    record("finished")
