"""The cost of recovery without the handlers: preparing a run, dispatching it, and finding the letters that are due."""

from functools import partial
from uuid import UUID

from django.db import transaction

from deadletters.audit.log import Actor
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.models import ItemState, RecoveryItem, RecoveryStatus, RunKind
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_run, dispatch_runs
from deadletters.recovery.plan import MAX_IN_FLIGHT, Plan
from tests.bench.harness import Bench, Sample, execute, timed

TABLES = """wh_dead_letters, deadletters_occurrences, deadletters_subjects, deadletters_search_entries,
            deadletters_recovery_items, deadletters_recovery_runs, wh_inbox, wh_arrivals"""

# The IDs ascend like UUIDv7 values. The letters cycle through the given statuses.
INSERT_LETTERS = """
INSERT INTO wh_dead_letters (
       dead_letter_id, source_table, source_id, message_type, envelope, failure_reason, error_text, cause,
       attempts_when_dlq, delays_when_dlq, generation, error_fingerprint, error_fingerprint_version, recovery_status,
       recovered_at, next_recovery_at)
SELECT (lpad(to_hex(n), 12, '0') || left(md5(n::text), 20))::uuid, 'wh_inbox',
       (lpad(to_hex(n), 12, '0') || right(md5(n::text), 20))::uuid, 'bench.noop', jsonb_build_object('event_data', n),
       99, 'declined', 'attempts_exhausted', 10, 0, 'build-1', left(md5(mod(n, 50)::text), 16), 2, status,
       CASE WHEN status = 3 THEN now() END, CASE WHEN status = 0 THEN now() - interval '1 hour' * random() END
  FROM generate_series(1, %s) AS n, (SELECT %s::int[] AS statuses) given,
       LATERAL (SELECT statuses[1 + mod(n, cardinality(statuses))] AS status) chosen
"""
INSERT_OCCURRENCES = """
INSERT INTO deadletters_occurrences (
       dead_letter_id, number, generation, cause, failure_reason, error_text, attempts, error_fingerprint,
       error_fingerprint_version)
SELECT dead_letter_id, 1, generation, cause, failure_reason, error_text, 10, error_fingerprint, 2 FROM wh_dead_letters
"""


def runs(bench: Bench) -> None:
    """With the default `--letters`: prepare 100,000 letters, dispatch 20,000, and find 100 due among 1,000,000."""
    bench.measure("letters/s", {"prepare": partial(measure_prepare, bench.letters // 10)})
    bench.measure("letters/s", {"dispatch": partial(measure_dispatch, min(bench.letters // 50, MAX_IN_FLIGHT))})

    create_letters(bench.letters, list(RecoveryStatus))
    find_due = partial(execute, "SELECT count(*) FROM deadletters_due_letters(100)")
    find_due()
    bench.measure("ms", {"find due letters": lambda: Sample(timed(find_due) * 1_000)})


def measure_prepare(count: int) -> Sample:
    run_id = create_run(count)
    seconds = timed(partial(transaction.atomic(dispatch_run), run_id))
    assert RecoveryItem.objects.filter(run=run_id).count() == count
    return Sample(count / seconds)


def measure_dispatch(count: int) -> Sample:
    run_id = create_run(count)
    transaction.atomic(dispatch_run)(run_id)  # The first step selects the letters.
    seconds = timed(partial(dispatch_runs, 600))
    assert RecoveryItem.objects.filter(run=run_id, state=ItemState.SENT).count() == count
    return Sample(count / seconds)


def create_run(count: int) -> UUID:
    create_letters(count, [RecoveryStatus.PENDING])
    return services.start_automatic(
        kind=RunKind.SCHEDULE,
        scope=Matching(filters=LetterFilter(type="bench.noop")),
        plan=Plan(canary=0, ramp=0, in_flight=MAX_IN_FLIGHT, stop_failures=None),
        by=Actor(name="bench"),
    )


def create_letters(count: int, statuses: list[RecoveryStatus]) -> None:
    execute(f"TRUNCATE {TABLES} CASCADE")
    execute(INSERT_LETTERS, count, [status.value for status in statuses])
    execute(INSERT_OCCURRENCES)
    execute("VACUUM ANALYZE wh_dead_letters, deadletters_occurrences")
