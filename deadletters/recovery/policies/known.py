"""The tasks and errors that sources have reported.

Masked names are left out throughout, because even a match would confirm a guess at them.
"""

from typing import Any
from uuid import UUID

from django.db.models import BooleanField, F, Func, Max, Q, QuerySet, Value
from django.db.models.functions import Left

from deadletters.contents.payloads.page_errors import hide_in_letter_error
from deadletters.lifecycle.rules import ORDINARY_CAUSES
from deadletters.models import DeadLetter, Generation, SourceWorker, TaskCount
from deadletters.models.letters import TYPE_PREFIX, LetterFacts
from deadletters.models.recovery import EXPIRED_CAUSE
from deadletters.triage.groups.refingerprint import parse_errors
from queues.core.outcomes import FailureReason
from queues.core.sources import BROKER, INBOX, OUTBOX
from queues.db import fetch_all
from queues.masking.text import mask_text

SAMPLE_SIZE = 500
MAX_BUILDS = 20
MAX_TASKS = 1_000
MAX_ERRORS = 30
"""Each error is compared with the secrets in its letter's payload."""


def select_letters(source: str, pattern: str = "") -> QuerySet[DeadLetter]:
    """Return the letters that match a policy's source and type, newest first."""
    letters = DeadLetter.objects.newest_first().filter(_matches_type("message_type", pattern))
    if source:
        source_tables = [INBOX, BROKER] if source == INBOX else [source]
        letters = letters.filter(source_table__in=source_tables)
    if pattern and "*" not in pattern:  # For the index.
        return letters.alias(prefix=Left("message_type", TYPE_PREFIX)).filter(prefix=pattern[:TYPE_PREFIX])
    return letters


def _matches_type(column: str, pattern: str) -> Func:
    return Func(F(column), Value(pattern), function="deadletters_matches_type", output_field=BooleanField())


def list_failures(letters: QuerySet[DeadLetter]) -> dict[LetterFacts, int]:
    """Return the kinds of failure among the first letters, each with the most attempts that a letter has had."""
    max_attempts: dict[LetterFacts, int] = {}
    for *columns, attempts in letters.values_list(*LetterFacts._fields, "attempts_when_dlq")[:SAMPLE_SIZE]:
        failure = LetterFacts(*columns)
        max_attempts[failure] = max(attempts, max_attempts.get(failure, 0))

    unmasked: dict[LetterFacts, int] = {}
    for failure, attempts in max_attempts.items():
        names = (failure.message_type, failure.error_class, failure.error_code)
        if all(_is_unmasked(name) for name in names):
            unmasked[failure] = attempts
    return unmasked


def list_tasks(source: str, pattern: str = "") -> list[tuple[str, str]]:
    """Return the name and source of the matching tasks that have failed lately, or have run or been registered."""
    in_source = Q(source=source) if source else Q()
    tasks = set(select_letters(source, pattern).values_list("message_type", "source_table")[:SAMPLE_SIZE])

    counts = TaskCount.objects.filter(in_source, _matches_type("task", pattern)).order_by("-pk")
    counts = counts.exclude(source=OUTBOX)  # It is counted by destination.
    tasks.update(counts.values_list("task", "source")[: 10 * SAMPLE_SIZE])

    route_tables = SourceWorker.objects.filter(in_source).values("source", "routes_hash").annotate(newest=Max("pk"))
    workers = SourceWorker.objects.filter(pk__in=route_tables.order_by("-newest").values("newest")[:MAX_BUILDS])
    for routes, worker_source in workers.values_list("routes", "source"):
        tasks.update((name, worker_source) for name in routes)

    if source in ("", INBOX):
        builds = Generation.objects.filter(source="").order_by("-last_seen_at")
        for message_types in builds.values_list("types", flat=True)[:MAX_BUILDS]:
            tasks.update((name, INBOX) for name in message_types)
    return _filter_tasks(tasks, pattern)


def _filter_tasks(tasks: set[tuple[str, str]], pattern: str) -> list[tuple[str, str]]:
    all_names = {name for name, _source in tasks}
    sql = "SELECT name FROM unnest(%s::text[]) AS name WHERE deadletters_matches_type(name, %s)"
    matching_names = {row.name for row in fetch_all(sql, [list(all_names), pattern])}
    matches: set[tuple[str, str]] = set()
    for name, source in tasks:
        if name and name in matching_names:
            policy_source = INBOX if source == BROKER else source
            matches.add((name, policy_source))
    return [(name, source) for name, source in sorted(matches)[:MAX_TASKS] if _is_unmasked(name)]


def list_errors(letters: QuerySet[DeadLetter]) -> list[tuple[str, str]]:
    """Return the classes and codes of the first letters' errors."""
    letter_id_by_error: dict[tuple[str, str], UUID] = {}
    rows = letters.values_list("pk", "message_type", "error_class", "error_code")[:SAMPLE_SIZE]
    for letter_id, message_type, error_class, error_code in rows:
        error = (error_class or "", error_code or "")
        is_new_error = any(error) and error not in letter_id_by_error
        if is_new_error and len(letter_id_by_error) < MAX_ERRORS and _is_unmasked(message_type):
            letter_id_by_error[error] = letter_id
    return sorted(error for error, letter_id in letter_id_by_error.items() if _is_visible(letter_id, *error))


def get_selectors(letter: DeadLetter) -> dict[str, Any] | None:
    """Return the selectors of an automatic policy for failures like a letter's, or None if its error is masked."""
    parse_errors([letter.pk])
    letter.refresh_from_db(fields=["error_class", "error_code", "cause", "source_reason"])
    error_class = letter.error_class
    error_code = letter.error_code
    if error_class is None or error_code is None or not _is_visible(letter.pk, error_class, error_code):
        return None
    sql = "SELECT deadletters_get_cause(%s, %s::integer, %s) AS cause"
    cause = fetch_all(sql, [letter.cause, letter.failure_reason, letter.source_reason])[0].cause
    # The same error has another reason when a recovery logs it, so the reason only stands in for a missing class.
    needs_reason = not error_class and cause != EXPIRED_CAUSE and letter.failure_reason in set(FailureReason)
    return {
        "source": INBOX if letter.source_table == BROKER else letter.source_table,
        "message_type": letter.message_type,
        "error_class": error_class,
        "error_code": error_code,
        "cause": "" if cause in ORDINARY_CAUSES else cause,
        "failure_reason": letter.failure_reason if needs_reason else None,
    }


def _is_unmasked(name: str | None) -> bool:
    return not name or mask_text(name) == name


def _is_visible(letter_id: UUID, *names: str) -> bool:
    return all(mask_text(hide_in_letter_error(letter_id, name)) == name for name in names if name)
