"""Edits of a letter's payload before its recovery: versions that can be compared and restored."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange, field_error, reason_required
from deadletters.letters.queries import versions
from deadletters.letters.services import edit_store as store
from deadletters.models import DeadLetter, DeadLetterPayload, RecoveryStatus
from deadletters.parsing import editable_json
from deadletters.parsing.editable_json import DiffLine, Secret
from queues.conf import conf
from queues.core.exceptions import InvalidMessage
from queues.core.payloads import EncodedPayload, encode_bytes
from queues.core.redaction import mask_text
from queues.core.text import make_storable
from queues.models import Source

MAX_REASON = 500
"""Characters of the reason that is kept with a version."""
MAX_VERSIONS = 100
"""Versions of one letter's payload."""
MAX_DRAFT = 16 * 1024 * 1024
"""Bytes of a payload that is laid out for an edit."""

_REFUSED = {
    "recovering": gettext_noop("cannot be edited while the letter is recovering"),
    "recovered": gettext_noop("cannot be edited: the letter is recovered"),
    "given up": gettext_noop("cannot be edited: the letter is given up; reopen it first"),
    "superseded": gettext_noop("cannot be edited: a later dead letter has taken its place"),
    "an event": gettext_noop("cannot be edited: an event says what happened, and others have applied it already"),
}


@dataclass(frozen=True, kw_only=True)
class Draft:
    """A payload to be edited: JSON laid out with numbered masks; `is_json` false = what it was cannot be kept."""

    row_version: int
    text: str
    is_json: bool
    secrets: dict[int, Secret]


@dataclass(frozen=True, kw_only=True)
class Preview:
    """How what was typed differs from what the letter holds and from the original, secrets masked."""

    from_present: Sequence[DiffLine]
    from_original: Sequence[DiffLine]


def get_draft(*, dead_letter_id: UUID, user: Any, max_bytes: int = MAX_DRAFT) -> Draft:
    """Return the payload as it is edited. Raises PermissionDenied, DeadLetter.DoesNotExist, and ValidationError for a larger one."""
    authorize(user, permissions.EDIT_PAYLOAD)
    return _draft(dead_letter_id, max_bytes)


def preview(*, dead_letter_id: UUID, text: str, user: Any, row_version: int, max_bytes: int = MAX_DRAFT) -> Preview:
    """Say what an edit would change, without making it; raises what `edit` raises."""
    authorize(user, permissions.EDIT_PAYLOAD)
    present = _present(dead_letter_id, row_version, max_bytes)
    typed, _ = _read(text, present)
    shown = editable_json.dump_indented(editable_json.mask_new_secrets(typed))
    return Preview(
        from_present=editable_json.diff_lines(present.text, shown),
        from_original=editable_json.diff_lines(
            _original(dead_letter_id, present), editable_json.strip_mask_numbers(shown)
        ),
    )


@transaction.atomic
def edit_payload(*, user: Any, dead_letter_id: UUID, text: str, reason: str, row_version: int) -> int:
    """Put an edited payload, a JSON text, into a letter and return its version; the original stays as version 1.

    A mask of the draft that is left in place keeps the value behind it. row_version: the one of the draft. The message
    is sent under a new id from then on. Raises PermissionDenied, DeadLetter.DoesNotExist, ValidationError, StaleChange.
    """
    by = authorize(user, permissions.EDIT_PAYLOAD)
    said = _reason(reason)
    present = _present(dead_letter_id, row_version, MAX_DRAFT)
    _, payload = _read(text, present)
    return _put(dead_letter_id, payload, by=by, action="edit", reason=said, row_version=row_version)


@transaction.atomic
def restore_payload(*, user: Any, dead_letter_id: UUID, version: int, reason: str, row_version: int) -> int:
    """Put an earlier version back, byte for byte, as the newest one; return its number.

    Raises PermissionDenied, DeadLetter.DoesNotExist, DeadLetterPayload.DoesNotExist, ValidationError, StaleChange.
    """
    by = authorize(user, permissions.EDIT_PAYLOAD)
    return _put(dead_letter_id, version, by=by, action="restore", reason=_reason(reason), row_version=row_version)


def compare(*, dead_letter_id: UUID, version: int, with_version: int, user: Any, max_bytes: int) -> Sequence[DiffLine]:
    """Say how two versions differ; masked values are not compared.

    Raises PermissionDenied, DeadLetterPayload.DoesNotExist, ValidationError.
    """
    authorize(user, permissions.VIEW)
    texts = []
    for number in (with_version, version):
        _refuse_large(versions.size_of(dead_letter_id, number), max_bytes)
        texts.append(editable_json.strip_mask_numbers(_laid_out(versions.text_of(dead_letter_id, number))[0]))
    return editable_json.diff_lines(*texts)


def get_edit_restriction(letter: DeadLetter) -> str:
    """Say why a letter's payload cannot be edited; empty when it can."""
    if letter.source_table == Source.PERSPECTIVE:
        return _(_REFUSED["an event"])
    names = {
        RecoveryStatus.RECOVERING: "recovering",
        RecoveryStatus.RECOVERED: "recovered",
        RecoveryStatus.PERMANENTLY_FAILED: "given up",
    }
    return _(_REFUSED.get(names.get(RecoveryStatus(letter.recovery_status), ""), ""))


def _put(
    dead_letter_id: UUID, payload: EncodedPayload | int, *, by: Actor, action: str, reason: str, row_version: int
) -> int:
    before = DeadLetter.objects.filter(pk=dead_letter_id).values("edited_version", "envelope_bytes").first()
    limits = {"row_version": row_version, "limit": MAX_VERSIONS}
    done = store.edit(dead_letter_id, payload, by=by, reason=reason, **limits)
    if done.version is None or before is None:
        raise _refusal(done.refused, dead_letter_id, payload)
    size = DeadLetter.objects.values_list("envelope_bytes", flat=True).get(pk=dead_letter_id)
    restored = {"restored": payload} if isinstance(payload, int) else {}
    log.record(
        actor=by,
        action=action,
        dead_letter_id=dead_letter_id,
        before={"version": before["edited_version"] or 1, "bytes": before["envelope_bytes"]},
        after={"version": done.version, "bytes": size, **restored},
        reason=reason,
    )
    return done.version


def _refusal(refused: str, dead_letter_id: UUID, payload: EncodedPayload | int) -> Exception:
    if refused == "gone":
        return DeadLetter.DoesNotExist(str(dead_letter_id))
    if refused == "changed":
        return StaleChange()
    if refused == "no such version" and isinstance(payload, int):
        return DeadLetterPayload.DoesNotExist(f"There is no version {payload:,}.")
    if refused == "full":
        return field_error("payload", _("has %(most)s versions; there is no room for more") % {"most": MAX_VERSIONS})
    return field_error("payload", _(_REFUSED[refused]))


def _present(dead_letter_id: UUID, row_version: int, max_bytes: int) -> Draft:
    """Return the draft as the editor saw it; raises ValidationError where there is nothing to edit."""
    columns = ("source_table", "recovery_status", "superseded_by")
    letter = DeadLetter.objects.only(*columns).filter(pk=dead_letter_id).first()
    if letter is None:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    if problem := _(_REFUSED["superseded"]) if letter.superseded_by else get_edit_restriction(letter):
        raise field_error("payload", problem)
    present = _draft(dead_letter_id, max_bytes)
    if present.row_version != row_version:
        raise StaleChange
    return present


def _draft(dead_letter_id: UUID, max_bytes: int) -> Draft:
    _refuse_large(versions.size_of(dead_letter_id), max_bytes)
    current = versions.current(dead_letter_id)
    text, secrets, is_json = _laid_out(current.text)
    return Draft(row_version=current.row_version, text=text, is_json=is_json, secrets=secrets)


def _refuse_large(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        raise field_error(
            "payload",
            _("has %(size)s bytes; at most %(most)s are edited and compared here")
            % {"size": f"{size:,}", "most": f"{max_bytes:,}"},
        )


def _laid_out(text: str) -> tuple[str, dict[int, Secret], bool]:
    """Return a payload with its secrets masked, what stands behind the masks, and whether it is JSON at all."""
    try:
        shown, secrets = editable_json.mask_secrets(editable_json.parse(text))
    except ValidationError:
        return mask_text(make_storable(text)), {}, False
    return editable_json.dump_indented(shown), secrets, True


def _original(dead_letter_id: UUID, present: Draft) -> str:
    try:
        return editable_json.strip_mask_numbers(_laid_out(versions.text_of(dead_letter_id, 1))[0])
    except DeadLetterPayload.DoesNotExist:
        return editable_json.strip_mask_numbers(present.text)


def _read(text: str, present: Draft) -> tuple[Any, EncodedPayload]:
    """Return what was typed, as typed and as it is stored; raises ValidationError."""
    limits = conf().payload_limits()
    typed = editable_json.parse(text, limits.max_depth)
    whole = editable_json.dump_compact(editable_json.restore_secrets(typed, present.secrets))
    if present.is_json and editable_json.dump_indented(typed) == present.text:
        raise field_error("payload", _("is as it was; nothing was changed"))
    try:
        return typed, encode_bytes(whole.encode("utf-8", "backslashreplace"), limits=limits)
    except InvalidMessage as exc:
        raise field_error("payload", _("cannot be sent: %(why)s") % {"why": exc}) from exc


def _reason(reason: str) -> str:
    said = make_storable(reason.replace("\r\n", "\n").strip())[:MAX_REASON]
    if not said:
        raise reason_required(_("for those who ask what became of the original"))
    return said
