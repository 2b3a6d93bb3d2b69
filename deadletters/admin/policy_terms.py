"""Describe a recovery policy in the terms of its source."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from copy import copy

from django.utils import timezone

from deadletters.connectors.registry import load_all_connectors
from deadletters.core.labels import display_name, get_label
from deadletters.core.rights import describe_sources
from deadletters.core.schedule import is_recovery_enabled
from deadletters.models import DeadLetter, ExhaustedAction, RecoveryPolicy
from deadletters.policies.decisions import Decision, decide
from deadletters.policies.simulate import PolicyChange, simulate
from deadletters.recovery.progress import format_duration
from queues.core.outcomes import Cause, FailureReason
from queues.core.sources import SOURCES

UNSAVED_ID = 2**63 - 1
"""Identifies a new policy in decisions. Like its real ID, it is higher than every other."""
COUNT_SECONDS = 1.0

_REASONS = {int(reason): get_label(reason.name.lower()) for reason in FailureReason}
_WHIZBANG_REASONS = (FailureReason.NONE, *range(10, 17))
_OBSTACLES = {
    Decision.HAS_WARNINGS: "a warning, such as an unknown outcome or a logged error, which a person must read first",
    Decision.LINKED_TASK: "a linked task that has no automatic policy",
    Decision.UNSUPPORTED: "no destination",
    Decision.REFUSED: "a recovery that was refused",
    Decision.GROUP_HELD: "a held group",
    **dict.fromkeys((Decision.EXHAUSTED, Decision.HELD, Decision.GIVEN_UP), "no recoveries left"),
}
"""Why an automatic policy does not recover an open letter."""


def get_reason_labels(source: str) -> Mapping[int, str]:
    """Return the failure reasons that the letters of a source can have, in the terms of that source."""
    if source in SOURCES:
        return {reason: label for reason, label in _REASONS.items() if reason not in _WHIZBANG_REASONS}
    connector = load_all_connectors().get(source)
    return (connector and connector.reason_labels) or _REASONS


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
    obstacles = Counter[str]()
    for decision, count in simulation.decisions.items():
        if policy.is_automatic and policy.max_recoveries and decision in _OBSTACLES:
            obstacles[_OBSTACLES[decision]] += count

    def count_open(count: int) -> str:
        return f"{'' if simulation.is_complete else 'at least '}{count:,} open letter{'' if count == 1 else 's'}"

    total = count_open(simulation.decisions.total() - obstacles.total())
    yield f"For {total} and for future failures, this policy {_describe_action(policy)}."
    for obstacle, count in obstacles.items():
        yield f"It does not recover {count_open(count)} with {obstacle}."
    if policy.is_automatic and not is_recovery_enabled():
        yield "Nothing is recovered at the moment, because the recovery schedule is disabled."
    if not group_letters:
        return

    yield "A policy cannot select a group, so it also applies to other errors with the same source, type and reason."
    before, after = change.get_policy_sets(list(RecoveryPolicy.objects.all()))
    ids, now = [letter.pk for letter in group_letters], timezone.now()
    old, new = (decide(ids, now=now, policies=policies) for policies in (before, after))
    covered = [pk for pk in old if pk in new and new[pk].policy_id == policy.pk]
    if missed := len(ids) - len(covered):
        yield (
            f"It does not apply to {missed:,} of the group's newest {len(ids):,} letters, which have another source,"
            " type or reason, or a more specific policy."
        )
    newest = new[ids[0]].decision if ids[0] in covered else None
    if newest in (Decision.HAS_WARNINGS, Decision.LINKED_TASK, Decision.UNSUPPORTED, Decision.GROUP_HELD):
        yield f"The group's next failure may not be recovered: its newest letter has {_OBSTACLES[newest]}."
    for other in before:
        if (other.source or other.message_type) and any(old[pk].policy_id == other.pk for pk in covered):
            kind = "automatic" if other.is_automatic else "manual"
            yield f"It overrides the {kind} policy “{display_name(other.name)}”."


def _describe_action(policy: RecoveryPolicy) -> str:
    letters = f"{display_name(policy.message_type)} letters" if policy.message_type else "letters"
    letters += f" from {describe_sources([policy.source]) if policy.source else 'any source'}"
    terms = [get_label(policy.cause)] if policy.cause and not (policy.source and policy.cause == Cause.IMPORTED) else []
    if (reason := policy.failure_reason) is not None:
        terms.append(get_reason_labels(policy.source).get(reason) or _REASONS.get(reason, str(reason)))
    letters += f" ({', '.join(terms)})" if terms else ""
    if not policy.is_automatic:
        return f"leaves {letters} for a person to recover"
    ending = "holds" if policy.exhausted_action == ExhaustedAction.HOLD else "gives up"
    if not policy.max_recoveries:
        return f"{ending} {letters} without recovering them"
    times = "once" if policy.max_recoveries == 1 else f"up to {policy.max_recoveries:,} times"
    start = f"within about {format_duration(policy.cooldown_seconds)} of the failure"
    start = "when the error clears" if policy.waits_for_canary else start
    return f"recovers {letters} {times}, starting {start}, and then {ending} those that still fail"
