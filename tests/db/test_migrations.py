"""`migrate` converts the rows of a database of version 0.7.0."""

from contextlib import contextmanager
from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.utils import timezone

from deadletters.contrib.alerts.models import AlertRule
from deadletters.contrib.alerts.services import check_rules
from deadletters.erasure.services import erase_subject
from deadletters.groups import refingerprint
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.groups.services import change_group
from deadletters.lifecycle.decisions import decide
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Disposition, FailureGroup, HoldReason, LegalHold, RecoveryStatus, RunState
from deadletters.subjects.erased import find_erased_letters
from queues.db import execute, fetch_all
from tests.db.groups.test_changed_rules import previous_version
from tests.support.factories import create_letter, create_run, create_user
from tests.support.failing_lines import format_error
from tests.support.grouping import get_letter_group
from tests.support.protocol import RemoteWorker

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]

MISSING = "pydantic.ValidationError: 1 validation error for Customer\n{0}\n  Field required [type=missing]"


@contextmanager
def old_schema():
    """Give the block the tables of version 0.7.0, and then upgrade them. The functions and triggers stay installed."""
    call_command("migrate", "deadletters", "0001", verbosity=0)
    try:
        # In 0.7.0, this view depends on a column that the upgrade drops.
        execute(
            "CREATE OR REPLACE VIEW deadletters_possibly_held AS"
            " SELECT sample_letter_id AS dead_letter_id FROM deadletters_failure_groups WHERE upgraded_at IS NOT NULL"
        )
        yield
    finally:
        call_command("migrate", verbosity=0)


def fail(worker, error):
    return worker.fail(id=uuid4().hex, error=format_error("ship", error=error))


@pytest.mark.essential
def test_old_holds_and_stop_reasons_are_converted_without_an_alert(settings):
    settings.DEADLETTERS = {"BASE_URL": "https://letters.example", "ALERT_CHANNELS": {"ops": "json://127.0.0.1:9/"}}
    held, recovering = create_letter(), create_letter(status=RecoveryStatus.RECOVERING)
    apply_event([held.pk], Event.HOLD, HoldReason.REFUSED)
    refingerprint.update_groups()
    for kind in ("incident", "run_stopped"):
        AlertRule.objects.create(name=kind, kind=kind, channel="ops", created_at=timezone.now() - timedelta(hours=1))
    runs = [
        create_run(state=RunState.STOPPED, stop_reason=reason, finished_at=timezone.now())
        for reason in ("pace_removed", "error_did_not_clear")
    ]

    with old_schema():
        execute("UPDATE wh_dead_letters SET hold_reason = 'upgraded'")

    assert [letter.hold_reason for letter in DeadLetter.objects.all()] == [HoldReason.INSPECT] * 2
    assert decide([held.pk], now=timezone.now())[held.pk].decision == "inspect"
    recovering.refresh_from_db()
    assert recovering.operator_disposition == Disposition.HOLD_INDEFINITELY
    for run in runs:
        run.refresh_from_db()
        assert (run.state, run.stop_reason) == (RunState.STOPPED, "by_user")
    notifications = []
    _notified, failed = check_rules(lambda _channel, notification: notifications.append(notification))
    assert not failed
    assert not notifications


def test_groups_erasures_and_permissions_outlast_the_upgrade():
    worker, lead = RemoteWorker(), create_user("lena", "Leads")
    old = fail(worker, "KeyError: 'x'")
    create_letter(subjects=[("customer", "7")])
    refingerprint.update_groups()
    erase_subject(user=lead, subject_type="customer", subject_id="7", reason="Requested")
    group, permissions = get_letter_group(old), lead.get_all_permissions()

    with old_schema():
        execute("UPDATE deadletters_failure_groups SET upgraded_at = now()")

    new, late = fail(worker, "KeyError: 'x'"), create_letter(subjects=[("customer", "7")])
    assert set(find_erased_letters([late.pk])) == {late.pk}
    refingerprint.update_groups()
    assert get_letter_group(new) == group
    assert type(lead).objects.get(pk=lead.pk).get_all_permissions() == permissions


def test_unfinished_regrouping_continues_and_keeps_holds_and_merges(operator):
    worker = RemoteWorker()
    with previous_version(4):
        split = [fail(worker, MISSING.format(field)) for field in ("country", "age")]
        unchanged, other = fail(worker, "KeyError: 'x'"), fail(worker, "OSError: x")
    held, merged, target = map(get_letter_group, (split[0], unchanged, other))
    change_group(group_id=held.pk, user=operator, changes={"operator_disposition": Disposition.HOLD_INDEFINITELY.value})
    LegalHold.objects.create(group_id=held.pk, reason="Audit", placed_by="ann")
    merge_groups(target_id=target.pk, merged_ids=[merged.pk], user=operator)

    with old_schema():
        execute("UPDATE deadletters_group_fingerprints SET is_revised = fingerprint <> %s", [other.error_fingerprint])

    split.append(fail(worker, MISSING.format("age")))
    refingerprint.update_groups()
    unmerge_group(group_id=merged.pk, user=operator)

    groups = list(map(get_letter_group, split))
    assert groups[0] != groups[1] == groups[2]
    assert held in groups
    assert all(group.is_held for group in groups)
    outcomes = fetch_all("SELECT outcome FROM deadletters_purge(%s)", [[letter.pk for letter in split]])
    assert {row.outcome for row in outcomes} == {"legal_hold"}
    assert get_letter_group(unchanged) == merged
    assert sorted(FailureGroup.objects.values_list("letters", flat=True)) == [1, 1, 1, 2]
