"""Messages that are dead-lettered again after a recovery."""

import json
import threading
import uuid
from contextlib import closing

import pytest
from django.db import IntegrityError, connection, transaction
from django.db.models.functions import Now

from deadletters.common.failures.failure import Failure
from deadletters.contents.errors import fingerprints
from deadletters.groups.refingerprint import update_groups
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, DeadLetterSubject, Occurrence, RecoveryPolicy, SubjectRule
from deadletters.store import Store
from deadletters.subjects import scan
from queues.core.dead_letters import FailedMessage
from queues.core.outcomes import Cause, FailureReason
from tests.support.locking import wait_for_lock_waiter
from tests.support.rows import INSTANCE_ID, get_only_row, insert_row, move_with_sql
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def fail_again(letter_id, *, generation="build-1", error="boom"):
    (source_id,) = DeadLetter.objects.filter(pk=letter_id).values_list("source_id", flat=True)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', %s, 2, %s, NULL, %s)",
            [source_id, error, generation],
        )


def recover_as_scheduler(letter_id):
    update_groups()
    own(DeadLetter).update(next_recovery_at=Now())
    with connection.cursor() as cursor:
        cursor.execute("SELECT deadletters_recover_letter(%s, 'schedule', p_scheduled => true)", [letter_id])


def test_only_scheduled_recoveries_count_towards_the_limit():
    RecoveryPolicy.objects.update(max_recoveries=5)
    letter_id = move_with_sql(insert_row("wh_inbox"))
    for count in (1, 2, 3):
        recover_as_scheduler(letter_id)
        fail_again(letter_id)
        assert own(DeadLetter).get().recovery_attempts == count

    recover(letter_id, "ann")
    fail_again(letter_id)
    assert own(DeadLetter).get().recovery_attempts == 3, "a manual recovery does not count"


@pytest.mark.parametrize(
    ("second", "outcome"),
    [
        ({"error": "Boom: order 18"}, "failed_again"),
        ({"error": "Other: order 18"}, "failed_differently"),
        ({"error": "Boom: order 17", "cause": "terminal"}, "failed_differently"),
    ],
)
def test_outcome_compares_fingerprint_and_cause(second, outcome):
    letter_id = move_with_sql(insert_row("wh_inbox"), error="Boom: order 17")
    recover(letter_id, "ann")

    move_with_sql(own(DeadLetter).get().source_id, **second)

    assert own(Occurrence).get(number=1).outcome == outcome


def test_missing_handler_counts_as_a_different_failure():
    letter_id = move_with_sql(insert_row("wh_inbox"), error="no handler", cause="no_handler")
    recover(letter_id, "ann")

    move_with_sql(own(DeadLetter).get().source_id, error="no handler", cause="no_handler")

    assert own(Occurrence).get(number=1).outcome == "failed_differently"


def test_fingerprints_are_compared_at_the_same_version():
    letter_id = move_with_sql(insert_row("wh_inbox"), error="Boom: order 17")
    recover(letter_id, "ann")
    source_id = own(DeadLetter).get().source_id

    move_with_store(source_id, Failure(message="Boom: order 18"))

    assert own(DeadLetter).get().error_fingerprint_version == fingerprints.VERSION
    assert own(Occurrence).get(number=1).outcome == "failed_again"


def move_with_store(source_id, failure, **changes):
    token = uuid.uuid4()
    with connection.cursor() as cursor:
        cursor.execute(
            "UPDATE wh_inbox SET lease_token = %s, lease_expiry = now() + interval '1 min', instance_id = %s"
            " WHERE message_id = %s",
            [token, INSTANCE_ID, source_id],
        )
    fields = {
        "source": "wh_inbox",
        "source_id": source_id,
        "cause": Cause.ATTEMPTS_EXHAUSTED,
        "reason": FailureReason.UNKNOWN,
        "failure": failure,
        "last_reported": None,
        "attempts": 1,
        "instance_id": INSTANCE_ID,
        "generation": "build-1",
        "lease_token": token,
        **changes,
    }
    return Store().move([FailedMessage(**fields)])


def test_store_omits_a_message_that_is_gone():
    source_id = insert_row("wh_inbox")

    assert move_with_store(source_id, Failure(message="x")) == {source_id: own(DeadLetter).get().pk}
    assert move_with_store(source_id, Failure(message="x")) == {}


@pytest.mark.parametrize("missing", ["source", "generation"])
def test_store_requires_a_source_and_a_generation(missing):
    with pytest.raises(ValueError, match="source and a generation"):
        move_with_store(insert_row("wh_inbox"), Failure(message="x"), **{missing: ""})
    assert not own(DeadLetter).exists()


def test_letter_id_of_another_message_is_not_reused():
    first, second = insert_row("wh_inbox"), insert_row("wh_inbox")
    letter_id = move_with_sql(first)

    other_id = move_to_letter_id(letter_id, second)

    assert other_id not in (None, letter_id)
    assert set(own(DeadLetter).values_list("dead_letter_id", "source_id", "occurrence_count")) == {
        (letter_id, first, 1),
        (other_id, second, 1),
    }


def move_to_letter_id(letter_id, source_id):
    with connection.cursor() as cursor:
        cursor.execute("SELECT move_to_dead_letters(%s, 'wh_inbox', %s, 2, 'boom', NULL, 'b')", [letter_id, source_id])
        return cursor.fetchone()[0]


@pytest.mark.django_db(transaction=True)
def test_concurrent_moves_with_the_same_letter_id_lose_no_message(sql):
    letter_id, messages = uuid.uuid4(), [insert_row("wh_inbox"), insert_row("wh_inbox")]
    locked, may_commit = threading.Event(), threading.Event()

    def first():
        with closing(connection), transaction.atomic():
            move_to_letter_id(letter_id, messages[0])
            locked.set()
            assert may_commit.wait(20)

    thread = threading.Thread(target=first)
    thread.start()
    assert locked.wait(20)
    second = threading.Thread(target=expect_rejected_move, args=(letter_id, messages[1]))
    second.start()
    try:
        wait_for_lock_waiter()
    finally:
        may_commit.set()
    thread.join(20)
    second.join(20)

    assert list(own(DeadLetter).values_list("source_id", flat=True)) == [messages[0]]
    assert get_only_row("wh_inbox")["message_id"] == messages[1]


def expect_rejected_move(letter_id, source_id):
    with closing(connection), pytest.raises(IntegrityError, match="wh_dead_letters_pkey"), transaction.atomic():
        move_to_letter_id(letter_id, source_id)


def test_message_of_a_purged_letter_reuses_its_id():
    gone = uuid.uuid4()

    assert move_with_sql(insert_row("wh_inbox", dead_letter_id=gone)) == gone


def test_letter_keeps_the_subjects_of_all_its_failures(sql):
    detail = json.dumps({"subjects": [{"type": "order", "id": "42"}]})
    letter_id = move_with_sql(insert_row("wh_inbox", failure_detail=detail))
    recover(letter_id, "ann")
    move_with_sql(own(DeadLetter).get().source_id, cause="no_handler")
    assert [subject.id for subject in own(DeadLetterSubject)] == ["42"]

    recover(letter_id, "ann")
    sql(f"UPDATE wh_inbox SET failure_detail = %s WHERE {own_sql('wh_inbox')}", detail.replace("42", "43"))
    move_with_sql(own(DeadLetter).get().source_id)
    assert [subject.id for subject in own(DeadLetterSubject).order_by("position")] == ["42", "43"]


def test_new_failure_clears_the_previous_retry_time(sql):
    letter_id = move_with_sql(insert_row("wh_inbox"), cause="operator")
    recover(letter_id, "ann")
    sql(f"UPDATE wh_dead_letters SET next_recovery_at = now() WHERE {own_sql('wh_dead_letters')}")

    move_with_sql(own(DeadLetter).get().source_id, cause="operator")

    assert own(DeadLetter).get().next_recovery_at is None


@pytest.mark.parametrize("source", ["wh_inbox", "wh_outbox"])
def test_letters_that_fail_again_in_one_batch_keep_their_own_errors(sql, source):
    message_ids = [insert_row(source, stream_id=None, message_type=f"test.N{number}") for number in range(3)]
    letter_ids = [move_with_sql(message_id, source=source) for message_id in message_ids]
    for letter_id in letter_ids:
        recover(letter_id, "ann")
    moves = [{"source_id": str(pk), "failure_reason": 2, "error_text": f"Error of {pk}"} for pk in message_ids]

    sql("SELECT * FROM deadletters_move_batch(%s, %s, NULL, 'build-1')", source, json.dumps(moves))

    assert set(own(DeadLetter).values_list("pk", "source_id", "message_type", "error_text")) == {
        (letter_ids[number], pk, f"test.N{number}", f"Error of {pk}") for number, pk in enumerate(message_ids)
    }


def test_new_failure_adds_its_subjects_before_those_of_rules():
    def blame(order_id):
        return json.dumps({"subjects": [{"type": "order", "id": order_id}]})

    SubjectRule.objects.create(subject_type="customer", expression="body.a")
    message_id = insert_row("wh_inbox")
    letter_id = move_with_sql(message_id, failure_detail=blame("42"))
    scan.apply_on_arrival([letter_id])
    recover(letter_id, "ann")

    move_with_sql(message_id, failure_detail=blame("43"))

    subjects = own(DeadLetterSubject).order_by("position").values_list("type", "id")
    assert list(subjects) == [("order", "42"), ("order", "43"), ("customer", "1")]
