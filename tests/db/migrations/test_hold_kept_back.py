"""The upgrade sends nothing that a mute, a resolution or a waiting run kept back, and holds nothing else."""

from datetime import timedelta
from importlib import import_module

import pytest
from django.db import connection

from deadletters.models import DeadLetter, Disposition, HoldReason, RecoveryStatus, RunState
from deadletters.triage.groups.refingerprint import update_groups
from deadletters.triage.letters.services import recover
from queues import handles, send
from queues.db import execute
from tests.db.alerts.conftest import timeline as timeline
from tests.db.migrations.old_incidents import create_old_incidents, old_incident_tables
from tests.support.draining import drain
from tests.support.factories import NOON, create_build, create_letter, create_run
from tests.support.protocol import RemoteWorker
from tests.support.waiting import automate_imports, run_schedule

pytestmark = pytest.mark.django_db

migration = import_module("deadletters.migrations.0065_hold_kept_back")
stop_waiting_runs = import_module("deadletters.migrations.0068_runs_send_once").forwards

LETTERS, GROUPS = "UPDATE wh_dead_letters SET", "UPDATE deadletters_failure_groups SET"
MUTE = "muted_until = now() + interval '1 day'"
RESOLUTION = "state = 'fixed', fixed_in_generation = '2.0'"
KEPT_BACK = [
    f"{LETTERS} {MUTE}",
    f"{LETTERS} muted_until_generation = '2.0'",
    f"{GROUPS} {MUTE}",
    f"{GROUPS} muted_until_generation = '2.0'",
    f"{GROUPS} {RESOLUTION}",
]


@pytest.fixture(autouse=True)
def old_columns(db):
    execute("ALTER TABLE wh_dead_letters ADD muted_until timestamptz, ADD muted_until_generation text")
    execute("""
        ALTER TABLE deadletters_failure_groups
          ADD muted_until_generation text, ADD muted_at timestamptz, ADD fixed_sources text[]
    """)


def migrate(*old_changes):
    """Run the statements that concern letters. The others need the old tables of incidents."""
    update_groups()
    for_incidents = (migration.WATCH, migration.ANNOUNCE)
    run_statements(*old_changes, *(each for each in migration.STATEMENTS if each not in for_incidents))


def migrate_with_incidents(*old_changes):
    with old_incident_tables() as apps:
        create_old_incidents(apps, DeadLetter.objects.all())
        run_statements(*old_changes, *migration.STATEMENTS)


def run_statements(*statements):
    for statement in statements:
        connection.schema_editor().execute(statement, None)
    stop_waiting_runs(None, connection.schema_editor())


def is_held_by_upgrade():
    return DeadLetter.objects.get().hold_reason == HoldReason.UPGRADED


@pytest.mark.parametrize("change", KEPT_BACK)
def test_letter_is_held_but_later_ones_of_its_group_are_sent(change):
    automate_imports()
    worker = RemoteWorker()
    old = worker.fail(id="old")

    migrate(change)
    new = worker.fail(id="new")
    run_schedule(after=timedelta(minutes=5))

    statuses = dict(DeadLetter.objects.values_list("pk", "recovery_status"))
    assert statuses == {old.pk: RecoveryStatus.HELD, new.pk: RecoveryStatus.RECOVERING}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, True),
        ({"cause": "no_handler"}, True),
        ({"status": RecoveryStatus.HELD, "hold_reason": "exhausted"}, True),
        ({"status": RecoveryStatus.HELD, "hold_reason": "needs_build"}, True),
        ({"warnings": [{"code": "in_flight", "text": "Still queued."}]}, True),
        ({"warnings": [{"code": "has_copy", "text": "Copied."}]}, False),
        ({"status": RecoveryStatus.HELD, "hold_reason": "refused"}, False),
        ({"status": RecoveryStatus.HELD, "operator_disposition": Disposition.HOLD_INDEFINITELY}, False),
        ({"status": RecoveryStatus.RECOVERED}, False),
        ({"operator_disposition": Disposition.RETRY_NOW}, False),
        ({"cause": "terminal"}, False),
    ],
)
def test_only_a_letter_that_the_defaults_could_send_is_held(fields, expected):
    create_letter(**fields)

    migrate(f"{GROUPS} {MUTE}")

    assert is_held_by_upgrade() is expected


@pytest.mark.parametrize(
    "change",
    [
        f"{LETTERS} muted_until = now() - interval '1 day'",
        f"{LETTERS} muted_until_generation = '1.0'",
        f"{GROUPS} {MUTE}, muted_sources = ARRAY['shipping']",
        f"{GROUPS} {RESOLUTION}, fixed_sources = ARRAY['shipping']",
        f"{GROUPS} state = 'fixed', fixed_in_generation = '1.0'",
        f"{GROUPS} state = 'resolved'",
    ],
)
def test_letter_that_nothing_kept_back_stays_with_its_policy(change):
    automate_imports()
    RemoteWorker().fail()
    create_build(source="billing", service="billing", build="1.0")

    migrate(change)

    assert not is_held_by_upgrade()


def test_letter_that_a_run_would_have_skipped_for_a_mute_is_not_sent():
    create_run([create_letter(cause="terminal")], starts_at=NOON, confirmed_at=NOON)

    migrate(f"{GROUPS} {MUTE}, muted_at = now()")
    run_schedule()

    assert DeadLetter.objects.get().recoveries_total == 0


@pytest.fixture
def refused(timeline):
    """A letter that a default policy would recover."""

    @handles("shop.Notify", max_attempts=1)
    def notify(_message):
        raise ConnectionRefusedError

    send("shop.Notify", {})
    drain()
    timeline.check()
    timeline.sent.clear()
    return DeadLetter.objects.get()


@pytest.mark.parametrize("changes", [[f"{LETTERS} {MUTE}"], [f"{GROUPS} {RESOLUTION}"], []], ids=["mute", "fix", "run"])
@pytest.mark.slow
def test_held_letter_is_announced_once(timeline, refused, changes):
    if not changes:
        create_run([refused], plan={"wait_seconds": 600}, starts_at=NOON, state=RunState.PAUSED)

    migrate_with_incidents(*changes)
    timeline.run(30, step=10)

    ((_minute, notification),) = timeline.sent["default"]
    assert "upgrade" in notification.body
    assert notification.needs_person

    timeline.run(60, step=30)
    assert timeline.get_pages() == [(60, "trigger")]
    assert DeadLetter.objects.get().recoveries_total == 0


@pytest.mark.slow
def test_held_letter_of_a_muted_group_is_announced_when_the_mute_ends(timeline, refused):
    migrate_with_incidents(f"{GROUPS} muted_until = now() + interval '15 minutes'")
    timeline.run(30, step=10)

    assert [(minute, each.needs_person) for minute, each in timeline.sent["default"]] == [(20, True)]


def test_letter_is_held_if_the_recovery_that_was_under_way_fails(timeline, refused, operator):
    recover(dead_letter_id=refused.pk, user=operator)

    migrate(f"{GROUPS} {RESOLUTION}")
    timeline.run(30, step=10)

    assert is_held_by_upgrade()
    assert DeadLetter.objects.get().recoveries_total == 1


def test_letter_that_was_scheduled_after_its_fix_was_deployed_is_not_held():
    create_letter()
    create_build(service="shop", build="2.0")

    migrate(f"{LETTERS} next_recovery_at = now()", f"{GROUPS} {RESOLUTION}")

    assert not is_held_by_upgrade()
