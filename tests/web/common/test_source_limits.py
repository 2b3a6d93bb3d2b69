"""Permissions that auth groups limit to sources, in every interface."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.backends import BaseBackend
from django.contrib.auth.models import Group, Permission, User
from django.core.exceptions import PermissionDenied
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Letters, Matching
from deadletters.base.permissions import EDIT_PAYLOAD, PURGE, RECOVER, TRIAGE, VIEW
from deadletters.base.source_permissions import SourceDenied, get_allowed_sources
from deadletters.contents.payloads.patches import Patch
from deadletters.contrib.alerts.conditions import find_spikes
from deadletters.contrib.alerts.models import AlertRule
from deadletters.groups import merging, rollup
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.live_queues import pauses
from deadletters.live_queues import services as message_services
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    LegalHold,
    OperatorAction,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RemoteSource,
    SavedView,
    SourceLimit,
)
from deadletters.notes import services as note_services
from deadletters.recovery import services as runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.letter_waits import get_wait
from deadletters.recovery.restores import release_backup
from deadletters.web.overview.backlog import get_backlog
from queues.core.sources import PERSPECTIVES
from queues.models import SourcePause
from tests.support import shell
from tests.support.access_table import API_RULES
from tests.support.action_requests import REQUEST_BUILDERS, prepare_request
from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.api import APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_letter, create_run, create_user
from tests.support.html import get_form_data, get_links, get_text, select
from tests.support.policy_forms import submit
from tests.support.protocol import RemoteWorker
from tests.support.rows import insert_row
from tests.support.teams import join
from tests.support.urls import get_url

pytestmark = [pytest.mark.essential, pytest.mark.django_db, pytest.mark.usefixtures("woken")]

INBOX, OUTBOX = "wh_inbox", "wh_outbox"
HOLD, RELEASE = {"operator_disposition": Disposition.HOLD_INDEFINITELY}, {"operator_disposition": Disposition.NONE}
FIXED = {"state": "fixed", "fixed_in_generation": "build-2"}
MUTE = {"muted_until": timezone.now() + timedelta(days=1)}


def join_others(user: User) -> User:
    """Give a user every permission for another source, and only the view permission for the samples' sources."""
    return join(join(user, ["payroll"]), [INBOX, OUTBOX, "billing", "shop"], VIEW)


@pytest.fixture
def member() -> User:
    """A user with every permission for the inbox."""
    return join(create_user("ines", is_staff=True), [INBOX])


def create_in_group(source: str, fingerprint: str = "a" * 16, **fields) -> DeadLetter:
    letter = create_letter(
        source_table=source, error_fingerprint=fingerprint, error_fingerprint_version=2, subjects=[("order", "42")],
        **fields,
    )  # fmt: skip
    rollup.roll_up()
    return letter


def get_group(letter: DeadLetter) -> FailureGroup:
    return FailureGroup.objects.get(fingerprints__fingerprint=letter.error_fingerprint)


def get_restriction(letter: DeadLetter) -> str | None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT restriction FROM deadletters_get_restriction(%s, now())", [letter.pk])
        return cursor.fetchone()[0]


class RecoverBackend(BaseBackend):
    def has_perm(self, user_obj, perm, obj=None):
        return perm == RECOVER


def test_each_permission_has_the_sources_of_the_groups_that_hold_it(stranger):
    user = join(join(join(stranger, ["a"], TRIAGE, RECOVER), ["b"], TRIAGE, EDIT_PAYLOAD), None, VIEW)

    assert get_allowed_sources(user, TRIAGE).names == {"a", "b"}
    assert get_allowed_sources(user, RECOVER).names == {"a"}
    assert not get_allowed_sources(user, RECOVER, EDIT_PAYLOAD)
    assert not get_allowed_sources(user, PURGE)
    assert get_allowed_sources(user, VIEW).is_all


@pytest.mark.parametrize("grant", ["superuser", "direct", "group", "backend"])
def test_any_other_grant_is_unlimited(member, settings, grant):
    if grant == "superuser":
        User.objects.update(is_superuser=True)
    elif grant == "direct":
        member.user_permissions.add(Permission.objects.get(codename="recover"))
    elif grant == "group":
        join(member, None, RECOVER)
    else:
        settings.AUTHENTICATION_BACKENDS = [*settings.AUTHENTICATION_BACKENDS, f"{__name__}.RecoverBackend"]
    user = User.objects.get(pk=member.pk)

    assert get_allowed_sources(user, RECOVER).is_all
    assert get_allowed_sources(user, PURGE).is_all == (grant == "superuser")


def test_the_inbox_includes_messages_that_were_rejected_on_receipt(member):
    assert get_allowed_sources(member, RECOVER).names == {INBOX, "broker"}


def test_limit_without_sources_allows_none(stranger):
    user = join(stranger, [])

    with pytest.raises(SourceDenied):
        services.recover(dead_letter_id=create_letter().pk, user=user)


# `test_audited.py` checks that REQUEST_BUILDERS has every URL that changes anything.
WITHOUT_SOURCES = {"saved_view_create", "saved_view_update", "recovery_pause"}  # A pause covers the user's own.
NEED_EVERY_SOURCE = {"subject_erase", "source_add", "recovery_interval"}


@pytest.mark.sweep
@pytest.mark.parametrize("name", [name for name in REQUEST_BUILDERS if name not in WITHOUT_SOURCES])
def test_page_action_needs_its_permission_for_the_source(signed_in, admin_client, stranger, name):
    (url, data), _count = prepare_request(admin_client, name)
    RecoveryRun.objects.update(sources=[INBOX])
    client, before = signed_in(join_others(stranger)), table_checksums()

    response = client.post(url, data)

    assert response.status_code == 403
    assert "payroll" in get_text(response, "main")
    assert table_checksums() == before
    assert list(OperatorAction.objects.filter(actor="sam").values_list("action", flat=True)) == ["denied"]

    join(stranger, [INBOX, OUTBOX, PERSPECTIVES, *RemoteSource.objects.values_list("name", flat=True)])
    assert client.post(url, data).status_code in ((403,) if name in NEED_EVERY_SOURCE else (200, 302))
    assert OperatorAction.objects.filter(actor="sam").exclude(action="denied").exists() != (name in NEED_EVERY_SOURCE)


def test_limited_user_can_share_a_view(signed_in, member):
    signed_in(member).post(get_url("saved_view_create"), {"name": "ours", "query": "status=open", "is_shared": "on"})

    assert SavedView.objects.get().is_shared


@pytest.mark.slow
def test_api_operation_needs_its_permission_for_the_source():
    letter = create_in_group(INBOX)
    group, run = get_group(letter), create_run([letter], sources=[INBOX])
    note = {"text": "called the bank"}
    requests = {
        ("letter_detail", "PATCH"): (f"letters/{letter.pk}/", {"action": "hold"}),
        ("letter_recover", "POST"): (f"letters/{letter.pk}/recover/", {}),
        ("letter_notes", "POST"): (f"letters/{letter.pk}/notes/", note),
        ("group_detail", "PATCH"): (f"groups/{group.pk}/", {"owner": "vera"}),
        ("group_notes", "POST"): (f"groups/{group.pk}/notes/", note),
        ("subject_notes", "POST"): ("subjects/notes/", {"type": "order", "id": "42", **note}),
        ("subject_erasure", "POST"): ("subjects/erasure/", {"type": "order", "id": "42"}),
        ("run_list", "POST"): ("runs/", {"filter": {"status": "open"}}),
        ("run_end_wait", "POST"): (f"runs/{run.pk}/end-wait/", {}),
        **{(f"run_{verb}", "POST"): (f"runs/{run.pk}/{verb}/", {}) for verb in ("start", "pause", "resume", "stop")},
        **{(f"recovery_{verb}", "POST"): (f"recovery/{verb}/", {"sources": ["inbox"]}) for verb in ("pause", "resume")},
        **{(f"queue_{verb}", "POST"): (f"queues/{verb}/", {"queue": "inbox"}) for verb in ("pause", "resume")},
        ("source_letters", "POST"): ("sources/shop/letters/", {"type": "Pay", "id": "1", "payload": {}}),
    }
    api, before = APIClient(None), table_checksums()
    join_others(api.user)

    def get_denied():
        with transaction.atomic():
            statuses = {key: api.request(key[1], *request).status_code for key, request in requests.items()}
            is_unchanged = table_checksums() == before
            transaction.set_rollback(True)
        return {key for key, status in statuses.items() if status == 403}, is_unchanged

    changing = {(name, method) for name, rules in API_RULES.items() for method in rules if method != "GET"}
    # A receipt needs a secret token, and the token of a worker belongs to one source.
    assert {name for name, _method in changing - set(requests) if not name.startswith("worker")} == {"receipts"}
    assert get_denied() == (set(requests), True)
    join(api.user, [INBOX, "shop"])
    assert get_denied() == ({("subject_erasure", "POST")}, False)


@pytest.mark.slow
def test_admin_changes_no_row_of_another_source(signed_in):
    rows = create_admin_rows()
    client = signed_in(join_others(create_user("bill", is_staff=True)))

    for model in ADMIN_MODELS:
        assert client.get(admin_url(model, "change", rows[model])).status_code == 200, model
        assert client.post(admin_url(model, "change", rows[model]), {}).status_code == 403, model
        assert client.post(admin_url(model, "delete", rows[model]), {"post": "yes"}).status_code == 403, model
        selection = {"action": "delete_selected", "_selected_action": rows[model], "post": "yes"}
        client.post(admin_url(model, "changelist"), selection)
        assert model._base_manager.filter(pk=rows[model]).exists(), model
    assert set(OperatorAction.objects.values_list("action", flat=True)) == {"denied"}


@pytest.mark.slow
def test_admin_adds_only_rows_of_own_sources(signed_in, member, settings):
    settings.DEADLETTERS = {"BASE_URL": "http://localhost", "ALERT_CHANNELS": {"chat": "http://localhost/chat"}}
    client, own, other = signed_in(member), create_letter(), create_letter(source_table=OUTBOX)

    def add(model, **data):
        return client.post(admin_url(model, "add"), {"reason": "audit", **data}).status_code

    assert add(LegalHold, dead_letter_id=own.pk) == 302
    assert add(LegalHold, dead_letter_id=other.pk) == 403
    assert add(LegalHold, subject_type="order", subject_id="42") == 403
    assert add(SourcePause, source=INBOX, kind="source") == 302
    assert add(SourcePause, source=OUTBOX, kind="source") == 403
    rule = {"name": "On call", "kind": "incident", "channel": "chat"}
    assert [add(AlertRule, **rule, source=source) for source in ("", OUTBOX, INBOX)] == [403, 403, 302]
    url = admin_url(AlertRule, "change", AlertRule.objects.get().pk)
    assert client.post(url, {**rule, "source": ""}).status_code == 403
    policy = {"name": "ours", "mode": "manual", "max_recoveries": 0, "first_delay_seconds": 0}
    assert [add(RecoveryPolicy, **policy, source=source) for source in ("", OUTBOX, INBOX)] == [403, 403, 302]
    policy_id = RecoveryPolicy.objects.get(name="ours").pk
    url = admin_url(RecoveryPolicy, "change", policy_id)
    assert [submit(client, url, **policy, source=source).status_code for source in ("", INBOX)] == [403, 302]
    assert client.post(admin_url(RecoveryPolicy, "delete", policy_id), {"post": "yes"}).status_code == 302


def test_commands_change_nothing_of_another_source(stranger, tmp_path):
    letter = create_in_group(INBOX)
    group, run = get_group(letter), create_run([letter], sources=[INBOX])
    (file := tmp_path / "payload.json").write_text('{"type": "Pay", "payload": {}}')
    join_others(stranger)
    before = table_checksums()

    for command in (
        ["recover", letter.pk],
        ["recover", "--all", "--status", "open", "--yes"],
        ["hold", letter.pk],
        ["give-up", "--all", "--status", "open", "--yes"],
        ["retry-now", letter.pk],
        ["note", letter.pk, "--text", "x"],
        ["triage", "--group", group.pk, "--owner", "vera"],
        ["edit", letter.pk, "--file", file, "--comment", "x"],
        ["purge", letter.pk, "--yes", "--comment", "x"],
        ["purge", "--all", "--status", "open", "--yes", "--comment", "x"],
        ["erase", "--subject", "order:42", "--yes", "--comment", "x"],
        ["runs", "start", run.pk],
        ["runs", "stop", run.pk],
        ["import", "--file", file],
        ["unarchive", file],
        ["apply-retention"],
        ["run-scheduled"],
    ):
        result = shell.run(*command, "--as", "sam")
        assert (result.code, "payroll" in result.out + result.err) == (1, True), command
    assert table_checksums() == before


def test_command_changes_the_permitted_letters_and_reports_the_others(member):
    own, other = create_letter(), create_letter(source_table=OUTBOX)

    result = shell.run("hold", "--all", "--status=open", "--yes", "--json", "--as", member.username)

    assert result.code == 1
    successes = {row["dead_letter_id"]: row["success"] for row in shell.parse_json_lines(result)}
    assert successes == {str(own.pk): True, str(other.pk): False}


def test_bulk_action_changes_the_permitted_letters_and_counts_the_others(signed_in, member):
    own, _other = create_letter(), create_letter(source_table=OUTBOX)
    client = signed_in(member)

    confirmation = client.post(get_url("bulk_confirm"), {"action": "hold", "scope": "everything"})
    data = get_form_data(confirmation, "#bulk-confirm")
    client.post(get_url("bulk_apply"), data)

    assert data["count"] == ["1"]
    assert "outbox" in get_text(confirmation, "#left-out")
    assert list(DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD)) == [own]


@pytest.mark.parametrize("by_filter", [True, False])
def test_purge_deletes_the_permitted_letters_and_counts_the_others(member, by_filter):
    own, other = create_letter(), create_letter(source_table=OUTBOX)
    DeadLetter.objects.update(dead_lettered_at=timezone.now() - timedelta(days=1))
    selection = ["--all", "--status", "open"] if by_filter else [own.pk, other.pk]

    result = shell.run("purge", *selection, "--yes", "--comment", "erasure", "--json", "--as", "ines")

    assert (result.code, shell.parse_json_lines(result)) == (1, [{"purged": 1, "skipped": 1}])
    assert list(DeadLetter.objects.all()) == [other]


def test_purge_service_skips_other_sources(member):
    own, other = create_letter(), create_letter(source_table=OUTBOX)

    result = services.purge_letters(user=member, dead_letter_ids=[own.pk, other.pk], reason="erasure")

    assert (result.purged, list(result.skipped)) == (1, [other.pk])


@pytest.mark.parametrize("by_filter", [True, False])
def test_run_skips_the_letters_of_other_sources(member, by_filter):
    own, other = create_letter(), create_letter(source_table=OUTBOX)
    scope = Matching(filters=LetterFilter()) if by_filter else Letters(ids=[own.pk, other.pk])

    run = RecoveryRun.objects.get(pk=runs.prepare(user=member, scope=scope))

    items = set(run.items.values_list("dead_letter_id", "state", "reason"))
    assert items == {(own.pk, "waiting", ""), (other.pk, "skipped", "not_permitted")}
    runs.start(user=member, run_id=run.pk, plan=Plan(), count=1)


def test_only_runs_within_the_users_sources_can_be_controlled(member, admin_user):
    own, other = create_letter(), create_letter(source_table=OUTBOX)

    runs.stop(user=member, run_id=runs.prepare(user=admin_user, scope=Letters(ids=[own.pk])))
    with pytest.raises(SourceDenied):
        runs.stop(user=member, run_id=runs.prepare(user=admin_user, scope=Letters(ids=[own.pk, other.pk])))


def test_patched_run_needs_both_permissions_for_its_sources(stranger, admin_user):
    user = join(join(stranger, [INBOX], RECOVER), [OUTBOX], EDIT_PAYLOAD)
    run_id = runs.prepare(user=user, scope=Letters(ids=[create_letter().pk]))
    patch = Patch('[{"op": "remove", "path": "/a"}]')

    with pytest.raises(SourceDenied):
        runs.set_patch(user=user, run_id=run_id, patch=patch)
    runs.set_patch(user=admin_user, run_id=run_id, patch=patch)
    with pytest.raises(SourceDenied):
        runs.start(user=user, run_id=run_id, plan=Plan())


def test_group_that_spans_other_sources_accepts_only_notes(member):
    own, mixed = get_group(create_in_group(INBOX, "b" * 16)), get_group(create_in_group(INBOX))
    create_in_group(OUTBOX)

    note_services.add_note(group_id=mixed.pk, text="ours too", user=member)
    for changes in (HOLD, FIXED, {"owner": "ines"}, {"state": "resolved"}, MUTE):
        with pytest.raises(SourceDenied):
            change_group(group_id=mixed.pk, user=member, changes=changes)
    for target, source in ((own, mixed), (mixed, own)):
        with pytest.raises(SourceDenied):
            merging.merge_groups(target_id=target.pk, merged_ids=[source.pk], user=member)


@pytest.mark.sweep
@pytest.mark.parametrize("is_merged", [False, True])
def test_hold_does_not_cover_sources_that_join_later(member, is_merged):
    own = create_in_group(INBOX)
    change_group(group_id=get_group(own).pk, user=member, changes=HOLD)
    if is_merged:
        target = get_group(create_in_group(INBOX, "b" * 16))
        merging.merge_groups(target_id=target.pk, merged_ids=[get_group(own).pk], user=member)
    later, other = create_in_group(INBOX), create_in_group(OUTBOX, status=RecoveryStatus.PERMANENTLY_FAILED)
    services.change_letter(dead_letter_id=other.pk, user=create_user("olga", "Operators"), action="reopen")

    assert get_restriction(later)
    assert not get_restriction(other)
    change_group(group_id=get_group(own).pk, user=member, changes=RELEASE)
    assert not get_restriction(later)


def test_mute_does_not_silence_alerts_about_sources_that_join_later(member):
    rule = AlertRule(kind="spike", threshold=1)
    group = get_group(create_in_group(INBOX, dead_lettered_at=timezone.now()))
    change_group(group_id=group.pk, user=member, changes=MUTE)
    assert not list(find_spikes(rule, timezone.now()))

    create_in_group(OUTBOX, dead_lettered_at=timezone.now())
    assert list(find_spikes(rule, timezone.now()))


@pytest.fixture(params=["nowhere", "elsewhere"])
def triager(request, stranger) -> User:
    """A user who may triage every source, but may not recover the inbox's letters."""
    user = join(stranger, None, TRIAGE)
    return join(user, [OUTBOX], RECOVER) if request.param == "elsewhere" else user


@pytest.mark.parametrize(
    ("action", "status"), [("release", RecoveryStatus.HELD), ("reopen", RecoveryStatus.PERMANENTLY_FAILED)]
)
def test_handing_a_letter_back_to_its_policy_needs_recover(triager, action, status):
    letter = create_in_group(INBOX, status=status)

    with pytest.raises(PermissionDenied):
        services.change_letter(dead_letter_id=letter.pk, user=triager, action=action)
    with pytest.raises(PermissionDenied):
        services.change_letter(dead_letter_id=letter.pk, user=triager, changes=RELEASE)


def test_releasing_a_group_needs_recover(triager, signed_in):
    group = get_group(create_in_group(INBOX))
    change_group(group_id=group.pk, user=triager, changes=HOLD)

    assert not select(signed_in(triager).get(group.get_absolute_url()), "input[name=action][value=release]")
    with pytest.raises(PermissionDenied):
        change_group(group_id=group.pk, user=triager, changes=RELEASE)


def test_releasing_a_group_needs_recover_for_the_groups_that_follow_its_hold(member, admin_user):
    group, follower = get_group(create_in_group(INBOX)), get_group(create_in_group(OUTBOX, "b" * 16))
    for each in (group, follower):
        change_group(group_id=each.pk, user=admin_user, changes=HOLD)
    FailureGroup.objects.filter(pk=follower.pk).update(held_with=[group.pk])

    with pytest.raises(SourceDenied):
        change_group(group_id=group.pk, user=member, changes=RELEASE)


def test_releasing_a_restored_backup_needs_recover(triager):
    with pytest.raises(PermissionDenied):
        release_backup(user=triager)


def test_hold_for_every_source_cannot_be_ended_once_others_have_joined(member, admin_user):
    group = get_group(create_in_group(INBOX))
    change_group(group_id=group.pk, user=admin_user, changes=HOLD)

    assert get_restriction(create_in_group(OUTBOX))
    with pytest.raises(SourceDenied):
        change_group(group_id=group.pk, user=member, changes=RELEASE)


@pytest.mark.parametrize("changes", [HOLD, MUTE])
def test_merging_and_unmerging_cannot_spread_a_decision_for_every_source(member, admin_user, changes):
    decided, own = get_group(create_in_group(INBOX)), get_group(create_in_group(INBOX, "b" * 16))
    change_group(group_id=decided.pk, user=admin_user, changes=changes)

    for target, merged in ((decided, own), (own, decided)):
        with pytest.raises(SourceDenied):
            merging.merge_groups(target_id=target.pk, merged_ids=[merged.pk], user=member)
    merging.merge_groups(target_id=decided.pk, merged_ids=[own.pk], user=admin_user)
    with pytest.raises(SourceDenied):
        merging.unmerge_group(group_id=own.pk, user=member)


@pytest.mark.sweep
@pytest.mark.parametrize(("changes", "action"), [(HOLD, "hold"), (MUTE, "mute")])
def test_repeating_a_decision_extends_it_to_the_users_sources(member, admin_user, admin_client, changes, action):
    group = get_group(create_in_group(INBOX))
    change_group(group_id=group.pk, user=member, changes=changes)
    other, button = create_in_group(OUTBOX), f"input[name=action][value={action}]"
    assert select(admin_client.get(group.get_absolute_url()), button)

    assert change_group(group_id=group.pk, user=admin_user, changes=changes)

    assert get_wait(other, now=timezone.now()).kind == "set_aside"
    assert not select(admin_client.get(group.get_absolute_url()), button)
    assert not change_group(group_id=group.pk, user=admin_user, changes=changes)


def test_mute_does_not_hide_sources_that_join_later_from_the_overview(member):
    change_group(group_id=get_group(create_in_group(INBOX)).pk, user=member, changes=MUTE)
    assert not get_backlog(now=timezone.now()).needing_attention

    create_in_group(OUTBOX)
    assert [row.share.sources for row in get_backlog(now=timezone.now()).needing_attention] == [[OUTBOX]]


def test_hold_is_shown_for_its_sources_and_their_team_can_end_it(member, client):
    group = get_group(create_in_group(INBOX))
    change_group(group_id=group.pk, user=member, changes=HOLD)
    create_in_group(OUTBOX)
    client.force_login(member)

    for source in ("inbox", "outbox"):
        row = get_text(client.get(get_url("group_list"), {"source": source}), "[data-row]")
        assert ("Held" in row) is (source == "inbox")
    assert select(client.get(group.get_absolute_url()), "input[name=action][value=release]")
    assert change_group(group_id=group.pk, user=member, changes=RELEASE).after["state"] == "ongoing"


@pytest.mark.django_db(transaction=True)
def test_imported_file_cannot_reopen_a_letter_of_another_source(stranger, settings, tmp_path):
    settings.DEADLETTERS = {"CONNECTORS": {"queue": {"BACKEND": "tests.support.connectors.MemoryConnector"}}}
    task_id, file = str(uuid4()), tmp_path / "failed.jsonl"
    task = {"id": task_id, "type": "shop.pack", "body": "[[], {}, {}]", "headers": {"task": "shop.pack", "id": task_id}}
    letter = RemoteWorker("shop").fail(**task)
    line = {**task, "destination": letter.destination, "error": "Forged", "failed_at": timezone.now().isoformat()}
    for number in range(2):
        file.write_text(json.dumps({**line, "id": f"copy {number}"}))
        assert shell.run("import", "queue", "--file", file, "--as", join(stranger, ["queue"]).username).code == 0

    assert DeadLetter.objects.get(pk=letter.pk).row_version == letter.row_version
    assert DeadLetter.objects.filter(source_table="queue").exists()


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_limited_first", [False, True])
def test_task_in_a_file_gets_one_letter_whoever_imports_it(stranger, settings, tmp_path, is_limited_first):
    settings.DEADLETTERS = {"CONNECTORS": {"queue": {"BACKEND": "tests.support.connectors.MemoryConnector"}}}
    file, headers = tmp_path / "failed.jsonl", {"task": "shop.pack", "id": str(uuid4())}
    line = {"id": "broker-1", "type": "shop.pack", "body": "[[], {}, {}]", "headers": headers, "destination": "shop"}
    file.write_text(json.dumps({**line, "error": "Failed", "failed_at": timezone.now().isoformat()}))
    limited = ["--as", join(stranger, ["queue"]).username]

    for options in (limited, []) if is_limited_first else ([], limited):
        assert shell.run("import", "queue", "--file", file, *options).code == 0

    letter = DeadLetter.objects.get()
    assert letter.occurrence_count == 1
    assert ("side" in letter.origin) is not is_limited_first


def test_resolving_in_a_build_needs_only_the_triage_permission(stranger):
    group = get_group(create_in_group(INBOX))

    assert change_group(group_id=group.pk, user=join(stranger, [INBOX], TRIAGE), changes=FIXED)


@pytest.mark.parametrize("destination", ["connector:billing", "connector:remote:billing"])
def test_recovery_in_the_outbox_belongs_to_the_source_of_its_letter(stranger, viewer, destination):
    outbox_user, billing_user = join(stranger, [OUTBOX]), join(viewer, ["billing"])
    message_id = insert_row(OUTBOX, destination=destination)
    lane = {"source": OUTBOX, "kind": "destination", "value": destination}

    for action in (
        lambda user: message_services.stop(source=OUTBOX, message_id=message_id, user=user),
        lambda user: pauses.pause(**lane, user=user, allow_unknown=True),
    ):
        with pytest.raises(SourceDenied):
            action(outbox_user)
        action(billing_user)
    with pytest.raises(SourceDenied):
        pauses.pause(source=OUTBOX, kind="source", user=outbox_user)


@pytest.mark.sweep
@pytest.mark.parametrize("name", ["letter_detail", "group_detail", "run_detail", "message_detail", "subject_detail"])
def test_page_says_why_it_offers_no_action(signed_in, stranger, name):
    create_run([create_in_group(INBOX)], sources=[INBOX])
    url = get_url(name)
    client = signed_in(join_others(stranger))

    response = client.get(url)
    assert not select(response, "main form[method=post] button")
    assert "payroll" in get_text(response, "[data-refusal]")

    join(stranger, [INBOX])
    response = client.get(url)
    assert select(response, "main form[method=post] button")
    assert not select(response, "[data-refusal]")


@pytest.mark.sweep
@pytest.mark.parametrize(("name", "control"), [("letter_list", "[value=recover]"), ("group_list", "[name=groups]")])
def test_list_offers_actions_for_own_rows_without_more_queries_for_more_rows(signed_in, member, name, control):
    client, counts = signed_in(member), []
    for rows in (1, 2, 3):
        create_in_group(INBOX, uuid4().hex[:16])
        create_in_group(OUTBOX, uuid4().hex[:16])
        with CaptureQueriesContext(connection) as queries:
            assert len(select(client.get(get_url(name)), f"[data-row] {control}")) == rows
        counts.append(len(queries))

    assert counts[1] == counts[2]


def test_auth_group_page_of_the_stand_alone_product_links_to_its_limit(admin_client, member):
    for group in (member.groups.get(), Group.objects.get(name="Deadletters Leads")):
        (url,) = get_links(admin_client.get(admin_url(Group, "change", group.pk)), ".field-sources a")
        assert group.name in get_text(admin_client.get(url), ".field-auth_group, option[selected]")


def test_limits_are_edited_and_audited_in_the_admin(signed_in, member):
    manager = create_user("max", is_staff=True)
    manager.user_permissions.set(Permission.objects.filter(codename__in=["change_group", "view_deadletter"]))
    client, group = signed_in(manager), Group.objects.get(name="Deadletters Operators")
    RemoteSource.objects.create(name="billing")

    def add(*sources):
        return client.post(admin_url(SourceLimit, "add"), {"auth_group_id": group.pk, "sources": sources}).status_code

    assert [add("unknown"), add("billing", INBOX), add(INBOX)] == [200, 302, 200]
    limit = SourceLimit.objects.get(auth_group_id=group.pk)
    url = admin_url(SourceLimit, "change", limit.pk)
    RemoteSource.objects.all().delete()
    data = get_form_data(client.get(url), "#sourcelimit_form")
    assert set(data["sources"]) == {"billing", INBOX}

    assert signed_in(member).post(url, data).status_code == 403
    assert client.post(url, {**data, "sources": [], "auth_group_id": 999}).status_code == 302
    assert SourceLimit.objects.get(auth_group_id=group.pk).sources == []
    assert client.post(admin_url(SourceLimit, "delete", limit.pk), {"post": "yes"}).status_code == 302
    entries = OperatorAction.objects.filter(actor="max").order_by("id")
    assert [(entry.action, entry.after["name"]) for entry in entries] == [
        (f"source_limit_{event}", group.name) for event in ("added", "changed", "deleted")
    ]


def test_unmerging_needs_every_source_of_the_combined_group(member):
    own, other = get_group(create_in_group(INBOX)), get_group(create_in_group(OUTBOX, "b" * 16))
    merging.merge_groups(target_id=own.pk, merged_ids=[other.pk], user=create_user("lea", "Leads"))

    with pytest.raises(SourceDenied):
        merging.unmerge_group(group_id=other.pk, user=member)
