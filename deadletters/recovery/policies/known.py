"""Find the task names and errors that sources have reported, to suggest and check the values of a policy.

A name that contains a secret is masked on the pages, and these functions leave such names out. Otherwise a user could
enter a guess at the secret in a policy, and learn from the match that the guess is correct.
"""

from typing import Any
from uuid import UUID

from django.db.models import BooleanField, F, Func, Max, Q, QuerySet, Value
from django.db.models.functions import Left

from deadletters.client.messaging.routes import CONFIGURED_PREFIX
from deadletters.contents.payloads.page_errors import hide_in_letter_error
from deadletters.groups.refingerprint import parse_errors
from deadletters.lifecycle.rules import ORDINARY_CAUSES
from deadletters.models import DeadLetter, Generation, SourceWorker, TaskCount
from deadletters.models.letters import TYPE_PREFIX, LetterFacts
from deadletters.models.recovery import EXPIRED_CAUSE
from queues.core.outcomes import FailureReason
from queues.core.sources import BROKER, INBOX, OUTBOX
from queues.db import fetch_all
from queues.masking.text import mask_text
from queues.read_cache import read_once

SAMPLE_SIZE = 500
"""The maximum number of letters that one search reads."""
MAX_BUILDS = 20
MAX_TASKS = 1_000
MAX_ERRORS = 30
"""Kept low because each error has to be checked against the secrets in the payload of its letter."""


def select_letters(source: str, pattern: str = "") -> QuerySet[DeadLetter]:
    """Return the letters of `source` whose task matches `pattern`, newest first. An empty argument matches all.

    The inbox includes the `BROKER` letters, which were rejected on their way from a broker to the inbox.
    """
    letters = DeadLetter.objects.newest_first().filter(_matches_type("message_type", pattern))
    if source:
        source_tables = [INBOX, BROKER] if source == INBOX else [source]
        letters = letters.filter(source_table__in=source_tables)
    if pattern and "*" not in pattern:  # Also compare the prefix of the name, because only that is indexed.
        return letters.alias(prefix=Left("message_type", TYPE_PREFIX)).filter(prefix=pattern[:TYPE_PREFIX])
    return letters


def _matches_type(column: str, pattern: str) -> Func:
    return Func(F(column), Value(pattern), function="deadletters_matches_type", output_field=BooleanField())


def list_failures(letters: QuerySet[DeadLetter]) -> dict[LetterFacts, int]:
    """Return the distinct failures among the first `SAMPLE_SIZE` of `letters`, each with its highest attempt count.

    A failure is left out if its task name, error class or error code contains a secret.
    """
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
    """Return sorted (task name, source) pairs for the known tasks of `source` that match `pattern`.

    A task is known if it has a recent letter, if its executions have been counted (`TaskCount`), or if a worker or a
    build has registered it. An empty `source` or `pattern` matches all.
    """
    in_source = Q(source=source) if source else Q()
    tasks = set(select_letters(source, pattern).values_list("message_type", "source_table")[:SAMPLE_SIZE])

    counts = TaskCount.objects.filter(in_source, _matches_type("task", pattern)).order_by("-pk")
    counts = counts.exclude(source=OUTBOX)  # The outbox's counts are by destination, not by task.
    # A task can have many rows of counts, so read more rows than for the letters.
    tasks.update(counts.values_list("task", "source")[: 10 * SAMPLE_SIZE])

    return _filter_tasks(tasks | _list_registered_tasks(source), pattern)


@read_once
def _list_registered_tasks(source: str) -> set[tuple[str, str]]:
    in_source = Q(source=source) if source else Q()
    tasks: set[tuple[str, str]] = set()
    # A worker's `routes` has its task names as keys. Many workers have identical routes, and so the same `routes_hash`.
    # Read only the newest worker for each hash.
    route_tables = SourceWorker.objects.filter(in_source).values("source", "routes_hash").annotate(newest=Max("pk"))
    workers = SourceWorker.objects.filter(pk__in=route_tables.order_by("-newest").values("newest")[:MAX_BUILDS])
    for routes, worker_source in workers.values_list("routes", "source"):
        tasks.update((name, worker_source) for name in routes if not name.startswith(CONFIGURED_PREFIX))

    if source in ("", INBOX):
        # A `Generation` with the source "" is a build of this project. `types` has the message types that it handles.
        builds = Generation.objects.filter(source="").order_by("-last_seen_at")
        for message_types in builds.values_list("types", flat=True)[:MAX_BUILDS]:
            tasks.update((name, INBOX) for name in message_types)
    return tasks


def _filter_tasks(tasks: set[tuple[str, str]], pattern: str) -> list[tuple[str, str]]:
    """Sort the (name, source) pairs that match `pattern`, and return up to `MAX_TASKS`, without masked names."""
    all_names = {name for name, _source in tasks}
    sql = "SELECT name FROM unnest(%s::text[]) AS name WHERE deadletters_matches_type(name, %s)"
    matching_names = {row.name for row in fetch_all(sql, [list(all_names), pattern])}
    matches: set[tuple[str, str]] = set()
    for name, source in tasks:
        if name and name in matching_names:
            policy_source = INBOX if source == BROKER else source  # The inbox's policies cover `BROKER` letters.
            matches.add((name, policy_source))
    return [(name, source) for name, source in sorted(matches)[:MAX_TASKS] if _is_unmasked(name)]


def list_errors(letters: QuerySet[DeadLetter]) -> list[tuple[str, str]]:
    """Return up to `MAX_ERRORS` distinct (error class, error code) pairs from the first `SAMPLE_SIZE` `letters`."""
    letter_id_by_error: dict[tuple[str, str], UUID] = {}
    rows = letters.values_list("pk", "message_type", "error_class", "error_code")[:SAMPLE_SIZE]
    for letter_id, message_type, error_class, error_code in rows:
        error = (error_class or "", error_code or "")
        is_new_error = any(error) and error not in letter_id_by_error
        if is_new_error and len(letter_id_by_error) < MAX_ERRORS and _is_unmasked(message_type):
            letter_id_by_error[error] = letter_id
    return sorted(error for error, letter_id in letter_id_by_error.items() if _is_visible(letter_id, *error))


def get_selectors(letter: DeadLetter) -> dict[str, Any] | None:
    """Return the field values for a new automatic policy that matches failures like that of `letter`.

    Return None if the letter's error class or code is masked, or could not be parsed.
    """
    parse_errors([letter.pk])  # Fills in `error_class` and `error_code`, which are None until the error is parsed.
    letter.refresh_from_db(fields=["error_class", "error_code", "cause", "source_reason"])
    error_class = letter.error_class
    error_code = letter.error_code
    if error_class is None or error_code is None or not _is_visible(letter.pk, error_class, error_code):
        return None
    # Get the cause that policies compare. It can differ from `letter.cause`, for example if the message has expired.
    sql = "SELECT deadletters_get_cause(%s, %s::integer, %s) AS cause"
    cause = fetch_all(sql, [letter.cause, letter.failure_reason, letter.source_reason])[0].cause
    # Select by `failure_reason` only if there is no error class. The same error gets a different reason when it is
    # logged during a recovery, and the policy would then stop matching the letter.
    # Also leave out the reason if the letter has expired (`cause` selects it), or if it is not a known `FailureReason`.
    needs_reason = not error_class and cause != EXPIRED_CAUSE and letter.failure_reason in set(FailureReason)
    return {
        "source": INBOX if letter.source_table == BROKER else letter.source_table,
        "message_type": letter.message_type,
        "error_class": error_class,
        "error_code": error_code,
        # An empty cause matches all the ordinary causes.
        "cause": "" if cause in ORDINARY_CAUSES else cause,
        "failure_reason": letter.failure_reason if needs_reason else None,
    }


def _is_unmasked(name: str | None) -> bool:
    return not name or mask_text(name) == name


def _is_visible(letter_id: UUID, *names: str) -> bool:
    """Return True if none of `names` contains a secret.

    A secret is either text that `mask_text` recognises, or a secret value from the letter with the ID `letter_id`.
    """
    return all(mask_text(hide_in_letter_error(letter_id, name)) == name for name in names if name)
