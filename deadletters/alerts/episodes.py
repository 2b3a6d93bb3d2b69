"""Announce the start of each episode, the first of its letters that needs a person, and its end, once each.

`groups.queries.episodes` defines an episode. A rule sees only the letters of its source and type, so it has its own
`Alert` for each group, which stores how far the rule has read and what it has announced. Callers lock the rule.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import OperationalError, transaction
from django.db.models import Exists, F, OuterRef, Q, Subquery, TextField, Value
from django.db.models.functions import Cast, Concat

from deadletters.alerts.conditions import (
    EVENT_WINDOW,
    MAX_FINDINGS,
    MAX_NAMES,
    Finding,
    describe_group,
    get_episode_rules,
    get_settled_groups,
    matches_type,
)
from deadletters.base.timeouts import is_timeout
from deadletters.conf import conf
from deadletters.lifecycle.rules import UNRESOLVED
from deadletters.models import Alert, AlertKind, AlertRule, FailureGroup, GroupAlias, GroupState
from deadletters.triage.groups.queries.counts import count_by_group
from deadletters.triage.groups.queries.episodes import QUIET_DAY, Episode, find_active_letters, list_episodes
from deadletters.triage.groups.queries.mutes import IsFullyMuted
from deadletters.triage.groups.queries.waits import GroupWait, count_waits
from queues.logs import get_logger
from queues.masking.text import mask_text
from queues.store.controls import database_now

log = get_logger(__name__)

KINDS = (AlertKind.EPISODE, AlertKind.NEEDS_PERSON)
KEY_PREFIX = "episode:"
CHECK_SECONDS = 20
"""After this time, a rule leaves its remaining groups to the next check."""
LARGE_EPISODE = 10_000
LARGE_PAUSE = timedelta(seconds=30)
"""The time between two reads of a large episode, per LARGE_EPISODE letters, even if its group changes."""
IDLE_PAUSE = timedelta(minutes=15)
"""The time between two reads of an unchanged episode that has only its end left to announce."""
SAMPLE_SIZE = 50


def check_episodes(rule: AlertRule, now: datetime) -> list[Finding]:
    """Read the groups that have changed or have an open episode, and return what the rule has yet to announce."""
    deadline = time.monotonic() + CHECK_SECONDS
    _follow_merges(rule, now)
    stored = rule.alerts.filter(key=_build_key(OuterRef("pk")))
    is_unchanged = Q(group_changed_at=OuterRef("changed_at"))
    is_current = Q(is_unchanged, due_at=None) | Q(is_unchanged | Q(letters__gte=LARGE_EPISODE), due_at__gt=now)
    groups = list(
        get_settled_groups()
        .filter(~Exists(stored.filter(is_current)), changed_at__gte=rule.created_at)
        .annotate(due_at=Subquery(stored.values("due_at")), is_muted=IsFullyMuted(now, rule.source))
        .order_by(F("due_at").asc(nulls_first=True), "changed_at")[:MAX_FINDINGS]
    )
    alerts = _load_alerts(rule, groups)
    findings: list[Finding] = []
    for group in groups:
        alert = alerts[group.pk]
        try:
            with transaction.atomic():
                findings += GroupCheck(rule=rule, group=group, alert=alert, now=database_now()).run()
        except OperationalError as error:
            if not is_timeout(error):
                raise
            # One slow group must not silence the rule. The next check tries it again, after the groups that waited.
            log.error("alert_group_timed_out", rule_id=rule.pk, group_id=str(group.pk))
            values = {"due_at": database_now(), "group_changed_at": group.changed_at}
            rule.alerts.update_or_create(key=alert.key, defaults=values, create_defaults=values | {"last_seen_at": now})
        if time.monotonic() >= deadline:
            break
    return findings


def find_covered(rule: AlertRule, findings: Mapping[str, Finding]) -> tuple[set[str], set[str]]:
    """Find the new groups or regressions that an Episode rule announces to the same channel.

    Returns:
        The keys of the findings that were announced as the start of an episode, and of those that may yet be.
    """
    announced, undecided = set[str](), set[str]()
    starts = [(key, each.group, each.started_at) for key, each in findings.items() if each.group and each.started_at]
    if not starts or not (episode_rule := get_episode_rules(rule).first()):
        return announced, undecided
    alerts = _load_alerts(episode_rule, [group for _key, group, _started_at in starts])
    for key, group, started_at in starts:
        alert = alerts[group.pk]
        has_changed = group.changed_at and group.changed_at > (alert.group_changed_at or episode_rule.created_at)
        if alert.announced_at and alert.announced_at >= started_at:
            announced.add(key)
        elif has_changed and not alert.failed_at:
            undecided.add(key)
    return announced, undecided


def _load_alerts(rule: AlertRule, groups: Sequence[FailureGroup]) -> dict[UUID, Alert]:
    """Return the rule's alert for each group. Missing ones are not saved."""
    keys = {group.pk: f"{KEY_PREFIX}{group.pk}" for group in groups}
    stored = {alert.key: alert for alert in rule.alerts.filter(key__in=keys.values())}
    return {group_id: stored.get(key) or Alert(rule=rule, key=key) for group_id, key in keys.items()}


def _build_key(group_id: F) -> Concat:
    return Concat(Value(KEY_PREFIX), Cast(group_id, TextField()), output_field=TextField())


def _follow_merges(rule: AlertRule, now: datetime) -> None:
    """Continue the episodes of merged groups as one, without repeating what was announced for either."""
    aliases = GroupAlias.objects.filter(Exists(rule.alerts.filter(key=_build_key(OuterRef("pk")))))
    for merged_id, target_id in aliases.values_list("pk", "group")[:MAX_FINDINGS]:
        alerts = rule.alerts.filter(key__in=[f"{KEY_PREFIX}{merged_id}", f"{KEY_PREFIX}{target_id}"])
        combined = Alert(rule=rule, key=f"{KEY_PREFIX}{target_id}", due_at=now)
        for name in ("last_seen_at", "read_until", "announced_at", "failed_at", "needed_person_at", "letters"):
            setattr(combined, name, max(filter(None, (getattr(alert, name) for alert in alerts)), default=None))
        combined.started_at = min((alert.started_at for alert in alerts if alert.started_at), default=None)
        if combined.started_at:
            combined.read_until = combined.started_at - timedelta.resolution
        alerts.delete()
        combined.save()


@dataclass(frozen=True, kw_only=True)
class GroupCheck:
    """One check of one group by one rule. The group is annotated with `is_muted`."""

    rule: AlertRule
    group: Any
    alert: Alert
    now: datetime

    @property
    def since(self) -> datetime:
        return self.alert.read_until or self.rule.created_at

    def run(self) -> list[Finding]:
        """Save the alert, and return the announcements. After a pause, several episodes can have passed."""
        alert, findings = self.alert, list[Finding]()
        alert.due_at = None
        for episode in self.read_episodes():
            if episode.ends_at > self.now:
                findings += self.announce_progress(episode)
                alert.letters = max(alert.letters or 0, episode.letters)
                alert.due_at = self.get_due_time(episode)
                break
            findings += self.announce_end(episode)
            alert.read_until = episode.active_at
            alert.started_at = alert.failed_at = alert.needed_person_at = alert.letters = None
        alert.last_seen_at, alert.group_changed_at = self.now, self.group.changed_at
        alert.save()
        return findings

    def get_due_time(self, episode: Episode) -> datetime:
        """Return when to read an open episode again, even if its group does not change.

        A mute can end, and a letter can come to need a person, without any change to the group's counts.
        """
        alert = self.alert
        if alert.letters and alert.letters >= LARGE_EPISODE:
            return self.now + alert.letters // LARGE_EPISODE * LARGE_PAUSE
        if alert.failed_at and (alert.needed_person_at or not episode.unfinished):
            return min(episode.ends_at, self.now + IDLE_PAUSE)
        return self.now

    def read_episodes(self) -> Iterator[Episode]:
        rule, alert = self.rule, self.alert
        open_until = alert.last_seen_at if alert.started_at else None
        if open_until and alert.failed_at:
            open_until = max(open_until, alert.failed_at + timedelta(seconds=conf().episode_quiet_seconds))
        for episode in list_episodes(
            self.group.pk,
            since=self.since,
            open_until=open_until,
            source=rule.source,
            prefix=rule.message_type,
            now=self.now,
        ):
            ends_at = episode.ends_at
            if episode.is_partial and self.count_unfinished():
                ends_at = episode.active_at + QUIET_DAY
            yield replace(episode, ends_at=ends_at, types=[name for name in episode.types if matches_type(rule, name)])

    def announce_progress(self, episode: Episode) -> Iterator[Finding]:
        """Announce the start of an open episode, that it needs a person, or both at once."""
        alert = self.alert
        if not episode.types:
            return
        is_start = bool(self.rule.kind == AlertKind.EPISODE and episode.failed_at and not alert.failed_at)
        waits = [] if alert.needed_person_at else self.list_person_waits(episode)
        if is_start or waits:
            started_at = alert.started_at = alert.started_at or episode.started_at
            if waits:
                alert.needed_person_at = self.now
            yield self.describe_progress(episode, waits, started_at=started_at, is_start=is_start)
        if is_start:
            alert.announced_at = self.now
        if alert.started_at:
            alert.failed_at = max(filter(None, [alert.failed_at, episode.failed_at]), default=None)

    def describe_progress(
        self, episode: Episode, waits: Sequence[GroupWait], *, started_at: datetime, is_start: bool
    ) -> Finding:
        start = self.get_start_label()
        count = f"at least {episode.letters:,}" if episode.is_partial else f"{episode.letters:,}"
        lines = [*_explain(waits), f"Letters since {_format_time(started_at)}: {count}."]
        if not waits:
            return self.describe(episode, start, lines)
        if is_start:
            return self.describe(episode, f"{start}, needs a person", lines)
        left = replace(episode, types=[wait.message_type for wait in waits])
        return self.describe(left, "Needs a person", lines)

    def announce_end(self, episode: Episode) -> Iterator[Finding]:
        """Announce the end with its counts. If the start was missed, this is the episode's only notification."""
        alert = self.alert
        if self.rule.kind == AlertKind.NEEDS_PERSON:
            yield from self.announce_progress(episode)
            return
        gone = 0 if episode.is_partial else max((alert.letters or 0) - episode.letters, 0)
        if not self.should_announce_end(episode, gone):
            return
        counts = {
            "recovered": episode.recovered,
            "redelivered without confirmation": episode.redelivered,
            "given up": episode.given_up,
            "unfinished": episode.unfinished,
            "moved to another group or deleted": gone,
        }
        lines = [f"Letters since {_format_time(alert.started_at or episode.started_at)}: {format_counts(counts)}."]
        if episode.is_partial:
            lines.append(f"Only the newest {episode.letters:,} letters were counted.")
        others = max(self.count_unfinished() - episode.unfinished, 0)
        if others:
            lines.append(f"Other unfinished letters in this group: {others:,}.")
        lines += _explain(self.list_person_waits(episode))

        label = "Ended" if gone else "Finished"
        if episode.unfinished or (episode.is_partial and others):
            label = "Quiet but unfinished"
        is_success = label == "Finished" and episode.recovered == episode.letters
        if episode.failed_at and not alert.failed_at:
            label = f"{self.get_start_label()}, now {label.lower()}"
            alert.announced_at = self.now
        yield replace(self.describe(episode, label, lines), counts=counts, is_success=is_success)

    def should_announce_end(self, episode: Episode, gone: int) -> bool:
        """Return False for an episode that is muted, empty, or old news. `gone` letters have left the episode."""
        is_muted = not episode.types if episode.letters else self.group.is_muted
        if is_muted or not (episode.letters or gone):
            return False
        is_recent = episode.failed_at and episode.ends_at > self.now - EVENT_WINDOW
        return bool(self.alert.started_at or episode.unfinished or is_recent)

    def list_person_waits(self, episode: Episode) -> list[GroupWait]:
        """Return why letters need a person. Letters that are left over from earlier episodes are ignored."""
        if not episode.unfinished and not episode.is_partial:
            return []
        rule, group_id = self.rule, self.group.pk
        counted = count_waits(
            [group_id], source=rule.source, prefix=rule.message_type, now=self.now, sample_size=SAMPLE_SIZE
        )
        waits = [wait for wait in counted[group_id] if wait.needs_person and matches_type(rule, wait.message_type)]
        active = find_active_letters([wait.letter_id for wait in waits], self.since)
        return [wait for wait in waits if wait.letter_id in active]

    def count_unfinished(self) -> int:
        """Count the group's unfinished letters in the rule's source, of every type and episode."""
        counts = count_by_group([self.group.pk])[self.group.pk]
        by_status = counts.by_source.get(self.rule.source, {}) if self.rule.source else counts.by_status
        return sum(by_status.get(status, 0) for status in UNRESOLVED)

    def get_start_label(self) -> str:
        group: FailureGroup = self.group
        if group.state_at <= (self.alert.announced_at or self.since):
            return "Failing"
        if group.state == GroupState.REGRESSED:
            return "Regression"
        return "New error" if group.state == GroupState.NEW and not group.upgraded_at else "Failing"

    def describe(self, episode: Episode, label: str, lines: Sequence[str]) -> Finding:
        names = episode.types or [self.rule.message_type or self.group.message_type]
        finding = describe_group(self.rule, self.group, label, names=names, source_tables=episode.sources)
        return replace(finding, detail="\n".join([*lines, finding.detail]), topic=label)


def format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)


def _explain(waits: Sequence[GroupWait]) -> list[str]:
    # After a colon, the text that follows a name such as reset_password would be masked.
    return [f"{w.sentence} ({mask_text(w.message_type)})" for w in waits[:MAX_NAMES]]


def _format_time(at: datetime) -> str:
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
