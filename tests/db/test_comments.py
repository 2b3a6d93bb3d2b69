"""Every comment is masked as a whole, and a longer one is refused instead of being cut."""

import pytest
from django.core.exceptions import ValidationError

from deadletters.base.fields import MAX_REASON
from deadletters.base.filters.selection import Letters
from deadletters.connectors.remote.services import add_source
from deadletters.erasure.services import erase_subject
from deadletters.letters.services import change_letter, purge_letters, recover
from deadletters.live_queues import pauses
from deadletters.live_queues import services as message_services
from deadletters.models import AuditText, OperatorAction
from deadletters.recovery import pausing
from deadletters.recovery import services as run_services
from deadletters.recovery.plan import Plan
from queues import send
from queues.core.sources import INBOX
from queues.masking.text import MASK
from queues.models import InboxMessage, PauseKind, SourcePause
from tests.support.catalogue import find_in_database
from tests.support.factories import create_letter, create_user
from tests.support.shell import run

pytestmark = pytest.mark.django_db

CARD = "4" + "1" * 15


def pause_queue(user, reason):
    pauses.pause(source=INBOX, kind=PauseKind.SOURCE, user=user, reason=reason)


def pause_recovery(user, reason):
    pausing.pause(user=user, reason=reason)


def start_run(user, reason):
    run_id = run_services.prepare(user=user, scope=Letters(ids=[create_letter().pk]), reason=reason)
    run_services.start(user=user, run_id=run_id, plan=Plan(), reason=reason)


def dead_letter(user, reason):
    send("test.N", {})
    message_services.dead_letter(source=INBOX, message_id=InboxMessage.objects.get().pk, user=user, reason=reason)


def hold(user, reason):
    change_letter(dead_letter_id=create_letter().pk, user=user, action="hold", reason=reason)


def recover_letter(user, reason):
    recover(dead_letter_id=create_letter().pk, user=user, reason=reason)


def purge(user, reason):
    purge_letters(dead_letter_ids=[create_letter().pk], user=user, reason=reason)


def erase(user, reason):
    erase_subject(user=user, subject_type="customer", subject_id="1111", reason=reason)


def create_source(user, reason):
    add_source(user=user, name="billing", reason=reason)


ACTIONS = [pause_queue, pause_recovery, start_run, dead_letter, hold, recover_letter, purge, erase, create_source]


@pytest.fixture
def user():
    return create_user("lea", "Leads")


@pytest.mark.parametrize("act", ACTIONS)
def test_long_comment_is_refused(user, act):
    with pytest.raises(ValidationError) as raised:
        act(user, f"{'x' * (MAX_REASON - len(CARD))} {CARD}")

    assert [error.code for error in raised.value.error_dict["reason"]] == ["max_length"]
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("act", ACTIONS)
def test_comment_at_the_limit_is_masked_and_kept_whole(user, act):
    ending = f" 4111 1111 1111 1111 password=ab for 1111 {CARD} end"

    act(user, "x" * (MAX_REASON - len(ending)) + ending)

    assert not find_in_database("4111 ", CARD[:12])
    assert all(text.reason.endswith(f"{MASK} end") for text in AuditText.objects.exclude(reason=""))


def test_comment_is_accepted_although_its_masks_make_it_longer(user):
    pause_queue(user, "password=ab " * 41)

    assert SourcePause.objects.get().reason.count(MASK) >= 1


def test_command_refuses_a_long_comment():
    result = run("pause", "inbox", "--comment", f"{'x' * 484} {CARD}")

    assert result.code == 2
    assert str(MAX_REASON) in result.err
    assert not SourcePause.objects.exists()
