"""Look up failure groups by ID or fingerprint, and load their related records."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from uuid import UUID

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import OuterRef, Q, Subquery, UUIDField, Value
from django.db.models.functions import Coalesce, Now

from deadletters.contents.payloads.letters import mask_letter, read_batch
from deadletters.contents.payloads.page_errors import ERROR_START, hide_in_letter_error
from deadletters.groups.queries import sources
from deadletters.models import DeadLetter, FailureGroup, GroupAlias, GroupFingerprint, GroupState, Note

FingerprintKey = tuple[str, int]
"""A fingerprint and its version."""

MAX_FINGERPRINTS = 50
"""The maximum number of fingerprints in a group. Listing a group's letters takes one index scan per fingerprint."""


def get_group(group_id: UUID) -> FailureGroup:
    """Return the group with this ID. If that group has been merged, return the group that it was merged into.

    The result is annotated with `merged_ids`, the IDs of its aliases. Raises `FailureGroup.DoesNotExist`.
    """
    merged_into = GroupAlias.objects.filter(alias=group_id).values("group")
    merged_ids = ArraySubquery(GroupAlias.objects.filter(group=OuterRef("pk")).values("alias"))
    groups = FailureGroup.objects.annotate(merged_ids=merged_ids)
    return groups.get(pk=Coalesce(Subquery(merged_into), Value(group_id), output_field=UUIDField()))


def get_groups_by_id(group_ids: Iterable[UUID]) -> Mapping[UUID, FailureGroup]:
    """Map IDs to groups, following merges. Unknown IDs are omitted."""
    requested = set(group_ids)
    groups = FailureGroup.objects.in_bulk(requested)
    aliases = GroupAlias.objects.filter(alias__in=requested - set(groups)).select_related("group")
    return groups | {alias.pk: alias.group for alias in aliases}


def list_ids(group: FailureGroup) -> list[UUID]:
    """Return a group's ID and the IDs of the groups that were merged into it. `group` must come from `get_group`."""
    return [group.pk, *group.merged_ids]  # type: ignore[attr-defined]


def get_by_fingerprint(fingerprint: str, version: int | None = None) -> FailureGroup | None:
    """Return the group of a fingerprint, or None if the periodic roll-up has not created the group yet.

    Without `version`, the highest version of the fingerprint is used.
    """
    rows = GroupFingerprint.objects.filter(fingerprint=fingerprint).select_related("group")
    if version is not None:
        rows = rows.filter(version=version)
    row = rows.order_by("-version").first()
    return row.group if row else None


def get_groups_by_fingerprint(fingerprints: Iterable[str]) -> Mapping[str, FailureGroup]:
    """Map fingerprints to groups, preferring the highest version. Fingerprints without a group are omitted."""
    rows = GroupFingerprint.objects.filter(fingerprint__in=list(fingerprints)).select_related("group")
    return {row.fingerprint: row.group for row in rows.order_by("version")}


def get_groups_with_notes(group_ids: Sequence[UUID]) -> Sequence[FailureGroup]:
    """Return groups in the given order, each annotated with the text of its `newest_note`."""
    notes = Note.objects.filter(group=OuterRef("pk")).order_by("-written_at", "-id")
    groups = FailureGroup.objects.annotate(newest_note=Subquery(notes.values("text")[:1])).in_bulk(group_ids)
    return [groups[group_id] for group_id in group_ids if group_id in groups]


def get_fingerprints(group: FailureGroup) -> Sequence[FingerprintKey]:
    """Return a group's fingerprints, highest version first."""
    keys = group.fingerprints.order_by("-version", "fingerprint").values_list("fingerprint", "version")
    return list(keys[:MAX_FINGERPRINTS])


def get_sample_letter(letter_id: UUID | None) -> DeadLetter | None:
    """Return a group's sample letter for display, or None if the letter has been deleted.

    Do not save the instance. It has only a few fields, and only the start of the error text, with secrets hidden. The
    attribute `masked_diagnostics` is None if the letter has none, or is too large to read here.
    """
    letters = DeadLetter.objects.filter(pk__in=[letter_id])  # type: ignore[misc]
    fields = (
        "dead_letter_id",
        "source_table",
        "message_type",
        "generation",
        "cause",
        "source_reason",
        "dead_lettered_at",
    )
    row = letters.values(*fields, error=ERROR_START, has_diagnostics=Q(diagnostics__isnull=False)).first()
    if row is None:
        return None
    error = row["error"] and hide_in_letter_error(row["dead_letter_id"], row["error"])
    sample = DeadLetter(error_text=error, **{name: row[name] for name in fields})
    contents = dict(read_batch([sample.pk], skip_large=True)).get(sample.pk) if row["has_diagnostics"] else None
    vars(sample)["masked_diagnostics"] = mask_letter(contents).diagnostics if isinstance(contents, DeadLetter) else None
    return sample


def count_new(since: datetime, cap: int, source: str | None = None) -> int:
    """Count the groups that appeared or regressed after `since`, up to `cap` + 1.

    Without `source`, only groups that are still in the state new or regressed count. With `source`, a group counts if
    that source first failed in it, or regressed in it, after `since`.
    """
    if source:
        changes = sources.get_changes(source, since, limit=cap + 1)
        return len({*changes.new, *changes.regressed})
    untriaged = FailureGroup.objects.filter(state__in=[GroupState.NEW, GroupState.REGRESSED])
    return untriaged.filter(state_at__gt=since, state_at__lte=Now())[: cap + 1].count()
