"""The order of the policies: which are hidden by earlier ones, and where a new or moved one goes."""

from collections import defaultdict
from collections.abc import Sequence
from copy import copy
from operator import attrgetter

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
    if source:
        return [Cause.IMPORTED, Cause.TERMINAL, EXPIRED_CAUSE]
    return list(POLICY_CAUSES)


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
    return _patterns_overlap(first.message_type or "*", second.message_type or "*")


def _patterns_overlap(first: str, second: str) -> bool:
    for name, pattern in ((first, second), (second, first)):
        if "*" not in name:
            return bool(fetch_value("SELECT deadletters_matches_type(%s, %s)", [name, pattern]))
    # A wildcard can take the middle of the other pattern, so only their ends must agree.
    prefixes = [pattern.partition("*")[0] for pattern in (first, second)]
    suffixes = [pattern.rpartition("*")[2] for pattern in (first, second)]
    short_prefix, long_prefix = sorted(prefixes, key=len)
    short_suffix, long_suffix = sorted(suffixes, key=len)
    return long_prefix.startswith(short_prefix) and long_suffix.endswith(short_suffix)


def build_example_failures(policy: RecoveryPolicy, source: str, message_type: str) -> list[LetterFacts]:
    """Return failures that have only the policy's values. Whatever matches them matches all that the policy does."""
    causes = _list_matched_causes(policy, source)
    error = {"error_class": policy.error_class, "error_code": policy.error_code}
    failures = [LetterFacts(source, message_type, cause, policy.failure_reason, **error) for cause in causes]
    if policy.mode == PolicyMode.REPEAT and Cause.IMPORTED in causes:
        crash = SourceReason.WORKER_DIED
        failures.append(LetterFacts(source, message_type, Cause.IMPORTED, crash.failure_reason, crash))
    return failures


def find_hidden(policies: Sequence[RecoveryPolicy]) -> dict[int, list[RecoveryPolicy]]:
    """Return the IDs of the policies that can never decide, each with the earlier policies that do so instead."""
    # A pattern stands for its types: only another pattern's `*` matches its `*`.
    examples: list[LetterFacts] = []
    owner_ids: list[int] = []
    for policy in policies:
        for example in build_example_failures(policy, policy.source, policy.message_type):
            examples.append(example)
            owner_ids.append(policy.pk)

    first_match_ids: dict[int, set[int | None]] = defaultdict(set)
    for owner_id, match_id in zip(owner_ids, choose_policies(examples, policies), strict=True):
        first_match_ids[owner_id].add(match_id)

    hidden: dict[int, list[RecoveryPolicy]] = {}
    for owner_id, match_ids in first_match_ids.items():
        if owner_id not in match_ids:
            hidden[owner_id] = [policy for policy in policies if policy.pk in match_ids]
    return hidden


def place(policy: RecoveryPolicy, policies: Sequence[RecoveryPolicy]) -> list[RecoveryPolicy]:
    """Return the list as it would be with a changed or new policy, which needs an ID. Positions are set, not saved.

    A policy that sends nothing goes to the top when it is added, or stops sending. One that can send, even if only
    after a deploy, goes last or, if it is new, directly above an automatic one that would hide it. Any other change
    keeps a policy's place.
    """
    before = next((stored for stored in policies if stored.pk == policy.pk), None)
    if before:
        policy.position = _get_position_after_change(before, policy, policies)
        changed = [policy if stored is before else stored for stored in policies]
        return sorted(changed, key=attrgetter("is_default", "position", "pk"))
    index = 0
    if policy.can_send:
        end_index = len([stored for stored in policies if not stored.is_default])
        ordinary = copy(policy)
        ordinary.mode = PolicyMode.RECOVER  # It is hidden even if lost workers would still reach it.
        with_policy_last = assign_positions([*policies[:end_index], ordinary])
        hidden_by = find_hidden(with_policy_last).get(policy.pk, [])
        automatic_indexes = [policies.index(earlier) for earlier in hidden_by if earlier.is_automatic]
        index = min(automatic_indexes, default=end_index)
    return assign_positions([*policies[:index], policy, *policies[index:]])


def _get_position_after_change(
    before: RecoveryPolicy, after: RecoveryPolicy, policies: Sequence[RecoveryPolicy]
) -> int:
    if before.is_default or before.can_send == after.can_send:
        return before.position
    positions = [policy.position for policy in policies]
    return max(positions) + 1 if after.can_send else min(positions) - 1


def assign_positions(policies: list[RecoveryPolicy]) -> list[RecoveryPolicy]:
    """Set the positions of the policies to their order in the list."""
    for position, policy in enumerate(policies):
        policy.position = position
    return policies


def swap(section: Sequence[RecoveryPolicy], seen_ids: Sequence[int]) -> list[RecoveryPolicy]:
    """Swap the first and the last of some adjacent policies, which were neighbours in the list that the user saw.

    Someone else has since moved any others between them. Each stays on its new side of the policy that it has passed.
    """
    upper, *between, lower = section
    ids_seen_above = seen_ids[: seen_ids.index(upper.pk)]
    stay_above = [policy for policy in between if policy.pk not in ids_seen_above]
    stay_below = [policy for policy in between if policy.pk in ids_seen_above]
    return [*stay_above, lower, upper, *stay_below]
