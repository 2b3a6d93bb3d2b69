"""Change the warnings of imported letters. Both functions lock the letters that they change, in id order."""

from collections.abc import Iterable
from uuid import UUID

from django.db.models import F

from deadletters.models import DeadLetter

SUCCESS_WARNING = "Another delivery of this message has succeeded. Recovering it would repeat the work."
COPY_WARNING = "This task also has a letter from its broker's dead-letter queue. Recover only one of the two."


def remove_warning(letter_ids: Iterable[UUID], warning: str) -> None:
    """Remove a warning that has stopped being true. That schedules no recovery."""
    letters = DeadLetter.objects.filter(pk__in=list(letter_ids), origin__warnings__contains=[warning])
    for letter_id, stored_origin in letters.locked().values_list("pk", "origin"):
        origin = stored_origin or {}
        if others := [text for text in origin.pop("warnings") if text != warning]:
            origin["warnings"] = others
        DeadLetter.objects.filter(pk=letter_id).update(origin=origin)


def add_warning(letter_ids: Iterable[UUID], warning: str) -> None:
    """Add a warning to the unrecovered letters, which stops their automatic recovery."""
    letters = DeadLetter.objects.filter(pk__in=list(letter_ids), origin__isnull=False).unrecovered()
    for letter_id, stored_origin in letters.locked().values_list("pk", "origin"):
        origin = stored_origin or {}
        if warning not in (warnings := origin.get("warnings", [])):
            DeadLetter.objects.filter(pk=letter_id).update(
                origin={**origin, "warnings": [warning, *warnings]},
                next_recovery_at=None,
                row_version=F("row_version") + 1,
            )
