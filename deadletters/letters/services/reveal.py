"""Show one masked value to an authorised user, and record that in the audit log."""

import re
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import authorize_letter
from deadletters.base.exceptions import field_error
from deadletters.common.json_text import dump_json
from deadletters.common.text import escape_controls, excerpt_ends, truncate
from deadletters.contents.payloads.hexdump import hexdump
from deadletters.contents.payloads.letters import (
    DIAGNOSTICS,
    MAX_FIELD_LENGTH,
    mask_letter,
    parse_diagnostics,
    select_json,
)
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import versions
from deadletters.letters.queries.detail import get_letter
from deadletters.letters.services.changes import require_reason
from deadletters.models import DeadLetter
from queues.masking.text import mask_text

MAX_VALUE_LENGTH = 16_000
HEXDUMP_BYTES = 4_096


@dataclass(frozen=True, kw_only=True)
class RevealedValue:
    """An unmasked value with a label for its location. If `is_bytes` is true, `text` is a hex dump."""

    field: str
    text: str
    is_bytes: bool = False


@transaction.atomic
def reveal_value(*, dead_letter_id: UUID, user: Any, field: str, reason: str) -> RevealedValue:
    """Return the original of one masked value in a letter. The audit entry names the field, but not the value.

    Args:
        dead_letter_id: The letter to read.
        user: The acting user.
        field: The value to reveal, in one of these forms:
            - "payload:<JSON pointer>": a value in the payload, such as "payload:/card/number".
            - "header:/<name>": a header.
            - "detail:<JSON pointer>": a value in the letter's `failure_detail`.
            - "error": the error text.
            - "diagnostics": the log and the variables.
            - "occurrence:<number>": the errors and the detail of one of the letter's failures.
            - "bytes": the start of the raw payload, as a hex dump.
        reason: A required comment for the audit log.

    Raises:
        PermissionDenied: The user may not reveal values.
        DeadLetter.DoesNotExist: There is no such letter.
        ValidationError: The reason is blank, or the field is not masked.
    """
    actor = authorize_letter(user, ACTIONS["reveal"].permission, dead_letter_id)
    reason = require_reason(reason)
    letter = get_letter(dead_letter_id)
    ACTIONS["reveal"].check_status(letter)
    value = _read_value(letter, field)
    log.record(actor=actor, action="reveal", dead_letter_id=letter.pk, after={"field": value.field}, reason=reason)
    return value


def _read_value(letter: DeadLetter, field: str) -> RevealedValue:
    if field == "bytes":
        data = versions.get_first_bytes(letter.pk, HEXDUMP_BYTES)
        return RevealedValue(field=f"the first {len(data):,} bytes", text=hexdump(data), is_bytes=True)

    if field == "error":
        error = DeadLetter.objects.values_list("error_text", flat=True).get(pk=letter.pk)
        return RevealedValue(field="the error", text=excerpt_ends(error or "", MAX_FIELD_LENGTH))

    if field == "diagnostics":
        return _read_diagnostics(letter)

    kind, _colon, pointer = field.partition(":")
    if kind == "occurrence":
        return _read_occurrence(letter, pointer)
    if kind == "detail":
        label = "detail"
        document = mask_letter(letter).detail
    elif kind == "payload":
        label = "payload"
        document = mask_letter(letter).payload
    elif kind == "header":
        label = "metadata"
        document = mask_letter(letter).metadata
        pointer = f"/headers{pointer}"
    else:
        raise field_error("field", _("cannot be revealed"))
    secret = next((value for location, value in document.iter_secrets() if location == pointer), None)
    if secret is None and document.hidden_reason and kind == "payload":
        raise field_error("field", _("is not in the part of the payload that is shown; download it"), code="hidden")
    if secret is None:
        raise field_error("field", _("does not exist or is not masked"), code="not_masked")
    original = secret.original if isinstance(secret.original, str) else dump_json(secret.original)
    text = escape_controls(truncate(original, MAX_VALUE_LENGTH))
    return RevealedValue(field=mask_text(f"{label} {pointer or '/'}"), text=text)


def _read_occurrence(letter: DeadLetter, number: str) -> RevealedValue:
    """Return the unmasked errors and detail of one failure of the letter. `number` is unvalidated user input."""
    occurrences = letter.occurrences.values_list("error_text", "last_reported_error", select_json(F("failure_detail")))
    texts = occurrences.filter(number=number).first() if re.fullmatch("[0-9]{1,9}", number) else None
    if texts is None:
        raise field_error("field", _("does not exist"), code="not_found")
    text = "\n\n".join(excerpt_ends(part, MAX_FIELD_LENGTH) for part in texts if part and part != "{}")
    return RevealedValue(field=f"the errors of occurrence {int(number)}", text=text)


def _read_diagnostics(letter: DeadLetter) -> RevealedValue:
    stored = parse_diagnostics(DeadLetter.objects.values_list(DIAGNOSTICS, flat=True).get(pk=letter.pk))
    lines = []
    for frame in stored.frames:
        lines.append(frame.heading.strip())
        lines += [f"  {each.name} = {each.text}" for each in frame.list_variables() if each.text]
    lines += [f"{line.level} {line.logger}: {line.message}" for line in stored.log]
    return RevealedValue(field="the log and the variables", text="\n".join(lines))
