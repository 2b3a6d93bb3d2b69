"""The tasks of the sample project. Most are broken until the file `fixed` exists."""

import asyncio
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from celery import Task, signals
from celery.exceptions import Ignore, Reject, Retry, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.request import Request

from deadletters import client
from tests.support.mail import send_receipt
from tests.system.celery.project.app import app
from tests.system.celery.project.recording import ledger, record, record_body
from tests.system.celery.project.settings import DIRECTORY, NAME


class CardDeclined(Exception):
    pass


class Abort(BaseException):
    pass


def task(function: Callable[..., Any] | None = None, **options: Any) -> Any:
    """Register a task under the name of its function, and record its runs."""
    if function is None:
        return lambda function: task(function, **options)
    return app.task(**{"name": function.__name__, "typing": False, "lazy": False, **options})(record_body(function))


def is_fixed() -> bool:
    return (DIRECTORY / "fixed").exists()


def is_first_run(self: Task) -> bool:
    path = DIRECTORY / f"{self.request.id}.ran"
    is_first = not path.exists()
    path.touch()
    return is_first


def fail_until_fixed(error: BaseException | None = None) -> None:
    if not is_fixed():
        raise error or CardDeclined("The card was declined")


def hang_until_fixed() -> None:
    while not is_fixed():
        time.sleep(0.05)


def die() -> None:
    record("killed", app.current_worker_task.request)
    os.kill(os.getpid(), signal.SIGKILL)


def break_hook(*args: Any, **kwargs: Any) -> None:
    fail_until_fixed(RuntimeError("The hook is broken"))


@signals.task_prerun.connect
def wait_while_paused(**_: Any) -> None:
    """Let the test start an outage after the messages have been sent."""
    while (DIRECTORY / "paused").exists():
        time.sleep(0.02)


def succeed(*args, **kwargs):
    return "done"


def fail(*args, **kwargs):
    for argument in (*args, *kwargs.values()):
        if isinstance(argument, dict):
            argument.clear()  # The letter must have the arguments as they were sent.
    fail_until_fixed()
    return "charged"


task(succeed)
task(succeed, name="succeed_late", acks_late=True)
task(succeed, name="broken_before_start", before_start=break_hook)
task(succeed, name="broken_on_success", on_success=break_hook)
task(succeed, name="broken_after_success", after_return=break_hook)
task(succeed, name="die_on_success", on_success=lambda *args: die())
task(fail)
task(fail, name="excluded.fail")
task(fail, name="fail_late", acks_late=True)
task(fail, name="fail_late_without_ack", acks_late=True, acks_on_failure_or_timeout=False, acks_on_failure=False)
task(fail, name="fail_expectedly", throws=(CardDeclined,))
task(fail, name="fail_tracked", track_started=True)
task(fail, name="fail_rate_limited", rate_limit="100/s")
task(fail, name="fail_without_events", send_events=False)
task(fail, name="fail_with_limits", time_limit=600, soft_time_limit=500)
task(fail, name="broken_on_failure", on_failure=break_hook)
task(fail, name="broken_on_failure_late", on_failure=break_hook, acks_late=True)
task(fail, name="broken_after_failure", after_return=break_hook)
task(fail, name="autoretry", autoretry_for=[CardDeclined], max_retries=2, default_retry_delay=0)
task(
    fail,
    name="broken_on_retry",
    autoretry_for=[CardDeclined],
    max_retries=1,
    default_retry_delay=0,
    on_retry=break_hook,
)


@task
def log_without_exception(*args):
    get_task_logger(__name__).error("The customer has no address")


@task
def fall_back_then_fail():
    try:
        raise ConnectionError("The cache is down")
    except ConnectionError:
        get_task_logger(__name__).exception("No cache")
        fail_until_fixed()


def catch(self, *args, reports=False):
    """A test can make it end in other ways, with files."""
    if (DIRECTORY / "dies").exists():
        die()
    if (DIRECTORY / "locked").exists():
        get_task_logger(__name__).warning("The mailbox is locked")
        return
    if (DIRECTORY / "retries").exists() and not self.request.retries:
        raise self.retry(countdown=0, headers={})
    try:
        fail_until_fixed()
    except CardDeclined:
        if (DIRECTORY / "raises").exists():
            raise
        record("caught", self.request)
        if reports:
            client.report_failure()
        else:
            get_task_logger(__name__).exception("The mail was not sent")
        time.sleep(0.05)  # Lets a neighbour run.


task(catch, bind=True)
task(catch, bind=True, name="catch_late", acks_late=True)
task(catch, bind=True, name="mail.send")
task(catch, bind=True, name="mail.send_late", acks_late=True)
task(send_receipt)


@task
def charge_card(port, recipient):
    """Logs the same error as `send_receipt`, but after it has done work that must not be repeated."""
    record("charged", app.current_worker_task.request)
    send_receipt(port, recipient)


def charge_and_fail():
    record("charged", app.current_worker_task.request)
    raise ConnectionError("The receipt was not sent")


task(charge_and_fail)
task(charge_and_fail, name="charge_and_retry", autoretry_for=[ConnectionError], max_retries=3, default_retry_delay=0)


class CustomRequest(Request):
    def on_failure(self, *args, **kwargs):
        ledger.write("custom_request", self.id)
        return super().on_failure(*args, **kwargs)


task(fail, name="custom_request", Request=CustomRequest)


@task
def marker():
    raise CardDeclined("Once this letter exists, the worker has imported all earlier failures")


@task
def one_argument(order):
    pass


@task
def fail_on_two(number):
    if number == 2:
        fail_until_fixed()


@app.task(name="errback")
def errback(task_id):
    """Celery sends an error callback as a task, instead of calling it, if it takes a single argument."""


@app.task(name="broken_errback")
def broken_errback(request, error, traceback):
    break_hook()


# Expected exceptions


class SoldOut(Exception):
    """Is in the option `exclude`."""


def reserve(self, *steps):
    """Take steps such as "log SoldOut". Each error is of a subclass that cannot be pickled."""
    for action, name in map(str.split, ["raise SoldOut"] if is_fixed() else steps):
        try:
            raise type("LocalError", (globals()[name],), {})(name, threading.Lock())
        except Exception:
            if action == "raise":
                raise
            if action == "retry":
                self.retry(countdown=0)
            logging.getLogger(__name__).exception("No ticket was reserved")


task(reserve, bind=True, throws=(CardDeclined,), max_retries=1)
task(reserve, bind=True, name="reserve_quietly")
task(fail, name="autoretry_expectedly", throws=CardDeclined, autoretry_for=[CardDeclined], default_retry_delay=0)


# Unusual exceptions


@task
def raise_unpicklable():
    class LocalError(Exception):
        pass

    fail_until_fixed(LocalError(threading.Lock()))


class NeedsKeywords(Exception):
    def __init__(self, *, code):
        super().__init__(f"Code {code}")


@task
def raise_unloadable():
    fail_until_fixed(NeedsKeywords(code=7))


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError("No text")


@task
def raise_unprintable():
    fail_until_fixed(Unprintable())


@task
def raise_unstorable_text():
    fail_until_fixed(CardDeclined("A null \x00 and a lone surrogate \ud800"))


@task
def raise_group():
    fail_until_fixed(ExceptionGroup("Two cards", [CardDeclined("Visa"), CardDeclined("Amex")]))


@task
def raise_cancelled():
    fail_until_fixed(asyncio.CancelledError())


@task
def raise_base_exception():
    fail_until_fixed(Abort("Stop"))


@task
def call_exit():
    if not is_fixed():
        sys.exit(3)


# Time limits and lost processes


def hang():
    hang_until_fixed()


def crash():
    if not is_fixed():
        die()


task(hang, name="soft_limit", soft_time_limit=1)
task(hang, name="hard_limit", time_limit=2)
task(hang, name="hard_limit_late", time_limit=2, acks_late=True)
task(hang)
task(crash)
task(crash, name="crash_with_limits", time_limit=600, soft_time_limit=500)
task(crash, name="crash_late", acks_late=True)


@task(bind=True, acks_late=True, reject_on_worker_lost=True)
def crash_once(self):
    if is_first_run(self):
        die()


@task(bind=True)
def terminate(self, signal_name="SIGTERM"):
    app.control.revoke(self.request.id, terminate=True, signal=signal_name)
    hang_until_fixed()


@task(bind=True)
def fail_then_terminate(self):
    if is_first_run(self):
        fail_until_fixed()
    app.control.revoke(self.request.id, terminate=True)
    hang_until_fixed()


@task(bind=True)
def fail_then_outlast_sibling(self):
    if is_first_run(self):
        fail_until_fixed()
    record("waiting", self.request)
    hang_until_fixed()


def fail_first_delivery():
    if not (path := DIRECTORY / "delivered").exists():
        path.touch()
        fail_until_fixed()


def log_after_release():
    wait_for_release()
    try:
        fail_until_fixed()
    except CardDeclined:
        logging.getLogger("shop").exception("The charge failed.")


def warn_after_release():
    wait_for_release()
    logging.getLogger("shop").warning("The order is locked.")


task(warn_after_release, acks_late=True)
task(fail_first_delivery, acks_late=True, acks_on_failure_or_timeout=False, acks_on_failure=False)
task(log_after_release, acks_late=True)


def wait_for_release(*args, fails=False):
    while not (DIRECTORY / "released").exists():
        time.sleep(0.05)
    if fails:
        fail_until_fixed()


task(wait_for_release)
task(wait_for_release, name="wait_for_release_late", acks_late=True)


@task
def fail_after_release():
    wait_for_release()
    raise ValueError("No fix helps.")


@task(bind=True, acks_late=True, reject_on_worker_lost=True)
def crash_until_fixed(self, *, kills_worker=True, retries=0):
    if not is_fixed():
        os.kill(0 if kills_worker else os.getpid(), signal.SIGKILL)
    if self.request.retries < retries:
        raise self.retry(countdown=0)


# Retries


@task(bind=True)
def retry_tomorrow(self):
    fail_until_fixed()
    raise self.retry(countdown=24 * 3600, exc=OSError("The mail server is busy"))


@task(bind=True)
def retry_too_late(self):
    if not is_fixed():
        raise self.retry(countdown=0, expires=-1, expiration=None)


@task
def raise_retry():
    """Like a task whose class drops a retry because it holds a lock."""
    fail_until_fixed(Retry("Nothing was published"))


@task(bind=True)
def crawl(self, is_first=True):
    """Sends another task of its own name, which is not the retry that it then asks for."""
    if is_first and not is_fixed():
        self.delay(is_first=False)
        raise Retry("Nothing was published")


@task(bind=True)
def reuse_id(self, is_first=True):
    if is_first and not is_fixed():
        self.apply_async(kwargs={"is_first": False}, task_id=self.request.id)
        raise CardDeclined("After sending the next page")


@task(bind=True)
def send_with_retries(self):
    if not self.request.retries:
        self.apply_async(retries=3)
        raise CardDeclined("After sending another task")


@task(bind=True)
def retry_quietly_then_crash(self):
    if self.request.retries:
        die()
    self.retry(countdown=0, throw=False)


@task(time_limit=600)
def own_timeout():
    import gevent

    with gevent.Timeout(0.1):
        hang_until_fixed()


task(fail, name="queues.sync_agents")


@task(bind=True)
def fail_after_retrying(self):
    if not self.request.retries and not is_fixed():
        with suppress(Retry):
            self.retry(countdown=1)
    fail_until_fixed()


@task(bind=True)
def retry_in_other_queue(self):
    if not self.request.retries:
        raise self.retry(countdown=0, queue=f"{NAME}-{'other' if is_first_run(self) else 'invoices'}")
    fail_until_fixed()


def retry(self, *args, **kwargs):
    if not is_fixed():
        raise self.retry(exc=CardDeclined("Still declined"), countdown=0)


task(retry, bind=True, max_retries=2)
task(retry, name="retry_late", bind=True, max_retries=2, acks_late=True)


@task(bind=True, max_retries=1)
def retry_without_error(self):
    if not is_fixed():
        raise self.retry(countdown=0)


@task(bind=True)
def retry_then_succeed(self):
    if not self.request.retries:
        raise self.retry(countdown=0)


@task(bind=True)
def retry_then_fail(self, *args, **kwargs):
    """Retries even when it is fixed, so the outcome of a recovery is that of another message."""
    if not self.request.retries:
        raise self.retry(countdown=0)
    fail_until_fixed()


@task(bind=True)
def retry_without_throwing(self):
    if not self.request.retries:
        self.retry(countdown=1.5, throw=False)  # Long enough for a wrong receipt to be imported.
        return
    fail_until_fixed()


@task(bind=True)
def retry_with_other_arguments(self, number):
    if not self.request.retries:
        raise self.retry(args=[number + 1], countdown=0)
    fail_until_fixed()


@task(bind=True)
def retry_with_other_headers(self):
    if not self.request.retries:
        raise self.retry(headers={"tenant": "b"}, countdown=0)
    fail_until_fixed()


@task(bind=True)
def retry_unpublishable(self, *args):
    if not is_fixed():
        raise self.retry(args=[object()], countdown=0)


@task(bind=True, autoretry_for=[Exception], max_retries=2, default_retry_delay=0)
def poll(self, *steps):
    """Take the steps in the first attempt, and fail in each. Without steps, succeed."""
    for step in () if self.request.retries or is_fixed() else steps:
        if step == "send itself":
            self.delay()
        elif step == "die":
            die()
        elif step == "hang":
            record("waiting", self.request)
            hang_until_fixed()
        elif step == "hang quietly":
            with suppress(SoftTimeLimitExceeded):
                hang_until_fixed()
    if steps:
        fail_until_fixed()


# Reject and Ignore


def reject(requeue=False):
    fail_until_fixed(Reject("Not for us", requeue=requeue))


task(reject)
task(reject, name="reject_late", acks_late=True)


@task(bind=True, acks_late=True)
def requeue_once(self):
    if is_first_run(self):
        raise Reject("Later", requeue=True)


@task
def ignore():
    raise Ignore


@task
def fail_then_ignore():
    fail_until_fixed()
    raise Ignore


# Results


@task
def return_unencodable():
    return object()


@task
def fail_then_return_unencodable():
    fail_until_fixed()
    return object()


# Tasks that send tasks


@task(bind=True)
def replace(self, replacement):
    return self.replace(app.signature(replacement))


@task(bind=True)
def fail_then_replace(self, replacement):
    fail_until_fixed()
    return self.replace(app.signature(replacement))


@task(bind=True)
def replace_when_recovered(self, replacement):
    if is_first_run(self):
        fail_until_fixed()
    if not is_fixed():
        return self.replace(app.signature(replacement))
    return None


@task(bind=True)
def fail_then_always_replace(self, replacement):
    if is_first_run(self):
        raise ValueError("Not replaced yet")
    return self.replace(app.signature(replacement))


@task(bind=True)
def forward_headers(self, child):
    """Passes its headers, with any token, to a task that succeeds. That says nothing about this task."""
    app.signature(child).apply_async(headers=self.request.headers)
    fail_until_fixed()


@task
def call_eagerly():
    """Handles the failure of a task that it runs in its own process."""
    assert app.tasks["marker"].apply().failed()
