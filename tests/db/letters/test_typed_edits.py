"""An operator cannot give a letter a payload that its declaration would reject."""

import json
import secrets
from dataclasses import dataclass
from datetime import date

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import ValidationError

from deadletters.contents.payloads.patches import Patch
from deadletters.letters.services.edit import get_draft
from deadletters.models import DeadLetter, RecoveryRun
from deadletters.recovery import patching, services
from queues import MessageType, handles, send
from tests.support.draining import drain
from tests.support.editing import edit, payload_of, restore
from tests.support.factories import create_letter, create_user
from tests.support.runs import ALL_LETTERS, SINGLE_BATCH, reason_counts, run_to_completion

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

NAME = ALL_LETTERS.filters.type


@dataclass
class Renew:
    until: date
    password: str = ""
    hint: str = ""

    def __post_init__(self):
        if self.password and self.password in self.hint:
            raise ValueError("The hint gives the password away")
        if self.hint == "bug":
            raise KeyError(self.hint)


@pytest.fixture
def editor():
    """A user who may edit and recover, but not reveal."""
    user = create_user("ed", "Operators")
    user.user_permissions.add(Permission.objects.get(codename="edit_payload"))
    return user


def fail(**fields):
    @handles(MessageType(NAME, Renew), max_attempts=1)
    def renew(message):
        raise RuntimeError("no")

    send(NAME, {"until": "2027-01-05", **fields})
    drain()
    return DeadLetter.objects.get()


def patch_hint(user, hint):
    """Return how many letters the preview would skip, and the reasons for which the run does."""
    patch = Patch(json.dumps([{"op": "add", "path": "/hint", "value": hint}]))
    run_id = services.prepare(user=user, scope=ALL_LETTERS)
    services.set_patch(user=user, run_id=run_id, patch=patch)
    run = RecoveryRun.objects.get(pk=run_id)
    preview = patching.dry_run(run, patch)
    services.start(user=user, run_id=run_id, plan=SINGLE_BATCH)
    run_to_completion(run_id)
    return len(preview.skipped), reason_counts(run_id).get("payload_mismatch", 0)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ('{"until": "soon"}', "until"),
        ('{"until": "2027-02-01", "hint": "bug"}', "KeyError"),
        ('{"until": "2027-02-01", "hnit": ""}', "hnit"),
        ('{"until": "2027-02-01", "Hint2": ""}', "Hint2"),
    ],
)
def test_edit_that_does_not_fit_is_refused(editor, text, named):
    letter = fail()

    with pytest.raises(ValidationError, match=named):
        edit(letter, text, editor)

    assert payload_of(letter) == {"until": "2027-01-05"}


def test_edit_is_stored_as_typed_and_can_be_undone(editor):
    letter = fail(until="never")

    edit(letter, '{"until": "2027-02-01T00:00:00"}', editor)
    assert payload_of(letter) == {"until": "2027-02-01T00:00:00"}

    restore(letter, 1, editor)
    assert payload_of(letter) == {"until": "never"}


def test_earlier_edit_that_no_longer_fits_cannot_be_restored(editor):
    letter = create_letter(message_type=NAME)
    edit(letter, '{"until": "soon"}', editor)
    edit(letter, '{"until": "2027-02-01"}', editor)
    MessageType(NAME, Renew)

    with pytest.raises(ValidationError, match="until"):
        restore(letter, 2, editor)

    assert payload_of(letter) == {"until": "2027-02-01"}


def test_task_of_another_source_with_the_same_name_is_not_checked(editor):
    MessageType(NAME, Renew)

    assert edit(create_letter(message_type=NAME, source_table="billing"), "{}", editor) == 2


def test_masked_payload_is_checked_only_for_a_user_who_may_reveal_it(editor, lead):
    password = secrets.token_hex(4)
    letter = fail(password=password, hint="?")
    guess = get_draft(dead_letter_id=letter.pk, user=editor).text.replace('"?"', f'"{password}"')

    with pytest.raises(ValidationError, match="validator"):
        edit(letter, guess, lead)

    assert edit(letter, guess, editor) == 2


@pytest.mark.parametrize(("hint", "skipped"), [(["a list"], 1), ("text", 0)])
def test_patch_skips_a_letter_that_would_not_fit(editor, hint, skipped):
    fail()

    assert patch_hint(editor, hint) == (skipped, skipped)


@pytest.mark.parametrize(("user", "skipped"), [("lead", 1), ("editor", 0)])
def test_patch_of_a_masked_payload_confirms_no_guess(request, user, skipped):
    password = secrets.token_hex(4)
    fail(password=password)

    assert patch_hint(request.getfixturevalue(user), password) == (skipped, skipped)


@pytest.mark.parametrize(("viewer", "skipped"), [("lead", 1), ("editor", 0)])
def test_review_of_another_users_patch_confirms_no_guess(request, client, editor, lead, viewer, skipped):
    password = secrets.token_hex(4)
    letter = fail(password=password, hint="?")
    edit(letter, get_draft(dead_letter_id=letter.pk, user=editor).text.replace('"?"', f'"{password}"'), editor)
    run_id = services.prepare(user=lead, scope=ALL_LETTERS)
    services.set_patch(user=lead, run_id=run_id, patch=Patch('[{"op": "add", "path": "/note", "value": 1}]'))
    client.force_login(request.getfixturevalue(viewer))

    response = client.get(RecoveryRun.objects.get(pk=run_id).get_absolute_url())

    assert len(response.context["dry_run"].skipped) == skipped
