"""Who may reach each URL of the pages, with which methods, and what answers there: the one table of it.

What a test expects is worked out from this table and from the permissions of the groups, never from what was seen.
"""

from dataclasses import dataclass
from typing import Literal

from deadletters.core import permissions as access

Kind = Literal["page", "fragment", "file", "action"]
"""A fragment is a part of a page for htmx; a browser that asks for one is sent to the page."""


@dataclass(frozen=True, kw_only=True)
class AccessRule:
    """A URL: the permissions of which it needs one, the methods that it answers and what it is."""

    permissions: tuple[str, ...]
    methods: tuple[str, ...]
    kind: Kind


def page(permission: str = access.VIEW) -> AccessRule:
    return AccessRule(permissions=(permission,), methods=("get", "head"), kind="page")


def form(permission: str) -> AccessRule:
    """Return an entry for a page whose form is sent to itself."""
    return AccessRule(permissions=(permission,), methods=("get", "head", "post"), kind="page")


def fragment() -> AccessRule:
    return AccessRule(permissions=(access.VIEW,), methods=("get", "head"), kind="fragment")


def file(permission: str = access.VIEW) -> AccessRule:
    return AccessRule(permissions=(permission,), methods=("get", "head"), kind="file")


def action(*permissions: str) -> AccessRule:
    return AccessRule(permissions=permissions, methods=("post",), kind="action")


def sent_whole(permission: str) -> AccessRule:
    """Return an entry for an action whose form is never sent by htmx, and which answers with a page."""
    return AccessRule(permissions=(permission,), methods=("post",), kind="page")


ACCESS_RULES = {
    "overview": page(),
    "overview_section": page(),
    "letter_list": page(),
    "letter_new_count": fragment(),
    "letter_selected_rows": fragment(),
    "letter_count": fragment(),
    "letter_list_export": file(),
    "letter_export": file(),
    "payload_download": sent_whole(access.REVEAL),
    "search_autocomplete": fragment(),
    "user_autocomplete": AccessRule(permissions=(access.TRIAGE,), methods=("get", "head"), kind="fragment"),
    "saved_view_create": sent_whole(access.VIEW),
    "saved_view_detail": page(),
    "saved_view_update": sent_whole(access.VIEW),
    "letter_reveal": AccessRule(permissions=(access.REVEAL,), methods=("get", "post"), kind="action"),
    "letter_detail": page(),
    "letter_status": fragment(),
    "bulk_confirm": form(access.TRIAGE),
    "bulk_apply": sent_whole(access.TRIAGE),
    "letter_row": fragment(),
    "letter_row_action": action(access.RECOVER, access.TRIAGE),
    "letter_recover": action(access.RECOVER),
    "letter_add_note": action(access.TRIAGE),
    "letter_triage": action(access.TRIAGE),
    "payload_edit": form(access.EDIT_PAYLOAD),
    "payload_version": page(),
    "payload_restore": sent_whole(access.EDIT_PAYLOAD),
    "letter_purge": form(access.PURGE),
    "letter_set_status": action(access.TRIAGE),
    "group_list": page(),
    "group_rows": fragment(),
    "group_detail": page(),
    "group_triage": action(access.TRIAGE),
    "group_add_note": action(access.TRIAGE),
    "group_by_fingerprint": page(),
    "group_menu": page(),
    "group_action": action(access.TRIAGE),
    "subject_list": page(),
    "subject_detail": page(),
    "run_list": page(),
    "run_create": sent_whole(access.RECOVER),
    "run_detail": page(),
    "run_status": fragment(),
    "run_preview": page(),
    "run_start": action(access.RECOVER),
    "run_action": action(access.RECOVER),
    "queue_overview": page(),
    "pause_create": action(access.TRIAGE),
    "pause_delete": action(access.TRIAGE),
    "blocked_stream_list": page(),
    "stream_unblock": action(access.TRIAGE),
    "destination_list": page(),
    "destination_retry": action(access.TRIAGE),
    "worker_list": page(),
    "message_list": page(),
    "message_detail": page(),
    "message_status": fragment(),
    "message_run_now": action(access.RECOVER),
    "message_stop": action(access.TRIAGE),
    "message_dead_letter": action(access.TRIAGE),
    "audit_list": page(),
    "audit_export": file(),
}

PUBLIC_URLS = {"healthz", "readyz"}
"""Without a permission: the patterns are there with DEBUG only, and a probe has no session."""
