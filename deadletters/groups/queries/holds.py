"""Find the groups whose letters are held although no person has asked for that."""

from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.db.models import Func, OuterRef, QuerySet, Subquery, TextField

from deadletters.groups.queries.mutes import HasMute
from deadletters.lifecycle import HELD, HOLD_REASONS, Decision
from deadletters.models import DeadLetter, Disposition, FailureGroup, GroupCount

MAX_HOLDS = 1_000
UNATTENDED_REASONS = [reason.value for reason in HOLD_REASONS if reason is not Decision.RESTORED]


class GroupHold(NamedTuple):
    """The held letters of one fingerprint and source. The reason and the unmasked type are those of one of them."""

    group_id: UUID
    source: str
    held: int
    reason: str
    message_type: str


def find_unattended(letters: QuerySet[DeadLetter], source: str | None, *, now: datetime) -> list[GroupHold]:
    """Return where the system holds any of these letters, unless a person holds it too or has muted its group."""
    unattended = (
        letters.filter(error_fingerprint=OuterRef("fingerprint"), error_fingerprint_version=OuterRef("version"))
        .filter(source_table=OuterRef("source_table"), recovery_status=HELD, hold_reason__in=UNATTENDED_REASONS)
        .exclude(operator_disposition=Disposition.HOLD_INDEFINITELY)
        .order_by("hold_reason")  # Only the index of the system's holds fits this ordering.
    )
    groups = FailureGroup.objects.filter(
        ~HasMute(now, Func(OuterRef("source_table"), template="ARRAY[%(expressions)s]", output_field=TextField())),
        fingerprints__fingerprint=OuterRef("fingerprint"),
        fingerprints__version=OuterRef("version"),
    )
    counts = GroupCount.objects.filter(recovery_status=HELD, n__gt=0)
    rows = (
        (counts.filter(source_table=source) if source else counts)
        .annotate(
            group_id=Subquery(groups.values("pk")),
            reason=Subquery(unattended.values("hold_reason")[:1]),
            message_type=Subquery(unattended.values("message_type")[:1]),
        )
        .filter(group_id__isnull=False, reason__isnull=False)
        .order_by("-n", "fingerprint")
        .values_list("group_id", "source_table", "n", "reason", "message_type")
    )
    return [GroupHold(*row) for row in rows[:MAX_HOLDS]]
