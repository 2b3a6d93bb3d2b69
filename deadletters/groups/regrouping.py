"""Steps shared by merging, unmerging and refingerprinting, which all move letters between groups.

Moving a letter never releases a hold on it. Callers work in one transaction and take locks in this order:
`lock_grouping`, groups, legal holds, letters.
"""

from django.db import connection
from django.db.models import Q, QuerySet, Sum
from django.utils import timezone

from deadletters.models import DeadLetter, Disposition, FailureGroup, GroupCount, GroupState, LegalHold, RecoveryStatus

LOCK_TIMEOUT = "10s"


def lock_grouping() -> None:
    """Exclude the roll-up and other regrouping, and bound lock waits, until the transaction ends."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT set_config('lock_timeout', %s, true)", [LOCK_TIMEOUT])
        cursor.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_roll_up_groups'))")


def inherit_triage(source: FailureGroup, target: FailureGroup) -> None:
    """Give `target` the hold of `source`, and its owner, ticket and runbook where `target` has none. Does not save."""
    target.owner = target.owner or source.owner
    target.ticket = target.ticket or source.ticket
    target.runbook = target.runbook or source.runbook
    if source.held_at and not target.held_at:
        target.operator_disposition, target.held_at = Disposition.HOLD_INDEFINITELY, source.held_at
        target.state, target.state_at = GroupState.HELD, timezone.now()


def copy_legal_holds(source: FailureGroup, target: FailureGroup) -> None:
    """Copy the active legal holds on `source`, and on the groups merged into it, to `target`."""
    active = LegalHold.objects.filter(lifted_at=None)
    holds = active.filter(Q(group_id=source.pk) | Q(group_id__in=source.aliases.values("alias")))
    for values in holds.values("reason", "placed_by", "placed_at"):
        if not active.filter(group_id=target.pk, **values).exists():
            LegalHold.objects.create(group_id=target.pk, **values)


def transfer_letter_holds(letters: QuerySet[DeadLetter], target: FailureGroup) -> None:
    """Make `target` the group that holds these letters, so that releasing it releases them."""
    letter_ids = list(letters.select_for_update().order_by("pk").values_list("pk", flat=True))
    DeadLetter.objects.filter(pk__in=letter_ids).update(held_by_group=target.pk)


def save_regrouped(group: FailureGroup) -> None:
    """Save a locked group with a new row version and the rolled-up counts of its current fingerprints."""
    condition = Q(fingerprint__in=[])
    for fingerprint, version in group.fingerprints.values_list("fingerprint", "version"):
        condition |= Q(fingerprint=fingerprint, version=version)
    counts = GroupCount.objects.filter(condition).aggregate(
        total=Sum("n", default=0), open=Sum("n", filter=Q(recovery_status=RecoveryStatus.PENDING), default=0)
    )
    group.letters, group.open_letters = counts["total"], counts["open"]
    group.row_version += 1
    group.save()
