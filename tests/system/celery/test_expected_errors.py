"""`throws`, excluded exceptions and the counts of outcomes, with real workers."""

import pytest
from django.db.models import Sum

from deadletters.letters.queries.detail import get_letter
from deadletters.models import DeadLetter, RecoveryStatus, SourceWorker, TaskCount
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("setup", [Setup("prefork", reporting="http", start_method="spawn"), Setup("threads")], ids=str)
def test_expected_errors_are_marked_excluded_ones_make_no_letter_and_all_are_counted(deploy, setup):
    project = Project(deploy, setup, logged_errors={"reserve": "all"})

    def run(name, *steps, attempts=1):
        project.wait_for("task_postrun", task_id := project.send(name, args=steps), attempts)
        return task_id

    run("reserve", "raise SoldOut")
    run("reserve", "retry SoldOut", attempts=2)
    run("reserve", "log SoldOut")
    run("reserve_quietly", "log CardDeclined")
    run("retry_then_succeed", attempts=2)
    run("ignore")
    expected = [
        run("reserve", "raise CardDeclined"),
        run("reserve", "retry CardDeclined", attempts=2),
        run("reserve", "log CardDeclined", "log SoldOut"),
        run("autoretry_expectedly", attempts=4),
    ]
    unexpected, recovered = run("fail"), run("reserve", "raise CardDeclined")
    project.deployment.fix()  # From now on, the tickets are sold out.
    reopened = project.recover(recovered)
    project.deployment.stop_worker()

    assert (reopened.recovery_status, reopened.occurrence_count) == (RecoveryStatus.PENDING, 2)
    assert project.wait_for_letter(expected[0]).get_warnings() == []
    marks = {str(letter.source_id): bool(get_letter(letter.pk).is_expected) for letter in DeadLetter.objects.all()}
    assert marks == {**dict.fromkeys(expected, True), unexpected: False, recovered: False}
    counts = TaskCount.objects.filter(source=reopened.source_table)
    assert set(counts.values_list("task").annotate(Sum("succeeded"), Sum("failed"), Sum("logged_error"))) == {
        ("reserve", 0, 7, 1),
        ("reserve_quietly", 0, 0, 1),
        ("retry_then_succeed", 1, 0, 0),
        ("autoretry_expectedly", 0, 1, 0),
        ("fail", 0, 1, 0),
    }
    assert SourceWorker.objects.get().logged_errors == [["reserve", "all"]]


@pytest.mark.parametrize(("name", "letters"), [("celery.exceptions.NotRegistered", 0), ("builtins.KeyError", 1)])
def test_errors_that_only_the_main_process_sees_can_be_excluded(deploy, name, letters):
    project = Project(deploy, Setup("prefork", reporting="http"), exclude=[name, "celery.exceptions.TimeLimitExceeded"])
    project.send("no_such_task")
    project.wait_for("acknowledged", project.send("hard_limit_late"))
    project.deployment.stop_worker()

    assert [letter.message_type for letter in DeadLetter.objects.all()] == ["no_such_task"] * letters
