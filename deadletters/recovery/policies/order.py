"""The order of the policies: which are hidden by earlier ones, and where a new or moved one goes."""

from collections import defaultdict
from collections.abc import Sequence
from copy import copy

from deadletters.common.failures.reasons import SourceReason
from deadletters.lifecycle.policies.decisions import choose_policies
from deadletters.lifecycle.rules import ORDINARY_CAUSES
from deadletters.models import PolicyMode, RecoveryPolicy
from deadletters.models.letters import LetterFacts
from deadletters.models.recovery import EXPIRED_CAUSE, POLICY_CAUSES
from queues.core.outcomes import Cause
from queues.core.sources import SOURCES
from queues.db import fetch_value

UNSAVED_ID = 2**63 - 1
"""Identifies a new policy in decisions."""


def list_causes(source: str) -> list[str]:
    """Return the causes that the letters of a source can have. "" stands for every source."""
    if source in SOURCES:
        return [cause for cause in Cause if cause != Cause.IMPORTED]
    return [Cause.IMPORTED, Cause.TERMINAL, EXPIRED_CAUSE] if source else list(POLICY_CAUSES)


def _list_matched_causes(policy: RecoveryPolicy, source: str) -> list[str]:
    causes = [cause for cause in list_causes(source) if policy.cause in ("", cause)]
    if policy.is_automatic and not policy.cause:
        causes = [cause for cause in causes if cause in ORDINARY_CAUSES]
    return causes


def overlap(first: RecoveryPolicy, second: RecoveryPolicy) -> bool:
    """Return True if a letter could match both policies."""
    selectors = ["source"]
    if PolicyMode.REPEAT not in (first.mode, second.mode):  # That mode matches a lost task whatever its error.
        selectors += ["error_class", "error_code", "failure_reason"]
    for name in selectors:
        required_values = {getattr(first, name), getattr(second, name)} - {"", None}
        if len(required_values) > 1:
            return False
    source = first.source or second.source
    if set(_list_matched_causes(first, source)).isdisjoint(_list_matched_causes(second, source)):
        return False
    return _share_type(first.message_type or "*", second.message_type or "*")


def _share_type(first: str, second: str) -> bool:
    for name, pattern in ((first, second), (second, first)):
        if "*" not in name:
            return bool(fetch_value("SELECT deadletters_matches_type(%s, %s)", [name, pattern]))
    # A wildcard can take the middle of the other pattern, so only their ends must agree.
    short_start, long_start = sorted((each.partition("*")[0] for each in (first, second)), key=len)
    short_end, long_end = sorted((each.rpartition("*")[2] for each in (first, second)), key=len)
    return long_start.startswith(short_start) and long_end.endswith(short_end)


def imagine_failures(policy: RecoveryPolicy, source: str, message_type: str) -> list[LetterFacts]:
    """Return failures that have only the policy's values. Whatever matches them matches all that the policy does."""
    causes = _list_matched_causes(policy, source)
    error = {"error_class": policy.error_class, "error_code": policy.error_code}
    kinds = [LetterFacts(source, message_type, cause, policy.failure_reason, **error) for cause in causes]
    if policy.mode == PolicyMode.REPEAT and Cause.IMPORTED in causes:
        crash = SourceReason.WORKER_DIED
        kinds.append(LetterFacts(source, message_type, Cause.IMPORTED, crash.failure_reason, crash))
    return kinds


def find_hidden(policies: Sequence[RecoveryPolicy]) -> dict[int, list[RecoveryPolicy]]:
    """Return the IDs of the policies that can never decide, each with the earlier policies that do so instead."""
    # A pattern stands for its types: only another pattern's `*` matches its `*`.
    cases = [(each.pk, kind) for each in policies for kind in imagine_failures(each, each.source, each.message_type)]
    winners: dict[int, set[int | None]] = defaultdict(set)
    for (policy_id, _kind), winner_id in zip(
        cases, choose_policies([kind for _, kind in cases], policies), strict=True
    ):
        winners[policy_id].add(winner_id)
    return {
        policy_id: [policy for policy in policies if policy.pk in winner_ids]
        for policy_id, winner_ids in winners.items()
        if policy_id not in winner_ids
    }


def place(policy: RecoveryPolicy, policies: Sequence[RecoveryPolicy]) -> list[RecoveryPolicy]:
    """Return the list as it would be with a changed or new policy, which needs an ID. Positions are set, not saved.

    A policy that sends nothing goes to the top when it is added, or stops sending. One that can send, even if only
    after a deploy, goes last or, if it is new, directly above an automatic one that would hide it. Any other change
    keeps a policy's place.
    """
    if before := next((each for each in policies if each.pk == policy.pk), None):
        policy.position = _get_position_after_change(before, policy, policies)
        changed = [policy if each is before else each for each in policies]
        return sorted(changed, key=lambda each: (each.is_default, each.position, each.pk))
    index = 0
    if policy.can_send:
        index = sum(not each.is_default for each in policies)
        ordinary = copy(policy)
        ordinary.mode = PolicyMode.RECOVER  # It is hidden even if lost workers would still reach it.
        hiders = find_hidden(number([*policies[:index], ordinary])).get(policy.pk, [])
        index = min((policies.index(each) for each in hiders if each.is_automatic), default=index)
    return number([*policies[:index], policy, *policies[index:]])


def _get_position_after_change(
    before: RecoveryPolicy, after: RecoveryPolicy, policies: Sequence[RecoveryPolicy]
) -> int:
    if before.is_default or before.can_send == after.can_send:
        return before.position
    positions = [each.position for each in policies]
    return max(positions) + 1 if after.can_send else min(positions) - 1


def number(policies: list[RecoveryPolicy]) -> list[RecoveryPolicy]:
    """Set the positions of the policies to their order in the list."""
    for position, policy in enumerate(policies):
        policy.position = position
    return policies


def swap(section: Sequence[RecoveryPolicy], seen_ids: Sequence[int]) -> list[RecoveryPolicy]:
    """Swap the first and the last of some adjacent policies, which were neighbours in the list that the user saw.

    Someone else has since moved any others between them. Each stays on its new side of the policy that it has passed.
    """
    upper, *between, lower = section
    moved_down = seen_ids[: seen_ids.index(upper.pk)]
    above = [policy for policy in between if policy.pk not in moved_down]
    return [*above, lower, upper, *(policy for policy in between if policy.pk in moved_down)]
