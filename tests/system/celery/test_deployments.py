"""The worker that recovers a task runs other code than the one in which it failed. See `project/releases.py`."""

import subprocess
from collections import defaultdict
from uuid import uuid4
from zipfile import ZipFile

import pytest
from celery import group, signature

from deadletters.base.filters.selection import Letters
from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryPolicy, RecoveryStatus, SourceWorker
from deadletters.recovery import builds, scheduler
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.preview import build_preview
from deadletters.recovery.services import prepare
from tests.support.budgets import AMPLE_SECONDS
from tests.support.client_wheel import OLDEST_RELEASE
from tests.support.clock import RECOVERY_MODELS, advance
from tests.support.factories import create_user
from tests.support.programs import skip_or_fail
from tests.support.waiting import MINUTE
from tests.support.workers import ROOT, eventually
from tests.system.celery.setups import Setup

pytestmark = pytest.mark.slow

HTTP = Setup("prefork", backend="redis", reporting="http")
DIRECT = Setup("threads", backend="redis")
OTHERS = [
    Setup("gevent", "valkey", "redis", "sentry", "http"),
    Setup("solo", "classic", "redis", "otel"),
]

INTENDED = [{"user": 7, "news": True}]
BOUND = ["original", "inserted", "reordered", "keyword_only", "locked", "autoretried"]
BOUND += ["retried", "retried_with_args", "retried_with_kwargs", "moved"]
REFUSED = {
    **dict.fromkeys(["renamed", "removed", "acks_late"], '"news"'),
    "required": '"site"',
    "injected": "decorator",
    "newly_injected": '"session"',
    "deleted": "deleted",
}
"""What each refusal must mention."""


@pytest.fixture
def user(transactional_db):
    return create_user("lea", "Leads")


def get_letters():
    return {letter.origin["identity"]: letter for letter in DeadLetter.objects.all()}


def fail(deployment, names, **signatures):
    """Make a letter of each task and each signature. Its name is also its ID."""
    deployment.wait_until_ready()
    signatures |= {name: signature(name, [7, True], link_error=signature("errback")) for name in names}
    for task_id, each in signatures.items():
        deployment.call("send_task", each.task, task_id, {"args": each.args, "kwargs": each.kwargs, **each.options})
    eventually(lambda: get_letters().keys() == signatures.keys(), "the failures are imported")
    eventually(lambda: deployment.count("task_success") == len(names), "the error callbacks have run")
    return get_letters()


def recover(deployment, user, names, **options):
    letters = get_letters()
    for name in names:
        assert services.recover(
            dead_letter_id=letters[name].pk, user=user, acknowledge_warnings=True, **options
        ).is_sent
    deployment.call("publish_recoveries")
    eventually(lambda: not DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERING), "the recoveries end")
    return get_letters()


def recover_by_name(deployment, user, names):
    """Recover the letters, and confirm the stored names wherever the worker asks."""
    letters = recover(deployment, user, names)
    moved = [name for name in names if letters[name].fits_by_name and name != "injected"]
    assert {letters[name].hold_reason for name in moved} == {"refused"}
    assert get_calls(deployment).keys().isdisjoint(moved)
    return recover(deployment, user, moved, by_name=True)


def get_calls(deployment, field="values"):
    calls = defaultdict(list)
    for record in deployment.ledger.read():
        if record["event"] == "called":
            calls[record["id"]].append(record[field])
    return calls


@pytest.mark.parametrize(
    "setup", [HTTP, DIRECT, *(pytest.param(setup, marks=pytest.mark.exhaustive) for setup in OTHERS)], ids=str
)
def test_changed_task_gets_the_intended_call_or_none(deploy, user, setup):
    backend_options = {"global_keyprefix": uuid4().hex}  # Other tests have results with the same task IDs.
    deployment = deploy(setup, has_routes=True, CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS=backend_options)
    before = fail(
        deployment,
        [*BOUND, *REFUSED],
        pickled=signature("reordered", [7, True], serializer="pickle", compression="gzip"),
        chain=signature("find_user", chain=[signature("inserted", [True], task_id="step")]),
        link=signature("find_user", link=group([signature("reordered", [7, True], immutable=True, task_id="member")])),
        broken_chain=signature("find_user", chain=[signature("reordered", [True], task_id="unreached")]),
    )
    deployment.upgrade()
    failed_again = ["reordered", "autoretried"]
    letters = recover_by_name(deployment, user, failed_again)
    for name in failed_again:
        assert (letters[name].occurrence_count, letters[name].metadata) == (2, before[name].metadata)
    deployment.fix()
    services.choose_destination(dead_letter_id=before["moved"].pk, user=user, destination=f"{deployment.name}-other")

    letters = recover_by_name(deployment, user, before)

    calls = dict.fromkeys([*BOUND, "pickled", "step", "member"], INTENDED)
    refused = REFUSED | {"broken_chain": "reordered"}
    assert {name for name in letters if letters[name].recovery_status != RecoveryStatus.RECOVERED} == refused.keys()
    eventually(lambda: get_calls(deployment).keys() >= calls.keys(), "the workflows continue")
    assert get_calls(deployment) == calls
    assert get_calls(deployment, "queue")["moved"] == [f"{deployment.name}-other"]
    started = [record["id"] for record in deployment.ledger.read() if record["event"] == "started"]
    for name, reason in refused.items():
        assert reason in letters[name].refusal
        assert letters[name].error_text == before[name].error_text
        assert letters[name].get_warnings() == before[name].get_warnings()
        assert started.count(name) == 1
    assert set(deployment.call("get_errors", list(refused))) == {"CardDeclined"}

    recover(deployment, user, ["renamed", "newly_injected"], by_position=True)

    deployment.stop_worker()
    assert get_calls(deployment) == calls | {"renamed": [{"user": 7, "mail": True}], "newly_injected": INTENDED}
    errbacks = [record for record in deployment.ledger.read() if record.get("task") == "errback"]
    assert len(errbacks) == len([*BOUND, *REFUSED, *failed_again])
    assert deployment.count("received") == deployment.count("acknowledged")


@pytest.mark.parametrize("setup", [HTTP, pytest.param(DIRECT, marks=pytest.mark.exhaustive)], ids=str)
def test_each_worker_of_a_rolling_deployment_binds_the_call_for_itself(deploy, user, setup):
    deployment = deploy(setup, has_routes=True)
    letters = fail(deployment, ["retried_elsewhere", "reordered"])
    deployment.call("cancel_consumer", f"{deployment.name}-default")
    deployment.upgrade(is_rolling=True, CELERY_WORKER_QUEUES=f"{deployment.name}-default")
    deployment.fix()

    recover_by_name(deployment, user, letters)

    assert get_calls(deployment) == dict.fromkeys(letters, INTENDED)
    assert get_calls(deployment, "release") == {"retried_elsewhere": [1], "reordered": [2]}


def test_oldest_supported_client_reports_and_recovers_and_can_be_upgraded(deploy, user, tmp_path):
    archive, old = tmp_path / "old.zip", tmp_path / "old"
    paths = [f"deadletters/{name}" for name in ("__init__.py", "client", "common")]
    if subprocess.run(["git", "archive", "-o", archive, OLDEST_RELEASE, *paths], cwd=ROOT, check=False).returncode:
        skip_or_fail("This test needs the Git history")
    with ZipFile(archive) as files:
        files.extractall(old)
    deployment = deploy(HTTP, variables={"PYTHONPATH": f"{old}:{ROOT}"})
    fail(deployment, ["original", "inserted", "renamed"])
    deployment.fix()
    recover(deployment, user, ["original"])

    deployment.upgrade()

    eventually(SourceWorker.objects.live().exists, "the new worker reports")
    assert recover_by_name(deployment, user, ["inserted", "renamed"])["renamed"].refusal
    assert get_calls(deployment) == {"original": INTENDED, "inserted": INTENDED}


@pytest.mark.parametrize("setup", [HTTP, pytest.param(DIRECT, marks=pytest.mark.exhaustive)], ids=str)
def test_no_route_or_option_of_the_first_release_is_a_dead_end(deploy, user, setup):
    deployment = deploy(setup, has_routes=True)
    default, other = f"{deployment.name}-default", f"{deployment.name}-other"
    before = fail(
        deployment,
        ["moved"],
        retried=signature("moved_and_retried", [7, True], queue=f"{deployment.name}-orders", routing_key="order.new"),
        own_limit=signature("raised_limit", [7], soft_time_limit=50),
        sender_limit=signature("raised_limit", [7], soft_time_limit=60),
        only_limit=signature("no_limit", [7], soft_time_limit=40, expires=600),
        both_limits=signature("both_limits", [7], soft_time_limit=40),
        msgpack=signature("original", [7, True], serializer="msgpack"),
        revoked=signature("original", [7, True]),
    )
    deployment.upgrade(CELERY_WORKER_QUEUES=other, ONLY_JSON="1")
    deployment.fix()
    deployment.call("revoke", "revoked")
    eventually(SourceWorker.objects.live().exists, "the new worker reports")

    run_id = prepare(user=user, scope=Letters(ids=[letter.pk for letter in before.values()]))
    risks = {risk.key: risk for risk in build_preview(run_id).risks}
    assert (risks["unclaimed"].count, risks["moved"].count, risks["moved"].names) == (len(before), 2, [other])
    assert get_letters()["moved"].destination == default
    for letter in before.values():
        services.choose_destination(dead_letter_id=letter.pk, user=user, destination=other)

    letters = recover_by_name(deployment, user, before)

    limits = {"own_limit": None, "sender_limit": 70, "only_limit": 400, "both_limits": 90}
    calls = {name: [{"limits": [None, limit]}] for name, limit in limits.items()}
    assert get_calls(deployment) == calls | {"moved": INTENDED, "retried": INTENDED}
    for name, reason in {"msgpack": "accept_content", "revoked": "revoked"}.items():
        assert reason in letters[name].refusal
        assert (letters[name].error_text, letters[name].get_warnings()) == (before[name].error_text, [])


@pytest.mark.parametrize("setup", [HTTP, DIRECT], ids=str)
def test_calls_of_a_sender_that_was_deployed_first_are_recovered_as_it_meant_them(deploy, user, setup):
    RecoveryPolicy.objects.create(name="Twice", message_type="extended", max_recoveries=2, first_delay_seconds=0)
    deployment = deploy(setup, has_routes=True)
    fail(deployment, [], keyword=signature("extended", [7], {"news": True}), position=signature("inserted", [7, "ch"]))

    def apply_policy():
        builds.check()
        scheduler.scan_due_letters(seconds=AMPLE_SECONDS)
        dispatch_runs(AMPLE_SECONDS)
        deployment.call("publish_recoveries")
        return get_letters()["keyword"]

    eventually(lambda: apply_policy().hold_reason == "needs_build", "the old worker refuses")
    advance(MINUTE, only=RECOVERY_MODELS)
    deployment.upgrade()
    deployment.fix()

    eventually(lambda: apply_policy().recovery_status == RecoveryStatus.RECOVERED, "the new worker recovers")
    assert recover(deployment, user, ["position"])["position"].hold_reason == "refused"
    recover(deployment, user, ["position"], by_position=True)
    assert get_calls(deployment) == {"keyword": INTENDED, "position": [{"user": 7, "site": "ch", "news": False}]}
