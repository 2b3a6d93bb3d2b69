"""The tasks of the worker in `test_celery.py`. They succeed once the file `fixed` exists in TEST_DIR."""

import os
import signal
import threading
from pathlib import Path

from celery import shared_task
from celery.exceptions import Ignore, Reject
from celery.worker.request import Request

from queues import Subject, attributed

DIRECTORY = Path(os.environ["TEST_DIR"])


def is_fixed():
    return (DIRECTORY / "fixed").exists()


def is_first_call(name):
    path = DIRECTORY / f"{name}.called"
    is_first = not path.exists()
    path.touch()
    return is_first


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


@shared_task(name="retry", autoretry_for=[ValueError], max_retries=2, default_retry_delay=0)
def retry():
    raise ValueError("Still broken")


@shared_task(name="retry_once", bind=True)
def retry_once(task):
    if not task.request.retries:
        raise task.retry(countdown=0)
    record("retry_once")


@shared_task(name="unpicklable")
def unpicklable():
    class LocalError(Exception):
        pass

    raise LocalError(threading.Lock())


@shared_task(name="soft_limit", soft_time_limit=0.2)
def soft_limit():
    threading.Event().wait()


class CustomRequest(Request):
    def on_timeout(self, soft, timeout):
        record.run("custom request")
        super().on_timeout(soft, timeout)


@shared_task(name="hard_limit", time_limit=0.5, Request=CustomRequest)
def hard_limit():
    threading.Event().wait()


@shared_task(name="crash", acks_late=False)
def crash():
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(name="crash_once", acks_late=True, reject_on_worker_lost=True)
def crash_once():
    if is_first_call("crash_once"):
        os.kill(os.getpid(), signal.SIGKILL)
    record("crash_once")


@shared_task(name="reject", acks_late=True)
def reject():
    raise Reject("Not for us", requeue=False)


@shared_task(name="requeue_once", acks_late=True)
def requeue_once():
    if is_first_call("requeue_once"):
        raise Reject("Later", requeue=True)
    record("requeue_once")


@shared_task(name="requeue_too_late", acks_late=False)
def requeue_too_late():
    raise Reject("Already acknowledged", requeue=True)


@shared_task(name="ignore")
def ignore():
    raise Ignore


@shared_task(name="forward_headers", bind=True)
def forward_headers(task):
    if not is_fixed():
        raise ValueError("Not forwarded")
    options = {"headers": task.request.headers, "queue": task.request.delivery_info["routing_key"]}
    record.apply_async(["forwarded"], **options)
    unpicklable.apply_async(**options)  # Fails with the same body as this task.
    raise Ignore


@shared_task(name="excluded.fail")
def fail():
    raise ValueError("Nobody cares")
