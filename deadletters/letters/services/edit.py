"""Edit a letter's payload before it is recovered, without showing its secrets to the user.

1. `get_draft` returns the payload as text, in which each secret is replaced by a numbered mask.
2. `preview` validates the edited text, and shows the differences.
3. `edit_payload` puts the secrets back in place of their masks, and saves the result as a new version.

Every version is kept, and version 1 is the original. `compare` and `restore_payload` work with the saved versions.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import AnonymousUser
from django.core.exceptions import ValidationError
from django.db import transaction
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_letter
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, error_message, field_error
from deadletters.base.labels import get_label
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.client.messaging.messages import CELERY_FORMAT
from deadletters.common import typed_json
from deadletters.common.json_text import dump_json
from deadletters.connectors.registry import get_connectors
from deadletters.contents.payloads import celery_tasks, dramatiq_messages, editable_json, lambda_records
from deadletters.contents.payloads.editable_json import DiffLine, Secret
from deadletters.contents.payloads.letters import mask_letter
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import versions
from deadletters.letters.queries.detail import get_letter
from deadletters.letters.services.changes import require_reason
from deadletters.models import DeadLetter, DeadLetterPayload
from deadletters.models.run_reasons import ItemReason
from deadletters.subjects import scan
from queues.conf import conf
from queues.core.exceptions import InvalidMessage, PayloadMismatch
from queues.core.payloads import EncodedPayload, decode_payload, encode_bytes, get_unset, read_metadata
from queues.core.registry import registry
from queues.db import fetch_value
from queues.models import Source

MAX_VERSIONS = 100
MAX_PAYLOAD_BYTES = 16 * 1024 * 1024

EDIT = ACTIONS["edit"]


@dataclass(frozen=True, kw_only=True)
class Draft:
    """A payload prepared for editing.

    Attributes:
        row_version: The letter's version, to be submitted with the edit.
        text: Indented JSON in which each secret is replaced by a numbered mask.
        is_json: False if the payload is not JSON. `text` is then empty, and the user must enter a whole payload.
        secrets: The original values by mask number. Never send these to the client.
        parameters: The names of a task's positional arguments.
        is_too_large: The payload was too large to load. `text` is then empty too.
        has_unset_fields: The sender has left fields unset, which count as set after an edit.
    """

    row_version: int
    text: str
    is_json: bool
    secrets: dict[int, Secret]
    parameters: str
    is_too_large: bool
    has_unset_fields: bool


@dataclass(frozen=True, kw_only=True)
class EditPreview:
    """Masked diffs of an edit against the current and the original payload."""

    from_current: Sequence[DiffLine]
    from_original: Sequence[DiffLine]


def get_draft(*, dead_letter_id: UUID, user: Any, max_bytes: int = MAX_PAYLOAD_BYTES, needs_text: bool = True) -> Draft:
    """Return a letter's current payload in editable form, with its secrets masked.

    Args:
        dead_letter_id: The letter to edit.
        user: The acting user.
        max_bytes: The size of the largest payload that is loaded.
        needs_text: What to do if the payload exceeds `max_bytes`. True raises an error, and False returns a draft with
            an empty text.

    Raises:
        PermissionDenied: The user may not edit payloads.
        DeadLetter.DoesNotExist: There is no such letter.
        ValidationError: The payload is larger than `max_bytes`, and `needs_text` is True. Also raised for an imported
            payload that is not JSON, and that pages show only in decoded form.
    """
    authorize_letter(user, EDIT.permission, dead_letter_id)
    # Read the version first, so that a concurrent edit makes this draft stale instead of being overwritten.
    row_version = DeadLetter.objects.values_list("row_version", flat=True).get(pk=dead_letter_id)
    parameters = versions.get_parameters(dead_letter_id)
    is_too_large = False
    try:
        text, secrets, is_json = _load_masked(dead_letter_id, None, max_bytes, parameters)
    except ValidationError:  # The payload is larger than `max_bytes`.
        if needs_text:
            raise
        text = ""
        secrets = {}
        is_json = False
        is_too_large = True
    # A payload that is not JSON can be replaced with JSON, which is what the built-in queues expect. An imported
    # payload that had to be decoded is an exception: its consumer expects the original format, which cannot be rebuilt.
    if not is_json:
        letter = get_letter(dead_letter_id)
        if letter.origin and mask_letter(letter).payload.is_decoded:
            problem = _("cannot be edited: it is not JSON, and is only shown decoded")
            raise field_error("payload", problem, code="decoded")
    return Draft(
        row_version=row_version,
        text=text,
        is_json=is_json,
        secrets=secrets,
        parameters=parameters,
        is_too_large=is_too_large,
        has_unset_fields=versions.has_unset_fields([dead_letter_id]),
    )


def preview(
    *, dead_letter_id: UUID, text: str, user: Any, row_version: int, max_bytes: int = MAX_PAYLOAD_BYTES
) -> EditPreview:
    """Validate an edit and return its diffs without saving it. See `edit_payload` for errors."""
    draft = get_draft(dead_letter_id=dead_letter_id, user=user, max_bytes=max_bytes)
    if editable_json.has_too_many_values(text):
        message = _("has more than %(limit)s values; edit it from the command line")
        raise field_error("payload", message % {"limit": f"{editable_json.MAX_VALUES:,}"}, code="too_large")
    value, _payload = _validate_edit(dead_letter_id, draft, text, row_version, user)
    edited = editable_json.dump_indented(editable_json.mask_new_secrets(value, draft.parameters))
    try:
        original, secrets, _is_json = _load_masked(dead_letter_id, 1, max_bytes, draft.parameters)
    except DeadLetterPayload.DoesNotExist:  # The letter has never been edited, so the draft is the original.
        from_original = editable_json.diff_masked(draft.text, edited)
    except ValidationError as error:  # The original is too large, so show that message in place of the diff.
        from_original = [DiffLine(kind="gap", text=error_message(error))]
    else:
        from_original = _diff_versions(dead_letter_id, user, original, edited, [secrets, draft.secrets])
    return EditPreview(from_current=editable_json.diff_lines(draft.text, edited), from_original=from_original)


@transaction.atomic
def edit_payload(*, user: Any, dead_letter_id: UUID, text: str, reason: str, row_version: int) -> int:
    """Save an edited payload and return its version number. A later recovery sends it under a new message ID.

    Args:
        user: The acting user.
        dead_letter_id: The letter to edit.
        text: The new JSON. Numbered masks from the draft keep their original values.
        reason: A required comment for the audit log.
        row_version: `Draft.row_version`.

    Raises:
        PermissionDenied: The user may not edit payloads.
        DeadLetter.DoesNotExist: There is no such letter.
        ValidationError: The text or reason is invalid, or the letter cannot be edited.
        StaleChange: The letter changed after the draft was loaded.
    """
    actor = authorize_letter(user, EDIT.permission, dead_letter_id)
    reason = require_reason(reason)
    draft = get_draft(dead_letter_id=dead_letter_id, user=user, needs_text=False)
    _value, payload = _validate_edit(dead_letter_id, draft, text, row_version, user)
    return save_version(dead_letter_id, actor, reason, row_version, payload=payload)


@transaction.atomic
def restore_payload(*, user: Any, dead_letter_id: UUID, version: int, reason: str, row_version: int) -> int:
    """Copy an earlier version, byte for byte, to a new version and return its number.

    Raises `DeadLetterPayload.DoesNotExist` for an unknown version, in addition to the errors of `edit_payload`.
    """
    actor = authorize_letter(user, EDIT.permission, dead_letter_id)
    number = save_version(dead_letter_id, actor, require_reason(reason), row_version, restore=version)
    letter = DeadLetter.objects.only("source_table", "message_type", "metadata").get(pk=dead_letter_id)
    if version > 1 and registry.get_adapter(letter.message_type):  # An edit can always be undone.
        _text, secrets, _is_json = _load_masked(letter.pk, None, MAX_PAYLOAD_BYTES, versions.get_parameters(letter.pk))
        unset = get_unset(
            read_metadata(letter.metadata, conf().max_payload_depth)
        )  # A copy of the original has a list.
        _check_declaration(letter, versions.get_text(letter.pk), user, has_secrets=bool(secrets), unset=unset)
    return number


def compare(*, dead_letter_id: UUID, version: int, with_version: int, user: Any, max_bytes: int) -> Sequence[DiffLine]:
    """Return the diff from `with_version` to `version`. Secrets are compared only if `user` may reveal them.

    Raises:
        PermissionDenied: The user may not view letters.
        DeadLetterPayload.DoesNotExist: A version does not exist.
        ValidationError: A version is larger than `max_bytes`.
    """
    authorize(user, permissions.VIEW)
    parameters = versions.get_parameters(dead_letter_id)
    old, old_secrets, _is_json = _load_masked(dead_letter_id, with_version, max_bytes, parameters)
    new, new_secrets, _is_json = _load_masked(dead_letter_id, version, max_bytes, parameters)
    return _diff_versions(dead_letter_id, user, old, new, [old_secrets, new_secrets])


def _diff_versions(
    dead_letter_id: UUID, user: AbstractBaseUser | AnonymousUser, old: str, new: str, secrets: list[dict[int, Secret]]
) -> Sequence[DiffLine]:
    source = DeadLetter.objects.values_list("source_table", flat=True).get(pk=dead_letter_id)
    if all(secrets) and not can_reveal(user, [source]):
        return [*editable_json.diff_masked(old, new), DiffLine(kind="gap", text=_("Masked values are not compared."))]
    return editable_json.diff_masked(old, new, secrets)


def get_edit_restriction(letter: DeadLetter) -> str:
    """Return the reason why a letter's payload cannot be edited, or "" if it can."""
    try:
        _check_editable(letter)
    except ValidationError as error:
        return error_message(error)
    return ""


def _check_editable(letter: DeadLetter) -> None:
    """Raise `ValidationError` if the letter's payload cannot be edited. The error's code is an `ItemReason`."""
    if letter.source_table == Source.PERSPECTIVE:
        raise field_error("payload", _("cannot be edited: stored events are immutable"), code="immutable_event")
    if letter.origin and letter.origin.get("is_read_only"):
        problem = _("cannot be edited: its source can only recover the original message")
        raise field_error("payload", problem, code="read_only_source")
    if status := EDIT.get_blocking_status(letter):
        problem = _("cannot be edited: the letter is %(status)s") % {"status": get_label(status)}
        raise field_error("payload", problem, code=status)


def check_task_edit(letter: DeadLetter, before: str, after: str) -> None:
    """Raise `ValidationError` if an edit of a Celery task or Dramatiq message changes anything but its arguments.

    `before` and `after` are the payload's text before and after the edit. Call this twice: first with the masked texts,
    then with the real ones.

    Checking only the real texts could reveal a secret that is outside the arguments. A user could replace its mask with
    a guess, and only the right guess would pass. The check of the masked texts rejects every guess.
    """
    if letter.origin is None:
        return
    metadata = typed_json.decode(json.loads(letter.metadata))
    headers, properties = metadata["headers"], metadata["properties"]
    connector = get_connectors().get(letter.source_table)  # None if it was removed from the settings.
    is_for_celery = letter.is_celery_task or (connector is not None and connector.message_format == CELERY_FORMAT)
    content_type = properties.get("content_type")
    # An AWS Lambda failure record wraps the original event, and a recovery sends only that event. Check it too.
    edits = [(before, after), (lambda_records.get_event(before), lambda_records.get_event(after))]
    for old, new in dict.fromkeys(edits):
        if not celery_tasks.is_allowed_edit(
            old, new, headers=headers, content_type=content_type, is_for_celery=is_for_celery
        ):
            problem = _("is a Celery task, of which only JSON arguments can be edited")
            raise field_error("payload", problem, code=ItemReason.NOT_TASK_ARGUMENTS)
        if not dramatiq_messages.is_allowed_edit(old, new):
            problem = _("is a Dramatiq message, of which only args and kwargs can be edited")
            raise field_error("payload", problem, code=ItemReason.NOT_TASK_ARGUMENTS)


def _load_masked(
    dead_letter_id: UUID, version: int | None, max_bytes: int, parameters: str
) -> tuple[str, dict[int, Secret], bool]:
    """Load and mask one version of a payload, or the current payload if `version` is None.

    Returns:
        The masked text, the secrets by mask number, and whether the payload is JSON. If it is not, the text is empty.

    Raises:
        ValidationError: The payload is larger than `max_bytes`.
    """
    data = versions.get_first_bytes(dead_letter_id, max_bytes + 1, version)
    if len(data) > max_bytes:
        message = _("is too large; at most %(limit)s bytes can be edited or compared here")
        raise field_error("payload", message % {"limit": f"{max_bytes:,}"}, code="too_large")
    try:
        document = editable_json.parse(data.decode())
    except UnicodeDecodeError, ValidationError:
        return "", {}, False
    value, secrets = editable_json.mask_secrets(document, parameters)
    return editable_json.dump_indented(value), secrets, True


def _validate_edit(
    dead_letter_id: UUID, draft: Draft, text: str, row_version: int, user: AbstractBaseUser | AnonymousUser
) -> tuple[Any, EncodedPayload]:
    """Validate the edited `text`. Return its parsed value, and the payload to store, with the secrets put back."""
    fields = ("source_table", "message_type", "origin", "recovery_status", "row_version")
    letter = DeadLetter.objects.only(*fields).get(pk=dead_letter_id)
    _check_editable(letter)
    if letter.row_version != row_version:
        raise StaleChange

    limits = conf().payload_limits()
    value = editable_json.parse(text, limits.max_depth)
    unmasked = dump_json(editable_json.restore_secrets(value, draft.secrets, draft.parameters))
    # Compare the masked forms. Comparing real values would confirm a correctly guessed secret.
    if draft.is_json and editable_json.dump_indented(value) == draft.text:
        raise field_error("payload", _("is unchanged"), code="unchanged")
    masked = draft.text
    if draft.is_too_large:
        # There is no masked old text to compare with, but guesses at a secret must still be rejected (see
        # `check_task_edit`). So compare the new text with its own masked form, which rejects any secret outside the
        # task's arguments. `save_version` later compares the real texts.
        masked = editable_json.dump_indented(editable_json.mask_new_secrets(value, draft.parameters))
    check_task_edit(letter, masked, text)
    try:
        # `keep_bytes` also stores the exact text, which preserves the order of keys. jsonb would reorder them.
        payload = encode_bytes(unmasked.encode(), limits=limits, keep_bytes=bool(draft.secrets))
    except InvalidMessage as error:
        raise field_error(
            "payload", _("cannot be sent: %(error)s") % {"error": error}, code="invalid_message"
        ) from error
    _check_declaration(letter, unmasked, user, has_secrets=unmasked != dump_json(value))
    return value, payload


def _check_declaration(
    letter: DeadLetter, text: str, user: AbstractBaseUser | AnonymousUser, *, has_secrets: bool, unset: str = ""
) -> None:
    may_reveal = can_reveal(user, [letter.source_table])
    if problems := find_mismatch(
        letter, text, has_secrets=has_secrets, can_reveal=may_reveal, unset=unset, with_keys=not has_secrets
    ):
        message = _("does not fit its declared class: %(problems)s") % {"problems": problems}
        raise field_error("payload", message, code=ItemReason.PAYLOAD_MISMATCH)


def can_reveal(user: AbstractBaseUser | AnonymousUser, sources: Iterable[str] | None) -> bool:
    return get_allowed_sources(user, permissions.REVEAL).covers(sources)


def find_mismatch(
    letter: DeadLetter, text: str, *, has_secrets: bool, can_reveal: bool, unset: str = "", with_keys: bool = False
) -> str:
    """Return the fields for which the `MessageType` of a letter would reject the unmasked JSON `text`, or "".

    A validator could compare a masked value with one that the user has entered, and so confirm a guess. A payload that
    `has_secrets` is therefore checked only for a user who could reveal them anyway. `with_keys` quotes the
    payload's keys, so the result must not be stored.
    """
    is_message = letter.source_table in (Source.INBOX, Source.OUTBOX, Source.BROKER)
    adapter = registry.get_adapter(letter.message_type) if is_message else None
    if adapter is None or (has_secrets and not can_reveal):
        return ""
    try:
        with transaction.atomic():  # A validator can make a query that fails.
            adapter.load(decode_payload(text, None, limits=conf().payload_limits()), unset)
    except PayloadMismatch as error:
        return error.explain(with_keys=with_keys)
    except Exception as error:  # The handler would fail too. The error's text can quote the payload.
        return f"payload ({type(error).__name__})"
    return ""


def save_version(
    dead_letter_id: UUID,
    actor: Actor,
    reason: str,
    row_version: int,
    *,
    payload: EncodedPayload | None = None,
    restore: int | None = None,
) -> int:
    """Save and audit a new version of a letter's payload, and return the version's number.

    Pass either `payload`, the new content, or `restore`, the number of an earlier version to copy. The caller must have
    checked the permission.
    """
    letters = DeadLetter.objects.filter(pk=dead_letter_id)
    fields = ("source_table", "origin", "recovery_status", "row_version", "edited_version", "envelope_bytes")
    letter = letters.locked().only(*fields).get()
    _check_editable(letter)
    if letter.row_version != row_version:
        raise StaleChange
    latest = letter.edited_version or 1  # `edited_version` is None until the first edit.
    if latest >= MAX_VERSIONS:
        raise field_error("payload", _("has reached the maximum number of versions"), code="too_many_versions")
    if restore is not None and not 1 <= restore <= latest:
        raise DeadLetterPayload.DoesNotExist(f"There is no version {restore}.")

    if letter.origin and restore != 1:  # Version 1 is the original, which needs no check.
        _check_imported_version(letter, payload, restore)

    content = (payload.json, payload.raw, payload.size) if payload else (None, None, None)
    version = fetch_value(
        "SELECT deadletters_save_payload(%s, %s::jsonb, %s, %s, %s, %s, %s)",
        [dead_letter_id, *content, restore, actor.name, reason],
    )
    # Find the letter's subjects again, because the subject rules read the payload.
    scan.apply_on_arrival([dead_letter_id])

    after = {"version": version, "bytes": letters.values_list("envelope_bytes", flat=True).get()}
    if restore is not None:
        after["restored"] = restore
    log.record(
        actor=actor,
        action="edit" if payload else "restore",
        dead_letter_id=dead_letter_id,
        before={"version": latest, "bytes": letter.envelope_bytes},
        after=after,
        reason=reason,
    )
    return int(version)


def _check_imported_version(letter: DeadLetter, payload: EncodedPayload | None, restore: int | None) -> None:
    """Raise `ValidationError` if a new version of an imported task changes more than the task's arguments.

    The new version is compared with the original. Pass either `payload`, the new content, or `restore`, the number of
    an earlier version to copy.
    """
    original_version = 1 if letter.edited_version else None  # An unedited letter has only its current payload.
    original = versions.get_text(letter.pk, original_version)
    if payload:
        edited = payload.raw.decode() if payload.raw else payload.json
    else:
        edited = versions.get_text(letter.pk, restore)
    check_task_edit(letter, original, edited)
