"""Admins for user activity: the audit log, notes, saved views and page visits."""

from django.contrib import admin

from deadletters.admin.base import ReadOnlyAdmin
from deadletters.admin.columns import (
    group_link,
    letter_link,
    run_link,
)
from deadletters.models import LastVisit, Note, OperatorAction, SavedView
from queues.admin.base import MAX_LINE, masked, masked_json


@admin.register(OperatorAction)
class OperatorActionAdmin(ReadOnlyAdmin):
    search_fields = ("dead_letter_id", "group_id", "run_id")
    ordering = ("-at", "-id")
    list_display = ("at", "actor", "action", "dead_letter_id", "group_id", masked("reason", limit=MAX_LINE))
    detail_fields = (
        "at", "actor", "actor_id", "action", letter_link, group_link, run_link, masked_json("before"),
        masked_json("after"), masked("reason"),
    )  # fmt: skip


@admin.register(Note)
class NoteAdmin(ReadOnlyAdmin):
    search_fields = ("dead_letter", "group")
    ordering = ("-id",)
    list_display = ("written_at", "author", "dead_letter_id", "group_id", masked("text", limit=MAX_LINE))
    detail_fields = ("written_at", "author", letter_link, group_link, masked("text"))


@admin.register(SavedView)
class SavedViewAdmin(ReadOnlyAdmin):
    search_fields = ("owner_id",)
    ordering = ("-id",)
    list_display = ("name", "page", "owner", "is_shared", "created_at")


@admin.register(LastVisit)
class LastVisitAdmin(ReadOnlyAdmin):
    search_fields = ("visitor_id",)
    ordering = ("-id",)
    list_display = ("visitor_id", "page", "seen_at", "previous_at")
