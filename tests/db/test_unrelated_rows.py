"""The check behind the `unrelated_rows` fixture notices each way of touching such a row."""

import pytest

from deadletters.models import DeadLetter
from queues.db import execute
from tests.support.factories import create_letter
from tests.support.unrelated import add_unrelated_rows, own, own_sql, protect_existing_rows

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(
    ("statement", "report"),
    [
        ("UPDATE wh_dead_letters SET owner = owner", "Updated or deleted in wh_dead_letters"),
        ("UPDATE deadletters_recovery_runs SET reason = 'x'", "Updated or deleted in deadletters_recovery_runs"),
        ("DELETE FROM wh_inbox", "Updated or deleted in wh_inbox"),
        ("SELECT FROM wh_streams FOR UPDATE", "Locked in wh_streams"),
        (
            "INSERT INTO wh_arrivals (queue, stream_id) SELECT queue, stream_id FROM wh_streams",
            "Written to wh_arrivals",
        ),
    ],
)
def test_statement_without_a_condition_fails_the_test(statement, report):
    with pytest.raises(pytest.fail.Exception, match=report), add_unrelated_rows():
        execute(statement)


def test_own_rows_may_change(unrelated_rows):
    create_letter()

    assert own(DeadLetter).update(owner="ann") == 1
    assert execute(f"UPDATE wh_dead_letters SET owner = 'lea' WHERE {own_sql('wh_dead_letters')}") == 1


def test_existing_rows_can_be_protected_too():
    create_letter()

    with pytest.raises(pytest.fail.Exception, match="wh_dead_letters"), protect_existing_rows():
        DeadLetter.objects.update(owner="ann")
