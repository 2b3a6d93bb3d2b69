"""Admins for recovery runs, their items, builds and policy update jobs."""

from django.contrib import admin

from deadletters.admin.base import ReadOnlyAdmin
from deadletters.admin.columns import (
    group_link,
    letter_link,
    run_link,
)
from deadletters.models import Generation, PolicyUpdateJob, RecoveryItem, RecoveryRun
from deadletters.recovery.queries.replays import summarize_build
from queues.admin.base import MAX_LINE, masked, masked_json


@admin.register(RecoveryRun)
class RecoveryRunAdmin(ReadOnlyAdmin):
    """Read-only. Runs are started, paused and stopped in the dashboard."""

    deferred_fields = ("scope", "plan", "patch")
    search_fields = ("run_id", "group_id")
    ordering = ("-created_at", "-run_id")
    list_display = (
        "run_id", "kind", "state", masked("scope_label", "scope", limit=MAX_LINE), "actor", "snapshot_size",
        "created_at", "finished_at",
    )  # fmt: skip
    detail_fields = (
        "run_id", "kind", "state", masked("scope_label", "scope"), masked_json("scope", "scope (JSON)"),
        masked_json("plan"), group_link, "generation", "actor", masked("reason"),
        "patched_by", "created_at", "starts_at",
        "snapshot_at", "snapshot_size", "recent_failure_count", "started_at", "finished_at", "batch",
        masked("stop_message", "stop reason"),
        "dispatched_at", "failing_since",
    )  # fmt: skip


@admin.register(RecoveryItem)
class RecoveryItemAdmin(ReadOnlyAdmin):
    search_fields = ("item_id", "run", "dead_letter_id")
    ordering = ("-item_id",)
    list_display = ("item_id", "run_id", "dead_letter_id", "state", "is_canary", "sent_at", "ended_at")
    detail_fields = (
        "item_id", run_link, letter_link, "position", "stream_id", "state", "is_canary", "cycle",
        "row_version", "fingerprint", "fingerprint_version", "sent_at", "deadline_at", "delayed_until", "ended_at",
        masked("reason_message", "reason"),
    )  # fmt: skip


@admin.register(Generation)
class GenerationAdmin(ReadOnlyAdmin):
    search_fields = ("service",)
    ordering = ("-first_seen_at", "-id")
    list_display = ("service", "build", "first_seen_at", "last_seen_at", "replay_started_at", "replay_ended_at")
    detail_fields = (*list_display, "types", "perspectives", "replayed")

    @admin.display(description="replayed")
    def replayed(self, generation: Generation) -> str:
        result = summarize_build(generation)
        by_state = ", ".join(f"{count:,} {state.replace('_', ' ')}" for state, count in result.totals.items() if count)
        return f"{result.groups:,} groups, {result.letters:,} letters" + (f": {by_state}" if by_state else "")


@admin.register(PolicyUpdateJob)
class PolicyUpdateJobAdmin(ReadOnlyAdmin):
    """Pending jobs that apply a changed policy or group to existing letters. The list is usually empty."""

    search_fields = ("group_id",)
    ordering = ("-id",)
    list_display = ("id", "cause", "failure_reason", "group_id", "requested_at", "cursor_at")
