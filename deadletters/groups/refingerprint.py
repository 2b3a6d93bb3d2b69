"""Replace the version 1 fingerprints of letters that were moved by SQL with the current version.

This normally happens before the letters have a group. If they have one, no triage is lost: the group adopts the
first new fingerprint, and every other group that receives its letters inherits its notes, holds and links.
"""

import time
from collections import defaultdict
from collections.abc import Sequence
from copy import copy
from functools import partial
from typing import Any
from uuid import UUID, uuid4

from django.db import transaction
from django.db.models import F, Q, QuerySet
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.errors.fingerprints import CUSTOM_KEY, SQL_VERSION, compute_fingerprint
from deadletters.groups import regrouping, rollup
from deadletters.groups.queries.lookup import MAX_FINGERPRINTS, FingerprintKey
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupAlias,
    GroupDelta,
    GroupFingerprint,
    Occurrence,
    RecoveryStatus,
)
from deadletters.payloads.secrets import LazySecrets
from deadletters.policies import apply
from deadletters.policies.decisions import apply_policies
from deadletters.subjects import holds

BATCH_SIZE = 200


def update_groups() -> None:
    """Refingerprint, then roll up. A version 1 letter that arrives in between gets its group on the next call."""
    try:
        refingerprint()
    finally:
        rollup.roll_up(min_version=SQL_VERSION + 1)


def has_ungrouped_letters() -> bool:
    """Return True if `update_groups` has yet to put some open letters into their groups."""
    unchecked = DeadLetter.objects.filter(error_fingerprint_version=SQL_VERSION, fingerprint_checked_at=None)
    return GroupDelta.objects.filter(recovery_status=RecoveryStatus.PENDING, n__gt=0).exists() or unchecked.exists()


def refingerprint(limit: int = 5_000, seconds: float = 15) -> int:
    """Process about `limit` letters in batches and return the number updated. Locked letters wait for the next call.

    No further letter is started after `seconds`, because masking a hostile error is slow.
    """
    deadline = time.monotonic() + seconds
    pending: QuerySet[Any] = (
        DeadLetter.objects.filter(error_fingerprint_version=SQL_VERSION, fingerprint_checked_at=None)
        .annotate(custom_key=KT(f"failure_detail__detail__{CUSTOM_KEY}"))
        .only("error_text", "error_fingerprint", "message_type", "cause", "failure_reason", "occurrence_count")
        .order_by("pk")
    )
    updated = 0
    remaining = pending
    for _ in range(0, limit, BATCH_SIZE):
        letters = list(remaining[:BATCH_SIZE])
        if not letters:
            break
        moves: defaultdict[tuple[Any, FingerprintKey], list[DeadLetter]] = defaultdict(list)
        secrets = LazySecrets([letter.pk for letter in letters])
        for letter in letters:
            fingerprint = compute_fingerprint(
                letter.error_text,
                cause=letter.cause or "",
                reason=letter.failure_reason,
                message_type=letter.message_type,
                custom_key=letter.custom_key,
                hide=partial(secrets.hide, letter.pk),
            )
            moves[letter.error_fingerprint, (fingerprint.value, fingerprint.version)].append(letter)
            if time.monotonic() >= deadline:
                break
        updated += sum(_move_letters(batch, old_value, new_key) for (old_value, new_key), batch in moves.items())
        if time.monotonic() >= deadline:
            break
        remaining = pending.filter(pk__gt=letters[-1].pk)
    return updated


@transaction.atomic
def _move_letters(letters: Sequence[DeadLetter], old_value: str, new_key: FingerprintKey) -> int:
    """Move letters from one version 1 fingerprint to a new fingerprint, and return the number moved."""
    regrouping.lock_grouping()
    old_key = (old_value, SQL_VERSION)
    source = _lock_group(old_key)
    target = _prepare_target(source, old_key, new_key, letters[0].pk) if source else None

    # Skip a letter that has been dead-lettered again since it was read: it has a different error text.
    unchanged = Q()
    for letter in letters:
        unchanged |= Q(pk=letter.pk, occurrence_count=letter.occurrence_count)
    old_letters = DeadLetter.objects.filter(error_fingerprint=old_value, error_fingerprint_version=SQL_VERSION)
    letter_ids = list(old_letters.filter(unchanged).select_for_update(skip_locked=True).values_list("pk", flat=True))
    values = {"error_fingerprint": new_key[0], "error_fingerprint_version": new_key[1]}
    DeadLetter.objects.filter(pk__in=letter_ids).update(**values, fingerprint_checked_at=Now())
    Occurrence.objects.filter(dead_letter__in=letter_ids, number=F("dead_letter__occurrence_count")).update(**values)

    if source and target:
        regrouping.transfer_letter_holds(DeadLetter.objects.filter(pk__in=letter_ids, held_by_group=source.pk), target)
        if not old_letters.exists() and not holds.protects_occurrences(old_value):
            _remove_fingerprint(source, old_key, successor=target)
        if target.held_at:
            apply.enqueue_group_update(target.pk)

    # The policies have waited for the letters' group. A letter that was inserted without a schedule does not get one.
    waiting = DeadLetter.objects.filter(pk__in=letter_ids)
    held_groups = FailureGroup.objects.filter(held_at__isnull=False)
    if not held_groups.filter(fingerprints__fingerprint=new_key[0], fingerprints__version=new_key[1]).exists():
        waiting = waiting.exclude(next_recovery_at=None)
    apply_policies(list(waiting.values_list("pk", flat=True)), reschedule=False)
    return len(letter_ids)


def _lock_group(key: FingerprintKey) -> FailureGroup | None:
    groups = FailureGroup.objects.select_for_update(of=["self"])
    return groups.filter(fingerprints__fingerprint=key[0], fingerprints__version=key[1]).first()


def _prepare_target(
    source: FailureGroup, old_key: FingerprintKey, new_key: FingerprintKey, sample_id: UUID
) -> FailureGroup:
    """Return the locked group for `new_key`, with the notes, holds and links of `source`."""
    target = _lock_group(new_key)
    if target is None:
        merges = source.aliases.filter(snapshot__isnull=False)
        if merges.exists() and source.fingerprints.count() < MAX_FINGERPRINTS:
            # A user put these letters together, so they stay together, and the merge can still be undone.
            target = source
            for alias in merges:
                if alias.snapshot and list(old_key) in alias.snapshot["fingerprints"]:
                    alias.snapshot["fingerprints"].append(new_key)
                    alias.save()
        else:
            target = source
            sample = DeadLetter.objects.only("message_type", "dead_lettered_at").get(pk=sample_id)
            if source.fingerprints.exclude(version=SQL_VERSION).exists():
                target = copy(source)
                target.group_id = uuid4()
                target.first_seen_at = target.last_seen_at = sample.dead_lettered_at
            target.sample_letter_id = sample_id
            target.message_type = sample.message_type
            target.save()
            rollup.describe_group(target)
        GroupFingerprint.objects.create(fingerprint=new_key[0], version=new_key[1], group=target)

    if target != source:
        regrouping.inherit_triage(source, target)
        regrouping.save_regrouped(target)
        regrouping.copy_legal_holds(source, target)
        for note in source.notes.values("text", "author", "written_at"):
            if not target.notes.filter(**note).exists():
                target.notes.create(**note)
    return target


def _remove_fingerprint(group: FailureGroup, key: FingerprintKey, *, successor: FailureGroup) -> None:
    """Detach an unused version 1 fingerprint, so that unrelated errors which share it do not enter the group.

    A group that has no other fingerprint is replaced by an alias of `successor`.
    """
    group.fingerprints.filter(pk=key).delete()
    if group.fingerprints.exists():
        regrouping.save_regrouped(group)
        return
    regrouping.transfer_letter_holds(DeadLetter.objects.filter(held_by_group=group.pk), successor)
    group.aliases.update(group=successor)
    GroupAlias.objects.create(alias=group.pk, group=successor, merged_by="")
    group.delete()
