"""Serialize groups, subjects and recovery runs as masked JSON values, for the API and the command line."""

from collections.abc import Mapping
from typing import Any

from deadletters.filters import STATUSES
from deadletters.groups.queries.group_rows import GroupRow
from deadletters.letters.descriptions import described
from deadletters.models import RecoveryItem, RecoveryRun
from deadletters.recovery.waits import Wait
from deadletters.reports.export_formats import format_time
from deadletters.reports.export_letters import DISPOSITION_NAMES
from deadletters.subjects.listing import SubjectRow
from queues.masking.text import mask_subject, mask_text


def serialize_group(row: GroupRow) -> dict[str, Any]:
    """Serialize a group with its letter counts by status."""
    group = described(row.group)
    texts = {
        "title": group.title,
        "message": group.sample_message,
        "location": group.location,
        "type": group.message_type,
        "fixed_in_build": group.fixed_in_generation,
        "muted_until_build": group.muted_until_generation,
        "ticket": group.ticket,
        "runbook": group.runbook,
    }
    return {
        "group_id": str(group.pk),
        "version": group.row_version,
        **{name: text and mask_text(text) for name, text in texts.items()},
        "state": group.state,
        "disposition": DISPOSITION_NAMES[group.operator_disposition],
        "owner": group.owner,
        "muted_until_count": group.muted_until_count,
        **_serialize_times(group, "muted_until"),
        **_serialize_times(row, "first_seen_at", "last_seen_at"),
        "letters": _serialize_counts(row.by_status),
        "active_run_id": row.active_run_id and str(row.active_run_id),
    }


def serialize_subject(row: SubjectRow) -> dict[str, Any]:
    """Serialize a subject with its letter counts by status."""
    return {
        "type": mask_text(row.type),
        "id": mask_subject(row.type, row.id),
        "letters": _serialize_counts(row.by_status),
    }


def serialize_run(run: RecoveryRun, totals: Mapping[str, int]) -> dict[str, Any]:
    """Serialize a run, given its item counts by state."""
    return {
        "run_id": str(run.run_id),
        "version": run.row_version,
        "kind": run.kind,
        "state": run.state,
        "scope": mask_text(run.scope_label),
        "by": run.actor,
        "comment": mask_text(run.reason),
        "reason": mask_text(run.reason),  # The older name of `comment`.
        "letters": run.snapshot_size,
        "totals": dict(totals),
        "warnings": [mask_text(warning) for warning in run.warnings],
        "stop_reason": run.stop_reason,
        "stop_message": mask_text(run.stop_message),
        "plan": run.plan,
        "group_id": run.group_id and str(run.group_id),
        "build": run.generation,
        "probes": run.probe_count,
        **_serialize_times(run, "created_at", "snapshot_at", "starts_at", "started_at", "finished_at"),
    }


def serialize_run_status(run: RecoveryRun, totals: Mapping[str, int], wait: Wait | None) -> dict[str, Any]:
    """Serialize a run together with what it is waiting for."""
    waiting_for = wait and {
        "kind": wait.kind.value,
        "message": mask_text(wait.describe()),
        "can_end": wait.can_end,
        "letters": wait.count,
        "dead_letter_ids": [str(letter_id) for letter_id in wait.letter_ids],
        **_serialize_times(wait, "since", "until", "next_send_at"),
    }
    return {**serialize_run(run, totals), "waiting_for": waiting_for}


def serialize_item(item: RecoveryItem) -> dict[str, Any]:
    """Serialize the outcome of one letter in a run."""
    return {
        "dead_letter_id": str(item.dead_letter_id),
        "state": item.state,
        "reason": item.reason,
        "reason_message": mask_text(item.reason_message),
        "is_canary": item.is_canary,
        "stream_id": item.stream_id and str(item.stream_id),
        **_serialize_times(item, "sent_at", "deadline_at", "delayed_until", "ended_at"),
    }


def _serialize_counts(by_status: Mapping[int, int]) -> dict[str, int]:
    return {name: int(by_status.get(status, 0)) for name, status in STATUSES.items()}


def _serialize_times(instance: object, *names: str) -> dict[str, str | None]:
    return {name: format_time(getattr(instance, name)) for name in names}
