"""Export the audit log. The export is masked and is itself audited."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from django.core.exceptions import ValidationError
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log, queries
from deadletters.audit.descriptions import describe
from deadletters.core import permissions
from deadletters.filters import AuditFilter
from deadletters.reports.export_formats import ExportFormat, format_time, stream_export
from queues.core.json_text import RawJSON
from queues.masking.documents import mask_json
from queues.masking.text import mask_text

MAX_ACTIONS = 100_000


def export_actions(*, filters: AuditFilter, file_format: ExportFormat, user: Any, now: datetime) -> Iterator[str]:
    """Return a lazy export of up to `MAX_ACTIONS` matching entries from before `now`, newest first.

    Raises:
        PermissionDenied: The user lacks the view permission.
        ValidationError: The filter has a cursor.
    """
    actor = log.authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export starts with the newest entry. Remove “after”."), code="unexpected_cursor")
    with translation.override(None):
        description = mask_text(filters.describe())
    filters = filters.frozen_at(now)
    total = queries.count_entries(filters, MAX_ACTIONS, user=user, now=now)
    # The filter and the total of an export that includes accounts are themselves about accounts.
    action = "account_audit_export" if user.has_perm(permissions.AUDIT_ACCOUNTS) else "export"
    log.record(actor=actor, action=action, after={"format": str(file_format), "filter": description, "actions": total})
    chunks = queries.iter_chunks(filters, MAX_ACTIONS, user=user, now=now)
    skipped = {"scan": f"Only the newest {queries.SCAN_LIMIT:,} were searched."}
    return stream_export(
        ([serialize_entry(entry) for entry in chunk] for chunk in chunks),
        file_format,
        noun="actions",
        description=description,
        started_at=now,
        total=total,
        limit=MAX_ACTIONS,
        skipped=skipped if queries.is_truncated(filters, user=user, now=now) else {},
    )


def serialize_entry(entry: queries.AuditEntry) -> dict[str, Any]:
    """Return a masked entry for an export or the API."""
    action = entry.action
    with translation.override(None):
        description = describe(action)
    return {
        "id": action.pk,
        "at": format_time(action.at),
        "actor": action.actor,
        "actor_id": action.actor_id,
        "action": action.action,
        "description": mask_text(description),
        "letter": action.dead_letter_id and str(action.dead_letter_id),
        "group": action.group_id and str(action.group_id),
        "run": action.run_id and str(action.run_id),
        "message": action.message_id and str(action.message_id),
        "before": _mask_values(entry.before),
        "after": _mask_values(entry.after),
        "reason": mask_text(action.reason),
        "erased_at": format_time(action.erased_at),
        "ip_address": action.ip_address,
        "token_id": action.token_id or None,
        "token_name": mask_text(action.token_name) or None,
        "comment": mask_text(action.reason),  # `reason` is its older name.
    }


def _mask_values(text: str | None) -> RawJSON | None:
    return RawJSON(mask_json(text, is_complete=len(text) <= queries.MAX_JSON_LENGTH).text) if text else None
