"""Add, change, move and delete policies. Each change cancels the recoveries that the list no longer allows.

Each service takes the policies' lock before any other, and only then reads the list.
"""

from collections.abc import Sequence
from copy import copy
from itertools import combinations
from typing import Any

from django.db import transaction
from django.forms.models import model_to_dict
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base.digests import get_digest
from deadletters.base.exceptions import StaleChange
from deadletters.base.labels import display_name
from deadletters.base.permissions import ADD_POLICY, CHANGE_POLICY, DELETE_POLICY, RECOVER
from deadletters.base.source_permissions import SourceDenied, get_allowed_sources
from deadletters.lifecycle.policies.apply import enqueue_policy_update, lock_policies
from deadletters.lifecycle.policies.queries import PolicyScope
from deadletters.lifecycle.policies.simulate import PolicyChange, apply_change, simulate
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import PolicyMode, RecoveryPolicy
from deadletters.recovery.policies import order


def get_version(policy: RecoveryPolicy) -> str:
    """Return a digest of a policy's values. A move does not change it."""
    return get_digest(model_to_dict(policy, exclude=["position"]))


def authorize(user: Any, permission: str, *policies: RecoveryPolicy) -> log.Actor:
    """Check a model permission for the policies' sources. Any change can make letters due, so it also needs RECOVER."""
    source_names = {policy.source for policy in policies}
    sources = None if "" in source_names else source_names
    log.authorize(user, RECOVER, sources=sources)
    return log.authorize(user, permission, sources=sources)


def authorize_save(user: Any, before: RecoveryPolicy | None, after: RecoveryPolicy) -> log.Actor:
    """Check the permissions for a new or changed policy. A change that may send more needs those of a new one too."""
    if before is None:
        actor = authorize(user, ADD_POLICY, after)
        _check_overrides(user, after, _list_later(after))
        return actor
    actor = authorize(user, CHANGE_POLICY, before, after)
    if _may_send_more(before, after):
        authorize(user, ADD_POLICY, before, after)
        _check_overrides(user, after, _list_later(after))
        _check_successors(user, before)
    return actor


def _list_later(policy: RecoveryPolicy) -> list[RecoveryPolicy]:
    """Return the policies that would follow one if it were saved, apart from the defaults."""
    placed = copy(policy)
    placed.pk = policy.pk or order.UNSAVED_ID
    policies = order.place(placed, list(RecoveryPolicy.objects.all()))
    following = policies[policies.index(placed) + 1 :]
    return [later for later in following if not later.is_default]


def _check_overrides(user: Any, policy: RecoveryPolicy, later_policies: Sequence[RecoveryPolicy]) -> None:
    """Refuse to let a source's policy send the letters of a later, global policy that the user may not change."""
    if not (policy.source and policy.can_send) or get_allowed_sources(user, CHANGE_POLICY, RECOVER).is_all:
        return
    for later in later_policies:
        if not later.source and order.overlap(policy, later):
            message = _("This would override the policy “%(name)s”, which you may not change.")
            raise SourceDenied(message % {"name": display_name(later.name)})


def _check_successors(user: Any, policy: RecoveryPolicy) -> None:
    """Apply `_check_overrides` to the policies that get the letters which a stored policy gives up."""
    if get_allowed_sources(user, CHANGE_POLICY, RECOVER).is_all:
        return
    successors = [later for later in _list_later(policy) if order.overlap(policy, later)]
    for index, successor in enumerate(successors):
        _check_overrides(user, successor, successors[index + 1 :])


def _may_send_more(before: RecoveryPolicy, after: RecoveryPolicy) -> bool:
    if any(getattr(before, name) != getattr(after, name) for name in RecoveryPolicy.SELECTORS):
        return True  # The letters that leave even a manual policy may reach an automatic one.
    if after.retries_after_deploy and not before.retries_after_deploy:
        return True
    return after.is_automatic and (
        PolicyMode.values.index(after.mode) > PolicyMode.values.index(before.mode)
        or after.max_recoveries > before.max_recoveries
        or after.first_delay_seconds < before.first_delay_seconds
    )


@transaction.atomic
def save_policy(policy: RecoveryPolicy, *, user: Any, version: str = "") -> Cancellation:
    """Save the instance of a valid `PolicyForm`. A new policy gets its place from `order.place`.

    Raises:
        StaleChange: The policy has been deleted, or no longer has `version`, or its selectors have just been taken.
    """
    lock_policies()
    policies = list(RecoveryPolicy.objects.all())
    before = next((stored for stored in policies if stored.pk == policy.pk), None)
    is_stale = policy.pk and (before is None or version not in ("", get_version(before)))
    actor = authorize_save(user, before, policy)
    if is_stale or find_duplicate(policy):
        raise StaleChange
    if before and get_version(before) == get_version(policy):
        return Cancellation()

    if before:
        order.place(policy, policies)
    policy.save()
    if before is None:
        RecoveryPolicy.objects.bulk_update(order.place(policy, policies), ["position"])
    effects, cancellation = _apply(PolicyChange(before=before, after=policy))
    log.record(
        actor=actor,
        action="policy_changed" if before else "policy_added",
        before=model_to_dict(before) if before else None,
        after=model_to_dict(policy) | effects,
    )
    return cancellation


def find_duplicate(policy: RecoveryPolicy) -> RecoveryPolicy | None:
    """Return another policy that has the same selectors."""
    return RecoveryPolicy.objects.filter(**model_to_dict(policy, policy.SELECTORS)).exclude(pk=policy.pk).first()


@transaction.atomic
def delete_policy(policy_id: int, *, user: Any) -> Cancellation:
    """Delete a policy, unless someone else already has."""
    lock_policies()
    policy = RecoveryPolicy.objects.filter(pk=policy_id).first()
    if policy is None:
        return Cancellation()
    actor = authorize(user, DELETE_POLICY, policy)
    _check_successors(user, policy)
    RecoveryPolicy.objects.filter(pk=policy_id).delete()
    effects, cancellation = _apply(PolicyChange(before=policy, after=None))
    log.record(actor=actor, action="policy_deleted", before=model_to_dict(policy), after=effects)
    return cancellation


@transaction.atomic
def move_policy(policy_id: int, *, is_up: bool, user: Any, seen_ids: Sequence[int] = ()) -> Cancellation | None:
    """Move a policy past its neighbour. Return None if it has none, or has already passed it. Defaults do not move.

    Args:
        policy_id: The policy.
        is_up: Move it up, rather than down.
        user: The acting user.
        seen_ids: The list that the user saw, which says who the neighbour is. By default, the current list.

    Raises:
        RecoveryPolicy.DoesNotExist: The policy has been deleted.
    """
    lock_policies()
    policy = RecoveryPolicy.objects.get(pk=policy_id)
    actor = authorize(user, CHANGE_POLICY, policy)
    policies = list(RecoveryPolicy.objects.filter(is_default=False))
    current_ids = [stored.pk for stored in policies]
    seen_ids = [pk for pk in seen_ids if pk in current_ids] if policy_id in seen_ids else current_ids
    if policy_id not in seen_ids:
        return None
    seen_index = seen_ids.index(policy_id)
    upper_index = seen_index - 1 if is_up else seen_index
    if not 0 <= upper_index < len(seen_ids) - 1:
        return None
    start = current_ids.index(seen_ids[upper_index])
    end = current_ids.index(seen_ids[upper_index + 1])
    if start >= end:
        return None

    section = policies[start : end + 1]
    # A swap affects only the letters that both policies match.
    affected = [policy] if len(section) == 2 else section
    authorize(user, CHANGE_POLICY, *affected)
    if any(lower.can_send for lower in section[1:]):
        authorize(user, ADD_POLICY, *affected)
        _check_move_overrides(user, section)
    policies[start : end + 1] = order.swap(section, seen_ids)
    RecoveryPolicy.objects.bulk_update(order.assign_positions(policies), ["position"])
    scopes = {PolicyScope.of(affected_policy) for affected_policy in affected}
    cancellation = enqueue_policy_update(*scopes)
    new_place = {"above": section[0].name} if is_up else {"below": section[-1].name}
    after = {"id": policy_id, "name": policy.name, **new_place, **cancellation.as_json()}
    log.record(actor=actor, action="policy_moved", after=after)
    return cancellation


def _check_move_overrides(user: Any, section: Sequence[RecoveryPolicy]) -> None:
    """Check the overrides of each policy that can pass another of the section, and so take over its letters."""
    for upper, lower in combinations(section, 2):
        if order.overlap(upper, lower):
            _check_overrides(user, lower, [upper, *_list_later(lower)])


def _apply(change: PolicyChange) -> tuple[dict[str, Any], Cancellation]:
    """Apply a saved change to existing letters. Return its effects, for the audit entry, and what it has cancelled."""
    cancellation = apply_change(change)
    return {"letters": simulate(change).as_json(), **cancellation.as_json()}, cancellation
