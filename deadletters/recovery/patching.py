"""Apply a run's JSON Patch (RFC 6902) to the payload of each letter that the run sends.

An operator can attach a patch to a run, for example to correct a field in many payloads. `dry_run` previews its effect.
`send_items` replaces `store.send_items` for such a run. It edits a letter in the transaction that sends it, so the
letters that the run never sends stay as they are. A letter that the patch does not fit is skipped.
"""

import time
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import AnonymousUser
from django.core.exceptions import ValidationError
from django.db import DatabaseError, DataError, IntegrityError, transaction
from django.db.models import F
from django.db.models.functions import Now

from deadletters.audit.log import Actor
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.json_text import dump_json
from deadletters.contents.payloads.editable_json import DiffLine
from deadletters.contents.payloads.patches import MAX_PAYLOAD_BYTES, Patch, PatchMismatch, PatchResult
from deadletters.letters.queries import versions
from deadletters.letters.services import edit
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryRun
from deadletters.models.run_reasons import ItemReason, format_reason
from deadletters.recovery import store
from deadletters.recovery.plan import Plan
from queues.conf import conf
from queues.core.exceptions import InvalidMessage
from queues.core.payloads import EncodedPayload, encode_bytes
from queues.models import Source

MAX_ITEMS_PER_STEP = 20
"""Each letter uses up to three subtransactions, and PostgreSQL slows down above 64 in one transaction."""
STEP_SECONDS = 2
"""`send_batch` starts no further letter after this time.

An edit masks the secrets in the payload, which can take seconds for a malicious payload.
"""
LOCK_TIMEOUT_SECONDS = 2
DRY_RUN_LETTERS = 100
DRY_RUN_SECONDS = 2
DRY_RUN_DIFFS = 3


@dataclass(frozen=True, kw_only=True)
class DryRun:
    """The effect that a patch would have on the first waiting letters of a run.

    Attributes:
        operations: A description of each operation of the patch.
        checked: The number of letters on which the patch was tried.
        changed: The number of letters that the patch would edit.
        unchanged: The number of letters that already have the patched content. They are sent without an edit.
        skipped: (translated reason, count) for the letters that the patch does not fit.
        skipped_ids: The IDs of those letters.
        diffs: (letter id, masked diff) for the first few changed letters.
        has_unset_fields: A letter that the patch would edit has unset fields, which then count as set.
    """

    operations: Sequence[str]
    checked: int
    changed: int
    unchanged: int
    skipped: Sequence[tuple[str, int]]
    skipped_ids: Sequence[UUID]
    diffs: Sequence[tuple[UUID, Sequence[DiffLine]]]
    has_unset_fields: bool


def limit_to_viewer(run: RecoveryRun, user: AbstractBaseUser | AnonymousUser) -> None:
    """Make the previews of this instance of a run check masked payloads only if `user` may reveal them too.

    The viewer could have edited a guess into a letter. See `edit.find_mismatch`. Do not save the instance.
    """
    run.patcher_can_reveal = run.patcher_can_reveal and edit.can_reveal(user, run.sources)


def dry_run(run: RecoveryRun, patch: Patch, unsent_ids: Collection[UUID] = ()) -> DryRun:
    """Try a patch on up to `DRY_RUN_LETTERS` letters, or as many as fit into `DRY_RUN_SECONDS`. Changes nothing.

    `unsent_ids` are letters that the run will skip anyway, and that are left out.
    """
    waiting = run.items.filter(state=ItemState.WAITING).order_by("position")
    first_ids = waiting.values_list("dead_letter_id", flat=True)[: DRY_RUN_LETTERS + len(unsent_ids)]
    letter_ids = [letter_id for letter_id in first_ids if letter_id not in unsent_ids][:DRY_RUN_LETTERS]
    # Read one byte more than the limit, so that `Patch.apply` can tell that a payload is too large.
    payloads = versions.iter_first_bytes(letter_ids, MAX_PAYLOAD_BYTES + 1)
    deadline = time.monotonic() + DRY_RUN_SECONDS
    changed_ids = []
    unchanged = 0
    skipped: dict[UUID, str] = {}
    diffs: list[tuple[UUID, Sequence[DiffLine]]] = []
    for letter, payload, parameters in payloads:
        try:
            result, _encoded = _apply(patch, letter, payload, parameters, can_reveal=run.patcher_can_reveal)
        except PatchMismatch as error:
            skipped[letter.pk] = format_reason(ItemReason, error.reason, error.params)
        else:
            if result.is_changed:
                changed_ids.append(letter.pk)
                if len(diffs) < DRY_RUN_DIFFS:
                    diffs.append((letter.pk, result.diff()))
            else:
                unchanged += 1
        if time.monotonic() > deadline:
            break
    return DryRun(
        operations=patch.describe(),
        checked=len(changed_ids) + unchanged + len(skipped),
        changed=len(changed_ids),
        unchanged=unchanged,
        skipped=Counter(skipped.values()).most_common(),
        skipped_ids=list(skipped),
        diffs=diffs,
        has_unset_fields=versions.has_unset_fields(changed_ids),
    )


def send_items(run: RecoveryRun, plan: Plan, limit: int) -> tuple[dict[str, int], int]:
    """Edit and send up to `limit` items of a locked run. Return the number sent by source, and the number skipped.

    Only one letter of each stream is in flight at a time. If that letter fails again, the later letters of its stream
    are therefore still unedited.
    """
    return send_batch(run, plan, store.choose_items(run, plan, min(limit, MAX_ITEMS_PER_STEP)))


def send_batch(run: RecoveryRun, plan: Plan, item_ids: list[UUID]) -> tuple[dict[str, int], int]:
    """Edit and send the given waiting items. Return the number sent to each source, and the number skipped.

    The items must belong to different streams. Any that are not reached within `STEP_SECONDS` keep waiting.
    """
    if not store.lock_groups(item_ids):
        return {}, 0
    patch = Patch(run.patch)
    items = list(run.items.filter(pk__in=item_ids).order_by("-is_canary", "position"))
    letters = _lock_letters([item.dead_letter_id for item in items])

    sent: Counter[str] = Counter()
    processed = 0
    deadline = time.monotonic() + STEP_SECONDS
    for item in items:
        try:
            with transaction.atomic():
                sent.update(_edit_and_send(run, plan, patch, item, letters.get(item.dead_letter_id)))
        except PatchMismatch as error:
            _skip(item, error.reason, error.params)
        except (DataError, IntegrityError) as error:
            _skip(item, ItemReason.BROKEN, {"sqlstate": getattr(error.__cause__, "sqlstate", None)})
        processed += 1
        if time.monotonic() >= deadline:
            break
    return sent, processed - sent.total()


def _lock_letters(letter_ids: Sequence[UUID]) -> dict[UUID, DeadLetter]:
    """Lock letters in id order, and return them by id. Omit any that stay locked for `LOCK_TIMEOUT_SECONDS`."""
    fields = ("source_table", "message_type", "origin", "cycle", "row_version", "edited_version")
    letters = DeadLetter.objects.filter(pk__in=letter_ids).only(*fields).order_by("pk")
    try:
        with statement_timeout(LOCK_TIMEOUT_SECONDS):
            return {letter.pk: letter for letter in letters.select_for_update()}
    except DatabaseError as error:
        if not is_timeout(error):
            raise
    return {letter.pk: letter for letter in letters.select_for_update(skip_locked=True)}


def _edit_and_send(
    run: RecoveryRun, plan: Plan, patch: Patch, item: RecoveryItem, letter: DeadLetter | None
) -> dict[str, int]:
    """Edit and send the letter of one item. Return {source: 1} if it was sent, and otherwise an empty dict.

    `letter` is None if it has been deleted or could not be locked.

    Raises:
        PatchMismatch: The item must be skipped. The caller rolls back the edit, and records the exception's reason.
    """
    if letter is None:
        exists = DeadLetter.objects.filter(pk=item.dead_letter_id).exists()
        raise PatchMismatch(ItemReason.LOCKED if exists else ItemReason.GONE)

    # The condition excludes two kinds of item from the edit:
    # - `sent_at` is set. The item has already been edited and sent, and was then withdrawn by a pause.
    # - `cycle` or `row_version` differs. The letter has changed since the snapshot, so `store.send_batch` skips it.
    if item.sent_at is None and letter.cycle == item.cycle and letter.row_version == item.row_version:
        payload = versions.get_first_bytes(letter.pk, MAX_PAYLOAD_BYTES + 1)
        parameters = versions.get_parameters(letter.pk)
        result, encoded = _apply(patch, letter, payload, parameters, can_reveal=run.patcher_can_reveal)
        if result.is_changed:
            actor = Actor(name=run.patched_by)
            reason = f"JSON Patch of recovery run {run.pk}"
            try:
                edit.save_version(letter.pk, actor, reason, letter.row_version, payload=encoded)
            except ValidationError as error:
                payload_error = error.error_dict["payload"][0]
                raise PatchMismatch(ItemReason(payload_error.code or "")) from error
            # The edit has raised the letter's version. Keep the item in step, or it would be skipped as changed.
            RecoveryItem.objects.filter(pk=item.pk).update(row_version=F("row_version") + 1)

    sent, skipped = store.send_batch(run, plan, [item.pk])
    if skipped:  # Raise, so that the edit of a letter that was not sent is rolled back.
        item.refresh_from_db()
        raise PatchMismatch(item.reason, **(item.reason_params or {}))
    return sent


def _apply(
    patch: Patch, letter: DeadLetter, payload: bytes, parameters: str, *, can_reveal: bool
) -> tuple[PatchResult, EncodedPayload]:
    """Apply `patch` to a letter's payload in memory. Return the result, and the new payload encoded for storage.

    `parameters` has the names of the task's positional arguments.

    Raises:
        PatchMismatch: The letter may not be edited in this way, the patch does not fit or has been applied to it
            before, or the result is too large.
    """
    if letter.source_table == Source.PERSPECTIVE:  # The payload is an event, which must not change.
        raise PatchMismatch(ItemReason.IMMUTABLE_EVENT)
    # Only a letter that was imported from another system has an `origin`.
    if letter.origin and letter.origin.get("is_read_only"):
        raise PatchMismatch(ItemReason.READ_ONLY_SOURCE)
    result = patch.apply(payload, parameters)
    if letter.edited_version and result.is_changed:
        for number in versions.list_edits_in_effect(letter.pk):
            before = versions.get_first_bytes(letter.pk, MAX_PAYLOAD_BYTES + 1, number - 1)
            after = versions.get_first_bytes(letter.pk, MAX_PAYLOAD_BYTES + 1, number)
            if patch.would_repeat(before, after, parameters):
                raise PatchMismatch(ItemReason.PATCH_APPLIED)
    if result.is_changed:
        _check_result(letter, result, can_reveal=can_reveal)
    try:
        return result, encode_bytes(result.text.encode(), limits=conf().payload_limits(), keep_bytes=result.has_secrets)
    except InvalidMessage as error:
        raise PatchMismatch(ItemReason.PATCH_TOO_LARGE) from error


def _check_result(letter: DeadLetter, result: PatchResult, *, can_reveal: bool) -> None:
    """Raise `PatchMismatch` if an operator could not save the patched payload as an edit."""
    masked = dump_json(result.after)
    if letter.origin:
        try:
            edit.check_task_edit(letter, dump_json(result.before), masked)
        except ValidationError as error:
            raise PatchMismatch(ItemReason.NOT_TASK_ARGUMENTS) from error
    if problems := edit.find_mismatch(letter, result.text, has_secrets=result.text != masked, can_reveal=can_reveal):
        raise PatchMismatch(ItemReason.PAYLOAD_MISMATCH, problems=problems)


def _skip(item: RecoveryItem, reason: str, params: dict[str, object]) -> None:
    RecoveryItem.objects.filter(pk=item.pk).update(
        state=ItemState.SKIPPED, reason=reason, reason_params=params, ended_at=Now()
    )
