"""Three recoveries in a row: one that its canary stops, one that survives a crash, and a retry on a new build."""

import json
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import F

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.groups.refingerprint import update_groups
from deadletters.groups.services import change_group
from deadletters.models import DeadLetter, Disposition, FailureGroup, ItemState, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery import services, timeouts
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import count_items
from queues import NewMessage, send_many
from queues.conf import conf
from queues.core.sources import INBOX
from queues.drainer import drain_inline
from queues.maintenance.stats import get_stats
from tests.bench.effects import check_effects
from tests.bench.harness import execute
from tests.bench.models import Effect
from tests.bench.modes import get_mode, is_atomic
from tests.bench.recovery.handlers import FIX, HELD_TYPE, PAUSED_TYPE, RETRIED_TYPE
from tests.bench.workers import CELERY, Workers, celery_worker

COMMANDS = (celery_worker(processes=1), celery_worker(processes=1), (*CELERY, "beat"))
TIMEOUT_SECONDS = 3_600
CANARY = 10

# Dead-letters the next messages with the failure that a sample of the same type had.
MOVE_LIKE_SAMPLES = """
SELECT count(*) FROM deadletters_move_batch('wh_inbox', (
       SELECT coalesce(jsonb_agg(
                  (%s::jsonb -> message_type)
                  || jsonb_build_object('dead_letter_id', gen_random_uuid(), 'source_id', message_id)), '[]')
         FROM (SELECT message_id, message_type FROM wh_inbox
                WHERE dead_letter_id IS NULL ORDER BY position LIMIT 1000) batch), NULL, 'build-1')
"""


def run(count: int) -> list[str]:
    """Run the three recoveries, print their results, and return the errors."""
    user = User.objects.create_superuser("bench")
    messages = [build_message(number) for number in range(count)]
    create_letters(messages)
    with Workers(*COMMANDS) as workers:
        errors = [*recover_with_broken_handler(workers, user, count), *recover_with_crash(workers, user, messages)]
    errors += retry_on_new_build(user, count // 100)
    if not get_stats().adds_up:
        errors.append("The counters do not match the rows in the queues.")
    return errors


def build_message(number: int) -> NewMessage:
    """Return a message with its expected outcome. Every fifth is in a stream of ten, and those all succeed."""
    mode, outcome = get_mode(number), ItemState.RECOVERED
    if number % 100 == 57:
        outcome = ItemState.FAILED_AGAIN
    elif number % 250 == 111:
        outcome = ItemState.FAILED_DIFFERENTLY
    elif number % 1_000 == 501:
        outcome = ItemState.TIMED_OUT
    elif number % 2_500 == 503:
        outcome = ItemState.SKIPPED
    return NewMessage(
        type=PAUSED_TYPE if outcome == ItemState.TIMED_OUT else f"recovery.{mode}",
        payload={"number": number, "mode": mode, "outcome": outcome.value},
        stream=f"order-{number // 50}" if number % 5 == 0 else None,
    )


def create_letters(messages: Sequence[NewMessage]) -> None:
    """Dead-letter the messages. To save time, only one sample per type really fails; the rest are moved in bulk."""
    types = {message.type for message in messages}
    send_many([NewMessage(type=name, payload={"outcome": "failed_again"}, max_attempts=1) for name in types])
    drain_inline(INBOX)
    samples = DeadLetter.objects.filter(message_type__in=types)
    failures = {
        sample.message_type: {
            "blocks_stream": False,
            "cause": sample.cause,
            "attempts": sample.attempts_when_dlq,
            "failure_reason": sample.failure_reason,
            "error_text": sample.error_text,
            "fingerprint": sample.error_fingerprint,
            "fingerprint_version": sample.error_fingerprint_version,
        }
        for sample in samples
    }
    samples.delete()
    for start in range(0, len(messages), 1_000):
        send_many(messages[start : start + 1_000])
        execute(MOVE_LIKE_SAMPLES, json.dumps(failures))
    execute("ANALYZE")


def recover_with_broken_handler(workers: Workers, user: User, count: int) -> Iterator[str]:
    """The canary fails, so the run must stop without sending the other letters."""
    run_id = prepare_run(workers, user)
    services.start(user=user, run_id=run_id, plan=Plan(canary=CANARY), count=count)
    workers.wait_until(lambda: has_ended(run_id), timeout=TIMEOUT_SECONDS, interval=1)
    yield from check_run(run_id, RunState.STOPPED, Counter(failed_again=CANARY, skipped=count - CANARY))


def recover_with_crash(workers: Workers, user: User, messages: Sequence[NewMessage]) -> Iterator[str]:
    """The handler is fixed. All workers are killed after a fifth of the letters, and the run must still finish."""
    FIX.touch()
    pause = "INSERT INTO queues_pauses (source, kind, value, paused_by) VALUES (%s, 'type', %s, 'bench')"
    execute(pause, INBOX, PAUSED_TYPE)
    run_id = prepare_run(workers, user)
    # A run skips letters that have changed since it was prepared.
    to_skip = DeadLetter.objects.filter(envelope__event_data__outcome=ItemState.SKIPPED.value)
    to_skip.update(owner="olga", row_version=F("row_version") + 1)

    started = time.monotonic()
    plan = Plan(canary=CANARY, ramp=0, in_flight=300 + len(messages) // 1_000, stop_failures=None, deadline_seconds=60)
    services.start(user=user, run_id=run_id, plan=plan, count=len(messages))
    workers.wait_until(lambda: Effect.objects.count() > len(messages) / 5, timeout=TIMEOUT_SECONDS, interval=0.5)
    for index in range(len(COMMANDS)):
        workers.kill_and_restart(index)
    print(f"Killed all workers after {Effect.objects.count():,} effects")
    workers.wait_until(lambda: has_ended(run_id), timeout=TIMEOUT_SECONDS, interval=2)
    print(f"The run took {time.monotonic() - started:.0f} s")

    payloads = [message.payload for message in messages]
    yield from check_run(run_id, RunState.FINISHED, Counter(payload["outcome"] for payload in payloads))
    max_effects = {
        payload["number"]: 1 if is_atomic(payload["mode"]) else conf().max_attempts
        for payload in payloads
        if payload["outcome"] == ItemState.RECOVERED
    }
    yield from check_effects(list(Effect.objects.order_by("pk").values_list("number", "stream")), max_effects)


def retry_on_new_build(user: User, count: int) -> Iterator[str]:
    """A new build must retry one group of letters, and leave alone another that an operator has put on hold."""
    payloads = [{"number": number, "outcome": ItemState.RECOVERED.value} for number in range(count)]
    for message_type in (HELD_TYPE, RETRIED_TYPE):
        create_letters([NewMessage(type=message_type, payload=payload) for payload in payloads])
    update_groups()
    group = FailureGroup.objects.get(sample_line__contains=HELD_TYPE)
    change_group(user=user, group_id=group.pk, changes={"operator_disposition": Disposition.HOLD_INDEFINITELY})

    recovered = DeadLetter.objects.filter(message_type=RETRIED_TYPE, recovery_status=RecoveryStatus.RECOVERED)
    with Workers(*COMMANDS, RECOVERY_BUILD="build-2") as workers:
        workers.wait_until(lambda: recovered.count() == count, timeout=600, interval=1)
    held = DeadLetter.objects.filter(message_type=HELD_TYPE, recovery_status=RecoveryStatus.HELD).count()
    print(f"New build: {count:,} letters retried, {held:,} still held")
    if held != count:
        yield f"{held:,} letters are still held, expected {count:,}"


def prepare_run(workers: Workers, user: User) -> UUID:
    run_id = services.prepare(user=user, scope=Matching(filters=LetterFilter()))
    workers.wait_until(RecoveryRun.objects.filter(pk=run_id, state=RunState.READY).exists, timeout=600, interval=0.5)
    return run_id


def has_ended(run_id: UUID) -> bool:
    timeouts.sweep()  # Beat also does this, but less often.
    return RecoveryRun.objects.filter(pk=run_id, state__in=[RunState.STOPPED, RunState.FINISHED]).exists()


def check_run(run_id: UUID, expected_state: RunState, expected_items: Counter[str]) -> Iterator[str]:
    state = RecoveryRun.objects.get(pk=run_id).state
    items = {str(item_state): count for item_state, count in count_items(run_id).items() if count}
    print(f"Run {state}: {items}", flush=True)
    if (state, items) != (expected_state, expected_items):
        yield f"Run {state}: {items}, expected {expected_state}: {dict(expected_items)}"
