"""The scenarios of `test_upgraded_groups`, which run in the host project right after `migrate`."""

from uuid import uuid4

from django.contrib.auth.models import User
from django.utils import timezone

from deadletters import tasks
from deadletters.alerts.services import check_rules
from deadletters.contents.errors.fingerprints import VERSION
from deadletters.erasure.services import erase_subject
from deadletters.lifecycle.policies.decisions import decide
from deadletters.models import AlertRule, DeadLetter, FailureGroup, GroupAlias, Note, RecoveryPolicy, RecoveryRun
from deadletters.models.letters import HAS_OUTDATED_FINGERPRINT
from deadletters.recovery import builds
from deadletters.triage.groups import refingerprint, rollup
from deadletters.triage.groups.merging import unmerge_group
from deadletters.triage.groups.services import change_group
from queues.models import InboxMessage
from tests.support.factories import create_letter
from tests.support.failing_lines import EDITED, POSTCODE, PURGED, TIME_LIMIT, format_aws_error, format_error
from tests.support.grouping import get_letter_group
from tests.support.protocol import RemoteWorker
from tests.support.workers import eventually


def get_groups(name):
    letters = DeadLetter.objects.filter(message_type__startswith=f"shipping.{name}").order_by("dead_lettered_at")
    return list(dict.fromkeys(map(get_letter_group, letters)))


def get_triage(group):
    fields = ("state", "state_at", "owner", "held_at", "held_sources", "muted_until", "fixed_in_generation")
    return [getattr(group, name) for name in fields], list(group.notes.values_list("text", "author"))


def get_alerts():
    titles = []
    _notified, failed = check_rules(lambda _channel, notification: titles.append(notification.title))
    assert not failed
    return titles


def get_decisions(letters):
    return [row.decision.value for row in decide([letter.pk for letter in letters], now=timezone.now()).values()]


def repeat_until_grouped(work):
    """Call periodic work as the ticks would. On a busy machine, one call runs out of time and leaves some letters."""
    waiting = DeadLetter.objects.filter(HAS_OUTDATED_FINGERPRINT), refingerprint.select_unchecked()

    def is_done():
        work()
        return not any(letters.exists() for letters in waiting)

    eventually(is_done, "every letter has its group")


def split_and_join(client):
    user = User.objects.get(username="root")
    before = {name: get_groups(name)[0] for name in ("held", "muted", "resolved", "regressed", "fixed", "slow")}
    triage = {name: get_triage(group) for name, group in before.items()}
    urls = [group.get_absolute_url() for group in FailureGroup.objects.all()]
    work = RecoveryRun.objects.count(), InboxMessage.objects.count()
    merged_id = GroupAlias.objects.get().pk
    RemoteWorker("shipping").beat(build="2")

    repeat_until_grouped(builds.check)

    assert set(DeadLetter.objects.values_list("error_fingerprint_version", flat=True)) == {VERSION}
    for name, group in before.items():
        assert [get_triage(part) for part in get_groups(name)] == [triage[name]] * 2, name
        assert get_groups(name)[0] == group, name
    assert [(group.is_held, group.notes.count()) for group in get_groups("joined")] == [(True, 1)]
    assert len({*get_groups("kept"), *get_groups("merged")}) == 1
    assert {client.get(url, follow=True).status_code for url in urls} == {200}
    assert (RecoveryRun.objects.count(), InboxMessage.objects.count()) == work
    assert not (alerts := get_alerts()), alerts
    assert [unmerge_group(group_id=merged_id, user=user)] == get_groups("merged") != get_groups("kept")

    # An archive or a process of 0.1.0 adds a letter to a part that has been released.
    held, released = get_groups("held")
    change_group(group_id=released.pk, user=user, changes={"operator_disposition": 0})
    old = {"error_fingerprint": held.fingerprints.get(version=3).fingerprint, "error_fingerprint_version": 3}
    late = create_letter(error=format_error("held", POSTCODE), **old)
    assert get_decisions([late]) == ["awaits_group"]
    refingerprint.update_groups()
    assert get_letter_group(late) == released
    assert [group.is_held for group in get_groups("held")] == [True, False]

    tasks.apply_subject_rules()
    erase_subject(user=user, subject_type="customer", subject_id="ann-42", reason="Request", seconds=60)
    assert not Note.objects.filter(text__contains="ann-42")


def fail_during_upgrade(_client):
    worker = RemoteWorker("shipping")
    AlertRule.objects.filter(kind="spike").delete()
    RecoveryPolicy.objects.filter(cause="imported").update(is_automatic=True, cooldown_seconds=0)

    def fail(name, error):
        return worker.fail(id=uuid4().hex, type=f"shipping.{name}", error=error, build="1")

    held = [fail(name, error) for name, error in PURGED.items()]
    held += [fail(name, format_error(name, line)) for name in ("held", "purged") for line in (POSTCODE, EDITED)]
    muted = [fail("muted", format_aws_error(code)) for code in ("SlowDown", "AccessDenied")]
    others = [fail("slow_a", TIME_LIMIT), fail("merged", format_error("merged", EDITED))]
    others += [fail("resolved", format_error("resolved", POSTCODE)), fail("unrelated", format_error("unrelated"))]
    rollup.roll_up()
    refingerprint.check_new_fingerprints()
    assert set(get_decisions([*held, *muted, *others])) == {"awaits_group"}
    assert not (alerts := get_alerts()), alerts

    repeat_until_grouped(refingerprint.update_groups)

    decisions = get_decisions([*held, *muted, *others])
    assert decisions == ["group_held"] * len(held) + ["muted"] * 2 + ["due"] * 4, decisions
    assert {(group.owner, group.notes.count()) for group in map(get_letter_group, held)} == {("olga2", 1)}
    assert get_groups("merged") == get_groups("kept")
    assert [group.state for group in get_groups("resolved")] == ["resolved", "regressed"]
    alerts = sorted(title.removeprefix("[shipping] ") for title in get_alerts())
    expected = ["New error: KeyError in shipping.unrelated", "Regression: KeyError in shipping.resolved"]
    assert alerts == sorted(expected * 3), alerts
