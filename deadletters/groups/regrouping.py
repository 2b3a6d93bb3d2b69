"""Steps shared by merging, unmerging and refingerprinting, which all move letters between groups.

Moving a letter must never end its hold or the mute of its error, so the new group inherits both.

Callers work in one transaction, and take locks in this order: `lock_grouping`, groups, legal holds, letters.
"""

from django.db.models import Q, QuerySet, Sum
from django.utils import timezone

from deadletters.base.source_permissions import combine_sources
from deadletters.groups.queries.mutes import has_mute
from deadletters.models import (
    UNRESOLVED,
    DeadLetter,
    Disposition,
    FailureGroup,
    GroupCount,
    GroupState,
    LegalHold,
    RecoveryStatus,
)
from queues.db import execute
from queues.store.controls import database_now

LOCK_TIMEOUT = "10s"


def lock_grouping() -> None:
    """Take the advisory lock for changing which group a fingerprint belongs to.

    The roll-up of counts takes the same lock, so it cannot run at the same time. The lock is held until the transaction
    ends. This function also sets PostgreSQL's `lock_timeout` to `LOCK_TIMEOUT` for the rest of the transaction.
    """
    execute("SELECT set_config('lock_timeout', %s, true)", [LOCK_TIMEOUT])
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_roll_up_groups'))")


def combine_triage(previous: FailureGroup, target: FailureGroup) -> None:
    """Give `target` the mute of `previous`, and the owner, ticket and runbook that it lacks. Saves nothing.

    Two mutes are combined into one that covers the sources of both, and the later end time applies.
    """
    target.owner = target.owner or previous.owner
    target.ticket = target.ticket or previous.ticket
    target.runbook = target.runbook or previous.runbook
    now = timezone.now()
    if has_mute(previous, now):
        already_muted = target.muted_sources if has_mute(target, now) else []
        target.muted_sources = combine_sources(previous.muted_sources, already_muted)
    target.muted_until = max(filter(None, [target.muted_until, previous.muted_until]), default=None)


def inherit_triage(previous: FailureGroup, target: FailureGroup) -> None:
    """Apply `combine_triage`, hold `target` for the sources that either group holds, and save `target`."""
    combine_triage(previous, target)
    if previous.held_at:
        # `held_with` lists the groups whose release also releases `target`. The combined hold must not end that way.
        target.held_with = []
        already_held = target.held_sources if target.held_at else []
        target.held_sources = combine_sources(previous.held_sources, already_held)
    if previous.held_at and not target.held_at:
        # A group's hold skips a letter that an operator has released since `held_at`. So start the hold now, instead of
        # copying the time from `previous`.
        target.operator_disposition, target.held_at = Disposition.HOLD_INDEFINITELY, database_now()
        target.state, target.state_at = GroupState.HELD, timezone.now()
    target.save()


def copy_legal_holds(previous: FailureGroup, target: FailureGroup) -> None:
    """Copy the active legal holds on `previous`, and on the groups merged into it, to `target`."""
    active = LegalHold.objects.filter(lifted_at=None)
    holds = active.filter(Q(group_id=previous.pk) | Q(group_id__in=previous.aliases.values("alias")))
    for hold in holds.values("reason", "placed_by", "placed_at"):
        if not active.filter(group_id=target.pk, **hold).exists():
            LegalHold.objects.create(group_id=target.pk, **hold)


def transfer_letter_holds(letters: QuerySet[DeadLetter], target: FailureGroup) -> None:
    """Make `target` the group that holds these letters, so that releasing it releases them."""
    letter_ids = list(letters.select_for_update().order_by("pk").values_list("pk", flat=True))
    DeadLetter.objects.filter(pk__in=letter_ids).update(held_by_group=target.pk)


def save_regrouped(group: FailureGroup) -> None:
    """Save a locked group whose fingerprints may have changed, with recomputed counts and a new `row_version`."""
    condition = Q(fingerprint__in=[])  # Matches nothing, for a group without fingerprints.
    for fingerprint, version in group.fingerprints.values_list("fingerprint", "version"):
        condition |= Q(fingerprint=fingerprint, version=version)
    # `n` is a number of letters. `PENDING` is the status "open", and `UNRESOLVED` lists the unfinished statuses.
    counts = GroupCount.objects.filter(condition).aggregate(
        total=Sum("n", default=0),
        open=Sum("n", filter=Q(recovery_status=RecoveryStatus.PENDING), default=0),
        unfinished=Sum("n", filter=Q(recovery_status__in=UNRESOLVED, n__gt=0), default=0),
    )
    group.letters, group.open_letters = counts["total"], counts["open"]
    group.is_finished = not counts["unfinished"]
    group.row_version += 1
    group.save()
