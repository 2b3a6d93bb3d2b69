"""Reveals: one masked value of a letter, or its first bytes, shown to one person for a reason."""

from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db import transaction
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.core.exceptions import field_error, reason_required
from deadletters.letters.queries import listing, versions
from deadletters.parsing.hexdump import hexdump
from deadletters.parsing.pointers import MAX_POINTER, get_masked_value
from queues.core.redaction import mask_text
from queues.core.text import escape_controls, make_storable, truncate

MAX_REASON = 500
MAX_REVEALED = 16_000
"""Characters of a value that is shown; a longer one is downloaded."""

MAX_READ = 16 * 1024 * 1024
"""Bytes of a payload in which a value is looked for."""

FIRST_BYTES = 4_096

BYTES = "bytes"
PAYLOAD, HEADER = "payload:", "header:"


@dataclass(frozen=True, kw_only=True)
class RevealedValue:
    """What was revealed: which field, and its text; of bytes a dump."""

    field: str
    text: str
    is_bytes: bool = False


@transaction.atomic
def reveal_value(*, dead_letter_id: UUID, user: Any, field: str, reason: str) -> RevealedValue:
    """Return one masked value: of a place in the payload, of a header, or the first bytes as they were sent.

    field: "payload:" and a JSON pointer, "header:" and a name, or "bytes". It is written to the audit first, without
    the value. Raises PermissionDenied, DeadLetter.DoesNotExist, ValidationError without a reason or for a field that is not masked.
    """
    by = authorize(user, permissions.REVEAL)
    said = clean_reason(reason)
    letter = listing.get(dead_letter_id)
    shown = _read(letter, _named(field))
    log.record(
        actor=by, action="reveal", dead_letter_id=letter.dead_letter_id, after={"field": shown.field}, reason=said
    )
    return shown


def read_revealed_value(*, dead_letter_id: UUID, user: Any, field: str) -> RevealedValue:
    """Return what `reveal` has written down just now. Raises PermissionDenied, DeadLetter.DoesNotExist, ValidationError."""
    authorize(user, permissions.REVEAL)
    return _read(listing.get(dead_letter_id), _named(field))


def clean_reason(reason: str) -> str:
    """Return the reason for which somebody sees what is masked; raises ValidationError without one."""
    said = make_storable(reason.replace("\r\n", "\n").strip())[:MAX_REASON]
    if not said:
        raise reason_required(_("for those who read the audit"))
    return said


def _named(field: str) -> str:
    return make_storable(field)[: MAX_POINTER + len(PAYLOAD)]


def _read(letter: Any, field: str) -> RevealedValue:
    if field == BYTES:
        data = versions.beginning_of(letter.dead_letter_id, FIRST_BYTES)
        return RevealedValue(field=f"the first {len(data):,} bytes", text=hexdump(data), is_bytes=True)
    if field.startswith(PAYLOAD):
        return _shown(field.removeprefix(PAYLOAD), _payload(letter.dead_letter_id), "payload ")
    if field.startswith(HEADER):
        pointer = f"/headers{field.removeprefix(HEADER)}"
        return _shown(pointer, letter.metadata, "metadata ")
    raise field_error("field", _("is none that can be revealed"))


def _payload(dead_letter_id: UUID) -> str:
    if versions.size_of(dead_letter_id) > MAX_READ:
        raise field_error("field", _("is in a payload that is too large to be read here; download it"))
    return versions.current(dead_letter_id).text


def _shown(pointer: str, text: str, where: str) -> RevealedValue:
    return RevealedValue(
        field=mask_text(where + (pointer or "/")),
        text=escape_controls(truncate(get_masked_value(text, pointer), MAX_REVEALED)),
    )
