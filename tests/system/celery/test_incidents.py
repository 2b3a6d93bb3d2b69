"""The five rules during shutdowns, outages and other events that a list of tasks cannot bring about.

A number in a comment is that of a public bug report of Celery, unless it names another project.
"""

import re
import signal
from uuid import uuid4

import pytest

from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus, SourceWorker
from tests.support.factories import create_user
from tests.support.workers import eventually
from tests.system.celery.deployment import stop_database
from tests.system.celery.setups import Setup

pytestmark = pytest.mark.slow


class Project:
    """Drives a deployment step by step."""

    def __init__(self, deploy, setup, **changes):
        self.deployment = deploy(setup, **changes)
        self.user = create_user(self.deployment.name, "Leads")
        self.deployment.wait_until_ready()

    def send(self, name, **options):
        task_id = str(uuid4())
        self.deployment.call("send_task", name, task_id, options)
        return task_id

    def count(self, event, task_id):
        return sum((record["event"], record["id"]) == (event, task_id) for record in self.deployment.ledger.read())

    def wait_for(self, event, task_id, times=1):
        eventually(lambda: self.count(event, task_id) >= times, f"the ledger has {event} {times} times")

    def wait_for_letter(self, task_id, **conditions):
        return eventually(DeadLetter.objects.filter(origin__identity=task_id, **conditions).first, "there is a letter")

    def recover(self, task_id):
        """Recover a task's letter, and return the letter once it has an outcome."""
        letter = self.wait_for_letter(task_id)
        assert services.recover(dead_letter_id=letter.pk, user=self.user, acknowledge_warnings=True).is_sent
        self.deployment.call("publish_recoveries")
        letters = DeadLetter.objects.filter(pk=letter.pk).exclude(recovery_status=RecoveryStatus.RECOVERING)
        return eventually(letters.first, "the recovery has an outcome")

    def release(self):
        (self.deployment.directory / "released").touch()


@pytest.mark.parametrize(
    "setup",
    [Setup("prefork"), Setup("prefork", reporting="http", start_method="spawn"), Setup("gevent", "classic")],
    ids=str,
)
def test_cold_shutdown_makes_letters_of_the_tasks_that_the_broker_has_forgotten(deploy, setup):  # 9505
    project = Project(deploy, setup)
    early, late = project.send("wait_for_release"), project.send("wait_for_release_late")
    project.wait_for("started", late)
    project.wait_for("acknowledged", early)

    project.deployment.stop_worker(signal.SIGQUIT)

    forgotten = [task_id for task_id in (early, late) if project.count("acknowledged", task_id)]
    letters = DeadLetter.objects.all()
    assert sorted((str(letter.source_id), len(letter.get_warnings())) for letter in letters) == sorted(
        (task_id, 1) for task_id in forgotten
    )


@pytest.mark.parametrize(
    "setup", [Setup("prefork", reporting="http"), Setup("prefork", start_method="spawn"), Setup("threads")], ids=str
)
def test_warm_shutdown_records_the_true_outcome_of_running_tasks(deploy, setup):  # 3631
    project = Project(deploy, setup)
    succeeding, failing = project.send("wait_for_release"), project.send("wait_for_release", kwargs={"fails": True})
    project.wait_for("started", succeeding)
    project.wait_for("started", failing)

    project.deployment.signal_worker(signal.SIGTERM)
    eventually(lambda: "Warm shutdown" in project.deployment.read_log("worker"), "the shutdown begins")
    project.release()
    project.deployment.stop_worker(None)

    letter = DeadLetter.objects.get()
    assert (str(letter.source_id), letter.warnings) == (failing, None)
    assert "CardDeclined" in letter.error_text


def test_soft_shutdown_keeps_the_outcome_of_the_tasks_that_end_in_time(deploy):
    project = Project(deploy, Setup("prefork"), CELERY_WORKER_SOFT_SHUTDOWN_TIMEOUT=5)
    succeeding, failing = project.send("wait_for_release"), project.send("wait_for_release", kwargs={"fails": True})
    endless = project.send("hang")
    for task_id in (succeeding, failing, endless):
        project.wait_for("acknowledged", task_id)

    project.deployment.signal_worker(signal.SIGQUIT)
    eventually(lambda: "Soft Shutdown" in project.deployment.read_log("worker"), "the shutdown begins")
    project.release()
    project.deployment.stop_worker(None)

    errors = {str(letter.source_id): letter.error_text for letter in DeadLetter.objects.all()}
    assert errors.keys() == {failing, endless}
    assert ("CardDeclined" in errors[failing], "cancelled" in errors[endless]) == (True, True)


def test_a_crash_is_not_taken_for_an_earlier_revocation_or_an_earlier_success(deploy):
    project = Project(deploy, Setup("prefork", backend="redis"))
    for _ in range(2):  # Two of the three processes are busy, so the other tasks share one.
        project.wait_for("started", project.send("wait_for_release"))
    project.wait_for("task_postrun", project.send("terminate", args=["SIGUSR1"]))

    crashes = [project.send("crash"), project.send("retry_quietly_then_crash")]

    assert all(project.wait_for_letter(task_id).get_warnings() for task_id in crashes)
    assert DeadLetter.objects.count() == 2


def test_shutdown_waits_for_the_database_and_the_worker_does_not(deploy):
    project = Project(deploy, Setup("prefork"))
    eventually(SourceWorker.objects.exists, "the worker has reported")

    with stop_database():
        failing = project.send("fail")
        project.wait_for("task_failure", failing)
        project.wait_for("finished", project.send("succeed"))
        project.deployment.signal_worker(signal.SIGTERM)
        log = project.deployment.directory / "worker.log"  # A traceback can push a line out of `read_log`.
        eventually(lambda: "The shutdown waits" in log.read_text(), "the worker waits")
        assert re.search(f"Not sent so far.*{failing}", log.read_text())
    project.deployment.stop_worker(None)

    assert str(DeadLetter.objects.get().source_id) == failing


def test_shutdown_logs_how_many_records_it_leaves_behind(deploy):
    project = Project(deploy, Setup("solo"), shutdown_seconds=0.1)

    with stop_database():
        for _ in range(2):
            project.wait_for("task_failure", project.send("fail"))
        project.deployment.stop_worker()

    assert "Records that were not sent: 2 in" in project.deployment.read_log("worker")


def test_failures_and_receipts_arrive_without_a_spool_from_processes_that_run_one_task(deploy):
    project = Project(deploy, Setup("prefork"), spool_dir=f"{__file__}/spool", CELERY_WORKER_MAX_TASKS_PER_CHILD=1)
    task_id = project.send("fail")
    project.wait_for_letter(task_id)
    project.deployment.fix()

    assert project.recover(task_id).recovery_status == RecoveryStatus.RECOVERED


@pytest.mark.parametrize("setup", [Setup("prefork", backend="django"), Setup("threads", "valkey", "redis")], ids=str)
def test_chord_ends_once_if_a_member_is_recovered_while_its_sibling_runs(deploy, setup):
    project = Project(deploy, setup, CELERY_WORKER_PREFETCH_MULTIPLIER=1)
    prefixes = {"plain-": False, "chained-": True}
    for prefix, is_chained in prefixes.items():
        project.deployment.call("send_chord", prefix, is_chained)
        assert project.wait_for_letter(f"{prefix}member").get_warnings()
    project.deployment.fix()

    for prefix in prefixes:
        assert project.recover(f"{prefix}member").recovery_status == RecoveryStatus.RECOVERED
    project.wait_for("task_postrun", "chained-next")

    def count_endings(prefix):
        return project.count("started", f"{prefix}body") + project.count("started", f"{prefix}errback")

    project.wait_for("finished", project.send("succeed"))
    assert list(map(count_endings, prefixes)) == [0, 0]
    project.release()
    eventually(lambda: all(map(count_endings, prefixes)), "each chord calls its callback or its error callback")
    project.deployment.stop_worker()
    assert list(map(count_endings, prefixes)) == [1, 1]


def test_chord_waits_for_a_recovered_member_that_outlasts_its_sibling(deploy):
    project = Project(deploy, Setup("threads", backend="django"), CELERY_TASK_TRACK_STARTED=True)
    project.deployment.call("send_chord", "", False, "fail_then_outlast_sibling")
    letter = project.wait_for_letter("member")
    services.recover(dead_letter_id=letter.pk, user=project.user, acknowledge_warnings=True)
    project.deployment.call("publish_recoveries")
    project.wait_for("waiting", "member")

    project.release()
    project.wait_for("task_postrun", "sibling")
    project.deployment.fix()

    project.wait_for("finished", "body")
    assert project.count("started", "errback") == 0


def test_tasks_that_end_without_an_error_are_not_left_waiting(deploy):
    project = Project(deploy, Setup("gevent"))
    expired = project.send("retry_too_late")  # 3297
    dropped = project.send("raise_retry")  # celery-singleton 20
    revoked = project.send("fail")  # 9440
    ignored = project.send("fail_then_ignore")  # 5179
    assert "retry expired" in project.wait_for_letter(expired).error_text
    assert project.wait_for_letter(dropped).get_warnings()
    for task_id in (revoked, ignored):
        project.wait_for_letter(task_id)
    project.deployment.call("revoke", revoked)
    project.deployment.fix()

    assert [project.recover(task_id).recovery_status for task_id in (expired, dropped)] == [
        RecoveryStatus.RECOVERED
    ] * 2
    letter = project.recover(revoked)
    assert (letter.recovery_status, letter.refusal_code) == (RecoveryStatus.HELD, "revoked")
    letter = project.recover(ignored)
    assert (letter.recovery_status, "raised Ignore" in letter.error_text) == (RecoveryStatus.PENDING, True)
    assert letter.get_warnings()


def test_the_workflow_that_replaces_a_recovered_task_decides_its_outcome(deploy):  # 7596
    project = Project(deploy, Setup("prefork", backend="redis", instrumentation="sentry"))
    fail, succeed = {"task": "fail"}, {"task": "succeed"}
    replacements = [
        {"task": "celery.chain", "subtask_type": "chain", "kwargs": {"tasks": [fail, succeed]}, "options": {}},
        {"task": "celery.group", "subtask_type": "group", "kwargs": {"tasks": [succeed, fail]}, "options": {}},
    ]
    for signature in (fail, succeed, *replacements):
        signature.update({"args": [], "kwargs": {}, "options": {}} | signature)
    task_ids = [project.send("fail_then_always_replace", args=[replacement]) for replacement in replacements]

    for task_id in task_ids:
        letter = project.recover(task_id)
        assert (letter.recovery_status, "CardDeclined" in letter.error_text) == (RecoveryStatus.PENDING, True)
        assert "replaced itself" in str(letter.get_warnings())
    project.deployment.fix()
    assert [project.recover(task_id).recovery_status for task_id in task_ids] == [RecoveryStatus.RECOVERED] * 2
    assert DeadLetter.objects.count() == 2


def test_a_task_that_the_broker_delivers_again_warns_and_is_closed_by_its_success(deploy):  # 10462, 3430
    project = Project(deploy, Setup("threads", "classic"))
    first, recovered = project.send("broken_on_failure_late"), project.send("broken_on_failure_late")
    assert "did not remove" in str(project.wait_for_letter(first).get_warnings())
    assert project.recover(recovered).recovery_status == RecoveryStatus.PENDING
    project.deployment.fix()

    project.deployment.restart_worker()

    project.wait_for_letter(recovered, recovery_status=RecoveryStatus.RECOVERED)
    project.wait_for_letter(first, recovery_status=RecoveryStatus.RECOVERED)


def test_a_broadcast_on_redis_is_recovered_with_a_warning(deploy):  # 5764
    project = Project(deploy, Setup("threads"), has_routes=True, CELERY_BROKER_TRANSPORT_OPTIONS={})
    project.wait_for("finished", project.send("succeed"))  # The worker has subscribed.
    task_id = str(uuid4())
    project.deployment.call("broadcast", "fail", task_id)
    assert "every queue" in str(project.wait_for_letter(task_id).get_warnings())
    project.deployment.fix()

    assert project.recover(task_id).recovery_status == RecoveryStatus.RECOVERED


def test_failures_that_resemble_a_retry_a_time_limit_or_our_own_tasks_are_captured(deploy):  # 4827
    project = Project(deploy, Setup("gevent"))
    errors = {"crawl": "Retry", "reuse_id": "CardDeclined", "own_timeout": "0.1 s", "queues.sync_agents": "Declined"}
    errors["send_with_retries"] = "Declined"

    letters = {name: project.wait_for_letter(project.send(name)) for name in errors}

    assert all(error in letters[name].error_text.splitlines()[0] for name, error in errors.items())
    assert [bool(letter.warnings) for letter in letters.values()] == [True, True, False, False, True]


@pytest.mark.parametrize("pool", ["gevent", "eventlet"])
def test_a_terminated_greenlet_is_neither_a_failure_nor_a_success(deploy, pool):  # 9440
    project = Project(deploy, Setup(pool))
    project.wait_for("task_postrun", project.send("terminate"))
    task_id = project.send("fail_then_terminate")

    letter = project.recover(task_id)

    assert (letter.recovery_status, "was revoked" in letter.error_text) == (RecoveryStatus.PENDING, True)
    assert DeadLetter.objects.count() == 1
