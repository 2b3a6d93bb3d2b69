"""A recovery run, whose canaries need the receipts of a real worker."""

from deadletters.filters import LetterFilter
from deadletters.filters.selection import Matching
from deadletters.models import DeadLetter, RecoveryStatus, RunState
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import get_run
from tests.support.factories import create_user
from tests.support.runs import item_counts, start_run
from tests.support.workers import eventually
from tests.system.celery.cases import get_task_id
from tests.system.celery.setups import Setup


def test_six_letters_are_recovered_by_a_run_with_canaries_in_a_project_with_sentry_and_gevent(deploy):
    deployment = deploy(Setup("gevent", instrumentation="sentry"))
    deployment.wait_until_ready()
    names = ["fail", "countdown", "priority", "headers", "gzip", "pickle"]
    deployment.call("send", names)
    eventually(lambda: DeadLetter.objects.count() == 6, "the failures are imported")
    deployment.fix()

    run_id = start_run(create_user("lea", "Leads"), Matching(filters=LetterFilter(type="fail")), Plan(canary=2))

    def has_ended():
        dispatch_runs(5)
        deployment.call("publish_recoveries")
        return get_run(run_id).state in (RunState.FINISHED, RunState.STOPPED)

    eventually(has_ended, "the run ends")
    assert item_counts(run_id) == {"recovered": 6}
    assert list(DeadLetter.objects.values_list("recovery_status", flat=True)) == [RecoveryStatus.RECOVERED] * 6
    finished = [record["id"] for record in deployment.ledger.read() if record["event"] == "finished"]
    assert sorted(finished) == sorted(get_task_id(deployment.name, name, "") for name in names)
