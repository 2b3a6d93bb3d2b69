"""Preview and perform the erasure of a subject, such as one customer.

An erasure can take longer than a web request. `erase_subject` therefore works through the steps in `erasure.steps` in
batches, and stores its progress in an `Erasure` row, from which the next call continues.

`preview_erasure` and `erase_subject` both raise:
    PermissionDenied: The user lacks the purge permission for some source. An ID that pages would mask as a secret also
        needs the reveal permission.
    ValidationError: The subject is invalid, or is under a legal hold (code "legal_hold").
"""

import time
from copy import deepcopy
from datetime import timedelta
from itertools import dropwhile, zip_longest
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import OperationalError, transaction
from django.db.models import Q, QuerySet
from django.db.models.functions import Now
from django.utils.translation import gettext as _
from psycopg.errors import DeadlockDetected

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import field_error
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.text import is_storable_text
from deadletters.conf import conf
from deadletters.erasure import reports
from deadletters.erasure.mentions import Mentions
from deadletters.erasure.reports import ErasureReport, Kept
from deadletters.erasure.steps import (
    MASKED_LETTERS,
    Step,
    Steps,
    has_other_link,
    select_letters,
    select_possibly_shared,
)
from deadletters.letters.services.changes import require_reason
from deadletters.models import DeadLetter, Erasure, LegalHold
from deadletters.subjects import erased, holds, scan
from deadletters.subjects.finding import find_subjects
from deadletters.subjects.queries import list_stored_ids
from deadletters.subjects.rules import load_rules, record_settings
from queues.db import execute
from queues.masking.text import mask_subject

CONFLICTS = ("legal_hold", "more_letters", "rules_pending")
"""The codes of the validation errors that are caused by the subject's state, rather than by invalid input."""
MAX_LENGTH = 1_000
"""The maximum number of characters in a subject's type or ID."""
MAX_UNSEEN = 1_000
"""An erasure applies the subject rules to up to this many letters that the background scan has not reached yet."""
REQUEST_SECONDS = 3
"""How long one call keeps starting new batches. This is short because a web request holds all locks until it ends."""
RESUME_WITHIN = timedelta(minutes=10)
"""An erasure that was interrupted for longer starts over, because the tables that it has finished may have changed."""


def preview_erasure(*, user: Any, subject_type: str, subject_id: str, unblock_streams: bool = False) -> ErasureReport:
    """Count the letters that an erasure would delete and keep. Nothing is changed."""
    _authorize(user, subject_type, subject_id)
    _refuse_if_held(subject_type, subject_id)
    mentions = Mentions(subject_type, subject_id)
    can_reveal = _can_reveal(user)
    unsearched = list(reports.list_unsearched(subject_type, can_reveal=can_reveal))
    masked_ids: list[UUID] = []
    if can_reveal:
        entries = holds.select_masked_entries(subject_type)
        candidate_ids = list(entries.order_by("pk").values_list("pk", flat=True)[:MAX_UNSEEN])
        started_at = time.monotonic()
        masked_ids = holds.find_masked_letters(candidate_ids, subject_type, subject_id, seconds=REQUEST_SECONDS)
        if len(candidate_ids) == MAX_UNSEEN or (candidate_ids and time.monotonic() - started_at >= REQUEST_SECONDS):
            unsearched.append(Kept(code="masked_subjects", reason=str(reports.UNREAD_SUBJECTS), count=entries.count()))
    subject_letters = select_letters(mentions, can_reveal=can_reveal, masked_ids=masked_ids)
    is_shared = _match_shared(subject_letters, mentions)
    letters = reports.classify(subject_letters, is_shared, unblock_streams=unblock_streams)
    groups = reports.list_kept_letters(letters)
    kept = [group for group in groups if group.code != "purgeable"]
    reason = _("Queued messages, events, older audit entries and other letters that mention the ID.")
    return ErasureReport(
        state="preview",
        other_subjects=reports.list_other_subjects(letters, mentions),
        released=reports.find_released(subject_letters, is_shared, mentions),
        letters=sum(group.count or 0 for group in groups if group.code == "purgeable"),
        remaining_letters=sum(group.count or 0 for group in kept),
        kept=[
            *kept,
            *unsearched,
            Kept(code="mentions", reason=reason),
            *reports.list_unreachable(is_distinctive=mentions.is_distinctive),
        ],
    )


def erase_subject(
    *,
    user: Any,
    subject_type: str,
    subject_id: str,
    reason: str,
    count: int | None = None,
    unblock_streams: bool = False,
    restart: bool = False,
    seconds: float | None = None,
) -> ErasureReport:
    """Start or continue the user's erasure of a subject. Call this again for as long as the state is "running".

    Each batch runs in one atomic block, which `statement_timeout` opens. The block also saves the batch's audit entries
    and the erasure's progress.

    Args:
        user: Needs the purge permission for every source.
        subject_type: The subject's type.
        subject_id: The subject's ID, in the same case as it is stored.
        reason: A required comment. The ID is removed from it.
        count: The number of letters that the preview showed. The erasure is refused if there are more letters now.
            None skips this check.
        unblock_streams: Also erase letters that block a stream, and unblock it.
        restart: Start over instead of continuing an interrupted erasure. Letters that were skipped are tried again.
        seconds: No further batch starts after this time. The default is REQUEST_SECONDS.

    Returns:
        A report whose `state` is "running" or "finished".

    Raises:
        PermissionDenied: The user may not erase this subject.
        ValidationError: The subject is invalid or under a legal hold ("legal_hold"), there are more than `count`
            letters to erase ("more_letters"), or subject rules are still being applied ("rules_pending").
    """
    deadline = time.monotonic() + (REQUEST_SECONDS if seconds is None else seconds)
    actor = _authorize(user, subject_type, subject_id)
    mentions = Mentions(subject_type, subject_id)
    reason = mentions.redact(require_reason(reason), is_own=True)
    with statement_timeout(conf().page_timeout_seconds):
        erasure = None if restart else _find_running(user, actor, mentions)
        if erasure is None:
            erased.lock_erasures(is_shared=False)
            _apply_rules(subject_type)
            _check_preview(user, mentions, count, unblock_streams=unblock_streams)
            erasure = _start(user, actor, mentions, reason)

    steps = Steps(erasure, mentions, user=user, actor=actor, reason=reason, unblock_streams=unblock_streams)
    while True:
        with statement_timeout(conf().page_timeout_seconds):
            # A concurrent call waits here, and then continues with the next batch.
            erasure.refresh_from_db(from_queryset=Erasure.objects.select_for_update())
            if erasure.finished_at:  # A concurrent call has finished the erasure.
                return _build_result(erasure, mentions, unblock_streams=unblock_streams)
            execute("LOCK TABLE deadletters_legal_holds IN SHARE MODE")  # Block new holds during the batch.
            _refuse_if_held(subject_type, subject_id)
            # A batch that exceeds this shorter limit is undone, and the next call retries it with fewer rows.
            with statement_timeout(conf().page_timeout_seconds / 2):
                has_advanced = _advance(erasure, steps, deadline)
            erasure.advanced_at = Now()
            erasure.save()
            if erasure.finished_at:
                report = _build_result(erasure, mentions, unblock_streams=unblock_streams)
                after = {"erasure": erasure.pk, "letters": report.letters, "kept_letters": report.remaining_letters}
                log.record(actor=actor, action="erase_finish", after=after, reason=reason)
                return report
        if not has_advanced or time.monotonic() >= deadline:
            remaining = select_letters(mentions, can_reveal=erasure.can_reveal).count()
            return ErasureReport(state="running", letters=erasure.erased.get("letters", 0), remaining_letters=remaining)


def _authorize(user: Any, subject_type: str, subject_id: str) -> log.Actor:
    """Check the user's permissions and validate the subject. Return the actor for the audit log."""
    actor = log.authorize(user, permissions.PURGE)
    if not all(
        is_storable_text(part) and part.strip() and len(part) <= MAX_LENGTH for part in (subject_type, subject_id)
    ):
        raise field_error("subject", _("needs a type and an ID, each of at most 1,000 characters"))
    # If pages mask this ID as a secret, even a count of its letters would confirm that the user has guessed it.
    if mask_subject(subject_type, subject_id) != subject_id:
        log.authorize(user, permissions.REVEAL)
    return actor


def _match_shared(letters: QuerySet[DeadLetter], mentions: Mentions) -> Q:
    """Return the condition that one of the subject's `letters` is shared. See `erased.find_shared_letters`.

    Up to `MAX_UNSEEN` letters are read. The others are judged by their links alone.
    """
    candidate_ids = list(select_possibly_shared(letters, mentions).values_list("pk", flat=True)[:MAX_UNSEEN])
    is_shared = erased.find_shared_letters(candidate_ids, mentions.type, mentions.id, seconds=REQUEST_SECONDS)
    shared_ids = [letter_id for letter_id in is_shared if is_shared[letter_id]]
    return Q(pk__in=shared_ids) | (has_other_link(mentions) & ~Q(pk__in=is_shared))


def _apply_rules(subject_type: str) -> None:
    """Apply the subject rules to the letters that they have not processed yet, so that the erasure finds them all.

    This must happen before the `Erasure` row is created. Once that row exists, the rules no longer link the subject to
    letters that failed before the erasure. Raises `ValidationError` ("rules_pending") if unprocessed letters remain.
    """
    record_settings()
    rules, version = load_rules()
    if any(rule.subject_type == subject_type for rule in rules):
        unseen = scan.list_unseen(version, MAX_UNSEEN)
        scan.save_findings(find_subjects(unseen, rules, seconds=REQUEST_SECONDS), version)
        if scan.list_unseen(version, 1):
            problem = _("cannot be erased yet, because subject rules are still being applied. Try again later")
            raise field_error("subject", problem, code="rules_pending")


def _refuse_if_held(subject_type: str, subject_id: str) -> None:
    subject_ids = [subject_id, *list_stored_ids(subject_id)]
    if hold := LegalHold.objects.filter(lifted_at=None, subject_type=subject_type, subject_id__in=subject_ids).first():
        problem = _("is under legal hold %(id)s. None of its data can be erased until the hold is lifted") % {
            "id": hold.pk
        }
        raise field_error("subject", problem, code="legal_hold")


def _identify(user: Any, actor: log.Actor, mentions: Mentions) -> dict[str, Any]:
    """Return the `Erasure` field values that identify the subject and the user.

    An interrupted erasure is continued only if all of these values are still the same.
    """
    return {
        "digest": erased.get_digests(mentions.type, mentions.id)[0],
        "actor_id": actor.id,
        "can_reveal": _can_reveal(user),
    }


def _can_reveal(user: Any) -> bool:
    return get_allowed_sources(user, permissions.REVEAL).is_all


def _find_running(user: Any, actor: log.Actor, mentions: Mentions) -> Erasure | None:
    """Return the user's unfinished erasure of the subject if it made progress within `RESUME_WITHIN`, or else None."""
    recent = Erasure.objects.filter(**_identify(user, actor, mentions), advanced_at__gt=Now() - RESUME_WITHIN)
    latest = recent.order_by("pk").last()
    return latest if latest and not latest.finished_at else None


def _check_preview(user: Any, mentions: Mentions, count: int | None, *, unblock_streams: bool) -> None:
    """Raise `ValidationError` if the subject is under a legal hold, or has more than `count` letters to erase."""
    _refuse_if_held(mentions.type, mentions.id)
    if count is None:
        return
    subject = {"subject_type": mentions.type, "subject_id": mentions.id}
    letters = preview_erasure(user=user, unblock_streams=unblock_streams, **subject).letters
    if letters > count:
        message = _("Nothing was erased, because there are now %(count)s letters to erase. Check the new preview.")
        raise ValidationError({"count": ValidationError(message % {"count": f"{letters:,}"}, code="more_letters")})


def _start(user: Any, actor: log.Actor, mentions: Mentions, reason: str) -> Erasure:
    erasure = Erasure.objects.create(
        **_identify(user, actor, mentions),
        key_id=erased.get_key_id(erased.get_keys()[0]),
    )
    after = {"erasure": erasure.pk, "subject_type": mentions.redact(mentions.type, is_own=True)[:200]}
    log.record(actor=actor, action="erase_start", after=after, reason=reason)
    return erasure


def _advance(erasure: Erasure, steps: Steps, deadline: float) -> bool:
    """Process the next batch, and update the progress in `erasure`. The caller locks and saves that row.

    One call can cover several steps. A step that ends without erasing anything has taken few locks, so the next step
    starts at once, in the same transaction.

    Returns:
        False if the batch was rolled back and has to be tried again.
    """
    # `erasure.step` names the current step, and `erasure.position` is the key of the last row that it has processed.
    # Skip the steps before the current step.
    remaining = list(dropwhile(lambda step: step.name != erasure.step, steps))
    if not remaining:  # The erasure is new, or its step no longer applies.
        remaining = list(steps)
        erasure.position = None
        erasure.mentions = {}  # The last steps count the remaining mentions again.
    for step, next_step in zip_longest(remaining, remaining[1:]):
        erased_before = deepcopy(erasure.erased)
        erasure.step = step.name
        if not _try_batch(erasure, step, steps):
            return False
        if erasure.position is not None:  # The step has more rows.
            break
        erasure.batch_size = None  # The step is complete. Undo any reduction by `_try_batch`.
        if next_step:
            erasure.step, erasure.finished_at = next_step.name, None
        else:
            erasure.step, erasure.finished_at = "", Now()
        if erasure.erased != erased_before or time.monotonic() >= deadline:
            break
    return True


def _try_batch(erasure: Erasure, step: Step, steps: Steps) -> bool:
    """Process one batch. After a timeout or a deadlock, undo it, reduce the batch size and return False."""
    before = deepcopy((erasure.erased, erasure.mentions))
    size = erasure.batch_size or step.batch_size
    try:
        with transaction.atomic():
            erasure.position = _process_batch(step, steps, erasure.position, size)
    except OperationalError as error:
        is_deadlock = isinstance(error.__cause__, DeadlockDetected)
        if size == 1 or not (is_timeout(error) or is_deadlock):
            raise
        erasure.erased, erasure.mentions = before
        erasure.batch_size = max(size // 10, 1)
        return False
    return True


def _process_batch(step: Step, steps: Steps, position: str | None, size: int) -> str | None:
    """Run a step on its next batch of about `size` rows. Return the new position, or None at the end of the table.

    `position` is the primary key of the last row that was processed, or None for the first batch.
    """
    key = step.rows.model._meta.pk_fields[0].attname
    rows = step.rows if position is None else step.rows.filter(**{f"{key}__gt": position})
    # The key of the last row in the batch, or None if fewer than `size` rows remain.
    last = next(iter(rows.order_by(key).values_list(key, flat=True)[size - 1 : size]), None)
    batch = rows if last is None else rows.filter(**{f"{key}__lte": last})
    steps.add_erased(step.name, step.process(batch))
    return None if last is None else str(last)


def _build_result(erasure: Erasure, mentions: Mentions, *, unblock_streams: bool) -> ErasureReport:
    """Return the report of a finished erasure.

    The subject's remaining letters are counted now, because new letters may have arrived during the erasure.
    """
    masked_ids = erasure.mentions.get(MASKED_LETTERS, {}).get("letters", ())
    letters = select_letters(mentions, can_reveal=erasure.can_reveal, masked_ids=masked_ids)
    is_shared = _match_shared(letters, mentions)
    kept = reports.list_kept_letters(reports.classify(letters, is_shared, unblock_streams=unblock_streams))
    copies = dict(erasure.erased)
    return ErasureReport(
        state="finished",
        letters=copies.pop("letters", 0),
        # Without the reveal permission, these counts could confirm that a guessed secret occurs in masked text.
        copies=copies if erasure.can_reveal else {},
        remaining_letters=sum(group.count or 0 for group in kept),
        kept=[
            *kept,
            *reports.list_unsearched(mentions.type, can_reveal=erasure.can_reveal),
            *reports.list_kept_rows(erasure),
            *reports.list_bare_rows(erasure),
            *reports.list_unreachable(is_distinctive=mentions.is_distinctive),
        ],
    )
