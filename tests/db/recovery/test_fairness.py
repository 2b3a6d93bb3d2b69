"""Automatic recovery of good letters among bad ones, which can never succeed but have the same error."""

from collections import Counter
from datetime import timedelta
from itertools import count

import pytest
from django.db.models import F
from django.utils import timezone

from deadletters.lifecycle.policies import breaker
from deadletters.lifecycle.rules import Decision
from deadletters.models import DeadLetter, RecoveryItem, RecoveryPolicy, RecoveryRun, RecoveryStatus, RunKind
from deadletters.recovery import probes
from deadletters.recovery.queries.letter_waits import get_wait
from queues import handles, send
from queues.core.outcomes import Cause
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt
from tests.support.runs import drain_inbox
from tests.support.waiting import create_waiting_policy, pass_time, run_schedule, settle

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]


class Service:
    """A service with a waiting policy. `calls` counts the recoveries of each message, and `done` has its successes."""

    def __init__(self, worker):
        self.worker, self.numbers = worker, count()
        self.calls, self.done = Counter(), set()
        self.is_up = lambda: True
        scope = {"source": worker.source, "cause": Cause.IMPORTED} if worker else {}
        create_waiting_policy(max_recoveries=3, **scope)
        handles("test.N", max_attempts=1)(self.handle)

    def handle(self, message):
        if not (message.meta.dead_letter_id and self.call(message.payload)):
            raise ConnectionError("refused")

    def call(self, name):
        assert name not in self.done
        self.calls[name] += 1
        if self.is_up() and name.startswith("good"):
            self.done.add(name)
        return name in self.done

    def build_failure(self, name, **fields):
        task = {"headers": {"task": "test.N", "id": name}, "properties": {"content_type": "application/json"}}
        return failure(
            type="test.N", id=name, body=f'[["{name}"], {{}}, {{}}]', message_format="celery", **task, **fields
        )

    def fail(self, kind, number):
        names = [f"{kind}-{next(self.numbers)}" for _ in range(number)]
        if self.worker:
            self.worker.send(*map(self.build_failure, names))
        else:
            for name in names:
                send("test.N", name)
            drain_inbox()
        return set(names)

    def run(self, steps=1, seconds=15):
        """Run the recovery schedule, and then the dispatcher and the workers in steps of `seconds`."""
        run_schedule()
        for _ in range(steps):
            settle()
            while self.worker and (recoveries := self.worker.claim()):
                outcomes = [
                    receipt(each["token"])
                    if self.call(each["id"])
                    else self.build_failure(each["id"], token=each["token"])
                    for each in recoveries
                ]
                self.worker.send(*map(acknowledgement, recoveries), *outcomes)
                settle()
            pass_time(timedelta(seconds=seconds))


@pytest.fixture(params=["celery", pytest.param("inbox", marks=pytest.mark.exhaustive)])
def service(request, handlers):
    return Service(RemoteWorker() if request.param == "celery" else None)


def get_held():
    return DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD)


def test_bad_letters_are_set_aside_although_good_ones_keep_ending_the_wait(service):
    bad, good = service.fail("bad", 12), set()
    for _ in range(13):
        good |= service.fail("good", 1)
        service.run(steps=2, seconds=30)

    assert max(service.calls[name] for name in bad) <= 12
    assert service.done == good
    assert [get_wait(letter, now=timezone.now()).decision for letter in get_held()] == [Decision.EXHAUSTED] * 12
    assert RecoveryItem.objects.filter(reason="kept_failing").exists()


@pytest.mark.parametrize("tries", [5, *(pytest.param(n, marks=pytest.mark.exhaustive) for n in (0, 43))])
def test_new_good_letters_are_recovered_within_half_a_minute_of_the_scan(service, tries):
    service.fail("bad", 40)
    if tries:
        service.run(steps=tries - 1, seconds=600)
        service.run(seconds=0)
    good = service.fail("good", 5)
    service.run(steps=3)
    assert service.done == good


def test_good_letter_that_was_probed_during_a_short_outage_does_not_wait_for_old_bad_ones(service):
    service.fail("bad", 8)
    service.run(steps=2, seconds=1800)
    service.is_up = lambda: False
    good = service.fail("good", 1)
    service.run(steps=2)
    service.is_up = lambda: True
    service.run(steps=2)
    assert service.done == good


def test_good_letters_do_not_wait_for_newer_bad_ones(service):
    good = service.fail("good", 5)
    service.fail("bad", 40)
    service.run(steps=2)
    assert service.done == good


def test_untried_letters_are_sent_before_those_that_have_failed(service):
    service.fail("bad", 30)
    service.run()
    RecoveryItem.objects.update(sent_at=F("created_at"))
    good = service.fail("good", 20)
    service.run(steps=2)
    assert service.done == good


def test_steady_bad_letters_do_not_starve_a_good_one_that_has_been_tried(service):
    good = service.fail("good", 1)
    service.is_up = lambda: False
    service.run(steps=2)
    service.is_up = lambda: True
    for _ in range(4):
        service.fail("bad", 3)
        service.run(seconds=60)
    assert service.done == good


def test_good_letters_survive_hours_of_outage_and_then_flapping(service):
    good = service.fail("good", 18)
    service.is_up = lambda: False
    service.run(steps=8, seconds=1800)
    for _ in range(8):
        service.is_up = lambda limit=len(service.done) + 2: len(service.done) < limit  # noqa: B008
        service.run(seconds=60)
    service.is_up = lambda: True
    service.run()
    assert service.done == good


@pytest.mark.parametrize(("letters", "rate"), [(28, 2), pytest.param(100, 3, marks=pytest.mark.exhaustive)])
def test_good_letters_are_not_set_aside_behind_a_rate_limit(service, letters, rate):
    good = service.fail("good", letters)
    for _ in range(letters // rate + 1):
        service.is_up = lambda limit=len(service.done) + rate: len(service.done) < limit  # noqa: B008
        service.run(seconds=60)
    assert service.done == good


def test_refunds_are_limited_however_many_a_recovered_letter_needed(service):
    service.fail("bad", 10)
    service.fail("good", 1)
    service.run()
    RecoveryItem.objects.update(return_count=probes.MAX_REFUNDS)
    service.fail("good", 1)
    service.run(steps=2)
    assert DeadLetter.objects.filter(recovery_attempts=1).count() == 10


@pytest.mark.parametrize(
    ("kind", "is_released", "charged"),
    [(RunKind.SCHEDULE, False, 10), (RunKind.SCHEDULE, True, 0), (RunKind.MANUAL, False, 0)],
)
def test_only_refunds_of_policies_since_the_last_release_count(service, kind, is_released, charged):
    service.fail("bad", 10)
    service.run()
    now = timezone.now()
    RecoveryItem.objects.update(
        state="failed_again", return_count=probes.REFUNDS, sent_at=F("created_at"), ended_at=now
    )
    RecoveryRun.objects.update(kind=kind, state="finished", finished_at=now)
    DeadLetter.objects.update(next_recovery_at=now, decided_at=now if is_released else None)
    good = service.fail("good", 1)
    service.run()
    assert (service.done, DeadLetter.objects.filter(recovery_attempts=1).count()) == (good, charged)


@pytest.mark.parametrize("clears", [False, pytest.param(True, marks=pytest.mark.exhaustive)])
def test_letters_that_join_an_old_wait_get_a_whole_wait_of_their_own(service, clears):
    service.is_up = lambda: False
    service.fail("bad", 1)
    service.run(seconds=24 * 3600 - 120)
    service.run(seconds=60)
    good = service.fail("good", 30)
    service.run(steps=2, seconds=60)
    assert get_held().count() == 1

    service.is_up = lambda: clears
    service.run(steps=2, seconds=24 * 3600)
    assert (service.done, get_held().count()) == ((good, 1) if clears else (set(), 31))


@pytest.mark.parametrize("kind", ["good", "bad"])
def test_only_failed_recoveries_suspend_a_source(service, kind):
    RecoveryPolicy.objects.filter(waits_for_canary=True).update(waits_for_canary=False, cooldown_seconds=0)
    interval = timedelta(minutes=1)
    for _ in range(5):
        service.fail(kind, 1)
        service.run()
        RecoveryRun.objects.update(starts_at=F("starts_at") - interval, created_at=F("created_at") - interval)
    assert (len(breaker.get_suspensions()), len(service.done)) == ((0, 5) if kind == "good" else (1, 0))
