"""The upgrade from 0.5.0 sends no letter that version 0.5.0 had left alone."""

from importlib import import_module

import pytest

from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.models import DeadLetter, HoldReason
from deadletters.recovery import builds
from queues import send
from queues.conf import conf
from queues.core.sources import INBOX
from queues.db import execute
from tests.support.clock import Timeline
from tests.support.deploys import BUG, ORDER, Shop

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


def migrate():
    for statement in import_module("deadletters.migrations.0076_keep_letters_unsent").STATEMENTS:
        execute(statement)


@pytest.mark.parametrize("is_atomic", [True, False])
def test_existing_letter_of_a_handler_that_runs_once_is_not_retried(settings, is_atomic):
    shop = Shop(settings, Timeline(), atomic=is_atomic, max_attempts=1)
    shop.error = BUG
    (order,) = shop.order()
    DeadLetter.objects.update(source_reason=None)

    migrate()
    shop.deploy("1.1")

    assert (order in shop.completed) is is_atomic


def test_letter_that_an_earlier_rollback_skipped_waits_for_the_next_deploy(settings):
    shop = Shop(settings, Timeline())
    shop.error = ConnectionRefusedError()
    orders = shop.order()
    shop.deploy("1.1", BUG)
    shop.deploy("1.0", minutes=0)
    builds.register(service=conf().service, build="1.0", types=[ORDER])

    migrate()
    shop.work()
    assert shop.completed == []

    shop.deploy("1.2")
    assert shop.completed == orders


def test_only_the_letters_behind_a_removed_message_are_held(settings):
    shop = Shop(settings, Timeline())
    shop.error = ConnectionRefusedError()
    unaffected = shop.order(stream="customer-7") + shop.order(stream="customer-8")
    removed = send(ORDER, -1, stream="customer-7")
    move_manually(INBOX, [ManualMove(removed.message_id)], error="Not wanted", is_held=True)
    (behind,) = shop.order(stream="customer-7")
    shop.error = None

    migrate()
    shop.work(4)

    assert sorted(shop.completed) == unaffected
    assert shop.get_letter(behind).hold_reason == HoldReason.UPGRADED
