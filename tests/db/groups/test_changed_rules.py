"""Groups keep their triage when a new `VERSION` of the fingerprint rules splits or joins them."""

from contextlib import contextmanager
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models import Q
from django.utils import timezone

from deadletters import periodic_work
from deadletters.contents.errors import codes, fingerprints
from deadletters.contrib.alerts.models import AlertRule, Incident
from deadletters.contrib.alerts.services import check_rules
from deadletters.groups import inheritance, refingerprint
from deadletters.groups.services import change_group
from deadletters.letters.services import change_letter
from deadletters.lifecycle.decisions import decide
from deadletters.models import DeadLetter, Disposition, FailureGroup, FingerprintSource, LegalHold, RecoveryStatus
from queues.db import fetch_all
from tests.support.failing_lines import format_error
from tests.support.grouping import get_letter_group
from tests.support.locking import open_connection
from tests.support.protocol import RemoteWorker
from tests.support.waiting import automate_imports

pytestmark = pytest.mark.django_db

# The current rules split the errors of `MISSING` by their field, and join those of `UNKNOWN`.
MISSING = "pydantic.ValidationError: 1 validation error for Customer\n{0}\n  Field required [type=missing]"
UNKNOWN = "shop.UnknownProduct [{0}]: {0}"
HOLD = {"operator_disposition": Disposition.HOLD_INDEFINITELY.value}


@pytest.fixture
def fail():
    worker = RemoteWorker()
    automate_imports(first_delay_seconds=0)

    def report(template, *values):
        return [worker.fail(id=uuid4().hex, error=format_error("ship", error=template.format(v))) for v in values]

    return report


@pytest.fixture
def create_rule(settings):
    settings.DEADLETTERS = {"BASE_URL": "https://letters.example", "ALERT_CHANNELS": {"ops": "json://127.0.0.1:9/"}}
    created_at = timezone.now() - timedelta(hours=1)
    return lambda **fields: AlertRule.objects.create(name="Rule", channel="ops", created_at=created_at, **fields)


def get_alerts():
    titles = []
    _notified, failed = check_rules(lambda _channel, notification: titles.append(notification.title))
    assert not failed
    return titles


def get_decisions(letters):
    return {row.decision.value for row in decide([letter.pk for letter in letters], now=timezone.now()).values()}


def purge(letters):
    rows = fetch_all("SELECT outcome FROM deadletters_purge(%s)", [[letter.pk for letter in letters]])
    return {row.outcome for row in rows}


def place_legal_hold(letter):
    LegalHold.objects.create(group_id=get_letter_group(letter).pk, reason="Audit", placed_by="ann")


@contextmanager
def previous_version(version=fingerprints.VERSION - 1):
    """Use the previous `VERSION`, with other rules, and group the letters that the block has created."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (fingerprints, inheritance, refingerprint):
            patch.setattr(module, "VERSION", version)
        patch.setattr(refingerprint, "HAS_OUTDATED_FINGERPRINT", Q(pk=None))
        patch.setattr(refingerprint, "fetch_value", lambda _sql: False)  # No regrouping is in progress.
        patch.setattr(refingerprint, "RETIRED_VERSIONS", ())
        patch.setattr(fingerprints, "find_invalid_field", lambda *_: "")
        patch.setattr(fingerprints, "_find_interruption", lambda _chain: None)
        for module in (codes, fingerprints):
            patch.setattr(module, "remove_identifier", lambda exception: exception)
        yield
        refingerprint.update_groups()


def regroup_all_except(*letters):
    """Run the periodic job as if it ran out of time before it reached `letters`."""
    condition = refingerprint.HAS_OUTDATED_FINGERPRINT & ~Q(pk__in=[letter.pk for letter in letters])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(refingerprint, "HAS_OUTDATED_FINGERPRINT", condition)
        refingerprint.update_groups()


@pytest.mark.parametrize(("template", "groups_before", "groups_after"), [(MISSING, 1, 3), (UNKNOWN, 2, 1)])
def test_no_letter_escapes_a_hold_or_mute(fail, operator, admin_client, template, groups_before, groups_after):
    with previous_version():
        old = fail(template, "country", "age", "age")
    urls = [group.get_absolute_url() for group in FailureGroup.objects.all()]
    changes = HOLD | {"muted_until": timezone.now() + timedelta(days=1)}
    change_group(group_id=get_letter_group(old[-1]).pk, user=operator, changes=changes)

    new = fail(template, "age", "name")
    regroup_all_except(*old)
    assert get_decisions(new) == {"awaits_group"}
    refingerprint.update_groups()

    assert len(urls) == groups_before
    assert FailureGroup.objects.count() == groups_after
    assert get_decisions([*old, *new]) == {"held"}
    assert not FailureGroup.objects.filter(muted_until=None).exists()
    assert get_letter_group(old[-1]) == get_letter_group(new[0])
    assert sum(FailureGroup.objects.values_list("letters", flat=True)) == 5
    assert {admin_client.get(url, follow=True).status_code for url in urls} == {200}
    assert {letter.error_fingerprint_version for letter in DeadLetter.objects.all()} == {fingerprints.VERSION}


def test_no_policy_recovers_a_letter_whose_group_a_held_group_has_yet_to_join(fail, operator):
    with previous_version():
        other, held = fail(UNKNOWN, "A-1", "A-2")
    change_group(group_id=get_letter_group(held).pk, user=operator, changes=HOLD)
    assert get_decisions([other]) == {"awaits_group"}

    regroup_all_except(held)

    assert get_decisions([other, *fail(UNKNOWN, "A-2")]) == {"awaits_group"}


def test_letter_keeps_its_own_hold_and_legal_hold(fail, operator):
    with previous_version():
        held, other = fail(MISSING, "country", "age")
    change_letter(dead_letter_id=held.pk, user=operator, action="hold")
    LegalHold.objects.create(dead_letter_id=held.pk, reason="Audit", placed_by="ann")

    refingerprint.update_groups()

    assert get_letter_group(held) != get_letter_group(other)
    assert get_decisions([held]) == {"held"}
    assert get_decisions([other]) == {"scheduled"}
    assert purge([held]) == {"legal_hold"}
    assert purge([other]) == {"purged"}


@pytest.mark.parametrize("template", [MISSING, UNKNOWN], ids=["split", "join"])
def test_no_letter_escapes_a_legal_hold(fail, template):
    with previous_version():
        other, held = fail(template, "country", "age")
        unrelated = fail("{0}: no field", "KeyError")
    place_legal_hold(held)

    letters = [other, held, *fail(template, "age", "name")]
    assert purge(letters) == {"legal_hold", "rules_pending"}
    regroup_all_except(held)
    assert purge(letters) == {"legal_hold", "rules_pending"}
    refingerprint.refingerprint()
    assert "purged" not in purge(letters)
    refingerprint.update_groups()

    assert purge(letters) == {"legal_hold"}
    assert purge(unrelated) == {"purged"}


def test_retention_waits_for_the_regrouping_of_a_legally_held_group(fail, settings):
    settings.DEADLETTERS = {"RETENTION_DAYS": {"recovered": 1}}
    with previous_version():
        _other, held = fail(UNKNOWN, "A-1", "A-2")
        fail("{0}: no field", "KeyError")
    place_legal_hold(held)
    fail(UNKNOWN, "A-2")
    long_ago = timezone.now() - timedelta(days=2)
    DeadLetter.objects.update(recovery_status=RecoveryStatus.RECOVERING)
    DeadLetter.objects.update(
        recovery_status=RecoveryStatus.RECOVERED, recovered_at=long_ago, dead_lettered_at=long_ago
    )

    regroup_all_except(held)
    assert periodic_work.apply_retention() == 0
    refingerprint.update_groups()

    assert periodic_work.apply_retention() == 1


def test_group_without_letters_is_continued_by_its_next_failure(fail, operator):
    with previous_version():
        (old,) = fail(MISSING, "age")
    group = get_letter_group(old)
    purge([old])
    FingerprintSource.objects.update(last_seen_at=timezone.now() - 2 * refingerprint.INHERITANCE_PERIOD)
    change_group(group_id=group.pk, user=operator, changes=HOLD)
    LegalHold.objects.create(group_id=group.pk, reason="Audit", placed_by="ann")

    new = fail(MISSING, "age")
    assert purge(new) == {"rules_pending"}
    refingerprint.update_groups()

    assert get_letter_group(new[0]) == group
    assert get_decisions(new) == {"held"}
    assert purge(new) == {"legal_hold"}


def test_error_that_appears_long_after_the_change_inherits_nothing(fail, operator):
    with previous_version():
        (old,) = fail(MISSING, "age")
    change_group(group_id=get_letter_group(old).pk, user=operator, changes={"owner": "olga"})
    refingerprint.update_groups()
    FingerprintSource.objects.update(last_seen_at=timezone.now() - 2 * refingerprint.INHERITANCE_PERIOD)

    (new,) = fail(MISSING, "name")
    refingerprint.update_groups()

    assert get_letter_group(new).owner is None


@pytest.mark.parametrize("rule", [{"kind": "incident"}, {"kind": "spike", "threshold": 1, "minutes": 60}], ids=str)
def test_regrouping_announces_nothing_and_leaves_other_groups_alone(fail, create_rule, rule):
    create_rule(**rule)
    with previous_version():
        fail(MISSING, "country", "age")
        fail(UNKNOWN, "A-1", "A-2")
        others = fail("{0}: no field", "KeyError", "ValidationError")
    groups = list(map(get_letter_group, others))
    assert get_alerts()

    refingerprint.update_groups()

    assert not get_alerts()
    assert list(map(get_letter_group, others)) == groups


@pytest.mark.parametrize("scope", [{}, {"source": "billing"}, {"message_type": "billing."}], ids=str)
def test_only_an_unknown_error_counts_as_new_after_the_change(fail, create_rule, scope):
    create_rule(kind="incident", **scope)
    with previous_version():
        old = fail(MISSING, "country", "age")
    assert get_alerts()
    earlier_ids = list(Incident.objects.values_list("pk", flat=True))

    fail(MISSING, "country", "age")
    (unknown,) = fail("{0}: no field", "KeyError")
    regroup_all_except(*old)
    get_alerts()
    refingerprint.update_groups()
    get_alerts()

    new_errors = Incident.objects.filter(is_new_error=True).exclude(pk__in=earlier_ids)
    assert [incident.fingerprint for incident in new_errors] == [unknown.error_fingerprint]


@pytest.mark.django_db(transaction=True)
def test_held_group_is_not_replaced_by_one_that_has_been_released(fail, operator):
    with previous_version():
        moved, locked, first = fail(UNKNOWN, "A-1", "A-1", "A-2")
    held = get_letter_group(locked)
    change_group(group_id=held.pk, user=operator, changes=HOLD)
    # The other group becomes the successor, because it is regrouped first.
    regroup_all_except(moved, locked)
    successor = get_letter_group(first)
    with open_connection() as other:
        other.execute("SELECT FROM wh_dead_letters WHERE dead_letter_id = %s FOR UPDATE", [locked.pk])
        refingerprint.update_groups()
    change_group(group_id=successor.pk, user=operator, changes={"operator_disposition": Disposition.NONE.value})

    refingerprint.update_groups()

    assert get_letter_group(moved) == get_letter_group(locked) == successor
    assert FailureGroup.objects.get(pk=held.pk).is_held


def test_new_version_joins_the_groups_of_one_interruption_and_keeps_a_hold(operator):
    worker, error = RemoteWorker(), "billiard.exceptions.SoftTimeLimitExceeded"
    with previous_version():
        letters = [worker.fail(id=name, error=format_error(name, error=error)) for name in ("load", "render")]
        other = worker.fail(id="other", error=format_error("load"))
    change_group(group_id=get_letter_group(letters[1]).pk, user=operator, changes=HOLD)
    assert FailureGroup.objects.count() == 3

    refingerprint.update_groups()

    assert get_letter_group(letters[0]) == get_letter_group(letters[1])
    assert get_letter_group(letters[0]).is_held
    assert not get_letter_group(other).is_held
    assert FailureGroup.objects.count() == 2
