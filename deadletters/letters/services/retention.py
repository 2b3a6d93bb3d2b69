"""Delete closed letters after their retention period, optionally archiving them first, and restore archives.

An archive is a gzip-compressed JSON Lines file. Each line has one letter, as `{"version": 2, table name: [rows]}`,
including its unmasked payload. PostgreSQL writes and parses the lines, so numbers and bytes are preserved exactly.
"""

import gzip
import json
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from itertools import accumulate, batched
from typing import IO, Any
from uuid import UUID, uuid7

from django.core.exceptions import ValidationError
from django.core.files.base import ContentFile
from django.core.files.storage import storages
from django.db import DataError, IntegrityError, OperationalError, transaction
from django.db.models import BooleanField, Exists, F, OuterRef, Q, QuerySet
from django.db.models.expressions import RawSQL
from django.db.models.functions import Greatest

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.filters import STATUSES
from deadletters.conf import conf
from deadletters.contents.errors.fingerprints import VERSIONS_IN_USE
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    Disposition,
    HoldReason,
    Note,
    Occurrence,
    OperatorAction,
    RecoveryStatus,
    RecoveryToken,
)
from deadletters.subjects import erased, scan, secret_ids
from deadletters.subjects.finding import find_subjects
from deadletters.subjects.holds import IS_LEGALLY_HELD, purge_unless_held
from deadletters.subjects.rules import load_rules
from queues.core.lines import MAX_COST, UnreadableFile, check_layout, estimate_cost, get_cost_limit, read_lines
from queues.db import fetch_all
from queues.store.controls import database_now

ACTOR = log.Actor(name="retention")
BATCH_SIZE = 500
RESTORE_BATCH_SIZE = 100
BATCH_BYTES = 16 * 1024 * 1024
"""A batch ends once its payloads reach this size, because its archive is built in memory."""

ARCHIVED_MODELS = (DeadLetter, DeadLetterPayload, DeadLetterSubject, Occurrence, RecoveryToken, Note)
ARCHIVE_VERSION = 2
"""The version of the format. A new column needs no new version if it is nullable or has a default."""

# Reads the format version of one line of an archive. `is_supported` is false for a letter that lacks `error_class`
# or has `origin.warnings`, because restoring it would lose the facts that keep policies from sending it.
_READ_VERSION_SQL = """
SELECT coalesce((line ->> 'version')::integer, 1) AS version,
       letter ? 'error_class' AND letter #> '{origin, warnings}' IS NULL AS is_supported
  FROM (SELECT %s::jsonb AS line) archive, LATERAL (SELECT line #> '{wh_dead_letters,0}' AS letter) first_row
"""

# True for a letter that is covered by a hold on its group.
_IS_GROUP_HELD = RawSQL(
    "(SELECT holding_group FROM deadletters_get_restriction(wh_dead_letters.dead_letter_id, now())) IS NOT NULL",
    [],
    output_field=BooleanField(),
)
# True for a letter whose hold comes from the action “Reopen and hold”. That hold is meant to last only until the next
# recovery. Unlike other holds, it therefore does not protect the letter from deletion.
#
# All three conditions must be true:
# - No operator has released the letter or used plain Reopen (`decided_at`) since `reopened_at`. That would have ended
#   the hold from the reopening, so the current hold would be an ordinary one.
# - The letter has been reopened (`reopened_at`).
# - The letter has not inherited its hold from a group.
_IS_HELD_BY_REOPENING = Q(
    Q(decided_at=None) | Q(decided_at__lt=F("reopened_at")), reopened_at__isnull=False, held_by_group=None
)


def get_expired_letters() -> Mapping[str, QuerySet[DeadLetter]]:
    """Return the letters whose retention period has ended, as a queryset for each status in `RETENTION_DAYS`.

    The period starts when a letter is closed, or when it is restored from an archive. It is measured on the database
    clock. Letters under a legal hold or an operator's hold do not expire.
    The exception is a hold from the action “Reopen and hold”.
    """
    now = database_now()
    expired = {}
    for status, days in conf().retention_days.items():
        cutoff = now - timedelta(days=days)
        restored = OperatorAction.objects.filter(dead_letter_id=OuterRef("pk"), action="unarchive", at__gte=cutoff)
        expired[status] = (
            DeadLetter.objects.alias(
                closed_at=Greatest("dead_lettered_at", "recovered_at", "redelivered_at", "given_up_at")
            )
            .filter(recovery_status=STATUSES[status], dead_lettered_at__lt=cutoff, closed_at__lt=cutoff)
            # A letter can expire if it has no operator's hold, or only the hold from a reopening.
            .filter(~Q(operator_disposition=Disposition.HOLD_INDEFINITELY) | _IS_HELD_BY_REOPENING)
            .exclude(Exists(restored))
            .exclude(IS_LEGALLY_HELD)
        )
        if STATUSES[status] == RecoveryStatus.PERMANENTLY_FAILED:
            # A policy may have given up a letter just before its group was held. Keep it while the group is held.
            expired[status] = expired[status].exclude(_IS_GROUP_HELD)
    return expired


def delete_expired(*, seconds: float, actor: log.Actor = ACTOR) -> Iterator[tuple[str, int]]:
    """Delete expired letters in batches, oldest first. After each commit, yield (status name, number deleted).

    The batches alternate between the statuses, and no batch starts after `seconds` have passed. If an archive cannot be
    saved, the storage's error is raised and the batch is not deleted.
    """
    deadline = time.monotonic() + seconds
    expired = get_expired_letters()
    pending = dict(expired)
    while pending and time.monotonic() < deadline:
        # `pending` is a round-robin queue: take the first status, and add it again at the end unless it is finished.
        status = next(iter(pending))
        letters = pending.pop(status)
        oldest = letters.order_by("dead_lettered_at", "pk")
        rows = list(oldest.values_list("dead_lettered_at", "pk", "envelope_bytes", named=True)[:BATCH_SIZE])
        if not rows:
            continue
        # Cut the batch after the letter with which its payloads reach `BATCH_BYTES`.
        bytes_before = accumulate((row.envelope_bytes or 0 for row in rows[:-1]), initial=0)
        rows = [row for row, total in zip(rows, bytes_before, strict=True) if total < BATCH_BYTES]
        last = rows[-1]
        with transaction.atomic():
            batch = oldest.filter(pk__in=[row.pk for row in rows], dead_lettered_at__lte=last.dead_lettered_at)
            letter_ids = list(batch.select_for_update(skip_locked=True).values_list("pk", flat=True))
            count = _archive_and_delete(letter_ids, status, actor) if letter_ids else 0
        # The next batch starts after this one, so that letters that could not be deleted are not read again.
        is_later = Q(dead_lettered_at__gt=last.dead_lettered_at) | Q(pk__gt=last.pk)
        pending[status] = expired[status].filter(is_later, dead_lettered_at__gte=last.dead_lettered_at)
        yield status, count


def _archive_and_delete(letter_ids: Sequence[UUID], status: str, actor: log.Actor) -> int:
    """Delete locked letters, and return the number deleted. If `RETENTION_STORAGE` is set, also archive them there.

    The archive is saved before the commit, so a crash can archive a letter twice, but cannot lose it.
    """
    storage_alias = conf().retention_storage
    sql = "SELECT * FROM deadletters_archive_letters(%s, %s)"
    lines: dict[UUID, bytes] = {}
    if storage_alias:
        lines = {pk: f"{line}\n".encode() for pk, line in fetch_all(sql, [letter_ids, ARCHIVE_VERSION])}
    # A line's cost estimates the memory needed to parse it. `restore_archive` rejects a line above `MAX_COST`. Such a
    # letter could never be restored, so it is not deleted.
    costs = {pk: estimate_cost(line) for pk, line in lines.items()}
    letter_ids = [pk for pk in letter_ids if costs.get(pk, 0) <= MAX_COST]
    deleted = [letter_id for letter_id, outcome in purge_unless_held(letter_ids).items() if outcome == "purged"]
    if not deleted:
        return 0
    details: dict[str, Any] = {"status": status, "letters": len(deleted)}
    if storage_alias:
        text = b"".join(lines[letter_id] for letter_id in deleted)
        content = gzip.compress(text, compresslevel=6)
        if max(costs[letter_id] for letter_id in deleted) > get_cost_limit(len(content)):
            # `restore_archive` would reject a file that compresses this well as a decompression bomb.
            content = gzip.compress(text, compresslevel=0)
        name = f"deadletters/{database_now():%Y/%m/%d}/{status}-{uuid7()}.jsonl.gz"
        details["archive"] = storages[storage_alias].save(name, ContentFile(content))
    log.record(actor=actor, action="retention", after=details)
    return len(deleted)


@transaction.atomic
def restore_archive(file: IO[bytes], *, user: Any, reason: str = "") -> Counter[str]:
    """Restore the letters of an archive, with their history.

    Returns:
        The number of letters for each outcome:

        - "restored": The letter is back in the database.
        - "skipped": The database already has a letter for the same message.
        - "erased": The letter was left out, because the personal data of one of its subjects has been erased.

    Raises:
        PermissionDenied: The user lacks the purge permission, which also covers restoring.
        ValidationError: The file is not a supported archive, or the secret key that is needed to recognize an erased
            subject is missing from the settings. Nothing is restored.
    """
    actor = log.authorize(user, permissions.PURGE)
    counts = Counter(restored=0, skipped=0)
    # An erasure deletes a subject's personal data. Keep erasures from running while letters are restored.
    erased.lock_erasures(is_shared=True)
    defaults = json.dumps(_get_defaults(), default=str)
    restored_ids = []
    try:
        check_layout(file)
        for number, content in read_lines(file):  # noqa: B007 - the errors below name it
            line = content.decode()
            _check_version(line)
            outcome, letter_id = _restore_letter(line, defaults)
            if letter_id:
                restored_ids.append(letter_id)
            counts[outcome] += 1
    except UnreadableFile as error:
        raise ValidationError(f"Nothing was restored. {error}", code="invalid_archive") from error
    except UnicodeError as error:
        message = f"Nothing was restored. Line {number:,} is not UTF-8. Use the archive as it was written."
        raise ValidationError(message, code="invalid_archive") from error
    except (DataError, IntegrityError, OperationalError) as error:
        # SQLSTATE class 54 means that the file exceeds a limit of PostgreSQL, such as the depth of JSON.
        # Any other `OperationalError` is not the file's fault.
        sqlstate = str(getattr(error.__cause__, "sqlstate", ""))
        if isinstance(error, OperationalError) and not sqlstate.startswith("54"):
            raise
        message = f"Nothing was restored. Line {number:,} is not a valid archived letter ({type(error).__name__})."
        raise ValidationError(message, code="invalid_archive") from error
    for letter_ids in batched(restored_ids, RESTORE_BATCH_SIZE):
        _update_restored(letter_ids)
        log.record_many([{"dead_letter_id": pk} for pk in letter_ids], actor=actor, action="unarchive", reason=reason)
    return counts


def _check_version(line: str) -> None:
    """Raise `ValidationError` if a line of an archive has a format that cannot be restored."""
    (archive,) = fetch_all(_READ_VERSION_SQL, [line])
    if archive.version > ARCHIVE_VERSION:
        message = f"The archive has the newer format version {archive.version}. Upgrade Deadletters to restore it."
        raise ValidationError(message, code="unknown_archive_version")
    if archive.version < ARCHIVE_VERSION or not archive.is_supported:
        message = "The file is not an archive, or its format is too old. Nothing was restored."
        raise ValidationError(message, code="invalid_archive")


@transaction.atomic
def _restore_letter(line: str, defaults: str) -> tuple[str, UUID | None]:
    """Restore the letter in one line of an archive.

    Returns:
        The outcome ("restored", "skipped" or "erased", as in `restore_archive`) and the ID of the restored letter. The
        ID is None if the letter was not restored.
    """
    ((letter_id,),) = fetch_all("SELECT deadletters_restore_letter(%s, %s)", [line, defaults])
    if letter_id is None:
        return "skipped", None
    if _was_erased(letter_id):
        transaction.set_rollback(True)
        return "erased", None
    return "restored", letter_id


def _update_restored(letter_ids: Sequence[UUID]) -> None:
    """Apply today's rules for groups, holds and subjects to restored letters."""
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    # A fingerprint from an algorithm that is no longer used would keep the letter out of its error's current group, and
    # so out of that group's holds. Clear the fingerprint, so that the letter is grouped again.
    retired = letters.exclude(error_fingerprint_version__in=VERSIONS_IN_USE)
    retired.update(error_fingerprint=None, error_fingerprint_version=None)
    # An archive can outlive a hold reason. Keep such a letter held, with a reason that the pages can explain.
    with_reason = letters.filter(hold_reason__isnull=False)
    with_reason.exclude(hold_reason__in=HoldReason.values).update(hold_reason=HoldReason.INSPECT)
    rules, rules_version = load_rules()
    scan.save_findings(find_subjects(letter_ids, rules), rules_version)
    secret_ids.update_secret_ids(letter_ids)


def _was_erased(letter_id: UUID) -> bool:
    """Return True if a restored letter belongs to a subject whose personal data has been erased.

    Raises `ValidationError` if that cannot be checked, because the erasure's secret key is no longer in the settings.
    """
    match = erased.find_erased_letters([letter_id]).get(letter_id)
    erasure = match.erasure if match else None
    if erasure and not erased.is_verifiable(erasure):
        message = (
            f"The archive may contain a subject that was erased on {erasure.started_at:%Y-%m-%d}, and the key of that"
            f" erasure ({erasure.key_id}) is no longer in the settings. Add the SECRET_KEY or erasure key of that time"
            " to ERASURE_KEYS. Nothing was restored."
        )
        raise ValidationError(message, code="missing_erasure_key")
    return erasure is not None


def _get_defaults() -> dict[str, dict[str, Any]]:
    """Return the Django-side default values of the archived models, by table and column.

    They fill in the columns that were added after an archive was written, and that have no default in the database.
    """
    return {
        model._meta.db_table: {
            str(field.column): field.pre_save(model(), add=True)
            for field in model._meta.concrete_fields
            if (field.has_default() or field.blank) and not (field.has_db_default() or field.primary_key)
        }
        for model in ARCHIVED_MODELS
    }
