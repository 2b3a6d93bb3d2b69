"""Describe a recovery policy in the terms of its source."""

from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from functools import partial

from django.utils import timezone

from deadletters.admin.policy_checks import format_error
from deadletters.base.labels import display_name, get_label
from deadletters.base.rights import describe_sources
from deadletters.common.failures.reasons import SourceReason
from deadletters.conf import conf
from deadletters.connectors.registry import load_all_connectors
from deadletters.lifecycle.policies.decisions import FailureKind, decide
from deadletters.lifecycle.policies.simulate import (
    Effect,
    PolicyChange,
    choose_policies_with,
    exclude_masked_types,
    get_outlook,
    simulate,
)
from deadletters.lifecycle.rules import FIRST_REPEAT_INTERVAL, MAX_REPEATS, Decision
from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.models import DeadLetter, ExhaustedAction, RecoveryPolicy
from deadletters.recovery.progress import format_duration
from queues.core.outcomes import Cause, FailureReason
from queues.core.sources import SOURCES

UNSAVED_ID = 2**63 - 1
"""Identifies a new policy in decisions. Like its real ID, it is higher than every other."""
COUNT_SECONDS = 1.0

REPEAT_LIMIT = (
    f"A task that may already have run is sent up to {MAX_REPEATS} more times, probes included, at intervals that"
    f" double from {FIRST_REPEAT_INTERVAL.total_seconds():g} seconds. Each time, it can also use its own retries."
)

_REASONS = {int(reason): get_label(reason.name.lower()) for reason in FailureReason}
_WHIZBANG_REASONS = (FailureReason.NONE, *range(10, 17))
_OBSTACLES = {
    Decision.HAS_WARNINGS: "a warning that a person must read first",
    Decision.LINKED_TASK: "a linked task that has no automatic policy",
    Decision.UNSUPPORTED: "no destination",
    Decision.IN_FLIGHT: "another delivery that may still do the work",
    Decision.GROUP_HELD: "a held group",
    Decision.MUTED: "a mute that has not ended",
    Decision.AWAITS_BUILD: "a mute or a fix that waits for a build",
    Decision.NO_RETRIES_LEFT: "no recoveries left and a manual release or reopening",
}
"""Why an automatic policy leaves an open letter as it is."""


def get_reason_labels(source: str) -> Mapping[int, str]:
    """Return the failure reasons that the letters of a source can have, in the terms of that source."""
    if source in SOURCES:
        return {reason: label for reason, label in _REASONS.items() if reason not in _WHIZBANG_REASONS}
    connector = load_all_connectors().get(source) if source else None
    return (connector and connector.reason_labels) or _REASONS


def describe_reason(policy: RecoveryPolicy) -> str | None:
    """Return a policy's failure reason in the terms of its source, or None if it matches any reason."""
    if (reason := policy.failure_reason) is None:
        return None
    return get_reason_labels(policy.source).get(reason) or _REASONS.get(reason, str(reason))


def describe_policy(policy: RecoveryPolicy, group_letters: Sequence[DeadLetter]) -> Iterator[str]:
    """Yield a sentence that says what a policy will do, and to how many open letters, followed by any caveats.

    Args:
        policy: A valid policy, which need not be saved.
        group_letters: The newest letters of the group for which the policy is meant, if any.
    """
    policy = copy(policy)
    policy.pk = policy.pk or UNSAVED_ID
    change = PolicyChange(before=None, after=policy)
    simulation = simulate(change, seconds=COUNT_SECONDS)
    decisions = simulation.decisions
    obstacles = {text: decisions[key] for key, text in _OBSTACLES.items() if policy.is_automatic and decisions[key]}
    exhausted = decisions[Decision.EXHAUSTED] + decisions[Decision.GIVEN_UP] if policy.max_recoveries else 0
    ending = "holds" if policy.exhausted_action == ExhaustedAction.HOLD else "gives up"

    count_open = partial(_count_open, is_complete=simulation.is_complete)
    total = count_open(decisions.total() - sum(obstacles.values()) - exhausted)
    yield f"For {total} and for future failures, this policy {_describe_action(policy, ending)}."
    if simulation.automated_by_others:
        yield f"It also lets other policies recover {count_open(simulation.automated_by_others)}."
    if exhausted:
        yield f"It immediately {ending} {count_open(exhausted)} with no recoveries left."
    for obstacle, count in obstacles.items():
        yield f"It skips {count_open(count)} with {obstacle}."
    if unparsed := simulation.counts.get(Effect.UNPARSED):
        yield f"It may also apply to {count_open(unparsed)} whose error no worker has parsed yet."
    yield from _describe_caveats(policy)
    if group_letters:
        yield from _describe_group(policy, group_letters)


def find_unexpected_effect(policy: RecoveryPolicy) -> str:
    """Return why a valid policy, which need not be saved, recovers more or fewer letters than it selects, or ""."""
    if not policy.is_automatic or not policy.max_recoveries:
        return ""
    policy = copy(policy)
    policy.pk = policy.pk or UNSAVED_ID
    simulation = simulate(PolicyChange(before=None, after=policy), seconds=COUNT_SECONDS)
    count_open = partial(_count_open, is_complete=simulation.is_complete)
    if policy.is_safe_to_repeat:
        rule = "“Safe to repeat” applies to the whole task, whatever its error"
        if simulation.automated_by_others:
            return f"{rule}, so other policies will also recover {count_open(simulation.automated_by_others)}."
        if not simulation.is_complete:
            return f"{rule}, so other policies may also recover letters. The count did not finish."

    blocked = simulation.decisions[Decision.HAS_WARNINGS] + simulation.decisions[Decision.IN_FLIGHT]
    if not blocked or blocked < simulation.decisions.total():
        return ""
    text = f"This policy skips every matching letter that was checked: {count_open(blocked)} with a warning."
    if not policy.is_safe_to_repeat and policy.source not in SOURCES:
        text += " Logged errors, redeliveries and killed workers need “Safe to repeat” in a policy for the exact task."
    return text


def _count_open(count: int, *, is_complete: bool) -> str:
    return f"{'' if is_complete else 'at least '}{count:,} open letter{'' if count == 1 else 's'}"


def _describe_caveats(policy: RecoveryPolicy) -> Iterator[str]:
    """Yield the caveats that follow from a policy's settings and from the recovery schedule."""
    is_recovering = policy.is_automatic and policy.max_recoveries
    if is_recovering and format_error(policy):
        yield (
            "A letter leaves this policy if it fails with another error, for example from a half-started server. To"
            " cover all errors, empty the error class and code."
        )
    if is_recovering and policy.names_one_task and policy.source not in SOURCES:
        yield from _describe_declaration(policy)
    if (policy.is_automatic or policy.cause == Cause.NO_HANDLER) and not is_recovery_enabled():
        yield "Nothing is recovered at the moment, because the recovery schedule is disabled."


def _describe_declaration(policy: RecoveryPolicy) -> Iterator[str]:
    """Say what declaring the task safe to repeat does, or would do."""
    if not policy.is_safe_to_repeat:
        declared = copy(policy)
        declared.is_safe_to_repeat = True
        simulation = simulate(PolicyChange(before=policy, after=declared), seconds=COUNT_SECONDS)
        if simulation.automated:
            letters = _count_open(simulation.automated, is_complete=simulation.is_complete)
            yield f"With “Safe to repeat”, {letters} that it now leaves out would be recovered too."
        return
    yield f"It declares the task safe to repeat. {REPEAT_LIMIT}"
    if policy.cause == Cause.IMPORTED:
        reason = SourceReason.WORKER_DIED
        death = FailureKind(policy.source, policy.message_type, policy.cause, reason.failure_reason, reason)
        for winner in choose_policies_with(policy, [death]):
            name = "this policy" if winner is policy else f"the policy “{display_name(winner.name)}”"
            yield f"If the task's worker is killed, {name} applies."


def _describe_group(policy: RecoveryPolicy, group_letters: Sequence[DeadLetter]) -> Iterator[str]:
    if not format_error(policy):
        yield "It selects no error, so it also applies to other groups with the same source, type and reason."
    change = PolicyChange(before=None, after=policy)
    before, after = change.get_policy_sets(list(RecoveryPolicy.objects.all()))
    ids, now = [letter.pk for letter in group_letters], timezone.now()
    unmasked_ids = exclude_masked_types(ids)
    old, new = (decide(unmasked_ids, now=now, policies=policies) for policies in (before, after))
    covered = [pk for pk in old if pk in new and new[pk].policy_id == policy.pk]
    if missed := len(ids) - len(covered):
        yield (
            f"It might not apply to {missed:,} of the group's newest {len(ids):,} letters, which have another source,"
            " type, error or reason, a masked name, or a more specific policy."
        )
    newest = get_outlook(new[ids[0]]) if ids[0] in covered else None
    if newest in (
        Decision.HAS_WARNINGS,
        Decision.IN_FLIGHT,
        Decision.LINKED_TASK,
        Decision.UNSUPPORTED,
        Decision.GROUP_HELD,
    ):
        yield f"The group's next failure may not be recovered: its newest letter has {_OBSTACLES[newest]}."
    for other in before:
        is_specific = other.source or other.message_type or format_error(other)
        if is_specific and any(old[pk].policy_id == other.pk for pk in covered):
            kind = "automatic" if other.is_automatic else "manual"
            yield f"It overrides the {kind} policy “{display_name(other.name)}”."


def _describe_action(policy: RecoveryPolicy, ending: str) -> str:
    letters = _describe_letters(policy)
    if not policy.is_automatic:
        if policy.cause == Cause.NO_HANDLER and not (policy.source or policy.message_type or format_error(policy)):
            return f"leaves {letters} open until a worker has their handler, when they are recovered automatically"
        return f"leaves {letters} for a person to recover"
    if not policy.max_recoveries:
        return f"{ending} {letters} without recovering them"
    times = "once" if policy.max_recoveries == 1 else f"up to {policy.max_recoveries:,} times"
    if policy.waits_for_canary:
        return (
            f"tries {letters} one at a time until the error clears, then recovers them {times}, and {ending} those that"
            f" still fail. It holds each letter that has waited for {format_duration(conf().wait_seconds)}"
        )
    cooldown = format_duration(min(policy.cooldown_seconds, 86_400))  # The limit in `deadletters_evaluate_policy`.
    start = f"within about {cooldown} of the failure"
    return f"recovers {letters} {times}, starting {start}, and then {ending} those that still fail"


def _describe_letters(policy: RecoveryPolicy) -> str:
    """Return a phrase for the letters that a policy selects, such as "letters from any source (KeyError)"."""
    letters = f"{display_name(policy.message_type)} letters" if policy.message_type else "letters"
    letters += f" from {describe_sources([policy.source]) if policy.source else 'any source'}"
    terms = [get_label(policy.cause)] if policy.cause and not (policy.source and policy.cause == Cause.IMPORTED) else []
    if error := format_error(policy):
        terms.append(error)
    if reason := describe_reason(policy):
        terms.append(reason)
    return f"{letters} ({', '.join(terms)})" if terms else letters
