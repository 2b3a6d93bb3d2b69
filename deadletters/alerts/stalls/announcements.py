"""Decide what a rule has yet to say about the stalls of each built-in queue. Callers lock the rule."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from django.db import OperationalError, transaction

from deadletters.alerts.conditions import matches_type
from deadletters.alerts.findings import Finding
from deadletters.alerts.stalls import texts
from deadletters.alerts.stalls.lanes import (
    STALLED_AFTER,
    Lane,
    find_lanes,
    get_last_successes,
    has_unfinished_letters,
    list_groups,
)
from deadletters.alerts.stalls.texts import CallReason
from deadletters.base.timeouts import is_timeout
from deadletters.models import Alert, AlertRule, IncidentScope, RecoveryPolicy, Stall
from queues.core.sources import INBOX, SOURCES
from queues.logs import get_logger
from queues.models import ServiceInstance

log = get_logger(__name__)

CONFIRMED_AFTER = timedelta(seconds=20)
"""While there are workers, two checks must see a stall. Work that has just been resumed or unblocked looks overdue."""
JOIN_WITHIN = timedelta(minutes=2)
"""The lanes that would be announced within this time of another one join its notification."""
SHARES_PAGE_FOR = timedelta(hours=1)
"""The letters of a stall share its page until the page is this old. After that, it may wake nobody."""


def check_stalls(rule: AlertRule, now: datetime, *, is_pager: bool) -> list[Finding]:
    """Update the rule's stalls, and return their news. A pager hears only of those that need a person."""
    # Without a group, nothing tells whether an error is new.
    sources = [each for each in SOURCES if rule.source in ("", each) and rule.scope != IncidentScope.NEW]
    rule.stalls.exclude(source__in=sources).delete()  # The rule may have been edited.
    findings = []
    for source in sources:
        try:
            with transaction.atomic():
                findings += _check_queue(rule, source, now, is_pager=is_pager)
        except OperationalError as error:
            if not is_timeout(error):
                raise
            log.error("stall_check_timed_out", rule_id=rule.pk, source=source)  # It must not silence the incidents.
    return findings


def _check_queue(rule: AlertRule, source: str, now: datetime, *, is_pager: bool) -> list[Finding]:
    lanes = find_lanes(source, now)
    stalls = list(rule.stalls.filter(source=source))
    if not lanes and not stalls:
        return []
    successes = get_last_successes(source, {*lanes, *(stall.lane for stall in stalls)}, now)
    moving = [
        stall
        for stall in stalls
        if not stall.is_partial and successes.get(stall.lane, stall.started_at) > stall.started_at
    ]
    idle = [stall for stall in stalls if stall not in moving and _is_idle(stall, lanes.get(stall.lane), now)]
    rule.stalls.filter(pk__in=[stall.pk for stall in moving + idle]).update(has_ended=True)

    current = [stall for stall in stalls if stall.lane in lanes and stall not in moving + idle]
    for name, lane in lanes.items():
        if _is_covered(rule, source, lane):
            known = [stall for stall in stalls if stall.lane == name]
            for stall in _find_new_stalls(rule, lane, known, successes.get(name), now):
                stall.rule, stall.source, stall.lane, stall.first_seen_at = rule, source, name, now
                stall.save()
                current.append(stall)

    findings = _announce(rule, current, lanes, now, is_pager=is_pager)
    _save_called_groups(rule, source)
    if not is_pager:
        findings += texts.describe_ends(source, moving=moving, idle=[stall for stall in idle if not stall.is_partial])
    return findings


def _save_called_groups(rule: AlertRule, source: str) -> None:
    for stall in rule.stalls.filter(source=source, called_at__isnull=False):
        stall.called_groups = list_groups(source, stall.lane, stall.started_at)
        stall.save(update_fields=["called_groups"])


def _find_new_stalls(
    rule: AlertRule, lane: Lane, known: Sequence[Stall], succeeded_at: datetime | None, now: datetime
) -> Iterator[Stall]:
    """Yield the stalls that a lane has besides the known ones, without the fields that identify them."""
    whole = next((stall for stall in known if not stall.is_partial), None)
    if whole is None and (since := lane.stuck_since):
        yield Stall(started_at=max(since, succeeded_at or since, rule.created_at))
    since = lane.failing_since
    if since is None or succeeded_at is None or any(stall.is_partial for stall in known):
        return
    # The messages that are left from a stall keep its page open, which they could otherwise soon reopen.
    called_at = whole.called_at if whole else None
    if since < succeeded_at and (called_at or since <= now - rule.outage_time):
        yield Stall(started_at=since, is_partial=True, is_announced=bool(called_at), called_at=called_at)


def _is_covered(rule: AlertRule, source: str, lane: Lane) -> bool:
    """A rule's task also selects the destinations and perspectives in which such a message is stuck."""
    if matches_type(rule, lane.name):
        return True
    return source != INBOX and any(
        each.oldest and matches_type(rule, each.oldest.message_type) for each in lane.messages
    )


def _is_idle(stall: Stall, lane: Lane | None, now: datetime) -> bool:
    """Return True if a stall has no work left. Once it is announced, running messages and its letters are work too."""
    cutoff = stall.first_seen_at if stall.is_announced else now - stall.rule.outage_time
    if stall.is_partial and lane and not (lane.failing_since and lane.failing_since <= cutoff):
        lane = None  # Its other messages are no part of this stall.
    if not stall.is_announced:
        return lane is None or lane.stuck_since is None
    has_messages = lane is not None and not lane.is_set_aside(now)
    return not has_messages and not has_unfinished_letters(stall.source, stall.lane, stall.started_at, now)


def _announce(
    rule: AlertRule, stalls: Sequence[Stall], lanes: Mapping[str, Lane], now: datetime, *, is_pager: bool
) -> list[Finding]:
    """Return one finding for the stalls of a queue that have begun or have come to need a person, if any have."""
    stalls = [stall for stall in stalls if not stall.called_at and lanes[stall.lane].stuck_since]
    if stalls and ServiceInstance.objects.live().exists():
        stalls = [stall for stall in stalls if stall.first_seen_at <= now - CONFIRMED_AFTER]
    if not _find_news(rule, stalls, lanes, now, at=now, is_pager=is_pager):
        return []
    news = _find_news(rule, stalls, lanes, now, at=now + JOIN_WITHIN, is_pager=is_pager)
    for stall, reason in news.items():
        stall.is_announced, stall.called_at = True, now if reason else None
        stall.save()
    finding = texts.describe_stalls(rule, news, lanes, now)
    if is_pager:
        Alert.objects.get_or_create(rule=rule, key=finding.key, defaults={"last_seen_at": now})
    return [finding]


def _find_news(
    rule: AlertRule, stalls: Sequence[Stall], lanes: Mapping[str, Lane], now: datetime, *, at: datetime, is_pager: bool
) -> dict[Stall, CallReason | None]:
    """Return the stalls that are news by the time `at`, each with the reason why it needs a person, if it does."""
    stalls = [stall for stall in stalls if stall.started_at <= at - STALLED_AFTER or stall.is_partial]
    stalls = [stall for stall in stalls if not lanes[stall.lane].is_set_aside(now)]
    policies = list(RecoveryPolicy.objects.all()) if stalls else []
    tells_all = not is_pager and rule.scope == IncidentScope.ALL
    news: dict[Stall, CallReason | None] = {}
    for stall in stalls:
        lane = lanes[stall.lane]
        if stall.is_partial:
            news[stall] = CallReason.UNFINISHED
        elif lane.is_overdue(now if lane.failing else at):
            news[stall] = CallReason.OVERDUE
        elif not lane.failing:
            continue
        elif not lane.is_outage(policies):
            news[stall] = CallReason.FAILING
        elif stall.started_at <= at - rule.outage_time:
            news[stall] = CallReason.LONG_OUTAGE
        elif tells_all and not stall.is_announced:
            news[stall] = None
    return news


def list_paged_lanes(rule: AlertRule, now: datetime) -> set[tuple[str, str]]:
    """Return the source and lane of each stall whose letters share the page of its queue."""
    keys = set(rule.alerts.filter(last_seen_at__gt=now - SHARES_PAGE_FOR).values_list("key", flat=True))
    called = rule.stalls.filter(called_at__isnull=False).values_list("source", "lane")
    return {(source, lane) for source, lane in called if texts.get_key(source) in keys} if keys else set()


def finish_stalls(rule: AlertRule) -> list[Finding]:
    """Delete the stalls that have ended, and resolve the page of each queue for which nobody is needed any more.

    This follows the check of the incidents, which may keep a page open for the letters of such a stall.
    """
    rule.stalls.filter(has_ended=True).delete()
    findings, open_keys = [], set(rule.alerts.values_list("key", flat=True))
    for source in (each for each in SOURCES if texts.get_key(each) in open_keys):
        is_needed = (
            rule.stalls.filter(source=source, called_at__isnull=False),
            rule.incidents.filter(paged_queue=source),
        )
        if not any(rows.exists() for rows in is_needed):
            rule.alerts.filter(key=texts.get_key(source)).delete()
            findings.append(texts.describe_resolution(source))
    return findings
