"""The SQL functions that look up a build, run, group or letter find the right row, and none that differs in one column.

Each test gets `changes` to the columns of a matching row. Without changes, the function must find the row.
"""

from uuid import uuid4

import pytest

from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import (
    Disposition,
    FailureGroup,
    GroupFingerprint,
    RecoveryStatus,
    RemoteSource,
    RunKind,
    RunState,
)
from queues.db import fetch_all, fetch_value
from tests.support.connectors import create_worker
from tests.support.factories import create_build, create_letter, create_run
from tests.support.queued import from_now

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]

LAST_WEEK, YESTERDAY, AN_HOUR_AGO = from_now(days=-7), from_now(days=-1), from_now(hours=-1)


def differing_in(**values):
    """Run a test without `changes`, and then with each of these values alone."""
    cases = [pytest.param({name: value}, id=name) for name, value in values.items()]
    return pytest.mark.parametrize("changes", [pytest.param({}, id="match"), *cases])


def add_build(name, seen_at=YESTERDAY, **changes):
    fields = {"source": "billing", "service": "shop", "build": name, "first_seen_at": seen_at, "last_seen_at": seen_at}
    return create_build(**fields | changes)


@differing_in(source="shipping", build="v2", deployed_at=None)
def test_build_has_been_deployed(changes):
    add_build("v1", **changes)

    assert fetch_value("SELECT deadletters_has_deployed('billing', 'v1')") is (not changes)


@pytest.mark.parametrize("source", ["billing", "shipping"])
@pytest.mark.parametrize("has", ["remote source", "worker", "build"])
def test_source_uses_the_builds_of_the_project_unless_it_is_remote_or_has_workers_or_builds(source, has):
    add_build("v1", source="")
    if has == "remote source":
        RemoteSource.objects.create(name=source)
    elif has == "worker":
        create_worker(source)
    else:
        add_build("v2", source=source)

    assert fetch_value("SELECT deadletters_follows_project('billing')") is (source != "billing")


@differing_in(source="shipping", service="mail", last_seen_at=LAST_WEEK, deployed_at=None)
def test_build_is_replaced_by_a_later_one_of_its_service(changes):
    add_build("v1")
    add_build("v1", source="stock")
    add_build("v2", AN_HOUR_AGO, **changes)

    assert fetch_value("SELECT deadletters_is_replaced('v1', 'billing')") is (not changes)


@differing_in(service="mail", first_seen_at=LAST_WEEK)
def test_later_build_of_the_same_service_includes_a_fix(changes):
    add_build("fix")
    add_build("v2", AN_HOUR_AGO, **changes)
    add_build("v3", AN_HOUR_AGO)
    add_build("fix", source="stock")
    add_build("v2", AN_HOUR_AGO, source="stock")

    assert fetch_value("SELECT deadletters_includes_fix('billing', 'v2', 'fix')") is (not changes)


@differing_in(source="shipping", service="stock", last_seen_at=LAST_WEEK)
def test_failure_in_another_service_is_retried_only_after_a_rollback_of_this_one(changes):
    build = add_build("v1", LAST_WEEK, last_seen_at=AN_HOUR_AGO)
    add_build("mail-1", service="mail")
    add_build("mail-1", source="stock")
    add_build("v2", AN_HOUR_AGO, **changes)
    query = "SELECT deadletters_has_build_changed(b, 'mail-1', %s, now()) FROM deadletters_generations b WHERE id = %s"

    assert fetch_value(query, [YESTERDAY, build.pk]) is (not changes)


@differing_in(kind=RunKind.MANUAL, generation="v1", generation_source="shipping", created_at=LAST_WEEK)
def test_letter_was_offered_to_a_build_since_its_deploy(changes):
    letter, other_letter = create_letter(), create_letter()
    add_build("v1")
    build = add_build("v2", from_now())
    add_build("v3", from_now(), service="mail")
    add_build("v3", from_now(), source="stock")
    run = {"kind": RunKind.BUILD_RETRY, "generation": "v2", "generation_source": "billing", "created_at": AN_HOUR_AGO}
    create_run([letter], **run | changes)
    query = "SELECT deadletters_was_offered(%s, 1, %s)"

    assert fetch_value(query, [letter.pk, build.pk]) is (not changes)
    assert not fetch_value(query, [other_letter.pk, build.pk])


@differing_in(starts_at=None, finished_at=YESTERDAY, stop_reason="requested", has_gate=True)
def test_letter_waits_in_a_run_that_has_started_and_is_not_ending(changes):
    letter = create_letter()
    create_run([create_letter()], state=RunState.RUNNING, starts_at=LAST_WEEK)
    run = create_run([letter], **{"state": RunState.RUNNING, "starts_at": YESTERDAY} | changes)

    rows = fetch_all("SELECT run_id FROM deadletters_get_waiting_run(%s, now())", [letter.pk])

    assert [row.run_id for row in rows] == ([] if changes else [run.pk])


@differing_in(group_id=uuid4(), kind=RunKind.MANUAL, has_gate=False, sources=["shipping"])
def test_gate_belongs_to_one_group_and_source(changes):
    letter, other_letter, group_id = create_letter(), create_letter(), uuid4()
    create_run([other_letter])
    gate = {"group_id": group_id, "kind": RunKind.SCHEDULE, "has_gate": True, "sources": ["billing"]}
    create_run([letter], **gate | changes)
    query = "SELECT count(*) FROM deadletters_get_gate(%s, 'billing', %s) WHERE has_letter"

    assert fetch_value(query, [group_id, letter.pk]) == (0 if changes else 1)
    assert fetch_value(query, [group_id, other_letter.pk]) == 0


@differing_in(fingerprint="another", version=3)
def test_hold_of_a_group_covers_the_letters_with_its_fingerprint(changes):
    letter = create_letter(error_fingerprint="held", error_fingerprint_version=2)
    hold = {"held_at": YESTERDAY, "operator_disposition": Disposition.HOLD_INDEFINITELY}
    group = FailureGroup.objects.create(group_id=uuid4(), **hold)
    GroupFingerprint.objects.create(group=group, **{"fingerprint": "held", "version": 2} | changes)

    restriction = fetch_value("SELECT restriction FROM deadletters_get_restriction(%s, now())", [letter.pk])

    assert restriction == (None if changes else "held")


@differing_in(source="shipping")
def test_visibility_timeout_is_that_of_the_source(changes):
    create_worker(**{"source": "billing", "visibility_timeout": 60} | changes)

    assert fetch_value("SELECT deadletters_get_visibility_timeout('billing') IS NOT NULL") is (not changes)


def test_linked_tasks_are_those_of_the_letter():
    create_letter(origin={"linked_tasks": [["billing.refund", 1]]})
    letter = create_letter(origin={"linked_tasks": [["billing.mail", 1]]})

    assert fetch_value("SELECT deadletters_get_manual_links(%s)", [letter.pk]) == ["billing.mail"]


@differing_in(
    origin={"digest": "another"}, source_table="shipping", dead_lettered_at=LAST_WEEK, status=RecoveryStatus.RECOVERED
)
def test_new_letter_inherits_the_sends_of_an_identical_message_without_an_outcome(changes):
    fields = {
        "origin": {"digest": "same"},
        "source_table": "billing",
        "dead_lettered_at": AN_HOUR_AGO,
        "status": RecoveryStatus.RECOVERING,
    }
    create_letter(recovery_attempts=2, **fields | changes)

    assert fetch_value("SELECT deadletters_get_inherited_count('billing', 'same', now())") == (0 if changes else 2)


@differing_in(reopened_at=None, status=RecoveryStatus.RECOVERED, origin={}, metadata='{"headers": {}}')
def test_reopened_task_warns_that_its_workflow_has_continued(changes):
    fields = {
        "reopened_at": YESTERDAY,
        "origin": {"linked_tasks": [["billing.mail", 1]]},
        "metadata": '{"headers": {"deadletters-workflow-sent": "task-1"}}',
    }
    letter = create_letter(**fields | changes)

    codes = [row.code for row in fetch_all("SELECT code FROM deadletters_get_warnings(%s)", [letter.pk])]

    assert ("workflow" in codes) is (not changes)


@differing_in(is_enabled=False, kind="run_stopped", source="shipping", message_type="billing.*", scope="new")
def test_long_wait_is_overdue_unless_an_alert_rule_watches_its_whole_source(changes):
    AlertRule.objects.create(**{"name": "On call", "kind": "incident", "channel": "chat"} | changes)
    gate = {"group_id": uuid4(), "kind": RunKind.SCHEDULE, "has_gate": True, "sources": ["billing"]}
    create_run(state=RunState.RUNNING, starts_at=YESTERDAY, waiting_since=YESTERDAY, **gate)

    assert fetch_value("SELECT count(*) FROM deadletters_list_overdue_groups(now())") == (1 if changes else 0)


@pytest.mark.parametrize("number_sent_by_policy", [1, 2])
def test_disabled_schedule_withdraws_a_recovery_only_if_a_policy_sent_that_one(number_sent_by_policy):
    letter = create_letter(status=RecoveryStatus.RECOVERING, last_event="send", occurrence_count=2)
    letter.occurrences.filter(number=number_sent_by_policy).update(is_recovery_counted=True)

    unwanted = fetch_value("SELECT deadletters_find_unwanted(p_is_enabled => false)")

    assert unwanted == ([letter.pk] if number_sent_by_policy == 2 else [])
