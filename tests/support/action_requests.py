"""Build a valid request for every POST endpoint, for tests that check one rule across all actions.

`REQUEST_BUILDERS` maps a URL name to a builder. A builder takes a signed-in test client (`page`) and a letter, creates
any other rows that the endpoint needs, and returns the `(url, data)` to post. If an action has several steps, such as a
preview and a confirmation, the builder submits all but the last.
"""

from uuid import uuid4

from deadletters.base.digests import get_digest, get_sort_salt
from deadletters.connectors.remote.tokens import issue_token
from deadletters.groups import rollup
from deadletters.lifecycle.pauses import get_recovery_pauses
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    OperatorAction,
    RecoveryRun,
    RemoteSource,
    SavedView,
    SourceToken,
)
from deadletters.recovery import pausing
from queues.models import Destination, Perspective, Stream
from tests.support.factories import NOON, create_letter, create_run, create_user
from tests.support.html import get_form_data, select_one
from tests.support.letter_page import get_hidden_fields
from tests.support.urls import get_url, message_id

EXPORTS = ("letter_list_export", "letter_export", "audit_export", "affected_export")
"""GET endpoints that are audited because they export data."""


def letter_request(name, /, **data):
    """Return a request builder for the URL `name`. The request has `data` and the hidden fields of a letter's form."""

    def build(_page, letter):
        return get_url(name), {**get_hidden_fields(name, letter), **data}

    return build


def group_request(name, /, **data):
    """Return a request builder for the URL `name`, which acts on the only failure group in the database."""

    def build(_page, _letter):
        return get_url(name), {"row_version": FailureGroup.objects.get().row_version, **data}

    return build


def group_bulk_request(page, _letter):
    selection = select_one(page.get(get_url("group_list")), "[name=groups]")["value"]
    return get_url("group_bulk_triage"), {"action": "assign", "groups": selection}


def group_merge_request(page, _letter):
    create_letter(error="endless loop")
    rollup.roll_up()
    group_ids = "".join(group.pk.hex for group in FailureGroup.objects.all())
    url = f"{get_url('group_merge')}?ids={group_ids}"
    return url, get_form_data(page.get(url))


def message_request(name, /, **data):
    """Return a request builder for the URL `name`. The request has the fields of an action on a queued message."""

    def build(_page, _letter):
        digest = get_digest(1, False)  # The form expects this for a message that is in cycle 1 and is not stopped.
        return get_url(name), {"reason": "endless loop", "digest": digest, **data}

    return build


def message_bulk_request(page, _letter):
    confirmation = page.post(
        get_url("message_bulk_confirm"), {"action": "dead_letter", "scope": "selected", "message": message_id()}
    )
    return get_url("message_bulk_apply"), get_form_data(confirmation, "#bulk-confirm") | {"reason": "endless loop"}


def restore_request(_page, _letter):
    url = get_url("payload_restore")
    return url, {"reason": "it was right", **get_hidden_fields("payload_restore", DeadLetter.objects.get())}


def edit_request(page, letter):
    url = get_url("payload_edit")
    form_selector = "main form:has([name=payload])"
    changes = {"payload": '{"city": "Bonn"}', "reason": "the city"}
    initial_data = get_form_data(page.get(url), form_selector)
    preview = page.post(url, {**initial_data, **changes, "step": "preview"}, follow=True)
    return url, {**get_form_data(preview, form_selector), **changes, "step": "save"}


def bulk_request(page, letter):
    confirmation = page.post(get_url("bulk_confirm"), {"action": "hold", "scope": "selected", "letter": letter.pk})
    return get_url("bulk_apply"), get_form_data(confirmation, "#bulk-confirm")


def row_request(_page, letter):
    return get_url("letter_row_action"), {"action": "hold", "row_version": letter.row_version}


def run_request(name, /, **data):
    """Return a request builder for the URL `name`, which acts on a recovery run. The run is created if necessary."""

    def build(_page, letter):
        run = RecoveryRun.objects.first() or create_run([letter])
        return get_url(name), {"row_version": run.row_version, "count": "1", **data}

    return build


def run_pause_request(page, letter):
    build_start_request = run_request("run_start", canary="0")
    page.post(*build_start_request(page, letter))
    return get_url("run_action"), {"action": "pause"}


def recovery_resume_request(_page, _letter):
    RemoteSource.objects.create(name="billing")
    pausing.pause(user=create_user("vera", "Operators"), sources=["billing"])
    return "/runs/resume", {"paused_at": get_recovery_pauses().get().paused_at.isoformat()}


def stream_request(_page, letter):
    stream = uuid4()
    Stream.objects.create(queue="wh_inbox", stream_id=stream, due_at=NOON, held_by=letter.pk)
    return "/queues/streams/unblock", {"queue": "wh_inbox", "stream": str(stream), "letter": str(letter.pk)}


def destination_request(_page, _letter):
    Destination.objects.create(name="bank", state="open", failures=4, opened_at=NOON, retry_at=NOON)
    return "/queues/destinations/retry", {"name": "bank"}


def retire_request(_page, _letter):
    Perspective.objects.create(key="removed", names=["removed"])
    return "/queues/retire", {"digest": get_digest(get_sort_salt(), "removed", ""), "reason": "no longer needed"}


def view_request(page, _letter):
    page.post("/letters/views", {"name": "night", "query": "status=open"})
    return f"/letters/views/{SavedView.objects.get().pk}/change", {"name": "day"}


def revoke_request(_page, _letter):
    url = get_url("source_revoke")
    issue_token(RemoteSource.objects.get())
    return url, {"token_id": SourceToken.objects.get().pk}


def policy_add_request(page, letter):
    url = get_url("policy_add")
    data = get_form_data(page.get(url)) | {"source": letter.source_table, "message_type": letter.message_type}
    return url, get_form_data(page.post(url, data))


def policy_edit_request(page, _letter):
    url = get_url("policy_edit")
    return url, get_form_data(page.get(url)) | {"name": "night shift"}


REQUEST_BUILDERS = {
    "letter_recover": letter_request("letter_recover"),
    "letter_add_note": letter_request("letter_add_note", text="called the bank"),
    "letter_row_action": row_request,
    "letter_assign": letter_request("letter_assign", owner="vera"),
    "subject_recover": letter_request("subject_recover"),
    "subject_add_note": letter_request("subject_add_note", text="refunded"),
    "letter_set_status": letter_request("letter_set_status", decision="hold"),
    "letter_reveal": letter_request("letter_reveal", field="bytes", reason="chargeback"),
    "payload_download": letter_request("payload_download", reason="chargeback"),
    "payload_edit": edit_request,
    "payload_restore": restore_request,
    "letter_purge": letter_request("letter_purge", reason="erasure request"),
    "subject_rule_create": lambda _page, _letter: (
        get_url("subject_rule_create"),
        {"expression": "body.order_id", "subject_type": "order", "scope": "source"},
    ),
    "subject_erase": lambda _page, _letter: (get_url("subject_erase"), {"count": "1", "reason": "request"}),
    "bulk_apply": bulk_request,
    "group_triage": group_request("group_triage", action="assign", owner="vera"),
    "group_add_note": group_request("group_add_note", text="called the bank"),
    "note_delete": lambda _page, _letter: (get_url("note_delete"), {}),
    "run_create": lambda _page, letter: ("/runs/prepare", {"scope": "selected", "letter": [str(letter.pk)]}),
    "group_bulk_triage": group_bulk_request,
    "group_merge": group_merge_request,
    "run_start": run_request("run_start", canary="0"),
    "letter_destination": lambda _page, letter: (get_url("letter_destination"), {"row_version": letter.row_version}),
    "run_destination": run_request("run_destination"),
    "run_patch": run_request("run_patch", patch='[{"op": "remove", "path": "/a"}]', step="save"),
    "run_action": run_pause_request,
    "recovery_pause": lambda _page, _letter: ("/runs/pause", {"targets": "recovery", "reason": "deploying"}),
    "recovery_resume": recovery_resume_request,
    "recovery_interval": lambda _page, _letter: ("/policies/interval", {"every": "5", "period": "minutes"}),
    "policy_add": policy_add_request,
    "policy_edit": policy_edit_request,
    "policy_move": lambda _page, _letter: (get_url("policy_move"), {"direction": "up"}),
    "policy_delete": lambda _page, _letter: (get_url("policy_delete"), {}),
    "pause_create": lambda _page, _letter: ("/queues/pause", {"scope": "inbox", "reason": "deploying"}),
    "pause_delete": message_request("pause_delete"),
    "stream_unblock": stream_request,
    "destination_retry": destination_request,
    "subscription_retire": retire_request,
    "schedule_run": lambda _page, _letter: (get_url("schedule_run"), {"version": 0}),
    "message_run_now": message_request("message_run_now"),
    "message_stop": message_request("message_stop"),
    "message_dead_letter": message_request("message_dead_letter"),
    "message_bulk_apply": message_bulk_request,
    "source_add": lambda _page, _letter: ("/sources/add", {"name": "billing"}),
    "source_rotate": lambda _page, _letter: (get_url("source_rotate"), {"grace_hours": 1, "newest_token_id": 0}),
    "source_revoke": revoke_request,
    "source_remove": lambda _page, _letter: (get_url("source_remove"), {"reason": "retired"}),
    "saved_view_create": lambda _page, _letter: ("/letters/views", {"name": "night", "query": "status=open"}),
    "saved_view_update": view_request,
}


DOWNLOADS = {"payload_download", "letter_reveal", "source_add", "source_rotate", "subject_erase"}
"""Actions that return data instead of redirecting."""


def prepare_request(page, name):
    """Create the rows that the endpoint `name` needs. Return `((url, data), number of audit entries so far)`."""
    letter = create_letter(subjects=[("order", "42")])
    rollup.roll_up()
    url_and_data = REQUEST_BUILDERS[name](page, letter)
    return url_and_data, OperatorAction.objects.count()
