"""Registering builds and starting their build retries."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.exceptions import ValidationError
from django.db import connection
from django.db.models import F
from structlog.testing import capture_logs

from deadletters.models import Disposition, FailureGroup, Generation, GroupFingerprint, RecoveryRun, RecoveryStatus
from deadletters.recovery import builds, services
from deadletters.recovery.queries import build_retries
from queues import handles
from queues.conf import UNVERSIONED, conf
from queues.core.registry import registry
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.claims import report_worker
from tests.support.factories import create_recent_letter, create_run
from tests.support.locking import run_concurrently

pytestmark = pytest.mark.django_db

TYPE = "shop.PlaceOrder"


def report_build(build, *, service="shop", types=(TYPE,)):
    """Record a worker's heartbeat and return its instance id."""
    return report_worker(service, generation=build, types=list(types), perspectives={})


def expire_workers(*instances):
    long_ago = F("last_heartbeat_at") - timedelta(hours=1)
    ServiceInstance.objects.filter(pk__in=instances).update(last_heartbeat_at=long_ago)


def create_group(number=1, **fields):
    group = FailureGroup.objects.create(group_id=uuid4(), title=f"error {number}", **fields)
    GroupFingerprint.objects.create(fingerprint=f"{number:016x}", version=2, group=group)
    return group


def create_group_letter(number=1, **fields):
    return create_recent_letter(
        **{"error_fingerprint": f"{number:016x}", "error_fingerprint_version": 2, "generation": "b-1", **fields}
    )


def started_build_retries():
    """Return the (group id, build) of each build retry."""
    return sorted(RecoveryRun.objects.filter(kind="build_retry").values_list("group_id", "generation"))


def deploy(build="b-2"):
    """Replace build b-1. Return the number of runs started and the new worker's id."""
    old = report_build("b-1")
    builds.check()
    expire_workers(old)
    new = report_build(build)
    return builds.check(), new


def test_build_accumulates_reported_types():
    report_build("b-1", types=["t.A"])
    report_build("b-1", types=["t.B"])
    builds.check()
    Generation.objects.update(last_seen_at=F("first_seen_at") - timedelta(days=1))

    report_build("b-1", types=["t.C"])
    builds.check()

    generation = Generation.objects.get()
    assert (generation.service, generation.build, generation.types) == ("shop", "b-1", ["t.A", "t.B", "t.C"])
    assert generation.last_seen_at >= generation.first_seen_at


@pytest.mark.parametrize("name", ["", "  ", None])
def test_build_without_a_name_is_rejected(name):
    with pytest.raises(ValidationError, match="shop"):
        builds.register(service="shop", build=name, types=[TYPE])
    report_build(name)
    report_build("b-1")
    with capture_logs() as logged:
        builds.check()

    assert list(Generation.objects.values_list("build", flat=True)) == ["b-1"]
    assert [(entry["event"], entry["service"]) for entry in logged] == [("build_not_registered", "shop")]


def test_overlong_build_name_is_rejected():
    with pytest.raises(ValidationError, match="1 to 200 characters"):
        builds.register(service="shop", build="x" * 201, types=[])


def test_new_build_starts_one_run_per_eligible_group():
    groups = [create_group(number) for number in (1, 2, 3)]
    create_group_letter(1), create_group_letter(1), create_group_letter(2)
    create_group_letter(3, status=RecoveryStatus.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)

    assert deploy()[0] == 2

    assert started_build_retries() == sorted((group.pk, "b-2") for group in groups[:2])
    run = RecoveryRun.objects.get(group_id=groups[0].pk)
    assert run.scope == {"build_retry": {"group": str(groups[0].pk), "build": "b-2", "max_age_days": 7}}
    assert run.actor == "build b-2"
    assert run.plan["canary"] > 0


def test_build_does_not_retry_its_own_letters():
    create_group()
    create_group_letter()
    report_build("b-1")

    assert builds.check() == 0


def test_first_build_retries_letters_of_an_unregistered_build():
    group = create_group()
    create_group_letter()
    report_build("b-9")

    assert builds.check() == 1
    assert started_build_retries() == [(group.pk, "b-9")]


def test_slow_scan_postpones_the_next(monkeypatch):
    monkeypatch.setattr(builds, "SLOW_SCAN_SECONDS", 0)
    monkeypatch.setattr(builds, "SLOW_SCAN_PAUSE", 10**8)
    create_group()
    deploy()
    create_group_letter()
    assert builds.check() == 0

    Generation.objects.update(next_scan_at=F("first_seen_at"))

    assert builds.check() == 1


def test_rolling_deployment_retries_once_after_old_workers_stop():
    group = create_group()
    old = report_build("b-1")
    builds.check()
    report_build("b-2")
    report_build("other", service="billing", types=[])
    create_group_letter()
    assert builds.check() == 0

    expire_workers(old)

    assert [builds.check() for _ in range(2)] == [1, 0]
    assert started_build_retries() == [(group.pk, "b-2")]


def test_builds_named_after_their_pods_retry_at_most_once():
    create_group()
    create_group_letter()
    pods = []
    for number in range(6):
        pods.append(report_build(f"pod-{number}"))
        expire_workers(*pods[:-3])
        builds.check()

    assert [build for _, build in started_build_retries()] == ["pod-0"]


def test_unnamed_build_retries_nothing():
    create_group()
    create_group_letter()

    assert deploy(UNVERSIONED)[0] == 0


def test_build_retry_starts_are_staggered_up_to_a_limit(monkeypatch):
    monkeypatch.setattr(builds, "MAX_STAGGER_SECONDS", 3 * builds.STAGGER_SECONDS)
    monkeypatch.setattr(builds, "GROUPS_PER_TRANSACTION", 2)
    for number in range(6):
        create_group(number)
        create_group_letter(number)
    deploy()

    starts = list(RecoveryRun.objects.order_by("starts_at").values_list("starts_at", flat=True))
    offsets = [round((start - starts[0]).total_seconds() / builds.STAGGER_SECONDS, 1) for start in starts]
    assert [round(offset) for offset in offsets] == [0, 1, 2, 3, 3, 3]


class Killed(BaseException):
    pass


@pytest.mark.parametrize("calls_before_crash", range(5))
def test_interrupted_check_is_resumed(calls_before_crash, monkeypatch):
    monkeypatch.setattr(builds, "GROUPS_PER_TRANSACTION", 2)
    groups = [create_group(number) for number in range(5)]
    for number in range(5):
        create_group_letter(number)
    builds.register(service="shop", build="b-1", types=[TYPE])
    report_build("b-2")
    original, calls = services.start_automatic, []

    def crash(**kwargs):
        calls.append(kwargs)
        if len(calls) > calls_before_crash:
            raise Killed
        return original(**kwargs)

    monkeypatch.setattr(services, "start_automatic", crash)
    with pytest.raises(Killed):
        builds.check()
    monkeypatch.setattr(services, "start_automatic", original)

    assert builds.check() == 5 - calls_before_crash // 2 * 2, "only the interrupted page is rolled back"
    assert started_build_retries() == sorted((group.pk, "b-2") for group in groups)


@pytest.mark.django_db(transaction=True)
def test_concurrent_checks_start_one_build_retry_per_group():
    groups = [create_group(number) for number in range(3)]
    for number in range(3):
        create_group_letter(number)
    builds.register(service="shop", build="b-1", types=[TYPE])
    for _ in range(4):
        report_build("b-2")

    counts = run_concurrently(*[builds.check] * 4)

    assert sum(counts) == 3
    assert started_build_retries() == sorted((group.pk, "b-2") for group in groups)


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_groups_are_scanned_one_page_per_transaction(monkeypatch):
    with connection.cursor() as cursor:
        cursor.execute(
            "WITH inserted AS (INSERT INTO deadletters_failure_groups (group_id, title)"
            " SELECT gen_random_uuid(), 'error' FROM generate_series(1, 10000) RETURNING group_id)"
            " INSERT INTO deadletters_group_fingerprints (fingerprint, version, group_id)"
            " SELECT to_char(row_number() OVER (), 'FM0000000000000000'), 2, group_id FROM inserted"
        )
    for number in (1, 5_000, 10_000):
        create_recent_letter(error_fingerprint=f"{number:016}", error_fingerprint_version=2, generation="b-1")
    scanned = []
    original = build_retries.build_retry_groups
    monkeypatch.setattr(
        build_retries, "build_retry_groups", lambda *args: scanned.append(connection.in_atomic_block) or original(*args)
    )

    assert deploy()[0] == 3

    assert len(scanned) == 2 * (10_000 // builds.GROUPS_PER_TRANSACTION + 1), "once for each build"
    assert all(scanned)


def test_build_summary_counts_build_retry_items():
    letters = [create_group_letter() for _ in range(3)]
    builds.register(service="shop", build="b-1", types=[TYPE])
    builds.register(service="shop", build="b-2", types=[TYPE])
    create_run(
        letters[:2], kind="build_retry", generation="b-2", group_id=uuid4(), states=["recovered", "failed_again"]
    )
    create_run(letters[2:], kind="build_retry", generation="b-2", group_id=uuid4(), states=["recovered"])
    create_run(letters[2:], kind="manual", generation="b-2", states=["skipped"])

    new, old = build_retries.summarize_recent_builds()

    assert new.generation.build == "b-2"
    assert new.groups == 2
    assert new.letters == 3
    assert new.totals["recovered"] == 2
    assert new.totals["failed_again"] == 1
    assert new.totals["skipped"] == 0
    assert old.groups == 0
    assert old.letters == 0


def test_current_process_reports_its_build(handlers):
    handles("test.Mine")(lambda message: None)
    heartbeat.beat()
    builds.check()

    generation = Generation.objects.get(build=conf().generation)
    assert set(registry.types()) == set(generation.types)
