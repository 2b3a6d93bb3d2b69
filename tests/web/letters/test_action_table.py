"""Every interface follows the table of letter actions: its permissions one by one, and its statuses.

An interface is a function that prepares a request for an action, and returns a function that makes it as a user.
"""

import pytest
from django.contrib.auth.models import Permission
from django.db import transaction
from django.test import Client

from deadletters.audit.descriptions import describe
from deadletters.base import permissions
from deadletters.contrib.api.tokens import create_token
from deadletters.groups import rollup
from deadletters.letters.actions import ACTIONS, BULK_ACTIONS, TRIAGE_ACTIONS
from deadletters.management.subcommands.base import SystemUser
from deadletters.management.subcommands.triage import FLAGS
from deadletters.models import DeadLetter, Disposition, FailureGroup, OperatorAction, RecoveryStatus
from tests.support import shell
from tests.support.admin_rows import admin_url
from tests.support.bulk import request_confirmation
from tests.support.changes import table_checksums
from tests.support.editing import edit
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, select
from tests.support.letter_page import get_hidden_fields
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

LETTER_FIELDS = {"owner": "ann"}
"""The letter's values before the action. An action that clears a field needs a value here."""
INPUT = {
    "assign": {"owner": "vera"},
    "note": {"text": "Called the bank"},
    "reopen_recovered": {"reason": "because"},
    "reveal": {"field": "bytes"},
}
API_NAMES = {"reason": "comment"}
COMMANDS = {
    "note": ["note", "--text=Called the bank"],
    "edit": ["edit", "--restore=1", "--comment=because"],
    "reopen_recovered": ["reopen-recovered", "--comment=because"],
    "purge": ["purge", "--yes", "--comment=because"],
}
PAGE_URLS = {
    "recover": ["letter_recover"],
    "note": ["letter_add_note"],
    "edit": ["payload_restore", 1],
    "reveal": ["letter_reveal"],
    "purge": ["letter_purge"],
}
DISPOSITIONS = {RecoveryStatus.HELD: Disposition.HOLD_INDEFINITELY}
ALL_PERMISSIONS = {permissions.VIEW, *(action.permission for action in ACTIONS.values())}


def post_as(url, data):
    def post(user):
        client = Client()
        client.force_login(user)
        return client.post(url, data).status_code == 403

    return post


def letter_page(name, letter, _root):
    url_name, *args = PAGE_URLS.get(name, ["letter_set_status"])
    data = {**get_hidden_fields(url_name, letter, name), "decision": name, "reason": "because", **INPUT.get(name, {})}
    return post_as(get_url(url_name, letter, *args), data)


def row(name, letter, _root):
    return post_as(get_url("letter_row_action", letter), {"action": name, "row_version": letter.row_version})


def bulk(name, letter, root):
    confirmation = request_confirmation(root, name, scope="selected", letter=letter.pk)
    return post_as(get_url("bulk_apply"), {**get_form_data(confirmation, "#bulk-confirm"), **INPUT.get(name, {})})


def admin(name, letter, root):
    url = admin_url(DeadLetter, "change", letter.pk)
    action = {"action": name} if ACTIONS[name].values else {}
    return post_as(url, {**get_form_data(root.get(url), "#deadletter_form"), **action, **INPUT.get(name, {})})


def api(name, letter, _root):
    method, path = {"recover": ("post", "recover/"), "note": ("post", "notes/")}.get(name, ("patch", ""))
    data = {API_NAMES.get(key, key): value for key, value in INPUT.get(name, {}).items()}
    if ACTIONS[name].values:
        data["action"] = name

    def request(user):
        client = Client(
            headers={"Authorization": f"Bearer {create_token(user=SystemUser(), owner=user, days=1)['token']}"}
        )
        return (
            getattr(client, method)(f"/api/v1/letters/{letter.pk}/{path}", data, "application/json").status_code == 403
        )

    return request


def cli(name, letter, _root):
    command, *options = COMMANDS.get(name, [name.replace("_", "-")])
    if ACTIONS[name].fields:
        command = command if ACTIONS[name].values else "triage"
        options = [f"{FLAGS[column]}={value}" for column, value in INPUT[name].items()]
    return lambda user: "permission" in shell.run(command, letter.pk, *options, "--as", user.username).err


INTERFACES = {
    letter_page: ACTIONS,
    row: ["recover", *(name for name, action in TRIAGE_ACTIONS.items() if not (action.fields or action.needs_reason))],
    bulk: BULK_ACTIONS,
    admin: TRIAGE_ACTIONS,
    api: ["recover", *BULK_ACTIONS],
    cli: [name for name in ACTIONS if name != "reveal"],
}
each_action_and_interface = pytest.mark.parametrize(
    ("interface", "name"), [(interface, name) for interface, names in INTERFACES.items() for name in names]
)


def create_user_with(names):
    user = create_user("-".join(sorted(names)) or "nobody", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=[name.partition(".")[2] for name in names]))
    return user


def create_letter_in(status):
    """Create an edited letter. If it is recovering, it has a disposition that every decision would change."""
    letter = create_letter(status=RecoveryStatus.PENDING, subjects=[("order", "42")], **LETTER_FIELDS)
    edit(letter, "[1]", SystemUser())
    DeadLetter.objects.update(
        recovery_status=status,
        operator_disposition=DISPOSITIONS.get(status, Disposition.NONE),
        recovered_at=letter.dead_lettered_at,
    )
    if status == RecoveryStatus.RECOVERED:  # Only an imported letter can be reopened.
        DeadLetter.objects.update(source_table="billing", origin={}, destination="default")
    return DeadLetter.objects.get()


def get_state():
    return table_checksums(), OperatorAction.objects.filter(action="reveal").count()


@pytest.mark.essential
@pytest.mark.sweep
@each_action_and_interface
def test_action_needs_exactly_its_permissions(admin_client, interface, name):
    action = ACTIONS[name]
    status = next(status for status in action.statuses if action.has_button_for(status) or not action.has_button)
    letter = create_letter_in(RecoveryStatus.HELD if name == "release" else status)
    request = interface(name, letter, admin_client)
    needed = {action.permission} if interface is cli else {action.permission, permissions.VIEW}
    before = get_state()

    for missing in needed:
        withheld = {missing, *permissions.IMPLIED_BY.get(missing, ())}
        assert request(create_user_with(ALL_PERMISSIONS - withheld)), f"not denied without {missing}"
        assert get_state() == before

    user = create_user_with(needed)
    assert not request(user)
    assert get_state() != before
    entries = OperatorAction.objects.filter(actor=user.username, dead_letter_id=letter.pk)
    is_held_by_note = name == "note" and DeadLetter.objects.get().recovery_status == RecoveryStatus.HELD
    assert [bool(describe(entry)) for entry in entries] == [True] * (1 + is_held_by_note)


@pytest.mark.parametrize("interface", [interface for interface, names in INTERFACES.items() if "note" in names])
def test_triage_permission_is_enough_for_a_note(admin_client, interface):
    letter = create_letter_in(RecoveryStatus.PENDING)
    request = interface("note", letter, admin_client)

    assert not request(create_user_with({permissions.VIEW, permissions.TRIAGE}))
    assert letter.notes.count() == 1


@each_action_and_interface
@pytest.mark.slow
def test_action_applies_in_exactly_its_statuses(admin_client, admin_user, interface, name):
    action = ACTIONS[name]

    for status in RecoveryStatus:
        with transaction.atomic():
            letter = create_letter_in(status)
            request, before = interface(name, letter, admin_client), get_state()
            request(admin_user)

            assert (get_state() != before) == action.applies_to(letter), status
            assert status in action.statuses or get_state() == before, status
            if action.values and action.applies_to(letter):
                expected = RecoveryStatus.RECOVERING if status == RecoveryStatus.RECOVERING else None
                letter.refresh_from_db()
                assert letter.recovery_status == (expected or action.values.get("recovery_status", status)), status
            transaction.set_rollback(True)


@pytest.mark.parametrize(
    ("name", "status"),
    [
        ("release", RecoveryStatus.PERMANENTLY_FAILED),
        ("release", RecoveryStatus.REDELIVERED),
        ("reopen", RecoveryStatus.HELD),
        ("hold", RecoveryStatus.PERMANENTLY_FAILED),
    ],
)
def test_command_fails_if_the_status_does_not_allow_it(name, status):
    assert shell.run(name, create_letter(status=status).pk).code == 1
    assert DeadLetter.objects.get().recovery_status == status


@pytest.mark.parametrize("permission", [permissions.ADD_NOTE, permissions.TRIAGE, permissions.RECOVER])
def test_pages_offer_the_actions_that_the_user_may_apply(signed_in, permission):
    letter = create_letter_in(RecoveryStatus.PENDING)
    rollup.roll_up()
    client = signed_in(create_user_with({permissions.VIEW, permission}))
    permitted = {name for name, action in BULK_ACTIONS.items() if action.permission == permission}
    if permission == permissions.TRIAGE:
        permitted.add("note")
    offered = {name for name in permitted if ACTIONS[name].has_button_for(RecoveryStatus.PENDING)}
    without_input = {name for name in offered if ACTIONS[name].values}

    def get_names(url, selector):
        return {element["value"] for element in select(client.get(url), selector)} - {"recover", ""}

    assert get_names(letter.get_absolute_url(), "[name=decision]") == offered - {"note"}
    assert get_names("/letters/", ".letter-actions button") == without_input
    assert get_names("/letters/", "#selection [name=action]") == offered
    assert get_names(get_url("subject_detail"), "[name=action]") == without_input
    assert get_names(FailureGroup.objects.get().get_absolute_url(), "[name=action]") >= without_input
    in_admin = {name for name in permitted if ACTIONS[name].values and ACTIONS[name].applies_to(letter)}
    assert get_names(admin_url(DeadLetter, "change", letter.pk), "#id_action option") == in_admin
