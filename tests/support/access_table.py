"""The expected permissions and methods of every dashboard URL. A new URL needs an entry here."""

from dataclasses import dataclass
from typing import Literal

from deadletters.base import permissions
from deadletters.letters.actions import TRIAGE_PERMISSIONS

Kind = Literal["page", "fragment", "file", "action"]
"""The kind of response that a URL gives.

- "page": A full HTML page, or a redirect to one.
- "fragment": A part of a page, for htmx. A request without htmx leads to the full page.
- "file": A download, which is recorded in the audit log.
- "action": The result of a form that htmx may submit. htmx never gets a full page in response.
"""


@dataclass(frozen=True, kw_only=True)
class AccessRule:
    """The HTTP methods that a URL accepts, and the permissions that it requires.

    A user needs the view permission, and at least one of `permissions`.
    """

    permissions: tuple[str, ...]
    methods: tuple[str, ...]
    kind: Kind


def page(permission: str = permissions.VIEW) -> AccessRule:
    return AccessRule(permissions=(permission,), methods=("get", "head"), kind="page")


def form_page(*required: str) -> AccessRule:
    """Return the rule for a page whose form posts to its own URL."""
    return AccessRule(permissions=required, methods=("get", "head", "post"), kind="page")


def fragment() -> AccessRule:
    return AccessRule(permissions=(permissions.VIEW,), methods=("get", "head"), kind="fragment")


def download(permission: str = permissions.VIEW) -> AccessRule:
    return AccessRule(permissions=(permission,), methods=("get", "head"), kind="file")


def action(*required: str) -> AccessRule:
    return AccessRule(permissions=required, methods=("post",), kind="action")


def page_action(*required: str) -> AccessRule:
    """Return the rule for an action that htmx never submits, and that may return a full page."""
    return AccessRule(permissions=required, methods=("post",), kind="page")


NOTE_PERMISSIONS = (permissions.ADD_NOTE, permissions.TRIAGE)
"""Either permission is enough to add a note."""

ACCESS_RULES = {
    "overview": page(),
    "overview_section": page(),
    "health_notice": fragment(),
    "search": page(),
    "assigned_to_me": page(),
    "letter_list": page(),
    "letter_list_poll": fragment(),
    "letter_count": fragment(),
    "letter_list_export": download(),
    "letter_export": download(),
    "payload_download": page_action(permissions.REVEAL),
    "search_autocomplete": fragment(),
    "user_autocomplete": AccessRule(permissions=(permissions.TRIAGE,), methods=("get", "head"), kind="fragment"),
    "saved_view_create": page_action(permissions.VIEW),
    "saved_view_detail": page(),
    "saved_view_update": page_action(permissions.VIEW),
    "letter_reveal": AccessRule(permissions=(permissions.REVEAL,), methods=("get", "post"), kind="action"),
    "letter_detail": page(),
    "letter_status": fragment(),
    "bulk_confirm": form_page(*NOTE_PERMISSIONS, permissions.RECOVER),
    "bulk_apply": page_action(*NOTE_PERMISSIONS, permissions.RECOVER),
    "letter_row_action": action(permissions.RECOVER, permissions.TRIAGE),
    "letter_recover": action(permissions.RECOVER),
    "letter_add_note": action(*NOTE_PERMISSIONS),
    "letter_assign": action(*TRIAGE_PERMISSIONS),
    "payload_edit": form_page(permissions.EDIT_PAYLOAD),
    "payload_version": page(),
    "payload_restore": page_action(permissions.EDIT_PAYLOAD),
    "letter_purge": form_page(permissions.PURGE),
    "subject_rule_create": form_page(permissions.ADD_SUBJECT_RULE),
    "letter_set_status": action(*TRIAGE_PERMISSIONS),
    "group_list": page(),
    "group_rows": fragment(),
    "group_detail": page(),
    "group_triage": page_action(permissions.TRIAGE),
    "group_add_note": action(*NOTE_PERMISSIONS),
    "group_by_fingerprint": page(),
    "group_bulk_triage": page_action(permissions.TRIAGE),
    "group_merge": form_page(permissions.TRIAGE),
    "common_attributes": page(),
    "subject_list": page(),
    "affected_list": page(),
    "affected_export": download(),
    "subject_detail": page(),
    "subject_add_note": action(*NOTE_PERMISSIONS),
    "subject_recover": action(permissions.RECOVER),
    "subject_erase": form_page(permissions.PURGE),
    "note_delete": form_page(*NOTE_PERMISSIONS, permissions.PURGE),
    "run_list": page(),
    "run_create": page_action(permissions.RECOVER),
    "run_detail": page(),
    "letter_destination": form_page(permissions.EDIT_PAYLOAD),
    "run_destination": form_page(permissions.EDIT_PAYLOAD),
    "run_patch": form_page(permissions.EDIT_PAYLOAD),
    "run_preview": page(),
    "run_start": page_action(permissions.RECOVER),
    "run_action": page_action(permissions.RECOVER),
    "recovery_pause": page_action(permissions.RECOVER, permissions.TRIAGE),
    "recovery_resume": page_action(permissions.RECOVER, permissions.TRIAGE),
    "policy_list": page(),
    "recovery_interval": page_action(permissions.CHANGE_SCHEDULE),
    "policy_add": form_page(permissions.ADD_POLICY),
    "policy_edit": form_page(permissions.CHANGE_POLICY),
    "policy_move": page_action(permissions.CHANGE_POLICY),
    "policy_delete": form_page(permissions.DELETE_POLICY),
    "queue_overview": page(),
    "pause_create": page_action(permissions.TRIAGE),
    "pause_delete": page_action(permissions.TRIAGE),
    "blocked_stream_list": page(),
    "stream_unblock": page_action(permissions.TRIAGE),
    "destination_retry": page_action(permissions.RECOVER),
    "subscription_retire": form_page(permissions.TRIAGE),
    "worker_list": page(),
    "schedule_list": page(),
    "schedule_run": form_page(permissions.RECOVER),
    "source_list": page(),
    "source_add": page_action(permissions.ADD_SOURCE),
    "source_detail": page(),
    "source_rotate": page_action(permissions.CHANGE_SOURCE),
    "source_revoke": page_action(permissions.CHANGE_SOURCE),
    "source_remove": page_action(permissions.REMOVE_SOURCE),
    "message_list": page(),
    "message_detail": page(),
    "message_run_now": page_action(permissions.RECOVER),
    "message_stop": page_action(permissions.TRIAGE),
    "message_dead_letter": page_action(permissions.TRIAGE),
    "message_bulk_confirm": page_action(permissions.RECOVER, permissions.TRIAGE),
    "message_bulk_apply": page_action(permissions.RECOVER, permissions.TRIAGE),
    "audit_list": page(),
    "audit_export": download(),
}

PUBLIC_URLS = {"healthz", "readyz", "metrics"}
"""URLs that need no login."""

_VIEW = {permissions.VIEW}
_TRIAGE = {permissions.VIEW, permissions.TRIAGE}
_NOTE = {permissions.VIEW, permissions.ADD_NOTE}  # `TRIAGE` includes `ADD_NOTE`.
_RECOVER = {permissions.VIEW, permissions.RECOVER}
API_RULES = {
    "letter_list": {"GET": _VIEW},
    "letter_detail": {"GET": _VIEW, "PATCH": _TRIAGE},
    "letter_recover": {"POST": _RECOVER},
    "letter_notes": {"GET": _VIEW, "POST": _NOTE},
    "group_list": {"GET": _VIEW},
    "group_detail": {"GET": _VIEW, "PATCH": _TRIAGE},
    "group_notes": {"GET": _VIEW, "POST": _NOTE},
    "subject_list": {"GET": _VIEW},
    "subject_notes": {"GET": _VIEW, "POST": _NOTE},
    "subject_erasure": {"POST": {*_VIEW, permissions.PURGE}},
    "run_list": {"GET": _VIEW, "POST": _RECOVER},
    "run_detail": {"GET": _VIEW},
    "run_items": {"GET": _VIEW},
    "run_preview": {"GET": _VIEW},
    "run_start": {"POST": _RECOVER},
    "pause_list": {"GET": _VIEW},
    "recovery_pause": {"POST": _RECOVER},
    "recovery_resume": {"POST": _RECOVER},
    "queue_pause": {"POST": _TRIAGE},
    "queue_resume": {"POST": _TRIAGE},
    "run_pause": {"POST": _RECOVER},
    "run_resume": {"POST": _RECOVER},
    "run_end_wait": {"POST": _RECOVER},
    "run_stop": {"POST": _RECOVER},
    "audit_list": {"GET": _VIEW},
    "source_list": {"GET": _VIEW},
    "source_letters": {"POST": {permissions.REPORT}},
    "receipts": {"POST": {permissions.REPORT}},
    "schema": {"GET": set()},
}
"""The permissions that each method of an API URL requires. A request needs a token, and all of these permissions."""
WORKER_API_RULES = {f"worker_{name}": {"POST"} for name in ("records", "claims", "heartbeats", "checks")}
"""The methods of the API URLs for other services' workers. These accept only a source's token, not a user's."""
