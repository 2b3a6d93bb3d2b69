"""Export the audit log as CSV or JSON Lines, with secrets masked. Each export is itself recorded in the audit log.

`AUDIT_ENTRY` declares the fields of an exported entry (see `deadletters.exports.shapes`).
"""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.core.exceptions import ValidationError
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log, queries
from deadletters.audit.changes import mask_values
from deadletters.audit.descriptions import describe
from deadletters.base import permissions
from deadletters.base.filters import AuditFilter
from deadletters.common.json_text import RawJSON
from deadletters.exports.formats import ExportFormat, check_complete, stream_csv, stream_json_lines
from deadletters.exports.shapes import Field, Id, Integer, Masked, Shape, Text, Time
from deadletters.models import OperatorAction
from queues.masking.text import mask_text

MAX_ACTIONS = 100_000

AUDIT_ENTRY = Shape(
    "AuditEntry",
    id=Integer("action.pk"),
    at=Time("action.at"),
    actor=Text("action.actor"),
    actor_id=Text("action.actor_id"),
    action=Text("action.action"),
    description=Masked(lambda entry: _describe_in_english(entry.action)),
    letter=Id("action.dead_letter_id", null=True),
    group=Id("action.group_id", null=True),
    run=Id("action.run_id", null=True),
    message=Id("action.message_id", null=True),
    before=Field(lambda entry: _mask_values(entry.before), null=True),
    after=Field(lambda entry: _mask_values(entry.after), null=True),
    comment=Masked("action.reason"),
    erased_at=Time("action.erased_at", null=True, help_text="When a subject's ID was last erased from this entry."),
    ip_address=Text("action.ip_address", null=True),
    token_id=Text(lambda entry: entry.action.token_id or None, null=True),
    token_name=Masked(lambda entry: entry.action.token_name or None, null=True),
)


def export_actions(
    *, filters: AuditFilter, file_format: ExportFormat, user: Any, now: datetime, allow_incomplete: bool = False
) -> Iterator[str]:
    """Return a lazy export of up to `MAX_ACTIONS` matching entries from before `now`, newest first.

    Raises:
        PermissionDenied: The user lacks the view permission.
        ValidationError: The filter has a pagination cursor (`after`).
        IncompleteExport: See `check_complete`.
    """
    actor = log.authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export starts with the newest entry. Remove “after”."), code="unexpected_cursor")
    with translation.override(None):
        description = mask_text(filters.describe())
    filters = filters.frozen_at(now)
    total = queries.count_entries(filters, MAX_ACTIONS, user=user, now=now)
    caveats = []
    if queries.is_truncated(filters, user=user, now=now):
        caveats.append(_("Only the newest %(limit)s entries were searched.") % {"limit": f"{queries.SCAN_LIMIT:,}"})
    caveats = check_complete(total=total, limit=MAX_ACTIONS, caveats=caveats, allow_incomplete=allow_incomplete)
    # Audit entries about user accounts are visible only with `AUDIT_ACCOUNTS`. If the user has that permission, the
    # export's filter and total could reveal something about those entries. So the export's own audit entry gets an
    # action that is restricted in the same way.
    action = "account_audit_export" if user.has_perm(permissions.AUDIT_ACCOUNTS) else "export"
    log.record(actor=actor, action=action, after={"format": str(file_format), "filter": description, "actions": total})
    entries = queries.iter_chunks(filters, MAX_ACTIONS, user=user, now=now)
    chunks = ([AUDIT_ENTRY.serialize(entry) for entry in chunk] for chunk in entries)
    if file_format is ExportFormat.CSV:
        return stream_csv(chunks, AUDIT_ENTRY.fields)
    return stream_json_lines(
        chunks, noun="actions", description=description, started_at=now, total=total, caveats=caveats
    )


def _describe_in_english(action: OperatorAction) -> str:
    with translation.override(None):
        return describe(action)


def _mask_values(text: str | None) -> RawJSON | None:
    return RawJSON(mask_values(text)) if text else None
