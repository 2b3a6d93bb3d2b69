"""Correct the warnings and the status of imported letters from what is known about their deliveries.

Reports only store facts: failures, successes, endings, and when a message left its queue. `settle` draws the
conclusions from all of them, so the order in which they arrive does not matter.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import F, Max, Window
from django.db.models.functions import RowNumber

from deadletters.audit import log
from deadletters.base import wakeups
from deadletters.common.failures.reasons import CRASH_REASONS, SourceReason
from deadletters.common.failures.warnings import (
    LOST_DELIVERIES,
    ORIGINAL_MESSAGE,
    REDELIVERED_WARNING,
    WORKER_DIED_WARNING,
    LetterWarning,
    WarningCode,
)
from deadletters.connectors.importing.crashes import LOGGED_PROBLEM
from deadletters.connectors.importing.matching import get_fallback_id
from deadletters.connectors.importing.sightings import Side, read_delivery_counts
from deadletters.connectors.importing.successes import SuccessTimes, find_successes
from deadletters.lifecycle.policies.decisions import apply_policies
from deadletters.lifecycle.rules import RECOVERING, Event
from deadletters.lifecycle.transitions import apply_event, cancel_recoveries
from deadletters.models import (
    DeadLetter,
    ItemState,
    RecoveryItem,
    RecoveryOutcome,
    RecoveryToken,
    RemoteSource,
    TaskDelivery,
)
from deadletters.models.run_reasons import ItemReason
from queues.store.controls import database_now

SUCCESS_WARNING = LetterWarning(
    WarningCode.DONE_BEFORE, "Another delivery of this message ran to its end. Recovering it may repeat the work."
)
MAX_EXAMINED = 1_000
"""The most crashes of one letter that are examined."""

_EVENT_BY_STATE = {
    "SUCCESS": Event.SUCCEED,
    "RETRY": Event.REDELIVER,
    "REVOKED": Event.DISCARD,
    "IGNORED": Event.DISCARD,
}
"""By the state in which a delivery has ended. After a FAILURE, the letter stays open for the real error."""
_COLUMNS = (
    "source_table", "source_id", "original_id", "origin", "warnings", "recovery_status", "source_reason", "row_version",
    "edited_version", "dead_lettered_at", "last_failed_at", "dequeued_at", "reopened_at", "decided_at",
)  # fmt: skip


@dataclass
class _LetterFacts:
    """The facts about one letter.

    Attributes:
        successes: Those that the letter's own source has reported.
        has_success: A source that may change the letter has reported any success with its ID.
        crashes: Its lost deliveries, newest first.
        dequeued: When the message of each recovery left its queue for good, by the `delivery` of a warning.
    """

    letter: DeadLetter
    successes: SuccessTimes = field(default_factory=SuccessTimes)
    has_success: bool = False
    crashes: list[TaskDelivery] = field(default_factory=list)
    dequeued: dict[str, datetime | None] = field(default_factory=dict)

    def list_crash_states(self) -> list[str]:
        """Return how each crash has ended after all, or "". A success settles the earlier crashes too."""
        states: list[str] = []
        for crash in self.crashes:
            has_later_success = bool(states) and states[-1] == "SUCCESS"
            has_succeeded = has_later_success or self.successes.settles_crash(crash.started_at)
            states.append("SUCCESS" if has_succeeded else crash.state)
        return states

    def find_final_state(self) -> str:
        """Return the state in which the letter's call is known to have ended, or ""."""
        letter = self.letter
        succeeded_at = self.successes.same_call
        if letter.edited_version is not None:
            return ""
        failed_at = letter.last_failed_at or letter.dead_lettered_at
        if succeeded_at and not letter.original_id and succeeded_at >= max(failed_at, letter.reopened_at or failed_at):
            return "SUCCESS"
        states = self.list_crash_states()
        if not states or not all(states):
            return ""
        # Only the reopening of finished work sets `reopened_at`.
        latest_state = states[0]
        reopened_at = letter.reopened_at if latest_state == "SUCCESS" else (letter.decided_at or letter.reopened_at)
        if reopened_at and (self.crashes[0].started_at or failed_at) < reopened_at:
            return ""
        recovered = letter.occurrences.filter(outcome=RecoveryOutcome.RECOVERED)
        last_recovered_number = recovered.aggregate(last=Max("number", default=0))["last"]
        failures = letter.occurrences.filter(number__gt=last_recovered_number)
        has_real_error = failures.exclude(source_reason=SourceReason.WORKER_DIED).exists()
        return "" if has_real_error else latest_state

    def find_crash_code(self) -> WarningCode | None:
        """Return the code of the warning that the crashes still need."""
        states = self.list_crash_states()
        if any(crash.missed_checks and not state for crash, state in zip(self.crashes, states, strict=True)):
            return WarningCode.MAY_BE_RUNNING
        is_explained = states[0] == "SUCCESS" or self.letter.source_reason not in CRASH_REASONS
        if all(states) and is_explained and len(states) < MAX_EXAMINED:
            return None
        return WarningCode.MAY_HAVE_RUN

    def has_left_queue(self, warning: dict[str, Any]) -> bool:
        """Return True for an `in_flight` warning whose own message has since had its final outcome."""
        if warning["code"] != WarningCode.IN_FLIGHT or "delivery" not in warning:
            return False
        failed_at = datetime.fromisoformat(warning["failed_at"])
        for crash, state in zip(self.crashes, self.list_crash_states(), strict=True):
            if crash.started_at == failed_at and state in ("SUCCESS", LOGGED_PROBLEM, "REVOKED", "IGNORED"):
                return True
        times = [self.dequeued.get(warning["delivery"])]
        if warning["delivery"] == ORIGINAL_MESSAGE:
            times = [self.letter.dequeued_at, self.successes.same_call, self.successes.logged_problem]
        return any(time and time >= failed_at for time in times)

    def compare_deliveries(self, warnings: list[dict[str, Any]], now: datetime) -> list[dict[str, Any]]:
        """Return the warnings, with one for a redriven message only if a delivery is not known to have failed."""
        for count in read_delivery_counts((self.letter.origin or {}).get("sightings", {})):
            others = [warning for warning in warnings if warning.get("delivery") != count.key]
            if count.failures == count.deliveries:
                warnings = others
            elif 0 < count.failures < count.deliveries and others == warnings:
                warnings = [*others, REDELIVERED_WARNING._asdict() | {"delivery": count.key, "since": now.isoformat()}]
        return warnings

    def list_warnings(self, now: datetime) -> list[dict[str, Any]]:
        """Return the warnings that the letter should store."""
        warnings = [warning for warning in self.letter.warnings or () if not self.has_left_queue(warning)]
        warnings = self.compare_deliveries(warnings, now)
        if self.crashes:
            code = self.find_crash_code()
            warnings = [
                warning for warning in warnings if warning.get("delivery") != LOST_DELIVERIES or warning["code"] == code
            ]
            if code and not any(warning.get("delivery") == LOST_DELIVERIES for warning in warnings):
                crash_warning = WORKER_DIED_WARNING._replace(code=code)._asdict()
                warnings.insert(0, crash_warning | {"delivery": LOST_DELIVERIES, "since": now.isoformat()})
                warnings.sort(key=lambda warning: warning["code"] != WarningCode.DONE_BEFORE)
        has_returned = self.has_success or any(crash.state in ("SUCCESS", LOGGED_PROBLEM) for crash in self.crashes)
        if has_returned and not _has_done_before(warnings):
            warnings.insert(0, SUCCESS_WARNING._asdict() | {"since": now.isoformat()})
        return warnings


def settle(letter_ids: Collection[UUID]) -> None:
    """Correct the warnings of letters, apply their policies again, and close those whose call is known to have ended.

    The caller names only letters that its source may change. Locks: the letters in id order, then their messages.
    """
    if not (locked := _lock_letters(letter_ids)):
        return
    now = database_now()
    changed: list[DeadLetter] = []
    obsolete_ids: list[UUID] = []
    ended: defaultdict[str, list[UUID]] = defaultdict(list)
    for facts in _load_facts(locked):
        letter = facts.letter
        warnings = facts.list_warnings(now) or None
        state = facts.find_final_state()
        is_newly_done = _has_done_before(warnings) and not _has_done_before(letter.warnings)
        if letter.recovery_status == RECOVERING and (is_newly_done or state in _EVENT_BY_STATE):
            obsolete_ids.append(letter.pk)
        if warnings != letter.warnings:
            letter.warnings = warnings
            letter.row_version += 1
            changed.append(letter)
        if state in _EVENT_BY_STATE:
            ended[state].append(letter.pk)
    if changed:
        save_warnings(changed)
        apply_policies([letter.pk for letter in changed])
    _cancel_and_close(ended, obsolete_ids, now)


def _cancel_and_close(ended: Mapping[str, list[UUID]], obsolete_ids: list[UUID], now: datetime) -> None:
    """Cancel the recoveries of `obsolete_ids`, and close the letters that `ended` lists by their final state."""
    # These recoveries were started without this evidence. If one may have been sent, wait for its first report.
    awaited_ids = cancel_recoveries(DeadLetter.objects.filter(pk__in=obsolete_ids)).too_late
    retrying = RecoveryToken.objects.filter(
        dead_letter__in=awaited_ids, cycle=F("dead_letter__cycle"), dead_letter__redelivered_at__isnull=False
    ).exclude(retry_error=None)
    awaited_ids -= set(retrying.values_list("dead_letter", flat=True))
    for state, ended_ids in ended.items():
        closed_ids = apply_event(set(ended_ids) - awaited_ids, _EVENT_BY_STATE[state])
        if state == "SUCCESS":
            _skip_sent_items(set(closed_ids).intersection(obsolete_ids), now)
        for letter_id in closed_ids:
            log.record(
                actor=log.Actor(name="worker"), action="task_ended", dead_letter_id=letter_id, after={"state": state}
            )


def settle_awaited(letter_ids: Collection[UUID]) -> None:
    """Settle letters whose recoveries have been refused, given back or retried. A success may have waited for that."""
    if not letter_ids:
        return
    letters = DeadLetter.objects.filter(pk__in=letter_ids, warnings__isnull=False)
    settle(list(letters.values_list("pk", flat=True)))


def save_warnings(letters: Collection[DeadLetter]) -> None:
    """Save the `warnings` and `row_version` of locked letters."""
    DeadLetter.objects.bulk_update(letters, ["warnings", "row_version"])
    # Depending on the version of Django, `bulk_update` writes None as JSON's null.
    DeadLetter.objects.filter(pk__in=[letter.pk for letter in letters if not letter.warnings]).update(warnings=None)


def _lock_letters(letter_ids: Collection[UUID]) -> list[DeadLetter]:
    if not letter_ids:  # This is the usual case, and even building the query is slow.
        return []
    letters = DeadLetter.objects.filter(pk__in=letter_ids, origin__isnull=False).unrecovered()
    return list(letters.locked().only(*_COLUMNS))


def _skip_sent_items(letter_ids: Collection[UUID], now: datetime) -> None:
    items = RecoveryItem.objects.filter(dead_letter_id__in=letter_ids, state=ItemState.SENT)
    if items.update(state=ItemState.SKIPPED, reason=ItemReason.RECOVERED_EARLIER, ended_at=now, delayed_until=None):
        wakeups.wake_dispatcher()


def _load_facts(letters: list[DeadLetter]) -> list[_LetterFacts]:
    facts_by_letter = {letter.pk: _LetterFacts(letter) for letter in letters}
    rank = Window(RowNumber(), partition_by="dead_letter_id", order_by=F("started_at").desc())
    crashes = TaskDelivery.objects.filter(dead_letter_id__in=list(facts_by_letter)).annotate(rank=rank)
    for crash in crashes.filter(rank__lte=MAX_EXAMINED).order_by("-started_at"):
        if crash.dead_letter_id:
            facts_by_letter[crash.dead_letter_id].crashes.append(crash)
    tokens = RecoveryToken.objects.filter(dead_letter__in=[letter.pk for letter in letters if letter.warnings])
    dequeued_tokens = tokens.exclude(dequeued_at=None)
    for letter_id, cycle, dequeued_at in dequeued_tokens.values_list("dead_letter", "cycle", "dequeued_at"):
        facts_by_letter[letter_id].dequeued[str(cycle)] = dequeued_at
    all_facts = list(facts_by_letter.values())
    _add_successes(all_facts)
    return all_facts


def _add_successes(all_facts: list[_LetterFacts]) -> None:
    """Set `successes` and `has_success`, from the successes with the ID of each letter's message."""
    messages = []
    for facts in all_facts:
        letter = facts.letter
        key = letter.original_id or letter.source_id
        digest = (letter.origin or {}).get("digest", "")
        messages += [(facts, (source_id, digest)) for source_id in {key, get_fallback_id(key, digest)}]
    successes = find_successes(message for _, message in messages)
    remote_sources = RemoteSource.objects.values_list("name", flat=True)
    for facts, message in messages:
        letter = facts.letter
        for source, times in successes[message].items():
            if source == letter.source_table:
                facts.successes = times
                facts.has_success = True
            elif (letter.origin or {}).get("side") == Side.BROKER and source not in remote_sources:
                facts.has_success = True


def _has_done_before(warnings: list[dict[str, Any]] | None) -> bool:
    return any(warning["code"] == WarningCode.DONE_BEFORE for warning in warnings or ())
