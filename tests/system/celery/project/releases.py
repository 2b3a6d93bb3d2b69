"""Tasks whose code depends on the release. They fail until the file `fixed` exists. See `Deployment.upgrade`."""

from functools import wraps

from celery import Task
from celery.exceptions import SoftTimeLimitExceeded

from tests.system.celery.project.app import app
from tests.system.celery.project.recording import ledger
from tests.system.celery.project.settings import DIRECTORY, NAME, RELEASE
from tests.system.celery.project.tasks import CardDeclined, fail_until_fixed


def work(**values):
    """Record the values that a task's parameters have got, except for None."""
    fail_until_fixed()
    request = app.current_worker_task.request
    values = {name: value for name, value in values.items() if value is not None}
    ledger.write("called", request.id, values=values, release=RELEASE, queue=request.delivery_info["routing_key"])


def release(name, first, second, *, both=None, before=None, after=None):
    """Register the function of this release, unless it is None. The keyword arguments are options of the task."""
    function, options = (first, before) if RELEASE == 1 else (second, after)
    if function:
        app.task(name=name, typing=False, lazy=False, **(both or {}), **(options or {}))(function)


def original(user, news=False):
    work(user=user, news=news)


def inserted(user, site=None, news=False):
    work(user=user, site=site, news=news)


def reordered(news, user):
    work(user=user, news=news)


def renamed(user, mail=False):
    work(user=user, mail=mail)


def removed(user):
    work(user=user)


def required(user, site, news=False):
    work(user=user, site=site, news=news)


def keyword_only(user, *, news=False):
    work(user=user, news=news)


def with_session(session, user, news=False):
    original(user, news)


def inserted_with_session(session, user, site=None, news=False):
    inserted(user, site, news)


def retry_with(**options):
    def run(user, site=None, news=False):
        if not app.current_worker_task.request.retries:
            raise app.current_worker_task.retry(countdown=0, **options)
        inserted(user, site, news)

    return run


def retry_once(function, **options):
    @wraps(function)
    def wrapper(*args, **kwargs):
        if not app.current_worker_task.request.retries:
            raise app.current_worker_task.retry(countdown=0, **options)
        function(*args, **kwargs)

    return wrapper


class Locking(Task):
    def __call__(self, *args, **kwargs):
        (lock := DIRECTORY / f"{self.name}.lock").mkdir()
        try:
            return super().__call__(*args, **kwargs)
        finally:
            lock.rmdir()


class Injecting(Task):
    def __call__(self, *args, **kwargs):
        return super().__call__("session", *args, **kwargs)


def record_limits(user, news=False):
    request = app.current_worker_task.request
    if RELEASE == 1:
        raise SoftTimeLimitExceeded
    work(limits=list(request.timelimit))


def find_user():
    fail_until_fixed()
    return 7


for changed in (original, inserted, reordered, renamed, removed, required, keyword_only):
    release(changed.__name__, original, changed)
release("extended", removed, original)
release("deleted", original, None)
release("find_user", find_user, find_user)
release("acks_late", original, renamed, both={"acks_late": True})
release("retried", original, retry_once(reordered))
release("retried_with_args", original, retry_with(args=[7, None, True]))
release("retried_with_kwargs", original, retry_with(kwargs={}))
release("retried_elsewhere", original, retry_once(reordered, queue=f"{NAME}-other"))
release("autoretried", original, reordered, after={"autoretry_for": [CardDeclined], "default_retry_delay": 0})
release("locked", original, inserted, after={"base": Locking})
release("injected", with_session, inserted_with_session, both={"base": Injecting})
release("newly_injected", original, with_session, after={"base": Injecting})
release("moved", original, inserted, after={"queue": f"{NAME}-other"})
release("moved_and_retried", original, retry_once(inserted), after={"queue": f"{NAME}-other"})
release("raised_limit", record_limits, record_limits, before={"soft_time_limit": 50}, after={"soft_time_limit": 70})
release("no_limit", record_limits, record_limits)
release("both_limits", record_limits, record_limits, both={"time_limit": 100})
