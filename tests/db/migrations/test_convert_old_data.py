"""Data that version 0.3.0 had yet to convert is converted or refused, and no letter that was blocked is sent."""

from datetime import UTC, datetime
from importlib import import_module
from uuid import uuid4

import pytest
from django.core.management import CommandError
from django.db import connection
from django.utils import timezone

from deadletters.models import DeadLetter, Disposition, Erasure, FailureGroup, RecoveryStatus
from deadletters.triage.groups import refingerprint, rollup
from queues.db import execute, fetch_value
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.protocol import RemoteWorker
from tests.support.waiting import automate_imports

pytestmark = pytest.mark.django_db

migration = import_module("deadletters.migrations.0049_convert_old_data")

FUTURE = datetime(2100, 1, 1, tzinfo=UTC)
HOLD = {"operator_disposition": Disposition.HOLD_INDEFINITELY, "held_at": FUTURE, "state": "held"}


@pytest.fixture(autouse=True)
def old_columns():
    execute("ALTER TABLE deadletters_failure_groups ADD muted_until_generation text")
    execute("ALTER TABLE deadletters_erasures ADD sources text[]")


def migrate():
    migration.check_data(connection)
    for statement in migration.CONVERSIONS:
        execute(statement)


def add_letter(origin=None, **fields):
    """Import a letter that a policy would send, and change its stored values."""
    automate_imports(first_delay_seconds=0)
    letter = RemoteWorker().fail()
    DeadLetter.objects.filter(pk=letter.pk).update(origin=letter.origin | (origin or {}), **fields)
    return letter


def add_old_group(**fields):
    group = FailureGroup.objects.create(group_id=uuid4(), upgraded_at=timezone.now(), **fields)
    group.fingerprints.create(fingerprint="a" * 16, version=3)
    return group


def recover_by_policy(letter):
    refingerprint.update_groups()
    return fetch_value("SELECT recover_dead_letter(%s, 'schedule', true)", [letter.pk])


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"origin": {"label": "RabbitMQ", "route": {"failed_in": "orders"}}},
        {"origin": {"label": "Amazon SQS", "unrecoverable_reason": "No event."}, "destination": None},
        {"origin": {"label": "RabbitMQ"}, "recovery_status": RecoveryStatus.RECOVERING},
    ],
    ids=["worker", "route", "unrecoverable", "already sent"],
)
def test_other_letters_do_not_change(fields):
    add_letter(**fields)
    create_letter()
    before = list(DeadLetter.objects.order_by("pk").values())

    migrate()

    assert list(DeadLetter.objects.order_by("pk").values()) == before


def test_letter_without_old_data_is_still_sent():
    letter = add_letter({"warnings": []})

    migrate()

    assert recover_by_policy(letter) == "sent"


@pytest.mark.parametrize(
    "fields",
    [
        {"origin": {"warnings": ["It may have run."]}},
        {"cause": "attempts_exhausted"},
        {"origin": {"label": "RabbitMQ"}},
        {"origin": {"label": "Amazon SQS"}},
    ],
    ids=["warning in origin", "failed send", "no RabbitMQ route", "no SQS route"],
)
def test_old_letter_needs_a_person(fields):
    letter = add_letter(**fields)

    migrate()

    assert recover_by_policy(letter) == "has_warnings"


def test_warnings_in_origin_join_the_stored_ones():
    letter = add_letter({"warnings": ["Second.", "Third."]}, warnings=[{"code": "has_copy", "text": "First."}])

    migrate()

    letter.refresh_from_db()
    assert letter.get_warnings() == ["First.", "Second.", "Third."]
    assert "warnings" not in letter.origin


def test_letter_with_an_old_fingerprint_is_refused():
    letter = create_letter(error_fingerprint="a" * 16, error_fingerprint_version=3)

    with pytest.raises(CommandError, match=f"{letter.pk}.*34b8d872.*run-scheduled"):
        migrate()


@pytest.mark.parametrize("has_group", [False, True])
def test_letter_that_may_be_part_of_an_old_group_is_refused_until_it_is_checked(has_group):
    add_old_group()
    letter = add_letter()
    if has_group:
        rollup.roll_up()

    with pytest.raises(CommandError, match=f"{letter.pk}.*34b8d872.*run-scheduled"):
        migrate()

    refingerprint.update_groups()
    migrate()


@pytest.mark.parametrize("decision", [HOLD, {"muted_until": FUTURE}])
def test_decision_about_an_old_group_without_letters_is_refused(decision):
    group = add_old_group(**decision)

    with pytest.raises(CommandError, match=f"{group.pk}.*34b8d872.*triage"):
        migrate()


def test_hold_on_a_regrouped_group_stays():
    letter = add_letter()
    refingerprint.update_groups()
    get_letter_group(letter).fingerprints.create(fingerprint="a" * 16, version=3)
    FailureGroup.objects.update(upgraded_at=timezone.now(), **HOLD)

    migrate()

    assert get_letter_group(letter).is_held


def test_hold_on_an_old_group_whose_letters_can_still_be_regrouped_stays():
    letter = create_letter(error=None)
    rollup.roll_up()
    FailureGroup.objects.update(upgraded_at=timezone.now(), **HOLD)

    migrate()
    refingerprint.update_groups()

    assert get_letter_group(letter).is_held


def test_erasure_of_some_sources_is_refused_until_it_covers_all():
    Erasure.objects.create(digest="a", key_id="b", actor_id="1", can_reveal=False)
    execute("UPDATE deadletters_erasures SET sources = '{wh_inbox}'")

    with pytest.raises(CommandError, match="34b8d872"):
        migrate()

    execute("UPDATE deadletters_erasures SET sources = NULL")
    migrate()
