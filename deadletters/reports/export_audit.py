"""The export of the audit as JSON Lines or CSV: masked, bounded, and an operator action itself."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from django.core.exceptions import ValidationError
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit import queries as reads
from deadletters.audit.descriptions import describe
from deadletters.audit.log import authorize
from deadletters.audit.queries import AuditEntry
from deadletters.core import permissions
from deadletters.filters import AuditFilter
from deadletters.models import OperatorAction
from deadletters.parsing.masked_json import dump_json, mask_json
from deadletters.reports.export_letters import ExportFormat, ListExport, csv_cell, csv_rows, ending
from queues.core.redaction import mask_text

MAX_ACTIONS = 100_000
"""Actions of one export."""


def export_actions(*, filters: AuditFilter, form: ExportFormat, user: Any, now: datetime) -> ListExport:
    """Export the actions that the filter names up to `now`, the newest first, at most MAX_ACTIONS.

    Raises PermissionDenied, ValidationError.
    """
    by = authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export begins with the newest action; leave “after” out."))
    until = filters.times(now)[1]
    frozen = filters if until is not None and until <= now else replace(filters, until=now.isoformat())
    matching = reads.count_entries(frozen, MAX_ACTIONS, now=now)
    with translation.override(None):
        words = mask_text(filters.describe())
    log.record(actor=by, action="export", after={"form": str(form), "filter": words, "actions": matching})
    cut_to = reads.SCAN_LIMIT if reads.is_truncated(frozen, now) else None
    export = ListExport(words=words, began_at=now, matching=matching, cut_to=cut_to, lines=iter(()))
    return replace(export, lines=_WRITERS[form](export, reads.iter_chunks(frozen, MAX_ACTIONS, now=now)))


def _json_lines(export: ListExport, chunks: Iterator[Sequence[AuditEntry]]) -> Iterator[str]:
    head = {"filter": export.words, "began_at": export.began_at.isoformat(), "actions": export.matching}
    yield dump_json({"export": head}) + "\n"
    count = 0
    for chunk in chunks:
        yield "".join(dump_json(_columns(row)) + "\n" for row in chunk)
        count += len(chunk)
    yield dump_json({"end": {"actions": count, "said": _ending(export, count)}}) + "\n"


def _csv(export: ListExport, chunks: Iterator[Sequence[AuditEntry]]) -> Iterator[str]:
    count = 0
    for chunk in chunks:
        rows = [_columns(row) for row in chunk]
        heading = [] if count else [list(rows[0])]
        texts = ([csv_cell(getattr(value, "text", value)) for value in row.values()] for row in rows)
        yield csv_rows([*heading, *texts])
        count += len(chunk)
    yield csv_rows([[csv_cell(f"# {_ending(export, count)}")]])


_WRITERS: Mapping[ExportFormat, Callable[[ListExport, Iterator[Sequence[AuditEntry]]], Iterator[str]]] = {
    ExportFormat.JSON_LINES: _json_lines,
    ExportFormat.CSV: _csv,
}


def _ending(export: ListExport, count: int) -> str:
    return ending(export, count, noun="actions", most=MAX_ACTIONS)


def _columns(row: AuditEntry) -> dict[str, Any]:
    action = row.action
    return {
        "id": action.pk,
        "at": action.at.astimezone(UTC).isoformat(),
        "actor": action.actor,
        "actor_id": action.actor_id,
        "action": action.action,
        "said": _said(action),
        "letter": _id(action.dead_letter_id),
        "group": _id(action.group_id),
        "run": _id(action.run_id),
        "message": _id(action.message_id),
        "before": _values(row.before),
        "after": _values(row.after),
        "reason": mask_text(action.reason),
    }


def _id(value: object) -> str | None:
    return None if value is None else str(value)


def _values(text: str | None) -> Any:
    return None if text is None else mask_json(text, max_characters=reads.MAX_JSON_LENGTH)


@translation.override(None)
def _said(action: OperatorAction) -> str:
    return mask_text(describe(action))
