"""Recovery runs with their items, and the builds that were deployed."""

from django.contrib import admin
from django.urls import NoReverseMatch, reverse
from django.utils.html import format_html

from deadletters.admin.base import ReadOnlyAdmin, group_of, letter_of, run_of
from deadletters.models import Generation, PolicyUpdateJob, RecoveryItem, RecoveryRun
from deadletters.recovery.queries.replays import summarize_build
from queues.admin.base import EMPTY, MAX_LINE, masked, masked_json


@admin.display(description="page")
def page_of(run: RecoveryRun) -> str:
    """Link to the page on which the run is started, paused and stopped."""
    try:
        address = reverse("deadletters:run_detail", args=[run.run_id])
    except NoReverseMatch:  # a host without the pages
        return EMPTY
    return format_html('<a href="{}">look at it, start, pause or stop it</a>', address)


@admin.register(RecoveryRun)
class RecoveryRunAdmin(ReadOnlyAdmin):
    """Runs; `scope` may list thousands of ids, so that a list never reads it."""

    heavy = ("scope", "plan")
    searched = ("run_id", "group_id")
    ordering = ("-created_at", "-run_id")
    list_display = (
        "run_id", "kind", "state", masked("scope_label", "scope", limit=MAX_LINE), "actor", "snapshot_size",
        "created_at", "finished_at",
    )  # fmt: skip
    columns = (
        "run_id", "kind", "state", masked("scope_label", "scope"), masked_json("scope", "scope as asked for"),
        masked_json("plan"), group_of, "generation", "actor", "reason", "approved_by", "created_at", "starts_at",
        "snapshot_at", "snapshot_size", "fresh_count", "started_at", "finished_at", "wave", "stop_reason",
        "dispatched_at", page_of,
    )  # fmt: skip


@admin.register(RecoveryItem)
class RecoveryItemAdmin(ReadOnlyAdmin):
    searched = ("item_id", "run", "dead_letter_id")
    ordering = ("-item_id",)
    list_display = ("item_id", "run_id", "dead_letter_id", "state", "is_canary", "sent_at", "ended_at")
    columns = (
        "item_id", run_of, letter_of, "place", "stream_id", "state", "is_canary", "is_next", "cycle",
        "row_version", "fingerprint", "fingerprint_version", "sent_at", "deadline_at", "delayed_until", "ended_at",
        masked("why"),
    )  # fmt: skip


@admin.register(Generation)
class GenerationAdmin(ReadOnlyAdmin):
    searched = ("service",)
    ordering = ("-first_seen_at", "-id")
    list_display = ("service", "build", "first_seen_at", "last_seen_at", "replay_begun_at", "replay_ended_at")
    columns = (*list_display, "types", "perspectives", "replayed")

    @admin.display(description="replayed")
    def replayed(self, generation: Generation) -> str:
        """Say how many groups and letters the build replayed, and how those ended."""
        result = summarize_build(generation)
        by_state = ", ".join(f"{n:,} {state.replace('_', ' ')}" for state, n in result.totals.items() if n)
        return f"{result.groups:,} groups, {result.letters:,} letters" + (f": {by_state}" if by_state else "")


@admin.register(PolicyUpdateJob)
class RecoveryPassAdmin(ReadOnlyAdmin):
    """Walks that bring letters in line with a policy or group that changed; none, most of the time."""

    searched = ("group_id",)
    ordering = ("-id",)
    list_display = ("id", "cause", "failure_reason", "group_id", "requested_at", "cursor_at")
